//! Node statistics for `nodetool`: network, tasks, compactions, tables and indexes.

use super::tasks::OperatorTasks;
use dunlin_admin::{
    BlockCacheUse, CompactionReport, FilterUse, HandledRequests, IndexStatus, LargePartition, NetworkStats,
    PastCompaction, PeerConnection, QueueLengths, ReadQueueStats, RunningCompaction, TableReport, TableSizes,
    ThreadPoolStats, TransportCounts, WorkerStats,
};
use dunlin_local_replica::{ReadPoolCounts, ReadPriority};
use dunlin_node::observability::keys::partition_text;
use dunlin_node::runtime::TokioRuntime;
use dunlin_node::{Node, Worker};
use dunlin_storage::{CompactionReason, EngineStats, FinishedCompaction, PartitionSize, ReadMode};
use dunlin_transport::quic::{PeerStats, QuicTransport, TransportStats};
use dunlin_types::{TableDef, TableId};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Handles `netstats`: internode request counters, peer connections and streaming progress.
pub(super) fn network(node: &Node, transports: &[Arc<QuicTransport>]) -> NetworkStats {
    let view = node.view();
    let name = |addr| view.peers.values().find(|p| p.address == addr).map(|p| p.name.clone());
    let peers = peer_stats(transports, |addr| name(addr).is_some()).into_iter().map(|p| PeerConnection {
        name: name(p.addr),
        address: p.addr.to_string(),
        connected: p.connected,
        calls_in_flight: p.calls_in_flight,
        bytes_in_flight: p.bytes_in_flight,
        rtt_us: p.rtt_us,
        packets_sent: p.packets_sent,
        last_failure: p.last_failure,
    });
    NetworkStats {
        transition: super::changes::transition(node),
        handled: handled(node),
        transport: transport_counts(transports),
        peers: (!transports.is_empty()).then(|| peers.collect()),
    }
}

pub(super) fn handled(node: &Node) -> HandledRequests {
    HandledRequests {
        gossip: node.total(|w| &w.handler.stats.gossip),
        requests: node.total(|w| &w.handler.stats.requests),
        bulk: node.total(|w| &w.handler.stats.bulk),
        overloaded: node.total(|w| &w.handler.stats.overloaded),
    }
}

pub(super) fn transport_counts(transports: &[Arc<QuicTransport>]) -> Option<TransportCounts> {
    let stats: TransportStats = transports.iter().map(|transport| transport.stats()).sum();
    (!transports.is_empty()).then_some(TransportCounts {
        calls: stats.calls,
        timeouts: stats.timeouts,
        overloaded: stats.overloaded,
        frames: stats.frames,
        writes: stats.writes,
        connections: stats.connections,
        connect_failures: stats.connect_failures,
        accepted: stats.accepted,
        refused: stats.rejected,
    })
}

/// Returns the statistics of the main worker's connection to each peer's main address, with the calls and
/// packets of the other connections to that peer added. Those others are not listed.
fn peer_stats(transports: &[Arc<QuicTransport>], is_main: impl Fn(SocketAddr) -> bool) -> Vec<PeerStats> {
    let (mut listed, mut others): (Vec<PeerStats>, Vec<PeerStats>) =
        transports.iter().take(1).flat_map(|main| main.peers()).partition(|peer| is_main(peer.addr));
    let unknown = others.len();
    others.extend(transports.iter().skip(1).flat_map(|transport| transport.peers()));
    for (index, other) in others.into_iter().enumerate() {
        match listed.iter_mut().find(|peer| peer.name.is_some() && peer.name == other.name) {
            Some(peer) => {
                peer.calls_in_flight += other.calls_in_flight;
                peer.bytes_in_flight += other.bytes_in_flight;
                peer.packets_sent += other.packets_sent;
            }
            // The main worker also calls addresses that belong to no known peer, such as seeds.
            None if index < unknown => listed.push(other),
            None => {}
        }
    }
    listed
}

/// Handles `tpstats`: task statistics and queue lengths.
pub(super) fn tasks(node: &Node, runtimes: &[Arc<TokioRuntime>]) -> ThreadPoolStats {
    let admission = node.admission();
    ThreadPoolStats {
        tasks: TokioRuntime::tasks_of_all(runtimes),
        read_pool: read_pool(node),
        workers: workers(node, runtimes),
        queues: QueueLengths {
            writes_waiting_for_sync: node.store.waiting(),
            client_statements_in_flight: admission.in_flight,
            client_statements_in_flight_limit: admission.limit,
            client_statements_waiting: admission.waiting,
            client_connections: node.client_connections(),
        },
    }
}

/// Handles `compactionstats`: flushes, compactions and running operator tasks.
pub(super) fn compactions(node: &Node, tasks: &OperatorTasks) -> CompactionReport {
    let view = node.view();
    let stats = node.store.engine().stats();
    let running = stats.running.iter().map(|job| RunningCompaction {
        id: job.id,
        table: view.name_of_table(job.table),
        why: job.reason.map_or("flush", compaction_reason).to_owned(),
        inputs: job.inputs,
        output_level: job.output_level,
        done_bytes: job.bytes_done,
        total_bytes: job.bytes_total,
    });

    CompactionReport {
        flushes: stats.flushes,
        bytes_flushed: stats.bytes_flushed,
        compactions: stats.compactions,
        bytes_compacted: stats.bytes_compacted,
        write_amplification: amplification(stats.bytes_flushed, stats.bytes_compacted),
        flushes_pending: stats.tables.iter().map(|t| t.flushes_pending).sum(),
        pending_bytes: stats.tables.iter().map(|t| t.bytes_pending).sum(),
        put_off_for_space: stats.compactions_deferred,
        threads: node.config.storage.compaction_threads,
        rate_bytes: node.store.compaction_rate(),
        running: running.collect(),
        tasks: tasks.running(),
    }
}

/// Handles `compactionhistory`.
pub(super) fn compaction_history(node: &Node) -> Vec<PastCompaction> {
    let view = node.view();
    let past = |FinishedCompaction { job, bytes_written, finished_ns }| PastCompaction {
        id: job.id,
        table: view.name_of_table(job.table),
        why: job.reason.map_or("", compaction_reason).to_owned(),
        age_s: finished_ns.map(|at| dunlin_node::runtime::stopwatch().saturating_sub(at) / 1_000_000_000),
        inputs: job.inputs,
        in_bytes: job.bytes_total,
        out_bytes: bytes_written,
    };
    node.store.engine().compaction_history().into_iter().map(past).collect()
}

fn compaction_reason(why: CompactionReason) -> &'static str {
    match why {
        CompactionReason::Level0 | CompactionReason::IntraLevel0 => "level 0",
        CompactionReason::LevelFull(_) => "a level is full",
        CompactionReason::Tier => "SSTables of similar size",
        CompactionReason::Expired => "expired SSTables",
        CompactionReason::SplitByWindow => "split by time window",
        CompactionReason::TooManyWindows => "too many time windows",
        CompactionReason::Purge => "tombstones to purge",
        CompactionReason::GarbageCollection => "deleted or expired data",
        CompactionReason::Reindex => "index build or removal",
        CompactionReason::StalePostings => "stale index entries",
        CompactionReason::Corrupt => "corrupt SSTable",
        CompactionReason::Manual => "nodetool compact",
        CompactionReason::RangeDelete => "cleanup",
        CompactionReason::Scrub => "scrub",
    }
}

/// Returns the write amplification (all SSTable bytes written divided by bytes flushed), to two decimals;
/// `None` before the first flush.
fn amplification(flushed: u64, compacted: u64) -> Option<f64> {
    (flushed > 0).then(|| ratio(flushed + compacted, flushed))
}

/// Returns `part / whole`, rounded to two decimals.
fn ratio(part: u64, whole: u64) -> f64 {
    (part as f64 / whole as f64 * 100.0).round() / 100.0
}

/// Returns `part / whole` as a percentage with two decimals; `None` if `whole` is zero.
fn percent(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| ratio(part * 100, whole))
}

/// Handles `tablestats`: sizes, SSTable counts and requests of the given tables, and node-wide cache and filter
/// statistics.
pub(super) fn tables(node: &Node, wanted: &[TableId]) -> TableReport {
    let view = node.view();
    let stats = node.store.engine().stats();
    let requests = node.metrics.table_requests();

    let tables = stats.tables.iter().filter(|t| wanted.contains(&t.table)).map(|t| {
        let def = view.table(t.table).map(|table| &*table.def);
        let user_table = def.filter(|def| !view.is_paxos_table(def.id));
        let clustered = user_table.filter(|def| def.is_clustered());
        let served = user_table.and_then(|def| requests.get(&def.lineage)).copied().unwrap_or_default();

        TableSizes {
            table: view.name_of_table(t.table),
            compaction: def.map(|def| def.compaction.name().to_owned()),
            compression: def.map(|def| def.compression.name().to_owned()),
            sstables: t.sstables,
            sstables_level0: t.sstables_level0,
            sstables_corrupt: t.sstables_corrupt,
            sstable_bytes: t.sstable_bytes,
            sstable_entries: t.sstable_entries,
            memtable_bytes: t.memtable_bytes,
            memtable_entries: t.memtable_entries,
            tombstones: t.tombstones,
            write_amplification: amplification(t.bytes_flushed, t.bytes_compacted),
            pending_bytes: t.bytes_pending,
            pinned_bytes: t.pinned_bytes,
            reads: served.reads.buckets.count(),
            read_latency_us: served.reads.mean_us(),
            writes: served.writes.buckets.count(),
            write_latency_us: served.writes.mean_us(),
            failed_requests: served.read_errors + served.write_errors,
            tombstones_read: served.tombstones,
            largest_partitions: clustered.map(|def| largest_partitions(node, def)),
        }
    });

    let EngineStats {
        cache_bytes: bytes, cache_hits: hits, cache_misses: misses, filtered, unfiltered, ..
    } = stats;
    TableReport {
        tables: tables.collect(),
        block_cache: BlockCacheUse { bytes, hits, misses, hit_percent: percent(hits, hits + misses) },
        filters: FilterUse {
            lookups_ended: filtered,
            lookups_passed: unfiltered,
            ended_percent: percent(filtered, filtered + unfiltered),
        },
        corrupt_blocks: stats.corrupt_blocks,
    }
}

/// Maximum number of partitions that are listed for a table.
const LISTED_MAX: usize = 10;

/// Lists a table's largest partitions, with keys as `getendpoints` accepts them. May wait for the disk.
fn largest_partitions(node: &Node, table: &TableDef) -> Vec<LargePartition> {
    // A table that has just been dropped has none.
    let found = node.store.engine().largest_partitions(table.id, LISTED_MAX, ReadMode::Background);
    let entry = |PartitionSize { key, records, bytes, .. }| LargePartition {
        key: partition_text(table, &key),
        records,
        size_bytes: bytes,
    };
    found.into_iter().flatten().map(entry).collect()
}

/// Handles `indexes`. An exact vector index stores nothing, and is always built.
pub(super) fn indexes(node: &Node) -> Vec<IndexStatus> {
    let view = node.view();
    let all = view.schema.indexes().map(|(table, index)| {
        let stats = node.store.engine().index_stats(table.id, index.id).unwrap_or_default();
        IndexStatus {
            keyspace: table.keyspace.clone(),
            table: table.name.clone(),
            name: index.name.clone(),
            is_built: stats.is_built(),
            data_bytes: stats.data_bytes,
            indexed_bytes: stats.indexed_bytes,
            disk_bytes: stats.disk_bytes,
            entries: stats.entries,
        }
    });
    all.collect()
}

/// Returns one row for each priority.
pub(super) fn read_pool(node: &Node) -> Vec<ReadQueueStats> {
    let row = |task: &str, priority| {
        let ReadPoolCounts { running, pending, completed, rejected, dropped } =
            node.store.reads().stats(priority);
        ReadQueueStats { task: task.to_owned(), running, pending, completed, rejected, dropped }
    };
    vec![row("client-reads", ReadPriority::Client), row("background-reads", ReadPriority::Background)]
}

/// Returns the load of each worker. Without its runtime, a worker's busy time is zero.
#[expect(clippy::cast_possible_truncation, reason = "the duration fits in 64 bits")]
pub(super) fn workers(node: &Node, runtimes: &[Arc<TokioRuntime>]) -> Vec<WorkerStats> {
    let row = |(number, worker): (usize, &Worker)| {
        let admission = worker.clients.admission.stats();
        let handled = &worker.handler.stats;
        WorkerStats {
            worker: number,
            connections: *worker.clients.stats.connections.borrow() as u64,
            statements: worker.clients.stats.statements.load(Ordering::Relaxed),
            replica_requests: handled.requests.load(Ordering::Relaxed) + handled.bulk.load(Ordering::Relaxed),
            in_flight: admission.in_flight as u64,
            waiting: admission.waiting as u64,
            busy_us: runtimes.get(number).map_or(0, |runtime| runtime.busy_time().as_micros() as u64),
        }
    };
    node.workers.iter().enumerate().map(row).collect()
}
