//! Builds the digests and deltas that [`Gossip`] sends in an exchange.

use super::Gossip;
use crate::message::{Delta, GossipDigest};
use crate::state::{NodeDigest, NodeState};
use dunlin_types::{Generation, HostId};

impl Gossip {
    /// Returns the gossip state of a peer or of this node.
    pub fn state(&self, host: HostId) -> Option<&NodeState> {
        if host == self.me { Some(&self.own) } else { self.peers.get(&host).map(|p| &p.state) }
    }

    /// Builds the digest for an outgoing `Syn`.
    pub(super) fn syn_digest(&mut self) -> GossipDigest {
        let max = self.config.digest_nodes_max;
        let complete = self.peers.len() + self.removed.len() <= max;
        let mut hosts = if complete {
            self.peers.keys().chain(self.removed.keys()).copied().collect()
        } else {
            self.selector.select_for_syn(max)
        };
        hosts.insert(self.me);
        GossipDigest { complete, nodes: hosts.into_iter().map(|host| self.digest_entry(host)).collect() }
    }

    /// Builds the digest for a `SynAck`: the queried nodes on which this node's knowledge differs, plus nodes
    /// that the peer may not know to query.
    pub(super) fn syn_ack_digest(&mut self, queried: &GossipDigest) -> GossipDigest {
        let differs = |theirs: &NodeDigest| {
            let mine = self.digest_entry(theirs.host);
            // Version `u64::MAX` marks a node that the peer has removed; there are no values to fetch.
            let lacks = mine.version < theirs.version && theirs.version != u64::MAX;
            let differs = mine.generation != theirs.generation || mine.heartbeat > theirs.heartbeat || lacks;
            differs.then_some(mine)
        };
        let mut nodes: Vec<NodeDigest> = queried.nodes.iter().filter_map(differs).collect();
        // With a complete digest, the delta already covers the nodes that the peer did not list.
        if !queried.complete {
            let mut extra = self.selector.select_extra_for_syn_ack(self.config.digest_nodes_max);
            extra.retain(|host| queried.get(*host).is_none());
            nodes.extend(extra.into_iter().map(|host| self.digest_entry(host)));
            nodes.sort_unstable_by_key(|node| node.host);
        }
        GossipDigest { complete: false, nodes }
    }

    /// Returns the values that the sender of `digest` lacks: for the listed nodes only, or for all nodes if
    /// the digest is complete.
    pub(super) fn delta_for(&self, digest: &GossipDigest) -> Delta {
        let max = self.config.delta_bytes_max;
        if digest.complete {
            let all = self.peers.iter().map(|(&host, p)| (host, &p.state)).chain([(self.me, &self.own)]);
            return Delta::for_digest(digest, all, self.me, max);
        }
        let named = digest.nodes.iter().filter_map(|node| Some((node.host, self.state(node.host)?)));
        Delta::for_digest(digest, named, self.me, max)
    }

    /// Records the nodes for which a `SynAck` digest shows newer values, so that later exchanges request
    /// them.
    pub(super) fn note_missing(&mut self, response: &GossipDigest) {
        for theirs in &response.nodes {
            let known = self.digest_entry(theirs.host);
            let lacks = (theirs.generation, theirs.version) > (known.generation, known.version);
            let has_capacity = self.selector.missing.len() < self.config.digest_nodes_max / 4;
            if lacks && theirs.version != u64::MAX && has_capacity {
                self.selector.missing.insert(theirs.host);
            }
        }
    }

    /// Returns this node's digest entry for `host`. The entry requests no updates for a removed node, and
    /// everything for an unknown one.
    fn digest_entry(&self, host: HostId) -> NodeDigest {
        match (self.state(host), self.removed.get(&host)) {
            (Some(state), _) => state.digest(host),
            (None, Some(&generation)) => NodeDigest { host, generation, heartbeat: 0, version: u64::MAX },
            (None, None) => NodeDigest { host, generation: Generation(0), heartbeat: 0, version: 0 },
        }
    }
}
