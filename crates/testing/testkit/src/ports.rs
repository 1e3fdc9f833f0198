//! Loopback ports for tests that must know an address before a node binds it.

// This module uses real sockets.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::ops::Range;

/// Ports that are handed out. They lie below the ephemeral range, in which any outgoing connection could take
/// the port of a node that is starting.
const PORTS: Range<u16> = 21_000..31_000;

/// Ports in one reservation. The last one marks the block as reserved.
const BLOCK: u16 = 100;

/// Consecutive loopback ports that no other reservation, in this or another process, has until this is dropped.
#[derive(Debug)]
pub struct PortReservation {
    /// The first port.
    pub first: u16,
    _marker: TcpListener,
}

/// Like [`reserve_port_block`], but keeps the ports until this process exits, and returns the first.
pub fn reserve_ports(count: u16) -> u16 {
    std::mem::ManuallyDrop::new(reserve_port_block(count)).first
}

/// Reserves `count` consecutive loopback ports.
///
/// # Panics
///
/// Panics if `count` is 100 or more, or if all 100 blocks are reserved.
pub fn reserve_port_block(count: u16) -> PortReservation {
    assert!(count < BLOCK, "a block has only {} usable ports", BLOCK - 1);
    for base in PORTS.step_by(BLOCK.into()) {
        let Ok(marker) = TcpListener::bind((Ipv4Addr::LOCALHOST, base + BLOCK - 1)) else { continue };
        // Probe by connecting. A socket bound for a probe would stay open in any child process that another
        // thread forks meanwhile, until that child calls exec.
        if (base..base + count).all(|port| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err()) {
            return PortReservation { first: base, _marker: marker };
        }
    }
    panic!("no free block of ports in {PORTS:?}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_do_not_overlap_and_can_be_bound() {
        let (first, second) = (reserve_ports(4), reserve_ports(4));
        assert!(first.abs_diff(second) >= BLOCK, "{first} and {second}");
        for port in (first..first + 4).chain(second..second + 4) {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("the port is free");
        }
    }
}
