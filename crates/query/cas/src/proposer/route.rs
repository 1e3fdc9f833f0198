//! The way of an operation to a proposer: the choice of a replica, failover to the next one, and admission there.
//!
//! All nodes prefer the same replica, so that its proposer can batch their operations. Safety does not depend on
//! that, and receipts make every attempt idempotent, so a slow attempt is left running beside the next one.

use super::Proposer;
use super::partition::PartitionProposer;
use super::queue::{Enqueued, QUEUED_MAX, Submission};
use super::voters::PartitionVoters;
use dunlin_replication::config::RETRY_AFTER_MS;
use dunlin_replication::core::{CallError, count, decode_response};
use dunlin_replication::load::hot_keys::KeyAccess;
use dunlin_replication::message::paxos::{ProposeRequest, ProposeResult, ProposedOperation};
use dunlin_replication::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_replication::quorum::calls::ReplicaCalls;
use dunlin_replication::quorum::errors::{
    not_applied, outcome_unknown, overloaded, rejection_error, with_applied,
};
use dunlin_replication::quorum::liveness::probe_in_background;
use dunlin_replication::quorum::stale_layout::sync_schema_with;
use dunlin_replication::quorum::target::RequestTarget;
use dunlin_replication::trace;
use dunlin_replication::view::peer::PeerNode;
use dunlin_ring::Fence;
use dunlin_transport::Lane;
use dunlin_types::error::WriteApplied;
use dunlin_types::paxos::PaxosScope;
use dunlin_types::runtime::{BoxFuture, boxed, timeout};
use dunlin_types::{ClusterError, Consistency, ErrorCode, HostId, MonoTime};
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

/// Time without a response after which the next proposer is tried.
const FAILOVER_DELAY: Duration = Duration::from_millis(300);
/// Its minimum as a multiple of the usual latency, so that overload or distance does not make proposers compete.
const FAILOVER_LATENCY_FACTOR: u32 = 4;
/// Pause after all proposers have failed, in which layouts and liveness may change.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The attempts to have one operation decided.
struct ProposalAttempts<'a> {
    proposer: &'a Arc<Proposer>,
    request: Arc<ProposeRequest>,
    deadline: MonoTime,
    /// Each ends by the deadline.
    calls: ReplicaCalls<BoxFuture<'a, (HostId, ProposeResult)>>,
    running: SmallVec<[HostId; 2]>,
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

    /// Returns how long an operation waits for a response before it tries another way. That leaves half
    /// of the time until `deadline`, unless it is very near.
    pub(super) fn failover_delay(&self, scope: &PaxosScope, deadline: MonoTime) -> Duration {
        let usual = Duration::from_nanos(self.latency[latency_index(scope)].nanos());
        let half = (self.core.remaining(deadline) / 2).max(RETRY_PAUSE);
        FAILOVER_DELAY.max(usual * FAILOVER_LATENCY_FACTOR).min(half)
    }

    /// Returns the first live proposer in the preference list that is not excluded. Those that do not serve or
    /// respond come last.
    fn choose_proposer(
        &self,
        voters: &PartitionVoters,
        is_excluded: impl Fn(&HostId) -> bool,
    ) -> Option<HostId> {
        let RequestTarget { view, replicas, .. } = &voters.target;
        let mut order = replicas.live_by(|index, host| {
            let is_silent = view.peers.get(&host).is_some_and(|peer| peer.health.is_unresponsive());
            if is_silent {
                probe_in_background(&self.core, view, host);
            }
            (view.not_serving.contains_key(&host), is_silent, index)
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
    pub async fn serve(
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
        let (submission, result) = Submission::new(request, deadline, trace::current());
        self.enqueue(&submission)?;

        let error = match timeout(&*core.runtime, core.remaining(deadline), result).await {
            Some(Ok(Ok(outcome))) => return Ok(outcome),
            Some(Ok(Err(error))) => error,
            Some(Err(_)) | None => {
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

        match self.queues.push(voters.register, Arc::clone(submission)) {
            Enqueued::First => {
                let proposer = PartitionProposer::new(Arc::clone(self), voters);
                drop(core.runtime.spawn("paxos-proposer", Box::pin(proposer.run())));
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
        let mut delay = proposer.failover_delay(&first.scope, self.deadline);
        if core.runtime.buggify("paxos_early_failover") {
            delay = Duration::from_millis(2);
        }

        loop {
            let voters = renewed.as_deref().unwrap_or(first);
            let is_late = self.is_late();
            let is_excluded =
                |host: &HostId| is_late || self.running.contains(host) || self.failed.contains(host);
            let next = proposer.choose_proposer(voters, is_excluded);
            match next {
                Some(host) => self.start(voters, host),
                None if self.running.is_empty() && (is_late || self.is_retry_useless()) => {
                    return Err(self.last_error.take().unwrap_or_else(|| not_started(voters, is_late)));
                }
                None => self.failed.clear(),
            }

            let pause = if is_late { RETRY_PAUSE } else { RETRY_PAUSE.min(core.remaining(self.deadline)) };
            tokio::select! {
                biased;
                Some((host, result)) = self.calls.next() => match result {
                    Ok(outcome) => return Ok(outcome),
                    Err(error) => self.record_failure(host, error)?,
                },
                () = core.runtime.sleep(if next.is_some() { delay } else { pause }) => if let Some(host) = next {
                    if let Some(peer) = voters.target.view.peers.get(&host).filter(|_| host != core.me()) {
                        peer.health.record_timeout(core.runtime.mono());
                    }
                    delay = delay.saturating_mul(2);
                },
            }

            // The layouts and the live nodes may have changed during the wait.
            renewed = Some(Box::new(first.renewed(core.views.load(), &first.scope)?));
        }
    }

    fn start(&mut self, voters: &PartitionVoters, host: HostId) {
        let proposer = self.proposer;
        let request = Arc::clone(&self.request);
        let deadline = self.deadline;
        let core = &proposer.core;
        let latency = &proposer.latency[latency_index(&voters.scope)];
        if !self.running.is_empty() || self.last_error.is_some() {
            count(&proposer.stats.failovers);
            core.runtime.event("paxos_failover", voters.target.token.0, host.short());
        }

        let peer = voters.target.view.peers.get(&host).filter(|_| host != core.me()).cloned();
        self.running.push(host);
        self.calls.push(boxed(async move {
            let started = core.runtime.mono();
            let result = match peer {
                Some(peer) => proposer.forward_proposal(&peer, request, deadline).await,
                None => proposer.submit(request, deadline).await,
            };
            if result.is_ok() {
                latency.observe(core.runtime.mono().since(started));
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
    fn is_late(&self) -> bool {
        let left = self.proposer.core.remaining(self.deadline);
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

fn latency_index(scope: &PaxosScope) -> usize {
    (*scope != PaxosScope::Global).into()
}
