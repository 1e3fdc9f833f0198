//! Memory budgets that all connections of a node share.

use super::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;
use tokio::sync::{Mutex, Notify};

/// A shared memory budget.
#[derive(Debug)]
pub struct Budget {
    capacity: usize,
    available: AtomicUsize,
    /// Held by the first of those that wait for memory.
    turn: Mutex<()>,
    released: Notify,
}

/// Bytes reserved from a [`Budget`]; released on drop.
#[derive(Debug)]
pub struct BudgetReservation {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    /// Creates a budget of `bytes` bytes.
    pub fn new(bytes: usize) -> Budget {
        Budget {
            capacity: bytes,
            available: AtomicUsize::new(bytes),
            turn: Mutex::new(()),
            released: Notify::new(),
        }
    }

    /// Returns the number of bytes that are not reserved.
    pub fn available(&self) -> usize {
        self.available.load(Ordering::Relaxed)
    }

    /// Deducts `bytes` if that leaves `spare`.
    fn take(&self, bytes: usize, spare: usize) -> bool {
        let take = |left: usize| left.checked_sub(bytes).filter(|left| *left >= spare);
        self.available.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    fn release(&self, bytes: usize) {
        if bytes > 0 {
            self.available.fetch_add(bytes, Ordering::Relaxed);
            self.released.notify_one();
        }
    }

    /// Reserves `bytes` until the returned guard is dropped, or returns `None` if too few are available.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Option<BudgetReservation> {
        self.take(bytes, 0).then(|| BudgetReservation { budget: Arc::clone(self), bytes })
    }

    /// Waits behind earlier callers until `bytes` can be reserved, which must not exceed the budget. Half of the rest
    /// of the budget stays available for those that cannot wait. Cancel-safe.
    pub async fn reserve_in_turn(self: &Arc<Self>, bytes: usize) -> BudgetReservation {
        let _turn = self.turn.lock().await;
        while !self.take(bytes, self.capacity.saturating_sub(bytes) / 2) {
            self.released.notified().await;
        }
        BudgetReservation { budget: Arc::clone(self), bytes }
    }
}

impl BudgetReservation {
    /// Creates a reservation of zero bytes.
    pub fn empty(budget: &Arc<Budget>) -> BudgetReservation {
        BudgetReservation { budget: Arc::clone(budget), bytes: 0 }
    }

    /// Grows or shrinks to `bytes`. Returns false, and changes nothing, if the budget has too little left.
    pub fn resize(&mut self, bytes: usize) -> bool {
        if bytes < self.bytes {
            self.budget.release(self.bytes - bytes);
        } else if bytes > self.bytes && !self.budget.take(bytes - self.bytes, 0) {
            return false;
        }
        self.bytes = bytes;
        true
    }

    /// Resizes as far towards `bytes` as the budget allows, for memory that is in use already.
    pub fn resize_saturating(&mut self, bytes: usize) {
        if !self.resize(bytes) {
            // Other workers may have released memory since, so take no more than is missing.
            let missing = bytes - self.bytes;
            let take = |left: usize| Some(left.saturating_sub(missing));
            let (Ok(left) | Err(left)) =
                self.budget.available.try_update(Ordering::Relaxed, Ordering::Relaxed, take);
            self.bytes += left.min(missing);
        }
    }
}

impl Drop for BudgetReservation {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}
