//! Tests of statements on a node whose time no majority confirms.

use super::session::{TestShell, succeed};
use super::{TestNode, run};
use futures::future::{join, join_all};
use std::sync::atomic::Ordering;

/// Starts a node without a confirmed time. Of the partitions of `t`, only 1 has no value with a TTL.
async fn start_unconfirmed(mode: &str) -> (TestNode, TestShell) {
    let node = TestNode::start().await;
    let mut shell = TestShell::new(&node);
    let columns = "k int, c int, s int STATIC, v int, e set<int>, PRIMARY KEY (k, c)";
    for statement in [
        &format!("CREATE TABLE t ({columns}) WITH conflicts = '{mode}'"),
        "INSERT INTO t (k, c, v, e) VALUES (1, 1, null, {1})",
        "DELETE FROM t WHERE k = 1 AND c = 2",
        "INSERT INTO t (k, c, v) VALUES (2, 1, 2) USING TTL 3600",
        "INSERT INTO t (k, s) VALUES (3, 3) USING TTL 3600",
        "INSERT INTO t (k, c, v) VALUES (4, 1, 4)",
        "UPDATE t USING TTL 3600 SET e = e + {4} WHERE k = 4 AND c = 1",
        &format!("CREATE TABLE counted (k int PRIMARY KEY, v int) WITH conflicts = '{mode}'"),
        "INSERT INTO counted (k, v) VALUES (1, 1) USING TTL 3600",
    ] {
        succeed(&mut shell, statement).await;
    }
    node.runtime.is_confirmed.store(false, Ordering::Relaxed);
    (node, shell)
}

#[test]
fn only_statements_that_depend_on_the_time_fail() {
    run(async {
        for mode in ["siblings", "last_write_wins"] {
            let (node, mut shell) = start_unconfirmed(mode).await;
            let lasting = shell.text("SELECT e FROM t WHERE k = 1").await;
            assert!(lasting.contains("ROW\t{1}\n"), "{lasting}");

            // Together, because each waits for half of its timeout.
            let statements = [
                "SELECT * FROM t WHERE k = 2 AND c = 1",
                "SELECT DISTINCT s FROM t WHERE k = 3",
                "SELECT e FROM t WHERE k IN (1, 4)",
                "SELECT * FROM t",
                "SELECT COUNT(*) FROM counted",
                "SELECT * FROM counted WHERE v = 1 ALLOW FILTERING",
                "SELECT currentTimestamp() FROM t WHERE k = 1",
                "SELECT * FROM t WHERE k = 1 AND c < CAST(toUnixTimestamp(now()) AS int)",
            ];
            let execute = |statement| {
                let mut shell = TestShell::new(&node);
                async move { shell.text(statement).await }
            };
            let replies = join_all(statements.map(execute)).await;
            for (statement, reply) in statements.iter().zip(replies) {
                assert!(reply.contains("confirms the clock"), "{mode}: {statement}: {reply}");
            }
        }
    });
}

#[test]
fn read_of_a_value_with_a_ttl_waits_for_a_confirmed_time() {
    run(async {
        let (node, mut shell) = start_unconfirmed("siblings").await;
        let confirm = async {
            tokio::time::sleep(std::time::Duration::from_millis(30)).await;
            node.runtime.is_confirmed.store(true, Ordering::Relaxed);
        };
        let (reply, ()) = join(shell.text("SELECT v FROM t WHERE k = 2"), confirm).await;
        assert!(reply.contains("ROW\t2\n"), "{reply}");
    });
}

#[test]
fn write_that_reads_the_time_can_be_retried_on_another_node() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        succeed(&mut shell, "CREATE TABLE stamped (k int PRIMARY KEY, id timeuuid)").await;
        let insert = "INSERT INTO stamped (k, id) VALUES (1, now())";

        node.runtime.is_confirmed.store(false, Ordering::Relaxed);
        let reply = shell.text(insert).await;
        assert!(reply.starts_with("ERROR\tNOT_READY\t") && reply.contains("applied=no"), "{reply}");

        node.runtime.is_confirmed.store(true, Ordering::Relaxed);
        succeed(&mut shell, insert).await;
    });
}
