//! Counters that the engine updates as it works and reports in its statistics.

use std::sync::atomic::AtomicU64;

/// Counters of background work.
#[derive(Default)]
pub(crate) struct EngineCounters {
    pub(crate) flushes: AtomicU64,
    pub(crate) bytes_flushed: AtomicU64,
    pub(crate) compactions: AtomicU64,
    pub(crate) bytes_compacted: AtomicU64,
    pub(crate) compactions_deferred: AtomicU64,
    pub(crate) checkpoints_failed: AtomicU64,
}
