//! Ordered memtable cursor. It copies entries in batches, so that writers are never blocked for long.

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
pub(crate) struct MemtableCursor {
    memtable: Arc<Memtable>,
    /// Start of the next batch; `None` if there is none.
    from: Option<SeekPosition>,
    last: Token,
    expected: usize,
    batch: EntryBatch,
    /// Arguments of the last [`Cursor::skip`], which takes effect with the next batch.
    skipped: Option<(SeekPosition, Hlc)>,
}

impl MemtableCursor {
    /// Creates a cursor from `from` to the token `last`. `expected` is a hint for the number of entries that
    /// will be read.
    pub(crate) fn new(
        memtable: Arc<Memtable>,
        from: SeekPosition,
        last: Token,
        expected: usize,
    ) -> MemtableCursor {
        let from = Some(from).filter(|from| from.token <= last && !memtable.is_empty());
        let expected = expected.clamp(1, TOKEN_ENTRIES);
        MemtableCursor { memtable, from, last, expected, batch: EntryBatch::default(), skipped: None }
    }

    /// Copies the batch that starts at `from`, and returns the start of the next.
    fn fill(&mut self, from: &SeekPosition) -> Option<SeekPosition> {
        self.batch.clear();
        for index in shard_of(from.token)..=shard_of(self.last) {
            let shard = self.memtable.shards[index].read();
            for entries in shard.range(from.token, self.last) {
                let (token, (count_before, bytes_before)) = (entries.token, self.batch.size());
                if count_before >= self.expected.min(BATCH) || bytes_before >= BATCH_BYTES {
                    return Some(SeekPosition::start_of(token));
                }
                let start = if token == from.token { &from.key[..] } else { &[] };
                let mut cursor = entries.cursor(start, Direction::Ascending);
                if let Some((to, written_max)) = self.skipped.take_if(|(to, _)| to.token == token) {
                    cursor.skip(&to.key, written_max);
                }
                while cursor.step() {
                    let (count, bytes) = self.batch.size();
                    if count - count_before >= self.expected || bytes - bytes_before > TOKEN_BYTES {
                        return Some(SeekPosition::at(token, cursor.key()));
                    }
                    self.batch.push(token, cursor.key(), cursor.record(), cursor.positions);
                }
            }
        }
        None
    }
}

impl Cursor for MemtableCursor {
    fn advance(&mut self) -> Result<bool, EngineError> {
        if self.batch.advance()? {
            return Ok(true);
        }
        self.from = self.from.take().and_then(|from| self.fill(&from));
        self.batch.advance()
    }

    fn skip(&mut self, to: &[u8], written_max: Hlc) {
        self.skipped = Some((SeekPosition::at(self.token(), to), written_max));
    }

    fn token(&self) -> Token {
        self.batch.token()
    }

    fn key(&self) -> &[u8] {
        self.batch.key()
    }

    fn record(&self) -> &[u8] {
        self.batch.record()
    }

    fn position(&self) -> LogPosition {
        self.batch.position()
    }

    fn changed(&self) -> LogPosition {
        self.batch.changed()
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

/// Entries that were copied out of a memtable, so that they can be read without its lock, and a cursor over them
/// in the order in which they were added.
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
        let record = from + key.len();
        let end = self.data.len();
        self.entries.push(CopiedMemtableEntry { token, positions, from, record, end });
    }

    /// Returns the number of entries and their size in bytes.
    fn size(&self) -> (usize, usize) {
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
