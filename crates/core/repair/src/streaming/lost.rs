//! The background task that resynchronises this node's lost ranges, table by table.

use super::resync::resync;
use super::resync_sources::have_rounds_ended;
use crate::maintenance::{ClusterState, Maintenance, POLL_INTERVAL};
use bytes::Bytes;
use dunlin_local_replica::run_job;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::SnapshotRequest;
use dunlin_peers::node::NodeCore;
use dunlin_peers::node::unfinished_registers::paxos_state;
use dunlin_peers::store::StoreFuture;
use dunlin_peers::view::View;
use dunlin_ranges::trust::LostMark;
use dunlin_ranges::{RangeEvent, RangeStates};
use dunlin_storage::snapshot::AUTO_SNAPSHOT_PREFIX;
use dunlin_storage::{Engine, EngineError, ReadMode};
use dunlin_types::{MonoTime, Position, TableId, TokenRange, TokenRanges};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Polling interval while a node that was rolled back waits for the current layouts and schema.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of records in one page of the search for proposals.
const PAGE_RECORDS: usize = 1024;
/// Approximate size of such a page.
const PAGE_BYTES: usize = 1 << 20;

/// Resynchronises the lost ranges until the future is dropped. `describe` returns the metadata for a snapshot of one
/// table.
pub async fn run(
    node: Maintenance,
    cluster: Arc<dyn ClusterState>,
    describe: Box<dyn Fn(TableId) -> Bytes + Send + Sync>,
) {
    let ReplicationCore { runtime, views, node: NodeCore { ranges, .. }, .. } = node.core();
    let mut task = ResyncTask {
        node: &node,
        cluster: &*cluster,
        describe: Arc::from(describe),
        cleared: BTreeMap::new(),
        snapshots: Arc::default(),
    };
    let mut has_failed = false;

    loop {
        if ranges.is_everything_lost() {
            // The layouts and the schema were rolled back too.
            if !cluster.has_caught_up() {
                node.repairer.is_resyncing.store(false, Ordering::Relaxed);
                runtime.sleep(CATCH_UP_PAUSE).await;
                continue;
            }
            let tables: Vec<TableId> = views.load().tables().map(|table| table.def.id).collect();
            ranges.update(|states| states.catch_up(&tables));
            ranges.saved().await;
        }

        // The other replicas are known only once this node is in a layout.
        let view = views.load();
        if view.layouts.iter().any(|layout| layout.contains(view.me)) {
            let marks = ranges.read(RangeStates::marks);
            let has_lost_ranges = !marks.is_empty();
            node.repairer.is_resyncing.store(has_lost_ranges && !has_failed, Ordering::Relaxed);
            let has_advanced = task.resync_tables(&view, marks).await;
            has_failed = has_lost_ranges && !has_advanced;
        }
        runtime.sleep(POLL_INTERVAL).await;
    }
}

struct ResyncTask<'a> {
    node: &'a Maintenance,
    cluster: &'a dyn ClusterState,
    describe: Arc<dyn Fn(TableId) -> Bytes + Send + Sync>,
    /// The marks for which the proposals of Paxos tables have been deleted, and the times of that.
    cleared: BTreeMap<TableId, (LostMark, MonoTime)>,
    /// The last snapshot of each lost table.
    snapshots: Arc<Mutex<BTreeMap<TableId, ResyncSnapshot>>>,
}

/// The mark and the [`RangeStates::backdated_rotations`] at a snapshot, and its name.
type ResyncSnapshot = ((LostMark, u64), String);

impl ResyncTask<'_> {
    /// Makes one attempt to resynchronise each table's lost ranges. Returns whether it resynchronised any, or
    /// is still waiting for the end of Paxos rounds.
    async fn resync_tables(&mut self, view: &View, marks: BTreeMap<TableId, LostMark>) -> bool {
        let ReplicationCore { runtime, views, node: NodeCore { ranges, .. }, .. } = self.node.core();
        let started = runtime.mono();
        self.cleared
            .retain(|table, (cleared, _)| marks.get(table).is_some_and(|mark| mark.is_part_of(cleared)));
        self.snapshots.lock().retain(|table, _| marks.contains_key(table));

        let mut has_advanced = false;
        for (table, mark) in marks {
            if views.load().is_paxos_table(table) && !self.cleared.contains_key(&table) {
                if !self.delete_proposals(table, &mark).await {
                    continue;
                }
                self.cleared.insert(table, (mark.clone(), runtime.mono()));
            }

            let lost_since = self.cleared.get(&table).map_or(started, |(_, at)| *at);
            has_advanced |=
                self.cleared.contains_key(&table) && !have_rounds_ended(lost_since, runtime.mono());
            // Invariant R2: if the layouts have changed, the new owners must be consulted too.
            if let Some(done) = self.resync_table(table, &mark, lost_since).await
                && !views.load().supersedes(view)
            {
                ranges.apply(table, RangeEvent::Resynced(&mark.part(&done)));
                ranges.request_save();
                has_advanced = true;
            }
        }
        has_advanced
    }

    /// Invariant P7: deletes the proposals with changes in the lost ranges of a Paxos table, once the node knows the
    /// current layouts, and returns whether it did. The other replicas may have superseded and then purged them. The
    /// state of other partitions is kept, because all replicas may be resynchronising.
    async fn delete_proposals(&self, table: TableId, mark: &LostMark) -> bool {
        if !self.cluster.has_caught_up() || self.cluster.lacks_resync_source(table, &mark.ranges) {
            return false;
        }
        debug_assert!(
            !mark.ranges.iter().any(|range| self.node.core().node.ranges.may_serve(table, *range)),
            "invariant P7: Paxos state is deleted only where votes do not use it"
        );

        let lost = mark.ranges.clone();
        let job = move |engine: &Engine| {
            let kept = match tokens_with_changes(engine, table, &lost) {
                Ok(tokens) if tokens.is_empty() => return Ok(()),
                Ok(tokens) => tokens.complement(),
                // The registers with changes cannot be told apart, so all of the lost ranges are deleted.
                Err(EngineError::Corrupt { .. }) => lost.complement(),
                Err(error) => return Err(error),
            };
            engine.cleanup(table, &|| Some(kept.clone()), &mut |_| ControlFlow::Continue(())).map(drop)
        };
        if let Err(error) = self.node.store.run_long(Box::new(job)).await {
            tracing::debug!(%table, %error, "failed to delete outdated Paxos state; will retry");
            return false;
        }

        self.node.repairer.invalidate(table, &mark.ranges);
        self.node.core().runtime.event("paxos_proposals_deleted", table.0, 0);
        true
    }

    /// Invariant R2: takes an automatic snapshot of a table before its resynchronisation deletes anything. The last one
    /// suffices unless it was removed, more ranges were lost since, or backdated writes may have been forgotten.
    fn keep_snapshot(&self, table: TableId, mark: &LostMark) -> StoreFuture<()> {
        let state = (mark.clone(), self.node.core().node.ranges.read(RangeStates::backdated_rotations));
        let suffices = |((taken_for, rotations), _): &&ResyncSnapshot| {
            mark.is_part_of(taken_for) && *rotations == state.1
        };
        let last = self.snapshots.lock().get(&table).filter(suffices).cloned();
        let node = self.node.clone();
        let describe = self.describe.clone();
        let snapshots = self.snapshots.clone();

        Box::pin(async move {
            if let Some((_, name)) = last
                && run_job(&node.store, move |engine| engine.has_snapshot(&name)).await?
            {
                return Ok(());
            }

            let ReplicationCore { runtime, views, local, .. } = node.core();
            let created = runtime.wall();
            let name = format!("{AUTO_SNAPSHOT_PREFIX}by-resync-{table}-{}", created.0);
            let request = SnapshotRequest { name: name.clone(), created, metadata: describe(table) };
            local.store.snapshot(request).await?;
            snapshots.lock().insert(table, (state, name.clone()));
            tracing::warn!(
                table = views.load().name_of_table(table),
                snapshot = name,
                "the resynchronisation deletes old data that no other replica has, and keeps it in a snapshot for \
                 storage.auto_snapshot_keep_s; no action is needed, unless a write at ONE with an old USING TIMESTAMP \
                 is missing, or most clocks were wrong"
            );
            Ok(())
        })
    }

    /// Returns the ranges that were resynchronised, if there are any.
    async fn resync_table(
        &self,
        table: TableId,
        mark: &LostMark,
        lost_since: MonoTime,
    ) -> Option<TokenRanges> {
        let ReplicationCore { runtime, views, node: NodeCore { ranges, .. }, .. } = self.node.core();
        let view = views.load();
        // The schema is persisted before the engine creates a table, so a table missing from it was dropped.
        let Some(def) = view.table(table).map(|table| &table.def) else {
            // Invariant D7: the loss is kept until the automatic snapshot has recorded it.
            return (!ranges.read(RangeStates::held).contains_key(&table)).then(|| mark.ranges.clone());
        };
        if self.cluster.lacks_resync_source(table, &mark.ranges) {
            return None;
        }

        let keep_snapshot = || self.keep_snapshot(table, mark);
        let done = resync(&self.node.repairer, table, &mark.ranges, lost_since, &keep_snapshot).await;
        // Invariant R2: under later layouts, this node may be no witness, and its sources may have cleaned up.
        let needs_current_layouts = done.as_ref().is_ok_and(|done| done.has_skipped_owner);
        let is_complete = done.is_ok()
            && (!needs_current_layouts || self.cluster.confirm_epoch().await)
            && !views.load().supersedes(&view);
        runtime.event("resync", table.0, u64::from(is_complete));

        match &done {
            Ok(_) if !is_complete => {}
            Ok(done) if done.ranges != mark.ranges => tracing::info!(
                keyspace = %def.keyspace, table = %def.name, records = done.outcome.records_received,
                deleted = done.deleted, "some stale ranges were resynchronised; the others wait for replicas that are down"
            ),
            Ok(done) if done.peers == 0 => tracing::info!(
                keyspace = %def.keyspace, table = %def.name,
                "local data needed resynchronisation, but this node no longer owns it or has its only replica"
            ),
            Ok(done) => tracing::info!(
                keyspace = %def.keyspace, table = %def.name, records = done.outcome.records_received,
                deleted = done.deleted, "stale data was resynchronised from the other replicas"
            ),
            Err(error) => tracing::debug!(
                keyspace = %def.keyspace, table = %def.name, %error, "failed to refetch lost data; will retry"
            ),
        }
        done.ok().filter(|_| is_complete).map(|done| done.ranges)
    }
}

/// Returns the tokens in `ranges` at which a register of a Paxos table has changes. Blocks on disk I/O.
fn tokens_with_changes(
    engine: &Engine,
    table: TableId,
    ranges: &TokenRanges,
) -> Result<TokenRanges, EngineError> {
    let mut tokens = Vec::new();
    for range in ranges.iter() {
        let mut after: Option<Position> = None;
        loop {
            let from = after.as_ref().map(|(token, key)| (*token, key));
            let (page, _) = engine.scan(table, *range, from, PAGE_RECORDS, PAGE_BYTES, ReadMode::Blocking)?;
            for entry in &page.entries {
                if paxos_state(&entry.record).is_some_and(|state| state.oldest_change().is_some()) {
                    tokens.push(TokenRange::single(entry.token));
                }
            }

            if !page.more {
                break;
            }
            after = page.last_position();
        }
    }
    Ok(tokens.into_iter().collect())
}
