//! The read-modify-write of the coordinating replica's own record, which gives a `siblings` write its version.
//!
//! It is one synchronous step under the token's mutex. If the record is not in memory, the store delays writes, or an
//! earlier update of the partition is waiting, the write first waits in [`crate::coordinator::update_queue`] and is then admitted again.

use super::read_first::PriorState;
use super::{CoordinateError, CoordinatedWrite};
use crate::backpressure::{await_turn, turn_deadline};
use crate::coordinator::WriteTime;
use crate::coordinator::idempotency_cache::WriteName;
use crate::coordinator::offer_chains::ChainPlace;
use crate::coordinator::request_state::RequestEvent;
use crate::quorum::errors::{not_applied, not_started_error, overloaded, write_error};
use crate::quorum::fallback::silence_limit;
use crate::write::version::{Author, LocalRangeState, Versioner};
use bytes::Bytes;
use dunlin_peers::config::RETRY_AFTER_MS;
use dunlin_peers::core::{ReplicationCore, count};
use dunlin_peers::levels::is_strong;
use dunlin_peers::mask::Mask;
use dunlin_peers::message::claim::AttemptId;
use dunlin_peers::message::rows::PerRow;
use dunlin_peers::message::{IdempotentWrite, KnownWrite, ReplicaRejection, RequestId, WaitLimit, WriteMark};
use dunlin_peers::store::{
    ClientWrite, DurabilityFuture, RecordUpdate, StoreError, StoreFuture, TokenRecords, Updated,
    read_for_update,
};
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_peers::view::{TableView, View};
use dunlin_ring::Fence;
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::{boxed, timeout};
use dunlin_types::{
    ClusterError, Consistency, Dot, DotInterval, ErrorCode, Generation, KeyRef, Micros, MonoTime, Record,
    RecordBytes, TableId, Token,
};
use std::sync::Arc;
use std::time::Duration;

/// Number of hedge delays for which a write at a weak level waits for the disk. It supersedes only what its coordinator
/// stores, so one slow read should not send successive writes to different replicas.
const WEAK_HEDGE_DELAYS: u32 = 4;

/// If the siblings that a write does not supersede total at least this many bytes, the write is stored and
/// sent without them, to avoid rewriting them.
const DETACH_THRESHOLD_BYTES: usize = 16 << 10;

/// Result of asking the other replicas before a write.
pub(crate) enum Observed<'a> {
    /// A replica recognised the request id: the write is a duplicate.
    Duplicate(Box<KnownWrite>),
    /// The state of each row.
    Rows(PerRow<PriorState>),
    /// Likewise, for a write that has claimed its request id. Its record goes to its chain, and not to the store.
    Claimed { rows: &'a [PriorState], write: (AttemptId, RequestId), place: &'a ChainPlace },
}

/// Version of a write that was applied to the local record.
#[derive(Clone, Copy)]
pub(crate) enum Version {
    /// The write was given the last of these dots. The others went to other keys.
    New(DotInterval),
    /// The write is a retry, and this is the version of its first attempt.
    Duplicate(WriteMark),
}

impl Version {
    pub fn mark(self) -> WriteMark {
        match self {
            Version::New(DotInterval { actor, last, .. }) => WriteMark::Dot(Dot { actor, counter: last }),
            Version::Duplicate(mark) => mark,
        }
    }
}

/// One attempt to assign a version to a write, as the store calls it under the token's mutex (invariant V9).
struct AssignmentAttempt<'a> {
    write: &'a CoordinatedWrite<'a>,
    observed: &'a Observed<'a>,
    members: Vec<Bytes>,
    version: Option<Version>,
}

impl AssignmentAttempt<'_> {
    /// Returns the version of the write, and the record to merge into the stored record `old`. A duplicate gets no
    /// new dot.
    fn assign(&self, old: Option<Record>) -> Result<(Record, Version), StoreError> {
        let CoordinatedWrite { coordinator, request, .. } = *self.write;
        let versioner = Versioner::new(&coordinator.core, &self.write.target.table.def);
        match *self.observed {
            Observed::Duplicate(ref known) => {
                let mut record = known.record.clone();
                old.inspect(|old| record.merge(old));
                Ok((record, Version::Duplicate(known.mark)))
            }
            Observed::Rows(ref priors) => {
                // A concurrent attempt of the same write may have been applied since the lookup.
                if let Some(id) = request.request_id
                    && let Some(mark) =
                        coordinator.requests.get(WriteName::new(id, request.table, request.key()))
                    && let Some(old) = old.as_ref().filter(|old| mark.is_in(old))
                {
                    return Ok((old.clone(), Version::Duplicate(mark)));
                }
                self.add_sibling(&versioner, priors, old, true)
            }
            Observed::Claimed { rows, write: (attempt, id), place } => {
                let assign = |tail: Option<&Record>| {
                    let mut old = old;
                    if let Some(tail) = tail {
                        old.get_or_insert_with(|| tail.clone()).merge(tail);
                    }
                    let versioner = versioner.claimed(place.epoch());
                    // The record must include the earlier writes of its chain.
                    let (record, version) = self.add_sibling(&versioner, rows, old, tail.is_none())?;
                    Ok((record, IdempotentWrite { id, mark: version.mark() }, version))
                };
                place.extend(attempt, assign).unwrap_or(Err(StoreError::Overloaded))
            }
        }
    }

    /// Gives the write a new dot. `priors` are the rows on the other replicas, and `old` is this node's record.
    fn add_sibling(
        &self,
        versioner: &Versioner<'_>,
        priors: &[PriorState],
        old: Option<Record>,
        may_detach: bool,
    ) -> Result<(Record, Version), StoreError> {
        let CoordinatedWrite { coordinator, request, ref target, .. } = *self.write;
        let core = &*coordinator.core;
        let now = WriteTime::of_sibling(core);
        let detach_threshold_bytes = if !may_detach {
            usize::MAX
        } else if core.runtime.buggify("write_alone") {
            0
        } else {
            DETACH_THRESHOLD_BYTES
        };

        let sets = request.split(old);
        let mut priors: PerRow<_> = priors.iter().zip(sets).map(|(prior, set)| prior.with(set)).collect();
        // Only a row with a cell map can have outlived cells that expired long ago.
        for prior in priors.iter_mut().filter(|prior| prior.set.has_cell_map()) {
            prior.horizon = core.node.ranges.horizon_at(target.table_id(), target.token);
        }
        let range = &LocalRange { core, table: target.table_id(), token: target.token, wall: now.wall };
        let author = Author::Replica { range, detach_threshold_bytes };
        let previous = versioner.latest_own_dot(&priors);
        let (record, dot) =
            versioner.add_sibling(request, priors, author, now).map_err(StoreError::Rejected)?;
        // Only a replica with the whole range writes under its usual actor, and it has all its own writes of the key.
        let skips = dot.actor == previous.actor && previous.counter < dot.counter;
        let first = if skips { previous.counter + 1 } else { dot.counter };
        Ok((record, Version::New(DotInterval { first, ..dot.into() })))
    }

    /// Like [`ReplicaStore::update`](dunlin_peers::store::ReplicaStore::update), but does not write the record.
    #[inline(never)]
    fn assign_unstored(&mut self, at: KeyRef<'_>) -> Result<Updated, StoreError> {
        let (store, durability) = (&self.write.coordinator.core.local.store, self.write.request.durability);
        let mut record = None;
        let mut assign = |records: &mut dyn TokenRecords| {
            let present = read_for_update(at.key, self, |key| records.get(at.table, key))?;
            record = Some(self.change(present)?);
            Ok(())
        };
        store.with_token(at.token, &mut assign, durability)?;
        let record = record
            .ok_or_else(|| StoreError::Unconfirmed("the store did not call the update function".into()))?;
        Ok(Updated {
            encoded: RecordBytes::from_record(&record),
            record,
            durable: DurabilityFuture::ready(Ok(())),
        })
    }
}

impl RecordUpdate for AssignmentAttempt<'_> {
    fn members(&self) -> &[Bytes] {
        &self.members
    }

    fn change(&mut self, present: Option<Record>) -> Result<Record, StoreError> {
        assert!(self.version.is_none(), "invariant V1: an update assigns at most one version");
        let (record, version) = self.assign(present)?;
        self.version = Some(version);
        Ok(record)
    }

    /// Caches the request id. Any later, a concurrent retry would not find it. Any earlier, it could name a
    /// write that fails: the next write of the key would cover its dot, and a retry would be acknowledged as a
    /// duplicate.
    fn applied(&mut self) {
        assert!(self.version.is_some(), "invariant V9: the version is assigned and applied in one step");
        let CoordinatedWrite { coordinator, request, .. } = *self.write;
        if let (Some(id), Some(version)) = (request.request_id, self.version) {
            let name = WriteName::new(id, request.table, request.key());
            coordinator.remember(name, RequestEvent::Applied(version.mark()));
        }
    }
}

impl CoordinatedWrite<'_> {
    /// Checks that this replica may coordinate the write now. Recomputes the target if the layout has changed.
    pub fn admit(&mut self) -> Result<(), CoordinateError> {
        let core = &self.coordinator.core;
        let target = &mut self.target;
        if core.remaining(self.deadline).is_zero() {
            return Err(not_started_error(self.request.consistency).into());
        }

        // Time may have been spent on another replica or on a read, and the layout may have changed meanwhile.
        if target.is_layout_stale(core) {
            let view = core.views.load();
            if let Some(sender) = self.sender {
                core.views.check(&view, *sender, Fence::check_forwarded_write)?;
            }
            *target = Arc::new(target.with_view(view).ok_or(ReplicaRejection::UnknownTable)?);
        }
        if target.replicas.index_of(core.me()).is_none() {
            return Err(ReplicaRejection::NotOwner(target.view.fence.newest).into());
        }

        // Check availability before writing locally, so that UNAVAILABLE can report `applied=no`.
        target.check_reachable(core).map_err(|failure| failure.into_write_error(WriteApplied::No))?;
        let has_value = self.request.rows.iter().any(|row| row.sets_value(&target.table.def));
        let kind = if has_value { ClientWrite::Value } else { ClientWrite::Deletion };
        core.local.store.check_client_write(kind).map_err(|error| self.update_error(error))
    }

    /// Returns the time until which the write waits for an `operation` on this node and `replicas`. If another replica can take
    /// over, that is `delays` hedge delays for each row unless extended, and at most a quarter of the remaining time.
    pub fn wait_until(&self, replicas: Mask, operation: HedgedOperation, delays: u32) -> MonoTime {
        let least = match self.limit {
            WaitLimit::Deadline => return self.deadline,
            WaitLimit::HedgeDelay => Duration::ZERO,
            WaitLimit::Extended(ms) => Duration::from_millis(ms.into()),
        };

        let core = &self.coordinator.core;
        let rows = u32::try_from(self.request.rows.len()).unwrap_or(u32::MAX);
        let wait =
            self.target.hedge_delay(core, replicas, operation).saturating_mul(delays.saturating_mul(rows));
        let now = core.runtime.mono();
        now.after(wait.max(least).min(self.deadline.since(now) / 4))
    }

    /// Returns the time until which the write waits for this node's disk. Even the last replica to be asked gives up once
    /// it counts as silent, if fallback replicas can stand in for it.
    fn disk_deadline(&self) -> MonoTime {
        let until = self.wait_until(
            Mask::EMPTY,
            HedgedOperation::Read,
            if is_strong(self.target.level) { 1 } else { WEAK_HEDGE_DELAYS },
        );
        if self.limit == WaitLimit::HedgeDelay || !self.target.has_fallbacks() {
            return until;
        }
        let now = self.coordinator.core.runtime.mono();
        until.min(now.after(silence_limit(self.deadline.since(now))))
    }

    /// Assigns the write its version and applies it to the local replica, after every update of the partition that
    /// this worker began earlier. Completes at once if the record is in memory, the store does not delay the write, and no
    /// such update is waiting. If the future is dropped while it waits, nothing is applied.
    pub async fn update_locally(
        &mut self,
        observed: &Observed<'_>,
    ) -> Result<(Updated, Version), CoordinateError> {
        let number = self.coordinator.updates.begin();
        let turn = self.coordinator.core.local.store.delay_write(self.request.table, self.request.bytes());
        // Invariant V11: an update queues behind any that waits.
        let may_try = turn.is_none() && !self.coordinator.updates.is_waiting(self.partition_key());
        if may_try && let Some(applied) = self.try_update(observed, number)? {
            return Ok(applied);
        }
        boxed(self.update_in_turn(observed, number, turn, may_try)).await
    }

    /// Queues the update with this number and applies it when its turn has come and its record is in memory.
    /// `turn` is the store's delay, and `has_missed` says that the record is known not to be in memory.
    async fn update_in_turn(
        &mut self,
        observed: &Observed<'_>,
        number: u64,
        turn: Option<StoreFuture<()>>,
        mut has_missed: bool,
    ) -> Result<(Updated, Version), CoordinateError> {
        let CoordinatedWrite { coordinator, request, .. } = *self;
        let core = &*coordinator.core;
        let Some(place) = coordinator.updates.join(self.partition_key(), number) else {
            return Err(self.update_error(StoreError::Overloaded));
        };
        core.runtime.event("update_queued", self.target.token.0, number);
        if let Some(turn) = turn {
            self.wait_for_store(turn).await?;
        }

        let deadline = self.disk_deadline();
        let attempts = async {
            place.reach_front().await;
            let mut pinned_rows = 0;
            loop {
                if has_missed {
                    // Doubled at each attempt, so that a write to oversized rows fails before all are in memory.
                    pinned_rows = (2 * pinned_rows + 1).min(request.rows.len());
                    let mut pins = Vec::with_capacity(pinned_rows);
                    // One at a time: neighbouring rows share blocks, so few of them wait for the disk.
                    for row in &request.rows[..pinned_rows] {
                        let pin = core.local.pin(self.target.address(row.key.as_bytes())).await;
                        pins.push(pin.map_err(|error| self.update_error(error))?);
                    }
                    place.keep(Box::new(pins));
                }

                // Invariant V10: the deadline, the layout and ownership may have changed during the wait.
                self.admit()?;
                if let Some(applied) = self.try_update(observed, number)? {
                    return Ok::<_, CoordinateError>(applied);
                }
                has_missed = true;
            }
        };

        let result = timeout(&*core.runtime, core.remaining(deadline), attempts).await;
        result.unwrap_or_else(|| {
            if deadline == self.deadline {
                count(&core.stats.timeouts);
            }
            let message = "the write timed out while the key's siblings were read from disk";
            Err(not_applied(ErrorCode::WriteTimeout, message, request.consistency).into())
        })
    }

    /// Waits while the store delays the write, for as long as it would wait for the disk.
    async fn wait_for_store(&self, turn: StoreFuture<()>) -> Result<(), CoordinateError> {
        let core = &*self.coordinator.core;
        let level = self.request.consistency;
        let until = self.disk_deadline().min(turn_deadline(core, self.deadline));
        let Err(error) = await_turn(core, turn, until).await else { return Ok(()) };

        let message =
            "the write could not be admitted in time: check `nodetool status` for a compaction backlog";
        Err(if level == Consistency::Any || self.target.has_fallbacks() {
            // Hints can take the write if no replica does.
            self.update_error(error)
        } else if self.limit == WaitLimit::Deadline {
            overloaded(message, level, RETRY_AFTER_MS).into()
        } else {
            // As after a slow read, the next replica is asked, and perhaps this one again.
            not_applied(ErrorCode::WriteTimeout, message, level).into()
        })
    }

    /// Applies the update with this number. Returns `None`, and applies nothing, if the record is not in
    /// memory.
    fn try_update(
        &self,
        observed: &Observed<'_>,
        number: u64,
    ) -> Result<Option<(Updated, Version)>, CoordinateError> {
        let core = &self.coordinator.core;
        let request = self.request;
        let mut attempt =
            AssignmentAttempt { write: self, observed, members: request.members(), version: None };
        let at = self.target.address(request.key().as_bytes());

        // The ring layout may change from here on. The version is assigned by the one that holds under the mutex.
        core.runtime.preemption_point("local_update");
        let updated = if let Observed::Claimed { .. } = observed {
            attempt.assign_unstored(at)
        } else {
            core.local.store.update(at, &mut attempt, request.durability)
        };
        let error = match (updated, attempt.version) {
            (Ok(updated), Some(version)) => {
                core.runtime.update_applied(self.partition_key(), number);
                return Ok(Some((updated, version)));
            }
            (Ok(_), None) => StoreError::Unconfirmed("the store did not call the update function".into()),
            (Err(StoreError::NotInMemory), _) => return Ok(None),
            (Err(error), _) => error,
        };
        Err(self.update_error(error))
    }

    fn partition_key(&self) -> &[u8] {
        self.target.table.def.partition_of(self.request.key().as_bytes())
    }

    fn update_error(&self, error: StoreError) -> CoordinateError {
        let level = self.request.consistency;
        match error {
            StoreError::Rejected(error) => {
                if error.code == ErrorCode::TooManySiblings {
                    self.coordinator.core.runtime.event("too_many_siblings", 0, 0);
                }
                Box::new(ClusterError { consistency: Some(level), ..*error }).into()
            }
            // Not a rejection: that would let another replica coordinate, or report the write as not applied.
            StoreError::Unconfirmed(reason) => {
                write_error(ErrorCode::WriteFailure, reason, level, WriteApplied::Maybe).into()
            }
            other => CoordinateError::Rejected(other.into()),
        }
    }
}

/// The local replica of one token of a table, as needed to assign a version to a write.
struct LocalRange<'a> {
    core: &'a ReplicationCore,
    table: TableId,
    token: Token,
    /// Time of the write.
    wall: Micros,
}

impl LocalRange<'_> {
    /// Returns the time at which the token's vnode was last repaired against all other owners. Repair times
    /// are discarded after a crash or data loss.
    fn repaired_at(&self, view: &View, table: &TableView) -> Option<Micros> {
        let layout = view.newest_layout()?;
        let peers = view.other_owners(table, self.token);
        let range = layout.range_of(layout.vnode_of(self.token));
        self.core.node.ranges.repaired_at(self.table, range, &peers).ok()
    }
}

impl LocalRangeState for LocalRange<'_> {
    /// The local replica has all of this node's own writes if it owns the token in the ring layout that
    /// serves reads, and the range was neither given away nor lost since the node started, or has been
    /// repaired since.
    fn is_complete(&self) -> bool {
        let view = self.core.views.peek();
        view.is_read_from(self.table, self.token, self.core.me())
            && (!self.core.node.ranges.is_incomplete(self.table, self.token)
                || view.table(self.table).is_some_and(|table| self.repaired_at(&view, table).is_some()))
    }

    /// That holds once the vnode has been repaired after the last hint of those writes expired. An earlier repair misses
    /// a hint that another replica receives afterwards.
    fn earlier_incarnations_ended(&self, incarnation: Generation) -> bool {
        let core = self.core;
        let bounds = &core.node.time.bounds;
        let view = core.views.peek();
        let Some(table) = view.table(self.table) else { return false };

        // A generation is at least the incarnation's start time in Unix seconds, unless the clock was behind then.
        let Some(late_start) = core.node.time.late_start() else { return false };
        let began = Micros(incarnation.0.saturating_mul(1_000_000)).max(late_start);
        let lifetime = bounds.tombstone_life(table.def.gc_grace_s);
        let hints_expire = began.after(lifetime);
        if self.wall <= hints_expire {
            return false;
        }

        // Invariant R16: counted hints do not expire, so their delivery must have come as far.
        let handed_off = core.node.handoff.handed_off(table).unwrap_or(Micros(u64::MAX));
        if core
            .node
            .time
            .steady()
            .is_none_or(|now| now.at_most(handed_off).before(lifetime).cutoff() <= began)
        {
            return false;
        }

        // The margin is for the nodes that learn of a shorter grace period later, and for their hints in flight.
        let Some(now) = core.node.time.confirmed() else { return false };
        let last_delivery =
            core.node.hint_expiry.observe(&view, table, hints_expire, now.micros()).after(bounds.margin);
        self.repaired_at(&view, table).is_some_and(|at| at >= last_delivery)
    }
}
