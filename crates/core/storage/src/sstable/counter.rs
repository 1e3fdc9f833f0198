//! A counter for the read path.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

const STRIPES: usize = 128;

#[derive(Default)]
#[repr(align(64))]
struct Stripe(AtomicU64);

/// Counter with one stripe per thread, so that counting a read on the fast path needs no locked instruction.
/// A stripe is never reused. Later threads, such as those that replace idle read threads, share the last one, and do
/// use such an instruction.
pub(crate) struct ThreadCounter([Stripe; STRIPES]);

impl Default for ThreadCounter {
    fn default() -> ThreadCounter {
        ThreadCounter(std::array::from_fn(|_| Stripe::default()))
    }
}

impl ThreadCounter {
    /// Increments the counter and returns the new value of the calling thread's stripe.
    #[inline]
    pub(crate) fn add(&self) -> u64 {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static STRIPE: usize = THREADS.fetch_add(1, Ordering::Relaxed));
        let stripe = STRIPE.with(|stripe| *stripe);
        if stripe >= STRIPES - 1 {
            return self.0[STRIPES - 1].0.fetch_add(1, Ordering::Relaxed) + 1;
        }
        let part = &self.0[stripe].0;
        // A separate load and store, not `fetch_add`, to avoid a locked instruction.
        let count = part.load(Ordering::Relaxed) + 1;
        part.store(count, Ordering::Relaxed);
        count
    }

    /// Returns the sum of all stripes.
    pub(crate) fn get(&self) -> u64 {
        self.0.iter().map(|stripe| stripe.0.load(Ordering::Relaxed)).sum()
    }
}
