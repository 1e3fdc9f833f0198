//! Coordination of a `siblings` write by one of its replicas.
//!
//! The replica first reads other replicas if the write depends on their state. It then reads, merges and
//! writes its local record atomically, which assigns the write's dot, and sends the merged record to the
//! other replicas.

use super::read_first::PriorReader;
use super::update_locally::{Observed, Version};
use super::write_context::{context_with, write_context};
use super::{CoordinateError, CoordinatedWrite};
use crate::coordinator::{Coordinator, WriteTime};
use crate::quorum::errors::{not_applied, write_error};
use crate::quorum::target::RequestTarget;
use crate::write::confirmed_time::{check_horizons, confirmed_time};
use crate::write::replicate::WriteFanout;
use crate::write::replicate::kind::WriteKind;
use crate::write::version::{Author, Versioner};
use dunlin_peers::core::{ReplicationCore, count};
use dunlin_peers::message::hints::{Hint, HintOutcome};
use dunlin_peers::message::{
    IdempotentWrite, KnownWrite, ReplicaRejection, SiblingOutcome, SiblingWrite, WaitLimit, WriteMark,
};
use dunlin_peers::store::Updated;
use dunlin_peers::trace;
use dunlin_ring::Fence;
use dunlin_types::error::WriteApplied;
use dunlin_types::record::SiblingSet;
use dunlin_types::runtime::boxed;
use dunlin_types::{
    ClusterError, Consistency, Context, ErrorCode, HostId, MonoTime, NotReadyReason, Record, RecordBytes,
};
use smallvec::SmallVec;
use std::sync::Arc;

/// Number of hedge delays after which a replica may give up the read before a write. That read is itself hedged.
const PRIOR_READ_HEDGE_DELAYS: u32 = 4;

impl Coordinator {
    /// Coordinates a write forwarded by another node, which waits for the response until `deadline`.
    pub(crate) async fn coordinate_forwarded(
        &self,
        request: &SiblingWrite,
        sender: (HostId, Fence),
        limit: WaitLimit,
        deadline: MonoTime,
    ) -> Result<SiblingOutcome, CoordinateError> {
        let core = &self.core;
        let now = if let Some(now) = core.node.time.confirmed() {
            now.micros()
        } else {
            // A sender with another layout must learn of that at once, and also if no time is confirmed.
            core.views.check(&core.views.load(), sender, Fence::check_forwarded_write)?;
            // The shorter wait leaves the sender time for another replica.
            boxed(confirmed_time(core, request.consistency, core.remaining(deadline) / 2)).await?
        };

        let view = core.views.load();
        core.views.check(&view, sender, Fence::check_forwarded_write)?;
        let table = view.table(request.table).ok_or(ReplicaRejection::UnknownTable)?.clone();
        if !request.is_valid(&table.def) {
            return Err(ReplicaRejection::Malformed.into());
        }

        check_horizons(core, now, Some(&table.def), request.consistency)?;
        let layout = view.newest_layout().ok_or(ReplicaRejection::NotServing(NotReadyReason::Joining))?;
        let token = layout.token(&table.def, request.key());
        let mut target = RequestTarget::of_write(view, table, token, request.consistency);
        if !request.is_strict {
            target.allow_fallbacks();
        }

        let target = Arc::new(target);
        let write =
            CoordinatedWrite { coordinator: self, request, sender: Some(&sender), limit, deadline, target };
        write.coordinate().await
    }

    /// Stores a write that no replica can coordinate as hints only.
    ///
    /// The node that received the write assigns the version, using an actor that represents no local replica.
    /// With a sloppy quorum, it reads and writes the fallback replicas. Otherwise the level is ANY, and the hints are
    /// fsynced on this node.
    pub(crate) async fn put_hinted(
        &self,
        request: &SiblingWrite,
        target: &Arc<RequestTarget>,
        deadline: MonoTime,
    ) -> Result<SiblingOutcome, Box<ClusterError>> {
        let core = &self.core;
        let level = target.level;
        if core.remaining(deadline).is_zero() {
            let message = "the write timed out before a hint could be stored";
            return Err(not_applied(ErrorCode::WriteTimeout, message, level));
        }
        // A read with the returned context that finds the write on no replica must not conclude that it is gone.
        let as_hinted = |mut context: Context, fallbacks| {
            context.note_hinted(core.runtime.wall());
            SiblingOutcome { context, fallbacks }
        };

        let table = &*target.table.def;
        let first_context =
            |mark| request.rows.last().map(|row| context_with(row, mark, table)).unwrap_or_default();

        let mut known = None;
        if let Some(id) = request.request_id {
            // A replica also caches the ids of writes that missed their level.
            let is_acknowledged = level == Consistency::Any || target.replicas.index_of(core.me()).is_none();
            if let Some(write) =
                self.requests.get(id, request.table, request.key()).filter(|_| is_acknowledged)
            {
                return Ok(as_hinted(first_context(write.mark), target.is_sloppy.into()));
            }
            // An owner that refuses to coordinate may still know the first attempt.
            if target.is_sloppy && !target.is_silent() {
                known = self.find_duplicate(target, request.key(), &request.members(), id, deadline).await?;
            }
        }

        let (record, mark, context) = if let Some(KnownWrite { record, mark }) = known {
            (record, mark, first_context(mark))
        } else {
            let priors = PriorReader { coordinator: self, target, deadline }.read_for_hints(request).await?;
            let now = WriteTime::of_sibling(core);
            let (record, dot) = Versioner::new(core, &target.table.def).add_sibling(
                request,
                priors,
                Author::NonReplica,
                now,
            )?;
            let context =
                request.rows.last().map(|row| write_context(core, Version::New(dot), &record, row, table));
            (record, WriteMark::Dot(dot), context.unwrap_or_default())
        };

        let key = request.key();
        let fallbacks = if level == Consistency::Any && !target.is_sloppy {
            let others: SmallVec<[HostId; 6]> =
                target.replicas.hosts.iter().copied().filter(|host| *host != core.me()).collect();
            let created = core.runtime.wall();
            let hint = Hint {
                created,
                marks: self.hints.marks_of(created),
                at: target.address(key.clone()),
                record,
                is_counted: false,
            };
            let stored = self.hints.add_synced(core, &others, &hint).await;
            require_durable_hint(stored, level)?;
            0
        } else {
            count(&core.stats.writes);
            let kind = WriteKind::SloppySiblings { request, mark };
            let mut fanout = WriteFanout::new(self, Arc::clone(target), (key, &record), kind, deadline);
            fanout.run().await?;
            fanout.fallbacks()
        };

        // Cache the request id only after success: a cache hit above is reported as an acknowledged write.
        if let Some(id) = request.request_id {
            self.requests.record(IdempotentWrite { id, mark }, request.table, key);
        }

        Ok(as_hinted(context, fallbacks))
    }
}

impl<'a> CoordinatedWrite<'a> {
    /// Coordinates a write to a `siblings` table on one of the key's replicas.
    pub async fn coordinate(mut self) -> Result<SiblingOutcome, CoordinateError> {
        let CoordinatedWrite { coordinator, request, deadline, .. } = self;
        self.admit()?;
        count(&coordinator.core.stats.writes);

        let known = match request.request_id {
            Some(id) => {
                let rows = request.members();
                boxed(coordinator.find_duplicate(&self.target, request.key(), &rows, id, deadline)).await?
            }
            None => None,
        };
        // A retry of a known write creates no new version, so it needs no read before the write.
        let observed = match known {
            Some(known) => Observed::Duplicate(Box::new(known)),
            None => Observed::Rows(self.prior_reader().read_rows(request).await?),
        };

        let (updated, version) = self.update_locally(&observed).await?;
        let (mut fanout, mut context) = self.into_fanout(updated, version);
        fanout.run().await?;

        // The fallback replicas may have met the level without this replica, which can then lose the write in a crash.
        let fallbacks = fanout.fallbacks();
        if fallbacks > 0 {
            context.note_hinted(coordinator.core.runtime.wall());
        }
        Ok(SiblingOutcome { context, fallbacks })
    }

    fn prior_reader(&self) -> PriorReader<'_> {
        let deadline = if self.target.is_sloppy {
            // With less time, the read would turn to fallback replicas while the owners are merely slow.
            self.deadline
        } else {
            self.wait_until(self.target.counted(), PRIOR_READ_HEDGE_DELAYS)
        };
        PriorReader { coordinator: self.coordinator, target: &self.target, deadline }
    }

    /// Returns the [`WriteFanout`] that will send a locally applied write to the other replicas, and the causal
    /// context for the client.
    fn into_fanout(
        self,
        Updated { record, durable }: Updated,
        version: Version,
    ) -> (WriteFanout<'a>, Context) {
        let CoordinatedWrite { coordinator, request, deadline, target, .. } = self;
        let table = &*target.table.def;
        let client_context = request
            .rows
            .last()
            .map(|row| write_context(&coordinator.core, version, &record, row, table))
            .unwrap_or_default();

        debug_assert!(version.mark().is_in(&record), "invariant V9: the record that is sent has the write");
        let detached = detached_for_hints(&coordinator.core, request, version, &record, &target);

        // The fanout awaits the local commit log write together with the remote calls, so that they overlap.
        let durable = trace::local_span("commit log write", || durable);
        let kind = WriteKind::Siblings { request, mark: version.mark(), durable, detached };
        (WriteFanout::new(coordinator, target, (request.key(), &record), kind, deadline), client_context)
    }
}

/// Succeeds only if the hint is durable and can therefore count as the write's acknowledgement.
fn require_durable_hint(stored: HintOutcome, level: Consistency) -> Result<(), Box<ClusterError>> {
    let (code, applied) = match stored {
        HintOutcome::Accepted => return Ok(()),
        // A hint whose write or fsync failed may still be found after a restart and be delivered.
        HintOutcome::Failed => (ErrorCode::WriteFailure, WriteApplied::Maybe),
        _ => (ErrorCode::Unavailable, WriteApplied::No),
    };
    Err(write_error(code, "no replica is up and no hint could be stored", level, applied))
}

/// Returns a record with only the write itself, for use in hints, if the full record has an old sibling. The replica
/// that gets the hint may have deleted and purged that sibling, and then need not look that up (invariant R20).
fn detached_for_hints(
    core: &ReplicationCore,
    write: &SiblingWrite,
    version: Version,
    record: &Record,
    target: &RequestTarget,
) -> Option<RecordBytes> {
    let WriteMark::Dot(dot) = version.mark() else { return None };
    let table = &*target.table.def;
    let age_max_us = if target.is_sloppy { 0 } else { u64::from(table.gc_grace_s) * 1_000_000 / 2 };
    let old = record.written_max().0.saturating_sub(age_max_us);
    let sets = write.rows.iter().filter_map(|row| SiblingWrite::siblings_in(record, row));
    sets.flat_map(SiblingSet::values).find(|(other, value)| *other != dot && value.written.0 <= old)?;

    let detached = |row| {
        // Invariant V17: a part of a cell map could have a removal without the value that replaced it.
        let set = SiblingWrite::siblings_in(record, row).filter(|set| !set.has_cell_map())?;
        let (_, value) = set.values().iter().find(|(other, _)| *other == dot)?;
        // A client's context may cover the stamps of writes that it has not seen, which the hint must not remove.
        let context = write_context(core, version, record, row, table);
        let covers_stamp =
            set.values().iter().any(|(other, value)| value.is_stamp() && context.covers(*other));
        Some(if covers_stamp { set.clone() } else { SiblingSet::detached(&context, dot, value.clone()) })
    };
    Some(RecordBytes::from_record(&write.join(write.rows.iter().map(detached).collect::<Option<_>>()?)))
}
