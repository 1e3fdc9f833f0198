//! State of the preallocation of spare segment files.

use super::segment::SegmentFile;
use crate::fs::AlignedBuffer;

/// First id of preallocated spare files, chosen so that their ids never collide with segment ids.
pub(super) const PREPARED: u64 = 1 << 63;

/// State of commit log segment recycling and preallocation. It has its own lock, so appends and commits
/// continue during that work.
#[derive(Default)]
pub(super) struct Housekeeping {
    pub(super) preparing: Option<PendingSpare>,
    /// Number of the last preallocated spare file.
    pub(super) last: u64,
}

/// Spare file that is being zero-filled.
pub(super) struct PendingSpare {
    pub(super) id: u64,
    pub(super) file: SegmentFile,
    pub(super) zeros: AlignedBuffer,
}

impl Housekeeping {
    pub(super) fn new(spares: &[u64]) -> Housekeeping {
        let last = spares.iter().filter(|&&id| id >= PREPARED).max().map_or(0, |id| id - PREPARED);
        Housekeeping { preparing: None, last }
    }
}
