//! Tests of `UPDATE` without `SET`, which renews a TTL.

use super::conditions::{check, execute, expect, start};
use super::if_context::{context, in_both_modes};
use super::run;
use std::time::Duration;

#[test]
fn renewal_extends_removes_and_shortens_the_ttl_of_the_whole_row() {
    in_both_modes(async |node, session| {
        execute(session, "INSERT INTO u (k, w, l, m) VALUES (1, 'a', [3, 1, 2], {1: 2}) USING TTL 1000")
            .await;
        let select = "SELECT w, l, m, n, WRITETIME(w) FROM u $";
        let row = execute(session, select).await;
        assert!(row.starts_with("a [3, 1, 2] {1: 2} - "), "{row}");

        execute(session, "UPDATE u USING TTL 1 SET n = 1 $").await;
        node.advance_wall_clock(Duration::from_secs(2));
        for (ttl, left) in [(3000, &row[..]), (0, &row), (9000, &row), (1000, "")] {
            expect(session, &[(&format!("UPDATE u USING TTL {ttl} $"), "true")]).await;
            node.advance_wall_clock(Duration::from_secs(2000));
            expect(session, &[(select, left)]).await;
        }
        expect(session, &[("UPDATE u USING TTL 0 $", "false"), (select, "")]).await;
    });
}

#[test]
fn renewal_needs_one_existing_row_that_meets_its_condition() {
    check(&[
        ("UPDATE t USING TTL 0 $ AND c = 1 IF v = null", "false"),
        ("UPDATE t USING TTL 1000 SET s = 1, v = 1 $ AND c IN (1, 2)", ""),
        ("UPDATE t USING TTL 0 $ AND c = 1 IF v = 2", "false 1"),
        ("UPDATE t USING TTL 0 $ AND c = 2 IF s = 1", "true"),
        ("SELECT c, TTL(s) * 0, TTL(v) * 0 FROM t $", "1 0 0; 2 0 -"),
        ("DELETE FROM t $ AND c > 1", ""),
        ("UPDATE t USING TTL 0 $ AND c = 2", "false"),
        ("UPDATE t USING TTL 0 $", "INVALID"),
        ("UPDATE t USING TTL 0 $ AND c IN (1, 2)", "INVALID"),
        ("UPDATE u USING TTL 0 $;", "INVALID"),
        ("UPDATE u $", "SYNTAX"),
    ]);
}

#[test]
fn writes_that_win_over_a_value_win_over_its_renewal() {
    run(async {
        let (_node, session) = &mut start("last_write_wins").await;
        let steps = [
            ("UPDATE u USING TIMESTAMP 5 AND TTL 1000 SET w = 'old' $", ""),
            ("UPDATE u USING TTL 0 $", "true"),
            ("SELECT w, TTL(w) FROM u $", "old -"),
            ("UPDATE u USING TIMESTAMP 6 SET w = 'new' $", ""),
            ("UPDATE u USING TTL 1000 $", "true"),
            ("SELECT w FROM u $", "new"),
            ("DELETE FROM u USING TIMESTAMP 6 $", ""),
            ("SELECT w FROM u $", ""),
        ];
        expect(session, &steps).await;
    });
}

#[test]
fn renewal_keeps_every_sibling_also_from_a_deletion_that_has_not_seen_it() {
    run(async {
        let (node, session) = &mut start("siblings").await;
        execute(session, "UPDATE u SET w = 'first' $").await;
        let first = context(session).await;
        for cells in ["w = 'a'", "w = 'b'", "w = null, n = 1"] {
            execute(session, &format!("UPDATE u USING CONTEXT '{first}' AND TTL 1000 SET {cells} $")).await;
        }
        execute(session, &format!("DELETE FROM u USING CONTEXT '{first}' $")).await;

        let siblings = ("SELECT w, n, DELETED(w) FROM u $", "a 1 false; b 1 false; - 1 false; - - true");
        for _ in 0..2 {
            expect(session, &[siblings, ("UPDATE u USING TTL 3000 $", "true")]).await;
            node.advance_wall_clock(Duration::from_secs(2000));
        }

        let delete = format!("DELETE FROM u USING CONTEXT '{first}' $");
        let steps = [
            siblings,
            (&delete, ""),
            ("DELETE FROM u USING CONTEXT '' $", ""),
            siblings,
            ("DELETE FROM u $", ""),
            ("SELECT w FROM u $", ""),
            ("SELECT COUNT(*) FROM u", "0"),
            ("UPDATE u USING TTL 0 $", "false"),
        ];
        expect(session, &steps).await;
    });
}

#[test]
fn renewal_of_a_value_disregards_a_sibling_without_one() {
    run(async {
        let (_node, session) = &mut start("siblings").await;
        let renew = "UPDATE u USING TTL 1000 $ IF w != null";
        let steps = [
            ("INSERT INTO u (k, w) VALUES (1, null) USING CONTEXT ''", ""),
            (renew, "false -"),
            ("INSERT INTO u (k, w) VALUES (1, 'a') USING CONTEXT ''", ""),
            (renew, "true"),
        ];
        expect(session, &steps).await;
    });
}
