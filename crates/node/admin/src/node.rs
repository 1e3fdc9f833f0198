//! Version, state, settings and hints of the queried node.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Response to `version`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VersionResponse {
    /// Software version of the queried node.
    pub version: String,
    /// Cluster id; `None` until the node belongs to a cluster.
    pub cluster_id: Option<String>,
    /// Newest internode protocol revision that every member supports.
    pub revision_in_use: u32,
    /// Last reported version of every node.
    pub nodes: Vec<NodeVersion>,
}

/// Software and protocol version of one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeVersion {
    /// Node name.
    pub name: String,
    /// Whether the node is up.
    pub up: bool,
    /// Software version of the node; `None` if it has not reported one.
    pub version: Option<String>,
    /// Newest internode protocol revision that the node is known to support.
    pub revision: u32,
}

/// Response to `info`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct InfoResponse {
    /// Node name.
    pub name: String,
    /// Host id of the node.
    pub host_id: String,
    /// Cluster name.
    pub cluster_name: String,
    /// Whether clients must log in on this node.
    pub requires_logins: bool,
    /// Cluster id; `None` until the node belongs to a cluster.
    pub cluster_id: Option<String>,
    /// Data centre of the node.
    pub data_center: String,
    /// Rack of the node.
    pub rack: String,
    /// Software version of the node.
    pub version: String,
    /// Generation number, which increases with each start of the node.
    pub generation: u64,
    /// Generation (start counter) that identifies the node, together with its host id, in the version vectors
    /// of its writes.
    pub incarnation: u64,
    /// Whether the node serves clients and accepts writes.
    pub ready: bool,
    /// `serving`, or the reason the node is not serving.
    pub state: String,
    /// Seconds since the node started.
    pub uptime_s: f64,
    /// Size of the data stored on the node, in bytes.
    pub load_bytes: u64,
    /// Path of the data directory.
    pub data_dir: String,
    /// Newest version of the ring that the node knows.
    pub layout_version: u64,
    /// Number of vnodes for which the node is the first replica.
    pub vnodes: u32,
    /// Number of open client connections.
    pub client_connections: usize,
    /// Number of reads coordinated by the node.
    pub client_reads: u64,
    /// Number of writes coordinated by the node or forwarded to a replica.
    pub client_writes: u64,
    /// Number of pending hints stored on the node.
    pub hints: u64,
    /// Number of reads that this node coordinated and whose replicas differed.
    pub read_repairs: u64,
    /// Number of records sent or received by repairs that this node ran.
    pub records_repaired: u64,
    /// Number of commit log fsyncs.
    pub commit_log_syncs: u64,
    /// Size of the commit log, in bytes.
    pub commit_log_bytes: u64,
    /// Memory used by memtables, in bytes.
    pub memtable_bytes: u64,
    /// Number of writes waiting for a commit log fsync.
    pub writes_waiting: usize,
    /// Reason the store rejects writes, if it has failed.
    pub store_failure: Option<String>,
    /// Number of tables that lost data on this node and have not yet recovered it from the other replicas.
    pub tables_incomplete: usize,
}

/// Response to `setlogginglevel`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LoggingLevel {
    /// Log level now in effect.
    pub level: String,
    /// Log level in effect before the request.
    pub was: String,
}

/// Response to `config` for a single configuration key.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Setting {
    /// Configuration key, as `SECTION.KEY`.
    pub key: String,
    /// Value now in effect.
    pub value: serde_json::Value,
    /// Previous value, if this request changed the setting.
    pub was: Option<serde_json::Value>,
    /// Whether the setting can be changed while the node runs.
    pub live: bool,
}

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
    /// Number of counted hints that this request has deleted.
    pub counted_discarded: u64,
}

/// Hint statistics for one target node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HintTarget {
    /// Name of the target node.
    pub target: String,
    /// Host id of the target node, or the id of the queue if its hints are shared.
    pub host_id: String,
    /// Data centre whose replicas share the hints; absent if they are for one node.
    pub data_center: Option<String>,
    /// Short description, for operators, of the state of hint delivery to the target node.
    pub state: String,
    /// Number of pending hints.
    pub count: u64,
    /// Number of those that acknowledged a write in a sloppy keyspace, and so never expire.
    pub counted: u64,
    /// Size of the pending hints, in bytes.
    pub bytes: u64,
    /// Age of the oldest pending hint, in seconds.
    pub oldest_s: Option<u64>,
    /// Delivery rate in bytes per second, while hints are pending.
    pub rate_bytes: Option<u64>,
    /// Estimated seconds until all hints are delivered at the measured rate, while a delivery makes progress.
    pub eta_s: Option<u64>,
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

/// Response to `binary`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BinaryStatus {
    /// Whether the port of the native protocol is open, and the node serves clients.
    pub running: bool,
}

/// Response to `drain`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DrainResponse {
    /// Always `true`.
    pub drained: bool,
}

/// Response to `stopdaemon`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StopResponse {
    /// Always `true`.
    pub stopping: bool,
}

/// Response to `disablelogins`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LoginStatus {
    /// Whether clients must log in.
    pub requires_logins: bool,
}

/// Response to `reloadcerts`, which `nodetool reloadssl` calls.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateList {
    /// The certificates now in effect.
    pub certificates: Vec<CertificateEntry>,
}

/// A certificate that a node uses.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateEntry {
    /// Path of its file.
    pub file: String,
    /// Its role, such as that of the node or of an authority.
    pub holder: String,
    /// End of its validity.
    pub valid_until: String,
}
