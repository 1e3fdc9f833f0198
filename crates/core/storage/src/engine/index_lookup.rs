//! Lookups in secondary indexes.
//!
//! Each memtable and SSTable indexes only its own version of a record. A term of the merged record comes from one
//! of these versions, so the union of their postings misses nothing. Each key in it is then read from all sources.

use super::Engine;
use super::read::lookup;
use super::state::{LsmState, sstable_cursors};
use crate::LogPosition;
use crate::cursor::{Cursor, Direction, SeekPosition};
use crate::entry::MergingCursor;
use crate::error::EngineError;
use crate::memtable::{BatchCursor, MemtablePostingScan};
use crate::options::ReadMode;
use crate::sstable::SstPostingCursor;
use crate::terms::TermExtractor;
use dunlin_types::schema::IndexId;
use dunlin_types::{Record, TableId, Token, TokenRange};
use std::ops::{ControlFlow, RangeInclusive};

/// Number of consecutive keys between two token ranges after which the cursors seek to the next range.
const SKIPPED_KEYS_MAX: usize = 16;
/// Maximum number of SSTables in which a mode that does not wait searches more than one token.
const NONBLOCKING_SSTABLES_MAX: usize = 64;

/// Arguments of [`Engine::index_lookup`].
#[derive(Clone, Copy, Debug)]
pub struct IndexLookup<'a> {
    /// The table to read.
    pub table: TableId,
    /// The index. If the table does not have it, every record but range tombstones matches.
    pub index: IndexId,
    /// The terms to search for; may be empty.
    pub terms: &'a RangeInclusive<Vec<u8>>,
    /// The tokens to search, in ascending and disjoint ranges.
    pub ranges: &'a [TokenRange],
    /// Position strictly after which the lookup starts. The key need not be stored.
    pub after: Option<(Token, &'a [u8])>,
    /// Number of records after which the visitor is likely to break. It decides whether a range of terms is looked up or
    /// scanned for, and does not limit the result.
    pub wanted: u32,
    /// The sources that the lookup may use.
    pub mode: ReadMode,
}

impl Engine {
    /// Calls `visitor`, in (token, key) order and until it breaks, with each record that has one of the terms, as
    /// [`Engine::read`] returns it. Memtables and SSTables without the index are scanned.
    ///
    /// Other keys that had to be examined are reported without a record, so that the caller can bound the work.
    /// `visitor` runs without a lock. Records are read one at a time, so it may see part of a concurrent bundle.
    /// Returns the [`crate::EngineRead::visible_at`] position for all visited keys.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::examine`]. A corrupt index is not an error.
    pub fn index_lookup(
        &self,
        request: &IndexLookup<'_>,
        mut visitor: impl FnMut(Token, &[u8], Option<&[u8]>) -> ControlFlow<()>,
    ) -> Result<LogPosition, EngineError> {
        let table = self.table(request.table)?;
        let state = table.state();
        let extractor = state.extractor(request.index);

        let mut position = LogPosition::default();
        let mut found = 0;
        let mut stale = 0;
        request.for_each_listed(&state, |token, key, listed| {
            debug_assert!(request.after < Some((token, key)), "a lookup returns no key twice");
            if !request.matches(extractor, key, listed) {
                return Ok(visitor(token, key, None));
            }

            // Invariant R6: a listed key is read from all sources.
            let (merged, visible_at) = lookup(&state, token, key, request.mode)?;
            position = position.max(visible_at);
            let merged = merged
                .as_deref()
                .filter(|merged| *merged == listed || request.matches(extractor, key, merged));
            if merged.is_some() {
                found += 1
            } else {
                stale += 1
            }
            Ok(visitor(token, key, merged))
        })?;

        table.stale_postings.count(stale, found);
        Ok(self.visible_at(position))
    }
}

impl IndexLookup<'_> {
    fn matches(&self, extractor: Option<&dyn TermExtractor>, key: &[u8], record: &[u8]) -> bool {
        let Some(extractor) = extractor else { return !Record::is_range_tombstones(record) };
        let terms = &self.terms.start()[..]..=&self.terms.end()[..];
        let mut matches = false;
        extractor.terms(key, record, &mut |term| matches |= terms.contains(&term));
        matches
    }

    /// Calls `visitor` with each key in the token ranges that a source lists, and the merge of the listed versions.
    fn for_each_listed(
        &self,
        state: &LsmState,
        mut visitor: impl FnMut(Token, &[u8], &[u8]) -> Result<ControlFlow<()>, EngineError>,
    ) -> Result<(), EngineError> {
        let mut ranges = if self.terms.is_empty() { &[] } else { self.ranges };
        Direction::Ascending
            .skip_while(&mut ranges, |range| self.after.is_some_and(|(token, _)| range.last < token));

        // After many keys in a gap between the ranges, the cursor is opened again at the next range.
        while let Some((first, last)) = ranges.first().zip(ranges.last()) {
            let from = SeekPosition::resume(first.first, self.after);
            let mut cursor = self.open(state, &from, last.last)?;
            let mut skipped = 0;
            while skipped < SKIPPED_KEYS_MAX {
                if !cursor.advance()? {
                    return Ok(());
                }
                let token = cursor.token();
                Direction::Ascending.skip_while(&mut ranges, |range| range.last < token);
                if ranges.first().is_none_or(|range| token < range.first) {
                    skipped += 1;
                } else if visitor(token, cursor.key(), cursor.record())?.is_break() {
                    return Ok(());
                } else {
                    skipped = 0;
                }
            }
        }
        Ok(())
    }

    fn open<'a>(
        &'a self,
        state: &'a LsmState,
        from: &'a SeekPosition,
        last: Token,
    ) -> Result<MergingCursor<dyn Cursor + 'a>, EngineError> {
        let IndexLookup { index, terms, wanted, mode, .. } = *self;
        if !mode.waits() && from.token != last && state.sstables.len() > NONBLOCKING_SSTABLES_MAX {
            return Err(EngineError::WouldBlock);
        }
        let open =
            move |sstable| SstPostingCursor::new(sstable, index, terms, from.clone(), last, wanted, mode);
        let mut cursors =
            sstable_cursors(&state.sstables, TokenRange { first: from.token, last }, mode, open);
        for memtable in state.memtables().filter(|memtable| !memtable.is_empty()) {
            let scan = MemtablePostingScan::new(memtable, index, terms, from.clone(), last);
            cursors.push(Box::new(BatchCursor::over(scan)));
        }
        MergingCursor::new(cursors)
    }
}
