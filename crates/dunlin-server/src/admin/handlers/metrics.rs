//! The samples of `/metrics`, other than those of hints, repair, topology changes, Paxos and watchers.

use super::stats;
use super::warnings::archive_lag_s;
use dunlin_admin::{HandledRequests, IndexStatus};
use dunlin_gossip::key;
use dunlin_node::certificates::Certificate;
use dunlin_node::observability::metrics::MetricSample;
use dunlin_node::runtime::{TaskReport, TokioRuntime};
use dunlin_node::settings::VERSION;
use dunlin_node::{Node, Worker};
use dunlin_replication::core::RequestStats;
use dunlin_store::{ReadPool, ReadPoolStats};
use dunlin_transport::quic::QuicTransport;
use dunlin_types::NotReadyReason;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

fn count(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// Collects the current values of all counters and gauges that the node's components maintain.
pub(super) fn samples(
    node: &Node,
    runtimes: &[Arc<TokioRuntime>],
    transports: &[Arc<QuicTransport>],
) -> Vec<MetricSample> {
    let mut all = Vec::new();
    let help = "Log lines dropped because the log destination was closed, full or too slow";
    all.push(MetricSample::counter("log_lines_lost", help, crate::observability::log::lines_lost()));
    let help = "Traces that could not be sent to tracing.otlp_address";
    all.push(MetricSample::counter("traces_dropped", help, count(&node.main().clients.traces.dropped)));
    all.push(
        MetricSample::gauge("build_info", "Software version, as a label; the value is always 1", 1_u64)
            .with("version", VERSION),
    );
    cluster(node, &mut all);
    requests(node, &mut all);
    clients(node, &mut all);
    store(node, &mut all);
    all.extend(archive(node));
    all.extend(indexes(node));
    all.extend(long_polls(runtimes));
    all.extend(workers(node, runtimes));
    all.extend(super::paxos::samples(node));
    all.extend(super::traffic::watch_samples(node));
    hints_and_repair(node, &mut all);
    if let Some(stats) = stats::transport_counts(transports) {
        for (name, help, value) in [
            ("internode_calls", "Requests sent to other nodes", stats.calls),
            ("internode_timeouts", "Requests to other nodes that timed out", stats.timeouts),
            (
                "internode_overloaded",
                "Requests to other nodes not sent because too many were in flight",
                stats.overloaded,
            ),
            ("internode_frames", "Frames sent to other nodes", stats.frames),
            ("internode_writes", "Network writes that carried frames", stats.writes),
            ("internode_connections", "Outgoing connections opened to other nodes", stats.connections),
            (
                "internode_connect_failures",
                "Failed attempts to connect to other nodes",
                stats.connect_failures,
            ),
            (
                "internode_refused",
                "Peer connections rejected because of a certificate or a limit",
                stats.refused,
            ),
        ] {
            all.push(MetricSample::counter(name, help, value));
        }
    }
    for Certificate { holder, validity } in node.certificates.loaded().certificates {
        let help = "Expiry time of a certificate, in seconds since 1970";
        let until = validity.until_s.max(0);
        all.push(
            MetricSample::gauge("certificate_expiry_timestamp_seconds", help, until.unsigned_abs())
                .with("file", validity.file.display().to_string())
                .with("holder", holder.name()),
        );
    }
    all
}

fn cluster(node: &Node, all: &mut Vec<MetricSample>) {
    let view = node.view();
    readiness(node, all);
    all.extend(super::changes::samples(node));
    all.push(MetricSample::gauge(
        "worker_routes_blocked",
        "Pairs of a worker and a live peer whose requests take the main port because a worker port is blocked",
        node.routes.blocked().values().map(Vec::len).sum::<usize>() as u64,
    ));
    all.push(MetricSample::gauge("uptime_seconds", "Time since the node started", node.uptime().as_secs()));
    all.push(MetricSample::gauge(
        "layout_version",
        "Version of the newest layout known to this node",
        view.newest_layout().map_or(0, |l| l.version),
    ));
    all.push(MetricSample::gauge(
        "layouts_active",
        "Number of active layouts, all of which receive writes",
        view.layouts.len() as u64,
    ));
    all.push(MetricSample::gauge(
        "members",
        "Number of members in the layout used for reads",
        view.read_layout().map_or(0, |l| l.members.len() as u64),
    ));
    for peer in view.peers.values().filter(|peer| peer.host != node.host()) {
        let help = "Smoothed response time of a replica, as measured by this node";
        // Each worker has its own estimate; those that have not called the peer have none.
        let of_worker = |w: &Worker| Some(w.clients.view().peers.get(&peer.host)?.health.latency.nanos());
        let known: Vec<u64> = node.workers.iter().filter_map(of_worker).filter(|nanos| *nanos > 0).collect();
        let seconds = known.iter().sum::<u64>() as f64 / known.len().max(1) as f64 / 1e9;
        all.push(MetricSample::gauge("peer_latency_seconds", help, seconds).with("peer", peer.name.clone()));
    }
    let nodes = node.membership.status().nodes();
    for (n, ahead_us) in nodes.iter().filter_map(|n| Some((n, n.clock_ahead_us?))) {
        let help = "Time by which a node's clock is ahead of cluster time";
        let seconds = ahead_us as f64 / 1e6;
        all.push(MetricSample::gauge("clock_skew_seconds", help, seconds).with("peer", n.name.clone()));
    }
    for n in &nodes {
        let load = n.value(key::LOAD).and_then(|load| load.parse().ok());
        let help = "Size of a node's data, as last reported by that node";
        all.extend(
            load.map(|load: u64| MetricSample::gauge("load_bytes", help, load).with("peer", n.name.clone())),
        );
    }
    for n in nodes.into_iter().filter(|n| n.host != node.host()) {
        all.push(
            MetricSample::gauge(
                "peer_up",
                "Whether the failure detector considers a node up",
                u64::from(n.up),
            )
            .with("peer", n.name.clone()),
        );
        let phi = n.phi.unwrap_or(0.0).clamp(0.0, 1e6);
        all.push(
            MetricSample::gauge(
                "gossip_phi",
                "Suspicion level of a node; it is marked down at gossip.phi_threshold",
                phi,
            )
            .with("peer", n.name),
        );
    }
}

fn readiness(node: &Node, all: &mut Vec<MetricSample>) {
    let reasons = node.readiness.reasons();
    all.push(MetricSample::gauge(
        "ready",
        "Whether this node is serving and accepts writes",
        u64::from(reasons.is_empty()),
    ));
    for obstacle in NotReadyReason::ALL {
        let there = u64::from(reasons.contains_key(&obstacle));
        all.push(
            MetricSample::gauge(
                "not_ready",
                "Whether the labelled reason prevents this node from serving or accepting writes",
                there,
            )
            .with("reason", obstacle.name()),
        );
    }
}

fn requests(node: &Node, all: &mut Vec<MetricSample>) {
    let total =
        |counter: fn(&RequestStats) -> &AtomicU64| node.total(|w| counter(&w.coordinator.core().stats));
    for (name, help, value) in [
        ("coordinated_reads", "Reads coordinated by this node", total(|stats| &stats.reads)),
        ("coordinated_writes", "Writes coordinated by this node", total(|stats| &stats.writes)),
        ("forwarded_writes", "Writes forwarded to a replica", total(|stats| &stats.forwarded_writes)),
        (
            "speculative_reads",
            "Extra replica reads sent because another replica was slow",
            total(|stats| &stats.speculative_reads),
        ),
        ("read_repairs", "Reads whose replicas returned different data", total(|stats| &stats.read_repairs)),
        (
            "rows_folded",
            "Rows whose deleted and expired collection elements were folded",
            total(|stats| &stats.rows_folded),
        ),
        (
            "scan_digest_mismatches",
            "Scan steps whose replicas differed",
            total(|s| &s.scan_digest_mismatches),
        ),
        ("index_steps", "Steps of queries that used an index", total(|s| &s.index_steps)),
        ("index_mismatches", "Partitions that index queries read again", total(|s| &s.index_mismatches)),
        ("scan_records_examined", "Records that scans examined", total(|s| &s.scan_records_examined)),
        (
            "scan_records_returned",
            "Scanned records left after filtering",
            total(|s| &s.scan_records_returned),
        ),
        ("stale_layouts", "Requests rejected because of a stale layout", total(|stats| &stats.stale_layouts)),
        ("unavailable", "Requests with too few live replicas", total(|stats| &stats.unavailable)),
        ("timeouts", "Requests that timed out", total(|stats| &stats.timeouts)),
    ] {
        all.push(MetricSample::counter(name, help, value));
    }
    all.push(MetricSample::gauge(
        "keys_with_many_siblings",
        "Keys whose siblings have reached a quarter of the limit or more; capped at 100",
        node.coordinator().core().large_siblings.all().len() as u64,
    ));
    let HandledRequests { gossip, requests, bulk, overloaded } = stats::handled(node);
    for (lane, value) in [("gossip", gossip), ("request", requests), ("bulk", bulk)] {
        all.push(
            MetricSample::counter("replica_requests", "Requests received from other nodes", value)
                .with("lane", lane),
        );
    }
    all.push(MetricSample::counter(
        "replica_requests_refused",
        "Requests from other nodes rejected as overloaded",
        overloaded,
    ));
}

fn clients(node: &Node, all: &mut Vec<MetricSample>) {
    all.push(MetricSample::gauge(
        "client_connections",
        "Open client connections",
        node.client_connections() as u64,
    ));
    all.push(MetricSample::counter(
        "client_connections_refused",
        "Client connections rejected at the connection limit",
        node.total(|w| &w.clients.stats.rejected),
    ));
    all.push(MetricSample::counter(
        "client_statements",
        "Statements received from clients",
        node.total(|w| &w.clients.stats.statements),
    ));
    let admission = node.admission();
    for (name, help, value) in [
        ("client_statements_in_flight", "Statements currently executing", admission.in_flight),
        (
            "client_statements_in_flight_limit",
            "Current limit on concurrently executing statements",
            admission.limit,
        ),
        ("client_statements_waiting", "Statements waiting in the admission queue", admission.waiting),
    ] {
        all.push(MetricSample::gauge(name, help, value as u64));
    }
    all.push(MetricSample::counter(
        "client_statements_refused",
        "Statements rejected as OVERLOADED before execution",
        admission.rejected,
    ));
    all.push(MetricSample::counter(
        "client_received_bytes",
        "Bytes received from clients",
        node.total(|w| &w.clients.stats.bytes_in),
    ));
    all.push(MetricSample::counter(
        "client_sent_bytes",
        "Bytes sent to clients",
        node.total(|w| &w.clients.stats.bytes_out),
    ));
}

fn store(node: &Node, all: &mut Vec<MetricSample>) {
    let stats = node.store.engine().stats();
    for (name, help, value) in [
        ("commitlog_syncs", "Commit log fsyncs", stats.log.syncs),
        ("commitlog_frames", "Frames written to the commit log", stats.log.frames),
        ("commitlog_written_bytes", "Bytes written to the commit log", stats.log.bytes_written),
        ("flushes", "Memtables flushed to SSTables", stats.flushes),
        ("compactions", "Compactions completed", stats.compactions),
        ("compaction_written_bytes", "Bytes written by compactions", stats.bytes_compacted),
        (
            "compactions_deferred",
            "Compactions postponed for lack of free disk space",
            stats.compactions_deferred,
        ),
        ("flush_written_bytes", "Bytes written by flushes", stats.bytes_flushed),
        ("merkle_checkpoints_failed", "Failed attempts to save Merkle trees", stats.checkpoints_failed),
        ("filter_negatives", "SSTable lookups ruled out by the filter or the token range", stats.filtered),
        ("filter_positives", "SSTable lookups that passed the filter and read a block", stats.unfiltered),
        ("block_cache_hits", "Block reads served from the cache", stats.cache_hits),
        ("block_cache_misses", "Blocks read from a file into the cache", stats.cache_misses),
        ("corrupt_blocks", "Blocks that failed their integrity check", stats.corrupt_blocks),
    ] {
        all.push(MetricSample::counter(name, help, value));
    }
    let help = "Mean time for which a write holds the lock of the commit log's buffer";
    all.push(MetricSample::gauge("commitlog_lock_seconds", help, stats.log.append_lock_ns as f64 / 1e9));
    disk_space(node, all);
    read_pool(node.store.reads(), all);
    let unnamed = dunlin_node::tables::orphaned(node.store.engine(), &node.view().schema).len() as u64;
    all.push(MetricSample::gauge(
        "tables_without_schema",
        "Tables on disk that are not in the schema",
        unnamed,
    ));
    let corruption = dunlin_store::warnings::find_corruption(node.store.engine(), &node.view());
    let alone: usize =
        corruption.iter().filter(|corruption| corruption.is_only_replica).map(|d| d.files.len()).sum();
    all.push(MetricSample::gauge(
        "sstables_corrupt_only_copy",
        "Corrupt SSTables whose data has no replica on another node",
        alone as u64,
    ));
    let sum = |of: fn(&dunlin_storage::TableStats) -> u64| stats.tables.iter().map(of).sum::<u64>();
    let sstables: u64 = stats.tables.iter().map(|t| t.sstables).sum();
    let sstable_bytes: u64 = stats.tables.iter().map(|t| t.sstable_bytes).sum();
    for (name, help, value) in [
        ("commitlog_bytes", "Size of the commit log", stats.log.bytes),
        ("memtable_bytes", "Bytes in memtables", stats.memtable_bytes),
        ("flushes_pending", "Memtables waiting to be flushed", sum(|t| t.flushes_pending)),
        ("compactions_running", "Flushes and compactions in progress", stats.running.len() as u64),
        ("compaction_pending_bytes", "Bytes of SSTables waiting to be compacted", sum(|t| t.bytes_pending)),
        ("sstables_level0", "Level 0 SSTables, over all tables", sum(|t| t.sstables_level0)),
        (
            "sstables_corrupt",
            "SSTables with a block that failed its integrity check",
            sum(|t| t.sstables_corrupt),
        ),
        ("snapshot_bytes", "Bytes of SSTables in snapshots", node.snapshot_bytes()),
        ("block_cache_bytes", "Bytes in the block cache", stats.cache_bytes),
        ("sstables", "Number of SSTables, over all tables", sstables),
        ("sstable_bytes", "Bytes in SSTables", sstable_bytes),
        ("store_waiting", "Writes and reads waiting for a commit log fsync", node.store.waiting() as u64),
        ("store_failed", "Whether the commit log has failed", u64::from(stats.failure.is_some())),
    ] {
        all.push(MetricSample::gauge(name, help, value));
    }
}

fn disk_space(node: &Node, all: &mut Vec<MetricSample>) {
    if let Ok(space) = node.store.engine().space() {
        all.push(MetricSample::gauge(
            "disk_bytes",
            "Size of the data directory's file system",
            space.total_bytes,
        ));
        all.push(MetricSample::gauge(
            "disk_free_bytes",
            "Free space on the data directory's file system",
            space.free_bytes,
        ));
    }
}

fn hints_and_repair(node: &Node, all: &mut Vec<MetricSample>) {
    all.extend(super::hints::samples(node));
    all.extend(super::tombstones::samples(node));
    let repair = &node.repairer.stats;
    for (name, help, value) in [
        ("repair_comparisons", "Repair exchanges of one table with one peer", &repair.comparisons),
        ("repair_failures", "Repair exchanges that failed", &repair.failures),
        ("repair_ranges_differing", "Ranges in which repair found differences", &repair.ranges_differing),
        ("repair_records_sent", "Records sent by repair", &repair.records_sent),
        ("repair_records_received", "Records received by repair", &repair.records_received),
        ("repair_bytes", "Bytes of records transferred by repair", &repair.bytes),
    ] {
        all.push(MetricSample::counter(name, help, count(value)));
    }
}

/// Returns, per task name, the number of polls that blocked a worker's thread for more than 10 ms.
fn long_polls(runtimes: &[Arc<TokioRuntime>]) -> Vec<MetricSample> {
    let help = "Times that a task occupied a worker's thread for more than 10 ms without yielding";
    let sample = |task: TaskReport| MetricSample::counter("task_long_polls", help, task.long_steps);
    TokioRuntime::tasks_of_all(runtimes)
        .into_iter()
        .map(|task| sample(task).with("task", task.name))
        .collect()
}

fn archive(node: &Node) -> [MetricSample; 3] {
    let stats = node.store.engine().archive_stats().unwrap_or_default();
    [
        MetricSample::gauge(
            "archive_lag_seconds",
            "Age of the oldest archived commit log chunk not yet fetched; 0 without storage.archive",
            archive_lag_s(node),
        ),
        MetricSample::gauge(
            "archive_waiting_bytes",
            "Size of the archived commit log waiting to be fetched",
            stats.bytes,
        ),
        MetricSample::counter(
            "archive_gaps",
            "Times that part of the commit log was lost from the archive",
            stats.gaps,
        ),
    ]
}

fn indexes(node: &Node) -> Vec<MetricSample> {
    let of_index = |index: &IndexStatus| {
        let built = if index.is_built { 1.0 } else { index.indexed_bytes as f64 / index.data_bytes as f64 };
        [
            MetricSample::gauge("index_built_ratio", "Share of a table's data that an index covers", built),
            MetricSample::gauge("index_disk_bytes", "Size of an index in the SSTables", index.disk_bytes),
        ]
        .map(|sample| {
            sample.with("table", format!("{}.{}", index.keyspace, index.table)).with("index", &index.name)
        })
    };
    stats::indexes(node).iter().flat_map(of_index).collect()
}

/// Appends the metrics of each priority.
fn read_pool(pool: &ReadPool, all: &mut Vec<MetricSample>) {
    for (name, priority) in stats::READ_PRIORITIES {
        let ReadPoolStats { active, pending, completed, rejected, dropped } = pool.stats(priority);
        let samples = [
            MetricSample::gauge("read_pool_active", "Reads running on the read pool", active as u64),
            MetricSample::gauge(
                "read_pool_pending",
                "Reads waiting for a thread of the read pool",
                pending as u64,
            ),
            MetricSample::counter("read_pool_completed", "Reads that ran on the read pool", completed),
            MetricSample::counter(
                "read_pool_rejected",
                "Reads rejected because the read pool's queue was full",
                rejected,
            ),
            MetricSample::counter(
                "read_pool_dropped",
                "Queued reads that were dropped after a timeout",
                dropped,
            ),
        ];
        all.extend(samples.map(|sample| sample.with("priority", name)));
    }
}

/// Returns the metrics that have a `worker` label.
fn workers(node: &Node, runtimes: &[Arc<TokioRuntime>]) -> Vec<MetricSample> {
    let workers = stats::workers(node, runtimes);
    let mut all = vec![MetricSample::gauge("workers", "Threads that serve requests", workers.len() as u64)];
    for (number, load) in workers.iter().enumerate() {
        let samples = [
            MetricSample::gauge(
                "worker_connections",
                "Open client connections of a worker",
                load.connections,
            ),
            MetricSample::counter("worker_statements", "Statements that a worker received", load.statements),
            MetricSample::counter(
                "worker_replica_requests",
                "Requests that a worker received from other nodes, without gossip",
                load.replica_requests,
            ),
            MetricSample::gauge(
                "worker_statements_in_flight",
                "Statements executing on a worker",
                load.in_flight,
            ),
            MetricSample::gauge(
                "worker_statements_waiting",
                "Statements waiting in a worker's admission queue",
                load.waiting,
            ),
            MetricSample::counter(
                "worker_busy_seconds",
                "Time for which a worker has run tasks",
                load.busy_us as f64 / 1e6,
            ),
        ];
        all.extend(samples.map(|sample| sample.with("worker", number.to_string())));
    }
    all
}
