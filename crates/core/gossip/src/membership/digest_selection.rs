//! Selection of the nodes that a gossip digest lists.
//!
//! If all known nodes fit in one digest, the `Syn` lists all of them. In a larger cluster it lists recently
//! updated nodes and then the nodes silent for longest, about which the peer may have newer heartbeats. A
//! live node is thus queried repeatedly, at different peers, long before it would be marked down. The few
//! longest-silent nodes appear in every `Syn` rather than once per tick, because messages get lost and the
//! peer may know nothing new. The `SynAck` lists only the queried nodes on which the two sides differ, plus
//! recently updated nodes and those with the most recent heartbeats.

use dunlin_types::{HostId, MonoTime};
use std::collections::BTreeSet;

/// Number of gossip rounds for which a node lists a peer's update in its digests without being asked. Each
/// round spreads the update to about four times as many nodes.
const RECENT_UPDATE_TICKS: u64 = 10;

/// Selector of the nodes to list in the next digests when not all of them fit.
#[derive(Debug, Default)]
pub(super) struct DigestSelector {
    /// Nodes for which a peer has newer state than this node.
    pub(super) missing: BTreeSet<HostId>,
    /// Nodes whose values changed recently, each with the number of the gossip round in which this node
    /// learned of the change.
    recently_updated: RotatingList<(HostId, u64)>,
    down: RotatingList<HostId>,
    /// Nodes that are up, ordered from longest silent to most recently seen.
    up: RotatingList<HostId>,
}

impl DigestSelector {
    /// Rebuilds the lists of up, down and recently updated nodes in gossip round number `tick`. `peers` gives
    /// each peer's last heartbeat time, or `None` if it is down.
    pub(super) fn refresh(&mut self, tick: u64, peers: impl Iterator<Item = (HostId, Option<MonoTime>)>) {
        self.recently_updated.items.retain(|(_, since)| since + RECENT_UPDATE_TICKS > tick);
        self.down.items.clear();
        let mut up = Vec::new();
        for (host, last_heartbeat) in peers {
            match last_heartbeat {
                Some(last_heartbeat) => up.push((last_heartbeat, host)),
                None => self.down.items.push(host),
            }
        }
        up.sort_unstable();
        self.up = RotatingList { items: up.into_iter().map(|(_, host)| host).collect(), next: 0 };
    }

    /// Records that a node's values have changed.
    pub(super) fn note_update(&mut self, host: HostId, tick: u64) {
        match self.recently_updated.items.iter_mut().find(|(known, _)| *known == host) {
            Some((_, since)) => *since = tick,
            None => self.recently_updated.items.push((host, tick)),
        }
    }

    pub(super) fn select_for_syn(&mut self, max: usize) -> BTreeSet<HostId> {
        let mut hosts = std::mem::take(&mut self.missing);
        hosts.extend(self.recently_updated.take(max.div_ceil(4)).map(|(host, _)| host));
        hosts.extend(self.down.take(1));
        let remaining = max.saturating_sub(hosts.len());
        let overdue = self.up.items.iter().take(remaining.min(max.div_ceil(8))).copied();
        hosts.extend(overdue);
        let remaining = max.saturating_sub(hosts.len());
        hosts.extend(self.up.take(remaining));
        hosts
    }

    pub(super) fn select_extra_for_syn_ack(&mut self, max: usize) -> BTreeSet<HostId> {
        let recently_seen = self.up.items.iter().rev().take(max / 2).copied();
        self.recently_updated.take(max.div_ceil(4)).map(|(host, _)| host).chain(recently_seen).collect()
    }
}

/// List whose items are taken in round-robin order.
#[derive(Debug, Default)]
struct RotatingList<T> {
    items: Vec<T>,
    next: usize,
}

impl<T: Copy> RotatingList<T> {
    /// Returns up to `count` next items, without repeats.
    fn take(&mut self, count: usize) -> impl Iterator<Item = T> {
        let from = self.next;
        let length = self.items.len();
        let count = count.min(length);
        self.next = (from + count) % length.max(1);
        (from..from + count).map(move |i| self.items[i % length])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_syn_lists_the_longest_silent_nodes_and_rotates_the_rest() {
        const MAX: usize = 64;
        let host = |n: u64| HostId::from_words(n, n);
        let mut selector = DigestSelector::default();
        selector.refresh(1, (0..1000).map(|n| (host(n), Some(MonoTime(n)))));
        let asked: Vec<BTreeSet<HostId>> = (0..3).map(|_| selector.select_for_syn(MAX)).collect();
        assert!(asked.iter().all(|hosts| hosts.len() <= MAX && (0..8).all(|n| hosts.contains(&host(n)))));
        let all: BTreeSet<&HostId> = asked.iter().flatten().collect();
        assert!(all.len() > 2 * MAX, "three digests listed only {} distinct nodes", all.len());
    }
}
