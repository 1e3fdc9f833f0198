//! The proposer of one register, which runs while operations wait for it.
//!
//! It keeps its ballot for as long as operations arrive. Each round reads for one batch, decides the previous
//! one, and commits the one before that. If the ballot is preempted, all of them start again, and their receipts
//! tell which were decided.

use super::Proposer;
use super::evaluation::BatchEvaluation;
use super::queue::Submission;
use super::read_plan::{QuorumReads, ReadPlan};
use super::round::{BallotError, PaxosRound};
use super::voters::{PartitionVoters, corrupt};
use dunlin_paxos::{Ballot, ChangeSet, NextProposal, next_ballot};
use dunlin_peers::core::count;
use dunlin_peers::message::paxos::{
    PaxosAction, PaxosReads, PaxosRequest, PaxosVote, ProposeOutcome, ProposedOperation,
};
use dunlin_peers::trace;
use dunlin_replication::paxos_table::purge_floor;
use dunlin_replication::quorum::errors::not_applied;
use dunlin_replication::write::confirmed_time::check_horizons;
use dunlin_types::paxos::{PaxosScope, ROUND_TIMEOUT_MAX};
use dunlin_types::record::{PartitionChanges, PaxosRecord};
use dunlin_types::runtime::boxed;
use dunlin_types::{Backoff, ClusterError, ErrorCode, Micros, MonoTime, RecordBytes};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of operations in a batch.
const BATCH_OPERATIONS_MAX: usize = 256;
/// Lower bound of a round's timeout, which is otherwise the longest of its operations.
const ROUND_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Random part of the pause after a preemption.
const PREEMPTION_BACKOFF: Backoff =
    Backoff { initial: Duration::from_millis(1), max: Duration::from_millis(100) };
/// Number of rounds that a competing proposer needs for a write, and for which a preempted one pauses.
const ROUNDS_PER_WRITE: u32 = 3;
/// Maximum estimate of the time of those rounds.
const WRITE_TIME_MAX: Duration = Duration::from_secs(1);

/// An operation with the outcome that a proposal gives it.
type Evaluated = (Arc<Submission>, ProposeOutcome);

/// A register's proposer, with its operations in the order of the stages that they pass.
pub(super) struct PartitionProposer {
    proposer: Arc<Proposer>,
    voters: PartitionVoters,
    /// Operations that were taken from the node's queue.
    waiting: VecDeque<Arc<Submission>>,
    /// Those for which the current round reads.
    reading: Vec<Arc<Submission>>,
    /// Those that it decides.
    deciding: Vec<Evaluated>,
    /// Those whose rows it commits.
    committing: Vec<Evaluated>,
    /// Whether the next batch has one operation, because the rows of a larger one did not fit.
    reads_alone: bool,
    /// Whether a replica outside the scope may hold a copy of the register with changes, made by repair.
    closes_everywhere: bool,
    /// Highest ballot that is known to be used.
    highest: Ballot,
    /// Number of preemptions since the last proposal was accepted.
    preemptions: u32,
    /// Duration of the shorter of the last two rounds, which ignores a single stall, and that of the last one.
    round_times: Option<(Duration, Duration)>,
}

impl PartitionProposer {
    pub fn new(proposer: Arc<Proposer>, voters: PartitionVoters) -> PartitionProposer {
        PartitionProposer {
            proposer,
            voters,
            waiting: VecDeque::new(),
            reading: Vec::new(),
            deciding: Vec::new(),
            committing: Vec::new(),
            reads_alone: false,
            closes_everywhere: false,
            highest: Ballot::NONE,
            preemptions: 0,
            round_times: None,
        }
    }

    /// Runs ballots until no operation waits, and then removes the register's queue.
    pub async fn run(mut self) {
        loop {
            self.take_queued();
            if let Some(scope) = self.waiting.front().map(|first| first.request.scope.clone()) {
                if let Err(error) = self.run_ballot(&scope).await {
                    self.abandon_ballot(error, &scope).await;
                }
                continue;
            }

            assert!(self.operations().next().is_none(), "invariant P4: an idle proposer owes no result");
            self.proposer.core.runtime.preemption_point("paxos_proposer_idle");
            if self.proposer.queues.remove_if_empty(self.voters.register()) {
                return;
            }
        }
    }

    async fn run_ballot(&mut self, scope: &PaxosScope) -> Result<(), BallotError> {
        assert!(self.operations().next().is_none(), "invariant P4: no outcome outlives its ballot");
        self.renew_voters(scope)?;
        let (mut request, mut votes, mut next) = self.prepare().await?;
        let is_recovery = !next.committed().is_empty() || !next.pending().is_empty();
        if is_recovery {
            count(&self.proposer.stats.recoveries);
            self.proposer.core.runtime.event("paxos_recovered", self.voters.target.token.0, 0);
        }

        loop {
            // Invariant P3: the schema and the liveness of replicas may change within a ballot, but not the quorums.
            if self.renew_voters(scope)? || self.proposer.core.runtime.buggify("paxos_ballot_abandoned") {
                return Err(BallotError::LayoutChanged);
            }
            if !self.reading.is_empty() {
                self.evaluate(request.reads, votes, &mut next).await?;
            }

            let reads = self.next_batch();
            let proposal = next.finish(!self.reading.is_empty());
            assert!(
                proposal.ballot == self.highest,
                "invariant P1: a proposal has the ballot that was promised"
            );
            assert!(
                self.committing.is_empty() || proposal.committed.rows.is_some(),
                "invariant P1: decided rows stay in the proposal until a quorum has applied them"
            );

            let action = PaxosAction::Accept {
                proposal: PaxosRecord::accepted(&self.voters.partition, scope, &proposal),
                // Recovered changes are pending in the first step at most, and committed in the second.
                is_recovery: is_recovery && proposal.step < 2,
            };
            request = self.request(action, reads);
            // No result depends on this step, so its votes are not awaited.
            if proposal.closed && self.operations().next().is_none() {
                return self.close(&request, false).await;
            }

            votes = self.round(&request, proposal.committed.rows.as_ref()).await?;
            // Invariant P4: results are returned only here, after a quorum has accepted the proposal.
            self.complete(proposal.pending.rows.is_some());
            let Some(after) = NextProposal::after(proposal) else { return self.close(&request, true).await };
            next = after;
        }
    }

    /// Has a new ballot promised. Returns the request, its votes, and the proposal to continue.
    async fn prepare(
        &mut self,
    ) -> Result<(PaxosRequest, Vec<PaxosVote>, NextProposal<PartitionChanges>), BallotError> {
        let me = self.proposer.core.me();
        let wall = self.confirmed_time()?;
        let reads = self.next_batch();
        self.highest = next_ballot(me, self.highest, wall.0);
        let mut request = self.request(PaxosAction::Prepare(self.highest), reads);

        let votes = match self.round(&request, None).await {
            // The register is ahead of this node's clock, which says nothing about contention.
            Err(BallotError::Outdated(promised)) => {
                self.highest = next_ballot(me, promised, wall.0);
                request = self.request(PaxosAction::Prepare(self.highest), request.reads);
                self.round(&request, None).await?
            }
            votes => votes?,
        };

        // Invariant P1: a decided change that has not reached the rows is in the highest of these proposals.
        let accepted: Result<Vec<_>, _> = votes.iter().map(|vote| vote.state.proposal()).collect();
        Ok((request, votes, NextProposal::recover(self.highest, accepted.map_err(corrupt)?)))
    }

    /// Returns the time for ballots and TTLs. Invariant T1: without a confirmed time, another owner must propose.
    fn confirmed_time(&self) -> Result<Micros, Box<ClusterError>> {
        let core = &self.proposer.core;
        let now = core.node.time.confirmed_for_leases().filter(|_| !core.views.peek().is_lone);
        let now = now.ok_or_else(|| {
            let message = format!(
                "no majority of the nodes confirms the clock of {}, the partition's proposer: check NTP on all \
                 nodes, and start those that are down",
                core.views.load().name_of(core.me())
            );
            not_applied(ErrorCode::NotReady, message, self.voters.target.level) })?;

        check_horizons(core, now.micros(), None, self.voters.target.level)?;
        Ok(now.micros())
    }

    /// Returns a request of the current ballot.
    fn request(&self, action: PaxosAction, mut reads: PaxosReads) -> PaxosRequest {
        reads.written |= self.voters.table().is_clustered() && self.is_dated_by_rows(&reads);
        self.voters.request(action, reads)
    }

    /// Returns whether `reads` are for writes whose times do not follow the ballot, because that is in the future.
    /// Invariant P6: if the register was purged, any row of the partition may have the latest time.
    fn is_dated_by_rows(&self, reads: &PaxosReads) -> bool {
        !reads.receipts.is_empty() && self.highest.is_ahead_of(self.proposer.core.runtime.wall())
    }

    /// Returns the table's purge floor if the writes of `reads` may be dated before it. A replica that has not compacted
    /// yet may then have a tombstone from the future, which all others have purged.
    fn floor_ahead(&self, reads: &PaxosReads) -> Option<Micros> {
        let core = &*self.proposer.core;
        let target = &self.voters.target;
        let floor = self.is_dated_by_rows(reads).then(|| purge_floor(core, target.table_id(), target.token));
        floor.filter(|floor| *floor > core.runtime.wall())
    }

    /// Sends the ballot's last proposal to the replicas that need it, without waiting for them.
    async fn close(&mut self, request: &PaxosRequest, have_voters_accepted: bool) -> Result<(), BallotError> {
        assert!(
            self.operations().next().is_none(),
            "invariant P4: no result depends on votes that are not awaited"
        );
        let PartitionVoters { target, members, .. } = &self.voters;
        let all = if std::mem::take(&mut self.closes_everywhere) { target.replicas.all() } else { *members };
        let remaining = if have_voters_accepted { all & !*members } else { all };
        if remaining.is_empty() {
            return Ok(());
        }
        let deadline = self.deadline(self.proposer.core.runtime.mono());
        PaxosRound::new(&self.proposer, &self.voters, request, deadline)?.close(remaining).await
    }

    async fn round(
        &mut self,
        request: &PaxosRequest,
        committed: Option<&RecordBytes>,
    ) -> Result<Vec<PaxosVote>, BallotError> {
        let runtime = &self.proposer.core.runtime;
        let started = runtime.mono();
        let trace = self.operations().find_map(|next| next.trace.clone());
        let hears_all = self.floor_ahead(&request.reads).is_some();
        let mut round = PaxosRound::new(&self.proposer, &self.voters, request, self.deadline(started))?;
        let result = trace::within(trace.as_ref(), std::pin::pin!(round.run(committed, hears_all))).await;
        let votes = result.map(|()| round.into_votes());
        debug_assert!(
            votes.is_err() || self.voters.own_index(self.voters.proposers()).is_some(),
            "invariant P3: only an owner in the layout that serves reads proposes"
        );

        if matches!(votes, Ok(_) | Err(BallotError::Preempted(_))) {
            let took = runtime.mono().since(started);
            self.round_times = Some((self.round_times.map_or(took, |(_, last)| last.min(took)), took));
        }
        votes
    }

    /// Adds the operations for which `votes` were read to the proposal. Those that do not fit wait again.
    async fn evaluate(
        &mut self,
        reads: PaxosReads,
        votes: Vec<PaxosVote>,
        next: &mut NextProposal<PartitionChanges>,
    ) -> Result<(), BallotError> {
        assert!(
            self.deciding.is_empty(),
            "invariant P4: a batch is evaluated only after the previous one was decided"
        );

        // Invariant P6: the first change must also supersede what a replica that has not voted may still have.
        let is_known = next.has_version() || votes.len() == self.voters.target.replicas.hosts.len();
        let unheard = self.floor_ahead(&reads).filter(|_| !is_known).unwrap_or_default();
        let mut state = QuorumReads::new(reads, votes, || self.purgeable_before()).map_err(corrupt)?;
        state.written = state.written.max(unheard);

        // Any later quorum will do: it has every change that has left the register.
        while let Some(page) = state.next_page() {
            let request = self.voters.request(PaxosAction::Read, page);
            let votes = boxed(self.round(&request, None)).await?;
            state.add_page(&votes, || self.purgeable_before()).map_err(corrupt)?;
        }

        let mut batch =
            BatchEvaluation::new(&self.proposer, &self.voters, next, state, self.confirmed_time()?)
                .map_err(corrupt)?;
        let mut evaluated = 0;
        for submission in &self.reading {
            self.reads_alone = self.reading.len() > 1 && !batch.covers(&submission.request.operation);
            if self.reads_alone || batch.is_full() {
                break;
            }
            // Costly conditions may take longer than the operations behind them wait.
            if submission.is_awaited(self.proposer.core.runtime.mono()) {
                match batch.add(submission).await {
                    Ok(outcome) => self.deciding.push((Arc::clone(submission), outcome)),
                    Err(error) => submission.complete(Err(error)),
                }
            }
            evaluated += 1;
        }

        for later in self.reading.drain(..).skip(evaluated).rev() {
            self.waiting.push_front(later);
        }
        Ok(batch.finish().map_err(corrupt)?)
    }

    fn purgeable_before(&self) -> Micros {
        self.proposer.coordinator.purgeable_before(self.voters.table())
    }

    /// Completes the operations that an accepted proposal has committed or decided.
    fn complete(&mut self, has_pending_rows: bool) {
        self.preemptions = 0;
        for (submission, outcome) in self.committing.drain(..) {
            submission.complete(Ok(outcome));
        }

        for (submission, outcome) in self.deciding.drain(..) {
            // A later read at QUORUM must see what a write has written and what a serial read has returned.
            if has_pending_rows
                && !matches!(outcome, ProposeOutcome::NotApplied(_) | ProposeOutcome::Failed(_))
            {
                self.committing.push((submission, outcome));
            } else {
                submission.complete(Ok(outcome));
            }
        }
    }

    /// Makes all operations wait for the next ballot, or fails them so that another replica is tried.
    async fn abandon_ballot(&mut self, error: BallotError, scope: &PaxosScope) {
        let evaluated =
            self.committing.drain(..).chain(self.deciding.drain(..)).map(|(submission, _)| submission);
        for earlier in evaluated.chain(self.reading.drain(..)).rev() {
            self.waiting.push_front(earlier);
        }

        let core = &*self.proposer.core;
        match error {
            BallotError::LayoutChanged => {}
            BallotError::Failed(error) => {
                for submission in self.waiting.iter().filter(|submission| submission.request.scope == *scope)
                {
                    submission.complete(Err(error.clone()));
                }
                core.runtime.yield_now().await;
            }
            BallotError::Outdated(ballot) | BallotError::Preempted(ballot) => {
                count(&self.proposer.stats.preemptions);
                core.runtime.event("paxos_preempted", self.voters.target.token.0, self.preemptions.into());

                // Capped, because a round may have included a pause of the process.
                let write_time =
                    (self.round_times.unwrap_or_default().0 * ROUNDS_PER_WRITE).min(WRITE_TIME_MAX);
                let range = PREEMPTION_BACKOFF.delay(self.preemptions) + write_time;
                let jitter_us = core.runtime.below(u64::try_from(range.as_micros()).unwrap_or(u64::MAX)) + 1;
                self.highest = self.highest.max(ballot);
                self.preemptions = self.preemptions.saturating_add(1);
                core.runtime.sleep(write_time + Duration::from_micros(jitter_us)).await;
            }
        }
    }

    fn take_queued(&mut self) {
        self.proposer.queues.take(self.voters.register(), &mut self.waiting, BATCH_OPERATIONS_MAX);
        if !self.waiting.is_empty() {
            let now = self.proposer.core.runtime.mono();
            self.waiting.retain(|submission| submission.is_awaited(now));
        }
    }

    /// Selects the operations for which the next round reads. One that needs other voters ends the batch, and
    /// so in turn the ballot.
    fn next_batch(&mut self) -> PaxosReads {
        self.take_queued();
        assert!(
            self.reading.is_empty(),
            "invariant P4: an operation is evaluated only on rows that were read for it"
        );

        let mut plan = ReadPlan::default();
        let is_clustered = self.voters.table().is_clustered();
        let limit = if std::mem::take(&mut self.reads_alone) { 1 } else { BATCH_OPERATIONS_MAX };
        while self.reading.len() < limit
            && !plan.is_full()
            && let Some(next) = self.waiting.front().filter(|next| self.voters.serves(&next.request.scope))
        {
            plan.add(&next.request.operation, is_clustered);
            match next.request.operation {
                ProposedOperation::Finish => self.closes_everywhere = true,
                ProposedOperation::Read(_) => self.proposer.closing.note_serial_read(),
                ProposedOperation::Write(_) | ProposedOperation::ReportedWrite(_) => {}
            }
            self.reading.extend(self.waiting.pop_front());
        }
        plan.finish(is_clustered)
    }

    /// Switches to the current view, and returns whether its ring layouts differ.
    fn renew_voters(&mut self, scope: &PaxosScope) -> Result<bool, BallotError> {
        let view = self.proposer.core.views.load();
        let old = &self.voters.target.view;
        let has_other_layouts = view.supersedes(old);
        if !Arc::ptr_eq(&view, old) || *scope != self.voters.scope {
            self.voters = self.voters.renewed(view, scope)?;
        }
        Ok(has_other_layouts)
    }

    /// Returns the operations that wait for the current round.
    fn operations(&self) -> impl Iterator<Item = &Arc<Submission>> {
        self.committing.iter().chain(&self.deciding).map(|(submission, _)| submission).chain(&self.reading)
    }

    /// Returns the deadline of a round that starts `now`.
    fn deadline(&self, now: MonoTime) -> MonoTime {
        let latest = self.operations().map(|submission| submission.deadline).max().unwrap_or(now);
        now.after(latest.since(now).clamp(ROUND_TIMEOUT_MIN, ROUND_TIMEOUT_MAX))
    }
}
