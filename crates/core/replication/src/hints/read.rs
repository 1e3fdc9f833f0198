//! Reads of a fallback replica: the merge of its counted hints for a key or a slice, which the [index](super::index)
//! finds in the segment files.

use super::index::{Frame, RowAddress};
use super::{HintStore, queue};
use crate::core::ReplicationCore;
use crate::message::ReplicaRejection;
use crate::message::hints::{Hint, HintReadRequest};
use crate::replica::store::StoreError;
use bytes::Bytes;
use dunlin_types::partition::{Cut, Slice, key};
use dunlin_types::record::Bundle;
use dunlin_types::runtime::timeout;
use dunlin_types::{KeyAddress, Micros, NotReadyReason, Record, RecordBytes};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

impl HintStore {
    /// Returns what a replica would return if it stored only this node's counted hints.
    ///
    /// Fails if that takes longer than `wait`, and if this node has no room for further hints: writes then go to the
    /// next node on the ring, so reads must go there too.
    pub(crate) async fn read(
        self: &Arc<Self>,
        core: &ReplicationCore,
        HintReadRequest { owner, horizon, at, slice }: HintReadRequest,
        wait: Duration,
    ) -> Result<Option<RecordBytes>, ReplicaRejection> {
        if slice.as_ref().is_some_and(|slice| !slice.is_valid()) {
            return Err(ReplicaRejection::Malformed);
        }
        if owner.is_some_and(|owner| !self.has_room_as_fallback(owner)) {
            return Err(ReplicaRejection::DiskFull);
        }
        if core.views.peek().table(at.table).is_none() {
            return Err(ReplicaRejection::UnknownTable);
        }
        // After a rollback, the hints may have been delivered long ago.
        if core.ranges.is_everything_lost() {
            return Err(ReplicaRejection::NotServing(NotReadyReason::Starting));
        }
        let horizon = horizon.max(core.ranges.read(|states| states.latest_horizon(at.table)));

        let read = async {
            let permit = Arc::clone(&self.readers).acquire_owned().await.ok()?;
            let work = move |store: &HintStore| {
                let mut reader = HintReader { store, horizon, last: None };
                let record = match &slice {
                    Some(slice) => reader.slice(&at, slice)?,
                    None => reader.key(&at)?,
                };
                io::Result::Ok(record.as_ref().map(RecordBytes::from_record))
            };
            self.off_worker_holding(permit, work).await
        };
        let found = timeout(&*self.runtime, wait, read).await.flatten().ok_or(StoreError::Overloaded)?;
        found.map_err(|error| ReplicaRejection::Failed(format!("cannot read a hint: {error}")))
    }
}

/// State of one read. Its methods block on disk I/O.
struct HintReader<'a> {
    store: &'a HintStore,
    /// Date before which hints are skipped. No horizon passes an undelivered hint (invariant R16), so they are from an old
    /// copy of their files, and their values may have been deleted and purged.
    horizon: Micros,
    /// The hint that was read last. Neighbouring rows often share a bundle.
    last: Option<(Frame, Hint)>,
}

impl HintReader<'_> {
    fn key(&mut self, at: &KeyAddress) -> io::Result<Option<Record>> {
        self.store.index.find_key(at).map_or(Ok(None), |(row, frames)| self.merge(&row, frames))
    }

    fn slice(&mut self, at: &KeyAddress, slice: &Slice) -> io::Result<Option<Record>> {
        let mut members = Vec::new();
        let mut cut = None;
        let mut rows = 0;
        let mut bytes = 0;

        for (row, frames) in self.store.index.find_slice(at, slice) {
            let suffix = Bytes::copy_from_slice(&row.key[at.key.as_bytes().len()..]);
            if rows == slice.rows || bytes >= slice.bytes as usize {
                cut = Some(Cut::before_row(&suffix, slice.reversed));
                break;
            }

            let record = match self.merge(&row, frames)? {
                Some(Record::RangeTombstones(all)) => Some(all.clipped(&slice.ranges))
                    .filter(|some| !some.is_empty())
                    .map(Record::RangeTombstones),
                record => record,
            };
            if key::is_row(&suffix) {
                rows += 1;
                bytes += suffix.len() + record.as_ref().map_or(0, Record::approximate_size);
            }
            members.extend(record.map(|record| (suffix, record)));
        }
        Ok((!members.is_empty() || cut.is_some()).then(|| Record::Bundle(Bundle::new(members, cut))))
    }

    /// Merges the hints of a row, latest first. Those that change nothing are not read again, so that a row which is
    /// updated throughout an outage does not become ever slower to read.
    fn merge(&mut self, row: &RowAddress, frames: Vec<Frame>) -> io::Result<Option<Record>> {
        let mut merged: Option<Record> = None;
        let mut latest = Micros(0);
        let mut superseded = BTreeSet::new();

        for frame in frames.into_iter().rev() {
            let Some((mut record, created)) = self.record_in(&frame, row)? else { continue };
            if let Some(later) = &merged {
                record.merge(later);
                if record == *later {
                    superseded.insert(frame);
                }
            }
            merged = Some(record);
            latest = latest.max(created);
        }
        self.store.index.remove_superseded(row, &superseded);

        // Otherwise a partial write with this context could find these versions on no owner, take them for purged, and
        // supersede them without inheriting their cells.
        if let Some(Record::Siblings(set)) = &mut merged {
            set.note_hinted(latest);
        }
        Ok(merged)
    }

    /// Returns the record of a row in one hint, and the time of that hint.
    fn record_in(&mut self, frame: &Frame, row: &RowAddress) -> io::Result<Option<(Record, Micros)>> {
        if self.last.as_ref().is_none_or(|(last, _)| last != frame) {
            self.last = queue::read_frame(&*self.store.fs, frame)?.map(|hint| (frame.clone(), hint));
        }
        let Some((_, hint)) = self.last.as_ref().filter(|(_, hint)| hint.earliest_date() >= self.horizon)
        else {
            return Ok(None);
        };

        let record = match &hint.record {
            Record::Bundle(bundle) => {
                row.key.strip_prefix(hint.at.key.as_bytes()).and_then(|suffix| bundle.get(suffix))
            }
            record => Some(record),
        };
        // A copy through the encoding, because a clone would keep the whole frame in memory.
        let copy = record.and_then(|record| Record::decode(&record.to_bytes()).ok());
        Ok(copy.map(|record| (record, hint.created)))
    }
}
