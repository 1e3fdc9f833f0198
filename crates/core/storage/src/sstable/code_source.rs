//! Reads of an SSTable's vector indexes, whose [segments](super::segment) have blocks of codes.

use super::SsTable;
use super::block::Block;
use super::segment::Posting;
use crate::codes::{CodeQuery, CodeSource, RowEstimate};
use crate::error::EngineError;
use crate::options::ReadMode;
use dunlin_types::{Token, TokenRange};

/// Searches read the same codes again and again, so they fill the block cache.
const MODE: ReadMode = ReadMode::Blocking;

/// A place has the number of a data block, and in its lowest 16 bits that of an entry.
impl CodeSource for SsTable {
    fn estimate(
        &self,
        query: &CodeQuery,
        tokens: TokenRange,
        visitor: &mut dyn FnMut(&[RowEstimate]) -> Result<(), EngineError>,
    ) -> Result<bool, EngineError> {
        if !self.tokens().overlaps(tokens) {
            return Ok(true);
        }
        let Some(stored) = self.secondary_index(query.index) else { return Ok(false) };

        let first = self.find_block(tokens.first, Some(&[]), MODE)?.map_or(0, |(_, first)| first);
        let wanted = first..self.find_block(tokens.last, None, MODE)?.map_or(0, |(_, last)| last + 1);

        let mut estimates = Vec::new();
        for segment in &stored.segments {
            if segment.data_blocks.end <= wanted.start || wanted.end <= segment.data_blocks.start {
                continue;
            }

            let summary = self.load_segment(segment, MODE)?;
            let block_of = |posting: Posting| segment.data_blocks.start.saturating_add(posting.block.into());
            let place_of = |row: u32| {
                let posting = Posting::decode(row.to_le_bytes());
                let block = block_of(posting);
                wanted.contains(&block).then_some(((block as u64) << u16::BITS) | u64::from(posting.entry))
            };

            let before =
                |end: usize| self.count_term_blocks(summary, MODE, |block| block_of(block.posting) < end);
            for number in before(wanted.start)?.saturating_sub(1)..before(wanted.end)? {
                self.visit_term_block(summary, number, MODE, |bytes| {
                    query.estimate_block(bytes, place_of, &mut estimates)
                })?;
                visitor(&estimates)?;
            }
        }
        Ok(true)
    }

    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    fn copy_row(
        &self,
        _: &CodeQuery,
        place: u64,
        key: &mut Vec<u8>,
        record: &mut Vec<u8>,
    ) -> Result<Option<Token>, EngineError> {
        let (number, entry) = ((place >> u16::BITS) as usize, (place & u64::from(u16::MAX)) as usize);
        let partition = self.partition_of(number, MODE)?;
        let bytes = self.block(&partition, number, MODE)?;
        let block = Block::parse(&bytes).ok_or_else(|| self.corrupt_block(&partition, number))?;
        let Some((token, stored)) = block.read_entry(entry, key) else { return Ok(None) };
        stored.clone_into(record);
        Ok(Some(token))
    }
}
