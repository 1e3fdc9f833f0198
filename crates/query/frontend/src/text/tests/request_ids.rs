//! Tests of plain writes that share a request id.

use super::conditions::{check, expect, reply, start};
use super::run;

#[test]
fn another_write_under_a_used_id_is_refused() {
    check(&[
        ("UPDATE u # SET w = 'a', l = l + [1] $", ""),
        ("UPDATE u SET w = 'later' $", ""),
        ("UPDATE u # AND TIMEOUT 3s AND CONSISTENCY ONE SET w = 'a', l = l + [1] $", ""),
        ("UPDATE u # SET w = 'b', l = l + [1] $", "INVALID"),
        ("UPDATE u # SET w = 'a', l = l + [2] $", "INVALID"),
        ("UPDATE u # SET w = 'a', l = l + [1], m[1] = 1 $", "INVALID"),
        ("UPDATE u # AND TTL 9 SET w = 'a', l = l + [1] $", "INVALID"),
        ("DELETE FROM u # $", "INVALID"),
        ("UPDATE u # SET w = 'b' $; UPDATE u SET w = 'b' WHERE k = 2;", "INVALID"),
        ("SELECT k, w, l FROM u", "1 later [1]"),
    ]);
}

#[test]
fn retry_is_recognised_with_generated_values_and_after_writes_of_other_keys() {
    check(&[
        ("UPDATE u # SET w = 'a', id = uuid() $", ""),
        ("UPDATE u # SET w = 'other' WHERE k = 2", ""),
        ("UPDATE u SET w = 'later' $", ""),
        ("UPDATE u # SET w = 'a', id = uuid() $", ""),
        ("SELECT w FROM u WHERE k IN (1, 2)", "later; other"),
    ]);
}

#[test]
fn context_and_timestamp_are_part_of_a_write() {
    for (conflicts, option) in [("siblings", "CONTEXT ''"), ("last_write_wins", "TIMESTAMP 5")] {
        run(async {
            let (_node, session) = &mut start(conflicts).await;
            expect(session, &[("UPDATE u # SET w = 'a' $", "")]).await;
            let refusal = reply(session, &format!("UPDATE u # AND {option} SET w = 'a' $")).await;
            assert!(refusal.contains("already used") && refusal.contains("applied=no"), "{refusal}");
        });
    }
}
