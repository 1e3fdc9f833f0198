//! Integration test that roles created on one node apply on all nodes, including one that was unreachable.

use crate::hub::{Hub, run};
use crate::support::{address, config, is_converged, start, until};
use dunlin_frontend::text::TextSession;
use dunlin_node::Node;
use dunlin_query::FileSecret;
use dunlin_testkit::fs::MemFs;
use dunlin_types::ErrorCode;
use futures::future::join_all;
use std::sync::Arc;

const SECRET: &str = "the-secret-of-tests";

async fn execute_ok(session: &mut TextSession, statement: &str) {
    let reply = session.execute(statement).await;
    assert_eq!(reply.code(), None, "{statement}: {reply:?}");
}

async fn logged_in(node: &Arc<Node>, user: &str, password: &str) -> TextSession {
    let mut session = node.session();
    execute_ok(&mut session, &format!("LOGIN '{user}' '{password}'")).await;
    session
}

#[test]
fn roles_apply_on_every_node_and_a_partitioned_node_learns_of_a_drop() {
    run(async {
        let hub = Arc::new(Hub::default());
        let nodes: Vec<_> = (1..=3u16).map(|i| start(&hub, &MemFs::new(), config(i, 3), i)).collect();
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        // The other nodes lack the superuser setting, but must still require a login once a role exists.
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), SECRET).unwrap();
        let secret = FileSecret::read("client.superuser_file", file.path()).unwrap().unwrap();
        nodes[0].main().clients.superuser.get_or_init(|| secret);
        let mut admin = logged_in(&nodes[0], "admin", SECRET).await;
        execute_ok(&mut admin, "CREATE ROLE ann WITH PASSWORD = 'secret' AND LOGIN = true").await;
        execute_ok(&mut admin, "CREATE ROLE bob WITH LOGIN = true").await;
        let select = "SELECT * FROM kv WHERE key = 'a' USING CONSISTENCY ONE";
        let mut sessions = Vec::new();
        for node in &nodes {
            assert_eq!(node.session().execute(select).await.code(), Some(ErrorCode::Unauthenticated));
            let mut ann = logged_in(node, "ann", "secret").await;
            assert_eq!(ann.execute(select).await.code(), Some(ErrorCode::Unauthorized));
            sessions.push(ann);
        }
        execute_ok(&mut admin, "GRANT SELECT ON kv TO ann").await;
        for ann in &mut sessions {
            execute_ok(ann, select).await;
        }
        hub.cut(address(3), true);
        until("the other nodes mark it down", || nodes[0].view().alive.len() == 2).await;
        execute_ok(&mut admin, "ALTER ROLE bob WITH LOGIN = false").await;
        execute_ok(&mut admin, "DROP ROLE ann").await;
        assert_eq!(sessions[1].execute(select).await.code(), Some(ErrorCode::Unauthorized));
        hub.cut(address(3), false);
        until("the third node has applied the drop", || nodes[2].view().schema.role("ann").is_none()).await;
        assert_eq!(sessions[2].execute(select).await.code(), Some(ErrorCode::Unauthorized));
        let anonymous = nodes[1].session().execute(select).await;
        assert_eq!(
            anonymous.code(),
            Some(ErrorCode::Unauthenticated),
            "a login is required even though no role can log in any more"
        );
        join_all(nodes.iter().map(|node| node.stop())).await;
    });
}
