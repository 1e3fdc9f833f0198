//! Checkpoints of the observer's state on request.

use super::Engine;
use super::table::LsmTable;
use crate::error::EngineError;
use crate::observer::ObserverState;
use dunlin_types::TableId;
use std::sync::atomic::Ordering;

impl Engine {
    /// Returns the tables for which [`Engine::checkpoint`] would save something new. Never blocks.
    pub fn tables_to_checkpoint(&self) -> Vec<TableId> {
        let Some(observer) = &self.options.observer else { return Vec::new() };
        let is_due = |table: &LsmTable| match observer.state(table.id) {
            ObserverState::Empty => false,
            _ if table.state().sstables.iter().next().is_none() => false,
            ObserverState::Saved => table.checkpoint_due.load(Ordering::Relaxed),
            ObserverState::Unsaved => true,
        };
        self.tables.load().values().filter(|table| is_due(table)).map(|table| table.id).collect()
    }

    /// Commits the log and durably saves the state of the [`TableObserver`](crate::TableObserver) for a
    /// table. Does nothing if the observer has no state for the table, or if the table has no SSTables and is thus
    /// read from memory.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, the commit log is closed, or I/O fails.
    pub fn checkpoint(&self, table: TableId) -> Result<(), EngineError> {
        self.table(table)?.checkpoint(&self.job_context().table_io())
    }
}
