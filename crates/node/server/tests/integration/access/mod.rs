//! The access matrix: every kind of statement, system table, HTTP request and admin endpoint, against every kind of
//! caller. A new one fails the test until it has an entry in [`statements`], [`http`] or [`endpoints`].

#![allow(clippy::unwrap_used)]

mod endpoints;
mod http;
mod roles;
mod statements;

use crate::hub::{Hub, run_in_real_time};
use crate::support::{config, is_converged, start, until};
use dunlin_frontend::text::TextSession;
use dunlin_node::Node;
use dunlin_query::FileSecret;
use dunlin_testkit::fs::MemFs;
use std::sync::Arc;

/// The admin token, and the password of every role.
const SECRET: &str = "the-secret-of-tests";

/// Executes a statement that must succeed.
async fn succeed(session: &mut TextSession, statement: &str) {
    let reply = session.execute(statement).await;
    assert_eq!(reply.code(), None, "{statement}: {reply:?}");
}

async fn logged_in(node: &Node, role: &str) -> TextSession {
    let mut session = node.session();
    succeed(&mut session, &format!("LOGIN '{role}' '{SECRET}'")).await;
    session
}

#[test]
fn every_statement_kind_and_admin_endpoint_requires_its_permission() {
    run_in_real_time(async {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), SECRET).unwrap();
        let nodes = [start(&Arc::new(Hub::default()), &MemFs::new(), config(1, 1), 1)];
        until("the node serves", || is_converged(&nodes, 1)).await;
        let [node] = &nodes;
        endpoints::check_callers(node, file.path(), false).await;

        let secret = FileSecret::read("client.superuser_file", file.path()).unwrap().unwrap();
        dunlin_node::logins::configure(node, Some(secret));
        let mut admin = logged_in(node, "admin").await;
        endpoints::check_callers(node, file.path(), true).await;
        roles::check_callers(node, &mut admin).await;
        http::check_callers(node, &mut admin).await;
        endpoints::check_responses(node, file.path(), &mut admin).await;
        node.stop().await;
    });
}
