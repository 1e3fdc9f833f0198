//! Topology changes in progress: nodes joining or leaving, and keyspaces changing their replication.

use serde::{Deserialize, Serialize};

/// Staged and running topology changes, as seen by the queried node. Empty once all changes have completed.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Transition {
    /// Pending topology changes.
    pub changes: Vec<TopologyChange>,
    /// Names of down nodes that must come back or be removed before the topology changes can continue.
    pub waits_for: Vec<String>,
    /// Progress of each node that is streaming, or has streamed, data for the topology changes.
    pub copying: Vec<StreamingStatus>,
}

/// A pending topology change of one node or keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopologyChange {
    /// Name of the affected node or keyspace.
    pub name: String,
    /// Host id of the affected node; `None` for a keyspace.
    pub host_id: Option<String>,
    /// Kind of change: `join`, `leave`, `remove`, `replace`, `update` (weight, rack or addresses), or a
    /// keyspace's new replication.
    pub change: String,
    /// Set if the change is blocked because it would lose data or leave no majority: gives the details and the
    /// remedy.
    pub blocked: Option<String>,
}

impl TopologyChange {
    /// Describes the change in a short sentence, such as `n4 leaves`.
    pub fn describe(&self) -> String {
        let TopologyChange { name, host_id, change, .. } = self;
        match change.as_str() {
            change if host_id.is_none() => format!("keyspace {name} gets replication {change}"),
            "join" => format!("{name} joins"),
            "leave" => format!("{name} leaves"),
            "remove" => format!("{name} is removed"),
            "replace" => format!("{name} is replaced by a new node"),
            "update" => format!("{name} changes its weight, rack, data center or address"),
            other => format!("{name}: {other}"),
        }
    }
}

/// Streaming progress of a node that gains ranges. A *range* is one vnode of one table.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamingStatus {
    /// Name of the receiving node.
    pub node: String,
    /// Number of ranges that the node gains.
    pub ranges: u64,
    /// Number of ranges streamed from at least one owner.
    pub ranges_copied: u64,
    /// Number of streamed ranges also repaired against a majority of the owners, so that no write is missing.
    pub ranges_done: u64,
    /// Bytes received so far.
    pub bytes: u64,
    /// Estimated bytes still to receive, extrapolated from the ranges received so far.
    pub bytes_left: Option<u64>,
    /// Average streaming rate so far, in bytes per second.
    pub rate_bytes: u64,
    /// Estimated seconds until streaming completes at the average rate.
    pub eta_s: Option<u64>,
}

/// Response to `decommission`, `removenode` and `abort`. The change starts, or is aborted, in the background.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StagedResponse {
    /// Confirms that the request was recorded. Always `true`: a failure is returned as an error instead.
    pub staged: bool,
    /// Command with which the operator can follow the change, such as `nodetool layout`.
    pub see: String,
    /// Name of the affected node or keyspace.
    pub name: String,
    /// Host id of the affected node.
    pub host_id: Option<String>,
}
