//! Background cleanup of data in ranges that this node no longer owns. Such data is never trusted if the
//! range is later assigned to this node again.
//!
//! An old replica may contain rows that have since been deleted elsewhere. Ranges that this node no longer
//! owns are therefore emptied as soon as no topology change is in progress. A range that is assigned to this
//! node again while it still contains old data counts as lost: it is repaired against every other owner
//! before it is used (see [`crate::maintenance::resync`]). The continuously owned ranges are recorded in
//! `system/held`, so this also works across restarts. Streaming for an aborted topology change leaves unowned
//! data too.
//!
//! A range is deleted only after each of its owners has confirmed that it stores the range ([`CleanupPlan`]).
//! A range without an owner is never deleted.
//!
//! Each view is examined before it is published, and so without the disk: a gained range that may contain old data
//! counts as lost at once. One loop finds out whether it does and stores the result. Another one deletes data, and
//! may have to queue behind other long-running work.

use super::held_ranges::{self, FILE, GainedRanges, HeldRanges};
use dunlin_cluster::Membership;
use dunlin_cluster::identity::Identity;
use dunlin_repair::Repairer;
use dunlin_replication::ranges::lost_ranges::LostRanges;
use dunlin_replication::view::View;
use dunlin_replication::view::current::Views;
use dunlin_ring::Layout;
use dunlin_storage::fs::Fs;
use dunlin_storage::{Engine, EngineError};
use dunlin_store::{LocalStore, run_job};
use dunlin_types::runtime::{Runtime, SharedRuntime, blocking};
use dunlin_types::{TableId, TokenRange, TokenRanges};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Interval between checks for data to delete, and between retries after a failure.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Background task that tracks owned ranges and deletes the data of unowned ones.
pub(crate) struct CleanupTask {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) runtime: SharedRuntime,
    pub(crate) membership: Arc<Membership>,
    pub(crate) store: Arc<dyn LocalStore>,
    pub(crate) lost: Arc<LostRanges>,
    pub(crate) repairer: Arc<Repairer>,
    pub(crate) identity: Arc<Identity>,
}

/// State shared by the cleanup task's loops.
#[derive(Default)]
struct CleanupState {
    held: HeldRanges,
    /// Whether `held` has changed since it was last copied to be saved.
    is_unsaved: bool,
    /// Gained ranges that count as lost until they have been checked for old data, oldest first.
    gained: Vec<GainedRanges>,
    /// Tables known to contain no data outside the token ranges that this node owns.
    empty: BTreeSet<TableId>,
    /// Tables that were written outside the owned ranges since their last cleanup began.
    written: BTreeSet<TableId>,
    /// Last snapshot of the cluster state that `held` reflects.
    seen: Option<Arc<View>>,
    /// Last snapshot of the cluster state whose ownership is on disk. The deleting loop acts on it.
    followed: Option<Arc<View>>,
}

impl CleanupState {
    /// Takes note of a view that is about to be published, and returns whether its layouts or schema are new.
    /// Gained ranges that may contain old data count as lost on return, before any worker can serve them.
    fn follow(&mut self, view: &Arc<View>, engine: &Engine, lost: &LostRanges) -> bool {
        let is_same = |old: &Arc<View>| !view.supersedes(old) && Arc::ptr_eq(&view.schema, &old.schema);
        if self.seen.as_ref().is_some_and(is_same) {
            return false;
        }
        let old = self.seen.replace(Arc::clone(view));
        // Ownership is unknown until the layout and schema are known. A node that is outside the cluster,
        // temporarily or permanently, owns nothing; it keeps its data, which counts as stale if the node
        // returns.
        if view.newest_layout().is_some() && view.tables().next().is_some() {
            if let Some(old) = &old {
                account_for_skipped_layouts(old, view, &mut self.held, &mut self.empty);
            }
            self.update_owned_ranges(view, engine);
            lost.set_unverified(held_ranges::by_table(&self.gained));
        }
        true
    }

    /// Updates `held` to the token ranges that this node owns in `view`, and notes the newly gained
    /// ranges that may still contain data from an earlier ownership. Does not wait for the disk.
    fn update_owned_ranges(&mut self, view: &View, engine: &Engine) {
        let CleanupState { held, is_unsaved, gained, empty, .. } = self;
        let before = held.len();
        held.retain(|id, _| view.table(*id).is_some());
        *is_unsaved |= held.len() != before;
        let mut by_keyspace: BTreeMap<&str, Arc<TokenRanges>> = BTreeMap::new();
        for table in view.tables() {
            let id = table.def.id;
            let before = held.get(&id);
            let owned = by_keyspace.entry(&table.def.keyspace).or_insert_with(|| {
                let owned = owned_ranges(view, id).unwrap_or_default();
                before.filter(|before| ***before == owned).cloned().unwrap_or_else(|| Arc::new(owned))
            });
            if before.is_some_and(|before| Arc::ptr_eq(before, owned)) {
                continue;
            }
            let same = before == Some(owned);
            if let Some(before) = before.filter(|_| !same) {
                if !empty.contains(&id) {
                    gained.extend(GainedRanges::new(engine, id, &owned.without(before)));
                }
                // The ranges just given up may contain data, so the table needs another cleanup.
                if !before.without(owned).is_empty() {
                    empty.remove(&id);
                }
            }
            // A node that owns and stores nothing has no stale data in any range that it may gain.
            if owned.is_empty()
                && engine.contents(id).is_ok_and(|contents| !contents.may_have_records(TokenRange::ALL))
            {
                empty.insert(id);
            }
            held.insert(id, owned.clone());
            *is_unsaved |= !same;
        }
    }
}

impl CleanupTask {
    /// Loads the ranges that the node owned before, blocking on disk I/O, starts to track ownership, and returns
    /// the task.
    pub(crate) fn open(self) -> impl Future<Output = ()> {
        let state = CleanupState { held: held_ranges::load(&*self.fs), ..CleanupState::default() };
        let (state, seen) = (Arc::new(Mutex::new(state)), Arc::new(Notify::new()));
        let (following, changed) = (Arc::clone(&state), Arc::clone(&seen));
        let (store, lost) = (Arc::clone(&self.store), Arc::clone(&self.lost));
        self.membership.observe_views(move |view| {
            if following.lock().follow(view, store.engine(), &lost) {
                changed.notify_one();
            }
        });
        async move {
            futures::future::join3(
                self.record(&state, &seen),
                self.remove(&state),
                self.note_unowned_writes(&state),
            )
            .await;
        }
    }

    /// Stores what [`CleanupState::follow`] has found.
    async fn record(&self, state: &Mutex<CleanupState>, seen: &Notify) {
        loop {
            seen.notified().await;
            let (view, gained, held) = {
                let mut state = state.lock();
                let held = std::mem::take(&mut state.is_unsaved).then(|| state.held.clone());
                (state.seen.clone(), state.gained.clone(), held)
            };
            let checked = gained.len();
            if let Err(error) = self.save(gained, held).await {
                tracing::warn!(
                    %error,
                    "failed to write {FILE} (the list of token ranges that this node owns); will retry"
                );
                state.lock().is_unsaved = true;
                self.runtime.sleep(POLL_INTERVAL).await;
                seen.notify_one();
                continue;
            }
            let mut state = state.lock();
            state.gained.drain(..checked);
            self.lost.set_unverified(held_ranges::by_table(&state.gained));
            state.followed = view;
        }
    }

    /// Has a table cleaned up again if a delayed write has reached a range that was given away.
    async fn note_unowned_writes(&self, state: &Mutex<CleanupState>) {
        loop {
            self.runtime.sleep(POLL_INTERVAL).await;
            for table in self.repairer.core().observer.take_unowned_writes() {
                let mut state = state.lock();
                state.empty.remove(&table);
                state.written.insert(table);
            }
        }
    }

    async fn remove(&self, state: &Mutex<CleanupState>) {
        loop {
            self.runtime.sleep(POLL_INTERVAL).await;
            let followed = state.lock().followed.clone();
            let member = |view: &Arc<View>| view.layouts.iter().any(|layout| layout.contains(view.me));
            if let Some(view) = followed.filter(member) {
                self.clean(&view, state).await;
            }
        }
    }

    /// Marks the `gained` ranges that contain old data as lost, so that they are repaired before use, and then
    /// saves `held`. After a crash in between, the ranges count as gained again.
    async fn save(&self, gained: Vec<GainedRanges>, held: Option<HeldRanges>) -> io::Result<()> {
        for gained in gained {
            let id = gained.table;
            let old = blocking(&*self.runtime, move || gained.with_old_data()).await;
            let old = old.ok_or(io::ErrorKind::Interrupted)?;
            if old.is_empty() {
                continue;
            }
            let (table, ranges) = (self.membership.views().load().name_of_table(id), old.len());
            tracing::info!(
                table,
                ranges,
                "token ranges assigned to this node again still contain old data; repairing them before use"
            );
            self.repairer.invalidate(id, &old);
            let lost = self.lost.clone();
            run_job(&*self.store, move |_| lost.add(id, &old)).await.map_err(io::Error::other)??;
            self.runtime.event("stale_ranges_reassigned", id.0, ranges as u64);
        }
        let (Some(held), fs) = (held, self.fs.clone()) else { return Ok(()) };
        run_job(&*self.store, move |_| held_ranges::save(&*fs, &held)).await.map_err(io::Error::other)?
    }

    /// Deletes data in token ranges that this node no longer owns, one table at a time. Does nothing during a
    /// topology change, or if `view` is outdated.
    async fn clean(&self, view: &Arc<View>, state: &Mutex<CleanupState>) {
        let views = self.membership.views();
        // Ownership is not final during a topology change, and a newer ring may assign a range to this node
        // again.
        if view.layouts.len() != 1 || views.is_behind() {
            return;
        }
        for table in view.tables().map(|t| t.def.id) {
            if state.lock().empty.contains(&table) || views.load().supersedes(view) {
                continue;
            }
            state.lock().written.remove(&table);
            let engine = self.store.engine();
            let Some(removal) =
                CleanupPlan::prepare(view, table, engine, &*self.runtime, &self.repairer, &self.identity)
                    .await
            else {
                continue;
            };
            let (ranges, is_complete) = (removal.ranges.clone(), removal.unconfirmed == 0);
            let (owners, found) = (Arc::clone(views), Arc::new(std::sync::OnceLock::new()));
            let cleaned = Arc::clone(&found);
            let job = move |engine: &Engine| -> Result<(), EngineError> {
                let keep = || removal.keep(&owners);
                // Ownership may have changed while the job was queued.
                let Some(kept) = keep() else { return Ok(()) };
                let contents = engine.contents(table)?;
                let any = kept.complement().into_iter().any(|run| contents.has_records(run));
                drop(contents);
                if !any || engine.cleanup(table, &keep)? {
                    let _ = cleaned.set(any);
                }
                Ok(())
            };
            let done = self.store.run_long(Box::new(job)).await;
            let Some(&any) = found.get() else {
                if let Err(error) = done {
                    tracing::debug!(
                        %table, %error,
                        "failed to remove data of ranges that this node no longer owns; will retry"
                    );
                }
                continue;
            };
            if any {
                self.repairer.invalidate(table, &ranges);
                self.runtime.event("unowned_data_removed", table.0, 0);
                tracing::info!(
                    table = view.name_of_table(table),
                    "removed data of ranges that this node no longer owns"
                );
            }
            // Data written during the cleanup may belong to a newer layout, so mark the table clean only if
            // the view is still current.
            let mut known = state.lock();
            let current = known.seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, view));
            if is_complete && current && !views.is_behind() && !known.written.contains(&table) {
                known.empty.insert(table);
            }
        }
    }
}

/// Removes from `held` (the token ranges owned without interruption) those that this node may have lost
/// between the cluster states `old` and `view`. If ring versions were both retired and added in between, a
/// version that this node never saw may have given a range to other nodes, so its local data may be stale. A
/// range stays in `held` only if a ring version present in both states assigns it to this node.
fn account_for_skipped_layouts(
    old: &View,
    view: &View,
    held: &mut HeldRanges,
    empty: &mut BTreeSet<TableId>,
) {
    let lasted = |layout: &Arc<Layout>| old.layouts.iter().any(|before| before.digest() == layout.digest());
    let lasting = view.layouts.iter().filter(|layout| lasted(layout)).count();
    if lasting == view.layouts.len() || lasting == old.layouts.len() {
        return;
    }
    for table in view.tables() {
        let Some(before) = held.get_mut(&table.def.id) else { continue };
        let placed = || table.keyspace.placements.iter().filter(|placed| lasted(&placed.layout));
        let is_held =
            |range: &TokenRange| placed().any(|placed| placed.replicas(range.first).contains(&view.me));
        let owned = view.owned(table).iter().map(|vnode| vnode.range);
        let uncertain = before.without(&owned.filter(is_held).collect());
        if !uncertain.is_empty() {
            empty.remove(&table.def.id);
            *before = Arc::new(before.without(&uncertain));
        }
    }
}

/// Ranges of one table that cleanup may delete: those that this node does not own, except where the owners
/// have not confirmed that they store them.
pub(crate) struct CleanupPlan {
    /// Snapshot of the cluster state at the time the owners confirmed that they store the ranges.
    view: Arc<View>,
    ranges: TokenRanges,
    /// Number of vnodes that this node no longer owns but keeps, because their owners have not confirmed that
    /// they store them.
    pub(crate) unconfirmed: usize,
}

impl CleanupPlan {
    /// Plans the cleanup of a table: for every vnode that this node stores but no longer owns, asks the
    /// owners to confirm that they store it. Returns `None` if `view` has no ring yet or there is no such table.
    pub(crate) async fn prepare(
        view: &Arc<View>,
        table: TableId,
        engine: &Engine,
        runtime: &dyn Runtime,
        repairer: &Repairer,
        identity: &Identity,
    ) -> Option<CleanupPlan> {
        let (layout, unowned) = (view.newest_layout()?, owned_ranges(view, table)?.complement());
        let (contents, layout, runs) = (engine.contents(table).ok()?, Arc::clone(layout), unowned.clone());
        let find_held = move || -> Vec<TokenRange> {
            let with_data: TokenRanges = runs.into_iter().filter(|run| contents.has_records(*run)).collect();
            let vnodes = layout.vnodes.iter().map(|vnode| layout.range_of(vnode));
            vnodes.filter(|range| with_data.overlaps(*range) && contents.has_records(*range)).collect()
        };
        let held = blocking(runtime, find_held).await?;
        let unconfirmed = repairer.unconfirmed_ranges(view, table, &held).await;
        let ranges = unowned.without(&unconfirmed.iter().copied().collect());
        if unconfirmed.len() < held.len() {
            // Record this before deleting: afterwards, this incarnation's counter no longer covers its writes
            // in these ranges.
            identity.mark_unclean();
            repairer.mark_incomplete(table, &ranges);
        }
        Some(CleanupPlan { view: Arc::clone(view), ranges, unconfirmed: unconfirmed.len() })
    }

    /// Returns the token ranges that cleanup must not delete; `None` if ownership may have changed since this
    /// plan was made.
    pub(crate) fn keep(&self, views: &Views) -> Option<TokenRanges> {
        (!views.is_behind() && !views.load().supersedes(&self.view)).then(|| self.ranges.complement())
    }
}

/// Returns the token ranges of a table that this node owns, in the old or the new ring during a topology
/// change; `None` if the ring or the table is unknown.
fn owned_ranges(view: &View, table: TableId) -> Option<TokenRanges> {
    view.newest_layout()?;
    Some(view.owned(view.table(table)?).iter().map(|vnode| vnode.range).collect())
}
