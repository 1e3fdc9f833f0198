//! Cluster members as recorded in the ring: identity, location, weight and addresses.

use dunlin_types::HostId;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// Attribute that must be unique but that two members have in common; see [`Member::conflict_with`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberConflict {
    /// The node name.
    Name,
    /// The internode address.
    Address,
}

/// Description of a node that has joined the cluster or has requested to join.
///
/// Its encoding drops the scope id and flow label of IPv6 addresses, which are meaningless on other nodes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Member {
    /// Host id of the node.
    pub host: HostId,
    /// Node name, as in the node's certificate.
    pub name: String,
    /// Rack name; unique only within a data centre.
    pub rack: String,
    /// Data centre name.
    pub data_center: String,
    /// Relative share of the ring; a node with weight 0 owns no vnodes.
    pub weight: u32,
    /// Address for internode traffic (UDP).
    pub internode: SocketAddr,
    /// Address for client connections (TCP).
    pub client: SocketAddr,
    /// Address of the admin API (TCP).
    pub admin: SocketAddr,
}

impl Member {
    /// Returns the conflict if two different hosts have the same node name or internode address.
    pub fn conflict_with(&self, other: &Member) -> Option<MemberConflict> {
        match other {
            _ if self.host == other.host => None,
            _ if self.name == other.name => Some(MemberConflict::Name),
            _ if self.internode == other.internode => Some(MemberConflict::Address),
            _ => None,
        }
    }
}
