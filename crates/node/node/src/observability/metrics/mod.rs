//! Per-node metrics. Each node has its own registry, so that many nodes can run in one process.
//!
//! Client and internode requests are recorded as they complete. All other values are counted by their
//! components and passed in as [`MetricSample`]s at scrape time. Names have the prefix `dunlin_` and use base
//! units. Series that alerts may use are created at startup with value 0, because Prometheus would miss the
//! first event of a series that appears only with that event.

mod histogram;
mod requests;
mod sample;

pub use histogram::RequestHistogram;
pub use requests::{ByOperation, RequestMetrics, TableRequests};
pub use sample::{MetricSample, SampleValue, SampleWriter};

use dunlin_local_replica::Meters;
use dunlin_types::{MonoTime, TableId};
use parking_lot::Mutex;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::registry::{Registry, Unit};
use requests::Recorded;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Interval between snapshots of the latency histograms. Recent latencies are measured from the second-newest
/// snapshot, so they cover every statement and cost no work per statement.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);

/// Metrics registry of one node, with the latency histograms and error counters of all its workers.
pub struct Metrics {
    registry: Registry,
    workers: Vec<Arc<RequestMetrics>>,
    /// Earlier snapshots of the statement latency histograms, from which recent latencies are computed; see
    /// [`Metrics::checkpoint`].
    checkpoints: Mutex<VecDeque<(MonoTime, ByOperation)>>,
}

impl Metrics {
    /// Creates the registry, including the store's commit log histograms.
    pub fn new(store: &Meters, workers: Vec<Arc<RequestMetrics>>) -> Metrics {
        let mut registry = Registry::with_prefix("dunlin");
        let help = "Duration of commit log fsyncs";
        registry.register_with_unit("commitlog_sync", help, Unit::Seconds, store.sync_seconds.clone());
        registry.register(
            "commitlog_batch",
            "Writes and reads of one worker served by one commit log fsync",
            store.batch.clone(),
        );
        Metrics { registry, workers, checkpoints: Mutex::default() }
    }

    /// Renders all metrics as OpenMetrics text: the recorded metrics, the `node` samples, and the `process`
    /// samples, whose names get no prefix.
    pub fn render(&self, mut node: Vec<MetricSample>, process: Vec<MetricSample>) -> String {
        let mut text = String::with_capacity(64 << 10);
        Recorded::sum(&self.workers).write_samples(&mut SampleWriter::new(&mut node));
        let node = sample::registry(Some("dunlin"), node);
        let process = sample::registry(None, process);
        [&self.registry, &node, &process]
            .into_iter()
            .try_for_each(|registry| encode_registry(&mut text, registry))
            .and_then(|()| encode_eof(&mut text))
            .expect("writing to a String cannot fail");
        text
    }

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

    /// Returns the statements on each table since the node started, by the table's lineage.
    pub fn table_requests(&self) -> BTreeMap<TableId, TableRequests> {
        TableRequests::sum(&self.workers)
    }

    /// Frees the metrics of dropped tables, given the lineages of all others. Call it every few seconds.
    pub fn retain_tables(&self, lineages: &BTreeSet<TableId>) {
        for worker in &self.workers {
            worker.retain_tables(lineages);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_peers::load::latencies::LatencyBuckets;
    use dunlin_query::TableAccess;
    use dunlin_transport::Lane;
    use dunlin_types::{Consistency, ErrorCode};

    fn has(text: &str, line: &str) {
        assert!(text.lines().any(|l| l == line), "{line} in\n{text}");
    }

    #[test]
    fn recorded_metrics_and_samples_render_together() {
        let meters = Meters::default();
        meters.sync_seconds.observe(0.002);
        meters.batch.observe(3.0);
        let workers = [Arc::<RequestMetrics>::default(), Arc::default()];
        let metrics = Metrics::new(&meters, workers.to_vec());
        let no_table = TableAccess::default();
        for worker in &workers {
            worker.client_request(
                "put",
                Some(Consistency::Quorum),
                Duration::from_millis(2),
                None,
                &no_table,
            );
            worker.client_request(
                "get",
                None,
                Duration::from_millis(1),
                Some(ErrorCode::Unavailable),
                &no_table,
            );
        }
        workers[1].replica_requests(Lane::Request, Duration::from_millis(1), 1);
        let mut node = Vec::new();
        let mut out = SampleWriter::new(&mut node);
        out.counter("commitlog_syncs", "Syncs of the commit log", 7_u64);
        out.with("target", "n2").gauge("hints", "Hints kept", 3_u64);
        out.with("peer", "n\"2").gauge("phi", "Suspicion", 0.5);
        out.with("target", "n3").gauge("hints", "Hints kept", 4_u64);
        let mut process = Vec::new();
        SampleWriter::new(&mut process).counter("process_cpu_seconds", "Time on processors", 1.5);
        let text = metrics.render(node, process);
        for line in [
            "dunlin_client_request_seconds_count{operation=\"put\",consistency=\"QUORUM\"} 2",
            "dunlin_client_request_seconds_sum{operation=\"put\",consistency=\"QUORUM\"} 0.004",
            "dunlin_client_errors_total{operation=\"get\",code=\"UNAVAILABLE\"} 2",
            "dunlin_replica_request_seconds_count{lane=\"request\"} 1",
            "# UNIT dunlin_client_request_seconds seconds",
            "dunlin_commitlog_syncs_total 7",
            "dunlin_commitlog_sync_seconds_count 1",
            "dunlin_commitlog_batch_sum 3.0",
            "dunlin_hints{target=\"n2\"} 3",
            "dunlin_hints{target=\"n3\"} 4",
            "dunlin_phi{peer=\"n\\\"2\"} 0.5",
            "process_cpu_seconds_total 1.5",
        ] {
            has(&text, line);
        }
        assert_eq!(text.matches("# TYPE dunlin_hints gauge").count(), 1);
        assert_eq!(text.matches("# EOF").count(), 1);
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn requests_of_a_table_are_summed_over_workers_until_it_is_dropped() {
        let workers = [Arc::<RequestMetrics>::default(), Arc::default()];
        let metrics = Metrics::new(&Meters::default(), workers.to_vec());
        let (one, two) = (TableId(1), TableId(2));
        let batch = TableAccess { tables: vec![one, two].into(), is_write: true, tombstones: 0 };
        let read = TableAccess { tables: vec![one].into(), is_write: false, tombstones: 3 };
        for (worker, ms) in workers.iter().zip([1, 3]) {
            let took = Duration::from_millis(ms);
            worker.client_request("batch", None, took, None, &batch);
            worker.client_request("scan", None, took, Some(ErrorCode::ReadTimeout), &read);
        }
        let tables = metrics.table_requests();
        let TableRequests { reads, writes, read_errors, write_errors, tombstones } = tables[&one];
        assert_eq!((reads.buckets.count(), writes.buckets.count(), reads.mean_us()), (2, 2, Some(2000)));
        assert_eq!((read_errors, write_errors, tombstones), (2, 0, 6));
        assert_eq!((tables[&two].writes.buckets.count(), tables[&two].reads.mean_us()), (2, None));
        metrics.retain_tables(&BTreeSet::from([two]));
        assert_eq!(Vec::from_iter(metrics.table_requests().into_keys()), [two]);
    }

    #[test]
    fn bucket_bounds_in_seconds_are_round_numbers() {
        let text = Metrics::new(&Meters::default(), Vec::new()).render(Vec::new(), Vec::new());
        let buckets = text.lines().filter(|line| line.contains("_seconds_bucket"));
        let bounds: Vec<_> =
            buckets.filter_map(|line| line.split("le=\"").nth(1)?.split('"').next()).collect();
        assert!(bounds.contains(&"0.00005") && bounds.contains(&"0.1"), "{bounds:?}");
        for bound in bounds {
            let digits = bound.replace('.', "");
            assert!(["1", "25", "5", "+Inf"].contains(&digits.trim_matches('0')), "{bound}");
        }
    }

    #[test]
    fn alerting_series_exist_from_startup() {
        let text = Metrics::new(&Meters::default(), Vec::new()).render(Vec::new(), Vec::new());
        for line in [
            "dunlin_client_errors_total{operation=\"put\",code=\"WRITE_TIMEOUT\"} 0",
            "dunlin_client_errors_total{operation=\"refused\",code=\"INVALID\"} 0",
            "dunlin_client_request_seconds_count{operation=\"get\",consistency=\"QUORUM\"} 0",
            "dunlin_replica_request_seconds_count{lane=\"bulk\"} 0",
        ] {
            has(&text, line);
        }
    }

    #[test]
    fn recent_latencies_exclude_old_requests() {
        let worker = Arc::<RequestMetrics>::default();
        let metrics = Metrics::new(&Meters::default(), vec![worker.clone()]);
        let at = |second| MonoTime(0).after(Duration::from_secs(second));
        let request = |operation, level, ms| {
            worker.client_request(
                operation,
                Some(level),
                Duration::from_millis(ms),
                None,
                &TableAccess::default(),
            );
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
        request("slice", Consistency::One, 1);
        let (recent, over) = metrics.recent_latencies(at(125));
        assert_eq!((recent["put"].count(), recent["get"].count(), over), (2, 1, Duration::from_secs(65)));
        assert_eq!(recent["slice"].count(), 1);
        let mut expected = LatencyBuckets::default();
        expected.add(Duration::from_millis(3), 2);
        assert_eq!(recent["put"], expected);
    }
}
