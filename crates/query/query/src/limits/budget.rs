//! Memory budgets that all connections of a node share.

use super::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;

/// A shared memory budget, stored as the number of bytes still available.
#[derive(Debug)]
pub struct Budget(AtomicUsize);

/// Bytes reserved from a [`Budget`]; released on drop.
#[derive(Debug)]
pub struct BudgetReservation {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    /// Creates a budget of `bytes` bytes.
    pub fn new(bytes: usize) -> Budget {
        Budget(AtomicUsize::new(bytes))
    }

    /// Returns the number of bytes that are not reserved.
    pub fn available(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Deducts `bytes` if that many are available.
    fn take(&self, bytes: usize) -> bool {
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(bytes)).is_ok()
    }

    fn release(&self, bytes: usize) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Reserves `bytes` until the returned guard is dropped, or returns `None` if too few are available.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Option<BudgetReservation> {
        self.take(bytes).then(|| BudgetReservation { budget: Arc::clone(self), bytes })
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
        } else if bytes > self.bytes && !self.budget.take(bytes - self.bytes) {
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
                self.budget.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take);
            self.bytes += left.min(missing);
        }
    }
}

impl Drop for BudgetReservation {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}
