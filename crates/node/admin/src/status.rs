//! The cluster as the queried node sees it: members, gossip and reachability.

use crate::changes::Transition;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Response to `status`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StatusResponse {
    /// All known nodes, ordered by name.
    pub nodes: Vec<NodeStatusEntry>,
    /// Warnings for the operator, one sentence each.
    pub attention: Vec<String>,
    /// Topology changes that have not completed yet.
    pub transition: Transition,
    /// Ring version, and the number of ring versions in effect.
    pub layout: LayoutSummary,
    /// Cluster name.
    pub cluster_name: String,
}

/// Status of one node, as seen by the queried node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatusEntry {
    /// Node name.
    pub name: String,
    /// Host id of the node.
    pub host_id: String,
    /// Internode address; includes the port if several nodes share an IP address.
    pub address: Option<String>,
    /// Data centre of the node.
    pub data_center: Option<String>,
    /// Rack of the node.
    pub rack: Option<String>,
    /// Whether the node is up.
    pub up: bool,
    /// Membership state: `waiting`, `joining`, `normal`, `leaving` or `left`.
    pub state: String,
    /// Reason the node is not serving although it is up.
    pub obstacle: Option<String>,
    /// Size of the data stored on the node, in bytes.
    pub load_bytes: Option<u64>,
    /// Number of vnodes for which the node is the first replica.
    pub vnodes: u32,
    /// Fraction of all vnodes for which the node is the first replica, from 0 to 1.
    pub owns: f64,
    /// Fraction of all vnodes of which the node is a replica; absent if that depends on a keyspace and none was named.
    pub owns_effective: Option<f64>,
    /// Generation number, which increases with each start of the node.
    pub generation: u64,
    /// Microseconds by which the node's clock is ahead of the median of all nodes' clocks.
    pub clock_ahead_us: Option<i64>,
    /// Address of the node's client port.
    pub client: Option<String>,
    /// Address of the node's admin port.
    pub admin: Option<String>,
    /// Software version of the node.
    pub version: Option<String>,
}

/// Summary of the ring layouts (numbered versions of the token ring) in effect.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LayoutSummary {
    /// Newest version of the ring; 0 if the node has no cluster yet.
    pub version: u64,
    /// Number of ring versions in effect, whose replicas all receive writes. More than one during a topology
    /// change.
    pub active: usize,
}

/// Response to `failuredetector`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FailureDetectorResponse {
    /// All known nodes, ordered by host id.
    pub nodes: Vec<NodeReachability>,
    /// One sentence for each broken link and each isolated node or group of nodes.
    pub remarks: Vec<String>,
}

/// A node and its last report on the reachability of its peers.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReachability {
    /// Node name.
    pub name: String,
    /// Host id of the node.
    pub host_id: String,
    /// Whether the queried node considers this node up.
    pub up: bool,
    /// Suspicion level (phi) of this node in the queried node's failure detector; `None` for the queried node
    /// itself. It keeps rising while the node is down, up to 1000.
    pub phi: Option<f64>,
    /// Reachability of every peer from this node. Empty if this node is down, or the cluster is too large for
    /// such reports.
    pub hears: Vec<PeerReachability>,
}

/// Reachability of one peer from a node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerReachability {
    /// Name of the peer.
    pub name: String,
    /// Host id of the peer.
    pub host_id: String,
    /// How the reporting node receives the peer's heartbeats: `itself` (directly from the peer), `others`
    /// (only relayed by other nodes) or `down` (not at all).
    pub through: String,
    /// Seconds for which the peer has been silent or reachable only through other nodes; `None` while there is
    /// direct contact.
    pub for_s: Option<f64>,
}

/// Response to `describecluster`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterDescription {
    /// Cluster name.
    pub name: String,
    /// Cluster id; `None` until the node belongs to a cluster.
    pub cluster_id: Option<String>,
    /// Hash function that maps keys to tokens.
    pub partitioner: String,
    /// Number of vnodes in the ring.
    pub vnodes: u32,
    /// Number of members in the layout that reads use.
    pub members: usize,
    /// Newest version of the ring.
    pub layout_version: u64,
    /// Number of layouts that receive writes.
    pub layouts_active: usize,
    /// Names of the nodes, by the digest of their schema.
    pub schema_versions: BTreeMap<String, Vec<String>>,
    /// Replication of each keyspace, in CQL syntax.
    pub keyspaces: BTreeMap<String, String>,
}

/// Response to `gossipinfo`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GossipInfo {
    /// All known nodes.
    pub nodes: Vec<GossipEntry>,
}

/// Gossip state of one node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GossipEntry {
    /// Node name.
    pub name: String,
    /// Host id of the node.
    pub host_id: String,
    /// Whether the node is up.
    pub up: bool,
    /// Membership state, as in [`NodeStatusEntry::state`].
    pub state: String,
    /// Generation number, which increases with each start of the node.
    pub generation: u64,
    /// Last heartbeat number received.
    pub heartbeat: u64,
    /// Suspicion level in the failure detector.
    pub phi: Option<f64>,
    /// The values that the node gossips.
    pub values: BTreeMap<String, String>,
}
