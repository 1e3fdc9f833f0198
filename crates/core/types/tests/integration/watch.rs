//! Tests of what a `WATCH` covers, and of its cursor.

use crate::partitions::range;
use dunlin_types::partition::{KeyRange, key};
use dunlin_types::record::RangeTombstones;
use dunlin_types::watch::{ChangeCursor, ChangeScan, WatchScope};
use dunlin_types::{Key, Micros, Token};

fn scope(rows: &[KeyRange]) -> WatchScope {
    WatchScope::Partition { token: Token(1), key: Key::new("p").unwrap(), rows: rows.into() }
}

#[test]
fn scope_contains_its_rows_and_the_range_tombstones_of_its_partition() {
    let (single, slice) = (scope(&[]), scope(&[range(2, 4)]));
    assert!(single.contains(Token(1), b"p"));
    assert!(!single.contains(Token(1), b"q") && !single.contains(Token(2), b"p"));
    assert_eq!(
        [1, 2, 3, 4].map(|row| slice.contains(Token(1), &[b'p', key::ROW, row])),
        [false, true, true, false]
    );
    assert!(slice.contains(Token(1), &[b'p', key::TOMBSTONES]));
    assert!(!slice.contains(Token(1), &[b'q', key::TOMBSTONES]));
}

#[test]
fn range_tombstone_is_clipped_to_the_scope() {
    let encoded = |start, end| {
        let mut bytes = Vec::new();
        RangeTombstones::new(range(start, end), Micros(1)).encode(&mut bytes);
        bytes
    };
    let scope = scope(&[range(2, 4)]);
    assert_eq!(scope.clip(&encoded(3, 9)), Some(encoded(3, 4).into()));
    assert_eq!(scope.clip(&encoded(4, 9)), None);
}

#[test]
fn cursor_has_passed_later_changes_only_where_its_scan_has_been() {
    let key = Key::new("p").unwrap();
    assert!(!ChangeCursor::default().has_passed(Token(1), &key, 0));
    let scan = Some(ChangeScan { until: 7, after: (Token(1), key.clone()) });
    let cursor = ChangeCursor { epoch: 1, position: 3, scan };
    let last_passed = |token| (0..10).rfind(|changed| cursor.has_passed(Token(token), &key, *changed));
    assert_eq!([0, 1, 2].map(last_passed), [7, 7, 3].map(Some));
}
