//! Tests of `IF CONTEXT`.

use super::conditions::{check, execute, expect, start};
use super::{TestNode, run};
use crate::text::TextSession;
use std::time::Duration;

/// Runs a test on the tables of [`start`] in each conflict mode.
pub(super) fn in_both_modes(test: impl AsyncFn(&TestNode, &mut TextSession)) {
    for conflicts in ["last_write_wins", "siblings"] {
        println!("{conflicts}");
        run(async {
            let (node, mut session) = start(conflicts).await;
            test(&node, &mut session).await;
        });
    }
}

/// Returns the context of row 1 of table `u`, which need not exist.
pub(super) async fn context(session: &mut TextSession) -> String {
    let select = "SELECT CONTEXT(w) FROM u WHERE k = 1";
    match session.execute(select).await.field("context") {
        Some(of_missing_row) => of_missing_row.to_owned(),
        None => execute(session, select).await.split(';').next().unwrap().to_owned(),
    }
}

/// Overwrites that row if it has this context. Returns `[applied]`, or the error code.
async fn put_if(session: &mut TextSession, context: &str) -> String {
    let insert = format!("INSERT INTO u (k, w) VALUES (1, 'new') IF CONTEXT = '{context}'");
    execute(session, &insert).await.split(' ').next().unwrap().to_owned()
}

#[test]
fn every_change_of_a_row_makes_the_condition_false() {
    let insert = "INSERT INTO u (k, w, m) VALUES (1, 'a', {1: 1, 2: 2})";
    in_both_modes(async |_, session| {
        for changes in [
            &["UPDATE u SET w = 'a' $"][..],
            &["UPDATE u SET n = 1 $"],
            &["DELETE m[1] FROM u $"],
            &["DELETE FROM u $"],
            &["DELETE FROM u $", insert],
            &["UPDATE u USING TTL 1000 $"],
            &["TRUNCATE u"],
        ] {
            execute(session, insert).await;
            let before = context(session).await;
            for change in changes {
                execute(session, change).await;
            }
            assert_eq!(put_if(session, &before).await, "false", "{changes:?}");

            let after = context(session).await;
            assert_eq!(put_if(session, &after).await, "true", "{changes:?}");
            assert_eq!(put_if(session, &after).await, "false", "{changes:?}");
        }
    });
}

#[test]
fn expiry_is_a_change_but_the_removal_of_expired_data_is_not() {
    in_both_modes(async |node, session| {
        for write in
            ["INSERT INTO u (k, w) VALUES (1, 'a') USING TTL 1000", "UPDATE u USING TTL 1000 SET n = 1 $"]
        {
            execute(session, write).await;
            let before = context(session).await;
            node.advance_wall_clock(Duration::from_secs(1001));
            let after = context(session).await;

            // The failed condition replaces the expired cells with tombstones.
            assert_eq!(put_if(session, &before).await, "false", "{write}");
            assert_eq!(put_if(session, &after).await, "true", "{write}");
        }
    });
}

#[test]
fn empty_context_means_that_the_row_is_missing() {
    check(&[
        ("UPDATE t SET v = 1 $ AND c = 1 IF CONTEXT = ''", "true"),
        ("UPDATE t SET v = 2 $ AND c = 1 IF CONTEXT = null", "false 1 1 - 1"),
        ("DELETE FROM t $", ""),
        (r#"INSERT INTO t JSON '{"k": 1, "c": 1}' IF CONTEXT(v) = null USING TTL 5"#, "true"),
    ]);
}

#[test]
fn every_kind_of_read_returns_a_context_for_the_condition() {
    in_both_modes(async |_, session| {
        execute(session, "INSERT INTO t (k, c, s, v) VALUES (1, 1, 1, 1)").await;
        for rows in
            ["", "$", "WHERE k IN (1, 2)", "WHERE v = 1 ALLOW FILTERING", "$ USING CONSISTENCY SERIAL"]
        {
            let read = execute(session, &format!("SELECT CONTEXT(c), CONTEXT(s) FROM t {rows}")).await;
            let (row, statics) = read.split_once(' ').unwrap();
            let batch = format!(
                "UPDATE t SET v = 1 $ AND c = 1 IF CONTEXT = '{row}'; UPDATE t SET s = 1 $ IF CONTEXT = '{statics}';"
            );
            let other_row = format!("DELETE FROM t $ AND c = 2 IF CONTEXT(s) = '{statics}'");
            expect(session, &[(&other_row, "true"), (&batch, "true"), (&batch, "false 1 1 1 1")]).await;
        }
    });
}

#[test]
fn context_of_another_row_is_an_error() {
    in_both_modes(async |_, session| {
        let context = context(session).await;
        for row in ["u WHERE k = 2", "t $ AND c = 1"] {
            expect(session, &[(&format!("DELETE FROM {row} IF CONTEXT = '{context}'"), "BAD_CONTEXT")]).await;
        }
        assert_eq!(put_if(session, "nonsense").await, "BAD_CONTEXT");
    });
}

#[test]
fn condition_stands_alone_and_leaves_a_column_of_its_name_testable() {
    check(&[
        ("DELETE FROM u $ IF CONTEXT = '' AND n = 1", "INVALID"),
        ("DELETE FROM u $ IF CONTEXT = ''; DELETE FROM u $ IF EXISTS;", "INVALID"),
        ("DELETE FROM u $ IF CONTEXT = 1", "INVALID"),
        ("ALTER TABLE u ADD context text", ""),
        ("UPDATE u SET context = 'a' $ IF CONTEXT(k) = ''", "true"),
        ("DELETE FROM u $ IF context = 'a'", "true"),
    ]);
}

#[test]
fn condition_needs_a_read_of_all_siblings() {
    run(async {
        let (_node, session) = &mut start("siblings").await;
        let written = session.execute("UPDATE u SET w = 'a' WHERE k = 1").await;
        assert_eq!(put_if(session, written.field("context").unwrap()).await, "BAD_CONTEXT");

        let first = context(session).await;
        execute(session, "UPDATE u USING CONTEXT '' SET w = 'b' $").await;
        assert_eq!(put_if(session, &first).await, "false");

        let both = context(session).await;
        assert_eq!(put_if(session, &both).await, "true");
        expect(session, &[("SELECT w FROM u $", "new")]).await;

        let merged = context(session).await;
        execute(session, &format!("DELETE FROM u USING CONTEXT '{first}' $")).await;
        assert_eq!(put_if(session, &merged).await, "false", "a concurrent deletion is a change");
    });
}

#[test]
fn another_value_with_the_same_timestamp_is_a_change() {
    run(async {
        let (_node, session) = &mut start("last_write_wins").await;
        execute(session, "UPDATE u USING TIMESTAMP 5 SET w = 'a' $").await;
        let read = context(session).await;
        execute(session, "UPDATE u USING TIMESTAMP 5 SET w = 'b' $").await;
        assert_eq!(put_if(session, &read).await, "false");
    });
}
