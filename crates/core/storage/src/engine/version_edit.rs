//! Changes to the set of a table's SSTables.

use super::state::{FrozenMemtable, LsmState};
use crate::commit_log::CommitLog;
use crate::compaction::purge::PurgeRule;
use crate::manifest::Removals;
use crate::sstable::SsTable;
use dunlin_types::TokenRange;
use std::sync::Arc;

/// Atomic change to a table's set of SSTables.
#[derive(Default)]
pub(crate) struct VersionEdit<'a> {
    /// SSTables to add, with their levels. One that is also an input only changes level.
    pub(crate) outputs: Vec<(u8, Arc<SsTable>)>,
    /// SSTables to remove from the table and delete.
    pub(crate) inputs: &'a [Arc<SsTable>],
    /// Memtable that was flushed to the outputs; always the oldest one.
    pub(crate) flushed: Option<&'a FrozenMemtable>,
    /// Rule by which tombstones and expired values were dropped from the outputs, if any.
    pub(crate) purged: Option<&'a PurgeRule>,
    /// Token ranges in which the outputs may lack other records of the inputs, or have new ones.
    pub(crate) removed: &'a [TokenRange],
    /// Purges and losses of this edit.
    pub(crate) removals: Removals,
    /// The table's new note, if `removed` is not empty. Other edits keep the note.
    pub(crate) note: &'a [u8],
}

impl VersionEdit<'_> {
    /// Checks, in debug builds, that the edit may be applied to `present`.
    pub(super) fn debug_assert_valid(&self, present: &LsmState, log: &CommitLog) {
        let is_input = |sstable: &Arc<SsTable>| self.inputs.iter().any(|input| Arc::ptr_eq(input, sstable));
        let kept = || present.sstables.iter().filter(|(_, sstable)| !is_input(sstable));
        debug_assert_eq!(
            kept().count() + self.inputs.len(),
            present.sstables.len(),
            "compacting an SSTable that has left the table would bring back what was removed from it"
        );
        for (number, (level, output)) in self.outputs.iter().enumerate() {
            let others = || kept().chain(self.outputs[..number].iter().map(|(level, other)| (*level, other)));
            debug_assert!(
                others().all(|(_, other)| other.sequence != output.sequence),
                "a manifest lists each sequence number once"
            );
            debug_assert!(
                *level == 0
                    || !others().any(|(at, other)| at == *level && other.tokens().overlaps(output.tokens())),
                "the SSTables of level {level} must be disjoint"
            );
            debug_assert!(
                self.flushed.is_none() || output.statistics.changed_max <= log.durable(),
                "invariant D1: reads of SSTables do not wait, so a flushed write must be durable in the log"
            );
        }
        debug_assert!(
            self.removals.losses == 0 || !self.removed.is_empty(),
            "invariant R9: an edit that loses records evicts their Merkle trees"
        );
    }
}
