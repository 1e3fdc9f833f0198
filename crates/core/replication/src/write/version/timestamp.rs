//! Versions in `last_write_wins` tables: each cell and tombstone gets the client's timestamp, or the coordinator's.

use super::{VersionedWrite, Versioner};
use crate::coordinator::{PutRequest, WriteTime};
use crate::write::mutation::{expiry, row_of};
use bytes::Bytes;
use dunlin_peers::message::{KnownWrite, MergeReason, WriteMark};
use dunlin_types::mutation::{Change, ChangeKind};
use dunlin_types::record::row::{Row, encode_cells};
use dunlin_types::record::{Bundle, LwwRecord, Origin, RangeTombstones};
use dunlin_types::{Micros, Record, RecordValue};
use std::collections::BTreeMap;
use std::time::Duration;

impl Versioner<'_> {
    /// Returns the write of a request to a `last_write_wins` table at `time`.
    pub fn timestamp(&self, request: &PutRequest, time: WriteTime) -> VersionedWrite {
        let record = self.latest_record(request, time);
        let (written, reason) = if request.needs_timestamp() {
            (time.written, MergeReason::Write)
        } else {
            (record.written_max(), MergeReason::TimestampedWrite)
        };
        VersionedWrite { record, mark: WriteMark::Time(written), reason }
    }

    /// Returns the write that repeats the `known` first attempt of a request. It keeps the original version, so
    /// that it cannot overwrite later writes.
    pub fn repeat(&self, request: &PutRequest, known: KnownWrite, wall: Micros) -> VersionedWrite {
        let KnownWrite { mark, mut record } = known;
        // A later timestamp in the stored row does not prove that it has the cells of this write.
        let has_elements = request.mutation.changes.iter().any(|change| !change.kind.elements().is_empty());
        if let WriteMark::Time(written) = mark
            && (has_elements || record.written_max() != written || matches!(record, Record::Bundle(_)))
        {
            record = self.latest_record(request, WriteTime { written, wall });
        }

        // The first attempt may have met a floor, which a repair is not checked against.
        let is_checked = matches!(mark, WriteMark::Time(_)) && request.adds_element_before(Micros(u64::MAX));
        let reason = if is_checked { MergeReason::TimestampedWrite } else { MergeReason::Repair };
        VersionedWrite { record, mark, reason }
    }

    /// Merges the changes of a request into the record of their only row, or into a bundle.
    fn latest_record(&self, request: &PutRequest, time: WriteTime) -> Record {
        let changes = &request.mutation.changes;
        // Most writes change one row once, and need no sorting or merging.
        if let ([change], Some(_)) = (&changes[..], request.only_row()) {
            return Record::Latest(self.latest_row(change, time));
        }

        let mut rows: Vec<_> = changes
            .iter()
            .filter_map(|change| Some((row_of(change)?, self.latest_row(change, time))))
            .collect();
        rows.sort_by_key(|(row, _)| *row);
        let by_row = rows.chunk_by(|a, b| a.0 == b.0);
        let mut members: Vec<_> = by_row.map(|writes| (writes[0].0.clone(), merge_writes(writes))).collect();
        if let Some((_, record)) = request.only_row().and_then(|_| members.pop()) {
            debug_assert!(members.is_empty(), "invariant V2: the rows of one write are one record");
            return record;
        }

        members.extend(self.range_tombstones(request, time));
        Record::Bundle(Bundle::new(members, None))
    }

    /// Returns the records of the ranges that a request deletes, each with its key suffix.
    fn range_tombstones(
        &self,
        request: &PutRequest,
        time: WriteTime,
    ) -> impl Iterator<Item = (Bytes, Record)> {
        let partition_bytes = request.mutation.partition.as_bytes().len();
        let mut by_suffix = BTreeMap::<_, Vec<_>>::new();
        for change in &request.mutation.changes {
            if let ChangeKind::DeleteRange(range) = &change.kind
                && !range.is_empty()
            {
                let written = change.timestamp.unwrap_or(time.written);
                let local = self.local_deletion_time(change, time.wall).unwrap_or_default();
                let deleted = RangeTombstones::new(range.clone(), written).with_local_deletion_time(local);
                let suffix =
                    range.tombstones_suffix(partition_bytes, written.max(local), self.tombstone_period_bits);
                by_suffix.entry(suffix).or_default().push(deleted);
            }
        }

        by_suffix
            .into_iter()
            .map(|(suffix, ranges)| (suffix, Record::RangeTombstones(RangeTombstones::union(&ranges))))
    }

    fn latest_row(&self, change: &Change, time: WriteTime) -> LwwRecord {
        let written = change.timestamp.unwrap_or(time.written);
        let expires = expiry(change, time.wall);
        let origin = self.origin(change);
        let backdated = self.local_deletion_time(change, time.wall);
        let ChangeKind::Write { cells, elements, .. } = &change.kind else {
            let origin = backdated.map_or(origin, Origin::Backdated);
            return LwwRecord { origin, value: RecordValue::tombstone(written) };
        };

        if elements.is_empty() && backdated.is_none() {
            return LwwRecord { origin, value: encode_cells(written, expires, cells) };
        }

        let mut row = Row::from_cells(origin, written, expires, cells);
        row.add_elements(origin, written, expires, elements);
        if let Some(time) = backdated {
            row.set_local_deletion_time(time);
        }
        LwwRecord::from_row(&row)
    }

    fn origin(&self, change: &Change) -> Origin {
        if change.timestamp.is_some() { Origin::Client } else { Origin::Node(self.actor.host) }
    }

    /// Returns `wall` if a change is backdated.
    fn local_deletion_time(&self, change: &Change, wall: Micros) -> Option<Micros> {
        let age = Duration::from_micros(wall.0.saturating_sub(change.timestamp?.0));
        (age > self.backdated_after).then_some(wall)
    }
}

/// Merges the writes of a batch to one row. Rows are merged all at once, because each may add elements.
fn merge_writes(writes: &[(&Bytes, LwwRecord)]) -> Record {
    Record::Latest(match writes {
        [(_, only)] => only.clone(),
        _ => LwwRecord::merge_all(writes.iter().map(|(_, write)| write.as_raw()))
            .expect("this node encoded the rows"),
    })
}
