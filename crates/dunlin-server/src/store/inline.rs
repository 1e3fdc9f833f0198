//! Store for simulated nodes. It has no threads: their work runs through `Runtime::run_blocking`, on virtual time.

use super::commit_queue::CommitQueue;
use super::jobs::JobQueue;
use super::{BacklogMonitor, Disk, EngineJob, LargeRecords, LocalStore, Meters, ReadPool, StoreCore};
use dunlin_cluster::LostRanges;
use dunlin_replication::store::{
    ClientWrite, PinGuard, RecordPage, ReplicaStore, ScannedRecord, SnapshotRequest, StoreError, UpdateFn,
    Updated, WriteObserver,
};
use dunlin_storage::{Engine, MaintenanceLane};
use dunlin_types::runtime::{BoxFuture, MaybeReady, SharedRuntime, TaskHandle, blocking};
use dunlin_types::{Durability, Hlc, Key, KeyRef, Record, RecordBytes, TableId, Token, TokenRange};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, RwLock};

/// Base virtual duration of an fsync in microseconds. A random extra of up to the same amount is added.
const SYNC_US: u64 = 200;
/// Base fsync duration of an occasionally slow disk, in microseconds.
const SLOW_SYNC_US: u64 = 20_000;
/// Base fsync duration of a nearly unresponsive disk, in microseconds.
const STUCK_SYNC_US: u64 = 1_000_000;
/// Longest time for which the simulator delays an update after its record was read, in microseconds.
const SLOW_PIN_US: u64 = 200_000;
/// Interval at which the simulated store checks for flush and compaction work while idle.
const MAINTENANCE_EVERY: Duration = Duration::from_millis(100);
/// Number of reads that run at once; low, so that reads also wait in the queue.
const READ_THREADS: usize = 8;

struct InlineStoreInner {
    shared: StoreCore,
    runtime: SharedRuntime,
    work: Arc<Notify>,
    jobs: JobQueue,
    long_jobs: JobQueue,
    /// Whether the store has been closed. Disk work holds the read lock, so that closing waits for it.
    is_closed: RwLock<bool>,
}

impl InlineStoreInner {
    /// Runs disk work off the workers. Returns `None` without running it if the store has been closed.
    async fn off_worker<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&StoreCore) -> T + Send + 'static,
    ) -> Option<T> {
        let inner = Arc::clone(self);
        let unless_closed = move || {
            let _open = inner.is_closed.try_read().ok().filter(|is_closed| !**is_closed)?;
            Some(work(&inner.shared))
        };
        blocking(&*self.runtime, unless_closed).await.flatten()
    }

    /// Adds a job to a queue. Blocking calls run in any order, so each takes the oldest job and not its own.
    fn submit(
        self: &Arc<Self>,
        queue: fn(&InlineStoreInner) -> &JobQueue,
        job: EngineJob,
    ) -> BoxFuture<'static, Result<(), StoreError>> {
        let (done, inner) = (queue(self).add(job), Arc::clone(self));
        drop(self.runtime.run_blocking(Box::new(move || {
            let open = inner.is_closed.try_read().ok().filter(|is_closed| !**is_closed);
            match open {
                Some(_) => queue(&inner).run_next_in_turn(&inner.shared.engine),
                None => queue(&inner).reject_all(),
            }
        })));
        done
    }
}

/// Store for simulated nodes: runs commits and maintenance as tasks on virtual time.
pub struct InlineStore {
    inner: Arc<InlineStoreInner>,
    queue: Arc<CommitQueue>,
    tasks: Vec<TaskHandle>,
    /// In the handle of another worker, the main worker's store, which owns the tasks.
    _main: Option<Arc<InlineStore>>,
}

impl InlineStore {
    /// Starts the commit and maintenance tasks on an open engine.
    pub fn start(
        engine: Engine,
        lost: Arc<LostRanges>,
        disk: Disk,
        runtime: SharedRuntime,
    ) -> Arc<InlineStore> {
        let inner = Arc::new(InlineStoreInner {
            shared: StoreCore::new(
                Arc::new(engine),
                lost,
                disk,
                runtime.clone(),
                runtime.clone(),
                READ_THREADS,
            ),
            runtime: runtime.clone(),
            work: Arc::default(),
            jobs: JobQueue::default(),
            long_jobs: JobQueue::default(),
            is_closed: RwLock::new(false),
        });
        let tasks = vec![
            runtime.spawn("store-commit", Box::pin(commit_loop(Arc::clone(&inner)))),
            runtime.spawn("store-maintain", Box::pin(maintenance_loop(Arc::clone(&inner)))),
        ];
        InlineStore::with_queue(inner, tasks, None)
    }

    fn with_queue(
        inner: Arc<InlineStoreInner>,
        tasks: Vec<TaskHandle>,
        main: Option<Arc<InlineStore>>,
    ) -> Arc<InlineStore> {
        let work = Arc::clone(&inner.work);
        let queue = inner.shared.add_queue(move || work.notify_one());
        Arc::new(InlineStore { inner, queue, tasks, _main: main })
    }

    fn shared(&self) -> &StoreCore {
        &self.inner.shared
    }
}

async fn commit_loop(inner: Arc<InlineStoreInner>) {
    loop {
        if inner.shared.waiting() == 0 {
            inner.work.notified().await;
            continue;
        }
        let base = match inner.runtime.buggify("store_slow_sync") {
            true if inner.runtime.buggify("store_stuck_sync") => STUCK_SYNC_US,
            true => SLOW_SYNC_US,
            false => SYNC_US,
        };
        let took = base + inner.runtime.below(base);
        inner.runtime.sleep(Duration::from_micros(took)).await;
        inner.off_worker(StoreCore::commit).await;
        inner.shared.complete_waiters();
        inner.runtime.event("store_commit", inner.shared.engine.durable().0, 0);
    }
}

async fn maintenance_loop(inner: Arc<InlineStoreInner>) {
    loop {
        let maintain = |shared: &StoreCore| {
            shared.disk.refresh(&shared.engine);
            shared.engine.maintenance(MaintenanceLane::Any)
        };
        let Some(step) = inner.off_worker(maintain).await else { return };
        match step {
            Ok(step) if step.worked => {
                inner.runtime.event("store_maintenance", 0, 0);
                inner.runtime.sleep(Duration::from_micros(500)).await;
            }
            Ok(_) => inner.runtime.sleep(MAINTENANCE_EVERY).await,
            Err(error) => {
                tracing::debug!(%error, "storage maintenance failed; retrying");
                inner.runtime.sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

impl ReplicaStore for InlineStore {
    fn observe(&self, observer: Arc<dyn WriteObserver>) {
        self.shared().observe(observer);
    }

    fn snapshot(&self, snapshot: SnapshotRequest) -> BoxFuture<'static, Result<(), StoreError>> {
        self.run_long(self.shared().snapshot_job(snapshot))
    }

    fn get_bytes(&self, at: KeyRef<'_>) -> MaybeReady<Result<Option<RecordBytes>, StoreError>> {
        self.shared().try_get(at, &self.queue).unwrap_or_else(|| {
            let (inner, queue, at) = (Arc::clone(&self.inner), Arc::clone(&self.queue), at.copied());
            MaybeReady::Pending(Box::pin(async move { inner.shared.get_on_pool(at, &queue).await }))
        })
    }

    fn written_since(&self, at: KeyRef<'_>, since: Hlc) -> MaybeReady<Result<Option<Hlc>, StoreError>> {
        self.shared().written_since(at, since)
    }

    fn pin(&self, at: KeyRef<'_>) -> MaybeReady<Result<PinGuard, StoreError>> {
        let (pinned, runtime) = (self.shared().pin(at), &self.inner.runtime);
        if !runtime.buggify("store_slow_pin") {
            return pinned;
        }
        let delay = runtime.sleep(Duration::from_micros(runtime.below(SLOW_PIN_US)));
        MaybeReady::Pending(Box::pin(async move { futures::future::join(pinned, delay).await.0 }))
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
        if self.inner.runtime.buggify("store_update_misses") {
            return Err(StoreError::NotInMemory);
        }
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
        let (inner, queue) = (Arc::clone(&self.inner), Arc::clone(&self.queue));
        Box::pin(async move { inner.shared.scan(table, range, after, limit, bytes, &queue).await })
    }

    fn scan_tokens(
        &self,
        table: TableId,
        tokens: Vec<Token>,
        bytes: usize,
    ) -> BoxFuture<'static, Result<Vec<Vec<ScannedRecord>>, StoreError>> {
        let (inner, queue) = (Arc::clone(&self.inner), Arc::clone(&self.queue));
        Box::pin(async move { inner.shared.scan_tokens(table, tokens, bytes, &queue).await })
    }
}

impl LocalStore for InlineStore {
    fn for_worker(self: Arc<Self>, _: &SharedRuntime) -> Arc<dyn ReplicaStore> {
        InlineStore::with_queue(Arc::clone(&self.inner), Vec::new(), Some(self))
    }

    fn engine(&self) -> &Arc<Engine> {
        &self.shared().engine
    }

    fn reads(&self) -> &ReadPool {
        &self.shared().reads
    }

    fn run(&self, job: EngineJob) -> BoxFuture<'static, Result<(), StoreError>> {
        self.inner.submit(|inner| &inner.jobs, job)
    }

    fn run_long(&self, job: EngineJob) -> BoxFuture<'static, Result<(), StoreError>> {
        self.inner.submit(|inner| &inner.long_jobs, job)
    }

    fn restore_record(&self, at: KeyRef<'_>, record: &Record) -> Result<(), StoreError> {
        self.shared()
            .apply_merge(at, &RecordBytes::from_record(record), Durability::Buffered, &self.queue)
            .map(drop)
    }

    fn stopping(&self) -> bool {
        self.queue.is_closed()
    }

    fn close(&self) -> BoxFuture<'static, Result<(), StoreError>> {
        self.tasks.iter().for_each(|task| task.abort());
        self.shared().stop_writes();
        let inner = Arc::clone(&self.inner);
        Box::pin(async move {
            *inner.is_closed.write().await = true;
            let runtime = inner.runtime.clone();
            blocking(&*runtime, move || inner.shared.finish()).await.unwrap_or(Err(StoreError::Stopping))
        })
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
}

impl Drop for InlineStore {
    fn drop(&mut self) {
        self.tasks.iter().for_each(|task| task.abort());
    }
}
