//! Production store, backed by threads: one for group commit, one for flushes and commit log trimming,
//! several for compaction and for reads, and one for long operator jobs.
// This file implements the interface that hides threads from the rest of the node.
#![allow(clippy::disallowed_methods)]

use super::commit_queue::CommitQueue;
use super::jobs::JobQueue;
use super::notifier::ThreadNotifier;
use super::rate_limiter::{CompactionRateLimiter, StoreLoad};
use super::read_threads::ReadThreads;
use super::{BacklogMonitor, Disk, EngineJob, LargeRecords, LocalStore, Meters, ReadPool, StoreCore, ready};
use dunlin_cluster::LostRanges;
use dunlin_replication::store::{
    ClientWrite, PinGuard, RecordPage, ReplicaStore, ScannedRecord, SnapshotRequest, StoreError, UpdateFn,
    Updated, WriteObserver,
};
use dunlin_storage::{Engine, EngineError, MaintenanceLane};
use dunlin_types::runtime::{BoxFuture, MaybeReady, SharedRuntime, TaskHandle, blocking};
use dunlin_types::{Durability, Hlc, Key, KeyRef, Record, RecordBytes, TableId, Token, TokenRange};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// Interval at which background threads poll for work when they are not notified.
const MAINTENANCE_EVERY: Duration = Duration::from_millis(200);
/// Delay after a failed flush or compaction.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Thread counts and rate limits of the threaded store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ThreadOptions {
    /// Maximum number of threads that read SSTables for requests, repair and streaming.
    pub read_threads: usize,
    /// Number of compaction threads; at least one is started.
    pub compaction_threads: usize,
    /// Combined compaction write limit in bytes per second; 0 means unlimited.
    pub compaction_bytes_per_second: u64,
    /// Commit log growth in bytes after which the flush thread checks for full memtables.
    pub flush_every_bytes: u64,
    /// Level 0 SSTable limit; same as [`dunlin_storage::CompactionOptions::level0_max`].
    pub level0_max: usize,
}

struct Workers {
    shared: StoreCore,
    options: ThreadOptions,
    commit: Arc<ThreadNotifier>,
    /// Job queue of the flush thread.
    flush: JobQueue,
    /// Job queue of the thread for long operator jobs.
    long: JobQueue,
    /// One wakeup notifier per compaction thread.
    compact: Vec<ThreadNotifier>,
    rate_limiter: Mutex<CompactionRateLimiter>,
    stopping: AtomicBool,
}

/// Production store that runs commits, flushes and compactions on dedicated threads. Dropping it stops the
/// threads without a final commit.
pub struct ThreadedStore {
    workers: Arc<Workers>,
    queue: Arc<CommitQueue>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    tasks: [TaskHandle; 2],
    /// In the handle of another worker, the main worker's store, which owns the threads.
    main: Option<Arc<ThreadedStore>>,
}

impl ThreadedStore {
    /// Starts the worker threads on an open engine.
    ///
    /// # Errors
    ///
    /// Fails if a thread cannot be spawned.
    pub fn start(
        engine: Engine,
        lost: Arc<LostRanges>,
        disk: Disk,
        runtime: &SharedRuntime,
        options: ThreadOptions,
    ) -> io::Result<Arc<ThreadedStore>> {
        let reads = ReadThreads::start(options.read_threads)?;
        let workers = Arc::new(Workers {
            shared: StoreCore::new(
                Arc::new(engine),
                lost,
                disk,
                runtime.clone(),
                reads,
                options.read_threads,
            ),
            options,
            commit: Arc::default(),
            flush: JobQueue::default(),
            long: JobQueue::default(),
            compact: (0..options.compaction_threads.max(1)).map(|_| ThreadNotifier::default()).collect(),
            rate_limiter: Mutex::new(CompactionRateLimiter::new(options.compaction_bytes_per_second)),
            stopping: AtomicBool::new(false),
        });
        let start = |name: String, work: fn(&Workers, usize), number: usize| {
            let workers = Arc::clone(&workers);
            Builder::new().name(name).spawn(move || work(&workers, number))
        };
        let mut threads = vec![
            start("dunlin-commit".into(), |workers, _| workers.commit_loop(), 0)?,
            start("dunlin-flush".into(), |workers, _| workers.flush_loop(), 0)?,
            start("dunlin-operate".into(), |workers, _| workers.long_loop(), 0)?,
        ];
        for number in 0..workers.compact.len() {
            threads.push(start(format!("dunlin-comp-{number}"), Workers::compaction_loop, number)?);
        }
        Ok(ThreadedStore::with_queue(workers, runtime, threads, None))
    }

    /// Creates the store or a handle on it, with the queue and the tasks of the worker that has this runtime.
    fn with_queue(
        workers: Arc<Workers>,
        runtime: &SharedRuntime,
        threads: Vec<JoinHandle<()>>,
        main: Option<Arc<ThreadedStore>>,
    ) -> Arc<ThreadedStore> {
        let committer = Arc::clone(&workers.commit);
        let queue = workers.shared.add_queue(move || committer.notify());
        // Complete waiters from a task, so that each commit wakes the runtime once. Waking each from another
        // thread would cost one system call per write.
        let (completer, own) = (Arc::clone(&workers), Arc::clone(&queue));
        let complete = async move {
            loop {
                own.committed.notified().await;
                own.record_batch(completer.shared.complete(&own));
            }
        };
        let (worker, own) = (runtime.clone(), Arc::clone(&queue));
        let wake = async move {
            loop {
                own.requested.notified().await;
                // Let the other ready tasks add their writes first, so that one wakeup covers them all.
                worker.yield_now().await;
                (own.wake)();
            }
        };
        let tasks = [
            runtime.spawn("store-settle", Box::pin(complete)),
            runtime.spawn("store-commit", Box::pin(wake)),
        ];
        Arc::new(ThreadedStore { workers, queue, threads: Mutex::new(threads), tasks, main })
    }

    fn shared(&self) -> &StoreCore {
        &self.workers.shared
    }
}

impl Workers {
    fn stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Runs group commit. Writes that arrive during a commit form the next batch, so batches grow with load
    /// and an idle node adds no delay.
    fn commit_loop(&self) {
        loop {
            self.commit.wait();
            if self.stopping() {
                return;
            }
            let has_committed = self.shared.commit();
            // Also without a commit: a flush advances the commit log too, and a request that started waiting at
            // that moment would otherwise never be woken.
            self.shared.signal_committed();
            if has_committed && self.shared.has_grown(self.options.flush_every_bytes) {
                self.flush.notifier.notify();
            }
        }
    }

    /// Runs flushes and short jobs. Flushes are never throttled, because they free memory and commit log
    /// space.
    fn flush_loop(&self) {
        while !self.stopping() {
            if self.flush.run_next(&self.shared.engine) {
                continue;
            }
            self.shared.disk.refresh(&self.shared.engine);
            match self.shared.engine.maintenance(MaintenanceLane::Flush) {
                Ok(step) if step.worked => {
                    // A flush adds an SSTable, which may make a compaction necessary.
                    self.compact.iter().for_each(ThreadNotifier::notify);
                    // The commit log may accept writes again.
                    self.commit.notify();
                    continue;
                }
                Ok(_) => {}
                Err(error) => self.log_failure_and_wait("flushing", &error, &self.flush.notifier),
            }
            self.flush.notifier.wait_for(MAINTENANCE_EVERY);
        }
        self.flush.reject_all();
    }

    fn compaction_loop(&self, number: usize) {
        let notifier = &self.compact[number];
        while !self.stopping() {
            match self.shared.engine.maintenance(MaintenanceLane::Compaction) {
                Ok(step) if step.worked => self.throttle(step.bytes, notifier),
                Ok(_) => notifier.wait_for(MAINTENANCE_EVERY),
                Err(error) => self.log_failure_and_wait("compacting", &error, notifier),
            }
        }
    }

    /// Charges `bytes` to the compaction rate limiter and sleeps for as long as it requires.
    fn throttle(&self, bytes: u64, notifier: &ThreadNotifier) {
        let clock = &self.shared.runtime;
        self.rate_limiter.lock().charge(clock.mono(), bytes, &self.load());
        while !self.stopping() {
            let load = self.load();
            // Recomputed after each wakeup, because the load or the configured rate may have changed.
            let delay = self.rate_limiter.lock().delay(clock.mono(), &load);
            if delay.is_zero() {
                return;
            }
            notifier.wait_for(delay);
        }
    }

    fn load(&self) -> StoreLoad {
        StoreLoad {
            waiting: self.shared.waiting(),
            sync: self.shared.sync_time.get(),
            level0_percent: super::level0_percent(&self.shared.engine, self.options.level0_max),
        }
    }

    /// Runs long operator jobs, one at a time.
    fn long_loop(&self) {
        while !self.stopping() {
            if !self.long.run_next(&self.shared.engine) {
                self.long.notifier.wait();
            }
        }
        self.long.reject_all();
    }

    fn log_failure_and_wait(&self, doing: &str, error: &EngineError, notifier: &ThreadNotifier) {
        match error {
            // The disk monitor has already logged the full disk once.
            EngineError::DiskFull(_) => tracing::debug!(%error, "{doing} is waiting for free disk space"),
            _ => tracing::warn!(%error, "{doing} failed; retrying"),
        }
        notifier.wait_for(RETRY_AFTER);
    }

    fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        // Otherwise `close` would have to wait for a long job, such as a manual compaction, to finish.
        self.shared.engine.interrupt();
        self.commit.notify();
        self.flush.notifier.notify();
        self.long.notifier.notify();
        self.compact.iter().for_each(ThreadNotifier::notify);
    }
}

impl ReplicaStore for ThreadedStore {
    fn observe(&self, observer: Arc<dyn WriteObserver>) {
        self.shared().observe(observer);
    }

    fn snapshot(&self, snapshot: SnapshotRequest) -> BoxFuture<'static, Result<(), StoreError>> {
        self.run_long(self.shared().snapshot_job(snapshot))
    }

    fn get_bytes(&self, at: KeyRef<'_>) -> MaybeReady<Result<Option<RecordBytes>, StoreError>> {
        self.shared().try_get(at, &self.queue).unwrap_or_else(|| {
            let (workers, queue, at) = (Arc::clone(&self.workers), Arc::clone(&self.queue), at.copied());
            MaybeReady::Pending(Box::pin(async move { workers.shared.get_on_pool(at, &queue).await }))
        })
    }

    fn written_since(&self, at: KeyRef<'_>, since: Hlc) -> MaybeReady<Result<Option<Hlc>, StoreError>> {
        self.shared().written_since(at, since)
    }

    fn pin(&self, at: KeyRef<'_>) -> MaybeReady<Result<PinGuard, StoreError>> {
        self.shared().pin(at)
    }

    fn merge(
        &self,
        at: KeyRef<'_>,
        record: &RecordBytes,
        durability: Durability,
    ) -> BoxFuture<'static, Result<(), StoreError>> {
        self.shared().merge(at, record, durability, &self.queue)
    }

    fn update(
        &self,
        at: KeyRef<'_>,
        change: UpdateFn<'_>,
        durability: Durability,
    ) -> Result<Updated, StoreError> {
        self.shared().update(at, change, durability, &self.queue)
    }

    fn sync(&self) -> BoxFuture<'static, Result<(), StoreError>> {
        self.run(Box::new(|engine| engine.commit_after_writes().map(drop)))
    }

    fn check_client_write(&self, write: ClientWrite) -> Result<(), StoreError> {
        self.shared().disk.check_write(self.engine(), write)
    }

    fn check_readable(&self, table: TableId, range: TokenRange) -> Result<(), StoreError> {
        self.shared().lost.check(table, range)
    }

    fn scan(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<(Token, Key)>,
        limit: usize,
        bytes: usize,
    ) -> BoxFuture<'static, Result<RecordPage, StoreError>> {
        let (workers, queue) = (Arc::clone(&self.workers), Arc::clone(&self.queue));
        Box::pin(async move { workers.shared.scan(table, range, after, limit, bytes, &queue).await })
    }

    fn scan_tokens(
        &self,
        table: TableId,
        tokens: Vec<Token>,
        bytes: usize,
    ) -> BoxFuture<'static, Result<Vec<Vec<ScannedRecord>>, StoreError>> {
        let (workers, queue) = (Arc::clone(&self.workers), Arc::clone(&self.queue));
        Box::pin(async move { workers.shared.scan_tokens(table, tokens, bytes, &queue).await })
    }
}

impl LocalStore for ThreadedStore {
    fn for_worker(self: Arc<Self>, runtime: &SharedRuntime) -> Arc<dyn ReplicaStore> {
        ThreadedStore::with_queue(Arc::clone(&self.workers), runtime, Vec::new(), Some(self))
    }

    fn engine(&self) -> &Arc<Engine> {
        &self.shared().engine
    }

    fn reads(&self) -> &ReadPool {
        &self.shared().reads
    }

    fn run(&self, job: EngineJob) -> BoxFuture<'static, Result<(), StoreError>> {
        match self.workers.stopping() {
            true => ready(Err(StoreError::Stopping)),
            false => self.workers.flush.add(job),
        }
    }

    fn run_long(&self, job: EngineJob) -> BoxFuture<'static, Result<(), StoreError>> {
        match self.workers.stopping() {
            true => ready(Err(StoreError::Stopping)),
            false => self.workers.long.add(job),
        }
    }

    fn restore_record(&self, at: KeyRef<'_>, record: &Record) -> Result<(), StoreError> {
        self.shared()
            .apply_merge(at, &RecordBytes::from_record(record), Durability::Buffered, &self.queue)
            .map(drop)
    }

    fn stopping(&self) -> bool {
        self.workers.stopping()
    }

    fn close(&self) -> BoxFuture<'static, Result<(), StoreError>> {
        // Writes stop before the commit thread does; `finish` commits those that it left behind.
        self.shared().stop_writes();
        self.workers.stop();
        let threads: Vec<JoinHandle<()>> = self.threads.lock().drain(..).collect();
        let (workers, runtime) = (Arc::clone(&self.workers), self.shared().runtime.clone());
        let finish = move || {
            for thread in threads {
                thread.join().map_err(|_| StoreError::ReadOnly("a store thread panicked".into()))?;
            }
            workers.shared.finish()
        };
        Box::pin(async move { blocking(&*runtime, finish).await.unwrap_or(Err(StoreError::Stopping)) })
    }

    fn waiting(&self) -> usize {
        self.shared().waiting()
    }

    fn backlog(&self) -> &BacklogMonitor {
        &self.shared().backlog
    }

    fn large_records(&self) -> &LargeRecords {
        &self.shared().large
    }

    fn meters(&self) -> &Meters {
        &self.shared().meters
    }

    fn compaction_rate(&self) -> u64 {
        self.workers.rate_limiter.lock().rate
    }

    fn set_compaction_rate(&self, bytes_per_second: u64) {
        *self.workers.rate_limiter.lock() = CompactionRateLimiter::new(bytes_per_second);
    }
}

impl Drop for ThreadedStore {
    fn drop(&mut self) {
        self.tasks.iter().for_each(|task| task.abort());
        if self.main.is_none() {
            self.workers.stop();
        }
    }
}
