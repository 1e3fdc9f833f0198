//! An acceptor's step on the local store, for local and remote proposers. Its order is invariant P2:
//!
//! 1. Under the token's mutex it reads the state, applies the committed changes, and then stores the vote,
//!    unless the step only commits. A crash or an error in between leaves committed changes without a vote, as a hint
//!    would.
//! 2. It waits once for the commit log, unless the step only closes its ballot.
//! 3. It reads rows and receipts. They include what every proposal that it accepted earlier has committed. They
//!    may include changes of a higher ballot, but then no quorum accepts what is proposed from them.
//! 4. It checks the layout and lost ranges again: a new owner may have streamed the register before the vote.
//!
//! A witness that may not serve its data (invariant L9) votes as if it had none. A majority of the layout that serves
//! reads decides, and the witness only stores a copy, as it would in a repair.

use dunlin_paxos::acceptor::{Preempted, accept, is_stored, may_be_lost, prepare};
use dunlin_replication::core::ReplicationCore;
use dunlin_replication::load::backpressure::{await_turn, turn_deadline};
use dunlin_replication::message::ReplicaRejection;
use dunlin_replication::message::paxos::{
    CLOSING_BATCH_MAX, PaxosAction, PaxosRequest, PaxosResponse, PaxosVote,
};
use dunlin_replication::paxos_table::{ballot_floor, check_may_vote};
use dunlin_replication::replica::Replica;
use dunlin_replication::replica::checks::{check_read, check_write, is_witness};
use dunlin_replication::replica::store::{DurabilityFuture, StoreError, TokenRecords};
use dunlin_replication::trace::local_span;
use dunlin_ring::Fence;
use dunlin_types::paxos::{Ballot, ReceiptId};
use dunlin_types::record::raw::{RecordView, check};
use dunlin_types::record::{PaxosRecord, RawChanges, Receipt};
use dunlin_types::runtime::{MaybeReady, boxed, timeout};
use dunlin_types::{
    CheckedRecord, Durability, HostId, KeyRef, Micros, MonoTime, NotReadyReason, Record, TableId,
};
use futures::future::try_join_all;

/// Maximum number of receipts for which one step waits for the disk at a time.
const CONCURRENT_LOOKUPS_MAX: usize = 16;

/// A step whose vote is in the local store, but may not be durable. Dropping it does not undo the vote.
pub(crate) struct AcceptorStep<'a> {
    core: &'a ReplicationCore,
    request: &'a PaxosRequest,
    sender: (HostId, Fence),
    deadline: MonoTime,
    /// This node's layouts when the request was admitted.
    admitted: Fence,
    /// Whether this node is a witness whose state, rows and receipts must not be used.
    is_withheld: bool,
    vote: Result<PaxosVote, Preempted>,
    /// `None` for a read.
    durable: Option<DurabilityFuture>,
}

/// Executes the request of a proposer or a serial read, which waits until `deadline`. The caller has checked that this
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
    // Only new changes wait. A delay of the other steps would hold up serial reads, and what is already decided.
    if let PaxosAction::Accept { proposal, is_recovery: false } = &request.action {
        let bytes = proposal.summary().accepted.pending.rows.len();
        if bytes > 0 {
            await_turns(core, request.at.table, bytes, deadline).await?;
        }
    }
    begin_step(core, sender, request, deadline).await?.finish().await
}

/// Waits while this replica delays a change of `bytes`, which is written to the table and to its Paxos state.
pub(crate) async fn await_turns(
    core: &ReplicationCore,
    table: TableId,
    bytes: usize,
    deadline: MonoTime,
) -> Result<(), StoreError> {
    let turns = [table, table.paxos()].map(|table| core.local.store.delay_write(table, bytes));
    if turns.iter().any(Option::is_some) {
        let until = turn_deadline(core, deadline);
        boxed(try_join_all(turns.into_iter().flatten().map(|turn| await_turn(core, turn, until)))).await?;
    }
    Ok(())
}

/// Executes the steps that close ballots of another node's proposers, without waiting for the commit log. A step that
/// fails or is rejected is skipped, and its register left to recovery.
///
/// # Errors
///
/// Fails if there are more than [`CLOSING_BATCH_MAX`] steps.
pub async fn close_ballots(
    replica: &Replica,
    sender: (HostId, Fence),
    steps: &[PaxosRequest],
    deadline: MonoTime,
) -> Result<(), ReplicaRejection> {
    if steps.len() > CLOSING_BATCH_MAX {
        return Err(ReplicaRejection::Malformed);
    }
    for step in steps {
        if replica.check_voting(sender.1, step.at.table, step.at.token).is_ok() {
            drop(begin_step(replica.coordinator().core(), sender, step, deadline).await);
        }
    }
    Ok(())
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
    // Invariant L8: a lone node may have been rolled back, and have forgotten its votes.
    if core.views.peek().is_lone {
        return Err(ReplicaRejection::NotServing(NotReadyReason::Starting));
    }

    let admitted = admit(core, sender, request)?;
    let is_withheld = must_withhold(core, sender.1, request)?;
    let vote = Ok(PaxosVote::default());
    let mut step =
        AcceptorStep { core, request, sender, deadline, admitted, is_withheld, vote, durable: None };

    let promise;
    let (record, durability) = match &request.action {
        PaxosAction::Read => return Ok(step),
        PaxosAction::Prepare(ballot) => {
            promise = PaxosRecord::promise(*ballot);
            (&promise, Durability::Synced)
        }
        PaxosAction::Accept { proposal, is_recovery } => {
            (proposal, admit_proposal(core, proposal, *is_recovery)?)
        }
    };

    // The vote cannot wait for the disk under the token's mutex, so a register that is not in memory is pinned first.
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
            Err(error) => return Err(error.into()),
        }

        _pin = Some(before_deadline(core, deadline, core.local.pin(at)).await?);
        // Invariant P8: purging relies on no write being applied long after it was sent.
        if core.remaining(deadline).is_zero() {
            return Err(StoreError::Overloaded.into());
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
    Ok(view.fence)
}

/// Returns whether this node votes without its data. Fails if it may not serve that, unless it is a witness in a newer
/// layout. An older one may still serve reads elsewhere.
fn must_withhold(
    core: &ReplicationCore,
    sender: Fence,
    PaxosRequest { at, .. }: &PaxosRequest,
) -> Result<bool, ReplicaRejection> {
    let Err(error) = check_may_vote(core, at.table, at.token) else { return Ok(false) };
    let view = core.views.peek();
    let is_new_witness =
        sender.read < view.fence.newest.version && is_witness(&view, sender, at.table, at.token);
    if is_new_witness { Ok(true) } else { Err(error.into()) }
}

/// Checks and observes a proposal's changes, and returns the durability of the vote.
fn admit_proposal(
    core: &ReplicationCore,
    record: &PaxosRecord,
    is_recovery: bool,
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
            core.local.check_space_for(&rows)?;
        }
        core.local.observe(&rows);
    }
    Ok(if may_be_lost(&proposal) { Durability::Buffered } else { Durability::Synced })
}

impl AcceptorStep<'_> {
    /// Decides the vote under the token's mutex and, if it is granted and must be stored, merges `record` into the
    /// state `at`.
    fn vote(
        &mut self,
        records: &mut dyn TokenRecords,
        at: KeyRef<'_>,
        record: &PaxosRecord,
    ) -> Result<(), StoreError> {
        let stored = state_of(if self.is_withheld { None } else { records.get(at.table, at.key)? })?;
        // Invariant P7: read after the state, because the floor is raised before a state is purged.
        let floor = ballot_floor(self.core, self.request.at.table, at.token);
        let mut state = stored.summary();
        let earlier_promise = state.promised;

        if let PaxosAction::Prepare(ballot) = self.request.action {
            let promised = prepare(&mut state, ballot, floor);
            assert!(promised.is_err() || ballot > earlier_promise, "no ballot is promised twice");
            assert!(
                promised.is_err() || ballot.round > floor.0,
                "invariant P7: no ballot up to the floor is promised"
            );
            self.vote = promised.map(|()| PaxosVote { state: stored, ..PaxosVote::default() });
            return if promised.is_ok() {
                records.merge(at.table, at.key, &record.checked())
            } else {
                Ok(())
            };
        }

        let proposal = record.summary().accepted;
        // Invariant P1: only committed changes are applied, never pending ones.
        self.apply(records, proposal.committed)?;
        let rank = proposal.rank();
        let is_highest = rank >= state.accepted.rank();
        let must_store = is_stored(&proposal);
        self.vote = accept(&mut state, proposal, floor).map(|()| PaxosVote::default());

        if self.vote.is_ok() && must_store {
            assert!(state.promised >= earlier_promise, "no proposal below a promise is accepted");
            assert!(state.promised.round > floor.0, "invariant P7: no proposal up to the floor is accepted");
            assert!(
                is_highest == (state.accepted.rank() == rank),
                "invariant P7: a superseded proposal does not replace its successor"
            );
            // Written even if it changes nothing, because the stored state may not be durable yet.
            records.merge(at.table, at.key, &record.checked())?;
            if is_highest {
                // Invariant P8: purging learns of the changes before the vote is sent.
                self.core.unfinished.note(at, record.oldest_change());
            }
        }
        Ok(())
    }

    /// Applies committed changes. The rows come first, because a receipt says that they were written.
    fn apply(&self, records: &mut dyn TokenRecords, changes: RawChanges<'_>) -> Result<(), StoreError> {
        let PaxosRequest { at, receipts, .. } = self.request;
        if !changes.rows.is_empty() {
            records.merge(at.table, at.key.as_bytes(), &CheckedRecord::parse(changes.rows)?)?;
        }
        if !changes.receipts.is_empty() {
            records.merge(at.table.paxos(), &receipts.prefix(), &CheckedRecord::parse(changes.receipts)?)?;
        }
        Ok(())
    }

    fn admit_again(&mut self) -> Result<(), ReplicaRejection> {
        let AcceptorStep { core, request, sender, admitted, .. } = *self;
        if core.views.peek().fence != admitted {
            admit(core, sender, request)?;
        }
        self.is_withheld |= must_withhold(core, sender.1, request)?;
        Ok(())
    }

    /// Returns the ballot that the proposer must exceed, if the vote was not granted.
    pub fn preempted_by(&self) -> Option<Ballot> {
        self.vote.as_ref().err().map(|preempted| preempted.0)
    }

    /// Waits until the step's writes are durable, and reads what was requested. Must be called only once.
    ///
    /// # Errors
    ///
    /// Fails if durability cannot be confirmed, a read fails or misses the deadline, or the request would no
    /// longer be admitted. The vote remains stored, but must not be counted.
    pub async fn finish(&mut self) -> Result<PaxosResponse, ReplicaRejection> {
        self.complete_vote().await?;
        // Invariant P2: the layouts and lost ranges must still allow the vote.
        self.admit_again()?;

        Ok(match &mut self.vote {
            Err(Preempted(by)) => PaxosResponse::Preempted(*by),
            Ok(_) if self.is_withheld => {
                let rows = self.request.reads.rows.iter().map(|_| None).collect();
                PaxosResponse::Granted(PaxosVote { rows, ..PaxosVote::default() })
            }
            Ok(vote) => PaxosResponse::Granted(std::mem::take(vote)),
        })
    }

    async fn complete_vote(&mut self) -> Result<(), StoreError> {
        let reader = AcceptorReader { core: self.core, request: self.request, deadline: self.deadline };
        assert!(
            self.durable.is_none() == matches!(self.request.action, PaxosAction::Read),
            "invariant P2: every vote waits for the commit log"
        );

        let Some(durable) = self.durable.take() else {
            if !self.is_withheld {
                self.vote = reader.snapshot().await?;
            }
            return Ok(());
        };

        durable.await?;
        match &mut self.vote {
            Ok(vote) if !self.is_withheld => reader.fill(vote).await,
            _ => Ok(()),
        }
    }
}

/// The reads of one step. They are ordinary reads outside the token's mutex, so they apply range tombstones, may use
/// the read pool, and return only what is durable. The caller checks afterwards that no data of the token was lost.
struct AcceptorReader<'a> {
    core: &'a ReplicationCore,
    request: &'a PaxosRequest,
    deadline: MonoTime,
}

impl AcceptorReader<'_> {
    /// Adds the requested rows and receipts to a vote.
    async fn fill(&self, vote: &mut PaxosVote) -> Result<(), StoreError> {
        let PaxosRequest { at, reads, .. } = self.request;
        for slice in &reads.rows {
            let rows = self.core.local.read(at.borrowed(), slice.as_ref());
            vote.rows.push(before_deadline(self.core, self.deadline, rows).await?);
        }
        for ids in reads.receipts.chunks(CONCURRENT_LOOKUPS_MAX) {
            let found = try_join_all(ids.iter().map(|id| self.receipt(*id))).await?;
            vote.receipts.extend(found.into_iter().flatten());
        }
        if reads.written {
            let latest = self.core.local.store.written_since(at.borrowed(), Micros(0));
            vote.written = before_deadline(self.core, self.deadline, latest).await?.unwrap_or_default();
        }
        Ok(())
    }

    /// Reads the state before and after the rows. States only grow, so if both are equal the rows were read in
    /// that state. With only the first, they could hold part of a later change; with only the second, they could
    /// lack a finished one.
    async fn snapshot(&self) -> Result<Result<PaxosVote, Preempted>, StoreError> {
        let mut vote = PaxosVote { state: self.state().await?, ..PaxosVote::default() };
        self.fill(&mut vote).await?;
        self.core.runtime.preemption_point("paxos_read");
        let after = self.state().await?;
        Ok(if after == vote.state { Ok(vote) } else { Err(Preempted(after.summary().promised)) })
    }

    fn in_paxos_table<'k>(&self, key: &'k [u8]) -> KeyRef<'k> {
        KeyRef { table: self.request.at.table.paxos(), token: self.request.at.token, key }
    }

    async fn state(&self) -> Result<PaxosRecord, StoreError> {
        let read = self.core.local.store.read(self.in_paxos_table(&self.request.register.state()), None);
        let found = before_deadline(self.core, self.deadline, read).await?;
        state_of(found.map(|record| record.decode()).transpose()?)
    }

    async fn receipt(&self, id: ReceiptId) -> Result<Option<Receipt>, StoreError> {
        let store = &self.core.local.store;
        let key = self.request.receipts.receipt(&id);
        let at = self.in_paxos_table(&key);
        // Bloom filters are by token, so they exclude no SSTable of a hot partition. The id's time does.
        if let Some(issued) = id.issued()
            && before_deadline(self.core, self.deadline, store.written_since(at, issued)).await?.is_none()
        {
            return Ok(None);
        }
        let found = before_deadline(self.core, self.deadline, store.read(at, None)).await?;
        Ok(found.map_or(Ok(None), |record| Receipt::decode(id, record.as_slice()))?)
    }
}

/// Interprets what is stored under the key of a register's state.
fn state_of(record: Option<Record>) -> Result<PaxosRecord, StoreError> {
    match record {
        None => Ok(PaxosRecord::default()),
        Some(Record::Paxos(state)) => Ok(state),
        Some(_) => Err(StoreError::Corrupt("a Paxos register holds a record of another kind".into())),
    }
}

/// Abandons a read when the proposer stops waiting. One that is ready costs no timer.
fn before_deadline<T: Send + 'static>(
    core: &ReplicationCore,
    deadline: MonoTime,
    read: MaybeReady<Result<T, StoreError>>,
) -> MaybeReady<Result<T, StoreError>> {
    let MaybeReady::Pending(read) = read else { return read };
    let runtime = core.runtime.clone();
    let limit = core.remaining(deadline);
    MaybeReady::Pending(boxed(async move {
        timeout(&*runtime, limit, read).await.unwrap_or(Err(StoreError::Overloaded))
    }))
}
