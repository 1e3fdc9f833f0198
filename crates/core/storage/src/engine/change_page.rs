//! Fills one page of changes, from the index of recent changes or by a scan.
//!
//! Either way a row is returned in its current state, even if that is newer than the page's cursor. Leaving such a
//! row for the next page would never return one that is overwritten all the time.

use super::read::lookup;
use super::recent_changes::{RecentChange, RecentChanges};
use super::scan::{ResumedPartition, cursors, stored_key};
use super::state::LsmState;
use crate::LogPosition;
use crate::cursor::{ANY_TIME, Cursor, Direction, KeyBuffer, SeekPosition};
use crate::entry::MergingCursor;
use crate::error::EngineError;
use crate::members::member_key;
use crate::options::ReadMode;
use crate::range_filter::RangeFilter;
use bytes::Bytes;
use dunlin_types::watch::{
    ChangeCursor, ChangeGap, ChangeScan, ChangedRecord, ChangesPage, ChangesRequest, WatchScope,
};
use dunlin_types::{RecordBytes, Token};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// Maximum number of records that are read for a page.
const RECORDS_MAX: usize = 1024;
/// Size of a page after which no entry is added, in bytes.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// Size of the entries, changed or not, after which a step of a scan ends, in bytes.
const SCAN_BYTES_MAX: usize = 8 << 20;
/// Size with which an entry counts at least, in bytes.
const SCAN_ENTRY_BYTES_MIN: usize = 256;

/// Source of a page of changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeSource {
    /// There are no changes to read, so the disk is not needed.
    Nothing,
    /// The keys are in the index of recent changes, and are looked up.
    Index,
    /// The memtables are scanned, with the SSTables that have changes after the cursor.
    Scan,
}

pub(super) struct ChangePageBuilder<'a> {
    request: &'a ChangesRequest,
    state: &'a LsmState,
    mode: ReadMode,
    /// Cursor after all writes that had been applied when the read began.
    end: ChangeCursor,
    records_read: usize,
    bytes: usize,
    pub(super) page: ChangesPage,
    /// Whether a changed row was left out because a range tombstone covers it.
    pub(super) has_covered_rows: bool,
}

impl<'a> ChangePageBuilder<'a> {
    pub(super) fn new(
        request: &'a ChangesRequest,
        state: &'a LsmState,
        mode: ReadMode,
        end: ChangeCursor,
    ) -> ChangePageBuilder<'a> {
        let page = ChangesPage { next: end.clone(), ..ChangesPage::default() };
        ChangePageBuilder {
            request,
            state,
            mode,
            end,
            records_read: 0,
            bytes: 0,
            page,
            has_covered_rows: false,
        }
    }

    /// Replaces the page with the report of a gap.
    pub(super) fn report(&mut self, gap: ChangeGap) {
        self.page = ChangesPage { next: self.end.clone(), gap: Some(gap), ..ChangesPage::default() };
        self.has_covered_rows = false;
    }

    /// Adds the changes after the position `reached`, in the order of their positions.
    pub(super) fn read_index(&mut self, recent: &RecentChanges, mut reached: u64) -> Result<(), EngineError> {
        let mut seen = BTreeSet::new();
        'page: while reached < self.end.position {
            let Some((changes, until)) = recent.read(&self.request.scope, reached, self.end.position) else {
                break;
            };
            reached = until;
            for RecentChange { position, token, key, tombstones } in changes {
                // A key is looked up in its current state, so once per page is enough.
                if tombstones.is_none() && !seen.insert((token, key.clone())) {
                    continue;
                }
                if self.is_full() {
                    reached = position - 1;
                    break 'page;
                }

                let may_be_purged = position <= self.state.removals.purged.0;
                let found = match tombstones {
                    Some(record) => (!may_be_purged).then(|| (copied(&record), position)),
                    None => lookup_with_position(self.state, token, &key, self.mode)?,
                };
                if found.is_none() && may_be_purged {
                    self.report(ChangeGap::Purged);
                    return Ok(());
                }
                self.add(token, &key, found, position)?;
            }
        }

        self.stop_at(reached, None);
        Ok(())
    }

    /// Runs one step of a scan for the entries that have changed after a cursor.
    pub(super) fn scan(
        &mut self,
        ChangeCursor { position, scan, .. }: &ChangeCursor,
    ) -> Result<(), EngineError> {
        let since = *position;
        let until = scan.as_ref().map_or(self.end.position, |scan| scan.until);
        // A reader that starts with nothing needs no tombstone from before its scan.
        if self.state.removals.purged.0 > if since == 0 { until } else { since } {
            self.report(ChangeGap::Purged);
            return Ok(());
        }

        self.page.scan_until = Some(until);
        let scope = &self.request.scope;
        let is_new = |changed: LogPosition| since == 0 || changed.0 > since;
        let start = start_of(scope);
        let after = scan.as_ref().map(|ChangeScan { after: (token, key), .. }| (*token, key.as_bytes()));
        let after = after.filter(|after| *after >= (start.token, &start.key[..]));
        let from = after.map_or(start, |(token, key)| SeekPosition::after(token, key));

        // SSTables without a new change are not scanned. They may have other versions of a changed key, which is then
        // looked up.
        let sources = self.state.with_sstables(|sstable| is_new(sstable.statistics.changed_max));
        let has_all_versions = sources.sstables.len() == self.state.sstables.len();
        let mut resumed = ResumedPartition::new(self.state, after, self.mode);
        let mut filter = RangeFilter::default();
        let mut cursor = MergingCursor::new(cursors(&sources, &from, scope.tokens().last, 256, self.mode))?;

        let mut examined = 0;
        while cursor.advance()? {
            let (token, key, changed) = (cursor.token(), cursor.key(), cursor.changed());
            examined += (key.len() + cursor.record().len()).max(SCAN_ENTRY_BYTES_MIN);
            let is_watched = scope.contains(token, key);
            resumed.prepare(&mut filter, key)?;
            let record = filter.apply(key, cursor.record())?;
            let is_covered = record.is_none();
            self.has_covered_rows |= is_covered;
            if let Some(record) = record.filter(|_| is_watched && is_new(changed)) {
                let found = if has_all_versions {
                    Some((copied(record), changed.0))
                } else {
                    lookup_with_position(self.state, token, key, self.mode)?
                };
                self.add(token, key, found, since)?;
            }

            if self.is_full() || examined >= SCAN_BYTES_MAX {
                let after = (token, stored_key(Bytes::copy_from_slice(key))?);
                self.stop_at(since, Some(ChangeScan { until, after }));
                return Ok(());
            }

            if !is_watched {
                let Some(next) = next_watched(scope, key) else { break };
                cursor.skip(&next, ANY_TIME);
            } else if is_covered {
                filter.skip_covered(&mut cursor, Direction::Ascending);
            }
        }

        self.stop_at(until, None);
        Ok(())
    }

    fn add(
        &mut self,
        token: Token,
        key: &[u8],
        found: Option<(RecordBytes, u64)>,
        position: u64,
    ) -> Result<(), EngineError> {
        self.records_read += 1;
        self.has_covered_rows |= found.is_none();
        let Some((record, changed)) = found else { return Ok(()) };
        let record = match self.request.scope.clip(record.as_slice()) {
            Some(Cow::Borrowed(_)) => record,
            Some(Cow::Owned(clipped)) => RecordBytes::new(clipped.into()),
            None => return Ok(()),
        };
        self.bytes += key.len() + record.length();
        let key = stored_key(Bytes::copy_from_slice(key))?;
        self.page.entries.push(ChangedRecord { token, key, record, changed, position });
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.records_read >= RECORDS_MAX
            || self.page.entries.len() >= self.request.rows.max(1) as usize
            || self.bytes >= (self.request.bytes as usize).clamp(1, PAGE_BYTES_MAX)
    }

    fn stop_at(&mut self, position: u64, scan: Option<ChangeScan>) {
        self.page.next = ChangeCursor { epoch: self.end.epoch, position, scan };
        self.page.more = self.page.next != self.end;
    }
}

fn copied(record: &[u8]) -> RecordBytes {
    RecordBytes::new(Bytes::copy_from_slice(record))
}

fn start_of(scope: &WatchScope) -> SeekPosition {
    match scope {
        WatchScope::Partition { token, key, .. } => SeekPosition::at(*token, key.as_bytes()),
        WatchScope::Tokens(range) => SeekPosition::start_of(range.first),
    }
}

/// Returns the key at which a scope continues after a key outside it, if it does.
fn next_watched(scope: &WatchScope, key: &[u8]) -> Option<KeyBuffer> {
    let WatchScope::Partition { key: prefix, rows, .. } = scope else { return None };
    let suffix = key.strip_prefix(prefix.as_bytes())?;
    let next = rows.get(rows.partition_point(|range| range.start[..] <= *suffix))?;
    Some(member_key(prefix.as_bytes(), &next.start))
}

/// Returns a key's record and the position of its last change. That is read second, so it is never too low.
pub(super) fn lookup_with_position(
    state: &LsmState,
    token: Token,
    key: &[u8],
    mode: ReadMode,
) -> Result<Option<(RecordBytes, u64)>, EngineError> {
    let (Some(record), _) = lookup(state, token, key, mode)? else { return Ok(None) };
    let in_memtable =
        state.memtables().find_map(|memtable| memtable.lock(token)?.entries(token)?.changed(key));
    let mut changed = in_memtable.unwrap_or_default();
    for sstable in state.sstables.covering(token) {
        if sstable.statistics.changed_max > changed && sstable.may_contain(token, Some(key), mode) {
            changed = changed.max(sstable.changed(token, key, mode)?);
        }
    }
    Ok(Some((RecordBytes::new(record), changed.0)))
}
