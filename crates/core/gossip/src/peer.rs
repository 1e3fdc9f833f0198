//! The liveness of each peer, kept alongside its gossiped state, and the selection of peers for gossip rounds.

use crate::phi::PhiDetector;
use crate::state::NodeState;
use dunlin_types::runtime::Rng;
use dunlin_types::{ClusterId, Generation, HostId, MonoTime};
use std::net::SocketAddr;

/// Number of consecutive heartbeats, relayed by other nodes, after which a down node is marked up. A single
/// one could be a delayed heartbeat of a dead node. A direct message from the node marks it up immediately.
const INDIRECT_HEARTBEATS_MIN: u32 = 2;

/// This node's knowledge of one peer.
#[derive(Debug)]
pub struct GossipPeer {
    /// Host id of the peer.
    pub host: HostId,
    /// State of the peer's latest known generation.
    pub state: NodeState,
    pub(crate) detector: PhiDetector,
    /// Whether the peer is believed to be up.
    pub up: bool,
    /// Number of consecutive heartbeats received while the peer is marked down.
    pub(crate) advances: u32,
    /// Time at which the peer's heartbeat last increased.
    pub last_advance: MonoTime,
    /// Time of the last message received directly from the peer.
    pub(crate) last_direct_contact: MonoTime,
    /// Time at which the peer last responded to an exchange that this node began.
    pub(crate) last_response: Option<MonoTime>,
    /// Cluster id of the node from which this peer was first learned.
    pub(crate) source_cluster: Option<ClusterId>,
}

impl GossipPeer {
    /// Records an increase of the peer's heartbeat, marking it up if appropriate. `direct` is set if the
    /// message came from the peer itself.
    pub(crate) fn record_heartbeat(&mut self, direct: bool, now: MonoTime, events: &mut Vec<GossipEvent>) {
        let silence = now.since(self.last_advance);
        self.last_advance = self.last_advance.max(now);
        if self.up {
            self.detector.record_heartbeat(now);
            self.last_advance = now;
            return;
        }
        if self.state.is_shut_down {
            return;
        }
        self.advances = if silence <= self.detector.acceptable_pause() { self.advances + 1 } else { 1 };
        if direct || self.advances >= INDIRECT_HEARTBEATS_MIN {
            self.up = true;
            self.detector.record_recovery(now);
            events.push(GossipEvent::Up(self.host));
        }
    }

    pub(crate) fn mark_down(&mut self, events: &mut Vec<GossipEvent>) {
        debug_assert!(self.up, "up and down events of a peer alternate");
        self.up = false;
        self.advances = 0;
        events.push(GossipEvent::Down(self.host));
    }
}

/// Membership change observed by gossip. Events are delivered in the order in which they occurred.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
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

/// Selects the distinct peers for one gossip round:
///
/// - Up to `fanout` random live peers.
/// - One down peer, with probability down / (live + 1), to detect that a partition has healed.
/// - One seed: always while there are fewer live peers than seeds, otherwise with probability seeds / (live +
///   down). This lets two groups that have never met connect through a common seed. A node with no live peers
///   tries `fanout` seeds at once.
pub(crate) fn choose_peers(
    live: Vec<SocketAddr>,
    down: Vec<SocketAddr>,
    seeds: &[SocketAddr],
    fanout: usize,
    rng: &dyn Rng,
) -> Vec<SocketAddr> {
    let up = live.len() as u64;
    let gone = down.len() as u64;
    let distant: Vec<SocketAddr> = seeds.iter().copied().filter(|seed| !live.contains(seed)).collect();

    let mut chosen = Vec::new();
    let mut add = |addresses: Vec<SocketAddr>| {
        for address in addresses {
            if !chosen.contains(&address) {
                chosen.push(address);
            }
        }
    };

    add(sample(live, fanout, rng));
    if rng.below(up + 1) < gone {
        add(sample(down, 1, rng));
    }
    if up < seeds.len() as u64 || rng.below((up + gone).max(1)) < seeds.len() as u64 {
        add(sample(distant, if up == 0 { fanout } else { 1 }, rng));
    }
    chosen
}

/// Returns up to `count` distinct elements, chosen at random.
#[expect(clippy::cast_possible_truncation, reason = "the result is an index")]
fn sample(mut pool: Vec<SocketAddr>, count: usize, rng: &dyn Rng) -> Vec<SocketAddr> {
    let count = count.min(pool.len());
    for i in 0..count {
        let j = i + rng.below((pool.len() - i) as u64) as usize;
        pool.swap(i, j);
    }
    pool.truncate(count);
    pool
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::sync::atomic::{AtomicU64, Ordering};

    struct Sequence(AtomicU64);
    impl Rng for Sequence {
        fn random(&self) -> u64 {
            let x = self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
            let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            x ^ (x >> 31)
        }
    }

    fn set(ports: std::ops::Range<u16>) -> Vec<SocketAddr> {
        ports.map(|p| SocketAddr::from(([127, 0, 0, 1], p))).collect()
    }

    /// Runs 1000 rounds and counts those that selected a live peer, a down peer and a seed.
    fn count(live: &[SocketAddr], down: &[SocketAddr], seeds: &[SocketAddr]) -> [usize; 3] {
        let rng = Sequence(AtomicU64::new(7));
        let mut rounds = [0; 3];
        for _ in 0..1000 {
            let chosen = choose_peers(live.to_vec(), down.to_vec(), seeds, 3, &rng);
            let distinct: BTreeSet<_> = chosen.iter().collect();
            assert_eq!(distinct.len(), chosen.len());
            for (i, group) in [live, down, seeds].into_iter().enumerate() {
                rounds[i] += usize::from(chosen.iter().any(|a| group.contains(a)));
            }
        }
        rounds
    }

    #[test]
    fn node_without_peers_contacts_the_seeds() {
        assert_eq!(count(&set(0..0), &set(0..0), &set(1..4)), [0, 0, 1000]);
    }

    #[test]
    fn dead_peers_are_tried_in_proportion() {
        let [live, down, _] = count(&set(10..13), &set(20..21), &set(0..0));
        assert_eq!(live, 1000);
        assert!((200..300).contains(&down), "{down}");
        assert_eq!(count(&set(10..11), &set(20..29), &set(0..0))[1], 1000);
    }

    #[test]
    fn seeds_that_are_not_live_are_contacted_occasionally() {
        let [_, _, seeds] = count(&set(10..30), &set(0..0), &set(1..2));
        assert!((20..90).contains(&seeds), "{seeds}");
    }

    #[test]
    fn no_peers_and_no_seeds_selects_nothing() {
        assert_eq!(count(&set(0..0), &set(0..0), &set(0..0)), [0, 0, 0]);
    }
}
