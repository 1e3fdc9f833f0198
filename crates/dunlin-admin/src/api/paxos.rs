//! Statistics of conditional statements, counters and serial reads.

use super::traffic::PartitionCount;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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
