//! Scan of the entries of a memtable that a secondary index lists under a range of terms.

use super::Memtable;
use super::cursor::{BatchSource, EntryBatch, MemtableScan};
use super::postings::{MemtableIndex, next_stripe};
use crate::cursor::SeekPosition;
use crate::terms::TermRange;
use dunlin_types::Token;
use dunlin_types::schema::IndexId;
use std::sync::Arc;

/// Number of keys that are copied under one acquisition of a lock.
const BATCH_KEYS: usize = 128;

/// Yields at least the entries that have one of the terms. Where the index is missing or of no use, that is all.
pub(crate) struct MemtablePostingScan<'a> {
    memtable: &'a Arc<Memtable>,
    index: Option<&'a MemtableIndex>,
    terms: &'a TermRange,
    /// Start of the next batch of keys; `None` if there is none.
    from: Option<SeekPosition>,
    last: Token,
    keys: std::vec::IntoIter<SeekPosition>,
    /// Takes over once the index cannot be used.
    scan: Option<Box<MemtableScan>>,
}

impl<'a> MemtablePostingScan<'a> {
    /// Creates a scan from `from` to the token `last`.
    pub(crate) fn new(
        memtable: &'a Arc<Memtable>,
        index: IndexId,
        terms: &'a TermRange,
        from: SeekPosition,
        last: Token,
    ) -> MemtablePostingScan<'a> {
        let index = memtable.indexes.iter().find(|other| other.extractor.id() == index);
        let (keys, scan) = Default::default();
        MemtablePostingScan { memtable, index, terms, from: Some(from), last, keys, scan }
    }

    fn list_keys(&mut self, from: SeekPosition) {
        let Some(keys) = self.index.and_then(|index| index.keys(self.terms, &from, BATCH_KEYS)) else {
            self.scan = Some(Box::new(MemtableScan::new(self.memtable.clone(), from, self.last, BATCH_KEYS)));
            return;
        };
        self.from = match keys.get(BATCH_KEYS - 1) {
            Some(last) => Some(SeekPosition::after(last.token, &last.key)),
            None => next_stripe(from.token).map(SeekPosition::start_of),
        };
        self.keys = keys.into_iter();
    }

    fn copy_entry(&self, SeekPosition { token, key }: &SeekPosition, batch: &mut EntryBatch) -> Option<()> {
        let shard = self.memtable.lock(*token)?;
        let (at, header) = shard.entries(*token)?.find(key)?;
        batch.push(*token, key, shard.arena.record(at, &header), header.positions);
        Some(())
    }
}

impl BatchSource for MemtablePostingScan<'_> {
    fn fill(&mut self, batch: &mut EntryBatch) {
        loop {
            if let Some(scan) = &mut self.scan {
                return scan.fill(batch);
            }
            while let Some(key) = self.keys.next().filter(|key| key.token <= self.last) {
                if self.copy_entry(&key, batch).is_some() {
                    return;
                }
            }
            let Some(from) = self.from.take().filter(|from| from.token <= self.last) else { return };
            self.list_keys(from);
        }
    }
}
