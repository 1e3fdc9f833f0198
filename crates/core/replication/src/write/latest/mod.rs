//! Writes to `last_write_wins` tables.

mod nested_ranges;

use super::dedup::claim::{ClaimOutcome, FirstCopy, IdentifiedWrite};
use super::dedup::offer::{Setback, offer};
use super::replicate::WriteFanout;
use super::replicate::kind::WriteKind;
use super::version::Versioner;
use crate::coordinator::idempotency_cache::WriteName;
use crate::coordinator::{Coordinator, PutOutcome, PutRequest, WriteTime};
use crate::quorum::errors::{not_started_error, rejection_error};
use crate::quorum::stale_layout::LayoutRetry;
use crate::quorum::target::RequestTarget;
use dunlin_peers::core::count;
use dunlin_peers::message::RequestId;
use dunlin_peers::store::local::later_write;
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_types::runtime::{MaybeReady, boxed, timeout};
use dunlin_types::{ClusterError, Consistency, Key, Micros, MonoTime, RecordBytes};
use std::sync::Arc;
use std::time::Duration;

/// Result of comparing the timestamp of a write with that of the local replica, before the write is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LocalTimestamp {
    /// The write need not exceed any local timestamp.
    Earlier,
    /// The local replica has this timestamp, which the write must exceed.
    Later(Micros),
    /// The disk is slow. The local replica must compare the timestamps before it acknowledges, like any other.
    Unread,
}

/// A client's write, with the key and the time of its record.
#[derive(Clone, Copy)]
struct LatestWrite<'a> {
    request: &'a PutRequest,
    key: &'a Key,
    time: WriteTime,
    deadline: MonoTime,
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
        time: WriteTime,
        deadline: MonoTime,
    ) -> Result<PutOutcome, Box<ClusterError>> {
        let core = &self.core;
        let level = request.consistency;
        let key = &request.key()?;
        if core.remaining(deadline).is_zero() {
            return Err(not_started_error(level));
        }
        let target = self.client_target(core.views.load(), &request.table, key, level, request.is_strict)?;
        count(&core.stats.writes);

        let write = LatestWrite { request, key, time, deadline };
        match request.request_id {
            Some(id) => boxed(self.put_latest_once(write, target, id)).await,
            None => {
                self.send_latest(write, &target, ClaimOutcome::Unclaimed).await.map_err(Setback::into_error)
            }
        }
    }

    /// Like [`Coordinator::put_latest`], for a write with a request id. [`crate::write::dedup`] has the protocol.
    async fn put_latest_once(
        &self,
        write: LatestWrite<'_>,
        mut target: Arc<RequestTarget>,
        id: RequestId,
    ) -> Result<PutOutcome, Box<ClusterError>> {
        let LatestWrite { request, key, deadline, .. } = write;
        let PutRequest { ref table, consistency: level, durability, is_strict, .. } = *request;
        // At level ANY the write may exist only as a hint, so the cached request id is trusted without
        // checking a record. A replica must check, because it also caches the ids of failed writes.
        if level == Consistency::Any
            && target.replicas.index_of(self.core.me()).is_none()
            && self.requests.get(WriteName::new(id, table.id, key)).is_some()
        {
            return Ok(PutOutcome::default());
        }

        let first_copy = if request.needs_timestamp() { FirstCopy::Acceptor } else { FirstCopy::Anywhere };
        let mut layout_retry = LayoutRetry::new(&self.core, deadline);
        let mut restarts = 0;
        loop {
            let identified =
                IdentifiedWrite { target: &target, key, rows: &[], id, durability, first_copy, restarts };
            let admission = self.admit_attempt(identified, (deadline, deadline)).await?;
            let view = match self.send_latest(write, &target, admission).await {
                Ok(outcome) => return Ok(outcome),
                Err(setback) => setback.next_view(&mut layout_retry, &target.view).await?,
            };
            target = self.client_target(view, table, key, level, is_strict)?;
            restarts += 1;
        }
    }

    async fn send_latest(
        &self,
        LatestWrite { request, key, mut time, deadline }: LatestWrite<'_>,
        target: &Arc<RequestTarget>,
        admission: ClaimOutcome,
    ) -> Result<PutOutcome, Setback> {
        let core = &self.core;
        let level = request.consistency;
        let (mut known, mut attempt) = admission.into_parts();

        // Invariant V12: only a server's timestamp is compared with the stored ones.
        let adjusts = request.needs_timestamp() && known.is_none();
        let mut local = LocalTimestamp::Earlier;
        if adjusts {
            local = self.written_locally_since(target, key, time.written, deadline).await?;
        }
        if let LocalTimestamp::Later(later) = local {
            time.written = core.node.clock.tick_after(later, time.wall);
        }

        let is_retry = known.is_some();
        let mut fallbacks = 0;
        for is_repeated in [false, true] {
            // The block drops the decoded record before the write waits for its replicas.
            let mut fanout = {
                let mut write = match known.take() {
                    Some(known) => Versioner::new(core, &request.table).repeat(request, *known, time.wall),
                    None => Versioner::new(core, &request.table).timestamp(request, time),
                };
                if request.ranges().next().is_some() {
                    let at = (&request.table, &request.mutation.partition);
                    write.record = boxed(self.split_nested_ranges(at, write.record, level, deadline)).await;
                }
                let kind =
                    WriteKind::LastWriteWins { request, write: &write, is_repeated: is_repeated || is_retry };
                WriteFanout::new(
                    self,
                    Arc::clone(target),
                    (key, RecordBytes::from_record(&write.record)),
                    kind,
                    deadline,
                )
            };
            if let Some(attempt) = attempt.take() {
                if !attempt.begin_offer() {
                    return Err(Setback::preempted(target));
                }
                boxed(offer(&mut fanout, *attempt, None)).await?;
            }
            fanout.compares_locally = local == LocalTimestamp::Unread && !is_repeated;
            let result = fanout.run().await;
            fanout.cache_request_id(target, result.is_ok());
            fallbacks = fallbacks.max(fanout.fallbacks());

            let Some(later) = result?.filter(|later| adjusts && !is_repeated && *later >= time.written)
            else {
                break;
            };
            core.runtime.event("write_superseded", target.token.0, 0);
            time.written = core.node.clock.tick_after(later, core.runtime.wall());
            debug_assert!(
                time.written > later || later.0 == u64::MAX,
                "invariant V12: the repetition supersedes what a replica reported"
            );
        }
        Ok(PutOutcome { context: None, fallbacks })
    }

    /// Compares the local replica's timestamp of a key with `since`. If the other replicas can meet the level, waits for
    /// the disk only for the hedge delay, and not at all if this node is slow.
    pub(crate) async fn written_locally_since(
        &self,
        target: &RequestTarget,
        key: &Key,
        since: Micros,
        deadline: MonoTime,
    ) -> Result<LocalTimestamp, Box<ClusterError>> {
        let core = &*self.core;
        let level = target.level;
        if target.replicas.index_of(core.me()).is_none() {
            return Ok(LocalTimestamp::Earlier);
        }

        let view = &*target.view;
        let is_needed = || !target.is_met_by(|host| host != view.me && view.is_alive(host));
        let found = match core.local.store.written_since(target.address(key.as_bytes()), since) {
            MaybeReady::Ready(found) => Some(found.into_inner()),
            MaybeReady::Pending(read) => {
                let now = core.runtime.mono();
                let wait = if is_needed() {
                    deadline.since(now)
                } else if core.is_slow(view, view.me, now) {
                    Duration::ZERO
                } else {
                    core.hedge_delay(view, view.me, HedgedOperation::Read).min(deadline.since(now) / 4)
                };
                boxed(timeout(&*core.runtime, wait, read)).await
            }
        };

        match found.map(later_write) {
            Some(Ok(later)) => Ok(later.map_or(LocalTimestamp::Earlier, LocalTimestamp::Later)),
            _ if !is_needed() => Ok(LocalTimestamp::Unread),
            Some(Err(error)) => Err(rejection_error(&error.into(), level)),
            None => Err(not_started_error(level)),
        }
    }
}
