//! Maintenance of a node's data: commit log archiving, folding of collections, scrubs, automatic snapshots and
//! checkpoints of the Merkle trees.

pub(crate) mod archive;
pub mod auto_snapshot;
pub mod scrub;
pub mod snapshot_metadata;

use dunlin_replication::coordinator::Coordinator;
use dunlin_storage::EngineError;
use dunlin_store::{StoreHandle, run_job};
use dunlin_types::runtime::SharedRuntime;
use dunlin_types::{LogLimiter, Micros, TableId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Ratio of the pauses of the background search to its work.
const FOLD_PAUSE_FACTOR: u32 = 20;
/// Minimum interval between two checks of the purge horizons.
const FOLD_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// Folds collections as the purge horizons advance, until the task is aborted (`docs/decisions/folding.md`).
pub(crate) async fn fold_loop(coordinator: Coordinator) {
    let core = coordinator.core();
    let mut folded_until = BTreeMap::new();
    loop {
        core.runtime.sleep(FOLD_INTERVAL_MIN.max(core.config.repair.purge_margin / 4)).await;
        // Rebuilt in every round, so that it forgets dropped tables and lost vnodes.
        let view = core.views.load();
        let previous = std::mem::take(&mut folded_until);
        for table in view.tables().filter(|table| table.def.has_multi_cell_columns()) {
            for vnode in view.owned(table) {
                let id = (table.def.id, vnode.range.first);
                let after = previous.get(&id).copied().unwrap_or_default();
                let until = coordinator.fold_vnode(&table.def, vnode.range, after, FOLD_PAUSE_FACTOR).await;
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

/// Interval between checkpoints of the Merkle trees, and thus the most work of repair that a crash discards.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum interval between two warnings about failed checkpoints.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Saves changed Merkle trees periodically, until the future is dropped. Flushes and compactions write their own
/// checkpoints.
pub(crate) async fn save_trees_loop(store: Arc<StoreHandle>, runtime: SharedRuntime) {
    let mut log_limiter = LogLimiter::every(LOG_INTERVAL);
    loop {
        save_trees(&store, || log_limiter.record(runtime.mono()).is_some()).await;
        runtime.sleep(CHECKPOINT_INTERVAL).await;
    }
}

/// Saves the trees that have changed, and logs each failure for which `should_log` returns `true`. A failure only
/// means that a restart may have to read their data again.
pub(crate) async fn save_trees(store: &StoreHandle, mut should_log: impl FnMut() -> bool) {
    // One job per table, so that flushes can run in between. If the store rejects the job, the table stays due.
    for table in store.engine().tables_to_checkpoint() {
        if let Ok(Err(error)) = run_job(store, move |engine| engine.checkpoint(table)).await
            && !matches!(error, EngineError::UnknownTable(_))
            && should_log()
        {
            tracing::warn!(
                %table,
                %error,
                "failed to save the Merkle trees; after a restart, repair may have to read the table again"
            );
        }
    }
}
