//! State that all connections to and from one node share, including the count of their bytes.

use super::frame;
use crate::batch::Lane;
use parking_lot::Mutex;
use quinn::Connection;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

/// UDP payload that a transport has exchanged with one node since its start, on incoming and outgoing connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TrafficStats {
    /// Bytes sent, including retransmissions.
    pub sent_bytes: u64,
    /// Bytes received.
    pub received_bytes: u64,
    /// Bytes of the sent packets that were declared lost.
    pub lost_bytes: u64,
}

impl TrafficStats {
    fn including(self, connection: &Connection) -> TrafficStats {
        let stats = connection.stats();
        TrafficStats {
            sent_bytes: self.sent_bytes + stats.udp_tx.bytes,
            received_bytes: self.received_bytes + stats.udp_rx.bytes,
            lost_bytes: self.lost_bytes + stats.path.lost_bytes,
        }
    }
}

/// Traffic with one node, identified by the name in its certificate.
#[derive(Default)]
pub(super) struct PeerTraffic {
    /// Whether the node is in another data centre.
    is_remote: AtomicBool,
    /// Number of dedicated streams on which bulk messages were sent. It wraps around.
    bulk_streams: AtomicI32,
    connections: Mutex<PeerConnections>,
}

/// Connections of one node. Open ones are asked for their counts on demand, which costs a call nothing.
#[derive(Default)]
struct PeerConnections {
    open: Vec<Connection>,
    closed: TrafficStats,
}

impl PeerTraffic {
    pub fn is_remote(&self) -> bool {
        self.is_remote.load(Ordering::Relaxed)
    }

    pub fn set_remote(&self, is_remote: bool) {
        self.is_remote.store(is_remote, Ordering::Relaxed);
    }

    /// Counts the bytes of `connection`, and keeps it open, until the result is dropped.
    pub fn track(self: &Arc<Self>, connection: &Connection) -> impl Drop + use<> {
        self.connections.lock().open.push(connection.clone());
        let id = connection.stable_id();
        scopeguard::guard(Arc::clone(self), move |traffic| {
            let mut connections = traffic.connections.lock();
            if let Some(index) = connections.open.iter().position(|open| open.stable_id() == id) {
                let connection = connections.open.swap_remove(index);
                connections.closed = connections.closed.including(&connection);
            }
        })
    }

    pub fn totals(&self) -> TrafficStats {
        let connections = self.connections.lock();
        connections.open.iter().fold(connections.closed, TrafficStats::including)
    }

    /// Returns the priority for a new dedicated stream. It is below that of the lane's shared stream, so that small
    /// messages go first.
    ///
    /// Streams of equal priority take turns, so a window of bulk messages would arrive all at once, and leave the
    /// link idle until the next is requested. Each bulk stream therefore ranks below the previous one.
    pub fn next_priority(&self, lane: Lane) -> i32 {
        let rank = match lane {
            Lane::Bulk => self.bulk_streams.fetch_add(1, Ordering::Relaxed) & (i32::MAX >> 1),
            Lane::Gossip | Lane::Request => 0,
        };
        frame::priority(lane) - 1 - rank
    }
}
