//! One Paxos round: the same request to the voters, until a quorum has granted it.
//!
//! A busy node sends requests that commit nothing to a quorum only, and to the other voters if that fails or is slow
//! ("thrifty" operation: Moraru et al. 2013, "There Is More Consensus in Egalitarian Parliaments").

use super::Proposer;
use super::voters::PartitionVoters;
use crate::acceptor::{AcceptorStep, begin_step};
use bytes::Bytes;
use dunlin_paxos::{Ballot, ChangeSet, Phase, Preempted};
use dunlin_replication::core::{CallError, ReplicationCore, count, decode_response};
use dunlin_replication::hints::HintStore;
use dunlin_replication::load::hot_keys::KeyAccess;
use dunlin_replication::message::hints::Hint;
use dunlin_replication::message::paxos::{PaxosAction, PaxosRequest, PaxosResponse, PaxosVote};
use dunlin_replication::message::{
    Envelope, MergeReason, MergeRequest, ReplicaRejection, ReplicaRequest, ReplicaResponse,
};
use dunlin_replication::paxos_table::check_may_vote;
use dunlin_replication::quorum::calls::ReplicaCalls;
use dunlin_replication::quorum::errors::{ReplicaOutcomes, not_applied, outcome_of};
use dunlin_replication::quorum::levels::Mask;
use dunlin_replication::quorum::target::RequestTarget;
use dunlin_replication::quorum::tracker::{QuorumProgress, QuorumTally};
use dunlin_replication::replica::checks::store_rejection;
use dunlin_transport::{Lane, TransportError};
use dunlin_types::runtime::Tagged;
use dunlin_types::{
    ClusterError, Durability, ErrorCode, HostId, KeyAddress, Micros, MonoTime, RecordBytes, ReplicaOutcome,
};
use futures::FutureExt;
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

/// Number of running proposers from which a node is busy, and saves work rather than latency.
const BUSY_PROPOSERS: usize = 8;
/// Time after which a request that only a quorum got is sent to the other voters.
const SPARE_VOTERS_DELAY: Duration = Duration::from_millis(25);

/// Calls to other replicas, tagged with their indexes.
pub(super) type AcceptorCalls = ReplicaCalls<Tagged<usize, Result<Bytes, TransportError>>>;

/// Reason why a ballot ends before it is closed.
pub(super) enum BallotError {
    /// This node has promised a higher ballot. Nothing was sent.
    Outdated(Ballot),
    /// Another replica has promised a higher ballot.
    Preempted(Ballot),
    /// This node's ring layouts have changed, and with them the quorums; or its replica was replaced by a
    /// resynchronisation.
    LayoutChanged,
    /// This node cannot get a quorum at present.
    Failed(Box<ClusterError>),
}

impl From<Box<ClusterError>> for BallotError {
    fn from(error: Box<ClusterError>) -> BallotError {
        BallotError::Failed(error)
    }
}

/// The responses to one request of a proposer.
pub(super) struct PaxosRound<'a> {
    proposer: &'a Proposer,
    voters: &'a PartitionVoters,
    request: &'a PaxosRequest,
    deadline: MonoTime,
    /// Time from which the age of hints counts.
    started: Micros,
    own: usize,
    phase: Phase<usize, PaxosVote>,
    tally: QuorumTally,
    outcomes: ReplicaOutcomes,
}

impl<'a> PaxosRound<'a> {
    /// Fails if this node may not propose, or if too few voters are up.
    pub fn new(
        proposer: &'a Proposer,
        voters: &'a PartitionVoters,
        request: &'a PaxosRequest,
        deadline: MonoTime,
    ) -> Result<PaxosRound<'a>, BallotError> {
        let target = &voters.target;
        let Some(own) = voters.own_index(voters.proposers()) else {
            let message = "the ring is changing, and the proposer does not own the partition: retry later";
            return Err(not_applied(ErrorCode::NotReady, message, target.level).into());
        };
        let (mut tally, mut outcomes) =
            (target.tally(), SmallVec::from_elem(None, target.replicas.hosts.len()));
        for index in (0..target.replicas.hosts.len()).filter(|index| target.replicas.alive & 1 << index == 0)
        {
            tally.add_failure(index);
            outcomes[index] = Some(ReplicaOutcome::Down);
        }
        if tally.progress() == QuorumProgress::Impossible {
            return Err(target.failure(&tally, &outcomes).unavailable(None).into());
        }
        count(&proposer.stats.rounds);
        Ok(PaxosRound {
            proposer,
            voters,
            request,
            deadline,
            started: proposer.core.runtime.wall(),
            own,
            phase: Phase::new(own),
            tally,
            outcomes,
        })
    }

    /// Returns the votes of a quorum that includes this node. `committed` are the rows that the request commits;
    /// replicas that do not vote get them as a write, and those that miss them get a hint.
    pub async fn run(mut self, committed: Option<&RecordBytes>) -> Result<Vec<PaxosVote>, BallotError> {
        let (core, voters) = (&*self.proposer.core, self.voters);
        let resyncs = core.ranges.resyncs();
        let own_vote = self.vote_locally().await?;
        let mut calls = AcceptorCalls::new();
        self.collect_votes(own_vote, &mut calls).await;
        self.finish_in_background(calls, committed);
        if let Err(error) = check_may_vote(core, voters.register.table, voters.register.token) {
            return Err(self.own_rejection(store_rejection(core, error)));
        }
        // This node may have lost its vote, and been resynchronised before the others received the request.
        if core.ranges.resyncs() != resyncs {
            return Err(BallotError::LayoutChanged);
        }
        if self.is_layout_stale() || !self.phase.has_succeeded(voters) {
            return Err(self.error());
        }
        Ok(self.phase.into_granted().into_iter().map(|(_, vote)| vote).collect())
    }

    /// Sends a request whose votes decide nothing to the given replicas, without waiting.
    pub async fn notify(mut self, replicas: Mask) -> Result<(), BallotError> {
        drop(self.vote_locally().await?);
        let mut calls = AcceptorCalls::new();
        self.send_to(replicas, &mut calls);
        self.finish_in_background(calls, None);
        Ok(())
    }

    /// Stores this node's vote. Invariant P3: that must precede all others, so that a replica which loses its vote
    /// gets it back when it is resynchronised.
    async fn vote_locally(&mut self) -> Result<AcceptorStep<'a>, BallotError> {
        let core = &*self.proposer.core;
        let sender = (core.me(), self.voters.target.view.fence);
        let step = begin_step(core, sender, self.request, self.deadline).await;
        let step = step.map_err(|rejection| self.own_rejection(rejection))?;
        step.preempted_by().map_or(Ok(step), |ballot| Err(BallotError::Outdated(ballot)))
    }

    fn send_to(&self, replicas: Mask, calls: &mut AcceptorCalls) {
        send_paxos(&self.proposer.core, self.voters, replicas, self.request, self.deadline, calls);
    }

    /// Returns the live voters that get the request only if the others do not grant it soon.
    fn spare_voters(&self) -> Mask {
        let is_busy = self.proposer.queues.running() >= BUSY_PROPOSERS
            || self.proposer.core.runtime.buggify("paxos_thrifty_round");
        let concerns_all = || match &self.request.action {
            PaxosAction::Accept { proposal, .. } => {
                let proposal = proposal.summary().accepted;
                proposal.closed || !proposal.committed.is_empty()
            }
            PaxosAction::Prepare(_) | PaxosAction::Read => false,
        };
        if !is_busy || concerns_all() {
            return 0;
        }
        self.voters.members & self.voters.target.replicas.alive & !self.voters.fastest_quorum()
    }

    async fn collect_votes(&mut self, own_vote: AcceptorStep<'_>, calls: &mut AcceptorCalls) {
        let core = &*self.proposer.core;
        let mut own_vote = std::pin::pin!(own_vote.finish().fuse());
        let mut spare = self.spare_voters();
        self.send_to(self.voters.members & !spare, calls);
        let mut timer =
            core.runtime.sleep(if spare == 0 { core.remaining(self.deadline) } else { SPARE_VOTERS_DELAY });
        // One preemption ends the round: the remaining voters may be down.
        while !self.phase.has_succeeded(self.voters)
            && self.phase.preempted_by().is_none()
            && self.tally.progress() != QuorumProgress::Impossible
            && self.tally.failed() & 1 << self.own == 0
        {
            let needs_spare = tokio::select! {
                biased;
                vote = &mut own_vote => {
                    self.record(self.own, vote.map_err(|rejection| outcome_of(&rejection)));
                    false
                }
                Some((index, response)) = calls.next() => {
                    let vote = decode_vote(core, &self.voters.target, index, response);
                    let has_failed = vote.is_err();
                    if !has_failed && spare == 0 {
                        self.note_if_early(index);
                    }
                    self.record(index, vote);
                    has_failed
                }
                () = &mut timer => if spare == 0 { return } else { true },
            };
            if needs_spare && spare != 0 {
                self.send_to(std::mem::take(&mut spare), calls);
                timer = core.runtime.sleep(core.remaining(self.deadline));
            }
        }
    }

    /// Prefers a voter in later rounds if this one still needs its response.
    fn note_if_early(&self, index: usize) {
        let RequestTarget { view, replicas, .. } = &self.voters.target;
        if !self.tally.possible_with(self.tally.done() | 1 << self.own)
            && let Some(peer) = view.peers.get(&replicas.hosts[index])
        {
            peer.liveness.record_early_vote(self.proposer.core.runtime.mono());
        }
    }

    fn record(&mut self, index: usize, response: Result<PaxosResponse, ReplicaOutcome>) {
        let vote = response.and_then(|response| match response {
            PaxosResponse::Granted(vote) if vote.rows.len() == self.request.reads.rows.len() => Ok(Ok(vote)),
            PaxosResponse::Granted(_) => Err(ReplicaOutcome::Failed),
            PaxosResponse::Preempted(ballot) => Ok(Err(Preempted(ballot))),
        });
        self.outcomes[index] = Some(*vote.as_ref().err().unwrap_or(&ReplicaOutcome::Ok));
        let Ok(vote) = vote else { return self.tally.add_failure(index) };
        self.tally.add_success(index);
        self.phase.record(index, vote);
    }

    fn is_layout_stale(&self) -> bool {
        self.proposer.core.views.peek().supersedes(&self.voters.target.view)
    }

    fn own_rejection(&mut self, rejection: ReplicaRejection) -> BallotError {
        self.outcomes.iter_mut().for_each(|outcome| _ = outcome.get_or_insert(ReplicaOutcome::NotAsked));
        self.tally.reopen(self.own);
        self.record(self.own, Err(outcome_of(&rejection)));
        self.error()
    }

    fn error(&self) -> BallotError {
        match self.phase.preempted_by() {
            _ if self.is_layout_stale() => BallotError::LayoutChanged,
            Some(ballot) => BallotError::Preempted(ballot),
            None => self.voters.target.failure(&self.tally, &self.outcomes).failed(KeyAccess::Write).into(),
        }
    }

    fn finish_in_background(&self, mut calls: AcceptorCalls, committed: Option<&RecordBytes>) {
        let (worker, target) = (&self.proposer.coordinator.background_calls, &self.voters.target);
        let commit = committed.map(|rows| CommittedRows {
            at: self.request.at.clone(),
            rows: rows.clone(),
            started: self.started,
            hosts: target.replicas.hosts.clone(),
        });
        if let Some(commit) = &commit {
            let (core, missed) = (&worker.core, self.tally.failed() & !(1 << self.own));
            let body = || {
                let request = ReplicaRequest::Merge(commit.as_write());
                Envelope { from: core.me(), fence: target.view.fence, request }.encode()
            };
            send(core, target, !self.voters.members, body, self.deadline, &mut calls);
            for index in (0..commit.hosts.len()).filter(|index| missed & 1 << index != 0) {
                commit.store_hint(&worker.hints, index);
            }
        }
        if calls.is_empty() {
            return;
        }
        let shared = Arc::clone(worker);
        worker.add(Box::pin(async move {
            while let Some((index, response)) = calls.next().await {
                if let Some(commit) = &commit
                    && !matches!(
                        decode_response(response),
                        Ok(ReplicaResponse::Paxos(_) | ReplicaResponse::Merged { .. })
                    )
                {
                    commit.store_hint(&shared.hints, index);
                }
            }
        }));
    }
}

/// Decided rows, and all replicas that must get them.
struct CommittedRows {
    at: KeyAddress,
    rows: RecordBytes,
    started: Micros,
    hosts: SmallVec<[HostId; 6]>,
}

impl CommittedRows {
    fn as_write(&self) -> MergeRequest {
        let (at, record) = (self.at.clone(), self.rows.clone());
        MergeRequest {
            at,
            record,
            durability: Durability::Synced,
            reason: MergeReason::Repair,
            idempotent: None,
        }
    }

    fn store_hint(&self, hints: &HintStore, index: usize) {
        if let Ok(record) = self.rows.decode() {
            hints.add(self.hosts[index], Hint { created: self.started, at: self.at.clone(), record });
        }
    }
}

/// Sends a request to the acceptors of those of `replicas` that are up, except this node.
pub(super) fn send_paxos(
    core: &ReplicationCore,
    PartitionVoters { target, .. }: &PartitionVoters,
    replicas: Mask,
    request: &PaxosRequest,
    deadline: MonoTime,
    calls: &mut AcceptorCalls,
) {
    let body = || {
        let request = ReplicaRequest::Paxos(Box::new(request.clone()));
        Envelope { from: core.me(), fence: target.view.fence, request }.encode()
    };
    send(core, target, replicas, body, deadline, calls);
}

fn send(
    core: &ReplicationCore,
    RequestTarget { view, replicas, .. }: &RequestTarget,
    to: Mask,
    encode: impl Fn() -> Bytes,
    deadline: MonoTime,
    calls: &mut AcceptorCalls,
) {
    let mut encoded = None;
    for (index, host) in replicas.hosts.iter().enumerate() {
        if to & replicas.alive & 1 << index != 0
            && *host != view.me
            && let Some(peer) = view.peers.get(host)
        {
            let (body, timeout) = encoded.get_or_insert_with(|| (encode(), core.remaining(deadline))).clone();
            calls.push(Tagged::new(index, core.transport.call(peer.address, Lane::Request, body, timeout)));
        }
    }
}

/// Decodes the response of another acceptor. If that has a newer ring layout, has the server fetch it.
pub(super) fn decode_vote(
    core: &ReplicationCore,
    RequestTarget { view, replicas, .. }: &RequestTarget,
    index: usize,
    response: Result<Bytes, TransportError>,
) -> Result<PaxosResponse, ReplicaOutcome> {
    let (host, response) = (replicas.hosts[index], decode_response(response).map_err(CallError::outcome)?);
    if let Some(peer) = view.peers.get(&host).filter(|peer| peer.liveness.is_unresponsive()) {
        peer.liveness.record_response(core.runtime.mono());
    }
    match response {
        ReplicaResponse::Paxos(response) => Ok(*response),
        ReplicaResponse::Rejected(rejection) => {
            if let ReplicaRejection::StaleLayout(stamp) | ReplicaRejection::NotOwner(stamp) = rejection {
                core.views.report(host, stamp);
            }
            Err(outcome_of(&rejection))
        }
        _ => Err(ReplicaOutcome::Failed),
    }
}
