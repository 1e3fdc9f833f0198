//! The queries of the hint store that repair makes.

use super::{HintStore, QueueTarget};
use dunlin_peers::node::handed_off::HandoffReport;
use dunlin_peers::node::stored_hints::StoredHints;
use dunlin_peers::view::View;
use dunlin_types::cluster_time::TimeMarks;
use dunlin_types::{HostId, Micros, MonoTime};
use std::time::Duration;

impl StoredHints for HintStore {
    fn has_hints_except_for(&self, host: HostId) -> bool {
        self.stats().iter().any(|hints| hints.target != QueueTarget::Node(host) && hints.count > 0)
    }

    fn backlog_duration(&self, view: &View, host: HostId, now: MonoTime) -> Option<Duration> {
        self.backlogs.duration(view, host, now)
    }

    fn counted(&self) -> u64 {
        self.counted_total().count
    }

    fn handoff_report(&self, saved: TimeMarks, restored: Micros) -> HandoffReport {
        let counted = self.counted_total();
        let handed_off = counted.earliest.into_iter().fold(self.counts_from(saved), Micros::min);
        HandoffReport { handed_off, resets: saved.resets, counted: counted.count, restored }
    }
}
