//! Client traffic: hot keys, latencies, connections, and conditional statements.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Response to `toppartitions`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopPartitions {
    /// Length of the sampling window, in seconds.
    pub over_s: u64,
    /// Most frequently read keys, in descending order.
    pub reads: Vec<PartitionCount>,
    /// Most frequently written keys, in descending order.
    pub writes: Vec<PartitionCount>,
}

/// Estimated number of requests for one key on the node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionCount {
    /// Table name, qualified by its keyspace.
    pub table: String,
    /// The key, in the form that `nodetool explain` accepts.
    pub key: String,
    /// Estimated number of requests.
    pub count: u64,
    /// Error margin of `count`.
    pub error: u64,
}

/// Response to `proxyhistograms`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyHistograms {
    /// Length of the sampling window, in seconds.
    pub over_s: u64,
    /// Latency of reads by key, in microseconds.
    pub read_us: Percentiles,
    /// Latency of writes, including batches, in microseconds.
    pub write_us: Percentiles,
    /// Latency of range scan pages, in microseconds.
    pub range_us: Percentiles,
    /// Latency of serial reads, in microseconds.
    pub cas_read_us: Percentiles,
    /// Latency of conditional statements and counter updates, in microseconds.
    pub cas_write_us: Percentiles,
    /// Number of read statements since the node started.
    pub reads_total: u64,
    /// Number of write statements since the node started.
    pub writes_total: u64,
}

/// Response to `tablehistograms`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TableHistograms {
    /// Table name, qualified by its keyspace.
    pub table: String,
    /// Latency of recent reads by key coordinated by the node, in microseconds.
    pub read_us: Percentiles,
    /// Latency of recent writes coordinated by the node, in microseconds.
    pub write_us: Percentiles,
    /// Number of SSTables that a read must consult, per locally stored row.
    pub sstables: Percentiles,
    /// Size of locally stored rows in bytes, including the key and all versions.
    pub row_bytes: Percentiles,
    /// Number of cells with a value per locally stored row, summed over its siblings.
    pub cells: Percentiles,
}

/// Summary of a distribution as percentiles.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Percentiles {
    /// Number of samples. If zero, all other fields are `None`.
    pub count: u64,
    /// The median.
    pub p50: Option<u64>,
    /// 75th percentile.
    pub p75: Option<u64>,
    /// 95th percentile.
    pub p95: Option<u64>,
    /// 98th percentile.
    pub p98: Option<u64>,
    /// 99th percentile.
    pub p99: Option<u64>,
    /// Smallest value.
    pub min: Option<u64>,
    /// Largest value.
    pub max: Option<u64>,
}

impl Percentiles {
    /// Builds the summary of `count` samples. `quantile` maps a fraction from 0 to 1 to the value at that
    /// quantile.
    pub fn new(count: u64, quantile: impl Fn(f64) -> Option<u64>) -> Percentiles {
        let [p50, p75, p95, p98, p99, min, max] = [0.5, 0.75, 0.95, 0.98, 0.99, 0.0, 1.0].map(quantile);
        Percentiles { count, p50, p75, p95, p98, p99, min, max }
    }
}

/// Response to `queries`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueryList {
    /// Number of statements in progress.
    pub total: u64,
    /// The oldest 1,000 of them, the oldest first.
    pub queries: Vec<RunningQuery>,
}

/// A statement that a node is coordinating. Times are in microseconds.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RunningQuery {
    /// Id for `cancelquery`, valid on this node.
    pub id: String,
    /// The role that sent it, if clients log in.
    pub role: Option<String>,
    /// Address and port of the client.
    pub address: Option<String>,
    /// The start of its text, without passwords.
    pub statement: String,
    /// Whether it can be cancelled now.
    pub cancellable: bool,
    /// Time spent parsing and planning.
    pub planning_us: u64,
    /// Time spent waiting for earlier statements of its connection, and for admission.
    pub queued_us: u64,
    /// Time spent executing, which includes the wait for replicas.
    pub executing_us: u64,
    /// The part of `executing_us` in which it occupied the coordinator's worker. Measured for reads of many rows.
    pub computing_us: Option<u64>,
}

/// Response to `clientstats`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientStatsResponse {
    /// Number of open client connections.
    pub connections: u64,
    /// Open connections, grouped by client.
    pub clients: Vec<ClientGroup>,
    /// Number of `WATCH` statements that are waiting for a change.
    pub watch_polls_waiting: u64,
    /// Number of resets of watchers since startup, by reason.
    pub watch_resets: BTreeMap<String, u64>,
}

/// A group of connections with the same address, protocol, TLS use, user and driver.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientGroup {
    /// Client's source address.
    pub address: String,
    /// Client protocol: `text` or `native`.
    pub protocol: String,
    /// Whether the connections use TLS.
    pub ssl: bool,
    /// Authenticated user, if any.
    pub user: Option<String>,
    /// Driver name, if the driver reported one.
    pub driver_name: Option<String>,
    /// Driver version, if the driver reported one.
    pub driver_version: Option<String>,
    /// Number of connections in the group.
    pub connections: u64,
    /// Number of statements received over the group's connections.
    pub requests: u64,
}

/// Response to `paxosstats`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PaxosStatsResponse {
    /// The value of each metric `dunlin_paxos_NAME_total`, by `NAME`.
    pub counts: BTreeMap<String, u64>,
    /// The partitions whose requests most often waited for each other, in descending order.
    pub contended: Vec<PartitionCount>,
    /// Length of the sampling window of `contended`, in seconds.
    pub over_s: u64,
    /// Number of partitions with unfinished changes, including those of running statements.
    pub unfinished: u64,
    /// Some of the partitions whose changes wait for recovery.
    pub stalled: Vec<StalledPartition>,
}

/// A partition with Paxos changes that their proposer has not finished.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StalledPartition {
    /// Table name, qualified by its keyspace.
    pub table: String,
    /// The key, in the form that `nodetool explain` accepts.
    pub key: String,
    /// Age of the oldest change, in seconds.
    pub age_s: u64,
}
