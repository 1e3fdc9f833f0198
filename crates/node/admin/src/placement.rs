//! Data placement: the ring, the replicas of a key and what they store, and the SSTables that contain it.

use crate::clocks::RowClock;
use crate::status::NodeStatusEntry;
use serde::{Deserialize, Serialize};

/// Response to `ring`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RingResponse {
    /// Version of the ring, which increases with every topology change; 0 if the node has no cluster yet.
    pub version: u64,
    /// All vnodes, in ring order.
    pub vnodes: Vec<RingVnode>,
    /// Nodes that own the vnodes, in the same form as in `status`.
    pub nodes: Vec<NodeStatusEntry>,
}

/// One vnode of the ring, with its token range and owner.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RingVnode {
    /// Index of the vnode.
    pub vnode: u32,
    /// First token of the vnode.
    pub first_token: String,
    /// Last token of the vnode.
    pub last_token: String,
    /// Name of the vnode's first replica.
    pub owner: String,
    /// Host ids of its replicas in preference order; empty if they depend on a keyspace and none was named.
    pub replicas: Vec<String>,
}

/// Response to `getendpoints`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EndpointsResponse {
    /// The key's token.
    pub token: String,
    /// Index of the vnode that contains the key.
    pub vnode: u32,
    /// Replicas of the key, in preference order.
    pub endpoints: Vec<ReplicaEndpoint>,
}

/// A replica of a key.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaEndpoint {
    /// Internode address of the replica.
    pub address: Option<String>,
    /// Node name of the replica.
    pub name: String,
    /// Whether the replica is up.
    pub up: bool,
    /// Host id of the replica.
    pub host_id: String,
    /// Rack of the replica.
    pub rack: Option<String>,
}

/// Response to `getsstables`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SstablesResponse {
    /// The key's token.
    pub token: String,
    /// SSTable files on the node that may contain the key.
    pub sstables: Vec<String>,
}

/// Response to `explain`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ExplainResponse {
    /// Table name, qualified by its keyspace.
    pub table: String,
    /// The key, written as in a CQL statement.
    pub key: String,
    /// Whether the table has clustering columns, so that the replicas' contents are summed over the selected rows
    /// and the partition's static values.
    pub is_slice: bool,
    /// Whether only the first of the selected rows were read.
    pub is_truncated: bool,
    /// Token of the key.
    pub token: String,
    /// Index of the vnode that contains the key.
    pub vnode: u32,
    /// Total number of vnodes in the ring.
    pub vnodes: u32,
    /// First token of the key's vnode.
    pub first_token: String,
    /// Last token of the key's vnode.
    pub last_token: String,
    /// Version of the ring that reads currently use.
    pub layout_version: u64,
    /// Name of the queried node. Liveness, hint counts and repair times are reported from its point of view.
    pub node: String,
    /// Replicas of the key in preference order; nodes that become replicas only through a topology change in
    /// progress come last.
    pub replicas: Vec<KeyReplica>,
    /// Names of the former owners that were absent from a topology change, and have yet to hand over the key's range.
    pub former_owners: Vec<String>,
}

/// State of one replica of the key given to `nodetool explain`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyReplica {
    /// Node name of the replica.
    pub name: String,
    /// Host id of the replica.
    pub host_id: String,
    /// Internode address of the replica.
    pub address: Option<String>,
    /// Data centre of the replica.
    pub data_center: String,
    /// Rack of the replica.
    pub rack: String,
    /// Reason the node was chosen as a replica.
    pub why: String,
    /// Whether the replica is up.
    pub up: bool,
    /// Nodes that, according to their last report, consider the replica down.
    pub down_to: Vec<String>,
    /// Whether reads are sent to the replica. Writes go to all replicas.
    pub serves_reads: bool,
    /// Number of values the replica stores for the key; more than one means siblings.
    pub values: usize,
    /// Number of tombstones the replica stores for the key.
    pub tombstones: usize,
    /// Number of expired values the replica stores for the key.
    pub expired: usize,
    /// Vector clock of each stored row; empty in a `last_write_wins` table.
    pub clocks: Vec<RowClock>,
    /// Size of the replica's record, in bytes.
    pub bytes: usize,
    /// Time of the newest write in the replica's record.
    pub written: Option<String>,
    /// Whether another replica has a version of the key that this replica lacks.
    pub is_behind: bool,
    /// Reason the replica's record could not be read, if any.
    pub error: Option<String>,
    /// Number of hints, for any key, that the queried node stores for this replica or for its data centre.
    pub hints: u64,
    /// Seconds since repair last found the key's range equal on this replica and the queried node. `None` if
    /// the queried node is not another replica of the key, or the two have not repaired the range yet.
    pub repaired_s_ago: Option<u64>,
}
