//! Cooperative yielding by work. All requests of a connection run in one task, so they share one count.
//! A statement that starts many keys concurrently has a count of its own.

use dunlin_types::runtime::Runtime;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Mutex;

/// Work after which a connection yields, in the units of a [`dunlin_planner::Meter`]: about a millisecond.
pub(crate) const UNITS_PER_YIELD: u64 = 1_000_000;
/// Number of keys that a statement starts before it yields: less than a millisecond of work.
const KEYS_PER_YIELD: u64 = 8;

/// The work that a connection or a statement has done since its task last let others run. Only that task uses it.
#[derive(Debug, Default)]
pub struct Pacer {
    spent: AtomicU64,
    turn: Mutex<()>,
}

impl Pacer {
    #[inline]
    pub(crate) fn spend(&self, units: u64) {
        self.spent.store(self.spent.load(Ordering::Relaxed) + units, Ordering::Relaxed);
    }

    /// Returns whether the task must yield before it does more work.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.spent.load(Ordering::Relaxed) >= UNITS_PER_YIELD
    }

    /// Records that other tasks could run.
    #[inline]
    pub fn reset(&self) {
        self.spent.store(0, Ordering::Relaxed);
    }

    /// Waits until a request may go on. Requests take turns, so the work between two yields does not grow with their
    /// number. The future must be polled until it completes or is dropped, or the others wait for ever.
    pub(crate) async fn pause(&self, runtime: &dyn Runtime) {
        let _turn = self.turn.lock().await;
        if self.is_due() {
            runtime.yield_now().await;
            self.reset();
        }
    }

    /// Waits until a statement may start another key, and counts that key.
    pub async fn start_key(&self, runtime: &dyn Runtime) {
        self.pause(runtime).await;
        self.spend(UNITS_PER_YIELD / KEYS_PER_YIELD);
    }
}
