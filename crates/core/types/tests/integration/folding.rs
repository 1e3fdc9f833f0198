//! Tests of the folding of collections.

use bytes::Bytes;
use dunlin_types::record::fold::FoldRule;
use dunlin_types::record::raw::{Shadowed, floor_max, shadow};
use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::record::trim::expiry_as_deletion;
use dunlin_types::record::{LwwRecord, Origin};
use dunlin_types::schema::ConflictMode;
use dunlin_types::{HostId, Micros, Record, RecordBytes, RecordValue, TableDef, TableId};
use proptest::collection::vec;
use proptest::prelude::*;

const HOST: HostId = HostId([1; 16]);

fn at(time: u64) -> Micros {
    Micros(1_800_000_000_000_000 + time)
}

fn cell(path: &[u8], time: u64, is_live: bool) -> RowCell {
    let value = RecordValue { written: at(time), expires: None, data: is_live.then(Bytes::new) };
    RowCell { column: 1, path: Bytes::copy_from_slice(path), origin: HOST.into(), value }
}

fn record(cells: impl IntoIterator<Item = RowCell>) -> Record {
    Record::Latest(LwwRecord::from_row(&Row::from_iter(cells)))
}

fn fold(record: &Record, before: u64) -> Record {
    let table = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::LastWriteWins);
    let rule = FoldRule { table: &table, before: at(before), elements_min: 1, retention_us: 100 };
    rule.fold(record).unwrap_or_else(|| record.clone())
}

/// Merges records, and checks that merging their encodings has the same result.
fn merged<'a>(records: impl IntoIterator<Item = &'a Record>) -> Record {
    let merge = |mut all: Record, next: Record| {
        let mut encoded = RecordBytes::from_record(&all);
        encoded.join(&RecordBytes::from_record(&next)).unwrap();
        all.merge(&next);
        assert_eq!(encoded, RecordBytes::from_record(&all));
        all
    };
    records.into_iter().cloned().reduce(merge).unwrap()
}

fn live(record: &Record, now: u64) -> Vec<RowCell> {
    let Record::Latest(latest) = record else { panic!("not a row") };
    latest
        .to_row()
        .unwrap()
        .cells()
        .iter()
        .filter(|cell| cell.value.visible(at(now)).is_some())
        .cloned()
        .collect()
}

/// Generates a write of an element, or a deletion of an element, a collection or the row.
fn write() -> impl Strategy<Value = Record> {
    let element = (1..3u16, vec(0..2u8, 1..3), 0..20u64, any::<bool>(), prop::option::of(1..9u64));
    prop_oneof![
        20 => element.prop_map(|(column, path, time, is_live, ttl)| {
            let mut cell = RowCell { column, ..cell(&path, time, is_live) };
            cell.value.expires = ttl.filter(|_| is_live).map(|ttl| at(time + ttl));
            record([cell])
        }),
        1 => (0..20u64).prop_map(|time| record([cell(&[], time, false)])),
        1 => (0..20u64).prop_map(|time| Record::Latest(LwwRecord::row(HOST, &cell(&[], time, false).value))),
    ]
}

fn folded() -> impl Strategy<Value = Record> {
    (vec(write(), 1..8), 0..25u64).prop_map(|(writes, before)| fold(&merged(&writes), before))
}

fn after_range_deletion(record: &Record, time: u64) -> Option<Record> {
    let mut rest = Vec::new();
    match shadow(&record.to_bytes(), at(time), &mut rest).unwrap() {
        Shadowed::No => Some(record.clone()),
        Shadowed::Partly => Some(Record::decode_slice(&rest).unwrap()),
        Shadowed::Fully => None,
    }
}

proptest! {
    #[test]
    fn folded_rows_obey_the_merge_laws(a in folded(), b in folded(), c in folded(), before in 0..25u64) {
        let all = merged([&a, &b, &c]);
        prop_assert_eq!(&merged([&c, &merged([&b, &a])]), &all);
        prop_assert_eq!(&merged([&a, &merged([&c, &b]), &all]), &all);
        prop_assert_eq!(merged([&all, &fold(&all, before)]), fold(&all, before));
    }

    #[test]
    fn range_deletion_commutes_with_merging(a in folded(), b in folded(), time in 0..20u64) {
        let parts: Vec<_> = [&a, &b].into_iter().filter_map(|part| after_range_deletion(part, time)).collect();
        prop_assert_eq!(after_range_deletion(&merged([&a, &b]), time), (!parts.is_empty()).then(|| merged(&parts)));
    }

    /// Each replica has the elements from before its horizon, but only some of the deletions and later writes.
    #[test]
    fn folds_at_different_horizons_change_no_live_cell(writes in vec(write(), 1..20), replicas in vec((0..22u64, any::<u32>()), 1..4)) {
        let unfolded = merged(&writes);
        let (mut all, mut now) = (unfolded.clone(), 0);
        for (horizon, mask) in replicas {
            let is_required = |write: &Record| write.written_max() < at(horizon) && !live(write, 0).is_empty();
            let known = writes.iter().enumerate().filter(|(n, write)| (mask | 1) >> n & 1 == 1 || is_required(write));
            all.merge(&fold(&merged(known.map(|(_, write)| write)), horizon));
            now = now.max(horizon);
        }
        prop_assert_eq!(live(&all, now), live(&unfolded, now));
    }
}

#[test]
fn size_stays_bounded_under_churn() {
    let mut row = record([cell(b"first", 0, true)]);
    for time in 1..500u64 {
        let path = |time: u64| time.reverse_bits().to_be_bytes();
        row.merge(&record([cell(&path(time), time, true), cell(&path(time.saturating_sub(3)), time, false)]));
        row = fold(&row, time + 1);
        assert!(row.to_bytes().len() < 400, "{row:?}");
    }
    assert_eq!(live(&row, 0).len(), 4);
}

#[test]
fn backdated_collections_are_not_folded() {
    let removal = |written, received| {
        let mut cell = cell(b"a", 0, false);
        (cell.value.written, cell.origin) = (written, Origin::Backdated(received));
        record([cell])
    };
    let is_folded = |record: Record, before| fold(&record, before) != record;
    assert!(!is_folded(removal(Micros(7), Micros(0)), 500), "a version number");
    assert!(!is_folded(removal(at(0), at(101)), 500), "older than the retention when it was received");
    assert!(!is_folded(removal(at(0), at(50)), 50), "not received before the horizon");
    assert!(is_folded(removal(at(0), at(50)), 51));
    assert!(is_folded(removal(at(0), at(100)), 500), "just within the retention");
    assert!(is_folded(removal(Micros(10u64.pow(15)), Micros(0)), 500), "the earliest clock time");
}

#[test]
fn folding_waits_until_the_ranges_are_smaller_than_the_tombstones() {
    let with_live_every =
        |step: u64| record((0..200 * step).map(|n| cell(&n.to_be_bytes(), 1, n.is_multiple_of(step))));
    let growth = |row: Record| fold(&row, 5).to_bytes().len().cmp(&row.to_bytes().len());
    assert!(growth(with_live_every(2)).is_eq());
    assert!(growth(with_live_every(5)).is_lt());
}

#[test]
fn few_large_elements_are_folded() {
    let row = record([cell(b"a", 1, true), cell(b"b", 1, true), cell(&vec![7; 1 << 20], 2, false)]);
    assert!(fold(&row, 5).to_bytes().len() < 200);
}

#[test]
fn row_that_can_be_purged_is_left_to_compaction() {
    let table = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::LastWriteWins);
    let mut expiring = cell(b"a", 1, true);
    expiring.value.expires = Some(at(7));
    for last in [expiring, cell(b"a", 7, false)] {
        let row = RecordBytes::from_record(&record([last, cell(b"b", 2, false)]));
        let rule =
            |before| FoldRule { table: &table, before: at(before), elements_min: 1, retention_us: 100 };
        assert!(rule(7).is_candidate(&row) && !rule(8).is_candidate(&row));
    }
}

#[test]
fn floor_is_announced_until_every_copy_has_it_and_hides_nothing() {
    let table = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::LastWriteWins);
    let rule = FoldRule { table: &table, before: at(9), elements_min: 1, retention_us: 100 };
    let row = record([cell(b"a", 1, true), cell(b"b", 5, false), cell(b"c", 4, false)]);
    let announced = rule.announcement(&row, &[Some(row.clone())]).unwrap();
    assert_eq!(floor_max(&announced.to_bytes()), Some(at(5)));
    for (copy, is_needed) in [(None, true), (Some(row), true), (Some(announced.clone()), false)] {
        assert_eq!(rule.announcement(&announced, &[Some(announced.clone()), copy]).is_some(), is_needed);
    }
    let folded = fold(&merged([&announced, &record([cell(b"z", 2, true)])]), 9);
    assert_eq!((live(&folded, 0).len(), floor_max(&folded.to_bytes())), (2, Some(at(5))));
    assert_eq!(floor_max(&merged([&folded, &record([cell(&[], 5, false)])]).to_bytes()), None);
}

#[test]
fn emptied_row_shrinks_and_keeps_its_floor_until_it_is_deleted() {
    let table = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::LastWriteWins);
    let rule = FoldRule { table: &table, before: at(9), elements_min: 64, retention_us: 100 };
    let folded = fold(&record([cell(&[7; 80], 1, true), cell(b"b", 2, false)]), 5);
    let emptied = rule.fold(&merged([&folded, &record([cell(&[7; 80], 6, false)])])).unwrap();
    assert!(emptied.to_bytes().len() < 80);
    let purgeable_at = |record: &Record| RecordBytes::from_record(record).view().unwrap().purgeable_at();
    assert_eq!(purgeable_at(&emptied), None);
    let deletion = Record::Latest(LwwRecord::row(HOST, &cell(&[], 8, false).value));
    assert_eq!(purgeable_at(&merged([&emptied, &deletion])), Some(at(8)));
}

#[test]
fn record_is_a_candidate_from_three_bytes_per_required_element() {
    let table = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::LastWriteWins);
    let rule = |elements_min| FoldRule { table: &table, before: at(9), elements_min, retention_us: 100 };
    for path in ["a", "ab", "abc"] {
        let row = RecordBytes::from_record(&record([cell(path.as_bytes(), 1, true)]));
        assert!(rule(row.length() / 3).is_candidate(&row) && !rule(row.length() / 3 + 1).is_candidate(&row));
    }
}

#[test]
fn collection_is_due_if_it_has_enough_garbage_or_was_emptied_after_a_fold() {
    let table = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::LastWriteWins);
    let dead = || cell(b"a", 2, false);
    let kept = |length, time| cell(&vec![7; length], time, true);
    let expired = |size: usize| {
        let value =
            RecordValue { written: at(2), expires: Some(at(3)), data: Some(vec![0; size - 3].into()) };
        RowCell { value, ..dead() }
    };
    for (case, cells, has_floor, elements_min, is_due) in [
        ("too few", vec![dead()], false, 2, false),
        ("emptied", vec![dead()], true, 2, true),
        ("not emptied", vec![dead(), kept(1, 2)], true, 2, false),
        ("a mebibyte", vec![expired(1 << 20)], false, 2, true),
        ("less than a mebibyte", vec![expired((1 << 20) - 1)], false, 2, false),
        ("grows by a kibibyte", vec![dead(), kept(505, 2)], false, 1, true),
        ("grows by more", vec![dead(), kept(506, 2)], false, 1, false),
        ("a recent element bounds no range", vec![dead(), kept(506, 9)], false, 1, true),
    ] {
        let mut row = Row::from_iter(cells);
        if has_floor {
            row.raise_floor(1, at(1));
        }
        let rule = FoldRule { table: &table, before: at(9), elements_min, retention_us: 100 };
        assert_eq!(rule.is_due(&Record::Latest(LwwRecord::from_row(&row))), is_due, "{case}");
    }
}

#[test]
fn folded_range_starts_directly_after_a_live_element_and_counts_as_a_write() {
    let folded = fold(&record([cell(b"a", 2, true), cell(b"a\0", 2, false)]), 5);
    assert_eq!(folded.combined_row(at(5)).unwrap().cells(), [cell(b"a", 2, true)]);
    let updated = merged([&folded, &record([cell(b"a", 7, true)])]);
    assert_eq!(RecordBytes::from_record(&updated).view().unwrap().written_min, at(2));
}

#[test]
fn live_element_is_lost_only_if_it_is_unknown_and_between_the_deletion_and_the_floor() {
    let mut folded = Row::from_iter([cell(b"", 2, false), cell(b"known", 4, false)]);
    folded.raise_floor(1, at(5));
    for (cell, is_lost) in [
        (cell(b"a", 2, true), false),
        (cell(b"a", 3, true), true),
        (cell(b"a", 5, true), true),
        (cell(b"a", 6, true), false),
        (cell(b"a", 3, false), false),
        (cell(b"known", 3, true), false),
    ] {
        let row = Row::from_iter([cell]);
        assert_eq!(row.loses_elements_to(&folded, at(9)), is_lost, "{row:?}");
    }
}

#[test]
fn tombstones_and_simple_cells_add_no_element() {
    let cells = [cell(b"a", 1, true), cell(b"a", 1, false), cell(b"", 1, true)];
    assert_eq!(cells.map(|cell| cell.adds_element()), [true, false, false]);
}

#[test]
fn cell_that_was_seen_expired_is_purged_by_its_expiry() {
    for path in [&b""[..], b"a"] {
        let mut expired = cell(path, 0, true);
        expired.value.expires = Some(at(9_000_000));
        let deletion = expiry_as_deletion(&record([expired]), at(9_000_000)).unwrap();
        let view = RecordBytes::from_record(&deletion).view().unwrap();
        assert_eq!(view.purgeable_at(), Some(at(9_000_001)));
    }
}
