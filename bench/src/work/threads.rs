//! Runs and measures the threads of a workload.

use crate::measure::{LatencyHistogram, Meter, Usage};
use anyhow::{Result, anyhow};
use std::time::{Duration, Instant};

/// Operation count and latencies of one thread.
pub struct ThreadStats {
    pub operations: u64,
    pub latencies: LatencyHistogram,
    pub updates: LatencyHistogram,
}

impl ThreadStats {
    pub fn new() -> Result<ThreadStats> {
        Ok(ThreadStats {
            operations: 0,
            latencies: LatencyHistogram::new()?,
            updates: LatencyHistogram::new()?,
        })
    }
}

/// Runs `work` on each of `threads` threads, and returns their combined statistics and the resources used.
pub fn on_threads(
    threads: usize,
    work: impl Fn(usize) -> Result<ThreadStats> + Sync,
) -> Result<(ThreadStats, Usage)> {
    let meter = Meter::start()?;
    let per_thread = std::thread::scope(|scope| -> Result<Vec<ThreadStats>> {
        let handles: Vec<_> =
            (0..threads).map(|i| (i, &work)).map(|(i, w)| scope.spawn(move || w(i))).collect();
        handles.into_iter().map(|h| h.join().map_err(|_| anyhow!("a thread panicked"))?).collect()
    })?;
    let usage = meter.stop()?;
    let mut sum = ThreadStats::new()?;
    for stats in &per_thread {
        sum.operations += stats.operations;
        sum.latencies.add(&stats.latencies)?;
        sum.updates.add(&stats.updates)?;
    }
    Ok((sum, usage))
}

/// Deadline of a timed loop that reads the clock only every 32 iterations.
pub struct Deadline {
    end: Instant,
    count: u64,
    passed: bool,
}

impl Deadline {
    pub fn after(seconds: f64) -> Deadline {
        Deadline { end: Instant::now() + Duration::from_secs_f64(seconds), count: 0, passed: false }
    }

    pub fn has_passed(&mut self) -> bool {
        self.count += 1;
        if self.count & 31 == 0 {
            self.passed = Instant::now() >= self.end;
        }
        self.passed
    }
}

/// Latency sampling interval for fast operations, since reading the clock costs as much as some of them.
pub const SAMPLE: u64 = 8;
