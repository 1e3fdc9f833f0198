//! The claim of a request id, which lets only one attempt of a write assign a version (invariant V21).
//!
//! A replica grants one claim at a time, and an attempt needs the grants of a quorum. It takes the place of another attempt
//! only after that one has been revoked: by its coordinator, or by every replica that could accept its offer.

use super::lookup::{IdQuery, LookupResponses, id_lookup, too_busy};
use crate::coordinator::Coordinator;
use crate::coordinator::idempotency_cache::{IdempotencyCache, WriteName};
use crate::quorum::calls::{Call, ReplicaCalls, ReplicaError};
use crate::quorum::errors::write_error;
use crate::quorum::target::RequestTarget;
use bytes::Bytes;
use dunlin_peers::core::{count, decode_response};
use dunlin_peers::mask::Mask;
use dunlin_peers::message::claim::{Claim, ClaimReply, ClaimRequest, ClaimStep};
use dunlin_peers::message::{
    CLAIM_REVISION, KnownWrite, Lookup, ReplicaRequest, RequestId, RequestIdLookup, WaitLimit,
};
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_transport::Lane;
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::{BoxFuture, boxed, timeout};
use dunlin_types::{ClusterError, Consistency, Dot, Durability, ErrorCode, HostId, Key, MonoTime};
use futures::{FutureExt, TryFutureExt};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A write with a request id.
#[derive(Clone, Copy)]
pub(crate) struct IdentifiedWrite<'a> {
    pub target: &'a RequestTarget,
    pub key: &'a Key,
    /// Key suffixes of the rows, if the write is a bundle in a `siblings` table.
    pub rows: &'a [Bytes],
    pub id: RequestId,
    pub durability: Durability,
    pub first_copy: FirstCopy,
    /// Number of attempts that this request has made before. Each makes it wait longer for other attempts.
    pub restarts: u32,
}

/// The place in which a new version of a write is first stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FirstCopy {
    /// A replica that accepts its [offer](super::offer).
    Acceptor,
    /// The batch log.
    BatchLog,
    /// Any node, because all attempts have the same version: the client's timestamp.
    Anywhere,
}

/// The next step that an attempt of a write may take.
pub(crate) enum ClaimOutcome {
    /// It sends the version of an earlier attempt again.
    Duplicate(Box<KnownWrite>),
    /// It assigns a version, and stores that like a write without an id.
    Unclaimed,
    /// It assigns a version, and offers that.
    Claimed(Box<ClaimedAttempt>),
}

impl ClaimOutcome {
    fn of(known: Option<KnownWrite>) -> ClaimOutcome {
        known.map_or(ClaimOutcome::Unclaimed, |known| ClaimOutcome::Duplicate(Box::new(known)))
    }

    /// Returns the earlier attempt, or the one that has the claim.
    pub fn into_parts(self) -> (Option<Box<KnownWrite>>, Option<Box<ClaimedAttempt>>) {
        match self {
            ClaimOutcome::Duplicate(known) => (Some(known), None),
            ClaimOutcome::Unclaimed => (None, None),
            ClaimOutcome::Claimed(attempt) => (None, Some(attempt)),
        }
    }
}

/// An attempt that this node coordinates. If it is dropped before it is offered, it never takes effect.
pub(crate) struct ClaimedAttempt {
    requests: Arc<IdempotencyCache>,
    pub name: WriteName,
    pub claim: Claim,
    /// The acceptors that get the offer. The others get the record once it is accepted.
    pub recipients: Vec<HostId>,
}

impl ClaimedAttempt {
    /// Records that other nodes may store the version from now on. Returns `false` if the attempt was revoked first.
    pub fn begin_offer(&self) -> bool {
        self.requests.change(self.name, |state| {
            let is_revoked = state.is_revoked(self.claim.attempt);
            state.set_unoffered(self.claim.attempt, is_revoked);
            !is_revoked
        })
    }

    /// Records that no node has stored the version, or will.
    pub fn record_refused(&self) {
        self.requests.change(self.name, |state| state.set_unoffered(self.claim.attempt, true));
    }
}

impl Drop for ClaimedAttempt {
    fn drop(&mut self) {
        self.requests.change(self.name, |state| state.end_attempt(self.claim.attempt));
    }
}

impl IdentifiedWrite<'_> {
    /// Returns whether the write claims its id: any two sets of replicas that meet its level must have one in common.
    fn takes_claim(&self) -> bool {
        let target = self.target;
        self.first_copy != FirstCopy::Anywhere
            && target.level != Consistency::Any
            && !target.has_fallbacks()
            && target.needs.iter().all(|need| 2 * need.required > need.members.count())
            && target.view.revision >= CLAIM_REVISION
    }

    fn lookup(&self, limit: WaitLimit) -> RequestIdLookup {
        RequestIdLookup { limit, ..id_lookup(self.target, self.key, self.rows, self.id) }
    }

    /// Returns the other live replicas that count for the level or, if it has none, this node.
    fn acceptors(&self) -> Vec<HostId> {
        let RequestTarget { view, replicas, .. } = self.target;
        let live = self.target.hosts(self.target.counted() & replicas.alive);
        let others: Vec<_> = live.filter(|host| *host != view.me).collect();
        if others.is_empty() { vec![view.me] } else { others }
    }
}

impl Coordinator {
    /// Finds out whether a write with a request id may get a new version. If too few replicas respond by `until`, it
    /// fails with `applied=no`. If they know of another attempt, it takes until `deadline`.
    ///
    /// Fails with `applied=maybe` if the outcome of another attempt stays unknown, with OVERLOADED if the nodes that know
    /// the id cannot read the record in time, and with INVALID if the id belongs to another write of the key.
    pub(crate) async fn admit_attempt(
        &self,
        write: IdentifiedWrite<'_>,
        (until, deadline): (MonoTime, MonoTime),
    ) -> Result<ClaimOutcome, Box<ClusterError>> {
        let admission = if write.takes_claim() {
            self.claim(write, (until, deadline)).await?
        } else {
            let known =
                self.look_up(write.target, write.lookup(WaitLimit::HedgeDelay), (until, deadline)).await?;
            ClaimOutcome::of(known)
        };
        if let ClaimOutcome::Duplicate(_) = admission {
            self.core.runtime.event("request_deduplicated", write.target.token.0, 0);
        }
        Ok(admission)
    }

    async fn claim(
        &self,
        write: IdentifiedWrite<'_>,
        (mut until, deadline): (MonoTime, MonoTime),
    ) -> Result<ClaimOutcome, Box<ClusterError>> {
        let (core, target) = (&self.core, write.target);
        let hedge_delay = target.hedge_delay(core, target.counted(), HedgedOperation::Write);
        let (mut pause, mut limit) =
            (hedge_delay / 2 * 4_u32.pow(write.restarts.min(3)), WaitLimit::HedgeDelay);
        let (mut replaces, mut suspects) = (Vec::new(), Vec::<Claim>::new());
        loop {
            let mut attempt = self.begin_attempt(write);
            let step = ClaimStep::Grant { claim: attempt.claim.clone(), replaces: replaces.clone() };
            let request = ClaimRequest { lookup: write.lookup(limit), step, durability: write.durability };
            let mut responses = LookupResponses::default();
            let asked = self.request_grants(target, request, &mut responses, until).await;

            let granted = responses.not_applied;
            if !responses.has_write() && responses.busy.is_none() && target.tally().possible_with(granted) {
                attempt.recipients = recipients(target, &attempt.claim, granted);
                return Ok(ClaimOutcome::Claimed(Box::new(attempt)));
            }
            replaces.push(attempt.claim.attempt);
            drop(attempt);

            if !responses.has_write() {
                asked.map_err(|error| suspects.first().map_or(error, |claim| undecided(target, claim)))?;
            }

            // A claim that has outlasted a pause is probably that of a coordinator which has failed.
            let mut held = std::mem::take(&mut responses.held);
            for claim in held.iter().filter(|claim| suspects.contains(claim)) {
                let wait = (4 * pause).min(core.remaining(deadline));
                if !responses.has_write() && self.revoke(write, claim, &mut responses, wait).await {
                    replaces.push(claim.attempt);
                }
            }
            if responses.has_write() {
                return Ok(ClaimOutcome::of(responses.into_known(target)?));
            }

            held.retain(|claim| !replaces.contains(&claim.attempt));
            suspects = held;
            if !suspects.is_empty() || responses.busy.is_some() {
                let left = core.remaining(deadline);
                if left <= hedge_delay / 2 {
                    count(&core.stats.timeouts);
                    let busy = || too_busy(target.level, responses.busy.unwrap_or_default());
                    return Err(suspects.first().map_or_else(busy, |claim| undecided(target, claim)));
                }
                // Random, so that two attempts that have split the grants do not do so again.
                let half = pause.min(left / 2) / 2;
                core.runtime.sleep(half + half.mul_f64(core.runtime.below(1000) as f64 / 1000.0)).await;
                pause = (2 * pause).min(left);
            }
            (until, limit) = (deadline, WaitLimit::Deadline);
        }
    }

    fn begin_attempt(&self, write: IdentifiedWrite<'_>) -> ClaimedAttempt {
        let counter = self.attempts.fetch_add(1, Ordering::Relaxed) + 1;
        let attempt = Dot { actor: self.core.node.actor, counter };
        let acceptors = if write.first_copy == FirstCopy::Acceptor { write.acceptors() } else { Vec::new() };
        let name = WriteName::new(write.id, write.target.table_id(), write.key);
        self.requests.change(name, |state| state.set_unoffered(attempt, true));
        let requests = Arc::clone(&self.requests);
        ClaimedAttempt { requests, name, claim: Claim { attempt, acceptors }, recipients: Vec::new() }
    }

    /// Asks the replicas to grant a claim. Fails like [`Coordinator::query_replicas`].
    async fn request_grants(
        &self,
        target: &RequestTarget,
        request: ClaimRequest,
        responses: &mut LookupResponses,
        until: MonoTime,
    ) -> Result<(), Box<ClusterError>> {
        let (me, wait) = (self.core.me(), self.core.remaining(until));
        let mut own: Option<BoxFuture<'static, _>> = None;
        match target.replicas.index_of(me) {
            None => self.query_locally(target, &request.lookup, responses, until).await,
            Some(index) => match self.begin_vote(&request, wait).await {
                // If no other replica counts, the write follows the claim in the same log.
                Ok((reply, _)) if target.counted().without(index).is_empty() => {
                    responses.record(Some(index), reply);
                    return Ok(());
                }
                Ok((reply @ ClaimReply::Found(Lookup::Applied(_) | Lookup::Reused), _)) => {
                    responses.record(Some(index), reply);
                }
                Ok((reply, durable)) => {
                    own = Some(boxed(
                        durable.map_ok(|()| reply).map_err(|why| ReplicaError::Rejected(why.into())),
                    ));
                }
                Err(error) => {
                    own = Some(boxed(std::future::ready(Err(ReplicaError::Rejected(error.into())))))
                }
            },
        }
        let query = IdQuery(ReplicaRequest::Claim(Box::new(request)));
        self.query_replicas(target, (&query, own), responses, until).await
    }

    /// Revokes the attempt that has `claim`, and waits for at most `wait`. Returns whether it is now certain never to take
    /// effect. If a replica has the write, that is added to `responses`.
    async fn revoke(
        &self,
        write: IdentifiedWrite<'_>,
        claim: &Claim,
        responses: &mut LookupResponses,
        wait: Duration,
    ) -> bool {
        let (core, target) = (&self.core, write.target);
        let step = ClaimStep::Revoke(claim.attempt);
        let request =
            ClaimRequest { lookup: write.lookup(WaitLimit::Deadline), step, durability: Durability::Synced };
        let body = target.view.encode(ReplicaRequest::Claim(Box::new(request.clone())));

        let coordinator = Some(claim.attempt.actor.host).filter(|host| !claim.acceptors.contains(host));
        let mut calls = ReplicaCalls::default();
        for host in claim.acceptors.iter().copied().chain(coordinator) {
            if host == core.me() {
                calls.push(boxed(self.vote(&request, wait).map(move |reply| (host, reply.ok()))));
            } else if let Some(peer) = target.view.peers.get(&host) {
                let call = core.transport.call(peer.address, Lane::Request, body.clone(), wait);
                calls.push(boxed(
                    call.map(move |sent| (host, decode_response(sent).ok().and_then(IdQuery::decode))),
                ));
            }
        }

        let mut remaining = claim.acceptors.clone();
        let collect = async {
            while let Some((host, reply)) = calls.next().await {
                match reply {
                    Some(ClaimReply::Withdrawn) => return true,
                    Some(ClaimReply::Found(Lookup::Unknown | Lookup::Superseded)) => {
                        remaining.retain(|acceptor| *acceptor != host);
                        if remaining.is_empty() && !claim.acceptors.is_empty() {
                            return true;
                        }
                    }
                    Some(reply) => responses.record(target.replicas.index_of(host), reply),
                    None => {}
                }
                if responses.has_write() {
                    break;
                }
            }
            false
        };
        let is_revoked = timeout(&*core.runtime, wait, collect).await == Some(true);
        core.runtime.event(if is_revoked { "claim_revoked" } else { "claim_not_revoked" }, target.token.0, 0);
        is_revoked
    }
}

/// Returns the acceptors that get the offer: those in this data centre, if one of them has `granted` the claim. The write
/// then crosses to another data centre only once.
fn recipients(target: &RequestTarget, claim: &Claim, granted: Mask) -> Vec<HostId> {
    let is_near = |host: &HostId| target.view.far_center(*host).is_none();
    let has_near = target.hosts(granted).any(|host| is_near(&host) && claim.acceptors.contains(&host));
    claim.acceptors.iter().copied().filter(|host| !has_near || is_near(host)).collect()
}

/// Returns the error of an attempt that has applied nothing, because another one, with `claim`, may take effect.
fn undecided(target: &RequestTarget, claim: &Claim) -> Box<ClusterError> {
    let coordinator = target.view.name_of(claim.attempt.actor.host);
    let message = if claim.acceptors.is_empty() {
        format!(
            "{coordinator} may have logged an earlier attempt of this batch, which then takes effect completely: \
             retry later with the same request id, or read the rows to find out"
        )
    } else {
        format!(
            "an earlier attempt through {coordinator} may take effect, and too few nodes respond to decide that: \
             retry later with the same request id"
        )
    };
    write_error(ErrorCode::WriteTimeout, message, target.level, WriteApplied::Maybe)
}
