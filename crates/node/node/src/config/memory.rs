//! The division of `node.memory` among the node's components.

use super::{Config, Size};

/// Least value of `node.memory`.
pub const MEMORY_MIN: Size = Size::mib(128);
/// Memory of a node whose `node.memory` is 0, and whose machine is not known.
const MEMORY_ASSUMED: Size = Size::mib(8 << 10);
/// Bytes of `node.memory` for which a node accepts one client connection.
const MEMORY_PER_CONNECTION: usize = 128 << 10;
/// Bytes of `node.memory` for which a node executes one statement at a time.
const MEMORY_PER_STATEMENT: usize = 256 << 10;

/// The most memory that each component may use.
///
/// The shares add up to `node.memory`, and connections may take a further quarter. Only the block cache is full in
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
    /// Records that wait to be written to the commit log.
    pub log_buffer: Size,
    /// Large results of the read threads that their workers have not taken yet.
    pub undelivered: Size,
    /// Prepared statements. Each worker keeps copies of an eighth.
    pub prepared: Size,
    /// Request ids of recent writes.
    pub request_ids: Size,
}

impl Config {
    /// Returns `node.memory`, or what is assumed if that is not known.
    pub fn memory(&self) -> Size {
        if self.node.memory.0 == 0 { MEMORY_ASSUMED } else { self.node.memory }
    }

    /// Returns `limits.connections`, or less if the memory does not suffice for their buffers.
    pub fn connections_max(&self) -> usize {
        self.limits.connections.min(self.memory().to_usize() / MEMORY_PER_CONNECTION)
    }

    /// Returns the size of the input, and again of the output, that a client connection may buffer outside the shares.
    pub fn connection_buffer_size(&self) -> usize {
        (self.memory().to_usize() / 16 / self.connections_max().max(1)).clamp(16 << 10, 64 << 10)
    }

    /// Returns `limits.statements`, or less if the memory does not suffice for so many small ones and their queue.
    pub fn statements_max(&self) -> usize {
        self.limits.statements.min(self.memory().to_usize() / MEMORY_PER_STATEMENT)
    }

    /// Returns the components' shares of `node.memory`. A size in `[storage]` that is not 0 takes the place of its share.
    pub fn memory_shares(&self) -> MemoryShares {
        let or = |set: Size, default: Size| if set.0 == 0 { default } else { set };
        let memory = self.memory();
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
            log_buffer: share(4, 128),
            undelivered: share(2, 128),
            prepared: share(1, 32),
            request_ids: share(2, 46),
        }
    }

    /// Returns `limits.statement_size_max`, or less if the memory for received statements does not suffice for two.
    pub fn statement_size_max(&self) -> Size {
        self.limits.statement_size_max.min(Size(self.memory_shares().input.0 / 2))
    }
}

impl MemoryShares {
    /// Returns the memory in use if every component is at its limit.
    pub fn total(&self) -> Size {
        let storage = self.block_cache.0 + self.memtables.0 + self.memtable.0 + self.trees.0;
        let requests = 3 * self.input.0 + self.work.0 * 3 / 2 + self.unsent.0 + 2 * self.records.0;
        let buffers = self.log_buffer.0 + self.undelivered.0 + self.pending_hints.0;
        let caches = self.prepared.0 + self.request_ids.0 + self.hint_index.0 + self.batch_log.0;
        Size(storage + requests + buffers + caches)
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
    fn shares_and_connections_fit_in_the_memory() {
        for mib in [128, 512, 777, 2048, 65_536, 1 << 24] {
            let config = with_memory(mib);
            assert_eq!(config.validate(), Ok(()));
            assert!(config.memory_shares().total() <= Size::mib(mib), "{mib} MiB");
            let buffers = 2 * config.connections_max() * config.connection_buffer_size();
            assert!(buffers <= config.memory().to_usize() / 4, "{mib} MiB");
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
