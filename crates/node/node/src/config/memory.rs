//! The division of `node.memory` among the node's components.

use super::{Config, Size};

/// Least value of `node.memory`.
pub const MEMORY_MIN: Size = Size::mib(128);
/// Memory of a node whose `node.memory` is 0, and whose machine is not known.
const MEMORY_ASSUMED: Size = Size::mib(8 << 10);

/// The most memory that each component may use.
///
/// The shares leave an eighth of `node.memory` for what has no limit of its own. Only the block cache is full in
/// normal operation, so most of the memory is then left to the page cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryShares {
    /// The block cache, including indexes and Bloom filters.
    pub block_cache: Size,
    /// All memtables.
    pub memtables: Size,
    /// One memtable. As much again is kept for reuse after a flush.
    pub memtable: Size,
    /// Partly received statements, for each of the three client ports.
    pub input: Size,
    /// Large statements and results in progress. Half as much again may wait in the queues of native connections.
    pub work: Size,
    /// Responses that clients have not read.
    pub unsent: Size,
    /// Large records of reads that wait for other replicas, and again those of responses to other nodes.
    pub records: Size,
    /// Hints that are not written yet.
    pub pending_hints: Size,
    /// The index of the hints that count towards sloppy quorums.
    pub hint_index: Size,
    /// The batch log.
    pub batch_log: Size,
    /// The Merkle trees, with the chunks of wide partitions.
    pub trees: Size,
}

impl Config {
    /// Returns the components' shares of `node.memory`. A size in `[storage]` that is not 0 takes the place of its share.
    pub fn memory_shares(&self) -> MemoryShares {
        let or = |set: Size, default: Size| if set.0 == 0 { default } else { set };
        let memory = or(self.node.memory, MEMORY_ASSUMED);
        // Beyond `mib_max`, more memory is of no use to a component.
        let share = |sixty_fourths: u64, mib_max| Size(memory.0 / 64 * sixty_fourths).min(Size::mib(mib_max));

        let storage = &self.storage;
        let two_memtables = Size(storage.memtable_size.0.saturating_mul(2));
        let memtables = or(storage.memtables_size_max, share(12, 512).max(two_memtables));
        MemoryShares {
            block_cache: or(storage.block_cache_size, share(16, 1 << 20)),
            memtables,
            memtable: or(storage.memtable_size, Size(memtables.0 / 4).min(Size::mib(64))),
            input: share(2, 512),
            work: share(4, 512),
            unsent: share(4, 512),
            records: share(1, 256),
            pending_hints: share(2, 64),
            hint_index: share(2, 256),
            batch_log: share(1, 128),
            trees: share(1, 97),
        }
    }

    /// Returns `limits.statement_size_max`, or less if the memory for received statements does not suffice. The buffer
    /// of a statement grows by doubling.
    pub fn statement_size_max(&self) -> Size {
        self.limits.statement_size_max.min(Size(self.memory_shares().input.0 / 2))
    }
}

impl MemoryShares {
    /// Returns the memory in use if every component is at its limit.
    pub fn total(&self) -> Size {
        let storage = self.block_cache.0 + self.memtables.0 + self.memtable.0 + self.trees.0;
        let requests = 3 * self.input.0 + self.work.0 * 3 / 2 + self.unsent.0 + 2 * self.records.0;
        Size(storage + requests + self.pending_hints.0 + self.hint_index.0 + self.batch_log.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_memory(mib: u64) -> Config {
        let mut config = Config::default();
        config.node.memory = Size::mib(mib);
        config
    }

    #[test]
    fn shares_leave_an_eighth_of_the_memory() {
        for mib in [128, 512, 777, 2048, 65_536, 1 << 24] {
            let config = with_memory(mib);
            assert_eq!(config.validate(), Ok(()));
            assert!(config.memory_shares().total() <= Size::mib(mib * 7 / 8), "{mib} MiB");
        }
    }

    #[test]
    fn storage_sizes_take_the_place_of_their_shares() {
        let sizes = |block_cache, memtables, memtable| {
            let mut config = with_memory(512);
            config.storage.block_cache_size = Size::mib(block_cache);
            config.storage.memtables_size_max = Size::mib(memtables);
            config.storage.memtable_size = Size::mib(memtable);
            let shares = config.memory_shares();
            [shares.block_cache, shares.memtables, shares.memtable].map(|size| size.0 >> 20)
        };
        assert_eq!(sizes(0, 0, 0), [128, 96, 24]);
        assert_eq!(sizes(16, 40, 0), [16, 40, 10]);
        assert_eq!(sizes(0, 0, 100), [128, 200, 100]);
    }
}
