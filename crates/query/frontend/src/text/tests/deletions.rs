//! Tests of `DELETED(column)`.

use super::conditions::{check, execute, expect, start};
use super::if_context::context;
use super::run;
use std::time::Duration;

const SELECT: &str = "SELECT w, DELETED(w) FROM u $";

#[test]
fn concurrent_deletion_is_a_sibling_until_it_is_superseded() {
    run(async {
        let (_node, session) = &mut start("siblings").await;
        execute(session, "UPDATE u SET w = 'a' $").await;
        let read = context(session).await;
        execute(session, &format!("DELETE FROM u USING CONTEXT '{read}' $")).await;
        execute(session, &format!("UPDATE u USING CONTEXT '{read}' SET w = 'b' $")).await;

        for rows in ["$", "WHERE k IN (1, 2)", "LIMIT 1", "WHERE w = 'b' ALLOW FILTERING"] {
            expect(session, &[(&format!("SELECT k, w, DELETED(w) FROM u {rows}"), "1 b false; 1 - true")])
                .await;
        }
        let watched = execute(session, "WATCH w, DELETED(w) FROM u $").await;
        assert!(watched.contains("row 1 b false -; row 1 - true -"), "{watched}");

        let merge = format!("UPDATE u USING CONTEXT '{}' SET w = 'c' $", context(session).await);
        let steps = [
            ("SELECT w FROM u $", "b"),
            ("SELECT DELETED(w) FROM u $ AND w = 'other' ALLOW FILTERING", ""),
            (&merge, ""),
            (SELECT, "c false"),
        ];
        expect(session, &steps).await;
    });
}

#[test]
fn deleted_row_is_returned_with_its_context_only_if_it_is_named() {
    run(async {
        let (_node, session) = &mut start("siblings").await;
        let named = "SELECT CONTEXT(v), c, DELETED(v) FROM t WHERE k IN (1, 2) AND c IN (1, 2)";
        execute(session, "DELETE FROM t $ AND c = 1").await;
        expect(session, &[("SELECT DELETED(v) FROM t $", ""), ("SELECT DELETED(v) FROM t", "")]).await;

        let deleted = execute(session, named).await;
        let context = deleted.strip_suffix(" 1 true").unwrap();
        let update = format!("UPDATE t USING CONTEXT '{context}' SET v = 5 $ AND c = 1");
        expect(session, &[(&update, ""), ("SELECT v, DELETED(v) FROM t $", "5 false")]).await;
    });
}

#[test]
fn deletion_before_a_plain_write_is_not_shown() {
    check(&[("DELETE FROM u $", ""), ("UPDATE u SET w = 'a' $", ""), (SELECT, "a false")]);
}

#[test]
fn expired_siblings_and_purgeable_deletions_are_not_shown() {
    run(async {
        let (node, session) = &mut start("siblings").await;
        expect(session, &[("ALTER TABLE u WITH gc_grace_seconds = 1000", "")]).await;
        for (earlier, seconds) in [("UPDATE u USING TTL 1 SET w = 'a' $", 2), ("DELETE FROM u $", 2000)] {
            execute(session, earlier).await;
            node.advance_wall_clock(Duration::from_secs(seconds));
            expect(session, &[("UPDATE u USING CONTEXT '' SET w = 'b' $", ""), (SELECT, "b false")]).await;
        }
    });
}

#[test]
fn deletions_cannot_be_selected_where_rows_have_no_siblings_of_their_own() {
    check(&[
        ("SELECT DELETED(s) FROM t", "INVALID"),
        ("SELECT COUNT(*), DELETED(v) FROM t", "INVALID"),
        ("SELECT DISTINCT k, DELETED(k) FROM t", "INVALID"),
    ]);
}
