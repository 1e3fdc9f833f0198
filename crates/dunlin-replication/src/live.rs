//! A setting that may be changed while the node runs.

use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Read without a lock each time that it is needed. A clone has the same value, and does not follow.
#[derive(Debug)]
pub struct Live<T>(AtomicU64, PhantomData<T>);

/// What fits into 64 bits.
pub trait Bits {
    /// As those.
    fn pack(self) -> u64;
    /// From those.
    fn unpack(bits: u64) -> Self;
}

impl<T: Bits> Live<T> {
    /// The value in force.
    pub fn get(&self) -> T {
        T::unpack(self.0.load(Ordering::Relaxed))
    }

    /// Puts another in force.
    pub fn set(&self, value: T) {
        self.0.store(value.pack(), Ordering::Relaxed);
    }
}

impl<T: Bits> From<T> for Live<T> {
    fn from(value: T) -> Live<T> {
        Live(AtomicU64::new(value.pack()), PhantomData)
    }
}

impl<T: Bits> Clone for Live<T> {
    fn clone(&self) -> Live<T> {
        self.get().into()
    }
}

impl Bits for u64 {
    fn pack(self) -> u64 {
        self
    }

    fn unpack(bits: u64) -> u64 {
        bits
    }
}

/// Up to 584 years.
impl Bits for Duration {
    fn pack(self) -> u64 {
        u64::try_from(self.as_nanos()).unwrap_or(u64::MAX)
    }

    fn unpack(bits: u64) -> Duration {
        Duration::from_nanos(bits)
    }
}

impl Bits for f64 {
    fn pack(self) -> u64 {
        self.to_bits()
    }

    fn unpack(bits: u64) -> f64 {
        f64::from_bits(bits)
    }
}
