//! The duration of takeovers, in which a replica coordinates a write after another has given up on its reads.
//!
//! If all disks are slow, giving up only repeats those reads. The hedge delay does not show that, because its samples
//! include pings and reads from memory. Concurrent updates may be lost, which affects only latency.

use dunlin_types::MonoTime;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// The extended wait as a multiple of the duration of a takeover.
const WAIT_FACTOR: u32 = 2;
/// Time for which an extended wait applies. It prevents the takeovers that would show that the disks have recovered.
const EXTENDED_FOR: Duration = Duration::from_secs(5);

/// The latest takeovers of the writes that this node has received, shared by all workers.
#[derive(Debug, Default)]
pub struct Takeovers {
    /// Duration of the last one; zero if it was quick.
    last_ms: AtomicU32,
    wait_ms: AtomicU32,
    extended_until: AtomicU64,
}

impl Takeovers {
    /// Records a takeover that has exceeded the hedge delay.
    pub fn record_slow(&self, now: MonoTime, took: Duration) {
        let took_ms = u32::try_from(took.as_millis()).unwrap_or(u32::MAX);
        // A single one may have met a pause.
        let shorter_ms = self.last_ms.swap(took_ms, Ordering::Relaxed).min(took_ms);
        self.wait_ms.store(shorter_ms.saturating_mul(WAIT_FACTOR), Ordering::Relaxed);
        self.extended_until.store(now.after(EXTENDED_FOR).0, Ordering::Relaxed);
    }

    /// Records a takeover within the hedge delay, which ends an extended wait.
    pub fn record_quick(&self) {
        self.last_ms.store(0, Ordering::Relaxed);
        self.wait_ms.store(0, Ordering::Relaxed);
    }

    /// Returns the milliseconds before which no replica should give up, if takeovers are slow at present.
    #[inline]
    pub fn extended_wait_ms(&self, now: MonoTime) -> Option<u32> {
        let wait_ms = self.wait_ms.load(Ordering::Relaxed);
        (wait_ms > 0 && now.0 < self.extended_until.load(Ordering::Relaxed)).then_some(wait_ms)
    }
}
