//! Elapsed time for decisions that are unsafe if it is underestimated.

#![allow(clippy::disallowed_methods, reason = "I/O boundary: the client uses real time")]

use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// Measures time on two clocks, because the monotonic clock stops while the machine is suspended, and the wall clock
/// can be set back.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DualStopwatch {
    monotonic: Instant,
    wall: SystemTime,
}

impl DualStopwatch {
    pub(crate) fn start() -> DualStopwatch {
        DualStopwatch { monotonic: Instant::now(), wall: SystemTime::now() }
    }

    /// Returns the larger of the two measurements.
    pub(crate) fn elapsed(&self) -> Duration {
        self.monotonic.elapsed().max(self.wall.elapsed().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_clock_can_hide_elapsed_time() {
        let (now, step) = (DualStopwatch::start(), Duration::from_secs(5));
        let suspended = DualStopwatch { wall: now.wall - step, ..now };
        let set_back = DualStopwatch { monotonic: now.monotonic - step, wall: now.wall + step };
        assert!(suspended.elapsed() >= step && set_back.elapsed() >= step);
    }
}
