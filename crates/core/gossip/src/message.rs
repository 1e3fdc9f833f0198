//! The three messages of a gossip exchange, and their validation.
//!
//! A sends [`Syn`] (its digest); B responds with [`SynAck`] (its digest and the updates A lacks); A finishes
//! with [`Ack`] (the updates B lacks). Losing any of them is harmless.

use crate::key;
use crate::state::{NODE_OVERHEAD_BYTES, NodeDelta, NodeDigest, NodeState};
use dunlin_types::{ClusterId, Generation, HostId};
use serde::{Deserialize, Serialize};

/// Sender information included in every gossip message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GossipHeader {
    /// The sender's cluster id; `None` until it has discovered its cluster.
    pub cluster: Option<ClusterId>,
    /// The sender's configured cluster name.
    pub cluster_name: String,
    /// Host id of the sender.
    pub from: HostId,
    /// Generation of the sender.
    pub generation: Generation,
    /// The sender's heartbeat at the time of sending.
    pub heartbeat: u64,
}

/// First message of a gossip exchange.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Syn {
    /// Sender information.
    pub header: GossipHeader,
    /// Digest of the state that the sender knows.
    pub digest: GossipDigest,
}

/// Second message of a gossip exchange: the response to a [`Syn`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SynAck {
    /// Sender information.
    pub header: GossipHeader,
    /// Digest of the state that the sender knew when the `Syn` arrived.
    pub digest: GossipDigest,
    /// Updates that the initiator of the exchange lacks.
    pub delta: Delta,
}

/// Final message of a gossip exchange. Also sent on its own to announce a shutdown; see
/// `Gossip::announce_shutdown`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ack {
    /// Sender information.
    pub header: GossipHeader,
    /// Updates that the receiver lacks.
    pub delta: Delta,
}

/// Reason why a gossip message was rejected. No part of a rejected message is applied.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GossipRejection {
    /// The sender belongs to another cluster.
    #[error("node {from} belongs to cluster {theirs} ({name:?}), but this node belongs to cluster {ours}")]
    OtherCluster {
        /// Host id of the sender.
        from: HostId,
        /// The sender's cluster id.
        theirs: ClusterId,
        /// The sender's cluster name.
        name: String,
        /// This node's cluster id.
        ours: ClusterId,
    },
    /// The sender is configured with a different cluster name.
    #[error("{from} is configured for cluster {theirs:?}, this node for {ours:?}")]
    OtherName {
        /// Host id of the sender.
        from: HostId,
        /// The sender's cluster name.
        theirs: String,
        /// This node's cluster name.
        ours: String,
    },
    /// The message carries this node's own host id, usually because a peer address points back to this node.
    #[error("received a gossip message from this node's own host id")]
    OwnHostId,
    /// The message exceeds a size limit or its entries are out of order.
    #[error("malformed gossip: {0}")]
    Malformed(&'static str),
}

impl GossipHeader {
    pub(crate) fn check(&self) -> Result<(), GossipRejection> {
        ensure(self.cluster_name.len() <= key::CLUSTER_NAME_BYTES_MAX, "cluster name too long")
    }
}

impl GossipDigest {
    pub(crate) fn check(&self) -> Result<(), GossipRejection> {
        ensure(self.nodes.len() <= key::NODES_MAX, "too many nodes in a digest")?;
        ensure(self.nodes.windows(2).all(|w| w[0].host < w[1].host), "digest out of order")
    }
}

impl Delta {
    pub(crate) fn check(&self) -> Result<(), GossipRejection> {
        ensure(self.nodes.len() <= key::NODES_MAX, "too many nodes in a delta")?;
        for node in &self.nodes {
            ensure(node.values.len() <= key::VALUES_MAX, "too many values for one node")?;
            let mut last = node.after;
            for (name, version, value) in &node.values {
                ensure(name.len() <= key::KEY_BYTES_MAX, "value name too long")?;
                ensure(value.len() <= key::VALUE_BYTES_MAX, "value too long")?;
                ensure(*version > last && *version < u64::MAX, "versions out of order")?;
                last = *version;
            }
        }
        Ok(())
    }
}

fn ensure(holds: bool, otherwise: &'static str) -> Result<(), GossipRejection> {
    if holds { Ok(()) } else { Err(GossipRejection::Malformed(otherwise)) }
}

/// Updates to the gossip state of several nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Delta {
    /// Per-node updates, at most one entry per node.
    pub nodes: Vec<NodeDelta>,
}

impl Delta {
    /// Builds the delta that the sender of `digest` lacks, limited to about `bytes_max`. Updates about
    /// `first` (the local node) come first, then the nodes for which the peer is furthest behind. This is the
    /// "scuttle-depth" order of the Scuttlebutt paper, which spreads updates evenly when not all of them fit.
    /// The remainder is sent in a later exchange.
    pub fn for_digest<'a>(
        digest: &GossipDigest,
        states: impl Iterator<Item = (HostId, &'a NodeState)>,
        first: HostId,
        bytes_max: usize,
    ) -> Delta {
        let mut stale: Vec<(bool, u64, HostId, u64, &NodeState)> = Vec::new();
        for (host, state) in states {
            let after = match digest.get(host) {
                Some(known) if known.generation > state.generation => continue,
                Some(known) if known.generation == state.generation => {
                    if known.version >= state.version {
                        continue;
                    }
                    known.version
                }
                // Versions restart in each generation, so a peer without this one needs all its values.
                _ => 0,
            };
            stale.push((host != first, state.version - after, host, after, state));
        }
        stale.sort_by_key(|&(other, depth, host, ..)| (other, std::cmp::Reverse(depth), host));

        let mut delta = Delta::default();
        let mut left = bytes_max;
        for (_, _, host, after, state) in stale {
            let update = state.since(host, after, left.saturating_sub(NODE_OVERHEAD_BYTES));
            let bytes = update.bytes();
            // Always include at least one node, so that an oversized update still makes progress.
            if bytes > left && !delta.nodes.is_empty() {
                break;
            }
            left = left.saturating_sub(bytes);
            delta.nodes.push(update);
        }
        delta
    }
}

/// Summary of the known state of several nodes, exchanged to determine which updates to send.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GossipDigest {
    /// Whether the digest lists every node that its sender knows.
    pub complete: bool,
    /// One entry per node, sorted by host id.
    pub nodes: Vec<NodeDigest>,
}

impl GossipDigest {
    /// Returns the digest's entry for `host`, if it lists that node.
    pub fn get(&self, host: HostId) -> Option<&NodeDigest> {
        self.nodes.binary_search_by_key(&host, |n| n.host).ok().map(|i| &self.nodes[i])
    }
}
