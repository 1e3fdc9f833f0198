//! One key: where it is, why there, and what is there.

use serde::{Deserialize, Serialize};

/// Answer to `explain`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Explained {
    /// Keyspace and table.
    pub table: String,
    /// The key, as a statement has it.
    pub key: String,
    /// Its token.
    pub token: String,
    /// The virtual node that holds it,
    pub vnode: u32,
    /// of so many,
    pub vnodes: u32,
    /// with these tokens.
    pub first_token: String,
    /// See `first_token`.
    pub last_token: String,
    /// The layout that reads go by.
    pub layout_version: u64,
    /// The node that was asked: liveness, hints and comparisons are as it knows them.
    pub node: String,
    /// In preference order; those that only a coming layout names last.
    pub replicas: Vec<KeyReplica>,
}

/// A replica of the key.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyReplica {
    /// Its name.
    pub name: String,
    /// Its id.
    pub host_id: String,
    /// Where other nodes reach it.
    pub address: Option<String>,
    /// Its data centre.
    pub data_center: String,
    /// Its rack.
    pub rack: String,
    /// What made it a replica.
    pub why: String,
    /// Whether it is up.
    pub up: bool,
    /// The nodes that take it for down, as they last said.
    pub down_to: Vec<String>,
    /// Whether reads ask it; writes go to all.
    pub serves_reads: bool,
    /// Values that it holds: more than one are siblings.
    pub values: usize,
    /// Deletions that it holds.
    pub tombstones: usize,
    /// Values that have expired.
    pub expired: usize,
    /// Size of its record.
    pub bytes: usize,
    /// When the newest of it was written.
    pub written: Option<String>,
    /// Whether another replica holds what it lacks.
    pub is_behind: bool,
    /// Why its copy is not known.
    pub error: Option<String>,
    /// Hints, of any key, that wait for it on the node that was asked.
    pub hints: u64,
    /// Since the key's range was equal there and on the node that was asked; none if that is no other replica, or they were not
    /// compared yet.
    pub repaired_s_ago: Option<u64>,
}
