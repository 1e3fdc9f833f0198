//! Arena for a memtable shard's entries: append-only chunks that are freed with the memtable.
//!
//! An entry consists of a header, the key, the record and spare capacity for the record. They are contiguous,
//! so a lookup costs one cache miss after the tree search. Addresses are 32 bits, which keeps the tree nodes
//! small. The entry of a [`LargeRecord`] has only its header and key.

use super::large::LargeRecord;
use crate::LogPosition;
use dunlin_types::codec::DecodeError;
use dunlin_types::record::CheckedEntry;
use parking_lot::Mutex;

/// Size of an arena's first chunk. Each further chunk doubles in size.
const CHUNK_BYTES_MIN: usize = 1 << 10;
/// Maximum size of a regular chunk. An entry that is larger, because of its key, gets a dedicated chunk.
const CHUNK_BYTES_MAX: usize = 1 << OFFSET_BITS;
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
/// Capacity that marks an entry whose record is the [`LargeRecord`] with the index `record_bytes`.
const IS_LARGE: u32 = u32::MAX;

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
    /// Empty chunks of the maximum regular size.
    free: Mutex<Vec<Vec<u8>>>,
    chunks_max: usize,
}

impl ChunkPool {
    /// Creates a pool that retains at most `bytes_max` bytes.
    pub(crate) fn new(bytes_max: u64) -> ChunkPool {
        let chunks_max = usize::try_from(bytes_max).unwrap_or(usize::MAX) / CHUNK_BYTES_MAX;
        ChunkPool { free: Mutex::default(), chunks_max }
    }

    /// Returns an empty chunk of this capacity.
    fn take(&self, capacity: usize) -> Vec<u8> {
        let recycled = (capacity == CHUNK_BYTES_MAX).then(|| self.free.lock().pop());
        recycled.flatten().unwrap_or_else(|| Vec::with_capacity(capacity))
    }

    /// Moves an arena's full-size chunks into the pool, up to its limit, and frees the rest.
    pub(super) fn recycle(&self, arena: &mut Arena) {
        let mut free = self.free.lock();
        for mut chunk in arena.chunks.drain(..) {
            if chunk.capacity() == CHUNK_BYTES_MAX && free.len() < self.chunks_max {
                chunk.clear();
                free.push(chunk);
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Arena {
    chunks: Vec<Vec<u8>>,
    /// Chunk that receives the next entry, unless that entry needs a dedicated chunk.
    open: Option<usize>,
    large: Vec<LargeRecord>,
    bytes: u64,
}

impl Arena {
    /// Returns the allocated memory in bytes, whether used or not.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Appends an entry. The key and record must be within the engine's size limits. Returns `None` if the arena is full.
    #[expect(clippy::cast_possible_truncation, reason = "keys, records and chunks have size limits")]
    pub(super) fn push(
        &mut self,
        pool: &ChunkPool,
        positions: EntryPositions,
        key: &[u8],
        record: &[u8],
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
                let capacity = doubled.clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX).max(length);
                let chunk = pool.take(capacity);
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
        let record_capacity = (length - HEADER_BYTES - key.len()) as u32;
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

    /// Returns an entry's header, its key, and the rest of its chunk, which begins with the record unless that
    /// is large.
    #[inline(always)]
    pub(super) fn entry(&self, at: ArenaAddress) -> (ArenaEntryHeader, &[u8], &[u8]) {
        let entry = self.chunks[at.chunk()][at.offset()..].split_first_chunk();
        let (header, rest) = entry.expect("an arena address must point at an entry header");
        let header = ArenaEntryHeader::read(header);
        let (key, rest) = rest.split_at(header.key_bytes.into());
        (header, key, rest)
    }

    #[inline]
    pub(super) fn large(&self, header: &ArenaEntryHeader) -> Option<&LargeRecord> {
        (header.capacity == IS_LARGE).then(|| &self.large[header.record_bytes as usize])
    }

    /// Makes `record` that of the entry with this header, which the caller must then store.
    pub(super) fn attach(&mut self, header: &mut ArenaEntryHeader, record: LargeRecord) {
        header.capacity = IS_LARGE;
        header.record_bytes = u32::try_from(self.large.len()).expect("entries have 32-bit addresses");
        self.bytes += record.peak_bytes as u64;
        self.large.push(record);
    }

    /// Calls [`LargeRecord::merge`] for an entry that has such a record.
    pub(super) fn merge_large(
        &mut self,
        header: &ArenaEntryHeader,
        record: &CheckedEntry<'_>,
    ) -> Result<bool, DecodeError> {
        let large = &mut self.large[header.record_bytes as usize];
        let before = large.peak_bytes;
        let has_changed = large.merge(record)?;
        self.bytes += (large.peak_bytes - before) as u64;
        Ok(has_changed)
    }

    /// Returns an entry's record, after merging its operands if it has any.
    #[inline]
    pub(super) fn record(&self, at: ArenaAddress, header: &ArenaEntryHeader) -> &[u8] {
        if let Some(large) = self.large(header) {
            return large.bytes();
        }
        let from = at.offset() + HEADER_BYTES + header.key_bytes as usize;
        &self.chunks[at.chunk()][from..][..header.record_bytes as usize]
    }

    /// Overwrites an entry's record with one that fits its capacity.
    pub(super) fn set_record(&mut self, at: ArenaAddress, header: &ArenaEntryHeader, record: &[u8]) {
        debug_assert!(
            header.capacity != IS_LARGE && record.len() <= header.capacity as usize,
            "a record must not overwrite the next entry"
        );
        let from = at.offset() + HEADER_BYTES + header.key_bytes as usize;
        self.chunks[at.chunk()][from..][..record.len()].copy_from_slice(record);
    }
}
