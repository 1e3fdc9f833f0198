//! Real time, used only to report simulator speed; no run depends on it.

#![allow(clippy::disallowed_methods, reason = "measures the simulator from outside")]

use std::time::{Duration, Instant};

/// Stopwatch for wall time and process CPU time.
pub struct SimStopwatch {
    started: Instant,
    cpu: Duration,
}

impl SimStopwatch {
    /// Starts a new stopwatch.
    pub fn start() -> SimStopwatch {
        SimStopwatch { started: Instant::now(), cpu: cpu_time() }
    }

    /// Returns the wall time since the stopwatch started.
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the CPU time of all threads since the stopwatch started; zero if `/proc` is unavailable.
    pub fn cpu(&self) -> Duration {
        cpu_time().saturating_sub(self.cpu)
    }
}

/// Returns the process's user plus system time from `/proc/self/stat`, which counts hundredths of a second.
fn cpu_time() -> Duration {
    let text = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The program name, in parentheses, may contain any character, so parse from the last `)`.
    let after_name = text.rsplit(')').next().unwrap_or_default();
    let ticks: u64 =
        after_name.split_whitespace().skip(11).take(2).filter_map(|n| n.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 10)
}
