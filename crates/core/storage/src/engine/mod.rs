//! The storage engine: a set of LSM tables that share one commit log.

mod background;
mod backlog;
mod catalog;
mod change_page;
mod changed_tokens;
mod changes;
mod checkpoints;
mod compact;
mod export;
mod garbage;
mod increments;
mod index_build;
mod index_lookup;
mod ingest;
mod job;
mod job_part;
mod job_progress;
mod job_runner;
mod jobs;
mod manual_compaction;
mod merged_record;
mod notes;
mod output;
mod partition_head;
mod read;
mod recent_changes;
mod redundant;
mod replaced;
mod rewrite;
mod sample_schedule;
mod sampler;
mod scan;
mod scrub;
mod slice;
mod snapshots;
mod space;
mod stale_postings;
mod state;
mod stats;
mod table;
mod token_locks;
mod vector_lookup;
mod version_edit;
mod write;
mod write_time;

pub use background::MaintenanceLane;
pub use backlog::{Backlog, Headroom};
pub use change_page::ChangeSource;
pub use changed_tokens::{ChangedTokensPage, ChangedTokensRequest};
pub use changes::ChangesRead;
pub use index_build::IndexStats;
pub use index_lookup::IndexLookup;
pub use ingest::Ingestion;
pub use job_runner::{EngineProgress, EngineProgressCallback, MaintenanceStep};
pub use jobs::{FinishedCompaction, RunningJob};
pub use recent_changes::ChangeWait;
pub use scan::{RecordStats, TableContents};
pub use scrub::SstScrubReport;
pub use stats::{EngineStats, TableStats};
pub use vector_lookup::{VectorLookup, VectorRanking};
pub use write::{LockedToken, RecordPin};
pub use write_time::WriteTimeLookup;

use crate::LogPosition;
use crate::archive::{ArchiveSpool, ArchiveStats};
use crate::commit_log::frame::LogRecordRef;
use crate::commit_log::recovery::LogFiles;
use crate::commit_log::{CommitLog, LogHistory, LogOptions, segment};
use crate::error::EngineError;
use crate::file_digests;
use crate::fs::{Fs, LockGuard, create_dirs, if_found, is_missing, remove_tree};
use crate::manifest::{self, Catalog, TABLES};
use crate::memtable::ChunkPool;
use crate::options::EngineOptions;
use crate::snapshot::{self, EngineSnapshot};
use crate::sstable::{FileCache, SstShared};
use arc_swap::{ArcSwap, Guard};
use checkpoints::CheckpointRecovery;
use dunlin_types::striped::Padded;
use dunlin_types::{CheckedRecord, Micros, TableId};
use jobs::BackgroundJobs;
use notes::Notes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use sample_schedule::Sampler;
use state::LsmState;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use table::{EngineCounters, LsmTable, LsmTableMap, NO_TABLE};
use token_locks::TokenLocks;

/// Number of mutexes that serialise writes by token.
const TOKEN_LOCKS: usize = 1024;

/// Storage engine of one node. All methods may be called from any thread at any time. Reads and writes take no
/// lock that another thread holds during disk I/O. Commits, maintenance, [`Engine::stats`] and the methods for
/// tables and snapshots may wait for the disk.
///
/// Dropping the engine writes nothing: uncommitted writes are lost, as in a process crash.
pub struct Engine {
    fs: Arc<dyn Fs>,
    options: EngineOptions,
    log: CommitLog,
    history: LogHistory,
    notes: Notes,
    archive: Option<ArchiveSpool>,
    tables: ArcSwap<LsmTableMap>,
    token_locks: Arc<TokenLocks>,
    /// In-memory copy of the catalog (the file that lists the tables), locked while tables are created or
    /// dropped. Lock order: after `jobs`.
    catalog: Mutex<Catalog>,
    jobs: Mutex<BackgroundJobs>,
    /// State of the sampling that looks for SSTables with much deleted or expired data. Lock order: before
    /// `jobs`.
    sampler: Mutex<Sampler>,
    /// Signalled when a flush or compaction finishes, or has work ready for a thread.
    changed: Condvar,
    /// Number of calls to [`Engine::interrupt`].
    interrupted: AtomicU64,
    shared: Arc<SstShared>,
    chunks: Arc<ChunkPool>,
    /// Cached index of each snapshot, or `None` if it is unreadable. Locked while snapshots are created or removed.
    snapshots: Mutex<BTreeMap<String, Option<EngineSnapshot>>>,
    /// Total size of all memtables, in bytes.
    memtable_bytes: Padded<AtomicU64>,
    /// Size of the disk when it was last queried, in bytes.
    disk_bytes: AtomicU64,
    counters: EngineCounters,
    _lock: Box<dyn LockGuard>,
}

impl Engine {
    /// Opens the data directory and replays the commit log. All recovered data is durable on return.
    ///
    /// # Errors
    ///
    /// Fails if the directory is locked by another engine, a file has an unsupported format version, required
    /// data is missing or corrupt, or I/O fails.
    ///
    /// # Examples
    ///
    /// ```
    /// use dunlin_testkit::fs::MemFs;
    /// use dunlin_storage::{Engine, EngineError, EngineOptions};
    /// use std::sync::Arc;
    ///
    /// let fs = Arc::new(MemFs::new());
    /// let engine = Engine::open(fs.clone(), EngineOptions::small())?;
    /// assert!(engine.tables().is_empty());
    ///
    /// // The data directory stays locked until the engine is dropped.
    /// assert!(matches!(Engine::open(fs.clone(), EngineOptions::small()), Err(EngineError::Locked(_))));
    /// drop(engine);
    /// assert!(Engine::open(fs, EngineOptions::small()).is_ok());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open(fs: Arc<dyn Fs>, options: EngineOptions) -> Result<Engine, EngineError> {
        Engine::recover(fs, options).map_err(EngineError::with_remedy)
    }

    fn recover(fs: Arc<dyn Fs>, options: EngineOptions) -> Result<Engine, EngineError> {
        for dir in [segment::DIR, TABLES] {
            create_dirs(&*fs, dir).map_err(|e| EngineError::io(format!("create {dir}"), &e))?;
        }
        let lock = manifest::lock(&*fs)?;

        let shared = SstShared::new(options.block_cache_bytes, options.block_bytes);
        let EngineOptions { direct_reads, filter_secret, .. } = options;
        let files = Some(FileCache::new(fs.clone(), options.open_files_max));
        let shared = Arc::new(SstShared { files, direct_reads, filter_secret, ..shared });
        let chunks = Arc::new(ChunkPool::new(options.memtable_bytes));

        // Finish an interrupted restore first. It leaves the log empty.
        let restored = snapshot::resume(&*fs)?;
        let catalog = manifest::read_catalog(&*fs, "")?;
        // The catalog must be durable, like a manifest, because replay discards the records of tables it does
        // not list.
        fs.sync_dir("").map_err(|e| EngineError::io("sync the data directory", &e))?;

        let mut tables = LsmTableMap::new();
        for (&id, listed) in catalog.iter().flatten() {
            tables.insert(id, Arc::new(LsmTable::open(&*fs, id, listed, &shared, &chunks)?));
        }
        let notes = Notes::open(&*fs, options.notes_bytes_max)?;
        let (log, memtable_bytes) = open_log(&fs, &options, &tables, &notes, catalog.is_some() && !restored)?;

        if catalog.is_none() {
            create_first_catalog(&*fs)?;
        }

        // Only now that the new log exists: without the plan, a startup would report the missing log as
        // corruption. And only after all checks, because this deletes the files that the restore replaced.
        if restored {
            snapshot::finish(&*fs)?;
        }

        let catalog = catalog.unwrap_or_default();
        let archive = (options.archive_bytes_max > 0)
            .then(|| ArchiveSpool::open(fs.clone(), options.archive_bytes_max));
        let archive = archive.transpose().map_err(|e| EngineError::io("open the commit log archive", &e))?;
        let disk_bytes = AtomicU64::new(fs.space().map_or(u64::MAX, |space| space.total_bytes));
        let engine = Engine {
            fs,
            options,
            log,
            history: LogHistory::default(),
            notes,
            archive,
            tables: ArcSwap::from_pointee(tables),
            token_locks: Arc::new(TokenLocks::new(TOKEN_LOCKS)),
            catalog: Mutex::new(catalog),
            jobs: Mutex::default(),
            sampler: Mutex::default(),
            changed: Condvar::new(),
            interrupted: AtomicU64::new(0),
            shared,
            chunks,
            snapshots: Mutex::default(),
            memtable_bytes: Padded(AtomicU64::new(memtable_bytes)),
            disk_bytes,
            counters: EngineCounters::default(),
            _lock: lock,
        };

        // Obsolete files only waste space, so a failure to remove them must not prevent startup.
        if let Err(error) = engine.remove_obsolete_files() {
            tracing::warn!(%error, "failed to remove obsolete files");
        }
        Ok(engine)
    }

    /// Writes and fsyncs all log records appended before the call, and returns the new [`Engine::durable`]
    /// position. Concurrent calls share one fsync (group commit).
    ///
    /// # Errors
    ///
    /// Fails if the commit log is closed, or writing or syncing it fails.
    pub fn commit(&self) -> Result<LogPosition, EngineError> {
        self.log.commit()
    }

    /// Commits, then copies new log records to the [`crate::archive`]. Does nothing unless the options enable
    /// archiving, in which case log segments are retained until they have been archived. `metadata` is stored
    /// with the chunk unless it is empty or unchanged.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be read or the chunk cannot be written. The next call resumes from the same
    /// position if the log still contains it.
    pub fn archive(&self, now: &dyn Fn() -> Micros, metadata: &[u8]) -> Result<(), EngineError> {
        let includes = |id: TableId| {
            id != NO_TABLE && self.tables.load().get(&id).is_none_or(|table| table.is_backed_up())
        };
        self.archive.as_ref().map_or(Ok(()), |archive| archive.archive(&self.log, &includes, now, metadata))
    }

    /// Stops retaining the commit log for the archive until the next [`Engine::archive`], which may then find a gap.
    pub fn stop_retaining_log(&self) {
        if let Some(archive) = &self.archive {
            archive.stop_retaining();
        }
    }

    /// Returns the archive statistics as of the last [`Engine::archive`] call, or `None` if archiving is
    /// disabled.
    pub fn archive_stats(&self) -> Option<ArchiveStats> {
        self.archive.as_ref().map(ArchiveSpool::stats)
    }

    /// Writes all log records appended before the call to the OS without an fsync, and returns the new
    /// [`Engine::written`] position, which buffered writes wait for. Blocks while an fsync is running.
    ///
    /// # Errors
    ///
    /// Fails if the commit log is closed or the write fails.
    pub fn write_out(&self) -> Result<LogPosition, EngineError> {
        self.log.write_out()
    }

    /// Returns where the commit log ended when the engine was opened. After any crash that is at least the last
    /// [`Engine::durable`] position.
    pub fn recovered_end(&self) -> LogPosition {
        self.log.recovered_end
    }

    /// Returns the log position up to which writes survive a crash.
    pub fn durable(&self) -> LogPosition {
        self.log.durable()
    }

    /// Returns the log position up to which writes have been passed to the operating system.
    pub fn written(&self) -> LogPosition {
        self.log.written()
    }

    /// Returns the reason why writes are rejected, if they are. Reads whose `visible_at` is past
    /// [`Engine::durable`] must then fail.
    ///
    /// [`Engine::maintenance`] recovers automatically from resource exhaustion
    /// ([`EngineError::is_resource_exhausted`]). After any other failure, writes that are not durable yet
    /// never will be.
    pub fn failure(&self) -> Option<EngineError> {
        self.log.failure()
    }

    pub(crate) fn table(&self, id: TableId) -> Result<Arc<LsmTable>, EngineError> {
        self.tables.load().get(&id).cloned().ok_or(EngineError::UnknownTable(id))
    }

    fn select_tables(&self, table: Option<TableId>) -> Result<Vec<Arc<LsmTable>>, EngineError> {
        match table {
            Some(id) => Ok(vec![self.table(id)?]),
            None => Ok(self.tables.load().values().cloned().collect()),
        }
    }

    /// Fails with `UnknownTable` if the table has been dropped.
    fn check_not_dropped(&self, table: &Arc<LsmTable>) -> Result<(), EngineError> {
        let present = self.tables.load().get(&table.id).is_some_and(|t| Arc::ptr_eq(t, table));
        if present { Ok(()) } else { Err(EngineError::UnknownTable(table.id)) }
    }

    /// Returns a table's memtables and SSTables for a short read. Updates no reference count, which all threads
    /// would share.
    #[inline]
    fn peek_state(&self, id: TableId) -> Result<Guard<Arc<LsmState>>, EngineError> {
        Ok(self.tables.load().get(&id).ok_or(EngineError::UnknownTable(id))?.peek_state())
    }

    /// Removes the files of a dropped table. Jobs that are still running remove their own files when they
    /// finish.
    fn remove_table_files(&self, table: &LsmTable) -> io::Result<()> {
        // Prevents a table from being created in the same directory concurrently.
        let _catalog = self.catalog.lock();
        let _sstables_guard = table.lock_sstables();
        assert!(
            self.tables.load().get(&table.id).is_none_or(|live| !std::ptr::eq(&**live, table)),
            "a table is dropped before its files are removed"
        );

        let obsolete = std::mem::take(&mut *table.obsolete.lock());
        table.state().sstables.all().chain(&obsolete).for_each(|sstable| sstable.mark_dropped(table.id));
        file_digests::remove(&*self.fs, &manifest::manifest_path(&table.dir, table.id))?;
        // A table that was never flushed has no files.
        let Some(entries) = if_found(self.fs.list(&table.dir))? else { return Ok(()) };
        for entry in entries {
            if manifest::table_of(&entry.name) == Some(table.id) {
                self.fs.remove(&format!("{}/{}", table.dir, entry.name))?;
            }
        }

        // A new table with the same name may use the directory by now.
        let shared = self.tables.load().values().any(|other| other.id != table.id && other.dir == table.dir);
        if !shared && self.fs.list(&table.dir)?.is_empty() {
            self.fs.remove_dir(&table.dir)?;
            if let Some((keyspace, _)) = table.dir.rsplit_once('/')
                && keyspace != TABLES
                && self.fs.list(keyspace)?.is_empty()
            {
                self.fs.remove_dir(keyspace)?;
            }
        }
        Ok(())
    }

    /// Removes files left behind by interrupted flushes, compactions, ingestions, drops, snapshots and restores.
    fn remove_obsolete_files(&self) -> io::Result<()> {
        remove_tree(&*self.fs, snapshot::REPLACED)?;
        for (name, is_complete) in snapshot::list_dirs(&*self.fs).map_err(io::Error::other)? {
            if !is_complete {
                remove_tree(&*self.fs, &snapshot::snapshot_dir(&name))?;
            }
        }

        let tables = self.tables.load();
        for (dir, entry) in manifest::table_files(&*self.fs).map_err(io::Error::other)? {
            let Some(id) = manifest::table_of(&entry.name).filter(|_| !entry.is_dir) else { continue };
            let path = format!("{dir}/{}", entry.name);
            let is_live = tables.get(&id).is_some_and(|table| {
                path == manifest::manifest_path(&table.dir, id)
                    || path == table.checkpoint_path()
                    || table.state().sstables.all().any(|s| s.path == path)
                    || table.is_replaced.load(Ordering::Relaxed)
            });
            if !is_live {
                self.fs.remove(&path)?;
            }
        }

        for entry in if_found(self.fs.list(file_digests::DIR))?.unwrap_or_default() {
            if manifest::table_of(&entry.name).is_some_and(|id| !tables.contains_key(&id)) {
                file_digests::remove(&*self.fs, &entry.name)?;
            }
        }
        Ok(())
    }
}

/// Opens the commit log and replays it into the tables' memtables. Returns the log and the resulting memtable
/// size in bytes.
fn open_log(
    fs: &Arc<dyn Fs>,
    options: &EngineOptions,
    tables: &LsmTableMap,
    notes: &Notes,
    must_exist: bool,
) -> Result<(CommitLog, u64), EngineError> {
    if must_exist {
        check_catalog(&**fs)?;
    }

    // Otherwise restored entries would count as changed after every cursor.
    let LogPosition(start_min) =
        tables.values().filter_map(|t| t.inherited_position()).max().unwrap_or_default();
    let log_options = LogOptions { start_min, ..LogOptions::from_engine(options) };

    let replayed_bytes = AtomicU64::new(0);
    let checkpoints =
        options.observer.as_deref().map(|observer| CheckpointRecovery::begin(&**fs, observer, tables));
    let apply = |logged: &LogRecordRef<'_>| {
        let Some(table) = tables.get(&logged.table) else {
            // The record has no table, or that was dropped later: the catalog is durable before a table accepts writes.
            if logged.table == NO_TABLE {
                notes.replayed(logged);
            }
            let what = "the catalog is missing, but the commit log contains records";
            return if must_exist { Ok(()) } else { Err(EngineError::corrupt(manifest::CATALOG, 0, what)) };
        };

        // The frame checksum is already verified; this checks that this build can decode the record.
        let record = CheckedRecord::parse(logged.record)
            .map_err(|e| EngineError::corrupt(segment::DIR, logged.position, e.what))?;
        // `logged.position` is the end of the record; one less lies inside it, so its segment is retained.
        let position = LogPosition(logged.position - 1);
        let LogRecordRef { token, key, .. } = *logged;
        let grown = table
            .write(|state, _| state.active.merge(token, key, &record, position, LogPosition(0), |_, _| ()))?;
        replayed_bytes.fetch_add(grown, Ordering::Relaxed);
        if let Some(checkpoints) = &checkpoints {
            checkpoints.replayed(logged, &record);
        }
        Ok(())
    };

    // Flushed records must not be replayed: a purge or range delete may have removed them since.
    let flushed: BTreeMap<TableId, u64> = tables.iter().map(|(id, t)| (*id, t.flushed().0)).collect();
    let needed = |table, position| flushed.get(&table).is_none_or(|flushed| position > *flushed);
    let log = CommitLog::open(fs.clone(), log_options, must_exist, options.parallel, &needed, &apply)?;

    // New writes would get positions that count as flushed, and the next replay would skip them.
    if let Some(table) = tables.values().find(|t| t.flushed() > log.end()) {
        let path = manifest::manifest_path(&table.dir, table.id);
        let what = "the commit log ends before the position that this manifest records as flushed";
        return Err(EngineError::corrupt(path, 0, what));
    }

    check_manifests(&**fs, tables)?;
    if let Some(checkpoints) = checkpoints {
        checkpoints.finish(&**fs, &log, tables)?;
    }
    Ok((log, replayed_bytes.into_inner()))
}

/// Writes the empty catalog of a new data directory. Fails if the directory already has tables.
fn create_first_catalog(fs: &dyn Fs) -> Result<(), EngineError> {
    // The catalog is written before the first table is created, so a manifest without one means it
    // was lost. Continuing would delete every table's files as obsolete.
    let files = manifest::table_files(fs)?;
    if let Some((dir, file)) = files.iter().find(|(_, file)| file.name.ends_with(".manifest")) {
        let what = format!("the catalog is missing, but {dir}/{} exists", file.name);
        return Err(EngineError::corrupt(manifest::CATALOG, 0, what));
    }

    manifest::write_live_catalog(fs, &Catalog::new())
}

/// Fails if the catalog is not the one that was last written. Recovery would discard the tables that it lacks.
fn check_catalog(fs: &dyn Fs) -> Result<(), EngineError> {
    // The digests are with the commit log, whose absence has an error of its own.
    if LogFiles::list(fs)?.segments.is_empty() || manifest::is_current(fs, manifest::CATALOG)? {
        return Ok(());
    }
    let what = format!("the catalog does not match {}: one of them is an older copy", file_digests::DIR);
    Err(EngineError::corrupt(manifest::CATALOG, 0, what))
}

/// Marks the tables whose manifest is not the one that was last written.
fn check_manifests(fs: &dyn Fs, tables: &LsmTableMap) -> Result<(), EngineError> {
    for table in tables.values() {
        let path = manifest::manifest_path(&table.dir, table.id);
        // A table that was never flushed has no manifest.
        if !is_missing(fs, &path) && !manifest::is_current(fs, &path)? {
            table.is_replaced.store(true, Ordering::Relaxed);
        }
    }
    Ok(())
}
