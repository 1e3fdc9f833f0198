//! Ballots, and the state of a Paxos register whose value is a set of changes. The rules that change it are in
//! the `dunlin-paxos` crate, and it is stored as a [`PaxosRecord`](crate::record::PaxosRecord).

mod key;

pub use key::{PaxosScope, ReceiptId, RegisterKey, register_key};

use crate::ids::HostId;
use crate::time::Micros;
use serde::{Deserialize, Serialize};

/// Paxos ballot number: identifies one attempt of one proposer. A higher ballot preempts a lower one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Ballot {
    /// Round number: a counter for the schema, and microseconds since the Unix epoch for a partition.
    pub round: u64,
    /// Proposer of the ballot; breaks ties between equal rounds.
    pub host: HostId,
}

impl Ballot {
    /// Ballot that is lower than any ballot a proposer uses.
    pub const NONE: Ballot = Ballot { round: 0, host: HostId([0; 16]) };

    /// Returns the ballot of `host` for the following round.
    pub fn next(self, host: HostId) -> Ballot {
        Ballot { round: self.round.saturating_add(1), host }
    }
}

impl Default for Ballot {
    fn default() -> Ballot {
        Ballot::NONE
    }
}

/// Changes to replicated data. Applying them must be idempotent and commutative. The default is the empty
/// set.
pub trait ChangeSet: Clone + Default {
    /// Returns whether the set has no changes.
    fn is_empty(&self) -> bool;
}

/// Value of a register: the changes that a quorum may not have applied yet. The default stands for "no
/// proposal", and precedes every other.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Proposal<C> {
    /// Ballot under which it was proposed.
    pub ballot: Ballot,
    /// Position among the proposals of that ballot, from 0.
    pub step: u64,
    /// Changes that are known to be decided. An acceptor applies them when it receives the proposal.
    pub committed: C,
    /// Changes that are decided once a quorum accepts this proposal. An acceptor never applies them.
    pub pending: C,
    /// Write time of the register's latest change.
    pub written: Micros,
    /// Latest time by which TTLs were evaluated.
    pub now: Micros,
    /// Whether this is the last proposal of its ballot. Such a proposal has no changes.
    pub closed: bool,
}

impl<C: ChangeSet> Proposal<C> {
    /// Returns the key that identifies and orders the proposals of a register.
    pub fn rank(&self) -> (Ballot, u64) {
        (self.ballot, self.step)
    }

    /// Returns whether the proposal has committed or pending changes.
    pub fn has_changes(&self) -> bool {
        !self.committed.is_empty() || !self.pending.is_empty()
    }
}

/// An acceptor's state for one register. The default is that of an acceptor that has never voted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AcceptorState<C> {
    /// Highest ballot promised; never lower than that of `accepted`.
    pub promised: Ballot,
    /// Highest proposal accepted.
    pub accepted: Proposal<C>,
}

impl<C: ChangeSet> AcceptorState<C> {
    /// Returns whether the accepted proposal has changes. Such a state must never be purged.
    pub fn has_changes(&self) -> bool {
        self.accepted.has_changes()
    }

    /// Returns the latest time in the state. The ballot floor must reach it before the state is purged.
    pub fn latest_time(&self) -> Micros {
        Micros(self.promised.round).max(self.accepted.written).max(self.accepted.now)
    }
}
