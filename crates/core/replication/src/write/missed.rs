//! The targets of the hints for a write. If all replicas in another data centre miss it, they share one hint, which
//! crosses the link once. Free of I/O.

use crate::hints::QueueTarget;
use crate::quorum::mask::Mask;
use crate::quorum::responses::Responses;
use crate::view::View;
use dunlin_types::HostId;
use smallvec::SmallVec;

/// The replicas that have missed a write or may still miss it, and have no hint yet.
pub struct MissedReplicas {
    failed: Mask,
    awaited: Mask,
}

impl MissedReplicas {
    /// Starts from the outcomes so far. Replicas that were not called and have no outcome get no hint.
    #[inline]
    pub fn new(responses: &Responses<'_>) -> MissedReplicas {
        MissedReplicas { failed: responses.tally().failed(), awaited: responses.awaited() }
    }

    /// Records the end of the call to a replica.
    #[inline]
    pub fn record(&mut self, index: usize, is_stored: bool) {
        self.awaited.remove(index);
        if !is_stored {
            self.failed.insert(index);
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

    fn take_due(&mut self, view: &View, hosts: &[HostId]) -> SmallVec<[QueueTarget; 3]> {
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

        let nodes = due.indexes().map(|index| hosts[index]).filter(|host| *host != view.me);
        targets.extend(nodes.map(QueueTarget::Node));
        targets
    }
}
