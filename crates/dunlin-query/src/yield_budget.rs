//! Cooperative yielding for statements with many keys, because a worker serves many clients on one thread.

use dunlin_types::runtime::Runtime;
use tokio::sync::Mutex;

/// Number of keys that a multi-key statement starts before yielding to other tasks: less than a millisecond
/// of work.
const KEYS_PER_YIELD: usize = 8;

/// Number of keys that a statement has started since it last yielded.
#[derive(Default)]
pub struct KeyYieldBudget(Mutex<usize>);

impl KeyYieldBudget {
    /// Counts one more key of the statement, first yielding to other tasks if `KEYS_PER_YIELD` keys have
    /// started since the last yield. Call it before starting each key.
    pub async fn consume(&self, runtime: &dyn Runtime) {
        let mut started = self.0.lock().await;
        if *started >= KEYS_PER_YIELD {
            // Keep the lock while yielding, so that no other key of this statement starts either.
            runtime.yield_now().await;
            *started = 0;
        }
        *started += 1;
    }
}
