//! Recent statement latencies, derived from the `/metrics` histograms. These cover every statement, so no
//! extra per-statement work is needed.

use super::Metrics;
use super::requests::{ByOperation, Recorded};
use dunlin_types::MonoTime;
use std::time::Duration;

/// Interval between snapshots of the latency histograms. Recent latencies are measured from the second-newest
/// snapshot.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);

impl Metrics {
    /// Saves a snapshot of the latency histograms if the last one is at least a minute old, as the baseline
    /// for recent latencies. Call it every few seconds.
    pub fn checkpoint(&self, now: MonoTime) {
        let mut checkpoints = self.checkpoints.lock();
        if checkpoints.back().is_none_or(|(at, _)| now.since(*at) >= CHECKPOINT_INTERVAL) {
            checkpoints.push_back((now, self.latencies()));
            if checkpoints.len() > 2 {
                checkpoints.pop_front();
            }
        }
    }

    /// Returns the latencies of the last one to two minutes, and the exact length of that window.
    pub fn recent_latencies(&self, now: MonoTime) -> (ByOperation, Duration) {
        let mut all = self.latencies();
        let checkpoints = self.checkpoints.lock();
        let Some((at, before)) = checkpoints.front() else { return (all, Duration::ZERO) };
        for (operation, latencies) in &mut all {
            if let Some(before) = before.get(operation) {
                *latencies = latencies.since(before);
            }
        }
        (all, now.since(*at))
    }

    /// Returns the latencies of all statements since the node started.
    pub fn latencies(&self) -> ByOperation {
        Recorded::sum(&self.workers).by_operation()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_replication::load::latencies::LatencyBuckets;
    use dunlin_store::Meters;
    use dunlin_types::Consistency;

    #[test]
    fn recent_latencies_exclude_old_requests() {
        let worker = std::sync::Arc::<super::super::RequestMetrics>::default();
        let metrics = Metrics::new(&Meters::default(), vec![worker.clone()]);
        let at = |second| MonoTime(0).after(Duration::from_secs(second));
        let request = |operation, level, ms| {
            worker.client_request(operation, Some(level), Duration::from_millis(ms), None);
        };
        metrics.checkpoint(at(0));
        request("put", Consistency::Quorum, 60_000);
        metrics.checkpoint(at(5));
        assert_eq!(metrics.recent_latencies(at(6)).0["put"].count(), 1);
        metrics.checkpoint(at(60));
        metrics.checkpoint(at(120));
        request("put", Consistency::One, 3);
        request("put", Consistency::Quorum, 3);
        request("get", Consistency::One, 1);
        let (recent, over) = metrics.recent_latencies(at(125));
        assert_eq!((recent["put"].count(), recent["get"].count(), over), (2, 1, Duration::from_secs(65)));
        let mut expected = LatencyBuckets::default();
        expected.add(Duration::from_millis(3), 2);
        assert_eq!(recent["put"], expected);
    }
}
