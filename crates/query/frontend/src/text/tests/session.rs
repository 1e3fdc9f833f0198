//! Byte-for-byte tests of statement replies.

use super::{TestNode, run};
use crate::text::TextSession;
use dunlin_cql::CqlReply;
use dunlin_query::ClientSettings;
use dunlin_types::{ErrorCode, NotReadyReason};
use std::sync::Arc;
use std::time::Duration;

/// The line that follows the rows in the reply to an aggregate over a whole table.
const AGGREGATE_WARNING: &str = "WARNING·Aggregation query used without partition key\n";

pub struct TestShell {
    pub session: TextSession,
}

impl TestShell {
    pub fn new(node: &TestNode) -> TestShell {
        TestShell { session: TextSession::new(Arc::clone(&node.services)) }
    }

    pub async fn reply(&mut self, statement: &str) -> CqlReply {
        self.session.execute(statement).await
    }

    pub async fn text(&mut self, statement: &str) -> String {
        String::from_utf8(self.reply(statement).await.to_bytes()).unwrap()
    }

    pub async fn check(&mut self, statement: &str, expected: &str) {
        assert_eq!(self.text(statement).await, expected.replace('·', "\t"), "{statement}");
    }

    async fn context(&mut self, statement: &str) -> String {
        let reply = self.reply(statement).await;
        reply.field("context").unwrap_or_else(|| panic!("{statement}: {reply:?}")).to_owned()
    }
}

/// Executes a statement that must succeed.
pub async fn succeed(shell: &mut TestShell, statement: &str) -> CqlReply {
    let reply = shell.reply(statement).await;
    assert_eq!(reply.code(), None, "{statement:.200}: {reply:?}");
    reply
}

/// The future is moved in full to where it runs, so its size matters.
#[test]
fn statement_future_is_small() {
    run(async {
        let node = TestNode::start().await;
        let session = TextSession::new(Arc::clone(&node.services));
        let prepared = session.prepare("SELECT * FROM kv WHERE key = 'a'").await.ok().unwrap();
        let bytes = size_of_val(&session.start(prepared));
        assert!(bytes <= 5000, "{bytes}");
    });
}

#[test]
fn protocol_documentation_examples_work() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        let written = shell.text("INSERT INTO kv (key, value) VALUES ('alice', '3 apples');").await;
        assert!(written.starts_with("OK\tcontext=A") && written.ends_with('\n'), "{written}");
        shell
            .check(
                "SELECT * FROM kv WHERE key = 'alice';",
                "COLUMNS·key·value\nROW·alice·3 apples\nEND·rows=1\n",
            )
            .await;
        shell.check("SELECT * FROM kv WHERE key = 'bob';", "COLUMNS·key·value\nEND·rows=0\n").await;
        shell.check("SELEC 1;", "ERROR·SYNTAX·expected a statement, found SELEC·line=1·column=1\n").await;
        shell
            .check(
                "CREATE TABLE events (id uuid, at timestamp, what text, PRIMARY KEY (id, time));",
                "ERROR·INVALID·Unknown column 'time' referenced in PRIMARY KEY: it is not defined\n",
            )
            .await;
    });
}

#[test]
fn siblings_and_contexts() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        let absent = shell.context("SELECT value, CONTEXT(value) FROM kv WHERE key = 'k'").await;
        let insert = |value: &str, context: &str| {
            format!("INSERT INTO kv (key, value) VALUES ('k', '{value}') USING CONTEXT '{context}'")
        };
        let first = shell.context(&insert("a", &absent)).await;
        // This write also used the context of the absent key, so it becomes a sibling.
        shell.context(&insert("b", &absent)).await;
        let reply = shell.reply("SELECT value, CONTEXT(value) FROM kv WHERE key = 'k'").await;
        let dunlin_cql::Body::Rows { columns, rows, .. } = reply.body else { panic!() };
        assert_eq!(columns, ["value", "context(value)"]);
        let values: Vec<_> = rows.iter().map(|row| row[0].to_text().unwrap()).collect();
        assert_eq!(values, ["a", "b"]);
        assert_eq!(rows[0][1], rows[1][1]);
        let both = rows[0][1].to_text().unwrap().to_string();
        // The context returned by a write covers what it had seen and the write itself, but not the sibling.
        shell.context(&insert("c", &first)).await;
        shell
            .check("SELECT value FROM kv WHERE key = 'k'", "COLUMNS·value\nROW·b\nROW·c\nEND·rows=2\n")
            .await;
        let after = shell.context(&format!("DELETE FROM kv USING CONTEXT '{both}' WHERE key = 'k'")).await;
        shell.check("SELECT value FROM kv WHERE key = 'k'", "COLUMNS·value\nROW·c\nEND·rows=1\n").await;
        let statement = format!("SELECT value FROM kv WHERE key = 'k' USING AFTER '{after}'");
        shell.check(&statement, "COLUMNS·value\nROW·c\nEND·rows=1\n").await;
        let other = format!("INSERT INTO kv (key, value) VALUES ('other', 'x') USING CONTEXT '{both}'");
        let rejected = "ERROR·BAD_CONTEXT·the context token does not belong to this key·applied=no\n";
        shell.check(&other, rejected).await;
        let corrupt = "ERROR·BAD_CONTEXT·the context token is corrupt·applied=no\n";
        shell.check(&insert("x", "nonsense!"), corrupt).await;
    });
}

#[test]
fn selectors_ttl_and_types() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        shell.check("INSERT INTO lww (k, v) VALUES (-5, 1.5) USING TIMESTAMP 1000000", "OK\n").await;
        shell
            .check(
                "SELECT k, v, WRITETIME(v), TTL(v) FROM lww WHERE k = -5",
                "COLUMNS·k·v·writetime(v)·ttl(v)\nROW·-5·1.5·1970-01-01T00:00:01.000000Z·\\N\nEND·rows=1\n",
            )
            .await;
        shell.reply("INSERT INTO kv (key, value) VALUES ('t', 'a\tb\\') USING TTL 10").await;
        shell
            .check(
                "SELECT value, TTL(value) FROM kv WHERE key = 't'",
                "COLUMNS·value·ttl(value)\nROW·a\\tb\\\\·10\nEND·rows=1\n",
            )
            .await;
        node.advance_wall_clock(Duration::from_secs(11));
        shell.check("SELECT value FROM kv WHERE key = 't'", "COLUMNS·value\nEND·rows=0\n").await;
        let reply = shell.reply("SELECT TOKEN(key) FROM kv WHERE key = 'zz'").await;
        assert_eq!(reply.field("context"), None);
        let ahead = "INSERT INTO lww (k, v) VALUES (1, 1) USING TIMESTAMP 9000000000000000";
        assert!(shell.text(ahead).await.starts_with("ERROR\tINVALID\t"));
    });
}

#[test]
fn scans_resume_page_by_page() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        for i in 0..25 {
            shell.reply(&format!("INSERT INTO lww (k, v) VALUES ({i}, {i}.5)")).await;
        }
        for i in [3, 4] {
            shell.reply(&format!("DELETE FROM lww WHERE k = {i}")).await;
        }
        shell
            .check(
                "SELECT COUNT(*) FROM lww",
                &format!("COLUMNS·count\nROW·23\n{AGGREGATE_WARNING}END·rows=1\n"),
            )
            .await;
        shell.check("PAGING 10", "OK\n").await;
        let pages = |statement: &'static str| {
            let node = &node;
            async move {
                let mut shell = TestShell::new(node);
                shell.reply("PAGING 10").await;
                let (mut sizes, mut keys, mut page) = (Vec::new(), Vec::new(), None::<String>);
                loop {
                    let using = page.map_or(String::new(), |page| format!(" USING PAGE '{page}'"));
                    let reply = shell.reply(&format!("{statement}{using}")).await;
                    page = reply.field("page").map(str::to_owned);
                    let dunlin_cql::Body::Rows { rows, .. } = reply.body else { panic!("{reply:?}") };
                    sizes.push(rows.len());
                    keys.extend(rows.iter().map(|row| row[0].to_text().unwrap().parse::<i64>().unwrap()));
                    if page.is_none() {
                        return (sizes, keys);
                    }
                }
            }
        };
        let (sizes, mut keys) = pages("SELECT k FROM lww").await;
        assert_eq!(sizes, [10, 10, 3]);
        keys.sort_unstable();
        let expected: Vec<i64> = (0..25).filter(|k| *k != 3 && *k != 4).collect();
        assert_eq!(keys, expected);
        assert_eq!(pages("SELECT k FROM lww LIMIT 12").await.0, [10, 2]);
        assert_eq!(pages("SELECT k FROM lww LIMIT 10").await.0, [10]);
        let (_, tokens) = pages("SELECT TOKEN(k) FROM lww").await;
        assert!(tokens.is_sorted());
        let half = "SELECT TOKEN(k) FROM lww WHERE TOKEN(k) <= -1";
        let (_, lower) = pages(half).await;
        assert_eq!(lower, tokens.iter().copied().filter(|t| *t < 0).collect::<Vec<_>>());
        let first = shell.reply("SELECT k FROM lww").await;
        let page = first.field("page").unwrap().to_owned();
        let next = shell.reply(&format!("SELECT k FROM lww LIMIT 3 USING PAGE '{page}'")).await;
        assert_eq!(next.field("page"), None);
        let dunlin_cql::Body::Rows { rows, .. } = next.body else { panic!("{next:?}") };
        assert_eq!(rows.len(), 3, "a LIMIT given together with a page token applies");
        shell.check("PAGING OFF", "OK\n").await;
        let all = shell.reply("SELECT * FROM lww").await;
        assert!(all.field("page").is_none());
        let bad =
            "ERROR·INVALID·invalid page token: it is corrupt or belongs to another statement·applied=no\n";
        shell.check("SELECT * FROM lww USING PAGE 'AAAA'", bad).await;
        shell
            .check("SELECT k FROM lww WHERE TOKEN(k) < -9223372036854775807", "COLUMNS·k\nEND·rows=0\n")
            .await;
        shell
            .check("SELECT k FROM lww WHERE k IN (7, 3, 5, 7)", "COLUMNS·k\nROW·5\nROW·7\nEND·rows=2\n")
            .await;
        shell.check("SELECT k FROM lww WHERE k IN (7, 3, 5) LIMIT 1", "COLUMNS·k\nROW·5\nEND·rows=1\n").await;
    });
}

#[test]
fn batches() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        let batch = "BEGIN BATCH INSERT INTO kv (key, value) VALUES ('a', '1'); INSERT INTO lww (k, v) VALUES (1, 1); \
                     UPDATE kv SET value = '2' WHERE key = 'a'; APPLY BATCH;";
        shell.check(batch, "OK·applied=3\n").await;
        shell.check("SELECT value FROM kv WHERE key = 'a'", "COLUMNS·value\nROW·2\nEND·rows=1\n").await;
        let bad_context = "kv USING CONTEXT 'x' WHERE key = 'c'";
        let in_future = "lww USING TIMESTAMP 9000000000000000 WHERE k = 2";
        for (kind, failing, count, applied) in [
            ("", in_future, "0", "no"),
            ("UNLOGGED", in_future, "1", "maybe"),
            ("UNLOGGED", bad_context, "0", "no"),
        ] {
            let batch = format!(
                "BEGIN {kind} BATCH INSERT INTO kv (key, value) VALUES ('b', '1'); \
                 DELETE FROM {failing}; APPLY BATCH"
            );
            let reply = shell.reply(&batch).await;
            assert_eq!(reply.field("batch_applied"), Some(count));
            assert_eq!(reply.field("batch_failed"), Some("2"));
            assert_eq!(reply.field("applied").unwrap_or("no"), applied);
        }
        shell.check("ALTER TABLE lww WITH gc_grace_seconds = 0", "OK\n").await;
        assert!(shell.reply(batch).await.warnings[0].contains("lww has gc_grace_seconds = 0"));
        shell.check("BEGIN BATCH APPLY BATCH", "OK·applied=0\n").await;
    });
}

#[test]
fn session_statements() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        shell.check("CONSISTENCY", "OK·consistency=QUORUM\n").await;
        shell.check("consistency one;", "OK\n").await;
        shell.check("CONSISTENCY", "OK·consistency=ONE\n").await;
        shell
            .check(
                "SHOW SESSION",
                "OK·keyspace=dunlin·consistency=ONE·serial_consistency=SERIAL·\
                 paging=1000·tracing=OFF·user=·node=n1·cluster_id=09090909-0909-0909-0909-090909090909\n",
            )
            .await;
        shell
            .check(
                "LOGIN 'bob' 'x'",
                "WARNING·authentication is not enabled on this server; LOGIN has no effect\nOK\n",
            )
            .await;
        shell.check("PAGING;", "OK·paging=1000\n").await;
        shell.check("PAGING OFF", "OK\n").await;
        shell.check("PAGING", "OK·paging=OFF\n").await;
        shell.check("PAGING ON", "OK\n").await;
        shell.check("PAGING", "OK·paging=1000\n").await;
        shell.check("TRACING", "OK·tracing=OFF\n").await;
        shell.check("TRACING ON", "OK\n").await;
        assert!(shell.text("TRACING").await.ends_with("OK\ttracing=ON\n"));
        let traced = shell.text("SELECT * FROM kv WHERE key = 'a'").await;
        assert!(traced.contains("\nTRACE\t") && traced.contains("\tn1\tread at ONE: 0 rows\n"), "{traced}");
        assert!(traced.ends_with("\nEND\trows=0\n"), "{traced}");
        shell.reply("TRACING OFF").await;
        assert!(shell.text("HELP").await.starts_with("COLUMNS\thelp\nROW\tDunlin stores"));
        assert!(shell.text("SHOW VERSION").await.starts_with("OK\tversion="));
        assert!(!shell.session.is_ended());
        shell.check("QUIT", "OK\n").await;
        assert!(shell.session.is_ended());
    });
}

#[test]
fn described_schema_can_be_replayed() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        let text = shell.reply("DESCRIBE SCHEMA").await;
        let dunlin_cql::Body::Rows { rows, .. } = text.body else { panic!() };
        assert_eq!(rows.len(), 5);
        // Replay on a cluster that lacks only the last table, then on an empty one.
        shell.check("DROP TABLE lww", "OK\n").await;
        for row in &rows {
            shell.check(&row[0].to_text().unwrap(), "OK\n").await;
        }
        shell.check("DROP KEYSPACE dunlin", "OK\n").await;
        for row in &rows {
            shell.check(&row[0].to_text().unwrap(), "OK\n").await;
        }
        let again = shell.reply("DESCRIBE SCHEMA").await;
        let dunlin_cql::Body::Rows { rows: again, .. } = again.body else { panic!() };
        assert_eq!(again, rows);
        let tables = shell.text("DESCRIBE TABLES").await;
        assert!(tables.contains("table\nROW\tdunlin\tkv\nROW\tdunlin\tlww\nROW\tsystem\t"), "{tables}");
        shell.reply("INSERT INTO kv (key, value) VALUES ('a', 'b')").await;
        shell.check("TRUNCATE kv", "OK\n").await;
        shell
            .check(
                "SELECT COUNT(*) FROM kv",
                &format!("COLUMNS·count\nROW·0\n{AGGREGATE_WARNING}END·rows=1\n"),
            )
            .await;
        shell
            .check(
                "CREATE TABLE kv (k text PRIMARY KEY, v text)",
                "ERROR·ALREADY_EXISTS·Cannot add already existing table \"kv\" to keyspace \"dunlin\": it already exists; \
                 use IF NOT EXISTS, or another name\n",
            )
            .await;
        shell.check("CREATE TABLE IF NOT EXISTS kv (key text PRIMARY KEY, value text)", "OK\n").await;
        let differs = "WARNING\ttable dunlin.kv already exists, and its value column list is (value text), not (value blob)\nOK\n";
        shell.check("CREATE TABLE IF NOT EXISTS kv (key text PRIMARY KEY, value blob)", differs).await;
        shell.check("USE system", "OK\n").await;
        let local = shell.reply("SELECT name, is_up, status FROM nodes WHERE is_local = true").await;
        assert_eq!(
            String::from_utf8(local.to_bytes()).unwrap(),
            "COLUMNS\tname\tis_up\tstatus\nROW\tn1\ttrue\tnormal\nEND\trows=1\n"
        );
        shell.check("SELECT COUNT(*) FROM peers", "COLUMNS·count\nROW·0\nEND·rows=1\n").await;
        let tables = "COLUMNS·table_name\nROW·lww\nEND·rows=1\n";
        shell.check("SELECT table_name FROM tables WHERE conflicts = 'last_write_wins'", tables).await;
        let cluster = shell.text("DESCRIBE CLUSTER").await;
        assert!(cluster.contains("ROW\tnode\tn1 127.0.0.1:9041 dc1/r1 up\n"), "{cluster}");
        let explained = shell.text("EXPLAIN SELECT * FROM dunlin.kv WHERE key = 'a'").await;
        assert!(
            explained.contains("ROW\treplica\tn1\tup; owner of the vnode; dc1/r1; layout 1\n"),
            "{explained}"
        );
        assert!(
            explained.contains("ROW\tconsistency\tQUORUM\tneeds 1, 1 are up: can be served\n"),
            "{explained}"
        );
    });
}

#[test]
fn explain_shows_the_token_of_a_partition_with_clustering_columns() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        let create = "CREATE TABLE t (k int, c int, PRIMARY KEY (k, c)) WITH conflicts = 'last_write_wins'";
        shell.check(create, "OK\n").await;
        shell.check("INSERT INTO t (k, c) VALUES (7, 1)", "OK\n").await;
        let selected = shell.text("SELECT token(k) FROM t WHERE k = 7").await;
        let token = selected.lines().find_map(|line| line.strip_prefix("ROW\t")).unwrap();
        let explained = shell.text("EXPLAIN SELECT * FROM t WHERE k = 7").await;
        assert!(explained.contains(&format!("ROW\ttoken\t{token}\t")), "{explained}");
    });
}

#[test]
fn node_that_is_not_serving_replies_not_ready() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        node.readiness().set_not_ready(NotReadyReason::Starting, "n2 is missing");
        let starting = "ERROR·NOT_READY·this node is not serving requests: n2 is missing·applied=no·retry_after_ms=500\n";
        shell.check("SELECT * FROM kv", starting).await;
        shell.check("SELECT * FROM not_yet_known", starting).await;
        shell.check("CONSISTENCY", "OK·consistency=QUORUM\n").await;
        node.readiness().set_not_ready(NotReadyReason::Draining, "ask another");
        let draining =
            "ERROR·NOT_READY·this node is not serving requests: ask another·applied=no·retry_after_ms=0\n";
        shell.check("DELETE FROM kv WHERE key = 'a'", draining).await;
        node.readiness().clear(NotReadyReason::Draining);
        node.readiness().clear(NotReadyReason::Starting);
        node.readiness().set_not_ready(NotReadyReason::DiskFull, "writes go to other replicas");
        shell.check("SELECT * FROM kv WHERE key = 'a'", "COLUMNS·key·value\nEND·rows=0\n").await;
    });
}

#[test]
fn node_that_has_left_lists_only_the_members() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        node.readiness().set_not_ready(NotReadyReason::Left, "it has left");
        assert!(shell.text("SELECT name FROM system.nodes").await.contains("ROW"));
        for other in ["SELECT * FROM system.tables", "SELECT * FROM kv"] {
            assert!(shell.text(other).await.contains("NOT_READY"), "{other}");
        }
    });
}

#[test]
fn too_many_siblings_error_carries_resolving_context() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        let absent = shell.context("SELECT CONTEXT(value) FROM kv WHERE key = 'k'").await;
        let mut n = 0;
        let error = loop {
            let statement =
                format!("INSERT INTO kv (key, value) VALUES ('k', '{n}') USING CONTEXT '{absent}'");
            let reply = shell.reply(&statement).await;
            if reply.code().is_some() {
                break reply;
            }
            n += 1;
        };
        assert_eq!(n, dunlin_types::limits::SIBLINGS_MAX);
        assert_eq!(error.code(), Some(ErrorCode::TooManySiblings));
        let all = error.field("context").unwrap();
        shell
            .context(&format!("INSERT INTO kv (key, value) VALUES ('k', 'one') USING CONTEXT '{all}'"))
            .await;
        shell.check("SELECT value FROM kv WHERE key = 'k'", "COLUMNS·value\nROW·one\nEND·rows=1\n").await;
    });
}

#[test]
fn large_statement_waits_for_the_budget_until_the_stall_timeout() {
    run(async {
        let stall_timeout = Duration::from_millis(200);
        let settings = ClientSettings { work_bytes: 40 << 10, stall_timeout, ..ClientSettings::default() };
        let node = TestNode::with(settings).await;
        let session = TextSession::new(Arc::clone(&node.services));
        let insert = format!("INSERT INTO kv (key, value) VALUES ('a', '{}')", "x".repeat(30 << 10));
        let first = session.prepare(&insert).await.unwrap_or_else(|reply| panic!("{reply:?}"));
        let rejected =
            session.prepare(&insert).await.err().expect("the budget does not fit two large statements");
        assert_eq!(Some(rejected.code), Some(ErrorCode::Overloaded));
        assert!(
            session.prepare("SELECT * FROM kv WHERE key = 'a'").await.is_ok(),
            "small statements are not charged to the budget"
        );
        let (second, ()) = futures::join!(session.prepare(&insert), async { drop(first) });
        assert!(second.is_ok(), "the reservation was passed on");
    });
}

#[test]
fn large_write_waits_for_its_turn_before_anything_is_applied() {
    run(async {
        let mut settings = ClientSettings::default();
        (settings.admission.limit.floor, settings.admission.limit.ceiling) = (1, 1);
        settings.admission.wait = Duration::from_secs(3600);
        let node = TestNode::with(settings).await;
        let execute = async |text: String| TextSession::new(Arc::clone(&node.services)).execute(&text).await;
        let insert = |bytes, using| {
            execute(format!("INSERT INTO kv (key, value) VALUES ('a', '{}') {using}", "x".repeat(bytes)))
        };

        // The first two have their turn, and keep it while they wait for admission.
        let admission = &node.services.admission;
        let permit = admission.acquire(u64::MAX, Default::default(), Duration::ZERO).await;
        let others = async {
            while admission.stats().waiting < 2 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let late = insert(20_000, "USING TIMEOUT 20ms").await;
            assert_eq!((late.code(), late.field("applied")), (Some(ErrorCode::Overloaded), Some("no")));
            assert_eq!(admission.stats().rejected, 0);
            futures::join!(insert(20_000, ""), async { drop(permit) }).0
        };
        let (first, second, patient) = futures::join!(insert(600_000, ""), insert(600_000, ""), others);
        assert_eq!([first.code(), second.code(), patient.code()], [None; 3]);
    });
}

#[test]
fn short_statement_with_many_keys_is_charged_to_the_budget() {
    run(async {
        let node = TestNode::start().await;
        let mut session = TextSession::new(Arc::clone(&node.services));
        let keys = (0..100).map(|n| format!("'{n}'")).collect::<Vec<_>>().join(",");
        for verb in ["SELECT *", "DELETE"] {
            let statement = format!("{verb} FROM kv WHERE key IN ({keys})");
            let others = node.services.reserve_work(node.services.settings.work_bytes).unwrap();
            let reply = session.execute(&statement).await;
            assert_eq!((reply.code(), reply.field("applied")), (Some(ErrorCode::Overloaded), Some("no")));
            drop(others);
            assert_eq!(session.execute(&statement).await.code(), None);
        }
    });
}

#[test]
fn multi_key_read_size_is_limited() {
    run(async {
        let settings = ClientSettings { unpaged_bytes: 1000, ..ClientSettings::default() };
        let node = TestNode::with(settings).await;
        let mut session = TextSession::new(Arc::clone(&node.services));
        for key in ["a", "b"] {
            let insert = format!("INSERT INTO kv (key, value) VALUES ('{key}', '{}')", "x".repeat(600));
            assert_eq!(session.execute(&insert).await.code(), None);
        }
        assert_eq!(session.execute("SELECT * FROM kv WHERE key IN ('a', 'c')").await.code(), None);
        let rejected = session.execute("SELECT * FROM kv WHERE key IN ('a', 'b')").await;
        assert_eq!(rejected.code(), Some(ErrorCode::TooLarge));
    });
}

#[test]
fn sort_across_partitions_keeps_only_the_rows_within_its_limit() {
    run(async {
        let node = TestNode::with(ClientSettings { unpaged_bytes: 500, ..ClientSettings::default() }).await;
        let mut session = TextSession::new(Arc::clone(&node.services));
        session.execute("CREATE TABLE t (k int, c int, PRIMARY KEY (k, c))").await;
        let keys: Vec<String> = (0..40).map(|k| k.to_string()).collect();
        for k in &keys {
            session.execute(&format!("INSERT INTO t (k, c) VALUES ({k}, {k} * 7 % 40)")).await;
        }
        let select = format!("SELECT c FROM t WHERE k IN ({}) ORDER BY c DESC", keys.join(", "));
        assert_eq!(session.execute(&select).await.code(), Some(ErrorCode::TooLarge));
        let reply = session.execute(&format!("{select} LIMIT 2")).await.to_bytes();
        assert_eq!(String::from_utf8_lossy(&reply), "COLUMNS\tc\nROW\t39\nROW\t38\nEND\trows=2\n");
    });
}
