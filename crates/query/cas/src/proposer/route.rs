//! The way of an operation to a proposer: the choice of a replica, failover to the next one, and admission there.
//!
//! All nodes prefer the same replica, so that its proposer can batch their operations. Safety does not depend on
//! that, and receipts make every attempt idempotent, so a slow attempt is left running beside the next one.

use super::Proposer;
use super::partition::PartitionProposer;
use super::queue::{Enqueued, QUEUED_MAX, Submission};
use super::voters::PartitionVoters;
use crate::acceptor::{await_turns, take_turns};
use dunlin_peers::config::RETRY_AFTER_MS;
use dunlin_peers::core::{CallError, count, decode_response};
use dunlin_peers::load::hot_keys::KeyAccess;
use dunlin_peers::message::paxos::{ProposeRequest, ProposeResult, ProposedOperation};
use dunlin_peers::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_peers::trace;
use dunlin_peers::view::View;
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_peers::view::peer::PeerNode;
use dunlin_replication::quorum::calls::ReplicaCalls;
use dunlin_replication::quorum::errors::{
    not_applied, outcome_unknown, overloaded, rejection_error, with_applied,
};
use dunlin_replication::quorum::liveness::{check_responsiveness, probe_in_background};
use dunlin_replication::quorum::stale_layout::sync_schema_with;
use dunlin_replication::quorum::target::RequestTarget;
use dunlin_replication::replica::receivers::{ReceivedCall, RequestReceiver, Serving};
use dunlin_ring::Fence;
use dunlin_transport::Lane;
use dunlin_types::error::WriteApplied;
use dunlin_types::paxos::PaxosScope;
use dunlin_types::runtime::{BoxFuture, boxed, boxed_in_place};
use dunlin_types::{ClusterError, Consistency, ErrorCode, HostId, MonoTime};
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

/// Number of hedge delays that a proposer gets if it answers pings and is not slow. It is then probably busy with a
/// contended partition, where a second proposer would only preempt it.
pub(super) const BUSY_HEDGE_DELAYS: u32 = 6;
/// Pause after all proposers have failed, in which layouts and liveness may change.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The attempts to have one operation decided.
struct ProposalAttempts<'a> {
    proposer: &'a Arc<Proposer>,
    request: Arc<ProposeRequest>,
    deadline: MonoTime,
    /// Each ends by the deadline.
    calls: ReplicaCalls<BoxFuture<'a, (HostId, ProposeResult)>>,
    running: SmallVec<HostId, 2>,
    /// Proposers that have failed since the last pause.
    failed: Vec<HostId>,
    last_error: Option<Box<ClusterError>>,
    /// Whether a proposal may contain the operation.
    is_unknown: bool,
}

impl Proposer {
    /// Has a proposer decide an operation. Reports an unknown outcome only at the deadline, when no attempt is
    /// queued any more, or if the table is dropped.
    pub(super) async fn route(
        self: &Arc<Self>,
        voters: &PartitionVoters,
        request: Arc<ProposeRequest>,
        deadline: MonoTime,
    ) -> ProposeResult {
        let mut attempts = ProposalAttempts {
            proposer: self,
            request,
            deadline,
            calls: ReplicaCalls::default(),
            running: SmallVec::new(),
            failed: Vec::new(),
            last_error: None,
            is_unknown: false,
        };
        let result = attempts.run(voters).await;

        // An attempt that is still running may yet be decided, whatever the last error says.
        let error = match result {
            Ok(outcome) => return Ok(outcome),
            Err(error) if attempts.is_unknown || !attempts.running.is_empty() => outcome_unknown(*error),
            Err(error) => error,
        };
        if error.code == ErrorCode::WriteTimeout {
            count(&self.core.stats.timeouts);
        }
        Err(voters.describe(error))
    }

    /// Waits until the next proposer should be tried beside `host`: for `delay` if that turns out to be silent or slow,
    /// and otherwise for [`BUSY_HEDGE_DELAYS`] times as long. Never waits beyond `limit`.
    async fn await_failover(&self, view: &Arc<View>, host: HostId, delay: Duration, limit: Duration) {
        let core = &self.core;
        let mut now = core.runtime.mono();
        let longest = delay.saturating_mul(BUSY_HEDGE_DELAYS).min(limit);
        // A slow proposer is chosen only if the others are no better.
        let was_slow = core.is_slow(view, host, now);

        let mut waited = Duration::ZERO;
        while waited < longest {
            // Steps are added up instead of reading the clock, so that a pause of this node is not blamed on the peer.
            let step = (delay / 2).min(longest - waited);
            core.timers.at(now.after(step)).await;
            waited += step;

            now = core.runtime.mono();
            let peer = view.peers.get(&host).filter(|_| host != view.me);
            if waited > step && peer.is_some_and(|peer| !peer.health.has_responded_within(delay, now)) {
                return core.record_slow(view, host);
            }
            if !was_slow && core.is_slow(view, host, now) {
                return;
            }
            probe_in_background(core, view, host, delay / 4);
        }
    }

    /// Returns the first live proposer in the preference list that is not excluded. Those that do not serve, lack links
    /// or are slow come last.
    fn choose_proposer(
        &self,
        voters: &PartitionVoters,
        now: MonoTime,
        is_excluded: impl Fn(&HostId) -> bool,
    ) -> Option<HostId> {
        let RequestTarget { view, replicas, .. } = &voters.target;
        let mut order = replicas.live_by(|index, host| {
            let responsiveness = check_responsiveness(&self.core, view, host, now);
            (view.not_serving.contains_key(&host), voters.target.lacks_links(host), responsiveness, index)
        });
        if self.core.runtime.buggify("paxos_last_proposer") {
            order.reverse();
        }

        let proposers = order.into_iter().filter(|index| voters.proposers().contains(*index));
        proposers.map(|index| replicas.hosts[index]).find(|host| !is_excluded(host))
    }

    async fn forward_proposal(
        &self,
        peer: &PeerNode,
        request: Arc<ProposeRequest>,
        deadline: MonoTime,
    ) -> ProposeResult {
        let core = &self.core;
        let body = core.views.peek().encode(ReplicaRequest::Propose(request));
        // Not a sample of the peer's latency, because it includes several rounds.
        let response = core.transport.call(peer.address, Lane::Request, body, core.remaining(deadline)).await;
        if response.is_ok() {
            peer.health.record_response(core.runtime.mono());
        }

        let (what, applied) = match decode_response(response) {
            Ok(ReplicaResponse::Proposed(result)) => {
                // The proposer may know of a `TRUNCATE` that the caller must see in order to repeat the statement.
                if result.as_ref().is_err_and(|error| error.code == ErrorCode::Invalid) {
                    boxed(sync_schema_with(core, peer.host, core.remaining(deadline))).await;
                }
                return result;
            }
            Ok(ReplicaResponse::Rejected(rejection)) => {
                if let ReplicaRejection::StaleLayout(stamp) = rejection {
                    core.views.report(peer.host, stamp);
                }
                return Err(rejection_error(&rejection, Consistency::Serial));
            }
            Err(CallError::NotSent(outcome)) => (outcome.name(), WriteApplied::No),
            Err(CallError::Unknown(outcome)) => (outcome.name(), WriteApplied::Maybe),
            Ok(_) => ("unexpected response", WriteApplied::Maybe),
        };

        let message = format!("no response from {}, the partition's proposer: {what}", peer.name);
        Err(with_applied(ClusterError::new(ErrorCode::WriteTimeout, message).into(), applied))
    }

    /// Serves an operation that another node has forwarded. The caller has checked that this node is ready.
    ///
    /// # Errors
    ///
    /// Fails if the sender's ring layout or this node's schema is outdated.
    async fn serve(
        self: &Arc<Self>,
        request: Arc<ProposeRequest>,
        sender: (HostId, Fence),
        deadline: MonoTime,
    ) -> Result<ProposeResult, ReplicaRejection> {
        let core = &self.core;
        // The statement was planned with the sender's schema, and may name columns that this node lacks.
        let is_behind = || core.views.peek().schema.version() < request.schema;
        if is_behind() {
            boxed(sync_schema_with(core, sender.0, core.remaining(deadline))).await;
            if is_behind() {
                return Err(ReplicaRejection::Failed("its schema is outdated".into()));
            }
        }

        core.views.check(&core.views.peek(), sender, Fence::check_forwarded_write)?;
        Ok(self.submit(request, deadline).await)
    }

    /// Has this node's proposer decide an operation. Once that has failed, no new proposal will contain it.
    async fn submit(self: &Arc<Self>, request: Arc<ProposeRequest>, deadline: MonoTime) -> ProposeResult {
        let core = &*self.core;
        // The proposer's own votes do not wait, so the statement does, while it can still fail with `applied=no`.
        if let Some(write) = request.operation.write()
            && let Some(turns) = take_turns(core, request.table, write.statement.len())
        {
            let admitted = boxed(await_turns(core, turns, deadline)).await;
            admitted.map_err(|error| rejection_error(&error.into(), Consistency::Serial))?;
        }

        let (submission, result) = Submission::new(request, deadline, trace::current());
        self.enqueue(&submission)?;

        let result = tokio::select! {
            biased;
            result = result => result.ok(),
            () = core.timers.at(deadline) => None,
        };
        let error = match result {
            Some(Ok(outcome)) => return Ok(outcome),
            Some(Err(error)) => error,
            None => {
                let message = format!(
                    "the proposer on {} did not get a majority in time: replicas are slow or unreachable",
                    core.views.peek().name_of(core.me())
                );
                Box::new(ClusterError::new(ErrorCode::WriteTimeout, message))
            }
        };

        core.runtime.preemption_point("paxos_withdraw");
        // Invariant P4: after the withdrawal, no new proposal can contain the operation.
        Err(with_applied(error, if submission.withdraw() { WriteApplied::Maybe } else { WriteApplied::No }))
    }

    /// Queues an operation, and starts its register's proposer unless that is running on some worker.
    fn enqueue(self: &Arc<Self>, submission: &Arc<Submission>) -> Result<(), Box<ClusterError>> {
        let core = &self.core;
        let ProposeRequest { table, partition, scope, operation, .. } = &*submission.request;
        let voters = PartitionVoters::new(core.views.load(), *table, partition.clone(), scope.clone())?;
        let level = voters.target.level;
        let is_clustered = voters.table().is_clustered();
        if let ProposedOperation::Read(slice) = operation
            && !slice.as_ref().map_or(!is_clustered, |slice| is_clustered && slice.is_valid())
        {
            return Err(not_applied(ErrorCode::Internal, "the serial read has an invalid slice", level));
        }

        match self.queues.push(voters.register(), Arc::clone(submission)) {
            Enqueued::First => {
                let proposer = PartitionProposer::new(Arc::clone(self), voters);
                self.task.add(boxed_in_place(|| proposer.run()));
            }
            Enqueued::Contended => {
                count(&self.stats.contended);
                trace::event("partition is contended: waiting for the next Paxos round");
                core.foreground.sampler.begin(KeyAccess::Contended, *table, partition, core.runtime.mono());
            }
            Enqueued::Full => {
                let message = format!("{QUEUED_MAX} statements are waiting for this partition: retry later");
                return Err(overloaded(message, level, RETRY_AFTER_MS));
            }
        }
        Ok(())
    }
}

impl ProposalAttempts<'_> {
    /// Starts a further attempt whenever one fails or is slow, until one succeeds or no other can.
    async fn run(&mut self, first: &PartitionVoters) -> ProposeResult {
        let proposer = self.proposer;
        let core = &self.proposer.core;
        let mut renewed = None;
        // A short timeout must leave time for a second proposer.
        let half = (core.remaining(self.deadline) / 2).max(RETRY_PAUSE);
        let is_early = core.runtime.buggify("paxos_early_failover");

        loop {
            let voters = renewed.as_deref().unwrap_or(first);
            let started = core.runtime.mono();
            let is_late = self.is_late(started);
            let is_excluded =
                |host: &HostId| is_late || self.running.contains(host) || self.failed.contains(host);
            let next = proposer.choose_proposer(voters, started, is_excluded);
            match next {
                Some(host) => self.start(voters, host, started),
                None if self.running.is_empty() && (is_late || self.is_retry_useless()) => {
                    return Err(self.last_error.take().unwrap_or_else(|| not_started(voters, is_late)));
                }
                None => self.failed.clear(),
            }

            let view = &voters.target.view;
            let deadline = self.deadline;
            // Each further attempt gets longer, because it competes with those before it.
            let attempts = u32::try_from(self.running.len()).unwrap_or(u32::MAX);
            let delay_of = |host| core.hedge_delay(view, host, operation_of(&first.scope));
            let wait = async {
                match next {
                    Some(_) if is_early => core.runtime.sleep(Duration::from_millis(2)).await,
                    Some(host) => {
                        let [delay, limit] = [delay_of(host), half].map(|time| time.saturating_mul(attempts));
                        proposer.await_failover(view, host, delay, limit).await;
                    }
                    None if is_late => core.runtime.sleep(RETRY_PAUSE).await,
                    None => core.runtime.sleep(RETRY_PAUSE.min(deadline.since(started))).await,
                }
            };

            tokio::select! {
                biased;
                Some((host, result)) = self.calls.next() => match result {
                    Ok(outcome) => {
                        // A quick result of the latest attempt shows that the earlier ones were not merely contended.
                        for other in self.running.iter().filter(|other| **other != host) {
                            if next == Some(host) && core.runtime.mono().since(started) < delay_of(host) {
                                core.record_slow(view, *other);
                            }
                        }
                        return Ok(outcome);
                    }
                    Err(error) => self.record_failure(host, error)?,
                },
                () = wait => {}
            }

            // The layouts and the live nodes may have changed during the wait.
            renewed = Some(Box::new(first.renewed(core.views.load(), &first.scope)?));
        }
    }

    fn start(&mut self, voters: &PartitionVoters, host: HostId, started: MonoTime) {
        let proposer = self.proposer;
        let request = Arc::clone(&self.request);
        let deadline = self.deadline;
        let core = &proposer.core;
        let operation = operation_of(&voters.scope);
        if !self.running.is_empty() || self.last_error.is_some() {
            count(&proposer.stats.failovers);
            core.runtime.event("paxos_failover", voters.target.token.0, host.short());
        }

        let peer = Arc::clone(&voters.target.view.peers[&host]);
        self.running.push(host);
        self.calls.push(boxed_in_place(move || async move {
            let result = if host == core.me() {
                proposer.submit(request, deadline).await
            } else {
                proposer.forward_proposal(&peer, request, deadline).await
            };
            if result.is_ok() {
                peer.center.observe(operation, core.runtime.mono().since(started));
            }
            (host, result)
        }));
    }

    /// Fails if the proposer's queue is full: a second proposer would only slow the first one down.
    fn record_failure(&mut self, host: HostId, error: Box<ClusterError>) -> Result<(), Box<ClusterError>> {
        self.running.retain(|other| *other != host);
        self.failed.push(host);
        self.is_unknown |=
            error.applied == Some(WriteApplied::Maybe) && self.request.operation.write().is_some();
        if error.code == ErrorCode::Overloaded && !self.is_unknown && self.running.is_empty() {
            return Err(error);
        }

        // An error that says what the replicas did is more useful than a later one that does not.
        if !error.replicas.is_empty() || self.last_error.as_ref().is_none_or(|last| last.replicas.is_empty())
        {
            self.last_error = Some(error);
        }
        Ok(())
    }

    /// Returns whether no attempt may start. A retry at the last moment would only make the outcome unknown.
    fn is_late(&self, now: MonoTime) -> bool {
        let left = self.deadline.since(now);
        let has_timed_out =
            self.last_error.as_ref().is_some_and(|error| error.code == ErrorCode::WriteTimeout);
        left.is_zero() || (left <= RETRY_PAUSE && has_timed_out && !self.is_unknown)
    }

    /// Returns whether the operation was not applied, for a reason that is unlikely to end before the deadline.
    fn is_retry_useless(&self) -> bool {
        let is_transient =
            |code| matches!(code, ErrorCode::NotReady | ErrorCode::WriteTimeout | ErrorCode::WriteFailure);
        !self.is_unknown && self.last_error.as_ref().is_none_or(|error| !is_transient(error.code))
    }
}

fn not_started(voters: &PartitionVoters, is_late: bool) -> Box<ClusterError> {
    if is_late {
        return voters.timed_out("the request timed out before it was started");
    }
    not_applied(ErrorCode::Unavailable, "no replica that may propose is up", voters.target.level)
}

fn operation_of(scope: &PaxosScope) -> HedgedOperation {
    if *scope == PaxosScope::Global {
        HedgedOperation::GlobalProposal
    } else {
        HedgedOperation::LocalProposal
    }
}

impl RequestReceiver<Arc<ProposeRequest>> for Proposer {
    fn receive(self: Arc<Self>, call: ReceivedCall<'_>, request: Arc<ProposeRequest>) -> Serving<'_> {
        let ReceivedCall { replica, sender, timeout } = call;
        boxed(async move {
            replica.check_serving()?;
            let result = self.serve(request, sender, replica.forwarded_deadline(timeout)).await?;
            Ok(ReplicaResponse::Proposed(result))
        })
    }
}
