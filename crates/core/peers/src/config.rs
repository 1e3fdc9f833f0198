//! Replication and repair settings, supplied by the server. Some can be changed while the node is running.

use crossbeam_utils::atomic::AtomicCell;
use std::time::Duration;

/// Delay in milliseconds that errors suggest before a retry, if a node is overloaded or not ready.
pub const RETRY_AFTER_MS: u32 = 100;

/// Settings for coordinating and serving requests.
#[derive(Clone, Debug)]
pub struct ReplicationConfig {
    /// Minimum [hedge delay](crate::view::hedge), and maximum of a percentile-based speculative retry delay.
    pub speculative_after: Duration,
    /// Approximate maximum size in bytes of the records that one part of a scan examines.
    pub scan_page_bytes: u32,
    /// Length of the period whose range tombstones share a record, as a power of two of microseconds.
    pub tombstone_period_bits: u32,
    /// Minimum number of deleted or expired elements for which a collection is folded.
    pub fold_elements_min: usize,
    /// Size in bytes of each [memory for large records](crate::load::record_memory).
    pub record_memory_bytes: usize,
    /// Number of request ids that a node remembers in order to recognise retried writes. Must exceed the number of
    /// writes that can arrive while one message is in flight.
    pub request_ids: usize,
    /// Repair and range transfer settings.
    pub repair: RepairConfig,
}

impl Default for ReplicationConfig {
    fn default() -> Self {
        ReplicationConfig {
            speculative_after: Duration::from_millis(50),
            scan_page_bytes: 1 << 20,
            tombstone_period_bits: dunlin_types::partition::key::PERIOD_BITS,
            fold_elements_min: 64,
            record_memory_bytes: 256 << 20,
            request_ids: 262_144,
            repair: RepairConfig::default(),
        }
    }
}

/// Settings for anti-entropy repair and range transfer.
#[derive(Clone, Debug)]
pub struct RepairConfig {
    /// Interval at which each vnode is repaired against each co-replica (approximately). Zero disables
    /// scheduled repair.
    pub interval: Reloadable<Duration>,
    /// Maximum number of records that repair reads from the local store at a time.
    pub page_records: usize,
    /// Approximate maximum number of bytes that repair reads from the local store at a time.
    pub page_bytes: usize,
    /// Base-2 logarithm of the average number of rows in a chunk, the unit in which a wide partition is hashed and
    /// compared. A partition is wide from four times as many rows. Nodes need not have the same value.
    pub chunk_bits: u32,
    /// Delay before a failed repair or transfer step is retried.
    pub retry_pause: Duration,
    /// Time within which every cached Merkle tree leaf is read again. Zero disables this verification.
    pub verify_interval: Duration,
    /// Average size in bytes of the pages of blocks that a new owner requests.
    pub stream_page_bytes: usize,
    /// Maximum number of bytes per second that this node sends and receives as blocks. Zero is no limit.
    pub stream_rate: Reloadable<u64>,
    /// Number of bytes per second that those blocks may use however slow the requests of clients are.
    pub stream_rate_min: Reloadable<u64>,
}

impl Default for RepairConfig {
    fn default() -> Self {
        RepairConfig {
            interval: Duration::from_secs(600).into(),
            page_records: 512,
            page_bytes: 256 << 10,
            chunk_bits: 8,
            retry_pause: Duration::from_millis(300),
            verify_interval: Duration::from_secs(7 * 24 * 3600),
            stream_page_bytes: 256 << 10,
            stream_rate: 0.into(),
            stream_rate_min: 0.into(),
        }
    }
}

/// A setting that can be changed at run time. Readers do not wait for each other. A clone copies the current value and
/// does not see later changes.
#[derive(Debug)]
pub struct Reloadable<T: Copy>(AtomicCell<T>);

impl<T: Copy> Reloadable<T> {
    /// Returns the current value.
    pub fn get(&self) -> T {
        self.0.load()
    }

    /// Replaces the value.
    pub fn set(&self, value: T) {
        self.0.store(value);
    }
}

impl<T: Copy> From<T> for Reloadable<T> {
    fn from(value: T) -> Reloadable<T> {
        Reloadable(AtomicCell::new(value))
    }
}

impl<T: Copy> Clone for Reloadable<T> {
    fn clone(&self) -> Reloadable<T> {
        self.get().into()
    }
}
