//! Per-table LSM state: memtables, SSTables, and atomic changes to that set.

mod publish;

use super::recent_changes::RecentChanges;
use super::stale_postings::StalePostings;
use super::state::{FrozenMemtable, LsmState, SstLevels, WindowCounts};
use crate::LogPosition;
use crate::checkpoint::CheckpointFileEnd;
use crate::commit_log::CommitLog;
use crate::compaction::purge::PurgeRule;
use crate::error::EngineError;
use crate::fs::{Fs, OpenMode};
use crate::manifest::{self, Manifest, TableCatalogEntry};
use crate::memtable::{ChunkPool, Memtable};
use crate::observer::TableObserver;
use crate::options::TableOptions;
use crate::sstable::{SsTable, SstShared};
use crate::terms::TermExtractors;
use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use dunlin_types::schema::{Compaction, Compression, PAXOS_TABLE_SUFFIX};
use dunlin_types::striped::Padded;
use dunlin_types::{Micros, TableId, Token, TokenRange};
use parking_lot::{Mutex, MutexGuard, RwLock};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Table id of the commit log records that are [notes](super::notes), or reserve a position for an ingested SSTable.
pub(super) const NO_TABLE: TableId = TableId(0);
/// Number of consecutive maintenance calls that find no compaction to run and no new data, after which a
/// table counts as idle.
const IDLE_ROUNDS: u32 = 50;

/// Counters of background work.
#[derive(Default)]
pub(crate) struct EngineCounters {
    pub(crate) flushes: AtomicU64,
    pub(crate) bytes_flushed: AtomicU64,
    pub(crate) compactions: AtomicU64,
    pub(crate) bytes_compacted: AtomicU64,
    pub(crate) compactions_deferred: AtomicU64,
    pub(crate) checkpoints_failed: AtomicU64,
}

/// Engine resources and settings that flushes, compactions and checkpoints need.
pub(crate) struct JobContext<'a> {
    pub(crate) fs: &'a dyn Fs,
    pub(crate) log: &'a CommitLog,
    pub(crate) observer: Option<&'a dyn TableObserver>,
    pub(crate) counters: &'a EngineCounters,
    pub(crate) shared: &'a Arc<SstShared>,
    pub(crate) block_bytes: usize,
    pub(crate) step_bytes: u64,
    /// Size in bytes at which an output file is split.
    pub(crate) file_bytes: u64,
}

/// Detects that a table receives no writes: its state when maintenance last found no compaction to run, and
/// the number of such calls for which it has been unchanged.
#[derive(Default)]
struct TableIdleTracker {
    next_sequence: u64,
    memtable_bytes: u64,
    rounds: u32,
}

/// State behind the lock that writes hold shared, and that a memtable freeze holds exclusively.
struct TableWriteGate {
    dropped: bool,
    /// Present while the table is watched.
    recent: Option<Arc<RecentChanges>>,
    /// The table's current state, which a write thus need not load.
    state: Arc<LsmState>,
}

/// State of a table's ingestions.
#[derive(Default)]
pub(super) struct TableIngestions {
    /// Whether the manifest may list an SSTable that reads do not see. Held exclusively from an ingestion's marker
    /// until its SSTable is visible. Lock order: before the engine's `jobs`.
    pub(super) is_unconfirmed: RwLock<bool>,
    /// The note in the manifest.
    pub(super) note: Mutex<Bytes>,
    /// Sequence numbers of the files that were not ingested, and must be removed.
    pub(super) abandoned: Mutex<Vec<u64>>,
}

pub(crate) struct LsmTable {
    pub(crate) id: TableId,
    pub(crate) dir: String,
    options: Mutex<TableOptions>,
    purge: Mutex<Option<Arc<PurgeRule>>>,
    /// Log position up to which the table is flushed. Also locked while the set of SSTables is changed or
    /// snapshotted.
    flushed: Mutex<LogPosition>,
    /// For each SSTable, by sequence number, the purge horizon with which it was written.
    purged: Mutex<BTreeMap<u64, Micros>>,
    /// End of the checkpoint file; `None` if the next checkpoint must replace it. Lock order: after `flushed`.
    pub(crate) checkpoint_end: Mutex<Option<CheckpointFileEnd>>,
    /// Whether the next start may be unable to use the last checkpoint.
    pub(crate) checkpoint_due: AtomicBool,
    /// Whether the files are not those that the engine last wrote, and have not been accepted yet.
    pub(super) is_replaced: AtomicBool,
    pub(crate) bytes_flushed: AtomicU64,
    pub(crate) bytes_compacted: AtomicU64,
    pub(crate) stale_postings: StalePostings,
    pub(super) ingestions: TableIngestions,
    /// SSTables that have left the table, and whose files remain for the reads in progress. Lock order: after `flushed`.
    pub(super) obsolete: Mutex<Vec<Arc<SsTable>>>,
    /// Held shared from the log append until the write is in the memtable, and exclusively to freeze the
    /// memtable. This guarantees that a frozen memtable contains exactly the writes logged before the freeze.
    gate: Padded<RwLock<TableWriteGate>>,
    state: ArcSwap<LsmState>,
    next_sequence: AtomicU64,
    idle: Mutex<TableIdleTracker>,
}

impl LsmTable {
    /// Returns whether snapshots and the archive include the table. Old Paxos state must never be restored.
    pub(super) fn is_backed_up(&self) -> bool {
        !self.dir.ends_with(PAXOS_TABLE_SUFFIX)
    }

    /// Opens a table from its manifest.
    pub(crate) fn open(
        fs: &dyn Fs,
        id: TableId,
        TableCatalogEntry { options, has_files }: &TableCatalogEntry,
        shared: &Arc<SstShared>,
        chunks: &Arc<ChunkPool>,
    ) -> Result<LsmTable, EngineError> {
        let dir = &options.dir;
        // After a crash during the first flush, the manifest can exist before the catalog says so.
        if !has_files && fs.open(&manifest::manifest_path(dir, id), OpenMode::Read).is_err() {
            return Ok(LsmTable::create(id, options, chunks));
        }

        let manifest = manifest::read_manifest(fs, dir, id)?;
        // Recovery discards log records based on this manifest, so it must be durable. It may be visible but
        // not yet synced if the process died in between.
        fs.sync_dir(dir).map_err(|e| EngineError::io(format!("sync {dir}"), &e))?;

        let mut sstables = Vec::with_capacity(manifest.sstables.len());
        for &(sequence, level) in &manifest.sstables {
            let path = manifest::sstable_path(&options.dir, id, sequence);
            let mut sstable = SsTable::open(fs, &path, id, sequence, shared)?;
            sstable.run = manifest.runs.get(&sequence).copied().unwrap_or(sequence);
            sstables.push((level, Arc::new(sstable)));
        }

        // Invariant R15: a file with the right name may still be another copy than the one that was listed.
        let is_replaced = sstables.iter().any(|(_, sstable)| {
            let both = sstable.fingerprint.zip(manifest.fingerprints.get(&sstable.sequence));
            both.is_some_and(|(found, listed)| found != *listed)
        });
        let table = LsmTable::new(id, options, &manifest, SstLevels::new(sstables), chunks);
        table.is_replaced.store(is_replaced, Ordering::Relaxed);
        Ok(table)
    }

    /// Creates an empty table that has no files yet.
    pub(crate) fn create(id: TableId, options: &TableOptions, chunks: &Arc<ChunkPool>) -> LsmTable {
        LsmTable::new(id, options, &first_manifest(), SstLevels::default(), chunks)
    }

    /// Creates the table's directory and initial manifest, durably.
    pub(crate) fn create_files(&self, fs: &dyn Fs) -> Result<(), EngineError> {
        let dir = &self.dir;
        crate::fs::create_dirs(fs, dir).map_err(|e| EngineError::io(format!("create {dir}"), &e))?;
        manifest::write_live_manifest(fs, dir, self.id, &first_manifest())
    }

    fn new(
        id: TableId,
        options: &TableOptions,
        manifest: &Manifest,
        sstables: SstLevels,
        chunks: &Arc<ChunkPool>,
    ) -> LsmTable {
        let state = Arc::new(LsmState {
            active: Arc::new(Memtable::new(chunks)),
            frozen: Vec::new(),
            windows: options.compaction.window().map(|window| WindowCounts::new(window, &sstables)),
            sstables,
            removals: manifest.removals,
            indexes: None,
            dropped_columns: options.dropped_columns[..].into(),
            redundant: Default::default(),
        });

        LsmTable {
            id,
            dir: options.dir.clone(),
            options: Mutex::new(options.clone()),
            purge: Mutex::default(),
            flushed: Mutex::new(manifest.flushed),
            purged: Mutex::default(),
            checkpoint_end: Mutex::default(),
            checkpoint_due: AtomicBool::new(false),
            is_replaced: AtomicBool::new(false),
            bytes_flushed: AtomicU64::new(0),
            bytes_compacted: AtomicU64::new(0),
            stale_postings: StalePostings::default(),
            obsolete: Mutex::default(),
            ingestions: TableIngestions {
                note: Mutex::new(manifest.note.clone().into()),
                ..Default::default()
            },
            gate: Padded(RwLock::new(TableWriteGate {
                dropped: false,
                recent: None,
                state: Arc::clone(&state),
            })),
            state: ArcSwap::new(state),
            next_sequence: AtomicU64::new(manifest.next_sequence),
            idle: Mutex::default(),
        }
    }

    /// Returns the current set of memtables and SSTables.
    pub(crate) fn state(&self) -> Arc<LsmState> {
        self.state.load_full()
    }

    /// Like [`LsmTable::state`], for brief use. Updates no reference count, which all threads would share.
    pub(crate) fn peek_state(&self) -> Guard<Arc<LsmState>> {
        self.state.load()
    }

    /// Replaces the state for writes and reads. `gate` is the content of the table's gate, held exclusively.
    fn set_state(&self, gate: &mut TableWriteGate, state: LsmState) {
        gate.state = Arc::new(state);
        self.state.store(Arc::clone(&gate.state));
    }

    /// Runs `write`, which appends to the log and inserts into the active memtable and the given index, while holding the
    /// lock that excludes memtable freezes. Fails if the table was dropped.
    pub(super) fn write<R>(
        &self,
        write: impl FnOnce(&LsmState, Option<&RecentChanges>) -> Result<R, EngineError>,
    ) -> Result<R, EngineError> {
        let gate = self.gate.read();
        if gate.dropped {
            return Err(EngineError::UnknownTable(self.id));
        }
        write(&gate.state, gate.recent.as_deref())
    }

    /// Appends the marker of an ingestion to the log, and returns its position, which follows every cursor of changes.
    pub(super) fn log_ingestion(&self, log: &CommitLog) -> Result<LogPosition, EngineError> {
        let gate = self.gate.write();
        let position = log.append(NO_TABLE, Token(0), &[0], &[0])?;
        if let Some(recent) = &gate.recent {
            recent.skip_to(position.0);
        }
        Ok(position)
    }

    /// Waits until the writes in progress have finished.
    pub(super) fn wait_for_writers(&self) {
        drop(self.gate.write());
    }

    /// Returns the index of recent changes, if the table is watched.
    pub(super) fn recent_changes(&self) -> Option<Arc<RecentChanges>> {
        self.gate.read().recent.clone()
    }

    /// Returns the index of recent changes, which is created if necessary.
    pub(super) fn watch(&self, log: &CommitLog, bytes_max: u64) -> Arc<RecentChanges> {
        let create = || Arc::new(RecentChanges::new(log.last_record().0, bytes_max));
        self.gate.write().recent.get_or_insert_with(create).clone()
    }

    /// Frees the index of recent changes, unless it is in use or was read since the previous call.
    pub(super) fn unwatch_if_unused(&self) {
        if self.recent_changes().is_some_and(|recent| !recent.take_was_read()) {
            // Dropped after the gate is released.
            let _unused = self.gate.write().recent.take_if(|recent| Arc::strong_count(recent) == 1);
        }
    }

    /// Returns the highest log position in the table's files if that may belong to an earlier commit log, as after a
    /// restore.
    pub(super) fn inherited_position(&self) -> Option<LogPosition> {
        let state = self.state();
        let readable = state.sstables.all().filter(|s| s.has_known_range());
        let highest = readable.map(|s| s.statistics.changed_max).fold(state.removals.purged, Ord::max);
        (highest > self.flushed()).then_some(highest)
    }

    /// Marks the table as dropped so that it rejects writes. Returns the size of its memtables in bytes.
    pub(crate) fn mark_dropped(&self) -> u64 {
        let mut gate = self.gate.write();
        gate.dropped = true;
        if let Some(recent) = &gate.recent {
            recent.wake_all();
        }
        self.state.load().memtables().map(|m| m.bytes()).sum()
    }

    pub(crate) fn compression(&self) -> Compression {
        self.options.lock().compression
    }

    pub(crate) fn strategy(&self) -> Compaction {
        self.options.lock().compaction
    }

    /// Replaces the table's options, except its directory.
    pub(crate) fn set_options(&self, options: &TableOptions, observer: Option<&dyn TableObserver>) {
        // Invariant R9: dropping a column changes what scans return, and no checkpoint may combine that with old trees.
        let _flushed = self.flushed.lock();
        *self.options.lock() = TableOptions { dir: self.dir.clone(), ..options.clone() };
        let mut gate = self.gate.write();
        let mut state = LsmState::clone(&self.state.load());
        let is_changed = state.dropped_columns[..] != options.dropped_columns[..];
        state.dropped_columns = options.dropped_columns[..].into();
        state.windows = options.compaction.window().map(|window| WindowCounts::new(window, &state.sstables));
        self.set_state(&mut gate, state);
        drop(gate);
        if let Some(observer) = observer.filter(|_| is_changed) {
            observer.removed(self.id, TokenRange::ALL);
            self.checkpoint_due.store(true, Ordering::Relaxed);
        }
    }

    /// Replaces the secondary indexes. The active memtable keeps its own, unless it is empty.
    pub(crate) fn set_indexes(&self, indexes: TermExtractors) {
        let mut gate = self.gate.write();
        let mut state = LsmState { indexes: Some(indexes), ..LsmState::clone(&self.state.load()) };
        if state.active.is_empty() && !state.active.index_ids().eq(state.index_ids()) {
            state.active = Arc::new(state.active.successor(state.extractors()));
        }
        self.set_state(&mut gate, state);
    }

    pub(crate) fn purge_rule(&self) -> Option<Arc<PurgeRule>> {
        self.purge.lock().clone()
    }

    pub(crate) fn set_purge_rule(&self, rule: PurgeRule) {
        let mut purge = self.purge.lock();
        let trim_time = purge.as_ref().map_or(Micros(0), |old| old.trim_time);
        *purge = Some(Arc::new(rule.with_trim_time(trim_time)));
    }

    /// Sets the trim time of the purge rule, unless that would raise it by less than `step`.
    pub(crate) fn set_trim_time(&self, time: Micros, step: Duration) {
        let mut purge = self.purge.lock();
        let old = purge.as_ref().map_or(Micros(0), |old| old.trim_time);
        if !(old..old.after(step)).contains(&time) {
            *purge = Some(Arc::new(purge.as_deref().cloned().unwrap_or_default().with_trim_time(time)));
        }
    }

    /// Returns the purge horizon with which the SSTable `sequence` was written, if it had one.
    pub(crate) fn applied_horizon(&self, sequence: u64) -> Option<Micros> {
        self.purged.lock().get(&sequence).copied()
    }

    /// Prevents changes to the set of SSTables, and deletion of their files, until the guard is dropped.
    pub(crate) fn lock_sstables(&self) -> MutexGuard<'_, LogPosition> {
        self.flushed.lock()
    }

    /// Returns the log position up to which all of the table's writes are in SSTables.
    pub(crate) fn flushed(&self) -> LogPosition {
        *self.flushed.lock()
    }

    pub(crate) fn allocate_sequence(&self) -> u64 {
        self.next_sequence.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the next unused SSTable sequence number.
    pub(crate) fn next_sequence(&self) -> u64 {
        self.next_sequence.load(Ordering::Relaxed)
    }

    /// Counts a maintenance call that found no compaction to run, and returns whether the table has had no
    /// new data for more than `IDLE_ROUNDS` such calls.
    pub(crate) fn is_idle(&self) -> bool {
        let next_sequence = self.next_sequence();
        let memtable_bytes = self.state.load().active.bytes();
        let mut idle = self.idle.lock();
        if (idle.next_sequence, idle.memtable_bytes) != (next_sequence, memtable_bytes) {
            *idle = TableIdleTracker { next_sequence, memtable_bytes, rounds: 0 };
        }
        idle.rounds = idle.rounds.saturating_add(1);
        idle.rounds > IDLE_ROUNDS
    }

    /// Freezes the active memtable for a flush and installs an empty one. Returns `false` if it was empty.
    pub(crate) fn freeze(&self, log: &CommitLog) -> bool {
        let mut gate = self.gate.write();
        let mut state = LsmState::clone(&self.state.load());
        if state.active.is_empty() {
            return false;
        }
        let successor = Arc::new(state.active.successor(state.extractors()));
        let memtable = std::mem::replace(&mut state.active, successor);
        let end = log.end();
        // The log is released up to `end` once the memtable is flushed.
        assert!(memtable.start() <= Some(end), "a memtable's end position must not precede its first write");
        assert!(state.frozen.iter().all(|older| older.end <= end), "memtables are frozen in log order");
        state.frozen.push(FrozenMemtable { memtable, end });
        self.set_state(&mut gate, state);
        true
    }

    /// Returns a lower bound of the log positions of unflushed writes, or `None` if the memtables are empty.
    /// Takes no lock, so it can miss writes in flight.
    pub(crate) fn unflushed(&self) -> Option<LogPosition> {
        let state = self.state.load();
        let frozen = state.frozen.iter().filter_map(|f| f.memtable.start());
        frozen.chain(state.active.start()).min()
    }

    /// Like [`LsmTable::unflushed`], but first waits for appends in flight to reach the memtable.
    pub(crate) fn unflushed_exactly(&self) -> Option<LogPosition> {
        let _gate = self.gate.write();
        self.unflushed()
    }
}

/// Returns the manifest of a table that has no SSTables yet.
fn first_manifest() -> Manifest {
    Manifest { next_sequence: 1, ..Manifest::default() }
}

pub(super) type LsmTableMap = BTreeMap<TableId, Arc<LsmTable>>;
