//! Tables whose manifest or SSTable was replaced by another copy of it (invariant R15).

use super::Engine;
use super::table::VersionEdit;
use crate::error::EngineError;
use crate::manifest::Removals;
use dunlin_types::{TableId, TokenRange};
use std::sync::atomic::Ordering;

impl Engine {
    /// Returns the tables whose files, when the engine opened, were not those that it had last written. They may lack
    /// any write or tombstone. Record that durably and call [`Engine::accept_replaced`] before any flush or compaction.
    pub fn replaced_tables(&self) -> Vec<TableId> {
        let tables = self.tables.load();
        tables
            .values()
            .filter(|table| table.is_replaced.load(Ordering::Relaxed))
            .map(|table| table.id)
            .collect()
    }

    /// Makes the present files of a replaced table its own, durably. `random` is a random number, which invalidates
    /// the cursors of the table's changes.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist or its manifest cannot be written.
    pub fn accept_replaced(&self, table: TableId, random: u64) -> Result<(), EngineError> {
        let table = self.table(table)?;
        let edit = VersionEdit {
            outputs: Vec::new(),
            inputs: &[],
            flushed: None,
            purged: None,
            removed: &[TokenRange::ALL],
            removals: Removals { losses: random, ..Removals::NONE },
        };
        table.publish(&self.job_context(), edit)?;
        table.is_replaced.store(false, Ordering::Relaxed);
        Ok(())
    }
}
