//! Write fanout: sends one record to every replica of every active ring layout and waits for the
//! acknowledgements that the consistency level requires. Merging a record is idempotent, so the fanout is
//! repeated if the layout changes during the write.

pub mod call;
pub(crate) mod hint_source;
pub(crate) mod kind;
pub mod missed;

use super::replicate::call::{Acknowledgement, PendingWrite, StartedWrites, store_on_fallback};
use super::replicate::hint_source::HintSource;
use super::replicate::kind::{HintPolicy, WriteKind, WriteOptions};
use super::replicate::missed::MissedReplicas;
use crate::batch_log::copies::has_enough_copies;
use crate::coordinator::Coordinator;
use crate::coordinator::idempotency_cache::WriteName;
use crate::coordinator::request_state::RequestEvent;
use crate::quorum::calls::{CallResult, ReplicaError};
use crate::quorum::errors::{below_floor, outcome_unknown, row_too_large, with_applied};
use crate::quorum::failure::FailureCause;
use crate::quorum::fallback::{Fallbacks, SloppyStep};
use crate::quorum::fanout::{Event, Fanout, or_timer};
use crate::quorum::responses::is_success;
use crate::quorum::stale_layout::LayoutRetry;
use crate::quorum::target::RequestTarget;
use crate::quorum::tracker::QuorumProgress;
use dunlin_peers::core::count;
use dunlin_peers::mask::Mask;
use dunlin_peers::message::hints::{HintOutcome, lowest_timestamp};
use dunlin_peers::message::{MergeReason, MergeRequest, ReplicaRejection};
use dunlin_peers::store::DurabilityFuture;
use dunlin_peers::timers::Timer;
use dunlin_peers::view::View;
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::{BoxFuture, boxed};
use dunlin_types::{
    ClusterError, Consistency, ErrorCode, Hlc, HostId, Key, Micros, MonoTime, RecordBytes, ReplicaOutcome,
};
use std::sync::Arc;
use tokio::sync::oneshot;

/// Replication of one record to its replicas.
pub(crate) struct WriteFanout<'a> {
    coordinator: &'a Coordinator,
    /// Replicas and quorum requirements of the write; recomputed if the ring layout changes.
    target: Arc<RequestTarget>,
    deadline: MonoTime,
    /// Request sent to the replicas.
    write: MergeRequest,
    options: WriteOptions,
    /// Calls that an offer has begun.
    started: StartedWrites,
    /// Whether the local replica must compare its timestamp before it acknowledges (invariant V12). Initially `false`.
    pub compares_locally: bool,
}

/// State of one attempt to send a write to all its replicas. A write may take several such rounds, for
/// example if the ring layout changes.
struct WriteRound<'a> {
    fanout: Fanout<'a, MergeRequest>,
    /// Latest timestamp that a replica reported in this round as superseding a `last_write_wins` write.
    superseded_by: Option<Hlc>,
    /// Number of replicas that have declined the write, because a row is too large or has a floor above it.
    declined: u32,
    /// Highest such floor; zero if there is none.
    floor: Hlc,
    /// Whether a fallback replica was called, and so may deliver the write whatever the owners have responded.
    has_fallbacks: bool,
}

impl<'a> WriteFanout<'a> {
    /// Prepares sending a record to its replicas.
    #[inline]
    pub fn new(
        coordinator: &'a Coordinator,
        target: Arc<RequestTarget>,
        (key, record): (&Key, RecordBytes),
        kind: WriteKind<'_>,
        deadline: MonoTime,
    ) -> WriteFanout<'a> {
        let made = coordinator.core.runtime.wall();
        let options = kind.into_options(&coordinator.core, &target, made);
        let write = MergeRequest {
            at: target.address(key.clone()),
            record,
            made,
            durability: options.durability,
            reason: options.reason,
            idempotent: options.idempotent,
        };
        WriteFanout {
            coordinator,
            target,
            deadline,
            write,
            options,
            started: Vec::new(),
            compares_locally: false,
        }
    }

    /// Caches the request id of a write that was first sent to `target`. A replica can verify a cached id against its
    /// record, whatever the outcome. Other nodes cache only acknowledged writes.
    pub fn cache_request_id(&self, target: &RequestTarget, is_acknowledged: bool) {
        if let Some(write) = self.write.idempotent
            && (is_acknowledged || target.replicas.index_of(target.view.me).is_some())
        {
            let name = WriteName::new(write.id, target.table_id(), &self.write.at.key);
            self.coordinator.remember(name, RequestEvent::Applied(write.mark));
        }
    }

    /// Returns the coordinator, the replicas, the request and the deadline.
    pub fn parts(&self) -> (&'a Coordinator, &Arc<RequestTarget>, &MergeRequest, MonoTime) {
        (self.coordinator, &self.target, &self.write, self.deadline)
    }

    /// Takes over a write that a replica has accepted as an offer. Replicas without a `started` call get the record as usual.
    pub fn continue_from(&mut self, started: StartedWrites) {
        (self.started, self.options.durable, self.options.maybe_applied) = (started, None, true);
    }

    /// Returns the number of fallback replicas to report for a write that has succeeded.
    #[inline]
    pub fn fallbacks(&self) -> u32 {
        self.target.fallbacks()
    }

    /// Replicates the write until its consistency level is met. For a `last_write_wins` record, returns the
    /// latest timestamp that a responding replica already had, if it is not earlier than the record's.
    ///
    /// Once enough replicas have acknowledged, the remaining calls finish in the background, and hints are
    /// stored for those that fail. Not cancel-safe: if the future is dropped, replicas not yet reached are
    /// left to repair.
    ///
    /// # Errors
    ///
    /// Fails if too few replicas acknowledge before the deadline, or if the table is dropped meanwhile.
    pub async fn run(&mut self) -> Result<Option<Hlc>, Box<ClusterError>> {
        let core = &*self.coordinator.core;
        let mut layout_retry = LayoutRetry::new(core, self.deadline);
        let mut acked = Vec::new();
        let mut superseded_by = None;
        let mut now = core.runtime.mono();
        // One timer serves all rounds, so that a layout change does not extend the client's timeout.
        let mut timer = core.timers.at(self.deadline);

        // The layouts may have changed during the local write; the current ones apply.
        if self.target.is_layout_stale(core) {
            self.retarget(core.views.load())?;
        }

        loop {
            let durable = self.options.durable.take();
            // A later round signals nothing, so the batch is replayed under the new layout.
            let copied = self.options.copied.take();
            let started = std::mem::take(&mut self.started);
            let mut round = self.start_round(&acked, (durable, started), now);
            let is_met = if self.target.is_sloppy && self.options.hints == HintPolicy::Counted {
                boxed(round.wait_with_fallbacks(self.coordinator, self.hint_source(), self.write.reason))
                    .await
            } else {
                round.wait(&mut timer).await
            };
            superseded_by = superseded_by.max(round.superseded_by);
            // The record is not read again, so a replica that finds it stale would do so in every round.
            round.fanout.retry.stale_copy = false;

            // Invariant L2: a write is not acknowledged under a layout known to be superseded, or for a table that
            // may have been dropped.
            let retry = &round.fanout.retry;
            if is_met
                && !retry.has_newer_layout()
                && !layout_retry.needs_schema_sync(retry)
                && !self.target.is_layout_stale(core)
            {
                assert!(
                    round.meets_level(),
                    "invariant L1: an acknowledged write has met its level in every active layout"
                );
                self.finish(&mut round.fanout, copied);
                return Ok(superseded_by);
            }

            let Some(view) = boxed(layout_retry.next(&self.target.view, retry)).await else {
                // The write fails even if enough replicas acknowledged it.
                return self.give_up(round).await.map(|()| superseded_by);
            };
            // Acknowledgements carry over by host id, because replica indexes differ between views. Those of fallback
            // replicas do not: one may be an owner now, and would count twice.
            let outcomes = self.target.replicas.hosts.iter().zip(&round.fanout.responses.outcomes);
            acked.extend(
                outcomes.filter(|(_, outcome)| **outcome == Some(ReplicaOutcome::Ok)).map(|(host, _)| *host),
            );
            // The next round resends to the replicas whose calls are outstanding, so these need no hints.
            self.coordinator.background_calls.finish(&mut round.fanout, |_, _, _| {});
            drop(round);
            self.options.maybe_applied = true;
            self.retarget(view)?;
            now = core.runtime.mono();
        }
    }

    /// Recomputes the write's replicas and quorum requirements for a newer cluster view.
    fn retarget(&mut self, view: Arc<View>) -> Result<(), Box<ClusterError>> {
        let Some(target) = self.target.with_view(view) else {
            // The write may have been read from the table before it was dropped.
            let error =
                ClusterError::new(ErrorCode::Invalid, "the table was dropped while the write was running");
            return Err(with_applied(error.into(), WriteApplied::Maybe));
        };
        self.target = Arc::new(target);
        Ok(())
    }

    /// Sends the write to all replicas but the `acked` and `started` ones. `durable` is the local write, if it has begun.
    fn start_round(
        &self,
        acked: &[HostId],
        (durable, started): (Option<DurabilityFuture>, StartedWrites),
        now: MonoTime,
    ) -> WriteRound<'_> {
        let RequestTarget { view, replicas, .. } = &*self.target;
        let mut fanout = Fanout::new(&self.coordinator.core, &self.target, self.deadline);
        for index in acked.iter().filter_map(|host| replicas.index_of(*host)) {
            fanout.responses.record(index, ReplicaOutcome::Ok);
        }
        for (host, write) in started {
            match replicas.index_of(host) {
                Some(index) => fanout.add(index, write, now),
                None => self.coordinator.background_calls.add(Box::pin(async move { drop(write.await) })),
            }
        }

        let unsent = fanout.responses.uncalled();
        fanout.responses.record_missing(unsent & !replicas.alive, ReplicaOutcome::Down);
        let own = replicas.index_of(view.me).filter(|&own| unsent.contains(own));
        fanout.send(own.map_or(unsent, |own| unsent.without(own)), &self.write, now);

        // Write locally last, so that the remote calls are in flight during the local fsync.
        if let Some(own) = own {
            let core = &self.coordinator.core;
            let merge =
                || PendingWrite::merge_in_turn(core, &self.write, self.compares_locally, self.deadline);
            let write = durable.map_or_else(merge, PendingWrite::Local);
            let waits_for_log = matches!(write, PendingWrite::Local(DurabilityFuture::Log(_)));
            fanout.add(own, write, now);
            // Whether a fallback replica is needed depends on each outcome.
            if waits_for_log && !self.target.is_sloppy {
                fanout.defer(own);
            }
        }

        assert!(fanout.responses.uncalled().is_empty(), "invariant L2: a write goes to every live replica");
        WriteRound { fanout, superseded_by: None, declined: 0, floor: Micros(0), has_fallbacks: false }
    }

    /// Returns what the hints of this write are built from.
    pub fn hint_source(&self) -> HintSource {
        let record = self.options.detached.as_ref().unwrap_or(&self.write.record).clone();
        HintSource {
            target: Arc::clone(&self.target),
            key: self.write.at.key.clone(),
            record,
            created: self.write.made,
        }
    }

    /// Hinted handoff: stores hints for replicas that have failed, and in the background for those that fail later.
    /// The transport's timeouts bound that wait.
    fn finish(&self, fanout: &mut Fanout<'_, MergeRequest>, signal: Option<oneshot::Sender<()>>) {
        let Coordinator { hints, background_calls, .. } = self.coordinator;
        if self.options.hints == HintPolicy::Never {
            return background_calls.finish(fanout, |_, _, _| {});
        }

        let RequestTarget { view, replicas, .. } = &*self.target;
        let mut missed = MissedReplicas::new(&fanout.responses);
        missed.store_due(view, &replicas.hosts, |target| self.hint_source().store(hints, target));

        let mut copies = CopyCounter { stored: 0, alive: replicas.alive.count(), signal };
        for outcome in fanout.responses.outcomes.iter().flatten() {
            copies.add(*outcome);
        }
        if fanout.calls.is_empty() {
            return;
        }

        let source = self.hint_source();
        background_calls.finish(fanout, move |worker, index, outcome| {
            copies.add(outcome);
            missed.record(index, outcome);
            let RequestTarget { view, replicas, .. } = &*source.target;
            missed.store_due(view, &replicas.hosts, |target| source.store(&worker.hints, target));
        });
    }

    /// Ends a write that was not acknowledged. At level ANY, an fsynced hint makes it succeed instead.
    fn give_up(&self, round: WriteRound<'_>) -> BoxFuture<'a, Result<(), Box<ClusterError>>> {
        let coordinator = self.coordinator;
        let RequestTarget { replicas, level, .. } = &*self.target;
        if round.declined > 0 || self.options.hints != HintPolicy::Counted || *level != Consistency::Any {
            return boxed(std::future::ready(Err(self.fail(round))));
        }

        let error = round.fanout.failure(FailureCause::TooFewReplies).into_write_error(WriteApplied::Maybe);
        let refusal = self.refusal(&round.fanout);
        let missing: Vec<_> =
            self.target.hosts(replicas.all() & !round.fanout.responses.tally().done()).collect();
        let hint = self.hint_source().to_hint(&coordinator.hints);
        self.target.record_fallbacks(self.target.is_sloppy.into());
        boxed(async move {
            let stored = match hint {
                Some(hint) => coordinator.hints.add_synced(&coordinator.core, &missing, &hint).await,
                None => HintOutcome::Rejected,
            };
            match stored {
                HintOutcome::Accepted => Ok(()),
                HintOutcome::Rejected => Err(refusal.unwrap_or(error)),
                _ => Err(error),
            }
        })
    }

    /// Returns the client's error if the write was certainly applied nowhere.
    fn refusal(&self, fanout: &Fanout<'_, MergeRequest>) -> Option<Box<ClusterError>> {
        let cause = fanout.responses.refusal().filter(|_| !self.options.maybe_applied)?;
        assert!(fanout.calls.is_empty(), "a write reported as not applied is in flight nowhere");
        Some(fanout.failure(cause).into_write_error(WriteApplied::No))
    }

    /// Returns the client's error, and stores hints unless replicas have declined the write.
    fn fail(
        &self,
        WriteRound { mut fanout, declined, floor, has_fallbacks, .. }: WriteRound<'_>,
    ) -> Box<ClusterError> {
        let RequestTarget { table, level, .. } = &*self.target;
        if declined > 0 {
            let maybe_applied = self.options.maybe_applied || has_fallbacks;
            // No hints: they would bypass the limit.
            let is_declined = !maybe_applied && declined >= self.target.replicas.alive.count();
            if floor > Micros(0) {
                self.coordinator.core.runtime.event("below_floor", self.target.token.0, floor.0);
                let error = below_floor(&table.def, floor, *level);
                return if is_declined { error } else { outcome_unknown(*error) };
            }
            let applied = if is_declined { WriteApplied::No } else { WriteApplied::Maybe };
            return with_applied(row_too_large(&table.def, *level), applied);
        }

        // No hints: they would apply the write later.
        if let Some(error) = self.refusal(&fanout) {
            return error;
        }

        let failure = fanout.failure(FailureCause::TooFewReplies);
        if failure.is_timeout() {
            count(&self.coordinator.core.stats.timeouts);
        }
        // The write failed but may be partly applied; hints make the replicas converge.
        self.finish(&mut fanout, None);
        failure.into_write_error(WriteApplied::Maybe)
    }
}

impl WriteRound<'_> {
    /// Returns whether the outcomes meet the consistency level. It counts them anew, as a check of the tally.
    fn meets_level(&self) -> bool {
        let responses = &self.fanout.responses;
        responses.target.needs.iter().all(|need| {
            let stored = need.members.indexes().filter(|at| responses.outcomes[*at].is_some_and(is_success));
            stored.count() >= need.required as usize
        })
    }

    /// Waits for acknowledgements, and returns whether they meet the consistency level. Even if they no longer
    /// can, outstanding calls may reveal a newer layout or improve the error.
    async fn wait(&mut self, timer: &mut Timer<'_>) -> bool {
        while self.fanout.responses.progress() != QuorumProgress::Enough {
            // The write must be resent under the newer layout, so do not wait for slow replicas.
            if self.fanout.retry.has_newer_layout() {
                return false;
            }

            let Event::Response(response) = or_timer(self.fanout.next_response(), timer).await else {
                return false;
            };
            self.record(&response.result);
        }
        true
    }

    /// Like [`Self::wait`], but fallback replicas store hints for the owners that are missing.
    async fn wait_with_fallbacks(
        &mut self,
        coordinator: &Coordinator,
        source: HintSource,
        reason: MergeReason,
    ) -> bool {
        let target = self.fanout.responses.target;
        let deadline = self.fanout.deadline;
        let mut fallbacks = Fallbacks::new(&coordinator.core, target, Mask::EMPTY, deadline);

        let is_met = loop {
            let store = |fallback, owner| {
                // A hint would bypass the limit for which an owner has declined the write.
                let hint = source.to_hint(&coordinator.hints).filter(|_| self.declined == 0);
                self.has_fallbacks |= hint.is_some();
                store_on_fallback(coordinator, &target.view, (fallback, owner), hint, deadline)
            };
            match fallbacks.next(&mut self.fanout, store).await {
                SloppyStep::Owner(response) => self.record(&response.result),
                // Invariant V12: as on an owner, only a server's timestamp is compared.
                SloppyStep::Fallback(Some(written_max @ Some(_)))
                    if reason == MergeReason::Write && written_max >= lowest_timestamp(&source.record) =>
                {
                    self.superseded_by = self.superseded_by.max(written_max);
                }
                SloppyStep::Fallback(_) => {}
                SloppyStep::Met => break self.declined == 0 || self.meets_level(),
                SloppyStep::Failed => break false,
            }
        };

        let hinted = fallbacks.replaced() & !self.fanout.responses.tally().done();
        target.record_fallbacks(hinted.count());
        for owner in hinted.indexes() {
            self.fanout.responses.record(owner, ReplicaOutcome::Hinted);
        }

        // The other calls continue as those of their owners, which get a hint on this node only if they fail.
        let now = coordinator.core.runtime.mono();
        for (owner, call) in fallbacks.into_calls() {
            if !self.fanout.responses.tally().done().contains(owner) {
                self.fanout.responses.outcomes[owner] = None;
                self.fanout.add(owner, PendingWrite::Fallback(call), now);
            }
        }
        is_met
    }

    /// Notes what the response of an owner says beyond its success.
    fn record(&mut self, result: &CallResult<Acknowledgement>) {
        match *result {
            Ok(Acknowledgement::Merged { superseded_by }) => {
                self.superseded_by = self.superseded_by.max(superseded_by);
            }
            Err(ReplicaError::Rejected(ReplicaRejection::RowTooLarge)) => self.declined += 1,
            Err(ReplicaError::Rejected(ReplicaRejection::BelowFloor(floor))) => {
                self.declined += 1;
                self.floor = self.floor.max(floor);
            }
            Ok(Acknowledgement::Hinted) | Err(_) => {}
        }
    }
}

/// Counts the replicas that have stored a write, for a [`WriteKind::BatchPart`].
struct CopyCounter {
    stored: u32,
    alive: u32,
    signal: Option<oneshot::Sender<()>>,
}

impl CopyCounter {
    fn add(&mut self, outcome: ReplicaOutcome) {
        self.stored += u32::from(outcome == ReplicaOutcome::Ok);
        if let Some(signal) =
            self.signal.take_if(|_| has_enough_copies(self.stored as usize, self.alive as usize))
        {
            // The receiver is gone if another part of the batch has failed.
            let _ = signal.send(());
        }
    }
}
