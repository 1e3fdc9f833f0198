//! Single-threaded store for simulated nodes, in which commits take virtual time.

use super::error::store_error;
use super::{BacklogMonitor, Disk, EngineJob, LargeRecords, LocalStore, Meters, ReadPool, StoreCore, ready};
use dunlin_cluster::LostRanges;
use dunlin_replication::store::{
    ClientWrite, RecordPage, ReplicaStore, SnapshotRequest, StoreError, UpdateFn, Updated, WriteObserver,
};
use dunlin_storage::{Engine, MaintenanceLane};
use dunlin_types::runtime::{BoxFuture, MaybeReady, SharedRuntime, TaskHandle};
use dunlin_types::{Durability, Hlc, Key, KeyRef, Record, RecordBytes, TableId, Token, TokenRange};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Base virtual duration of an fsync in microseconds. A random extra of up to the same amount is added.
const SYNC_US: u64 = 200;
/// Base fsync duration of an occasionally slow disk, in microseconds.
const SLOW_SYNC_US: u64 = 20_000;
/// Base fsync duration of a nearly unresponsive disk, in microseconds.
const STUCK_SYNC_US: u64 = 1_000_000;
/// Interval at which the simulated store checks for flush and compaction work while idle.
const MAINTENANCE_EVERY: Duration = Duration::from_millis(100);
/// Number of reads that run at once; low, so that reads also wait in the queue.
const READ_THREADS: usize = 8;

struct InlineStoreInner {
    shared: StoreCore,
    runtime: SharedRuntime,
    work: Notify,
}

/// Store for simulated nodes: runs commits and maintenance as tasks on virtual time.
pub struct InlineStore {
    inner: Arc<InlineStoreInner>,
    tasks: [TaskHandle; 2],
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
            shared: StoreCore::new(Arc::new(engine), lost, disk, runtime.clone(), READ_THREADS),
            runtime: runtime.clone(),
            work: Notify::new(),
        });
        let tasks = [
            runtime.spawn("store-commit", Box::pin(commit_loop(Arc::clone(&inner)))),
            runtime.spawn("store-maintain", Box::pin(maintenance_loop(Arc::clone(&inner)))),
        ];
        Arc::new(InlineStore { inner, tasks })
    }

    fn shared(&self) -> &StoreCore {
        &self.inner.shared
    }
}

async fn commit_loop(inner: Arc<InlineStoreInner>) {
    loop {
        if inner.shared.waiters.count() == 0 {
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
        inner.shared.commit();
        inner.shared.complete_waiters();
        inner.runtime.event("store_commit", inner.shared.engine.durable().0, 0);
    }
}

async fn maintenance_loop(inner: Arc<InlineStoreInner>) {
    loop {
        inner.shared.disk.refresh(&inner.shared.engine);
        match inner.shared.engine.maintenance(MaintenanceLane::Any) {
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
        self.shared().get(at, || self.inner.work.notify_one())
    }

    fn written_since(&self, at: KeyRef<'_>, since: Hlc) -> Result<Option<Hlc>, StoreError> {
        self.shared().engine.written_since(at, since).map_err(store_error)
    }

    fn merge(
        &self,
        at: KeyRef<'_>,
        record: &RecordBytes,
        durability: Durability,
    ) -> BoxFuture<'static, Result<(), StoreError>> {
        self.shared().merge(at, record, durability, || self.inner.work.notify_one())
    }

    fn update(
        &self,
        at: KeyRef<'_>,
        change: UpdateFn<'_>,
        durability: Durability,
    ) -> Result<Updated, StoreError> {
        self.shared().update(at, change, durability, || self.inner.work.notify_one())
    }

    fn sync(&self) -> BoxFuture<'static, Result<(), StoreError>> {
        ready(self.shared().engine.commit().map(drop).map_err(store_error))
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
        let inner = Arc::clone(&self.inner);
        Box::pin(async move {
            let wake = || inner.work.notify_one();
            inner.shared.scan(table, range, after, limit, bytes, wake).await
        })
    }
}

impl LocalStore for InlineStore {
    fn engine(&self) -> &Arc<Engine> {
        &self.shared().engine
    }

    fn reads(&self) -> &ReadPool {
        &self.shared().reads
    }

    fn run(&self, job: EngineJob) -> BoxFuture<'static, Result<(), StoreError>> {
        ready(job(&self.shared().engine).map_err(store_error))
    }

    fn run_long(&self, job: EngineJob) -> BoxFuture<'static, Result<(), StoreError>> {
        self.run(job)
    }

    fn restore_record(&self, at: KeyRef<'_>, record: &Record) -> Result<(), StoreError> {
        self.shared().apply_merge(at, &RecordBytes::from_record(record), Durability::Buffered).map(drop)
    }

    fn stopping(&self) -> bool {
        *self.shared().closed.read_recursive()
    }

    fn close(&self) -> BoxFuture<'static, Result<(), StoreError>> {
        self.tasks.iter().for_each(|task| task.abort());
        ready(self.shared().finish())
    }

    fn waiting(&self) -> usize {
        self.shared().waiters.count()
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
