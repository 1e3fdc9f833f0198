//! One Paxos round: the same request to the voters, until a quorum has granted it.
//!
//! A node that is busy, or has just had votes from a quorum, sends requests that commit nothing to that quorum only, and
//! to the other voters if it fails or is slow ("thrifty" operation: Moraru et al. 2013, "There Is More Consensus in
//! Egalitarian Parliaments").

use super::Proposer;
use super::voters::PartitionVoters;
use crate::acceptor::{AcceptorStep, begin_step};
use dunlin_paxos::{Ballot, ChangeSet, Phase, Preempted};
use dunlin_peers::core::{ReplicationCore, count};
use dunlin_peers::mask::Mask;
use dunlin_peers::message::paxos::{PaxosAction, PaxosRequest, PaxosResponse, PaxosVote};
use dunlin_peers::message::{MergeRequest, ReplicaRejection};
use dunlin_peers::view::View;
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_replication::coordinator::stragglers::BackgroundCalls;
use dunlin_replication::hints::{HintStore, QueueTarget};
use dunlin_replication::paxos_table::check_may_vote;
use dunlin_replication::quorum::calls::{Call, ReplicaError};
use dunlin_replication::quorum::errors::{not_applied, outcome_of};
use dunlin_replication::quorum::failure::FailureCause;
use dunlin_replication::quorum::fanout::{Event, Fanout, Response, or_timer};
use dunlin_replication::quorum::target::RequestTarget;
use dunlin_replication::quorum::tracker::QuorumProgress;
use dunlin_replication::write::replicate::missed::MissedReplicas;
use dunlin_types::error::WriteApplied;
use dunlin_types::{
    ClusterError, ErrorCode, HostId, Key, KeyAddress, Micros, MonoTime, RecordBytes, ReplicaOutcome,
};
use futures::FutureExt;
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

/// Number of running proposers from which a node is busy, and saves work rather than latency.
const BUSY_PROPOSERS: usize = 8;
/// Time for which a replica that was among the first to vote is expected to be so again.
const EARLY_VOTE_LIFETIME: Duration = Duration::from_millis(25);
/// Time for which a round that should hear all voters waits for those beyond its quorum. It is below the delay after
/// which a statement goes to a second proposer.
const REMAINING_VOTES_WAIT: Duration = Duration::from_millis(200);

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
    own: usize,
    phase: Phase<usize, PaxosVote>,
    fanout: Fanout<'a, PaxosRequest>,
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

        let mut fanout = Fanout::new(&proposer.core, target, deadline);
        fanout.responses.record_missing(!target.replicas.alive, ReplicaOutcome::Down);
        if fanout.responses.progress() == QuorumProgress::Impossible {
            return Err(fanout.failure(FailureCause::Unavailable).into_write_error(WriteApplied::No).into());
        }

        count(&proposer.stats.rounds);
        Ok(PaxosRound { proposer, voters, request, own, phase: Phase::new(own), fanout })
    }

    /// Succeeds once a quorum that includes this node has granted the request. `committed` are the rows that the request
    /// commits; replicas that do not vote get them as a write, and those that miss them get a hint. With `hears_all`, it
    /// waits a little for the other live voters.
    pub async fn run(&mut self, committed: Option<&RecordBytes>, hears_all: bool) -> Result<(), BallotError> {
        let core = &*self.proposer.core;
        let voters = self.voters;
        let resyncs = core.node.ranges.resyncs();
        let committed = committed.map(|rows| (rows, core.runtime.wall()));

        let mut own_vote = self.vote_locally().await?;
        self.collect_votes(&mut own_vote, hears_all).await;
        if hears_all && self.phase.has_succeeded(voters) {
            self.collect_remaining_votes().await;
        }
        self.finish_in_background(committed);

        if let Err(error) = check_may_vote(core, voters.table().id, voters.target.token) {
            return Err(self.own_rejection(error.into()));
        }
        // This node may have lost its vote, and been resynchronised before the others received the request.
        if core.node.ranges.resyncs() != resyncs {
            return Err(BallotError::LayoutChanged);
        }
        if self.is_layout_stale() || !self.phase.has_succeeded(voters) {
            return Err(self.error());
        }

        assert!(
            self.fanout.responses.progress() == QuorumProgress::Enough
                && self.fanout.responses.tally().done().contains(self.own),
            "invariant P3: a round needs this node's vote and a majority in every active layout"
        );
        Ok(())
    }

    /// Returns the votes that granted the request.
    pub fn into_votes(self) -> Vec<PaxosVote> {
        self.phase.into_granted().into_iter().map(|(_, vote)| vote).collect()
    }

    /// Stores this node's vote on a proposal that closes the ballot, and queues it for those of `replicas` that are up.
    pub async fn close(&mut self, replicas: Mask) -> Result<(), BallotError> {
        drop(self.vote_locally().await?);
        let target = &self.voters.target;
        for peer in target.peers(replicas & target.replicas.alive) {
            self.proposer.closing.push(peer.host, self.request.clone());
        }
        Ok(())
    }

    /// Stores this node's vote. Invariant P3: that must precede all others, so that a replica which loses its vote
    /// gets it back when it is resynchronised.
    async fn vote_locally(&mut self) -> Result<AcceptorStep<'a>, BallotError> {
        let core = &*self.proposer.core;
        let sender = (core.me(), self.voters.target.view.fence);
        let step = begin_step(core, sender, self.request, self.fanout.deadline).await;
        let step = step.map_err(|rejection| self.own_rejection(rejection))?;
        step.preempted_by().map_or(Ok(step), |ballot| Err(BallotError::Outdated(ballot)))
    }

    /// Returns the live voters that get the request only if the others do not grant it soon.
    fn spare_voters(&self, now: MonoTime) -> Mask {
        let concerns_all = match &self.request.action {
            PaxosAction::Accept { proposal, .. } => {
                let proposal = proposal.summary().accepted;
                proposal.closed || !proposal.committed.is_empty()
            }
            PaxosAction::Prepare(_) | PaxosAction::Read => false,
        };
        if concerns_all {
            return Mask::EMPTY;
        }

        let quorum = self.voters.fastest_quorum();
        let is_thrifty = self.proposer.queues.running() >= BUSY_PROPOSERS
            || self.has_just_voted(quorum, now)
            || self.proposer.core.runtime.buggify("paxos_thrifty_round");
        if is_thrifty {
            self.voters.members & self.voters.target.replicas.alive & !quorum
        } else {
            Mask::EMPTY
        }
    }

    /// Returns whether the other replicas in `quorum` are expected to vote before the spare voters are asked. That is
    /// never assumed with several data centres, between which a round trip can take longer.
    fn has_just_voted(&self, quorum: Mask, now: MonoTime) -> bool {
        let target = &self.voters.target;
        let is_recent = |vote: MonoTime| vote != MonoTime::default() && now.since(vote) < EARLY_VOTE_LIFETIME;
        !target.view.has_far_peers
            && target.peers(quorum).all(|peer| is_recent(peer.health.last_early_vote()))
    }

    /// Sends the request, and waits until the round has succeeded or failed. Spare voters are asked once another has failed
    /// or is slow.
    async fn collect_votes(&mut self, own_vote: &mut AcceptorStep<'_>, hears_all: bool) {
        let core = &*self.proposer.core;
        let mut own_vote = std::pin::pin!(own_vote.finish(self.fanout.deadline).fuse());
        let sent = core.runtime.mono();
        let mut spare = if hears_all { Mask::EMPTY } else { self.spare_voters(sent) };
        let asked = self.voters.members & !spare;
        self.fanout.send(asked, self.request, sent);
        let mut first_vote = None;
        let mut timer = core.timers.at(if spare.is_empty() {
            self.fanout.deadline
        } else {
            // Half, so that a statement with several rounds still ends within about one hedge delay.
            let delay = self.voters.target.hedge_delay(core, asked, HedgedOperation::Write) / 2;
            sent.after(delay.min(self.fanout.deadline.since(sent) / 4))
        });

        // One preemption ends the round: the remaining voters may be down.
        while !self.phase.has_succeeded(self.voters)
            && self.phase.preempted_by().is_none()
            && self.fanout.responses.progress() != QuorumProgress::Impossible
            && !self.fanout.responses.tally().failed().contains(self.own)
        {
            let needs_spare = tokio::select! {
                biased;
                vote = &mut own_vote => {
                    if let Some(first_vote) = first_vote {
                        self.note_if_own_vote_is_late(sent, first_vote);
                    }
                    match vote {
                        Ok(vote) => self.record_vote(self.own, vote),
                        Err(rejection) => self.fanout.responses.record(self.own, outcome_of(&rejection)),
                    }
                    false
                }
                Some(response) = self.fanout.next_response() => {
                    let vote = vote_in(core, &self.voters.target, response);
                    let has_failed = vote.is_none();
                    if let Some((index, vote)) = vote {
                        let now = core.runtime.mono();
                        first_vote.get_or_insert(now);
                        if spare.is_empty() {
                            self.note_if_early(index, now);
                        }
                        self.record_vote(index, vote);
                    }
                    has_failed
                }
                () = &mut timer => if spare.is_empty() { return } else { true },
            };

            if needs_spare && !spare.is_empty() {
                self.fanout.send(std::mem::take(&mut spare), self.request, core.runtime.mono());
                timer = core.timers.at(self.fanout.deadline);
            }
        }
    }

    async fn collect_remaining_votes(&mut self) {
        let core = &*self.proposer.core;
        let mut timer =
            core.runtime.sleep(REMAINING_VOTES_WAIT.min(core.remaining(self.fanout.deadline) / 2));
        while let Event::Response(response) = or_timer(self.fanout.next_response(), &mut timer).await {
            if let Some((index, vote)) = vote_in(core, &self.voters.target, response) {
                self.record_vote(index, vote);
            }
        }
    }

    /// Records this node as slow if its vote has taken a hedge delay longer than twice that of another voter, which may
    /// just have been luckier with its group commit. Every round needs this vote, so another node should propose.
    fn note_if_own_vote_is_late(&self, sent: MonoTime, first_vote: MonoTime) {
        let core = &*self.proposer.core;
        let view = &*self.voters.target.view;
        let allowed =
            first_vote.since(sent).saturating_add(core.hedge_delay(view, view.me, HedgedOperation::Write));
        if core.runtime.mono().since(first_vote) > allowed {
            core.record_slow(view, view.me);
        }
    }

    /// Prefers a voter in later rounds if this one still needed its response.
    fn note_if_early(&self, index: usize, now: MonoTime) {
        let tally = self.fanout.responses.tally();
        if !tally.possible_with(tally.done().without(index).with(self.own)) {
            for peer in self.voters.target.peers(Mask::single(index)) {
                peer.health.record_early_vote(now);
            }
        }
    }

    fn record_vote(&mut self, index: usize, response: PaxosResponse) {
        let vote = match response {
            PaxosResponse::Granted(vote) if vote.rows.len() == self.request.reads.rows.len() => Ok(vote),
            PaxosResponse::Granted(_) => return self.fanout.responses.record(index, ReplicaOutcome::Failed),
            PaxosResponse::Preempted(ballot) => Err(Preempted(ballot)),
        };
        self.fanout.responses.record(index, ReplicaOutcome::Ok);
        self.phase.record(index, vote);
    }

    fn is_layout_stale(&self) -> bool {
        self.proposer.core.views.peek().supersedes(&self.voters.target.view)
    }

    fn own_rejection(&mut self, rejection: ReplicaRejection) -> BallotError {
        self.fanout.responses.record_missing(Mask::ALL, ReplicaOutcome::NotAsked);
        self.fanout.responses.record(self.own, outcome_of(&rejection));
        self.error()
    }

    fn error(&self) -> BallotError {
        match self.phase.preempted_by() {
            _ if self.is_layout_stale() => BallotError::LayoutChanged,
            Some(ballot) => BallotError::Preempted(ballot),
            None => {
                self.fanout.failure(FailureCause::TooFewReplies).into_write_error(WriteApplied::Maybe).into()
            }
        }
    }

    /// Lets the outstanding calls finish, and sees to it that every replica gets the `committed` rows or a hint. Its age
    /// counts from the given time.
    fn finish_in_background(&mut self, committed: Option<(&RecordBytes, Micros)>) {
        let worker = &self.proposer.coordinator.background_calls;
        let target = &self.voters.target;
        let Some((rows, started)) = committed else { return worker.finish(&mut self.fanout, |_, _, _| {}) };

        let commit = CommittedRows {
            at: self.request.at.clone(),
            rows: rows.clone(),
            started,
            view: Arc::clone(&target.view),
            hosts: target.replicas.hosts.clone(),
        };

        let non_voters = target.replicas.alive & !self.voters.members;
        if !non_voters.is_empty() {
            let mut writes = Fanout::new(&self.proposer.core, target, self.fanout.deadline);
            let write = MergeRequest::repair(commit.at.clone(), rows.clone(), started);
            writes.send(non_voters, &write, self.proposer.core.runtime.mono());
            commit.clone().finish(worker, &mut writes);
            if self.voters.table().has_counters() {
                self.share_receipts(non_voters, started);
            }
        }

        commit.finish(worker, &mut self.fanout);
    }

    /// Sends the committed receipts to replicas outside the scope, so that their shards recognise a retry. Those that
    /// miss them get them by repair.
    fn share_receipts(&self, replicas: Mask, started: Micros) {
        let PaxosRequest { at, receipts, action, .. } = self.request;
        let PaxosAction::Accept { proposal, .. } = action else { return };
        let committed = proposal.summary().accepted.committed.receipts;
        if !committed.is_empty()
            && let Ok(key) = Key::new(receipts.prefix().to_vec())
        {
            let at = KeyAddress { table: at.table.paxos(), token: at.token, key };
            let write = MergeRequest::repair(at, RecordBytes::new(committed.to_vec().into()), started);
            let mut writes = Fanout::new(&self.proposer.core, &self.voters.target, self.fanout.deadline);
            writes.send(replicas, &write, self.proposer.core.runtime.mono());
            self.proposer.coordinator.background_calls.finish(&mut writes, |_, _, _| {});
        }
    }
}

/// Decided rows, and all replicas that must get them.
#[derive(Clone)]
struct CommittedRows {
    at: KeyAddress,
    rows: RecordBytes,
    started: Micros,
    view: Arc<View>,
    hosts: SmallVec<HostId, 6>,
}

impl CommittedRows {
    /// Stores hints for the replicas of `fanout` that have failed, and in the background for those that fail later.
    fn finish<C>(self, worker: &Arc<BackgroundCalls>, fanout: &mut Fanout<'_, C>)
    where
        C: Call<Local: Send, Reply: Send> + 'static,
    {
        let mut missed = MissedReplicas::new(&fanout.responses);
        missed.store_due(&self.view, &self.hosts, |target| self.store_hint(&worker.hints, target));
        worker.finish(fanout, move |worker, index, outcome| {
            missed.record(index, outcome);
            missed.store_due(&self.view, &self.hosts, |target| self.store_hint(&worker.hints, target));
        });
    }

    fn store_hint(&self, hints: &HintStore, target: QueueTarget) {
        // Recovery commits changes of any age.
        if let Some(hint) = hints.hint_of_any_age(self.at.clone(), &self.rows, self.started) {
            hints.add(target, hint);
        }
    }
}

/// Returns the index and vote of another acceptor, if it has voted. If it has a newer ring layout, has the server
/// fetch that.
pub(super) fn vote_in(
    core: &ReplicationCore,
    target: &RequestTarget,
    Response { index, result, .. }: Response<PaxosResponse>,
) -> Option<(usize, PaxosResponse)> {
    if let Err(ReplicaError::Rejected(
        ReplicaRejection::StaleLayout(stamp) | ReplicaRejection::NotOwner(stamp),
    )) = result
    {
        core.views.report(target.replicas.hosts[index], stamp);
    }
    Some((index, result.ok()?))
}
