//! Hint statistics for operators and metrics.

use super::target::QueueTarget;
use dunlin_types::Micros;
use std::time::Duration;

/// Counts of hints that were not stored or not delivered, by reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HintsDropped {
    /// Not stored because the target's oldest hint is older than the hint window.
    pub window: u64,
    /// Not stored because the per-target or total size limit was reached.
    pub bytes: u64,
    /// Not stored because the disk is too full or too slow.
    pub disk: u64,
    /// Accepted, but lost when writing to disk failed.
    pub failed: u64,
    /// Expired: a value is older than the table's `gc_grace`, so it may have been deleted and its tombstone
    /// purged.
    pub gc_grace: u64,
    /// Discarded because the table was dropped.
    pub table: u64,
    /// Lost because the segment was corrupt or missing.
    pub corrupt: u64,
    /// Deleted by an operator.
    pub truncated: u64,
}

impl HintsDropped {
    /// Returns each drop reason's name with its count.
    pub fn by_rule(&self) -> [(&'static str, u64); 8] {
        [
            ("window", self.window),
            ("bytes", self.bytes),
            ("disk", self.disk),
            ("failed", self.failed),
            ("gc_grace", self.gc_grace),
            ("table", self.table),
            ("corrupt", self.corrupt),
            ("truncated", self.truncated),
        ]
    }

    /// Returns the total number of dropped hints.
    pub fn total(&self) -> u64 {
        self.by_rule().iter().map(|(_, count)| count).sum()
    }

    /// Returns the number of hints that were never stored. Repair has to deliver those writes.
    pub fn rejected(&self) -> u64 {
        self.window + self.bytes + self.disk
    }
}

/// Hint statistics for one target.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HintStats {
    /// Node or data centre for which the hints are stored.
    pub target: QueueTarget,
    /// Number of hints currently stored. Hints for one key that arrived close together count as one.
    pub count: u64,
    /// Number of those that acknowledged a write in a sloppy keyspace, and so never expire.
    pub counted: u64,
    /// Total size of the stored hints in bytes.
    pub bytes: u64,
    /// Creation time of the oldest stored hint.
    pub oldest: Option<Micros>,
    /// Total number of hints ever stored, including those loaded at startup. All hints stored up to some
    /// moment are gone once `added - count` reaches the value that `added` had at that moment.
    pub added: u64,
    /// Hints delivered since this node started.
    pub delivered: u64,
    /// Hints moved to another node since this node started, because this node is leaving.
    pub moved: u64,
    /// Hints dropped since this node started, by reason.
    pub dropped: HintsDropped,
    /// Whether an operator has paused delivery to this target.
    pub paused: bool,
    /// Rate at which hints are being sent, in bytes per second; `None` while no delivery is running.
    pub rate_bytes: Option<u64>,
    /// Time left at the measured rate; `None` while no delivery makes progress.
    pub eta: Option<Duration>,
}
