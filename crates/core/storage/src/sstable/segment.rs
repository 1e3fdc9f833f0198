//! Format of the secondary indexes in an SSTable.
//!
//! An index consists of *segments*, as in Cassandra's SAI, each for a run of data blocks whose terms were sorted in
//! memory. A segment has term blocks, in the format of data blocks with terms as keys and postings as records,
//! and a summary of them. The directory before the footer lists the segments of all indexes.
//!
//! The summary is partitioned like the [block index](super::index). Each partition follows the term blocks that it lists,
//! has the Bloom filter of their terms, and is cached like a block. Only the list of the partitions stays in memory.
//!
//! A vector index has blocks of [codes](crate::codes) in place of term blocks, which the summary lists under
//! [`CODES_TERM`].

use super::block::Block;
use super::cache::{Cache, CacheReservation, CacheSlots, OVERHEAD_BYTES};
use super::filter::{Filter, FilterHash};
use super::footer::BlockHandle;
use crate::checksum::checksum;
use bytes::Bytes;
use dunlin_types::Token;
use dunlin_types::codec::{ByteReader, stable};
use dunlin_types::schema::IndexId;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// Token of all entries of a term block.
pub(super) const TERM_TOKEN: Token = Token(0);
/// First term of every block of codes. No term is empty.
pub(super) const CODES_TERM: &[u8] = &[];
/// Maximum number of data blocks per segment.
pub(super) const SEGMENT_BLOCKS_MAX: usize = 1 << u16::BITS;
/// Number of term blocks in every partition of a summary but the last.
pub(super) const SUMMARY_PARTITION_BLOCKS: usize = 16;

/// Location of an entry in the data blocks of a segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(super) struct Posting {
    /// Number of the block, counted from the segment's first.
    pub(super) block: u16,
    pub(super) entry: u16,
}

impl Posting {
    pub(super) fn encode(self) -> [u8; 4] {
        (u32::from(self.block) << 16 | u32::from(self.entry)).to_le_bytes()
    }

    pub(super) fn decode([a, b, c, d]: [u8; 4]) -> Posting {
        Posting { block: u16::from_le_bytes([c, d]), entry: u16::from_le_bytes([a, b]) }
    }
}

pub(super) fn term_hash(term: &[u8]) -> FilterHash {
    FilterHash::new(Token(checksum(0, term)))
}

/// Calls `visitor` with each term of a term block from `first` up to and including `last`, and each of its postings.
/// Returns `None` if the block is malformed.
pub(super) fn for_each_posting(
    bytes: &[u8],
    first: &[u8],
    last: Option<&[u8]>,
    mut visitor: impl FnMut(&[u8], Posting),
) -> Option<()> {
    let block = Block::parse(bytes)?;
    let mut term = Vec::new();
    for number in block.seek(TERM_TOKEN, first)..block.count() {
        let (_, record) = block.read_entry(number, &mut term)?;
        if last.is_some_and(|last| *last < *term) {
            break;
        }
        let (postings, []) = record.as_chunks() else { return None };
        for posting in postings {
            visitor(&term, Posting::decode(*posting));
        }
    }
    Some(())
}

/// First term, first posting and location of a term block, or of a summary partition. The postings of a term may span
/// several blocks.
#[derive(Serialize, Deserialize)]
pub(super) struct TermBlock {
    pub(super) term: Box<[u8]>,
    pub(super) posting: Posting,
    pub(super) handle: BlockHandle,
}

impl TermBlock {
    pub(super) fn start(&self) -> (&[u8], Posting) {
        (&self.term, self.posting)
    }
}

/// Returns the approximate memory of a list of term blocks, in bytes.
fn list_bytes(blocks: &[TermBlock]) -> u64 {
    blocks.iter().map(|block| size_of_val(block) + block.term.len().next_multiple_of(16)).sum::<usize>()
        as u64
}

/// The part of a segment that stays in memory.
pub(super) struct SegmentSummary {
    /// In ascending order; never empty.
    pub(super) partitions: Box<[TermBlock]>,
    /// Number of term blocks.
    pub(super) blocks: usize,
    /// Offset of the first term block.
    offset: u64,
    pub(super) cached: Arc<CacheSlots<SummaryPartition>>,
    reservation: CacheReservation,
}

impl SegmentSummary {
    pub(super) fn encode(partitions: &[TermBlock], blocks: usize) -> Vec<u8> {
        stable::encode(&(partitions, blocks))
    }

    /// Decodes a summary, whose partitions go into `cache`. Returns `None` unless it is well-formed, and its partitions
    /// are in order and end with `extent` of the file.
    pub(super) fn decode(bytes: &[u8], extent: Range<u64>, cache: &Arc<Cache>) -> Option<SegmentSummary> {
        let (partitions, blocks): (Box<[TermBlock]>, usize) = stable::decode(bytes, "summary").ok()?;
        let end = partitions
            .iter()
            .try_fold(extent.start, |at, p| p.handle.end().filter(|_| p.handle.offset > at))?;
        let is_valid = partitions.is_sorted_by(|a, b| a.start() < b.start())
            && blocks > 0
            && partitions.len() == blocks.div_ceil(SUMMARY_PARTITION_BLOCKS)
            && end == extent.end;
        is_valid.then(|| {
            let cached = CacheSlots::new(cache, partitions.len());
            let reservation = cache.reserve(list_bytes(&partitions) + cached.bytes());
            SegmentSummary { partitions, blocks, offset: extent.start, cached, reservation }
        })
    }
}

/// List of some consecutive term blocks, with the Bloom filter of their terms.
pub(super) struct SummaryPartition {
    /// In ascending order; never empty.
    pub(super) blocks: Box<[TermBlock]>,
    pub(super) filter: Filter,
    pub(super) cached: Arc<CacheSlots<[u8]>>,
}

impl SummaryPartition {
    pub(super) fn encode(blocks: &[TermBlock], filter: &Filter) -> Vec<u8> {
        stable::encode(&(blocks, Bytes::from(filter.encode())))
    }

    /// Decodes a partition, whose blocks go into `cache`. Returns `None` unless it is well-formed, agrees with its entry
    /// `number` in `summary`, and its blocks are in order and fill the file from the previous partition on.
    pub(super) fn decode(
        bytes: &[u8],
        summary: &SegmentSummary,
        number: usize,
        cache: &Arc<Cache>,
    ) -> Option<SummaryPartition> {
        let (blocks, filter): (Box<[TermBlock]>, &[u8]) = stable::decode(bytes, "summary partition").ok()?;
        let filter = Filter::decode(filter)?;
        let listed = &summary.partitions[number];
        let previous = number.checked_sub(1).and_then(|previous| summary.partitions[previous].handle.end());
        let start = previous.unwrap_or(summary.offset);
        let end = blocks.iter().try_fold(start, |at, b| b.handle.end().filter(|_| b.handle.offset == at))?;

        let count = (summary.blocks - number * SUMMARY_PARTITION_BLOCKS).min(SUMMARY_PARTITION_BLOCKS);
        let is_valid = blocks.len() == count
            && blocks[0].start() == listed.start()
            && blocks
                .iter()
                .chain(summary.partitions.get(number + 1))
                .is_sorted_by(|a, b| a.start() < b.start())
            && end == listed.handle.offset;
        is_valid.then(|| SummaryPartition { blocks, filter, cached: CacheSlots::new(cache, count) })
    }

    /// Returns the memory of the partition without its cached blocks, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        list_bytes(&self.blocks) + self.filter.bytes() + self.cached.bytes() + OVERHEAD_BYTES
    }
}

/// A segment's entry in the directory.
pub(super) struct IndexSegment {
    /// Numbers of the data blocks that the segment indexes.
    pub(super) data_blocks: Range<usize>,
    pub(super) postings: u64,
    /// Offset of the first term block. The summary follows the last partition.
    pub(super) offset: u64,
    pub(super) summary: BlockHandle,
    /// The summary, which is loaded on first use.
    pub(super) loaded: OnceLock<SegmentSummary>,
}

/// One secondary index of an SSTable.
pub(crate) struct StoredIndex {
    pub(crate) id: IndexId,
    /// In the order of their data blocks. A run of blocks without terms has no segment.
    pub(super) segments: Vec<IndexSegment>,
}

impl StoredIndex {
    pub(crate) fn postings(&self) -> u64 {
        self.segments.iter().map(|segment| segment.postings).sum()
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.segments.iter().map(|s| s.summary.offset - s.offset + s.summary.bytes).sum()
    }

    /// Returns the memory of the summaries that are loaded, in bytes.
    pub(super) fn pinned_bytes(&self) -> u64 {
        self.segments
            .iter()
            .filter_map(|segment| segment.loaded.get())
            .map(|summary| summary.reservation.weight)
            .sum()
    }

    /// Appends the index to a directory.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let segments: Vec<_> =
            self.segments.iter().map(|s| (&s.data_blocks, s.postings, s.offset, s.summary)).collect();
        stable::append(out, &(self.id, segments));
    }
}

/// Decodes a directory. Returns `None` unless it is well-formed, and its segments end by the offset `end`.
pub(super) fn decode_directory(bytes: &[u8], end: u64) -> Option<Vec<StoredIndex>> {
    let mut reader = ByteReader::from_slice(bytes);
    let mut indexes = Vec::new();
    while reader.remaining() > 0 {
        let (id, listed): (_, Vec<(Range<usize>, u32, u64, BlockHandle)>) = reader.value("index").ok()?;
        let mut segments = Vec::new();
        let mut next_block = 0;
        let mut next_offset = 0;
        for (data_blocks, postings, offset, summary) in listed {
            let is_in_order =
                next_block <= data_blocks.start && (next_offset..=summary.offset).contains(&offset);
            if !is_in_order || !(1..=SEGMENT_BLOCKS_MAX).contains(&data_blocks.len()) {
                return None;
            }

            next_block = data_blocks.end;
            next_offset = summary.end().filter(|at| *at <= end)?;
            let postings = postings.into();
            let loaded = OnceLock::new();
            segments.push(IndexSegment { data_blocks, postings, offset, summary, loaded });
        }
        indexes.push(StoredIndex { id, segments });
    }
    Some(indexes)
}
