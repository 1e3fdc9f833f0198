//! Tests of statements and batches with `IF`.

use super::{SUPERUSER_PASSWORD, TestNode, run};
use crate::text::TextSession;
use std::sync::Arc;
use std::time::Duration;

pub(super) async fn start(conflicts: &str) -> (TestNode, TextSession) {
    let node = TestNode::start().await;
    let mut session = TextSession::new(Arc::clone(&node.services));
    execute(&mut session, "CREATE TYPE pair (a int, b int)").await;
    for table in [
        "t (k int, c decimal, s int STATIC, v int, PRIMARY KEY (k, c))",
        "u (k int PRIMARY KEY, n tinyint, w text, d decimal, l list<int>, m map<int, int>, p pair, id uuid)",
    ] {
        let create = format!("CREATE TABLE {table} WITH conflicts = '{conflicts}'");
        assert_eq!(execute(&mut session, &create).await, "");
    }
    (node, session)
}

/// Returns the reply. `$` in the statement names a partition, `#` a request id, and `;` makes it a batch.
pub(super) async fn reply(session: &mut TextSession, statement: &str) -> String {
    let id = "USING REQUEST '550e8400-e29b-41d4-a716-446655440000'";
    let text = statement.replace('$', "WHERE k = 1").replace('#', id);
    let text = if text.contains(';') { format!("BEGIN BATCH {text} APPLY BATCH") } else { text };
    String::from_utf8(session.execute(&text).await.to_bytes()).unwrap()
}

/// Returns the rows of the reply, with `-` for null, or its error code.
pub(super) async fn execute(session: &mut TextSession, statement: &str) -> String {
    let text = reply(session, statement).await;
    if text.starts_with("ERROR") {
        return text.split('\t').nth(1).unwrap().to_owned();
    }
    let rows = Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("ROW\t")));
    rows.join("; ").replace('\t', " ").replace(r"\N", "-")
}

pub(super) async fn expect(session: &mut TextSession, steps: &[(&str, &str)]) {
    for (statement, expected) in steps {
        assert_eq!(execute(session, statement).await, *expected, "{statement}");
    }
}

pub(super) fn check(steps: &[(&str, &str)]) {
    for conflicts in ["last_write_wins", "siblings"] {
        println!("{conflicts}");
        run(async { expect(&mut start(conflicts).await.1, steps).await });
    }
}

#[test]
fn failed_condition_returns_the_stored_values() {
    check(&[
        ("UPDATE t SET v = 1 $ AND c = 1.5 IF EXISTS", "false"),
        ("UPDATE t SET v = 1 $ AND c = 1.5 IF v = 0", "false"),
        ("INSERT INTO t (k, c, s, v) VALUES (1, 1.50, 2, 3) IF NOT EXISTS", "true"),
        ("INSERT INTO t (k, c) VALUES (1, 1.5) IF NOT EXISTS", "false 1 1.50 2 3"),
        ("DELETE FROM t $ AND c = 1.5 IF s = 2 AND v > 3 AND v < 9", "false 3 2"),
        ("DELETE FROM t $ AND c = 1.5 IF v = 3", "true"),
        ("DELETE FROM t $ AND c = 1.5 IF EXISTS", "false"),
    ]);
}

#[test]
fn operators_compare_by_type_and_treat_missing_values_as_null() {
    check(&[
        ("DELETE w FROM u $ IF n != 1 AND n IN (1, null) AND l = [] AND m[1] = null AND p.a = null", "true"),
        ("DELETE w FROM u $ IF n < 1", "false"),
        ("UPDATE u SET d = 1.50, l = [4, 5], m = {1: 2}, p = {b: 3} $", ""),
        ("DELETE w FROM u $ IF d IN (10, 1.5, -2) AND l > [4] AND l[1] = 5 AND l[2] = null", "true"),
        ("DELETE w FROM u $ IF m[1] >= 2 AND m CONTAINS 2 AND m CONTAINS KEY 1 AND p.b = 3", "true"),
        ("DELETE w FROM u $ IF m CONTAINS 1", "false {1: 2}"),
        ("DELETE w FROM u $ IF p.a != null", "false {a: null, b: 3}"),
        ("DELETE w FROM u $ IF d != 1.5", "false 1.50"),
        ("DELETE w FROM u $ IF n IN ()", "false -"),
    ]);
}

#[test]
fn static_row_exists_apart_from_the_other_rows() {
    check(&[
        ("UPDATE t SET v = 1 $ AND c = 1", ""),
        ("UPDATE t SET s = 1 $ IF EXISTS", "false"),
        ("INSERT INTO t (k, c) VALUES (1, 2)", ""),
        ("UPDATE t SET s = 1 $ IF EXISTS", "false 1 2 - -"),
        ("INSERT INTO t (k, s) VALUES (1, 7) IF NOT EXISTS", "true"),
        ("UPDATE t SET v = 1 $ AND c = 3 IF s = 0;", "false 1 1 7"),
        ("UPDATE t SET v = 1 $ AND c = 3 IF EXISTS", "false"),
        ("UPDATE t SET v = 1 $ AND c = 3 IF EXISTS; UPDATE t SET s = 1 $", "false"),
        ("UPDATE t SET v = 1, s = 1 $ AND c = 3 IF EXISTS", "false 1 - 7 -"),
        ("UPDATE t SET s = 8 $ AND c = 1 IF v = 1", "true"),
    ]);
}

#[test]
fn batch_is_applied_whole_after_its_range_deletions() {
    check(&[
        ("UPDATE t SET v = 1 $ AND c = 1; UPDATE t SET v = 2 $ AND c = 2 IF v = null", "true"),
        (
            "DELETE FROM t $ AND c = 2 IF v = 2; DELETE FROM t $ AND c = 1 IF v = 0",
            "false 1 1 1; false 1 2 2",
        ),
        ("UPDATE t SET v = 3 $ AND c = 3 IF v = null; DELETE FROM t $ AND c > 1", "true"),
        ("SELECT c, v FROM t $", "1 1; 3 3"),
        ("UPDATE t SET s = 1 $", ""),
        ("UPDATE t SET v += 1 $ AND c = 3 IF EXISTS; DELETE FROM t $", "true"),
        ("SELECT * FROM t $", "1 3 - 4"),
        ("UPDATE u SET n = 1, w = 'old' $", ""),
        ("UPDATE u SET n = 2 $; DELETE FROM u $ IF EXISTS", "true"),
        ("SELECT n, w FROM u $", "2 -"),
    ]);
}

#[test]
fn additions_and_list_operations_build_on_the_stored_row() {
    check(&[
        ("UPDATE u SET n = 120, w = 'a', l = [1, 2, 3] $", ""),
        ("UPDATE u SET n += 1 $", "INVALID"),
        ("UPDATE u SET n += 8, w += 'x' $ IF EXISTS", "INVALID"),
        ("UPDATE u SET l[3] = 0, w += 'x' $ IF EXISTS", "INVALID"),
        ("UPDATE u SET n = n -1, n += 8, w += 'b', d += 1 $ IF EXISTS", "true"),
        ("UPDATE u SET l[0] = 0, l += [4] $ IF EXISTS; UPDATE u SET l -= [2] $", "true"),
        ("SELECT n, w, d, l FROM u $", "127 ab - [0, 3, 4]"),
    ]);
}

#[test]
fn retry_gets_its_first_result_even_with_generated_values() {
    check(&[
        ("# UPDATE u SET id = uuid() $; UPDATE u SET n = 1 $ IF id = null", "true"),
        ("# UPDATE u SET id = uuid() $; UPDATE u SET n = 1 $ IF id = null", "true"),
        ("# UPDATE u SET id = uuid() $; UPDATE u SET n = 2 $ IF id = null", "INVALID"),
        ("UPDATE t SET v = 5 $ AND c = 1", ""),
        ("INSERT INTO t (k, c) VALUES (1, 1) IF NOT EXISTS #", "false 1 1 - 5"),
        ("DELETE FROM t $", ""),
        ("ALTER TABLE t ADD a int", ""),
        ("INSERT INTO t (k, c) VALUES (1, 1) IF NOT EXISTS #", "false 1 1 - - 5"),
    ]);
}

#[test]
fn invalid_use_is_explained_and_not_applied() {
    run(async {
        let (_, mut session) = start("last_write_wins").await;
        for (statement, message) in [
            ("DELETE FROM u USING TIMESTAMP 1 $ IF EXISTS", "TIMESTAMP cannot be used with IF"),
            ("USING TIMESTAMP 1 DELETE FROM u $ IF EXISTS;", "TIMESTAMP cannot be used with IF"),
            ("DELETE FROM kv USING TIMESTAMP 1 WHERE key = 'a' IF EXISTS", "TIMESTAMP cannot"),
            ("DELETE FROM u USING DURABILITY buffered $ IF EXISTS", "always synced"),
            ("DELETE FROM kv USING CONTEXT 'x' WHERE key = 'a' IF EXISTS", "CONTEXT cannot"),
            ("DELETE FROM u $ IF EXISTS; DELETE FROM u WHERE k = 2", "single partition"),
            ("DELETE FROM u $ IF EXISTS; DELETE FROM t $", "single table"),
            ("DELETE FROM u $ IF EXISTS; DELETE FROM u $ IF n = 1", "cannot be mixed"),
            ("DELETE s FROM t $ IF EXISTS; DELETE FROM t $ AND c IN ()", "with IN"),
            ("DELETE FROM u WHERE k IN () IF EXISTS", "single row"),
            ("DELETE FROM t $ IF s = 1", "every primary key column"),
            ("DELETE FROM u $ IF k = 1", "part of the primary key"),
            ("DELETE FROM u $ IF l >= []", "null has no order"),
            ("UPDATE u SET l[0] = 1 $ IF l = null", "out of range"),
        ] {
            let reply = reply(&mut session, statement).await;
            assert!(["INVALID", message, "applied=no"].iter().all(|part| reply.contains(part)), "{reply}");
        }
    });
}

#[test]
fn condition_must_hold_for_every_sibling() {
    run(async {
        let (_, mut session) = start("siblings").await;
        let written = reply(&mut session, "UPDATE u SET n = 0, w = 'a' $").await;
        let context = written.trim().rsplit_once("context=").unwrap().1;
        let write = |n| format!("UPDATE u USING CONTEXT '{context}' SET n = {n} $");
        let steps = [
            (&write(1)[..], ""),
            (&write(2), ""),
            ("UPDATE u SET n = 3 $ IF n = 2", "false 1; false 2"),
            ("UPDATE u SET n = 3 $ IF w = 'b'", "false a"),
            ("UPDATE u SET n = 3 $ IF n IN (1, 2)", "true"),
            ("SELECT n, w FROM u $", "3 a"),
        ];
        expect(&mut session, &steps).await;
    });
}

#[test]
fn expired_row_does_not_exist() {
    run(async {
        let (node, mut session) = start("last_write_wins").await;
        let insert = "INSERT INTO lww (k) VALUES (1) IF NOT EXISTS USING TTL 1000";
        expect(&mut session, &[(insert, "true"), (insert, "false 1 -")]).await;
        node.advance_wall_clock(Duration::from_secs(1001));
        expect(&mut session, &[(insert, "true")]).await;
    });
}

#[test]
fn work_of_conditions_is_limited() {
    let write = format!("UPDATE u SET w = '{}' $", "x".repeat(1 << 16));
    let delete = format!("DELETE FROM u $ IF {}", ["w > ''"; 1025].join(" AND "));
    check(&[(&write, ""), (&delete, "TOO_LARGE")]);
}

#[test]
fn condition_needs_permission_to_read() {
    run(async {
        let (node, mut admin) = start("siblings").await;
        node.enable_authentication();
        execute(&mut admin, &format!("LOGIN 'admin' '{SUPERUSER_PASSWORD}'")).await;
        execute(&mut admin, "CREATE ROLE ann WITH PASSWORD = 'secret' AND LOGIN = true").await;
        let mut ann = TextSession::new(Arc::clone(&node.services));
        execute(&mut ann, "LOGIN 'ann' 'secret'").await;
        for (change, expected) in [
            ("GRANT MODIFY ON u TO ann", "UNAUTHORIZED"),
            ("GRANT SELECT ON u TO ann", "false"),
            ("REVOKE MODIFY ON u FROM ann", "UNAUTHORIZED"),
        ] {
            expect(&mut admin, &[(change, "")]).await;
            expect(
                &mut ann,
                &[("DELETE FROM u $ IF EXISTS", expected), ("DELETE FROM u $ IF n = 1;", expected)],
            )
            .await;
        }
    });
}
