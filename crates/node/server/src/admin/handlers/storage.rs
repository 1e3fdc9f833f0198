//! Maintenance operations on this node's data: flush, drain, compact, verify, scrub, cleanup and snapshots.

use super::tasks::{OperatorTasks, TaskBody, TaskTable};
use super::work::{self, age_s};
use crate::admin::AdminError;
use dunlin_admin::{
    CleanupResult, ClearSnapshotParams, ClusterSnapshot, CompactResult, CompleteBackup, CorruptRegionInfo,
    DrainResponse, FlushResponse, NodeSnapshot, ScrubResult, ScrubbedTable, SnapshotList, SnapshotParams,
    SnapshotSummary, SnapshotsCleared, TableScope, TaskStatus, VerifyResult, endpoint as api,
};
use dunlin_local_replica::table_of_directory;
use dunlin_node::Node;
use dunlin_node::maintenance::scrub::scrub_table;
use dunlin_node::maintenance::{auto_snapshot, fold_tables, snapshot_metadata};
use dunlin_peers::message::SnapshotRequest;
use dunlin_repair::cleanup::{CleanupOutcome, CleanupPlan};
use dunlin_replication::coordinator::snapshot_cluster;
use dunlin_replication::quorum::stale_layout::sync_schema_with;
use dunlin_storage::{Engine, EngineSnapshot, FileCorruption, snapshot};
use dunlin_types::cluster_time::Confirmed;
use dunlin_types::runtime::blocking;
use dunlin_types::{Durability, HostId, Micros, TableId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of corrupt regions listed in a response.
const CORRUPTION_MAX: usize = 1000;

/// Handles `flush`: writes the memtables of the selected tables to SSTables.
pub(super) async fn flush(node: &Node, scope: &TableScope) -> Result<FlushResponse, AdminError> {
    let tables = work::tables(node, scope)?;
    for &table in &tables {
        node.store.run(Box::new(move |engine| engine.flush(Some(table)))).await.map_err(work::failed)?;
    }
    Ok(FlushResponse { tables_flushed: tables.len() })
}

/// Handles `drain`: stops serving clients and flushes hints and memtables to disk. The node remains a replica
/// until it is stopped.
pub(super) async fn drain(node: &Node) -> Result<DrainResponse, AdminError> {
    node.drain();
    let hints = node.hints.clone();
    blocking(&*node.runtime, move || hints.flush(Durability::Synced)).await;
    node.flush().await.map_err(work::failed)?;
    Ok(DrainResponse { drained: true })
}

/// Returns the tables in a scope, with their names and the sizes of their SSTables.
async fn task_tables(node: &Arc<Node>, scope: &TableScope) -> Result<Vec<TaskTable>, AdminError> {
    let ids = work::tables(node, scope)?;
    let stats = work::off_worker(node, |node| Ok(node.store.engine().stats())).await?;
    let sizes: BTreeMap<TableId, u64> = stats.tables.iter().map(|t| (t.table, t.sstable_bytes)).collect();
    let view = node.view();
    let table = |id: TableId| TaskTable {
        id,
        name: view.name_of_table(id),
        bytes: sizes.get(&id).copied().unwrap_or(0),
    };
    Ok(ids.into_iter().map(table).collect())
}

/// Returns the tables whose collections are folded.
fn with_elements(node: &Node, tables: &[TaskTable]) -> Vec<TableId> {
    let view = node.view();
    let defs = tables.iter().filter_map(|table| view.schema.table_by_id(table.id));
    defs.filter(|def| def.is_folded()).map(|def| def.id).collect()
}

/// Handles `compact`, which first folds the deleted elements of collections.
pub(super) async fn compact(
    node: &Arc<Node>,
    tasks: &Arc<OperatorTasks>,
    scope: &TableScope,
) -> Result<TaskStatus, AdminError> {
    let tables = task_tables(node, scope).await?;
    let folded = with_elements(node, &tables);
    let fold = Box::pin(fold_tables(node.coordinator().clone(), folded.clone()));
    let work: TaskBody<_> = Box::new(move |engine, tables, report| {
        for TaskTable { id, name, .. } in tables {
            // The memtables have the rows that were just folded, and may have data of dropped columns.
            let has_dropped =
                engine.table_options(*id).is_some_and(|table| !table.dropped_columns.is_empty());
            if has_dropped || folded.contains(id) {
                engine.flush(Some(*id))?;
            }
            engine.compact_with_progress(Some(*id), &mut |step| report(name, step))?;
        }
        Ok(CompactResult { tables_compacted: tables.len() })
    });
    tasks.start_after(fold, node, api::Compact, tables, work)
}

/// Handles `verify`.
pub(super) async fn verify(
    node: &Arc<Node>,
    tasks: &Arc<OperatorTasks>,
    scope: &TableScope,
) -> Result<TaskStatus, AdminError> {
    let tables = task_tables(node, scope).await?;
    let work: TaskBody<_> = Box::new(move |engine, tables, report| {
        let mut corruption = Vec::new();
        for TaskTable { id, name, .. } in tables {
            let found = engine.verify(*id, &mut |step| report(name, step))?;
            corruption.extend(found.into_iter().map(|d| corrupt_region(name, d)));
        }
        let corrupt_locations = corruption.len();
        corruption.truncate(CORRUPTION_MAX);
        Ok(VerifyResult { tables_verified: tables.len(), corrupt_locations, corruption })
    });
    tasks.start(node, api::Verify, tables, work)
}

fn corrupt_region(table: &str, corruption: FileCorruption) -> CorruptRegionInfo {
    CorruptRegionInfo {
        table: table.to_owned(),
        file: corruption.file,
        offset: corruption.offset,
        what: corruption.what,
        first_token: corruption.range.map(|r| r.first.signed().to_string()),
        last_token: corruption.range.map(|r| r.last.signed().to_string()),
    }
}

/// Handles `scrub`. Corrupt ranges are recorded as lost (to be refetched from other replicas) before any
/// data is dropped, so that a crash in between cannot make the table look complete.
pub(super) async fn scrub(
    node: &Arc<Node>,
    tasks: &Arc<OperatorTasks>,
    scope: &TableScope,
) -> Result<TaskStatus, AdminError> {
    let tables = task_tables(node, scope).await?;

    // The reference is weak, so that a queued scrub does not keep a stopped node alive.
    let weak = Arc::downgrade(node);
    let work: TaskBody<_> = Box::new(move |engine, tables, report| {
        let mut done = Vec::new();
        for TaskTable { id, name, .. } in tables {
            let found = scrub_table(&weak, engine, *id, name, &mut |step| report(name, step))?;
            let Some((corrupt_locations, scrubbed)) = found else { continue };
            done.push(ScrubbedTable {
                table: name.clone(),
                corrupt_locations,
                sstables_rewritten: scrubbed.rewritten,
                entries_kept: scrubbed.entries,
                ranges_lost: scrubbed.lost.len(),
                set_aside: scrubbed.quarantined,
            });
        }
        Ok(ScrubResult { tables_checked: tables.len(), scrubbed: done })
    });

    tasks.start(node, api::Scrub, tables, work)
}

/// Handles `cleanup`: starts deleting the token ranges that this node no longer owns, provided that their
/// owners confirm that they store them.
pub(super) async fn cleanup(
    node: &Arc<Node>,
    tasks: &Arc<OperatorTasks>,
    scope: &TableScope,
) -> Result<TaskStatus, AdminError> {
    let tables = task_tables(node, scope).await?;
    let view = node.view();
    if !CleanupPlan::is_allowed(&view) {
        return Err(AdminError::conflict(
            "this node is not a member of the ring, and keeps its data until it has joined",
        ));
    }

    let mut removals = Vec::new();
    for TaskTable { id, name, .. } in &tables {
        let removal = CleanupPlan::prepare(&node.maintenance(), &view, *id).await;
        removals.extend(removal.map(|removal| (name.clone(), removal)));
    }

    let weak = Arc::downgrade(node);
    let work: TaskBody<_> = Box::new(move |engine, _, report| {
        let mut cleaned = 0;
        for (name, removal) in &removals {
            let outcome = removal.run(engine, &mut |step| report(name, step))?;
            cleaned += usize::from(outcome != CleanupOutcome::Outdated);
            if let Some(node) = weak.upgrade() {
                removal.finish(&node.repairer, outcome);
            }
        }

        let unconfirmed: usize = removals.iter().map(|(_, removal)| removal.unconfirmed).sum();
        Ok(CleanupResult {
            tables_cleaned: cleaned,
            ranges_kept_unconfirmed: (unconfirmed > 0).then_some(unconfirmed),
        })
    });

    tasks.start(node, api::Cleanup, tables, work)
}

/// Handles `snapshot` for this node.
pub(super) async fn snapshot_node(
    node: &Arc<Node>,
    params: SnapshotParams,
) -> Result<SnapshotSummary, AdminError> {
    let ClusterSnapshot { name, nodes } = take_snapshot(node, params, |host| host == node.host()).await?;
    if let Some(error) = nodes.into_iter().find_map(|node| node.error) {
        return Err(AdminError::Failed(error));
    }
    let all = work::off_worker(node, |node| snapshots(node)).await?;
    let found = all.iter().find(|snapshot| snapshot.name == name).map(|snapshot| summarize(node, snapshot));
    found.ok_or_else(|| AdminError::Failed(format!("snapshot {name} was deleted right after it was taken")))
}

/// Returns the time of a new snapshot, by which backups are checked. A node that is not ready uses its own clock, so
/// that an operator can save its data before a recovery.
async fn snapshot_time(node: &Node) -> Result<Micros, AdminError> {
    if node.readiness.not_ready_reason().is_some() {
        return Ok(node.runtime.wall());
    }
    let now = node.time.wait_confirmed(&*node.runtime, Duration::from_secs(2)).await;
    now.map(Confirmed::micros).ok_or_else(|| {
        AdminError::conflict(
            "no majority of the members confirms this node's time, so it cannot date a snapshot: use another \
             node, and check NTP",
        )
    })
}

/// Snapshots the selected tables on the selected members.
pub(super) async fn take_snapshot(
    node: &Node,
    params: SnapshotParams,
    is_selected: impl Fn(HostId) -> bool,
) -> Result<ClusterSnapshot, AdminError> {
    // Invariant D10: every member records this node's table definitions.
    let core = node.coordinator().core();
    let view = node.view();
    let live = view.alive.iter().filter(|host| is_selected(**host));
    futures::future::join_all(live.map(|host| sync_schema_with(core, *host, Duration::MAX))).await;

    let now = snapshot_time(node).await?;
    let name = params.name.unwrap_or_else(|| (now.0 / 1_000_000).to_string());
    if name.starts_with(auto_snapshot::PREFIX) {
        let message = format!(
            "snapshot names starting with {:?} are reserved for the automatic snapshots of DROP and \
             TRUNCATE, which expire",
            auto_snapshot::PREFIX
        );
        return Err(AdminError::BadRequest(message));
    }

    let mut members = snapshot_metadata::metadata_by_member(&node.view(), &node.config);
    members.retain(|(host, _)| is_selected(*host));
    let is_partial = params.scope.keyspace.is_some() || params.scope.table.is_some();
    let selected = work::tables(node, &params.scope)?;
    let mut requests = Vec::new();
    for (host, mut origin) in members {
        origin.is_partial = is_partial;
        origin.tables.retain(|_, table| {
            !is_partial || table.id.parse::<TableId>().is_ok_and(|id| selected.contains(&id))
        });
        let about = serde_json::to_vec_pretty(&origin).map_err(|e| AdminError::Failed(e.to_string()))?;
        requests.push((host, SnapshotRequest { name: name.clone(), created: now, metadata: about.into() }));
    }

    let done = snapshot_cluster(core, requests).await;
    let results =
        done.into_iter().map(|(host, done)| NodeSnapshot { node: view.name_of(host), error: done.err() });
    let mut nodes: Vec<NodeSnapshot> = results.collect();
    nodes.sort_unstable_by(|a, b| a.node.cmp(&b.node));
    Ok(ClusterSnapshot { name, nodes })
}

/// Handles `listsnapshots`: lists the snapshots on this node.
pub(super) fn list_snapshots(node: &Node) -> Result<SnapshotList, AdminError> {
    let all = snapshots(node)?;
    let listed = all.iter().filter(|snapshot| !snapshot.is_placeholder());
    let directory = node.config.node.data_dir.join(snapshot::DIR).display().to_string();
    let unreadable = node.store.engine().unreadable_snapshots();
    Ok(SnapshotList { snapshots: listed.map(|s| summarize(node, s)).collect(), unreadable, directory })
}

/// Returns this node's snapshots. May wait for the disk.
fn snapshots(node: &Node) -> Result<Vec<EngineSnapshot>, AdminError> {
    node.store.engine().snapshots().map_err(|e| AdminError::Failed(e.to_string()))
}

fn summarize(node: &Node, snapshot: &EngineSnapshot) -> SnapshotSummary {
    let view = node.view();
    let tables = snapshot
        .tables
        .iter()
        .map(|t| match view.schema.table_by_id(t.table) {
            Some(def) => format!("{}.{}", def.keyspace, def.name),
            None => {
                format!("{} (dropped or truncated)", table_of_directory(&t.dir))
            }
        })
        .collect();
    SnapshotSummary {
        name: snapshot.name.clone(),
        age_s: age_s(node, snapshot.created),
        files: snapshot.tables.iter().map(|t| t.sstables.len()).sum(),
        size_bytes: snapshot.tables.iter().map(|t| t.bytes()).sum(),
        tables,
    }
}

/// Handles `recordbackup`.
pub(super) async fn record_backup(
    node: &Arc<Node>,
    backup: CompleteBackup,
) -> Result<CompleteBackup, AdminError> {
    let failed =
        |error: std::io::Error| AdminError::Failed(format!("cannot save the time of the backup: {error}"));
    work::off_worker(node, move |node| node.last_backup.save_time(backup.taken_s).map_err(failed)).await?;
    Ok(backup)
}

/// Handles `clearsnapshot`.
pub(super) async fn clear_snapshot(
    node: &Arc<Node>,
    params: ClearSnapshotParams,
) -> Result<SnapshotsCleared, AdminError> {
    let names: Vec<String> = match (params.name, params.all) {
        (Some(name), false) => vec![name],
        (None, true) => {
            let all = work::off_worker(node, |node| list_snapshots(node)).await?;
            all.snapshots.into_iter().map(|s| s.name).chain(all.unreadable).collect()
        }
        _ => {
            return Err(AdminError::BadRequest(
                "specify either one snapshot (name=) or all snapshots (all=true)".to_owned(),
            ));
        }
    };
    let cleared = names.len();
    let job = move |engine: &Engine| names.iter().try_for_each(|name| engine.clear_snapshot(name));
    node.store.run_long(Box::new(job)).await.map_err(|error| {
        AdminError::Failed(format!("{}; `nodetool listsnapshots` lists the snapshots", work::reason(error)))
    })?;
    Ok(SnapshotsCleared { snapshots_cleared: cleared })
}
