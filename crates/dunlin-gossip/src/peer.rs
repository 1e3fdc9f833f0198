//! Per-peer liveness tracking, kept alongside the peer's gossiped state.

use crate::phi::PhiDetector;
use crate::state::NodeState;
use dunlin_types::{ClusterId, Generation, HostId, MonoTime};

/// Number of consecutive heartbeats, relayed by other nodes, after which a down node is marked up. A single
/// one could be a delayed heartbeat of a dead node. A direct message from the node marks it up immediately.
const INDIRECT_HEARTBEATS_MIN: u32 = 2;

#[derive(Debug)]
pub(crate) struct GossipPeer {
    pub(crate) state: NodeState,
    pub(crate) detector: PhiDetector,
    pub(crate) up: bool,
    /// Number of consecutive heartbeats received while the peer is marked down.
    pub(crate) advances: u32,
    /// Time at which the peer's heartbeat last increased.
    pub(crate) last_advance: MonoTime,
    /// Time of the last message received directly from the peer.
    pub(crate) last_direct_contact: MonoTime,
    /// Cluster id of the node from which this peer was first learned.
    pub(crate) source_cluster: Option<ClusterId>,
}

impl GossipPeer {
    /// Records an increase of the peer's heartbeat, marking it up if appropriate. `direct` is set if the
    /// message came from the peer itself.
    pub(crate) fn record_heartbeat(
        &mut self,
        host: HostId,
        direct: bool,
        now: MonoTime,
        events: &mut Vec<GossipEvent>,
    ) {
        let silence = now.since(self.last_advance);
        self.last_advance = self.last_advance.max(now);
        if self.up {
            self.detector.record_heartbeat(now);
            self.last_advance = now;
            return;
        }
        if self.state.is_shut_down() {
            return;
        }
        self.advances = if silence <= self.detector.acceptable_pause() { self.advances + 1 } else { 1 };
        if direct || self.advances >= INDIRECT_HEARTBEATS_MIN {
            self.up = true;
            self.detector.record_recovery(now);
            events.push(GossipEvent::Up(host));
        }
    }

    pub(crate) fn mark_down(&mut self, host: HostId, events: &mut Vec<GossipEvent>) {
        debug_assert!(self.up, "up and down events of a peer alternate");
        self.up = false;
        self.advances = 0;
        events.push(GossipEvent::Down(host));
    }
}

/// Membership change observed by gossip. Events are delivered in the order in which they occurred.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum GossipEvent {
    /// The node is up: its heartbeats are arriving.
    Up(HostId),
    /// The node was marked down by the failure detector, or announced its shutdown.
    Down(HostId),
    /// The node changed one of its gossip values; contains its host id and the value's key.
    Changed(HostId, String),
    /// The node restarted. Its previous values are discarded, and its new values follow as `Changed` events.
    Restarted(HostId),
    /// Peers know a later generation or a later heartbeat of this host, so its data directory was copied or
    /// its machine was rolled back. The node must stop.
    Superseded(Generation),
}
