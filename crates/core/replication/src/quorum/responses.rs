//! The outcome of a request at each of its replicas. Free of I/O.

use super::failure::{Failure, FailureCause, ReplicaReport, RetryReasons};
use super::target::RequestTarget;
use super::tracker::{QuorumProgress, QuorumTally};
use dunlin_peers::core::{ReplicationCore, count};
use dunlin_peers::mask::Mask;
use dunlin_types::{Consistency, HostId, ReplicaOutcome};
use smallvec::SmallVec;

/// A call to a fallback replica that has not succeeded.
pub(super) struct FallbackFailure {
    pub host: HostId,
    /// Index of the owner for which it would have counted.
    pub owner: usize,
    pub outcome: ReplicaOutcome,
}

/// The outcomes at the replicas of one target, counted against its consistency level.
pub struct Responses<'a> {
    /// Replicas and requirements of the request.
    pub target: &'a RequestTarget,
    tally: QuorumTally<'a>,
    /// Last outcome by replica index; `None` until there is one.
    pub(crate) outcomes: SmallVec<Option<ReplicaOutcome>, 6>,
    /// Replicas that were called, or have an outcome without a call.
    called: Mask,
    pub(super) fallback_failures: Vec<FallbackFailure>,
}

impl<'a> Responses<'a> {
    /// Creates the state of a request that has not been sent.
    #[inline]
    pub fn new(target: &'a RequestTarget) -> Responses<'a> {
        let outcomes = SmallVec::from_elem(None, target.replicas.hosts.len());
        Responses {
            target,
            tally: target.tally(),
            outcomes,
            called: Mask::EMPTY,
            fallback_failures: Vec::new(),
        }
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

    /// Returns the replicas that have this outcome, or whose fallback replica has.
    fn with_outcome(&self, outcome: ReplicaOutcome) -> Mask {
        let own = (0..self.outcomes.len()).filter(|index| self.outcomes[*index] == Some(outcome));
        let fallbacks = self.fallback_failures.iter().filter(|failure| failure.outcome == outcome);
        own.chain(fallbacks.map(|failure| failure.owner)).collect()
    }

    /// Returns why a write was applied nowhere, if every replica is down or has refused it, as has every fallback replica.
    pub(crate) fn refusal(&self) -> Option<FailureCause> {
        let fallbacks = self.fallback_failures.iter().map(|failure| Some(failure.outcome));
        let outcomes: Vec<_> = self.outcomes.iter().copied().chain(fallbacks).collect::<Option<_>>()?;
        FailureCause::of_refusals(&outcomes).filter(|_| !outcomes.contains(&ReplicaOutcome::Unreachable))
    }

    /// Returns the failure of the request in its present state, without reasons for a retry.
    pub fn failure(&self, cause: FailureCause) -> Box<Failure> {
        let RequestTarget { view, table, token, replicas, needs, level, .. } = self.target;
        // An obstacle is the cause only if the level could have been met without it.
        let would_meet = |more: Mask| !more.is_empty() && self.tally.possible_with(self.tally.done() | more);
        let silent = self.with_outcome(ReplicaOutcome::Timeout)
            | self.outstanding()
            | (self.uncalled() & replicas.alive);
        let is_timeout = match cause {
            FailureCause::ForwardingFailed(_) => true,
            FailureCause::Unavailable
            | FailureCause::TooManyCalls
            | FailureCause::Overloaded
            | FailureCause::DiskFull
            | FailureCause::Other(_) => false,
            // Corruption is reported as a failure even if other replicas also timed out.
            _ => would_meet(silent) && !self.outcomes.contains(&Some(ReplicaOutcome::Corrupt)),
        };
        let overloaded = self.with_outcome(ReplicaOutcome::Overloaded);

        let outcome = |index: usize| match self.outcomes[index] {
            Some(outcome) => outcome,
            None if !replicas.alive.contains(index) => ReplicaOutcome::Down,
            None if self.called.contains(index) => ReplicaOutcome::Timeout,
            None => ReplicaOutcome::NotAsked,
        };
        let fallbacks =
            self.fallback_failures.iter().map(|failure| (view.name_of(failure.host), failure.outcome));

        let counted =
            if cause.is_unsent() { replicas.alive & !self.tally.failed() } else { self.tally.done() };
        let (required, available) = self.tally.shortfall(counted);
        let hosts = replicas.hosts.iter().enumerate();
        let former_owners = view.former_owners(table, *token).filter(|_| *level == Consistency::All);
        let report = ReplicaReport {
            level: Some(*level),
            required,
            available,
            alive: replicas.alive.count(),
            outcomes: hosts.map(|(index, host)| (view.name_of(*host), outcome(index))).collect(),
            fallbacks: fallbacks.collect(),
            is_overloaded: !is_timeout && !overloaded.is_empty() && would_meet(silent | overloaded),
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
