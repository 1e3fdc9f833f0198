//! Resynchronisation: refetches token ranges whose local data is lost or stale from every other replica.
//! Until that is done, the local replica of those ranges serves no reads and is not sent to other nodes.

use dunlin_cluster::Membership;
use dunlin_repair::Repairer;
use dunlin_replication::ranges::lost_ranges::{LostMark, LostRanges};
use dunlin_replication::view::View;
use dunlin_storage::Engine;
use dunlin_storage::fs::Fs;
use dunlin_storage::snapshot::RESTORED;
use dunlin_store::{LocalStore, run_job};
use dunlin_types::TableId;
use dunlin_types::runtime::SharedRuntime;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks for token ranges with lost data, and between retries after a failure to refetch
/// them.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Polling interval while recovery of lost data waits for the current ring and schema, or for the tombstone
/// purge times learnt from peers to be saved.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);

/// Background task that refetches token ranges whose local data is lost or stale from the other replicas.
pub(crate) struct Resync {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) lost: Arc<LostRanges>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) repairer: Arc<Repairer>,
    pub(crate) runtime: SharedRuntime,
    pub(crate) store: Arc<dyn LocalStore>,
}

impl Resync {
    pub(crate) async fn run(self) {
        let mut emptied = BTreeMap::new();
        loop {
            if self.lost.is_everything() {
                if !self.membership.status().has_caught_up() {
                    self.runtime.sleep(CATCH_UP_PAUSE).await;
                    continue;
                }
                if let Err(error) = self.mark_restored_tables_lost().await {
                    tracing::warn!(
                        %error,
                        "failed to write system/lost (the list of token ranges to refetch from other \
                         replicas); will retry"
                    );
                    self.runtime.sleep(POLL_INTERVAL).await;
                    continue;
                }
            }
            // The other replicas are known only once this node is in a layout.
            let view = self.membership.views().load();
            if view.layouts.iter().any(|layout| layout.contains(view.me)) {
                self.resync_tables(&view, &mut emptied).await;
            }
            self.runtime.sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes one attempt to refetch each table's lost ranges from the other replicas. Ranges count as
    /// recovered only once the tombstone purge times learnt from those replicas are on disk. These are saved
    /// every few seconds, and later tables do not wait for that. `emptied` has the marks for which Paxos
    /// tables have been emptied.
    async fn resync_tables(&self, view: &Arc<View>, emptied: &mut BTreeMap<TableId, LostMark>) {
        let marks = self.lost.marks();
        emptied.retain(|table, mark| marks.get(table) == Some(mark));
        let mut unsaved = VecDeque::new();
        for (table, mark) in marks {
            if self.membership.views().load().is_paxos_table(table) && !emptied.contains_key(&table) {
                if !self.empty_paxos_table(table, &mark).await {
                    continue;
                }
                emptied.insert(table, mark.clone());
            }
            if self.resync_table(table, &mark).await {
                unsaved.push_back((table, mark, self.repairer.repair_times().inherited()));
            }
            self.clear_marks(view, &mut unsaved).await;
        }
        while !unsaved.is_empty() {
            self.runtime.sleep(CATCH_UP_PAUSE).await;
            self.clear_marks(view, &mut unsaved).await;
        }
    }

    /// Deletes the lost ranges of a Paxos table, once the node knows the current layouts, and returns whether it
    /// did. They may hold proposals that the other replicas have superseded and then purged.
    async fn empty_paxos_table(&self, table: TableId, mark: &LostMark) -> bool {
        let status = self.membership.status();
        if !status.has_caught_up() || status.lacks_resync_source(table, &mark.ranges) {
            return false;
        }
        let kept = mark.ranges.complement();
        let job = move |engine: &Engine| engine.cleanup(table, &|| Some(kept.clone())).map(drop);
        if let Err(error) = self.store.run_long(Box::new(job)).await {
            tracing::debug!(%table, %error, "failed to delete outdated Paxos state; will retry");
            return false;
        }
        self.repairer.invalidate(table, &mark.ranges);
        self.runtime.event("paxos_table_emptied", table.0, 0);
        true
    }

    /// Records the refetched ranges in `unsaved` as no longer lost, once the tombstone purge times learnt
    /// with them are on disk; the `u64` is the update of those times that must be saved first. If the ring
    /// has changed since `view`, the ranges stay lost, because the new owners must be consulted too.
    async fn clear_marks(&self, view: &Arc<View>, unsaved: &mut VecDeque<(TableId, LostMark, u64)>) {
        let saved = self.repairer.repair_times().inherited_saved();
        while let Some((table, mark, _)) = unsaved.pop_front_if(|(_, _, inherited)| *inherited <= saved) {
            let (lost, views, resynced) = (self.lost.clone(), self.membership.views().clone(), view.clone());
            let remove = move || match views.load().supersedes(&resynced) {
                true => Ok(()),
                false => lost.remove(table, &mark),
            };
            if let Err(error) = self.write(remove).await {
                tracing::warn!(table = view.name_of_table(table), %error, "failed to record that lost data was recovered");
            }
        }
    }

    /// After a restore of the data directory, marks every table as needing to be refetched and removes the
    /// restore marker file. The restored ring and schema are outdated too, so call this only once the node
    /// has the current ones.
    async fn mark_restored_tables_lost(&self) -> io::Result<()> {
        let (lost, views, fs) = (self.lost.clone(), self.membership.views().clone(), self.fs.clone());
        self.write(move || {
            lost.add_tables(views.load().tables().map(|table| table.def.id))?;
            // The marker is removed only after the tables are recorded as lost, so a crash in between is safe.
            match fs.remove(RESTORED) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => fs.sync_dir("")?,
            }
            // Cleared last, so that `run` repeats these steps if one of them fails.
            lost.set_all_lost(false);
            Ok(())
        })
        .await
    }

    /// Runs `work`, which changes files, off the workers.
    async fn write(&self, work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
        run_job(&*self.store, |_| work()).await.map_err(io::Error::other)?
    }

    async fn resync_table(&self, table: TableId, mark: &LostMark) -> bool {
        let view = self.membership.views().load();
        let Some(def) = view.table(table).map(|table| &table.def) else {
            // The schema is persisted before the engine creates a table, so a table missing from it was
            // dropped.
            return true;
        };
        if self.membership.status().lacks_resync_source(table, &mark.ranges) {
            return false;
        }
        let (keyspace, name) = (&def.keyspace, &def.name);
        let done = self.repairer.resync(table, &mark.ranges).await;
        // If the layout changed in the meantime, its new owners must be consulted too.
        let complete = done.is_ok() && !self.membership.views().load().supersedes(&view);
        self.runtime.event("resync", table.0, u64::from(complete));
        match done {
            Ok(done) if complete => {
                let records = done.outcome.records_received;
                match done.peers {
                    0 => {
                        tracing::info!(%keyspace, table = %name, "local data needed resynchronisation, but this node no longer owns it \
                             or has its only replica")
                    }
                    _ => {
                        tracing::info!(%keyspace, table = %name, records, deleted = done.deleted, "stale data was resynchronised from every other replica")
                    }
                }
            }
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%keyspace, table = %name, %error, "failed to refetch lost data; will retry")
            }
        }
        complete
    }
}
