//! Free ports for the nodes of a local cluster.

use anyhow::Context;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

/// Distance between the ports of two nodes that share an address.
pub const PORTS_PER_NODE: u16 = 10;
/// The ports that are searched. By default, Linux gives none of them to outgoing connections.
const SEARCHED: Range<u16> = 61_000..65_530;

/// Consecutive free ports on 127.0.0.1 for one node, which no other launcher chooses until this is dropped.
pub struct PortReservation {
    pub first: u16,
    /// Listener on the last port, which the node does not use.
    _lock: TcpListener,
}

impl PortReservation {
    /// Reserves [`PORTS_PER_NODE`] ports.
    ///
    /// # Errors
    ///
    /// Fails if not that many consecutive ports are free.
    pub fn new() -> anyhow::Result<PortReservation> {
        SEARCHED.step_by(PORTS_PER_NODE.into()).find_map(reserve).with_context(|| {
            format!(
                "no {PORTS_PER_NODE} consecutive ports from {} are free: use --base-port N",
                SEARCHED.start
            )
        })
    }
}

/// Reserves the ports from `first`, if they are free.
fn reserve(first: u16) -> Option<PortReservation> {
    // Locked first, so that probing cannot take a port from a node that another launcher is starting.
    let last = first + PORTS_PER_NODE - 1;
    let lock = TcpListener::bind((Ipv4Addr::LOCALHOST, last)).ok()?;
    let is_free = |port| {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
            && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
    };
    (first..last).all(is_free).then_some(PortReservation { first, _lock: lock })
}
