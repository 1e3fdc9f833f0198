//! Client connections of the node.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Response to `clientstats`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientStatsResponse {
    /// Number of open client connections.
    pub connections: u64,
    /// Open connections, grouped by client.
    pub clients: Vec<ClientGroup>,
    /// Number of `WATCH` statements that are waiting for a change.
    pub watch_polls_waiting: u64,
    /// Number of resets of watchers since startup, by reason.
    pub watch_resets: BTreeMap<String, u64>,
}

/// A group of connections with the same address, protocol, TLS use, user and driver.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientGroup {
    /// Client's source address.
    pub address: String,
    /// Client protocol: `text` or `native`.
    pub protocol: String,
    /// Whether the connections use TLS.
    pub ssl: bool,
    /// Authenticated user, if any.
    pub user: Option<String>,
    /// Driver name, if the driver reported one.
    pub driver_name: Option<String>,
    /// Driver version, if the driver reported one.
    pub driver_version: Option<String>,
    /// Number of connections in the group.
    pub connections: u64,
    /// Number of statements received over the group's connections.
    pub requests: u64,
}
