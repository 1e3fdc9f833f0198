//! The lookup of a request id on the replicas, before its write gets a version.
//!
//! A `last_write_wins` write does not count as applied while its timestamp is older than a previously
//! acknowledged write. The coordinator assigns a later timestamp when replicas report this. If it missed
//! their responses, they report it again to the coordinator of the retry.

use crate::coordinator::Coordinator;
use crate::quorum::calls::{Call, CallResult};
use crate::quorum::errors::{not_applied, overloaded};
use crate::quorum::failure::FailureCause;
use crate::quorum::fanout::{Event, Fanout, Response, or_timer};
use crate::quorum::liveness::check_responsiveness;
use crate::quorum::target::RequestTarget;
use crate::quorum::tracker::QuorumProgress;
use bytes::Bytes;
use dunlin_peers::core::count;
use dunlin_peers::mask::Mask;
use dunlin_peers::message::claim::{Claim, ClaimReply};
use dunlin_peers::message::{
    KnownWrite, Lookup, ReplicaRequest, ReplicaResponse, RequestId, RequestIdLookup, WaitLimit, WriteMark,
};
use dunlin_peers::view::View;
use dunlin_peers::view::hedge::{HedgedOperation, Responsiveness};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{ClusterError, Consistency, ErrorCode, Key, MonoTime, ReplicaOutcome};
use std::time::Duration;

/// Maximum wait for the responses to a lookup whose write may go to hints instead. A quarter of the remaining time is
/// used if that is shorter.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// A call that looks up a request id: `LookupRequestId` or `Claim`.
pub(super) struct IdQuery(pub ReplicaRequest);

/// Combined replica responses to the lookups of one request id.
#[derive(Default)]
pub(super) struct LookupResponses {
    pub found: Option<KnownWrite>,
    /// Replicas that lack the write, or on which it has no effect. They have granted a claim, if one was requested.
    pub not_applied: Mask,
    /// Claims of other attempts that replicas have granted.
    pub held: Vec<Claim>,
    /// Replicas that reported those claims. They lack the write too.
    holders: Mask,
    /// Whether a replica already had a later timestamp when the write first arrived.
    was_superseded: bool,
    /// Whether a replica has another write with this id.
    is_reused: bool,
    /// Retry delay in milliseconds, from a node that knows the request id but could not read its record in time.
    pub busy: Option<u32>,
    /// Replicas whose last response was of that kind.
    busy_replicas: Mask,
}

impl LookupResponses {
    /// Records the response of the replica with this index, or of a node that is no replica but may still store the write.
    pub fn record(&mut self, index: Option<usize>, response: ClaimReply) {
        let replica: Mask = index.into_iter().collect();
        self.busy_replicas &= !replica;
        match response {
            ClaimReply::Found(Lookup::Applied(applied)) => {
                // The write may have been repeated with a later timestamp that reached only some replicas, so
                // keep the latest.
                let both = self.found.take().into_iter().chain([applied]);
                self.found = both.max_by_key(|known| (known.record.written_max(), known.mark.time()));
            }
            ClaimReply::Found(Lookup::Reused) => self.is_reused = true,
            ClaimReply::Found(Lookup::Unknown) => self.not_applied |= replica,
            ClaimReply::Found(Lookup::Superseded) => {
                self.not_applied |= replica;
                self.was_superseded |= index.is_some();
            }
            ClaimReply::Found(Lookup::Busy { retry_after_ms }) => {
                self.busy = Some(retry_after_ms);
                self.busy_replicas |= replica;
            }
            ClaimReply::Held(claim) => {
                self.holders |= replica;
                if !self.held.contains(&claim) {
                    self.held.push(claim);
                }
            }
            ClaimReply::Withdrawn => {}
        }
    }

    /// Returns whether the request id lookup can stop waiting for responses. A dot proves that the write was
    /// applied; a `last_write_wins` timestamp does not, because it may have lost to a later one on other
    /// replicas.
    pub fn is_conclusive(&self) -> bool {
        self.is_reused || matches!(self.found, Some(KnownWrite { mark: WriteMark::Dot(_), .. }))
    }

    /// Returns whether a replica has stored a write with this id.
    pub fn has_write(&self) -> bool {
        self.is_reused || self.found.is_some()
    }

    /// Returns the first attempt of the write, or `None` if the write must get a new version.
    ///
    /// Fails with OVERLOADED if the nodes that know the id cannot read the record in time, because the write
    /// might otherwise be applied twice. Fails with INVALID if the id belongs to another write of the key.
    pub fn into_known(self, target: &RequestTarget) -> Result<Option<KnownWrite>, Box<ClusterError>> {
        if self.is_reused && self.found.is_none() {
            let message = "the request id was already used for another write of this key: use a new id";
            return Err(not_applied(ErrorCode::Invalid, message, target.level));
        }
        if let (None, Some(retry_after_ms)) = (&self.found, self.busy) {
            return Err(too_busy(target.level, retry_after_ms));
        }

        // If the write was superseded on some replica and cannot have met its level on the rest, it must be
        // applied again.
        let lacking = self.not_applied | self.holders;
        let may_have_met_level = target.tally().possible_with(target.replicas.all() & !lacking);
        Ok(self.found.filter(|_| may_have_met_level || !self.was_superseded))
    }
}

/// Returns the lookup of the write of `key` with this id. `rows` are the suffixes of a bundle in a `siblings` table.
pub(crate) fn id_lookup(target: &RequestTarget, key: &Key, rows: &[Bytes], id: RequestId) -> RequestIdLookup {
    RequestIdLookup { at: target.address(key.clone()), id, rows: rows.to_vec(), limit: WaitLimit::HedgeDelay }
}

/// Returns the error for a write whose id a replica knows, but could not look up in time.
pub(super) fn too_busy(level: Consistency, retry_after_ms: u32) -> Box<ClusterError> {
    let message = "a replica is too busy to check whether this request was already applied: retry later \
                   with the same request id";
    overloaded(message, level, retry_after_ms)
}

impl Coordinator {
    /// Looks up a request id on the replicas, without claiming it. Returns `None` if no responding replica knows the
    /// write, or if it has yet to take effect.
    ///
    /// Fails like [`LookupResponses::into_known`], and with `applied=no` if too few replicas respond by `until`, unless
    /// hints can take the write. A replica that knows the id gets until `deadline`.
    pub(crate) async fn look_up(
        &self,
        target: &RequestTarget,
        mut request: RequestIdLookup,
        (until, deadline): (MonoTime, MonoTime),
    ) -> Result<Option<KnownWrite>, Box<ClusterError>> {
        let needs_level = target.level != Consistency::Any && !target.has_fallbacks();
        let end = |until: MonoTime| {
            let now = self.core.runtime.mono();
            if needs_level { until } else { now.after((deadline.since(now) / 4).min(WAIT_MAX)) }
        };
        let query = |request: &RequestIdLookup| IdQuery(ReplicaRequest::LookupRequestId(request.clone()));

        let mut lookup = LookupResponses::default();
        self.query_locally(target, &request, &mut lookup, deadline).await;
        let mut asked = self.query_replicas(target, (&query(&request), None), &mut lookup, end(until)).await;

        // Only nodes with slow disks know the id. They are worth waiting for, because this is certainly a retry.
        if lookup.found.is_none() && lookup.busy.is_some() {
            request.limit = WaitLimit::Deadline;
            let busy = lookup.busy.take();
            self.query_locally(target, &request, &mut lookup, deadline).await;
            let end = end(self.core.runtime.mono().after(self.core.remaining(deadline) / 2));
            asked = self.query_replicas(target, (&query(&request), None), &mut lookup, end).await;
            lookup.busy = lookup.busy.or(busy.filter(|_| !lookup.busy_replicas.is_empty()));
        }
        match (lookup.into_known(target)?, asked) {
            (None, Err(error)) if needs_level => Err(error),
            (known, _) => Ok(known),
        }
    }

    /// Looks up a request id on this node, whether or not it is a replica.
    pub(super) async fn query_locally(
        &self,
        target: &RequestTarget,
        request: &RequestIdLookup,
        lookup: &mut LookupResponses,
        deadline: MonoTime,
    ) {
        if let Ok(response) = self.lookup_request_id(request, self.core.remaining(deadline)).await {
            lookup.record(target.replicas.index_of(self.core.me()), ClaimReply::Found(response));
        }
    }

    /// Waits for as many replicas as the level needs, and for those that were busy. An attempt that failed may be on any
    /// replica, so the others in this data centre get the hedge delay, unless they are late. `own` is the call to this
    /// node; without it, this node has already responded.
    ///
    /// Fails with `applied=no` if too few have responded by `end`.
    pub(super) async fn query_replicas(
        &self,
        target: &RequestTarget,
        (query, own): (&IdQuery, Option<BoxFuture<'static, CallResult<ClaimReply>>>),
        lookup: &mut LookupResponses,
        end: MonoTime,
    ) -> Result<(), Box<ClusterError>> {
        if lookup.is_conclusive() {
            return Ok(());
        }
        let core = &self.core;
        let RequestTarget { view, replicas, .. } = target;
        let now = core.runtime.mono();

        let mut fanout = Fanout::new(core, target, end);
        fanout.responses.record_missing(!replicas.alive, ReplicaOutcome::Down);
        let others = replicas.index_of(view.me).map_or(Mask::ALL, |index| Mask::ALL.without(index));
        fanout.send(fanout.responses.uncalled() & target.readable() & others, query, now);
        match (replicas.index_of(view.me), own) {
            (Some(index), Some(own)) => fanout.add(index, own, now),
            _ => fanout.responses.record_missing(!others, ReplicaOutcome::Ok),
        }
        fanout.responses.record_missing(fanout.responses.uncalled(), ReplicaOutcome::NotAsked);

        let awaited = fanout.responses.awaited();
        let responsiveness = |index: &usize| check_responsiveness(core, view, replicas.hosts[*index], now);
        let silent: Mask =
            awaited.indexes().filter(|at| responsiveness(at) == Responsiveness::Silent).collect();
        // A write that hints can acknowledge does not need its silent replicas.
        if !silent.is_empty() && (target.level == Consistency::Any || target.has_fallbacks()) {
            fanout.responses.record_missing(silent, ReplicaOutcome::Timeout);
        }

        // A claim waits for an fsync, for which a slow replica would delay every write.
        let is_claim = matches!(query.0, ReplicaRequest::Claim(_));
        let is_expected = |index: &usize| {
            view.far_center(replicas.hosts[*index]).is_none()
                && (!is_claim || responsiveness(index) == Responsiveness::Normal)
        };
        let mut expected: Mask = (awaited & !silent).indexes().filter(is_expected).collect();
        let mut late = Mask::EMPTY;
        let required = lookup.busy_replicas;
        let mut timer =
            core.timer(core.hedge_delay(view, view.me, HedgedOperation::Read).min(end.since(now)));

        while !lookup.is_conclusive()
            && (fanout.responses.progress() == QuorumProgress::Pending
                || fanout.responses.awaited().intersects(expected | required))
        {
            match or_timer(fanout.next_response(), &mut timer).await {
                Event::Response(Response { index, result: Ok(reply), .. }) => {
                    lookup.record(Some(index), reply)
                }
                Event::Response(_) => {}
                Event::Timer if !core.remaining(end).is_zero() => {
                    late |= std::mem::take(&mut expected);
                    timer = core.timers.at(end);
                }
                Event::Timer | Event::Idle => break,
            }
        }

        // If no peer has responded, this node may be the slow one.
        if fanout.responses.tally().done().intersects(awaited & others) {
            fanout.record_slow(late);
        }
        if lookup.is_conclusive() || fanout.responses.progress() == QuorumProgress::Enough {
            return Ok(());
        }
        let failure = fanout.failure(FailureCause::TooFewReplies);
        if failure.is_timeout() {
            count(&core.stats.timeouts);
        }
        Err(failure.into_read_before_write_error(target.level))
    }
}

impl Call for IdQuery {
    type Reply = ClaimReply;
    type Local = BoxFuture<'static, CallResult<ClaimReply>>;

    fn encode(&self, view: &View) -> Bytes {
        view.encode(self.0.clone())
    }

    fn decode(response: ReplicaResponse) -> Option<ClaimReply> {
        match response {
            ReplicaResponse::Lookup(found) => Some(ClaimReply::Found(found)),
            ReplicaResponse::Claim(reply) => Some(reply),
            _ => None,
        }
    }
}
