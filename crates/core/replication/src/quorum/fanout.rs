//! The calls of one request to its replicas. Every read, write, scan, Paxos round and poll makes them here.
//!
//! A [`Fanout`] serves one key, and a [`RangeFanout`] token ranges with different replicas. Both send requests,
//! decode and count the responses, collect the reasons for a retry and update the health of the peers. The caller
//! decides whom to call, and how long to wait.

use super::calls::{Call, CallResult, EndedCall, Execution, OutstandingCall, ReplicaCalls, ReplicaError};
use super::failure::{Failure, FailureCause, RetryReasons};
use super::relay::{RelayKind, call_through_relay};
use super::responses::Responses;
use super::target::RequestTarget;
use bytes::Bytes;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::levels::is_strong;
use dunlin_peers::mask::Mask;
use dunlin_peers::view::View;
use dunlin_types::{HostId, MonoTime, ReplicaOutcome};
use futures::FutureExt;
use smallvec::SmallVec;
use std::future::poll_fn;
use std::iter::repeat_n;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Calls of kind `C` to the replicas of one key. Dropping it discards the responses that are outstanding.
pub struct Fanout<'a, C: Call> {
    core: &'a Arc<ReplicationCore>,
    /// Time at which calls to other nodes time out.
    pub deadline: MonoTime,
    /// Outcomes at the replicas so far.
    pub responses: Responses<'a>,
    /// Rejections so far that a retry may not get.
    pub retry: RetryReasons,
    pub(crate) calls: ReplicaCalls<OutstandingCall<C>>,
    /// Replica whose call does not wake the request until another call has ended.
    deferred: Option<usize>,
}

/// The end of one call of a [`Fanout`], which has already counted it.
pub struct Response<T> {
    /// Index of the replica.
    pub index: usize,
    /// Its reply, or the reason why there is none.
    pub result: CallResult<T>,
    /// Duration of a call that [measures latency](super::calls::Measures::Latency), unless it needed no waiting.
    pub took: Option<Duration>,
}

/// Reason why a wait with a timer has ended.
pub enum Event<T> {
    /// A call has ended.
    Response(T),
    /// No call is outstanding.
    Idle,
    /// The timer has expired. It must be replaced before the next wait.
    Timer,
}

impl<'a, C: Call> Fanout<'a, C> {
    /// Prepares calls to the replicas of `target`.
    pub fn new(core: &'a Arc<ReplicationCore>, target: &'a RequestTarget, deadline: MonoTime) -> Self {
        let responses = Responses::new(target);
        Fanout {
            core,
            deadline,
            responses,
            retry: RetryReasons::default(),
            calls: ReplicaCalls::default(),
            deferred: None,
        }
    }

    /// Calls those of `replicas` that are up. `now` is passed in because reading the clock is not free.
    pub fn send(&mut self, replicas: Mask, call: &C, now: MonoTime) {
        let RequestTarget { view, replicas: set, .. } = self.responses.target;
        debug_assert!(
            !replicas.intersects(self.responses.awaited()),
            "a replica counts once, so it gets one call at a time"
        );

        let called = replicas & set.alive;
        let own_index = set.index_of(self.core.me()).filter(|&own| called.contains(own));
        let mut others = own_index.map_or(called, |own| called.without(own));

        // The request is encoded once, and only if a replica is remote. The last one gets it without a clone.
        if !others.is_empty() {
            let body = call.encode(view);
            if view.has_far_peers && call.is_relayed() {
                others = self.send_through_relays(others, &body, now);
            }
            let bodies = repeat_n(body, others.count() as usize);
            for (index, body) in others.indexes().zip(bodies) {
                let remote =
                    Execution::remote(self.core, view, set.hosts[index], body, self.deadline.since(now));
                self.start(index, remote, now);
            }
        }

        // This node is last, so that the other calls are in flight while it works.
        if let Some(index) = own_index
            && let Some(local) = call.local(self.core)
        {
            self.add(index, local, now);
        }
    }

    /// Sends a request once to each other data centre that has several of `replicas`. Returns the remaining replicas.
    #[inline(never)]
    fn send_through_relays(&mut self, mut replicas: Mask, body: &Bytes, now: MonoTime) -> Mask {
        let target = self.responses.target;
        let view = &target.view;
        let is_near = |host: HostId| view.is_alive(host) && view.far_center(host).is_none();
        for group in view.far_groups(&target.replicas.hosts, replicas) {
            let is_awaited =
                group.intersects(target.counted()) && (is_strong(target.level) || !target.is_met_by(is_near));
            let kind = if is_awaited { RelayKind::Awaited } else { RelayKind::Background };

            let hosts: SmallVec<HostId, 3> = target.hosts(group).collect();
            let calls = call_through_relay(self.core, view, &hosts, (body.clone(), kind), self.deadline);
            for (index, call) in group.indexes().zip(calls) {
                self.start(index, Execution::Remote(call), now);
            }
            replicas &= !group;
        }
        replicas
    }

    /// Adds work that was started in another way, and counts as the call to replica `index`.
    pub fn add(&mut self, index: usize, work: C::Local, now: MonoTime) {
        self.start(index, Execution::Local(work), now);
    }

    /// Saves the request a wake-up if the success of the call to replica `index` could not meet the level: its end is then
    /// noticed with that of the first other call. The call must end without being polled again.
    pub fn defer(&mut self, index: usize) {
        let tally = self.responses.tally();
        let has_others = !self.responses.outstanding().without(index).is_empty();
        self.deferred = (has_others && !tally.possible_with(tally.done().with(index))).then_some(index);
    }

    fn start(&mut self, index: usize, execution: Execution<C::Local>, now: MonoTime) {
        self.responses.record_call(index);
        self.calls.push(OutstandingCall::new(index, now, execution));
    }

    /// Waits for the next call to end; `None` if there is no call. Cancel-safe.
    pub fn next_response(&mut self) -> impl Future<Output = Option<Response<C::Reply>>> + Unpin {
        poll_fn(|context| self.poll_next(context))
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Response<C::Reply>>> {
        let deferred = self.deferred;
        let ended = self.calls.poll_with(|call| {
            let waker = if deferred == Some(call.tag()) { Waker::noop() } else { context.waker() };
            call.poll_unpin(&mut Context::from_waker(waker))
        });
        ended.map(|ended| {
            self.deferred = None;
            let mut ended = ended?;
            let RequestTarget { view, replicas, .. } = self.responses.target;
            let mut took = observe(self.core, view, replicas.hosts[ended.tag], &ended, &mut self.retry);
            let index = ended.tag;
            if ended.empty_if_witness(self.core, || !replicas.read_mask().contains(index)) {
                took = None;
            }
            self.responses.record(index, ended.outcome());
            Some(Response { index, result: ended.result, took })
        })
    }

    /// Records as slow those of the `late` replicas that have still not responded.
    #[inline]
    pub fn record_slow(&self, late: Mask) {
        if !late.is_empty() {
            let target = self.responses.target;
            for host in target.hosts(late & self.responses.awaited()) {
                self.core.record_slow(&target.view, host);
            }
        }
    }

    /// Raises the smoothed latency of the peers that have not responded after `waited`.
    pub fn penalize(&self, waited: Duration) {
        let target = self.responses.target;
        for peer in target.peers(self.responses.awaited()) {
            peer.health.penalize(waited);
        }
    }

    /// Returns the failure of the request in its present state.
    pub fn failure(&self, cause: FailureCause) -> Box<Failure> {
        self.responses.failure(cause).with_retry(self.retry)
    }
}

/// Positions among the targets of a [`RangeFanout`].
pub type TargetPositions = SmallVec<usize, 2>;

/// Calls of kind `C` for a request that must meet its level in each of several targets. One call to a node can
/// count for many of them.
pub struct RangeFanout<'a, C: Call> {
    core: &'a Arc<ReplicationCore>,
    view: &'a View,
    deadline: MonoTime,
    responses: Vec<Responses<'a>>,
    retry: RetryReasons,
    calls: ReplicaCalls<OutstandingCall<C>>,
    /// Node and targets of each call that was sent; `None` once it has ended.
    sent: Vec<Option<(HostId, TargetPositions)>>,
}

/// The end of one call of a [`RangeFanout`], which has already counted it.
pub struct RangeResponse<T> {
    /// The node that was called.
    pub host: HostId,
    /// The targets for which it was called.
    pub targets: TargetPositions,
    /// Its reply, if it succeeded.
    pub reply: Option<T>,
}

impl<'a, C: Call> RangeFanout<'a, C> {
    /// Prepares calls to the replicas of `targets`, which must have been computed from `view`.
    pub fn new(
        core: &'a Arc<ReplicationCore>,
        view: &'a View,
        targets: &'a [RequestTarget],
        deadline: MonoTime,
    ) -> Self {
        debug_assert!(
            targets.iter().all(|target| target.view.fence == view.fence),
            "invariant L2: replicas check the layouts by which they were chosen"
        );
        let responses = targets.iter().map(Responses::new).collect();
        RangeFanout {
            core,
            view,
            deadline,
            responses,
            retry: RetryReasons::default(),
            calls: ReplicaCalls::default(),
            sent: Vec::new(),
        }
    }

    /// Returns the outcomes so far, for each target.
    pub fn responses(&self) -> &[Responses<'a>] {
        &self.responses
    }

    /// Returns the targets of which `host` is a replica.
    pub fn targets_of(&self, host: HostId) -> TargetPositions {
        let is_replica = |at: &usize| self.responses[*at].target.replicas.index_of(host).is_some();
        (0..self.responses.len()).filter(is_replica).collect()
    }

    /// Calls a node for some of the targets of which it is a replica, unless it is down.
    pub fn send(&mut self, host: HostId, targets: TargetPositions, call: &C) {
        if !self.view.is_alive(host) {
            return;
        }

        let now = self.core.runtime.mono();
        let execution = if host == self.core.me() {
            let Some(local) = call.local(self.core) else { return };
            Execution::Local(local)
        } else {
            Execution::remote(self.core, self.view, host, call.encode(self.view), self.deadline.since(now))
        };

        self.calls.push(OutstandingCall::new(self.sent.len(), now, execution));
        self.update(host, &targets, Responses::record_call);
        self.sent.push(Some((host, targets)));
    }

    /// Records the outcome at a node for some targets, in place of any earlier one.
    pub fn record(&mut self, host: HostId, targets: &[usize], outcome: ReplicaOutcome) {
        self.update(host, targets, |responses, index| responses.record(index, outcome));
    }

    fn update(&mut self, host: HostId, targets: &[usize], change: impl Fn(&mut Responses<'a>, usize)) {
        for at in targets {
            let responses = &mut self.responses[*at];
            let index = responses.target.replicas.index_of(host);
            change(responses, index.expect("a node is called only for targets of which it is a replica"));
        }
    }

    /// Returns the nodes whose calls have not ended.
    pub fn awaited(&self) -> impl Iterator<Item = HostId> {
        self.sent.iter().flatten().map(|(host, _)| *host)
    }

    /// Waits for the next call to end; `None` if there is no call. Cancel-safe.
    pub fn next_response(&mut self) -> impl Future<Output = Option<RangeResponse<C::Reply>>> + Unpin {
        poll_fn(|context| self.poll_next(context))
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<RangeResponse<C::Reply>>> {
        self.calls.poll_next(context).map(|ended| {
            let mut ended = ended?;
            let (host, targets) = self.sent[ended.tag].take().expect("a call ends once");
            observe(self.core, self.view, host, &ended, &mut self.retry);
            let is_witness = |at: &usize| !self.responses[*at].target.is_read_from(host);
            ended.empty_if_witness(self.core, || targets.iter().all(is_witness));
            self.record(host, &targets, ended.outcome());
            Some(RangeResponse { host, targets, reply: ended.result.ok() })
        })
    }

    /// Returns the failure of a request that has too few replies for one of its targets.
    pub fn failure(&self, unmet: &Responses<'_>) -> Box<Failure> {
        unmet.failure(FailureCause::TooFewReplies).with_retry(self.retry)
    }
}

/// Records what the end of a call says about `host`. Returns the call's duration, if it was measured.
fn observe<C: Call>(
    core: &ReplicationCore,
    view: &View,
    host: HostId,
    ended: &EndedCall<C>,
    retry: &mut RetryReasons,
) -> Option<Duration> {
    if let Err(ReplicaError::Rejected(rejection)) = &ended.result {
        retry.record(view, host, rejection);
    }
    ended.measure(core, view, host)
}

/// Waits for the `next` response of a fanout, or for `timer`. Cancel-safe.
pub fn or_timer<T>(
    mut next: impl Future<Output = Option<T>> + Unpin,
    timer: &mut (impl Future<Output = ()> + Unpin),
) -> impl Future<Output = Event<T>> {
    poll_fn(move |context| match next.poll_unpin(context) {
        Poll::Ready(response) => Poll::Ready(response.map_or(Event::Idle, Event::Response)),
        Poll::Pending => timer.poll_unpin(context).map(|()| Event::Timer),
    })
}
