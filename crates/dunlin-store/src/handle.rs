//! A worker's handle on the store, which is the same in production and in the simulator. Only the
//! [`StoreDriver`] behind it differs.

use super::commit_queue::CommitQueue;
use super::{BacklogMonitor, EngineJob, LargeRecords, LocalStore, Meters, ReadPool, StoreCore, StoreMode};
use dunlin_replication::message::index::{IndexStepReply, IndexStepRequest};
use dunlin_replication::message::scan::{ScanStepReply, ScanStepRequest};
use dunlin_replication::replica::store::{
    ClientWrite, DurabilityFuture, PinGuard, RecordPage, ReplicaStore, ScannedRecord, SnapshotRequest,
    StoreError, TokenFn, UpdateFn, Updated, WriteObserver,
};
use dunlin_storage::Engine;
use dunlin_types::partition::Slice;
use dunlin_types::runtime::{BoxFuture, MaybeReady, SharedRuntime, TaskHandle, blocking};
use dunlin_types::watch::{ChangesPage, ChangesRequest, RecordPositions, WatchScope};
use dunlin_types::{Durability, Hlc, Key, KeyRef, Record, RecordBytes, TableDef, TableId, Token, TokenRange};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Longest time for which the simulator delays an update after its record was read, in microseconds.
const SLOW_PIN_US: u64 = 200_000;

/// Runs the store's commits, maintenance and jobs, which all wait for the disk.
pub(super) trait StoreDriver: Send + Sync {
    /// Adds the queue of a worker, whose requests wake this driver's committer.
    fn add_queue(&self) -> Arc<CommitQueue>;

    /// Implements [`LocalStore::run`].
    fn run(self: Arc<Self>, job: EngineJob) -> BoxFuture<'static, Result<(), StoreError>>;

    /// Implements [`LocalStore::run_long`].
    fn run_long(self: Arc<Self>, job: EngineJob) -> BoxFuture<'static, Result<(), StoreError>>;

    /// Tells the driver's threads to end, without waiting for them.
    fn stop(&self) {}

    /// Waits, after [`StoreDriver::stop`], until no work is running and none can start. Fails if a thread has
    /// panicked.
    fn join(self: Arc<Self>) -> BoxFuture<'static, Result<(), StoreError>>;

    /// Implements [`LocalStore::compaction_rate`]. By default, compactions are not throttled.
    fn compaction_rate(&self) -> u64 {
        0
    }

    /// Implements [`LocalStore::set_compaction_rate`].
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
        tasks.iter().for_each(|task| task.abort());
    }
}

impl Drop for StoreBackground {
    fn drop(&mut self) {
        self.abort_tasks();
        self.driver.stop();
    }
}

/// One worker's handle on the store. Dropping the last handle stops the store without a final commit.
pub struct StoreHandle {
    core: Arc<StoreCore>,
    queue: Arc<CommitQueue>,
    mode: StoreMode,
    background: Arc<StoreBackground>,
}

impl StoreHandle {
    /// Creates the main worker's handle. `tasks` are the driver's, and are aborted when the store stops.
    pub(super) fn first(
        core: &Arc<StoreCore>,
        mode: StoreMode,
        driver: Arc<dyn StoreDriver>,
        tasks: Vec<TaskHandle>,
    ) -> Arc<StoreHandle> {
        let background = Arc::new(StoreBackground { driver, tasks: Mutex::new(tasks) });
        StoreHandle::with_queue(core, mode, background, &core.runtime)
    }

    /// Creates a handle, with the queue and the tasks of the worker that has this runtime.
    fn with_queue(
        core: &Arc<StoreCore>,
        mode: StoreMode,
        background: Arc<StoreBackground>,
        runtime: &SharedRuntime,
    ) -> Arc<StoreHandle> {
        let queue = background.driver.add_queue();
        let tasks = [
            runtime.spawn("store-settle", Box::pin(complete_requests(Arc::clone(core), Arc::clone(&queue)))),
            runtime.spawn("store-commit", Box::pin(request_commits(runtime.clone(), Arc::clone(&queue)))),
        ];
        background.tasks.lock().extend(tasks);
        Arc::new(StoreHandle { core: Arc::clone(core), queue, mode, background })
    }

    fn simulate_miss(&self) -> Result<(), StoreError> {
        // The mode saves each write in production a call of the runtime.
        let misses = self.mode == StoreMode::Inline && self.core.runtime.buggify("store_update_misses");
        if misses { Err(StoreError::NotInMemory) } else { Ok(()) }
    }

    #[inline]
    fn read(
        &self,
        at: KeyRef<'_>,
        slice: Option<&Slice>,
    ) -> MaybeReady<Result<Option<RecordBytes>, StoreError>> {
        self.core.try_get(at, slice, &self.queue).unwrap_or_else(|| {
            let (core, queue, at) = (Arc::clone(&self.core), Arc::clone(&self.queue), at.copied());
            let slice = slice.cloned();
            MaybeReady::Pending(Box::pin(async move { core.get_on_pool(at, slice, &queue).await }))
        })
    }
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

impl ReplicaStore for StoreHandle {
    fn observe(&self, observer: Arc<dyn WriteObserver>) {
        self.core.observe(observer);
    }

    fn snapshot(&self, snapshot: SnapshotRequest) -> BoxFuture<'static, Result<(), StoreError>> {
        self.run_long(self.core.snapshot_job(snapshot))
    }

    fn get_bytes(&self, at: KeyRef<'_>) -> MaybeReady<Result<Option<RecordBytes>, StoreError>> {
        self.read(at, None)
    }

    fn slice(&self, at: KeyRef<'_>, slice: &Slice) -> MaybeReady<Result<Option<RecordBytes>, StoreError>> {
        self.read(at, Some(slice))
    }

    fn written_since(&self, at: KeyRef<'_>, since: Hlc) -> MaybeReady<Result<Option<Hlc>, StoreError>> {
        self.core.written_since(at, since)
    }

    fn check_row_size(&self, at: KeyRef<'_>, limit: usize) -> MaybeReady<Result<(), StoreError>> {
        self.core.row_sizes.check(&self.core.engine, &self.core.reads, at, limit)
    }

    fn pin(&self, at: KeyRef<'_>) -> MaybeReady<Result<PinGuard, StoreError>> {
        let (pinned, runtime) = (self.core.pin(at), &self.core.runtime);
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
        self.core.merge(at, record, durability, &self.queue)
    }

    fn update(
        &self,
        at: KeyRef<'_>,
        change: UpdateFn<'_>,
        durability: Durability,
    ) -> Result<Updated, StoreError> {
        self.simulate_miss()?;
        self.core.update(at, change, durability, &self.queue)
    }

    fn with_token(
        &self,
        token: Token,
        work: TokenFn<'_>,
        durability: Durability,
    ) -> Result<DurabilityFuture, StoreError> {
        self.simulate_miss()?;
        self.core.with_token(token, work, durability, &self.queue)
    }

    fn sync(&self) -> BoxFuture<'static, Result<(), StoreError>> {
        self.run(Box::new(|engine| engine.commit_after_writes().map(drop)))
    }

    fn check_client_write(&self, write: ClientWrite) -> Result<(), StoreError> {
        self.core.disk.check_write(self.engine(), write)
    }

    fn check_readable(&self, table: TableId, range: TokenRange) -> Result<(), StoreError> {
        self.core.check_trusted(table, range)
    }

    fn scan(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<(Token, Key)>,
        limit: usize,
        bytes: usize,
    ) -> BoxFuture<'static, Result<RecordPage, StoreError>> {
        let (core, queue) = (Arc::clone(&self.core), Arc::clone(&self.queue));
        Box::pin(async move { core.scan(table, range, after, limit, bytes, &queue).await })
    }

    fn scan_step(
        &self,
        table: Arc<TableDef>,
        request: ScanStepRequest,
    ) -> BoxFuture<'static, Result<ScanStepReply, StoreError>> {
        let (core, queue) = (Arc::clone(&self.core), Arc::clone(&self.queue));
        Box::pin(async move { core.scan_step(table, request, &queue).await })
    }

    fn index_step(
        &self,
        table: Arc<TableDef>,
        request: IndexStepRequest,
    ) -> BoxFuture<'static, Result<IndexStepReply, StoreError>> {
        let (core, queue) = (Arc::clone(&self.core), Arc::clone(&self.queue));
        Box::pin(async move { core.index_step(table, request, &queue).await })
    }

    fn changes(&self, request: ChangesRequest) -> BoxFuture<'static, Result<ChangesPage, StoreError>> {
        let (core, queue) = (Arc::clone(&self.core), Arc::clone(&self.queue));
        Box::pin(async move { core.changes(request, &queue).await })
    }

    fn positions_of(
        &self,
        table: TableId,
        keys: Vec<(Token, Key)>,
        bytes: usize,
    ) -> BoxFuture<'static, Result<RecordPositions, StoreError>> {
        let (core, queue) = (Arc::clone(&self.core), Arc::clone(&self.queue));
        Box::pin(async move { core.positions_of(table, keys, bytes, &queue).await })
    }

    fn wait_for_changes(&self, table: TableId, scope: &WatchScope, after: u64) -> BoxFuture<'static, ()> {
        Box::pin(self.core.engine.wait_for_changes(table, scope, after))
    }

    fn scan_keys(
        &self,
        table: TableId,
        keys: Vec<(Token, Key)>,
        bytes: usize,
    ) -> BoxFuture<'static, Result<Vec<Option<ScannedRecord>>, StoreError>> {
        let (core, queue) = (Arc::clone(&self.core), Arc::clone(&self.queue));
        Box::pin(async move { core.scan_keys(table, keys, bytes, &queue).await })
    }

    fn scan_tokens(
        &self,
        table: TableId,
        tokens: Vec<Token>,
        bytes: usize,
    ) -> BoxFuture<'static, Result<Vec<Vec<ScannedRecord>>, StoreError>> {
        let (core, queue) = (Arc::clone(&self.core), Arc::clone(&self.queue));
        Box::pin(async move { core.scan_tokens(table, tokens, bytes, &queue).await })
    }
}

impl LocalStore for StoreHandle {
    fn for_worker(self: Arc<Self>, runtime: &SharedRuntime) -> Arc<dyn ReplicaStore> {
        StoreHandle::with_queue(&self.core, self.mode, Arc::clone(&self.background), runtime)
    }

    fn engine(&self) -> &Arc<Engine> {
        &self.core.engine
    }

    fn reads(&self) -> &ReadPool {
        &self.core.reads
    }

    fn run(&self, job: EngineJob) -> BoxFuture<'static, Result<(), StoreError>> {
        Arc::clone(&self.background.driver).run(job)
    }

    fn run_long(&self, job: EngineJob) -> BoxFuture<'static, Result<(), StoreError>> {
        Arc::clone(&self.background.driver).run_long(job)
    }

    fn restore_record(&self, at: KeyRef<'_>, record: &Record) -> Result<(), StoreError> {
        self.core
            .apply_merge(at, &RecordBytes::from_record(record), Durability::Buffered, &self.queue)
            .map(drop)
    }

    fn stopping(&self) -> bool {
        self.queue.is_closed()
    }

    fn close(&self) -> BoxFuture<'static, Result<(), StoreError>> {
        // Writes stop before the committer does; `finish` commits those that it left behind.
        self.core.stop_writes();
        self.background.driver.stop();
        let (core, background) = (Arc::clone(&self.core), Arc::clone(&self.background));
        Box::pin(async move {
            Arc::clone(&background.driver).join().await?;
            let runtime = core.runtime.clone();
            let finished = blocking(&*runtime, move || core.finish()).await;
            background.abort_tasks();
            finished.unwrap_or(Err(StoreError::Stopping))
        })
    }

    fn waiting(&self) -> usize {
        self.core.waiting()
    }

    fn backlog(&self) -> &BacklogMonitor {
        &self.core.backlog
    }

    fn large_records(&self) -> &LargeRecords {
        &self.core.large
    }

    fn meters(&self) -> &Meters {
        &self.core.meters
    }

    fn compaction_rate(&self) -> u64 {
        self.background.driver.compaction_rate()
    }

    fn set_compaction_rate(&self, bytes_per_second: u64) {
        self.background.driver.set_compaction_rate(bytes_per_second);
    }
}
