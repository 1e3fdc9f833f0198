//! The outcome of a request at each of its replicas. Free of I/O.

use super::failure::{Failure, FailureCause, ReplicaReport, RetryReasons};
use super::mask::Mask;
use super::target::RequestTarget;
use super::tracker::{QuorumProgress, QuorumTally};
use crate::core::{ReplicationCore, count};
use dunlin_types::{Consistency, ReplicaOutcome};
use smallvec::SmallVec;

/// The outcomes at the replicas of one target, counted against its consistency level.
pub struct Responses<'a> {
    /// Replicas and requirements of the request.
    pub target: &'a RequestTarget,
    tally: QuorumTally<'a>,
    /// Last outcome by replica index; `None` until there is one.
    pub(crate) outcomes: SmallVec<[Option<ReplicaOutcome>; 6]>,
    /// Replicas that were called, or have an outcome without a call.
    called: Mask,
}

impl<'a> Responses<'a> {
    /// Creates the state of a request that has not been sent.
    #[inline]
    pub fn new(target: &'a RequestTarget) -> Responses<'a> {
        let outcomes = SmallVec::from_elem(None, target.replicas.hosts.len());
        Responses { target, tally: target.tally(), outcomes, called: Mask::EMPTY }
    }

    /// Returns the successes and failures.
    pub fn tally(&self) -> &QuorumTally<'a> {
        &self.tally
    }

    /// Returns whether the level is met, still pending or no longer achievable.
    #[inline]
    pub fn progress(&self) -> QuorumProgress {
        self.tally.progress()
    }

    /// Records that a replica is called. An earlier result of it no longer counts.
    #[inline]
    pub(super) fn record_call(&mut self, index: usize) {
        self.called.insert(index);
        self.tally.reopen(index);
    }

    /// Records the outcome at a replica, in place of any earlier one.
    #[inline]
    pub fn record(&mut self, index: usize, outcome: ReplicaOutcome) {
        self.called.insert(index);
        self.outcomes[index] = Some(outcome);
        self.tally.record(index, is_success(outcome));
    }

    /// Records an outcome for those of `replicas` that have none.
    pub fn record_missing(&mut self, replicas: Mask, outcome: ReplicaOutcome) {
        for index in (replicas & self.target.replicas.all()).indexes() {
            if self.outcomes[index].is_none() {
                self.record(index, outcome);
            }
        }
    }

    /// Returns the replicas that have been neither called nor given an outcome.
    pub fn uncalled(&self) -> Mask {
        self.target.replicas.all() & !self.called
    }

    /// Returns the first replica in `order` that has not been called.
    pub fn next_spare(&self, order: &[usize]) -> Option<usize> {
        order.iter().copied().find(|index| !self.called.contains(*index))
    }

    /// Returns the replicas whose first call has not ended.
    pub fn awaited(&self) -> Mask {
        self.called.indexes().filter(|index| self.outcomes[*index].is_none()).collect()
    }

    /// Returns the replicas whose latest call has not ended.
    pub(crate) fn outstanding(&self) -> Mask {
        self.called & !self.tally.done() & !self.tally.failed()
    }

    /// Returns the failure of the request in its present state, without reasons for a retry.
    pub fn failure(&self, cause: FailureCause) -> Box<Failure> {
        let RequestTarget { view, table, token, replicas, needs, level, .. } = self.target;
        let is_timeout = match cause {
            FailureCause::ForwardingFailed(_) => true,
            FailureCause::Unavailable
            | FailureCause::TooManyCalls
            | FailureCause::Overloaded
            | FailureCause::Other(_) => false,
            // Corruption is reported as a failure even if other replicas also timed out.
            _ if self.outcomes.contains(&Some(ReplicaOutcome::Corrupt)) => false,
            _ => self.outcomes.iter().any(|outcome| matches!(outcome, None | Some(ReplicaOutcome::Timeout))),
        };

        let outcome = |index: usize| match self.outcomes[index] {
            Some(outcome) => outcome,
            None if !replicas.alive.contains(index) => ReplicaOutcome::Down,
            None if is_timeout => ReplicaOutcome::Timeout,
            None => ReplicaOutcome::NotAsked,
        };

        let counted = if cause.is_unsent() { replicas.alive } else { self.tally.done() };
        let (required, available) = self.tally.shortfall(counted);
        let hosts = replicas.hosts.iter().enumerate();
        let former_owners = view.former_owners(table, *token).filter(|_| *level == Consistency::All);
        let report = ReplicaReport {
            level: Some(*level),
            required,
            available,
            alive: replicas.alive.count(),
            outcomes: hosts.map(|(index, host)| (view.name_of(*host), outcome(index))).collect(),
            former_owners: former_owners.map(|host| view.name_of(host)).collect(),
            is_timeout,
            is_topology_changing: needs.len() > 1
                && replicas.layouts.iter().any(|owners| *owners != replicas.read_mask()),
        };
        Box::new(Failure { cause, replicas: report, retry: RetryReasons::default() })
    }
}

/// Returns whether an outcome counts towards a consistency level.
pub fn is_success(outcome: ReplicaOutcome) -> bool {
    matches!(outcome, ReplicaOutcome::Ok | ReplicaOutcome::Hinted)
}

impl RequestTarget {
    /// Returns whether enough replicas are up for the consistency level.
    pub(crate) fn has_enough_replicas(&self) -> bool {
        // Level ANY needs no live replica: a hint on this node is enough.
        self.level == Consistency::Any || self.tally().possible_with(self.reachable())
    }

    /// Checks, before anything is sent, that enough replicas are up for the consistency level.
    ///
    /// # Errors
    ///
    /// Fails with [`FailureCause::Unavailable`] otherwise.
    pub fn check_reachable(&self, core: &ReplicationCore) -> Result<(), Box<Failure>> {
        if self.has_enough_replicas() {
            return Ok(());
        }
        count(&core.stats.unavailable);
        Err(Responses::new(self).failure(FailureCause::Unavailable))
    }
}
