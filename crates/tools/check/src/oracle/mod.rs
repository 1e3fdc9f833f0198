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
mod check;
mod history;
mod past;
mod rule;
#[cfg(any(test, feature = "testing"))]
mod simulator_rules;

pub use assumptions::{CheckAssumptions, ReplicaReach, ReplicationFactors};
#[cfg(any(test, feature = "testing"))]
pub use check::check_around;
pub use check::{FinalValues, check};
pub use history::{
    Basis, HistoryRead, HistoryWrite, KeyId, ObservedContext, RunHistory, TableMode, WriteId, WriteOutcome,
    value_of, write_of,
};
pub use rule::{Rule, Violation};

#[cfg(test)]
mod tests;
