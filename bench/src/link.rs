//! A link with delay and a limited rate between the nodes of a local cluster. Needs Linux, root and `nft`.
//!
//! Not every kernel has netem. Instead, nftables diverts each packet to a relay port of its receiver. It is later sent
//! from the relay port of its sender, which another rule rewrites, so the receiver sees the true sender.

use crate::cluster::BenchCluster;
use anyhow::{Context, Result};
use socket2::SockRef;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use xtask::process::{RunCommand, command, require};

const NODE_PORT: u16 = 7000;
const RELAY_PORT: u16 = 8000;
/// Size of a packet's IP and UDP headers.
const HEADER_BYTES: usize = 28;
/// Maximum number of packets on their way in one direction.
const PACKETS_MAX: usize = 1 << 16;
/// Longest wait of a packet for a link with a limited rate; a later packet is dropped.
const QUEUE_MAX: Duration = Duration::from_millis(100);
/// Shortest sleep, so that a busy link sends several packets each time it wakes.
const SLEEP_MIN: Duration = Duration::from_micros(200);

/// The link between the near and the far nodes. Dropping it connects them directly again.
pub(crate) struct SlowLink {
    /// Name of the nftables table.
    table: String,
    state: Arc<LinkState>,
}

struct LinkState {
    /// The address and the relay socket of each node, starting with the near ones.
    nodes: Vec<(IpAddr, UdpSocket)>,
    /// Number of near nodes.
    near: usize,
    one_way: Duration,
    mbit: Option<f64>,
    sent_bytes: AtomicU64,
    dropped_bytes: AtomicU64,
    is_stopped: AtomicBool,
}

/// A packet between two nodes, which are indexes into [`LinkState::nodes`].
struct LinkPacket {
    from: usize,
    to: usize,
    arrived: Instant,
    payload: Vec<u8>,
}

impl SlowLink {
    /// Puts the nodes after `near`, up to `last`, behind a link that carries `mbit` Mbit/s in each direction.
    /// They need not run yet.
    pub(crate) fn start(
        cluster: &BenchCluster,
        near: usize,
        last: usize,
        one_way: Duration,
        mbit: Option<f64>,
    ) -> Result<SlowLink> {
        require(&[("nft", "Debian package nftables")])?;
        let nodes = (1..=last).map(|node| bind_relay(&cluster.ip(node))).collect::<Result<_>>()?;
        let (sent_bytes, dropped_bytes, is_stopped) = Default::default();
        let state = Arc::new(LinkState { nodes, near, one_way, mbit, sent_bytes, dropped_bytes, is_stopped });
        let link = SlowLink { table: format!("link{}", std::process::id()), state };
        let [inward, outward] = [(); 2].map(|()| {
            let (state, (sender, packets)) = (link.state.clone(), sync_channel(PACKETS_MAX));
            std::thread::spawn(move || state.deliver(&packets));
            sender
        });
        for node in 0..last {
            let (state, queue) =
                (link.state.clone(), if node < near { inward.clone() } else { outward.clone() });
            std::thread::spawn(move || state.receive(node, &queue));
        }
        let far = (near + 1..=last).map(|node| cluster.ip(node)).collect::<Vec<_>>().join(",");
        let (near, all) = (cluster.hosts(near), cluster.hosts(last));
        let divert = format!("udp sport {NODE_PORT} udp dport {NODE_PORT} udp dport set {RELAY_PORT}");
        let rules = format!(
            "table ip {} {{ chain relay {{ type filter hook output priority raw; \
             ip saddr {{ {near} }} ip daddr {{ {far} }} {divert}; \
             ip saddr {{ {far} }} ip daddr {{ {near} }} {divert}; \
             ip saddr {{ {all} }} udp sport {RELAY_PORT} udp sport set {NODE_PORT}; }}; }}",
            link.table
        );
        command("nft", "").arg(rules).read().context("cannot divert packets: run this benchmark as root")?;
        Ok(link)
    }

    /// Returns the bytes that the near nodes have sent, including headers and lost packets.
    pub(crate) fn sent_bytes(&self) -> f64 {
        self.state.sent_bytes.load(Ordering::Relaxed) as f64
    }

    /// Returns the part of those bytes that the link has dropped.
    pub(crate) fn dropped_bytes(&self) -> f64 {
        self.state.dropped_bytes.load(Ordering::Relaxed) as f64
    }
}

impl Drop for SlowLink {
    fn drop(&mut self) {
        // An error means that the table was never created.
        let _ = command("nft", "delete table ip").arg(&self.table).read();
        self.state.is_stopped.store(true, Ordering::Relaxed);
    }
}

fn bind_relay(ip: &str) -> Result<(IpAddr, UdpSocket)> {
    let ip: IpAddr = ip.parse()?;
    let socket =
        UdpSocket::bind((ip, RELAY_PORT)).with_context(|| format!("cannot bind {ip}:{RELAY_PORT}"))?;
    SockRef::from(&socket).set_recv_buffer_size(4 << 20)?;
    socket.set_read_timeout(Some(Duration::from_millis(100)))?;
    Ok((ip, socket))
}

impl LinkState {
    /// Queues the packets for a node until the link is dropped.
    fn receive(&self, to: usize, queue: &SyncSender<LinkPacket>) {
        let mut buffer = vec![0; 1 << 16];
        while !self.is_stopped.load(Ordering::Relaxed) {
            let Ok((length, sender)) = self.nodes[to].1.recv_from(&mut buffer) else { continue };
            let Some(from) = self.nodes.iter().position(|(ip, _)| *ip == sender.ip()) else { continue };
            if from < self.near {
                self.sent_bytes.fetch_add((length + HEADER_BYTES) as u64, Ordering::Relaxed);
            }
            let payload = buffer[..length].to_vec();
            // A full queue loses the packet.
            let _ = queue.try_send(LinkPacket { from, to, arrived: Instant::now(), payload });
        }
    }

    /// Sends each packet of one direction when it is due.
    fn deliver(&self, packets: &Receiver<LinkPacket>) {
        // The time at which the link has sent its queue.
        let mut free = Instant::now();
        for LinkPacket { from, to, arrived, payload } in packets {
            let megabits = (payload.len() + HEADER_BYTES) as f64 * 8e-6;
            let sent =
                free.max(arrived) + Duration::from_secs_f64(self.mbit.map_or(0.0, |mbit| megabits / mbit));
            if sent - arrived > QUEUE_MAX {
                if from < self.near {
                    self.dropped_bytes.fetch_add((payload.len() + HEADER_BYTES) as u64, Ordering::Relaxed);
                }
                continue;
            }
            free = sent;
            if let Some(wait) = (sent + self.one_way).checked_duration_since(Instant::now()) {
                std::thread::sleep(wait.max(SLEEP_MIN));
            }
            // An error loses the packet.
            let _ = self.nodes[from].1.send_to(&payload, SocketAddr::new(self.nodes[to].0, NODE_PORT));
        }
    }
}
