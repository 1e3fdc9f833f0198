//! Export of a token range as pages of SSTable blocks, for [`Engine::append_blocks`] on another node.
//!
//! A page has the table's merged records, like a page of a scan. It is therefore correct without the other pages, and
//! the engine keeps no state between two. Blocks whose tokens no other memtable or SSTable has are copied as they are
//! stored. All other records are merged and encoded again.

use super::Engine;
use super::scan::{TableContents, cursors, stored_key};
use super::state::LsmState;
use crate::LogPosition;
use crate::cursor::{Cursor, SeekPosition};
use crate::entry::MergingCursor;
use crate::error::EngineError;
use crate::options::ReadMode;
use crate::sstable::{BlockPage, BlockPageBuilder, SsTable};
use dunlin_types::{Position, TableId, Token, TokenRange};
use std::cmp::Reverse;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

/// Maximum size that a caller may request for a page, in bytes.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Maximum ratio of the merged entries' size to the requested size. It bounds the work for data that compresses well.
const MERGED_RATIO_MAX: usize = 16;
/// Size with which a merged or covered entry counts at least, in bytes.
const ENTRY_BYTES_MIN: usize = 64;
/// Maximum number of runs of copied blocks in a page. Finding a shorter run costs more than copying it saves.
const RUNS_MAX: usize = 32;
/// Number of entries that are read from a memtable at a time.
const MEMTABLE_ENTRIES: usize = 256;

/// Consecutive blocks of an SSTable whose tokens are in no other memtable or SSTable.
struct BlockRun {
    sstable: Arc<SsTable>,
    blocks: Range<usize>,
    start: SeekPosition,
}

impl Engine {
    /// Returns the records of a token range that follow `after`, including tombstones, as a page of about `bytes`
    /// bytes: at most 4 MiB and one block. Also returns the page's [`crate::EngineRead::visible_at`] position. Waits
    /// for the disk, and calls `pace` with the size of each piece of work.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::read`]. A block with a wrong checksum is never exported.
    pub fn export(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<Position>,
        bytes: usize,
        pace: &mut dyn FnMut(usize),
    ) -> Result<(BlockPage, LogPosition), EngineError> {
        let source = self.table(table)?;
        let bytes = bytes.clamp(1, PAGE_BYTES_MAX);
        let mut builder = BlockPageBuilder::new(source.compression(), self.options.block_bytes);
        let is_full = |builder: &BlockPageBuilder, merged: usize| {
            builder.bytes() >= bytes || merged >= bytes * MERGED_RATIO_MAX
        };

        let after = after.filter(|(token, _)| *token >= range.first);
        let mut reached = after.map(|(token, key)| (token, key.as_bytes().to_vec()));
        let mut merged = 0;
        let mut visible_at = LogPosition::default();

        // Alternates between merging records up to the next run of blocks, and copying that run as it is stored.
        let resume = loop {
            let previous = reached.clone();
            let after = previous.as_ref().map(|(token, key)| (*token, &key[..]));
            let from = SeekPosition::resume(range.first, after);
            let run = find_run(&source.state(), &from, range.last, (bytes / RUNS_MAX) as u64)?;
            let until = run.as_ref().map(|run| (run.start.token, &run.start.key[..]));

            let mut has_more = false;
            let visitor = |token: Token, key: &[u8], record: Option<&[u8]>| {
                has_more = is_full(&builder, merged) || until.is_some_and(|until| (token, key) >= until);
                if has_more {
                    return ControlFlow::Break(());
                }
                if let Some(record) = record {
                    builder.push(token, key, record);
                }
                let size = (key.len() + record.map_or(0, <[u8]>::len)).max(ENTRY_BYTES_MIN);
                merged += size;
                pace(size);
                let (last_token, last_key) = reached.get_or_insert_default();
                *last_token = token;
                key.clone_into(last_key);
                ControlFlow::Continue(())
            };
            let position =
                self.examine(table, range, after, MEMTABLE_ENTRIES, ReadMode::Background, visitor)?;
            visible_at = visible_at.max(position);

            match run {
                Some(BlockRun { sstable, blocks, .. }) if !is_full(&builder, merged) => {
                    let before = builder.bytes();
                    reached = Some(builder.copy(&sstable, blocks, bytes - before)?);
                    pace(builder.bytes().saturating_sub(before));
                }
                None if !has_more => break None,
                _ => break reached,
            }
        };

        let resume = resume.map(|(token, key)| stored_key(key.into()).map(|key| (token, key))).transpose()?;
        Ok((BlockPage { resume, ..builder.finish() }, visible_at))
    }

    /// Estimates the stored size of each token range, in bytes. It is zero only if the range has no record. Waits for
    /// the disk to load the indexes of SSTables.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, or an index cannot be read.
    pub fn stored_bytes(&self, table: TableId, ranges: &[TokenRange]) -> Result<Vec<u64>, EngineError> {
        let state = self.table(table)?.state();
        let contents = TableContents(Arc::clone(&state));
        let in_memtables: u64 = state.memtables().map(|memtable| memtable.bytes()).sum();
        let estimate = |range: &TokenRange| -> Result<u64, EngineError> {
            let width = u128::from(range.last.0.saturating_sub(range.first.0));
            let share = ((u128::from(in_memtables) * width) >> 64) as u64;
            let mut bytes = if contents.memtables_have_records(*range) { share + 1 } else { 0 };
            for sstable in state.sstables.all().filter(|sstable| sstable.tokens().overlaps(*range)) {
                bytes += sstable.span_bytes(&sstable.blocks_in(*range)?)?;
            }
            Ok(bytes)
        };
        ranges.iter().map(estimate).collect()
    }
}

/// Returns the next blocks after `from` of the SSTable that probably has the most records there, unless fewer than
/// `bytes_min` of them can be copied.
fn find_run(
    state: &LsmState,
    from: &SeekPosition,
    last: Token,
    bytes_min: u64,
) -> Result<Option<BlockRun>, EngineError> {
    let rest = TokenRange { first: from.token, last };
    let mut runs: Vec<_> = state.sstables.runs().collect();
    runs.sort_by_cached_key(|(level, run)| {
        let bytes: u64 = if *level == 0 { run.iter().map(|s| s.file_bytes).sum() } else { 0 };
        Reverse((*level, bytes))
    });
    for sstable in runs.into_iter().flat_map(|(_, run)| run).filter(|s| s.tokens().overlaps(rest)) {
        let next = sstable.block_after(from)?.filter(|(_, start)| start.token <= last);
        let Some((first, start)) = next else { continue };
        // Invariant R4: the search begins with the token's first key, so that it finds range tombstones too.
        let token_start = SeekPosition::start_of(start.token);
        let others = state.with_sstables(|other| other.sequence != sstable.sequence);
        let mut cursor = MergingCursor::new(cursors(&others, &token_start, last, 1, ReadMode::Background))?;
        let bound = if cursor.advance()? { Some(cursor.token()) } else { last.0.checked_add(1).map(Token) };
        let blocks = first..sstable.blocks_before(bound)?;
        let is_worthwhile = !blocks.is_empty() && sstable.span_bytes(&blocks)? >= bytes_min;
        return Ok(is_worthwhile.then(|| BlockRun { sstable: Arc::clone(sstable), blocks, start }));
    }
    Ok(None)
}
