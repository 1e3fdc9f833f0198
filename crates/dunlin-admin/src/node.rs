//! The node that was asked.

use serde::{Deserialize, Serialize};

/// Answer to `version`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Version {
    /// Of the software.
    pub version: String,
    /// The newest revision of the protocol between nodes that every member knows.
    pub revision_in_use: u32,
    /// Every node, as it said last.
    pub nodes: Vec<NodeVersion>,
}

/// The build of one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeVersion {
    /// Its name.
    pub name: String,
    /// Whether it is up.
    pub up: bool,
    /// Its software; none if it was not heard of.
    pub version: Option<String>,
    /// The newest revision that it is known to know.
    pub revision: u32,
}

/// Answer to `info`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Info {
    /// Its name.
    pub name: String,
    /// Its id.
    pub host_id: String,
    /// The cluster's name.
    pub cluster_name: String,
    /// The cluster's id, once there is one.
    pub cluster_id: Option<String>,
    /// Its data centre.
    pub data_center: String,
    /// Its rack.
    pub rack: String,
    /// Of the software.
    pub version: String,
    /// Grows with each start.
    pub generation: u64,
    /// The start since which its versions are counted.
    pub incarnation: u64,
    /// Whether it serves clients and takes writes.
    pub ready: bool,
    /// `serving`, or why it does not.
    pub state: String,
    /// Since its start.
    pub uptime_s: f64,
    /// What it holds.
    pub load_bytes: u64,
    /// Where.
    pub data_dir: String,
    /// The newest layout's version.
    pub layout_version: u64,
    /// Virtual nodes of which it is the first replica.
    pub vnodes: u32,
    /// Open ones.
    pub client_connections: usize,
    /// Reads coordinated here.
    pub client_reads: u64,
    /// Writes coordinated here, or passed to a replica.
    pub client_writes: u64,
    /// Hints that wait here.
    pub hints: u64,
    /// Records that repair has sent or received on this node's account.
    pub records_repaired: u64,
    /// Syncs of the commit log.
    pub commit_log_syncs: u64,
    /// Its length.
    pub commit_log_bytes: u64,
    /// Memory taken by memtables.
    pub memtable_bytes: u64,
    /// Writes that wait for a sync.
    pub writes_waiting: usize,
    /// Why the store takes no writes.
    pub store_failure: Option<String>,
    /// Tables of which data was lost here, and is not back from the other replicas yet.
    pub tables_incomplete: usize,
}

/// Answer to `setlogginglevel`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LoggingLevel {
    /// In force now.
    pub level: String,
    /// In force before.
    pub was: String,
}

/// Answer to `config` about one key.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Setting {
    /// `SECTION.KEY`.
    pub key: String,
    /// In force now.
    pub value: serde_json::Value,
    /// In force before, if it was set just now.
    pub was: Option<serde_json::Value>,
    /// Whether it can be set while the node runs.
    pub live: bool,
}
