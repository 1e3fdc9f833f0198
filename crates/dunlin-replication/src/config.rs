//! Replication and repair settings, supplied by the server.

use crate::reloadable::Reloadable;
use std::time::Duration;

/// Settings for coordinating and serving requests.
#[derive(Clone, Debug)]
pub struct ReplicationConfig {
    /// Speculative retry delay: a read queries one more replica if a response takes longer than this.
    pub speculative_after: Duration,
    /// Budget for speculative reads, as a percentage of all reads.
    pub speculative_budget_percent: u64,
    /// Number of request ids that a replica remembers in order to recognise retried writes. Must exceed the
    /// number of writes that can arrive while one message is in flight.
    pub idempotency_cache_max: usize,
    /// Approximate maximum size in bytes of the scan page returned by one replica.
    pub scan_page_bytes: u32,
    /// Retry delay that an OVERLOADED error suggests to the client.
    pub retry_after: Duration,
    /// Length of the period whose range tombstones share a record, as a power of two of microseconds.
    pub tombstone_period_bits: u32,
    /// Minimum number of deleted or expired elements for which a collection is folded.
    pub fold_elements_min: usize,
    /// Repair and range transfer settings.
    pub repair: RepairConfig,
}

impl Default for ReplicationConfig {
    fn default() -> Self {
        ReplicationConfig {
            speculative_after: Duration::from_millis(50),
            speculative_budget_percent: 5,
            idempotency_cache_max: 262_144,
            scan_page_bytes: 1 << 20,
            retry_after: Duration::from_millis(100),
            tombstone_period_bits: dunlin_types::partition::key::PERIOD_BITS,
            fold_elements_min: 64,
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
    /// Timeout for one repair request. It is long because the peer may have to read a whole range to respond.
    pub timeout: Duration,
    /// Maximum number of records that repair reads from the local store at a time.
    pub page_records: usize,
    /// Approximate maximum number of bytes that repair reads from the local store at a time.
    pub page_bytes: usize,
    /// Pause between two pages while building a Merkle tree, in addition to any throttling for client load.
    /// It does not apply within a wide partition.
    pub page_pause: Duration,
    /// Base-2 logarithm of the average number of rows in a chunk, the unit in which a wide partition is hashed and
    /// compared. A partition is wide from four times as many rows. Nodes need not have the same value.
    pub chunk_bits: u32,
    /// Delay before a failed repair or transfer step is retried.
    pub retry_pause: Duration,
    /// Safety margin for purging tombstones, in addition to the table's `gc_grace`. Must exceed the maximum
    /// lifetime of a message plus the maximum clock error.
    pub purge_margin: Duration,
    /// Time within which every cached Merkle tree leaf is read again. Zero disables this verification.
    pub verify_interval: Duration,
}

impl Default for RepairConfig {
    fn default() -> Self {
        RepairConfig {
            interval: Duration::from_secs(600).into(),
            timeout: Duration::from_secs(120),
            page_records: 512,
            page_bytes: 256 << 10,
            page_pause: Duration::from_millis(1),
            chunk_bits: 8,
            retry_pause: Duration::from_millis(300),
            purge_margin: Duration::from_secs(240),
            verify_interval: Duration::from_secs(7 * 24 * 3600),
        }
    }
}
