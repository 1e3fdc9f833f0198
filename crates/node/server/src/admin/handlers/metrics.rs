//! The samples of `/metrics`, other than those of tables, hints, repair, topology changes, Paxos and watchers.

use super::stats;
use super::warnings::archive_lag_s;
use crate::observability::sibling_counts::SiblingCounts;
use dunlin_admin::HandledRequests;
use dunlin_gossip::key;
use dunlin_node::certificates::Certificate;
use dunlin_node::observability::metrics::{MetricSample, SampleWriter};
use dunlin_node::runtime::TokioRuntime;
use dunlin_node::settings::VERSION;
use dunlin_node::{Node, Worker};
use dunlin_peers::core::RequestStats;
use dunlin_peers::store::ReplicaStore;
use dunlin_transport::quic::{QuicTransport, TrafficStats};
use dunlin_types::NotReadyReason;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// Collects the current values of all counters and gauges that the node's components maintain.
pub(super) fn samples(
    node: &Node,
    runtimes: &[Arc<TokioRuntime>],
    transports: &[Arc<QuicTransport>],
    siblings: &SiblingCounts,
) -> Vec<MetricSample> {
    let mut samples = Vec::new();
    let out = &mut SampleWriter::new(&mut samples);
    process(node, out);
    cluster(node, out);
    internode(node, transports, out);
    coordinator(node, out);
    clients(node, out);
    workers(node, runtimes, out);
    engine(node, siblings, out);
    store(node, out);
    super::changes::samples(node, out);
    super::hints::samples(node, out);
    super::traffic::paxos_samples(node, out);
    super::tombstones::samples(node, out);
    super::traffic::watch_samples(node, out);
    samples
}

fn process(node: &Node, out: &mut SampleWriter<'_>) {
    let help = "Software version, as a label; the value is always 1";
    out.with("version", VERSION).gauge("build_info", help, 1_u64);
    out.gauge("uptime_seconds", "Time since the node started", node.uptime().as_secs());
    let help = "Log lines dropped because the log destination was closed, full or too slow";
    out.counter("log_lines_lost", help, crate::observability::log::lines_lost());
    let help =
        "Records of the audit log and the slow query log that were lost to a full queue or a failed write";
    out.counter("audit_records_lost", help, &node.main().clients.audit.lost);
    let help = "Traces that could not be sent to tracing.otlp_address";
    out.counter("traces_dropped", help, &node.main().clients.traces.dropped);
    let reasons = node.readiness.reasons();
    out.gauge("ready", "Whether this node is serving and accepts writes", u64::from(reasons.is_empty()));
    for reason in NotReadyReason::ALL {
        let help = "Whether the labelled reason prevents this node from serving or accepting writes";
        out.with("reason", reason.name()).gauge("not_ready", help, u64::from(reasons.contains_key(&reason)));
    }
    for Certificate { holder, validity } in node.certificates.loaded().certificates {
        let mut out = out.with("file", validity.file.display().to_string());
        let mut out = out.with("holder", holder.name());
        let help = "Expiry time of a certificate, in seconds since 1970";
        out.gauge("certificate_expiry_timestamp_seconds", help, validity.until_s.max(0).unsigned_abs());
    }
}

fn cluster(node: &Node, out: &mut SampleWriter<'_>) {
    let view = node.view();
    let help = "Version of the newest layout known to this node";
    out.gauge("layout_version", help, view.newest_layout().map_or(0, |l| l.version));
    out.gauge("layouts_active", "Number of active layouts, all of which receive writes", view.layouts.len());
    let help = "Whether this node serves although it has reached too few members since its start";
    out.gauge("lone", help, u64::from(view.is_lone));
    let help = "Number of members in the layout used for reads";
    out.gauge("members", help, view.read_layout().map_or(0, |l| l.members.len()));

    for peer in view.peers.values().filter(|peer| peer.host != node.host()) {
        let help = "Smoothed response time of a replica, as measured by this node";
        // Each worker has its own estimate; those that have not called the peer have none.
        let of_worker = |w: &Worker| Some(w.clients.view().peers.get(&peer.host)?.health.latency.nanos());
        let known: Vec<u64> = node.workers.iter().filter_map(of_worker).filter(|nanos| *nanos > 0).collect();
        let seconds = known.iter().sum::<u64>() as f64 / known.len().max(1) as f64 / 1e9;
        out.with("peer", &peer.name).gauge("peer_latency_seconds", help, seconds);
    }

    for n in node.membership.status().nodes() {
        let mut out = out.with("peer", &n.name);
        if let Some(ahead_us) = n.clock_ahead_us {
            let help = "Time by which a node's clock is ahead of cluster time";
            out.gauge("clock_skew_seconds", help, ahead_us as f64 / 1e6);
        }
        if let Some(load) = n.value(key::LOAD).and_then(|load| load.parse::<u64>().ok()) {
            out.gauge("load_bytes", "Size of a node's data, as last reported by that node", load);
        }
        if n.host != node.host() {
            out.gauge("peer_up", "Whether the failure detector considers a node up", u64::from(n.up));
            let help = "Suspicion level of a node; it is marked down at gossip.phi_threshold";
            out.gauge("gossip_phi", help, n.phi.unwrap_or(0.0));
        }
    }
}

fn internode(node: &Node, transports: &[Arc<QuicTransport>], out: &mut SampleWriter<'_>) {
    let help = "Pairs of a worker and a live peer whose requests take the main port because a worker port is blocked";
    out.gauge("worker_routes_blocked", help, node.routes.blocked().values().map(Vec::len).sum::<usize>());

    let HandledRequests { gossip, requests, bulk, overloaded } = stats::handled(node);
    for (lane, value) in [("gossip", gossip), ("request", requests), ("bulk", bulk)] {
        out.with("lane", lane).counter("replica_requests", "Requests received from other nodes", value);
    }
    out.counter("replica_requests_refused", "Requests from other nodes rejected as overloaded", overloaded);

    let Some(stats) = stats::transport_counts(transports) else { return };
    out.counter("internode_calls", "Requests sent to other nodes", stats.calls);
    out.counter("internode_timeouts", "Requests to other nodes that timed out", stats.timeouts);
    let help = "Requests to other nodes not sent because too many were in flight";
    out.counter("internode_overloaded", help, stats.overloaded);
    out.counter("internode_frames", "Frames sent to other nodes", stats.frames);
    out.counter("internode_writes", "Network writes that carried frames", stats.writes);
    out.counter("internode_connections", "Outgoing connections opened to other nodes", stats.connections);
    let help = "Failed attempts to connect to other nodes";
    out.counter("internode_connect_failures", help, stats.connect_failures);
    let help = "Peer connections rejected because of a certificate or a limit";
    out.counter("internode_refused", help, stats.refused);

    let view = node.view();
    for peer in view.peers.values().filter(|peer| peer.host != node.host()) {
        let traffic: Vec<_> = transports.iter().map(|transport| transport.traffic(&peer.name)).collect();
        let total = |bytes: fn(&TrafficStats) -> u64| traffic.iter().map(bytes).sum::<u64>();
        let mut out = out.with("data_center", &peer.data_center);
        let mut out = out.with("peer", &peer.name);
        out.counter("datacenter_sent_bytes", "UDP payload sent to a node", total(|t| t.sent_bytes));
        let help = "UDP payload received from a node";
        out.counter("datacenter_received_bytes", help, total(|t| t.received_bytes));
        let help = "UDP payload that was sent to a node and lost";
        out.counter("datacenter_lost_bytes", help, total(|t| t.lost_bytes));
    }
}

fn coordinator(node: &Node, out: &mut SampleWriter<'_>) {
    let total =
        |counter: fn(&RequestStats) -> &AtomicU64| node.total(|w| counter(&w.coordinator.core().stats));

    out.counter("coordinated_reads", "Reads coordinated by this node", total(|s| &s.reads));
    out.counter("coordinated_writes", "Writes coordinated by this node", total(|s| &s.writes));
    out.counter("forwarded_writes", "Writes forwarded to a replica", total(|s| &s.forwarded_writes));
    let help = "Writes and batches of hints sent to a relay in another data centre";
    out.counter("relayed_writes", help, total(|s| &s.relayed_writes));
    let help = "Relayed writes whose relay failed or did not respond in time";
    out.counter("relay_failures", help, total(|s| &s.relay_failures));

    let help = "Extra replica reads sent because another replica was slow";
    out.counter("speculative_reads", help, total(|s| &s.speculative_reads));
    out.counter("read_repairs", "Reads whose replicas returned different data", total(|s| &s.read_repairs));
    let help = "Rows whose deleted and expired collection elements were folded";
    out.counter("rows_folded", help, total(|s| &s.rows_folded));

    let help = "Parts of scans whose replicas differed";
    out.counter("scan_digest_mismatches", help, total(|s| &s.scan_digest_mismatches));
    out.counter("index_steps", "Steps of queries that used an index", total(|s| &s.index_steps));
    let help = "Partitions that index queries read again";
    out.counter("index_mismatches", help, total(|s| &s.index_mismatches));
    out.counter("scan_records_examined", "Records that scans examined", total(|s| &s.scan_records_examined));
    let help = "Scanned records left after filtering";
    out.counter("scan_records_returned", help, total(|s| &s.scan_records_returned));

    out.counter("stale_layouts", "Requests rejected because of a stale layout", total(|s| &s.stale_layouts));
    out.counter("unavailable", "Requests with too few live replicas", total(|s| &s.unavailable));
    out.counter("timeouts", "Requests that timed out", total(|s| &s.timeouts));
    let help = "Keys whose siblings have reached a quarter of the limit or more; capped at 100";
    out.gauge("keys_with_many_siblings", help, node.coordinator().core().node.large_siblings.all().len());
}

fn clients(node: &Node, out: &mut SampleWriter<'_>) {
    out.gauge("client_connections", "Open client connections", node.client_connections());
    let help = "Client connections rejected at the connection limit";
    out.counter("client_connections_refused", help, node.total(|w| &w.clients.stats.rejected));
    let help = "Statements received from clients";
    out.counter("client_statements", help, node.total(|w| &w.clients.stats.statements));
    let help = "Bytes received from clients";
    out.counter("client_received_bytes", help, node.total(|w| &w.clients.stats.bytes_in));
    out.counter("client_sent_bytes", "Bytes sent to clients", node.total(|w| &w.clients.stats.bytes_out));
    let admission = node.admission();
    out.gauge("client_statements_in_flight", "Statements currently executing", admission.in_flight);
    let help = "Current limit on concurrently executing statements";
    out.gauge("client_statements_in_flight_limit", help, admission.limit);
    out.gauge("client_statements_waiting", "Statements waiting in the admission queue", admission.waiting);
    let help = "Statements rejected as OVERLOADED before execution";
    out.counter("client_statements_refused", help, admission.rejected);
    let limiters = &node.main().clients.role_limiters;
    out.counter(
        "role_limit_delays",
        "Times that a statement waited for a limit of its role",
        &limiters.delayed,
    );
    out.counter("role_limit_rejections", "Statements rejected by a limit of their role", &limiters.rejected);
}

fn workers(node: &Node, runtimes: &[Arc<TokioRuntime>], out: &mut SampleWriter<'_>) {
    out.gauge("workers", "Threads that serve requests", node.workers.len());
    for load in stats::workers(node, runtimes) {
        let mut out = out.with("worker", load.worker.to_string());
        out.gauge("worker_connections", "Open client connections of a worker", load.connections);
        out.counter("worker_statements", "Statements that a worker received", load.statements);
        let help = "Requests that a worker received from other nodes, without gossip";
        out.counter("worker_replica_requests", help, load.replica_requests);
        out.gauge("worker_statements_in_flight", "Statements executing on a worker", load.in_flight);
        let help = "Statements waiting in a worker's admission queue";
        out.gauge("worker_statements_waiting", help, load.waiting);
        let help = "Time for which a worker has run tasks";
        out.counter("worker_busy_seconds", help, load.busy_us as f64 / 1e6);
    }
    for task in TokioRuntime::tasks_of_all(runtimes) {
        let help = "Times that a task occupied a worker's thread for more than 10 ms without yielding";
        out.with("task", task.task).counter("task_long_polls", help, task.steps_over_10_ms);
    }
}

fn engine(node: &Node, siblings: &SiblingCounts, out: &mut SampleWriter<'_>) {
    let stats = node.store.engine().stats();
    let sum = |of: fn(&dunlin_storage::TableStats) -> u64| stats.tables.iter().map(of).sum::<u64>();

    out.gauge("commitlog_bytes", "Size of the commit log", stats.log.bytes);
    out.counter("commitlog_syncs", "Commit log fsyncs", stats.log.syncs);
    out.counter("commitlog_frames", "Frames written to the commit log", stats.log.frames);
    out.counter("commitlog_written_bytes", "Bytes written to the commit log", stats.log.bytes_written);
    let help = "Mean time for which a write holds the lock of the commit log's buffer";
    out.gauge("commitlog_lock_seconds", help, stats.log.append_lock_ns as f64 / 1e9);
    out.gauge("store_failed", "Whether the commit log has failed", u64::from(stats.failure.is_some()));

    out.gauge("memtable_bytes", "Bytes in memtables", stats.memtable_bytes);
    out.counter("flushes", "Memtables flushed to SSTables", stats.flushes);
    out.gauge("flushes_pending", "Memtables waiting to be flushed", sum(|t| t.flushes_pending));
    out.counter("flush_written_bytes", "Bytes written by flushes", stats.bytes_flushed);

    out.counter("compactions", "Compactions completed", stats.compactions);
    out.gauge("compactions_running", "Flushes and compactions in progress", stats.running.len());
    let help = "Compactions postponed for lack of free disk space";
    out.counter("compactions_deferred", help, stats.compactions_deferred);
    out.counter("compaction_written_bytes", "Bytes written by compactions", stats.bytes_compacted);
    let help = "Bytes of SSTables waiting to be compacted";
    out.gauge("compaction_pending_bytes", help, sum(|t| t.bytes_pending));
    let help = "Failed attempts to save Merkle trees";
    out.counter("merkle_checkpoints_failed", help, stats.checkpoints_failed);

    out.gauge("sstables", "Number of SSTables, over all tables", sum(|t| t.sstables));
    out.gauge("sstable_bytes", "Bytes in SSTables", sum(|t| t.sstable_bytes));
    out.gauge("sstables_level0", "Sorted runs in level 0, over all tables", sum(|t| t.sstables_level0));
    let help = "SSTables with a block that failed its integrity check";
    out.gauge("sstables_corrupt", help, sum(|t| t.sstables_corrupt));
    out.counter("corrupt_blocks", "Blocks that failed their integrity check", stats.corrupt_blocks);

    let help = "SSTable lookups ruled out by the filter or the token range";
    out.counter("filter_negatives", help, stats.filtered);
    let help = "SSTable lookups that passed the filter and read a block";
    out.counter("filter_positives", help, stats.unfiltered);

    out.gauge("block_cache_bytes", "Bytes in the block cache", stats.cache_bytes);
    out.counter("block_cache_hits", "Block reads served from the cache", stats.cache_hits);
    out.counter("block_cache_misses", "Blocks read from a file into the cache", stats.cache_misses);
    let help = "Partitions of indexes and Bloom filters read from a file into the cache";
    out.counter("block_cache_index_misses", help, stats.index_cache_misses);
    out.gauge("sstables_open_files", "File descriptors kept open for reading SSTables", stats.open_files);

    super::table_metrics::samples(node, &stats.tables, siblings, out);
}

fn store(node: &Node, out: &mut SampleWriter<'_>) {
    let engine = node.store.engine();
    let view = node.view();

    out.gauge("store_waiting", "Writes and reads waiting for a commit log fsync", node.store.waiting());
    let backpressure = node.store.backpressure().stats();
    out.gauge("backpressure_waiting", "Writes waiting for flushes or compactions", backpressure.waiting);
    let help = "Writes that flushes or compactions kept from being applied at once";
    out.counter("backpressure_delayed", help, backpressure.delayed);
    let help = "Delayed writes that were not applied, because their time ran out or too many were waiting";
    out.counter("backpressure_rejected", help, backpressure.rejected);
    let help = "Total time that writes have waited for flushes or compactions";
    out.counter("backpressure_wait_seconds", help, backpressure.waited.as_secs_f64());

    out.gauge("snapshot_bytes", "Bytes of SSTables in snapshots", &*node.snapshot_bytes);
    let help = "Time for which some work has waited for the disk without any progress";
    out.gauge("disk_wait_seconds", help, node.store.disk_wait().as_secs_f64());
    if let Some(space) = node.store.disk_space() {
        out.gauge("disk_bytes", "Size of the data directory's file system", space.total_bytes);
        out.gauge("disk_free_bytes", "Free space on the data directory's file system", space.free_bytes);
    }

    let orphaned = dunlin_node::tables::orphaned(engine, &view.schema);
    out.gauge("tables_without_schema", "Tables on disk that are not in the schema", orphaned.len());
    let corruption = dunlin_local_replica::warnings::find_corruption(engine, &view);
    let alone: usize = corruption.iter().filter(|found| found.is_only_replica).map(|d| d.files.len()).sum();
    let help = "Corrupt SSTables whose data has no replica on another node";
    out.gauge("sstables_corrupt_only_copy", help, alone);

    let help = "Time of the last backup that this node's part completed; 0 if there is none";
    out.gauge("backup_complete_timestamp_seconds", help, node.last_backup.taken_s());
    let archive = engine.archive_stats().unwrap_or_default();
    let help = "Age of the oldest archived commit log chunk not yet fetched; 0 without storage.archive";
    out.gauge("archive_lag_seconds", help, archive_lag_s(node));
    let help = "Size of the archived commit log waiting to be fetched";
    out.gauge("archive_waiting_bytes", help, archive.bytes);
    out.counter("archive_gaps", "Times that part of the commit log was lost from the archive", archive.gaps);

    for index in stats::indexes(node) {
        let mut out = out.with("table", format!("{}.{}", index.keyspace, index.table));
        let mut out = out.with("index", &index.name);
        let built = if index.is_built { 1.0 } else { index.indexed_bytes as f64 / index.data_bytes as f64 };
        out.gauge("index_built_ratio", "Share of a table's data that an index covers", built);
        out.gauge("index_disk_bytes", "Size of an index in the SSTables", index.disk_bytes);
    }

    for pool in stats::read_pool(node) {
        let mut out = out.with("priority", pool.task.trim_end_matches("-reads"));
        out.gauge("read_pool_active", "Reads running on the read pool", pool.running);
        out.gauge("read_pool_pending", "Reads waiting for a thread of the read pool", pool.pending);
        out.counter("read_pool_completed", "Reads that ran on the read pool", pool.completed);
        let help = "Reads rejected because the read pool's queue was full";
        out.counter("read_pool_rejected", help, pool.rejected);
        out.counter("read_pool_dropped", "Queued reads that were dropped after a timeout", pool.dropped);
    }
}
