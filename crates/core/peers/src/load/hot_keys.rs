//! Hot keys and per-table latencies, estimated from a sample of the requests that this node recently
//! coordinated.
//!
//! The first [`ROUND`] requests of each minute are all sampled. After that the rate halves repeatedly (every
//! second request, then every fourth, and so on), and samples are weighted accordingly. A lightly loaded node
//! is therefore exact, and a busy node spends a few hundredths of a percent of its time on sampling at any
//! load: an unsampled request only updates a counter that is not shared with other processors.
//!
//! When too many keys are tracked, those with the lowest counts are evicted. The highest evicted count
//! becomes the initial count, and the error bound, of new keys (after Anderson, Bevan, Lang, Liberty, Rhodes,
//! Thaler 2017, "A High-Performance Algorithm for Identifying Frequent Items in Data Streams").

use crate::load::latencies::LatencyBuckets;
use dunlin_types::{Key, MonoTime, TableId};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Length of a sampling window. Reports cover the current and the previous window.
const WINDOW: Duration = Duration::from_secs(60);
/// Number of samples after which the sampling interval doubles.
const ROUND: u32 = 4096;
/// Maximum number of times that the sampling interval doubles.
const DOUBLINGS_MAX: u32 = 20;
/// Maximum number of keys tracked per window, separately for each kind of request.
const KEYS_MAX: usize = 512;
/// Maximum length of a tracked key in bytes. Longer keys are ignored, to bound memory.
const KEY_BYTES_MAX: usize = 1024;
/// Maximum number of latency histograms per window; each table has one for reads and one for writes.
const TABLES_MAX: usize = 1024;

/// Kind of single-key request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum KeyAccess {
    /// A read of one key.
    Read,
    /// A write of one key.
    Write,
    /// A Paxos statement that waited for another one on its partition.
    Contended,
}

/// Estimated number of requests for a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Frequency {
    /// Estimated request count.
    pub count: u64,
    /// Error bound of `count`.
    pub error: u64,
    /// Variance of `count` caused by sampling.
    variance: u64,
}

/// A table id and a key in that table.
pub type SampledKey = (TableId, Key);

/// Samples a worker's coordinated requests to estimate hot keys and per-table latencies.
#[derive(Default)]
pub struct RequestSampler {
    /// Number of requests to skip before the next sample.
    skip: AtomicU32,
    windows: Mutex<SampleWindows>,
}

#[derive(Default)]
struct SampleWindows {
    current: SampleWindow,
    previous: SampleWindow,
    /// State of the random generator that spaces the samples. Even spacing would miss, or see only, requests
    /// with the same period.
    rng_state: u64,
}

#[derive(Default)]
struct SampleWindow {
    started: MonoTime,
    sampled: u32,
    keys: [FrequentKeys; 3],
    latencies: BTreeMap<(TableId, KeyAccess), LatencyBuckets>,
}

#[derive(Default)]
struct FrequentKeys {
    keys: BTreeMap<SampledKey, Frequency>,
    /// Upper bound on the request count of any key that is not tracked.
    floor: u64,
}

/// A sampled request, which represents `times` requests.
#[derive(Clone, Copy, Debug)]
pub struct SampledRequest {
    table: TableId,
    access: KeyAccess,
    times: u32,
}

impl RequestSampler {
    /// Counts a starting request, and returns a sample if the request is selected.
    #[inline]
    pub fn begin(
        &self,
        access: KeyAccess,
        table: TableId,
        key: &Key,
        now: MonoTime,
    ) -> Option<SampledRequest> {
        // Concurrent requests may lose a decrement, which is acceptable for sampling.
        match self.skip.load(Ordering::Relaxed) {
            0 => Some(self.sample(access, table, key, now)),
            skip => {
                self.skip.store(skip - 1, Ordering::Relaxed);
                None
            }
        }
    }

    #[cold]
    fn sample(&self, access: KeyAccess, table: TableId, key: &Key, now: MonoTime) -> SampledRequest {
        let mut windows = self.windows(now);
        let times = 1 << (windows.current.sampled / ROUND).min(DOUBLINGS_MAX);
        windows.current.sampled += 1;
        self.skip.store(windows.next_skip(times), Ordering::Relaxed);
        if key.as_bytes().len() <= KEY_BYTES_MAX {
            windows.current.keys[access as usize].record(table, key, times.into());
        }
        SampledRequest { table, access, times }
    }

    /// Starts a new window if the current one has ended, which resets the sampling rate. Should be called
    /// every few seconds.
    pub fn rotate(&self, now: MonoTime) {
        drop(self.windows(now));
    }

    fn windows(&self, now: MonoTime) -> MutexGuard<'_, SampleWindows> {
        let mut windows = self.windows.lock();
        if windows.rotate(now) {
            self.skip.store(0, Ordering::Relaxed);
        }
        windows
    }

    /// Records the latency of a sampled request.
    pub(crate) fn end(&self, sample: SampledRequest, took: Duration) {
        let latencies = &mut self.windows.lock().current.latencies;
        let histogram_key = (sample.table, sample.access);
        if latencies.len() < TABLES_MAX || latencies.contains_key(&histogram_key) {
            latencies.entry(histogram_key).or_default().add(took, sample.times.into());
        }
    }

    /// Returns the keys that any of the samplers saw in the last one to two minutes, most frequent first, and the
    /// length of the period covered.
    pub fn keys(
        samplers: &[&RequestSampler],
        access: KeyAccess,
        now: MonoTime,
    ) -> (Vec<(SampledKey, Frequency)>, Duration) {
        let mut keys = BTreeMap::<SampledKey, Frequency>::new();
        let mut period = Duration::ZERO;
        for sampler in samplers {
            let windows = sampler.windows(now);
            period = period.max(windows.since(now));
            let both = [&windows.previous, &windows.current];
            for (key, found) in both.into_iter().flat_map(|window| &window.keys[access as usize].keys) {
                let all = keys.entry(key.clone()).or_default();
                all.count += found.count;
                all.error += found.error;
                all.variance += found.variance;
            }
        }

        let mut keys: Vec<_> = keys.into_iter().collect();
        keys.sort_by_key(|(_, found)| std::cmp::Reverse(found.count));
        for (_, found) in &mut keys {
            // Two standard deviations.
            found.error += 2 * found.variance.isqrt();
        }
        (keys, period)
    }

    /// Returns the latency histogram of a table's reads or writes over the last one to two minutes.
    pub fn latencies(&self, table: TableId, access: KeyAccess, now: MonoTime) -> LatencyBuckets {
        let windows = self.windows(now);
        let mut all = LatencyBuckets::default();
        let both = [&windows.previous, &windows.current];
        for found in both.iter().filter_map(|window| window.latencies.get(&(table, access))) {
            all.join(found);
        }
        all
    }
}

impl SampleWindows {
    /// Starts a new window if the current one has ended, and returns whether it did.
    fn rotate(&mut self, now: MonoTime) -> bool {
        let age = now.since(self.current.started);
        if age >= WINDOW {
            let empty = || SampleWindow { started: now, ..SampleWindow::default() };
            let ended = std::mem::replace(&mut self.current, empty());
            // After a long idle period the ended window is too old to report.
            self.previous = if age < 2 * WINDOW { ended } else { empty() };
        }
        age >= WINDOW
    }

    fn since(&self, now: MonoTime) -> Duration {
        now.since(self.current.started.min(self.previous.started))
    }

    /// Returns the number of requests to skip so that one in `times` is sampled on average. The number is
    /// uniform between zero and twice its mean (Knuth's linear congruential generator for MMIX).
    fn next_skip(&mut self, times: u32) -> u32 {
        self.rng_state =
            self.rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.rng_state >> 33) as u32 % (2 * times - 1)
    }
}

impl FrequentKeys {
    fn record(&mut self, table: TableId, key: &Key, times: u64) {
        let found = match self.keys.get_mut(&(table, key.clone())) {
            Some(found) => found,
            None => {
                let new = Frequency { count: self.floor, error: self.floor, variance: 0 };
                self.keys.entry((table, key.detached())).or_insert(new)
            }
        };
        found.count += times;
        found.variance += times * (times - 1);

        // Evict every key at or below the median count.
        if self.keys.len() >= KEYS_MAX {
            let mut counts: Vec<u64> = self.keys.values().map(|found| found.count).collect();
            self.floor = *counts.select_nth_unstable(KEYS_MAX / 2).1;
            self.keys.retain(|_, found| found.count > self.floor);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: TableId = TableId(1);

    fn read_key(sampler: &RequestSampler, key: u64, second: u64) {
        let key = Key::new(key.to_string()).expect("a key");
        let now = MonoTime(0).after(Duration::from_secs(second));
        if let Some(sample) = sampler.begin(KeyAccess::Read, TABLE, &key, now) {
            sampler.end(sample, Duration::from_millis(3));
        }
    }

    fn top(sampler: &RequestSampler, second: u64) -> Vec<(String, Frequency)> {
        let (keys, _) =
            RequestSampler::keys(&[sampler], KeyAccess::Read, MonoTime(0).after(Duration::from_secs(second)));
        let text = |key: Key| String::from_utf8_lossy(key.as_bytes()).into_owned();
        keys.into_iter().map(|((_, key), found)| (text(key), found)).collect()
    }

    fn top_of(sampler: &RequestSampler, second: u64, key: &str) -> Option<Frequency> {
        top(sampler, second).into_iter().find(|(found, _)| found == key).map(|(_, found)| found)
    }

    #[test]
    fn idle_node_counts_every_request_until_the_windows_expire() {
        let sampler = RequestSampler::default();
        for n in 0..9 {
            read_key(&sampler, n % 2, 100 + n);
        }
        let exact = |count| Frequency { count, ..Frequency::default() };
        let both = [("0".to_owned(), exact(5)), ("1".to_owned(), exact(4))];
        assert_eq!(top(&sampler, 110), both);
        assert_eq!(top(&sampler, 170), both, "the previous window is included");
        assert_eq!(
            sampler.latencies(TABLE, KeyAccess::Read, MonoTime(0).after(Duration::from_secs(170))).count(),
            9
        );
        assert_eq!(top(&sampler, 300), []);
    }

    #[test]
    fn counts_of_several_workers_are_added() {
        let samplers = [&RequestSampler::default(), &RequestSampler::default()];
        for (worker, key) in [(0, 1), (0, 1), (0, 2), (1, 2), (1, 2)] {
            read_key(samplers[worker], key, 1);
        }
        let (keys, _) = RequestSampler::keys(&samplers, KeyAccess::Read, MonoTime(2_000_000_000));
        let counts: Vec<_> = keys.iter().map(|((_, key), found)| (key.as_bytes()[0], found.count)).collect();
        assert_eq!(counts, [(b'2', 3), (b'1', 2)]);
    }

    #[test]
    fn busy_node_finds_hot_keys_within_the_reported_error() {
        let sampler = RequestSampler::default();
        let total = 2_000_000;
        // Every tenth request is for one key, every hundredth for another, the rest for 100,000 others.
        for n in 0..total {
            let key = if n % 10 == 0 {
                1
            } else if n % 100 == 1 {
                2
            } else {
                1000 + n * 7919 % 100_000
            };
            read_key(&sampler, key, 100);
        }
        let top = top(&sampler, 101);
        for (at, key, count) in [(0, "1", total / 10), (1, "2", total / 100)] {
            let (found, Frequency { count: counted, error, .. }) = &top[at];
            assert_eq!(found, key, "{:?}", &top[..3]);
            assert!(
                counted.abs_diff(count) <= *error && *error < total / 50,
                "{count}: {counted} +/- {error}"
            );
        }
        assert!(top.len() < KEYS_MAX);
        let now = MonoTime(0).after(Duration::from_secs(101));
        let counted = sampler.latencies(TABLE, KeyAccess::Read, now).count();
        assert!(counted.abs_diff(total) < total / 50, "{counted} of {total}");

        sampler.rotate(MonoTime(0).after(Duration::from_secs(161)));
        read_key(&sampler, 3, 162);
        let counted = top_of(&sampler, 162, "3");
        assert_eq!(
            counted,
            Some(Frequency { count: 1, ..Frequency::default() }),
            "counts are exact again in the new window"
        );
    }
}
