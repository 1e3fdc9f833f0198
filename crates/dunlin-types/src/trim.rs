//! Removal of expired data from records that are still live: expired cells of a row, and expired siblings.
//!
//! Expired data becomes a tombstone with the same write time (and the same dot). That has three consequences:
//!
//! - The tombstone shadows everything that the expired value did, so nothing older can reappear.
//! - A trimmed record wins a merge with its untrimmed copy, so replicas that trim at different times converge.
//! - Trimming at one time and then at a later one equals trimming at the later one. Repair therefore compares
//!   records as trimmed at a common time, whatever each replica has compacted so far.
//!
//! A cell tombstone stays until its column is written or its row is purged: at most about 30 bytes per
//! column. The tombstones of elements are [folded](crate::fold).

use crate::codec::DecodeError;
use crate::host::HostId;
use crate::raw_record::{RecordView, has_tagged_rows};
pub use crate::record::ValueKind;
use crate::record::{LwwRecord, Record, RecordValue};
use crate::row::Row;
use crate::time::Micros;
use bytes::Bytes;

/// Result of replacing a record's expired cells and siblings with tombstones ([`trim_expired`]).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Trimmed {
    /// Canonical bytes of the trimmed record; `None` if there was nothing to remove.
    pub record: Option<Bytes>,
    /// The latest expiry of the data that was removed.
    pub last_expiry: Option<Micros>,
    /// The earliest expiry of the data that remains, after which trimming the record again would remove more.
    pub next_expiry: Option<Micros>,
}

/// Replaces the cells and siblings that expired before `before` with tombstones. A last_write_wins record of
/// a single value is left as it is: it is purged whole.
///
/// # Errors
///
/// Fails if the bytes are not a valid record.
pub fn trim_expired(bytes: &[u8], kind: ValueKind, before: Micros) -> Result<Trimmed, DecodeError> {
    let mut trimmed = Trimmed::default();
    if matches!(bytes, [Record::LATEST | Record::RANGE_TOMBSTONES | Record::PAXOS, ..]) {
        return Ok(trimmed);
    }
    // Avoid the full decode, which copies the values, if nothing has expired.
    if kind == ValueKind::Plain && !has_tagged_rows(bytes)? {
        let next_expiry = RecordView::parse(bytes)?.expires_min;
        if next_expiry.is_none_or(|at| at >= before) {
            return Ok(Trimmed { next_expiry, ..trimmed });
        }
    }
    let mut record = Record::decode_slice(bytes)?;
    match &mut record {
        Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_) => {}
        Record::Latest(latest) => {
            if let Some(row) = trimmed.trim_row(latest.host, &latest.value, before) {
                *latest = LwwRecord { is_row: true, ..row.to_record() };
            }
        }
        Record::Siblings(set) => {
            for (value, is_tagged) in set.values_mut() {
                if kind == ValueKind::Plain && !is_tagged {
                    trimmed.trim_value(value, before);
                    continue;
                }
                // A sibling stores no host of its own. With an unused one, cells that inherit the sibling's write
                // time still do so afterwards, and the encoding only shrinks.
                let host = HostId([u8::MAX; 16]);
                if let Some(row) = trimmed.trim_row(host, value, before) {
                    *value = row.to_value(value.written, host);
                }
            }
        }
    }
    trimmed.record = trimmed.last_expiry.map(|_| record.to_bytes());
    Ok(trimmed)
}

impl Trimmed {
    /// Turns an expired value into a tombstone and returns whether it did.
    fn trim_value(&mut self, value: &mut RecordValue, before: Micros) -> bool {
        let Some(expires) = value.expires.filter(|_| value.data.is_some()) else { return false };
        if expires >= before {
            self.next_expiry = Some(self.next_expiry.map_or(expires, |next| next.min(expires)));
            return false;
        }
        self.last_expiry = self.last_expiry.max(Some(expires));
        (value.expires, value.data) = (None, None);
        true
    }

    /// Returns the row without its expired cells; `None` if it has none. A corrupt row is left for reads to
    /// report.
    fn trim_row(&mut self, host: HostId, value: &RecordValue, before: Micros) -> Option<Row> {
        let mut row = Row::decode(host, value).ok()?;
        let mut changed = false;
        for cell in row.values_mut() {
            changed |= self.trim_value(cell, before);
        }
        changed.then_some(row)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::SiblingSet;
    use crate::{Actor, Context, Generation, RecordBytes};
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
        for (host, write) in (0..).zip(writes) {
            let data =
                Row::encode_write([(write.0, Some(Bytes::from(vec![7; usize::from(write.0)])))].into_iter());
            row.merge(Row::decode(HostId([host; 16]), &value(*write, data)).unwrap());
        }
        LwwRecord { is_row: true, ..row.to_record() }
    }

    fn siblings(values: impl Iterator<Item = RecordValue>) -> Record {
        let (mut set, actor) =
            (SiblingSet::default(), Actor { host: HostId([1; 16]), generation: Generation(1) });
        (1..).zip(values).for_each(|(counter, value)| set.write(&Context::new(), actor, counter, value));
        Record::Siblings(set)
    }

    fn records(first: &[CellWrite], second: &[CellWrite]) -> [(Record, ValueKind); 3] {
        [
            (Record::Latest(row(first)), ValueKind::Row),
            (siblings([first, second].into_iter().map(|writes| row(writes).value)), ValueKind::Row),
            (
                siblings(first.iter().map(|write| value(*write, vec![1; usize::from(write.0)].into()))),
                ValueKind::Plain,
            ),
        ]
    }

    fn trim(record: &Record, kind: ValueKind, before: u64) -> Record {
        let trimmed = trim_expired(&record.to_bytes(), kind, Micros(before)).unwrap();
        trimmed.record.map_or_else(|| record.clone(), |bytes| Record::decode(&bytes).unwrap())
    }

    /// Returns the data that a reader sees, by column.
    fn read(record: &Record, kind: ValueKind, now: Micros) -> Vec<Vec<Option<Bytes>>> {
        let cells = |value: &RecordValue| match kind {
            ValueKind::Plain => vec![value.data.clone()],
            ValueKind::Row => {
                let row = Row::decode(HostId([0; 16]), value).unwrap();
                (0..4).map(|column| row.cell(column, now).and_then(|cell| cell.data.clone())).collect()
            }
        };
        let mut shown: Vec<_> = record.visible(now).into_iter().map(cells).collect();
        shown.dedup();
        shown
    }

    proptest! {
        #[test]
        fn replicas_that_trim_at_different_times_converge(a in writes(), b in writes(), early in 5u64..13, more in 0u64..5) {
            for (record, kind) in records(&a, &b) {
                let (less, most) = (trim(&record, kind, early), trim(&record, kind, early + more));
                prop_assert_eq!(&trim(&less, kind, early + more), &most);
                for (one, other) in [(&less, &most), (&most, &less), (&record, &most), (&most, &record)] {
                    let (mut merged, mut joined) = (one.clone(), RecordBytes::from_record(one));
                    merged.merge(other);
                    joined.join(&RecordBytes::from_record(other)).unwrap();
                    prop_assert_eq!((&merged, joined), (&most, RecordBytes::from_record(&most)));
                }
            }
        }

        #[test]
        fn trimming_does_not_change_what_reads_return(a in writes(), b in writes(), before in 5u64..13) {
            for (record, kind) in records(&a, &b) {
                let now = Micros(before);
                prop_assert_eq!(read(&trim(&record, kind, before), kind, now), read(&record, kind, now));
            }
        }

        #[test]
        fn trim_result_is_constant_between_the_reported_expiries(a in writes(), b in writes(), before in 5u64..13) {
            for (record, kind) in records(&a, &b) {
                let trimmed = trim_expired(&record.to_bytes(), kind, Micros(before)).unwrap();
                for other in 5..13 {
                    let within = trimmed.last_expiry.is_none_or(|at| at.0 < other)
                        && trimmed.next_expiry.is_none_or(|at| other <= at.0);
                    prop_assert_eq!(trim(&record, kind, other) == trim(&record, kind, before), within);
                }
            }
        }
    }

    #[test]
    fn a_trimmed_cell_still_shadows_older_writes() {
        let mut record = trim(&Record::Latest(row(&[(1, 1, None), (3, 5, Some(6))])), ValueKind::Row, 7);
        record.merge(&Record::Latest(row(&[(3, 4, None)])));
        assert_eq!(read(&record, ValueKind::Row, Micros(0)), [[None, Some(vec![7].into()), None, None]]);
    }
}
