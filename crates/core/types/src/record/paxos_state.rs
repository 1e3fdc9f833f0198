//! The record that stores an acceptor's state (`design/formats.md`).
//!
//! It consists of the promise and the accepted proposal. Both begin with their rank in big-endian bytes, so
//! a merge keeps the greater byte string of each, and never decodes the changes.

use crate::codec::{ByteReader, DecodeError, put_bytes, put_varint, varint_bytes};
use crate::key::Key;
use crate::limits::KEY_BYTES_MAX;
use crate::paxos::{AcceptorState, Ballot, ChangeSet, PaxosScope, Proposal};
use crate::time::Micros;
use bytes::Bytes;

/// Kind byte that starts the encoding.
pub(super) const PAXOS_KIND: u8 = 6;
/// Length of the kind byte and the promised ballot.
const PROMISE_BYTES: usize = 1 + Ballot::BYTES;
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

/// The parsed fields that follow those of fixed size. With them, the state is read without another parse.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct ParsedFields {
    written: Micros,
    counter: u64,
    closed: bool,
    /// Offset of the changes; zero if there is no proposal.
    changes_at: u8,
    /// Lengths of the committed rows and receipts, and of the pending ones.
    lengths: [u32; 4],
}

impl ParsedFields {
    /// Validates a record, in a time that does not depend on the size of its changes.
    fn parse(bytes: &[u8]) -> Result<ParsedFields, DecodeError> {
        let mut reader = ByteReader::from_slice(bytes);
        reader.expect_u8(PAXOS_KIND, "record kind")?;
        let promised = Ballot::from_bytes(reader.array("ballot")?);
        if reader.remaining() == 0 {
            return Ok(ParsedFields::default());
        }

        if Ballot::from_bytes(reader.array("ballot")?) > promised {
            return Err(reader.error("proposal: above the promise"));
        }
        reader.array::<8>("step")?;
        let written = Micros(reader.varint("write time")?);
        let counter = reader.varint("dot counter")?;
        let closed = match reader.u8("proposal flags")? {
            flags @ (0 | 1) => flags == 1,
            _ => return Err(reader.error("proposal flags")),
        };

        let changes_at = u8::try_from(bytes.len() - reader.remaining()).expect("the fields so far are short");
        let mut lengths = [0; 4];
        for length in &mut lengths {
            *length = reader.slice("changes")?.len().try_into().map_err(|_| reader.error("changes"))?;
        }
        if lengths != [0; 4] {
            read_register(&mut reader)?;
        }
        reader.finish("end of record").map(|()| ParsedFields {
            written,
            counter,
            closed,
            changes_at,
            lengths,
        })
    }

    /// Returns the committed and the pending changes in the record that was parsed, and the bytes after them.
    #[inline(always)]
    fn changes<'a>(&self, bytes: &'a [u8]) -> Option<(RawChanges<'a>, RawChanges<'a>, &'a [u8])> {
        if self.lengths == [0; 4] {
            return None;
        }
        let mut rest = &bytes[usize::from(self.changes_at)..];
        let mut next = |length: u32| {
            let part;
            (part, rest) = rest[varint_bytes(length.into())..].split_at(length as usize);
            part
        };
        let committed = RawChanges { rows: next(self.lengths[0]), receipts: next(self.lengths[1]) };
        let pending = RawChanges { rows: next(self.lengths[2]), receipts: next(self.lengths[3]) };
        Some((committed, pending, rest))
    }

    /// Returns the state in the record that was parsed.
    #[inline(always)]
    fn state<'a>(&self, bytes: &'a [u8]) -> AcceptorState<RawChanges<'a>> {
        let ParsedFields { written, counter, closed, .. } = *self;
        let (committed, pending, _) = self.changes(bytes).unwrap_or_default();
        let ballot = Ballot::from_bytes(field_at(bytes, PROMISE_BYTES));
        let step = u64::from_be_bytes(field_at(bytes, PROMISE_BYTES + Ballot::BYTES));
        AcceptorState {
            promised: Ballot::from_bytes(field_at(bytes, 1)),
            accepted: Proposal { ballot, step, committed, pending, written, counter, closed },
        }
    }
}

/// Returns a field of fixed size, or zeros if the record ends before it.
#[inline(always)]
fn field_at<const N: usize>(record: &[u8], offset: usize) -> [u8; N] {
    record.get(offset..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}

/// Reads the partition key and the name of the scope.
#[inline]
fn read_register<'a>(reader: &mut ByteReader<'a>) -> Result<(&'a [u8], &'a str), DecodeError> {
    let partition = reader.slice("partition key")?;
    if !(1..=KEY_BYTES_MAX).contains(&partition.len()) {
        return Err(reader.error("partition key"));
    }
    let scope = str::from_utf8(reader.slice("scope")?).map_err(|_| reader.error("scope"))?;
    Ok((partition, scope))
}

/// Returns the state in an encoded [`PaxosRecord`], in a time that does not depend on the size of its changes.
///
/// # Errors
///
/// Fails if the bytes are a record of another kind, malformed or not canonical.
#[inline(always)]
pub fn acceptor_state(bytes: &[u8]) -> Result<AcceptorState<RawChanges<'_>>, DecodeError> {
    Ok(ParsedFields::parse(bytes)?.state(bytes))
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

/// An [`AcceptorState`] in a valid encoding, which is parsed only when the record is created. Cheap to clone.
///
/// Without changes it counts as a tombstone of its [latest time](AcceptorState::latest_time), and is purged
/// like one. With changes it is never purged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PaxosRecord {
    bytes: Bytes,
    fields: ParsedFields,
}

impl PaxosRecord {
    /// Creates the state of an acceptor that has promised `ballot` and accepted nothing.
    pub fn promise(ballot: Ballot) -> PaxosRecord {
        let mut out = Vec::with_capacity(PROMISE_BYTES);
        out.push(PAXOS_KIND);
        out.extend_from_slice(&ballot.to_bytes());
        PaxosRecord { bytes: out.into(), fields: ParsedFields::default() }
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
        out.extend_from_slice(&ballot.to_bytes());
        out.extend_from_slice(&ballot.to_bytes());
        out.extend_from_slice(&step.to_be_bytes());
        put_varint(&mut out, written.0);
        put_varint(&mut out, counter);
        out.push(closed.into());
        for string in strings {
            put_bytes(&mut out, string);
        }
        Bytes::from(out).try_into().expect("a proposal is within the limits of a record")
    }

    /// Returns the encoding, including the kind byte.
    #[inline]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns whether this is the state of an acceptor that has never voted.
    #[inline]
    pub fn is_default(&self) -> bool {
        self.bytes.len() == PROMISE_BYTES && self.summary().promised == Ballot::NONE
    }

    /// Returns the state without decoding its changes.
    #[inline(always)]
    pub fn summary(&self) -> AcceptorState<RawChanges<'_>> {
        self.fields.state(&self.bytes)
    }

    /// Returns the partition key and the scope of the register, which only a state with changes stores.
    pub fn register(&self) -> Option<(Key, PaxosScope)> {
        let (.., rest) = self.fields.changes(&self.bytes)?;
        let (partition, scope) = read_register(&mut ByteReader::from_slice(rest)).ok()?;
        let scope = if scope.is_empty() { PaxosScope::Global } else { PaxosScope::Local(scope.into()) };
        Some((Key::new(partition.to_vec()).ok()?, scope))
    }

    /// Keeps the higher promise and the higher proposal of both states of a register. Because states merge, they can
    /// be repaired and streamed like rows.
    pub fn merge(&mut self, other: &PaxosRecord) {
        let merged = merged_parts(&self.bytes, &other.bytes);
        if merged == parts(&other.bytes) {
            self.clone_from(other);
        } else if merged != parts(&self.bytes) {
            let merged = Bytes::from(merged.concat()).try_into();
            *self = merged.expect("invariant V6: no merge puts a proposal above the promise");
        }
    }
}

/// The state of an acceptor that has never voted.
impl Default for PaxosRecord {
    #[inline]
    fn default() -> PaxosRecord {
        static NONE: [u8; PROMISE_BYTES] = {
            let mut bytes = [0; PROMISE_BYTES];
            bytes[0] = PAXOS_KIND;
            bytes
        };
        PaxosRecord { bytes: Bytes::from_static(&NONE), fields: ParsedFields::default() }
    }
}

/// Validates an encoded record like [`acceptor_state`], without copying it.
impl TryFrom<Bytes> for PaxosRecord {
    type Error = DecodeError;

    #[inline]
    fn try_from(bytes: Bytes) -> Result<PaxosRecord, DecodeError> {
        Ok(PaxosRecord { fields: ParsedFields::parse(&bytes)?, bytes })
    }
}
