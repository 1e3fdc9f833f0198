//! Rows of data format 6, which have inherited the cells that their write did not set.

use crate::cell_history::{A, B, MAP, X, Y, actor, old_row, table};
use crate::sibling_rows::{merged, shown, update, whole};
use dunlin_types::record::SiblingSet;
use dunlin_types::{Context, Dot, Micros, RecordValue};

fn sibling(host: u8, value: RecordValue) -> SiblingSet {
    SiblingSet::detached(&Context::new(), Dot { actor: actor(host), counter: 1 }, value)
}

/// An update of `b` at the time 5, which has inherited `a` from the time 2.
fn update_of_b() -> SiblingSet {
    sibling(5, old_row(5, 5, &[(A, Some(1), 2), (B, Some(2), 5)]))
}

#[test]
fn inherited_cell_is_hidden_by_a_later_deletion_in_another_sibling() {
    let has_a = |other| shown(&merged(&[&update_of_b(), &sibling(6, other)]))[0] == [(A, 1), (B, 2)];
    assert!(!has_a(RecordValue::tombstone(Micros(3))));
    assert!(!has_a(RecordValue::tombstone(Micros(7))));
    assert!(!has_a(old_row(6, 3, &[(A, None, 3)])));
    assert!(!has_a(old_row(6, 4, &[(A, None, 3), (X, Some(1), 4)])));
    assert!(has_a(RecordValue::tombstone(Micros(1))));
    assert!(has_a(old_row(6, 3, &[(B, None, 3)])));
}

#[test]
fn concurrent_changes_of_elements_still_merge() {
    let added = sibling(5, old_row(5, 5, &[(X, Some(1), 2), (Y, Some(2), 5)]));
    let removed = sibling(6, old_row(6, 4, &[(X, None, 4), ((3, 3), Some(3), 4)]));
    assert_eq!(shown(&merged(&[&added, &removed])), [[(Y, 2), ((3, 3), 3)]]);
}

#[test]
fn inherited_element_is_hidden_by_its_later_value() {
    let inherited = sibling(5, old_row(5, 5, &[(B, Some(2), 5), (X, Some(1), 2)]));
    let replaced = sibling(6, old_row(6, 4, &[(X, Some(3), 4)]));
    assert_eq!(shown(&merged(&[&inherited, &replaced])), [[(B, 2), (X, 3)]]);
}

#[test]
fn later_assignment_hides_no_inherited_element() {
    let added = sibling(5, old_row(5, 5, &[(X, Some(1), 2), (Y, Some(2), 5)]));
    assert_eq!(shown(&merged(&[&added, &whole(0, 9, &[(MAP, None)])])), [[(X, 1), (Y, 2)]]);
}

#[test]
fn hidden_cell_stays_hidden_when_a_write_removes_its_deletion() {
    let deletion = sibling(6, RecordValue::tombstone(Micros(3)));
    let both = merged(&[&update_of_b(), &deletion]);
    let partial = update(&both, deletion.seen(), (0, 9), &[(X, Some(3))]);
    let mut converted = both.clone();
    assert_eq!(converted.convert(&table(), deletion.seen(), Micros(9)), Ok(true));
    converted.supersede(|dot| deletion.seen().covers(dot));

    assert_eq!(shown(&merged(&[&both, &partial])), [[(B, 2), (X, 3)]]);
    assert_eq!(shown(&merged(&[&both, &converted])), [[(B, 2)]]);
}

#[test]
fn converted_cell_survives_a_later_deletion_that_has_not_seen_it() {
    let mut set = update_of_b();
    assert_eq!(set.convert(&table(), &Context::new(), Micros(9)), Ok(true));
    set.write(&Context::new(), actor(0), 1, RecordValue::tombstone(Micros(9)));
    assert_eq!(shown(&merged(&[&update_of_b(), &set])), [[(A, 1), (B, 2)]]);
}
