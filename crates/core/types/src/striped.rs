//! Values that are split into stripes, so that threads which update them do not share a cache line.

use std::ops::Deref;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Number of stripes of a [`Striped`] value.
pub const STRIPES: usize = 64;

/// A value on cache lines of its own. The alignment is two lines, because processors fetch them in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Padded<T>(pub T);

impl<T> Deref for Padded<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// [`STRIPES`] padded values, at least 8 KiB in all. Several threads may share a stripe, so no result may
/// depend on which stripe a thread uses.
#[derive(Debug)]
pub struct Striped<T>(Box<[Padded<T>]>);

impl<T: Default> Default for Striped<T> {
    fn default() -> Striped<T> {
        Striped((0..STRIPES).map(|_| Padded::default()).collect())
    }
}

impl<T> Striped<T> {
    /// Returns the stripe with this index, modulo the number of stripes.
    pub fn get(&self, index: usize) -> &T {
        &self.0[index % STRIPES]
    }

    /// Returns the calling thread's stripe, which is the same at every call.
    #[inline]
    pub fn local(&self) -> &T {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static INDEX: usize = THREADS.fetch_add(1, Ordering::Relaxed);
        }
        self.get(INDEX.with(|index| *index))
    }

    /// Returns all stripes, always in the same order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|stripe| &stripe.0)
    }
}

/// A counter that is cheap to update from many threads, and costs [`STRIPES`] loads to read.
#[derive(Debug, Default)]
pub struct StripedCounter(Striped<AtomicU64>);

impl StripedCounter {
    /// Adds to the counter.
    #[inline]
    pub fn add(&self, amount: u64) {
        self.0.local().fetch_add(amount, Ordering::Relaxed);
    }

    /// Subtracts an amount that was added before.
    #[inline]
    pub fn subtract(&self, amount: u64) {
        self.0.local().fetch_sub(amount, Ordering::Relaxed);
    }

    /// Returns the counter's value. Concurrent updates may or may not be included.
    pub fn sum(&self) -> u64 {
        let sum = self.0.iter().fold(0, |sum: u64, stripe| sum.wrapping_add(stripe.load(Ordering::Relaxed)));
        // The sum is negative if it includes a subtraction but not the addition on another thread.
        sum.cast_signed().max(0).unsigned_abs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_sums_the_updates_of_all_threads() {
        let counter = StripedCounter::default();
        std::thread::scope(|scope| {
            for _ in 0..STRIPES + 3 {
                scope.spawn(|| counter.add(2));
            }
        });
        counter.subtract(6);
        assert_eq!(counter.sum(), 2 * STRIPES as u64);
        counter.subtract(1000);
        assert_eq!(counter.sum(), 0);
    }
}
