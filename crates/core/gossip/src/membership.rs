//! The gossip state machine: processes exchanges and produces liveness and value-change events.

mod digest_selection;
mod digests;
mod merge;

use crate::config::GossipConfig;
use crate::key;
use crate::message::{Ack, Delta, GossipDigest, GossipHeader, GossipRejection, Syn, SynAck};
use crate::peer::{GossipEvent, GossipPeer, choose_peers};
use crate::reachability::{self, ReachabilityTracker, UnreachablePeer};
use crate::state::NodeState;
use bytes::Bytes;
use digest_selection::DigestSelector;
use dunlin_types::runtime::Rng;
use dunlin_types::{ClusterId, Generation, HostId, MonoTime};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

/// Phi (failure detector suspicion) above which a peer is contacted directly in every gossip round until it
/// is marked down, like the probe of SWIM (Das, Gupta, Motivala 2002, section 3.1). While a large cluster is
/// forming, a lack of relayed heartbeats alone does not show that the peer is dead.
const SUSPECT_PHI: f64 = std::f64::consts::LOG10_2;

/// Highest phi that is reported. That of a dead peer grows with the cube of its silence.
const PHI_MAX: f64 = 1000.0;

/// Lateness of this node's own gossip round beyond which it assumes that its process was paused, and does not count
/// that time as silence of its peers.
const OWN_PAUSE: Duration = Duration::from_millis(600);

/// Time after its response during which regular rounds skip a peer in another data centre.
const REMOTE_PAUSE: Duration = Duration::from_secs(1);

/// Gossip state machine holding one node's view of the cluster membership. Every `now` parameter is the
/// node's monotonic time. The caller should collect [`Gossip::take_events`] after each call.
#[derive(Debug)]
pub struct Gossip {
    config: GossipConfig,
    me: HostId,
    own: NodeState,
    peers: BTreeMap<HostId, GossipPeer>,
    removed: BTreeMap<HostId, Generation>,
    events: Vec<GossipEvent>,
    last_tick: MonoTime,
    superseded: bool,
    /// Chooses which nodes the next gossip digests list when the cluster is too large to list all.
    selector: DigestSelector,
    reachability: ReachabilityTracker,
}

impl Gossip {
    /// Creates the state of a node that knows no peers yet, and sets its [`key::INTERNODE`] and
    /// [`key::INTERVAL`] values.
    pub fn new(config: GossipConfig, me: HostId, generation: Generation, now: MonoTime) -> Gossip {
        let mut own = NodeState::new(generation);
        own.set(key::INTERNODE, Bytes::from(config.address.to_string()));
        own.set(key::INTERVAL, Bytes::from(config.interval.as_millis().to_string()));
        Gossip {
            config,
            me,
            own,
            peers: BTreeMap::new(),
            removed: BTreeMap::new(),
            events: Vec::new(),
            last_tick: now,
            superseded: false,
            selector: DigestSelector::default(),
            reachability: ReachabilityTracker::default(),
        }
    }

    /// Returns this node's host id.
    pub fn me(&self) -> HostId {
        self.me
    }

    /// Returns the id of this node's cluster, once it is known.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.config.cluster
    }

    /// Sets the cluster id once the node has discovered or bootstrapped its cluster. Peers learned from a
    /// different cluster are dropped without events, so that they do not leak into this one.
    pub fn set_cluster(&mut self, cluster: ClusterId) {
        self.config.cluster = Some(cluster);
        self.peers.retain(|_, p| p.source_cluster.is_none_or(|c| c == cluster));
    }

    /// Replaces the seed addresses.
    pub fn set_seeds(&mut self, seeds: Vec<SocketAddr>) {
        self.config.seeds = seeds;
    }

    /// Sets one of this node's gossip values. Returns `true` if it changed, in which case an immediate extra
    /// round is worthwhile ([`Gossip::choose_peers`]).
    ///
    /// # Panics
    ///
    /// Panics if the name, the value or the number of values exceeds the limits in [`key`].
    pub fn set(&mut self, name: &str, value: impl Into<Bytes>) -> bool {
        let value = value.into();
        assert!(
            name.len() <= key::KEY_BYTES_MAX && value.len() <= key::VALUE_BYTES_MAX,
            "gossip key {name} or its value is too long"
        );
        assert!(
            self.own.values.len() < key::VALUES_MAX || self.own.value(name).is_some(),
            "too many gossip values"
        );
        self.own.set(name, value)
    }

    /// Runs one gossip interval: increments the heartbeat, marks silent peers down, and returns the peers to
    /// start an exchange with.
    pub fn tick(&mut self, now: MonoTime, rng: &dyn Rng) -> Vec<SocketAddr> {
        self.compensate_local_pause(now);
        self.last_tick = now;
        self.own.beat();

        let threshold = self.config.phi_threshold;
        let mut suspects = Vec::new();
        for peer in self.peers.values_mut().filter(|peer| peer.up) {
            let phi = peer.detector.phi(now);
            if phi >= threshold {
                peer.mark_down(&mut self.events);
            } else if phi >= SUSPECT_PHI {
                suspects.extend(peer.state.address.map(|address| (peer.last_advance, address)));
            }
        }

        let GossipConfig { fanout, interval, .. } = self.config;
        let report = self.reachability.update(self.peers.values(), fanout, interval, now, self.own.heartbeat);
        // Do not publish the key until there is something to report; afterwards, keep it current.
        if !report.is_empty() || self.own.value(key::UNREACHABLE).is_some() {
            self.own.set(key::UNREACHABLE, report);
        }
        let peers = self.peers.iter().map(|(&host, peer)| (host, peer.up.then_some(peer.last_advance)));
        self.selector.refresh(self.own.heartbeat, peers);

        let mut chosen = self.choose_peers(rng);
        self.skip_recent_remote_peers(&mut chosen, now);
        suspects.retain(|(_, address)| !chosen.contains(address) && *address != self.config.address);
        // The peers that have been silent longest are closest to being marked down, so they are probed first.
        suspects.sort_unstable();
        chosen.extend(suspects.into_iter().take(fanout).map(|(_, address)| address));
        chosen
    }

    /// Removes the peers in other data centres that have responded a moment ago. Heartbeats spread within each data
    /// centre, so a few exchanges between two suffice, and more would fill a thin link.
    fn skip_recent_remote_peers(&self, chosen: &mut Vec<SocketAddr>, now: MonoTime) {
        let is_skipped = |peer: &&GossipPeer| {
            peer.state.value(key::DATA_CENTER) != self.own.value(key::DATA_CENTER)
                && peer.last_response.is_some_and(|at| now.since(at) < REMOTE_PAUSE)
        };
        let (mut skipped, kept): (Vec<_>, Vec<_>) = chosen
            .iter()
            .filter_map(|address| self.peers().find(|peer| peer.up && peer.state.address == Some(*address)))
            .partition(is_skipped);

        // Every heartbeat goes to some peer, which can then detect a rollback of this node.
        if kept.is_empty() {
            skipped.pop();
        }
        chosen.retain(|address| skipped.iter().all(|peer| peer.state.address != Some(*address)));
    }

    /// Selects the peers for a gossip round. Call it directly when an update should not wait for the next
    /// tick.
    pub fn choose_peers(&self, rng: &dyn Rng) -> Vec<SocketAddr> {
        let me = self.config.address;
        let addresses = |up: bool| -> Vec<SocketAddr> {
            let peers = self.peers.values().filter(|p| p.up == up);
            peers.filter_map(|p| p.state.address).filter(|a| *a != me).collect()
        };
        let seeds: Vec<SocketAddr> = self.config.seeds.iter().copied().filter(|a| *a != me).collect();
        choose_peers(addresses(true), addresses(false), &seeds, self.config.fanout, rng)
    }

    /// Builds the [`Syn`] that starts an exchange. If the cluster is too large for one digest, each call
    /// lists different nodes.
    pub fn syn(&mut self) -> Syn {
        Syn { header: self.header(), digest: self.syn_digest() }
    }

    /// Processes a peer's [`Syn`] and returns the response.
    ///
    /// # Errors
    ///
    /// Fails if the message is malformed, comes from another cluster, or carries this node's own host id.
    pub fn handle_syn(&mut self, syn: Syn, now: MonoTime) -> Result<SynAck, GossipRejection> {
        self.admit(&syn.header, Some(&syn.digest), None)?;
        self.compensate_local_pause(now);
        self.learn_digest(&syn.digest, &syn.header, now);
        self.learn_sender(&syn.header, now);
        let digest = self.syn_ack_digest(&syn.digest);
        Ok(SynAck { header: self.header(), digest, delta: self.delta_for(&syn.digest) })
    }

    /// Processes a [`SynAck`] and returns the final [`Ack`], which need not be sent if its delta is empty.
    ///
    /// # Errors
    ///
    /// Fails if the message is malformed, comes from another cluster, or carries this node's own host id.
    pub fn handle_syn_ack(&mut self, syn_ack: SynAck, now: MonoTime) -> Result<Ack, GossipRejection> {
        self.admit(&syn_ack.header, Some(&syn_ack.digest), Some(&syn_ack.delta))?;
        self.compensate_local_pause(now);
        // The delta goes first: it may introduce a node or generation, and heartbeats are ignored for unknown
        // ones.
        self.learn_delta(syn_ack.delta, &syn_ack.header, now);
        self.learn_digest(&syn_ack.digest, &syn_ack.header, now);
        self.learn_sender(&syn_ack.header, now);
        self.note_missing(&syn_ack.digest);
        if let Some(peer) = self.peers.get_mut(&syn_ack.header.from) {
            peer.last_response = Some(now);
        }
        Ok(Ack { header: self.header(), delta: self.delta_for(&syn_ack.digest) })
    }

    /// Processes the [`Ack`] that ends an exchange, or a shutdown announcement.
    ///
    /// # Errors
    ///
    /// Fails if the message is malformed, comes from another cluster, or carries this node's own host id.
    pub fn handle_ack(&mut self, ack: Ack, now: MonoTime) -> Result<(), GossipRejection> {
        self.admit(&ack.header, None, Some(&ack.delta))?;
        self.compensate_local_pause(now);
        self.learn_delta(ack.delta, &ack.header, now);
        self.learn_sender(&ack.header, now);
        Ok(())
    }

    /// Marks this node as shutting down and returns the announcement. On a clean shutdown it is sent to every
    /// live peer, so that they need not wait for their failure detectors.
    pub fn announce_shutdown(&mut self) -> Ack {
        self.own.set(key::STATUS, Bytes::from_static(key::STATUS_SHUTDOWN.as_bytes()));
        self.own.beat();
        Ack { header: self.header(), delta: Delta { nodes: vec![self.own.since(self.me, 0, usize::MAX)] } }
    }

    /// Accepts gossip again about removed nodes for which `is_member` holds. They were removed by mistake,
    /// based on an outdated ring.
    pub fn readmit(&mut self, is_member: impl Fn(HostId) -> bool) {
        self.removed.retain(|host, _| !is_member(*host));
    }

    /// Removes a node that left the cluster. Gossip about its known generation is ignored from now on, but a
    /// later generation is accepted.
    pub fn remove_peer(&mut self, host: HostId) {
        let Some(mut peer) = self.peers.remove(&host) else { return };
        if peer.up {
            peer.mark_down(&mut self.events);
        }
        self.removed.insert(host, peer.state.generation);
        // Bounds memory. Forgetting an entry only means that gossip about that node is accepted again.
        if self.removed.len() > key::NODES_MAX / 4 {
            self.removed.pop_first();
        }
    }

    /// Returns the events that occurred since the last call.
    pub fn take_events(&mut self) -> Vec<GossipEvent> {
        std::mem::take(&mut self.events)
    }

    /// Returns whether `host` is believed to be up. Always `true` for this node.
    pub fn is_up(&self, host: HostId) -> bool {
        host == self.me || self.peers.get(&host).is_some_and(|p| p.up)
    }

    /// Returns all nodes believed to be up, including this one.
    pub fn live(&self) -> BTreeSet<HostId> {
        self.peers().filter(|peer| peer.up).map(|peer| peer.host).chain([self.me]).collect()
    }

    /// Returns the failure detector's suspicion level (phi) for a peer, up or down, or `None` for this node. It is at
    /// most 1000, which is also the level of a peer that was never heard of.
    pub fn phi(&self, host: HostId, now: MonoTime) -> Option<f64> {
        let phi = self.peers.get(&host).map_or(PHI_MAX, |peer| peer.detector.phi(now).min(PHI_MAX));
        (host != self.me).then_some(phi)
    }

    /// Returns all known peers, up or down, sorted by host id.
    pub fn peers(&self) -> impl ExactSizeIterator<Item = &GossipPeer> {
        self.peers.values()
    }

    /// Returns a gossip value of a peer or of this node.
    pub fn value(&self, host: HostId, name: &str) -> Option<Bytes> {
        self.state(host)?.value(name).cloned()
    }

    /// Returns a node's gossip value as text, or `None` if it is missing or not UTF-8.
    pub fn text(&self, host: HostId, name: &str) -> Option<String> {
        self.state(host)?.text(name).map(str::to_owned)
    }

    /// Returns the peers from which `host` (which may be this node) last reported receiving no direct
    /// messages, each with the duration of the outage. At most [`crate::REACHABILITY_PEERS_MAX`] entries.
    pub fn unreachable_peers(&self, host: HostId) -> Vec<(UnreachablePeer, Duration)> {
        let Some(state) = self.state(host) else { return Vec::new() };
        let reported = reachability::decode(state.value(key::UNREACHABLE).map_or(&[], |value| value));
        // Measured in the reporter's heartbeats, because monotonic clocks are not comparable between nodes.
        let age = |since: u32| {
            let ticks = u32::try_from(state.heartbeat.saturating_sub(u64::from(since))).unwrap_or(u32::MAX);
            state.interval().saturating_mul(ticks)
        };
        reported.into_iter().map(|peer| (peer, age(peer.since))).collect()
    }

    /// Returns the header for this node's outgoing messages.
    pub fn header(&self) -> GossipHeader {
        GossipHeader {
            cluster: self.config.cluster,
            cluster_name: self.config.cluster_name.clone(),
            from: self.me,
            generation: self.own.generation,
            heartbeat: self.own.heartbeat,
        }
    }

    /// Checks that the parts of a message are well formed, and that it comes from another node of the same cluster.
    fn admit(
        &mut self,
        header: &GossipHeader,
        digest: Option<&GossipDigest>,
        delta: Option<&Delta>,
    ) -> Result<(), GossipRejection> {
        header.check()?;
        digest.map_or(Ok(()), GossipDigest::check)?;
        delta.map_or(Ok(()), Delta::check)?;

        if header.cluster_name != self.config.cluster_name {
            return Err(GossipRejection::OtherName {
                from: header.from,
                theirs: header.cluster_name.clone(),
                ours: self.config.cluster_name.clone(),
            });
        }
        if let (Some(ours), Some(theirs)) = (self.config.cluster, header.cluster)
            && ours != theirs
        {
            return Err(GossipRejection::OtherCluster {
                from: header.from,
                theirs,
                name: header.cluster_name.clone(),
                ours,
            });
        }

        if header.from == self.me {
            // Either this node reached itself through a seed address, or another process has its host id.
            // Only the latter can be ahead of it.
            self.note_own_state(header.generation, header.heartbeat);
            return Err(GossipRejection::OwnHostId);
        }
        Ok(())
    }

    /// Compensates for a pause of this node. If it has not ticked for a long time, it could not receive
    /// heartbeats either, so every peer's last heartbeat is shifted by the lost time. Otherwise the pause
    /// would count against the peers or be recorded as a heartbeat interval.
    fn compensate_local_pause(&mut self, now: MonoTime) {
        let elapsed = now.since(self.last_tick);
        let interval = self.config.interval;
        if elapsed <= interval + OWN_PAUSE.max(interval * 3) {
            return;
        }
        let pause = elapsed - interval;
        for peer in self.peers.values_mut() {
            peer.detector.discount_pause(pause, now);
            peer.last_advance = peer.last_advance.after(pause);
            peer.last_direct_contact = peer.last_direct_contact.after(pause);
        }
        // Message handlers also call this, so without the reset one pause would be discounted repeatedly.
        self.last_tick = now;
    }
}
