//! Reads of one key or slice. The coordinator requests one full record, and digests from as many more replicas
//! as the consistency level requires. It does more only if replicas differ, are slow, or do not cover the
//! requested context.

use super::found_hints::UndeliveredHints;
use super::read_repair::ReadRepair;
use crate::coordinator::{Coordinator, GetOutcome, GetRequest, check_read_level};
use crate::quorum::calls::{Call, CallResult, Measures};
use crate::quorum::failure::{Failure, FailureCause};
use crate::quorum::fanout::{Event, Fanout, Response, or_timer};
use crate::quorum::stale_layout::LayoutRetry;
use crate::quorum::target::RequestTarget;
use crate::quorum::tracker::{QuorumProgress, ReadReply, ReadStep, ReadTracker};
use bytes::Bytes;
use dunlin_peers::core::{ReplicationCore, count};
use dunlin_peers::levels::is_strong;
use dunlin_peers::load::hot_keys::KeyAccess;
use dunlin_peers::load::record_memory::{KeptRecords, READ_COPIES};
use dunlin_peers::mask::Mask;
use dunlin_peers::message::{ReplicaReadKind, ReplicaResponse, RequestRef};
use dunlin_peers::store::StoreError;
use dunlin_peers::view::View;
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_types::partition::Slice;
use dunlin_types::partition::key::STATICS;
use dunlin_types::runtime::{MaybeReady, boxed};
use dunlin_types::{
    ClusterError, Consistency, Context as Seen, ErrorCode, Key, KeyRef, Micros, MonoTime, Record,
    RecordBytes, ReplicaOutcome,
};
use smallvec::SmallVec;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

/// A read queries another replica after at most `timeout / FORCED_RETRY_DIVISOR`, so that this has time to respond.
const FORCED_RETRY_DIVISOR: u32 = 4;
/// Budget for speculative reads, as a percentage of all reads.
const SPECULATIVE_BUDGET_PERCENT: u64 = 5;

impl Coordinator {
    /// Reads a key or a slice. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the level is ANY, the node has not joined a cluster, the table was dropped, too few replicas
    /// are up or respond in time, or the result does not cover `request.after` (STALE).
    pub async fn get(&self, request: &GetRequest) -> Result<GetOutcome, Box<ClusterError>> {
        self.read_key(request).await.map_err(|failure| failure.into_read_error())
    }

    /// Like [`Coordinator::get`], for callers that word the error themselves.
    pub(crate) fn read_key(
        &self,
        request: &GetRequest,
    ) -> impl Future<Output = Result<GetOutcome, Box<Failure>>> {
        self.read_key_with(request, None)
    }

    /// Like [`Coordinator::read_key`], and adds the `hints` that the caller has read, if any, to the result.
    pub(crate) async fn read_key_with(
        &self,
        request: &GetRequest,
        hints: Option<&UndeliveredHints>,
    ) -> Result<GetOutcome, Box<Failure>> {
        check_read_level(request.consistency)?;
        let core = &*self.core;
        let in_flight =
            core.foreground.enter(&*core.runtime, KeyAccess::Read, request.table.id, &request.key);
        let mut started = in_flight.started;
        let deadline = started.after(request.timeout);
        count(&core.stats.reads);

        let mut layout_retry = LayoutRetry::new(core, deadline);
        let mut view = core.views.load();
        loop {
            let mut target = self.read_target(view, request)?;
            if let Some(hints) = hints {
                target.record_hints_read(&hints.missing);
            }
            let mut read =
                ReadExecutor::new(self, &target, &request.key, ReadPurpose::Client, started..deadline);
            read.slice = request.slice.as_ref();
            let result = if target.is_sloppy {
                boxed(read.run_sloppy(request.after.as_ref())).await
            } else {
                read.run(request.after.as_ref()).await.map(GetOutcome::of_owners)
            };
            let failure = match result {
                // Invariant L2: the result may rely on layouts that this node has since acknowledged to be outdated.
                Ok(_) if target.is_read_stale(core) => {
                    core.runtime.event("read_stale_layout", target.view.fence.newest.version, target.token.0);
                    read.fanout.responses.failure(FailureCause::LayoutChanged)
                }
                Err(failure) if !matches!(failure.cause, FailureCause::ContextNotCovered) => failure,
                Ok(found) if let Some(hints) = hints => {
                    return boxed(read.add_undelivered(found, hints)).await;
                }
                result => return result,
            };
            view = layout_retry.after(&target.view, failure).await?;
            started = core.runtime.mono();
        }
    }

    /// Resolves the replicas of a client read under `view`. Fails if the table is unknown or too few replicas
    /// are up.
    #[inline]
    pub(crate) fn read_target(
        &self,
        view: Arc<View>,
        request: &GetRequest,
    ) -> Result<RequestTarget, Box<Failure>> {
        let table = self.table_view(&view, &request.table)?;
        let Some(token) = view.newest_layout().map(|layout| layout.token(&table.def, &request.key)) else {
            let error = ClusterError::new(ErrorCode::NotReady, "this node does not know the ring yet");
            return Err(Box::new(error).into());
        };
        let mut target = RequestTarget::of_read(view, table, token, request.consistency);
        // A read at ALL promises the data of every owner.
        if !request.is_strict && request.consistency != Consistency::All {
            target.allow_fallbacks();
        }
        target.check_reachable(&self.core)?;
        Ok(target)
    }
}

/// Request for one replica's record or its digest.
pub(super) struct ReadCall<'a> {
    at: KeyRef<'a>,
    slice: Option<&'a Slice>,
    wanted: ReplicaReadKind,
}

/// Read of the local replica, which always returns the full record.
pub(super) struct LocalRead(MaybeReady<Result<Option<RecordBytes>, StoreError>>);

impl Future for LocalRead {
    type Output = CallResult<ReadReply>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|record| Ok(ReadReply::Record(record?)))
    }
}

impl Call for ReadCall<'_> {
    type Reply = ReadReply;
    type Local = LocalRead;

    const MEASURES: Measures = Measures::Latency;

    fn encode(&self, view: &View) -> Bytes {
        RequestRef::Read { at: self.at, wanted: self.wanted, slice: self.slice }.encode(view.me, view.fence)
    }

    #[inline]
    fn decode(response: ReplicaResponse) -> Option<ReadReply> {
        match response {
            ReplicaResponse::Record(record) => Some(ReadReply::Record(record)),
            ReplicaResponse::Digest(digest) => Some(ReadReply::Digest(digest)),
            _ => None,
        }
    }

    fn empty_reply() -> Option<ReadReply> {
        Some(ReadReply::Record(None))
    }

    fn local(&self, core: &Arc<ReplicationCore>) -> Option<LocalRead> {
        Some(LocalRead(core.local.read(self.at, self.slice)))
    }
}

/// Purpose of a single-key read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadPurpose {
    /// Client read: all replicas but one send digests, and stale replicas are repaired.
    Client,
    /// Read before a write that this replica coordinates: all replicas get the same request, and none is
    /// repaired.
    BeforeWrite(ReplicaReadKind),
}

/// State of one attempt to read a key. A change of the cluster view starts a new attempt.
pub(crate) struct ReadExecutor<'a> {
    pub(super) coordinator: &'a Coordinator,
    pub(super) core: &'a ReplicationCore,
    pub(super) target: &'a RequestTarget,
    pub(super) key: &'a Key,
    /// Rows to read, if `key` is the prefix of a partition.
    pub(super) slice: Option<&'a Slice>,
    purpose: ReadPurpose,
    /// Start time of this attempt.
    started: MonoTime,
    /// Time before which all counted hints had been delivered at that start, if the table can have any.
    handed_off: Option<Micros>,
    /// Indexes of the live replicas, in the order in which they are queried.
    order: SmallVec<usize, 6>,
    pub(super) fanout: Fanout<'a, ReadCall<'a>>,
    pub(super) tracker: ReadTracker,
    pub(super) kept: KeptRecords,
    /// Replicas in whose place another was queried after the hedge delay.
    late: Mask,
}

impl<'a> ReadExecutor<'a> {
    pub fn new(
        coordinator: &'a Coordinator,
        target: &'a RequestTarget,
        key: &'a Key,
        purpose: ReadPurpose,
        Range { start: started, end: deadline }: Range<MonoTime>,
    ) -> ReadExecutor<'a> {
        let core = &coordinator.core;
        ReadExecutor {
            coordinator,
            core,
            target,
            key,
            slice: None,
            purpose,
            handed_off: coordinator.core.node.handoff.handed_off(&target.table),
            started,
            order: target.read_order(core, started),
            fanout: Fanout::new(core, target, deadline),
            tracker: ReadTracker::new(target.view.read_hasher()),
            kept: KeptRecords::default(),
            late: Mask::EMPTY,
        }
    }

    /// Returns the merged record, once it meets the consistency level and covers `after`.
    pub async fn run(&mut self, after: Option<&Seen>) -> Result<Option<RecordBytes>, Box<Failure>> {
        let covered = after.filter(|seen| !seen.is_empty());
        let record = loop {
            self.send_initial_requests(after.is_some());
            let failure = match (self.await_responses(self.started).await, covered) {
                (Ok(record), None) => break record,
                (Ok(record), Some(after)) => match boxed(self.await_context(record, after)).await {
                    Ok(record) => break record,
                    Err(failure) => failure,
                },
                (Err(failure), _) => failure,
            };
            if !self.core.node.read_memory.is_lacking(&self.kept) {
                return Err(failure);
            }
            boxed(self.restart_with_memory()).await?;
        };

        self.fanout.record_slow(self.late);
        // A write that supersedes the versions is given a later time than theirs anyway.
        if self.purpose != ReadPurpose::BeforeWrite(ReplicaReadKind::Versions)
            && let Some(Ok(view)) =
                record.as_ref().filter(|record| !record.is_last_write_wins()).map(RecordBytes::view)
        {
            // This node's next version is then later than the siblings that it returned.
            self.core.local.observe(&view);
        }
        Ok(record)
    }

    /// Invariant E7: drops all replies and calls, and waits for the memory that they needed.
    pub(super) async fn restart_with_memory(&mut self) -> Result<(), Box<Failure>> {
        let coordinator = self.coordinator;
        let deadline = self.fanout.deadline;
        self.fanout = Fanout::new(&coordinator.core, self.target, deadline);
        self.tracker = ReadTracker::new(self.target.view.read_hasher());
        self.core.wait_for_read_memory(&mut self.kept, READ_COPIES, deadline).await?;
        self.started = self.core.runtime.mono();
        Ok(())
    }

    /// Reserves memory for the replies so far, before they are kept waiting.
    #[inline]
    pub(super) fn keep_replies(&mut self) -> Result<(), Box<Failure>> {
        if self.core.node.read_memory.try_reserve(&mut self.kept) {
            Ok(())
        } else {
            Err(self.failure(FailureCause::TooFewReplies))
        }
    }

    /// Sends the initial requests to as many replicas as the level requires. A client read requests one full
    /// record and digests from the rest.
    fn send_initial_requests(&mut self, has_context: bool) {
        // The write that follows reads the local replica under the key's lock. With a context, it must really be read
        // now, because it may be the one that covers the context.
        if self.purpose != ReadPurpose::Client
            && !has_context
            && let Some(index) = self.target.replicas.index_of(self.core.me())
        {
            self.tracker.add_reply(index, ReadReply::Record(None));
            self.fanout.responses.record(index, ReplicaOutcome::Ok);
        }

        let chosen = self.fanout.responses.tally().choose(self.order.iter().copied());
        let best: Mask = self.order.iter().copied().filter(|index| chosen.contains(*index)).take(1).collect();
        let full = self.full_read_kind();
        let others = if self.purpose == ReadPurpose::Client { ReplicaReadKind::Digest } else { full };
        self.query(chosen & !best, others, self.started);
        self.query(best, full, self.started);

        // A read before a write queries one extra replica, unless all chosen replicas are responding as usual.
        let hedges = self.purpose != ReadPurpose::Client
            && self.target.peers(chosen).any(|peer| peer.health.is_overdue(self.started));
        if hedges || self.core.runtime.buggify("read_early_speculation") {
            self.query_next_replica();
        }
    }

    /// Waits until the consistency level is met, and repairs replicas that differ. The delay of a speculative retry counts
    /// from `since`.
    pub(super) async fn await_responses(
        &mut self,
        since: MonoTime,
    ) -> Result<Option<RecordBytes>, Box<Failure>> {
        let speculative_delay =
            self.target.table.speculative_retry.delay(self.core.node.config.speculative_after);
        let mut timer = self.core.timers.at(since.after(speculative_delay.min(self.retry_delay_max())));

        loop {
            match self.step() {
                step @ (ReadStep::Agreed | ReadStep::Differ) => match self.tracker.merged() {
                    Ok(merged) if step == ReadStep::Agreed || self.purpose != ReadPurpose::Client => {
                        return Ok(merged);
                    }
                    Ok(merged) => return boxed(self.repair(merged)).await,
                    Err(index) => {
                        self.reject_undecodable(index);
                        continue;
                    }
                },
                ReadStep::Fetch(replicas) => self.query_full(replicas),
                ReadStep::Impossible => break,
                ReadStep::Wait => {}
            }

            self.keep_replies()?;
            match or_timer(self.fanout.next_response(), &mut timer).await {
                Event::Response(response) => self.handle_response(response),
                // A replica queried in place of a failed one may own the key in only one layout, so another may
                // be needed.
                Event::Idle if self.query_next_replica() => {}
                Event::Idle => break,
                Event::Timer => {
                    let left = self.core.remaining(self.fanout.deadline);
                    if left.is_zero() {
                        break;
                    }
                    self.fanout.penalize(speculative_delay);
                    let wait = self.speculate().min(left);
                    timer = self.core.timer(wait);
                }
            }
        }
        Err(self.failure(FailureCause::TooFewReplies))
    }

    fn retry_delay_max(&self) -> Duration {
        self.fanout.deadline.since(self.started) / FORCED_RETRY_DIVISOR
    }

    /// Speculative retry: queries one more replica. Before the hedge delay, that is subject to a budget. Returns the time
    /// until the next retry.
    fn speculate(&mut self) -> Duration {
        let awaited = self.fanout.responses.awaited();
        let hedge_delay = self.target.hedge_delay(self.core, awaited, HedgedOperation::Read);
        let delay = hedge_delay.min(self.retry_delay_max());
        let waited = self.core.runtime.mono().since(self.started);

        if waited >= delay || self.may_speculate() {
            if !self.query_next_replica() {
                return Duration::MAX;
            }
            count(&self.core.stats.speculative_reads);
            self.core.runtime.event("speculative_read", self.target.token.0, 0);
        }
        if waited >= hedge_delay {
            self.late |= awaited;
        }
        if waited < delay { delay - waited } else { delay }
    }

    fn may_speculate(&self) -> bool {
        let stats = &self.core.stats;
        let mut reads = stats.reads.load(Ordering::Relaxed);
        if self.purpose != ReadPurpose::Client {
            reads += stats.writes.load(Ordering::Relaxed);
        }
        let extra = stats.speculative_reads.load(Ordering::Relaxed);
        // The constant allows about ten speculative reads before any budget has accumulated.
        extra * 100 <= reads * SPECULATIVE_BUDGET_PERCENT + 1000
    }

    /// Queries the remaining replicas until the merged record includes every version in the client's causal
    /// context `after` that still exists (read-your-writes).
    async fn await_context(
        &mut self,
        record: Option<RecordBytes>,
        after: &Seen,
    ) -> Result<Option<RecordBytes>, Box<Failure>> {
        let mut after = after.clone();
        let hinted = after.take_client_notes();
        if self.covers(record.as_ref(), &after) {
            return Ok(record);
        }

        self.query_full(self.fanout.responses.uncalled() & self.target.readable());
        // At a local level, the other data centres are queried only if this one lacks the versions or is slow.
        let mut far = self.fanout.responses.uncalled() & !self.target.readable();
        let left = self.core.remaining(self.fanout.deadline);
        let hedge_delay = self.target.hedge_delay(self.core, self.target.readable(), HedgedOperation::Read);
        let delay = if far.is_empty() { left } else { hedge_delay.min(left / 2) };
        let mut timer = self.core.timer(delay);

        loop {
            // A digest does not show which versions a replica has. That of a slow replica may arrive only now.
            self.query_full(self.tracker.digest_only());
            match self.tracker.merged() {
                Ok(merged) if self.covers(merged.as_ref(), &after) || self.has_all_that_remains(hinted) => {
                    return if is_strong(self.target.level) { self.repair(merged).await } else { Ok(merged) };
                }
                Ok(_) => {}
                Err(index) => {
                    self.reject_undecodable(index);
                    continue;
                }
            }

            self.keep_replies()?;
            match or_timer(self.fanout.next_response(), &mut timer).await {
                Event::Response(response) => self.handle_response(response),
                _ if far.is_empty() => return Err(self.failure(FailureCause::ContextNotCovered)),
                Event::Idle | Event::Timer => {
                    self.query_full(std::mem::take(&mut far));
                    timer = self.core.timers.at(self.fanout.deadline);
                }
            }
        }
    }

    /// Returns whether the result of the read has seen every version in `after`.
    pub(super) fn covers(&self, record: Option<&RecordBytes>, after: &Seen) -> bool {
        let Some(record) = record else { return false };
        // A `last_write_wins` record has no causal context, so waiting could never make it cover one.
        if record.is_last_write_wins() {
            return true;
        }

        match record.decode() {
            // The context belongs to the one row of the slice, or else to the static row.
            Ok(Record::Bundle(bundle)) => {
                let row = self
                    .slice
                    .and_then(|slice| slice.ranges.first()?.as_single())
                    .map_or(&[STATICS][..], |row| row);
                bundle.get(row).is_some_and(|row| row.context().covers_all(after))
            }
            record => record.is_ok_and(|record| record.context().covers_all(after)),
        }
    }

    /// Returns whether the versions of a context that no reply has will never arrive, because they were purged or lost:
    /// every replica has responded, no former owner has yet to hand over, and a version that was `hinted` at that time is
    /// too old to be delivered.
    pub(super) fn has_all_that_remains(&self, hinted: Option<Micros>) -> bool {
        let RequestTarget { table, replicas, .. } = self.target;
        let grace = Duration::from_secs(table.def.gc_grace_s.into());
        let now = self.core.node.time.confirmed();
        replicas.are_all(self.fanout.responses.tally().done())
            && hinted.is_none_or(|time| now.is_some_and(|now| time < now.micros().before(grace)))
            && hinted.zip(self.handed_off).is_none_or(|(time, handed_off)| time < handed_off)
    }

    fn step(&self) -> ReadStep {
        self.tracker.step(self.fanout.responses.tally())
    }

    /// Queries the next replica not yet queried. Returns `false` if there is none.
    fn query_next_replica(&mut self) -> bool {
        // Further copies of a large record would load the nodes just when they are slow.
        let wanted = if self.purpose == ReadPurpose::Client && self.tracker.records().next().is_some() {
            ReplicaReadKind::Digest
        } else {
            self.full_read_kind()
        };
        let next = self.fanout.responses.next_spare(&self.order);
        next.map(|index| self.query(Mask::single(index), wanted, self.core.runtime.mono())).is_some()
    }

    /// Requests the full record from replicas, in place of any digest that they have sent.
    pub(super) fn query_full(&mut self, replicas: Mask) {
        for index in replicas.indexes() {
            self.tracker.discard(index);
        }
        self.query(replicas, self.full_read_kind(), self.core.runtime.mono());
    }

    /// Returns the kind of read that asks a replica for its record rather than for a digest.
    fn full_read_kind(&self) -> ReplicaReadKind {
        match self.purpose {
            ReadPurpose::Client => ReplicaReadKind::Record,
            ReadPurpose::BeforeWrite(wanted) => wanted,
        }
    }

    fn query(&mut self, replicas: Mask, wanted: ReplicaReadKind, now: MonoTime) {
        let call = ReadCall { at: self.target.address(self.key.as_bytes()), slice: self.slice, wanted };
        self.fanout.send(replicas, &call, now);
    }

    pub(super) fn handle_response(&mut self, Response { index, result, took }: Response<ReadReply>) {
        // Only successful reads feed the percentile: a fast rejection would lower the speculative delay.
        let Ok(reply) = result else { return self.replace(index) };
        if let ReadReply::Record(Some(record)) = &reply {
            self.kept.bytes += record.length();
        }
        self.tracker.add_reply(index, reply);

        // Without samples of local reads, the percentile would learn only from the speculative reads that win, and
        // fall until every read of the local disk is duplicated. A read that still waits for a peer gives none,
        // because it would pull the percentile below that peer's latency.
        if let Some(took) = took
            && (self.target.replicas.hosts[index] != self.core.me()
                || self.fanout.responses.progress() != QuorumProgress::Pending)
        {
            self.target.table.speculative_retry.observe(took);
            if let Some(peer) = self.target.view.peers.get(&self.target.replicas.hosts[index]) {
                peer.center.observe(HedgedOperation::Read, took);
            }
        }
    }

    /// Counts a replica whose record cannot be decoded as failed.
    pub(super) fn reject_undecodable(&mut self, index: usize) {
        self.fanout.responses.record(index, ReplicaOutcome::Failed);
        self.replace(index);
    }

    /// Replaces a failed replica at once instead of waiting for the speculative retry timer.
    fn replace(&mut self, failed: usize) {
        self.tracker.discard(failed);
        if self.step() != ReadStep::Agreed {
            self.query_next_replica();
        }
    }

    async fn repair(&mut self, merged: Option<RecordBytes>) -> Result<Option<RecordBytes>, Box<Failure>> {
        self.keep_replies()?;
        let Fanout { responses, retry, deadline, .. } = &mut self.fanout;
        let repair = ReadRepair::new(self.coordinator, self.target, self.key, self.started..*deadline);
        repair.run(&self.tracker, merged, responses, retry).await
    }

    /// Returns the failure of the read in its present state.
    pub fn failure(&self, cause: FailureCause) -> Box<Failure> {
        self.fanout.failure(cause)
    }
}
