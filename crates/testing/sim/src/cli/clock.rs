//! Real time, used only to report simulator speed; no run depends on it.

#![allow(clippy::disallowed_methods, reason = "measures the simulator from outside")]

use rustix::time::{ClockId, clock_gettime};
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

    /// Returns the CPU time of all threads since the stopwatch started.
    pub fn cpu(&self) -> Duration {
        cpu_time().saturating_sub(self.cpu)
    }
}

/// Returns the process's user plus system time.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}
