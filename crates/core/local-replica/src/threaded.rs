//! The store's driver in production, which has threads: one for group commit, one for flushes and commit log
//! trimming, several for compaction and for reads, and one for long operator jobs (invariant E1).
// This file implements the interface that hides threads from the rest of the node.
#![allow(clippy::disallowed_methods)]

use super::commit::StoreCore;
use super::commit_queue::CommitQueue;
use super::disk::Disk;
use super::handle::{StoreDriver, StoreHandle};
use super::jobs::{EngineJob, JobQueue};
use super::notifier::ThreadNotifier;
use super::rate_limiter::{CompactionRateLimiter, StoreLoad};
use super::read_pool::ReadPoolLimits;
use super::read_threads::ReadThreads;
use dunlin_peers::store::{StoreError, StoreFuture};
use dunlin_ranges::Ranges;
use dunlin_storage::{Engine, EngineError, MaintenanceLane};
use dunlin_types::rate::LogLimiter;
use dunlin_types::runtime::{SharedRuntime, blocking};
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
/// Minimum interval between a thread's warnings of such failures. New work ends the delay early.
const WARN_EVERY: Duration = Duration::from_secs(10);
/// Time after which an idle read thread exits.
const READ_THREAD_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Thread counts and rate limits of the threaded store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ThreadOptions {
    /// Maximum number of threads that read SSTables for requests, repair and streaming.
    pub read_threads: usize,
    /// Size of the large results that their workers have not taken yet, in bytes, from which no read starts.
    pub undelivered_bytes: usize,
    /// Number of compaction threads; at least one is started.
    pub compaction_threads: usize,
    /// Combined compaction write limit in bytes per second; 0 means unlimited.
    pub compaction_bytes_per_second: u64,
    /// Commit log growth in bytes after which the flush thread checks for full memtables.
    pub flush_every_bytes: u64,
    /// Level 0 SSTable limit; same as [`dunlin_storage::CompactionOptions::level0_max`].
    pub level0_max: usize,
}

struct ThreadedDriver {
    core: Arc<StoreCore>,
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
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl StoreHandle {
    /// Starts a store on an open engine, with dedicated threads for commits, flushes and compactions.
    ///
    /// # Errors
    ///
    /// Fails if a thread cannot be spawned.
    pub fn start_threaded(
        engine: Engine,
        ranges: Arc<Ranges>,
        disk: Disk,
        runtime: &SharedRuntime,
        options: ThreadOptions,
    ) -> io::Result<Arc<StoreHandle>> {
        let reads = ReadThreads::start(options.read_threads, READ_THREAD_IDLE_TIMEOUT)?;
        let limits =
            ReadPoolLimits { threads: options.read_threads, undelivered_bytes: options.undelivered_bytes };
        let core = StoreCore::new(Arc::new(engine), ranges, disk, runtime.clone(), reads, limits);
        let driver = Arc::new(ThreadedDriver {
            core: Arc::new(core),
            options,
            commit: Arc::default(),
            flush: JobQueue::default(),
            long: JobQueue::default(),
            compact: (0..options.compaction_threads.max(1)).map(|_| ThreadNotifier::default()).collect(),
            rate_limiter: Mutex::new(CompactionRateLimiter::new(options.compaction_bytes_per_second)),
            stopping: AtomicBool::new(false),
            threads: Mutex::default(),
        });

        // Created first, so that the threads end if one of them cannot be started.
        let store = StoreHandle::first(&driver.core, driver.clone(), Vec::new());
        driver.spawn("dunlin-commit".into(), ThreadedDriver::commit_loop)?;
        driver.spawn("dunlin-flush".into(), ThreadedDriver::flush_loop)?;
        driver.spawn("dunlin-operate".into(), ThreadedDriver::long_loop)?;
        for number in 0..driver.compact.len() {
            driver.spawn(format!("dunlin-comp-{number}"), move |driver| driver.compaction_loop(number))?;
        }
        Ok(store)
    }
}

impl ThreadedDriver {
    fn spawn(self: &Arc<Self>, name: String, work: impl FnOnce(&Self) + Send + 'static) -> io::Result<()> {
        let driver = Arc::clone(self);
        let thread = Builder::new().name(name).spawn(move || work(&driver))?;
        self.threads.lock().push(thread);
        Ok(())
    }

    fn stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Runs group commit. Writes that arrive during a commit form the next batch, so batches grow with load
    /// and an idle node adds no delay.
    fn commit_loop(&self) {
        // Commit log position at which the flush thread was last told to check for full memtables.
        let mut notified_at = 0;
        loop {
            self.commit.wait();
            if self.stopping() {
                return;
            }
            let has_committed = self.core.commit();
            self.core.signal_committed();
            let written = self.core.engine.written().0;
            if has_committed && written.saturating_sub(notified_at) >= self.options.flush_every_bytes {
                notified_at = written;
                self.flush.notifier.notify();
            }
        }
    }

    /// Runs flushes and short jobs. Flushes are never throttled, because they free memory and commit log
    /// space.
    fn flush_loop(&self) {
        let mut log = LogLimiter::every(WARN_EVERY);
        while !self.stopping() {
            if self.flush.run_next(&self.core.engine) {
                continue;
            }

            self.core.release_unwatched();
            self.core.disk.refresh(&self.core.engine);
            match self.core.engine.maintenance(MaintenanceLane::Flush) {
                Ok(step) if step.worked => {
                    // A flush adds an SSTable, which may make a compaction necessary.
                    self.compact.iter().for_each(ThreadNotifier::notify);
                    // The commit log may accept writes again.
                    self.commit.notify();
                    continue;
                }
                Ok(_) => {}
                Err(error) => self.back_off("flushing", &error, &mut log, &self.flush.notifier),
            }
            self.flush.notifier.wait_for(MAINTENANCE_EVERY);
        }

        self.flush.reject_all();
    }

    fn compaction_loop(&self, number: usize) {
        let notifier = &self.compact[number];
        let mut log = LogLimiter::every(WARN_EVERY);
        while !self.stopping() {
            match self.core.engine.maintenance(MaintenanceLane::Compaction) {
                Ok(step) if step.worked => self.throttle(step.bytes, notifier),
                Ok(_) => notifier.wait_for(MAINTENANCE_EVERY),
                Err(error) => self.back_off("compacting", &error, &mut log, notifier),
            }
        }
    }

    /// Charges `bytes` to the compaction rate limiter and sleeps for as long as it requires.
    fn throttle(&self, bytes: u64, notifier: &ThreadNotifier) {
        let clock = &self.core.runtime;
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
        let level0 = self.core.engine.max_level0_sstables();
        StoreLoad {
            waiting: self.core.waiting(),
            sync: self.core.sync_time.get(),
            level0_percent: (level0 * 100 / self.options.level0_max.max(1)) as u64,
            delays_writes: self.core.backpressure.stats().waiting > 0,
        }
    }

    /// Runs long operator jobs, one at a time.
    fn long_loop(&self) {
        while !self.stopping() {
            if !self.long.run_next(&self.core.engine) {
                self.long.notifier.wait();
            }
        }
        self.long.reject_all();
    }

    /// Logs a failure, and waits before the next attempt.
    fn back_off(&self, doing: &str, error: &EngineError, log: &mut LogLimiter, notifier: &ThreadNotifier) {
        if matches!(error, EngineError::DiskFull(_)) {
            // The disk monitor has already logged the full disk once.
            tracing::debug!(%error, "{doing} is waiting for free disk space");
        } else if let Some(suppressed) = log.record(self.core.runtime.mono()) {
            tracing::warn!(%error, suppressed, "{doing} failed; retrying");
        }
        notifier.wait_for(RETRY_AFTER);
    }

    fn submit(&self, queue: &JobQueue, job: EngineJob) -> StoreFuture<()> {
        if self.stopping() {
            return Box::pin(std::future::ready(Err(StoreError::Stopping)));
        }
        let result = queue.add(job);
        // The queue's thread may have exited since the check above.
        if self.stopping() {
            queue.reject_all();
        }
        result
    }
}

impl StoreDriver for ThreadedDriver {
    fn add_queue(&self) -> Arc<CommitQueue> {
        let committer = Arc::clone(&self.commit);
        self.core.add_queue(move || committer.notify())
    }

    fn run(self: Arc<Self>, job: EngineJob) -> StoreFuture<()> {
        self.submit(&self.flush, job)
    }

    fn run_long(self: Arc<Self>, job: EngineJob) -> StoreFuture<()> {
        self.submit(&self.long, job)
    }

    fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        // Otherwise `close` would have to wait for a long job, such as a manual compaction, to finish.
        self.core.engine.interrupt();
        self.commit.notify();
        self.flush.notifier.notify();
        self.long.notifier.notify();
        self.compact.iter().for_each(ThreadNotifier::notify);
    }

    fn join(self: Arc<Self>) -> StoreFuture<()> {
        let threads = std::mem::take(&mut *self.threads.lock());
        let join = move || {
            let joined = threads.into_iter().try_for_each(JoinHandle::join);
            joined.map_err(|_| StoreError::ReadOnly("a store thread panicked".into()))
        };
        Box::pin(
            async move { blocking(&*self.core.runtime, join).await.unwrap_or(Err(StoreError::Stopping)) },
        )
    }

    fn compaction_rate(&self) -> u64 {
        self.rate_limiter.lock().rate
    }

    fn set_compaction_rate(&self, bytes_per_second: u64) {
        *self.rate_limiter.lock() = CompactionRateLimiter::new(bytes_per_second);
    }
}
