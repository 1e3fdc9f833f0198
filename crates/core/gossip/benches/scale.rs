//! Simulates gossip among 10, 100 and 1,000 nodes (or the given counts) on virtual time, and measures
//! propagation speed, bandwidth and failure detection. Prints the figures in docs/reference/benchmarks.md.
//!
//! `cargo bench -p dunlin-gossip --bench scale -- [NODES | NODES:LOST_PERCENT]...`
//!
//! Nodes tick every 200 ms, each at its own offset. Messages arrive instantly; each is lost with the given
//! probability and is not retried. Byte counts are those of the encoded messages, excluding transport
//! overhead.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a benchmark program that prints a table and may panic on any error"
)]

#[allow(dead_code, clippy::unwrap_used, reason = "the benchmark uses a part of the test support")]
#[path = "../tests/integration/support.rs"]
mod support;

use dunlin_gossip::{Gossip, GossipConfig, GossipEvent, key};
use dunlin_types::runtime::Rng;
use dunlin_types::{Generation, HostId, MonoTime};
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use support::{Seeded, address};

const INTERVAL: Duration = Duration::from_millis(200);
const ROUNDS_A_SECOND: u64 = 5;
/// Default message loss rates, in percent.
const LOSSES: [u64; 3] = [0, 5, 20];

struct ScaleCluster {
    nodes: Vec<Gossip>,
    by_address: BTreeMap<SocketAddr, usize>,
    by_host: BTreeMap<HostId, usize>,
    /// Each node's tick offset within a round, in tick order.
    schedule: Vec<(Duration, usize)>,
    dead: Option<usize>,
    round: u64,
    loss_percent: u64,
    rng: Seeded,
    bytes: u64,
    largest: u64,
    false_downs: u64,
    /// Times at which nodes marked the dead node down.
    noticed: Vec<MonoTime>,
}

impl ScaleCluster {
    fn new(count: usize, loss_percent: u64, seed: u64) -> ScaleCluster {
        let rng = Seeded::new(seed);
        let hosts: Vec<HostId> = (0..count).map(|_| HostId::from_words(rng.random(), rng.random())).collect();
        let node = |i: usize| {
            let seeds = (0..count.min(3)).map(address).collect();
            let generation = Generation(1_800_000_000 + i as u64);
            let mut node =
                Gossip::new(GossipConfig::new("scale", address(i), seeds), hosts[i], generation, MonoTime(0));
            // Pad the state to the size that a real server node gossips.
            node.set(key::NAME, format!("node-{i}"));
            node.set(key::STATUS, "normal");
            node.set("rest", vec![0; 250]);
            node
        };
        let mut schedule: Vec<(Duration, usize)> =
            (0..count).map(|i| (Duration::from_micros(rng.below(200_000)), i)).collect();
        schedule.sort_unstable();
        ScaleCluster {
            nodes: (0..count).map(node).collect(),
            by_address: (0..count).map(|i| (address(i), i)).collect(),
            by_host: hosts.iter().enumerate().map(|(i, host)| (*host, i)).collect(),
            schedule,
            dead: None,
            round: 0,
            loss_percent,
            rng,
            bytes: 0,
            largest: 0,
            false_downs: 0,
            noticed: Vec::new(),
        }
    }

    /// Counts a message's bytes and returns whether it is delivered.
    fn send(&mut self, message: &impl Serialize) -> bool {
        let bytes = bincode::serde::encode_to_vec(message, bincode::config::standard()).unwrap().len() as u64;
        self.bytes += bytes;
        self.largest = self.largest.max(bytes);
        self.rng.below(100) >= self.loss_percent
    }

    fn exchange(&mut self, a: usize, b: usize, now: MonoTime) {
        let syn = self.nodes[a].syn();
        if !self.send(&syn) || self.dead == Some(b) {
            return;
        }
        let syn_ack = self.nodes[b].handle_syn(syn, now).unwrap();
        if !self.send(&syn_ack) {
            return;
        }
        let ack = self.nodes[a].handle_syn_ack(syn_ack, now).unwrap();
        if !ack.delta.nodes.is_empty() && self.send(&ack) {
            self.nodes[b].handle_ack(ack, now).unwrap();
        }
    }

    fn now(&self) -> MonoTime {
        MonoTime(0).after(INTERVAL * u32::try_from(self.round).unwrap())
    }

    /// Runs one round, in which every live node ticks once.
    fn round(&mut self) {
        self.round += 1;
        for turn in 0..self.schedule.len() {
            let (offset, i) = self.schedule[turn];
            if self.dead == Some(i) {
                continue;
            }
            let now = self.now().after(offset);
            for peer in self.nodes[i].tick(now, &self.rng) {
                self.exchange(i, self.by_address[&peer], now);
            }
        }
        for i in 0..self.nodes.len() {
            for event in self.nodes[i].take_events() {
                let GossipEvent::Down(host) = event else { continue };
                if self.dead == Some(self.by_host[&host]) {
                    self.noticed.push(self.now())
                } else {
                    self.false_downs += 1
                }
            }
        }
    }

    /// Runs rounds until the condition holds on all live nodes, and returns their number.
    fn until(&mut self, condition: impl Fn(&Gossip) -> bool) -> u64 {
        let begin = self.round;
        while !self.nodes.iter().enumerate().all(|(i, node)| self.dead == Some(i) || condition(node)) {
            self.round();
            assert!(self.round - begin < 1000, "condition not met within 1000 rounds");
        }
        self.round - begin
    }

    /// Returns the bytes sent per node per second, averaged over `seconds`.
    fn rate(&mut self, seconds: u64, mut each: impl FnMut(&mut ScaleCluster)) -> u64 {
        self.bytes = 0;
        for _ in 0..seconds * ROUNDS_A_SECOND {
            each(self);
            self.round();
        }
        self.bytes / seconds / self.nodes.len() as u64
    }
}

/// Measures and prints one row of the table.
fn measure(count: usize, loss_percent: u64) {
    let mut cluster = ScaleCluster::new(count, loss_percent, 1);
    let forming = cluster.until(|node| node.live().len() == count);
    cluster.rate(3, |_| ());
    cluster.largest = 0;
    let at_rest = cluster.rate(5, |_| ());
    let largest = cluster.largest;
    let spread = (0..3).map(|change| {
        let from = cluster.rng.below(count as u64) as usize;
        let host = cluster.nodes[from].me();
        cluster.nodes[from].set(key::LOAD, change.to_string());
        cluster.until(|node| node.text(host, key::LOAD) == Some(change.to_string()))
    });
    let spread = spread.max().unwrap();
    // Simulate growing data: every node updates its load every five seconds.
    let busy = cluster.rate(5, |cluster| {
        for i in 0..count {
            if (i as u64 + cluster.round).is_multiple_of(5 * ROUNDS_A_SECOND) {
                let load = cluster.rng.random().to_string();
                cluster.nodes[i].set(key::LOAD, load);
            }
        }
    });
    cluster.dead = Some(count / 2);
    let (died, dead) = (cluster.now(), cluster.nodes[count / 2].me());
    cluster.until(|node| !node.is_up(dead));
    let mut silences: Vec<f64> = cluster.noticed.iter().map(|at| at.since(died).as_secs_f64()).collect();
    silences.sort_by(f64::total_cmp);
    println!(
        "| {count} | {loss_percent} % | {forming} | {spread} | {:.1} | {:.1} | {:.1} | {} in {} s | {:.1} | {:.1} |",
        at_rest as f64 / 1000.0,
        busy as f64 / 1000.0,
        largest as f64 / 1000.0,
        cluster.false_downs,
        cluster.round / ROUNDS_A_SECOND,
        silences[silences.len() / 2],
        silences[silences.len() - 1],
    );
}

fn main() {
    let mut rows: Vec<(usize, Vec<u64>)> = Vec::new();
    // `cargo bench` adds `--bench` to the arguments.
    for text in std::env::args().skip(1).filter(|text| text != "--bench") {
        rows.push(match text.split_once(':') {
            Some((nodes, loss)) => (nodes.parse().unwrap(), vec![loss.parse().unwrap()]),
            None => (text.parse().unwrap(), LOSSES.to_vec()),
        });
    }
    if rows.is_empty() {
        rows.extend([10, 100, 1000].map(|nodes| (nodes, LOSSES.to_vec())));
    }
    println!(
        "| nodes | lost messages | rounds until all see all | rounds until all know a change | kB/s sent by a node at rest | \
         and while all change | largest message, kB | living nodes taken for dead | a dead one is noticed after s, median | by all |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|");
    for (nodes, losses) in rows {
        for loss_percent in losses {
            measure(nodes, loss_percent);
        }
    }
}
