//! Reads of one key or slice. The coordinator requests one full record, and digests from as many more replicas
//! as the consistency level requires. It does more only if replicas differ, are slow, or do not cover the
//! requested context.

use super::obsolete_tombstones::without_obsolete;
use super::read_call::{ReadCall, ReadCallKind, ReplicaReadResult};
use crate::coordinator::{Coordinator, GetRequest, read_at_any_error};
use crate::core::{ReplicationCore, count, decode_response};
use crate::load::hot_keys::KeyAccess;
use crate::message::{ReplicaReadKind, ReplicaRejection, ReplicaResponse, RequestRef};
use crate::quorum::calls::ReplicaCalls;
use crate::quorum::errors::{ReplicaOutcomes, local_outcome, outcome_of};
use crate::quorum::levels::{Mask, is_strong};
use crate::quorum::stale_layout::{LayoutRetry, RetryReasons};
use crate::quorum::target::RequestTarget;
use crate::quorum::tracker::{ReadReply, ReadStep, ReadTracker};
use crate::view::{ReplicaSet, View};
use bytes::Bytes;
use dunlin_transport::{Lane, TransportError};
use dunlin_types::partition::Slice;
use dunlin_types::partition::key::STATICS;
use dunlin_types::runtime::{MaybeReady, boxed};
use dunlin_types::{
    ClusterError, Consistency, Context as Seen, ErrorCode, Key, Micros, MonoTime, Record, RecordBytes,
    ReplicaOutcome,
};
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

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
    pub coordinator: &'a Coordinator,
    pub core: &'a ReplicationCore,
    pub target: RequestTarget,
    pub key: &'a Key,
    /// Rows to read, if `key` is the prefix of a partition.
    pub slice: Option<&'a Slice>,
    /// Whether read repair includes old tombstones that delete nothing on the replicas that were read.
    pub repairs_obsolete_tombstones: bool,
    purpose: ReadPurpose,
    /// Start time of this attempt.
    started: MonoTime,
    pub tracker: ReadTracker,
    pub outcomes: ReplicaOutcomes,
    pub deadline: MonoTime,
    /// Delay after which a speculative retry is sent to another replica.
    pub speculative_delay: Duration,
    pub retry_reasons: RetryReasons,
    /// Indexes of the live replicas, in the order in which they are queried.
    order: SmallVec<[usize; 6]>,
    queried: Mask,
    calls: ReplicaCalls<ReadCall>,
}

/// If a read lacks responses after `timeout / FORCED_RETRY_DIVISOR`, it queries another replica even if the
/// budget for speculative reads is used up.
const FORCED_RETRY_DIVISOR: u32 = 4;
/// Minimum interval between further retries of a read. Also caps the latency sample recorded for an
/// unresponsive replica.
const RETRY_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// Latency penalty: a missing response is recorded as this multiple of the replica's usual latency, which
/// about doubles its smoothed latency.
const UNRESPONSIVE_PENALTY: u32 = 8;

impl Coordinator {
    /// Reads a key. Returns the validated record, including tombstones and expired values, or `None` if no
    /// queried replica has one. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the level is ANY, the node has not joined a cluster, the table was dropped, too few replicas
    /// are up or respond in time, or the result does not cover `request.after` (STALE).
    pub async fn get(&self, request: &GetRequest) -> Result<Option<RecordBytes>, Box<ClusterError>> {
        if request.consistency == Consistency::Any {
            return Err(read_at_any_error());
        }
        let mut started = self.core.runtime.mono();
        let access = (KeyAccess::Read, request.table.id, &request.key);
        let _in_flight = self.core.foreground.enter(&*self.core.runtime, started, access);
        let deadline = started.after(request.timeout);
        count(&self.core.stats.reads);
        let mut layout_retry = LayoutRetry::new(&self.core, deadline);
        let mut view = self.core.views.load();
        loop {
            let target = self.read_target(Arc::clone(&view), request)?;
            let mut executor =
                ReadExecutor::new(self, target, &request.key, ReadPurpose::Client, started..deadline);
            executor.slice = request.slice.as_ref();
            let result = executor.run(request.after.as_ref()).await;
            if result.is_ok() && executor.target.is_read_stale(&self.core) {
                // The result may rely on a set of layouts that this node has since acknowledged to be
                // outdated, so read again.
                self.core.runtime.event(
                    "read_stale_layout",
                    view.fence.newest.version,
                    executor.target.token.0,
                );
                if self.core.remaining(deadline).is_zero() {
                    return Err(executor.layout_changed());
                }
                (view, started) = (self.core.views.load(), self.core.runtime.mono());
                continue;
            }
            // Success and STALE are final. Any other error may be resolved by retrying under a newer view.
            if !matches!(&result, Err(error) if error.code != ErrorCode::Stale) {
                return result;
            }
            let Some(next) = layout_retry.next(&view, &executor.retry_reasons).await else { return result };
            (view, started) = (next, self.core.runtime.mono());
        }
    }

    /// Resolves the replicas of a client read under `view`. Fails if the table is unknown or too few replicas
    /// are up.
    pub(crate) fn read_target(
        &self,
        view: Arc<View>,
        request: &GetRequest,
    ) -> Result<RequestTarget, Box<ClusterError>> {
        let table = self.table_view(&view, &request.table)?;
        let Some(token) = view.newest_layout().map(|layout| layout.token(&table.def, &request.key)) else {
            return Err(Box::new(ClusterError::new(
                ErrorCode::NotReady,
                "this node does not know the ring yet",
            )));
        };
        let target = RequestTarget::of_read(view, table, token, request.consistency);
        target.check_reachable(&self.core, None)?;
        Ok(target)
    }
}

/// Returns the live replicas in query order. Preference goes to owners in the ring layout that serves reads,
/// then responsive replicas, then this node, then the local data centre and the lowest latency.
pub(crate) fn read_order(
    core: &ReplicationCore,
    view: &View,
    replicas: &ReplicaSet,
    now: MonoTime,
) -> SmallVec<[usize; 6]> {
    let me = core.me();
    let mut order = replicas.live_by(|index, host| {
        let peer = view.peers.get(&host).filter(|_| host != me);
        let is_silent = peer.is_some_and(|peer| peer.liveness.should_avoid(now));
        let (is_far, latency) = view.distance(host);
        (replicas.read_mask() & 1 << index == 0, is_silent, host != me, is_far, latency)
    });
    if core.runtime.buggify("read_order_reversed") {
        order.reverse();
    }
    order
}

impl<'a> ReadExecutor<'a> {
    pub fn new(
        coordinator: &'a Coordinator,
        target: RequestTarget,
        key: &'a Key,
        purpose: ReadPurpose,
        Range { start: started, end: deadline }: Range<MonoTime>,
    ) -> ReadExecutor<'a> {
        let core = &*coordinator.core;
        ReadExecutor {
            coordinator,
            core,
            key,
            slice: None,
            repairs_obsolete_tombstones: false,
            purpose,
            started,
            tracker: ReadTracker::new(target.needs.clone()),
            outcomes: SmallVec::from_elem(None, target.replicas.hosts.len()),
            deadline,
            speculative_delay: target.table.speculative_retry.delay(core.config.speculative_after),
            retry_reasons: RetryReasons::default(),
            order: read_order(core, &target.view, &target.replicas, started),
            queried: 0,
            calls: ReplicaCalls::new(),
            target,
        }
    }

    pub async fn run(&mut self, after: Option<&Seen>) -> Result<Option<RecordBytes>, Box<ClusterError>> {
        // With `after`, the local record must really be read, because it may be the one that covers the
        // context.
        if self.purpose != ReadPurpose::Client && after.is_none() {
            self.count_local_replica();
        }
        self.send_initial_requests();
        let mut record = self.await_responses().await?;
        if let Some(after) = after.filter(|seen| !seen.is_empty()) {
            record = boxed(self.await_context(record, after)).await?;
        }
        if let Some(Ok(view)) = record.as_ref().map(RecordBytes::view) {
            // Advance the hybrid clock, so that this node's next `last_write_wins` write is newer than the
            // record it returned.
            self.core.local.observe(view.written_max);
        }
        Ok(record)
    }

    /// Counts the local replica as responded without reading it: the write that follows reads it under the
    /// key's lock.
    fn count_local_replica(&mut self) {
        if let Some(index) = self.target.replicas.index_of(self.core.me()) {
            self.queried |= 1 << index;
            self.tracker.add_reply(index, ReadReply::Record(None));
            self.outcomes[index] = Some(ReplicaOutcome::Ok);
        }
    }

    /// Sends the initial requests to as many replicas as the level requires. A client read requests one full
    /// record and digests from the rest.
    fn send_initial_requests(&mut self) {
        let chosen = self.tracker.tally().choose(self.order.iter().copied());
        for at in 0..self.order.len() {
            if chosen & 1 << self.order[at] != 0 {
                let wanted = match self.purpose {
                    ReadPurpose::Client if self.queried != 0 => ReplicaReadKind::Digest,
                    _ => self.full_read_kind(),
                };
                self.query_replica(self.order[at], wanted, self.started);
            }
        }
        // A read before a write queries one extra replica, unless all chosen replicas have just responded.
        let hedges = self.purpose != ReadPurpose::Client && !self.responded_recently(chosen);
        if hedges || self.core.runtime.buggify("read_early_speculation") {
            self.query_next_replica();
        }
    }

    fn responded_recently(&self, replicas: Mask) -> bool {
        let RequestTarget { view, replicas: ReplicaSet { hosts, .. }, .. } = &self.target;
        let others = hosts.iter().enumerate().filter(|(i, host)| replicas & 1 << i != 0 && **host != view.me);
        others.filter_map(|(_, host)| view.peers.get(host)).all(|peer| peer.liveness.is_fresh(self.started))
    }

    /// Waits until the consistency level is met, and reconciles replicas that differ.
    async fn await_responses(&mut self) -> Result<Option<RecordBytes>, Box<ClusterError>> {
        // The cap leaves a second replica time to respond even if the client's timeout is short.
        let delay = self.speculative_delay.min(self.deadline.since(self.started) / FORCED_RETRY_DIVISOR);
        let mut timer = self.core.runtime.sleep(delay);
        let mut waits = 0;
        loop {
            match self.tracker.step() {
                step @ (ReadStep::Agreed | ReadStep::Differ) => match self.tracker.merged() {
                    Ok(merged) if step == ReadStep::Agreed || self.purpose != ReadPurpose::Client => {
                        return Ok(merged);
                    }
                    Ok(merged) => return boxed(self.reconcile(merged)).await,
                    Err(index) => {
                        // This replica's record cannot be decoded: count it as failed and re-evaluate.
                        self.record_outcome(index, ReplicaOutcome::Failed);
                        continue;
                    }
                },
                ReadStep::Fetch(replicas) => self.fetch(replicas),
                ReadStep::Impossible => return Err(self.failure_error()),
                ReadStep::Wait => {}
            }
            tokio::select! {
                biased;
                response = self.calls.next() => match response {
                    Some(response) => self.handle_response(response),
                    // A replica queried in place of a failed one may own the key in only one layout, so
                    // another may be needed.
                    None if self.query_next_replica() => {}
                    None => return Err(self.failure_error()),
                },
                () = &mut timer => {
                    let left = self.core.remaining(self.deadline);
                    if left.is_zero() {
                        return Err(self.failure_error());
                    }
                    waits += 1;
                    self.penalize_unresponsive();
                    // The first, early retry is subject to the speculation budget; later retries are always
                    // sent.
                    let early = waits == 1 && delay == self.speculative_delay;
                    let sent = (!early || self.may_speculate()) && self.query_next_replica();
                    if sent && early {
                        count(&self.core.stats.speculative_reads);
                        self.core.runtime.event("speculative_read", self.target.token.0, 0);
                    }
                    let more = self.order.iter().any(|i| self.queried & 1 << i == 0);
                    let wait = if more { (delay * 4).clamp(RETRY_INTERVAL_MIN, left.max(RETRY_INTERVAL_MIN)).min(left) } else { left };
                    timer = self.core.runtime.sleep(wait);
                }
            }
        }
    }

    /// Records a latency penalty for queried replicas that have not responded, so that later reads prefer
    /// others.
    fn penalize_unresponsive(&self) {
        for (index, host) in self.target.replicas.hosts.iter().enumerate() {
            if self.queried & 1 << index != 0
                && self.outcomes[index].is_none()
                && let Some(peer) = self.target.view.peers.get(host)
            {
                // The speculative delay alone may be below the latency of other peers, whose samples include
                // forwarded writes.
                let usual = Duration::from_nanos(peer.latency.nanos());
                peer.latency.observe(
                    self.speculative_delay.max(usual * UNRESPONSIVE_PENALTY).min(RETRY_INTERVAL_MIN),
                );
            }
        }
    }

    fn may_speculate(&self) -> bool {
        let stats = &self.core.stats;
        let mut reads = stats.reads.load(Ordering::Relaxed);
        if self.purpose != ReadPurpose::Client {
            reads += stats.writes.load(Ordering::Relaxed);
        }
        let extra = stats.speculative_reads.load(Ordering::Relaxed);
        // The constant allows about ten speculative reads before any budget has accumulated.
        extra * 100 <= reads * self.core.config.speculative_budget_percent + 1000
    }

    /// Queries the remaining replicas until the merged record includes every version in the client's causal
    /// context `after` (read-your-writes).
    async fn await_context(
        &mut self,
        record: Option<RecordBytes>,
        after: &Seen,
    ) -> Result<Option<RecordBytes>, Box<ClusterError>> {
        let row =
            self.slice.and_then(|slice| slice.ranges.first()?.as_single()).map_or(&[STATICS][..], |row| row);
        let covers = |record: &Option<RecordBytes>| {
            let has_seen = |record: &RecordBytes| match record.decode() {
                // The token belongs to the one row of the slice, or else to the static row.
                Ok(Record::Bundle(bundle)) => {
                    bundle.get(row).is_some_and(|row| row.context().covers_all(after))
                }
                record => record.is_ok_and(|record| record.context().covers_all(after)),
            };
            // A `last_write_wins` record has no causal context, so waiting could never make it cover one.
            record.as_ref().is_some_and(|record| record.is_last_write_wins() || has_seen(record))
        };
        if covers(&record) {
            return Ok(record);
        }
        for index in self.order.clone() {
            if self.queried & 1 << index == 0 {
                self.query_full(index);
            }
        }
        // A digest does not show which versions a replica has, so fetch the full records.
        self.fetch(self.tracker.digest_only());
        let mut timer = self.core.runtime.sleep(self.core.remaining(self.deadline));
        loop {
            match self.tracker.merged() {
                Ok(merged) if covers(&merged) && self.tracker.digest_only() == 0 => {
                    return if is_strong(self.target.level) {
                        self.reconcile(merged).await
                    } else {
                        Ok(merged)
                    };
                }
                Ok(_) => {}
                Err(index) => {
                    self.record_outcome(index, ReplicaOutcome::Failed);
                    continue;
                }
            }
            tokio::select! {
                biased;
                response = self.calls.next() => match response {
                    Some(response) => self.handle_response(response),
                    None => break,
                },
                () = &mut timer => break,
            }
        }
        let mut error = self.failure_error();
        error.code = ErrorCode::Stale;
        error.message = "no responding replica has the versions named by the AFTER token yet".into();
        Err(error)
    }

    fn fetch(&mut self, replicas: Mask) {
        for index in 0..self.target.replicas.hosts.len() {
            if replicas & 1 << index != 0 {
                self.tracker.refetch(index);
                self.query_full(index);
            }
        }
    }

    /// Requests the full record from the next replica not yet queried. Returns `false` if there is none.
    fn query_next_replica(&mut self) -> bool {
        let next = self.order.iter().copied().find(|i| self.queried & 1 << i == 0);
        if let Some(index) = next {
            self.query_full(index);
        }
        next.is_some()
    }

    /// Requests the full record from replica `index`.
    fn query_full(&mut self, index: usize) {
        self.query_replica(index, self.full_read_kind(), self.core.runtime.mono());
    }

    /// Returns the kind of read that asks a replica for its record rather than for a digest.
    fn full_read_kind(&self) -> ReplicaReadKind {
        match self.purpose {
            ReadPurpose::Client => ReplicaReadKind::Record,
            ReadPurpose::BeforeWrite(wanted) => wanted,
        }
    }

    fn query_replica(&mut self, index: usize, wanted: ReplicaReadKind, started: MonoTime) {
        self.queried |= 1 << index;
        let host = self.target.replicas.hosts[index];
        let kind = if host == self.core.me() {
            let response = self.core.local.read(self.target.address(self.key.as_bytes()), self.slice);
            ReadCallKind::Local {
                started: matches!(response, MaybeReady::Pending(_)).then_some(started),
                response,
            }
        } else if let Some(peer) = self.target.view.peers.get(&host) {
            let body = self.request_body(wanted);
            let timeout = self.deadline.since(started);
            let response = self.core.transport.call(peer.address, Lane::Request, body, timeout);
            ReadCallKind::Remote { started, response }
        } else {
            self.tracker.add_failure(index);
            return;
        };
        self.calls.push(ReadCall { index, kind });
    }

    fn request_body(&self, wanted: ReplicaReadKind) -> Bytes {
        let request = RequestRef::Read { at: self.target.address(self.key), wanted, slice: self.slice };
        request.encode(self.core.me(), self.target.view.fence)
    }

    fn handle_response(&mut self, (index, response): (usize, ReplicaReadResult)) {
        let outcome = match response {
            ReplicaReadResult::Local { started, response: Ok(record) } => {
                self.tracker.add_reply(index, ReadReply::Record(record));
                // Without these samples, the percentile would learn only from the speculative reads that win,
                // and fall until every read of the local disk is duplicated. A read that still waits for a peer
                // gives none, because it would pull the percentile below that peer's latency.
                if let Some(started) = started.filter(|_| self.tracker.step() != ReadStep::Wait) {
                    self.target.table.speculative_retry.observe(self.core.runtime.mono().since(started));
                }
                ReplicaOutcome::Ok
            }
            ReplicaReadResult::Local { response: Err(error), .. } => local_outcome(error),
            ReplicaReadResult::Remote { started, response } => {
                let now = self.core.runtime.mono();
                let took = now.since(started);
                if let Some(peer) = self.target.view.peers.get(&self.target.replicas.hosts[index]) {
                    peer.record_call(now, took, response.is_ok());
                }
                let outcome = self.handle_remote_response(index, response);
                // Only successful reads feed the percentile: a fast rejection would lower the speculative
                // delay.
                if outcome == ReplicaOutcome::Ok {
                    self.target.table.speculative_retry.observe(took);
                }
                outcome
            }
        };
        self.record_outcome(index, outcome);
    }

    fn record_outcome(&mut self, index: usize, outcome: ReplicaOutcome) {
        self.outcomes[index] = Some(outcome);
        if outcome != ReplicaOutcome::Ok {
            self.tracker.add_failure(index);
            // Replace the failed replica at once instead of waiting for the speculative retry timer.
            if self.tracker.step() != ReadStep::Agreed {
                self.query_next_replica();
            }
        }
    }

    fn handle_remote_response(
        &mut self,
        index: usize,
        response: Result<Bytes, TransportError>,
    ) -> ReplicaOutcome {
        match decode_response(response) {
            Ok(ReplicaResponse::Record(record)) => self.tracker.add_reply(index, ReadReply::Record(record)),
            Ok(ReplicaResponse::Digest(digest)) => self.tracker.add_reply(index, ReadReply::Digest(digest)),
            Ok(ReplicaResponse::Rejected(rejection)) => {
                self.record_rejection(index, &rejection);
                return outcome_of(&rejection);
            }
            Ok(_) => return ReplicaOutcome::Failed,
            Err(error) => return error.outcome(),
        }
        ReplicaOutcome::Ok
    }

    /// Records why replica `index` rejected the read, in case a retry with a newer ring layout or schema can
    /// succeed.
    pub(crate) fn record_rejection(&mut self, index: usize, rejection: &ReplicaRejection) {
        self.retry_reasons.record(&self.target.view, self.target.replicas.hosts[index], rejection);
    }

    /// Runs read repair with the merged record. At monotonic levels such as QUORUM, returns the record only
    /// once enough replicas store it for later reads at that level to see it.
    pub(crate) async fn reconcile(
        &mut self,
        merged: Option<RecordBytes>,
    ) -> Result<Option<RecordBytes>, Box<ClusterError>> {
        let before = match self.repairs_obsolete_tombstones {
            true => Micros(0),
            false => self.coordinator.purgeable_before(&self.target.table.def),
        };
        let needed = merged.as_ref().and_then(|all| without_obsolete(all, self.tracker.records(), before));
        let Some(needed) = needed else { return Ok(merged) };
        let missing = self.tracker.missing(&needed);
        // Slices can differ in nothing but obsolete tombstones, or where they were cut.
        if missing.is_empty() {
            return Ok(merged);
        }
        count(&self.core.stats.read_repairs);
        self.core.runtime.event(
            "read_repair",
            self.target.token.0,
            self.tracker.tally().done().count_ones().into(),
        );
        match self.repair(&needed, &missing).await {
            true => Ok(merged),
            false => {
                count(&self.core.stats.timeouts);
                let mut error = self.failure_error();
                error.message =
                    "read repair failed: replicas differ and too few could be repaired in time".into();
                Err(error)
            }
        }
    }

    pub(crate) fn failure_error(&self) -> Box<ClusterError> {
        self.target.failure(self.tracker.tally(), &self.outcomes).failed(KeyAccess::Read)
    }

    /// Returns the error of a read whose ring layout was replaced while it ran, with no time left to repeat
    /// it.
    pub(crate) fn layout_changed(&self) -> Box<ClusterError> {
        let mut error = self.failure_error();
        error.code = ErrorCode::ReadTimeout;
        error.message =
            "the ring topology changed during the read, and the read timed out before it could be retried"
                .into();
        error
    }

    /// Returns whether every replica of every active ring layout responded successfully.
    pub(crate) fn all_replicas_responded(&self) -> bool {
        self.tracker.tally().done() == self.target.replicas.all()
    }

    /// Returns the indexes of the live replicas in query order.
    pub(crate) fn order(&self) -> &[usize] {
        &self.order
    }
}
