//! Merge laws and encodings of range tombstones, bundles, and rows in the short and the long form.

use bytes::Bytes;
use dunlin_types::partition::{Cut, KeyRange, Slice, key};
use dunlin_types::record::raw::{RecordView, Shadowed, shadow};
use dunlin_types::record::row::Row;
use dunlin_types::record::{
    Bundle, BundleMember, BundleWriter, LwwRecord, Origin, RangeTombstones, RawBundle,
};
use dunlin_types::{Micros, Record, RecordBytes, RecordValue};
use proptest::prelude::*;
use proptest::{collection, option};

const ROWS: u8 = 8;

fn suffix(row: u8) -> Bytes {
    vec![key::ROW, row].into()
}

pub(crate) fn range(start: u8, end: u8) -> KeyRange {
    KeyRange { start: suffix(start), end: suffix(end) }
}

fn value(written: u64, expires: Option<u64>, data: Option<Bytes>) -> RecordValue {
    RecordValue { written: Micros(written), expires: expires.map(Micros), data }
}

fn single(written: u64, expires: Option<u64>, data: Option<u8>) -> Record {
    Record::Latest(LwwRecord::new(
        Origin::Client,
        value(written, expires, data.map(|byte| vec![byte].into())),
    ))
}

/// Merges decoded records, and checks that merging their encodings gives the same.
fn merged(a: &Record, b: &Record) -> Record {
    let (mut record, mut bytes) = (a.clone(), RecordBytes::from_record(a));
    record.merge(b);
    bytes.join(&RecordBytes::from_record(b)).unwrap();
    assert_eq!(bytes.decode().unwrap(), record);
    let view = bytes.view().unwrap();
    assert_eq!(
        (view.written_max, view.tombstone, view.oldest_deletion),
        (record.written_max(), record.is_tombstone(), crate::records::oldest_deletion(&record))
    );

    let checked = bytes.checked().unwrap();
    assert_eq!((*checked.view(), checked.is_last_write_wins()), (view, bytes.is_last_write_wins()));
    let members = RawBundle::parse(bytes.as_slice())
        .map_or(vec![(&[][..], bytes.as_slice())], |raw| raw.members.to_vec());
    let expected =
        members.into_iter().map(|(suffix, member)| (suffix, member, RecordView::parse(member).unwrap()));
    assert!(checked.entries().iter().map(|entry| (entry.suffix, entry.bytes, entry.view)).eq(expected));
    record
}

fn check_laws([a, b, c]: &[Record; 3]) {
    let all = merged(&merged(a, b), c);
    assert_eq!(merged(a, b), merged(b, a));
    assert_eq!(merged(a, &merged(b, c)), all);
    assert_eq!(merged(&all, a), all);
}

fn local_time() -> impl Strategy<Value = Micros> {
    (0u64..3).prop_map(|n| Micros(n * 10))
}

fn row_tombstone(at: u64, local: Micros) -> Record {
    Record::Latest(LwwRecord::row(
        if local == Micros(0) { Origin::Client } else { Origin::Backdated(local) },
        &value(at, None, None),
    ))
}

fn row() -> impl Strategy<Value = Record> {
    let cells = collection::btree_map(0u16..3, option::of((0u8..2).prop_map(|b| Bytes::from(vec![b]))), 1..4);
    let write = (option::weighted(0.8, cells), 0u64..6, option::of(7u64..9), local_time()).prop_map(
        |(cells, at, expires, local)| {
            let Some(cells) = cells else { return row_tombstone(at, local) };
            let mut row =
                Row::from_cells(Origin::Client, Micros(at), expires.map(Micros), &Vec::from_iter(cells));
            if local > Micros(0) {
                row.set_local_deletion_time(local);
            }
            Record::Latest(LwwRecord::from_row(&row))
        },
    );
    collection::vec(write, 1..3).prop_map(|writes| writes.into_iter().reduce(|a, b| merged(&a, &b)).unwrap())
}

fn long_or_short() -> impl Strategy<Value = Record> {
    prop_oneof![
        row(),
        (0u64..6, option::of(7u64..9), option::of(0u8..2))
            .prop_map(|(at, expires, data)| single(at, expires, data))
    ]
}

fn bundle(reversed: bool) -> impl Strategy<Value = Record> {
    let deletion = (0..ROWS, 1..ROWS, (0u64..6).prop_map(Micros), local_time()).prop_map(
        |(start, length, at, local)| {
            let ranges =
                RangeTombstones::new(range(start, start + length), at).with_local_deletion_time(local);
            (range(start, start + length).tombstones_suffix(1, at, 1), Record::RangeTombstones(ranges))
        },
    );
    let member = prop_oneof![1 => deletion, 3 => ((0..ROWS).prop_map(suffix), row())];
    (collection::vec(member, 0..8), option::of(0..ROWS)).prop_map(move |(members, last)| {
        Record::Bundle(Bundle::new(members, last.map(|last| Cut::after_row(&suffix(last), reversed))))
    })
}

fn bound() -> impl Strategy<Value = Bytes> {
    collection::vec(prop::sample::select(vec![0, 1, u8::MAX]), 0..4).prop_map(Bytes::from)
}

#[test]
fn long_common_prefix_is_shortened_to_fit_in_a_key() {
    let range = KeyRange::single(&[0; 60_000]);
    for partition in [vec![1; 1], vec![1; 40_000]] {
        let suffix = range.tombstones_suffix(partition.len(), Micros(1), 0);
        assert!(key::storage_key(&partition, &suffix).is_ok());
        assert!(range.start.starts_with(&key::common_prefix_in(&suffix)));
    }
}

proptest! {
    #[test]
    fn range_tombstones_sort_by_the_common_prefix_of_their_bounds(
        start in bound(), end in bound(), other in bound(), written: u64,
    ) {
        let common = start.slice(..key::common_length(&start, &end));
        let range = KeyRange { start, end };
        let suffix = range.tombstones_suffix(1, Micros(written), 0);
        prop_assert_eq!(key::common_prefix_in(&suffix), common.to_vec());
        prop_assert!(!range.contains(&other) || other.starts_with(&common));
        prop_assert_eq!(suffix.to_vec() < key::tombstones_start(&other), common < other);
    }

    #[test]
    fn range_tombstones_keep_the_latest_time_of_each_row(
        deletions in collection::vec((0..ROWS, 0..ROWS, 0u64..4), 0..8),
    ) {
        let add = |mut all: RangeTombstones, (start, end, at): &(u8, u8, u64)| {
            all.merge(&RangeTombstones::new(range(*start, *end), Micros(*at)));
            all
        };
        let all = deletions.iter().fold(RangeTombstones::default(), add);
        prop_assert_eq!(&deletions.iter().rfold(RangeTombstones::default(), add), &all);
        let parts: Vec<_> = deletions.iter().map(|one| add(RangeTombstones::default(), one)).collect();
        prop_assert_eq!(&RangeTombstones::union(&parts), &all);
        let clipped = all.clipped(&[range(1, 3), range(3, 4), range(6, 7)]);
        for row in 0..ROWS {
            let latest = deletions.iter().filter(|d| (d.0..d.1).contains(&row)).map(|d| Micros(d.2)).max();
            prop_assert_eq!(all.deleted_at(&suffix(row)), latest);
            prop_assert_eq!(clipped.deleted_at(&suffix(row)), latest.filter(|_| matches!(row, 1..4 | 6)));
        }
        for record in [all, clipped].map(Record::RangeTombstones) {
            prop_assert_eq!(Record::decode(&record.to_bytes()), Ok(record));
        }
    }

    #[test]
    fn bundles_merge_in_any_order(
        bundles in any::<bool>().prop_flat_map(|reversed| [(); 3].map(|()| bundle(reversed))),
    ) {
        check_laws(&bundles);
    }

    #[test]
    fn short_and_long_rows_merge_in_any_order(records in [(); 3].map(|()| long_or_short())) {
        check_laws(&records);
    }

    #[test]
    fn range_tombstone_has_the_same_effect_on_encoded_rows(mut record in row(), at in 0u64..6) {
        let (bytes, mut out) = (record.to_bytes(), Vec::new());
        let left = match shadow(&bytes, Micros(at), &mut out).unwrap() {
            Shadowed::No => Some(bytes),
            Shadowed::Partly => Some(out.into()),
            Shadowed::Fully => None,
        };
        prop_assert_eq!(left, record.retain_after(Micros(at)).then(|| record.to_bytes()));
    }

    #[test]
    fn corrupt_bundle_is_rejected_or_canonical(record in bundle(false), at: prop::sample::Index, byte: u8) {
        let mut bytes = record.to_bytes().to_vec();
        *at.get_mut(&mut bytes) = byte;
        let bytes = RecordBytes::new(bytes.into());
        prop_assert_eq!([bytes.check().is_ok(), bytes.checked().is_ok()], [bytes.decode().is_ok(); 2]);
        prop_assert!(bytes.decode().ok().is_none_or(|record| record.to_bytes() == bytes.as_slice()));
    }
}

#[test]
fn merged_bundle_ends_at_the_nearer_cut() {
    let read = |rows: &[u8], reversed| {
        let mut writer = BundleWriter::new(reversed);
        for row in rows {
            writer.push(&suffix(*row), &single(1, None, Some(*row)).to_bytes());
        }
        let cut = Cut::after_row(&suffix(*rows.last().unwrap()), reversed);
        Record::decode(&writer.finish(Some(&cut))).unwrap()
    };
    assert_eq!(merged(&read(&[1, 3], false), &read(&[2, 5], false)), read(&[1, 2, 3], false));
    assert_eq!(merged(&read(&[3, 1], true), &read(&[5, 2], true)), read(&[5, 3, 2], true));
}

#[test]
fn bundle_with_a_row_beyond_its_cut_is_rejected() {
    let is_parsed = |cut: Cut| {
        let mut writer = BundleWriter::new(false);
        for row in [1, 3] {
            writer.push(&suffix(row), &single(1, None, Some(row)).to_bytes());
        }
        RawBundle::parse(&writer.finish(Some(&cut))).is_ok()
    };
    assert!(is_parsed(Cut::From(suffix(1))) && !is_parsed(Cut::From(suffix(2))));
    assert!(is_parsed(Cut::Before(suffix(4))) && !is_parsed(Cut::Before(suffix(3))));
}

#[test]
fn equal_client_timestamps_are_ordered_as_in_cassandra() {
    let ascending =
        [(None, Some(5)), (None, Some(255)), (Some(8), Some(1)), (Some(9), Some(0)), (None, None)];
    for pair in ascending.map(|(expires, data)| single(1, expires, data)).windows(2) {
        assert_eq!(merged(&pair[0], &pair[1]), pair[1]);
    }
}

#[test]
fn row_keeps_the_latest_local_deletion_time_when_later_cells_expire() {
    let deleted = merged(&row_tombstone(1, Micros(30)), &row_tombstone(1, Micros(20)));
    for (expires, expected) in [(Some(9), Some(30)), (Some(40), Some(40)), (None, None)] {
        let row = RecordBytes::from_record(&merged(&deleted, &single(2, expires, Some(0))));
        assert_eq!(row.view().unwrap().purgeable_at(), expected.map(Micros));
    }
}

#[test]
fn deletion_counts_from_the_earliest_time_at_which_it_can_be_purged() {
    let times = |record: &Record| {
        let view = RecordBytes::from_record(record).view().unwrap();
        [view.oldest_deletion, view.purgeable_at()].map(|time| time.map(|at| at.0))
    };
    for written in [0, 1] {
        assert_eq!(times(&row_tombstone(written, Micros(30))), [Some(30); 2]);
        assert_eq!(times(&single(written, Some(40), Some(0))), [Some(40); 2]);
        let range = RangeTombstones::new(KeyRange::rows(), Micros(written));
        assert_eq!(
            times(&Record::RangeTombstones(range.with_local_deletion_time(Micros(30)))),
            [Some(30); 2]
        );
    }
    // A later deletion of the cell may make the row purgeable before the cell's expiry.
    let deleted = row_tombstone(1, Micros(30));
    assert_eq!(times(&merged(&deleted, &single(2, Some(40), Some(0)))), [Some(30), Some(40)]);
    assert_eq!(times(&merged(&deleted, &single(2, None, Some(0)))), [Some(30), None]);
    let row = Row::from_cells(Origin::Client, Micros(6), None, &[(1, Some("a".into())), (2, None)]);
    assert_eq!(times(&Record::Latest(LwwRecord::from_row(&row))), [Some(6), None]);
    assert_eq!(times(&single(2, None, Some(0))), [None; 2]);
}

#[test]
fn range_includes_its_start_and_excludes_its_end() {
    assert!(range(2, 2).is_empty() && !range(2, 3).is_empty());
    assert_eq!(KeyRange::single(&suffix(2)).as_single(), Some(&suffix(2)));
    assert_eq!(range(2, 3).as_single(), None);
    let is_covered = |row| KeyRange::any_contains(&[range(1, 2), range(2, 3)], &suffix(row));
    assert_eq!([0, 1, 2, 3].map(is_covered), [false, true, true, false]);
    assert!(Cut::From(suffix(2)).includes(&suffix(2)) && !Cut::Before(suffix(2)).includes(&suffix(2)));
}

#[test]
fn valid_slice_has_limits_and_ordered_ranges_of_rows() {
    let slice = |ranges: &[KeyRange]| Slice::new(ranges.into());
    let valid = slice(&[range(1, 2), range(2, 3)]);
    assert!(valid.is_valid());
    for invalid in [
        Slice { rows: 0, ..valid.clone() },
        Slice { bytes: Slice::BYTES_MAX + 1, ..valid },
        slice(&[range(2, 2)]),
        slice(&[KeyRange::statics()]),
        slice(&[range(1, 3), range(2, 4)]),
    ] {
        assert!(!invalid.is_valid(), "{invalid:?}");
    }
}

#[test]
fn only_canonical_range_tombstones_are_decoded() {
    // The first interval deletes the rows 1 and 2 at time 5.
    let is_decoded = |start, end, written| {
        let interval = |start, end, written| [2, key::ROW, start, 2, key::ROW, end, written];
        let bytes =
            [&[Record::RANGE_TOMBSTONES, 2][..], &interval(1, 3, 5), &interval(start, end, written)].concat();
        RangeTombstones::decode(&bytes).is_ok()
    };
    assert!(is_decoded(4, 6, 5) && is_decoded(3, 6, 7));
    assert!(!is_decoded(3, 6, 5), "adjacent intervals of one time are joined");
    assert!(!is_decoded(2, 6, 7), "intervals do not overlap");
    assert!(!is_decoded(4, 4, 7), "an interval is not empty");
}
