//! What clients ask of the node, and how long it takes.

use serde::{Deserialize, Serialize};

/// Answer to `toppartitions`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopPartitions {
    /// How long the counts go back.
    pub over_s: u64,
    /// Most frequent first.
    pub reads: Vec<Partition>,
    /// Most frequent first.
    pub writes: Vec<Partition>,
}

/// How often a key was asked for at the node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Partition {
    /// Keyspace and table.
    pub table: String,
    /// The key, as `nodetool explain` takes it.
    pub key: String,
    /// So often, about.
    pub count: u64,
    /// How far that may be off.
    pub error: u64,
}

/// Answer to `proxyhistograms`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyHistograms {
    /// How long the counts go back.
    pub over_s: u64,
    /// Reads by key, microseconds.
    pub read_us: Percentiles,
    /// Writes, batches too, microseconds.
    pub write_us: Percentiles,
    /// Pages of scans, microseconds.
    pub range_us: Percentiles,
    /// Statements that read, since the node's start.
    pub reads_total: u64,
    /// Those that wrote.
    pub writes_total: u64,
}

/// Answer to `tablehistograms`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TableHistograms {
    /// Keyspace and table.
    pub table: String,
    /// Reads by key that the node coordinated lately, microseconds.
    pub read_us: Percentiles,
    /// Writes that it coordinated lately, microseconds.
    pub write_us: Percentiles,
    /// Of rows that it holds: SSTables that a read has to look into.
    pub sstables: Percentiles,
    /// Their size, key and all versions together.
    pub row_bytes: Percentiles,
    /// Their cells with a value, those of all siblings.
    pub cells: Percentiles,
}

/// How values are spread.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Percentiles {
    /// How many; without any, the others are none.
    pub count: u64,
    /// The median.
    pub p50: Option<u64>,
    /// Three quarters are not higher.
    pub p75: Option<u64>,
    /// And so on.
    pub p95: Option<u64>,
    /// See `p95`.
    pub p98: Option<u64>,
    /// See `p95`.
    pub p99: Option<u64>,
    /// The lowest.
    pub min: Option<u64>,
    /// The highest.
    pub max: Option<u64>,
}

impl Percentiles {
    /// Of so many values, with what tells the value that a share of them does not exceed.
    pub fn new(count: u64, quantile: impl Fn(f64) -> Option<u64>) -> Percentiles {
        let [p50, p75, p95, p98, p99, min, max] = [0.5, 0.75, 0.95, 0.98, 0.99, 0.0, 1.0].map(quantile);
        Percentiles { count, p50, p75, p95, p98, p99, min, max }
    }
}
