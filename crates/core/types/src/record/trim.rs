//! Removal of the data of expired values, without their versions. The data of [dropped columns](trim_dropped) is
//! removed in the same way.
//!
//! An expired value becomes a tombstone with the same write time, origin and expiry (and the same dot). That has these
//! consequences:
//!
//! - The tombstone shadows everything that the expired value did, so nothing older can reappear.
//! - A trimmed record wins a merge with its untrimmed copy, so replicas that trim at different times converge.
//! - It loses to the tombstones and the later expiring values that the value lost to. Trimming one SSTable or replica
//!   therefore deletes nothing in another.
//! - The record can be purged from the same time as before.
//! - Trimming at one time and then at a later one equals trimming at the later one. Repair therefore compares
//!   records [as they will be in the end](trim_expiring), whatever each replica has compacted so far.
//!
//! A cell tombstone stays until its column is written or its row is purged: at most about 40 bytes per
//! column. The tombstones of elements are [folded](super::fold), or in a `siblings` table dropped by a later write.

use super::decoded::{LwwRecord, Record};
use super::raw::{floor_max, for_each_value, has_cell_map, latest_value};
use super::row::{RawCell, RawColumn, RawRow, Row, RowCell, is_single_cell};
use super::value::{Origin, RawValue, RecordValue};
use crate::codec::DecodeError;
use crate::schema::ColumnId;
use crate::time::Micros;
use bytes::Bytes;

/// Replaces the values that expired before `before` with tombstones, and returns the canonical bytes of the result;
/// `None` if there are no such values.
///
/// # Errors
///
/// Fails if the bytes are not a valid record.
pub fn trim_expired(bytes: &[u8], before: Micros) -> Result<Option<Bytes>, DecodeError> {
    // Avoid the full decode, which copies the values, if nothing has expired or the row is a single cell.
    if earliest_expiry(bytes)?.is_none_or(|at| at >= before) {
        return Ok(None);
    }
    if let Some(RawValue { origin, written, expires, data }) = latest_value(bytes)?
        && data.is_some_and(is_single_cell)
        && expires > Some(Micros(0))
    {
        let value = RecordValue { written, expires, data: Some(Bytes::new()) };
        return Ok(Some(Record::Latest(LwwRecord { origin, value }).to_bytes()));
    }

    let mut record = Record::decode_slice(bytes)?;
    match &mut record {
        Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_) => {}
        Record::Latest(latest) => {
            if let Some(row) = trim_row(latest.origin, &latest.value, before) {
                *latest = LwwRecord::from_row(&row);
            }
        }
        Record::Siblings(set) => {
            for (dot, value) in set.values_mut() {
                let origin = Origin::Node(dot.actor.host);
                // Invariant V6: the sibling keeps its times and origin, so its encoding only shrinks, and it wins a merge.
                if let Some(row) = trim_row(origin, value, before) {
                    *value = row.to_value(value.written, origin);
                }
            }
            set.retain_mapped(|_, _, cell| {
                cell.data = cell.data.filter(|_| cell.expires.is_none_or(|at| at >= before));
                true
            });
        }
    }
    Ok(Some(record.to_bytes()).filter(|trimmed| trimmed[..] != *bytes))
}

/// Like [`trim_expired`], for all values that have a TTL. The result is the same however far the record was trimmed.
///
/// # Errors
///
/// Fails if the bytes are not a valid record.
pub fn trim_expiring(bytes: &[u8]) -> Result<Option<Bytes>, DecodeError> {
    trim_expired(bytes, Micros(u64::MAX))
}

/// Removes the values and elements of the `dropped` columns, whose ids must ascend. Returns `None` if the record stays
/// as it is, also if it is malformed or not a row.
///
/// One cell without data remains of each such column, except in a cell map. The result therefore wins a merge with the original, so that
/// repair does not bring the data back, and it keeps the record's latest write time.
pub fn trim_dropped(bytes: &[u8], dropped: &[ColumnId]) -> Option<Bytes> {
    let is_dropped = |column: ColumnId| dropped.binary_search(&column).is_ok();
    if dropped.is_empty() || !may_have_dropped(bytes, is_dropped) {
        return None;
    }

    let mut record = Record::decode_slice(bytes).ok()?;
    match &mut record {
        Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_) => {}
        Record::Latest(latest) => {
            *latest = LwwRecord::from_row(&latest.to_row().ok()?.without_dropped(is_dropped))
        }
        Record::Siblings(set) => {
            for (dot, value) in set.values_mut() {
                let origin = Origin::Node(dot.actor.host);
                let row = Row::decode(origin, value).ok()?;
                let emptied = row.with_dropped_emptied(is_dropped, value.written, origin);
                // Invariant V6: the encoding shrinks, so it wins a merge.
                if emptied != row {
                    *value = emptied.to_value(value.written, origin);
                }
            }
            set.retain_mapped(|_, column, _| !is_dropped(column));
        }
    }

    Some(record.to_bytes()).filter(|trimmed| trimmed[..] != *bytes)
}

/// Returns `false` only if [`trim_dropped`] has nothing to do. Does not decode the record.
fn may_have_dropped(bytes: &[u8], is_dropped: impl Fn(ColumnId) -> bool) -> bool {
    let has_siblings = bytes.first() == Some(&Record::SIBLINGS);
    let has_map = has_cell_map(bytes);
    let mut is_found = floor_max(bytes).is_some();
    let visited = for_each_value(bytes, |value| {
        let Ok(mut row) = RawRow::open(value) else { return };
        while let Ok(Some((column, entry))) = row.next_column() {
            let is_trimmed = match entry {
                RawColumn::Elements(_) => false,
                RawColumn::Cell(_) if has_map => false,
                RawColumn::Cell(cell) if has_siblings => {
                    (cell.written, cell.origin) == (value.written, value.origin)
                        && cell.data.is_none_or(<[u8]>::is_empty)
                }
                RawColumn::Cell(cell) => cell.data.is_none(),
            };
            is_found |= !is_trimmed && is_dropped(column);
        }
    });
    visited.is_ok() && is_found
}

/// Returns a record that makes the expiry of the cells that have expired at `now` independent of clocks: merged into
/// `record`, it trims them. It does not hide a renewal that `record` has missed. Returns `None` if there are none.
///
/// Invariant P6: repair and streaming must pass this on, although they disregard what compaction has trimmed. Siblings
/// therefore note it in their context, and the tombstone of a last-write-wins cell expires a microsecond later.
pub fn expiry_as_deletion(record: &Record, now: Micros) -> Option<Record> {
    let Record::Latest(latest) = record else {
        let trimmed = record.with_bytes(|bytes| trim_expired(bytes, Micros(now.0.saturating_add(1))));
        let Record::Siblings(mut set) = Record::decode(&trimmed.ok()??).ok()? else { return None };
        set.note_expiry();
        return Some(Record::Siblings(set));
    };
    let mut stored = RawRow::open(latest.as_raw()).ok()?;
    let cells = std::iter::from_fn(|| stored.next_cell().ok()?);
    let expired = cells.filter(|cell| cell.value.data.is_some() && !cell.value.is_live(now));
    let tombstones = expired.map(|RawCell { column, path, value }| RowCell {
        column,
        path: Bytes::copy_from_slice(path),
        origin: value.origin,
        value: RecordValue {
            written: value.written,
            expires: value.expires.map(|at| Micros(at.0.saturating_add(1))),
            data: None,
        },
    });
    let row: Row = tombstones.collect();
    (!row.cells().is_empty()).then(|| Record::Latest(LwwRecord::from_row(&row)))
}

/// Returns the earliest expiry of a cell with data in an encoded record, as far as its rows are well-formed.
fn earliest_expiry(bytes: &[u8]) -> Result<Option<Micros>, DecodeError> {
    let mut earliest = None;
    for_each_value(bytes, |value| {
        let Ok(mut row) = RawRow::open(value) else { return };
        let cells = std::iter::from_fn(|| row.next_cell().ok()?);
        earliest = cells.filter_map(|cell| cell.value.data.and(cell.value.expires)).chain(earliest).min();
    })?;
    Ok(earliest)
}

/// Returns the row without the data that expired before `before`; `None` if it has none. A corrupt row is left for reads
/// to report.
fn trim_row(origin: Origin, value: &RecordValue, before: Micros) -> Option<Row> {
    let mut row = Row::decode(origin, value).ok()?;
    let mut is_changed = false;
    for cell in row.values_mut().filter(|cell| cell.expires.is_some_and(|at| at < before)) {
        is_changed |= cell.data.take().is_some();
    }
    is_changed.then_some(row)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::SiblingSet;
    use crate::{Actor, Context, Generation, HostId, RecordBytes};
    use proptest::prelude::*;

    /// Column, write time and expiry.
    type CellWrite = (u16, u64, Option<u64>);

    fn writes() -> impl Strategy<Value = Vec<CellWrite>> {
        prop::collection::vec((0u16..4, 1u64..6, prop::option::of(6u64..12)), 1..6)
    }

    fn value((_, written, expires): CellWrite, data: Bytes) -> RecordValue {
        RecordValue { written: Micros(written), expires: expires.map(Micros), data: Some(data) }
    }

    fn row(writes: &[CellWrite]) -> LwwRecord {
        let mut row = Row::default();
        for (host, write) in (1..).zip(writes) {
            let data =
                Row::encode_write([(write.0, Some(Bytes::from(vec![7; usize::from(write.0)])))].into_iter());
            row.merge(Row::decode(HostId([host; 16]), &value(*write, data)).unwrap());
        }
        LwwRecord::from_row(&row)
    }

    fn siblings(values: impl Iterator<Item = RecordValue>) -> Record {
        let (mut set, actor) =
            (SiblingSet::default(), Actor { host: HostId([1; 16]), generation: Generation(1) });
        for (counter, value) in (1..).zip(values) {
            set.write(&Context::new(), actor, counter, value);
        }
        Record::Siblings(set)
    }

    fn records(first: &[CellWrite], second: &[CellWrite]) -> [Record; 4] {
        [
            Record::Latest(LwwRecord::new(
                Origin::Client,
                value(first[0], vec![1; usize::from(first[0].0)].into()),
            )),
            Record::Latest(row(first)),
            siblings([first, second].into_iter().map(|writes| row(writes).value)),
            siblings(first.iter().map(|write| {
                LwwRecord::new(Origin::Client, value(*write, vec![1; usize::from(write.0)].into())).value
            })),
        ]
    }

    fn trim(record: &Record, before: u64) -> Record {
        let trimmed = trim_expired(&record.to_bytes(), Micros(before)).unwrap();
        trimmed.map_or_else(|| record.clone(), |bytes| Record::decode(&bytes).unwrap())
    }

    /// Returns the data that a reader sees, by column.
    fn read(record: &Record, now: Micros) -> Vec<Vec<Option<Bytes>>> {
        let cells = |value: &RecordValue| {
            let row = Row::decode(Origin::Client, value).unwrap();
            (0..4).map(|column| row.cell(column, now).and_then(|cell| cell.data.clone())).collect::<Vec<_>>()
        };
        let mut shown: Vec<_> = record.visible(now).into_iter().map(cells).collect();
        shown.retain(|row| row.iter().any(Option::is_some));
        shown.dedup();
        shown
    }

    fn without(record: &Record, dropped: &[ColumnId]) -> Record {
        trim_dropped(&record.to_bytes(), dropped)
            .map_or_else(|| record.clone(), |bytes| Record::decode(&bytes).unwrap())
    }

    fn merged(one: &Record, other: &Record) -> Record {
        let mut merged = one.clone();
        merged.merge(other);
        merged
    }

    #[test]
    fn dropped_collection_becomes_one_tombstone() {
        let cell = |path: &'static str, value| RowCell {
            column: 2,
            path: path.into(),
            origin: Origin::Client,
            value,
        };
        let mut set = Row::from_iter([cell("secret", value((2, 3, None), Bytes::new()))]);
        set.raise_floor(2, Micros(4));
        let expected = Row::from_iter([cell("", RecordValue::tombstone(Micros(4)))]);
        let [set, expected] = [set, expected].map(|row| Record::Latest(LwwRecord::from_row(&row)));
        assert_eq!(without(&set, &[2]), expected);
        assert_eq!(merged(&set, &expected), expected);
    }

    proptest! {
        #[test]
        fn record_without_dropped_columns_wins_and_keeps_the_others(a in writes(), b in writes()) {
            for record in records(&a, &b) {
                let trimmed = without(&record, &[1, 3]);
                prop_assert_eq!(&without(&without(&record, &[3]), &[1, 3]), &trimmed);
                prop_assert_eq!(trim_dropped(&trimmed.to_bytes(), &[1, 3]), None);
                prop_assert_eq!(&merged(&record, &trimmed), &trimmed);
                prop_assert_eq!(&merged(&trimmed, &record), &trimmed);
                prop_assert_eq!(trimmed.written_max(), record.written_max());
                let kept = |record: &Record| {
                    let rows = read(record, Micros(0)).into_iter().map(|row| [row[0].clone(), row[2].clone()]);
                    rows.filter(|row| *row != [None, None]).collect::<std::collections::BTreeSet<_>>()
                };
                prop_assert_eq!(kept(&trimmed), kept(&record));
                for row in read(&trimmed, Micros(0)) {
                    prop_assert!([&row[1], &row[3]].into_iter().flatten().all(Bytes::is_empty));
                }
            }
        }

        #[test]
        fn dropping_a_column_does_not_change_when_siblings_are_purged(a in writes(), b in writes()) {
            let times = |record: &Record| {
                let view = RecordBytes::from_record(record).view().unwrap();
                (view.purgeable_at(), view.oldest_deletion)
            };
            for record in records(&a, &b).iter().filter(|record| matches!(record, Record::Siblings(_))) {
                prop_assert_eq!(times(&without(record, &[1, 3])), times(record));
            }
        }

        #[test]
        fn dropping_commutes_with_merging(a in writes(), b in writes()) {
            let (a, b) = (Record::Latest(row(&a)), Record::Latest(row(&b)));
            let early = merged(&without(&a, &[1, 3]), &b);
            prop_assert_eq!(without(&early, &[1, 3]), without(&merged(&a, &b), &[1, 3]));
        }

        #[test]
        fn replicas_that_trim_at_different_times_converge(a in writes(), b in writes(), early in 5u64..13, more in 0u64..5) {
            for record in records(&a, &b) {
                let (less, most) = (trim(&record, early), trim(&record, early + more));
                prop_assert_eq!(&trim(&less, early + more), &most);
                for (one, other) in [(&less, &most), (&most, &less), (&record, &most), (&most, &record)] {
                    let (mut merged, mut joined) = (one.clone(), RecordBytes::from_record(one));
                    merged.merge(other);
                    joined.join(&RecordBytes::from_record(other)).unwrap();
                    prop_assert_eq!((&merged, joined), (&most, RecordBytes::from_record(&most)));
                }
            }
        }

        #[test]
        fn trimming_commutes_with_merging(a in writes(), b in writes(), before in 5u64..13) {
            let (a, b) = (Record::Latest(row(&a)), Record::Latest(row(&b)));
            let (mut untrimmed, mut trimmed) = (a.clone(), trim(&a, before));
            untrimmed.merge(&b);
            trimmed.merge(&b);
            prop_assert_eq!(trim(&trimmed, before), trim(&untrimmed, before));
        }

        #[test]
        fn expiry_as_deletion_hides_the_same_cells_at_any_earlier_time(a in writes(), b in writes(), now in 5u64..13) {
            for record in records(&a, &b) {
                let (now, mut merged) = (Micros(now), record.clone());
                if let Some(deletion) = &expiry_as_deletion(&record, now) {
                    merged.merge(deletion);
                }
                prop_assert_eq!(read(&merged, Micros(1)), read(&record, now));
                prop_assert_eq!(expiry_as_deletion(&merged, now), None);
            }
        }

        #[test]
        fn repair_tells_an_expiry_that_a_condition_has_seen_from_trimming(a in writes(), b in writes(), now in 5u64..13) {
            let compared = |record: &Record| trim(record, u64::MAX);
            for record in records(&a, &b) {
                let Some(deletion) = expiry_as_deletion(&record, Micros(now)) else { continue };
                let deleted = compared(&merged(&record, &deletion));
                prop_assert_ne!(&deleted, &compared(&record));
                // Compaction may trim an SSTable that lacks the deletion.
                prop_assert_eq!(deleted, compared(&merged(&compared(&record), &deletion)));
            }
        }

        #[test]
        fn trimming_does_not_change_what_reads_return(a in writes(), b in writes(), before in 5u64..13) {
            for record in records(&a, &b) {
                let now = Micros(before);
                prop_assert_eq!(read(&trim(&record, before), now), read(&record, now));
            }
        }

        #[test]
        fn trimming_changes_neither_what_repair_compares_nor_when_a_record_is_purged(
            a in writes(),
            b in writes(),
            before in 5u64..13,
        ) {
            for record in records(&a, &b) {
                let trimmed = trim(&record, before);
                let compared = |record: &Record| trim(&without(record, &[1, 3]), u64::MAX);
                prop_assert_eq!(compared(&trimmed), compared(&record));
                let times = |record: &Record| {
                    let view = RecordBytes::from_record(record).view().unwrap();
                    (view.purgeable_at(), view.oldest_deletion)
                };
                prop_assert_eq!(times(&trimmed), times(&record));
            }
        }
    }

    #[test]
    fn single_cell_is_trimmed_to_the_canonical_short_form() {
        let record = LwwRecord::new(Origin::Client, value((1, 5, Some(6)), "data".into()));
        let row = trim_row(record.origin, &record.value, Micros(7)).unwrap();
        assert!(
            row.cells().iter().all(|cell| (cell.value.expires, &cell.value.data) == (Some(Micros(6)), &None))
        );
        let Record::Latest(trimmed) = trim(&Record::Latest(record), 7) else { panic!("not a row") };
        assert_eq!((&trimmed, trimmed.value.data_bytes()), (&LwwRecord::from_row(&row), 0));
        assert_eq!(trimmed.to_row().unwrap(), row);
    }

    /// Regression: compacting an expired cell changed its record, so its Merkle leaf was stale.
    #[test]
    fn a_trimmed_cell_does_not_replace_a_tombstone_with_its_write_time() {
        let record = Record::Latest(row(&[(1, 1, None), (3, 5, Some(6))]));
        for origin in [Origin::Client, Origin::Backdated(Micros(6)), Origin::Node(HostId([1; 16]))] {
            let value = RecordValue::tombstone(Micros(5));
            let deletion = Row::from_iter([RowCell { column: 3, path: Bytes::new(), origin, value }]);
            let deletion = Record::Latest(LwwRecord::from_row(&deletion));
            let (mut untrimmed, mut trimmed) = (record.clone(), trim(&record, 7));
            untrimmed.merge(&deletion);
            trimmed.merge(&deletion);
            assert_eq!(trimmed, untrimmed, "{origin:?}");
        }
    }

    #[test]
    fn a_trimmed_cell_does_not_delete_a_value_with_its_write_time_that_expires_later() {
        let extended = Record::Latest(row(&[(3, 5, Some(9))]));
        let mut record = trim(&Record::Latest(row(&[(3, 5, Some(6))])), 7);
        record.merge(&extended);
        assert_eq!(record, extended);
    }

    #[test]
    fn expiry_as_deletion_does_not_hide_a_missed_renewal() {
        let stale = Record::Latest(row(&[(3, 5, Some(6))]));
        let renewed = Record::Latest(row(&[(3, 5, Some(6)), (3, 5, Some(9))]));
        let deletion = expiry_as_deletion(&stale, Micros(7)).unwrap();
        assert_eq!(merged(&deletion, &renewed), renewed);
    }

    #[test]
    fn a_trimmed_cell_still_shadows_older_writes() {
        let mut record = trim(&Record::Latest(row(&[(1, 1, None), (3, 5, Some(6))])), 7);
        record.merge(&Record::Latest(row(&[(3, 4, None)])));
        assert_eq!(read(&record, Micros(0)), [[None, Some(vec![7].into()), None, None]]);
    }

    #[test]
    fn single_cell_with_the_expiry_zero_is_not_trimmed_to_a_deletion() {
        let record = LwwRecord::new(Origin::Client, value((1, 5, Some(0)), "data".into()));
        let row = trim_row(record.origin, &record.value, Micros(7)).unwrap();
        assert_eq!(trim(&Record::Latest(record), 7), Record::Latest(LwwRecord::from_row(&row)));
    }

    #[test]
    fn repair_compares_a_value_with_a_ttl_as_if_it_had_expired() {
        let record = Record::Latest(row(&[(1, 1, None), (3, 5, Some(9))]));
        assert_eq!(trim_expiring(&record.to_bytes()), Ok(Some(trim(&record, 10).to_bytes())));
    }
}
