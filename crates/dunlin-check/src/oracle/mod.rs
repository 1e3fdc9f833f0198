//! Pure history checker: validates a run using only what its clients observed.
//!
//! The history ([`history`]) holds only client requests and responses; no server-side version vector or clock
//! is trusted. Every written value identifies its write, and a context is identified by the values returned
//! with it. From this, [`past`] derives which writes each write certainly or possibly superseded, and
//! [`check`] applies the rules.
//!
//! Anything the history cannot decide is resolved in the servers' favour: a write without a context
//! supersedes whatever its coordinating replica held, which no client sees, so it *may* have superseded any
//! write invoked before it completed. Keys written only with contexts are checked exactly.

mod assumptions;
mod batch;
mod bits;
mod check;
mod elements;
mod history;
mod past;
mod reach;
mod rule;
mod slice;
mod watch;

pub use assumptions::CheckAssumptions;
pub use batch::{AtomicBatch, BatchGuarantees};
pub use check::{CheckCounts, FinalValues, check};
pub use elements::{
    ElementAddress, ElementAssumptions, ElementCondition, ElementEffect, ElementHistory, ElementRead,
    ElementResult, ElementRow, ElementWrite, check_elements,
};
pub use history::{
    Basis, HistoryRead, HistoryWrite, KeyId, ObservedContext, RunHistory, TableMode, WriteId, WriteOutcome,
    value_of, write_of,
};
pub use reach::ReplicationFactors;
pub use rule::{Rule, Violation};
pub use slice::rows_read;
pub use watch::{WatchHistory, check_watchers};

#[cfg(test)]
mod tests;
