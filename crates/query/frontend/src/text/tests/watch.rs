//! Tests of `WATCH`: its results, and what ends a waiting poll.

use super::pipe::TestPipe;
use super::roles::node_with_roles;
use super::session::{TestShell, succeed};
use super::{TestNode, run};
use crate::receive_budget::ReceiveBudget;
use crate::text::TextSession;
use crate::text::connection::TextConnection;
use dunlin_cql::Body;
use dunlin_query::{ClientSettings, execute};
use dunlin_types::ErrorCode;
use futures::future::{join, join_all};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

struct TestWatcher {
    shell: TestShell,
    statement: String,
    /// `SINCE` option of the next poll, with its `AND`.
    since: String,
}

impl TestWatcher {
    /// Starts to watch rows that do not exist yet.
    async fn start(shell: TestShell, statement: &str) -> TestWatcher {
        let mut watcher = TestWatcher { shell, statement: statement.to_owned(), since: String::new() };
        assert_eq!(watcher.changes().await, "reset");
        watcher
    }

    fn text(&self, wait: &str) -> String {
        format!("{} USING WAIT {wait} {};", self.statement, self.since)
    }

    /// Returns the error code, or the rows without the token and trailing nulls. Other nulls are shown as `-`.
    async fn poll(&mut self, wait: &str) -> Result<Vec<String>, ErrorCode> {
        let reply = self.shell.reply(&self.text(wait)).await;
        assert_eq!(reply.field("page"), None);
        let Body::Rows { mut rows, .. } = reply.body else { return Err(reply.code().unwrap()) };
        self.since = format!("AND SINCE '{}'", rows.last_mut().unwrap().pop().unwrap().to_text().unwrap());
        let cells = rows
            .iter()
            .map(|row| row.iter().map(|cell| cell.to_text().map_or("-".to_owned(), |text| text.to_string())));
        Ok(cells.map(|row| row.collect::<Vec<_>>().join(" ").trim_end_matches(" -").to_owned()).collect())
    }

    /// Polls until caught up.
    async fn changes(&mut self) -> String {
        let mut all = Vec::new();
        for _ in 0..20 {
            all.extend(self.poll("0s").await.unwrap());
            if all.pop().unwrap() == "caught_up" {
                return all.join("; ");
            }
        }
        panic!("not caught up after {all:?}");
    }

    async fn check(&mut self, write: &str, changes: &str) {
        succeed(&mut self.shell, write).await;
        assert_eq!(self.changes().await, changes, "{write}");
    }

    /// Returns the result of a poll during whose wait `other` executes a statement.
    async fn during(
        &mut self,
        node: &TestNode,
        other: &mut TestShell,
        statement: &str,
    ) -> Result<String, ErrorCode> {
        let interrupt = async {
            node.until_polls_waiting(1).await;
            succeed(other, statement).await;
            node.until_polls_waiting(0).await;
        };
        join(self.poll("60s"), interrupt).await.0.map(|rows| rows.join("; "))
    }
}

async fn watch_new_table(definition: &str, statement: &str) -> (TestNode, TestWatcher) {
    let node = TestNode::start().await;
    let mut shell = TestShell::new(&node);
    succeed(&mut shell, &format!("CREATE TABLE t {definition}")).await;
    (node, TestWatcher::start(shell, statement).await)
}

const CLUSTERED: &str = "(k int, a text, b text, s int STATIC, v int, PRIMARY KEY (k, a, b)) \
                         WITH CLUSTERING ORDER BY (a ASC, b DESC) AND conflicts = 'last_write_wins'";

#[test]
fn static_values_are_a_row_and_range_bounds_compare_by_value() {
    run(async {
        let (_, mut watcher) = watch_new_table(CLUSTERED, "WATCH * FROM t").await;
        for (write, changes) in [
            ("INSERT INTO t (k, a, b, s, v) VALUES (1, 'a', 'b', 2, 3)", "row 1 - - 2; row 1 a b - 3"),
            ("DELETE s FROM t WHERE k = 1", "delete 1"),
            ("DELETE FROM t WHERE k = 1 AND a = 'a' AND b = 'b'", "delete 1 a b"),
            ("DELETE FROM t WHERE k = 2 AND a >= 'c' AND a < 'e'", "clear_from 2 c; clear_before 2 e"),
            ("DELETE FROM t WHERE k = 3 AND a = 'a' AND b > 'x'", "clear_after 3 a x; clear_to 3 a"),
            ("DELETE FROM t WHERE k = 4", "delete 4; clear_from 4; clear_to 4"),
        ] {
            watcher.check(write, changes).await;
        }
    });
}

#[test]
fn available_counter_shows_its_value_and_its_deletion() {
    run(async {
        let table = "(k int PRIMARY KEY, n counter) WITH conflicts = 'siblings'";
        let (_, mut watcher) = watch_new_table(table, "WATCH * FROM t").await;
        for (write, changes) in [
            ("UPDATE t SET n += 5 WHERE k = 1", "row 1 5"),
            ("UPDATE t SET n += 2 WHERE k = 1", "row 1 7"),
            ("DELETE FROM t WHERE k = 1", "delete 1"),
            ("UPDATE t SET n += 1 WHERE k = 1", "row 1 1"),
        ] {
            watcher.check(write, changes).await;
        }
    });
}

#[test]
fn row_of_a_compact_table_may_lack_clustering_values() {
    run(async {
        let table = "(k int, a text, b text, v int, PRIMARY KEY (k, a, b)) WITH COMPACT STORAGE";
        let (_, mut watcher) = watch_new_table(table, "WATCH * FROM t").await;
        for (write, changes) in [
            ("INSERT INTO t (k, a, v) VALUES (1, 'a', 2)", "row 1 a - 2"),
            ("INSERT INTO t (k, a, b, v) VALUES (1, 'a', 'b', 3)", "row 1 a b 3"),
            ("UPDATE t SET v = null WHERE k = 1 AND a = 'a'", "delete 1 a"),
            ("DELETE FROM t WHERE k = 2 AND a = 'a' AND b < 'x'", "clear_from 2 a; clear_before 2 a x"),
        ] {
            watcher.check(write, changes).await;
        }
        let key_only = r#"INSERT INTO t JSON '{"k": 1, "a": "a", "b": "b"}' DEFAULT UNSET IF NOT EXISTS"#;
        assert!(watcher.shell.text(key_only).await.contains("must include the value column"));
    });
}

#[test]
fn slice_has_its_own_rows_and_the_selected_static_values() {
    run(async {
        let (node, mut rows) = watch_new_table(CLUSTERED, "WATCH v FROM t WHERE k = 1 AND a > 'm'").await;
        let with_statics = "WATCH s, v FROM t WHERE k = 1 AND a = 'x' AND b = 'x'";
        let mut row = TestWatcher::start(TestShell::new(&node), with_statics).await;
        rows.check(
            "UPDATE t SET s = 7, v = 8 WHERE k IN (1, 2) AND a IN ('m', 'n') AND b = 'b'",
            "row 1 n b 8",
        )
        .await;
        assert_eq!(row.changes().await, "row 1 - - 7");
        rows.check("DELETE FROM t WHERE k = 1", "clear_after 1 m; clear_to 1").await;
        assert_eq!(row.changes().await, "delete 1; clear_from 1 x x; clear_to 1 x x");
        for empty in ["k = 1 AND a > 'b' AND a < 'a'", "TOKEN(k) > 2 AND TOKEN(k) < 2"] {
            assert!(
                row.shell.text(&format!("WATCH * FROM t WHERE {empty}")).await.contains("nothing to watch")
            );
        }
    });
}

#[test]
fn collections_are_whole_and_expired_rows_are_deleted_in_both_modes() {
    run(async {
        for mode in ["siblings", "last_write_wins"] {
            let table = format!("(k bigint PRIMARY KEY, v set<int>) WITH conflicts = '{mode}'");
            let (node, mut watcher) = watch_new_table(&table, "WATCH JSON v FROM t").await;
            watcher.check("UPDATE t SET v = {1} WHERE k = -1", r#"row {"k": -1, "v": [1]}"#).await;
            watcher.check("UPDATE t SET v += {2} WHERE k = -1", r#"row {"k": -1, "v": [1, 2]}"#).await;
            succeed(&mut watcher.shell, "UPDATE t USING TTL 5 SET v = {1} WHERE k = 2").await;
            node.advance_wall_clock(Duration::from_secs(6));
            assert_eq!(watcher.changes().await, r#"delete {"k": 2, "v": null}"#);
        }
    });
}

#[test]
fn bound_below_the_lowest_value_is_not_an_empty_value() {
    run(async {
        for (ty, lowest) in [("int", "-2147483648"), ("boolean", "false")] {
            let table = format!(
                "(k int, c {ty}, v int, PRIMARY KEY (k, c)) \
                 WITH CLUSTERING ORDER BY (c DESC) AND conflicts = 'last_write_wins'"
            );
            let (_, mut watcher) = watch_new_table(&table, "WATCH * FROM t").await;
            let delete = format!("DELETE FROM t WHERE k = 1 AND c < {lowest}");
            watcher.check(&delete, &format!("clear_from 1; clear_before 1 {lowest}")).await;
        }
    });
}

#[test]
fn first_static_column_keeps_the_token_valid_and_is_not_skipped() {
    run(async {
        for statement in ["WATCH * FROM t WHERE k = 1", "WATCH * FROM t"] {
            let (node, mut watcher) = watch_new_table("(k int, c int, PRIMARY KEY (k, c))", statement).await;
            let before = node.services.view();
            succeed(&mut watcher.shell, "ALTER TABLE t ADD s int STATIC").await;
            watcher.check("UPDATE t SET s = 2 WHERE k = 1", "row 1 - 2").await;
            succeed(&mut watcher.shell, "UPDATE t SET s = 3 WHERE k = 1").await;
            node.backend.views.set(before);
            assert_eq!(watcher.poll("0s").await, Err(ErrorCode::NotReady));
        }
    });
}

#[test]
fn poll_waits_for_a_confirmed_time_and_keeps_its_position() {
    run(async {
        let (node, mut watcher) = watch_new_table("(k int PRIMARY KEY, v int)", "WATCH * FROM t").await;
        succeed(&mut watcher.shell, "INSERT INTO t (k, v) VALUES (1, 2)").await;
        let confirm = |is_confirmed: bool| node.runtime.is_confirmed.store(is_confirmed, Ordering::Relaxed);
        confirm(false);
        let rejected = watcher.shell.text(&watcher.text("0s AND TIMEOUT 200ms")).await;
        assert!(rejected.contains("a watch depends on the time"), "{rejected}");
        let correction = async {
            tokio::time::sleep(Duration::from_millis(30)).await;
            confirm(true);
        };
        assert_eq!(join(watcher.changes(), correction).await.0, "row 1 2");
    });
}

#[test]
fn decimal_clustering_value_of_a_live_row_keeps_its_scale() {
    run(async {
        for mode in ["siblings", "last_write_wins"] {
            let table = format!("(k int, c decimal, v int, PRIMARY KEY (k, c)) WITH conflicts = '{mode}'");
            let (_, mut watcher) = watch_new_table(&table, "WATCH * FROM t").await;
            watcher.check("UPDATE t SET v = 3 WHERE k = 1 AND c = 2.50", "row 1 2.50 3").await;
            watcher.check("DELETE FROM t WHERE k = 1 AND c = 2.500", "delete 1 2.5").await;
        }
    });
}

#[test]
fn counters_and_applied_conditions_are_changes() {
    run(async {
        let (node, mut counter) = watch_new_table("(k int PRIMARY KEY, n counter)", "WATCH n FROM t").await;
        counter.check("UPDATE t SET n += 2 WHERE k = 1", "row 1 2").await;
        counter.check("UPDATE t SET n += 3 WHERE k = 1", "row 1 5").await;
        let mut watcher = TestWatcher::start(TestShell::new(&node), "WATCH * FROM kv").await;
        watcher.check("INSERT INTO kv (key, value) VALUES ('a', 'x') IF NOT EXISTS", "row a x").await;
        watcher.check("INSERT INTO kv (key, value) VALUES ('a', 'y') IF NOT EXISTS", "").await;
    });
}

#[test]
fn siblings_share_a_page_and_a_context_that_replaces_them() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        let mut watcher =
            TestWatcher::start(TestShell::new(&node), "WATCH value, CONTEXT(value) FROM kv LIMIT 1").await;
        let write = |value, context: &str| {
            format!("UPDATE kv USING CONTEXT '{context}' SET value = '{value}' WHERE key = 'a'")
        };
        let read = succeed(&mut shell, "SELECT CONTEXT(value) FROM kv WHERE key = 'a'").await;
        for value in ["x", "y"] {
            succeed(&mut shell, &write(value, read.field("context").unwrap())).await;
        }
        let page = watcher.poll("0s").await.unwrap();
        let context = page[0].strip_prefix("row a x ").unwrap();
        assert_eq!(page[1], format!("row a y {context}"));
        succeed(&mut shell, &write("z", context)).await;
        shell.check("SELECT value FROM kv", "COLUMNS·value\nROW·z\nEND·rows=1\n").await;
    });
}

#[test]
fn writes_and_schema_changes_end_the_wait() {
    run(async {
        let (node, mut watcher) = watch_new_table("(k int PRIMARY KEY, v int)", "WATCH * FROM t").await;
        let other = &mut TestShell::new(&node);
        assert_eq!(
            watcher.during(&node, other, "UPDATE t SET v = 2 WHERE k = 1").await.unwrap(),
            "row 1 2; caught_up"
        );
        assert_eq!(watcher.during(&node, other, "ALTER TABLE t ADD w int").await.unwrap(), "more");
        watcher.check("UPDATE t SET w = 3 WHERE k = 1", "row 1 2 3").await;
        assert_eq!(watcher.during(&node, other, "TRUNCATE t").await.unwrap(), "more");
        assert_eq!(watcher.changes().await, "reset");
        assert_eq!(watcher.during(&node, other, "DROP TABLE t").await, Err(ErrorCode::Invalid));
    });
}

#[test]
fn outdated_definition_does_not_skip_the_value_of_a_new_column() {
    run(async {
        for mode in ["siblings", "last_write_wins"] {
            let table = format!("(k int PRIMARY KEY, v int) WITH conflicts = '{mode}'");
            let (node, mut watcher) = watch_new_table(&table, "WATCH * FROM t").await;
            let (before, first_page) =
                (node.services.view(), watcher.shell.session.prepare("WATCH * FROM t").await);
            succeed(&mut watcher.shell, "ALTER TABLE t ADD w int").await;
            succeed(&mut watcher.shell, "UPDATE t SET w = 3 WHERE k = 1").await;
            let response = execute::run(&node.services, &mut first_page.unwrap(), false).await;
            assert_eq!(response.outcome.unwrap_err().code, ErrorCode::NotReady);
            node.backend.views.set(before);
            assert_eq!(watcher.poll("0s").await, Err(ErrorCode::NotReady));
        }
    });
}

#[test]
fn revocation_ends_the_wait_and_keeps_the_token_valid() {
    run(async {
        let (node, mut admin, mut ann) = node_with_roles().await;
        assert_eq!(ann.reply("WATCH * FROM kv").await.code(), Some(ErrorCode::Unauthorized));
        succeed(&mut admin, "GRANT SELECT ON kv TO ann").await;
        let mut watcher = TestWatcher::start(ann, "WATCH * FROM kv").await;
        assert_eq!(
            watcher.during(&node, &mut admin, "REVOKE SELECT ON kv FROM ann").await,
            Err(ErrorCode::Unauthorized)
        );
        succeed(&mut admin, "INSERT INTO kv (key, value) VALUES ('a', 'x')").await;
        succeed(&mut admin, "GRANT SELECT ON kv TO ann").await;
        assert_eq!(watcher.changes().await, "row a x");
        assert_eq!(watcher.during(&node, &mut admin, "DROP ROLE ann").await, Err(ErrorCode::Unauthorized));
    });
}

#[test]
fn forged_and_foreign_tokens_are_rejected() {
    run(async {
        let (_, mut watcher) =
            watch_new_table("(k int PRIMARY KEY, v int)", "WATCH * FROM t WHERE k = 1").await;
        for statement in ["WATCH * FROM t WHERE k = 2", "WATCH * FROM kv"] {
            watcher.statement = statement.to_owned();
            assert_eq!(watcher.poll("0s").await, Err(ErrorCode::Invalid));
        }
        watcher.since = "AND SINCE 'forged'".to_owned();
        assert_eq!(watcher.poll("0s").await, Err(ErrorCode::Invalid));
    });
}

#[test]
fn waiting_poll_holds_only_its_own_permit() {
    run(async {
        let node = TestNode::with(ClientSettings { watch_polls: 1, ..ClientSettings::default() }).await;
        let padded = |bytes| format!("WATCH * {} FROM kv", " ".repeat(bytes));
        let mut watcher = TestWatcher::start(TestShell::new(&node), &padded(20_000)).await;
        let others = async {
            let (services, mut shell) = (&node.services, TestShell::new(&node));
            node.until_polls_waiting(1).await;
            assert_eq!(services.admission.stats().in_flight, 0);
            assert!(services.reserve_work(services.settings.work_bytes).is_ok());
            assert_eq!(shell.reply(&padded(0)).await.code(), Some(ErrorCode::Overloaded));
            assert_eq!(shell.reply(&padded(600_000)).await.code(), Some(ErrorCode::TooLarge));
            succeed(&mut shell, "INSERT INTO kv (key, value) VALUES ('a', 'x')").await;
        };
        assert_eq!(join(watcher.poll("60s"), others).await.0.unwrap()[0], "row a x");
    });
}

#[test]
fn half_closed_connection_gets_a_reply_after_a_write_a_drain_or_the_grace_period() {
    run(async {
        for (grace_s, expected) in [(600, "ROW\trow"), (600, "NOT_READY"), (0, "ROW\tmore")] {
            let scan_timeout = Duration::from_secs(grace_s);
            let node = TestNode::with(ClientSettings { scan_timeout, ..ClientSettings::default() }).await;
            let mut watcher = TestWatcher::start(TestShell::new(&node), "WATCH * FROM kv").await;
            let ((mut client, server), (drain, draining)) =
                (TestPipe::open(), tokio::sync::oneshot::channel());
            client.write_all(watcher.text("60s").as_bytes()).await.unwrap();
            client.shutdown().await.unwrap();
            let budget = ReceiveBudget::new(1 << 20, Arc::clone(node.services.runtime()));
            let connection =
                TextConnection::new(server, TextSession::new(Arc::clone(&node.services)), budget);
            tokio::spawn(connection.run(async { draining.await.unwrap() }));
            node.until_polls_waiting(grace_s.min(1)).await;
            match expected {
                "ROW\trow" => {
                    drop(succeed(&mut watcher.shell, "UPDATE kv SET value = 'x' WHERE key = 'a'").await)
                }
                "NOT_READY" => drain.send(()).unwrap(),
                _ => {}
            }
            node.until_polls_waiting(0).await;
            let mut reply = String::new();
            client.read_to_string(&mut reply).await.unwrap();
            assert!(reply.contains(expected), "{reply}");
        }
    });
}

#[test]
fn watchers_that_share_a_page_get_their_own_columns() {
    run(async {
        let (node, first) = watch_new_table("(k int PRIMARY KEY, v int, w int)", "WATCH v FROM t").await;
        let mut watchers = vec![first];
        for items in ["w", "v", "uuid()", "uuid()"] {
            watchers.push(TestWatcher::start(TestShell::new(&node), &format!("WATCH {items} FROM t")).await);
        }
        succeed(&mut TestShell::new(&node), "UPDATE t SET v = 2, w = 3 WHERE k = 1").await;

        node.services.watch.stats.rounds.store(0, Ordering::Relaxed);
        let pages = join_all(watchers.iter_mut().map(|watcher| watcher.poll("0s"))).await;
        let rows = Vec::from_iter(pages.into_iter().map(|page| page.unwrap().remove(0)));
        assert_eq!(node.services.watch.stats.rounds.load(Ordering::Relaxed), 1);
        assert_eq!(rows[..3], ["row 1 2", "row 1 3", "row 1 2"]);
        assert_ne!(rows[3], rows[4]);
    });
}
