//! Memory budget for large statements that are being received. The memory of a peer that has stopped sending
//! can be reclaimed for others.

use dunlin_types::MonoTime;
use dunlin_types::runtime::SharedRuntime;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

/// Minimum time without data from a peer before its memory may be reclaimed.
const SILENT_MIN: Duration = Duration::from_secs(1);

/// Memory budget for partly received statements, shared by all connections of a port.
pub struct ReceiveBudget {
    runtime: SharedRuntime,
    inner: Mutex<ReceiveBudgetState>,
}

struct ReceiveBudgetState {
    left: usize,
    /// Number of per-connection shares of the budget created so far; also the id of the newest.
    created: u64,
    shares: BTreeMap<u64, ShareEntry>,
}

struct ShareEntry {
    bytes: usize,
    last_received: MonoTime,
    /// Waker of a connection that is waiting for more of its statement. Only such a connection can have its
    /// memory reclaimed for others.
    waiting: Option<Waker>,
}

/// One connection's share of the memory budget for partly received statements; released on drop.
pub(crate) struct ReceiveShare {
    receiving: Arc<ReceiveBudget>,
    number: u64,
}

impl ReceiveBudget {
    /// Creates a budget of `bytes` bytes.
    pub fn new(bytes: usize, runtime: SharedRuntime) -> Arc<ReceiveBudget> {
        let inner = ReceiveBudgetState { left: bytes, created: 0, shares: BTreeMap::new() };
        Arc::new(ReceiveBudget { runtime, inner: Mutex::new(inner) })
    }

    /// Creates a share of zero bytes.
    pub(crate) fn share(self: &Arc<Self>) -> ReceiveShare {
        let mut inner = self.inner.lock();
        inner.created += 1;
        let number = inner.created;
        inner
            .shares
            .insert(number, ShareEntry { bytes: 0, last_received: self.runtime.mono(), waiting: None });
        ReceiveShare { receiving: Arc::clone(self), number }
    }

    /// Returns the number of bytes still available.
    #[cfg(test)]
    pub fn left(&self) -> usize {
        self.inner.lock().left
    }
}

impl ReceiveBudgetState {
    /// Reclaims the memory of the connection whose peer has sent nothing for longest. Returns false if no
    /// peer has been silent long enough.
    fn evict_longest_silent(&mut self, now: MonoTime) -> bool {
        let silent =
            |held: &ShareEntry| held.waiting.is_some() && now.since(held.last_received) >= SILENT_MIN;
        let longest =
            self.shares.iter().filter(|(_, held)| silent(held)).min_by_key(|(_, held)| held.last_received);
        let Some((&number, _)) = longest else { return false };
        if let Some(held) = self.shares.remove(&number) {
            self.left += held.bytes;
            held.waiting.into_iter().for_each(Waker::wake);
        }
        true
    }
}

impl ReceiveShare {
    /// Grows this connection's share to `bytes` in total, reclaiming memory from peers that have stopped
    /// sending if necessary; never shrinks it. Returns false if the memory is not available.
    pub fn grow(&self, bytes: usize) -> bool {
        let now = self.receiving.runtime.mono();
        let mut inner = self.receiving.inner.lock();
        // A missing entry means that the share was evicted.
        let Some(held) = inner.shares.get_mut(&self.number) else { return false };
        // A connection that is growing its share must not evict itself.
        held.waiting = None;
        let more = bytes.saturating_sub(held.bytes);
        while inner.left < more {
            if !inner.evict_longest_silent(now) {
                return false;
            }
        }
        inner.left -= more;
        inner.shares.get_mut(&self.number).expect("only a waiting share is evicted").bytes += more;
        true
    }

    /// Records that more of the statement was received.
    pub fn mark_active(&self) {
        let now = self.receiving.runtime.mono();
        if let Some(held) = self.receiving.inner.lock().shares.get_mut(&self.number) {
            (held.last_received, held.waiting) = (now, None);
        }
    }

    /// Returns whether this connection's memory was reclaimed for others. If not, marks the connection as
    /// waiting for input, and wakes its task if that happens later.
    pub fn poll_evicted(&self, context: &Context<'_>) -> bool {
        match self.receiving.inner.lock().shares.get_mut(&self.number) {
            Some(held) => {
                held.waiting = Some(context.waker().clone());
                false
            }
            None => true,
        }
    }
}

impl Drop for ReceiveShare {
    fn drop(&mut self) {
        let mut inner = self.receiving.inner.lock();
        // An evicted share has no entry: its bytes were already returned to the budget.
        if let Some(held) = inner.shares.remove(&self.number) {
            inner.left += held.bytes;
        }
    }
}
