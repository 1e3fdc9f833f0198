//! The record that stores an acceptor's state (`docs/internals/formats.md`).
//!
//! It consists of the promise and the accepted proposal. Both begin with their rank in big-endian bytes, so
//! a merge keeps the greater byte string of each, and never decodes the changes.

use crate::codec::{ByteReader, DecodeError, put_bytes, put_varint};
use crate::ids::HostId;
use crate::key::Key;
use crate::limits::KEY_BYTES_MAX;
use crate::paxos::{AcceptorState, Ballot, ChangeSet, PaxosScope, Proposal};
use crate::time::Micros;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Kind byte that starts the encoding.
pub(super) const PAXOS_KIND: u8 = 6;
/// Length of the kind byte and the promised ballot.
const PROMISE_BYTES: usize = 25;
/// Upper bound of the encoded size without the contents of byte strings.
const OVERHEAD_BYTES: usize = 112;

/// A set of changes as it is encoded in a [`PaxosRecord`]. Its contents have not been validated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RawChanges<'a> {
    /// Record for the base table; empty if there is none.
    pub rows: &'a [u8],
    /// Bundle of receipts for the Paxos table; empty if there is none.
    pub receipts: &'a [u8],
}

impl ChangeSet for RawChanges<'_> {
    fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.receipts.is_empty()
    }
}

/// Borrowed view of an encoded [`PaxosRecord`].
#[derive(Debug, Default)]
pub struct PaxosView<'a> {
    /// The acceptor's state.
    pub state: AcceptorState<RawChanges<'a>>,
    /// Partition key and name of the scope, if the state has changes.
    register: Option<(&'a [u8], &'a str)>,
}

impl<'a> PaxosView<'a> {
    /// Parses a record, in a time that does not depend on the size of its changes.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are a record of another kind, malformed or not canonical.
    pub fn parse(bytes: &'a [u8]) -> Result<PaxosView<'a>, DecodeError> {
        let mut reader = ByteReader::from_slice(bytes);
        reader.expect_u8(PAXOS_KIND, "record kind")?;

        let mut view = PaxosView::default();
        view.state.promised = read_ballot(&mut reader)?;
        if reader.remaining() > 0 {
            view.state.accepted = read_proposal(&mut reader)?;
        }
        if view.state.accepted.ballot > view.state.promised {
            return Err(reader.error("proposal: above the promise"));
        }

        if view.state.has_changes() {
            let partition = reader.slice("partition key")?;
            if !(1..=KEY_BYTES_MAX).contains(&partition.len()) {
                return Err(reader.error("partition key"));
            }
            let scope = str::from_utf8(reader.slice("scope")?).map_err(|_| reader.error("scope"))?;
            view.register = Some((partition, scope));
        }
        reader.finish("end of record").map(|()| view)
    }
}

fn read_ballot(reader: &mut ByteReader<'_>) -> Result<Ballot, DecodeError> {
    Ok(Ballot { round: u64::from_be_bytes(reader.array("ballot")?), host: HostId(reader.array("ballot")?) })
}

fn put_ballot(out: &mut Vec<u8>, ballot: Ballot) {
    out.extend_from_slice(&ballot.round.to_be_bytes());
    out.extend_from_slice(&ballot.host.0);
}

fn read_changes<'a>(reader: &mut ByteReader<'a>) -> Result<RawChanges<'a>, DecodeError> {
    Ok(RawChanges { rows: reader.slice("rows")?, receipts: reader.slice("receipts")? })
}

fn read_proposal<'a>(reader: &mut ByteReader<'a>) -> Result<Proposal<RawChanges<'a>>, DecodeError> {
    Ok(Proposal {
        ballot: read_ballot(reader)?,
        step: u64::from_be_bytes(reader.array("step")?),
        written: Micros(reader.varint("write time")?),
        counter: reader.varint("dot counter")?,
        closed: match reader.u8("proposal flags")? {
            flags @ (0 | 1) => flags == 1,
            _ => return Err(reader.error("proposal flags")),
        },
        committed: read_changes(reader)?,
        pending: read_changes(reader)?,
    })
}

/// Returns the promise and the proposal of a valid record.
pub(super) fn parts(record: &[u8]) -> [&[u8]; 2] {
    record.split_at(PROMISE_BYTES).into()
}

/// Returns the [`parts`] of the merge of two valid records.
pub(super) fn merged_parts<'a>(first: &'a [u8], second: &'a [u8]) -> [&'a [u8]; 2] {
    let (first, second) = (parts(first), parts(second));
    [first[0].max(second[0]), first[1].max(second[1])]
}

/// An [`AcceptorState`] in a valid encoding. Cheap to clone.
///
/// Without changes it counts as a tombstone of its [latest time](AcceptorState::latest_time), and is purged
/// like one. With changes it is never purged.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "Bytes")]
pub struct PaxosRecord(Bytes);

impl PaxosRecord {
    /// Creates the state of an acceptor that has promised `ballot` and accepted nothing.
    pub fn promise(ballot: Ballot) -> PaxosRecord {
        let mut out = Vec::with_capacity(PROMISE_BYTES);
        out.push(PAXOS_KIND);
        put_ballot(&mut out, ballot);
        PaxosRecord(out.into())
    }

    pub(super) fn encode(partition: &Key, scope: &PaxosScope, proposal: &Proposal<RawChanges<'_>>) -> Self {
        let Proposal { ballot, step, committed, pending, written, counter, closed } = *proposal;
        let partition = partition.as_bytes();
        let scope = scope.name().as_bytes();
        let strings = [committed.rows, committed.receipts, pending.rows, pending.receipts, partition, scope];
        let strings = if proposal.has_changes() { &strings[..] } else { &strings[..4] };
        let mut out = Vec::with_capacity(OVERHEAD_BYTES + strings.iter().map(|s| s.len()).sum::<usize>());
        out.push(PAXOS_KIND);
        // Accepting a proposal also promises its ballot.
        put_ballot(&mut out, ballot);
        put_ballot(&mut out, ballot);
        out.extend_from_slice(&step.to_be_bytes());
        put_varint(&mut out, written.0);
        put_varint(&mut out, counter);
        out.push(closed.into());
        for string in strings {
            put_bytes(&mut out, string);
        }
        PaxosRecord(out.into())
    }

    /// Returns the encoding, including the kind byte.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    fn view(&self) -> PaxosView<'_> {
        PaxosView::parse(&self.0).expect("every constructor produces a valid encoding")
    }

    /// Returns the state without decoding its changes.
    pub fn summary(&self) -> AcceptorState<RawChanges<'_>> {
        self.view().state
    }

    /// Returns the partition key and the scope of the register, which only a state with changes stores.
    pub fn register(&self) -> Option<(Key, PaxosScope)> {
        let (partition, scope) = self.view().register?;
        let scope = if scope.is_empty() { PaxosScope::Global } else { PaxosScope::Local(scope.into()) };
        Some((Key::new(partition.to_vec()).ok()?, scope))
    }

    /// Keeps the higher promise and the higher proposal of both states of a register. Because states merge, they can
    /// be repaired and streamed like rows.
    pub fn merge(&mut self, other: &PaxosRecord) {
        match merged_parts(&self.0, &other.0) {
            merged if merged == parts(&self.0) => {}
            merged if merged == parts(&other.0) => self.0 = other.0.clone(),
            merged => self.0 = merged.concat().into(),
        }
        debug_assert!(
            PaxosView::parse(&self.0).is_ok(),
            "invariant V6: no merge puts a proposal above the promise"
        );
    }
}

/// The state of an acceptor that has never voted.
impl Default for PaxosRecord {
    fn default() -> PaxosRecord {
        static NONE: [u8; PROMISE_BYTES] = {
            let mut bytes = [0; PROMISE_BYTES];
            bytes[0] = PAXOS_KIND;
            bytes
        };
        PaxosRecord(Bytes::from_static(&NONE))
    }
}

/// Validates an encoded record like [`PaxosView::parse`], without copying it.
impl TryFrom<Bytes> for PaxosRecord {
    type Error = DecodeError;

    fn try_from(bytes: Bytes) -> Result<PaxosRecord, DecodeError> {
        PaxosView::parse(&bytes)?;
        Ok(PaxosRecord(bytes))
    }
}
