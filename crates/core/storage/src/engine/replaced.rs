//! Tables whose manifest or SSTable was replaced by another copy of it (invariant R15).

use super::Engine;
use super::version_edit::VersionEdit;
use crate::error::EngineError;
use crate::manifest::{self, Removals};
use crate::quarantine::quarantine;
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
    /// the cursors of the table's changes. SSTables that the manifest does not list are moved to `quarantine/`: they
    /// may be newer than it, and have the only copy of their data.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, an SSTable cannot be moved, or the manifest cannot be written.
    pub fn accept_replaced(&self, table: TableId, random: u64) -> Result<(), EngineError> {
        let table = self.table(table)?;
        for file in manifest::list(&*self.fs, &table.dir)? {
            let path = format!("{}/{}", table.dir, file.name);
            let is_sstable = path.ends_with(".sst") && manifest::table_of(&file.name) == Some(table.id);
            if is_sstable && !table.state().sstables.all().any(|listed| listed.path == path) {
                let what =
                    format!("move the unlisted SSTable {path} to quarantine/ (move it elsewhere yourself)");
                let moved = quarantine(&*self.fs, &path).and_then(|_| self.fs.remove(&path));
                moved.map_err(|e| EngineError::io(what, &e))?;
            }
        }

        let edit = VersionEdit {
            removed: &[TokenRange::ALL],
            removals: Removals { losses: random, ..Removals::default() },
            ..VersionEdit::default()
        };
        table.publish(&self.job_context(), edit)?;
        table.is_replaced.store(false, Ordering::Relaxed);
        Ok(())
    }
}
