//! The consistency levels at which a restore or bulk load reads and writes single records.
//!
//! It uses all replicas for as long as they respond. Restored records get no hints, so a lower level from the start
//! would leave a slow replica behind.

use super::error::{RestoreWriteError, replaced_error};
use dunlin_peers::view::{TableView, View};
use dunlin_ring::too_few_nodes;
use dunlin_types::{Consistency, TableDef};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Levels in descending order, of which one is given up for good when it fails.
pub(super) struct DescendingLevels {
    levels: Vec<Consistency>,
    /// Position of the first level that has not failed.
    current: AtomicUsize,
    /// The reason why the first level failed, if it has.
    pub failure: OnceLock<String>,
}

impl DescendingLevels {
    /// Returns the levels down to `least`, for a table of `view`.
    pub fn new(view: &View, table: &TableDef, least: Consistency) -> DescendingLevels {
        let highest = if lacks_nodes(view, table) { Consistency::Quorum } else { Consistency::All };
        let mut levels = if least == Consistency::All { vec![least] } else { vec![highest, least] };
        levels.dedup();
        DescendingLevels { levels, current: AtomicUsize::new(0), failure: OnceLock::new() }
    }

    /// Returns the level that includes all replicas.
    pub fn highest(&self) -> Consistency {
        self.levels[0]
    }

    /// Runs an idempotent operation at the highest level at which enough replicas respond.
    pub async fn run<T, F: Future<Output = Result<T, RestoreWriteError>>>(
        &self,
        operation: impl Fn(Consistency) -> F,
    ) -> Result<T, RestoreWriteError> {
        let mut at = self.current.load(Ordering::Relaxed);
        loop {
            match operation(self.levels[at]).await {
                Err(RestoreWriteError::Unacknowledged(reason)) if at + 1 < self.levels.len() => {
                    at += 1;
                    self.current.fetch_max(at, Ordering::Relaxed);
                    self.failure.get_or_init(|| reason);
                }
                outcome => return outcome,
            }
        }
    }
}

/// Returns whether the keyspace of a table has more replicas than nodes.
pub(super) fn lacks_nodes(view: &View, table: &TableDef) -> bool {
    let found = view.keyspace(&table.keyspace).zip(view.newest_layout());
    found.is_some_and(|(keyspace, layout)| !too_few_nodes(&keyspace.def.replication, layout).is_empty())
}

/// Returns a table as `view` has it, or the error of a restore whose table is gone.
pub(super) fn current_table<'v>(
    view: &'v View,
    table: &TableDef,
) -> Result<&'v TableView, RestoreWriteError> {
    let name = || format!("{}.{}", table.keyspace, table.name);
    view.table(table.id).ok_or_else(|| RestoreWriteError::Incompatible(replaced_error(&name())))
}

/// Returns the error for owners that `level` needs. Each of the `reasons` is a sentence about one of them.
pub(super) fn absent_owners(what: &str, level: Consistency, reasons: &[String]) -> RestoreWriteError {
    RestoreWriteError::Unacknowledged(format!(
        "cannot {what} at {level}: {}. Start or reconnect each such node, or replace it if it is lost",
        reasons.join("; ")
    ))
}
