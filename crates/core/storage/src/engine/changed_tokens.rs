//! Finds the tokens whose records have changed after a log position, for repair.
//!
//! Only the memtables and the SSTables with such a change are read. Compaction has written each of those since that
//! position, so the cost follows from the writes since then, and not from the size of the table.

use super::Engine;
use super::scan::{cursors, stored_key};
use crate::LogPosition;
use crate::cursor::{Cursor, SeekPosition};
use crate::entry::MergingCursor;
use crate::error::EngineError;
use crate::options::ReadMode;
use bytes::Bytes;
use dunlin_types::{Position, TableId, Token, TokenRange};

/// Size with which an entry counts at least, in bytes.
const ENTRY_BYTES_MIN: usize = 64;
/// Number of entries that are read from a memtable at a time.
const MEMTABLE_ENTRIES: usize = 64;

/// Request for one page of [`Engine::changed_tokens`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangedTokensRequest {
    /// Table to read.
    pub table: TableId,
    /// Result of an earlier [`Engine::applied_position`] of this data directory.
    pub since: LogPosition,
    /// Ascending, disjoint token ranges. Each costs a seek, so the caller must bound their number.
    pub ranges: Vec<TokenRange>,
    /// Exclusive start position, for paging.
    pub after: Option<Position>,
    /// Size of the entries, changed or not, after which the page ends, in bytes.
    pub bytes: usize,
}

/// One page of [`Engine::changed_tokens`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChangedTokensPage {
    /// Ascending, distinct tokens. The last one may also be the first of the next page.
    pub tokens: Vec<Token>,
    /// Position after which the next page starts, unless all ranges were read to their ends.
    pub resume: Option<Position>,
    /// Number of entries that were examined.
    pub entries: u64,
    /// Size of those entries in bytes.
    pub bytes: usize,
}

impl Engine {
    /// Returns a log position up to which reads and the observer have seen all writes of a table. Every later write has
    /// a higher position, also after a crash if this one is durable by then. Does not wait for the disk.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist.
    pub fn applied_position(&self, table: TableId) -> Result<LogPosition, EngineError> {
        let position = self.log.last_record();
        self.table(table)?.wait_for_writers();
        Ok(position)
    }

    /// Returns a page of the tokens in which a write or an ingestion has changed a record after a log position, durably
    /// or not. It may have others too. It lacks those whose changed records have all been purged or removed.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::scan`].
    pub fn changed_tokens(
        &self,
        request: &ChangedTokensRequest,
        mode: ReadMode,
    ) -> Result<ChangedTokensPage, EngineError> {
        let ChangedTokensRequest { table, since, ranges, after, bytes } = request;
        let state = self.table(*table)?.state();
        let sources = state.with_sstables(|sstable| sstable.statistics.changed_max > *since);
        let after = after.as_ref().map(|(token, key)| (*token, key.as_bytes()));

        let mut page = ChangedTokensPage::default();
        for range in ranges.iter().filter(|range| after.is_none_or(|(token, _)| token <= range.last)) {
            let from = SeekPosition::resume(range.first, after);
            let mut cursor =
                MergingCursor::new(cursors(&sources, &from, range.last, MEMTABLE_ENTRIES, mode))?;
            while cursor.advance()? {
                let token = cursor.token();
                if cursor.changed() > *since && page.tokens.last() != Some(&token) {
                    page.tokens.push(token);
                }
                page.entries += 1;
                page.bytes += (cursor.key().len() + cursor.record().len()).max(ENTRY_BYTES_MIN);
                if page.bytes >= *bytes {
                    page.resume = Some((token, stored_key(Bytes::copy_from_slice(cursor.key()))?));
                    return Ok(page);
                }
            }
        }
        Ok(page)
    }
}
