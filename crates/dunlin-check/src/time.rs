//! Time in a history.

/// Time since the start of the run, or a span of it, in nanoseconds.
pub type Nanos = u64;
/// A microsecond.
pub const MICROSECOND: Nanos = 1_000;
/// A millisecond.
pub const MILLISECOND: Nanos = 1_000_000;
/// A second.
pub const SECOND: Nanos = 1_000_000_000;
