//! Scheduling of the folding of collections (`docs/decisions/folding.md`).

use dunlin_replication::coordinator::Coordinator;
use dunlin_types::{Micros, TableId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Ratio of the pauses of the background search to its work.
const PAUSE_FACTOR: u32 = 20;
/// Minimum interval between two checks of the purge horizons.
const INTERVAL_MIN: Duration = Duration::from_millis(500);

/// Folds collections as the purge horizons advance, until the task is aborted.
pub(crate) async fn run(coordinator: Coordinator) {
    let core = coordinator.core();
    let mut folded_until = BTreeMap::new();
    loop {
        core.runtime.sleep(INTERVAL_MIN.max(core.config.repair.purge_margin / 4)).await;
        // Rebuilt in every round, so that it forgets dropped tables and lost vnodes.
        let view = core.views.load();
        let previous = std::mem::take(&mut folded_until);
        for table in view.tables().filter(|table| table.def.has_multi_cell_columns()) {
            for vnode in view.owned(table) {
                let id = (table.def.id, vnode.range.first);
                let after = previous.get(&id).copied().unwrap_or_default();
                let until = coordinator.fold_vnode(&table.def, vnode.range, after, PAUSE_FACTOR).await;
                folded_until.insert(id, until.unwrap_or(after));
            }
            core.runtime.yield_now().await;
        }
    }
}

/// Folds the collections of some tables without pauses, before an operator's compaction. Skips the vnodes that
/// cannot be folded now.
pub async fn fold_tables(coordinator: Coordinator, tables: Vec<TableId>) {
    let view = coordinator.core().views.load();
    for id in tables {
        let Some(table) = view.table(id) else { continue };
        for vnode in view.owned(table) {
            coordinator.fold_vnode(&table.def, vnode.range, Micros(0), 0).await;
        }
    }
}
