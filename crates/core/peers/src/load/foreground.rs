//! Client load on a node: throttles background work (repair, streaming, hints) and samples the requested
//! keys.

use crate::load::hot_keys::{KeyAccess, RequestSampler, SampledRequest};
use crate::load::throttle::BackgroundThrottle;
use dunlin_types::runtime::Runtime;
use dunlin_types::striped::{Padded, StripedCounter};
use dunlin_types::{Key, MonoTime, ScannedRecord, TableId};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// Fixed cost of one record for throttling, in bytes, added to its size.
const RECORD_WEIGHT: usize = 256;
/// Number of latencies that a busy worker leaves out after each one that it reports to the throttle, for each
/// other worker of the node. The throttle's lock is therefore taken at about the same rate with any number of
/// workers.
const SKIPPED_PER_WORKER: u32 = 8;
/// Time after which a worker reports its next latency, however few it has left out.
const REPORT_INTERVAL: Duration = Duration::from_millis(1);

/// A worker's handle on the number of client requests in flight on its node, and their recent latency.
#[derive(Default)]
#[repr(align(128))]
pub struct ForegroundLoad {
    node: Arc<NodeLoad>,
    /// Number of latencies that this worker has left out since its last report.
    skipped: AtomicU32,
    /// Monotonic time of this worker's last report, in nanoseconds.
    reported: AtomicU64,
    /// Sample of the requests that this worker coordinates.
    pub sampler: RequestSampler,
}

#[derive(Default)]
struct NodeLoad {
    in_flight: StripedCounter,
    /// Number of workers besides the first.
    other_workers: AtomicU32,
    throttle: Padded<Mutex<BackgroundThrottle>>,
    has_backpressure: AtomicBool,
}

impl ForegroundLoad {
    /// Creates the handle of another worker of the same node.
    pub(crate) fn for_worker(&self) -> ForegroundLoad {
        self.node.other_workers.fetch_add(1, Ordering::Relaxed);
        ForegroundLoad { node: Arc::clone(&self.node), ..ForegroundLoad::default() }
    }

    /// Returns the number of requests that all workers of this node are coordinating.
    pub fn in_flight(&self) -> u64 {
        self.node.in_flight.sum()
    }

    /// Returns whether some live node, which may be this one, has recently delayed writes.
    #[inline]
    pub fn has_backpressure(&self) -> bool {
        self.node.has_backpressure.load(Ordering::Relaxed)
    }

    /// Sets [`ForegroundLoad::has_backpressure`] for all workers.
    pub fn set_backpressure(&self, has_backpressure: bool) {
        self.node.has_backpressure.store(has_backpressure, Ordering::Relaxed);
    }

    /// Records the latency of `requests` that this worker has just coordinated, or served together for another node.
    pub fn record_latency(&self, now: MonoTime, took: Duration, requests: u32) {
        let skipped = self.skipped.load(Ordering::Relaxed);
        if skipped < self.node.other_workers.load(Ordering::Relaxed) * SKIPPED_PER_WORKER
            && now.since(MonoTime(self.reported.load(Ordering::Relaxed))) < REPORT_INTERVAL
        {
            self.skipped.store(skipped + 1, Ordering::Relaxed);
            return;
        }
        self.skipped.store(0, Ordering::Relaxed);
        self.reported.store(now.0, Ordering::Relaxed);
        self.node.throttle.lock().observe(now, took, requests);
    }

    /// Reduces the record and byte limits of one repair read to a size that does not delay
    /// clients noticeably.
    pub fn limit_page(&self, now: MonoTime, (records, bytes): (usize, usize)) -> (usize, usize) {
        let chunk_bytes = self.node.throttle.lock().chunk_bytes(now);
        (records.min(chunk_bytes / RECORD_WEIGHT), bytes.min(chunk_bytes))
    }

    /// Returns a future that pauses background work in proportion to the `entries` just read or written.
    /// There is no pause without client load. Cancel-safe.
    pub fn throttle(
        &self,
        runtime: &dyn Runtime,
        entries: &[ScannedRecord],
    ) -> impl Future<Output = ()> + use<> {
        let weight = entries.iter().map(|entry| entry.record.length() + RECORD_WEIGHT).sum();
        self.throttle_bytes(runtime, weight, 0)
    }

    /// Like [`ForegroundLoad::throttle`], for data whose records are not handled one by one. It may use at least
    /// `rate_min` bytes per second.
    pub fn throttle_bytes(
        &self,
        runtime: &dyn Runtime,
        bytes: usize,
        rate_min: u64,
    ) -> impl Future<Output = ()> + use<> {
        let pause = self
            .node
            .throttle
            .lock()
            .charge(runtime.mono(), bytes, rate_min)
            .map(|pause| runtime.sleep(pause));
        async move {
            if let Some(pause) = pause {
                pause.await;
            }
        }
    }

    /// Counts a request that begins now as in flight, until the returned guard is dropped.
    pub fn enter<'a>(
        &'a self,
        runtime: &'a dyn Runtime,
        kind: KeyAccess,
        table: TableId,
        key: &Key,
    ) -> ForegroundGuard<'a> {
        let started = runtime.mono();
        self.node.in_flight.add(1);
        let sample = self.sampler.begin(kind, table, key, started);
        ForegroundGuard { foreground: self, started, runtime, sample }
    }
}

/// Guard for an in-flight request; records its latency when dropped.
pub struct ForegroundGuard<'a> {
    foreground: &'a ForegroundLoad,
    /// Time at which the request began.
    pub started: MonoTime,
    runtime: &'a dyn Runtime,
    sample: Option<SampledRequest>,
}

impl Drop for ForegroundGuard<'_> {
    fn drop(&mut self) {
        self.foreground.node.in_flight.subtract(1);
        let now = self.runtime.mono();
        let took = now.since(self.started);
        self.foreground.record_latency(now, took, 1);
        if let Some(sample) = self.sample {
            self.foreground.sampler.end(sample, took);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_request_on_any_worker_throttles_background_work() {
        let main = ForegroundLoad::default();
        let (other, now) = (main.for_worker(), MonoTime(5_000_000_000));
        let page = (1 << 20, 1 << 30);
        assert_eq!(main.limit_page(now, page), page);
        other.record_latency(now, Duration::from_millis(1), 1);
        assert!(main.limit_page(now, page).1 < 1 << 20);
    }
}
