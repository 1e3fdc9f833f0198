//! Tests of tables with several value columns or none.

use super::{TestNode, run};
use crate::text::TextSession;
use std::sync::Arc;

struct RowsShell(TextSession);

impl RowsShell {
    /// Executes a statement and returns the reply with `·` for tabs and without a write's context token.
    async fn execute(&mut self, statement: &str) -> String {
        let text = String::from_utf8(self.0.execute(statement).await.to_bytes()).unwrap();
        let text = text.split("\tcontext=").next().unwrap_or_default();
        text.trim_end().replace('\t', "·")
    }

    async fn check(&mut self, steps: &[(&str, &str)]) {
        for (statement, response) in steps {
            assert_eq!(self.execute(statement).await, *response, "{statement}");
        }
    }
}

async fn shell() -> RowsShell {
    let node = TestNode::start().await;
    RowsShell(TextSession::new(Arc::clone(&node.services)))
}

const COLUMNS: &str = "(id int PRIMARY KEY, name text, age int, photo blob)";

#[test]
fn cells_are_written_and_deleted_individually() {
    for conflicts in ["siblings", "last_write_wins"] {
        run(async {
            let mut shell = shell().await;
            let create = format!("CREATE TABLE users {COLUMNS} WITH conflicts = '{conflicts}'");
            assert_eq!(shell.execute(&create).await, "OK");
            shell
                .check(&[
                    ("INSERT INTO users (id, name, age) VALUES (1, 'Ann', 40)", "OK"),
                    ("UPDATE users SET age = 41, photo = 0xCAFE WHERE id = 1", "OK"),
                    (
                        "SELECT * FROM users WHERE id = 1",
                        "COLUMNS·id·age·name·photo\nROW·1·41·Ann·0xcafe\nEND·rows=1",
                    ),
                    ("DELETE photo, name FROM users WHERE id = 1", "OK"),
                    ("SELECT age, name FROM users WHERE id = 1", "COLUMNS·age·name\nROW·41·\\N\nEND·rows=1"),
                    ("INSERT INTO users (id, age) VALUES (1, null)", "OK"),
                    ("SELECT age FROM users WHERE id = 1", "COLUMNS·age\nROW·\\N\nEND·rows=1"),
                    ("DELETE FROM users WHERE id = 1", "OK"),
                    ("SELECT age FROM users WHERE id = 1", "COLUMNS·age\nEND·rows=0"),
                    // Only INSERT creates a row that exists without any cells.
                    ("UPDATE users SET age = 5 WHERE id = 2", "OK"),
                    ("SELECT name, age FROM users", "COLUMNS·name·age\nROW·\\N·5\nEND·rows=1"),
                    ("DELETE age FROM users WHERE id = 2", "OK"),
                    ("SELECT COUNT(*) FROM users", "COLUMNS·count\nROW·0\nWARNING·Aggregation query used without partition key\nEND·rows=1"),
                ])
                .await;
        });
    }
}

#[test]
fn each_cell_has_its_own_timestamp_and_ttl() {
    run(async {
        let mut shell = shell().await;
        let create = format!("CREATE TABLE users {COLUMNS} WITH conflicts = 'last_write_wins'");
        assert_eq!(shell.execute(&create).await, "OK");
        shell
            .check(&[
                ("INSERT INTO users (id, name) VALUES (1, 'Ann') USING TIMESTAMP 1000000", "OK"),
                ("UPDATE users USING TIMESTAMP 3000000 AND TTL 100 SET age = 41 WHERE id = 1", "OK"),
                ("UPDATE users USING TIMESTAMP 2000000 SET age = 7, photo = 0x01 WHERE id = 1", "OK"),
                (
                    "SELECT age, TTL(age), TTL(name), WRITETIME(name), photo FROM users WHERE id = 1",
                    "COLUMNS·age·ttl(age)·ttl(name)·writetime(name)·photo\n\
                     ROW·41·100·\\N·1970-01-01T00:00:01.000000Z·0x01\nEND·rows=1",
                ),
                ("DELETE FROM users USING TIMESTAMP 2500000 WHERE id = 1", "OK"),
                ("SELECT name, age FROM users WHERE id = 1", "COLUMNS·name·age\nROW·\\N·41\nEND·rows=1"),
            ])
            .await;
    });
}

#[test]
fn write_with_context_keeps_cells_it_has_seen() {
    run(async {
        let mut shell = shell().await;
        assert_eq!(shell.execute(&format!("CREATE TABLE users {COLUMNS}")).await, "OK");
        let context = |reply: &dunlin_cql::CqlReply| reply.field("context").unwrap().to_owned();
        let first = shell.0.execute("INSERT INTO users (id, name, age) VALUES (1, 'Ann', 40)").await;
        let seen = context(&first);
        // Two clients that read the same row write different cells, which is no conflict.
        for cell in ["age = 41", "name = 'Anna'"] {
            let update = format!("UPDATE users USING CONTEXT '{seen}' SET {cell} WHERE id = 1");
            assert_eq!(shell.execute(&update).await, "OK");
        }
        let both = "COLUMNS·name·age\nROW·Anna·41\nEND·rows=1";
        assert_eq!(shell.execute("SELECT name, age FROM users WHERE id = 1").await, both);
        // A write whose context covers both keeps the cells that it does not set.
        let read = shell.0.execute("SELECT CONTEXT(name) FROM users WHERE id = 1").await;
        let dunlin_cql::Body::Rows { rows, .. } = &read.body else { panic!("{read:?}") };
        let seen = rows[0][0].to_text().unwrap();
        let update = format!("UPDATE users USING CONTEXT '{seen}' SET photo = 0x02 WHERE id = 1");
        assert_eq!(shell.execute(&update).await, "OK");
        let one = "COLUMNS·id·age·name·photo\nROW·1·41·Anna·0x02\nEND·rows=1";
        assert_eq!(shell.execute("SELECT * FROM users WHERE id = 1").await, one);
    });
}

#[test]
fn table_may_have_only_a_key_column() {
    run(async {
        let mut shell = shell().await;
        shell
            .check(&[
                ("CREATE TABLE seen (id bigint PRIMARY KEY)", "OK"),
                ("INSERT INTO seen (id) VALUES (7)", "OK"),
                ("SELECT * FROM seen WHERE id = 7", "COLUMNS·id\nROW·7\nEND·rows=1"),
                ("DELETE FROM seen WHERE id = 7", "OK"),
                ("SELECT * FROM seen", "COLUMNS·id\nEND·rows=0"),
            ])
            .await;
    });
}

#[test]
fn rows_that_tie_in_order_by_stay_in_partition_order() {
    run(async {
        let select = |order| format!("SELECT k FROM t WHERE k IN (2, 1) ORDER BY {order} LIMIT 1");
        shell()
            .await
            .check(&[
                ("CREATE TABLE t (k int, a int, b int, PRIMARY KEY (k, a, b))", "OK"),
                ("INSERT INTO t (k, a, b) VALUES (1, 0, 9)", "OK"),
                ("INSERT INTO t (k, a, b) VALUES (2, 0, 5)", "OK"),
                (&select("a"), "COLUMNS·k\nROW·1\nEND·rows=1"),
                (&select("a, b"), "COLUMNS·k\nROW·2\nEND·rows=1"),
            ])
            .await;
    });
}

#[test]
fn partitions_of_several_slices_are_read_once_by_scans_and_by_in() {
    run(async {
        let mut shell = shell().await;
        let create = "CREATE TABLE t (k int, c int, s int STATIC, v int, PRIMARY KEY (k, c))";
        shell.check(&[(&format!("{create} WITH conflicts = 'last_write_wins'"), "OK")]).await;
        for (k, rows) in [1100, 12, 600, 700, 11].into_iter().enumerate() {
            let rows = (0..rows).map(|c| c.to_string()).collect::<Vec<_>>().join(", ");
            shell.execute(&format!("UPDATE t SET s = 1, v = 1 WHERE k = {k} AND c IN ({rows})")).await;
            shell.execute(&format!("DELETE FROM t WHERE k = {k} AND c < 10")).await;
        }
        for condition in ["", "WHERE k IN (0, 1, 2, 3, 4)"] {
            let select = format!("SELECT count(s) AS n FROM t {condition}");
            let reply = shell.execute(&select).await;
            assert!(reply.starts_with("COLUMNS·n\nROW·2373\nWARNING·Aggregation"), "{select}: {reply}");
        }
    });
}
