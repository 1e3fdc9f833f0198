//! Reads of an SSTable's vector indexes, whose [segments](super::segment) have blocks of codes.

use super::SsTable;
use super::block::Block;
use super::segment::Posting;
use crate::codes::{BlockEstimates, CodeFilter, CodeQuery, CodeSource};
use crate::error::EngineError;
use crate::options::ReadMode;
use dunlin_types::{Token, TokenRange};

/// Searches read the same codes again and again, so they fill the block cache.
const MODE: ReadMode = ReadMode::Blocking;

/// A part is a segment, identified by the number of its first data block. A row is a posting.
impl CodeSource for SsTable {
    fn estimate(
        &self,
        query: &CodeQuery,
        tokens: TokenRange,
        visitor: &mut dyn FnMut(u64, BlockEstimates) -> Result<(), EngineError>,
    ) -> Result<bool, EngineError> {
        if !self.tokens().overlaps(tokens) {
            return Ok(true);
        }
        let Some(stored) = self.secondary_index(query.index) else { return Ok(false) };

        let first = self.find_block(tokens.first, Some(&[]), MODE)?.map_or(0, |(_, first)| first);
        let wanted = first..self.find_block(tokens.last, None, MODE)?.map_or(0, |(_, last)| last + 1);

        for segment in &stored.segments {
            if segment.data_blocks.end <= wanted.start || wanted.end <= segment.data_blocks.start {
                continue;
            }

            let summary = self.load_segment(segment, MODE)?;
            let block_of = |posting: Posting| segment.data_blocks.start.saturating_add(posting.block.into());
            let is_wanted = |row: u32| wanted.contains(&block_of(Posting::decode(row.to_le_bytes())));

            // The blocks of codes that begin with a wanted row. The one before them and the last may also have others.
            let before =
                |end: usize| self.count_term_blocks(summary, MODE, |block| block_of(block.posting) < end);
            let (start, end) = (before(wanted.start)?, before(wanted.end)?);
            for number in start.saturating_sub(1)..end {
                let filter = (number < start || number + 1 == end).then_some::<CodeFilter<'_>>(&is_wanted);
                let estimates = self
                    .visit_term_block(summary, number, MODE, |bytes| query.estimate_block(bytes, filter))?;
                visitor(segment.data_blocks.start as u64, estimates)?;
            }
        }
        Ok(true)
    }

    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    fn copy_row(
        &self,
        _: &CodeQuery,
        part: u64,
        row: u32,
        key: &mut Vec<u8>,
        record: &mut Vec<u8>,
    ) -> Result<Option<Token>, EngineError> {
        let posting = Posting::decode(row.to_le_bytes());
        let (number, entry) = (part as usize + usize::from(posting.block), usize::from(posting.entry));
        let partition = self.partition_of(number, MODE)?;
        let bytes = self.block(&partition, number, MODE)?;
        let block = Block::parse(&bytes).ok_or_else(|| self.corrupt_block(&partition, number))?;
        let Some((token, stored)) = block.read_entry(entry, key) else { return Ok(None) };
        stored.clone_into(record);
        Ok(Some(token))
    }
}
