//! Coordination of a `siblings` write by one of its replicas.
//!
//! The replica first reads other replicas if the write depends on their state. It then reads, merges and
//! writes its local record atomically, which assigns the write's dot, and sends the merged record to the
//! other replicas.

use super::read_first::PriorReader;
use super::update_locally::{Observed, Version};
use super::write_context::write_context;
use super::{CoordinateError, CoordinatedWrite};
use crate::coordinator::Coordinator;
use crate::quorum::target::RequestTarget;
use crate::write::confirmed_time::{check_horizons, confirmed_time};
use crate::write::replicate::WriteFanout;
use crate::write::replicate::kind::WriteKind;
use dunlin_peers::core::{ReplicationCore, count};
use dunlin_peers::message::{ReplicaRejection, SiblingOutcome, SiblingWrite, WaitLimit, WriteMark};
use dunlin_peers::store::Updated;
use dunlin_peers::trace;
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_ring::Fence;
use dunlin_types::record::SiblingSet;
use dunlin_types::runtime::boxed;
use dunlin_types::{Context, HostId, MonoTime, NotReadyReason, Record, RecordBytes};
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
}

impl<'a> CoordinatedWrite<'a> {
    /// Coordinates a write to a `siblings` table on one of the key's replicas.
    pub async fn coordinate(mut self) -> Result<SiblingOutcome, CoordinateError> {
        let CoordinatedWrite { coordinator, request, .. } = self;
        self.admit()?;
        count(&coordinator.core.stats.writes);

        let (mut fanout, mut context) = if let Some(id) = request.request_id {
            boxed(self.version_once(id)).await?
        } else {
            let observed = Observed::Rows(self.prior_reader().read_rows(request).await?);
            let (updated, version) = self.update_locally(&observed).await?;
            self.prepare_fanout(updated, version)
        };
        fanout.run().await?;

        // The fallback replicas may have met the level without this replica, which can then lose the write in a crash.
        let fallbacks = fanout.fallbacks();
        if fallbacks > 0 {
            context.note_hinted(coordinator.core.runtime.wall());
        }
        Ok(SiblingOutcome { context, fallbacks })
    }

    pub(super) fn prior_reader(&self) -> PriorReader<'_> {
        let deadline = if self.target.is_sloppy {
            // With less time, the read would turn to fallback replicas while the owners are merely slow.
            self.deadline
        } else {
            self.wait_until(self.target.counted(), HedgedOperation::Read, PRIOR_READ_HEDGE_DELAYS)
        };
        PriorReader { coordinator: self.coordinator, target: &self.target, deadline }
    }

    /// Returns the [`WriteFanout`] that will send a versioned write to the other replicas, and the causal
    /// context for the client.
    #[inline]
    pub(super) fn prepare_fanout(
        &self,
        Updated { record, encoded, durable }: Updated,
        version: Version,
    ) -> (WriteFanout<'a>, Context) {
        let CoordinatedWrite { coordinator, request, deadline, ref target, .. } = *self;
        let table = &*target.table.def;
        let client_context = request
            .rows
            .last()
            .filter(|_| !table.has_counters())
            .map(|row| write_context(&coordinator.core, version, &record, row, table))
            .unwrap_or_default();

        debug_assert!(version.mark().is_in(&record), "invariant V9: the record that is sent has the write");
        let detached = detached_for_hints(&coordinator.core, request, version, &record, target);

        // The fanout awaits the local commit log write together with the remote calls, so that they overlap.
        let durable = trace::local_span("commit log write", || durable);
        let kind = WriteKind::Siblings { request, mark: version.mark(), durable, detached };
        (
            WriteFanout::new(coordinator, Arc::clone(target), (request.key(), encoded), kind, deadline),
            client_context,
        )
    }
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
        let mut context = write_context(core, version, record, row, table);
        // Otherwise the target's context would keep a gap, and differ from the others until a repair.
        if let Version::New(dots) = version {
            context.add_interval(dots);
        }
        // The read before the write may have brought this note from a fallback replica, so no other hint has it.
        if let Some(time) = set.seen().hinted() {
            context.note_hinted(time);
        }
        // The record of a partial write does not include its client's context.
        let exceeds_record = !set.seen().covers_all(&context)
            || set.values().iter().any(|(other, value)| value.is_stamp() && context.covers(*other));
        Some(if exceeds_record { set.clone() } else { SiblingSet::detached(&context, dot, value.clone()) })
    };
    Some(RecordBytes::from_record(&write.join(write.rows.iter().map(detached).collect::<Option<_>>()?)))
}
