//! Implementation of `ReplicaStore` on the storage engine: the code shared by production and simulation.
//!
//! Writes go into the engine's log buffer and memtable on the caller's thread, which is fast. A *committer*
//! then makes them durable in groups and signals each worker, whose [`StoreHandle`] wakes the waiting requests.
//! `threaded` runs the committer on its own thread, and `inline` runs it on virtual time. Reads that miss the
//! caches run on the [`ReadPool`].

mod backlog;
mod changes;
mod commit_queue;
pub mod corruption;
mod disk;
mod error;
mod filter;
mod handle;
mod index_step;
mod inline;
mod jobs;
#[cfg(test)]
mod jobs_tests;
mod large;
mod meters;
mod notifier;
mod rate_limiter;
mod read;
mod read_pool;
#[cfg(test)]
mod read_pool_tests;
mod read_threads;
#[cfg(test)]
mod read_threads_tests;
mod row_sizes;
mod scan_step;
mod snapshot;
#[cfg(test)]
mod tests;
mod threaded;
mod update;
mod waiters;

use arc_swap::ArcSwap;
use commit_queue::CommitQueue;
use dunlin_replication::ranges::Ranges;
use dunlin_replication::replica::store::{ReplicaStore, StoreError, WriteObserver};
use dunlin_storage::{Engine, LockedToken, LogPosition, Strategy, TableOptions};
use dunlin_types::record::raw::RecordView;
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use dunlin_types::schema::Compaction;
use dunlin_types::{
    Durability, Hlc, KeyRef, MonoTime, Record, RecordBytes, TableDef, TableId, Token, TokenRange,
};
use meters::Average;
use row_sizes::RowSizes;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;

// `jobs`, `notifier`, `read_threads` and `waiters` import these names from here, so that
// `tests/interleavings.rs` can substitute model-checked versions.
use {
    parking_lot::{Condvar, Mutex, MutexGuard},
    rustix::process::{getpriority_process, setpriority_process},
    std::{sync::atomic, thread},
};

pub use backlog::BacklogMonitor;
pub use disk::Disk;
use error::store_error;
pub use filter::term_extractors;
pub use handle::StoreHandle;
pub use jobs::EngineJob;
pub use large::LargeRecords;
pub use meters::Meters;
pub use read_pool::{ReadPool, ReadPoolStats, ReadPriority};
pub use threaded::ThreadOptions;

/// Execution mode of the store's blocking work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreMode {
    /// Dedicated threads, with group commit.
    Threads,
    /// The runtime's blocking calls, on virtual time and with small buffers, for simulation.
    Inline,
}

/// Node-local store operations in addition to `ReplicaStore`: maintenance jobs, shutdown and metrics.
pub trait LocalStore: ReplicaStore {
    /// Returns a handle on this store for another worker, which has this runtime. The store itself serves the
    /// main worker. Must be called before the store is closed.
    fn for_worker(self: Arc<Self>, runtime: &SharedRuntime) -> Arc<dyn ReplicaStore>;

    /// Returns the storage engine.
    fn engine(&self) -> &Arc<Engine>;

    /// Returns the pool that runs reads which may wait for the disk.
    fn reads(&self) -> &ReadPool;

    /// Runs a short job (a flush, a write of a system file) off the workers. Such jobs run one at a time, in the
    /// order of the calls, even if the future is dropped. None runs after [`LocalStore::close`] has completed.
    ///
    /// # Errors
    ///
    /// Fails if the job fails or the store is stopping.
    fn run(&self, job: EngineJob) -> BoxFuture<'static, Result<(), StoreError>>;

    /// Runs an engine job that may take hours (a major compaction, a scrub). Long jobs run one at a time,
    /// concurrently with other work, and should stop early once [`LocalStore::stopping`] returns `true`.
    ///
    /// # Errors
    ///
    /// Fails if the job fails or the store is stopping.
    fn run_long(&self, job: EngineJob) -> BoxFuture<'static, Result<(), StoreError>>;

    /// Merges a record as if it came from another replica. Callable from any thread; the record becomes
    /// durable with the next commit.
    ///
    /// # Errors
    ///
    /// Fails if the store is stopping or overloaded, or if the engine rejects the write.
    fn restore_record(&self, at: KeyRef<'_>, record: &Record) -> Result<(), StoreError>;

    /// Returns whether the store is shutting down.
    fn stopping(&self) -> bool;

    /// Makes all writes durable and stops the workers. No write may follow.
    ///
    /// # Errors
    ///
    /// Fails if some writes could not be made durable.
    fn close(&self) -> BoxFuture<'static, Result<(), StoreError>>;

    /// Returns the number of writes waiting to become durable.
    fn waiting(&self) -> usize;

    /// Returns the commit log metrics.
    fn meters(&self) -> &Meters;

    /// Returns the monitor of flush and compaction backlogs.
    fn backlog(&self) -> &BacklogMonitor;

    /// Returns the keys that may have large siblings.
    fn large_records(&self) -> &LargeRecords;

    /// Returns the combined compaction write limit in bytes per second. 0 means unlimited, as in a store
    /// without throttling.
    fn compaction_rate(&self) -> u64;

    /// Sets the combined compaction write limit in bytes per second. 0 means unlimited.
    fn set_compaction_rate(&self, bytes_per_second: u64);
}

/// Runs `job` through [`LocalStore::run`] and returns its result.
///
/// # Errors
///
/// Fails if the store is stopping or has too many jobs. The job has then not run.
pub async fn run_job<T: Send + 'static>(
    store: &dyn LocalStore,
    job: impl FnOnce(&Engine) -> T + Send + 'static,
) -> Result<T, StoreError> {
    let (done, result) = oneshot::channel();
    let job = move |engine: &Engine| {
        drop(done.send(job(engine)));
        Ok(())
    };
    store.run(Box::new(job)).await?;
    result.await.map_err(|_| StoreError::Stopping)
}

/// State and logic shared by the handles of all workers and by the driver.
struct StoreCore {
    engine: Arc<Engine>,
    runtime: SharedRuntime,
    ranges: Arc<Ranges>,
    disk: Disk,
    reads: ReadPool,
    /// The waiting requests of each worker.
    queues: ArcSwap<Vec<Arc<CommitQueue>>>,
    meters: Meters,
    large: LargeRecords,
    row_sizes: RowSizes,
    backlog: BacklogMonitor,
    /// Moving average of recent commit log sync durations.
    sync_time: Average,
    /// Commit log position at the last check for a needed flush.
    flush_checked_at: AtomicU64,
    /// Time of the last check for tables that are no longer watched.
    unwatched_released_at: Mutex<MonoTime>,
    /// Observer that is notified of each write.
    observer: OnceLock<Arc<dyn WriteObserver>>,
}

impl StoreCore {
    fn new(
        engine: Arc<Engine>,
        ranges: Arc<Ranges>,
        disk: Disk,
        runtime: SharedRuntime,
        thread_source: impl read_pool::ThreadSource + 'static,
        read_threads: usize,
    ) -> StoreCore {
        StoreCore {
            reads: ReadPool::new(Arc::clone(&engine), runtime.clone(), thread_source, read_threads),
            row_sizes: RowSizes::new(runtime.clone()),
            engine,
            runtime,
            ranges,
            disk,
            queues: ArcSwap::default(),
            meters: Meters::default(),
            large: LargeRecords::default(),
            backlog: BacklogMonitor::default(),
            sync_time: Average::default(),
            flush_checked_at: AtomicU64::new(0),
            unwatched_released_at: Mutex::new(MonoTime(0)),
            observer: OnceLock::new(),
        }
    }

    /// Invariant R2: fails with [`StoreError::Corrupt`] unless the data in all of `range` may be served.
    fn check_trusted(&self, table: TableId, range: TokenRange) -> Result<(), StoreError> {
        match self.ranges.may_serve(table, range) {
            true => Ok(()),
            false => Err(StoreError::Corrupt(
                "this replica lost data and has not been resynchronised from the other replicas yet".into(),
            )),
        }
    }

    fn observe(&self, observer: Arc<dyn WriteObserver>) {
        let _ = self.observer.set(observer);
    }

    /// Tells the registered `WriteObserver`, which tracks writes for repair, that a write is about to be
    /// applied.
    fn before_write(&self, table: TableId, token: Token, oldest_tombstone: Option<Hlc>) {
        if let Some(observer) = self.observer.get() {
            observer.before_write(table, token, oldest_tombstone);
        }
    }

    /// Tells the registered `WriteObserver`, which tracks writes for repair, that a write was applied.
    fn after_write(&self, table: TableId, token: Token, oldest_tombstone: Option<Hlc>) {
        if let Some(observer) = self.observer.get() {
            observer.after_write(table, token, oldest_tombstone);
        }
    }

    /// Adds the queue of a worker. `wake` notifies the committer.
    fn add_queue(&self, wake: impl Fn() + Send + Sync + 'static) -> Arc<CommitQueue> {
        let queue = Arc::new(CommitQueue::new(wake));
        self.queues.rcu(|queues| queues.iter().chain([&queue]).cloned().collect::<Vec<_>>());
        queue
    }

    /// Returns the number of requests of all workers that wait for the commit log.
    fn waiting(&self) -> usize {
        self.queues.load().iter().map(|queue| queue.waiters.count()).sum()
    }

    /// Stops accepting writes, and waits until writes already admitted are in the commit log.
    fn stop_writes(&self) {
        self.queues.load().iter().for_each(|queue| queue.close());
    }

    /// Stops accepting writes and makes all accepted writes durable.
    fn finish(&self) -> Result<(), StoreError> {
        self.stop_writes();
        let last = self.engine.commit().map(drop).map_err(store_error);
        self.complete_waiters();
        last
    }

    /// Waits until `position` is fsynced or written to the OS, as `durability` requires.
    fn wait(
        &self,
        position: LogPosition,
        durability: Durability,
        queue: &CommitQueue,
    ) -> BoxFuture<'static, Result<(), StoreError>> {
        match self.has_reached(position, durability) {
            true => ready(Ok(())),
            false => self.add_waiter(position, durability, queue),
        }
    }

    fn has_reached(&self, position: LogPosition, durability: Durability) -> bool {
        match durability {
            Durability::Synced => self.engine.durable() >= position,
            Durability::Buffered => self.engine.written() >= position,
        }
    }

    /// Waits for a position that the commit log had not reached a moment ago.
    fn add_waiter(
        &self,
        position: LogPosition,
        durability: Durability,
        queue: &CommitQueue,
    ) -> BoxFuture<'static, Result<(), StoreError>> {
        let Some(waiting) = queue.waiters.add(position, durability) else {
            // Not `Overloaded`: a write that gets here is already applied and may still become durable.
            return ready(Err(StoreError::Unconfirmed(
                "too many requests are waiting for the commit log".into(),
            )));
        };
        // The committer would not complete this waiter after a commit log failure, or if the store's last commit
        // has just ended.
        match self.engine.accepts_writes() && !self.has_reached(position, durability) {
            true => queue.request_commit(),
            false => drop(self.complete(queue)),
        }
        Box::pin(async move { waiting.await.unwrap_or(Err(StoreError::Stopping)) })
    }

    fn merge(
        &self,
        at: KeyRef<'_>,
        record: &RecordBytes,
        durability: Durability,
        queue: &CommitQueue,
    ) -> BoxFuture<'static, Result<(), StoreError>> {
        match self.apply_merge(at, record, durability, queue) {
            Ok(position) => self.wait(position, durability, queue),
            Err(error) => ready(Err(error)),
        }
    }

    /// Merges a record without waiting for durability, and returns its commit log position.
    fn apply_merge(
        &self,
        at: KeyRef<'_>,
        record: &RecordBytes,
        durability: Durability,
        queue: &CommitQueue,
    ) -> Result<LogPosition, StoreError> {
        let _guard = queue.admit_write()?;
        self.large.note_write(at, record);
        let position =
            self.merge_locked(&mut self.engine.lock(at.token), at, record.as_slice(), durability)?;
        self.row_sizes.note_write(at, record.length());
        Ok(position)
    }

    /// Merges a record and tells the observer, both under the token's mutex, so that `sync` waits for both.
    #[inline]
    fn merge_locked(
        &self,
        locked: &mut LockedToken<'_>,
        at: KeyRef<'_>,
        record: &[u8],
        durability: Durability,
    ) -> Result<LogPosition, StoreError> {
        let oldest_deletion = RecordView::parse(record)?.oldest_deletion;
        self.before_write(at.table, at.token, oldest_deletion);
        let position = locked.merge_bytes(at.table, at.key, record, durability).map_err(store_error)?;
        self.after_write(at.table, at.token, oldest_deletion);
        Ok(position)
    }

    /// Signals the queues in which the commit log has reached the position of a request. Takes no lock of a
    /// queue. The committer calls this after each wakeup, also without a commit: a flush advances the commit log
    /// too, and a request that started waiting at that moment would otherwise never be woken.
    fn signal_committed(&self) {
        let (durable, written) = (self.engine.durable(), self.engine.written());
        for queue in self.queues.load().iter().filter(|queue| queue.waiters.reached(durable, written)) {
            queue.committed.notify_one();
        }
    }

    /// Runs one group commit: writes or fsyncs the commit log as the waiting requests require. Returns
    /// whether it did so successfully; [`StoreCore::signal_committed`] then wakes those requests.
    fn commit(&self) -> bool {
        let done = match self.required_durability() {
            Some(Durability::Synced) => {
                let started = self.runtime.mono();
                let done = self.engine.commit().map(drop);
                let took = self.runtime.mono().since(started);
                self.meters.sync_seconds.observe(took.as_secs_f64());
                self.sync_time.record(took);
                done
            }
            Some(Durability::Buffered) => self.engine.write_out().map(drop),
            None => return false,
        };
        // Queues are signalled only for positions that were reached, so a failure is passed on here.
        if done.is_err() {
            self.disk.refresh(&self.engine);
            self.complete_waiters();
        }
        done.is_ok()
    }

    /// Returns the strongest durability that a waiting request of any worker still needs.
    fn required_durability(&self) -> Option<Durability> {
        let (durable, written, queues) = (self.engine.durable(), self.engine.written(), self.queues.load());
        let required = queues.iter().filter_map(|queue| queue.waiters.required_durability(durable, written));
        required.max_by_key(|durability| *durability == Durability::Synced)
    }

    /// Returns whether the commit log has grown by `bytes` since this method last returned `true`, in which
    /// case memtables may need a flush.
    fn has_grown(&self, bytes: u64) -> bool {
        let now = self.engine.written().0;
        let before = self.flush_checked_at.load(Ordering::Relaxed);
        now.saturating_sub(before) >= bytes
            && self
                .flush_checked_at
                .compare_exchange(before, now, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    /// Calls [`StoreCore::complete`] for the queues of all workers.
    fn complete_waiters(&self) {
        for queue in self.queues.load().iter() {
            self.complete(queue);
        }
    }

    /// Wakes a worker's requests whose commit log position has been reached, and returns their number. After a
    /// commit log failure, fails all requests that are still waiting.
    fn complete(&self, queue: &CommitQueue) -> usize {
        let served = queue.waiters.complete(self.engine.durable(), self.engine.written());
        if served > 0 {
            self.meters.batch.observe(served as f64);
        }
        if !self.engine.accepts_writes()
            && let Some(reason) = self.engine.failure()
        {
            // These writes are already applied, so they must not be reported as rejected.
            queue.waiters.fail(&match store_error(reason.clone()) {
                StoreError::Overloaded => StoreError::Unconfirmed(reason.to_string()),
                other => other,
            });
        }
        served
    }
}

/// Returns the directory of a table's files, relative to the data directory.
pub fn table_directory(keyspace: &str, table: &str) -> String {
    format!("tables/{keyspace}/{table}")
}

/// Returns `KEYSPACE.TABLE` for a result of [`table_directory`].
pub fn table_of_directory(directory: &str) -> String {
    directory.strip_prefix("tables/").unwrap_or(directory).replace('/', ".")
}

/// Converts a table definition into the storage engine's table options.
pub fn table_options(def: &TableDef) -> TableOptions {
    TableOptions {
        dir: table_directory(&def.keyspace, &def.name),
        compression: def.compression,
        compaction: match def.compaction {
            Compaction::Leveled => Strategy::Leveled,
            Compaction::Tiered => Strategy::Tiered,
        },
        definition: dunlin_cql::describe::stored_table(def),
    }
}

/// Returns the highest level 0 SSTable count of any table, as a percentage of the limit at which writes are
/// rejected.
fn level0_percent(engine: &Engine, level0_max: usize) -> u64 {
    (engine.max_level0_sstables() * 100 / level0_max.max(1)) as u64
}

fn ready<T: Send + 'static>(value: T) -> BoxFuture<'static, T> {
    Box::pin(std::future::ready(value))
}
