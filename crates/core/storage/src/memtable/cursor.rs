//! Ordered memtable cursors. They copy entries in batches, so that writers are never blocked for long.

use super::arena::EntryPositions;
use super::{Memtable, shard_of};
use crate::LogPosition;
use crate::cursor::{Cursor, Direction, SeekPosition};
use crate::error::EngineError;
use dunlin_types::{Hlc, Token};
use std::sync::Arc;

/// Number of entries from which a batch takes no further token. `BATCH_BYTES` also limits a batch.
const BATCH: usize = 256;
const BATCH_BYTES: usize = 256 << 10;
/// Maximum number of one token's entries in a batch. This and `TOKEN_BYTES` suffice for a page of a scan, which
/// thus gets a partition's rows from one copy.
const TOKEN_ENTRIES: usize = 1024;
const TOKEN_BYTES: usize = 1 << 20;

/// Cursor over a memtable. With concurrent writes, each entry is seen as it was when its batch was copied.
pub(crate) type MemtableCursor = BatchCursor<MemtableScan>;

/// Source of all of a memtable's entries between two bounds.
pub(crate) struct MemtableScan {
    memtable: Arc<Memtable>,
    /// Start of the next batch; `None` if there is none.
    from: Option<SeekPosition>,
    last: Token,
    expected: usize,
    /// Arguments of the last [`Cursor::skip`], which takes effect with the next batch.
    skipped: Option<(SeekPosition, Hlc)>,
}

impl MemtableCursor {
    /// Creates a cursor from `from` to the token `last`. `expected` is a hint for the number of entries that
    /// will be read.
    pub(crate) fn new(memtable: Arc<Memtable>, from: SeekPosition, last: Token, expected: usize) -> Self {
        BatchCursor::over(MemtableScan::new(memtable, from, last, expected))
    }
}

impl MemtableScan {
    pub(super) fn new(memtable: Arc<Memtable>, from: SeekPosition, last: Token, expected: usize) -> Self {
        let from = Some(from).filter(|from| from.token <= last && !memtable.is_empty());
        MemtableScan { memtable, from, last, expected: expected.clamp(1, TOKEN_ENTRIES), skipped: None }
    }

    /// Copies the batch that starts at `from`, and returns the start of the next.
    fn copy(&mut self, from: &SeekPosition, batch: &mut EntryBatch) -> Option<SeekPosition> {
        for index in shard_of(from.token)..=shard_of(self.last) {
            let shard = self.memtable.shards[index].read();
            for entries in shard.range(from.token, self.last) {
                let token = entries.token;
                let (count_before, bytes_before) = batch.size();
                if count_before >= self.expected.min(BATCH) || bytes_before >= BATCH_BYTES {
                    return Some(SeekPosition::start_of(token));
                }

                let start = if token == from.token { &from.key[..] } else { &[] };
                let mut cursor = entries.cursor(start, Direction::Ascending);
                if let Some((to, written_max)) = self.skipped.take_if(|(to, _)| to.token == token) {
                    cursor.skip(&to.key, written_max);
                }
                while cursor.step() {
                    let (count, bytes) = batch.size();
                    if count - count_before >= self.expected || bytes - bytes_before > TOKEN_BYTES {
                        return Some(SeekPosition::at(token, cursor.key()));
                    }
                    batch.push(token, cursor.key(), cursor.record(), cursor.positions);
                }
            }
        }
        None
    }
}

impl BatchSource for MemtableScan {
    fn fill(&mut self, batch: &mut EntryBatch) {
        self.from = self.from.take().and_then(|from| self.copy(&from, batch));
    }

    fn skip(&mut self, token: Token, to: &[u8], written_max: Hlc) {
        self.skipped = Some((SeekPosition::at(token, to), written_max));
    }
}

/// Entry of a batch: its key is at `from..record` of the buffer and its record at `record..end`.
struct CopiedMemtableEntry {
    token: Token,
    positions: EntryPositions,
    from: usize,
    record: usize,
    end: usize,
}

/// Entries that were copied out of a memtable, so that they can be read without its lock.
#[derive(Default)]
pub(crate) struct EntryBatch {
    data: Vec<u8>,
    entries: Vec<CopiedMemtableEntry>,
}

impl EntryBatch {
    pub(crate) fn push(&mut self, token: Token, key: &[u8], record: &[u8], positions: EntryPositions) {
        let from = self.data.len();
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(record);
        let record = from + key.len();
        let end = self.data.len();
        self.entries.push(CopiedMemtableEntry { token, positions, from, record, end });
    }

    /// Returns the number of entries and their size in bytes.
    fn size(&self) -> (usize, usize) {
        (self.entries.len(), self.data.len())
    }
}

/// Supplier of the batches of a [`BatchCursor`].
pub(crate) trait BatchSource: Send {
    /// Adds the next entries to an empty batch, or nothing at the end.
    fn fill(&mut self, batch: &mut EntryBatch);

    /// Receives a [`Cursor::skip`] within a token, which may apply to later batches.
    fn skip(&mut self, _token: Token, _to: &[u8], _written_max: Hlc) {}
}

/// A single batch, which is copied already.
impl BatchSource for EntryBatch {
    fn fill(&mut self, batch: &mut EntryBatch) {
        std::mem::swap(self, batch);
    }
}

/// Cursor over one batch after another, each in the order in which its entries were added.
pub(crate) struct BatchCursor<S> {
    source: S,
    batch: EntryBatch,
    /// Index of the entry after the current one.
    next: usize,
}

impl<S> BatchCursor<S> {
    pub(crate) fn over(source: S) -> BatchCursor<S> {
        BatchCursor { source, batch: EntryBatch::default(), next: 0 }
    }

    fn current(&self) -> &CopiedMemtableEntry {
        &self.batch.entries[self.next - 1]
    }
}

impl<S: BatchSource> Cursor for BatchCursor<S> {
    fn advance(&mut self) -> Result<bool, EngineError> {
        if self.next == self.batch.entries.len() {
            self.batch.data.clear();
            self.batch.entries.clear();
            self.next = 0;
            self.source.fill(&mut self.batch);
        }
        let more = self.next < self.batch.entries.len();
        self.next += usize::from(more);
        Ok(more)
    }

    fn skip(&mut self, to: &[u8], written_max: Hlc) {
        let token = self.token();
        self.source.skip(token, to, written_max);
    }

    fn token(&self) -> Token {
        self.current().token
    }

    fn key(&self) -> &[u8] {
        let entry = self.current();
        &self.batch.data[entry.from..entry.record]
    }

    fn record(&self) -> &[u8] {
        let entry = self.current();
        &self.batch.data[entry.record..entry.end]
    }

    fn position(&self) -> LogPosition {
        self.current().positions.visible
    }

    fn changed(&self) -> LogPosition {
        self.current().positions.changed
    }
}
