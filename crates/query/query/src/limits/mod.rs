//! The limits that a node's clients share: on concurrent statements, on memory, and for each role. Also the thresholds
//! for warnings about costly statements.

pub mod admission;
pub mod budget;
pub mod concurrency_limit;
pub(crate) mod costly;
mod fair_queue;
pub(crate) mod large_writes;
pub mod quota;
#[cfg(test)]
mod quota_tests;
pub mod role_limits;
pub mod statement_class;

// `budget` and `quota` import this name from here, so that `tests/interleavings.rs` can substitute model-
// checked versions.
use std::sync::atomic;
