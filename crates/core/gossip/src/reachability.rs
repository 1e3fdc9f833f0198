//! Reachability reports: each node gossips the peers from which it receives no direct messages, so that any
//! node can show the connectivity of the whole cluster.

use crate::key::VALUE_BYTES_MAX;
use bytes::Bytes;
use dunlin_types::codec::{ByteReader, stable};
use dunlin_types::{HostId, MonoTime};
use std::collections::BTreeMap;
use std::time::Duration;

/// Size in bytes of one entry in the gossiped list of unreachable peers: host id, down flag, and the
/// reporting node's heartbeat when the peer became unreachable (big-endian).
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
    /// Heartbeat counter of the reporting node when the peer became unreachable; it counts gossip rounds.
    pub since: u32,
}

/// Tracker of the peers from which this node receives no direct messages.
#[derive(Debug, Default)]
pub(crate) struct ReachabilityTracker(BTreeMap<HostId, UnreachablePeer>);

impl ReachabilityTracker {
    /// Recomputes which peers are unreachable from `peers` (host id, whether up, time of last direct
    /// message), and returns the encoded list to gossip.
    pub(crate) fn update(
        &mut self,
        peers: impl ExactSizeIterator<Item = (HostId, bool, MonoTime)>,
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
        let unreachable =
            peers.filter(|(_, up, last_contact)| !up || now.since(*last_contact) > silence_limit);
        let unreachable = unreachable.map(|(host, up, _)| {
            // Keep the original start time unless the peer changed between up and down.
            let known = self.0.get(&host).filter(|known| known.down != up);
            (host, known.copied().unwrap_or(UnreachablePeer { host, down: !up, since: tick }))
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
