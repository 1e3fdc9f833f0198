//! The write path of the coordinator.
//!
//! A write starts in `put`, and gets its timestamp (`put_latest`) or its version (`put_siblings`). `replicate`
//! then sends the record to all replicas, waits for a quorum, and stores a hint for each replica that missed it.

pub(crate) mod assign_version;
mod conditional;
pub mod context_token;
pub(crate) mod coordinate;
pub(crate) mod dedup;
pub(crate) mod fold;
pub(crate) mod folded_rows;
pub(crate) mod idempotency_cache;
#[cfg(test)]
mod idempotency_cache_tests;
pub mod large_siblings;
pub(crate) mod local_range;
pub(crate) mod local_update;
pub mod mutation;
pub(crate) mod put;
pub(crate) mod put_latest;
pub(crate) mod put_siblings;
pub(crate) mod range_delete;
pub(crate) mod read_before_write;
pub(crate) mod replicate;
pub(crate) mod restore;
pub(crate) mod row_update;
pub(crate) mod sibling_write;
pub(crate) mod sloppy_quorum;
pub mod stragglers;
pub mod update_queue;
pub(crate) mod write_call;

// `idempotency_cache` imports these names from here, so that `tests/interleavings.rs` can substitute model-
// checked versions.
use parking_lot::{Mutex, MutexGuard};
