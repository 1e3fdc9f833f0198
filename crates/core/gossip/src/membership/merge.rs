//! Merging of received gossip messages into the local state.

use super::Gossip;
use crate::key;
use crate::message::{Delta, GossipDigest, GossipHeader};
use crate::peer::{GossipEvent, GossipPeer};
use crate::phi::PhiDetector;
use crate::state::{NodeDelta, NodeState};
use dunlin_types::{ClusterId, Generation, HostId, MonoTime};
use std::time::Duration;

impl Gossip {
    pub(super) fn learn_sender(&mut self, header: &GossipHeader, now: MonoTime) {
        let Some(peer) = self.peers.get_mut(&header.from) else { return };
        peer.last_direct_contact = peer.last_direct_contact.max(now);
        // Heartbeats are comparable only within one generation.
        if peer.state.generation == header.generation && peer.state.learn_heartbeat(header.heartbeat) {
            peer.record_heartbeat(true, now, &mut self.events);
        }
    }

    pub(super) fn learn_digest(&mut self, digest: &GossipDigest, header: &GossipHeader, now: MonoTime) {
        for entry in &digest.nodes {
            if entry.host == self.me {
                self.note_own_state(entry.generation, entry.heartbeat);
            } else if let Some(peer) = self.peers.get_mut(&entry.host)
                && peer.state.generation == entry.generation
                && peer.state.learn_heartbeat(entry.heartbeat)
            {
                peer.record_heartbeat(entry.host == header.from, now, &mut self.events);
            }
        }
    }

    pub(super) fn learn_delta(&mut self, delta: Delta, header: &GossipHeader, now: MonoTime) {
        // A sender without a cluster id may know nodes of any cluster, so accept only its own state.
        let outsider = self.config.cluster.is_some() && header.cluster.is_none();
        for node in delta.nodes {
            if node.host == self.me {
                self.note_own_state(node.generation, node.heartbeat);
            } else if !outsider || node.host == header.from {
                self.learn_node(node, header, now);
            }
        }
    }

    fn learn_node(&mut self, delta: NodeDelta, header: &GossipHeader, now: MonoTime) {
        let host = delta.host;
        let direct = delta.host == header.from;
        // Other peers may still gossip about a removed node, which must not bring it back.
        if self.removed.get(&host).is_some_and(|g| *g >= delta.generation) {
            return;
        }
        let known = self.peers.get(&host).map(|p| p.state.generation);
        if known.is_some_and(|g| g > delta.generation) {
            return;
        }

        if known != Some(delta.generation) {
            // A new generation can only be adopted from a delta that starts at version 0.
            if delta.after != 0 || (known.is_none() && !self.ensure_capacity()) {
                return;
            }
            self.removed.remove(&host);
            self.track_generation(host, delta.generation, header.cluster, now);
        }

        let Some(peer) = self.peers.get_mut(&host) else { return };
        let first = known != Some(delta.generation);
        let is_new_heartbeat = delta.heartbeat > peer.state.heartbeat;
        let changed = peer.state.apply(delta);
        if !changed.is_empty() {
            self.selector.note_update(host, self.own.heartbeat);
        }
        if changed.iter().any(|name| name == key::INTERVAL) {
            // The heartbeat intervals recorded so far do not apply to the peer's new gossip interval.
            peer.detector = PhiDetector::new(self.config.expected_interval(peer.state.interval()), now);
        }
        self.events.extend(changed.into_iter().map(|name| GossipEvent::Changed(host, name)));

        if peer.up && peer.state.is_shut_down {
            peer.mark_down(&mut self.events);
        } else if direct && (first || is_new_heartbeat) {
            peer.record_heartbeat(true, now, &mut self.events);
        // A node first seen through another peer may be long dead, so that sighting is not a heartbeat.
        } else if !first && is_new_heartbeat {
            peer.record_heartbeat(false, now, &mut self.events);
        }
    }

    /// Returns whether another peer can be tracked. If the table is full, evicts the down peer that has been
    /// silent longest.
    fn ensure_capacity(&mut self) -> bool {
        if self.peers.len() < key::NODES_MAX {
            return true;
        }
        let silent = self.peers.values().filter(|peer| !peer.up).min_by_key(|peer| peer.last_advance);
        silent.map(|peer| peer.host).is_some_and(|host| self.peers.remove(&host).is_some())
    }

    /// Starts tracking a new node, or a new generation of a known one. A restarted node that was up stays up,
    /// because its restart is more recent than its last heartbeat.
    fn track_generation(
        &mut self,
        host: HostId,
        generation: Generation,
        source_cluster: Option<ClusterId>,
        now: MonoTime,
    ) {
        debug_assert!(
            host != self.me && self.peers.get(&host).is_none_or(|peer| peer.state.generation < generation),
            "only a later generation replaces the state of a peer"
        );

        let peer = GossipPeer {
            host,
            state: NodeState::new(generation),
            detector: PhiDetector::new(self.config.expected_interval(Duration::ZERO), now),
            up: self.peers.get(&host).is_some_and(|p| p.up),
            advances: 0,
            last_advance: now,
            last_direct_contact: self.peers.get(&host).map_or(now, |p| p.last_direct_contact),
            last_response: None,
            source_cluster,
        };
        if self.peers.insert(host, peer).is_some() {
            self.events.push(GossipEvent::Restarted(host));
        }
        debug_assert!(self.peers.len() <= key::NODES_MAX, "the table of peers is bounded");
    }

    /// Emits `Superseded`, once, if a peer knows a later generation or heartbeat of this host than the node
    /// itself.
    pub(super) fn note_own_state(&mut self, generation: Generation, heartbeat: u64) {
        if (generation, heartbeat) > (self.own.generation, self.own.heartbeat) && !self.superseded {
            self.superseded = true;
            self.events.push(GossipEvent::Superseded(generation));
        }
    }
}
