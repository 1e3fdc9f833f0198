//! Gossip state of a single node, with the digest and the delta that describe it to peers.

use crate::key;
use bytes::Bytes;
use dunlin_types::{Generation, HostId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// Gossip value with the version at which its node set it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Versioned {
    /// Position in the node's sequence of changes, starting at 1.
    pub version: u64,
    /// Contents of the value.
    pub value: Bytes,
}

/// Locally known gossip state of one generation of one node.
///
/// Only the node itself changes its state, so copies are totally ordered by generation and then by version.
/// Values are never removed within a generation. The fields are public for reading only.
///
/// Invariant: `values` contains every value whose latest update has a version of at most `version`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeState {
    /// Generation that this state belongs to.
    pub generation: Generation,
    /// Number of gossip rounds that the node has run since it started.
    pub heartbeat: u64,
    /// Highest version up to which all values are known.
    pub version: u64,
    /// All values, indexed by name.
    pub values: BTreeMap<String, Versioned>,
    /// Internode address, if the node has advertised one. It is parsed from `values` once, like `is_shut_down`,
    /// because every round reads it for every node.
    pub address: Option<SocketAddr>,
    /// Whether the node has announced its shutdown in this generation.
    pub is_shut_down: bool,
}

impl NodeState {
    /// Creates an empty state for the given generation.
    pub fn new(generation: Generation) -> NodeState {
        NodeState { generation, ..NodeState::default() }
    }

    /// Returns the value with the given name.
    pub fn value(&self, name: &str) -> Option<&Bytes> {
        self.values.get(name).map(|v| &v.value)
    }

    /// Returns the named value as text, or `None` if it is missing or not UTF-8.
    pub fn text(&self, name: &str) -> Option<&str> {
        std::str::from_utf8(self.value(name)?).ok()
    }

    /// Returns the node's gossip interval, or zero if it has not advertised one.
    pub fn interval(&self) -> Duration {
        let ms = self.text(key::INTERVAL).and_then(|text| text.parse().ok());
        ms.map_or(Duration::ZERO, Duration::from_millis)
    }

    /// Increments the heartbeat. Called only on the local node's own state.
    pub fn beat(&mut self) {
        self.heartbeat += 1;
    }

    /// Sets a value in the local node's own state. Returns `false` if the value is unchanged.
    pub fn set(&mut self, name: &str, value: Bytes) -> bool {
        if self.value(name) == Some(&value) {
            return false;
        }
        self.insert(name.to_owned(), self.version + 1, value);
        true
    }

    /// Stores a value and returns whether it is new or different.
    fn insert(&mut self, name: String, version: u64, value: Bytes) -> bool {
        debug_assert!(
            version > self.version,
            "a digest promises all values up to its version, so versions only rise"
        );
        self.version = version;
        let is_address = name == key::INTERNODE;
        if name == key::STATUS {
            self.is_shut_down = value == key::STATUS_SHUTDOWN;
        }
        let before = self.values.insert(name, Versioned { version, value: value.clone() });
        if is_address {
            self.address = self.text(key::INTERNODE).and_then(|text| text.parse().ok());
        }
        before.is_none_or(|before| before.value != value)
    }

    /// Records a received heartbeat and returns whether it is higher than the known one.
    pub fn learn_heartbeat(&mut self, heartbeat: u64) -> bool {
        let is_newer = heartbeat > self.heartbeat;
        self.heartbeat = self.heartbeat.max(heartbeat);
        is_newer
    }

    /// Returns the digest entry that summarises this state.
    pub fn digest(&self, host: HostId) -> NodeDigest {
        NodeDigest { host, generation: self.generation, heartbeat: self.heartbeat, version: self.version }
    }

    /// Returns a delta of the values set after version `after`, oldest first, limited to `bytes_max` but with
    /// at least one value if any exists. The order ensures that a truncated delta leaves the receiver no gap
    /// below its highest version.
    pub fn since(&self, host: HostId, after: u64, bytes_max: usize) -> NodeDelta {
        let mut newer: Vec<(&String, &Versioned)> =
            self.values.iter().filter(|(_, v)| v.version > after).collect();
        newer.sort_by_key(|(_, v)| v.version);

        let mut delta = NodeDelta {
            host,
            generation: self.generation,
            heartbeat: self.heartbeat,
            after,
            values: Vec::new(),
        };

        let mut bytes = 0;
        for (name, v) in newer {
            bytes += name.len() + v.value.len() + VALUE_OVERHEAD_BYTES;
            if bytes > bytes_max && !delta.values.is_empty() {
                break;
            }
            delta.values.push((name.clone(), v.version, v.value.clone()));
        }
        delta
    }

    /// Applies the new parts of a delta for the same generation. A delta that starts above the known version
    /// would leave a gap, so only its heartbeat is used. Returns the names of the values that are new or changed.
    pub fn apply(&mut self, delta: NodeDelta) -> Vec<String> {
        debug_assert_eq!(self.generation, delta.generation);
        self.learn_heartbeat(delta.heartbeat);
        let mut changed = Vec::new();
        if delta.after > self.version {
            return changed;
        }

        for (name, version, value) in delta.values {
            if version <= self.version {
                continue;
            }
            // Stop rather than skip: a later value would raise `version` past one that was not stored.
            if !self.values.contains_key(&name) && self.values.len() >= key::VALUES_MAX {
                break;
            }
            if self.insert(name.clone(), version, value) {
                changed.push(name);
            }
        }
        changed
    }
}

/// Summary of the known state of one node. It includes the heartbeat, so even an exchange with no updates
/// spreads liveness information.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeDigest {
    /// Host id of the node.
    pub host: HostId,
    /// Latest known generation of the node.
    pub generation: Generation,
    /// Latest known heartbeat of the node.
    pub heartbeat: u64,
    /// Version up to which all the node's values are known; `u64::MAX` if no updates are wanted.
    pub version: u64,
}

/// Approximate upper bound on a value's wire overhead, beyond its name and contents.
const VALUE_OVERHEAD_BYTES: usize = 16;

/// Approximate upper bound on a node entry's wire overhead, beyond its values.
pub(crate) const NODE_OVERHEAD_BYTES: usize = 56;

/// Updates to one node's gossip state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeDelta {
    /// Host id of the node.
    pub host: HostId,
    /// Generation of the node that the updates belong to.
    pub generation: Generation,
    /// Latest known heartbeat of the node.
    pub heartbeat: u64,
    /// Version that the delta starts from: it contains only values set after this version.
    pub after: u64,
    /// Updated values as (name, version, value), in ascending version order.
    pub values: Vec<(String, u64, Bytes)>,
}

impl NodeDelta {
    /// Returns the approximate size on the wire, in bytes.
    pub fn bytes(&self) -> usize {
        let values = self.values.iter().map(|(name, _, v)| name.len() + v.len() + VALUE_OVERHEAD_BYTES);
        NODE_OVERHEAD_BYTES + values.sum::<usize>()
    }
}
