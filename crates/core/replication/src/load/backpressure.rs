//! How each kind of write waits while the local replica's flushes or compactions are behind
//! (`docs/internals/decisions/backpressure.md`).

use crate::core::ReplicationCore;
use crate::message::{MergeReason, MergeRequest};
use crate::replica::local::LocalReplica;
use crate::replica::store::{StoreError, StoreFuture};
use dunlin_types::runtime::timeout;
use dunlin_types::{MonoTime, TableId};
use std::time::Duration;

/// Size in bytes of the pieces in which background work takes its turns. It thus gets the share of one client, and no
/// client waits behind a whole batch.
const PIECE_BYTES: usize = 16 << 10;

/// Returns how much of the `remaining` time of a write it may spend waiting. The rest is for applying it, or for reporting
/// that it was not applied before its sender gives up.
pub fn delay_max(remaining: Duration) -> Duration {
    remaining - remaining / 10
}

impl LocalReplica {
    /// Returns the wait for the turn of a merge, unless it may be applied now. A repair never waits, because a read or a
    /// decision of Paxos depends on it.
    #[inline]
    pub(crate) fn delay_merge(&self, request: &MergeRequest) -> Option<StoreFuture<()>> {
        if request.reason == MergeReason::Repair {
            return None;
        }
        self.store.delay_write(request.at.table, request.at.key.as_bytes().len() + request.record.length())
    }

    /// Pauses background work that has just written `bytes` to a table, until the table's rate covers them, and for at most
    /// `limit`. A pause before the write would outdate the checks of its age. Cancel-safe.
    pub async fn pause_after_write(&self, table: TableId, bytes: usize, limit: Duration) {
        let runtime = &*self.runtime;
        let end = runtime.mono().after(limit);
        for done in (0..bytes).step_by(PIECE_BYTES) {
            let Some(turn) = self.store.delay_write(table, PIECE_BYTES.min(bytes - done)) else { continue };
            match timeout(runtime, end.since(runtime.mono()), turn).await {
                Some(Ok(())) => {}
                Some(Err(_)) => return runtime.sleep(end.since(runtime.mono())).await,
                None => return,
            }
        }
    }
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
