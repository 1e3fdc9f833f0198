//! Queries by which repair learns of the hints that this node has yet to deliver.

use super::handed_off::HandoffReport;
use crate::view::View;
use dunlin_types::cluster_time::TimeMarks;
use dunlin_types::{HostId, Micros, MonoTime};
use std::time::Duration;

/// Queries of a node's hint store. None waits for the disk.
pub trait StoredHints: Send + Sync {
    /// Returns whether there are hints for any other target than `host`.
    fn has_hints_except_for(&self, host: HostId) -> bool;

    /// Returns for how long a backlog has been crossing the link to the data centre of `host`, if one is.
    fn backlog_duration(&self, view: &View, host: HostId, now: MonoTime) -> Option<Duration>;

    /// Returns the number of counted hints for all targets.
    fn counted(&self) -> u64;

    /// Returns the report to gossip. The marks must have been `saved` to disk, so that it stays true after a restart.
    fn handoff_report(&self, saved: TimeMarks, restored: Micros) -> HandoffReport;
}
