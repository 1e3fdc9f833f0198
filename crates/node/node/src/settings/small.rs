//! The sizes of a simulated node. They are small, so that a simulation reaches every size limit.

use crate::config::Config;
use dunlin_peers::config::{RepairConfig, ReplicationConfig};
use dunlin_storage::EngineOptions;

/// Factor by which the block cache is smaller than the configured one.
const CACHE_DIVISOR: u64 = 256;

pub(super) fn engine(config: &Config) -> EngineOptions {
    let small = EngineOptions::small();
    let block_cache_bytes = small.block_cache_bytes.min(config.memory_shares().block_cache.0 / CACHE_DIVISOR);
    EngineOptions { block_cache_bytes, slice_tombstone_bytes: 64, ..small }
}

pub(super) fn replication() -> ReplicationConfig {
    ReplicationConfig {
        // Periods of two seconds.
        tombstone_period_bits: 21,
        scan_page_bytes: 1024,
        fold_elements_min: 1,
        repair: RepairConfig {
            // Chunks of two rows.
            chunk_bits: 1,
            page_records: 16,
            stream_page_bytes: 4 << 10,
            ..RepairConfig::default()
        },
        ..ReplicationConfig::default()
    }
}
