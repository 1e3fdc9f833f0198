//! The proposer's rules: which ballot it uses, and when a phase has succeeded.

use crate::acceptor::Preempted;
use dunlin_types::HostId;
use dunlin_types::paxos::Ballot;

/// Returns a ballot of `proposer` that is higher than `seen`, with a round of at least `round_min`.
///
/// A partition's proposer passes its clock, which usually exceeds the ballots that it has not seen. Safety
/// does not depend on it.
pub fn next_ballot(proposer: HostId, seen: Ballot, round_min: u64) -> Ballot {
    seen.next(proposer).max(Ballot { round: round_min, host: proposer })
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
