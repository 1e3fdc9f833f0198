//! Statistics of the queried node: network, tasks, compactions, tables and indexes. Counts are since it started.

use crate::changes::Transition;
use crate::task::TaskStatus;
use serde::{Deserialize, Serialize};

/// Response to `netstats`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkStats {
    /// Topology changes that have not completed yet.
    pub transition: Transition,
    /// Requests received from other nodes.
    pub handled: HandledRequests,
    /// Totals of the QUIC endpoints; `None` on another transport.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transport: Option<TransportCounts>,
    /// The connection to each peer; `None` on another transport.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peers: Option<Vec<PeerConnection>>,
}

/// Numbers of requests received from other nodes.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HandledRequests {
    /// On the lane for gossip.
    pub gossip: u64,
    /// On the lane for reads and writes.
    pub requests: u64,
    /// On the lane for repair and streaming.
    pub bulk: u64,
    /// Rejected as overloaded.
    pub overloaded: u64,
}

/// Counters of the internode transport.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TransportCounts {
    /// Requests sent.
    pub calls: u64,
    /// Requests that timed out.
    pub timeouts: u64,
    /// Requests not sent because too many were in flight.
    pub overloaded: u64,
    /// Frames sent.
    pub frames: u64,
    /// Network writes that carried frames.
    pub writes: u64,
    /// Outgoing connections opened.
    pub connections: u64,
    /// Failed attempts to connect.
    pub connect_failures: u64,
    /// Incoming connections accepted.
    pub accepted: u64,
    /// Incoming connections rejected because of a certificate or a limit.
    pub refused: u64,
}

/// The connections to one peer.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerConnection {
    /// Node name, if the address is a known node's.
    pub name: Option<String>,
    /// Internode address.
    pub address: String,
    /// Whether the main connection is open.
    pub connected: bool,
    /// Requests that await a response.
    pub calls_in_flight: usize,
    /// Size of those requests.
    pub bytes_in_flight: usize,
    /// Round-trip time.
    pub rtt_us: u64,
    /// Packets sent.
    pub packets_sent: u64,
    /// Reason the last attempt to connect failed.
    pub last_failure: Option<String>,
}

/// Response to `tpstats`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ThreadPoolStats {
    /// The asynchronous tasks of all workers, by name.
    pub tasks: Vec<AsyncTaskStats>,
    /// The read pool, by priority.
    pub read_pool: Vec<ReadQueueStats>,
    /// The load of each worker.
    pub workers: Vec<WorkerStats>,
    /// Current queue lengths.
    pub queues: QueueLengths,
}

/// The asynchronous tasks of one name. A step is one poll; its work is the CPU time of that poll.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AsyncTaskStats {
    /// Task name.
    pub task: String,
    /// Tasks that have not finished.
    pub running: u64,
    /// Tasks started.
    pub started: u64,
    /// Steps run.
    pub steps: u64,
    /// Steps that took over 10 ms.
    pub steps_over_10_ms: u64,
    /// Steps whose work took over 1 ms.
    pub steps_over_1_ms_of_work: u64,
    /// Duration of the longest step, including any wait for the disk or for other processes.
    pub longest_step_ms: f64,
    /// The most work in one step, overestimated by up to 0.5 ms.
    pub longest_work_ms: f64,
}

/// The reads of one priority on the read pool.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadQueueStats {
    /// `client-reads` or `background-reads`.
    pub task: String,
    /// Reads that are running.
    pub running: usize,
    /// Reads that wait for a thread.
    pub pending: usize,
    /// Reads that have run.
    pub completed: u64,
    /// Reads rejected because the queue was full.
    pub rejected: u64,
    /// Queued reads dropped after a timeout.
    pub dropped: u64,
}

/// The load of one worker.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkerStats {
    /// Number of the worker, from 0.
    pub worker: usize,
    /// Open client connections.
    pub connections: u64,
    /// Statements received.
    pub statements: u64,
    /// Requests received from other nodes, without gossip.
    pub replica_requests: u64,
    /// Statements that are executing.
    pub in_flight: u64,
    /// Statements in the admission queue.
    pub waiting: u64,
    /// Time for which it has run tasks.
    pub busy_us: u64,
}

/// Current queue lengths of a node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueLengths {
    /// Writes that wait for a commit log fsync.
    pub writes_waiting_for_sync: usize,
    /// Statements that are executing.
    pub client_statements_in_flight: usize,
    /// Current limit on those.
    pub client_statements_in_flight_limit: usize,
    /// Statements in the admission queues.
    pub client_statements_waiting: usize,
    /// Open client connections.
    pub client_connections: usize,
}

/// Response to `compactionstats`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CompactionReport {
    /// Memtables flushed.
    pub flushes: u64,
    /// Bytes written by flushes.
    pub bytes_flushed: u64,
    /// Compactions completed.
    pub compactions: u64,
    /// Bytes written by compactions.
    pub bytes_compacted: u64,
    /// All bytes written to SSTables divided by those flushed; `None` before the first flush.
    pub write_amplification: Option<f64>,
    /// Memtables that wait to be flushed.
    pub flushes_pending: u64,
    /// Size of the SSTables that wait to be compacted.
    pub pending_bytes: u64,
    /// Compactions postponed for lack of disk space.
    pub put_off_for_space: u64,
    /// Number of compaction threads.
    pub threads: usize,
    /// Limit on the bytes that compactions write per second.
    pub rate_bytes: u64,
    /// Flushes and compactions in progress.
    pub running: Vec<RunningCompaction>,
    /// Running and queued operator tasks.
    pub tasks: Vec<TaskStatus>,
}

/// A flush or compaction in progress.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RunningCompaction {
    /// Job id.
    pub id: u64,
    /// Table name, qualified by its keyspace.
    pub table: String,
    /// `flush`, or the reason for the compaction.
    pub why: String,
    /// Number of inputs.
    pub inputs: u64,
    /// Level of the SSTables that it writes.
    pub output_level: u8,
    /// Bytes processed.
    pub done_bytes: u64,
    /// Bytes to process in all.
    pub total_bytes: u64,
}

/// A completed compaction, as `compactionhistory` lists it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PastCompaction {
    /// Job id.
    pub id: u64,
    /// Table name, qualified by its keyspace.
    pub table: String,
    /// The reason for the compaction.
    pub why: String,
    /// Seconds since it completed.
    pub age_s: Option<u64>,
    /// Number of SSTables that it read.
    pub inputs: u64,
    /// Their approximate size.
    pub in_bytes: u64,
    /// Size of the SSTables that it wrote.
    pub out_bytes: u64,
}

/// Response to `autocompaction`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AutoCompactionStatus {
    /// The selected tables that are compacted automatically.
    pub enabled: Vec<String>,
    /// The other selected tables.
    pub disabled: Vec<String>,
}

/// Response to `tablestats`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TableReport {
    /// The selected tables.
    pub tables: Vec<TableSizes>,
    /// The block cache, over all tables.
    pub block_cache: BlockCacheUse,
    /// The SSTable filters, over all tables.
    pub filters: FilterUse,
    /// Blocks that failed their integrity check.
    pub corrupt_blocks: u64,
}

/// Sizes and counts of one table on the queried node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TableSizes {
    /// Table name, qualified by its keyspace.
    pub table: String,
    /// Compaction strategy; `None` if the table has just been dropped.
    pub compaction: Option<String>,
    /// Compression; `None` if the table has just been dropped.
    pub compression: Option<String>,
    /// Number of SSTables.
    pub sstables: u64,
    /// Number of sorted runs in level 0.
    pub sstables_level0: u64,
    /// Number of those with a corrupt block.
    pub sstables_corrupt: u64,
    /// Size of the SSTables.
    pub sstable_bytes: u64,
    /// Records in the SSTables.
    pub sstable_entries: u64,
    /// Size of the memtables.
    pub memtable_bytes: u64,
    /// Records in the memtables.
    pub memtable_entries: u64,
    /// Tombstones in the SSTables.
    pub tombstones: u64,
    /// As in [`CompactionReport::write_amplification`].
    pub write_amplification: Option<f64>,
    /// Size of the SSTables that wait to be compacted.
    pub pending_bytes: u64,
    /// Memory of the SSTables' top-level indexes, which the block cache cannot evict.
    pub pinned_bytes: u64,
    /// Reads that the node has coordinated since it started.
    pub reads: u64,
    /// Their mean latency; `None` before the first.
    pub read_latency_us: Option<u64>,
    /// Writes that the node has coordinated since it started.
    pub writes: u64,
    /// Their mean latency; `None` before the first.
    pub write_latency_us: Option<u64>,
    /// Reads and writes that returned an error.
    pub failed_requests: u64,
    /// Deleted or expired rows that the reads skipped.
    pub tombstones_read: u64,
    /// The largest partitions; `None` without clustering columns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub largest_partitions: Option<Vec<LargePartition>>,
}

/// One of a table's largest partitions.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LargePartition {
    /// The key, in the form that `nodetool explain` accepts; `None` if it is malformed.
    pub key: Option<String>,
    /// Number of records.
    pub records: u64,
    /// Uncompressed size.
    pub size_bytes: u64,
}

/// Size and hits of the block cache.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockCacheUse {
    /// Bytes in the cache.
    pub bytes: u64,
    /// Block reads served from the cache.
    pub hits: u64,
    /// Blocks read from a file.
    pub misses: u64,
    /// Share of the hits; `None` before the first read.
    pub hit_percent: Option<f64>,
}

/// Outcomes of SSTable lookups at the filter.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FilterUse {
    /// Lookups that the filter or the token range ruled out.
    pub lookups_ended: u64,
    /// Lookups that read a block.
    pub lookups_passed: u64,
    /// Share of those ruled out; `None` before the first lookup.
    pub ended_percent: Option<f64>,
}

/// Response to `tombstones`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TombstoneReport {
    /// The selected tables.
    pub tables: Vec<TableTombstones>,
    /// Explanation of the counts.
    pub note: String,
}

/// The tombstones of one table, and why they are kept.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TableTombstones {
    /// Table name, qualified by its keyspace.
    pub table: String,
    /// Tombstones in the SSTables.
    pub tombstones: u64,
    /// Records there that are deleted or have a time to live.
    pub tombstones_or_expiring: u64,
    /// Age of the oldest tombstone.
    pub oldest_s: Option<u64>,
    /// The table's `gc_grace_seconds`.
    pub gc_grace_s: u32,
    /// The node's `repair.purge_margin_s`.
    pub margin_s: u64,
    /// Number of vnodes that the node owns.
    pub vnodes: usize,
    /// Time since all of them were equal on all replicas; `None` if one is unrepaired.
    pub repaired_s_ago: Option<u64>,
    /// Age of the purge horizon, if there is one.
    pub purgeable_if_older_s: Option<u64>,
    /// Reasons that tombstones are not purged yet.
    pub kept_by: Vec<String>,
}

/// State of a secondary index on one node. The response to `indexes` is a list of these.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct IndexStatus {
    /// Keyspace name.
    pub keyspace: String,
    /// Table name.
    pub table: String,
    /// Index name.
    pub name: String,
    /// Whether all memtables and SSTables have the index.
    pub is_built: bool,
    /// Size of the table's memtables and SSTables, in bytes.
    pub data_bytes: u64,
    /// Size of those that have the index, in bytes. Queries scan the others.
    pub indexed_bytes: u64,
    /// Size of the index in the SSTables, in bytes.
    pub disk_bytes: u64,
    /// Number of index entries in the SSTables.
    pub entries: u64,
}
