//! Topology changes: those in progress, the layouts that carry them out, and dry runs.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Staged and running topology changes, as seen by the queried node. Empty once all changes have completed.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Transition {
    /// Pending topology changes.
    pub changes: Vec<TopologyChange>,
    /// Names of down, stalled or failing nodes that must come back or be removed before the topology changes can continue.
    pub waits_for: Vec<String>,
    /// For each of those that is up, by name: why it holds up the changes, and the remedy.
    pub obstacles: BTreeMap<String, String>,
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
    /// Estimated bytes still to receive, from the sizes that the old owners report.
    pub bytes_left: Option<u64>,
    /// Recent streaming rate, in bytes per second.
    pub rate_bytes: u64,
    /// Estimated seconds until streaming completes at that rate.
    pub eta_s: Option<u64>,
}

/// Response to `doublevnodes`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VnodesResponse {
    /// Number of vnodes that the ring has now.
    pub vnodes: u32,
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
    /// Description of the acknowledged writes that the change may discard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// Response to `plan`, a dry run that changes nothing.
///
/// A *range* is one vnode of one table, as in the progress report of the real change. Sizes are on-disk
/// sizes, estimated from the queried node's data for the keyspace; they are missing if it stores none.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanResponse {
    /// Description of the proposed change; empty if the plan covers only changes that are already staged.
    pub change: String,
    /// Topology changes that were requested earlier and would take effect together with the proposed one.
    pub staged: Vec<String>,
    /// Reasons the change would be rejected or delayed, one sentence each.
    pub obstacles: Vec<String>,
    /// Ownership of every node, before and after the change.
    pub nodes: Vec<PlanNode>,
    /// Effect of the change on every keyspace that has tables.
    pub keyspaces: Vec<PlanKeyspace>,
}

/// Effect of a planned topology change on one node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanNode {
    /// Node name.
    pub name: String,
    /// Data centre of the node.
    pub data_center: String,
    /// Rack of the node.
    pub rack: String,
    /// Number of vnodes for which the node is the first replica before the change.
    pub vnodes_before: u32,
    /// Number of vnodes for which the node is the first replica after the change.
    pub vnodes_after: u32,
    /// Number of ranges for which the node becomes a replica.
    pub ranges_gained: u64,
    /// Estimated size of the gained ranges, in bytes.
    pub bytes_gained: Option<u64>,
    /// Number of ranges for which the node stops being a replica.
    pub ranges_lost: u64,
    /// Estimated size of the ranges that the node gives up, in bytes.
    pub bytes_lost: Option<u64>,
}

/// Effect of a planned topology change on one keyspace.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanKeyspace {
    /// Keyspace name.
    pub keyspace: String,
    /// Replication after the change, in CQL syntax.
    pub replication: String,
    /// Number of ranges to be streamed.
    pub ranges: u64,
    /// Estimated size of the ranges to be streamed, in bytes.
    pub bytes: Option<u64>,
    /// Number of ranges that would lose their last replica.
    pub ranges_without_copy: u64,
    /// Replica placement after the change, by data centre.
    pub data_centers: BTreeMap<String, PlanDataCenter>,
}

/// Planned replica placement of a keyspace in one data centre.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanDataCenter {
    /// Minimum number of replicas that any key has in the data centre.
    pub replicas: usize,
    /// Minimum number of racks that any key's replicas span in the data centre.
    pub racks: usize,
    /// Number of vnode replicas on each rack.
    pub vnodes_by_rack: BTreeMap<String, u32>,
}

/// Response to `layout`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LayoutResponse {
    /// The layouts that receive writes.
    pub layouts: Vec<LayoutEntry>,
    /// Pending changes of nodes.
    pub staged: Vec<StagedNodeChange>,
    /// Each member's part in topology changes, as it last reported.
    pub progress: Vec<NodeProgress>,
    /// The other fields, which are absent until the node belongs to a cluster.
    #[serde(flatten)]
    pub chain: Option<ChainProgress>,
}

/// Progress of the layout chain on the queried node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ChainProgress {
    /// Number of decisions on the ring so far.
    pub epoch: u64,
    /// Version of the last completed layout.
    pub completed: u64,
    /// Version of the layout that reads use.
    pub reads_from: u64,
    /// Whether a topology change is in progress.
    pub in_transition: bool,
    /// Pending changes of replication.
    pub altered: Vec<StagedReplication>,
    /// The vnodes that nodes gain, summed over all keyspaces.
    pub moves: Vec<VnodeGain>,
    /// Streaming to this node, while it lasts.
    pub copying: Option<LocalStreaming>,
}

/// One layout of the chain.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LayoutEntry {
    /// Version of the layout.
    pub version: u64,
    /// The first eight bytes of its digest, in hexadecimal.
    pub digest: String,
    /// Names of its members, separated by spaces.
    pub members: String,
}

/// A pending change of one node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StagedNodeChange {
    /// Node name.
    pub node: String,
    /// Host id of the node.
    pub host_id: String,
    /// Kind of change.
    pub change: String,
}

/// A pending change of a keyspace's replication.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StagedReplication {
    /// Keyspace name.
    pub keyspace: String,
    /// The new replication, in CQL syntax.
    pub replication: String,
}

/// One member's part in topology changes.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeProgress {
    /// Node name.
    pub node: String,
    /// The epoch that it has saved.
    pub epoch: u64,
    /// Whether it has streamed its data for the change in progress.
    pub streamed: bool,
    /// Whether it is unable to, so that the change goes on without it if there are quorums.
    pub failing: bool,
    /// Whether it was absent from a change, and has not made up for that yet.
    pub behind: bool,
}

/// The vnodes that one node gains.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VnodeGain {
    /// Node name.
    pub to: String,
    /// Number of vnodes.
    pub vnodes: usize,
}

/// Progress of streaming to the queried node, in the terms of [`StreamingStatus`].
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalStreaming {
    /// Version of the layout for which data is streamed.
    pub version: u64,
    /// Number of ranges gained.
    pub ranges: u64,
    /// Number of ranges streamed.
    pub ranges_copied: u64,
    /// Number of ranges also repaired.
    pub ranges_done: u64,
    /// Number of records received, in SSTable blocks or one by one.
    pub records_received: u64,
    /// Bytes transferred.
    pub bytes: u64,
    /// Time since streaming started.
    pub seconds: f64,
    /// Names of the nodes whose data is still needed.
    pub waiting_for: Vec<String>,
    /// The latest failure, with the node at fault, while streaming is being retried.
    pub last_error: Option<String>,
}
