//! Write path on the node that received the client's request.

use super::coordinate::expiry;
use super::errors::{
    ReplicaOutcomes, not_applied, not_started_error, outcome_of, rejection_error, rejection_of,
};
use super::local_update::{CoordinateError, CoordinatedWrite};
use super::replicate::WriteFanout;
use super::stale_layout::{LayoutRetry, RetryReasons};
use super::target::RequestTarget;
use super::{Coordinator, PutOutcome, PutRequest};
use crate::core::{CallError, count};
use crate::hot_keys::KeyAccess;
use crate::local::later_write;
use crate::message::{
    CoordinateRequest, IdempotentWrite, MergeReason, ReplicaRejection, ReplicaResponse, RequestRef, WriteMark,
};
use crate::quorum::{is_local, is_strong};
use crate::view::View;
use dunlin_transport::Lane;
use dunlin_types::error::WriteApplied;
use dunlin_types::limits::{TIMESTAMP_AHEAD_MAX_US, VALUE_BYTES_MAX};
use dunlin_types::record::LwwRecord;
use dunlin_types::runtime::{MaybeReady, boxed, timeout};
use dunlin_types::schema::ConflictMode;
use dunlin_types::trim::ValueKind;
use dunlin_types::{
    ClusterError, Consistency, Context, ErrorCode, HostId, Key, Micros, MonoTime, Record, RecordValue,
    ReplicaOutcome, TableDef,
};
use smallvec::SmallVec;
use std::sync::Arc;

/// Result of one attempt to have a replica coordinate a write.
enum Attempt {
    Done(Result<Context, Box<ClusterError>>),
    /// Nothing was applied. Holds the last replica's rejection, and the rejections that a retry with a newer
    /// ring layout or schema may resolve.
    Rejected(ReplicaRejection, RetryReasons),
}

impl Coordinator {
    /// Writes or deletes a key. Not cancel-safe: the write may still be applied after the future is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the request is invalid or exceeds a limit, or if too few replicas are up or acknowledge in
    /// time. The error's `applied` field says whether the write may have been applied.
    pub async fn put(&self, request: &PutRequest) -> Result<PutOutcome, Box<ClusterError>> {
        let started = self.core.runtime.mono();
        let access = (KeyAccess::Write, request.table.id, &request.key);
        let _in_flight = self.core.foreground.enter(&*self.core.runtime, started, access);
        let deadline = started.after(request.timeout);
        let level = request.consistency;
        let bytes = request.value.as_ref().map_or(0, |v| v.len());
        if bytes > VALUE_BYTES_MAX {
            let message =
                format!("the value is too large: {bytes} bytes, the limit is {VALUE_BYTES_MAX} bytes");
            return Err(not_applied(ErrorCode::TooLarge, message, level));
        }
        let ttl_s = request.ttl_s.unwrap_or(request.table.default_time_to_live_s);
        // The expiry is fixed here as an absolute time, so that every replica stores the same record.
        let expires = (ttl_s > 0 && request.value.is_some()).then(|| expiry(self.core.runtime.wall(), ttl_s));
        if request.table.conflicts == ConflictMode::LastWriteWins {
            self.put_latest(request, expires, deadline).await?;
            return Ok(PutOutcome { context: None });
        }
        let write = CoordinateRequest {
            table: request.table.id,
            key: request.key.clone(),
            value: request.value.clone(),
            expires,
            context: request.context.clone(),
            request_id: request.request_id,
            consistency: level,
            durability: request.durability,
        };
        let context = self.put_siblings(&write, &request.table, deadline).await?;
        Ok(PutOutcome { context: Some(context) })
    }

    /// Coordinates a `last_write_wins` write on this node, without reading the record first.
    ///
    /// A write that this node timestamps supersedes every earlier acknowledged write that shares a replica
    /// with it, regardless of clock skew. The local replica's timestamp is checked first, and if another
    /// replica reports a later one, the write is repeated with a timestamp after it. One repetition suffices:
    /// any write that arrives in between had not been acknowledged when this one began.
    async fn put_latest(
        &self,
        request: &PutRequest,
        expires: Option<Micros>,
        deadline: MonoTime,
    ) -> Result<(), Box<ClusterError>> {
        let core = &self.core;
        let level = request.consistency;
        if core.remaining(deadline).is_zero() {
            return Err(not_started_error(level));
        }
        let wall = core.runtime.wall();
        let written = self.write_time(request, wall)?;
        // A client-supplied timestamp is never adjusted.
        let adjusts_timestamp = request.timestamp.is_none();
        let target = self.target(core.views.load(), &request.table, &request.key, level)?;
        count(&core.stats.writes);
        let (table_id, token, key) = (target.table_id(), target.token, &request.key);
        let known = match request.request_id {
            // At level ANY the write may exist only as a hint, so the cached request id is trusted without
            // checking a record.
            Some(id) if level == Consistency::Any && self.requests.get(id, table_id, key).is_some() => {
                return Ok(());
            }
            Some(id) => boxed(self.find_duplicate(&target, key, id, deadline)).await?,
            None => None,
        };
        let is_replica = target.replicas.index_of(core.me()).is_some();
        let later = match adjusts_timestamp && is_replica && known.is_none() {
            true => self.written_locally_since(&target, key, written, deadline).await?,
            false => None,
        };
        let value = |written| RecordValue { written, expires, data: request.value.clone() };
        let stamped = |written| latest(core.me(), value(written), &target.table.def);
        let fanout_for = |(mark, record): (WriteMark, Record)| {
            let mut fanout =
                WriteFanout::new(self, Arc::clone(&target), (key, &record), request.durability, deadline);
            fanout.write.idempotent = request.request_id.map(|id| IdempotentWrite { id, mark });
            fanout
        };
        // A duplicate keeps its original timestamp, so that it cannot overwrite writes made after the first
        // attempt.
        let (is_new, written) =
            (known.is_none(), later.map_or(written, |later| core.clock.tick_after(later, wall)));
        let mut fanout =
            fanout_for(known.map_or_else(|| stamped(written), |known| (known.mark, known.record)));
        fanout.write.reason = match (is_new, adjusts_timestamp) {
            (true, true) => MergeReason::Write,
            (true, false) => MergeReason::TimestampedWrite.supported_at(target.view.revision),
            (false, _) => MergeReason::Repair,
        };
        let mut may_repeat = adjusts_timestamp && is_new;
        loop {
            let result = fanout.run().await;
            // A replica can verify a cached id against its record, whatever the outcome. Other nodes cache
            // only acknowledged writes.
            if let Some(write) = fanout.write.idempotent.filter(|_| result.is_ok() || is_replica) {
                self.requests.record(write, table_id, key);
            }
            let Some(later) = result?.filter(|_| may_repeat) else { return Ok(()) };
            core.runtime.event("write_superseded", token.0, 0);
            may_repeat = false;
            fanout = fanout_for(stamped(core.clock.tick_after(later, core.runtime.wall())));
            // The first round succeeded, so a failure of the second must not report `applied=no`.
            fanout.maybe_applied = true;
        }
    }

    /// Returns the local replica's timestamp of a key if it is at or after `since`.
    async fn written_locally_since(
        &self,
        target: &RequestTarget,
        key: &Key,
        since: Micros,
        deadline: MonoTime,
    ) -> Result<Option<Micros>, Box<ClusterError>> {
        let (core, level) = (&*self.core, target.level);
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

    /// Returns the timestamp of a `last_write_wins` write: the client's if supplied, otherwise this node's
    /// hybrid clock.
    fn write_time(&self, request: &PutRequest, wall: Micros) -> Result<Micros, Box<ClusterError>> {
        match request.timestamp {
            Some(at) if at.0 > wall.0.saturating_add(TIMESTAMP_AHEAD_MAX_US) => {
                let message = format!(
                    "timestamp {} is more than 60 s ahead of this node's clock: check the client's clock",
                    at.0
                );
                Err(not_applied(ErrorCode::Invalid, message, request.consistency))
            }
            Some(at) => Ok(at),
            None => Ok(self.core.clock.tick(wall)),
        }
    }

    /// Resolves the replicas of a write under `view`. Fails if the table is unknown or too few replicas are
    /// up.
    pub(super) fn target(
        &self,
        view: Arc<View>,
        def: &TableDef,
        key: &Key,
        level: Consistency,
    ) -> Result<Arc<RequestTarget>, Box<ClusterError>> {
        let table = self.table_view(&view, def).map_err(never_applied)?;
        let Some(token) = view.newest_layout().map(|layout| layout.token(def, key)) else {
            return Err(not_applied(ErrorCode::NotReady, "this node does not know the ring yet", level));
        };
        let target = RequestTarget::of_write(view, table, token, level);
        target.check_reachable(&self.core, Some(WriteApplied::No))?;
        Ok(Arc::new(target))
    }

    /// Has a live replica coordinate a write to a `siblings` table. Another replica is tried only if the
    /// previous one certainly applied nothing.
    async fn put_siblings(
        &self,
        request: &CoordinateRequest,
        def: &TableDef,
        deadline: MonoTime,
    ) -> Result<Context, Box<ClusterError>> {
        let level = request.consistency;
        let mut layout_retry = LayoutRetry::new(&self.core, deadline);
        let mut view = self.core.views.load();
        loop {
            let target = self.target(Arc::clone(&view), def, &request.key, level)?;
            let (rejection, reasons) = match self.attempt(&target, request, &layout_retry, deadline).await {
                Attempt::Done(result) => return result,
                Attempt::Rejected(rejection, reasons) => (rejection, reasons),
            };
            let Some(next) = layout_retry.next(&view, &reasons).await else {
                return Err(rejection_error(&rejection, level, self.retry_after_ms()));
            };
            view = next;
        }
    }

    async fn attempt(
        &self,
        target: &Arc<RequestTarget>,
        request: &CoordinateRequest,
        layout_retry: &LayoutRetry<'_>,
        deadline: MonoTime,
    ) -> Attempt {
        let RequestTarget { view, replicas, .. } = &**target;
        let mut outcomes: ReplicaOutcomes = SmallVec::from_elem(None, replicas.hosts.len());
        let mut reasons = RetryReasons::default();
        let mut last: Option<ReplicaRejection> = None;
        let mut unavailable: Option<Box<ClusterError>> = None;
        for index in self.coordinators(target).await {
            let host = replicas.hosts[index];
            let result = if host == self.core.me() {
                let write = CoordinatedWrite { request, sender: None, deadline };
                self.coordinate(write, Arc::clone(target)).await
            } else {
                match self.forward(view, host, request, deadline).await {
                    Ok(result) => result,
                    Err(CallError::NotSent(outcome)) => {
                        outcomes[index] = Some(outcome);
                        continue;
                    }
                    // The replica may have assigned a version already. Trying another could apply the write
                    // twice.
                    Err(CallError::Unknown(outcome)) => {
                        outcomes[index] = Some(outcome);
                        count(&self.core.stats.timeouts);
                        let error = target.failure(&target.tally(), &outcomes).outcome_unknown(host);
                        return Attempt::Done(Err(error));
                    }
                }
            };
            match result {
                Ok(context) => return Attempt::Done(Ok(context)),
                // The replica sees fewer live nodes than this node does and applied nothing, so try the next
                // one.
                Err(CoordinateError::Failed(error))
                    if host != self.core.me() && is_unavailable_and_not_applied(&error) =>
                {
                    unavailable = Some(error);
                }
                Err(CoordinateError::Failed(error)) => return Attempt::Done(Err(error)),
                Err(CoordinateError::Rejected(rejection)) => {
                    reasons.record(view, host, &rejection);
                    if reasons.has_newer_layout() || layout_retry.needs_schema_sync(&reasons) {
                        return Attempt::Rejected(rejection, reasons);
                    }
                    outcomes[index] = Some(outcome_of(&rejection));
                    last = Some(rejection);
                }
            }
        }
        match last {
            // Every live replica is still behind this node's newest layout.
            Some(rejection)
                if reasons.has_lagging_replica() && outcome_of(&rejection) == ReplicaOutcome::StaleLayout =>
            {
                return Attempt::Rejected(rejection, reasons);
            }
            // No replica coordinated, but the availability check passed: hints or fallback replicas can
            // satisfy the level.
            _ if target.level == Consistency::Any || replicas.alive == 0 => {
                return Attempt::Done(boxed(self.put_hinted(request.clone(), target, deadline)).await);
            }
            _ => {}
        }
        Attempt::Done(Err(self.not_coordinated_error(target, &outcomes, unavailable, last)))
    }

    /// Builds the error for a write that no replica applied, preferring an error or rejection reported by a
    /// replica.
    fn not_coordinated_error(
        &self,
        target: &RequestTarget,
        outcomes: &ReplicaOutcomes,
        unavailable: Option<Box<ClusterError>>,
        rejection: Option<ReplicaRejection>,
    ) -> Box<ClusterError> {
        let tally = target.tally();
        let failure = target.failure(&tally, outcomes);
        match (unavailable, rejection) {
            (Some(error), _) => error,
            (None, Some(rejection)) => failure.rejected(&rejection, self.retry_after_ms()),
            (None, None) => {
                count(&self.core.stats.unavailable);
                let mut error = failure.unavailable(Some(WriteApplied::No));
                if outcomes.contains(&Some(ReplicaOutcome::Overloaded)) {
                    error.code = ErrorCode::Overloaded;
                    error.retry_after_ms = Some(self.retry_after_ms());
                }
                error
            }
        }
    }

    async fn forward(
        &self,
        view: &View,
        host: HostId,
        request: &CoordinateRequest,
        deadline: MonoTime,
    ) -> Result<Result<Context, CoordinateError>, CallError> {
        let Some(peer) = view.peers.get(&host) else {
            return Err(CallError::NotSent(ReplicaOutcome::Unreachable));
        };
        count(&self.core.stats.forwarded_writes);
        self.core.runtime.event("write_forwarded", host.short(), 0);
        let body = RequestRef::Coordinate(request).encode(self.core.me(), view.fence);
        match self.core.call(peer, Lane::Request, body, self.core.remaining(deadline)).await? {
            ReplicaResponse::Coordinated(Ok(context)) => Ok(Ok(context)),
            ReplicaResponse::Coordinated(Err(error)) => Ok(Err(CoordinateError::Failed(error))),
            ReplicaResponse::Rejected(rejection) => Ok(Err(CoordinateError::Rejected(rejection))),
            // The request was sent, so an unexpected response does not prove that nothing was applied.
            _ => Err(CallError::Unknown(ReplicaOutcome::Failed)),
        }
    }

    /// Returns the live replicas in the order in which they are tried as coordinator.
    ///
    /// Preference goes to owners in the read layout (they have all the data), then serving nodes, then this
    /// node, then the nearest. Unresponsive replicas come last. At a `LOCAL_*` level only replicas in this
    /// node's data centre qualify, because a remote one would treat its own data centre as local.
    async fn coordinators(&self, target: &RequestTarget) -> SmallVec<[usize; 6]> {
        let RequestTarget { view, replicas, level, .. } = target;
        let me = self.core.me();
        let prefer_remote = self.core.runtime.buggify("forward_although_replica");
        let mut order = replicas.live_by(|index, host| {
            let in_read_layout = replicas.read_mask() & 1 << index != 0;
            let not_serving = view.not_serving.contains_key(&host);
            let (is_far, latency) = view.distance(host);
            // At a weak level a write supersedes only what its coordinator stores, so successive writes must
            // pick the same coordinator. Latency varies and is therefore ignored.
            let latency = is_strong(*level).then_some(latency);
            (!in_read_layout, not_serving, (host != me) != prefer_remote, is_far, latency)
        });
        if is_local(*level) {
            order.retain(|index| !view.distance(replicas.hosts[*index]).0);
        }
        self.core.order_by_liveness(view, replicas, order).await
    }
}

/// Returns whether a write failed for lack of live replicas, before anything was applied.
fn is_unavailable_and_not_applied(error: &ClusterError) -> bool {
    error.code == ErrorCode::Unavailable && error.applied == Some(WriteApplied::No)
}

/// Builds the record of a `last_write_wins` write, and the [`WriteMark`] (its timestamp) by which a retry is
/// recognised.
fn latest(host: HostId, value: RecordValue, table: &TableDef) -> (WriteMark, Record) {
    let mark = WriteMark::Time(value.written);
    let latest = match table.value_kind {
        ValueKind::Row => LwwRecord::row(host, &value),
        ValueKind::Plain => LwwRecord::new(host, value),
    };
    (mark, Record::Latest(latest))
}

fn never_applied(mut error: Box<ClusterError>) -> Box<ClusterError> {
    error.applied = Some(WriteApplied::No);
    error
}
