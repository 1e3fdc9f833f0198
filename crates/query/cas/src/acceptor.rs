//! An acceptor's step on the local store, for local and remote proposers. Its order is invariant P2:
//!
//! 1. Under the token's mutex it reads the state, applies the committed changes, and then stores the vote,
//!    unless the step only commits. A crash or an error in between leaves committed changes without a vote, as a hint
//!    would.
//! 2. It waits once for the commit log, unless the step only closes its ballot. Proposals without reads that arrive
//!    together share that wait.
//! 3. It reads rows and receipts. They include what every proposal that it accepted earlier has committed. They
//!    may include changes of a higher ballot, but then no quorum accepts what is proposed from them.
//! 4. It checks the layout and lost ranges again: a new owner may have streamed the register before the vote.
//!
//! A witness that may not serve its data (invariant L9) votes as if it had none. A majority of the layout that serves
//! reads decides, and the witness only stores a copy, as it would in a repair.

use dunlin_paxos::acceptor::{Preempted, accept, is_stored, may_be_lost, prepare};
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::paxos::{CLOSING_BATCH_MAX, PaxosAction, PaxosRequest, PaxosResponse, PaxosVote};
use dunlin_peers::message::{ReplicaRejection, ReplicaResponse};
use dunlin_peers::store::{DurabilityFuture, StoreError, StoreFuture, TokenRecords};
use dunlin_peers::trace::local_span;
use dunlin_peers::view::View;
use dunlin_replication::backpressure::{await_turn, turn_deadline};
use dunlin_replication::paxos_table::ballot_floor;
use dunlin_replication::replica::Replica;
use dunlin_replication::replica::receivers::{ReceivedCall, Serving};
use dunlin_replication::replica::started::StartedRequest;
use dunlin_replication::replica::vote::{AppliedVote, VoteAdmission};
use dunlin_ring::Fence;
use dunlin_types::paxos::{Ballot, ReceiptId};
use dunlin_types::record::raw::check;
use dunlin_types::record::{PaxosRecord, Receipt};
use dunlin_types::runtime::{MaybeReady, boxed, boxed_in_place, timeout};
use dunlin_types::{CheckedRecord, Durability, HostId, KeyRef, Micros, MonoTime, Record, TableId};
use futures::future::try_join_all;
use std::time::Duration;

/// Maximum number of receipts for which one step waits for the disk at a time.
const CONCURRENT_LOOKUPS_MAX: usize = 16;

/// A step whose vote is in the local store, but may not be durable. Dropping it does not undo the vote.
pub(crate) struct AcceptorStep<'a> {
    core: &'a ReplicationCore,
    request: &'a PaxosRequest,
    admission: VoteAdmission,
    vote: Result<PaxosVote, Preempted>,
    /// `None` for a read.
    durable: Option<DurabilityFuture>,
}

/// The turns of a change in its table and in the Paxos table, of which at least one must be awaited.
pub(crate) type Turns = [Option<StoreFuture<()>>; 2];

/// Starts the request of another node, which waits for at most `timeout`. `view` must be the current one.
///
/// The request is rejected if it is malformed or outdated, this replica may not vote on the token, or the store fails or
/// is too slow. The vote may have been stored nevertheless.
pub fn start(
    replica: &Replica,
    view: &View,
    sender: (HostId, Fence),
    request: PaxosRequest,
    timeout: Duration,
) -> StartedRequest {
    try_start(replica, view, sender, request, timeout)
        .unwrap_or_else(|rejection| StartedRequest::Ended(replica.response_of(Err(rejection))))
}

#[inline]
fn try_start(
    replica: &Replica,
    view: &View,
    sender: (HostId, Fence),
    request: PaxosRequest,
    timeout: Duration,
) -> Result<StartedRequest, ReplicaRejection> {
    let core = replica.coordinator().core();
    replica.check_voting(sender.1, request.at.table, request.at.token)?;

    let mut turns = None;
    if let PaxosAction::Accept { proposal, is_recovery } = &request.action {
        // Only new changes wait. A delay of the other steps would hold up serial reads, and what is already decided.
        let bytes = proposal.summary().accepted.pending.rows.len();
        if bytes > 0 && !is_recovery {
            turns = take_turns(core, request.at.table, bytes);
        }
        if turns.is_none() && request.reads.is_empty() {
            let mut step = AcceptorStep::new(core, view, sender, &request)?;
            if step.try_vote()? {
                let vote = AppliedVote { admission: step.admission, preempted_by: step.preempted_by() };
                let durable = step.durable.expect("invariant P2: every vote waits for the commit log");
                return Ok(replica.continue_vote(durable, vote));
            }
        }
    }

    // The step waits for more than the commit log, and must not delay the others.
    let deadline = core.runtime.mono().after(timeout);
    let replica = replica.clone();
    Ok(StartedRequest::Waiting(boxed_in_place(|| async move {
        let vote = vote_alone(replica.coordinator().core(), sender, &request, turns, deadline).await;
        replica.response_of(vote.map(|vote| ReplicaResponse::Paxos(Box::new(vote))))
    })))
}

async fn vote_alone(
    core: &ReplicationCore,
    sender: (HostId, Fence),
    request: &PaxosRequest,
    turns: Option<Turns>,
    deadline: MonoTime,
) -> Result<PaxosResponse, ReplicaRejection> {
    if let Some(turns) = turns {
        boxed(await_turns(core, turns, deadline)).await?;
    }
    begin_step(core, sender, request, deadline).await?.finish(deadline).await
}

/// Takes the turns of a change of `bytes`, which is written to the table and to its Paxos state. Returns `None` unless
/// this replica delays it.
pub(crate) fn take_turns(core: &ReplicationCore, table: TableId, bytes: usize) -> Option<Turns> {
    let turns = [table, table.paxos()].map(|table| core.local.store.delay_write(table, bytes));
    turns.iter().any(Option::is_some).then_some(turns)
}

/// Waits for the turns of a change that must be applied by `deadline`.
pub(crate) async fn await_turns(
    core: &ReplicationCore,
    turns: Turns,
    deadline: MonoTime,
) -> Result<(), StoreError> {
    let until = turn_deadline(core, deadline);
    try_join_all(turns.into_iter().flatten().map(|turn| await_turn(core, turn, until))).await.map(drop)
}

/// Executes the steps that close ballots of another node's proposers, without waiting for the commit log. A step that
/// fails or is rejected is skipped, and its register left to recovery.
///
/// The request is rejected if it has more than [`CLOSING_BATCH_MAX`] steps.
pub fn close_ballots(call: ReceivedCall<'_>, steps: Vec<PaxosRequest>) -> Serving<'_> {
    let ReceivedCall { replica, sender, timeout } = call;
    let core = replica.coordinator().core();
    boxed(async move {
        let deadline = core.runtime.mono().after(timeout);
        if steps.len() > CLOSING_BATCH_MAX {
            return Err(ReplicaRejection::Malformed);
        }
        for step in &steps {
            if replica.check_voting(sender.1, step.at.table, step.at.token).is_ok() {
                drop(begin_step(core, sender, step, deadline).await);
            }
        }
        Ok(ReplicaResponse::PaxosClosed)
    })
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
    let mut step = AcceptorStep::new(core, &core.views.peek(), sender, request)?;
    // The vote cannot wait for the disk under the token's mutex, so a register that is not in memory is pinned first.
    let mut _pin = None;
    while !step.try_vote()? {
        let key = request.register.state();
        let at = KeyRef::new(request.at.table.paxos(), request.at.token, &key);
        _pin = Some(before_deadline(core, deadline, core.local.pin(at)).await?);
        // Invariant P8: purging relies on no write being applied long after it was sent.
        if core.remaining(deadline).is_zero() {
            return Err(StoreError::Overloaded.into());
        }
        step.admission.renew(core, &core.views.peek())?;
    }
    Ok(step)
}

/// A proposal whose changes can be applied.
struct CheckedProposal<'a> {
    record: &'a PaxosRecord,
    committed_rows: Option<CheckedRecord<'a>>,
    committed_receipts: Option<CheckedRecord<'a>>,
    /// Earliest write time in the committed and pending rows.
    written_min: Option<Micros>,
    durability: Durability,
}

impl<'a> CheckedProposal<'a> {
    /// Checks and observes a proposal's changes.
    #[inline]
    fn new(
        core: &ReplicationCore,
        record: &'a PaxosRecord,
        is_recovery: bool,
    ) -> Result<CheckedProposal<'a>, ReplicaRejection> {
        let proposal = record.summary().accepted;
        let parse = |bytes: &'a [u8]| match bytes {
            [] => Ok(None),
            _ => CheckedRecord::parse(bytes).map(Some).map_err(|_| ReplicaRejection::Malformed),
        };
        let committed_rows = parse(proposal.committed.rows)?;
        let committed_receipts = parse(proposal.committed.receipts)?;
        // Once accepted, a change that cannot be applied would block the partition.
        let pending_rows = parse(proposal.pending.rows)?;
        if !proposal.pending.receipts.is_empty() && check(proposal.pending.receipts).is_err() {
            return Err(ReplicaRejection::Malformed);
        }

        let mut written_min: Option<Micros> = None;
        for (rows, changes) in [(&committed_rows, &proposal.committed), (&pending_rows, &proposal.pending)] {
            let Some(record) = rows else { continue };
            let rows = record.view();
            // Rows without a receipt are read repairs.
            if !is_recovery && !changes.receipts.is_empty() {
                core.local.check_space_for(|| record.is_deletion())?;
            }
            core.local.observe(rows);
            written_min = Some(written_min.map_or(rows.written_min, |other| other.min(rows.written_min)));
        }
        let durability = if may_be_lost(&proposal) { Durability::Buffered } else { Durability::Synced };
        Ok(CheckedProposal { record, committed_rows, committed_receipts, written_min, durability })
    }
}

impl<'a> AcceptorStep<'a> {
    /// Admits a request. `view` must be the current one.
    #[inline]
    fn new(
        core: &'a ReplicationCore,
        view: &View,
        sender: (HostId, Fence),
        request: &'a PaxosRequest,
    ) -> Result<AcceptorStep<'a>, ReplicaRejection> {
        let admission = VoteAdmission::new(core, view, sender, request)?;
        Ok(AcceptorStep { core, request, admission, vote: Ok(PaxosVote::default()), durable: None })
    }

    /// Votes under the token's mutex. Returns `false`, and has written nothing, if the register is not in memory.
    fn try_vote(&mut self) -> Result<bool, ReplicaRejection> {
        let AcceptorStep { core, request, .. } = *self;
        let key = request.register.state();
        let at = KeyRef::new(request.at.table.paxos(), request.at.token, &key);
        let store = &core.local.store;
        let voted = match &request.action {
            PaxosAction::Read => return Ok(true),
            PaxosAction::Prepare(ballot) => {
                core.runtime.preemption_point("paxos_vote");
                store.with_token(
                    at.token,
                    &mut |records| self.promise(records, at, *ballot),
                    Durability::Synced,
                )
            }
            PaxosAction::Accept { proposal, is_recovery } => {
                let proposal = CheckedProposal::new(core, proposal, *is_recovery)?;
                core.runtime.preemption_point("paxos_vote");
                store.with_token(
                    at.token,
                    &mut |records| self.accept(records, at, &proposal),
                    proposal.durability,
                )
            }
        };
        match voted {
            Ok(durable) => self.durable = Some(local_span("commit log write", || durable)),
            Err(StoreError::NotInMemory) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
        Ok(true)
    }

    /// Returns the state `at`, and the ballot floor.
    #[inline]
    fn read_state(
        &self,
        records: &dyn TokenRecords,
        at: KeyRef<'_>,
    ) -> Result<(PaxosRecord, Micros), StoreError> {
        let stored = if self.admission.is_withheld() { None } else { records.get(at.table, at.key)? };
        // Invariant P7: read after the state, because the floor is raised before a state is purged.
        Ok((state_of(stored)?, ballot_floor(self.core, self.request.at.table, at.token)))
    }

    /// Decides the vote on a ballot and, if it is granted, merges the promise into the state `at`.
    fn promise(
        &mut self,
        records: &mut dyn TokenRecords,
        at: KeyRef<'_>,
        ballot: Ballot,
    ) -> Result<(), StoreError> {
        let (stored, floor) = self.read_state(records, at)?;
        let mut state = stored.summary();
        let earlier_promise = state.promised;
        let promised = prepare(&mut state, ballot, floor);
        self.vote = promised.map(|()| PaxosVote { state: stored, ..PaxosVote::default() });
        if promised.is_err() {
            return Ok(());
        }

        assert!(ballot > earlier_promise, "no ballot is promised twice");
        assert!(ballot.round > floor.0, "invariant P7: no ballot up to the floor is promised");
        records.merge(at.table, at.key, &PaxosRecord::promise(ballot).checked())
    }

    /// Applies the committed changes of a proposal, and decides the vote on it. If that is granted and must be stored,
    /// merges the proposal into the state `at`.
    fn accept(
        &mut self,
        records: &mut dyn TokenRecords,
        at: KeyRef<'_>,
        checked: &CheckedProposal<'_>,
    ) -> Result<(), StoreError> {
        let (stored, floor) = self.read_state(records, at)?;
        let mut state = stored.summary();
        let earlier_promise = state.promised;

        // Invariant P1: only committed changes are applied, never pending ones. The rows come first, because a receipt
        // says that they were written.
        if let Some(rows) = &checked.committed_rows {
            records.merge(self.request.at.table, self.request.at.key.as_bytes(), rows)?;
        }
        if let Some(receipts) = &checked.committed_receipts {
            records.merge(at.table, &self.request.receipts.prefix(), receipts)?;
        }

        let proposal = checked.record.summary().accepted;
        let rank = proposal.rank();
        let is_highest = rank >= state.accepted.rank();
        let must_store = is_stored(&proposal);
        let oldest_change =
            proposal.has_changes().then(|| checked.written_min.unwrap_or(Micros(proposal.ballot.round)));
        if let Err(preempted) = accept(&mut state, proposal, floor) {
            self.vote = Err(preempted);
        } else if must_store {
            assert!(state.promised >= earlier_promise, "no proposal below a promise is accepted");
            assert!(state.promised.round > floor.0, "invariant P7: no proposal up to the floor is accepted");
            assert!(
                is_highest == (state.accepted.rank() == rank),
                "invariant P7: a superseded proposal does not replace its successor"
            );
            // Written even if it changes nothing, because the stored state may not be durable yet.
            records.merge(at.table, at.key, &checked.record.checked())?;
            if is_highest {
                // Invariant P8: purging learns of the changes before the vote is sent.
                debug_assert_eq!(oldest_change, checked.record.oldest_change());
                self.core.node.unfinished.note(at, oldest_change);
            }
        }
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
    pub async fn finish(&mut self, deadline: MonoTime) -> Result<PaxosResponse, ReplicaRejection> {
        self.complete_vote(deadline).await?;
        // Invariant P2: the layouts and lost ranges must still allow the vote.
        self.admission.renew(self.core, &self.core.views.peek())?;

        Ok(match &mut self.vote {
            Err(Preempted(by)) => PaxosResponse::Preempted(*by),
            Ok(_) if self.admission.is_withheld() => {
                let rows = self.request.reads.rows.iter().map(|_| None).collect();
                PaxosResponse::Granted(PaxosVote { rows, ..PaxosVote::default() })
            }
            Ok(vote) => PaxosResponse::Granted(std::mem::take(vote)),
        })
    }

    async fn complete_vote(&mut self, deadline: MonoTime) -> Result<(), StoreError> {
        let reader = AcceptorReader { core: self.core, request: self.request, deadline };
        assert!(
            self.durable.is_none() == matches!(self.request.action, PaxosAction::Read),
            "invariant P2: every vote waits for the commit log"
        );

        let Some(durable) = self.durable.take() else {
            if !self.admission.is_withheld() {
                self.vote = reader.snapshot().await?;
            }
            return Ok(());
        };

        durable.await?;
        match &mut self.vote {
            Ok(vote) if !self.admission.is_withheld() && !self.request.reads.is_empty() => {
                reader.fill(vote).await
            }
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
