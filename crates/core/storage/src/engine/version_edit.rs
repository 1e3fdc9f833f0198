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
    /// Asserts that the edit may be applied to `present`.
    pub(super) fn assert_valid(&self, present: &LsmState, log: &CommitLog) {
        let is_input = |sstable: &Arc<SsTable>| self.inputs.iter().any(|input| Arc::ptr_eq(input, sstable));
        let mut listed: Vec<_> = present.sstables.iter().filter(|(_, sstable)| !is_input(sstable)).collect();
        assert_eq!(
            listed.len() + self.inputs.len(),
            present.sstables.len(),
            "compacting an SSTable that has left the table would bring back what was removed from it"
        );
        assert!(
            self.removals.losses == 0 || !self.removed.is_empty(),
            "invariant R9: an edit that loses records evicts their Merkle trees"
        );

        for (level, output) in &self.outputs {
            assert!(
                listed.iter().all(|(_, other)| other.sequence != output.sequence),
                "a manifest lists each sequence number once"
            );
            // The bounds come from the files. A release moves an SSTable that overlaps to level 0 instead.
            debug_assert!(
                *level == 0
                    || !listed
                        .iter()
                        .any(|(at, other)| at == level && other.tokens().overlaps(output.tokens())),
                "the SSTables of level {level} must be disjoint"
            );
            listed.push((*level, output));
        }

        if let Some(flushed) = self.flushed {
            assert!(
                present.frozen.first().is_some_and(|oldest| Arc::ptr_eq(&oldest.memtable, &flushed.memtable)),
                "memtables must be flushed in commit log order"
            );
            assert!(
                self.outputs.iter().all(|(_, output)| output.statistics.changed_max <= log.durable()),
                "invariant D1: reads of SSTables do not wait, so a flushed write must be durable in the log"
            );
        }
    }
}
