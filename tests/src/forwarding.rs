//! UDP port forwarding, to put a node behind a firewall without privileges.

use crate::cluster::LocalCluster;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// Last byte of the address that the next node behind a firewall advertises; it listens on 127.0.0.1. Each has its
/// own address, because forwarding outlasts a cluster, whose ports a later test may get.
static NEXT_OUTSIDE: AtomicU8 = AtomicU8::new(2);

/// Restarts a node with two workers, at an address where only its main port is reachable. Returns the advertised
/// address of its second worker, which [`forward`] opens.
pub fn restart_behind_firewall(cluster: &mut LocalCluster, node: u16) -> SocketAddr {
    let outside = Ipv4Addr::new(127, 0, 0, NEXT_OUTSIDE.fetch_add(1, Ordering::Relaxed));
    let (main, worker) = (cluster.client(node).port() + 1, dunlin_testkit::reserve_ports(1));
    cluster.kill_with(node, "TERM");
    forward((outside, main).into());
    let addresses =
        format!("DUNLIN_INTERNODE__ADVERTISE={outside}:{main} DUNLIN_INTERNODE__WORKER_PORT={worker}");
    cluster.restart_under(node, &format!("export DUNLIN_NODE__WORKERS=2 {addresses}"));
    cluster.await_node(node);
    (outside, worker).into()
}

/// Forwards a port of the advertised address to the same port of 127.0.0.1, and the responses back, until this
/// process exits.
pub fn forward(address: SocketAddr) {
    let outside = Arc::new(UdpSocket::bind(address).expect("the port is free"));
    spawn(move || {
        let (mut packet, mut by_sender) = (vec![0; 1 << 16], BTreeMap::new());
        while let Ok((length, sender)) = outside.recv_from(&mut packet) {
            let inside = by_sender.entry(sender).or_insert_with(|| inside_socket(outside.clone(), sender));
            let _ = inside.send_to(&packet[..length], (Ipv4Addr::LOCALHOST, address.port()));
        }
    });
}

/// Opens a socket whose incoming packets are sent to `sender` from `outside`.
fn inside_socket(outside: Arc<UdpSocket>, sender: SocketAddr) -> Arc<UdpSocket> {
    let inside = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port"));
    let responses = inside.clone();
    spawn(move || {
        let mut packet = vec![0; 1 << 16];
        while let Ok(length) = responses.recv(&mut packet) {
            let _ = outside.send_to(&packet[..length], sender);
        }
    });
    inside
}

fn spawn(run: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().name("forwarding".into()).spawn(run).expect("a thread starts");
}
