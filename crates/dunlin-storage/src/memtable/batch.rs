//! Entries that were copied out of a memtable, so that they can be read without its lock.

use super::arena::EntryPositions;
use crate::LogPosition;
use crate::cursor::Cursor;
use crate::error::EngineError;
use dunlin_types::Token;

/// Entry of a batch: its key is at `from..record` of the buffer and its record at `record..end`.
struct CopiedMemtableEntry {
    token: Token,
    positions: EntryPositions,
    from: usize,
    record: usize,
    end: usize,
}

/// Copied entries, and a cursor over them in the order in which they were added.
#[derive(Default)]
pub(crate) struct EntryBatch {
    data: Vec<u8>,
    entries: Vec<CopiedMemtableEntry>,
    /// Index of the entry after the current one.
    next: usize,
}

impl EntryBatch {
    pub(crate) fn push(&mut self, token: Token, key: &[u8], record: &[u8], positions: EntryPositions) {
        let from = self.data.len();
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(record);
        let (record, end) = (from + key.len(), self.data.len());
        self.entries.push(CopiedMemtableEntry { token, positions, from, record, end });
    }

    /// Returns the number of entries and their size in bytes.
    pub(super) fn size(&self) -> (usize, usize) {
        (self.entries.len(), self.data.len())
    }

    pub(super) fn clear(&mut self) {
        self.data.clear();
        self.entries.clear();
        self.next = 0;
    }

    fn current(&self) -> &CopiedMemtableEntry {
        &self.entries[self.next - 1]
    }
}

impl Cursor for EntryBatch {
    fn advance(&mut self) -> Result<bool, EngineError> {
        let more = self.next < self.entries.len();
        self.next += usize::from(more);
        Ok(more)
    }

    fn token(&self) -> Token {
        self.current().token
    }

    fn key(&self) -> &[u8] {
        let entry = self.current();
        &self.data[entry.from..entry.record]
    }

    fn record(&self) -> &[u8] {
        let entry = self.current();
        &self.data[entry.record..entry.end]
    }

    fn position(&self) -> LogPosition {
        self.current().positions.visible
    }

    fn changed(&self) -> LogPosition {
        self.current().positions.changed
    }
}
