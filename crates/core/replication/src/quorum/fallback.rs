//! Sloppy quorums (section 4.6 of the Dynamo paper): the nodes that follow the owners on the ring stand in for those
//! that are down, refuse a request or stay silent.
//!
//! Fallback replicas are called only once the owners cannot meet the level. Every missing owner then gets one, although
//! fewer may be awaited. Reads and writes so use the same first N healthy nodes, and their quorums overlap.

use super::calls::Call;
use super::errors::outcome_of;
use super::fanout::{Fanout, Response};
use super::responses::{FallbackFailure, Responses};
use super::target::{FallbackCandidates, RequestTarget};
use dunlin_peers::core::{ReplicationCore, decode_response};
use dunlin_peers::levels::is_strong;
use dunlin_peers::mask::Mask;
use dunlin_peers::message::{ReplicaRequest, ReplicaResponse};
use dunlin_peers::view::View;
use dunlin_transport::Lane;
use dunlin_types::runtime::{BoxFuture, timeout};
use dunlin_types::{HostId, MonoTime, ReplicaOutcome};
use futures::FutureExt;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

/// Time without a response after which a node counts as silent. It is far above the hedge delay, because a fallback
/// replica weakens the result.
const SILENCE: Duration = Duration::from_millis(500);

/// Returns the time after which a node counts as silent for a request with so much time `left`. A write may have to
/// wait that long twice, in its read and in its replication.
pub(crate) fn silence_limit(left: Duration) -> Duration {
    SILENCE.min(left / 3)
}

/// The work of a fallback replica. The error is its outcome.
pub(crate) type FallbackCall<T> = BoxFuture<'static, Result<T, ReplicaOutcome>>;

/// Progress of a request with a sloppy quorum, whose owners reply with `R` and fallback replicas with `T`.
pub(crate) enum SloppyStep<R, T> {
    /// The call to an owner has ended.
    Owner(Response<R>),
    /// The call to a fallback replica has ended, with its reply if it succeeded.
    Fallback(Option<T>),
    /// The level is met.
    Met,
    /// The level cannot be met in time, or the request must be repeated under a newer layout.
    Failed,
}

/// An outstanding call to a fallback replica.
struct Substitute<T> {
    host: HostId,
    /// Index of the owner for which it counts.
    owner: usize,
    silent_at: MonoTime,
    call: FallbackCall<T>,
}

/// The calls of one request to fallback replicas, beside those of its [`Fanout`] to the owners.
pub(crate) struct Fallbacks<'a, T> {
    core: &'a ReplicationCore,
    target: &'a RequestTarget,
    /// Nodes that have not been called; `None` until the first is needed.
    candidates: Option<FallbackCandidates<'a>>,
    calls: Vec<Substitute<T>>,
    /// Owners for which a fallback replica has succeeded.
    replaced: Mask,
    /// Owners that were silent from the start.
    silent: Mask,
    /// Time from which the others are, unless they have responded.
    owners_silent_at: MonoTime,
    silence: Duration,
    /// See [`Self::ask_all`].
    asks_all: bool,
}

impl<'a, T: Send> Fallbacks<'a, T> {
    /// Begins to wait for the owners that have just been called, except for those that are known to be `silent`.
    pub fn new(
        core: &'a ReplicationCore,
        target: &'a RequestTarget,
        silent: Mask,
        deadline: MonoTime,
    ) -> Self {
        debug_assert!(target.is_sloppy, "invariant L9: no fallback replica counts for a strict request");
        let now = core.runtime.mono();
        let silence = silence_limit(deadline.since(now));
        let is_stalled = |index: &usize| target.view.is_stalled(target.replicas.hosts[*index]);
        let stalled: Mask = target.replicas.alive.indexes().filter(is_stalled).collect();

        Fallbacks {
            core,
            target,
            candidates: None,
            calls: Vec::new(),
            replaced: Mask::EMPTY,
            silent: if target.is_silent() { Mask::ALL } else { silent | stalled },
            owners_silent_at: now.after(silence),
            silence,
            asks_all: false,
        }
    }

    /// Returns the owners for which a fallback replica has succeeded.
    pub fn replaced(&self) -> Mask {
        self.replaced
    }

    /// From now on, calls a fallback replica even for the owners that respond, and awaits every node that is not silent.
    /// That finds hints which an owner that is back has yet to receive. Returns `false` if it is so already.
    pub fn ask_all(&mut self) -> bool {
        self.owners_silent_at = self.core.runtime.mono().after(self.silence);
        !std::mem::replace(&mut self.asks_all, true)
    }

    /// Adds to the `responses` of a read that has failed the fallback replicas that have responded, and those that are late.
    pub fn report(&self, responses: &mut Responses<'_>) {
        for owner in (self.replaced & !responses.tally().done()).indexes() {
            responses.record(owner, ReplicaOutcome::Hinted);
        }
        for &Substitute { host, owner, .. } in &self.calls {
            responses.fallback_failures.push(FallbackFailure {
                host,
                owner,
                outcome: ReplicaOutcome::Timeout,
            });
        }
    }

    /// Returns the outstanding calls, each with the index of its owner.
    pub fn into_calls(self) -> impl Iterator<Item = (usize, FallbackCall<T>)> {
        self.calls.into_iter().map(|substitute| (substitute.owner, substitute.call))
    }

    /// Waits for the next step of a request whose live owners have all been called. `call` is given a fallback replica
    /// and the owner that it stands in for.
    pub async fn next<C: Call<Local: Send, Reply: Send>>(
        &mut self,
        owners: &mut Fanout<'_, C>,
        mut call: impl FnMut(HostId, HostId) -> FallbackCall<T>,
    ) -> SloppyStep<C::Reply, T> {
        let runtime = &*self.core.runtime;
        loop {
            let now = runtime.mono();
            let done = owners.responses.tally().done();
            let awaited = self.awaited_owners(&owners.responses, now);
            let is_over = owners.retry.has_newer_layout() || now >= owners.deadline;

            // An owner that only lacks the layout or the schema will accept the request when that is repeated.
            if !is_over && !owners.retry.behind && owners.retry.unknown.is_none() {
                let present = if self.asks_all { Mask::EMPTY } else { done | awaited };
                self.replace_missing(present, now, &mut call);
            }
            if self.is_met(done, awaited, now) {
                return SloppyStep::Met;
            }
            if is_over || (owners.calls.is_empty() && self.calls.is_empty()) {
                return SloppyStep::Failed;
            }

            let times =
                self.calls.iter().map(|substitute| substitute.silent_at).chain([self.owners_silent_at]);
            let until = times.filter(|at| *at > now).fold(owners.deadline, MonoTime::min);
            let ended = poll_fn(|context| self.poll_calls(owners, context));
            if let Some(step) = timeout(runtime, until.since(now), ended).await {
                return step;
            }
        }
    }

    /// Returns the owners whose responses are outstanding, unless they are silent.
    fn awaited_owners(&self, responses: &Responses<'_>, now: MonoTime) -> Mask {
        if now < self.owners_silent_at { responses.outstanding() & !self.silent } else { Mask::EMPTY }
    }

    /// Returns the owners that have a fallback replica whose response is outstanding, unless that is silent.
    fn awaited_fallbacks(&self, now: MonoTime) -> Mask {
        let awaited = self.calls.iter().filter(|substitute| now < substitute.silent_at);
        awaited.map(|substitute| substitute.owner).collect()
    }

    fn is_met(&self, done: Mask, awaited: Mask, now: MonoTime) -> bool {
        let tally = self.target.tally();
        let has_all_fallbacks = self.awaited_fallbacks(now).is_empty();
        let is_complete = if self.asks_all {
            awaited.is_empty() && has_all_fallbacks
        } else {
            // Only the remaining owners have the older data. At a weak level, the fastest fallback replica of a read
            // need not be that of the write before it.
            tally.possible_with(done)
                || (!awaited.intersects(self.target.missing_beside(done))
                    && (is_strong(self.target.level) || has_all_fallbacks))
        };
        is_complete && tally.possible_with(done | self.replaced)
    }

    /// Calls the next node for each owner that is needed beside the `present` ones, and has no working fallback replica.
    fn replace_missing(
        &mut self,
        present: Mask,
        now: MonoTime,
        call: &mut impl FnMut(HostId, HostId) -> FallbackCall<T>,
    ) {
        let target = self.target;
        let missing = target.missing_beside(present) & !self.replaced & !self.awaited_fallbacks(now);
        if missing.is_empty() {
            return;
        }

        let candidates = self.candidates.get_or_insert_with(|| FallbackCandidates::new(target));
        for (owner, fallback) in candidates.assign(missing) {
            self.core.runtime.event("fallback_called", fallback.short(), target.token.0);
            let call = call(fallback, target.replicas.hosts[owner]);
            self.calls.push(Substitute { host: fallback, owner, silent_at: now.after(self.silence), call });
        }
    }

    fn poll_calls<C: Call>(
        &mut self,
        owners: &mut Fanout<'_, C>,
        context: &mut Context<'_>,
    ) -> Poll<SloppyStep<C::Reply, T>> {
        if let Poll::Ready(Some(response)) = owners.next_response().poll_unpin(context) {
            return Poll::Ready(SloppyStep::Owner(response));
        }

        for at in 0..self.calls.len() {
            let Poll::Ready(result) = self.calls[at].call.poll_unpin(context) else { continue };
            let Substitute { host, owner, .. } = self.calls.remove(at);
            match result {
                Ok(_) => self.replaced.insert(owner),
                Err(outcome) => {
                    owners.responses.fallback_failures.push(FallbackFailure { host, owner, outcome })
                }
            }
            return Poll::Ready(SloppyStep::Fallback(result.ok()));
        }
        Poll::Pending
    }
}

/// Sends a request to a fallback replica other than this node. `reply_in` returns `None` unless it has succeeded.
pub(crate) fn call_fallback<T: 'static>(
    core: &ReplicationCore,
    (view, fallback): (&View, HostId),
    request: ReplicaRequest,
    deadline: MonoTime,
    reply_in: fn(ReplicaResponse) -> Option<T>,
) -> FallbackCall<T> {
    let response = view.peers.get(&fallback).map(|peer| {
        core.transport.call(peer.address, Lane::Request, view.encode(request), core.remaining(deadline))
    });
    Box::pin(async move {
        match decode_response(response.ok_or(ReplicaOutcome::Down)?.await) {
            Ok(ReplicaResponse::Rejected(rejection)) => Err(outcome_of(&rejection)),
            Ok(response) => reply_in(response).ok_or(ReplicaOutcome::Failed),
            Err(error) => Err(error.outcome()),
        }
    })
}
