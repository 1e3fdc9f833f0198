//! SSTable block index: maps a token and key to the block that may contain them.
//!
//! The index and the Bloom filter are partitioned, as in RocksDB. An *index partition* follows a run of data blocks,
//! and has their boundaries, lengths and Bloom filter. It is about as large as a block, and is cached like one. Only
//! the *top-level index*, which lists the partitions, stays in memory.

use super::block::Block;
use super::boundaries::Boundaries;
use super::cache::{Cache, CacheReservation, CacheSlots, OVERHEAD_BYTES};
use super::footer::BlockHandle;
use super::largest::PartitionSize;
use super::partition_filter::PartitionFilter;
use crate::options::ReadMode;
use dunlin_types::codec::stable;
use dunlin_types::{Hlc, Token, TokenRange};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// An index partition's entry in the top-level index.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct IndexPartitionHandle {
    /// Number of the data block after its last.
    pub(super) end_block: u32,
    /// Offset of its first data block. The last one ends where `part` begins.
    pub(super) data_offset: u64,
    pub(super) part: BlockHandle,
}

/// Top-level index of an SSTable.
pub(super) struct Index {
    pub(super) boundaries: Boundaries,
    pub(super) handles: Box<[IndexPartitionHandle]>,
    /// The SSTable's largest partitions, largest first.
    pub(super) largest: Vec<PartitionSize>,
    pub(super) cached: Arc<CacheSlots<IndexPartition>>,
    /// The memory of all this, in bytes.
    pub(super) reservation: CacheReservation,
}

impl Index {
    /// Decodes a top-level index, whose partitions go into `cache`. Returns `None` unless it is well-formed, and its
    /// partitions are in order and end by the offset `end`.
    pub(super) fn decode(bytes: &[u8], end: u64, cache: &Arc<Cache>) -> Option<Index> {
        let (boundaries, handles, largest): (Boundaries, Box<[IndexPartitionHandle]>, Vec<PartitionSize>) =
            stable::decode(bytes, "index").ok()?;
        let boundaries = boundaries.checked()?;
        let (_, parts_end) = handles.iter().try_fold((0, 0), |(block, offset), handle| {
            let follows =
                block < handle.end_block && (offset..handle.part.offset).contains(&handle.data_offset);
            follows.then_some((handle.end_block, handle.part.end()?))
        })?;
        if handles.len() != boundaries.count() || parts_end > end || !boundaries.start(0)?.1.is_empty() {
            return None;
        }

        let cached = CacheSlots::new(cache, handles.len());
        let listed: usize =
            largest.iter().map(|partition| size_of_val(partition) + partition.key.len()).sum();
        let reservation =
            cache.reserve((boundaries.bytes() + size_of_val(&*handles) + listed) as u64 + cached.bytes());
        Some(Index { boundaries, handles, largest, cached, reservation })
    }

    /// Returns the number of data blocks.
    pub(super) fn blocks(&self) -> usize {
        self.handles.last().map_or(0, |last| last.end_block as usize)
    }

    /// Returns the data blocks of a partition.
    pub(super) fn blocks_of(&self, partition: usize) -> Range<usize> {
        let start = partition.checked_sub(1).map_or(0, |before| self.handles[before].end_block);
        start as usize..self.handles[partition].end_block as usize
    }

    /// Returns the partition that lists a data block; the last one if there is no such block.
    pub(super) fn partition_of(&self, block: usize) -> usize {
        self.handles.partition_point(|handle| handle.end_block as usize <= block).min(self.handles.len() - 1)
    }

    /// Returns the partition and the file offset that lie `fraction` / 2^64 of the way through the data blocks' bytes.
    pub(super) fn offset_at(&self, fraction: u64) -> (usize, u64) {
        let lengths = self.handles.iter().map(|handle| handle.part.offset - handle.data_offset);
        let mut left = ((u128::from(lengths.clone().sum::<u64>()) * u128::from(fraction)) >> 64) as u64;
        let mut partition = 0;
        for length in lengths {
            let Some(rest) = left.checked_sub(length) else { break };
            left = rest;
            partition += 1;
        }
        (partition, self.handles[partition].data_offset + left)
    }

    /// Returns the token range that a partition is responsible for, given that of the SSTable.
    pub(super) fn tokens_of(&self, partition: usize, all: TokenRange) -> TokenRange {
        tokens_of(&self.boundaries, partition, all)
    }
}

/// Returns the token range that a block is responsible for, given that of all blocks.
fn tokens_of(boundaries: &Boundaries, block: usize, all: TokenRange) -> TokenRange {
    // A token that continues in the next block belongs to both.
    let before = |(next, separator): (Token, &[u8])| next.0.checked_sub(u64::from(separator.is_empty()));
    TokenRange {
        first: boundaries.start(block).map_or(all.first, |(first, _)| first),
        last: boundaries.start(block + 1).and_then(before).map_or(all.last, Token),
    }
}

/// Index and Bloom filter of a run of data blocks. Its methods number the blocks from the start of the SSTable.
pub(super) struct IndexPartition {
    /// Position in the top-level index.
    pub(super) number: usize,
    pub(super) blocks: Range<usize>,
    boundaries: Boundaries,
    /// File offset of each block, and of the end of the last.
    offsets: Box<[u64]>,
    pub(super) filter: PartitionFilter,
    /// The cached blocks, numbered from the start of the partition.
    pub(super) cached: Arc<CacheSlots<[u8]>>,
}

impl IndexPartition {
    /// Decodes a partition, whose blocks go into `cache`. Returns `None` unless it is well-formed, and agrees with its
    /// entry `number` in `index`.
    pub(super) fn decode(
        bytes: &[u8],
        index: &Index,
        number: usize,
        cache: &Arc<Cache>,
    ) -> Option<IndexPartition> {
        let (boundaries, lengths, filter): (Boundaries, Vec<u32>, &[u8]) =
            stable::decode(bytes, "index partition").ok()?;
        let boundaries = boundaries.checked()?;
        let filter = PartitionFilter::decode(filter)?;
        let handle = index.handles[number];
        let blocks = index.blocks_of(number);

        let mut offsets = Vec::with_capacity(lengths.len() + 1);
        let mut end = handle.data_offset;
        offsets.push(end);
        for length in &lengths {
            end = end.checked_add(u64::from(*length)).filter(|next| *next > end)?;
            offsets.push(end);
        }

        let last = boundaries.start(blocks.len() - 1)?;
        let is_valid = [boundaries.count(), lengths.len()] == [blocks.len(); 2]
            && end == handle.part.offset
            && boundaries.start(0) == index.boundaries.start(number)
            && index.boundaries.start(number + 1).is_none_or(|next| last < next);
        is_valid.then(|| {
            let cached = CacheSlots::new(cache, blocks.len());
            IndexPartition { number, blocks, boundaries, offsets: offsets.into(), filter, cached }
        })
    }

    /// Returns the memory of the partition without its cached blocks, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        let lists = size_of_val(self) + self.boundaries.bytes() + size_of_val(&*self.offsets);
        lists as u64 + self.filter.bytes() + self.cached.bytes() + OVERHEAD_BYTES
    }

    /// Like [`Boundaries::find`], for a token and key for which the top-level index returns this partition.
    #[inline]
    pub(super) fn find(&self, token: Token, key: Option<&[u8]>) -> usize {
        self.blocks.start + self.boundaries.find(token, key).unwrap_or(0)
    }

    /// Returns one of the blocks if it is in the block cache.
    #[inline]
    pub(super) fn cached_block(&self, block: usize, mode: ReadMode) -> Option<Arc<[u8]>> {
        self.cached.get(block - self.blocks.start, mode)
    }

    /// Returns a block that was read from the file, or `None` if the bytes are not a valid block. Inserts it
    /// into the cache if the mode does so (invariant E3).
    pub(super) fn accept_block(&self, block: usize, bytes: Arc<[u8]>, mode: ReadMode) -> Option<Arc<[u8]>> {
        Block::parse(&bytes)?;
        if mode != ReadMode::Background {
            self.cached.insert(block - self.blocks.start, bytes.clone(), bytes.len() as u64 + OVERHEAD_BYTES);
        }
        Some(bytes)
    }

    /// Like [`Boundaries::start`].
    pub(super) fn start(&self, block: usize) -> Option<(Token, &[u8])> {
        self.boundaries.start(block.checked_sub(self.blocks.start)?)
    }

    /// Like [`Boundaries::written_max`].
    pub(super) fn written_max(&self, block: usize, token: Token) -> Option<Hlc> {
        self.boundaries.written_max(block.checked_sub(self.blocks.start)?, token)
    }

    /// Returns the token range that one of the blocks is responsible for, given that of the partition.
    pub(super) fn tokens_of(&self, block: usize, all: TokenRange) -> TokenRange {
        tokens_of(&self.boundaries, block - self.blocks.start, all)
    }

    /// Returns the file offset of one of the blocks, or for the block after the last, of their end.
    pub(super) fn offset(&self, block: usize) -> u64 {
        self.offsets[block - self.blocks.start]
    }

    /// Returns the offset and stored length of some of the blocks.
    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    pub(super) fn location(&self, blocks: Range<usize>) -> (u64, usize) {
        let offset = self.offset(blocks.start);
        (offset, (self.offset(blocks.end) - offset) as usize)
    }

    /// Returns the block in which a file offset lies, or the one after the last for a later offset.
    pub(super) fn block_at(&self, offset: u64) -> usize {
        self.blocks.start + self.offsets[1..].partition_point(|end| *end <= offset)
    }

    /// Returns the first of `blocks`, which must be in the partition, and as many more of them as fit into `bytes`.
    pub(super) fn run(&self, blocks: Range<usize>, bytes: usize) -> Range<usize> {
        let end = self.block_at(self.offset(blocks.start).saturating_add(bytes as u64));
        blocks.start..end.min(blocks.end).max(blocks.start + 1)
    }
}
