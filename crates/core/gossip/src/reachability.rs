//! Reachability reports: each node gossips the peers from which it receives no direct messages, so that any
//! node can show the connectivity of the whole cluster.

use crate::key::VALUE_BYTES_MAX;
use crate::peer::GossipPeer;
use bytes::Bytes;
use dunlin_types::codec::{ByteReader, stable};
use dunlin_types::{HostId, MonoTime};
use std::collections::BTreeMap;
use std::time::Duration;

/// Size in bytes of one entry in the gossiped list of unreachable peers: host id, down flag, and the
/// reporting node's heartbeat when the silence began (big-endian).
const ENTRY_BYTES: usize = 16 + 1 + 4;
/// Maximum number of peers for which reachability is reported. Nodes in larger clusters publish no report.
pub const REACHABILITY_PEERS_MAX: usize = VALUE_BYTES_MAX / ENTRY_BYTES;
/// Multiple of the usual time between direct contacts after which a peer counts as unreachable (but never
/// before `SILENCE_MIN`). Peers are chosen randomly, so a gap this long occurs by chance only once in e^20.
const SILENCE_FACTOR: u32 = 20;
const SILENCE_MIN: Duration = Duration::from_secs(5);

/// Peer from which the reporting node receives no direct gossip messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnreachablePeer {
    /// Host id of the unreachable peer.
    pub host: HostId,
    /// Whether the peer is also marked down or has announced its shutdown. If `false`, other nodes still
    /// receive from it.
    pub down: bool,
    /// Heartbeat counter of the reporting node at the peer's last direct message or, if the peer is down, at its last
    /// heartbeat by any route. It counts gossip rounds.
    pub since: u32,
}

/// Tracker of the peers from which this node receives no direct messages.
#[derive(Debug, Default)]
pub(crate) struct ReachabilityTracker(BTreeMap<HostId, UnreachablePeer>);

impl ReachabilityTracker {
    /// Recomputes which of `peers` are unreachable, and returns the encoded list to gossip.
    pub(crate) fn update<'a>(
        &mut self,
        peers: impl ExactSizeIterator<Item = &'a GossipPeer>,
        fanout: usize,
        interval: Duration,
        now: MonoTime,
        heartbeat: u64,
    ) -> Bytes {
        if peers.len() > REACHABILITY_PEERS_MAX {
            self.0.clear();
            return Bytes::new();
        }
        let count = u32::try_from(peers.len() / fanout.max(1)).unwrap_or(u32::MAX);
        let silence_limit = SILENCE_MIN.max(interval * SILENCE_FACTOR * (count + 1));
        let tick = u32::try_from(heartbeat).unwrap_or(u32::MAX);
        let tick_at = |time: MonoTime| {
            let rounds = now.since(time).as_micros() / interval.as_micros().max(1);
            tick.saturating_sub(u32::try_from(rounds).unwrap_or(u32::MAX))
        };

        let unreachable =
            peers.filter(|peer| !peer.up || now.since(peer.last_direct_contact) > silence_limit);
        let unreachable = unreachable.map(|peer| {
            let (host, down) = (peer.host, !peer.up);
            let since = match self.0.get(&host) {
                Some(known) if known.down == down => known.since,
                _ if down => tick_at(peer.last_direct_contact.max(peer.last_advance)),
                // The peer was down until now, which says nothing about the link to it.
                Some(_) => tick,
                None => tick_at(peer.last_direct_contact),
            };
            (host, UnreachablePeer { host, down, since })
        });
        self.0 = unreachable.collect();
        encode(self.0.values())
    }
}

fn encode<'a>(unreachable: impl Iterator<Item = &'a UnreachablePeer>) -> Bytes {
    let mut bytes = Vec::new();
    for peer in unreachable {
        stable::append(&mut bytes, &(peer.host, peer.down, peer.since.to_be_bytes()));
    }
    Bytes::from(bytes)
}

/// Decodes a node's gossiped list of unreachable peers, up to the first malformed entry. Never panics.
pub(crate) fn decode(value: &[u8]) -> Vec<UnreachablePeer> {
    let mut reader = ByteReader::from_slice(value);
    let entries = std::iter::from_fn(|| reader.value("unreachable peer").ok());
    entries
        .map(|(host, down, since)| UnreachablePeer { host, down, since: u32::from_be_bytes(since) })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_round_trip_and_a_partial_entry_is_ignored() {
        let entries: Vec<UnreachablePeer> = (0..REACHABILITY_PEERS_MAX)
            .map(|i| UnreachablePeer {
                host: HostId::from_words(i as u64, 7),
                down: i % 2 == 0,
                since: i as u32 * 70_000,
            })
            .collect();
        let bytes = encode(entries.iter());
        assert!(bytes.len() <= VALUE_BYTES_MAX);
        assert_eq!(decode(&bytes), entries);
        assert_eq!(decode(&bytes[..ENTRY_BYTES * 3 - 1]), entries[..2]);
    }
}
