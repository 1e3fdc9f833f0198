//! The store's driver in the simulator. It has no threads: their work runs through `Runtime::run_blocking`, on
//! virtual time.

use super::commit::StoreCore;
use super::commit_queue::CommitQueue;
use super::disk::Disk;
use super::handle::{StoreDriver, StoreHandle};
use super::jobs::{EngineJob, JobQueue};
use super::read_pool::ReadPoolLimits;
use super::read_pool::{ReadWork, ThreadSource};
use dunlin_peers::store::StoreFuture;
use dunlin_ranges::Ranges;
use dunlin_storage::{Engine, MaintenanceLane};
use dunlin_types::runtime::{SharedRuntime, blocking};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, RwLock};

/// Base virtual duration of an fsync in microseconds. A random extra of up to the same amount is added.
const SYNC_US: u64 = 200;
/// Base fsync duration of an occasionally slow disk, in microseconds.
const SLOW_SYNC_US: u64 = 20_000;
/// Base fsync duration of a nearly unresponsive disk, in microseconds.
const STUCK_SYNC_US: u64 = 1_000_000;
/// Interval at which the simulated store checks for flush and compaction work while idle.
const MAINTENANCE_EVERY: Duration = Duration::from_millis(100);
/// Number of reads that run at once; low, so that reads also wait in the queue.
const READ_LIMITS: ReadPoolLimits = ReadPoolLimits { threads: 8, undelivered_bytes: 128 << 20 };

struct InlineDriver {
    core: Arc<StoreCore>,
    /// Wakes the commit task.
    commit: Arc<Notify>,
    jobs: JobQueue,
    long_jobs: JobQueue,
    /// Whether the store has been closed. Disk work holds the read lock, so that closing waits for it.
    is_closed: RwLock<bool>,
}

impl StoreHandle {
    /// Starts a store on an open engine, with tasks for commits and maintenance.
    pub fn start_inline(
        engine: Engine,
        ranges: Arc<Ranges>,
        disk: Disk,
        runtime: &SharedRuntime,
    ) -> Arc<StoreHandle> {
        let core =
            StoreCore::new(Arc::new(engine), ranges, disk, runtime.clone(), runtime.clone(), READ_LIMITS);
        let driver = Arc::new(InlineDriver {
            core: Arc::new(core),
            commit: Arc::default(),
            jobs: JobQueue::default(),
            long_jobs: JobQueue::default(),
            is_closed: RwLock::new(false),
        });
        let tasks = vec![
            runtime.spawn("store-sync", Box::pin(Arc::clone(&driver).commit_loop())),
            runtime.spawn("store-maintain", Box::pin(Arc::clone(&driver).maintenance_loop())),
        ];
        StoreHandle::first(&driver.core, driver.clone(), tasks)
    }
}

impl InlineDriver {
    /// Runs group commit. Like the commit thread it acts only when woken, so that a lost wakeup shows.
    async fn commit_loop(self: Arc<Self>) {
        let runtime = &self.core.runtime;
        loop {
            self.commit.notified().await;
            if self.core.required_durability().is_some() {
                let base = if !runtime.buggify("store_slow_sync") {
                    SYNC_US
                } else if runtime.buggify("store_stuck_sync") {
                    STUCK_SYNC_US
                } else {
                    SLOW_SYNC_US
                };
                runtime.sleep(Duration::from_micros(base + runtime.below(base))).await;
                self.off_worker(StoreCore::commit).await;
                runtime.event("store_commit", self.core.engine.durable().0, 0);
            }
            self.core.signal_committed();
        }
    }

    async fn maintenance_loop(self: Arc<Self>) {
        let runtime = &self.core.runtime;
        loop {
            let maintain = |core: &StoreCore| {
                core.release_unwatched();
                core.disk.refresh(&core.engine);
                core.engine.maintenance(MaintenanceLane::Any)
            };
            let Some(step) = self.off_worker(maintain).await else { return };

            match step {
                Ok(step) if step.worked => {
                    runtime.event("store_maintenance", 0, 0);
                    // The commit log may accept writes again.
                    self.commit.notify_one();
                    runtime.sleep(Duration::from_micros(500)).await;
                }
                Ok(_) => runtime.sleep(MAINTENANCE_EVERY).await,
                Err(error) => {
                    tracing::debug!(%error, "storage maintenance failed; retrying");
                    runtime.sleep(Duration::from_secs(1)).await;
                }
            }
        }
    }

    /// Runs disk work off the workers. Returns `None` without running it if the store has been closed.
    async fn off_worker<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&StoreCore) -> T + Send + 'static,
    ) -> Option<T> {
        let driver = Arc::clone(self);
        let unless_closed = move || {
            let _open = driver.is_closed.try_read().ok().filter(|is_closed| !**is_closed)?;
            Some(work(&driver.core))
        };
        blocking(&*self.core.runtime, unless_closed).await.flatten()
    }

    /// Adds a job to a queue. Blocking calls run in any order, so each takes the oldest job and not its own.
    fn submit(self: &Arc<Self>, queue: fn(&InlineDriver) -> &JobQueue, job: EngineJob) -> StoreFuture<()> {
        let done = queue(self).add(job);
        let driver = Arc::clone(self);
        drop(self.core.runtime.run_blocking(Box::new(move || {
            let open = driver.is_closed.try_read().ok().filter(|is_closed| !**is_closed);
            match open {
                Some(_) => queue(&driver).run_next_in_turn(&driver.core.engine),
                None => queue(&driver).reject_all(),
            }
        })));
        done
    }
}

/// Runs reads as the runtime's blocking work, which takes virtual time in the simulator.
impl ThreadSource for SharedRuntime {
    fn execute(&self, work: ReadWork) {
        // The work runs although its future is dropped.
        drop(self.run_blocking(work));
    }
}

impl StoreDriver for InlineDriver {
    fn add_queue(&self) -> Arc<CommitQueue> {
        let committer = Arc::clone(&self.commit);
        self.core.add_queue(move || committer.notify_one())
    }

    fn run(self: Arc<Self>, job: EngineJob) -> StoreFuture<()> {
        self.submit(|driver| &driver.jobs, job)
    }

    fn run_long(self: Arc<Self>, job: EngineJob) -> StoreFuture<()> {
        self.submit(|driver| &driver.long_jobs, job)
    }

    fn join(self: Arc<Self>) -> StoreFuture<()> {
        Box::pin(async move {
            *self.is_closed.write().await = true;
            Ok(())
        })
    }
}
