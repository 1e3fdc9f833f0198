//! Ballots, and the state and storage keys of a Paxos register whose value is a set of changes. The rules that change
//! it are in the `dunlin-paxos` crate, and it is stored as a [`PaxosRecord`](crate::record::PaxosRecord).

use crate::cluster_time::LEASE_ERROR_MAX;
use crate::ids::HostId;
use crate::partition::key::{ROW, STATICS};
use crate::time::Micros;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Longest time for which a proposer waits for the votes of one round.
pub const ROUND_TIMEOUT_MAX: Duration = Duration::from_secs(10);

const HASH_BYTES: u8 = 16;
const PREFIX_BYTES: usize = 2 + HASH_BYTES as usize;
const CLIENT_TAG: u8 = 0;
const SERVER_TAG: u8 = 1;

/// Paxos ballot number: identifies one attempt of one proposer. A higher ballot preempts a lower one. The default
/// is [`Ballot::NONE`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Ballot {
    /// Round number: a counter for the schema, and microseconds since the Unix epoch for a partition.
    pub round: u64,
    /// Proposer of the ballot; breaks ties between equal rounds.
    pub host: HostId,
}

impl Ballot {
    /// Ballot that is lower than any ballot a proposer uses.
    pub const NONE: Ballot = Ballot { round: 0, host: HostId::NONE };

    /// Length of a ballot's [encoding](Self::to_bytes).
    pub const BYTES: usize = 24;

    /// Returns the round in big-endian bytes, and then the host. These bytes sort as ballots do.
    #[inline]
    pub fn to_bytes(self) -> [u8; Ballot::BYTES] {
        concat(&self.round.to_be_bytes(), &self.host.0)
    }

    /// Reverses [`Self::to_bytes`].
    #[inline]
    pub fn from_bytes(bytes: [u8; Ballot::BYTES]) -> Ballot {
        let [a, b, c, d, e, f, g, h, host @ ..] = bytes;
        Ballot { round: u64::from_be_bytes([a, b, c, d, e, f, g, h]), host: HostId(host) }
    }

    /// Returns the ballot of `host` for the following round.
    pub fn next(self, host: HostId) -> Ballot {
        Ballot { round: self.round.saturating_add(1), host }
    }

    /// Returns whether a partition's ballot is further ahead of `time` than the clocks of proposers can differ.
    pub fn is_ahead_of(self, time: Micros) -> bool {
        Duration::from_micros(self.round.saturating_sub(time.0)) > LEASE_ERROR_MAX
    }
}

/// Changes to replicated data. Applying them must be idempotent and commutative. The default is the empty
/// set.
pub trait ChangeSet: Clone + Default {
    /// Returns whether the set has no changes.
    fn is_empty(&self) -> bool;
}

/// Position of a change among those of its register.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangeVersion {
    /// Write time, and fencing token.
    pub written: Micros,
    /// Counter of its dot in a `siblings` table. It rises whatever the clocks do, also across purges.
    pub counter: u64,
}

/// Value of a register: the changes that a quorum may not have applied yet. The default stands for "no
/// proposal", and precedes every other.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Proposal<C> {
    /// Ballot under which it was proposed.
    pub ballot: Ballot,
    /// Position among the proposals of that ballot, from 0.
    pub step: u64,
    /// Changes that are known to be decided. An acceptor applies them when it receives the proposal.
    pub committed: C,
    /// Changes that are decided once a quorum accepts this proposal. An acceptor never applies them.
    pub pending: C,
    /// Write time of the register's latest change.
    pub written: Micros,
    /// Counter of that change's dot in a `siblings` table. Unlike the write time, it always exceeds the ballot.
    pub counter: u64,
    /// Whether this is the last proposal of its ballot. Such a proposal has no changes.
    pub closed: bool,
}

impl<C: ChangeSet> Proposal<C> {
    /// Returns the key that identifies and orders the proposals of a register.
    pub fn rank(&self) -> (Ballot, u64) {
        (self.ballot, self.step)
    }

    /// Returns whether the proposal has committed or pending changes.
    pub fn has_changes(&self) -> bool {
        !self.committed.is_empty() || !self.pending.is_empty()
    }
}

/// An acceptor's state for one register. The default is that of an acceptor that has never voted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AcceptorState<C> {
    /// Highest ballot promised; never lower than that of `accepted`.
    pub promised: Ballot,
    /// Highest proposal accepted.
    pub accepted: Proposal<C>,
}

impl<C: ChangeSet> AcceptorState<C> {
    /// Returns whether the accepted proposal has changes. Such a state must never be purged.
    pub fn has_changes(&self) -> bool {
        self.accepted.has_changes()
    }

    /// Returns the latest time in the state. The ballot floor must reach it before the state is purged.
    pub fn latest_time(&self) -> Micros {
        Micros(self.promised.round.max(self.accepted.counter)).max(self.accepted.written)
    }
}

/// The replicas that vote on a register. A partition has an independent register for each scope.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum PaxosScope {
    /// All replicas.
    Global,
    /// The replicas in the data centre with this name, which is not empty.
    Local(Arc<str>),
}

impl PaxosScope {
    /// Returns the id for the part of a request that this scope decides.
    pub fn part_id(&self, request: [u8; 16]) -> [u8; 16] {
        register_key(&request, self).0
    }

    /// Returns the name of the data centre; empty for the global scope.
    pub fn name(&self) -> &str {
        match self {
            PaxosScope::Global => "",
            PaxosScope::Local(name) => name,
        }
    }
}

/// Identifier of a statement, equal in all attempts to execute it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum ReceiptId {
    /// The client's request id.
    Client([u8; 16]),
    /// An id generated by the node that received the statement. Such ids sort by time, so their receipts are
    /// appended to the register, and a lookup skips the SSTables from before `issued`.
    Server {
        /// Time at which the id was generated. A wrong clock only makes lookups slower.
        issued: Micros,
        /// Random number.
        nonce: u64,
    },
}

impl ReceiptId {
    /// Length of a [suffix](Self::suffix).
    pub const SUFFIX_BYTES: usize = 18;

    /// Returns the id as 16 bytes, which do not say who chose it.
    pub fn to_request_id(self) -> [u8; 16] {
        match self {
            ReceiptId::Client(id) => id,
            ReceiptId::Server { issued, nonce } => concat(&issued.0.to_be_bytes(), &nonce.to_be_bytes()),
        }
    }

    /// Returns a lower bound of the write time of the receipt's record, if the id implies one.
    pub fn issued(self) -> Option<Micros> {
        if let ReceiptId::Server { issued, .. } = self { Some(issued) } else { None }
    }

    /// Returns the key suffix of the receipt in its register.
    pub fn suffix(self) -> [u8; ReceiptId::SUFFIX_BYTES] {
        let tag = if self.issued().is_some() { SERVER_TAG } else { CLIENT_TAG };
        concat(&[ROW, tag], &self.to_request_id())
    }

    /// Reverses [`Self::suffix`]; `None` for the suffix of any other record.
    pub fn from_suffix(suffix: &[u8]) -> Option<ReceiptId> {
        match suffix {
            [ROW, CLIENT_TAG, id @ ..] => id.try_into().ok().map(ReceiptId::Client),
            [ROW, SERVER_TAG, id @ ..] => {
                let (&[issued, nonce], []) = id.as_chunks() else { return None };
                let [issued, nonce] = [issued, nonce].map(u64::from_be_bytes);
                Some(ReceiptId::Server { issued: Micros(issued), nonce })
            }
            _ => None,
        }
    }
}

/// Partition key of a register in the Paxos table; see [`register_key`].
///
/// Each register is a [partition](crate::partition::key) under the token of the partition that it orders. Its static
/// row is the acceptor's state, and its rows are receipts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RegisterKey(pub [u8; HASH_BYTES as usize]);

/// Returns the key of a partition's register. It is a hash, because a partition key of the maximum length
/// would leave no space for a request id.
pub fn register_key(partition: &[u8], scope: &PaxosScope) -> RegisterKey {
    let name = scope.name().as_bytes();
    let hash = blake3::hash(&[&(name.len() as u64).to_be_bytes(), name, partition].concat());
    RegisterKey(*hash.as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes"))
}

impl RegisterKey {
    /// Returns the prefix of the register's storage keys, which addresses a bundle of receipts.
    #[inline]
    pub fn prefix(self) -> [u8; PREFIX_BYTES] {
        concat(&[0, HASH_BYTES], &self.0)
    }

    /// Returns the storage key of the acceptor's state.
    #[inline]
    pub fn state(self) -> [u8; PREFIX_BYTES + 1] {
        concat(&self.prefix(), &[STATICS])
    }

    /// Returns the storage key of a receipt.
    pub fn receipt(self, id: &ReceiptId) -> [u8; PREFIX_BYTES + ReceiptId::SUFFIX_BYTES] {
        concat(&self.prefix(), &id.suffix())
    }
}

#[inline]
fn concat<const A: usize, const B: usize, const SUM: usize>(first: &[u8; A], second: &[u8; B]) -> [u8; SUM] {
    const { assert!(A + B == SUM) };
    let mut both = [0; SUM];
    both[..A].copy_from_slice(first);
    both[A..].copy_from_slice(second);
    both
}
