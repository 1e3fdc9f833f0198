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

        let index = self.index(MODE)?;
        let wanted =
            index.find(tokens.first, &[]).unwrap_or(0)..index.last_of(tokens.last).map_or(0, |last| last + 1);

        let mut estimates = Vec::new();
        for segment in &stored.segments {
            if segment.data_blocks.end <= wanted.start || wanted.end <= segment.data_blocks.start {
                continue;
            }

            let loaded = self.load_segment(segment, MODE)?;
            let blocks = &loaded.1.blocks;
            let block_of = |posting: Posting| segment.data_blocks.start.saturating_add(posting.block.into());
            let place_of = |row: u32| {
                let posting = Posting::decode(row.to_le_bytes());
                let block = block_of(posting);
                wanted.contains(&block).then_some(((block as u64) << u16::BITS) | u64::from(posting.entry))
            };

            let before = |end: usize| blocks.partition_point(|block| block_of(block.posting) < end);
            let (first, end) = (before(wanted.start).saturating_sub(1), before(wanted.end));
            for (number, block) in blocks.iter().enumerate().take(end).skip(first) {
                query
                    .estimate_block(&self.term_block(loaded, number, MODE)?, place_of, &mut estimates)
                    .ok_or_else(|| self.disable_secondary(block.handle.offset))?;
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
        let bytes = self.block(number, MODE)?;
        let block = Block::parse(&bytes).ok_or_else(|| self.corrupt_block(number))?;
        let Some((token, stored)) = block.read_entry(entry, key) else { return Ok(None) };
        stored.clone_into(record);
        Ok(Some(token))
    }
}
