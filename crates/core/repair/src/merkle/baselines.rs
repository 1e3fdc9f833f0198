//! The baselines of a Merkle tree: for each peer, the start of the last repair that was completed with it.
//!
//! That repair has shown the records to be equal which neither replica has changed since. Only the others need to be
//! compared where labels differ (`design/decisions/baselines.md`).

use dunlin_ranges::purge::ExchangeId;
use dunlin_storage::LogPosition;
use dunlin_types::HostId;
use dunlin_types::codec::{ByteReader, DecodeError, put_varint};

/// Maximum number of peers for which a tree has a baseline. Those of former owners are the first to be dropped.
const PEERS_MAX: usize = 32;

/// The local replica of a range at the start of an exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Baseline {
    /// Log position up to which the exchange has compared all writes.
    pub position: LogPosition,
    /// The exchange has compared the labels that began in an earlier generation of the tree.
    pub generation: u32,
}

#[derive(Debug)]
struct PeerBaseline {
    peer: HostId,
    completed: Option<Baseline>,
    /// The latest exchange, until it is complete.
    started: Option<(ExchangeId, Baseline)>,
}

/// The baselines of one tree. They are discarded with it, and so whenever its records change other than by writes.
#[derive(Debug, Default)]
pub struct Baselines {
    /// Number of exchanges that have started.
    generation: u32,
    /// The peer whose exchange started last comes last.
    peers: Vec<PeerBaseline>,
}

impl Baselines {
    /// Returns the generation of a label that begins now.
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// Returns the baseline of the last completed exchange with `peer`.
    pub fn get(&self, peer: HostId) -> Option<Baseline> {
        self.peers.iter().find(|entry| entry.peer == peer)?.completed
    }

    /// Records that an exchange compares the present labels, which count all writes up to `position`. It replaces any
    /// unfinished one with its peer. If the same exchange starts again, its first start counts.
    pub fn start(&mut self, exchange: ExchangeId, position: LogPosition) {
        let Some(generation) = self.generation.checked_add(1) else { return };
        self.generation = generation;

        let mut entry = match self.peers.iter().position(|entry| entry.peer == exchange.peer) {
            Some(index) => self.peers.remove(index),
            None => PeerBaseline { peer: exchange.peer, completed: None, started: None },
        };
        if entry.started.is_none_or(|(started, _)| started != exchange) {
            entry.started = Some((exchange, Baseline { position, generation }));
        }

        if self.peers.len() == PEERS_MAX {
            self.peers.remove(0);
        }
        self.peers.reserve_exact(1);
        self.peers.push(entry);
    }

    /// Makes the start of an exchange the baseline of its peer. The exchange must be complete, and durable on both
    /// replicas. Returns `false` if its start is not recorded.
    pub fn complete(&mut self, exchange: ExchangeId) -> bool {
        for entry in &mut self.peers {
            if let Some((_, baseline)) = entry.started.take_if(|(started, _)| *started == exchange) {
                entry.completed = Some(baseline);
                return true;
            }
        }
        false
    }

    /// Discards the baselines with the peers for which `wanted` returns `false`.
    pub fn retain(&mut self, wanted: impl Fn(&HostId) -> bool) {
        self.peers.retain(|entry| wanted(&entry.peer));
    }

    /// Appends the encoding that checkpoints use, which has no unfinished exchanges.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let completed = || self.peers.iter().filter_map(|entry| Some((entry.peer, entry.completed?)));
        put_varint(out, self.generation.into());
        put_varint(out, completed().count() as u64);
        for (peer, Baseline { position, generation }) in completed() {
            out.extend_from_slice(&peer.0);
            put_varint(out, position.0);
            put_varint(out, generation.into());
        }
    }

    /// Decodes the result of [`Baselines::encode`].
    ///
    /// # Errors
    ///
    /// Fails if the bytes are truncated or malformed.
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Baselines, DecodeError> {
        let mut baselines = Baselines { generation: decode_generation(reader)?, peers: Vec::new() };
        let count = reader.varint("number of baselines")?;
        if count > PEERS_MAX as u64 {
            return Err(reader.error("number of baselines"));
        }
        for _ in 0..count {
            let peer = HostId(reader.array("peer")?);
            let position = LogPosition(reader.varint("log position")?);
            let completed = Some(Baseline { position, generation: decode_generation(reader)? });
            baselines.peers.reserve_exact(1);
            baselines.peers.push(PeerBaseline { peer, completed, started: None });
        }
        Ok(baselines)
    }
}

/// Decodes the generation of a tree, a baseline or a label.
///
/// # Errors
///
/// Fails if the bytes are truncated or malformed.
pub fn decode_generation(reader: &mut ByteReader<'_>) -> Result<u32, DecodeError> {
    let bad = reader.error("generation");
    u32::try_from(reader.varint("generation")?).map_err(|_| bad)
}
