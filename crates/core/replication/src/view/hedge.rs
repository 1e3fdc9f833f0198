//! The hedge delay, after which a request also tries another node, and the record of the nodes that have exceeded it
//! (`design/decisions/slow-nodes.md`; Dean and Barroso 2013, "The Tail at Scale").
//!
//! Concurrent updates may be lost, which affects only latency, never correctness.

use dunlin_types::MonoTime;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The hedge delay as a multiple of the median latency.
const HEDGE_FACTOR: u32 = 4;
/// A sample moves a median by at most this fraction of it.
const STEP_DIVISOR: u64 = 8;
/// Lower bound of a median, so that a few dozen samples can raise it to any usual latency.
const MEDIAN_MIN_US: u64 = 1000;
/// Upper bound of the first sample in this node's data centre, which may be of a slow node or include a handshake.
const FIRST_NEAR_SAMPLE_MAX_US: u64 = 10_000;
/// Median that is assumed for another data centre until it has responded.
const UNMEASURED_FAR: Duration = Duration::from_millis(75);

/// Bounds of the time for which a node is slow after it was last late.
const SLOW_FOR_MIN: Duration = Duration::from_secs(1);
const SLOW_FOR_MAX: Duration = Duration::from_secs(10);
/// Within those bounds, that time is this multiple of the time for which the node has kept being late.
const SLOW_FOR_FACTOR: u32 = 20;

/// A kind of call whose latencies are comparable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HedgedOperation {
    /// A read of one key, or a call that is no more work.
    Read,
    /// A write to a replica, with its fsync.
    Write,
    /// All Paxos rounds of a statement, within one data centre.
    LocalProposal,
    /// All Paxos rounds of a statement, among all replicas.
    GlobalProposal,
}

/// Running medians of one worker's calls to the nodes of one data centre.
#[derive(Debug)]
#[repr(align(128))]
pub struct CenterLatencies {
    is_far: bool,
    /// Microseconds, by [`HedgedOperation`]; zero before the first sample.
    medians: [AtomicU64; 4],
}

impl CenterLatencies {
    pub(super) fn new(is_far: bool) -> CenterLatencies {
        CenterLatencies { is_far, medians: Default::default() }
    }

    /// Adds the duration of a call that has succeeded.
    pub fn observe(&self, operation: HedgedOperation, took: Duration) {
        let median = &self.medians[operation as usize];
        let sample = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(MEDIAN_MIN_US);
        let next = match median.load(Ordering::Relaxed) {
            0 if self.is_far => sample,
            0 => sample.min(FIRST_NEAR_SAMPLE_MAX_US),
            old => sample.clamp(old - old / STEP_DIVISOR, old.saturating_add(old / STEP_DIVISOR)),
        };
        median.store(next, Ordering::Relaxed);
    }

    /// Returns the hedge delay of an operation, which is at least `least` and that of a read.
    pub(crate) fn hedge_delay(&self, operation: HedgedOperation, least: Duration) -> Duration {
        let of = |operation: HedgedOperation| self.medians[operation as usize].load(Ordering::Relaxed);
        let median = match of(operation).max(of(HedgedOperation::Read)) {
            0 if self.is_far => UNMEASURED_FAR,
            micros => Duration::from_micros(micros.max(MEDIAN_MIN_US)),
        };
        median.saturating_mul(HEDGE_FACTOR).max(least)
    }
}

/// Recent behaviour of a node, from best to worst. It orders replicas, and never excludes one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Responsiveness {
    /// It has not been late recently.
    Normal,
    /// It has been late, but has responded since.
    Slow,
    /// It has not responded since it was late, or its disk is stalled.
    Silent,
}

impl Responsiveness {
    /// Returns a sort key in which another data centre comes after the slow nodes of this one, but before silent nodes.
    pub fn rank(self, is_far: bool) -> (bool, bool, Responsiveness) {
        (self == Responsiveness::Silent, is_far, self)
    }
}

/// The times at which a node exceeded the hedge delay, shared by all workers.
#[derive(Debug, Default)]
pub(crate) struct SlowNodeRecord {
    /// First and last time of the latest series, in which no gap exceeds twice [`SLOW_FOR_MAX`].
    first: AtomicU64,
    last: AtomicU64,
    slow_until: AtomicU64,
}

impl SlowNodeRecord {
    /// Records that the node is late. One pause, which healthy nodes have too, moves its load elsewhere only briefly.
    pub fn record(&self, now: MonoTime) {
        let previous = self.last.swap(now.0, Ordering::Relaxed);
        if previous == 0 || now.since(MonoTime(previous)) > 2 * SLOW_FOR_MAX {
            self.first.store(now.0, Ordering::Relaxed);
        }

        let series = now.since(MonoTime(self.first.load(Ordering::Relaxed)));
        let period = series.saturating_mul(SLOW_FOR_FACTOR).clamp(SLOW_FOR_MIN, SLOW_FOR_MAX);
        self.slow_until.store(now.after(period).0, Ordering::Relaxed);
    }

    /// Records that the node takes itself for slow. This starts no series, so the record ends soon after the node's own.
    pub fn record_report(&self, now: MonoTime) {
        self.slow_until.fetch_max(now.after(SLOW_FOR_MIN).0, Ordering::Relaxed);
    }

    /// Returns the time at which the node was last late, if it still counts as slow.
    #[inline]
    pub fn last_late(&self, now: MonoTime) -> Option<MonoTime> {
        (now.0 < self.slow_until.load(Ordering::Relaxed)).then(|| MonoTime(self.last.load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hedge_delay_follows_most_calls_and_ignores_a_slow_third() {
        let latencies = CenterLatencies::new(false);
        let delay_after = |samples_ms: [u64; 3]| {
            for ms in samples_ms.repeat(40) {
                latencies.observe(HedgedOperation::Read, Duration::from_millis(ms));
            }
            latencies.hedge_delay(HedgedOperation::Write, Duration::from_millis(50)).as_millis()
        };
        assert_eq!(delay_after([900, 2, 2]), 50);
        assert_eq!(delay_after([2, 100, 100]), 400);
        assert_eq!(delay_after([900, 2, 2]), 50);
    }

    #[test]
    fn node_is_slow_for_longer_if_it_keeps_being_late() {
        let record = SlowNodeRecord::default();
        let at = |ms: u64| MonoTime(ms * 1_000_000);
        for (late, until) in [(1000, 2000), (1010, 2010), (1500, 11_500), (12_000, 22_000), (40_000, 41_000)]
        {
            record.record(at(late));
            assert_eq!(
                (record.last_late(at(until - 1)), record.last_late(at(until))),
                (Some(at(late)), None)
            );
        }
    }
}
