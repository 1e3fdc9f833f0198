//! A worker's handle on the store, which is the same in production and in the simulator. Only the
//! [`StoreDriver`] behind it differs.

use crate::backpressure::Backpressure;
use crate::commit::{Meters, StoreCore};
use crate::commit_queue::CommitQueue;
use crate::jobs::EngineJob;
use crate::large::LargeRecords;
use crate::read_pool::ReadPool;
use dunlin_peers::store::{ReplicaStore, StoreError, StoreFuture};
use dunlin_storage::Engine;
use dunlin_storage::fs::Space;
use dunlin_types::runtime::{SharedRuntime, TaskHandle, blocking};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Runs the store's commits, maintenance and jobs, which all wait for the disk.
pub(super) trait StoreDriver: Send + Sync {
    /// Adds the queue of a worker, whose requests wake this driver's committer.
    fn add_queue(&self) -> Arc<CommitQueue>;

    /// Implements [`StoreHandle::run`].
    fn run(self: Arc<Self>, job: EngineJob) -> StoreFuture<()>;

    /// Implements [`StoreHandle::run_long`].
    fn run_long(self: Arc<Self>, job: EngineJob) -> StoreFuture<()>;

    /// Tells the driver's threads to end, without waiting for them.
    fn stop(&self) {}

    /// Waits, after [`StoreDriver::stop`], until no work is running and none can start. Fails if a thread has
    /// panicked.
    fn join(self: Arc<Self>) -> StoreFuture<()>;

    /// Implements [`StoreHandle::compaction_rate`]. By default, compactions are not throttled.
    fn compaction_rate(&self) -> u64 {
        0
    }

    /// Implements [`StoreHandle::set_compaction_rate`].
    fn set_compaction_rate(&self, _bytes_per_second: u64) {}
}

/// The driver and the tasks of all workers, which stop when this is dropped.
struct StoreBackground {
    driver: Arc<dyn StoreDriver>,
    tasks: Mutex<Vec<TaskHandle>>,
}

impl StoreBackground {
    fn abort_tasks(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in &tasks {
            task.abort();
        }
    }
}

impl Drop for StoreBackground {
    fn drop(&mut self) {
        self.abort_tasks();
        self.driver.stop();
    }
}

/// One worker's handle on the store. It is a [`ReplicaStore`], and also runs maintenance jobs, shuts the store down
/// and reports metrics. Dropping the last handle stops the store without a final commit.
pub struct StoreHandle {
    pub(crate) core: Arc<StoreCore>,
    pub(crate) queue: Arc<CommitQueue>,
    /// The runtime of this handle's worker.
    pub(crate) runtime: SharedRuntime,
    background: Arc<StoreBackground>,
}

impl StoreHandle {
    /// Creates the main worker's handle. `tasks` are the driver's, and are aborted when the store stops.
    pub(super) fn first(
        core: &Arc<StoreCore>,
        driver: Arc<dyn StoreDriver>,
        tasks: Vec<TaskHandle>,
    ) -> Arc<StoreHandle> {
        let background = Arc::new(StoreBackground { driver, tasks: Mutex::new(tasks) });
        StoreHandle::with_queue(core, background, &core.runtime)
    }

    /// Creates a handle, with the queue and the tasks of the worker that has this runtime.
    fn with_queue(
        core: &Arc<StoreCore>,
        background: Arc<StoreBackground>,
        runtime: &SharedRuntime,
    ) -> Arc<StoreHandle> {
        let queue = background.driver.add_queue();
        let tasks = [
            runtime.spawn("store-settle", Box::pin(complete_requests(Arc::clone(core), Arc::clone(&queue)))),
            runtime.spawn("store-commit", Box::pin(request_commits(runtime.clone(), Arc::clone(&queue)))),
        ];
        background.tasks.lock().extend(tasks);
        Arc::new(StoreHandle { core: Arc::clone(core), queue, runtime: runtime.clone(), background })
    }

    /// Returns a handle on this store for another worker, which has this runtime. The store itself serves the
    /// main worker. Must be called before the store is closed.
    pub fn for_worker(&self, runtime: &SharedRuntime) -> Arc<dyn ReplicaStore> {
        StoreHandle::with_queue(&self.core, Arc::clone(&self.background), runtime)
    }

    /// Returns the storage engine.
    pub fn engine(&self) -> &Arc<Engine> {
        &self.core.engine
    }

    /// Returns the pool that runs reads which may wait for the disk.
    pub fn reads(&self) -> &ReadPool {
        &self.core.reads
    }

    /// Runs a short job (a flush, a write of a system file) off the workers. Such jobs run one at a time, in the
    /// order of the calls, even if the future is dropped. None runs after [`StoreHandle::close`] has completed.
    ///
    /// # Errors
    ///
    /// Fails if the job fails or the store is stopping.
    pub fn run(&self, job: EngineJob) -> StoreFuture<()> {
        Arc::clone(&self.background.driver).run(job)
    }

    /// Runs an engine job that may take hours (a major compaction, a scrub). Long jobs run one at a time,
    /// concurrently with other work, and should stop early once [`StoreHandle::stopping`] returns `true`.
    ///
    /// # Errors
    ///
    /// Fails if the job fails or the store is stopping.
    pub fn run_long(&self, job: EngineJob) -> StoreFuture<()> {
        Arc::clone(&self.background.driver).run_long(job)
    }

    /// Returns whether the store is shutting down.
    pub fn stopping(&self) -> bool {
        self.queue.is_closed()
    }

    /// Makes all writes durable and stops the workers. No write may follow.
    ///
    /// # Errors
    ///
    /// Fails if some writes could not be made durable.
    pub fn close(&self) -> StoreFuture<()> {
        // Writes stop before the committer does; `finish` commits those that it left behind.
        self.core.stop_writes();
        self.background.driver.stop();
        let core = Arc::clone(&self.core);
        let background = Arc::clone(&self.background);
        Box::pin(async move {
            Arc::clone(&background.driver).join().await?;
            let runtime = core.runtime.clone();
            let finished = blocking(&*runtime, move || core.finish()).await;
            background.abort_tasks();
            finished.unwrap_or(Err(StoreError::Stopping))
        })
    }

    /// Returns the number of writes waiting to become durable.
    pub fn waiting(&self) -> usize {
        self.core.waiting()
    }

    /// Measures [`ReplicaStore::disk_wait`], and marks the node as not ready while its disk has stalled. Runs until the
    /// future is dropped.
    pub async fn monitor_disk(self: Arc<Self>) {
        let StoreCore { stalls, runtime, disk, reads, .. } = &*self.core;
        let sample = || (self.core.log_progress(), reads.progress());
        let watch = stalls.watch(&**runtime, &disk.readiness, sample);
        futures::future::join(watch, stalls.probe(&**runtime, &disk.fs)).await;
    }

    /// Returns the size and free space of the disk as of the last periodic check, without waiting for it.
    pub fn disk_space(&self) -> Option<Space> {
        *self.core.disk.space.lock()
    }

    /// Returns the delayed writes of all workers.
    pub fn backpressure(&self) -> &Backpressure {
        &self.core.backpressure
    }

    /// Returns the keys that may have large siblings.
    pub fn large_records(&self) -> &LargeRecords {
        &self.core.large
    }

    /// Returns the commit log metrics.
    pub fn meters(&self) -> &Meters {
        &self.core.meters
    }

    /// Returns the combined compaction write limit in bytes per second. 0 means unlimited, as in a store
    /// without throttling.
    pub fn compaction_rate(&self) -> u64 {
        self.background.driver.compaction_rate()
    }

    /// Sets the combined compaction write limit in bytes per second. 0 means unlimited.
    pub fn set_compaction_rate(&self, bytes_per_second: u64) {
        self.background.driver.set_compaction_rate(bytes_per_second);
    }
}

/// Runs `job` through [`StoreHandle::run`] and returns its result.
///
/// # Errors
///
/// Fails if the store is stopping or has too many jobs. The job has then not run.
pub fn run_job<T: Send + 'static>(
    store: &StoreHandle,
    job: impl FnOnce(&Engine) -> T + Send + 'static,
) -> StoreFuture<T> {
    let (done, result) = oneshot::channel();
    let job = move |engine: &Engine| {
        drop(done.send(job(engine)));
        Ok(())
    };
    let ran = store.run(Box::new(job));
    Box::pin(async move {
        ran.await?;
        result.await.map_err(|_| StoreError::Stopping)
    })
}

/// Completes a worker's requests after each commit, which thus wakes the worker once. Waking each request from
/// the committer's thread would cost one system call per write.
async fn complete_requests(core: Arc<StoreCore>, queue: Arc<CommitQueue>) {
    loop {
        queue.committed.notified().await;
        queue.record_batch(core.complete(&queue));
    }
}

/// Wakes the committer for a worker under load.
async fn request_commits(runtime: SharedRuntime, queue: Arc<CommitQueue>) {
    loop {
        queue.requested.notified().await;
        // Let the other ready tasks add their writes first, so that one wakeup covers them all.
        runtime.yield_now().await;
        (queue.wake)();
    }
}
