//! The way in which a node asks to enter a cluster, and the state of that request.

use dunlin_ring::StageError;
use dunlin_types::HostId;

/// Message for a node that is no longer a member.
pub(crate) const LEFT: &str =
    "it has permanently left the cluster; to rejoin, stop it, empty its data directory and start it again";

/// Operator's choice of how a node without a cluster enters one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum JoinMode {
    /// Discover the cluster through the seeds, or bootstrap one together with other nodes that have none.
    #[default]
    Discover,
    /// Bootstrap a new cluster without waiting for unreachable seeds.
    Bootstrap,
    /// Replace the dead member with this name or host id.
    Replace(String),
}

impl JoinMode {
    /// Returns the name or host id of the member to replace, as the operator gave it.
    pub(crate) fn replaces(&self) -> Option<&str> {
        match self {
            JoinMode::Replace(dead) => Some(dead),
            _ => None,
        }
    }
}

/// State of this node's request to become a member.
#[derive(Default)]
pub(crate) struct JoinRequest {
    pub(crate) mode: JoinMode,
    /// Host id for which this node has requested a membership change since startup: that of the replaced
    /// member, or its own. If that change disappears, an operator aborted it.
    pub(crate) staged_for: Option<HostId>,
    /// Most recently logged reason why the node cannot join.
    pub(crate) error: Option<StageError>,
    /// Whether this node has permanently left the cluster and has logged that.
    pub(crate) has_left: bool,
    /// Digest of the last chain that was found to have this node as configured, and no pending change.
    pub(crate) idle_chain: Option<[u8; 32]>,
}
