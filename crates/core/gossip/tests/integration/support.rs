//! Test cluster of gossip state machines with instant message delivery and a shared clock.

use dunlin_gossip::{Ack, Gossip, GossipConfig, GossipEvent, Syn, SynAck};
use dunlin_types::runtime::Rng;
use dunlin_types::{Generation, HostId, MonoTime};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// SplitMix64 (Steele, Lea, Flood 2014).
pub struct Seeded(AtomicU64);

impl Seeded {
    pub fn new(seed: u64) -> Seeded {
        Seeded(AtomicU64::new(seed))
    }
}

impl Rng for Seeded {
    fn random(&self) -> u64 {
        let x = self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    }
}

pub fn host(i: usize) -> HostId {
    HostId::from_words(i as u64 + 1, 0)
}

pub fn address(i: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, (i >> 8) as u8, i as u8], 7000))
}

pub fn config(i: usize) -> GossipConfig {
    GossipConfig::new("test", address(i), vec![address(0), address(1)])
}

pub fn gossip(i: usize, generation: u64, now: MonoTime) -> Gossip {
    Gossip::new(config(i), host(i), Generation(generation), now)
}

pub struct GossipCluster {
    pub nodes: Vec<Gossip>,
    pub running: Vec<bool>,
    /// Partition side of each node. Nodes on different sides cannot communicate.
    pub side: Vec<u32>,
    /// One-way blocked links, as (sender, receiver).
    pub blocked_links: BTreeSet<(usize, usize)>,
    /// Percentage of exchanges that are lost.
    pub loss: u64,
    pub now: MonoTime,
    pub rng: Seeded,
    pub events: Vec<Vec<GossipEvent>>,
    /// Number of nodes in the largest digest seen so far.
    pub largest_digest: usize,
}

impl GossipCluster {
    pub fn new(count: usize, seed: u64) -> GossipCluster {
        GossipCluster::with_interval(Duration::from_millis(200), count, seed)
    }

    /// Creates a cluster whose nodes use a modified configuration.
    pub fn configured(count: usize, seed: u64, change: impl Fn(&mut GossipConfig)) -> GossipCluster {
        let mut cluster = GossipCluster::new(count, seed);
        for (i, node) in cluster.nodes.iter_mut().enumerate() {
            let mut config = config(i);
            change(&mut config);
            *node = Gossip::new(config, host(i), Generation(10), cluster.now);
        }
        cluster
    }

    /// Creates a cluster whose nodes all use the given gossip interval.
    pub fn with_interval(interval: Duration, count: usize, seed: u64) -> GossipCluster {
        GossipCluster::with_intervals(&vec![interval; count], seed)
    }

    /// Creates a cluster with one node for each gossip interval.
    pub fn with_intervals(intervals: &[Duration], seed: u64) -> GossipCluster {
        let now = MonoTime(1_000_000_000);
        let count = intervals.len();
        let node = |(i, &interval)| {
            Gossip::new(GossipConfig { interval, ..config(i) }, host(i), Generation(10), now)
        };
        GossipCluster {
            nodes: intervals.iter().enumerate().map(node).collect(),
            running: vec![true; count],
            side: vec![0; count],
            blocked_links: BTreeSet::new(),
            loss: 0,
            now,
            rng: Seeded::new(seed),
            events: vec![Vec::new(); count],
            largest_digest: 0,
        }
    }

    pub fn exchange(&mut self, a: usize, b: usize) {
        let now = self.now;
        if !self.running[a] || !self.running[b] || self.side[a] != self.side[b] || a == b {
            return;
        }
        if self.loss > 0 && self.rng.below(100) < self.loss {
            return;
        }
        let syn: Syn = self.nodes[a].syn();
        if self.blocked_links.contains(&(a, b)) {
            return;
        }
        self.largest_digest = self.largest_digest.max(syn.digest.nodes.len());
        let syn_ack: SynAck = self.nodes[b].handle_syn(syn, now).unwrap();
        self.largest_digest = self.largest_digest.max(syn_ack.digest.nodes.len());
        if self.blocked_links.contains(&(b, a)) {
            return;
        }
        let ack: Ack = self.nodes[a].handle_syn_ack(syn_ack, now).unwrap();
        self.nodes[b].handle_ack(ack, now).unwrap();
        for i in [a, b] {
            let events = self.nodes[i].take_events();
            self.events[i].extend(events);
        }
    }

    /// Advances the clock by `interval` and ticks every running node once.
    pub fn round_after(&mut self, interval: Duration) {
        self.now = self.now.after(interval);
        for i in 0..self.nodes.len() {
            self.tick(i);
        }
    }

    /// Ticks one node, if it is running, and performs its exchanges.
    pub fn tick(&mut self, i: usize) {
        if !self.running[i] {
            return;
        }
        let peers = self.nodes[i].tick(self.now, &self.rng);
        let events = self.nodes[i].take_events();
        self.events[i].extend(events);
        for peer in peers {
            let j = (0..self.nodes.len()).find(|&j| address(j) == peer).unwrap();
            self.exchange(i, j);
        }
    }

    pub fn round(&mut self) {
        self.round_after(Duration::from_millis(200));
    }

    pub fn rounds(&mut self, count: usize) {
        for _ in 0..count {
            self.round();
        }
    }

    /// Runs rounds until `done` holds and returns their number. Panics after `max` rounds.
    pub fn until(&mut self, max: usize, done: impl Fn(&GossipCluster) -> bool) -> usize {
        (0..max)
            .find(|_| {
                done(self) || {
                    self.round();
                    false
                }
            })
            .unwrap_or_else(|| panic!("condition not met within {max} rounds"))
    }

    pub fn live(&self, i: usize) -> BTreeSet<usize> {
        let live = self.nodes[i].live();
        (0..self.nodes.len()).filter(|&j| live.contains(&host(j))).collect()
    }

    pub fn all_see(&self, expected: &[usize]) -> bool {
        let expected: BTreeSet<usize> = expected.iter().copied().collect();
        expected.iter().all(|&i| self.live(i) == expected)
    }

    pub fn downs(&self, i: usize) -> usize {
        self.events[i].iter().filter(|e| matches!(e, GossipEvent::Down(_))).count()
    }
}
