//! Watching a table: which cursors are valid, waiting for changes, and the lifetime of the index of recent changes.
//!
//! Every entry has the log position of its last change, in memtables and in SSTables. There is no separate log of
//! changes, so a slow reader retains nothing.

use super::Engine;
use super::change_page::{ChangePageBuilder, ChangeSource, lookup_with_position};
use super::recent_changes::{ChangeWait, RecentChanges};
use super::state::LsmState;
use super::table::LsmTable;
use crate::LogPosition;
use crate::commit_log::LogHistory;
use crate::error::EngineError;
use crate::members::split_member;
use crate::options::ReadMode;
use dunlin_types::watch::{
    ChangeCursor, ChangeGap, ChangesPage, ChangesRequest, RecordPositions, WatchScope,
};
use dunlin_types::{Position, TableId};
use std::sync::Arc;

/// Maximum number of keys that [`Engine::positions_of`] looks up.
const KEYS_MAX: usize = 1024;

/// A read of one page of changes, begun by [`Engine::begin_changes`].
pub struct ChangesRead {
    /// Source of the changes, which may always be replaced by [`ChangeSource::Scan`].
    pub source: ChangeSource,
    request: ChangesRequest,
    table: Arc<LsmTable>,
    recent: Arc<RecentChanges>,
    /// Position up to which all writes had been applied when the read began.
    applied: u64,
}

impl Engine {
    /// Sets the history against which cursors are checked. Without one, a restore goes unnoticed.
    pub fn set_history(&mut self, history: LogHistory) {
        self.history = history;
    }

    /// Begins to read changes, without waiting for the disk. From now on the table counts as watched.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist.
    pub fn begin_changes(&self, request: ChangesRequest) -> Result<ChangesRead, EngineError> {
        let table = self.table(request.table)?;
        let recent = table.recent_changes().unwrap_or_else(|| table.watch(&self.log, self.index_bytes(1)));
        let applied = recent.applied(|| table.wait_for_writers());
        // Invariant D9: checked after `applied` was read, which may be past an ingestion that is not visible yet.
        let is_ingesting =
            table.ingestions.is_unconfirmed.try_read().is_none_or(|is_unconfirmed| *is_unconfirmed);
        let source = match &request.after {
            _ if is_ingesting => ChangeSource::Scan,
            None => ChangeSource::Nothing,
            Some(after) if after.position >= applied => ChangeSource::Nothing,
            Some(after) if after.scan.is_none() && recent.covers(after.position) => ChangeSource::Index,
            Some(_) => ChangeSource::Scan,
        };
        Ok(ChangesRead { source, request, table, recent, applied })
    }

    /// Reads the page, in bounded time. Also returns the position that [`Engine::durable`] must reach before any
    /// record or cursor of it is used.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::scan`], and after an [`Engine::ingest`] whose outcome is unknown.
    pub fn read_changes(
        &self,
        ChangesRead { source, request, table, recent, applied }: ChangesRead,
        mode: ReadMode,
    ) -> Result<(ChangesPage, LogPosition), EngineError> {
        // Waits for an ingestion in progress.
        if source == ChangeSource::Scan && *table.ingestions.is_unconfirmed.read() {
            let reason = format!("an SSTable may have been added to {}; restart the node", table.dir);
            return Err(EngineError::Unconfirmed(reason));
        }

        let state = table.state();
        let end = ChangeCursor { epoch: self.epoch(&state), position: applied, scan: None };
        let mut builder = ChangePageBuilder::new(&request, &state, mode, end);
        match (&request.after, source) {
            (Some(after), _) if !self.has_issued(&state, after, applied) => builder.report(ChangeGap::Lost),
            (None, _) | (_, ChangeSource::Nothing) => {}
            (Some(after), ChangeSource::Index) => builder.read_index(&recent, after.position)?,
            (Some(after), ChangeSource::Scan) => builder.scan(after)?,
        }

        let ChangePageBuilder { mut page, has_covered_rows, .. } = builder;
        if has_covered_rows {
            // The range tombstone may be too new for this page, which then lacks the current state of those rows.
            table.wait_for_writers();
            page.more |= recent.latest() > applied;
        }

        // The records also reflect the writes since the read began.
        let has_read = has_covered_rows || !page.entries.is_empty();
        let durable_at = if has_read { self.log.last_record() } else { LogPosition(applied) };
        debug_assert!(page.next.position <= applied, "invariant D3: a cursor passes only applied writes");
        debug_assert!(applied <= durable_at.0, "invariant D3: a cursor passes only durable writes");
        Ok((page, durable_at))
    }

    /// Looks up the first keys, at least one, until their records have `bytes` bytes. Also returns the position that
    /// [`Engine::durable`] must reach before they are used.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::read`].
    pub fn positions_of(
        &self,
        table: TableId,
        keys: &[Position],
        bytes: usize,
        mode: ReadMode,
    ) -> Result<(RecordPositions, LogPosition), EngineError> {
        let state = self.table(table)?.state();
        let mut records = Vec::new();
        let mut size = 0;
        let mut latest = LogPosition::default();
        let mut may_be_covered = false;

        for (token, key) in keys.iter().take(KEYS_MAX) {
            let found = lookup_with_position(&state, *token, key.as_bytes(), mode)?;
            if let Some((record, changed)) = &found {
                size += record.length();
                latest = latest.max(LogPosition(*changed));
            }
            may_be_covered |= split_member(key.as_bytes()).is_some();
            records.push(found);
            if size >= bytes {
                break;
            }
        }

        // A row also depends on the range tombstones of its partition, whose positions are not in `latest`.
        let durable_at = if may_be_covered { self.log.last_record() } else { latest };
        Ok((RecordPositions { epoch: self.epoch(&state), records }, durable_at))
    }

    /// Returns a future that completes once `scope` may have changed after the position `after`, durably or not. It
    /// is ready at once if the table is not watched.
    pub fn wait_for_changes(&self, table: TableId, scope: &WatchScope, after: u64) -> ChangeWait {
        let Ok(table) = self.table(table) else { return ChangeWait::default() };
        let wait = table.recent_changes().map(|recent| recent.wait(scope, after));
        // Checked last, because a drop wakes only those that already wait.
        wait.filter(|_| self.check_not_dropped(&table).is_ok()).unwrap_or_default()
    }

    /// Frees the index of each table whose changes nobody awaits or has read since the previous call, and divides
    /// the memory among the others. Cursors stay valid.
    pub fn release_unwatched(&self) {
        let tables = self.tables.load_full();
        for table in tables.values() {
            table.unwatch_if_unused();
        }
        let bytes_max = self.index_bytes(0);
        for recent in tables.values().filter_map(|table| table.recent_changes()) {
            recent.resize(bytes_max);
        }
    }

    /// Returns the size limit of each table's index once `added` more tables are watched.
    fn index_bytes(&self, added: u64) -> u64 {
        let watched = self.tables.load().values().filter_map(|table| table.recent_changes()).count() as u64;
        (self.options.memtable_bytes / 4).min(self.options.memtables_bytes_max / 8 / (watched + added).max(1))
    }

    /// Returns the id of the current run, changed by every loss of the table's data.
    fn epoch(&self, state: &LsmState) -> u64 {
        self.history.current ^ state.removals.losses
    }

    fn has_issued(&self, state: &LsmState, cursor: &ChangeCursor, applied: u64) -> bool {
        let reached = cursor.scan.as_ref().map_or(0, |scan| scan.until).max(cursor.position);
        let end = match cursor.epoch ^ state.removals.losses {
            run if run == self.history.current => applied,
            run => self.history.earlier.get(&run).map_or(0, |end| end.0),
        };
        reached <= end.min(applied)
    }
}

#[cfg(test)]
mod tests {
    use super::super::recent_changes::RecentChange;
    use super::*;
    use dunlin_types::{Key, Token};

    #[test]
    fn watcher_of_a_partition_skips_the_changes_after_its_last() {
        let recent = RecentChanges::new(0, u64::MAX);
        let add =
            |position, token| recent.add(position, [RecentChange::new(Token(token), b"k", &[])].into_iter());
        let key = Key::new("k").unwrap();
        let scope = WatchScope::Partition { token: Token(7), key, rows: Default::default() };
        let read = |after, until| recent.read(&scope, after, until).map(|(found, end)| (found.len(), end));
        add(1, 7);
        assert_eq!(read(0, 1), Some((1, 1)));
        add(2, 7);
        for position in 3..=5000 {
            add(position, 8);
        }
        assert_eq!(read(1, 5000), Some((1, 5000)));
    }
}
