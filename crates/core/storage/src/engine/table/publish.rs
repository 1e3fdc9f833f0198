//! Durable changes to a table's set of SSTables, and the checkpoint that goes with each.

use super::{JobContext, LsmTable};
use crate::LogPosition;
use crate::checkpoint::{self, CheckpointStamp};
use crate::checksum::checksum;
use crate::compaction::purge::PurgeRule;
use crate::engine::state::{FrozenMemtable, LsmState, SstLevels, WindowCounts};
use crate::engine::version_edit::VersionEdit;
use crate::error::EngineError;
use crate::fs::Fs;
use crate::manifest::{self, Manifest, Removals};
use crate::observer::{ObserverState, TableObserver};
use crate::sstable::SsTable;
use dunlin_types::schema::ColumnId;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl LsmTable {
    /// Applies a version edit: durably updates the manifest, installs the new state for readers, then deletes
    /// the inputs. After an error the manifest may list either set, and readers see no change.
    pub(crate) fn publish(&self, context: &JobContext<'_>, edit: VersionEdit<'_>) -> Result<(), EngineError> {
        let mut flushed = self.flushed.lock();
        edit.assert_valid(&self.state.load(), context.log);

        let note =
            if edit.removed.is_empty() { self.ingestions.note.lock().to_vec() } else { edit.note.to_vec() };
        let VersionEdit { outputs, inputs, .. } = edit;
        let is_input = |sequence| inputs.iter().any(|s| s.sequence == sequence);
        let kept = outputs.iter().map(|(_, s)| s.sequence).collect::<Vec<_>>();
        let present = self.state.load();
        let rest = present.sstables.iter().filter(|(_, s)| !is_input(s.sequence));
        let mut sstables: Vec<_> = rest.map(|(level, s)| (level, s.clone())).chain(outputs).collect();
        sstables.sort_by_key(|(_, s)| s.sequence);

        let manifest = Manifest {
            flushed: edit.flushed.map_or(*flushed, |f| f.end.max(*flushed)),
            removals: present.removals.followed_by(edit.removals),
            note,
            ..self.manifest_of(sstables.iter().map(|(level, s)| (*level, s)))
        };

        if self.gate.read().dropped {
            return Err(EngineError::UnknownTable(self.id));
        }
        // Records that an edit removes are still in the observer's state, so it gets no checkpoint yet.
        if edit.removed.is_empty()
            && let Err(error) =
                self.write_checkpoint(context, manifest.flushed, sstables.iter().map(|(_, s)| s))
        {
            // The checkpoint stays due, and the caller of `Engine::checkpoint` reports a failure that lasts.
            tracing::debug!(dir = self.dir, %error, "failed to save the Merkle trees; will retry");
        }

        if let Err(error) = manifest::write_live_manifest(context.fs, &self.dir, self.id, &manifest) {
            self.checkpoint_due.store(true, Ordering::Relaxed);
            return Err(error);
        }

        *flushed = manifest.flushed;
        *self.ingestions.note.lock() = manifest.note.into();
        self.record_applied_horizons(&sstables, &kept, edit.purged);
        self.install_sstables(sstables, manifest.removals, edit.flushed)?;

        // Invariant R9: while holding the lock, so that no checkpoint combines the new SSTables with the old state.
        if let Some(observer) = context.observer.filter(|_| !edit.removed.is_empty()) {
            for range in edit.removed {
                observer.removed(self.id, *range);
            }
            self.checkpoint_due.store(true, Ordering::Relaxed);
        }

        // Delete while holding the lock: a snapshot must find every file that the manifest lists.
        for input in inputs.iter().filter(|s| !kept.contains(&s.sequence)) {
            if !input.try_remove(context.fs) {
                self.obsolete.lock().push(input.clone());
            }
        }
        Ok(())
    }

    /// Deletes the files of the SSTables that have left the table, except those that a read may have to open again.
    pub(crate) fn remove_obsolete(&self, fs: &dyn Fs) {
        self.obsolete.lock().retain(|sstable| !sstable.try_remove(fs));
    }

    /// Returns a manifest that lists `sstables` at their levels, and records no flush, removal or note.
    pub(crate) fn manifest_of<'a>(&self, sstables: impl Iterator<Item = (u8, &'a Arc<SsTable>)>) -> Manifest {
        let mut manifest = Manifest { next_sequence: self.next_sequence(), ..Manifest::default() };
        for (level, sstable) in sstables {
            let SsTable { sequence, run, fingerprint, .. } = **sstable;
            manifest.sstables.push((sequence, level));
            manifest.fingerprints.extend(fingerprint.map(|sum| (sequence, sum)));
            manifest.runs.extend((run != sequence).then_some((sequence, run)));
        }
        manifest.sstables.sort_unstable();
        manifest
    }

    /// Makes readers see `sstables` in place of the present ones and of the `flushed` memtable. Fails if the table was
    /// dropped.
    fn install_sstables(
        &self,
        sstables: Vec<(u8, Arc<SsTable>)>,
        removals: Removals,
        flushed: Option<&FrozenMemtable>,
    ) -> Result<(), EngineError> {
        // The gate serialises this read-modify-write of the state with `freeze`. It is not held during I/O.
        let mut gate = self.gate.write();
        if gate.dropped {
            // `drop_table` has already subtracted this table's memtables from the total.
            return Err(EngineError::UnknownTable(self.id));
        }

        let mut state = LsmState::clone(&self.state.load());
        state.sstables = SstLevels::new(sstables);
        state.removals = removals;
        state.windows = state.windows.map(|counts| WindowCounts::new(counts.window, &state.sstables));
        if let Some(flushed) = flushed {
            state.frozen.retain(|frozen| !Arc::ptr_eq(&frozen.memtable, &flushed.memtable));
        }
        self.set_state(&mut gate, state);
        Ok(())
    }

    pub(crate) fn checkpoint_path(&self) -> String {
        manifest::checkpoint_path(&self.dir, self.id)
    }

    /// Returns the fingerprint of the table's current SSTables and flushed position.
    pub(crate) fn fingerprint(&self) -> u64 {
        let flushed = self.flushed.lock();
        let state = self.state();
        fingerprint(*flushed, state.sstables.all(), &state.dropped_columns)
    }

    /// Saves the observer's state, durably, for the table's current SSTables.
    pub(crate) fn checkpoint(&self, context: &JobContext<'_>) -> Result<(), EngineError> {
        let flushed = self.flushed.lock();
        if self.gate.read().dropped {
            return Err(EngineError::UnknownTable(self.id));
        }
        self.write_checkpoint(context, *flushed, self.state().sstables.all())
    }

    /// Saves the observer's state for a manifest with `sstables` and the position `flushed`. The caller holds the
    /// lock of [`LsmTable::lock_sstables`].
    fn write_checkpoint<'a>(
        &self,
        context: &JobContext<'_>,
        flushed: LogPosition,
        sstables: impl Iterator<Item = &'a Arc<SsTable>>,
    ) -> Result<(), EngineError> {
        let mut sstables = sstables.peekable();
        let has_state = |observer: &&dyn TableObserver| observer.state(self.id) != ObserverState::Empty;
        let Some(observer) = context.observer.filter(has_state) else { return Ok(()) };
        if sstables.peek().is_none() {
            return Ok(());
        }

        // No write is in flight while the gate is held, so the observer knows of every write up to here.
        let observed = {
            let _gate = self.gate.write();
            context.log.end()
        };

        let stamp = || {
            // Invariant R9: the state was computed from reads, which also see writes that a crash could undo.
            let durable = context.log.commit()?;
            let state = self.state.load();
            let has_unflushed =
                state.active.start().is_some() || state.frozen.iter().any(|f| f.end > flushed);
            // The log is retained only for unflushed writes. Without any, the checkpoint must not depend on it.
            let needed = if has_unflushed { durable } else { flushed };
            let segment = context.log.base_of(needed).unwrap_or_default();
            let fingerprint = fingerprint(flushed, sstables, &state.dropped_columns);
            Ok(CheckpointStamp { fingerprint, observed: observed.min(needed), needed, segment })
        };

        let mut end = self.checkpoint_end.lock();
        let written =
            checkpoint::write(context.fs, &self.checkpoint_path(), (self.id, observer), end.take(), stamp);
        self.checkpoint_due.store(written.is_err(), Ordering::Relaxed);
        context.counters.checkpoints_failed.fetch_add(u64::from(written.is_err()), Ordering::Relaxed);
        *end = Some(written?);
        Ok(())
    }

    fn record_applied_horizons(
        &self,
        sstables: &[(u8, Arc<SsTable>)],
        outputs: &[u64],
        rule: Option<&PurgeRule>,
    ) {
        let has_windows = self.strategy().window().is_some();
        let mut purged = self.purged.lock();
        purged.retain(|sequence, _| sstables.iter().any(|(_, s)| s.sequence == *sequence));
        for (_, sstable) in sstables.iter().filter(|(_, s)| outputs.contains(&s.sequence)) {
            if let Some(at) = rule.and_then(|rule| rule.sstable_horizon(sstable.tokens(), has_windows)) {
                purged.insert(sstable.sequence, at);
            }
        }
    }
}

/// Returns a checksum that changes whenever the records in a table's SSTables may have changed.
fn fingerprint<'a>(
    flushed: LogPosition,
    sstables: impl Iterator<Item = &'a Arc<SsTable>>,
    dropped: &[ColumnId],
) -> u64 {
    // The sequence numbers of outputs that were never published are used again after a restart.
    let mut files: Vec<_> = sstables.map(|s| [s.sequence, s.file_bytes, s.statistics.entries]).collect();
    files.sort_unstable();
    let numbers = files.into_iter().flatten().chain(dropped.iter().map(|id| u64::from(*id)));
    let bytes: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
    checksum(flushed.0, &bytes)
}
