//! The input and the output of the child process.

use crate::measure::{Percentiles, Usage};
use crate::plan::WorkloadKind;
use crate::store::{Engine, Settings};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Specification of the workload that one child process runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Spec {
    pub engine: Engine,
    pub kind: WorkloadKind,
    pub dir: PathBuf,
    pub settings: Settings,
    /// Number of keys in the data set.
    pub keys: u64,
    pub value: usize,
    pub threads: usize,
    /// Duration in seconds of the read and durable write workloads.
    pub seconds: f64,
    /// Whether to verify the key count at the end; disabled while profiling.
    pub count: bool,
    /// Control group that limits memory, including the page cache.
    pub cgroup: Option<PathBuf>,
}

/// The measurements of one workload run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct WorkloadResult {
    pub operations: u64,
    /// Resources used by the operations themselves.
    pub usage: Usage,
    /// Resources used by the operations and the background work they caused.
    pub settled: Usage,
    pub latencies: Percentiles,
    /// Latencies of the overwrites in a mixed workload.
    pub updates: Option<Percentiles>,
    /// Bytes of keys and values written; `user_present` is the number of bytes still live.
    pub user_written: u64,
    pub user_present: u64,
    pub peak_memory: u64,
    /// Total bytes on disk; `log` is the part used by the log.
    pub space: u64,
    pub log: u64,
    /// Total and log bytes on disk after a full compaction.
    pub compacted: Option<(u64, u64)>,
}
