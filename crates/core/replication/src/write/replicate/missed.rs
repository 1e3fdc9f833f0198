//! The targets of the hints for a write. If all replicas in another data centre miss it, they share one hint, which
//! crosses the link once. Free of I/O.

use crate::hints::QueueTarget;
use crate::quorum::responses::{Responses, is_success};
use dunlin_peers::mask::Mask;
use dunlin_peers::view::View;
use dunlin_types::{HostId, ReplicaOutcome};
use smallvec::SmallVec;

/// The replicas that have missed a write or may still miss it, and have no hint yet.
pub struct MissedReplicas {
    failed: Mask,
    awaited: Mask,
    /// Replicas that were overloaded. Only then does this node store a hint for itself: its disk still works.
    overloaded: Mask,
}

impl MissedReplicas {
    /// Starts from the outcomes so far. Replicas that were not called and have no outcome get no hint.
    #[inline]
    pub fn new(responses: &Responses<'_>) -> MissedReplicas {
        let failed = responses.tally().failed();
        let is_overloaded = |index: &usize| responses.outcomes[*index] == Some(ReplicaOutcome::Overloaded);
        let overloaded = failed.indexes().filter(is_overloaded).collect();
        MissedReplicas { failed, awaited: responses.awaited(), overloaded }
    }

    /// Records the end of the call to a replica.
    #[inline]
    pub fn record(&mut self, index: usize, outcome: ReplicaOutcome) {
        self.awaited.remove(index);
        if !is_success(outcome) {
            self.failed.insert(index);
        }
        if outcome == ReplicaOutcome::Overloaded {
            self.overloaded.insert(index);
        }
    }

    /// Calls `store` for each target that is to get a hint now. `hosts` are the write's replicas under `view`.
    #[inline]
    pub fn store_due(&mut self, view: &View, hosts: &[HostId], mut store: impl FnMut(QueueTarget)) {
        if !self.failed.is_empty() {
            for target in self.take_due(view, hosts) {
                store(target);
            }
        }
    }

    fn take_due(&mut self, view: &View, hosts: &[HostId]) -> SmallVec<QueueTarget, 3> {
        let mut due = std::mem::take(&mut self.failed);
        let mut targets = SmallVec::new();
        for group in view.far_groups(hosts, Mask::ALL) {
            if group.is_subset(due) {
                targets.extend(group.first().and_then(|index| QueueTarget::shared_by(view, hosts[index])));
                due &= !group;
            } else if group.is_subset(due | self.awaited) {
                // The remaining replicas of this data centre may fail too.
                self.failed |= group & due;
                due &= !group;
            }
        }

        let nodes =
            due.indexes().filter(|index| hosts[*index] != view.me || self.overloaded.contains(*index));
        targets.extend(nodes.map(|index| QueueTarget::Node(hosts[index])));
        targets
    }
}
