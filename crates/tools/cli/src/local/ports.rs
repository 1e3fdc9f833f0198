//! Free ports for a local cluster.

use anyhow::Context;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

/// Distance between the ports of two nodes that share an address.
pub const PORTS_PER_NODE: u16 = 10;
/// The ports that are searched. By default, Linux gives none of them to outgoing connections.
const SEARCHED: Range<u16> = 61_000..65_530;

/// Consecutive free ports on 127.0.0.1, which no other launcher chooses until this is dropped.
pub struct PortReservation {
    pub base: u16,
    /// Listeners on the last port of each node, which the node does not use.
    _locks: Vec<TcpListener>,
}

impl PortReservation {
    /// Reserves [`PORTS_PER_NODE`] ports for each of at most 99 nodes.
    ///
    /// # Errors
    ///
    /// Fails if not that many consecutive ports are free.
    pub fn new(nodes: u16) -> anyhow::Result<PortReservation> {
        let Range { start, end } = SEARCHED;
        let count = nodes * PORTS_PER_NODE;
        let reserve = |base: u16| {
            let locks = (base..base + count).step_by(PORTS_PER_NODE.into()).map(reserve_node);
            Some(PortReservation { base, _locks: locks.collect::<Option<_>>()? })
        };
        let found = (start..=end - count).step_by(PORTS_PER_NODE.into()).find_map(reserve);
        found
            .with_context(|| format!("no {count} consecutive ports from {start} are free: use --base-port N"))
    }
}

/// Locks the ports of one node, if they are free.
fn reserve_node(first: u16) -> Option<TcpListener> {
    // Locked first, so that probing cannot take a port from a node that another launcher is starting.
    let last = first + PORTS_PER_NODE - 1;
    let lock = TcpListener::bind((Ipv4Addr::LOCALHOST, last)).ok()?;
    let is_free = |port| {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
            && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
    };
    (first..last).all(is_free).then_some(lock)
}
