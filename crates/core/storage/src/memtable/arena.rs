//! Arena for a memtable shard's entries: append-only chunks that are freed with the memtable.
//!
//! An entry consists of a header, the key, the record and spare capacity for the record. They are contiguous,
//! so a lookup costs one cache miss after the tree search. Addresses are 32 bits, which keeps the tree nodes
//! small.

use crate::LogPosition;
use bytes::Bytes;
use dunlin_types::codec::{ByteReader, put_bytes};
use dunlin_types::record::LwwRecord;
use dunlin_types::record::raw::{RecordView, latest_value};
use dunlin_types::{Hlc, Record};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::OnceLock;

/// Size of an arena's first chunk. Each further chunk doubles in size.
const CHUNK_BYTES_MIN: usize = 1 << 10;
/// Maximum size of a regular chunk. A larger entry gets a dedicated chunk.
pub(super) const CHUNK_BYTES_MAX: usize = 1 << OFFSET_BITS;
const OFFSET_BITS: u32 = 16;
/// Base-2 logarithm of the entry alignment.
const ALIGNMENT_BITS: u32 = 3;
const CHUNK_SHIFT: u32 = OFFSET_BITS - ALIGNMENT_BITS;
/// Maximum number of chunks per arena, equivalent to 32 GiB.
const CHUNKS_MAX: usize = (1 << (u32::BITS - CHUNK_SHIFT)) - 1;

/// Address of an entry in an arena: chunk number and offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ArenaAddress(u32);

impl ArenaAddress {
    fn chunk(self) -> usize {
        (self.0 >> CHUNK_SHIFT) as usize
    }

    fn offset(self) -> usize {
        ((self.0 & ((1 << CHUNK_SHIFT) - 1)) << ALIGNMENT_BITS) as usize
    }
}

/// Log positions of a memtable entry, or of one write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct EntryPositions {
    /// End of the last synced write, for which readers wait; zero if there is none.
    pub(super) visible: LogPosition,
    /// Last byte of the last write that changed the record.
    pub(super) changed: LogPosition,
}

/// Header that precedes the key and record of an arena entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ArenaEntryHeader {
    pub(super) positions: EntryPositions,
    pub(super) record_bytes: u32,
    /// Maximum record size that fits without relocating the entry; at least `record_bytes`.
    pub(super) capacity: u32,
    pub(super) key_bytes: u16,
}

const HEADER_BYTES: usize = 26;
/// Capacity that marks an entry whose record is the [`OperandRow`] with the index `record_bytes`.
const HAS_OPERANDS: u32 = u32::MAX;

impl ArenaEntryHeader {
    fn write(&self, out: &mut [u8]) {
        out[..8].copy_from_slice(&self.positions.visible.0.to_le_bytes());
        out[8..12].copy_from_slice(&self.record_bytes.to_le_bytes());
        out[12..16].copy_from_slice(&self.capacity.to_le_bytes());
        out[16..18].copy_from_slice(&self.key_bytes.to_le_bytes());
        out[18..26].copy_from_slice(&self.positions.changed.0.to_le_bytes());
    }

    #[inline]
    fn read(bytes: &[u8; HEADER_BYTES]) -> ArenaEntryHeader {
        let read_u32 =
            |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        let position = |at| LogPosition(u64::from(read_u32(at)) | u64::from(read_u32(at + 4)) << 32);
        ArenaEntryHeader {
            positions: EntryPositions { visible: position(0), changed: position(18) },
            record_bytes: read_u32(8),
            capacity: read_u32(12),
            key_bytes: u16::from_le_bytes([bytes[16], bytes[17]]),
        }
    }
}

/// Pool of chunks from flushed memtables, for reuse by new ones. The OS zeroes fresh memory page by page,
/// which costs more than an insert.
pub(crate) struct ChunkPool {
    free: Mutex<FreeChunks>,
    bytes_max: u64,
}

#[derive(Default)]
struct FreeChunks {
    /// Empty chunks, oldest first.
    chunks: VecDeque<Vec<u8>>,
    /// Sum of their capacities.
    bytes: u64,
}

impl ChunkPool {
    /// Creates a pool that retains at most `bytes_max` bytes.
    pub(crate) fn new(bytes_max: u64) -> ChunkPool {
        ChunkPool { free: Mutex::default(), bytes_max }
    }

    /// Removes a chunk of this capacity, if there is one. A dedicated chunk may be up to an eighth larger.
    fn take(&self, capacity: usize) -> Option<Vec<u8>> {
        let suitable = capacity..=capacity + capacity.checked_sub(CHUNK_BYTES_MAX)? / 8;
        let mut free = self.free.lock();
        let index = free.chunks.iter().rposition(|chunk| suitable.contains(&chunk.capacity()))?;
        let chunk = free.chunks.remove(index)?;
        free.bytes -= chunk.capacity() as u64;
        Some(chunk)
    }

    /// Moves an arena's full-size and dedicated chunks into the pool, and frees the rest. Beyond its limit, the pool
    /// frees its oldest chunks, whose sizes may no longer be needed.
    pub(super) fn recycle(&self, arena: &mut Arena) {
        let mut free = self.free.lock();
        for mut chunk in arena.chunks.drain(..).filter(|chunk| chunk.capacity() >= CHUNK_BYTES_MAX) {
            chunk.clear();
            free.bytes += chunk.capacity() as u64;
            free.chunks.push_back(chunk);
        }
        while free.bytes > self.bytes_max
            && let Some(oldest) = free.chunks.pop_front()
        {
            free.bytes -= oldest.capacity() as u64;
        }
    }
}

#[derive(Default)]
pub(super) struct Arena {
    chunks: Vec<Vec<u8>>,
    /// Chunk that receives the next entry, unless that entry needs a dedicated chunk.
    open: Option<usize>,
    operand_rows: Vec<OperandRow>,
    bytes: u64,
}

impl Arena {
    /// Returns the allocated memory in bytes, whether used or not.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Appends an entry with `spare` bytes of extra record capacity, which must be 0 unless the entry needs a
    /// dedicated chunk. The key and record must be within the engine's size limits. Returns `None` if the
    /// arena is full.
    #[expect(clippy::cast_possible_truncation, reason = "keys, records and chunks have size limits")]
    pub(super) fn push(
        &mut self,
        pool: &ChunkPool,
        positions: EntryPositions,
        key: &[u8],
        record: &[u8],
        spare: usize,
    ) -> Option<ArenaAddress> {
        let length = (HEADER_BYTES + key.len() + record.len()).next_multiple_of(1 << ALIGNMENT_BITS);
        let has_space = |number: &usize| {
            let chunk: &Vec<u8> = &self.chunks[*number];
            chunk.capacity() - chunk.len() >= length
        };
        let number = match self.open.filter(has_space) {
            Some(number) => number,
            None if self.chunks.len() == CHUNKS_MAX => return None,
            None => {
                let doubled = self.open.map_or(CHUNK_BYTES_MIN, |number| self.chunks[number].capacity() * 2);
                let capacity = doubled.clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX).max(length + spare);
                let chunk = pool.take(capacity).unwrap_or_else(|| Vec::with_capacity(capacity));
                self.bytes += chunk.capacity() as u64;
                self.chunks.push(chunk);
                self.chunks.len() - 1
            }
        };

        // A dedicated chunk takes no further entries, whose offsets would not fit into an address.
        if length <= CHUNK_BYTES_MAX {
            self.open = Some(number);
        }

        let chunk = &mut self.chunks[number];
        let start = chunk.len();
        debug_assert!(start < CHUNK_BYTES_MAX, "the offset must fit into an address");
        let record_capacity = (length + spare - HEADER_BYTES - key.len()) as u32;
        let header = ArenaEntryHeader {
            positions,
            record_bytes: record.len() as u32,
            capacity: record_capacity,
            key_bytes: key.len() as u16,
        };

        let mut bytes = [0; HEADER_BYTES];
        header.write(&mut bytes);
        chunk.extend_from_slice(&bytes);
        chunk.extend_from_slice(key);
        chunk.extend_from_slice(record);
        chunk.resize(start + length, 0);
        Some(ArenaAddress((number as u32) << CHUNK_SHIFT | (start as u32) >> ALIGNMENT_BITS))
    }

    /// Frees the memory of a relocated entry if it had a dedicated chunk.
    pub(super) fn free_dedicated(&mut self, at: ArenaAddress) {
        let chunk = &mut self.chunks[at.chunk()];
        if chunk.capacity() > CHUNK_BYTES_MAX {
            self.bytes -= chunk.capacity() as u64;
            *chunk = Vec::new();
        }
    }

    #[inline]
    pub(super) fn header(&self, at: ArenaAddress) -> ArenaEntryHeader {
        self.entry(at).0
    }

    pub(super) fn set_header(&mut self, at: ArenaAddress, header: &ArenaEntryHeader) {
        header.write(&mut self.chunks[at.chunk()][at.offset()..]);
    }

    #[inline]
    pub(super) fn key(&self, at: ArenaAddress) -> &[u8] {
        self.entry(at).1
    }

    /// Returns an entry's header, its key, and the rest of its chunk, which begins with the record unless the entry has
    /// operands.
    #[inline(always)]
    pub(super) fn entry(&self, at: ArenaAddress) -> (ArenaEntryHeader, &[u8], &[u8]) {
        let entry = self.chunks[at.chunk()][at.offset()..].split_first_chunk();
        let (header, rest) = entry.expect("an arena address must point at an entry header");
        let header = ArenaEntryHeader::read(header);
        let (key, rest) = rest.split_at(header.key_bytes.into());
        (header, key, rest)
    }

    #[inline]
    pub(super) fn operand_row(&self, header: &ArenaEntryHeader) -> Option<&OperandRow> {
        (header.capacity == HAS_OPERANDS).then(|| &self.operand_rows[header.record_bytes as usize])
    }

    /// Makes `row` the record of the entry with this header, which the caller must then store.
    pub(super) fn attach(&mut self, header: &mut ArenaEntryHeader, row: OperandRow) {
        let index = u32::try_from(self.operand_rows.len()).expect("entries have 32-bit addresses");
        header.capacity = HAS_OPERANDS;
        header.record_bytes = index;
        self.operand_rows.push(row);
    }

    /// Adds an operand to an entry that has an [`OperandRow`].
    pub(super) fn push_operand(&mut self, header: &ArenaEntryHeader, record: &[u8], view: &RecordView) {
        let row = &mut self.operand_rows[header.record_bytes as usize];
        let before = row.peak_bytes;
        row.push(record, view);
        self.bytes += (row.peak_bytes - before) as u64;
    }

    /// Returns an entry's record, after merging its operands if it has any.
    #[inline]
    pub(super) fn record(&self, at: ArenaAddress, header: &ArenaEntryHeader) -> &[u8] {
        if let Some(row) = self.operand_row(header) {
            return row.record();
        }
        let from = at.offset() + HEADER_BYTES + header.key_bytes as usize;
        &self.chunks[at.chunk()][from..][..header.record_bytes as usize]
    }

    /// Overwrites an entry's record with one that fits its capacity.
    pub(super) fn set_record(&mut self, at: ArenaAddress, header: &ArenaEntryHeader, record: &[u8]) {
        debug_assert!(
            header.capacity != HAS_OPERANDS && record.len() <= header.capacity as usize,
            "a record must not overwrite the next entry"
        );
        let from = at.offset() + HEADER_BYTES + header.key_bytes as usize;
        let chunk = &mut self.chunks[at.chunk()];
        // Spare capacity is uninitialised, so the chunk may have to be extended first.
        chunk.resize(chunk.len().max(from + record.len()), 0);
        chunk[from..][..record.len()].copy_from_slice(record);
    }
}

/// Size of the operands, as a multiple of the row's, at which a write merges them. An operand with one small
/// element is about four times as large as that element within the row.
const OPERANDS_TO_BASE_MAX: usize = 2;

/// A row whose writes are kept as merge operands, as in RocksDB, so that adding an element to a collection does not
/// rewrite the collection.
///
/// The operands are merged once their size is a fixed multiple of the row's, which makes the bytes copied per
/// write constant on average. A read merges them too, and keeps the result for later reads and writes.
pub(super) struct OperandRow {
    base: Bytes,
    /// Encoded records, each preceded by its length.
    operands: Vec<u8>,
    /// Result of merging the base and all operands, if a read has needed it.
    merged: OnceLock<Bytes>,
    /// Range that contains all write times.
    pub(super) written: RangeInclusive<Hlc>,
    /// Most memory that the row has needed so far, including `merged`, in bytes.
    pub(super) peak_bytes: usize,
}

impl OperandRow {
    pub(super) fn new(base: &[u8], view: &RecordView) -> OperandRow {
        let base = Bytes::copy_from_slice(base);
        let written = view.written_min..=view.written_max;
        OperandRow { base, operands: Vec::new(), merged: OnceLock::new(), written, peak_bytes: 0 }
    }

    /// Adds a record, of which `view` was parsed.
    pub(super) fn push(&mut self, record: &[u8], view: &RecordView) {
        if let Some(merged) = self.merged.take() {
            self.base = merged;
            self.operands = Vec::new();
        }
        put_bytes(&mut self.operands, record);
        if self.operands.len() >= self.base.len() * OPERANDS_TO_BASE_MAX {
            self.base = self.merge();
            self.operands = Vec::new();
        }
        self.written =
            view.written_min.min(*self.written.start())..=view.written_max.max(*self.written.end());
        let bytes =
            size_of::<OperandRow>() + self.base.len() + self.operands.capacity() + self.unmerged_bytes();
        self.peak_bytes = self.peak_bytes.max(bytes);
    }

    /// Returns the size of the base and the operands.
    pub(super) fn unmerged_bytes(&self) -> usize {
        self.base.len() + self.operands.len()
    }

    /// Returns the merged record in canonical encoding.
    pub(super) fn record(&self) -> &[u8] {
        if self.operands.is_empty() { &self.base } else { self.merged.get_or_init(|| self.merge()) }
    }

    fn operands(&self) -> impl Iterator<Item = &[u8]> {
        let mut reader = ByteReader::from_slice(&self.operands);
        std::iter::from_fn(move || reader.slice("operand").ok())
    }

    fn merge(&self) -> Bytes {
        let records = || std::iter::once(&self.base[..]).chain(self.operands());
        let rows = LwwRecord::merge_all(records().filter_map(|record| latest_value(record).ok()?))
            .ok()
            .map(Record::Latest);
        // Records of another kind, and all records if a row is corrupt, are merged in pairs.
        let is_corrupt = rows.is_none();
        let others = records().filter(|record| is_corrupt || record.first() != Some(&Record::LATEST));
        let merged = others.flat_map(Record::decode_slice).chain(rows).reduce(|mut all, next| {
            all.merge(&next);
            all
        });
        merged.map_or_else(|| self.base.clone(), |merged| merged.to_bytes())
    }
}
