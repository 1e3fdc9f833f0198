//! The acceptor's rules.
//!
//! The caller runs the steps of one register one at a time, and responds only when the new state is durable, except
//! for a proposal that [may be lost](may_be_lost).

use dunlin_types::Micros;
use dunlin_types::ids::HostId;
use dunlin_types::paxos::{AcceptorState, Ballot, ChangeSet, Proposal};

/// Host of the ballot that stands for a floor in a rejection.
pub(crate) const FLOOR_HOST: HostId = HostId([u8::MAX; 16]);

/// Rejection of a request. A new attempt needs a higher ballot than the contained one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Preempted(pub Ballot);

/// An acceptor's promise to reject ballots below the contained one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Promise(pub Ballot);

impl Promise {
    /// Checks that `ballot` may be promised. No ballot is promised twice, so a proposer that picks the same
    /// one after a restart cannot propose a second value under it.
    ///
    /// # Errors
    ///
    /// [`Preempted`] unless `ballot` is higher than the promised one.
    pub fn check_prepare(self, ballot: Ballot) -> Result<(), Preempted> {
        if ballot > self.0 { Ok(()) } else { Err(Preempted(self.0)) }
    }

    /// Checks that a proposal under `ballot` may be accepted.
    ///
    /// # Errors
    ///
    /// [`Preempted`] if `ballot` is lower than the promised one.
    pub fn check_accept(self, ballot: Ballot) -> Result<(), Preempted> {
        if ballot >= self.0 { Ok(()) } else { Err(Preempted(self.0)) }
    }
}

/// Promises `ballot`. The response must carry `state.accepted`.
///
/// `floor` is the time up to which states may have been purged. It takes the place of their promises.
///
/// # Errors
///
/// [`Preempted`] unless `ballot` is above both the promise and `floor`. `state` is then unchanged.
pub fn prepare<C>(state: &mut AcceptorState<C>, ballot: Ballot, floor: Micros) -> Result<(), Preempted> {
    Promise(state.promised).check_prepare(ballot)?;
    check_floor(ballot, floor)?;
    raise_promise(state, ballot, floor);
    Ok(())
}

/// Returns whether an acceptor stores `proposal` when it accepts it.
///
/// The first step of a ballot must supersede the proposals of lower ones, pending changes must be found by higher ones,
/// and the last step removes the changes from the register. Any other step decides nothing: its votes only confirm that
/// the committed changes were applied before a higher ballot was promised.
pub fn is_stored<C: ChangeSet>(proposal: &Proposal<C>) -> bool {
    proposal.step == 0 || !proposal.pending.is_empty() || proposal.closed
}

/// Returns whether an acceptor may vote for `proposal` before it is durable, and lose it in a crash.
///
/// That holds for a step that only closes its ballot. Its votes confirm no more than those of a step that is not
/// [stored](is_stored), and without it the next proposer merely decides and commits the last changes again.
pub fn may_be_lost<C: ChangeSet>(proposal: &Proposal<C>) -> bool {
    proposal.closed && proposal.step > 0 && !proposal.has_changes()
}

/// Accepts `proposal`. One that is not [stored](is_stored), or arrives after a later step of its ballot, succeeds and
/// changes nothing.
///
/// The caller must apply `proposal.committed`, even after a rejection, and never `proposal.pending`. The
/// applied changes must be visible and durable no later than the new state, and before the vote is sent.
///
/// # Errors
///
/// [`Preempted`] if its ballot is below the promise or not above `floor`. `state` is then unchanged.
pub fn accept<C: ChangeSet>(
    state: &mut AcceptorState<C>,
    proposal: Proposal<C>,
    floor: Micros,
) -> Result<(), Preempted> {
    Promise(state.promised).check_accept(proposal.ballot)?;
    check_floor(proposal.ballot, floor)?;
    if !is_stored(&proposal) {
        return Ok(());
    }

    raise_promise(state, proposal.ballot, floor);
    if proposal.rank() > state.accepted.rank() {
        state.accepted = proposal;
    }
    Ok(())
}

/// Records the promise that a vote for `ballot` implies.
fn raise_promise<C>(state: &mut AcceptorState<C>, ballot: Ballot, floor: Micros) {
    assert!(ballot >= state.promised, "invariant P2: a promise is never lowered");
    assert!(ballot.round > floor.0, "invariant P7: no vote is cast at or below the floor");
    state.promised = ballot;
}

/// Invariant P7: a purged promise was not above the floor, so it cannot be broken.
fn check_floor(ballot: Ballot, floor: Micros) -> Result<(), Preempted> {
    let highest_purged = Ballot { round: floor.0, host: FLOOR_HOST };
    Promise(highest_purged).check_prepare(ballot)
}
