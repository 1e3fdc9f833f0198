//! Coordination of a `siblings` write by one of its replicas.
//!
//! The replica first reads other replicas if the write depends on their state. It then reads, merges and
//! writes its local record atomically, which assigns the write's dot, and sends the merged record to the
//! other replicas.

use super::Coordinator;
use super::assign_version::{PriorState, Version};
use super::errors::not_applied;
use super::local_update::{CoordinateError, CoordinatedWrite};
use super::read_before_write::PriorRead;
use super::replicate::WriteFanout;
use super::target::RequestTarget;
use crate::core::count;
use crate::hints::HintDurability;
use crate::message::{CoordinateRequest, IdempotentWrite, ReplicaRejection, WriteMark};
use crate::store::Updated;
use crate::trace;
use dunlin_ring::Fence;
use dunlin_types::error::WriteApplied;
use dunlin_types::record::{LwwRecord, SiblingSet};
use dunlin_types::row::Row;
use dunlin_types::runtime::boxed;
use dunlin_types::trim::ValueKind;
use dunlin_types::{
    ClusterError, Consistency, Context, Dot, ErrorCode, HostId, Micros, MonoTime, NotReadyReason, Record,
    RecordBytes, RecordValue,
};
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Coordinator {
    /// Coordinates a write forwarded by another node, which waits for the response until `deadline`.
    pub(crate) async fn coordinate_forwarded(
        &self,
        request: CoordinateRequest,
        sender: (HostId, Fence),
        deadline: MonoTime,
    ) -> Result<Context, CoordinateError> {
        let core = &self.core;
        let view = core.views.load();
        core.views.check(&view, sender, Fence::check_forwarded_write).map_err(CoordinateError::Rejected)?;
        let Some(table) = view.table(request.table).cloned() else {
            return Err(CoordinateError::Rejected(ReplicaRejection::UnknownTable));
        };
        let Some(token) = view.newest_layout().map(|layout| layout.token(&table.def, &request.key)) else {
            return Err(CoordinateError::Rejected(ReplicaRejection::NotServing(NotReadyReason::Joining)));
        };
        let target = RequestTarget::of_write(view, table, token, request.consistency);
        let write = CoordinatedWrite { request: &request, sender: Some(&sender), deadline };
        self.coordinate(write, Arc::new(target)).await
    }

    /// Coordinates a write to a `siblings` table on one of the key's replicas.
    pub(super) async fn coordinate(
        &self,
        write: CoordinatedWrite<'_>,
        mut target: Arc<RequestTarget>,
    ) -> Result<Context, CoordinateError> {
        let (core, request, deadline) = (&self.core, write.request, write.deadline);
        self.admit(&write, &mut target)?;
        count(&core.stats.writes);
        let known = match request.request_id {
            Some(id) => boxed(self.find_duplicate(&target, &request.key, id, deadline))
                .await
                .map_err(CoordinateError::Failed)?,
            None => None,
        };
        // A retry of a known write creates no new version, so it needs no read before the write.
        let prior = match (known, PriorRead::of(request, &target, core.me())) {
            (Some(known), _) => PriorState::Duplicate(known),
            (None, Some(read)) => {
                let observed = boxed(self.read_before_write(request, read, &target, deadline)).await;
                observed.map_err(CoordinateError::Failed)?
            }
            (None, None) => PriorState::Nothing,
        };
        let applied = self.update_locally(&write, &mut target, prior).await?;
        let (mut fanout, client_context) = self.fanout_of(request, target, applied, deadline);
        fanout.run().await.map_err(CoordinateError::Failed)?;
        Ok(client_context)
    }

    /// Returns the [`WriteFanout`] that will send a locally applied write to the other replicas, and the causal
    /// context for the client.
    fn fanout_of(
        &self,
        request: &CoordinateRequest,
        target: Arc<RequestTarget>,
        (Updated { record, durable }, version): (Updated, Version),
        deadline: MonoTime,
    ) -> (WriteFanout<'_>, Context) {
        let CoordinateRequest { ref key, ref context, request_id, durability, .. } = *request;
        let idempotent = request_id.map(|id| IdempotentWrite { id, mark: version.mark() });
        let new_dot = version.new_dot();
        let gc_grace_s = target.table.def.gc_grace_s;
        let mut fanout = WriteFanout::new(self, target, (key, &record), durability, deadline);
        let client_context = match idempotent.filter(|_| new_dot.is_none()) {
            Some(write) => duplicate_write_context(context.clone(), write),
            None => new_write_context(new_dot, &record, context.as_ref()),
        };
        // An upsert supersedes all local siblings, so only a write with a context can leave any.
        let concurrent_dot = new_dot.filter(|_| context.is_some());
        fanout.detached_write =
            concurrent_dot.and_then(|dot| detached_for_hints(dot, &record, &client_context, gc_grace_s));
        fanout.write.idempotent = idempotent;
        // The fanout awaits the local commit log write together with the remote calls, so that they overlap.
        fanout.durable = Some(trace::local_span("commit log write", || durable));
        (fanout, client_context)
    }

    /// Stores a write that no replica can coordinate as hints only.
    ///
    /// The node that received the write assigns the version, using an actor that represents no local replica.
    /// The hints are fsynced: at level ANY on this node, and in a sloppy-quorum keyspace on as many fallback
    /// replicas as the level requires.
    pub(super) async fn put_hinted(
        &self,
        request: CoordinateRequest,
        target: &Arc<RequestTarget>,
        deadline: MonoTime,
    ) -> Result<Context, Box<ClusterError>> {
        let (core, level) = (&self.core, target.level);
        if core.remaining(deadline).is_zero() {
            return Err(not_applied(
                ErrorCode::WriteTimeout,
                "the write timed out before a hint could be stored",
                level,
            ));
        }
        // No replica is reachable, so only this node's idempotency cache can detect a duplicate.
        let known = request.request_id.and_then(|id| self.requests.get(id, request.table, &request.key));
        if let Some(write) = known {
            return Ok(duplicate_write_context(request.context, write));
        }
        let value = RecordValue {
            written: core.clock.tick(core.runtime.wall()),
            expires: request.expires,
            data: request.value,
        };
        let counter = core.dots.fetch_add(1, Ordering::Relaxed) + 1;
        // This write bypasses the local replica. Under the node's usual actor, a later version vector entry
        // would cover its dot and supersede it unseen.
        let dot = Dot { actor: core.actor.non_replica_actor(), counter };
        let columns = (target.table.def.value_kind == ValueKind::Row)
            .then(|| target.table.def.regulars().len())
            .filter(|_| value.data.is_some());
        // A partial row write inherits the cells it does not set, which are unavailable here. It therefore
        // supersedes nothing.
        let is_partial = columns.is_some_and(|columns| Row::lacks_cells(&value, columns));
        let given = request.context.filter(|_| !is_partial).unwrap_or_default();
        let value = if columns.is_some() { LwwRecord::row(core.me(), &value).value } else { value };
        let record = Record::Siblings(SiblingSet::detached(&given, dot, value));
        let idempotent = request.request_id.map(|id| IdempotentWrite { id, mark: WriteMark::Dot(dot) });
        let (table_id, key) = (request.table, request.key.clone());
        if level == Consistency::Any {
            let others: SmallVec<[HostId; 6]> =
                target.replicas.hosts.iter().copied().filter(|host| *host != core.me()).collect();
            let stored = self.hints.add_synced(&others, &target.address(key.clone()), &record).await;
            require_durable_hint(stored, level)?;
        } else {
            count(&core.stats.writes);
            let mut fanout =
                WriteFanout::new(self, Arc::clone(target), (&key, &record), request.durability, deadline);
            fanout.write.idempotent = idempotent;
            fanout.run().await?;
        }
        // Cache the request id only after success: a cache hit above is reported as an acknowledged write.
        if let Some(write) = idempotent {
            self.requests.record(write, table_id, &key);
        }
        let mut context = given;
        context.add_dot(dot);
        Ok(context)
    }
}

/// Succeeds only if the hint is durable and can therefore count as the write's acknowledgement.
fn require_durable_hint(stored: HintDurability, level: Consistency) -> Result<(), Box<ClusterError>> {
    if stored == HintDurability::Durable {
        return Ok(());
    }
    let mut error =
        not_applied(ErrorCode::Unavailable, "no replica is up and no hint could be stored", level);
    // A hint whose write or fsync failed may still be found after a restart and be delivered.
    if stored == HintDurability::Unknown {
        error.code = ErrorCode::WriteFailure;
        error.applied = Some(WriteApplied::Maybe);
    }
    Err(error)
}

/// Returns the causal context for the response to a retry of an already applied write: the client's context
/// plus the dot of the first attempt.
///
/// The versions that an upsert superseded are no longer known. Returning a smaller context than the first
/// response is safe.
fn duplicate_write_context(given: Option<Context>, write: IdempotentWrite) -> Context {
    let mut context = given.unwrap_or_default();
    if let WriteMark::Dot(dot) = write.mark {
        context.add_dot(dot);
    }
    context
}

/// Returns the causal context for the response to a new write: the client's context plus the new dot, or the
/// record's whole context if the client sent none.
fn new_write_context(new_dot: Option<Dot>, record: &Record, given: Option<&Context>) -> Context {
    let Record::Siblings(set) = record else { return Context::new() };
    match given {
        None => set.seen().clone(),
        Some(given) => {
            // Not the record's context: that covers siblings which the client has not read, and its next
            // write would supersede them.
            let mut context = given.clone();
            if let Some(dot) = new_dot {
                context.add_dot(dot);
            }
            context
        }
    }
}

/// Returns a record with only the new write, for use in hints, if the full record has a sibling older than
/// half of the table's `gc_grace`. A hint containing that sibling would soon be too old to deliver.
fn detached_for_hints(dot: Dot, record: &Record, context: &Context, gc_grace_s: u32) -> Option<RecordBytes> {
    let Record::Siblings(set) = record else { return None };
    let (_, value) = set.values().iter().find(|(other, _)| *other == dot)?;
    let old = value.written.0.saturating_sub(u64::from(gc_grace_s) * 1_000_000 / 2);
    let is_old = |(other, value): &(Dot, RecordValue)| *other != dot && value.written.0 <= old;
    let detached =
        || RecordBytes::from_record(&Record::Siblings(SiblingSet::detached(context, dot, value.clone())));
    set.values().iter().any(is_old).then(detached)
}

/// Returns the expiry time of a value written at `now` with a TTL of `ttl_s` seconds.
pub(super) fn expiry(now: Micros, ttl_s: u32) -> Micros {
    Micros(now.0.saturating_add(u64::from(ttl_s) * 1_000_000))
}
