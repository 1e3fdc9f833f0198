//! The thresholds of free disk space below which a node rejects client writes and hints.

use dunlin_storage::fs::Space;

/// Upper bound of [`margin_bytes`], so that a large disk with room for many flushes does not count as full.
const MARGIN_BYTES_MAX: u64 = 4 << 30;

/// Returns the space that client writes leave free for deletions, flushes and repair: 5 % of the disk, at most 4 GiB.
pub fn margin_bytes(space: Space) -> u64 {
    (space.total_bytes / 20).min(MARGIN_BYTES_MAX)
}

/// Returns whether a node rejects client writes, both as an owner and as a fallback replica.
pub fn is_full(space: Space) -> bool {
    space.free_bytes < margin_bytes(space)
}

/// Returns whether the disk is full, or within a quarter of the margin of that. A node then stores only counted hints,
/// so that those which repair can replace do not make it reject writes.
pub fn is_nearly_full(space: Space) -> bool {
    space.free_bytes < margin_bytes(space) * 5 / 4
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_are_a_share_of_a_small_disk_and_fixed_on_a_large_one() {
        for (total_bytes, full, nearly_full) in [(1600, 80, 100), (250 << 30, 4 << 30, 5 << 30)] {
            let with = |free_bytes| Space { total_bytes, free_bytes };
            assert_eq!([full - 1, full].map(with).map(is_full), [true, false]);
            assert_eq!([nearly_full - 1, nearly_full].map(with).map(is_nearly_full), [true, false]);
        }
    }
}
