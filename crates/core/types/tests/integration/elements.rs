//! Tests of rows with multi-cell columns: merge laws, encoding, and siblings.

use bytes::Bytes;
use dunlin_types::limits::{ROW_BYTES_HARD_MAX, ROW_BYTES_MAX};
use dunlin_types::mutation::{ElementChange, ElementOperation};
use dunlin_types::record::row::{RawRow, Row, list};
use dunlin_types::record::trim::{trim_dropped, trim_expired};
use dunlin_types::record::{LwwRecord, Origin, SiblingSet};
use dunlin_types::{
    Actor, ConflictMode, Dot, DotInterval, Generation, HostId, Micros, Record, RecordBytes, RecordValue,
    TableDef, TableId,
};
use proptest::prelude::*;
use std::collections::BTreeSet;

const CLEAR: ElementChange = ElementChange { column: 1, operation: ElementOperation::Clear };

fn change(element: u16, data: Option<Bytes>) -> ElementChange {
    ElementChange {
        column: 1,
        operation: ElementOperation::Set { path: element.to_be_bytes().to_vec().into(), data },
    }
}

fn add(element: u16) -> ElementChange {
    change(element, Some(Bytes::new()))
}

fn write(host: u8, at: u64, expires: Option<u64>, elements: &[ElementChange]) -> LwwRecord {
    let mut row = Row::default();
    row.add_elements(HostId([host; 16]).into(), Micros(at), expires.map(Micros), elements);
    LwwRecord::from_row(&row)
}

fn live(row: &Row) -> BTreeSet<u16> {
    let cells = row.cells().iter().filter(|cell| cell.value.data.is_some());
    cells.map(|cell| u16::from_be_bytes(cell.path[..].try_into().unwrap())).collect()
}

fn joined(a: &RecordBytes, b: &RecordBytes) -> RecordBytes {
    let mut both = a.clone();
    both.join(b).unwrap();
    both
}

/// Generates the merge of a few writes and row deletions, with many equal timestamps.
fn record() -> impl Strategy<Value = LwwRecord> {
    let element = (0u16..5, prop::option::of(0u8..2))
        .prop_map(|(at, data)| change(at, data.map(|byte| vec![byte].into())));
    let element = (1u16..3, prop_oneof![1 => Just(CLEAR), 5 => element])
        .prop_map(|(column, change)| ElementChange { column, ..change });
    let one = (1u8..5, 0u64..7, prop::option::of(8u64..12), prop::collection::vec(element, 0..6));
    let one = one.prop_map(|(host, at, expires, elements)| {
        if elements.is_empty() {
            LwwRecord::row(
                HostId([host; 16]),
                &RecordValue { written: Micros(at), expires: None, data: None },
            )
        } else {
            write(host, at, expires, &elements)
        }
    });
    prop::collection::vec(one, 1..5)
        .prop_map(|writes| LwwRecord::merge_all(writes.iter().map(LwwRecord::as_raw)).unwrap())
}

fn encoded() -> impl Strategy<Value = RecordBytes> {
    record().prop_map(|record| RecordBytes::from_record(&Record::Latest(record)))
}

/// Writes to the replica `host` of a `siblings` table, which has seen all that it has.
fn upsert(set: &mut SiblingSet, host: u8, at: u64, elements: &[ElementChange]) {
    let table = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::Siblings);
    let actor = Actor { host: HostId([host + 1; 16]), generation: Generation(1) };
    let sent = Row::from_writes([(&[][..], elements, None)].into_iter()).to_value(Micros(0), Origin::Client);
    let write = (Dot { actor, counter: at }, &RecordValue { written: Micros(at), ..sent });
    set.change(&table, &set.seen().clone(), write, (Micros(0), Micros(0))).unwrap();
    set.cover(DotInterval { actor, first: 1, last: at });
}

fn combined(set: &SiblingSet) -> Row {
    set.rows(Micros(0)).iter().flat_map(Row::cells).filter(|cell| !cell.path.is_empty()).cloned().collect()
}

proptest! {
    #[test]
    fn merge_is_commutative_associative_and_idempotent(a in encoded(), b in encoded(), c in encoded()) {
        let ab = joined(&a, &b);
        prop_assert_eq!(&joined(&b, &a), &ab);
        prop_assert_eq!(joined(&ab, &c), joined(&a, &joined(&b, &c)));
        prop_assert_eq!(&joined(&ab, &a), &ab);
    }

    #[test]
    fn encoded_rows_merge_like_decoded_ones(a in record(), b in record()) {
        let mut row = a.to_row().unwrap();
        row.merge(b.to_row().unwrap());
        prop_assert_eq!(LwwRecord::merge_all([&a, &b].into_iter().map(LwwRecord::as_raw)).unwrap().to_row().unwrap(), row);
    }

    #[test]
    fn trimmed_row_wins_a_merge(a in encoded()) {
        if let Some(trimmed) = trim_expired(a.as_slice(), Micros(10)).unwrap().map(RecordBytes::new) {
            prop_assert_eq!(joined(&a, &trimmed), trimmed);
        }
    }

    #[test]
    fn decoding_a_corrupt_row_does_not_panic(mut a in record(), at: prop::sample::Index, byte: u8) {
        let mut data = a.value.data.map_or(vec![0], Vec::from);
        *at.get_mut(&mut data) = byte;
        a.value.data = Some(data.into());
        let _ = a.to_row();
    }

    #[test]
    fn siblings_behave_like_an_observed_remove_set(steps in prop::collection::vec((0u8..3, 0usize..7), 1..60)) {
        // Each replica has its record, and the additions and removals that it knows.
        let mut replicas = <[(SiblingSet, BTreeSet<u16>, BTreeSet<u16>); 3]>::default();
        for (step, (host, action)) in (1u16..).zip(steps) {
            let other = replicas[action % 3].clone();
            let (set, added, removed) = &mut replicas[usize::from(host)];
            match (action, added.difference(removed).next().copied()) {
                (0..3, _) => {
                    set.merge(&other.0);
                    added.extend(other.1);
                    removed.extend(other.2);
                }
                (3, _) => {
                    upsert(set, host, step.into(), &[CLEAR]);
                    removed.clone_from(added);
                }
                (4, Some(first)) => {
                    upsert(set, host, step.into(), &[change(first, None)]);
                    removed.insert(first);
                }
                _ => {
                    upsert(set, host, step.into(), &[add(step)]);
                    added.insert(step);
                }
            }
            prop_assert_eq!(live(&combined(set)), &*added - &*removed);
        }
    }
}

#[test]
fn overwrite_deletes_only_earlier_elements_of_its_column() {
    let other = ElementChange { column: 2, ..add(9) };
    let writes = [
        write(1, 4, None, &[add(1), other]),
        write(1, 5, None, &[add(2)]),
        write(2, 5, None, &[CLEAR, add(3)]),
    ];
    assert_eq!(
        live(&LwwRecord::merge_all(writes.iter().map(LwwRecord::as_raw)).unwrap().to_row().unwrap()),
        [2, 3, 9].into()
    );
    assert_eq!(live(&write(1, 0, None, &[CLEAR, add(1)]).to_row().unwrap()), [1].into());
}

#[test]
fn repeated_overwrites_do_not_grow_a_row() {
    let (mut row, mut set) = (Row::default(), SiblingSet::default());
    upsert(&mut set, 1, 1, &[add(1)]);
    let mut stale = set.clone();
    for at in 2..400u16 {
        row.merge(write(1, at.into(), None, &[CLEAR, add(at)]).to_row().unwrap());
        upsert(&mut set, 1, at.into(), &[CLEAR, add(at)]);
    }
    assert_eq!((row.cells().len(), combined(&set).cells().len()), (2, 1));
    upsert(&mut stale, 2, 500, &[add(500)]);
    set.merge(&stale);
    assert_eq!(live(&combined(&set)), [399, 500].into());
}

#[test]
fn elements_store_time_differences_and_each_host_once() {
    let writes = [write(7, 998, None, &[add(1), add(2), add(4)]), write(8, 1000, None, &[change(3, None)])];
    let expected: [&[u8]; 7] = [
        &[0, 1, 1, 16, 41],
        &[97, 2, 0, 1, 3, 0],
        &[7; 16],
        &[0],
        &[1, 2, 0, 2, 0],
        &[96, 2, 0, 3, 4, 1],
        &[97, 2, 0, 4, 3, 6, 0],
    ];
    assert_eq!(
        LwwRecord::merge_all(writes.iter().map(LwwRecord::as_raw)).unwrap().value.data.unwrap(),
        expected.concat()
    );
}

#[test]
fn overwrite_of_a_sibling_frees_the_space_of_large_elements() {
    let operation = ElementOperation::Set { path: vec![7; 1 << 20].into(), data: Some(Bytes::new()) };
    let mut set = SiblingSet::default();
    upsert(&mut set, 1, 1, &[add(1), ElementChange { column: 1, operation }]);
    let mut concurrent = set.clone();
    upsert(&mut concurrent, 2, 2, &[add(2)]);
    upsert(&mut concurrent, 2, 3, &[add(3)]);
    upsert(&mut set, 1, 9, &[CLEAR, add(9)]);
    assert!(Record::Siblings(set.clone()).to_bytes().len() < 200);
    set.merge(&concurrent);
    assert_eq!(live(&combined(&set)), [2, 3, 9].into());
}

#[test]
fn only_a_write_that_adds_to_a_collection_has_the_lower_size_limit() {
    for (elements, limit) in [
        (&[CLEAR][..], None),
        (&[add(1)], Some(ROW_BYTES_MAX)),
        (&[change(1, None)], Some(ROW_BYTES_HARD_MAX)),
        (&[CLEAR, add(1)], Some(ROW_BYTES_HARD_MAX)),
        (&[CLEAR, ElementChange { column: 2, ..add(1) }], Some(ROW_BYTES_MAX)),
    ] {
        let record = write(1, 5, None, elements);
        assert_eq!(RawRow::open(record.as_raw()).unwrap().size_limit(), limit, "{elements:?}");
    }
}

#[test]
fn later_list_elements_are_prepended_before_and_appended_after_earlier_ones() {
    let mut row = Row::default();
    for (at, position, value) in [(1, 0, "c"), (2, -1, "b"), (3, 0, "d"), (4, -1, "a")] {
        let operation = ElementOperation::AddToList { path: list::path(at, position), value: value.into() };
        row.add_elements(Origin::Client, Micros(at), None, &[ElementChange { column: 1, operation }]);
    }
    let sorted: BTreeSet<_> =
        row.cells().iter().filter_map(|cell| list::split(cell.value.data.as_ref()?)).collect();
    assert_eq!(Vec::from_iter(sorted.iter().map(|(_, value)| value[0])), b"abcd");
}

#[test]
fn removal_wins_over_an_addition_in_the_same_write() {
    let mut set = SiblingSet::default();
    upsert(&mut set, 1, 1, &[add(1), change(1, None), change(2, None), add(2), add(3)]);
    assert_eq!(live(&combined(&set)), [3].into());
}

#[test]
fn collection_is_overwritten_even_if_the_schema_lacks_its_column() {
    let mut set = SiblingSet::default();
    let in_new_column = |change| ElementChange { column: 9, ..change };
    upsert(&mut set, 1, 2, &[add(1)].map(in_new_column));
    upsert(&mut set, 1, 5, &[CLEAR, add(2)].map(in_new_column));
    assert_eq!(live(&combined(&set)), [2].into());
}

#[test]
fn removed_elements_of_siblings_take_no_space() {
    let mut set = SiblingSet::default();
    for element in 0..2000u16 {
        let at = 2 * u64::from(element);
        upsert(&mut set, 1, at + 1, &[add(element)]);
        upsert(&mut set, 2, at + 2, &[change(element.wrapping_sub(10), None)]);
    }
    assert_eq!(live(&combined(&set)), (1990..2000).collect());
    assert!(Record::Siblings(set).to_bytes().len() < 200);
}

#[test]
fn dropped_collection_keeps_none_of_its_paths() {
    let trimmed = trim_dropped(&Record::Latest(write(1, 5, None, &[add(1), add(2)])).to_bytes(), &[1]);
    let tombstone = Row::from_cells(Origin::Client, Micros(5), None, &[(1, None)]);
    assert_eq!(trimmed, Some(Record::Latest(LwwRecord::from_row(&tombstone)).to_bytes()));
}
