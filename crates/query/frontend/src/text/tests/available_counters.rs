//! Tests of statements on the counters of a `siblings` table.

use super::counters::execute;
use super::{TestNode, run};
use crate::text::TextSession;

const REQUEST: &str = "USING REQUEST '00000000-0000-4000-8000-000000000001'";
const CREATE: &str =
    "CREATE TABLE t (k int, c int, n counter, m counter, PRIMARY KEY (k, c)) WITH conflicts = 'siblings'";

async fn start(node: &TestNode) -> TextSession {
    let mut session = TextSession::new(node.services.clone());
    assert_eq!(execute(&mut session, CREATE).await, "");
    session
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
fn increments_add_up_in_every_kind_of_read() {
    check(
        "n, m",
        &[
            ("UPDATE t SET n = n + 0 $", "0 null"),
            ("UPDATE t SET n += 5, n -= 2, n += 5, m += 7 $", "8 7"),
            ("DELETE m FROM t $", "8 null"),
            ("UPDATE t USING CONSISTENCY ONE SET n += 10, m += 1 WHERE k = 1 AND c IN (1, 2)", "18 1; 10 1"),
            ("SELECT c FROM t WHERE n = 18 AND m = 1 ALLOW FILTERING", "1"),
            ("SELECT sum(n), max(-n), count(writetime(m)), count(ttl(n)), count(*) FROM t", "28 -10 2 0 2"),
            ("SELECT JSON n FROM t $", "{\"n\": 18}"),
            ("DELETE n, m FROM t $", "10 1"),
            ("SELECT count(*) FROM t", "1"),
            ("TRUNCATE t", ""),
            ("UPDATE t SET n += 1 $", "1 null"),
        ],
    );
}

#[test]
fn deleted_counter_starts_from_zero_and_wins_in_its_batch() {
    for delete in [
        "DELETE n FROM t $",
        "DELETE FROM t $",
        "DELETE FROM t WHERE k = 1 AND c > 0",
        "DELETE FROM t WHERE k = 1",
    ] {
        let add = "UPDATE t SET n += 1 $";
        let before = format!("BEGIN COUNTER BATCH {delete}; {add}; APPLY BATCH");
        let after = format!("BEGIN UNLOGGED BATCH {add}; {delete}; APPLY BATCH");
        check(
            "n",
            &[
                (delete, ""),
                (add, "1"),
                (add, "2"),
                (delete, ""),
                (add, "1"),
                (&before, ""),
                (add, "1"),
                (&after, ""),
            ],
        );
    }
}

#[test]
fn batch_deletes_some_counters_and_increments_others_of_either_kind() {
    let batch = "BEGIN COUNTER BATCH DELETE n FROM t $; UPDATE t SET m += 2 $; UPDATE u SET n += 4 WHERE k = 1; \
                 DELETE FROM t WHERE k = 1 AND c > 2; UPDATE t SET n += 3 WHERE k = 1 AND c = 2; APPLY BATCH";
    check(
        "c, n, m",
        &[
            ("CREATE TABLE u (k int PRIMARY KEY, n counter)", ""),
            ("UPDATE t SET n += 1, m += 1 WHERE k = 1 AND c IN (1, 3)", "1 1 1; 3 1 1"),
            (batch, "1 null 3; 2 3 null"),
            (batch, "1 null 5; 2 6 null"),
            ("SELECT n FROM u", "8"),
        ],
    );
}

#[test]
fn overflow_changes_nothing() {
    check(
        "n, m",
        &[
            ("UPDATE t SET n += 9223372036854775807 $", "9223372036854775807 null"),
            ("UPDATE t SET m += 1, n += 1 $", "INVALID"),
            ("UPDATE t SET m += 9223372036854775807, m += 1 $", "INVALID"),
            ("UPDATE t SET n += -9223372036854775808 $", "-1 null"),
        ],
    );
}

#[test]
fn retry_with_the_request_id_counts_once_and_completes_a_batch() {
    let batch =
        format!("BEGIN COUNTER BATCH {REQUEST} UPDATE t SET n += 1 WHERE k IN (1, 2) AND c = 1; APPLY BATCH");
    let delete = "DELETE FROM t USING REQUEST '00000000-0000-4000-8000-000000000002' $";
    check(
        "n",
        &[
            (&format!("UPDATE t {REQUEST} SET n += 1 $"), "1"),
            (&format!("UPDATE t {REQUEST} AND CONSISTENCY ONE SET n += 1 $"), "1"),
            (&batch, "1; 1"),
            (&batch, "1; 1"),
            (&format!("UPDATE t {REQUEST} SET n += 2 $"), "INVALID"),
            (delete, "1"),
            (&batch, "1"),
            ("UPDATE t SET n += 7 $", "7; 1"),
            (delete, "7; 1"),
        ],
    );
}

#[test]
fn misuse_is_rejected() {
    let invalid = [
        "CREATE TABLE u (k int, c int, s counter STATIC, PRIMARY KEY (k, c)) WITH conflicts = 'siblings'",
        "ALTER TABLE t ADD s counter STATIC",
        "ALTER TABLE t WITH conflicts = 'last_write_wins'",
        "ALTER TABLE t WITH default_time_to_live = 1",
        "CREATE INDEX ON t (n)",
        "INSERT INTO t (k, c) VALUES (1, 1)",
        "UPDATE t SET n = 1 $",
        "UPDATE t SET n += null $",
        "UPDATE t USING TTL 1 SET n += 1 $",
        "UPDATE t USING TTL 1 $",
        "UPDATE t USING CONTEXT '' SET n += 1 $",
        "UPDATE t USING DURABILITY buffered SET n += 1 $",
        "DELETE FROM t USING CONTEXT '' $",
        "DELETE FROM t $ IF EXISTS",
        "UPDATE t USING CONSISTENCY ANY SET n += 1 $",
        "BEGIN COUNTER BATCH USING CONSISTENCY ANY UPDATE t SET n += 1 $; APPLY BATCH",
        "BEGIN BATCH UPDATE t SET n += 1 $; APPLY BATCH",
        "SELECT n FROM t $ USING CONSISTENCY SERIAL",
    ];
    check("n", &invalid.map(|statement| (statement, "INVALID")));
}

#[test]
fn columns_are_added_and_dropped_and_the_description_keeps_the_mode() {
    check(
        "*",
        &[
            ("UPDATE t SET n += 1 $", "1 1 null 1"),
            ("ALTER TABLE t DROP n", ""),
            ("ALTER TABLE t ADD x counter", ""),
            ("UPDATE t SET x += 7 $", "1 1 null 7"),
            ("DELETE FROM t $", ""),
        ],
    );
    run(async {
        let described = execute(&mut start(&TestNode::start().await).await, "DESCRIBE TABLE t").await;
        assert!(described.contains("conflicts = 'siblings'"), "{described}");
    });
}

#[test]
fn clustering_value_keeps_its_written_form() {
    check(
        "n",
        &[
            (
                "CREATE TABLE u (k int, c decimal, n counter, PRIMARY KEY (k, c)) WITH conflicts = 'siblings'",
                "",
            ),
            ("UPDATE u SET n += 1 WHERE k = 1 AND c = 1.50", ""),
            ("UPDATE u SET n += 1 WHERE k = 1 AND c = 1.500", ""),
            ("SELECT c, n FROM u", "1.500 2"),
            ("DELETE FROM u WHERE k = 1 AND c = 1.5", ""),
            ("SELECT count(*) FROM u", "0"),
        ],
    );
}
