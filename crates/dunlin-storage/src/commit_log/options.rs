//! Sizes of commit log segments and blocks.

use super::segment::{BLOCK_BYTES_MAX, BLOCK_BYTES_MIN};
use crate::options::{EngineOptions, Stopwatch};

/// Maximum segment size, chosen so that all records of a segment fit into one frame.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// Maximum step by which a segment that was not preallocated is extended, so that most synced writes go to
/// previously written space.
const GROWTH_BYTES_MAX: u64 = 1 << 20;

/// Commit log settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogOptions {
    pub(crate) segment_bytes: u64,
    /// Frame alignment in bytes. Direct I/O is not used on a disk that needs a larger alignment.
    pub(crate) block_bytes: u64,
    pub(crate) spares_max: usize,
    /// Position that all new records must follow.
    pub(crate) start_min: u64,
    pub(crate) stopwatch: Option<Stopwatch>,
}

impl LogOptions {
    /// Extracts the commit log settings from the engine options.
    pub(crate) fn from_engine(options: &EngineOptions) -> LogOptions {
        LogOptions {
            segment_bytes: options.log_segment_bytes,
            block_bytes: options.log_block_bytes,
            spares_max: options.log_spares_max,
            start_min: 0,
            stopwatch: options.stopwatch,
        }
    }

    /// Clamps and rounds the sizes to valid values.
    pub(super) fn rounded(self) -> LogOptions {
        let block_bytes = self.block_bytes.clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX).next_power_of_two();
        let segment_bytes = self.segment_bytes.clamp(2 * block_bytes, SEGMENT_BYTES_MAX);
        LogOptions { block_bytes, segment_bytes, ..self }
    }

    /// Returns the size to which spare files are preallocated. It exceeds `segment_bytes` because the last
    /// frame may extend past that limit.
    pub(super) fn file_bytes(&self) -> u64 {
        (self.segment_bytes + self.segment_bytes / 64).next_multiple_of(self.block_bytes)
    }

    pub(super) fn growth_bytes(&self) -> u64 {
        (self.segment_bytes / 64).clamp(self.block_bytes, GROWTH_BYTES_MAX).next_multiple_of(self.block_bytes)
    }
}
