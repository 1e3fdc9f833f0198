//! Write fanout: sends one record to every replica of every active ring layout and waits for the
//! acknowledgements that the consistency level requires. Merging a record is idempotent, so the fanout is
//! repeated if the layout changes during the write.

use super::sloppy_quorum;
use super::write_call::{LocalWriteFuture, ReplicaWriteResult, WriteCall, WriteResponseSummary};
use crate::batch::peers::has_enough_copies;
use crate::coordinator::Coordinator;
use crate::core::{ReplicationCore, count};
use crate::hints::{HintDurability, HintStore};
use crate::load::hot_keys::KeyAccess;
use crate::message::hints::Hint;
use crate::message::{MergeReason, MergeRequest, ReplicaRejection, RequestRef};
use crate::quorum::calls::ReplicaCalls;
use crate::quorum::errors::{ReplicaOutcomes, row_too_large};
use crate::quorum::stale_layout::{LayoutRetry, RetryReasons};
use crate::quorum::target::RequestTarget;
use crate::quorum::tracker::{QuorumProgress, QuorumTally};
use crate::replica::store::StoreError;
use crate::view::{ReplicaSet, View};
use bytes::Bytes;
use dunlin_transport::Lane;
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::{BoxFuture, boxed};
use dunlin_types::{
    ClusterError, Consistency, Durability, ErrorCode, Hlc, HostId, Key, Micros, MonoTime, Record,
    RecordBytes, ReplicaOutcome,
};
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Replication of one record to its replicas.
pub(crate) struct WriteFanout<'a> {
    coordinator: &'a Coordinator,
    /// Replicas and quorum requirements of the write; recomputed if the ring layout changes.
    target: Arc<RequestTarget>,
    deadline: MonoTime,
    /// Time from which the age of hints counts.
    started: Micros,
    /// Request sent to the replicas.
    pub write: MergeRequest,
    /// The new write without its siblings, set if the record also contains old values. Hints then store only
    /// this, because a hint expires with its oldest value.
    pub detached_write: Option<RecordBytes>,
    /// Pending commit log write of the local replica, if the record was already applied locally.
    pub durable: Option<LocalWriteFuture>,
    /// Whether an earlier attempt or round may have applied the write somewhere.
    pub maybe_applied: bool,
    /// Signalled once the record no longer needs the batch log, which may be after the level was met. Dropped if
    /// too few replicas store it.
    pub copied: Option<oneshot::Sender<()>>,
}

/// State of one attempt to send a write to all its replicas. A write may take several such rounds, for
/// example if the ring layout changes.
struct WriteRound {
    tally: QuorumTally,
    outcomes: ReplicaOutcomes,
    calls: ReplicaCalls<WriteCall>,
    retry_reasons: RetryReasons,
    /// Latest timestamp that a replica reported in this round as superseding a `last_write_wins` write
    /// ([`WriteResponseSummary::superseded_by`]).
    superseded_by: Option<Hlc>,
    /// Number of replicas at which the row is too large for the write.
    too_large: u32,
}

impl<'a> WriteFanout<'a> {
    /// Prepares sending a client's write to its replicas, initially without a request id.
    pub fn new(
        coordinator: &'a Coordinator,
        target: Arc<RequestTarget>,
        (key, record): (&Key, &Record),
        durability: Durability,
        deadline: MonoTime,
    ) -> WriteFanout<'a> {
        let write = MergeRequest {
            at: target.address(key.clone()),
            record: RecordBytes::from_record(record),
            durability,
            reason: MergeReason::Write,
            idempotent: None,
        };
        WriteFanout {
            coordinator,
            target,
            deadline,
            started: coordinator.core.runtime.wall(),
            write,
            detached_write: None,
            durable: None,
            maybe_applied: false,
            copied: None,
        }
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
        let (mut acked, mut superseded_by) = (Vec::new(), None);
        let mut left = core.remaining(self.deadline);
        // One timer serves all rounds, so that a layout change does not extend the client's timeout.
        let mut timer = core.runtime.sleep(left);
        // A record that is already stored locally, or is being repaired, can never be reported as
        // `applied=no`.
        self.maybe_applied |= self.durable.is_some() || self.write.reason == MergeReason::Repair;
        // The layouts may have changed during the local write; the current ones apply.
        if self.target.is_layout_stale(core) {
            self.retarget(core.views.load())?;
        }
        loop {
            let mut round = self.start_round(&acked, left);
            let mut progress = self.wait(&mut round, &mut timer).await;
            superseded_by = superseded_by.max(round.superseded_by);
            // A write must not be acknowledged under a layout known to be superseded, or for a table that may
            // have been dropped. If the level was missed, a rejecting replica may simply have newer layout
            // information.
            if progress != QuorumProgress::Enough
                || round.retry_reasons.has_newer_layout()
                || layout_retry.needs_schema_sync(&round.retry_reasons)
                || self.target.is_layout_stale(core)
            {
                if let Some(view) = boxed(layout_retry.next(&self.target.view, &round.retry_reasons)).await {
                    // Acknowledgements carry over by host id, because replica indexes differ between views.
                    // They include those of fallback replicas, which are no copies.
                    self.copied = None;
                    acked.extend(hosts(&self.target.replicas, round.tally.done()));
                    // Outstanding calls finish in the background; the next round resends to their replicas.
                    self.coordinator.finish_in_background(round.calls);
                    self.maybe_applied = true;
                    self.retarget(view)?;
                    left = core.remaining(self.deadline);
                    continue;
                }
                // No retry is possible. The write fails even if enough replicas acknowledged it.
                progress = QuorumProgress::Pending;
            }
            match progress {
                QuorumProgress::Enough => self.finish(round),
                _ => boxed(self.handle_failure(round)).await?,
            }
            return Ok(superseded_by);
        }
    }

    /// Recomputes the write's replicas and quorum requirements for a newer cluster view.
    fn retarget(&mut self, view: Arc<View>) -> Result<(), Box<ClusterError>> {
        let Some(target) = self.target.with_view(view) else {
            // The write may have been read from the table before it was dropped.
            let mut error =
                ClusterError::new(ErrorCode::Invalid, "the table was dropped while the write was running");
            error.applied = Some(WriteApplied::Maybe);
            return Err(Box::new(error));
        };
        self.target = Arc::new(target);
        Ok(())
    }

    fn start_round(&mut self, acked: &[HostId], timeout: Duration) -> WriteRound {
        let (core, RequestTarget { view, replicas, fallbacks, .. }) = (&self.coordinator.core, &*self.target);
        let mut tally = self.target.tally();
        let mut outcomes: ReplicaOutcomes = SmallVec::from_elem(None, replicas.hosts.len());
        let mut calls = ReplicaCalls::new();
        // All replicas get the same request, so it is encoded once, and only if one of them is remote.
        let mut body: Option<Bytes> = None;
        let mut local_index = None;
        for (index, &host) in replicas.hosts.iter().enumerate() {
            if acked.contains(&host) {
                tally.add_success(index);
                outcomes[index] = Some(ReplicaOutcome::Ok);
            } else if host == core.me() {
                local_index = Some(index);
            } else if let Some(fallback) = fallbacks.of(index)
                && let Some(hint) = self.hint_source().to_hint()
            {
                calls.push(WriteCall::fallback(
                    index,
                    sloppy_quorum::store_hint(self.coordinator, view, fallback, host, hint, timeout),
                ));
            } else if replicas.alive & 1 << index == 0 {
                tally.add_failure(index);
                outcomes[index] = Some(ReplicaOutcome::Down);
            } else if let Some(peer) = view.peers.get(&host) {
                let body =
                    body.get_or_insert_with(|| RequestRef::Merge(&self.write).encode(core.me(), view.fence));
                calls.push(WriteCall::remote(
                    index,
                    core.transport.call(peer.address, Lane::Request, body.clone(), timeout),
                ));
            }
        }
        // Write locally last, so that the remote calls are in flight during the local fsync.
        let durable = self.durable.take();
        if let Some(index) = local_index {
            calls.push(WriteCall::local(index, durable.unwrap_or_else(|| self.merge_locally())));
        }
        WriteRound {
            tally,
            outcomes,
            calls,
            retry_reasons: RetryReasons::default(),
            superseded_by: None,
            too_large: 0,
        }
    }

    /// Merges the record into the local replica, unless the disk is too full or the row too large for it.
    fn merge_locally(&self) -> LocalWriteFuture {
        let (local, MergeRequest { at, record, durability, reason, .. }) =
            (&self.coordinator.core.local, &self.write);
        match record
            .view()
            .map_err(StoreError::from)
            .and_then(|view| local.check_space_for(&view).map(|()| view))
        {
            Ok(view) if view.has_elements && *reason != MergeReason::Repair => {
                local.merge_elements(at.borrowed(), record, *durability)
            }
            Ok(_) => local.merge(at.borrowed(), record, *durability),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }

    fn hint_source(&self) -> HintSource {
        let record = self.detached_write.as_ref().unwrap_or(&self.write.record).clone();
        HintSource {
            target: Arc::clone(&self.target),
            key: self.write.at.key.clone(),
            record,
            created: self.started,
        }
    }

    async fn wait(&mut self, round: &mut WriteRound, timer: &mut BoxFuture<'static, ()>) -> QuorumProgress {
        loop {
            match round.tally.progress() {
                QuorumProgress::Enough => return QuorumProgress::Enough,
                // Even if the level can no longer be met, outstanding calls may reveal a newer layout or
                // improve the error.
                QuorumProgress::Pending | QuorumProgress::Impossible => {}
            }
            // The write must be resent under the newer layout, so do not wait for slow replicas.
            if round.retry_reasons.has_newer_layout() {
                return QuorumProgress::Pending;
            }
            tokio::select! {
                biased;
                response = round.calls.next() => match response {
                    Some((index, response)) => round.handle_response(&self.target, index, response),
                    None => return round.tally.progress(),
                },
                () = &mut *timer => return QuorumProgress::Pending,
            }
        }
    }

    /// Stores hints for replicas that have failed, and in the background for those that fail later. The
    /// transport's timeouts bound that wait.
    fn finish(&mut self, round: WriteRound) {
        let Coordinator { core, hints, background_calls, .. } = self.coordinator;
        for (index, outcome) in round.outcomes.iter().enumerate() {
            if outcome.is_some_and(|outcome| !is_acknowledged(outcome)) {
                self.hint_source().store(core, hints, index);
            }
        }
        let mut copies = CopyCounter {
            stored: 0,
            alive: self.target.replicas.alive.count_ones(),
            signal: self.copied.take(),
        };
        round.outcomes.iter().flatten().for_each(|outcome| copies.add(*outcome));
        let mut calls = round.calls;
        if calls.is_empty() {
            return;
        }
        let (source, worker) = (self.hint_source(), Arc::clone(background_calls));
        let linger = async move {
            let (core, hints) = (&worker.core, &worker.hints);
            if core.runtime.buggify("spread_linger_delay") {
                core.runtime.sleep(Duration::from_micros(core.runtime.below(20_000))).await;
            }
            while let Some((index, response)) = calls.next().await {
                let outcome = response.summarize().outcome;
                copies.add(outcome);
                if !is_acknowledged(outcome) {
                    source.store(core, hints, index);
                }
            }
        };
        background_calls.add(Box::pin(linger));
    }

    /// Ends a write that got too few acknowledgements: stores hints, unless the write was rejected everywhere
    /// as overloaded, and returns the client's error. At level ANY, an fsynced hint makes the write succeed
    /// instead.
    async fn handle_failure(&mut self, round: WriteRound) -> Result<(), Box<ClusterError>> {
        let RequestTarget { replicas, level, .. } = &*self.target;
        if round.too_large > 0 {
            // No hints: they would bypass the limit.
            let mut error = row_too_large(&self.target.table.def, *level);
            if self.maybe_applied
                || round.too_large < (replicas.alive | self.target.fallbacks.mask()).count_ones()
            {
                error.applied = Some(WriteApplied::Maybe);
            }
            return Err(error);
        }
        let error = self.target.failure(&round.tally, &round.outcomes).failed(KeyAccess::Write);
        if *level == Consistency::Any {
            let missing: Vec<HostId> = hosts(replicas, replicas.all() & !round.tally.done()).collect();
            let Some(hint) = self.hint_source().to_hint() else {
                return Err(error);
            };
            let stored = self.coordinator.hints.add_synced(&missing, &hint).await;
            return if stored == HintDurability::Durable { Ok(()) } else { Err(error) };
        }
        let failure = self.target.failure(&round.tally, &round.outcomes);
        if let Some(error) =
            failure.overloaded(self.coordinator.retry_after_ms()).filter(|_| !self.maybe_applied)
        {
            // No hints: they would apply the write later.
            return Err(error);
        }
        if error.code == ErrorCode::WriteTimeout {
            count(&self.coordinator.core.stats.timeouts);
        }
        // The write failed but may be partly applied; hints make the replicas converge.
        self.copied = None;
        self.finish(round);
        Err(error)
    }
}

/// Counts the replicas that have stored a write, for [`WriteFanout::copied`].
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

/// Data needed to build a hint for a write.
struct HintSource {
    target: Arc<RequestTarget>,
    key: Key,
    record: RecordBytes,
    created: Micros,
}

impl HintSource {
    /// Builds the hint. Returns `None` if the record is invalid (another node forwarded a malformed context),
    /// in which case no replica would accept it either.
    fn to_hint(&self) -> Option<Hint> {
        let (at, record) = (self.target.address(self.key.clone()), self.record.decode().ok()?);
        Some(Hint { created: self.created, at, record })
    }

    /// Stores a hint for replica `index`, unless that is this node.
    fn store(&self, core: &ReplicationCore, hints: &HintStore, index: usize) {
        let host = self.target.replicas.hosts[index];
        if host != core.me()
            && let Some(hint) = self.to_hint()
        {
            hints.add(host, hint);
        }
    }
}

impl Coordinator {
    /// Lets calls whose responses are no longer needed finish in the background.
    pub(crate) fn finish_in_background(&self, mut calls: ReplicaCalls<WriteCall>) {
        if !calls.is_empty() {
            self.background_calls.add(Box::pin(async move { while calls.next().await.is_some() {} }));
        }
    }
}

fn hosts(replicas: &ReplicaSet, mask: crate::quorum::levels::Mask) -> impl Iterator<Item = HostId> + '_ {
    replicas.hosts.iter().enumerate().filter(move |(i, _)| mask & 1 << i != 0).map(|(_, host)| *host)
}

impl WriteRound {
    fn handle_response(&mut self, target: &RequestTarget, index: usize, response: ReplicaWriteResult) {
        let WriteResponseSummary { outcome, rejection, superseded_by } = response.summarize();
        self.superseded_by = self.superseded_by.max(superseded_by);
        if let Some(rejection) = rejection {
            self.too_large += u32::from(rejection == ReplicaRejection::RowTooLarge);
            self.retry_reasons.record(&target.view, target.replicas.hosts[index], &rejection);
        }
        self.outcomes[index] = Some(outcome);
        match is_acknowledged(outcome) {
            true => self.tally.add_success(index),
            false => self.tally.add_failure(index),
        }
    }
}

/// Returns whether the replica stored the write, or a fallback replica stored a hint for it.
fn is_acknowledged(outcome: ReplicaOutcome) -> bool {
    matches!(outcome, ReplicaOutcome::Ok | ReplicaOutcome::Hinted)
}
