//! Data block format, searchable in place: header, slots, shared key prefix, keys and records, and the log
//! positions of the entries' last changes. These come last, where gets and scans never load them.
//!
//! A slot is one integer with the token in the high bits and the entry offset in the low bits, so the search
//! and the offset lookup share a cache line. Tokens are stored as deltas from the block's first token.
//! Adjacent tokens share their top bits, so delta and offset fit into 8 bytes, except in small tables (12
//! bytes). Linear interpolation between the first and last token predicts the slot. Entries with the same
//! token are then searched by key.
//!
//! The prefix common to all keys of the block is stored once. Restart points, as used in key-ordered blocks,
//! would save nothing more: neighbours in token order are random keys of the table, so any two share only
//! what all share.

use super::boundaries::separator;
use super::search::lower_bound;
use crate::LogPosition;
use crate::checksum::{u32_at, u64_at};
use dunlin_types::Token;
use dunlin_types::codec::{put_varint, varint_bytes};

pub(crate) const HEADER_BYTES: usize = 24;
const NARROW_BYTES: usize = 8;
const WIDE_BYTES: usize = 12;
/// Minimum ratio of a block's size to the separator key after it, so that long keys cannot inflate the index.
const BLOCK_TO_SEPARATOR_MIN: usize = 16;

/// Builder for a data block.
#[derive(Default)]
pub(crate) struct BlockBuilder {
    entries: Vec<BuilderEntry>,
    /// Concatenated keys and records, in insertion order.
    bytes: Vec<u8>,
    /// Length of the prefix shared by all keys.
    prefix: usize,
}

struct BuilderEntry {
    token: u64,
    /// End offset of the key in the builder's `bytes`; the record follows up to `record_end`.
    key_end: usize,
    record_end: usize,
    changed: LogPosition,
}

impl BlockBuilder {
    /// Appends an entry. Entries must be added in (token, key) order.
    pub(crate) fn push(&mut self, token: Token, key: &[u8], record: &[u8], changed: LogPosition) {
        self.prefix = match self.entries.first() {
            None => key.len(),
            Some(first) => {
                let shared = self.bytes[..first.key_end][..self.prefix].iter().zip(key);
                shared.take_while(|(a, b)| a == b).count()
            }
        };
        self.bytes.extend_from_slice(key);
        let key_end = self.bytes.len();
        self.bytes.extend_from_slice(record);
        self.entries.push(BuilderEntry { token: token.0, key_end, record_end: self.bytes.len(), changed });
    }

    /// Returns the approximate uncompressed size of the block.
    pub(crate) fn bytes(&self) -> usize {
        HEADER_BYTES + self.entries.len() * (NARROW_BYTES + 1) + self.bytes.len()
    }

    /// Returns whether a block that should have `block_bytes` ends before the entry with this token and key.
    #[inline]
    pub(crate) fn is_full(&self, block_bytes: usize, token: Token, key: &[u8]) -> bool {
        self.bytes() >= block_bytes
            && (self.last() != Some(token)
                || self.bytes() >= separator(self.last_key(), key).len() * BLOCK_TO_SEPARATOR_MIN)
    }

    pub(crate) fn count(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn first(&self) -> Option<Token> {
        self.entries.first().map(|e| Token(e.token))
    }

    pub(crate) fn last(&self) -> Option<Token> {
        self.entries.last().map(|e| Token(e.token))
    }

    /// Returns the key of the last entry; empty if there is none.
    pub(crate) fn last_key(&self) -> &[u8] {
        let Some((last, others)) = self.entries.split_last() else { return &[] };
        &self.bytes[others.last().map_or(0, |before| before.record_end)..last.key_end]
    }

    /// Writes the uncompressed block to `out` and resets the builder, which must not be empty.
    pub(crate) fn take(&mut self, out: &mut Vec<u8>) {
        self.take_with(&[], out);
    }

    /// Like [`BlockBuilder::take`], and appends `record` to the last entry. A record that
    /// [fills a block](fills_block) is then copied only once.
    #[expect(clippy::cast_possible_truncation, reason = "a logarithm is below 256")]
    pub(crate) fn take_with(&mut self, record: &[u8], out: &mut Vec<u8>) {
        out.clear();
        let (first, last) = self.first().zip(self.last()).map_or((0, 0), |(f, l)| (f.0, l.0));
        let count = self.entries.len();
        let span = last - first;

        let mut offsets = Vec::with_capacity(count + 1);
        let mut data_bytes = 0;
        for (suffix_bytes, stored) in self.stored_entries() {
            offsets.push(data_bytes);
            data_bytes += varint_bytes(suffix_bytes) + stored.len();
        }
        data_bytes += record.len();
        offsets.push(data_bytes);

        let log = data_bytes.checked_ilog2().map_or(1, |log| log + 1);
        // Use narrow slots if the largest token delta and offset fit into 64 bits together; 0 selects wide
        // slots.
        let offset_bits = if span >> (64 - log) == 0 { log as u8 } else { 0 };
        let changed_max = self.entries.iter().map(|e| e.changed.0).max().unwrap_or(0);
        let position_bytes = (u64::BITS - changed_max.leading_zeros()).div_ceil(8) as usize;
        let header = header(count, self.prefix, offset_bits, position_bytes, Token(first), span);
        out.extend_from_slice(
            &header.expect("a block must be smaller than 4 GiB and its key prefix shorter than 64 KiB"),
        );

        let width = slot_bytes(offset_bits);
        out.resize(HEADER_BYTES + (count + 1) * width, 0);
        let tokens = self.entries.iter().map(|e| e.token - first).chain([span]);
        for (slot, (token, offset)) in out[HEADER_BYTES..].chunks_exact_mut(width).zip(tokens.zip(offsets)) {
            put_slot(slot, offset_bits, token, offset);
        }

        out.reserve(self.prefix + data_bytes + count * position_bytes);
        out.extend_from_slice(&self.bytes[..self.prefix]);
        for (suffix_bytes, stored) in self.stored_entries() {
            put_varint(out, suffix_bytes);
            out.extend_from_slice(stored);
        }
        out.extend_from_slice(record);
        for entry in &self.entries {
            out.extend_from_slice(&entry.changed.0.to_le_bytes()[..position_bytes]);
        }

        self.entries.clear();
        self.bytes.clear();
    }

    /// Returns the length of each entry's key suffix, and that suffix followed by the record.
    fn stored_entries(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let mut end = 0;
        self.entries.iter().map(move |entry| {
            let start = std::mem::replace(&mut end, entry.record_end) + self.prefix;
            ((entry.key_end - start) as u64, &self.bytes[start..end])
        })
    }
}

/// Returns whether a block with this entry [is full](BlockBuilder::is_full), whichever entry follows.
pub(crate) fn fills_block(block_bytes: usize, key: &[u8], record: &[u8]) -> bool {
    record.len() >= block_bytes.max((key.len() + 1) * BLOCK_TO_SEPARATOR_MIN)
}

/// Encodes the header of a block whose last token is `span` above its first. Returns `None` if a count or
/// size is too large.
pub(crate) fn header(
    count: usize,
    prefix: usize,
    offset_bits: u8,
    position_bytes: usize,
    first: Token,
    span: u64,
) -> Option<[u8; HEADER_BYTES]> {
    let slope = (u128::from(count as u64) << 64) / (u128::from(span) + 1);
    let mut header = [0; HEADER_BYTES];
    header[..4].copy_from_slice(&u32::try_from(count).ok()?.to_le_bytes());
    header[4..6].copy_from_slice(&u16::try_from(prefix).ok()?.to_le_bytes());
    header[6] = offset_bits;
    header[7] = u8::try_from(position_bytes).ok()?;
    header[8..16].copy_from_slice(&first.0.to_le_bytes());
    header[16..].copy_from_slice(&u64::try_from(slope).unwrap_or(u64::MAX).to_le_bytes());
    Some(header)
}

/// Returns the size in bytes of a slot, which holds one entry's token delta and offset.
pub(crate) fn slot_bytes(offset_bits: u8) -> usize {
    if offset_bits == 0 { WIDE_BYTES } else { NARROW_BYTES }
}

/// Writes a slot of [`slot_bytes`] bytes: the entry's token delta from the first token, and its offset.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "a block is smaller than 4 GiB")]
pub(crate) fn put_slot(slot: &mut [u8], offset_bits: u8, delta: u64, offset: usize) {
    if offset_bits == 0 {
        slot[..8].copy_from_slice(&delta.to_le_bytes());
        slot[8..].copy_from_slice(&(offset as u32).to_le_bytes());
    } else {
        slot.copy_from_slice(&(delta << offset_bits | offset as u64).to_le_bytes());
    }
}

/// Offsets of an entry within its block. The key is the block's shared prefix followed by the suffix.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct BlockEntryOffsets {
    pub(crate) token: Token,
    /// Start of the key suffix, which ends at `record`.
    pub(crate) suffix: usize,
    /// Start of the record, which ends at `end`.
    pub(crate) record: usize,
    pub(crate) end: usize,
}

/// Decoded header of a data block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct BlockHeader {
    count: usize,
    first: u64,
    slope: u64,
    /// Number of bits that hold the entry offset in each 8-byte slot (token delta and offset); 0 means that
    /// the block uses 12-byte slots.
    offset_bits: u32,
    /// Size of each log position, in bytes.
    position_bytes: u8,
    prefix: usize,
    data: usize,
}

impl BlockHeader {
    /// Parses only the block header, which is one cache line. Returns `None` if the bytes cannot be a block.
    #[inline]
    pub(crate) fn parse(bytes: &[u8]) -> Option<BlockHeader> {
        let header = bytes.first_chunk::<HEADER_BYTES>()?;
        let count = u32_at(header, 0)? as usize;
        let prefix_bytes = usize::from(u16::from_le_bytes([header[4], header[5]]));
        let offset_bits = u32::from(header[6]);
        let width = slot_bytes(header[6]);
        let prefix = HEADER_BYTES.checked_add((count + 1).checked_mul(width)?)?;
        let data = prefix.checked_add(prefix_bytes)?;
        if count == 0 || offset_bits >= 64 || header[7] > 8 || data > bytes.len() {
            return None;
        }

        Some(BlockHeader {
            count,
            first: u64_at(header, 8)?,
            slope: u64_at(header, 16)?,
            offset_bits,
            position_bytes: header[7],
            prefix,
            data,
        })
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Combines the header with the bytes it was parsed from.
    #[inline]
    pub(crate) fn with_bytes<'a>(&self, bytes: &'a [u8]) -> Block<'a> {
        Block { shape: *self, bytes }
    }
}

/// Uncompressed data block, ready to be searched. Trailing bytes after the block are ignored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Block<'a> {
    shape: BlockHeader,
    bytes: &'a [u8],
}

impl<'a> Block<'a> {
    /// Parses a block without validating its entries; see [`BlockHeader::parse`].
    #[inline]
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Block<'a>> {
        Some(BlockHeader::parse(bytes)?.with_bytes(bytes))
    }

    /// Parses and fully validates a block. Returns `None` unless the entries are in order, the tokens match
    /// the header, and there are no trailing bytes.
    pub(crate) fn check(bytes: &'a [u8]) -> Option<Block<'a>> {
        let block = Block::parse(bytes)?;
        let shape = block.shape;
        let mut before: Option<(Token, &[u8])> = None;
        for i in 0..shape.count {
            let place = block.entry(i)?;
            let entry = (place.token, &bytes[place.suffix..place.record]);
            let empty = shape.data - shape.prefix + entry.1.len() == 0;
            if empty || before.is_some_and(|before| before >= entry) {
                return None;
            }
            before = Some(entry);
        }
        let (span, end) = block.slot(shape.count)?;
        let end = end + block.positions()?.len();
        let starts = block.slot(0)? == (0, 0);
        (starts && end == bytes.len() - shape.data && before?.0.0 - shape.first == span).then_some(block)
    }

    pub(crate) fn count(&self) -> usize {
        self.shape.count
    }

    /// Returns the number of offset bits per slot, as stored in the header.
    #[expect(clippy::cast_possible_truncation, reason = "a logarithm is below 256")]
    pub(crate) fn offset_bits(&self) -> u8 {
        self.shape.offset_bits as u8
    }

    /// Returns the prefix shared by all keys of the block.
    #[inline]
    pub(crate) fn prefix(&self) -> &'a [u8] {
        self.bytes.get(self.shape.prefix..self.shape.data).unwrap_or_default()
    }

    #[inline]
    fn narrow(&self) -> &'a [[u8; NARROW_BYTES]] {
        self.bytes.get(HEADER_BYTES..self.shape.prefix).unwrap_or_default().as_chunks().0
    }

    /// Returns the token delta and offset of slot `i`. The last slot is a sentinel that marks the end of the
    /// entries.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    fn slot(&self, i: usize) -> Option<(u64, usize)> {
        let bits = self.shape.offset_bits;
        if bits == 0 {
            let slot = self.bytes.get(HEADER_BYTES + i * WIDE_BYTES..self.shape.prefix)?;
            return Some((u64_at(slot, 0)?, u32_at(slot, 8)? as usize));
        }
        let slot = u64::from_le_bytes(*self.narrow().get(i)?);
        Some((slot >> bits, (slot & ((1 << bits) - 1)) as usize))
    }

    /// Returns the offsets of entry `i`, which must be below `count`, or `None` if the block is malformed.
    #[inline(always)]
    pub(crate) fn entry(&self, i: usize) -> Option<BlockEntryOffsets> {
        let ((token, from), (_, to)) = self.slot(i).zip(self.slot(i + 1))?;
        let from = self.shape.data.checked_add(from)?;
        let end = self.shape.data.checked_add(to)?;
        let entry = self.bytes.get(from..end)?;
        let (&low, rest) = entry.split_first()?;
        let (key_bytes, suffix) =
            if low < 0x80 { (low.into(), from + 1) } else { long_key(low, rest, from)? };
        let record = suffix + key_bytes;
        (record <= end).then_some(BlockEntryOffsets {
            token: Token(self.shape.first.checked_add(token)?),
            suffix,
            record,
            end,
        })
    }

    /// Returns the token and record of entry `i`, and copies its key to `key`. Returns `None` if there is no such entry.
    #[inline]
    pub(crate) fn read_entry(&self, i: usize, key: &mut Vec<u8>) -> Option<(Token, &'a [u8])> {
        let place = self.entry(i)?;
        self.prefix().clone_into(key);
        key.extend_from_slice(&self.bytes[place.suffix..place.record]);
        Some((place.token, &self.bytes[place.record..place.end]))
    }

    /// Returns the encoded log positions of all entries, or `None` if the block is malformed.
    pub(crate) fn positions(&self) -> Option<&'a [u8]> {
        let BlockHeader { count, data, position_bytes, .. } = self.shape;
        self.bytes.get(data.checked_add(self.slot(count)?.1)?..)?.get(..count * usize::from(position_bytes))
    }

    /// Returns the log position of the last change of entry `i`; zero if the block has none.
    pub(crate) fn changed(&self, i: usize) -> LogPosition {
        let width = usize::from(self.shape.position_bytes);
        let stored = self.positions().and_then(|all| all.get(i * width..(i + 1) * width)).unwrap_or_default();
        LogPosition(stored.iter().rfold(0, |high, byte| high << 8 | u64::from(*byte)))
    }

    /// Returns the index of the first entry whose token is at least `token`.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    pub(crate) fn first_at(&self, token: Token) -> usize {
        let BlockHeader { count, first, slope, offset_bits, .. } = self.shape;
        let Some(delta) = token.0.checked_sub(first) else { return 0 };
        let guess = (((u128::from(delta) * u128::from(slope)) >> 64) as usize).min(count - 1);
        if offset_bits == 0 {
            return lower_bound(guess, count, |i| self.slot(i).is_some_and(|(token, _)| token < delta));
        }
        // The delta does not fit into a narrow slot, so the token is greater than all tokens in the block.
        if delta >> (64 - offset_bits) != 0 {
            return count;
        }
        let slots = self.narrow().get(..count).unwrap_or_default();
        let wanted = delta << offset_bits;
        lower_bound(guess, slots.len(), |i| u64::from_le_bytes(slots[i]) < wanted)
    }

    /// Returns the index of the first entry that is not below (`token`, `key`), or of a malformed one.
    pub(crate) fn seek(&self, token: Token, key: &[u8]) -> usize {
        let first = self.first_at(token);
        let suffix = key.strip_prefix(self.prefix());
        if suffix.is_none() && key < self.prefix() {
            return first;
        }
        let is_below = |place: BlockEntryOffsets| {
            place.token == token
                && suffix.is_none_or(|suffix| self.bytes[place.suffix..place.record] < *suffix)
        };
        first + lower_bound(0, self.shape.count - first, |i| self.entry(first + i).is_some_and(is_below))
    }

    /// Looks up the record of a key. The outer `None` means that the block is malformed.
    #[inline]
    pub(crate) fn find(&self, token: Token, key: &[u8]) -> Option<Option<&'a [u8]>> {
        let Some(suffix) = key.strip_prefix(self.prefix()) else { return Some(None) };
        let record_at = |i: usize| {
            if i >= self.shape.count {
                return Some(None);
            }
            let place = self.entry(i)?;
            let is_key = place.token == token && self.bytes.get(place.suffix..place.record)? == suffix;
            Some(is_key.then_some(self.bytes.get(place.record..place.end)?))
        };
        // Without clustering columns, the first entry of the token is the only one.
        match record_at(self.first_at(token))? {
            None => record_at(self.seek(token, key)),
            found => Some(found),
        }
    }
}

/// Decodes a multi-byte varint key length below 2^16. Returns the value and the offset after it.
#[cold]
fn long_key(low: u8, rest: &[u8], from: usize) -> Option<(usize, usize)> {
    let length = usize::from(low & 0x7f) | usize::from(rest.first()? & 0x7f) << 7;
    match (rest[0], rest.get(1)) {
        (..0x80, _) => Some((length, from + 2)),
        (_, Some(&high @ ..=3)) => Some((length | usize::from(high) << 14, from + 3)),
        _ => None,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(crate) fn build(entries: &[(u64, Vec<u8>, Vec<u8>)]) -> Vec<u8> {
        let mut builder = BlockBuilder::default();
        for (token, key, record) in entries {
            builder.push(Token(*token), key, record, LogPosition(*token));
        }
        let mut raw = b"old".to_vec();
        builder.take(&mut raw);
        assert!(builder.first().is_none());
        raw
    }

    pub(crate) fn entries() -> impl Strategy<Value = Vec<(u64, Vec<u8>, Vec<u8>)>> {
        let key = prop::collection::vec(0u8..3, 1..5);
        let record = prop::collection::vec(any::<u8>(), 0..40);
        let prefix = prop::sample::select(vec![0, 1, 7, 130, 20_000]);
        (0u32..64, prefix, prop::collection::btree_map((any::<u64>(), key), record, 1..50)).prop_map(
            |(low, prefix, entries)| {
                // Some cases narrow the token range, so that several keys share a token.
                let entries = entries.into_iter().map(|((token, key), record)| {
                    (token >> low, [&vec![b'p'; prefix][..], &key[..]].concat(), record)
                });
                let mut entries: Vec<_> = entries.collect();
                entries.sort();
                entries.dedup_by(|a, b| (a.0, &a.1) == (b.0, &b.1));
                entries
            },
        )
    }

    proptest! {
        #[test]
        fn block_finds_exactly_the_pushed_entries(entries in entries(), probe: u64, behind in 0usize..20) {
            let mut raw = build(&entries);
            prop_assert!(Block::check(&raw).is_some());
            let length = raw.len();
            raw.resize(length + behind, 0xff);
            prop_assert_eq!(Block::check(&raw).is_some(), behind == 0);
            let block = Block::parse(&raw).unwrap();
            prop_assert_eq!(block.count(), entries.len());
            for (i, (token, key, record)) in entries.iter().enumerate() {
                let place = block.entry(i).unwrap();
                prop_assert_eq!((place.token, block.changed(i)), (Token(*token), LogPosition(*token)));
                prop_assert_eq!([block.prefix(), &raw[place.suffix..place.record]].concat(), &key[..]);
                prop_assert_eq!(block.find(Token(*token), key), Some(Some(&record[..])));
                prop_assert_eq!(block.find(Token(*token), b"qq"), Some(None));
                prop_assert_eq!(block.find(Token(*token), &key[..key.len() - 1]).map(|r| r.is_some()), Some(
                    entries.iter().any(|(t, k, _)| t == token && k[..] == key[..key.len() - 1])));
            }
            let tokens = entries.iter().flat_map(|e| [e.0, e.0.saturating_sub(1), e.0.saturating_add(1)]);
            for probe in tokens.chain([0, u64::MAX, probe]) {
                prop_assert_eq!(block.first_at(Token(probe)), entries.partition_point(|e| e.0 < probe));
            }
        }

        #[test]
        fn last_record_may_be_added_when_the_block_is_taken(entries in entries()) {
            let (mut builder, mut raw) = (BlockBuilder::default(), Vec::new());
            for (n, (token, key, record)) in (1..).zip(&entries) {
                let record = if n == entries.len() { &[][..] } else { &record[..] };
                builder.push(Token(*token), key, record, LogPosition(*token));
            }
            builder.take_with(&entries[entries.len() - 1].2, &mut raw);
            prop_assert_eq!(raw, build(&entries));
        }

        /// A malformed block that passes its checksum must not cause a panic.
        #[test]
        fn malformed_block_does_not_panic(entries in entries(), changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4), cut: prop::sample::Index) {
            let mut raw = build(&entries);
            for (at, byte) in changes {
                let at = at.index(raw.len());
                raw[at] = byte;
            }
            raw.truncate(cut.index(raw.len() * 2));
            let _ = Block::check(&raw);
            if let Some(block) = Block::parse(&raw) {
                for (token, key, _) in &entries {
                    let _ = block.find(Token(*token), key);
                }
            }
        }
    }

    #[test]
    fn slots_are_narrow_while_they_fit() {
        for (span, width) in [(1u64 << 50, NARROW_BYTES), (1 << 57, NARROW_BYTES), (1 << 58, WIDE_BYTES)] {
            // Two entries of 2 + 30 bytes: seven bits of offset.
            let raw = build(&[(5, b"a".to_vec(), vec![1; 30]), (4 + span, b"b".to_vec(), vec![2; 30])]);
            let positions = Block::parse(&raw).unwrap().positions().unwrap();
            assert_eq!(raw.len() - positions.len(), HEADER_BYTES + 3 * width + 64, "{span}");
            assert_eq!(Block::parse(&raw).unwrap().find(Token(4 + span), b"b"), Some(Some(&[2; 30][..])));
        }
    }
}
