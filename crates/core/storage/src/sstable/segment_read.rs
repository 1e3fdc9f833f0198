//! Reads of the [segments](super::segment) of an SSTable's secondary indexes.
//!
//! An index can be derived from the data blocks. So a read that finds one corrupt does not mark the SSTable as
//! corrupt: the SSTable counts as having no indexes from then on, and a compaction rebuilds them.

use super::SsTable;
use super::footer::BlockHandle;
use super::segment::{IndexSegment, Posting, SegmentSummary, StoredIndex, for_each_posting, term_hash};
use crate::error::EngineError;
use crate::options::ReadMode;
use crate::terms::TermRange;
use dunlin_types::schema::IndexId;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Number of postings per data block from which a scan is cheaper than sorting the postings of a range of terms.
const SCAN_FROM_POSTINGS_PER_BLOCK: u64 = 4;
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
        self.decode_part(segment.summary, |raw| SegmentSummary::decode(raw, extent))?
            .ok_or_else(|| self.disable_secondary(segment.summary.offset))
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

    /// Returns a segment's id in the block cache and its summary, which is loaded if necessary.
    pub(super) fn load_segment<'a>(
        &self,
        segment: &'a IndexSegment,
        mode: ReadMode,
    ) -> Result<&'a (u64, SegmentSummary), EngineError> {
        match segment.loaded.get() {
            Some(loaded) => Ok(loaded),
            None if mode.waits() => {
                let summary = self.read_summary(segment)?;
                Ok(segment
                    .loaded
                    .get_or_init(|| (self.shared.opened.fetch_add(1, Ordering::Relaxed), summary)))
            }
            None => Err(EngineError::WouldBlock),
        }
    }

    /// Returns postings of `terms` from `from` on: for one term those in one block, and otherwise all. The
    /// alternative is a scan of `data_blocks` blocks.
    pub(super) fn search_segment(
        &self,
        segment: &IndexSegment,
        terms: &TermRange,
        from: Posting,
        data_blocks: usize,
        mode: ReadMode,
    ) -> Result<SegmentSearch, EngineError> {
        let loaded = self.load_segment(segment, mode)?;
        let first = &terms.start()[..];
        let last = &terms.end()[..];
        let SegmentSummary { blocks, filter, .. } = &loaded.1;
        let mut postings = Vec::new();
        if first == last && !filter.may_contain(term_hash(first)) {
            return Ok(SegmentSearch::Found(postings, None));
        }

        let start = blocks.partition_point(|block| block.start() <= (first, from)).saturating_sub(1);
        let mut numbers = start..blocks.partition_point(|block| *block.term <= *last);
        let mut next = None;
        if first == last && numbers.len() > 1 {
            numbers.end = start + 1;
            next = Some(blocks[start + 1].posting);
        }

        if numbers.len() > FEW_TERM_BLOCKS {
            let expected = segment.postings / blocks.len() as u64 * numbers.len() as u64;
            if expected >= data_blocks as u64 * SCAN_FROM_POSTINGS_PER_BLOCK {
                return Ok(SegmentSearch::TooMany);
            }
            if !mode.waits() {
                return Err(EngineError::WouldBlock);
            }
        }

        for number in numbers {
            let add = |_: &[u8], posting| postings.extend((posting >= from).then_some(posting));
            for_each_posting(&self.term_block(loaded, number, mode)?, first, Some(last), add)
                .ok_or_else(|| self.disable_secondary(blocks[number].handle.offset))?;
        }

        // Postings ascend only within one term, and an entry may have several of the terms.
        if first != last {
            postings.sort_unstable();
            postings.dedup();
        }
        Ok(SegmentSearch::Found(postings, next))
    }

    /// Returns a block of terms or codes from the block cache or the file.
    pub(super) fn term_block(
        &self,
        (id, summary): &(u64, SegmentSummary),
        number: usize,
        mode: ReadMode,
    ) -> Result<Arc<[u8]>, EngineError> {
        let handle = summary.blocks[number].handle;
        let cache = &self.shared.cache;
        let number = u32::try_from(number).expect("a summary is smaller than 4 GiB");
        if mode == ReadMode::Background {
            return summary.pins.get(number).map_or_else(|| self.read_term_block(handle, mode), Ok);
        }
        if let Some(block) = cache.get(&summary.pins, (*id, number)) {
            return Ok(block);
        }
        let block = self.read_term_block(handle, mode)?;
        cache.insert(&summary.pins, (*id, number), block.clone());
        Ok(block)
    }
}
