//! Hints that the node stores for other nodes.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Response to `hints`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HintStatusResponse {
    /// Total number of pending hints.
    pub total: u64,
    /// Number of batches in the node's batch log.
    pub batches: u64,
    /// Whether hint delivery is paused until an operator resumes it.
    pub paused: bool,
    /// Nodes for which hints are or were stored.
    pub targets: Vec<HintTarget>,
}

/// Hint statistics for one target node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HintTarget {
    /// Name of the target node.
    pub target: String,
    /// Host id of the target node.
    pub host_id: String,
    /// Short description, for operators, of the state of hint delivery to the target node.
    pub state: String,
    /// Number of pending hints.
    pub count: u64,
    /// Size of the pending hints, in bytes.
    pub bytes: u64,
    /// Age of the oldest pending hint, in seconds.
    pub oldest_s: Option<u64>,
    /// Delivery rate in bytes per second, while hints are pending.
    pub rate_bytes: Option<u64>,
    /// Estimated seconds until all hints are delivered at the current rate.
    pub eta_s: u64,
    /// Number of hints delivered since the node started.
    pub delivered: u64,
    /// Number of hints reassigned to another node when the target left the cluster.
    pub moved: u64,
    /// Number of hints dropped: either not stored or never delivered.
    pub dropped: u64,
    /// Number of dropped hints, by the reason for dropping them.
    pub dropped_by_rule: BTreeMap<String, u64>,
    /// Total number of hints ever stored for the target.
    pub kept_ever: u64,
    /// Number of hints ever stored for the target that are no longer pending.
    pub gone_ever: u64,
}
