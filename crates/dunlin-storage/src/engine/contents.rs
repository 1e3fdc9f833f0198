//! Checks whether token ranges of a table contain any record, with the memory and the disk part kept apart.

use super::Engine;
use super::state::LsmState;
use crate::ReadMode;
use crate::cursor::{Cursor, SeekPosition};
use crate::error::EngineError;
use crate::memtable::MemtableCursor;
use crate::sstable::{BlockReadMode, SsTable, SstCursor};
use dunlin_types::{TableId, TokenRange};
use std::sync::Arc;

/// A table's memtables and SSTables at one moment. The SSTables stay readable, and keep their disk space,
/// while it exists. The active memtable also shows later writes. Tombstones count as records.
#[derive(Clone)]
pub struct TableContents(Arc<LsmState>);

impl Engine {
    /// Returns a table's current memtables and SSTables, without waiting for the disk.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist.
    pub fn contents(&self, table: TableId) -> Result<TableContents, EngineError> {
        Ok(TableContents(self.table(table)?.state()))
    }
}

impl TableContents {
    /// Returns whether a memtable has a record in `range`, without waiting for the disk.
    pub fn memtables_have_records(&self, range: TokenRange) -> bool {
        self.0
            .memtables()
            .any(|memtable| has_entry(MemtableCursor::new(memtable.clone(), start(range), range.last, 1)))
    }

    /// Returns whether an SSTable has a record in `range` or cannot be read. Blocks on disk I/O.
    pub fn sstables_have_records(&self, range: TokenRange) -> bool {
        self.overlapping(range).any(|sstable| {
            has_entry(SstCursor::new(
                sstable.clone(),
                start(range),
                range.last,
                BlockReadMode::Cached(ReadMode::Background),
            ))
        })
    }

    /// Returns whether there is a record in `range`, or an SSTable cannot be read. Blocks on disk I/O.
    pub fn has_records(&self, range: TokenRange) -> bool {
        self.memtables_have_records(range) || self.sstables_have_records(range)
    }

    /// Returns `false` only if there is no record in `range`. Does not wait for the disk.
    pub fn may_have_records(&self, range: TokenRange) -> bool {
        self.overlapping(range).next().is_some() || self.memtables_have_records(range)
    }

    fn overlapping(&self, range: TokenRange) -> impl Iterator<Item = &Arc<SsTable>> {
        self.0.sstables.all().filter(move |sstable| sstable.tokens().overlaps(range))
    }
}

fn start(range: TokenRange) -> SeekPosition {
    SeekPosition::start_of(range.first)
}

/// Counts an error as an entry, so that unreadable data is never trusted to be absent.
fn has_entry(mut cursor: impl Cursor) -> bool {
    cursor.advance().unwrap_or(true)
}
