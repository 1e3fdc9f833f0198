//! Internode messages of `nodetool resethorizons` (`design/decisions/time.md`).

use serde::{Deserialize, Serialize};

/// A step of a reset. All members take each step before any takes the next.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ResetStep {
    /// Changes nothing.
    Check,
    /// Durably lowers the horizons that the clocks are behind, for the reset with this number.
    Lower(u64),
    /// Repairs all ranges with their other replicas.
    Repair,
    /// Lowers the highest steady time for the reset with this number, so that writes are accepted again.
    Finish(u64),
}

/// State of a member after a [`ResetStep`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResetStatus {
    /// Whether it refuses writes because the clocks have stepped back.
    pub is_behind: bool,
    /// Number of the hints and logged batches that it has yet to deliver.
    pub undelivered: u64,
    /// Number of the resets that it knows.
    pub resets: u64,
}
