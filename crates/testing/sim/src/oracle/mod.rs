//! Checkers of batches, slices, collections, documents, conditional statements, watchers and liveness, which only the simulator
//! needs. They build on the history of single keys and its checker, [`dunlin_check::oracle`].

mod batch;
mod carts;
pub mod documents;
mod elements;
pub mod linearizability;
mod liveness;
pub mod places;
mod slice;
mod watch;

pub use batch::{AtomicBatch, BatchGuarantees};
pub use carts::CartHistory;
pub use elements::{
    ElementAddress, ElementAssumptions, ElementCondition, ElementEffect, ElementHistory, ElementRead,
    ElementResult, ElementRow, ElementWrite, check_elements,
};
pub use liveness::{ForwardedWrite, TimedRequest};
pub use slice::rows_read;
pub use watch::{WatchHistory, check_watchers};
