//! Scans of token ranges, and checks whether a range contains any record.

use super::Engine;
use super::merged_record::MEMTABLE;
use super::partition_head::{PartitionHead, WantedRows};
use super::state::{LsmState, sstable_cursors};
use crate::LogPosition;
use crate::cursor::{Cursor, Direction, SeekPosition};
use crate::entry::MergingCursor;
use crate::error::EngineError;
use crate::members::split_member;
use crate::memtable::MemtableCursor;
use crate::options::ReadMode;
use crate::range_filter::{HIDDEN_ENTRIES_MAX, RangeFilter};
use crate::sstable::{BlockReadMode, SsTable, SstCursor};
use bytes::Bytes;
use dunlin_types::partition::{Cut, KeyRange, Slice, key};
use dunlin_types::record::trim::trim_dropped;
use dunlin_types::{Key, RecordBytes, RecordPage, ScannedRecord, TableId, Token, TokenRange};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Maximum number of entries for which a scan preallocates memory.
const SCAN_PREALLOCATED_ENTRIES: usize = 512;
/// Assumed size of an entry when preallocating a scan page, in bytes.
const ENTRY_BYTES: usize = 192;
/// Size of the range tombstones that a scan which starts inside a partition loads at a time, in bytes.
const TOMBSTONE_BYTES: usize = 4 << 10;

impl Engine {
    /// Returns one page of records from a token range in (token, key) order, starting strictly after `after`.
    /// The page has at most `limit` records and about `bytes` bytes; the byte limit never excludes the first
    /// record. It also ends after some thousand rows that range tombstones cover; see
    /// [`RecordPage::resume`]. Also returns the page's [`crate::EngineRead::visible_at`] position.
    ///
    /// The records are without the data of dropped columns, so they do not depend on what has been compacted.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::read`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use dunlin_storage::ReadMode;
    /// # use dunlin_types::{Durability, KeyRef, Token};
    /// # let (engine, table, record) = dunlin_testkit::engine::example();
    /// use dunlin_types::TokenRange;
    ///
    /// for (token, key) in [(1, "a"), (2, "b"), (3, "c")] {
    ///     engine.merge(KeyRef::new(table, Token(token), key), &record, Durability::Buffered)?;
    /// }
    /// let (first, _) = engine.scan(table, TokenRange::ALL, None, 2, usize::MAX, ReadMode::Blocking)?;
    /// assert_eq!((first.entries.len(), first.more), (2, true));
    ///
    /// // Continue after the last entry of the first page.
    /// let after = Some((first.entries[1].token, &first.entries[1].key));
    /// let (second, _) = engine.scan(table, TokenRange::ALL, after, 2, usize::MAX, ReadMode::Blocking)?;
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
        mode: ReadMode,
    ) -> Result<(RecordPage, LogPosition), EngineError> {
        // All keys and records of the page share one buffer.
        let preallocated = limit.min(SCAN_PREALLOCATED_ENTRIES);
        let mut page = Vec::with_capacity((preallocated * ENTRY_BYTES).min(bytes));
        let mut offsets = Vec::with_capacity(preallocated);
        let mut more = false;

        let after = after.map(|(token, key)| (token, key.as_bytes()));
        // Read one extra entry to find out whether more follow.
        let expected = limit.saturating_add(1);
        let mut hidden = 0;
        let mut resume = None;
        let dropped = Arc::clone(&self.peek_state(table)?.dropped_columns);

        let visible_at = self.examine(table, range, after, expected, mode, |token, key, record| {
            let Some(record) = record else {
                hidden += 1;
                if hidden < HIDDEN_ENTRIES_MAX {
                    return ControlFlow::Continue(());
                }
                more = true;
                resume = Some((token, Bytes::copy_from_slice(key)));
                return ControlFlow::Break(());
            };

            let trimmed = trim_dropped(record, &dropped);
            let record = trimmed.as_deref().unwrap_or(record);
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

        let entries = split_page(&Bytes::from(page), offsets)?;
        let resume = resume.map(|(token, key)| stored_key(key).map(|key| (token, key))).transpose()?;
        Ok((RecordPage { entries, more, resume }, visible_at))
    }

    /// Calls `visitor` with each token, key and canonical record of a token range in (token, key) order,
    /// starting strictly after `after`, until it breaks. `expected` is a hint for the number of entries.
    /// Rows that a range tombstone covers and that could not be skipped are reported without a record, so that the
    /// caller can bound the work.
    ///
    /// The scan reads one version of the SSTable set and is unaffected by concurrent flushes and compactions.
    /// Returns the [`crate::EngineRead::visible_at`] position for the visited entries, except the one at which
    /// `visitor` breaks: that one must not be returned to a client.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::read`]. Some entries may have been visited by then.
    pub fn examine(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<(Token, &[u8])>,
        expected: usize,
        mode: ReadMode,
        mut visitor: impl FnMut(Token, &[u8], Option<&[u8]>) -> ControlFlow<()>,
    ) -> Result<LogPosition, EngineError> {
        let state = self.table(table)?.state();
        let after = after.filter(|(token, _)| *token >= range.first);
        let from = SeekPosition::resume(range.first, after);
        let mut resumed = ResumedPartition::new(&state, after, mode);
        let mut filter = RangeFilter::default();
        let mut position = LogPosition::default();
        let mut cursor = MergingCursor::new(cursors(&state, &from, range.last, expected, mode))?;

        while cursor.advance()? {
            let key = cursor.key();
            debug_assert!(
                range.contains(cursor.token()) && after < Some((cursor.token(), key)),
                "a scan stays within its bounds"
            );

            resumed.prepare(&mut filter, key)?;
            let record = filter.apply(key, cursor.record())?;
            if visitor(cursor.token(), key, record).is_break() {
                break;
            }
            match record {
                Some(_) => position = position.max(cursor.position()),
                None => filter.skip_covered(&mut cursor, Direction::Ascending),
            }
        }

        Ok(self.visible_at(position.max(resumed.position)))
    }

    /// Returns a table's current memtables and SSTables, without waiting for the disk.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist.
    pub fn contents(&self, table: TableId) -> Result<TableContents, EngineError> {
        Ok(TableContents(self.table(table)?.state()))
    }
}

pub(super) fn stored_key(key: Bytes) -> Result<Key, EngineError> {
    Key::new(key).map_err(|_| EngineError::corrupt(MEMTABLE, 0, "key length must be 1 to 65535 bytes"))
}

/// The partition inside which a scan starts. The scan may miss its range tombstones, so they are loaded as the rows
/// need them.
pub(super) struct ResumedPartition<'a> {
    state: &'a LsmState,
    mode: ReadMode,
    /// Token and prefix of the partition; `None` once nothing remains to be loaded.
    partition: Option<(Token, &'a [u8])>,
    /// End of the rows whose range tombstones were loaded last.
    loaded: Option<Cut>,
    /// Log position of the last synced write of the loaded range tombstones.
    position: LogPosition,
}

impl<'a> ResumedPartition<'a> {
    pub(super) fn new(state: &'a LsmState, after: Option<(Token, &'a [u8])>, mode: ReadMode) -> Self {
        let partition = after.and_then(|(token, key)| Some((token, split_member(key)?.0)));
        ResumedPartition { state, mode, partition, loaded: None, position: LogPosition::default() }
    }

    /// Prepares `filter` for the scan's next key.
    #[inline]
    pub(super) fn prepare(&mut self, filter: &mut RangeFilter, next: &[u8]) -> Result<(), EngineError> {
        let Some((token, prefix)) = self.partition else { return Ok(()) };
        let Some(suffix @ [key::STATICS | key::ROW, ..]) = next.strip_prefix(prefix) else { return Ok(()) };
        if self.loaded.as_ref().is_some_and(|cut| cut.includes(suffix)) {
            return Ok(());
        }

        let mut rows = KeyRange::rows();
        if key::is_row(suffix) {
            rows.start = Bytes::copy_from_slice(suffix);
        }
        let slice = Slice::new([rows].into());
        let wanted = WantedRows::Slice(&slice, TOMBSTONE_BYTES);
        let mut head = PartitionHead::new(token, prefix, wanted).with_sstables(self.state, self.mode)?;
        self.state.with_memtable_entries(token, |all| {
            all.iter().try_for_each(|entries| head.add_memtable(entries))
        })?;

        self.loaded = head.finish();
        self.partition = self.partition.filter(|_| self.loaded.is_some());
        self.position = self.position.max(head.position);
        *filter = head.filter();
        Ok(())
    }
}

pub(super) fn cursors<'a>(
    state: &'a LsmState,
    from: &'a SeekPosition,
    last: Token,
    expected: usize,
    mode: ReadMode,
) -> Vec<Box<dyn Cursor + 'a>> {
    let open =
        move |sstable| SstCursor::new(Arc::clone(sstable), from.clone(), last, BlockReadMode::Cached(mode));
    let mut cursors = sstable_cursors(&state.sstables, TokenRange { first: from.token, last }, mode, open);
    for memtable in state.memtables().filter(|m| !m.is_empty()) {
        cursors.push(Box::new(MemtableCursor::new(memtable.clone(), from.clone(), last, expected)));
    }
    cursors
}

/// A table's memtables and SSTables at one moment. The SSTables stay readable, and keep their disk space,
/// while it exists. The active memtable also shows later writes. Tombstones count as records.
#[derive(Clone)]
pub struct TableContents(pub(super) Arc<LsmState>);

/// The number of a table's records and their size. A key counts once for each memtable and SSTable that has it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RecordStats {
    /// Number of records, including tombstones.
    pub records: u64,
    /// Uncompressed size of the keys and records in bytes, including the overhead of memtables.
    pub bytes: u64,
}

impl TableContents {
    /// Returns the number and size of the records, without waiting for the disk.
    pub fn record_stats(&self) -> RecordStats {
        let memtables = self.0.memtables().map(|memtable| (memtable.entries(), memtable.bytes()));
        let sstables = self.0.sstables.all().map(|sstable| &sstable.statistics);
        let sstables = sstables.map(|s| (s.entries, s.key_bytes.saturating_add(s.record_bytes)));
        memtables.chain(sstables).fold(RecordStats::default(), |sum, (records, bytes)| RecordStats {
            records: sum.records.saturating_add(records),
            bytes: sum.bytes.saturating_add(bytes),
        })
    }

    /// Returns whether a memtable has a record in `range`, without waiting for the disk.
    pub fn memtables_have_records(&self, range: TokenRange) -> bool {
        let from = SeekPosition::start_of(range.first);
        let cursor = |memtable| MemtableCursor::new(Arc::clone(memtable), from.clone(), range.last, 1);
        self.0.memtables().map(cursor).any(has_entry)
    }

    /// Returns whether an SSTable has a record in `range` or cannot be read. Blocks on disk I/O.
    pub fn sstables_have_records(&self, range: TokenRange) -> bool {
        let from = SeekPosition::start_of(range.first);
        let mode = BlockReadMode::Cached(ReadMode::Background);
        let cursor = |sstable| SstCursor::new(Arc::clone(sstable), from.clone(), range.last, mode);
        self.overlapping(range).map(cursor).any(has_entry)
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

/// Counts an error as an entry, so that unreadable data is never trusted to be absent.
fn has_entry(mut cursor: impl Cursor) -> bool {
    cursor.advance().unwrap_or(true)
}

/// Returns the records in `page` without copying them. `offsets` has each one's token, end of key and end of record.
fn split_page(page: &Bytes, offsets: Vec<(Token, usize, usize)>) -> Result<Vec<ScannedRecord>, EngineError> {
    let mut start = 0;
    let mut entries = Vec::with_capacity(offsets.len());
    for (token, key_end, end) in offsets {
        let key = stored_key(page.slice(start..key_end))?;
        entries.push(ScannedRecord { token, key, record: RecordBytes::new(page.slice(key_end..end)) });
        start = end;
    }
    Ok(entries)
}
