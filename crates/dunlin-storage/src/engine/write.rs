//! Write path: append to the commit log, then insert into the memtable.

use super::Engine;
use super::recent_changes::RecentChange;
use super::table::LsmTable;
use super::token_locks::PinnedRecords;
use crate::LogPosition;
use crate::entry::decode;
use crate::error::EngineError;
use crate::members::{check_key, for_each_stored};
use bytes::Bytes;
use dunlin_types::{Durability, KeyRef};
use smallvec::SmallVec;
use std::sync::atomic::Ordering;

impl Engine {
    /// Applies a valid record. `pinned` is the content of its token's mutex, which the caller holds (invariant V9).
    pub(super) fn merge_locked(
        &self,
        pinned: &mut PinnedRecords,
        at: KeyRef<'_>,
        record: &[u8],
        durability: Durability,
    ) -> Result<LogPosition, EngineError> {
        let tables = self.tables.load();
        let table = tables.get(&at.table).ok_or(EngineError::UnknownTable(at.table))?;
        self.check_backlog(table).inspect_err(|_| {
            table.writes_rejected.fetch_add(1, Ordering::Relaxed);
        })?;
        // Checked and decoded first, because nothing may fail after the write.
        let mut for_pins = Vec::new();
        for_each_stored(at.key, record, |key, record| {
            if pinned.find(KeyRef { key, ..at }).is_some() {
                let decoded = decode(&Bytes::copy_from_slice(record), "the record being written", 0)?;
                for_pins.push((key.to_vec(), decoded));
            }
            check_key(key, record)
        })?;
        let position = self.put(table, at, record, durability)?;
        // Invariant V10: a pinned record includes every write.
        for (key, decoded) in for_pins {
            if let Some(pinned) = pinned.find(KeyRef { key: &key, ..at }) {
                pinned.merge(decoded);
            }
        }
        Ok(position)
    }

    /// Rejects a write, before anything is applied, while flushes or compactions are too far behind.
    pub(super) fn check_backlog(&self, table: &LsmTable) -> Result<(), EngineError> {
        let bytes = self.memtable_bytes.load(Ordering::Relaxed);
        if bytes >= self.options.memtables_bytes_max {
            return Err(EngineError::Overloaded { bytes });
        }
        table.admit(&self.options.compaction)
    }

    fn put(
        &self,
        table: &LsmTable,
        KeyRef { token, key, .. }: KeyRef<'_>,
        record: &[u8],
        durability: Durability,
    ) -> Result<LogPosition, EngineError> {
        // The append happens inside `write`, so that the memtable cannot be frozen between the append and the
        // insert.
        table.write(|memtable, recent| {
            let position = self.log.append(table.id, token, key, record)?;
            debug_assert!(
                table.peek_state().frozen.iter().all(|frozen| frozen.end < position),
                "replay would skip a write at a position that a frozen memtable covers"
            );
            let visible = match durability {
                Durability::Synced => position,
                Durability::Buffered => LogPosition::default(),
            };
            // `position` is the end of the record; one less lies inside it, so its segment is
            // retained.
            let logged = LogPosition(position.0 - 1);
            let mut changes = SmallVec::<[_; 1]>::new();
            let on_change = |key: &[u8], record: &[u8]| {
                if recent.is_some() {
                    changes.push(RecentChange::new(token, key, record));
                }
            };
            let grown = memtable.merge(token, key, record, logged, visible, on_change).map_err(|error| {
                // The record is already in the log, so the write cannot be reported as simply not applied.
                let reason = format!("cannot merge a logged record into the memtable: {error}");
                self.log.close_permanently(reason.clone());
                EngineError::Unconfirmed(reason)
            })?;
            if let Some(recent) = recent {
                recent.add(logged.0, changes.into_iter());
            }
            // Invariant R9: inside `write`, so that a checkpoint can wait until the observer knows of every
            // logged write.
            if let Some(observer) = &self.options.observer {
                observer.written(KeyRef { table: table.id, token, key }, record);
            }
            if grown > 0 {
                self.memtable_bytes.fetch_add(grown, Ordering::Relaxed);
            }
            Ok(position)
        })
    }
}
