//! Maintenance of a node's data: commit log archiving, folding of collections, scrubs, automatic snapshots,
//! restores of tables and checkpoints of the Merkle trees.

pub mod auto_snapshot;
pub mod last_backup;
pub mod reset;
pub mod restore;
pub mod scrub;
pub mod snapshot_metadata;

use crate::config::Config;
use dunlin_local_replica::{StoreHandle, run_job};
use dunlin_replication::coordinator::Coordinator;
use dunlin_replication::readiness::Readiness;
use dunlin_replication::view::View;
use dunlin_replication::view::current::Views;
use dunlin_storage::{Engine, EngineError};
use dunlin_types::cluster_time::ClusterTime;
use dunlin_types::runtime::{SharedRuntime, blocking};
use dunlin_types::{LogLimiter, Micros, NotReadyReason, TableId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Ratio of the pauses of the background search to its work.
const FOLD_PAUSE_FACTOR: u32 = 20;
/// Number of checks of the purge horizons in one purge margin.
const FOLD_CHECKS_PER_MARGIN: u32 = 4;
/// Minimum interval between two checks of the purge horizons.
const FOLD_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// Folds collections as the purge horizons advance, until the task is aborted (`design/decisions/folding.md`).
pub(crate) async fn fold_loop(coordinator: Coordinator) {
    let core = coordinator.core();
    let mut folded_until = BTreeMap::new();
    loop {
        core.runtime.sleep(FOLD_INTERVAL_MIN.max(core.time.bounds.margin / FOLD_CHECKS_PER_MARGIN)).await;
        // Rebuilt in every round, so that it forgets dropped tables and lost vnodes.
        let view = core.views.load();
        let previous = std::mem::take(&mut folded_until);
        // Progress that lies in the future was made while the clocks were ahead.
        let now = core.runtime.wall();
        for table in view.tables().filter(|table| table.def.is_folded()) {
            for vnode in view.owned(table) {
                let id = (table.def.id, vnode.range.first);
                let after = previous.get(&id).copied().filter(|after| *after <= now).unwrap_or_default();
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
        let Some(table) = view.table(id).filter(|table| table.def.is_folded()) else { continue };
        for vnode in view.owned(table) {
            coordinator.fold_vnode(&table.def, vnode.range, Micros(0), 0).await;
        }
    }
}

/// Interval between checkpoints of the Merkle trees, and thus the most work of repair that a crash discards.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum interval between two warnings about failed checkpoints, or about the archive.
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

/// Interval between writes to the commit log archive, chosen so that every second has at least one archive
/// chunk.
const ARCHIVE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum time for which the commit log is retained while no confirmed time can date a chunk. The archive then has
/// a gap, instead of the log filling the disk.
const UNDATED_LOG_MAX: Duration = Duration::from_secs(600);

/// Background task that has the engine archive its commit log twice a second, along with the schema and
/// membership whenever they change.
pub(crate) struct Archiver {
    pub(crate) engine: Arc<Engine>,
    pub(crate) views: Arc<Views>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) runtime: SharedRuntime,
    pub(crate) time: ClusterTime,
    pub(crate) config: Config,
}

impl Archiver {
    pub(crate) async fn run(self: Arc<Self>) {
        let mut archived_view: Option<Arc<View>> = None;
        let mut gaps = 0;
        let mut log_limiter = LogLimiter::every(LOG_INTERVAL);
        loop {
            if self.time.wait_confirmed(&*self.runtime, UNDATED_LOG_MAX).await.is_none() {
                // The log of a node that waits for the other members does not grow.
                if self.readiness.not_ready_reason() != Some(NotReadyReason::Starting) {
                    self.engine.stop_retaining_log();
                }
                continue;
            }
            // A node that is lone or not ready may have a stale schema, so its view is not archived.
            let is_new = |view: &Arc<View>| {
                self.readiness.not_ready_reason().is_none()
                    && !view.is_lone
                    && archived_view.as_ref().is_none_or(|archived_view| !Arc::ptr_eq(archived_view, view))
            };
            let new_view = Some(self.views.load()).filter(is_new);

            let archiver = self.clone();
            let cut = move || {
                let is_written = archiver.write_chunk(new_view.as_deref());
                is_written.map(|is_written| new_view.filter(|_| is_written))
            };
            let Some(done) = blocking(&*self.runtime, cut).await else { return };

            let now = self.runtime.mono();
            let stats = self.engine.archive_stats().unwrap_or_default();
            if (done.is_err() || stats.gaps > gaps) && log_limiter.record(now).is_some() {
                match &done {
                    Err(error) => tracing::warn!(%error, "failed to archive the commit log"),
                    Ok(_) => {
                        tracing::error!("{GAP_MESSAGE}");
                        gaps = stats.gaps;
                    }
                }
            }

            // A view counts as archived only after a successful write, so a failure retries it.
            archived_view = done.ok().flatten().or(archived_view);
            self.runtime.sleep(ARCHIVE_INTERVAL).await;
        }
    }

    /// Archives the newest part of the commit log as one chunk. If `new_view` is given, the chunk also
    /// records its schema and members. Returns `false` if there is no confirmed time to date it with. Blocks on disk I/O.
    pub(crate) fn write_chunk(&self, new_view: Option<&View>) -> Result<bool, EngineError> {
        let Some(before) = self.time.confirmed() else { return Ok(false) };
        let own = new_view.map(|view| snapshot_metadata::of_this_node(view, &self.config));
        let about = own.and_then(|origin| serde_json::to_vec(&origin).ok()).unwrap_or_default();
        self.engine.archive(&|| self.time.confirmed().unwrap_or(before).micros(), &about).map(|()| true)
    }
}

const GAP_MESSAGE: &str = "the commit log archive has a gap, so earlier backups cannot be rolled forward past it: make sure \
     `dunlin backup archive` is running, then take a new backup";
