//! The runs in which a commit log was written.

use crate::LogPosition;
use std::collections::BTreeMap;

/// The runs (starts) of the engine whose writes the data directory contains, by their random ids.
///
/// An older copy of a directory reuses log positions, but in another run. It either lacks the run that issued a later
/// cursor, or has it end before the cursor's position.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogHistory {
    /// Id of the current run.
    pub current: u64,
    /// Earlier runs, each with the [`crate::Engine::recovered_end`] of its successor. Empty after a restore.
    pub earlier: BTreeMap<u64, LogPosition>,
}
