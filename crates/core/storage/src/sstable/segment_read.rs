//! Reads of the [segments](super::segment) of an SSTable's secondary indexes.
//!
//! An index can be derived from the data blocks. So a read that finds one corrupt does not mark the SSTable as
//! corrupt: the SSTable counts as having no indexes from then on, and a compaction rebuilds them.

use super::SsTable;
use super::cache::OVERHEAD_BYTES;
use super::footer::BlockHandle;
use super::segment::{
    IndexSegment, Posting, SUMMARY_PARTITION_BLOCKS, SegmentSummary, StoredIndex, SummaryPartition,
    TermBlock, for_each_posting, term_hash,
};
use crate::error::EngineError;
use crate::options::ReadMode;
use crate::terms::TermRange;
use dunlin_types::schema::IndexId;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Number of postings per data block from which a scan is cheaper than sorting the postings of a range of terms.
const SCAN_FROM_POSTINGS_PER_BLOCK: u64 = 4;
/// Number of postings that take as long to read and sort as a data block takes to scan.
const POSTINGS_PER_SCANNED_BLOCK: u64 = 256;
/// Number of term blocks that a range of terms may always read, even in a mode that does not wait.
const FEW_TERM_BLOCKS: usize = 2;

/// Result of searching a segment.
pub(super) enum SegmentSearch {
    /// Postings in ascending order, and where to search for further ones.
    Found(Vec<Posting>, Option<Posting>),
    /// The terms have so many postings that the data blocks should be scanned.
    TooMany,
}

impl SsTable {
    /// Returns the usable secondary indexes, sorted by id.
    pub(crate) fn secondary_indexes(&self) -> &[StoredIndex] {
        if self.secondary_corrupt.load(Ordering::Relaxed) { &[] } else { &self.secondary }
    }

    pub(crate) fn secondary_index(&self, id: IndexId) -> Option<&StoredIndex> {
        self.secondary_indexes().iter().find(|index| index.id == id)
    }

    /// Returns whether the file has exactly these secondary indexes, and none is known to be corrupt.
    pub(crate) fn has_exactly(&self, ids: impl Iterator<Item = IndexId>) -> bool {
        !self.secondary_corrupt.load(Ordering::Relaxed) && self.secondary.iter().map(|index| index.id).eq(ids)
    }

    pub(super) fn read_summary(&self, segment: &IndexSegment) -> Result<SegmentSummary, EngineError> {
        let extent = segment.offset..segment.summary.offset;
        let decode = |raw: &[u8]| SegmentSummary::decode(raw, extent, &self.shared.index_cache);
        self.decode_part(segment.summary, ReadMode::Blocking, decode)?
            .ok_or_else(|| self.disable_secondary(segment.summary.offset))
    }

    pub(super) fn read_summary_partition(
        &self,
        summary: &SegmentSummary,
        number: usize,
        mode: ReadMode,
    ) -> Result<SummaryPartition, EngineError> {
        let handle = summary.partitions[number].handle;
        self.decode_part(handle, mode, |raw| {
            SummaryPartition::decode(raw, summary, number, &self.shared.cache)
        })?
        .ok_or_else(|| self.disable_secondary(handle.offset))
    }

    pub(super) fn read_term_block(
        &self,
        handle: BlockHandle,
        mode: ReadMode,
    ) -> Result<Arc<[u8]>, EngineError> {
        let corrupt = || self.disable_secondary(handle.offset);
        let length = usize::try_from(handle.bytes).map_err(|_| corrupt())?;
        self.read_unpacked(handle.offset, length, mode)?.ok_or_else(corrupt)
    }

    /// Returns a segment's summary, which is loaded if necessary.
    pub(super) fn load_segment<'a>(
        &self,
        segment: &'a IndexSegment,
        mode: ReadMode,
    ) -> Result<&'a SegmentSummary, EngineError> {
        match segment.loaded.get() {
            Some(loaded) => Ok(loaded),
            None if mode.waits() => {
                let summary = self.read_summary(segment)?;
                Ok(segment.loaded.get_or_init(|| summary))
            }
            None => Err(EngineError::WouldBlock),
        }
    }

    /// Returns a partition of a summary from the block cache, into which it is read if necessary.
    pub(super) fn summary_partition(
        &self,
        summary: &SegmentSummary,
        number: usize,
        mode: ReadMode,
    ) -> Result<Arc<SummaryPartition>, EngineError> {
        if let Some(partition) = summary.cached.get(number, mode) {
            return Ok(partition);
        }
        let partition = Arc::new(self.read_summary_partition(summary, number, mode)?);
        summary.cached.insert(number, partition.clone(), partition.bytes());
        Ok(partition)
    }

    /// Returns the number of a segment's leading term blocks for which `is_before` holds.
    pub(super) fn count_term_blocks(
        &self,
        summary: &SegmentSummary,
        mode: ReadMode,
        is_before: impl Fn(&TermBlock) -> bool,
    ) -> Result<usize, EngineError> {
        let Some(number) = summary.partitions.partition_point(&is_before).checked_sub(1) else {
            return Ok(0);
        };
        let partition = self.summary_partition(summary, number, mode)?;
        Ok(number * SUMMARY_PARTITION_BLOCKS + partition.blocks.partition_point(is_before))
    }

    /// Returns `false` if a segment's Bloom filter rules out a term.
    fn may_have_term(
        &self,
        summary: &SegmentSummary,
        term: &[u8],
        mode: ReadMode,
    ) -> Result<bool, EngineError> {
        // This is the partition in which the term's postings end, if it has any.
        let number = summary.partitions.partition_point(|partition| *partition.term <= *term).checked_sub(1);
        let Some(number) = number else { return Ok(false) };
        Ok(self.summary_partition(summary, number, mode)?.filter.may_contain(term_hash(term)))
    }

    /// Returns postings of `terms` from `from` on: for one term those in one block, and otherwise all. The
    /// alternative is a scan of `data_blocks` blocks, which ends once it has found `wanted` entries.
    pub(super) fn search_segment(
        &self,
        segment: &IndexSegment,
        terms: &TermRange,
        from: Posting,
        (data_blocks, wanted): (usize, u32),
        mode: ReadMode,
    ) -> Result<SegmentSearch, EngineError> {
        let summary = self.load_segment(segment, mode)?;
        let first = &terms.start()[..];
        let last = &terms.end()[..];
        let mut postings = Vec::new();
        if first == last && !self.may_have_term(summary, first, mode)? {
            return Ok(SegmentSearch::Found(postings, None));
        }

        let start =
            self.count_term_blocks(summary, mode, |block| block.start() <= (first, from))?.saturating_sub(1);
        let mut numbers = start..self.count_term_blocks(summary, mode, |block| *block.term <= *last)?;
        let mut next = None;
        if first == last && numbers.len() > 1 {
            numbers.end = start + 1;
            let partition = self.summary_partition(summary, numbers.end / SUMMARY_PARTITION_BLOCKS, mode)?;
            next = Some(partition.blocks[numbers.end % SUMMARY_PARTITION_BLOCKS].posting);
        }

        if numbers.len() > FEW_TERM_BLOCKS {
            let expected = segment.postings / summary.blocks as u64 * numbers.len() as u64;
            // Every page sorts all postings again, whereas the scans of all pages together read each block once.
            let scanned = u64::from(wanted) * segment.data_blocks.len() as u64 / expected.max(1);
            if expected >= data_blocks as u64 * SCAN_FROM_POSTINGS_PER_BLOCK
                || expected / POSTINGS_PER_SCANNED_BLOCK > scanned
            {
                return Ok(SegmentSearch::TooMany);
            }
            if !mode.waits() {
                return Err(EngineError::WouldBlock);
            }
        }

        for number in numbers {
            let add = |_: &[u8], posting| postings.extend((posting >= from).then_some(posting));
            self.visit_term_block(summary, number, mode, |bytes| {
                for_each_posting(bytes, first, Some(last), add)
            })?;
        }

        // Postings ascend only within one term, and an entry may have several of the terms.
        if first != last {
            postings.sort_unstable();
            postings.dedup();
        }
        Ok(SegmentSearch::Found(postings, next))
    }

    /// Calls `visitor` with a block of terms or codes from the block cache or the file. It returns `None` if the block
    /// is malformed.
    pub(super) fn visit_term_block<T>(
        &self,
        summary: &SegmentSummary,
        number: usize,
        mode: ReadMode,
        visitor: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<T, EngineError> {
        let partition = self.summary_partition(summary, number / SUMMARY_PARTITION_BLOCKS, mode)?;
        let number = number % SUMMARY_PARTITION_BLOCKS;
        let handle = partition.blocks[number].handle;
        let block = match partition.cached.get(number, mode) {
            Some(block) => block,
            None => {
                let block = self.read_term_block(handle, mode)?;
                if mode != ReadMode::Background {
                    partition.cached.insert(number, block.clone(), block.len() as u64 + OVERHEAD_BYTES);
                }
                block
            }
        };
        visitor(&block).ok_or_else(|| self.disable_secondary(handle.offset))
    }
}
