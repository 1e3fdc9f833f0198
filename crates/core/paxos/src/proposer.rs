//! The proposer's rules: which ballot it uses, when a phase has succeeded, and what it proposes then.

use crate::acceptor::{FLOOR_HOST, Preempted};
use dunlin_types::paxos::{AcceptorState, Ballot, ChangeSet, ChangeVersion, Proposal};
use dunlin_types::{HostId, Micros};

/// Distance in microseconds by which a ballot exceeds a floor in the future. The floors of the other acceptors
/// differ a little, and would otherwise preempt the first ballot of every partition.
const FLOOR_SPREAD_US: u64 = 3_600_000_000;

/// Returns a ballot of `proposer` that is higher than `seen`, with a round of at least `round_min`.
///
/// A partition's proposer passes its clock, which usually exceeds the ballots that it has not seen. Safety
/// does not depend on it.
pub fn next_ballot(proposer: HostId, seen: Ballot, round_min: u64) -> Ballot {
    let is_future_floor = seen.host == FLOOR_HOST && seen.is_ahead_of(Micros(round_min));
    let round = if is_future_floor { seen.round.saturating_add(FLOOR_SPREAD_US) } else { round_min };
    seen.next(proposer).max(Ballot { round, host: proposer })
}

/// A quorum system over acceptors that are named by `A`. Any two quorums must intersect.
pub trait Quorum<A> {
    /// Returns whether the acceptors for which `includes` holds contain a quorum.
    fn has_quorum(&self, includes: impl Fn(&A) -> bool) -> bool;
}

/// Votes on one prepare or accept request. `A` names an acceptor, and `R` is what it sends with its vote.
#[derive(Clone, Debug)]
pub struct Phase<A, R> {
    proposer: A,
    granted: Vec<(A, R)>,
    preempted_by: Option<Ballot>,
}

impl<A: PartialEq, R> Phase<A, R> {
    /// Starts a phase of `proposer`, which must be an acceptor too.
    pub fn new(proposer: A) -> Phase<A, R> {
        Phase { proposer, granted: Vec::new(), preempted_by: None }
    }

    /// Records a durable vote. Neither a rejection nor a duplicate counts towards the quorum.
    pub fn record(&mut self, acceptor: A, vote: Result<R, Preempted>) {
        match vote {
            Ok(_) if self.has_granted(&acceptor) => {}
            Ok(response) => self.granted.push((acceptor, response)),
            Err(Preempted(ballot)) => self.preempted_by = self.preempted_by.max(Some(ballot)),
        }
    }

    /// Returns whether the request was granted by a quorum and by the proposer itself, whose own durable vote
    /// keeps it from using the ballot again after a restart.
    pub fn has_succeeded(&self, quorum: &impl Quorum<A>) -> bool {
        // Invariant P3.
        self.has_granted(&self.proposer) && quorum.has_quorum(|acceptor| self.has_granted(acceptor))
    }

    /// Returns the highest ballot that a rejection named, if there was one.
    pub fn preempted_by(&self) -> Option<Ballot> {
        self.preempted_by
    }

    /// Returns the acceptors that granted the request and their responses, in order of arrival.
    pub fn into_granted(self) -> Vec<(A, R)> {
        self.granted
    }

    fn has_granted(&self, acceptor: &A) -> bool {
        self.granted.iter().any(|(voter, _)| voter == acceptor)
    }
}

/// The proposal that a proposer builds after a successful phase, for a register of changes.
///
/// A statement is evaluated on the merge of the data that the phase read, [`committed`](Self::committed) and
/// [`pending`](Self::pending). Its result holds only once a quorum has accepted the proposal, even if it
/// changes nothing: until then, a proposal that only a minority has accepted can still be decided instead.
///
/// A proposer keeps its ballot for as long as statements arrive. There is no commit message: each accept
/// request reads for one batch, decides the previous one, and has the one before that applied.
///
/// ```text
/// request     reads for   pending   committed
/// prepare     A
/// accept 0    B           A
/// accept 1                B         A
/// accept 2                          B
/// accept 3                                      closed
/// ```
#[derive(Debug)]
pub struct NextProposal<C>(Proposal<C>);

impl<C: ChangeSet> NextProposal<C> {
    /// Starts the first proposal of `ballot` from the proposals that a quorum reported with its promises.
    ///
    /// Both change sets of the highest one are kept as they are. Its pending changes may be undecided even if
    /// the whole quorum reports them, because repair copies proposals between acceptors.
    pub fn recover(ballot: Ballot, accepted: impl IntoIterator<Item = Proposal<C>>) -> NextProposal<C> {
        // Invariant P1: quorums intersect, so this proposal has every decided change that is not in their rows.
        let highest = accepted.into_iter().max_by_key(Proposal::rank).unwrap_or_default();
        NextProposal(Proposal { ballot, step: 0, ..highest })
    }

    /// Starts the successor of a proposal that a quorum has accepted, or returns `None` if that was closed.
    ///
    /// The quorum has applied the committed changes, which leave the register, and decided the pending ones.
    pub fn after(accepted: Proposal<C>) -> Option<NextProposal<C>> {
        if accepted.closed {
            return None;
        }
        let step = accepted.step + 1;
        Some(NextProposal(Proposal { step, committed: accepted.pending, pending: C::default(), ..accepted }))
    }

    /// Returns the changes that are decided.
    pub fn committed(&self) -> &C {
        &self.0.committed
    }

    /// Returns the decided changes, so that read repair can add data that some acceptor has already applied.
    pub fn committed_mut(&mut self) -> &mut C {
        &mut self.0.committed
    }

    /// Returns the changes that this proposal is to decide.
    pub fn pending(&self) -> &C {
        &self.0.pending
    }

    /// Returns the changes to decide, so that a statement's change can be added.
    pub fn pending_mut(&mut self) -> &mut C {
        &mut self.0.pending
    }

    /// Returns whether the register has the version of an earlier change.
    pub fn has_version(&self) -> bool {
        self.0.counter > 0
    }

    /// Returns the version of a new change, which counts only once it is [used](Self::use_version).
    ///
    /// Its write time is at least `earliest`, and later than that of every earlier change in the register. It also
    /// exceeds the ballot, and so the floor and all purged changes, unless the ballot is far ahead of `earliest`.
    /// A floor in the future says only that the clocks were once ahead, not that this partition was used then.
    pub fn next_version(&self, earliest: Micros) -> ChangeVersion {
        // Invariant P6.
        let Proposal { ballot, written, counter, .. } = self.0;
        let latest = if ballot.is_ahead_of(earliest) { written.0 } else { written.0.max(ballot.round) };
        let written = earliest.max(Micros(latest.saturating_add(1)));
        ChangeVersion { written, counter: counter.max(ballot.round).saturating_add(1).max(written.0) }
    }

    /// Records that a change has the version that [`Self::next_version`] has just returned.
    pub fn use_version(&mut self, version: ChangeVersion) {
        assert!(
            version.written >= self.0.written && version.counter >= self.0.counter,
            "invariant P6: the versions of a register never go back"
        );
        self.0.written = version.written;
        self.0.counter = version.counter;
    }

    /// Returns the proposal to send. It closes the ballot if it has no changes and no statement is waiting to
    /// be evaluated.
    pub fn finish(self, has_waiting: bool) -> Proposal<C> {
        Proposal { closed: !has_waiting && !self.0.has_changes(), ..self.0 }
    }
}

/// Returns whether the states of a quorum show that no change is in progress: all have the same closed
/// proposal, or none, and no higher promise.
///
/// If these acceptors also returned identical data, each read atomically with its state, that data is the
/// result of a linearizable read, and no ballot is needed.
pub fn is_quiescent<'a, C: ChangeSet + 'a>(states: impl IntoIterator<Item = &'a AcceptorState<C>>) -> bool {
    let mut first = None;
    states.into_iter().all(|AcceptorState { promised, accepted }| {
        accepted.rank() == *first.get_or_insert(accepted.rank())
            && (accepted.closed || accepted.ballot == Ballot::NONE)
            && *promised == accepted.ballot
    })
}
