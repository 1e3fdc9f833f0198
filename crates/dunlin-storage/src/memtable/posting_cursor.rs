//! Cursor over the entries of a memtable that a secondary index lists under a range of terms.

use super::Memtable;
use super::cursor::{EntryBatch, MemtableCursor};
use super::postings::{MemtableIndex, next_stripe};
use crate::LogPosition;
use crate::cursor::{Cursor, SeekPosition};
use crate::error::EngineError;
use crate::terms::TermRange;
use dunlin_types::Token;
use dunlin_types::schema::IndexId;
use std::sync::Arc;

/// Number of keys that are copied under one acquisition of a lock.
const BATCH_KEYS: usize = 128;

/// Yields at least the entries that have one of the terms. Where the index is missing or of no use, that is all.
pub(crate) struct MemtablePostingCursor<'a> {
    memtable: &'a Arc<Memtable>,
    index: Option<&'a MemtableIndex>,
    terms: &'a TermRange,
    /// Start of the next batch of keys; `None` if there is none.
    from: Option<SeekPosition>,
    last: Token,
    keys: std::vec::IntoIter<SeekPosition>,
    entry: EntryBatch,
    /// Takes over once the index cannot be used.
    scan: Option<Box<MemtableCursor>>,
}

impl<'a> MemtablePostingCursor<'a> {
    /// Creates a cursor from `from` to the token `last`.
    pub(crate) fn new(
        memtable: &'a Arc<Memtable>,
        index: IndexId,
        terms: &'a TermRange,
        from: SeekPosition,
        last: Token,
    ) -> MemtablePostingCursor<'a> {
        let index = memtable.indexes.iter().find(|other| other.extractor.id() == index);
        let (keys, entry, scan) = Default::default();
        MemtablePostingCursor { memtable, index, terms, from: Some(from), last, keys, entry, scan }
    }

    fn fill(&mut self, from: SeekPosition) {
        let Some(keys) = self.index.and_then(|index| index.keys(self.terms, &from, BATCH_KEYS)) else {
            self.scan =
                Some(Box::new(MemtableCursor::new(self.memtable.clone(), from, self.last, BATCH_KEYS)));
            return;
        };
        self.from = match keys.get(BATCH_KEYS - 1) {
            Some(last) => Some(SeekPosition::after(last.token, &last.key)),
            None => next_stripe(from.token).map(SeekPosition::start_of),
        };
        self.keys = keys.into_iter();
    }

    fn copy_entry(&mut self, SeekPosition { token, key }: &SeekPosition) -> Option<()> {
        let shard = self.memtable.lock(*token)?;
        let (at, header) = shard.entries(*token)?.find(key)?;
        self.entry.clear();
        self.entry.push(*token, key, shard.arena.record(at, &header), header.positions);
        Some(())
    }

    fn current(&self) -> &dyn Cursor {
        match &self.scan {
            Some(scan) => &**scan,
            None => &self.entry,
        }
    }
}

impl Cursor for MemtablePostingCursor<'_> {
    fn advance(&mut self) -> Result<bool, EngineError> {
        loop {
            if let Some(scan) = &mut self.scan {
                return scan.advance();
            }
            while let Some(key) = self.keys.next().filter(|key| key.token <= self.last) {
                if self.copy_entry(&key).is_some() {
                    return self.entry.advance();
                }
            }
            match self.from.take().filter(|from| from.token <= self.last) {
                Some(from) => self.fill(from),
                None => return Ok(false),
            }
        }
    }

    fn token(&self) -> Token {
        self.current().token()
    }

    fn key(&self) -> &[u8] {
        self.current().key()
    }

    fn record(&self) -> &[u8] {
        self.current().record()
    }

    fn position(&self) -> LogPosition {
        self.current().position()
    }

    fn changed(&self) -> LogPosition {
        self.current().changed()
    }
}
