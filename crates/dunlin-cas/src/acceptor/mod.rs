//! An acceptor's step on the local store, for local and remote proposers. Its order is invariant P2:
//!
//! 1. Under the token's mutex it reads the state, applies the committed changes, and then stores the vote.
//!    A crash or an error in between leaves committed changes without a vote, as a hint would.
//! 2. It waits once for the commit log.
//! 3. It reads rows and receipts. They include what every proposal that it accepted earlier has committed. They
//!    may include changes of a higher ballot, but then no quorum accepts what is proposed from them.
//! 4. It checks the layout and lost ranges again: a new owner may have streamed the register before the vote.

mod reads;

use self::reads::{AcceptorReader, before_deadline, state_of};
use dunlin_paxos::acceptor::{Preempted, accept, prepare};
use dunlin_replication::core::ReplicationCore;
use dunlin_replication::message::ReplicaRejection;
use dunlin_replication::message::paxos::{PaxosAction, PaxosRequest, PaxosResponse, PaxosVote};
use dunlin_replication::paxos_table::{ballot_floor, check_may_vote};
use dunlin_replication::replica::checks::{check_read, check_write, store_rejection};
use dunlin_replication::replica::store::{DurabilityFuture, StoreError, TokenRecords};
use dunlin_replication::trace::local_span;
use dunlin_ring::Fence;
use dunlin_types::paxos::Ballot;
use dunlin_types::record::raw::{RecordView, check};
use dunlin_types::record::{PaxosRecord, RawChanges};
use dunlin_types::{Durability, HostId, KeyRef, MonoTime};

/// A step whose vote is in the local store, but may not be durable. Dropping it does not undo the vote.
pub(crate) struct AcceptorStep<'a> {
    core: &'a ReplicationCore,
    request: &'a PaxosRequest,
    sender: (HostId, Fence),
    deadline: MonoTime,
    /// This node's layouts when the request was admitted.
    admitted: Fence,
    vote: Result<PaxosVote, Preempted>,
    /// `None` for a read.
    durable: Option<DurabilityFuture>,
}

/// Executes the request of another node's proposer, which waits until `deadline`. The caller has checked that this
/// node is ready.
///
/// # Errors
///
/// Fails if the request is malformed or outdated, this replica may not vote on the token, or the store fails or is too
/// slow. The vote may have been stored nevertheless.
pub async fn serve(
    core: &ReplicationCore,
    sender: (HostId, Fence),
    request: &PaxosRequest,
    deadline: MonoTime,
) -> Result<PaxosResponse, ReplicaRejection> {
    begin_step(core, sender, request, deadline).await?.finish().await
}

/// Votes on a request. Completes at once if the register is in memory. The caller has checked that the node
/// is ready.
///
/// # Errors
///
/// Fails if the request is malformed or outdated, this replica may not vote on the token, the disk is too full
/// for new rows, the store fails, or the register cannot be read before `deadline`. The vote may have been
/// stored nevertheless.
pub(crate) async fn begin_step<'a>(
    core: &'a ReplicationCore,
    sender: (HostId, Fence),
    request: &'a PaxosRequest,
    deadline: MonoTime,
) -> Result<AcceptorStep<'a>, ReplicaRejection> {
    let admitted = admit(core, sender, request)?;
    let vote = Ok(PaxosVote::default());
    let mut step = AcceptorStep { core, request, sender, deadline, admitted, vote, durable: None };
    let promise;
    let (record, durability) = match &request.action {
        PaxosAction::Read => return Ok(step),
        PaxosAction::Prepare(ballot) => {
            promise = PaxosRecord::promise(*ballot);
            (&promise, Durability::Synced)
        }
        PaxosAction::Accept { proposal, is_recovery, durability } => {
            (proposal, admit_proposal(core, proposal, *is_recovery, *durability)?)
        }
    };
    let key = request.register.state();
    let at = KeyRef::new(request.at.table.paxos(), request.at.token, &key);
    let mut _pin = None;
    loop {
        core.runtime.preemption_point("paxos_vote");
        match core.local.store.with_token(at.token, &mut |records| step.vote(records, at, record), durability)
        {
            Ok(durable) => {
                step.durable = Some(local_span("commit log write", || durable));
                return Ok(step);
            }
            Err(StoreError::NotInMemory) => {}
            Err(error) => return Err(store_rejection(core, error)),
        }
        let pinned = before_deadline(core, deadline, core.local.pin(at)).await;
        _pin = Some(pinned.map_err(|error| store_rejection(core, error))?);
        // Invariant P8: purging relies on no write being applied long after it was sent.
        if core.remaining(deadline).is_zero() {
            return Err(store_rejection(core, StoreError::Overloaded));
        }
        step.admit_again()?;
    }
}

/// Checks a request as both a write and a read, and returns the layouts by which it did.
fn admit(
    core: &ReplicationCore,
    sender: (HostId, Fence),
    PaxosRequest { at, reads, .. }: &PaxosRequest,
) -> Result<Fence, ReplicaRejection> {
    if !reads.is_valid() {
        return Err(ReplicaRejection::Malformed);
    }
    let view = core.views.peek();
    check_write(core, &view, sender, at.table.paxos(), at.token)?;
    check_read(core, &view, sender, at.table, &[at.token])?;
    check_may_vote(core, at.table, at.token).map_err(|error| store_rejection(core, error))?;
    Ok(view.fence)
}

/// Checks a proposal's changes, advances the hybrid clock past them, and returns the durability of the vote.
fn admit_proposal(
    core: &ReplicationCore,
    record: &PaxosRecord,
    is_recovery: bool,
    requested: Durability,
) -> Result<Durability, ReplicaRejection> {
    let proposal = record.summary().accepted;
    // Once accepted, a change that cannot be applied would block the partition.
    for pending in [proposal.pending.rows, proposal.pending.receipts] {
        if !pending.is_empty() && check(pending).is_err() {
            return Err(ReplicaRejection::Malformed);
        }
    }
    for changes in [proposal.committed, proposal.pending] {
        let Ok(rows) = RecordView::parse(changes.rows) else { continue };
        // Rows without a receipt are read repairs.
        if !is_recovery && !changes.receipts.is_empty() {
            core.local.check_space_for(&rows).map_err(|error| store_rejection(core, error))?;
        }
        core.local.observe(rows.written_max);
    }
    // A quorum has synced the previous step, so losing this one only makes the next proposer repeat that.
    let only_closes = proposal.closed && proposal.step > 0 && !proposal.has_changes();
    Ok(if only_closes { requested } else { Durability::Synced })
}

impl AcceptorStep<'_> {
    /// Decides the vote under the token's mutex and, if it is granted, merges `record` into the state `at`.
    fn vote(
        &mut self,
        records: &mut dyn TokenRecords,
        at: KeyRef<'_>,
        record: &PaxosRecord,
    ) -> Result<(), StoreError> {
        let stored = state_of(records.get(at.table, at.key)?)?;
        // Invariant P7: read after the state, because the floor is raised before a state is purged.
        let floor = ballot_floor(self.core, self.request.at.table, at.token);
        let mut state = stored.summary();
        if let PaxosAction::Prepare(ballot) = self.request.action {
            let promised = prepare(&mut state, ballot, floor);
            debug_assert!(
                promised.is_err() || ballot.round > floor.0,
                "invariant P7: no ballot up to the floor is promised"
            );
            self.vote = promised.map(|()| PaxosVote { state: stored, floor, ..PaxosVote::default() });
            return if promised.is_ok() { records.merge(at.table, at.key, record.bytes()) } else { Ok(()) };
        }
        let proposal = record.summary().accepted;
        // Invariant P1: only committed changes are applied, never pending ones.
        self.apply(records, proposal.committed)?;
        let rank = proposal.rank();
        let is_highest = rank >= state.accepted.rank();
        self.vote = accept(&mut state, proposal, floor).map(|()| PaxosVote { floor, ..PaxosVote::default() });
        if self.vote.is_ok() {
            debug_assert!(
                state.promised.round > floor.0,
                "invariant P7: no proposal up to the floor is accepted"
            );
            debug_assert!(
                is_highest == (state.accepted.rank() == rank),
                "invariant P7: a superseded proposal does not replace its successor"
            );
            // Written even if it changes nothing, because the stored state may not be durable yet.
            records.merge(at.table, at.key, record.bytes())?;
            if is_highest {
                // Invariant P8: purging learns of the changes before the vote is sent.
                self.core.unfinished.note(at, record.oldest_change());
            }
        }
        Ok(())
    }

    /// Applies committed changes. The rows come first, because a receipt says that they were written.
    fn apply(&self, records: &mut dyn TokenRecords, changes: RawChanges<'_>) -> Result<(), StoreError> {
        let PaxosRequest { at, register, .. } = self.request;
        if !changes.rows.is_empty() {
            records.merge(at.table, at.key.as_bytes(), changes.rows)?;
        }
        if !changes.receipts.is_empty() {
            records.merge(at.table.paxos(), &register.prefix(), changes.receipts)?;
        }
        Ok(())
    }

    fn admit_again(&self) -> Result<(), ReplicaRejection> {
        let AcceptorStep { core, request, sender, admitted, .. } = *self;
        if core.views.peek().fence != admitted {
            return admit(core, sender, request).map(drop);
        }
        check_may_vote(core, request.at.table, request.at.token).map_err(|error| store_rejection(core, error))
    }

    /// Returns the ballot that the proposer must exceed, if the vote was not granted.
    pub fn preempted_by(&self) -> Option<Ballot> {
        self.vote.as_ref().err().map(|preempted| preempted.0)
    }

    /// Waits until the step's writes are durable, and reads what was requested.
    ///
    /// # Errors
    ///
    /// Fails if durability cannot be confirmed, a read fails or misses the deadline, or the request would no
    /// longer be admitted. The vote remains stored, but must not be counted.
    pub async fn finish(mut self) -> Result<PaxosResponse, ReplicaRejection> {
        self.complete_vote().await.map_err(|error| store_rejection(self.core, error))?;
        // Invariant P2: the layouts and lost ranges must still allow the vote.
        self.admit_again()?;
        Ok(self.vote.map_or_else(|Preempted(by)| PaxosResponse::Preempted(by), PaxosResponse::Granted))
    }

    async fn complete_vote(&mut self) -> Result<(), StoreError> {
        let reader = AcceptorReader { core: self.core, request: self.request, deadline: self.deadline };
        debug_assert!(
            self.durable.is_none() == (self.request.action == PaxosAction::Read),
            "invariant P2: every vote waits for the commit log"
        );
        let Some(durable) = self.durable.take() else {
            self.vote = reader.snapshot().await?;
            return Ok(());
        };
        durable.await?;
        match &mut self.vote {
            Ok(vote) => reader.fill(vote).await,
            Err(_) => Ok(()),
        }
    }
}
