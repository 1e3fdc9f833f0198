//! Tests of counters, and of serial reads of them.

use super::{TestNode, run};
use crate::text::TextSession;

const REQUEST: &str = "USING REQUEST '00000000-0000-4000-8000-000000000001'";

async fn start(node: &TestNode) -> TextSession {
    let mut session = TextSession::new(node.services.clone());
    let create = "CREATE TABLE t (k int, c int, s counter STATIC, n counter, m counter, PRIMARY KEY (k, c))";
    assert_eq!(execute(&mut session, create).await, "");
    session
}

/// Returns the rows of the reply, or its error code. `$` in the statement restricts it to one row.
pub(super) async fn execute(session: &mut TextSession, statement: &str) -> String {
    let reply = session.execute(&statement.replace('$', "WHERE k = 1 AND c = 1")).await;
    let text = String::from_utf8(reply.to_bytes()).unwrap();
    if text.starts_with("ERROR") {
        return text.split('\t').nth(1).unwrap().to_owned();
    }
    let rows: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("ROW\t")).collect();
    rows.join("; ").replace('\t', " ").replace("\\N", "null")
}

/// Runs each statement, and compares its rows or error, or else the selected items afterwards.
fn check(items: &str, steps: &[(&str, &str)]) {
    run(async {
        let session = &mut start(&TestNode::start().await).await;
        for (statement, expected) in steps {
            let mut found = execute(session, statement).await;
            if found.is_empty() {
                found = execute(session, &format!("SELECT {items} FROM t WHERE k IN (1, 2)")).await;
            }
            assert_eq!(found, *expected, "{statement}");
        }
    });
}

#[test]
fn shards_add_up_in_every_kind_of_read() {
    check(
        "s, n",
        &[
            ("UPDATE t SET n = n + 0 $", "null 0"),
            ("UPDATE t SET n += 5, n -= 2 $", "null 3"),
            (
                "UPDATE t USING CONSISTENCY LOCAL_ONE SET n += 10, s += 1 WHERE k = 1 AND c IN (1, 2)",
                "2 13; 2 10",
            ),
            ("SELECT c FROM t WHERE n = 13 ALLOW FILTERING", "1"),
            ("SELECT sum(n), max(-n), count(writetime(n)), count(ttl(n)), count(m) FROM t", "23 -10 2 0 0"),
            ("SELECT JSON n FROM t $", "{\"n\": 13}"),
        ],
    );
}

#[test]
fn deleted_counter_starts_from_zero() {
    for delete in [
        "DELETE n FROM t $",
        "DELETE FROM t $",
        "DELETE FROM t WHERE k = 1 AND c > 0",
        "DELETE FROM t WHERE k = 1",
    ] {
        let (global, local) =
            ("UPDATE t SET n += 1 $", "UPDATE t USING CONSISTENCY LOCAL_QUORUM SET n += 10 $");
        let batch = format!("BEGIN COUNTER BATCH {delete}; {global}; APPLY BATCH");
        check(
            "n",
            &[
                (global, "1"),
                (local, "11"),
                (delete, ""),
                (local, "10"),
                (global, "11"),
                (&batch, ""),
                (global, "1"),
            ],
        );
    }
}

#[test]
fn overflow_changes_nothing() {
    check(
        "n, m",
        &[
            ("UPDATE t SET n += 9223372036854775807 $", "9223372036854775807 null"),
            ("UPDATE t SET m += 1, n += 1 $", "INVALID"),
            ("UPDATE t USING CONSISTENCY LOCAL_ONE SET n += 1 $", "INVALID"),
            ("UPDATE t SET m -= -9223372036854775808 $", "INVALID"),
            ("UPDATE t SET n += -9223372036854775808 $", "-1 null"),
        ],
    );
}

#[test]
fn retry_with_the_request_id_counts_once_and_completes_a_batch() {
    let batch =
        format!("BEGIN COUNTER BATCH {REQUEST} UPDATE t SET n += 1 WHERE k IN (1, 2) AND c = 1; APPLY BATCH");
    check(
        "n",
        &[
            (&format!("UPDATE t {REQUEST} SET n += 1 $"), "1"),
            (&format!("UPDATE t {REQUEST} AND CONSISTENCY LOCAL_ONE SET n += 1 $"), "1"),
            (&batch, "1; 1"),
            (&batch, "1; 1"),
            (&format!("UPDATE t {REQUEST} SET n += 2 $"), "INVALID"),
        ],
    );
}

#[test]
fn batch_with_a_request_id_cannot_generate_its_keys() {
    let rest = "UPDATE u SET n += 1 WHERE k = uuid(); APPLY BATCH";
    check(
        "n",
        &[
            ("CREATE TABLE u (k uuid PRIMARY KEY, n counter)", ""),
            (&format!("BEGIN COUNTER BATCH {REQUEST} {rest}"), "INVALID"),
            (&format!("BEGIN COUNTER BATCH {rest}"), ""),
            ("SELECT n FROM u", "1"),
        ],
    );
}

#[test]
fn misuse_is_rejected() {
    let invalid = [
        "CREATE TABLE u (k counter PRIMARY KEY)",
        "CREATE TABLE u (k int PRIMARY KEY, n counter, v int)",
        "ALTER TABLE t WITH conflicts = 'siblings'",
        "CREATE TYPE u (n counter)",
        "ALTER TABLE t WITH default_time_to_live = 1",
        "INSERT INTO t (k, c) VALUES (1, 1)",
        "UPDATE t SET n = 1 $",
        "UPDATE t SET n += null $",
        "UPDATE t USING TTL 0 SET n += 1 $",
        "DELETE FROM t USING TIMESTAMP 1 $",
        "DELETE FROM t $ IF EXISTS",
        "DELETE FROM t USING CONSISTENCY ANY $",
        "BEGIN BATCH DELETE FROM t $; APPLY BATCH",
        "BEGIN COUNTER BATCH USING TTL 1 DELETE FROM t $; APPLY BATCH",
        "BEGIN UNLOGGED BATCH DELETE FROM t $; DELETE FROM lww WHERE k = 1; APPLY BATCH",
        "DELETE FROM lww USING CONSISTENCY SERIAL WHERE k = 1",
        "BEGIN BATCH USING CONSISTENCY SERIAL DELETE FROM lww WHERE k = 1 IF EXISTS; APPLY BATCH",
        "SELECT n FROM t $ USING SERIAL CONSISTENCY SERIAL",
    ];
    check("n", &invalid.map(|statement| (statement, "INVALID")));
}

#[test]
fn table_keeps_its_kind_when_all_counters_are_dropped() {
    check(
        "*",
        &[
            ("ALTER TABLE lww ADD x counter", "CONFIG"),
            ("ALTER TABLE t DROP (s, n, m)", ""),
            ("ALTER TABLE t ADD x int", "CONFIG"),
            ("ALTER TABLE t ADD n counter", "INVALID"),
            ("ALTER TABLE t ADD x counter", ""),
            ("UPDATE t SET x += 7 $", "1 1 7"),
        ],
    );
}

#[test]
fn serial_reads_take_every_clause() {
    check(
        "n",
        &[
            ("UPDATE t SET n += 1 WHERE k IN (1, 2) AND c IN (1, 2)", "1; 1; 1; 1"),
            ("DELETE FROM t $", "1; 1; 1"),
            ("CONSISTENCY SERIAL", "1; 1; 1"),
            ("SELECT c FROM t WHERE k = 1 LIMIT 1", "2"),
            ("SELECT c FROM t WHERE k = 2 ORDER BY c DESC", "2; 1"),
            ("SELECT count(*) FROM t WHERE k IN (1, 2, 3) GROUP BY k", "1; 2"),
            ("SELECT count(*) FROM t WHERE n = 1 ALLOW FILTERING", "3"),
        ],
    );
}

#[test]
fn serial_read_of_several_slices_sees_no_part_of_a_batch() {
    run(async {
        let node = TestNode::start().await;
        let reader = &mut start(&node).await;
        let writer = &mut TextSession::new(node.services.clone());
        for rows in [0..400, 400..800, 800..1200] {
            let rows = Vec::from_iter(rows.map(|c| c.to_string())).join(", ");
            let fill = format!("UPDATE t USING TIMEOUT 60s SET n += 1 WHERE k = 1 AND c IN ({rows})");
            assert_eq!(execute(writer, &fill).await, "");
        }
        let transfer = "BEGIN COUNTER BATCH USING TIMEOUT 60s UPDATE t SET n -= 1 $; \
                        UPDATE t SET n += 1 WHERE k = 1 AND c = 1199; APPLY BATCH";
        let transfers = async {
            for _ in 0..8 {
                assert_eq!(execute(writer, transfer).await, "");
            }
        };
        let sum =
            execute(reader, "SELECT sum(n) FROM t WHERE k = 1 USING CONSISTENCY SERIAL AND TIMEOUT 60s");
        assert_eq!(futures::join!(sum, transfers).0, "1200");
    });
}
