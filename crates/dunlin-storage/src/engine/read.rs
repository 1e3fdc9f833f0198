//! Read path: point lookups and range scans.

use super::Engine;
use super::level_cursor::LevelCursor;
use super::levels::SstLevels;
use super::table::LsmState;
use crate::compaction::LEVEL_MAX;
use crate::entry::{Cursor, MergingCursor, decode, merge_into};
use crate::error::EngineError;
use crate::memtable::{MemtableCursor, SeekPosition};
use crate::read_mode::ReadMode;
use crate::sstable::{BlockReadMode, FilterHash, SsTable, SstCursor};
use crate::{EngineScanPage, FoundRecord, FoundRecordBytes, LogPosition, RangeDigest};
use bytes::Bytes;
use dunlin_types::raw_record::RecordView;
use dunlin_types::{Hlc, Key, KeyRef, Record, RecordBytes, TableId, Token, TokenRange};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Name used in place of a file path in errors about memtable data.
pub(super) const MEMTABLE: &str = "the memtable";
/// Maximum number of entries for which a scan preallocates memory.
const SCAN_PREALLOCATED_ENTRIES: usize = 512;
/// Assumed size of an entry when preallocating a scan page, in bytes.
const ENTRY_BYTES: usize = 192;

impl Engine {
    /// Returns the current record of a key, and the log position that must be durable before it is returned
    /// to a client.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, or an SSTable is corrupt or unreadable.
    ///
    /// # Examples
    ///
    /// ```
    /// # use dunlin_storage::{Engine, EngineOptions, Strategy, TableOptions};
    /// # use dunlin_testkit::fs::MemFs;
    /// # use dunlin_types::{Durability, HostId, KeyRef, Micros, Record, RecordValue, TableId, Token};
    /// # use dunlin_types::{record::LwwRecord, schema::Compression};
    /// # let engine = Engine::open(std::sync::Arc::new(MemFs::new()), EngineOptions::small())?;
    /// # let (table, dir, definition) = (TableId(1), "tables/ks/t".to_owned(), String::new());
    /// # let (compression, compaction) = (Compression::Lz4, Strategy::Leveled);
    /// # engine.create_table(table, TableOptions { dir, compression, compaction, definition })?;
    /// # let value = RecordValue { written: Micros(1), expires: None, data: Some("hello".into()) };
    /// # let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
    /// let key = KeyRef::new(table, Token(42), "alice");
    /// assert_eq!(engine.get(key)?, None);
    ///
    /// engine.merge(key, &record, Durability::Synced)?;
    /// let found = engine.get(key)?.expect("the key was just written");
    /// assert_eq!(found.record, record);
    ///
    /// // Wait for durability before returning the record to a client.
    /// if engine.durable() < found.visible_at {
    ///     engine.commit()?;
    /// }
    /// assert!(engine.durable() >= found.visible_at);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn get(&self, at: KeyRef<'_>) -> Result<Option<FoundRecord>, EngineError> {
        let Some(found) = self.get_bytes(at)? else { return Ok(None) };
        let record = decode(&found.record, MEMTABLE, 0)?;
        Ok(Some(FoundRecord { record, visible_at: found.visible_at }))
    }

    /// Like [`Engine::get`], but returns the encoded record without decoding it.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, or an SSTable is corrupt or unreadable.
    pub fn get_bytes(&self, at: KeyRef<'_>) -> Result<Option<FoundRecordBytes>, EngineError> {
        self.get_bytes_with(at, ReadMode::Blocking)
    }

    /// Like [`Engine::get_bytes`], in the given read mode.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::get_bytes`], and with [`EngineError::WouldBlock`] if the read needs a source that
    /// the mode does not allow.
    pub fn get_bytes_with(
        &self,
        KeyRef { table, token, key }: KeyRef<'_>,
        mode: ReadMode,
    ) -> Result<Option<FoundRecordBytes>, EngineError> {
        let tables = self.tables.load();
        let table = tables.get(&table).ok_or(EngineError::UnknownTable(table))?;
        let found = lookup(&table.peek_state(), token, key, mode)?;
        Ok(found.map(|(record, position)| FoundRecordBytes { record, visible_at: self.visible_at(position) }))
    }

    /// Returns one page of records from a token range in (token, key) order, starting strictly after `after`.
    /// The page has at most `limit` records and about `bytes` bytes; the byte limit never excludes the first
    /// record.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, or an SSTable is corrupt or unreadable.
    ///
    /// # Examples
    ///
    /// ```
    /// # use dunlin_storage::{Engine, EngineOptions, Strategy, TableOptions};
    /// # use dunlin_testkit::fs::MemFs;
    /// # use dunlin_types::{Durability, HostId, KeyRef, Micros, Record, RecordValue, TableId, Token};
    /// # use dunlin_types::{record::LwwRecord, schema::Compression};
    /// # let engine = Engine::open(std::sync::Arc::new(MemFs::new()), EngineOptions::small())?;
    /// # let (table, dir, definition) = (TableId(1), "tables/ks/t".to_owned(), String::new());
    /// # let (compression, compaction) = (Compression::Lz4, Strategy::Leveled);
    /// # engine.create_table(table, TableOptions { dir, compression, compaction, definition })?;
    /// # let value = RecordValue { written: Micros(1), expires: None, data: Some("hello".into()) };
    /// # let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
    /// use dunlin_types::TokenRange;
    ///
    /// for (token, key) in [(1, "a"), (2, "b"), (3, "c")] {
    ///     engine.merge(KeyRef::new(table, Token(token), key), &record, Durability::Buffered)?;
    /// }
    /// let first = engine.scan(table, TokenRange::ALL, None, 2, usize::MAX)?;
    /// assert_eq!((first.entries.len(), first.more), (2, true));
    ///
    /// // Continue after the last entry of the first page.
    /// let (token, key, _) = &first.entries[1];
    /// let second = engine.scan(table, TokenRange::ALL, Some((*token, key)), 2, usize::MAX)?;
    /// assert_eq!((second.entries.len(), second.more), (1, false));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn scan(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<(Token, &Key)>,
        limit: usize,
        bytes: usize,
    ) -> Result<EngineScanPage, EngineError> {
        self.scan_with(table, range, after, limit, bytes, ReadMode::Blocking)
    }

    /// Like [`Engine::scan`], in the given read mode.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::scan`], and with [`EngineError::WouldBlock`] if the read needs a source that the
    /// mode does not allow.
    pub fn scan_with(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<(Token, &Key)>,
        limit: usize,
        bytes: usize,
        mode: ReadMode,
    ) -> Result<EngineScanPage, EngineError> {
        // All keys and records of the page share one buffer.
        let preallocated = limit.min(SCAN_PREALLOCATED_ENTRIES);
        let mut page = Vec::with_capacity((preallocated * ENTRY_BYTES).min(bytes));
        let (mut offsets, mut more) = (Vec::with_capacity(preallocated), false);
        let after = after.map(|(token, key)| (token, key.as_bytes()));
        // Read one extra entry to find out whether more follow.
        let expected = limit.saturating_add(1);
        let visible_at = self.visit_with(table, range, after, expected, mode, |token, key, record| {
            // The first record is always accepted. Otherwise a scan could never get past an oversized one.
            let full = page.len().saturating_add(key.len() + record.len()) > bytes && !offsets.is_empty();
            if offsets.len() >= limit || full {
                more = true;
                return ControlFlow::Break(());
            }
            let length = page.len() + key.len() + record.len();
            if length > page.capacity() && offsets.len() < preallocated {
                // Reserve the extrapolated page size at once: repeated doubling copies data, and fresh memory
                // is expensive.
                page.reserve(
                    (length / (offsets.len() + 1) * preallocated).min(bytes).max(length) - page.len(),
                );
            }
            page.extend_from_slice(key);
            let key_end = page.len();
            page.extend_from_slice(record);
            offsets.push((token, key_end, page.len()));
            ControlFlow::Continue(())
        })?;
        let (page, mut start) = (Bytes::from(page), 0);
        let mut entries = Vec::with_capacity(offsets.len());
        for (token, key_end, end) in offsets {
            let Ok(key) = Key::new(page.slice(start..key_end)) else {
                return Err(EngineError::corrupt(MEMTABLE, 0, "key length must be 1 to 65535 bytes"));
            };
            entries.push((token, key, RecordBytes::new(page.slice(key_end..end))));
            start = end;
        }
        Ok(EngineScanPage { entries, more, visible_at })
    }

    /// Calls `visitor` with each token, key and canonical record of a token range in (token, key) order,
    /// starting strictly after `after`, until it breaks. `expected` is a hint for the number of entries.
    ///
    /// The scan reads one version of the SSTable set and is unaffected by concurrent flushes and compactions.
    /// Returns the [`FoundRecord::visible_at`] position for all visited entries.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, or an SSTable is corrupt or unreadable.
    pub fn visit(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<(Token, &[u8])>,
        expected: usize,
        visitor: impl FnMut(Token, &[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<LogPosition, EngineError> {
        self.visit_with(table, range, after, expected, ReadMode::Blocking, visitor)
    }

    /// Like [`Engine::visit`], in the given read mode.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::visit`], and with [`EngineError::WouldBlock`] if the read needs a source that the
    /// mode does not allow. Some entries may have been visited by then.
    pub fn visit_with(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<(Token, &[u8])>,
        expected: usize,
        mode: ReadMode,
        mut visitor: impl FnMut(Token, &[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<LogPosition, EngineError> {
        let state = self.table(table)?.state();
        let from = match after {
            Some((token, key)) if token >= range.first => {
                SeekPosition { token, after: Some(Bytes::copy_from_slice(key)) }
            }
            _ => SeekPosition { token: range.first, after: None },
        };
        let mut position = LogPosition::default();
        let mut cursor = MergingCursor::new(cursors(&state, &from, range.last, expected, mode))?;
        while cursor.advance()? {
            if visitor(cursor.token(), cursor.key(), cursor.record()).is_break() {
                break;
            }
            position = position.max(cursor.position());
        }
        Ok(self.visible_at(position))
    }

    /// Computes a BLAKE3 digest of the tokens, keys and records in a token range, including writes that are
    /// not durable yet.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, or an SSTable is corrupt or unreadable.
    pub fn digest(&self, table: TableId, range: TokenRange) -> Result<RangeDigest, EngineError> {
        let mut hasher = blake3::Hasher::new();
        let (mut entries, mut bytes) = (0, 0);
        self.visit_with(table, range, None, usize::MAX, ReadMode::Background, |token, key, record| {
            hasher.update(&token.0.to_le_bytes());
            // Length prefixes make the boundaries between keys and records unambiguous.
            hasher.update(&(key.len() as u32).to_le_bytes());
            hasher.update(key);
            hasher.update(&(record.len() as u32).to_le_bytes());
            hasher.update(record);
            entries += 1;
            bytes += (key.len() + record.len()) as u64;
            ControlFlow::Continue(())
        })?;
        Ok(RangeDigest { entries, bytes, digest: hasher.finalize().into() })
    }

    fn visible_at(&self, position: LogPosition) -> LogPosition {
        if position <= self.log.durable() { LogPosition::default() } else { position }
    }
}

fn cursors(
    state: &Arc<LsmState>,
    from: &SeekPosition,
    last: Token,
    expected: usize,
    mode: ReadMode,
) -> Vec<Box<dyn Cursor>> {
    let mut cursors: Vec<Box<dyn Cursor>> = Vec::with_capacity(8);
    let memtables = std::iter::once(&state.active).chain(state.frozen.iter().map(|f| &f.memtable));
    for memtable in memtables.filter(|m| !m.is_empty()) {
        cursors.push(Box::new(MemtableCursor::new(memtable.clone(), from.clone(), last, expected)));
    }
    let open = |sstable: &Arc<SsTable>| -> Box<dyn Cursor> {
        Box::new(SstCursor::new(sstable.clone(), from.clone(), last, BlockReadMode::Cached(mode)))
    };
    if from.token == last {
        // The Bloom filters are by token, so they apply to a scan of one token.
        let hash = FilterHash::new(last);
        cursors.extend(state.sstables.covering(last).filter(|s| s.may_contain(last, hash, mode)).map(open));
        return cursors;
    }
    let range = TokenRange { first: from.token, last };
    // Level 0 SSTables may overlap, so each needs its own cursor. Deeper levels need only one each.
    cursors.extend(state.sstables.level0().iter().filter(|s| SstLevels::overlaps(s, range)).map(open));
    for level in 1..=usize::from(LEVEL_MAX) {
        if let Some(cursor) = LevelCursor::new(state, level, from, last, mode) {
            cursors.push(Box::new(cursor));
        }
    }
    cursors
}

/// Merged versions of a key found so far by a point lookup.
#[derive(Default)]
struct LookupAccumulator {
    /// First version found, as stored.
    first: Option<Bytes>,
    /// Merge of all versions found; set once there is more than one.
    merged: Option<Vec<u8>>,
    scratch: Vec<u8>,
    position: LogPosition,
}

impl LookupAccumulator {
    fn current(&self) -> Option<&[u8]> {
        self.merged.as_deref().or(self.first.as_deref())
    }

    fn add(&mut self, record: &[u8], file: &str) -> Result<(), EngineError> {
        match (&mut self.merged, &self.first) {
            (Some(joined), _) => merge_into(joined, record, &mut self.scratch, file)?,
            (None, Some(first)) => {
                let mut joined = first.to_vec();
                merge_into(&mut joined, record, &mut self.scratch, file)?;
                self.merged = Some(joined);
            }
            (None, None) => self.first = Some(Bytes::copy_from_slice(record)),
        }
        Ok(())
    }

    /// Returns whether the current record is a last-write-wins record newer than `written_max`, so that an
    /// SSTable with that maximum timestamp cannot change it.
    fn is_newer_than(&self, written_max: Hlc) -> bool {
        // Only plain values qualify: older versions of a row or a sibling set can still contribute to the
        // merge.
        let latest = self.current().filter(|record| record.first() == Some(&Record::LATEST));
        latest
            .and_then(|record| RecordView::parse(record).ok())
            .is_some_and(|view| view.written_max > written_max)
    }
}

/// Merges all stored versions of a key. Also returns the log position of its last synced write in a memtable.
pub(crate) fn lookup(
    state: &LsmState,
    token: Token,
    key: &[u8],
    mode: ReadMode,
) -> Result<Option<(Bytes, LogPosition)>, EngineError> {
    let mut found = LookupAccumulator::default();
    let memtables = std::iter::once(&state.active).chain(state.frozen.iter().rev().map(|f| &f.memtable));
    for memtable in memtables {
        let added = memtable.get(token, key, |record, position| {
            found.position = found.position.max(position);
            found.add(record, MEMTABLE)
        });
        added.transpose()?;
    }
    let hash = FilterHash::new(token);
    for sstable in state.sstables.covering(token) {
        if !sstable.may_contain(token, hash, mode) || found.is_newer_than(sstable.statistics().written_max) {
            continue;
        }
        sstable.get_with(token, key, mode, |record| found.add(record, sstable.path()))?.transpose()?;
    }
    let position = found.position;
    Ok(found.merged.map(Bytes::from).or(found.first).map(|record| (record, position)))
}
