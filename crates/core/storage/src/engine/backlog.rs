//! The work that flushes and compactions have yet to do, and how much can be written before it stops writes.

use super::Engine;
use super::table::LsmTable;
use dunlin_types::TableId;
use std::sync::atomic::Ordering;

/// Distance from one of the limits at which writes are rejected, in bytes of memtables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Headroom {
    /// Bytes that can still be written, if no flush or compaction ends meanwhile.
    pub bytes: u64,
    /// Headroom below which flushes or compactions count as behind. One of them is then due.
    pub threshold: u64,
}

impl Headroom {
    /// Returns whether the headroom is below its threshold.
    pub fn is_low(self) -> bool {
        self.bytes < self.threshold
    }
}

/// Flush and compaction backlog of one table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backlog {
    /// Number of level 0 SSTables awaiting compaction.
    pub sstables: usize,
    /// Number of level 0 SSTables at which writes are rejected.
    pub sstables_max: usize,
    /// Number of immutable memtables awaiting a flush.
    pub memtables: usize,
    /// Distance from the limit on the size of the memtables of all tables.
    pub memory: Headroom,
    /// Distance from the limit on the table's immutable memtables.
    pub flushes: Headroom,
    /// Distance from the limit on the table's SSTables. Its memtables count as future SSTables.
    pub compactions: Headroom,
}

impl Backlog {
    /// Returns whether writes are near a limit, and should be slowed down.
    pub fn is_behind(&self) -> bool {
        self.memory.is_low() || self.flushes.is_low() || self.compactions.is_low()
    }
}

impl Engine {
    /// Returns the backlog of a table, or `None` if it does not exist. Takes no lock, and is fast enough for every write.
    #[inline]
    pub fn backlog(&self, table: TableId) -> Option<Backlog> {
        self.tables.load().get(&table).map(|table| self.backlog_of(table))
    }

    fn backlog_of(&self, table: &LsmTable) -> Backlog {
        let options = &self.options;
        let state = table.peek_state();
        let memtables = state.frozen.len();
        let mut sstables = state.level0_backlog();
        // Corrupt SSTables do not count: compaction cannot remove them. They are looked for only where that matters.
        if sstables + memtables >= options.compaction.level0_max / 2 {
            sstables = sstables.min(state.sstables.intact_level0().count());
        }

        let active_bytes = state.active.bytes().min(options.memtable_bytes);
        let bytes_of = |memtables: usize| options.memtable_bytes.saturating_mul(memtables as u64);
        let below = |count_max: usize, count: usize| Headroom {
            bytes: bytes_of(count_max.saturating_sub(count)).saturating_sub(active_bytes),
            threshold: bytes_of(count_max / 2),
        };
        Backlog {
            sstables,
            sstables_max: options.compaction.level0_max,
            memtables,
            memory: Headroom {
                bytes: options
                    .memtables_bytes_max
                    .saturating_sub(self.memtable_bytes.load(Ordering::Relaxed)),
                // With many tables, flushes begin only when half of the memory is used.
                threshold: options.memtables_bytes_max / 8 * 3,
            },
            flushes: below(options.compaction.frozen_max, memtables),
            compactions: below(options.compaction.level0_max, sstables + memtables),
        }
    }
}
