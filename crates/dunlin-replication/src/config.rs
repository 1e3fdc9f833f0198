//! Settings, as the server gives them.

use crate::live::Live;
use std::time::Duration;

/// Settings of requests.
#[derive(Clone, Debug)]
pub struct ReplicationConfig {
    /// A read asks one more replica when an answer takes longer than this.
    pub speculative_after: Duration,
    /// Speculative reads, in percent of all reads.
    pub speculative_budget_percent: u64,
    /// Request ids that a replica remembers: more than writes come in while a message may be on its way.
    pub requests_remembered_max: usize,
    /// About the most bytes of one replica's page in a scan.
    pub scan_page_bytes: u32,
    /// What OVERLOADED tells a client to wait.
    pub retry_after: Duration,
    /// Repair and range transfer.
    pub repair: RepairConfig,
}

impl Default for ReplicationConfig {
    fn default() -> Self {
        ReplicationConfig {
            speculative_after: Duration::from_millis(50),
            speculative_budget_percent: 5,
            requests_remembered_max: 262_144,
            scan_page_bytes: 1 << 20,
            retry_after: Duration::from_millis(100),
            repair: RepairConfig::default(),
        }
    }
}

/// Settings of repair and transfer.
#[derive(Clone, Debug)]
pub struct RepairConfig {
    /// Each vnode is compared with each co-replica about once in this time; zero: never by itself.
    pub interval: Live<Duration>,
    /// Longest wait for one answer; the peer may have to read a range for it.
    pub timeout: Duration,
    /// Records read at once.
    pub page_records: usize,
    /// About the most bytes read at once.
    pub page_bytes: usize,
    /// Rest between two pages of a tree, besides what clients need.
    pub page_pause: Duration,
    /// Wait before what failed is tried again.
    pub retry_pause: Duration,
    /// Beside a table's `gc_grace`: how old a deletion is at least before it is forgotten. Longer than the longest
    /// life of a message and the largest error of clocks together.
    pub purge_margin: Duration,
    /// Leaves of Merkle trees kept in memory, about 64 bytes each.
    pub tree_leaves_max: usize,
}

impl Default for RepairConfig {
    fn default() -> Self {
        RepairConfig {
            interval: Duration::from_secs(600).into(),
            timeout: Duration::from_secs(120),
            page_records: 512,
            page_bytes: 256 << 10,
            page_pause: Duration::from_millis(1),
            retry_pause: Duration::from_millis(300),
            purge_margin: Duration::from_secs(240),
            tree_leaves_max: 1 << 20,
        }
    }
}
