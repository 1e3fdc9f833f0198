//! The state that all workers share, and group commit: writes enter the commit log, and wait until it is durable.

use crate::backpressure::Backpressure;
use crate::commit_queue::CommitQueue;
use crate::disk::Disk;
use crate::large::LargeRecords;
use crate::read_pool::{ReadPool, ReadPoolLimits, ThreadSource};
use crate::row_sizes::RowSizes;
use crate::stall::{Progress, StallMonitor};
use arc_swap::ArcSwap;
use dunlin_peers::load::latencies::{BOUNDS_US, seconds};
use dunlin_peers::store::durability::LogWait;
use dunlin_peers::store::{DurabilityFuture, StoreError, WriteObserver};
use dunlin_ranges::Ranges;
use dunlin_storage::{Engine, LockedToken, LogPosition};
use dunlin_types::runtime::SharedRuntime;
use dunlin_types::{CheckedRecord, Durability, KeyRef, MonoTime, TableId, TokenRange};
use parking_lot::Mutex;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// A table's index of recent changes is freed after one to two such periods without a watcher.
const RELEASE_EVERY: Duration = Duration::from_secs(30);

/// State and logic shared by the handles of all workers and by the driver.
pub(crate) struct StoreCore {
    pub(crate) engine: Arc<Engine>,
    pub(crate) runtime: SharedRuntime,
    pub(crate) ranges: Arc<Ranges>,
    pub(crate) disk: Disk,
    pub(crate) stalls: StallMonitor,
    pub(crate) reads: ReadPool,
    /// The waiting requests of each worker.
    queues: ArcSwap<Vec<Arc<CommitQueue>>>,
    pub(crate) meters: Meters,
    pub(crate) large: LargeRecords,
    pub(crate) row_sizes: RowSizes,
    pub(crate) backpressure: Arc<Backpressure>,
    /// Moving average of recent commit log sync durations.
    pub(crate) sync_time: Average,
    /// Time of the last check for tables that are no longer watched.
    unwatched_released_at: Mutex<MonoTime>,
    /// Observer that is notified of each write.
    pub(crate) observer: OnceLock<Arc<dyn WriteObserver>>,
}

impl StoreCore {
    pub(crate) fn new(
        engine: Arc<Engine>,
        ranges: Arc<Ranges>,
        disk: Disk,
        runtime: SharedRuntime,
        thread_source: impl ThreadSource + 'static,
        read_limits: ReadPoolLimits,
    ) -> StoreCore {
        StoreCore {
            reads: ReadPool::new(Arc::clone(&engine), runtime.clone(), thread_source, read_limits),
            row_sizes: RowSizes::new(runtime.clone()),
            backpressure: Arc::new(Backpressure::new(Arc::clone(&engine))),
            engine,
            runtime,
            ranges,
            disk,
            stalls: StallMonitor::default(),
            queues: ArcSwap::default(),
            meters: Meters::default(),
            large: LargeRecords::default(),
            sync_time: Average::default(),
            unwatched_released_at: Mutex::new(MonoTime(0)),
            observer: OnceLock::new(),
        }
    }

    /// Invariant R2: fails with [`StoreError::Corrupt`] unless the data in all of `range` may be served.
    pub(crate) fn check_trusted(&self, table: TableId, range: TokenRange) -> Result<(), StoreError> {
        if self.ranges.may_serve(table, range) {
            Ok(())
        } else {
            Err(StoreError::Corrupt(
                "this replica lost data and has not been resynchronised from the other replicas yet".into(),
            ))
        }
    }

    /// Adds the queue of a worker. `wake` notifies the committer.
    pub(crate) fn add_queue(&self, wake: impl Fn() + Send + Sync + 'static) -> Arc<CommitQueue> {
        let queue = Arc::new(CommitQueue::new(wake));
        self.queues.rcu(|queues| queues.iter().chain([&queue]).cloned().collect::<Vec<_>>());
        queue
    }

    /// Returns the number of requests of all workers that wait for the commit log.
    pub(crate) fn waiting(&self) -> usize {
        self.queues.load().iter().map(|queue| queue.waiters.count()).sum()
    }

    /// Stops accepting writes, and waits until writes already admitted are in the commit log.
    pub(crate) fn stop_writes(&self) {
        for queue in self.queues.load().iter() {
            queue.close();
        }
    }

    /// Stops accepting writes and makes all accepted writes durable.
    pub(crate) fn finish(&self) -> Result<(), StoreError> {
        self.stop_writes();
        let last = self.engine.commit().map(drop).map_err(StoreError::from);
        self.complete_waiters();
        self.close_waiters();
        last
    }

    /// Waits until `position` is fsynced or written to the OS, as `durability` requires.
    #[inline]
    pub(crate) fn wait(
        &self,
        position: LogPosition,
        durability: Durability,
        queue: &Arc<CommitQueue>,
    ) -> DurabilityFuture {
        let reached = match durability {
            Durability::Synced => self.engine.durable(),
            Durability::Buffered => self.engine.written(),
        };
        if reached >= position {
            return DurabilityFuture::ready(Ok(()));
        }
        DurabilityFuture::Log(LogWait::new(queue.clone(), position, durability))
    }

    /// Merges a record without waiting for durability, and returns its commit log position.
    pub(crate) fn apply_merge(
        &self,
        at: KeyRef<'_>,
        record: &CheckedRecord<'_>,
        durability: Durability,
        queue: &CommitQueue,
    ) -> Result<LogPosition, StoreError> {
        let _guard = queue.admit_write()?;
        self.large.note_write(at, record);
        let position = self.merge_locked(&mut self.engine.lock(at.token), at, record, durability)?;
        self.row_sizes.note_write(at, record.bytes().len());
        Ok(position)
    }

    /// Merges a record, and tells the observer, which tracks writes for repair, before that and after its success. The
    /// token's mutex is held, so that `sync` waits for both.
    #[inline]
    pub(crate) fn merge_locked(
        &self,
        locked: &mut LockedToken<'_>,
        at: KeyRef<'_>,
        record: &CheckedRecord<'_>,
        durability: Durability,
    ) -> Result<LogPosition, StoreError> {
        let oldest_deletion = record.view().oldest_deletion;
        if let Some(observer) = self.observer.get() {
            observer.before_write(at.table, at.token, oldest_deletion);
        }
        let position = locked.merge(at.table, at.key, record, durability)?;
        if let Some(observer) = self.observer.get() {
            observer.after_write(at.table, at.token, oldest_deletion);
        }
        Ok(position)
    }

    /// Signals the queues in which the commit log has reached the position of a request. Takes no lock of a
    /// queue. The committer calls this after each wakeup, also without a commit: a flush advances the commit log
    /// too, and a request that started waiting at that moment would otherwise never be woken.
    pub(crate) fn signal_committed(&self) {
        let durable = self.engine.durable();
        let written = self.engine.written();
        for queue in self.queues.load().iter() {
            queue.waiters.advance(durable, written);
            if queue.waiters.reached(durable, written) {
                queue.committed.notify_one();
            }
        }
    }

    /// Runs one group commit: writes or fsyncs the commit log as the waiting requests require. Returns
    /// whether it did so successfully; [`StoreCore::signal_committed`] then wakes those requests.
    pub(crate) fn commit(&self) -> bool {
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
    pub(crate) fn required_durability(&self) -> Option<Durability> {
        let durable = self.engine.durable();
        let written = self.engine.written();
        let queues = self.queues.load();
        let required = queues.iter().filter_map(|queue| queue.waiters.required_durability(durable, written));
        required.max_by_key(|durability| *durability == Durability::Synced)
    }

    /// Returns the progress of the commit log, if a request waits for it.
    pub(crate) fn log_progress(&self) -> Progress {
        let is_awaited = self.waiting() > 0 && self.required_durability().is_some();
        is_awaited.then(|| self.engine.durable().0.wrapping_add(self.engine.written().0))
    }

    /// Frees the memory of tables that are no longer watched, if a period has ended.
    pub(crate) fn release_unwatched(&self) {
        let now = self.runtime.mono();
        let mut released_at = self.unwatched_released_at.lock();
        if now.since(*released_at) >= RELEASE_EVERY {
            *released_at = now;
            self.engine.release_unwatched();
        }
    }

    /// Calls [`StoreCore::complete`] for the queues of all workers.
    fn complete_waiters(&self) {
        for queue in self.queues.load().iter() {
            self.complete(queue);
        }
    }

    /// Wakes a worker's requests whose commit log position has been reached, and returns their number. After a
    /// commit log failure, fails all requests that are still waiting.
    pub(crate) fn complete(&self, queue: &CommitQueue) -> usize {
        let served = queue.waiters.complete(self.engine.durable(), self.engine.written());
        if served > 0 {
            self.meters.batch.observe(served as f64);
        }
        if let Some(error) = self.log_failure() {
            queue.waiters.fail(error);
        }
        served
    }

    /// Returns the error for the waiting requests, if the commit log has failed.
    fn log_failure(&self) -> Option<StoreError> {
        let reason = self.engine.failure()?;
        // Their writes are already applied, so they must not be reported as rejected.
        Some(match StoreError::from(reason.clone()) {
            StoreError::Overloaded => StoreError::Unconfirmed(reason.to_string()),
            other => other,
        })
    }

    /// Fails the requests that wait or will wait for a position which the commit log has not reached.
    fn close_waiters(&self) {
        for queue in self.queues.load().iter() {
            queue.waiters.close(self.log_failure().unwrap_or(StoreError::Stopping));
        }
    }
}

impl Drop for StoreCore {
    fn drop(&mut self) {
        self.close_waiters();
    }
}

/// Smoothing factor of the moving average: the newest sample has weight `1 / SMOOTHING`.
const SMOOTHING: u64 = 16;

/// Commit log histograms, shared with the `/metrics` endpoint.
#[derive(Clone)]
pub struct Meters {
    /// Duration of each commit, in seconds.
    pub sync_seconds: Histogram,
    /// Number of waiting writes and reads of one worker completed by each commit.
    pub batch: Histogram,
}

impl Default for Meters {
    fn default() -> Meters {
        Meters {
            // Extra small buckets: a disk with a write cache can fsync faster than any request completes.
            sync_seconds: Histogram::new([10, 25].into_iter().chain(BOUNDS_US).map(seconds)),
            batch: Histogram::new(exponential_buckets(1.0, 2.0, 16)),
        }
    }
}

/// A moving average of durations.
#[derive(Debug, Default)]
pub(super) struct Average(AtomicU64);

impl Average {
    /// Adds a sample. Must not be called from several threads at once.
    pub(super) fn record(&self, took: Duration) {
        let took = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX / SMOOTHING);
        let old = self.0.load(Ordering::Relaxed);
        self.0.store(old - old / SMOOTHING + took / SMOOTHING, Ordering::Relaxed);
    }

    pub(super) fn get(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moving_average_converges_to_recent_samples() {
        let average = Average::default();
        for _ in 0..100 {
            average.record(Duration::from_millis(8));
        }
        let high = average.get();
        assert!(high > Duration::from_millis(7) && high <= Duration::from_millis(8), "{high:?}");
        for _ in 0..100 {
            average.record(Duration::ZERO);
        }
        assert!(average.get() < Duration::from_micros(100), "{:?}", average.get());
    }
}
