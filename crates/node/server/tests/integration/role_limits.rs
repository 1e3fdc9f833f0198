//! Integration tests of a role's limit on requests a second, in virtual time.
#![allow(clippy::unwrap_used)]

use crate::hub::{Hub, run};
use crate::support::{config, is_converged, now, start, until};
use dunlin_frontend::text::TextSession;
use dunlin_node::Node;
use dunlin_query::FileSecret;
use dunlin_testkit::fs::MemFs;
use dunlin_types::ErrorCode;
use futures::future::join;
use std::sync::Arc;
use std::time::Duration;

const PASSWORD: &str = "the-secret-of-tests";
const GET: &str = "SELECT * FROM t WHERE p = 0 AND c = 0";

async fn execute_ok(session: &mut TextSession, statement: &str) {
    let reply = session.execute(statement).await;
    assert_eq!(reply.code(), None, "{statement:.100}: {reply:?}");
}

async fn logged_in(node: &Node, user: &str) -> TextSession {
    let mut session = node.session();
    execute_ok(&mut session, &format!("LOGIN '{user}' '{PASSWORD}'")).await;
    session
}

/// Starts a node with the table `t` and the role `job`, and returns it with the superuser's session.
async fn node_with_job(hub: &Arc<Hub>) -> (Arc<Node>, TextSession) {
    let nodes = [start(hub, &MemFs::new(), config(1, 1), 1)];
    until("the node has a layout", || is_converged(&nodes, 1)).await;
    let [node] = nodes;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), PASSWORD).unwrap();
    let secret = FileSecret::read("client.superuser_file", file.path()).unwrap().unwrap();
    node.main().clients.superuser.get_or_init(|| secret);
    let mut admin = logged_in(&node, "admin").await;
    for statement in [
        "CREATE KEYSPACE ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
        "USE ks",
        "CREATE TABLE t (p int, c int, v int, PRIMARY KEY (p, c)) WITH conflicts = 'last_write_wins'",
        &format!("CREATE ROLE job WITH PASSWORD = '{PASSWORD}' AND LOGIN = true"),
        "GRANT ALL ON t TO job",
    ] {
        execute_ok(&mut admin, statement).await;
    }
    (node, admin)
}

async fn job_session(node: &Node) -> TextSession {
    let mut session = logged_in(node, "job").await;
    execute_ok(&mut session, "USE ks").await;
    session
}

fn numbers(count: u32) -> String {
    (0..count).map(|n| n.to_string()).collect::<Vec<_>>().join(", ")
}

#[test]
fn connections_share_the_rate_and_batches_and_in_do_not_evade_it() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (node, mut admin) = node_with_job(&hub).await;
        let (mut one, mut other) = (job_session(&node).await, job_session(&node).await);
        execute_ok(&mut admin, "ALTER ROLE job WITH OPTIONS = {'requests_per_second': 10}").await;
        let started = now();
        for _ in 0..10 {
            join(execute_ok(&mut one, GET), execute_ok(&mut other, GET)).await;
        }
        assert!((1850..2000).contains(&now().since(started).as_millis()), "{:?}", now().since(started));

        let insert = |p, c| format!("INSERT INTO t (p, c) VALUES ({p}, {c});");
        let batch = |inserts: String| format!("BEGIN UNLOGGED BATCH {inserts} APPLY BATCH");
        let costly = [
            batch((0..50).map(|p| insert(p, 0)).collect()),
            batch((0..50).map(|c| insert(0, c)).collect()),
            format!("UPDATE t SET v = 1 WHERE p IN ({}) AND c = 0", numbers(50)),
            format!("SELECT * FROM t WHERE p IN ({})", numbers(50)),
            format!("SELECT * FROM t WHERE p = 0 AND c IN ({})", numbers(50)),
        ];
        for (statement, rate) in costly.iter().zip(11..) {
            // Other limits apply at once, whatever the role has used before.
            let alter = format!("ALTER ROLE job WITH OPTIONS = {{'requests_per_second': {rate}}}");
            execute_ok(&mut admin, &alter).await;
            execute_ok(&mut one, statement).await;
            let reply = other.execute(GET).await;
            assert_eq!(reply.code(), Some(ErrorCode::Overloaded), "{statement}: {reply:?}");
            let started = now();
            execute_ok(&mut admin, GET).await;
            assert!(now().since(started) < Duration::from_millis(50), "other users do not wait");
        }
        execute_ok(&mut admin, "ALTER ROLE job WITH OPTIONS = {}").await;
        execute_ok(&mut other, GET).await;
        node.stop().await;
    });
}

#[test]
fn a_scan_waits_for_the_rows_that_it_has_examined() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (node, mut admin) = node_with_job(&hub).await;
        let mut job = job_session(&node).await;
        let fill = format!("UPDATE t SET v = 1 WHERE p IN ({}) AND c IN ({})", numbers(60), numbers(12));
        execute_ok(&mut admin, &fill).await;
        execute_ok(&mut admin, "ALTER ROLE job WITH OPTIONS = {'requests_per_second': 10}").await;
        let started = now();
        execute_ok(&mut job, "SELECT * FROM t WHERE v = 2 ALLOW FILTERING").await;
        execute_ok(&mut job, GET).await;
        assert!(now().since(started) >= Duration::from_millis(600), "{:?}", now().since(started));

        // A page without a filter holds an admission permit, so it must not wait.
        execute_ok(&mut admin, "ALTER ROLE job WITH OPTIONS = {'requests_per_second': 1}").await;
        let started = now();
        execute_ok(&mut job, "SELECT * FROM t").await;
        assert!(now().since(started) < Duration::from_millis(900), "{:?}", now().since(started));
        node.stop().await;
    });
}
