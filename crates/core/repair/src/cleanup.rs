//! Cleanup: deletes the data of ranges that this node no longer owns, and finds old data in those that it gains.
//!
//! Ranges that the node does not own in any active layout are emptied; streaming for an
//! aborted change leaves such data too. A range is deleted only after a majority of its owners has confirmed that it stores
//! the range ([`CleanupPlan`]), so one without an owner is never deleted.
//!
//! Each view is examined before it is published, and so without the disk: a gained range that may contain old data
//! is unverified at once. One loop finds out whether it does. Another one deletes data, and may have to queue behind
//! other long-running work.

mod plan;

pub use plan::{CleanupOutcome, CleanupPlan};

use crate::maintenance::{Maintenance, POLL_INTERVAL};
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::node::NodeCore;
use dunlin_peers::store::StoreError;
use dunlin_peers::view::View;
use dunlin_ranges::{RangeEffects, RangeEvent, RangeStates};
use dunlin_storage::{Engine, EngineError, TableContents};
use dunlin_types::runtime::blocking;
use dunlin_types::{MonoTime, TableId, TokenRange, TokenRanges};
use parking_lot::Mutex;
use plan::owned_ranges;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

/// Pause after a cleanup has run out of disk space, because each attempt may fill the disk for a moment.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(10);
/// Longest pause after another failure.
const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(300);

/// Background task that tracks the owned ranges and deletes the data of the others.
pub struct Cleanup {
    node: Maintenance,
    /// Locked while the state of the ranges is changed to match it.
    followed: Mutex<FollowedViews>,
    /// Gained ranges that have not been checked for old data yet.
    gained: Mutex<Vec<GainedRanges>>,
    ownership_changed: Notify,
    /// The tables whose last cleanup has failed.
    failures: Mutex<BTreeMap<TableId, CleanupFailure>>,
}

/// The last error of a table's cleanup, and the times of its first and last failure in a row.
struct CleanupFailure {
    error: StoreError,
    first: MonoTime,
    last: MonoTime,
}

impl CleanupFailure {
    /// Returns the earliest time of the next attempt. The pauses double, because each attempt flushes the table and cancels
    /// its compactions, and a corrupt SSTable fails them all.
    fn retry_at(&self) -> MonoTime {
        self.last.after(match self.error {
            StoreError::DiskFull(_) => FULL_DISK_PAUSE,
            _ => self.last.since(self.first).min(FAILURE_PAUSE_MAX),
        })
    }
}

/// The views that the state of the ranges reflects.
struct FollowedViews {
    /// Last view with new layouts, other missed transfers or a new schema.
    view: Option<Arc<View>>,
    /// For each table, the epoch up to which this process has marked its missed gains as lost.
    marked: BTreeMap<TableId, u64>,
    /// Time at which the writes to unowned ranges were last reported.
    reported: MonoTime,
}

impl Cleanup {
    /// Creates the task. It must be given every view ([`Cleanup::follow`]) from before the first request.
    pub fn new(node: Maintenance) -> Arc<Cleanup> {
        let reported = node.core().runtime.mono();
        Arc::new(Cleanup {
            node,
            followed: Mutex::new(FollowedViews { view: None, marked: BTreeMap::new(), reported }),
            gained: Mutex::default(),
            ownership_changed: Notify::new(),
            failures: Mutex::default(),
        })
    }

    /// Returns the tables whose cleanup is due and has failed, each with the last error.
    pub fn failures(&self) -> Vec<(TableId, StoreError)> {
        let failures: Vec<_> =
            self.failures.lock().iter().map(|(id, failure)| (*id, failure.error.clone())).collect();
        let is_due = |table| self.node.core().node.ranges.read(|states| states.is_cleanup_due(table));
        failures.into_iter().filter(|(table, _)| is_due(*table)).collect()
    }

    /// Takes note of a view that is about to be published. Does not wait for the disk.
    ///
    /// Invariant S4: gained ranges that may contain old data are unverified on return, and those that were not streamed
    /// are lost, before any worker can serve them.
    pub fn follow(&self, view: &Arc<View>) {
        let mut followed = self.followed.lock();
        // After a process pause, an overdue layout may arrive before the periodic check.
        self.report_unowned_writes(&mut followed, true);

        let is_same = |old: &Arc<View>| {
            !view.supersedes(old) && view.missed == old.missed && Arc::ptr_eq(&view.schema, &old.schema)
        };
        if followed.view.as_ref().is_some_and(is_same) {
            return;
        }
        followed.view = Some(Arc::clone(view));

        // Ownership is unknown until the layout and schema are known. A node that is outside the cluster,
        // temporarily or permanently, owns nothing; it keeps its data, which counts as old if the node returns.
        if view.newest_layout().is_some() && view.tables().next().is_some() {
            self.release_gains_of_new_layout(view);
            self.mark_missed_gains(&mut followed.marked, view);
            self.update_owned_ranges(view);
        }
    }

    /// Invariant R3: whatever the node stores in a range that it is gaining in a layout that is new to it, is old data.
    /// It may seem to have owned the range all along, if it has skipped the epochs in which it did not. At a start, the
    /// previous layouts are those for which the held ranges were saved.
    fn release_gains_of_new_layout(&self, view: &View) {
        let ranges = &self.node.core().node.ranges;
        let [_, new] = &view.layouts[..] else { return };
        if ranges.read(RangeStates::held_layouts).contains(&new.digest()) {
            return;
        }
        for table in view.tables() {
            let is_gained = |range: &TokenRange| {
                !table.keyspace.placements[0].replicas(range.first).contains(&view.me)
                    && !view.must_hand_over(table, range.first)
            };
            let gained: TokenRanges =
                view.owned(table).iter().map(|vnode| vnode.range).filter(is_gained).collect();
            if !gained.is_empty() {
                ranges.apply(table.def.id, RangeEvent::Released(&gained));
            }
        }
    }

    /// Invariant L13: marks the ranges as lost that this node has gained while it was absent.
    fn mark_missed_gains(&self, marked: &mut BTreeMap<TableId, u64>, view: &View) {
        let Some(missed) = view.missed.gains.get(&view.me) else { return marked.clear() };
        for table in view.tables() {
            let (id, ranges) = (table.def.id, missed.of(&table.keyspace.def));
            if !ranges.is_empty() && marked.insert(id, missed.epoch) != Some(missed.epoch) {
                // Invariant S1: `Repairer::discard` has a preemption point, and the caller holds locks.
                self.node.repairer.evict_trees(id, ranges);
                self.node.core().node.ranges.apply(id, RangeEvent::NotStreamed(ranges));
                self.node.core().runtime.event("missed_gain_marked", id.0, missed.epoch);
            }
        }
    }

    fn update_owned_ranges(&self, view: &View) {
        let ranges = &self.node.core().node.ranges;
        let held = ranges.read(RangeStates::held);
        let mut by_keyspace: BTreeMap<&str, Arc<TokenRanges>> = BTreeMap::new();
        let mut changed = Vec::new();
        for table in view.tables() {
            let id = table.def.id;
            let before = held.get(&id);
            let owned = by_keyspace.entry(&table.def.keyspace).or_insert_with(|| {
                let owned = owned_ranges(view, table);
                before.filter(|before| ***before == owned).cloned().unwrap_or_else(|| Arc::new(owned))
            });
            // The common case, which keeps a schema change cheap when there are many tables.
            if before.is_some_and(|before| Arc::ptr_eq(before, owned)) {
                continue;
            }
            changed.push((id, Arc::clone(owned), self.node.store.engine().contents(id).ok()));
        }

        let mut gained = Vec::new();
        // One step for all tables, because each step publishes the untrusted ranges of every table.
        ranges.update(|states| {
            for (id, owned, contents) in changed {
                let may_have_data =
                    |range| contents.as_ref().is_some_and(|contents| contents.may_have_records(range));
                let unverified = states.apply(id, RangeEvent::Owned(&owned, &may_have_data)).unverified;
                if let Some(contents) = contents.filter(|_| !unverified.is_empty()) {
                    gained.push(GainedRanges::new(id, unverified, contents));
                }
            }
            states.set_held_layouts(view.layouts.iter().map(|layout| layout.digest()).collect());
            RangeEffects { has_trust_changed: !gained.is_empty(), ..RangeEffects::default() }
        });

        self.gained.lock().extend(gained);
        self.ownership_changed.notify_one();
    }

    /// Runs the task until the future is dropped.
    pub async fn run(self: Arc<Self>) {
        futures::future::join3(self.verify_gains(), self.clean_tables(), self.note_delays()).await;
    }

    async fn verify_gains(&self) {
        let core = self.node.core();
        loop {
            self.ownership_changed.notified().await;
            let all = std::mem::take(&mut *self.gained.lock());
            for gained in all {
                self.verify(Arc::new(gained)).await;
            }
            core.node.ranges.request_save();
        }
    }

    async fn verify(&self, gained: Arc<GainedRanges>) {
        let ReplicationCore { runtime, views, .. } = self.node.core();
        let old = loop {
            let gained = Arc::clone(&gained);
            match blocking(&**runtime, move || gained.with_old_data()).await {
                Some(old) => break old,
                None => runtime.sleep(POLL_INTERVAL).await,
            }
        };
        if !old.is_empty() {
            tracing::info!(
                table = views.load().name_of_table(gained.table),
                ranges = old.len(),
                "token ranges assigned to this node contain data that may be outdated; repairing them before use"
            );
            runtime.event("stale_ranges_reassigned", gained.table.0, old.len() as u64);
        }
        self.node.repairer.discard(gained.table, &old, RangeEvent::Verified(&gained.ranges, &old));
    }

    /// Invariant S3: has a table cleaned up again if a delayed write has reached a range that was given away. If a newer
    /// layout is expected, the writes may be in the right place, and are reported only once it is overdue.
    fn report_unowned_writes(&self, followed: &mut FollowedViews, expects_layout: bool) {
        let ReplicationCore { runtime, node: NodeCore { time, ranges, observer, .. }, .. } = self.node.core();
        if !expects_layout
            || runtime.mono().since(followed.reported) > POLL_INTERVAL + time.bounds.layout_delay
        {
            followed.reported = runtime.mono();
            for table in observer.take_unowned_writes() {
                ranges.apply(table, RangeEvent::UnownedWrite);
            }
        }
    }

    async fn note_delays(&self) {
        let core = self.node.core();
        loop {
            core.runtime.sleep(POLL_INTERVAL).await;
            self.report_unowned_writes(&mut self.followed.lock(), core.views.is_behind());
        }
    }

    async fn clean_tables(&self) {
        let ReplicationCore { runtime, views, node: NodeCore { ranges, .. }, .. } = self.node.core();
        loop {
            runtime.sleep(POLL_INTERVAL).await;
            let Some(view) = self.followed.lock().view.clone() else { continue };
            // A topology change is no obstacle, because it may need the space. A newer layout may assign a range to this
            // node again.
            if !CleanupPlan::is_allowed(&view) || views.is_behind() {
                continue;
            }
            self.failures.lock().retain(|table, _| view.table(*table).is_some());
            for table in view.tables().map(|table| table.def.id) {
                let retry_at = self.failures.lock().get(&table).map(CleanupFailure::retry_at);
                let is_paused = retry_at.is_some_and(|at| runtime.mono() < at);
                let is_due = !is_paused && ranges.read(|states| states.is_cleanup_due(table));
                if is_due && !views.load().supersedes(&view) {
                    self.clean(&view, table).await;
                }
            }
        }
    }

    async fn clean(&self, view: &Arc<View>, table: TableId) {
        let ReplicationCore { runtime, views, node: NodeCore { ranges, .. }, .. } = self.node.core();
        ranges.apply(table, RangeEvent::CleanupStarted);
        let Some(plan) = CleanupPlan::prepare(&self.node, view, table).await.map(Arc::new) else { return };

        let outcome = Arc::new(OnceLock::new());
        let job = {
            let (plan, outcome) = (Arc::clone(&plan), Arc::clone(&outcome));
            move |engine: &Engine| -> Result<(), EngineError> {
                let _ = outcome.set(plan.run(engine, &mut |_| ControlFlow::Continue(()))?);
                Ok(())
            }
        };
        if let Err(error) = self.node.store.run_long(Box::new(job)).await {
            tracing::debug!(%table, %error, "failed to remove data of ranges that this node no longer owns; will retry");
            let now = runtime.mono();
            let mut failures = self.failures.lock();
            let first = failures.get(&table).map_or(now, |failure| failure.first);
            failures.insert(table, CleanupFailure { error, first, last: now });
            return;
        }
        self.failures.lock().remove(&table);

        let Some(&outcome) = outcome.get().filter(|outcome| **outcome != CleanupOutcome::Outdated) else {
            return;
        };
        plan.finish(&self.node.repairer, outcome);

        // Data written during the cleanup may belong to a newer layout, so the table is clean only if the view is
        // still current.
        let followed = self.followed.lock();
        let is_current = followed.view.as_ref().is_some_and(|followed| Arc::ptr_eq(followed, view));
        if plan.unconfirmed == 0 && is_current && !views.is_behind() {
            ranges.apply(table, RangeEvent::CleanupEnded);
        }
    }
}

/// Ranges of a table that this node has gained and that may contain old data. It records the table as it was
/// at that moment, so that the writes which the ranges receive from then on are not mistaken for old data.
struct GainedRanges {
    table: TableId,
    ranges: TokenRanges,
    /// Those of `ranges` in which the memtables had records.
    in_memtables: TokenRanges,
    contents: TableContents,
}

impl GainedRanges {
    fn new(table: TableId, ranges: TokenRanges, contents: TableContents) -> GainedRanges {
        let in_memtables =
            ranges.iter().copied().filter(|range| contents.memtables_have_records(*range)).collect();
        GainedRanges { table, ranges, in_memtables, contents }
    }

    /// Returns the ranges that contained records when they were gained. Blocks on disk I/O.
    fn with_old_data(&self) -> Vec<TokenRange> {
        let is_old = |range: &TokenRange| {
            self.in_memtables.overlaps(*range) || self.contents.sstables_have_records(*range)
        };
        self.ranges.iter().copied().filter(is_old).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_storage::EngineOptions;
    use dunlin_testkit::fs::MemFs;
    use dunlin_types::record::LwwRecord;
    use dunlin_types::{
        ConflictMode, Durability, HostId, KeyRef, Micros, Record, RecordValue, TableDef, Token,
    };

    #[test]
    fn only_records_from_before_a_range_was_gained_are_old_data() {
        let engine = Engine::open(Arc::new(MemFs::new()), EngineOptions::small()).unwrap();
        let table = TableId(1);
        let def = TableDef::key_value(table, "ks", "t", ConflictMode::LastWriteWins);
        engine.create_table(table, dunlin_local_replica::table_options(&def)).unwrap();
        let value = RecordValue { written: Micros(1), expires: None, data: Some("x".into()) };
        let record = Record::Latest(LwwRecord::new(HostId::from_words(1, 1), value));
        let write =
            |token| engine.merge(KeyRef::new(table, Token(token), "k"), &record, Durability::Synced).unwrap();
        let range = |first| TokenRange { first: Token(first), last: Token(first + 5) };
        write(10);
        write(40);
        engine.flush(None).unwrap();
        write(20);
        let contents = engine.contents(table).unwrap();
        let candidates =
            [10, 20, 30, 50].map(range).into_iter().filter(|range| contents.may_have_records(*range));
        let gained = GainedRanges::new(table, candidates.collect(), contents);
        assert_eq!(*gained.ranges, [10, 20, 30].map(range));
        write(30);
        engine.flush(None).unwrap();
        assert_eq!(gained.with_old_data(), [10, 20].map(range));
    }
}
