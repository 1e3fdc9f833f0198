//! Recovery of the observer's state from its checkpoints when the engine opens.
//!
//! Invariant R9: a checkpoint is restored only if the table has exactly the SSTables and the flushed position that
//! it names, and the commit log still has every later write that influenced it. Flushes and compactions write one
//! for their result before they publish it. Anything else that changes a table's files, such as an offline scrub,
//! therefore invalidates the checkpoints without having to know of them.

use super::table::{LsmTable, LsmTableMap};
use crate::checkpoint::{self, CheckpointStamp};
use crate::commit_log::CommitLog;
use crate::commit_log::frame::LogRecordRef;
use crate::error::EngineError;
use crate::fs::{Fs, OpenMode, is_missing, read_exact_at};
use crate::observer::TableObserver;
use crate::snapshot::RESTORED;
use dunlin_types::{CheckedRecord, KeyRef, TableId, TokenRange};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;

/// The checkpoints that were restored when the engine opened, until the commit log has confirmed them.
pub(super) struct CheckpointRecovery<'a> {
    observer: &'a dyn TableObserver,
    restored: BTreeMap<TableId, CheckpointStamp>,
    /// Tables with a checkpoint file that cannot be used.
    unusable: Vec<TableId>,
}

impl<'a> CheckpointRecovery<'a> {
    /// Restores the observer's state from each table's last checkpoint for its current files.
    pub(super) fn begin(fs: &dyn Fs, observer: &'a dyn TableObserver, tables: &LsmTableMap) -> Self {
        // Data that was restored, scrubbed or rolled back may be a mixture that no checkpoint describes.
        let is_intact = is_missing(fs, RESTORED);
        let mut recovery = CheckpointRecovery { observer, restored: BTreeMap::new(), unusable: Vec::new() };
        for table in tables.values() {
            let restored = match read(fs, &table.checkpoint_path()) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                file => file.ok().filter(|_| is_intact).and_then(|file| restore(observer, table, &file)),
            };
            match restored {
                Some(stamp) => recovery.restored.extend([(table.id, stamp)]),
                None => recovery.unusable.push(table.id),
            }
        }
        recovery
    }

    /// Reports a replayed write to the observer, unless its checkpoint already accounts for it.
    pub(super) fn replayed(&self, logged: &LogRecordRef<'_>, record: &CheckedRecord<'_>) {
        if self.restored.get(&logged.table).is_some_and(|stamp| logged.position > stamp.observed.0) {
            let LogRecordRef { table, token, key, .. } = *logged;
            self.observer.written(KeyRef { table, token, key }, record);
        }
    }

    /// Withdraws the checkpoints that depend on writes which the log has lost, and durably removes all unusable
    /// files, so that no later start can mistake them for valid.
    pub(super) fn finish(
        self,
        fs: &dyn Fs,
        log: &CommitLog,
        tables: &LsmTableMap,
    ) -> Result<(), EngineError> {
        for table in tables.values() {
            match self.restored.get(&table.id) {
                Some(stamp) if stamp.needed <= table.flushed() => continue,
                Some(stamp) if log.base_of(stamp.needed) == Some(stamp.segment) => {
                    // Recovery moves the log's tail to new positions, so the next start may not find this one.
                    table.checkpoint_due.store(true, Ordering::Relaxed);
                    continue;
                }
                Some(_) => self.observer.removed(table.id, TokenRange::ALL),
                None if self.unusable.contains(&table.id) => {}
                None => continue,
            }

            let path = table.checkpoint_path();
            tracing::info!(path, "the saved Merkle trees do not match the table's data and will be rebuilt");
            *table.checkpoint_end.lock() = None;
            let removed = fs.remove(&path).and_then(|()| fs.sync_dir(&table.dir));
            removed.map_err(|e| EngineError::io(format!("remove {path}"), &e))?;
        }
        Ok(())
    }
}

fn read(fs: &dyn Fs, path: &str) -> io::Result<Vec<u8>> {
    let file = fs.open(path, OpenMode::Read)?;
    let length = file.length()?;
    if length > checkpoint::FILE_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    read_exact_at(&*file, 0, usize::try_from(length).map_err(io::Error::other)?)
}

fn restore(observer: &dyn TableObserver, table: &LsmTable, file: &[u8]) -> Option<CheckpointStamp> {
    let parsed = checkpoint::parse(file, table.id, table.fingerprint())?;
    observer.restore(table.id, &parsed.parts).ok()?;
    *table.checkpoint_end.lock() = parsed.end;
    Some(parsed.stamp)
}
