//! Where data is.

use crate::status::NodeNow;
use serde::{Deserialize, Serialize};

/// Answer to `ring`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Ring {
    /// The layout's version; 0 before there is any.
    pub version: u64,
    /// Every virtual node, in ring order.
    pub vnodes: Vec<RingVnode>,
    /// Their owners, as in `status`.
    pub nodes: Vec<NodeNow>,
}

/// One virtual node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RingVnode {
    /// Its number.
    pub vnode: u32,
    /// Its first token.
    pub first_token: String,
    /// Its last token.
    pub last_token: String,
    /// The name of its first replica.
    pub owner: String,
}

/// Answer to `getendpoints`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoints {
    /// The key's token.
    pub token: String,
    /// The virtual node that holds it.
    pub vnode: u32,
    /// Its replicas, in preference order.
    pub endpoints: Vec<Endpoint>,
}

/// A replica of a key.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    /// Where other nodes reach it.
    pub address: Option<String>,
    /// Its name.
    pub name: String,
    /// Whether it is up.
    pub up: bool,
    /// Its id.
    pub host_id: String,
    /// Its rack.
    pub rack: Option<String>,
}

/// Answer to `getsstables`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Sstables {
    /// The key's token.
    pub token: String,
    /// Files of the node that may hold it.
    pub sstables: Vec<String>,
}
