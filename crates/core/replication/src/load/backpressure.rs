//! How each kind of write waits while the local replica's flushes or compactions are behind
//! (`design/decisions/backpressure.md`).

use crate::core::ReplicationCore;
use crate::replica::store::{StoreError, StoreFuture};
use dunlin_types::MonoTime;
use dunlin_types::runtime::timeout;
use std::time::Duration;

/// Returns how much of the `remaining` time of a write it may spend waiting. The rest is for applying it, or for reporting
/// that it was not applied before its sender gives up.
pub fn delay_max(remaining: Duration) -> Duration {
    remaining - remaining / 10
}

/// Waits for the `turn` of a write. After a hedge delay this node counts as slow, so that requests prefer other replicas.
/// Cancel-safe.
///
/// # Errors
///
/// Fails with [`StoreError::Overloaded`] if the turn does not come by `until`, or too many writes are waiting.
pub async fn await_turn(
    core: &ReplicationCore,
    mut turn: StoreFuture<()>,
    until: MonoTime,
) -> Result<(), StoreError> {
    let runtime = &*core.runtime;
    let hedge_delay = core.config.speculative_after;
    let mut result = timeout(runtime, hedge_delay.min(core.remaining(until)), &mut turn).await;
    if result.is_none() && !core.remaining(until).is_zero() {
        core.record_slow(&core.views.peek(), core.me());
        result = timeout(runtime, core.remaining(until), turn).await;
    }
    // The process may have been paused, and purging relies on no write being applied long after it was sent.
    result.filter(|_| !core.remaining(until).is_zero()).unwrap_or(Err(StoreError::Overloaded))
}

/// Returns the time until which a write that must end by `deadline` may wait for its turn.
pub fn turn_deadline(core: &ReplicationCore, deadline: MonoTime) -> MonoTime {
    let now = core.runtime.mono();
    now.after(delay_max(deadline.since(now)))
}
