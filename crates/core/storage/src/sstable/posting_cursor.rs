//! Cursor over the entries of an SSTable that a secondary index lists under a range of terms.

use super::SsTable;
use super::cursor::{BlockReadMode, SstCursor};
use super::segment::{IndexSegment, Posting};
use super::segment_read::SegmentSearch;
use crate::LogPosition;
use crate::cursor::{Cursor, SeekPosition};
use crate::error::EngineError;
use crate::options::ReadMode;
use crate::terms::TermRange;
use dunlin_types::Token;
use dunlin_types::schema::IndexId;
use std::ops::Range;
use std::sync::Arc;

/// Yields at least the entries that have one of the terms. Where the index is missing, corrupt or of no use, that
/// is all.
pub(crate) struct SstPostingCursor<'a> {
    table: &'a SsTable,
    terms: &'a TermRange,
    wanted: u32,
    mode: ReadMode,
    data: SstCursor,
    /// Data blocks between the cursor's bounds; `None` before the first read.
    blocks: Option<Range<usize>>,
    /// Segments that are still to be searched; `None` if `data` scans.
    segments: Option<&'a [IndexSegment]>,
    /// Start of the next search in the first of those segments.
    from: Posting,
    /// Unread postings, and the first data block of their segment.
    postings: (std::vec::IntoIter<Posting>, usize),
}

impl<'a> SstPostingCursor<'a> {
    /// Creates a cursor from `from` to the token `last`, of which about `wanted` entries with the terms will be read.
    pub(crate) fn new(
        table: &'a Arc<SsTable>,
        index: IndexId,
        terms: &'a TermRange,
        from: SeekPosition,
        last: Token,
        wanted: u32,
        mode: ReadMode,
    ) -> SstPostingCursor<'a> {
        let segments = table.secondary_index(index).map(|index| &index.segments[..]);
        let policy =
            if segments.is_some() { BlockReadMode::Single(mode) } else { BlockReadMode::Cached(mode) };
        let data = SstCursor::new(table.clone(), from, last, policy);
        let (blocks, from, postings) = Default::default();
        SstPostingCursor { table, terms, wanted, mode, data, blocks, segments, from, postings }
    }

    /// Reads further postings in the data blocks `blocks`, or begins a scan. Returns `false` at the end.
    fn search(&mut self, segments: &'a [IndexSegment], blocks: Range<usize>) -> Result<bool, EngineError> {
        let segments = &segments[segments.partition_point(|s| s.data_blocks.end <= blocks.start)..];
        let Some(segment) = segments.first() else { return Ok(false) };
        let Range { start, end } = segment.data_blocks;
        let block =
            u16::try_from(blocks.start.saturating_sub(start)).expect("a segment has at most 2^16 blocks");
        let from = self.from.max(Posting { block, entry: 0 });
        let unread = start.saturating_add(from.block.into())..blocks.end;
        if unread.is_empty() {
            return Ok(false);
        }

        let scan = (unread.len().min(end - start), self.wanted);
        match self.table.search_segment(segment, self.terms, from, scan, self.mode) {
            Ok(SegmentSearch::Found(postings, next)) => {
                self.segments = Some(if next.is_some() { segments } else { &segments[1..] });
                self.postings = (postings.into_iter(), start);
                self.from = next.unwrap_or_default();
            }
            Ok(SegmentSearch::TooMany) | Err(EngineError::Corrupt { .. }) => {
                self.data.scan_from(unread, from.entry.into())?;
                self.segments = None;
            }
            Err(error) => return Err(error),
        }
        Ok(true)
    }
}

impl Cursor for SstPostingCursor<'_> {
    fn advance(&mut self) -> Result<bool, EngineError> {
        while let Some(segments) = self.segments {
            let blocks = match &self.blocks {
                Some(blocks) => blocks.clone(),
                None => self.blocks.insert(self.data.first_blocks(self.table)?).clone(),
            };

            let (postings, first_block) = &mut self.postings;
            for Posting { block, entry } in postings {
                let block = *first_block + usize::from(block);
                if block >= blocks.end {
                    return Ok(false);
                }
                if self.data.move_to(block, entry.into())? {
                    return Ok(true);
                }
            }

            if !self.search(segments, blocks)? {
                return Ok(false);
            }
        }
        self.data.advance()
    }

    fn token(&self) -> Token {
        self.data.token()
    }

    fn key(&self) -> &[u8] {
        self.data.key()
    }

    fn record(&self) -> &[u8] {
        self.data.record()
    }

    fn changed(&self) -> LogPosition {
        self.data.changed()
    }
}
