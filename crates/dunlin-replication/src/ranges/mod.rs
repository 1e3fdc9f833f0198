//! The state of this node's ranges: whether their data can be trusted, and which tombstones may be purged.

pub mod incomplete_ranges;
pub mod lost_ranges;
#[cfg(test)]
mod lost_ranges_tests;
pub mod observer;
pub mod repaired_at;
#[cfg(test)]
mod repaired_at_tests;

// `lost_ranges` and `repaired_at` import these names from here, so that `tests/interleavings.rs` can substitute
// model-checked versions.
use {parking_lot::Mutex, parking_lot::RwLock, std::sync::atomic};
