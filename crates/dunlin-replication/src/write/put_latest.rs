//! Writes to `last_write_wins` tables.

use super::mutation::{expiry, row_of};
use super::replicate::WriteFanout;
use crate::coordinator::{Coordinator, PutRequest, WriteTime};
use crate::core::count;
use crate::message::{IdempotentWrite, KnownWrite, MergeReason, WriteMark};
use crate::quorum::errors::{not_started_error, rejection_error, rejection_of};
use crate::quorum::target::RequestTarget;
use crate::replica::local::later_write;
use bytes::Bytes;
use dunlin_types::mutation::{Change, ChangeKind};
use dunlin_types::partition::key;
use dunlin_types::record::row::{Row, encode_cells};
use dunlin_types::record::{Bundle, LwwRecord, Origin, RangeTombstones};
use dunlin_types::runtime::{MaybeReady, boxed, timeout};
use dunlin_types::{ClusterError, Consistency, Key, Micros, MonoTime, Record, RecordValue};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A write whose timestamp or version is fixed, so that it can be applied any number of times.
pub(crate) struct VersionedWrite {
    pub record: Record,
    /// Timestamp or dot by which a retry is recognised.
    pub mark: WriteMark,
    pub reason: MergeReason,
}

/// A duplicate keeps its original version, so that it cannot overwrite writes made after the first attempt.
impl From<KnownWrite> for VersionedWrite {
    fn from(KnownWrite { mark, record }: KnownWrite) -> VersionedWrite {
        VersionedWrite { record, mark, reason: MergeReason::Repair }
    }
}

impl PutRequest {
    /// Returns whether a change has no timestamp from the client. A client's timestamp is never adjusted.
    pub(crate) fn needs_timestamp(&self) -> bool {
        self.mutation.changes.iter().any(|change| change.timestamp.is_none())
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

impl Coordinator {
    /// Coordinates a `last_write_wins` write on this node, without reading the record first.
    ///
    /// A write that this node timestamps supersedes every earlier acknowledged write that shares a replica
    /// with it, regardless of clock skew. The local replica's timestamp is checked first, and if another
    /// replica reports a later one, the write is repeated with a timestamp after it. One repetition suffices:
    /// any write that arrives in between had not been acknowledged when this one began.
    pub(crate) async fn put_latest(
        &self,
        request: &PutRequest,
        mut time: WriteTime,
        deadline: MonoTime,
    ) -> Result<(), Box<ClusterError>> {
        let (core, level, key) = (&self.core, request.consistency, &request.key()?);
        if core.remaining(deadline).is_zero() {
            return Err(not_started_error(level));
        }
        if request.ranges().next().is_some() {
            boxed(self.check_range_tombstones(request, key, time.written)).await?;
        }
        let target = self.target(core.views.load(), &request.table, key, level)?;
        count(&core.stats.writes);
        let mut known = match request.request_id {
            // At level ANY the write may exist only as a hint, so the cached request id is trusted without
            // checking a record. A replica must check, because it also caches the ids of failed writes.
            Some(id)
                if level == Consistency::Any
                    && target.replicas.index_of(core.me()).is_none()
                    && self.requests.get(id, request.table.id, key).is_some() =>
            {
                return Ok(());
            }
            Some(id) => boxed(self.find_duplicate(&target, key, &[], id, deadline)).await?,
            None => None,
        };
        let adjusts = request.needs_timestamp() && known.is_none();
        if adjusts
            && let Some(later) = self.written_locally_since(&target, key, time.written, deadline).await?
        {
            time.written = core.clock.tick_after(later, time.wall);
        }
        for is_repeated in [false, true] {
            let write = self.stamp(request, known.take(), time);
            let mut fanout = self.fanout_for(request, &target, key, &write, deadline);
            drop(write);
            // The first round succeeded, so a failure of the second must not report `applied=no`.
            fanout.maybe_applied = is_repeated;
            let result = fanout.run().await;
            self.cache_request_id(&fanout, &target, result.is_ok());
            let Some(later) = result?.filter(|later| adjusts && !is_repeated && *later >= time.written)
            else {
                break;
            };
            core.runtime.event("write_superseded", target.token.0, 0);
            time.written = core.clock.tick_after(later, core.runtime.wall());
        }
        Ok(())
    }

    /// Prepares sending a write that no replica has applied first.
    pub(crate) fn fanout_for(
        &self,
        request: &PutRequest,
        target: &Arc<RequestTarget>,
        key: &Key,
        write: &VersionedWrite,
        deadline: MonoTime,
    ) -> WriteFanout<'_> {
        let mut fanout =
            WriteFanout::new(self, Arc::clone(target), (key, &write.record), request.durability, deadline);
        fanout.write.idempotent = request.request_id.map(|id| IdempotentWrite { id, mark: write.mark });
        fanout.write.reason = write.reason;
        fanout
    }

    /// Caches the request id of a write that was sent. A replica can verify a cached id against its record,
    /// whatever the outcome. Other nodes cache only acknowledged writes.
    pub(crate) fn cache_request_id(
        &self,
        fanout: &WriteFanout<'_>,
        target: &RequestTarget,
        is_acknowledged: bool,
    ) {
        if let Some(write) = fanout.write.idempotent
            && (is_acknowledged || target.replicas.index_of(self.core.me()).is_some())
        {
            self.requests.record(write, target.table_id(), &fanout.write.at.key);
        }
    }

    /// Builds the record of a request at `time`, or that of its `known` first attempt.
    pub(crate) fn stamp(
        &self,
        request: &PutRequest,
        known: Option<KnownWrite>,
        time: WriteTime,
    ) -> VersionedWrite {
        if let Some(mut known) = known {
            // A later timestamp in the stored row does not prove that it has the elements of this write.
            let has_elements =
                request.mutation.changes.iter().any(|change| !change.kind.elements().is_empty());
            if let WriteMark::Time(written) = known.mark
                && (has_elements || matches!(known.record, Record::Bundle(_)))
            {
                known.record = self.latest_record(request, WriteTime { written, ..time });
            }
            return known.into();
        }
        let record = self.latest_record(request, time);
        let (written, reason) = match request.needs_timestamp() {
            true => (time.written, MergeReason::Write),
            false => (record.written_max(), MergeReason::TimestampedWrite),
        };
        VersionedWrite { record, mark: WriteMark::Time(written), reason }
    }

    /// Merges the changes of a request into the record of their only row, or into a bundle.
    fn latest_record(&self, request: &PutRequest, time: WriteTime) -> Record {
        let changes = &request.mutation.changes;
        let record_of = |change| self.latest_row(change, time);
        if let ([change], Some(_)) = (&changes[..], request.only_row()) {
            return Record::Latest(record_of(change));
        }
        let mut rows: Vec<_> =
            changes.iter().filter_map(|change| Some((row_of(change)?, record_of(change)))).collect();
        rows.sort_by_key(|(row, _)| *row);
        let mut members: Vec<_> = rows
            .chunk_by(|a, b| a.0 == b.0)
            .map(|of_row| (of_row[0].0.clone(), merge_writes(of_row)))
            .collect();
        if let Some((_, record)) = request.only_row().and_then(|_| members.pop()) {
            return record;
        }
        let mut by_period = BTreeMap::<_, Vec<_>>::new();
        for change in changes {
            if let ChangeKind::DeleteRange(range) = &change.kind
                && !range.is_empty()
            {
                let written = change.timestamp.unwrap_or(time.written);
                let local = self.local_deletion_time(change, time.wall).unwrap_or_default();
                let deleted = RangeTombstones::new(range.clone(), written).with_local_deletion_time(local);
                let suffix =
                    key::tombstones_suffix(written.max(local), self.core.config.tombstone_period_bits);
                by_period.entry(suffix).or_default().push(deleted);
            }
        }
        for (suffix, ranges) in by_period {
            members.push((suffix, Record::RangeTombstones(RangeTombstones::union(&ranges))));
        }
        Record::Bundle(Bundle::new(members, None))
    }

    fn latest_row(&self, change: &Change, time: WriteTime) -> LwwRecord {
        let (written, expires) = (change.timestamp.unwrap_or(time.written), expiry(change, time.wall));
        let origin = if change.timestamp.is_some() { Origin::Client } else { Origin::Node(self.core.me()) };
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

    /// Returns `wall` if a change is backdated: its timestamp is more than a quarter of the purge margin before
    /// that. Other tombstones need no local deletion time, because the margin covers the difference.
    fn local_deletion_time(&self, change: &Change, wall: Micros) -> Option<Micros> {
        let age = Duration::from_micros(wall.0.saturating_sub(change.timestamp?.0));
        (age > self.core.config.repair.purge_margin / 4).then_some(wall)
    }

    /// Returns the local replica's timestamp of a key, if this node is a replica and it is at or after `since`.
    pub(crate) async fn written_locally_since(
        &self,
        target: &RequestTarget,
        key: &Key,
        since: Micros,
        deadline: MonoTime,
    ) -> Result<Option<Micros>, Box<ClusterError>> {
        let (core, level) = (&*self.core, target.level);
        if target.replicas.index_of(core.me()).is_none() {
            return Ok(None);
        }
        let found = match core.local.store.written_since(target.address(key.as_bytes()), since) {
            MaybeReady::Ready(found) => found.into_inner(),
            MaybeReady::Pending(read) => boxed(timeout(&*core.runtime, core.remaining(deadline), read))
                .await
                .ok_or_else(|| not_started_error(level))?,
        };
        later_write(found).map_err(|error| {
            let retry_after_ms = self.retry_after_ms();
            rejection_error(&rejection_of(error, retry_after_ms), level, retry_after_ms)
        })
    }
}
