//! Maintenance operations on this node's data: compact, verify, scrub, cleanup and snapshots.

use super::tasks::{OperatorTasks, Sizes, TaskBody};
use super::work;
use crate::admin::{AdminError, Params};
use crate::maintenance::cleanup::CleanupPlan;
use crate::maintenance::{auto_snapshot, fold, snapshot_metadata};
use crate::node::Node;
use dunlin_admin::{
    ClusterSnapshot, CorruptRegionInfo, NodeSnapshot, ScrubResult, ScrubbedTable, SnapshotList,
    SnapshotMetadata, TaskStatus, VerifyResult,
};
use dunlin_replication::replica::snapshot::snapshot_cluster;
use dunlin_replication::replica::store::SnapshotRequest;
use dunlin_storage::{Engine, EngineError, EngineSnapshot, FileCorruption, snapshot};
use dunlin_store::table_of_directory;
use dunlin_types::{TableId, TokenRange, TokenRanges};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// Maximum number of corrupt regions listed in a response.
const CORRUPTION_MAX: usize = 1000;

/// Table ids with their `KEYSPACE.TABLE` names.
type NamedTables = Vec<(TableId, String)>;

/// Builds the job for a maintenance operation, or returns the reason it cannot run now.
type Prepare = fn(&Arc<Node>, NamedTables) -> Result<TaskBody, AdminError>;

/// Returns the tables selected by the request parameters.
fn tables(node: &Node, params: &Params) -> Result<NamedTables, AdminError> {
    let tables = work::tables(node, params)?;
    let view = node.view();
    Ok(tables.into_iter().map(|id| (id, view.name_of_table(id))).collect())
}

/// Starts a `compact`, `verify` or `scrub` task; returns `None` for any other endpoint.
pub(super) async fn start(
    node: &Arc<Node>,
    tasks: &Arc<OperatorTasks>,
    endpoint: &str,
    params: &Params,
) -> Option<Result<TaskStatus, AdminError>> {
    let (endpoint, work): (&'static str, Prepare) = match endpoint {
        "compact" => ("compact", compact),
        "verify" => ("verify", verify),
        "scrub" => ("scrub", scrub),
        _ => return None,
    };
    let start = async {
        let tables = tables(node, params)?;
        let sizes = sizes(node, &tables).await?;
        let folded = if endpoint == "compact" { with_elements(node, &tables) } else { Vec::new() };
        let fold = Box::pin(fold::fold_tables(node.coordinator().clone(), folded));
        tasks.start_after(fold, node, endpoint, sizes, work(node, tables)?)
    };
    Some(start.await)
}

async fn sizes(node: &Arc<Node>, tables: &NamedTables) -> Result<Sizes, AdminError> {
    let stats = work::off_worker(node, |node| Ok(node.store.engine().stats())).await?;
    let all: BTreeMap<TableId, u64> = stats.tables.iter().map(|t| (t.table, t.sstable_bytes)).collect();
    Ok(tables.iter().map(|(id, name)| (name.clone(), all.get(id).copied().unwrap_or_default())).collect())
}

/// Returns the tables that may store elements: those with a multi-cell column or a dropped column.
fn with_elements(node: &Node, tables: &NamedTables) -> Vec<TableId> {
    let view = node.view();
    let defs = tables.iter().filter_map(|(id, _)| view.schema.table_by_id(*id));
    defs.filter(|def| {
        def.has_multi_cell_columns() || (1..=def.columns.last_id()).any(|id| def.columns.is_dropped(id))
    })
    .map(|def| def.id)
    .collect()
}

fn compact(node: &Arc<Node>, tables: NamedTables) -> Result<TaskBody, AdminError> {
    let folded = with_elements(node, &tables);
    Ok(Box::new(move |engine, report| {
        // The rows that were just folded are in the memtables.
        folded.into_iter().try_for_each(|table| engine.flush(Some(table)))?;
        for (table, name) in &tables {
            engine.compact_with_progress(Some(*table), &mut |step| report(name, step))?;
        }
        Ok(json!({ "tables_compacted": tables.len() }))
    }))
}

fn verify(_: &Arc<Node>, tables: NamedTables) -> Result<TaskBody, AdminError> {
    Ok(Box::new(move |engine, report| {
        let mut corruption = Vec::new();
        for (table, name) in &tables {
            let found = engine.verify(*table, &mut |step| report(name, step))?;
            corruption.extend(found.into_iter().map(|d| corrupt_region(name, d)));
        }
        let corrupt_locations = corruption.len();
        corruption.truncate(CORRUPTION_MAX);
        Ok(json!(VerifyResult { tables_verified: tables.len(), corrupt_locations, corruption }))
    }))
}

fn corrupt_region(table: &str, corruption: FileCorruption) -> CorruptRegionInfo {
    CorruptRegionInfo {
        table: table.to_owned(),
        file: corruption.file,
        offset: corruption.offset,
        what: corruption.what,
        first_token: corruption.range.map(|r| r.first.0.to_string()),
        last_token: corruption.range.map(|r| r.last.0.to_string()),
    }
}

/// Builds the scrub job. Corrupt ranges are recorded as lost (to be refetched from other replicas) before any
/// data is dropped, so that a crash in between cannot make the table look complete.
fn scrub(node: &Arc<Node>, tables: NamedTables) -> Result<TaskBody, AdminError> {
    let (lost, node) = (node.lost.clone(), Arc::downgrade(node));
    Ok(Box::new(move |engine, report| {
        let mut done = Vec::new();
        for (table, name) in &tables {
            let corruption = engine.verify(*table, &mut |step| report(name, step))?;
            if corruption.is_empty() {
                continue;
            }
            let ranges: TokenRanges = corruption.iter().map(|d| d.range.unwrap_or(TokenRange::ALL)).collect();
            mark_lost(&node, *table, name, &ranges)?;
            // The scrub may find more than the verification did.
            let (recorded, id, label) = (lost.clone(), *table, name.clone());
            let on_loss = move |ranges: &TokenRanges| {
                recorded.add(id, ranges).map_err(|e| not_recorded(&label, e.to_string()))
            };
            let scrubbed = lost.keep_during(id, || {
                let scrubbed = engine.scrub(id, on_loss, &mut |step| report(name, step))?;
                mark_lost(&node, id, name, &scrubbed.lost).map(|()| scrubbed)
            })?;
            done.push(ScrubbedTable {
                table: name.clone(),
                corrupt_locations: corruption.len(),
                sstables_rewritten: scrubbed.rewritten,
                entries_kept: scrubbed.entries,
                ranges_lost: scrubbed.lost.len(),
                set_aside: scrubbed.quarantined,
            });
        }
        Ok(json!(ScrubResult { tables_checked: tables.len(), scrubbed: done }))
    }))
}

fn mark_lost(node: &Weak<Node>, table: TableId, name: &str, ranges: &TokenRanges) -> Result<(), EngineError> {
    let node = node.upgrade().ok_or_else(|| not_recorded(name, "the node is shutting down".to_owned()))?;
    node.mark_lost(table, ranges).map_err(|e| not_recorded(name, e.to_string()))
}

fn not_recorded(table: &str, reason: String) -> EngineError {
    EngineError::Io { what: format!("record the lost ranges of {table}"), reason }
}

/// Handles `cleanup`: starts deleting the token ranges that this node no longer owns, provided that their
/// owners confirm that they store them.
pub(super) async fn cleanup(
    node: &Arc<Node>,
    tasks: &Arc<OperatorTasks>,
    params: &Params,
) -> Result<TaskStatus, AdminError> {
    let tables = tables(node, params)?;
    if node.membership.chain().is_none_or(|chain| chain.in_transition()) {
        let message =
            "a topology change is in progress: run cleanup when `nodetool layout` shows in_transition false";
        return Err(AdminError::Conflict(message.to_owned()));
    }
    let (view, mut removals) = (node.view(), Vec::new());
    for (table, name) in &tables {
        let removal = CleanupPlan::prepare(
            &view,
            *table,
            node.store.engine(),
            &*node.runtime,
            &node.repairer,
            &node.identity,
        )
        .await;
        removals.extend(removal.map(|removal| (*table, name.clone(), removal)));
    }
    let (sizes, weak) = (sizes(node, &tables).await?, Arc::downgrade(node));
    let work: TaskBody = Box::new(move |engine, report| {
        let mut cleaned = 0;
        for (table, name, removal) in &removals {
            // Evaluated when the engine needs it, because the layout may have changed while the task was
            // queued.
            let keep = || weak.upgrade().and_then(|node| removal.keep(node.membership.views()));
            cleaned +=
                usize::from(engine.cleanup_with_progress(*table, &keep, &mut |step| report(name, step))?);
            if let Some(node) = weak.upgrade() {
                node.repairer.invalidate(*table, &[TokenRange::ALL]);
            }
        }
        let mut result = json!({ "tables_cleaned": cleaned });
        let unconfirmed: usize = removals.iter().map(|(_, _, removal)| removal.unconfirmed).sum();
        if unconfirmed > 0 {
            result["ranges_kept_unconfirmed"] = json!(unconfirmed);
        }
        Ok(result)
    });
    tasks.start(node, "cleanup", sizes, work)
}

/// Handles `snapshot`: snapshots all tables on this node or, with `cluster=true`, on every member.
pub(super) async fn take_snapshot(node: &Arc<Node>, params: &Params) -> Result<Value, AdminError> {
    let now = node.runtime.wall();
    let name = match params.get("name") {
        Some(name) => name.clone(),
        None => (now.0 / 1_000_000).to_string(),
    };
    if name.starts_with(auto_snapshot::PREFIX) {
        let message = format!(
            "snapshot names starting with {:?} are reserved for the automatic snapshots of DROP and \
             TRUNCATE, which expire",
            auto_snapshot::PREFIX
        );
        return Err(AdminError::BadRequest(message));
    }
    let everywhere = work::is_flag_set(params, "cluster");
    let request = |origin: &SnapshotMetadata| -> Result<SnapshotRequest, AdminError> {
        let about = serde_json::to_vec_pretty(origin).map_err(|e| AdminError::Failed(e.to_string()))?;
        Ok(SnapshotRequest { name: name.clone(), created: now, metadata: about.into() })
    };
    let mut requests = Vec::new();
    for (host, origin) in snapshot_metadata::metadata_by_member(&node.view(), &node.config)
        .into_iter()
        .filter(|(host, _)| everywhere || *host == node.host())
    {
        requests.push((host, request(&origin)?));
    }
    let done = snapshot_cluster(node.coordinator().core(), requests).await;
    if everywhere {
        let view = node.view();
        let node_result = |(host, done): (_, Result<(), String>)| NodeSnapshot {
            node: view.name_of(host),
            error: done.err(),
        };
        let mut nodes: Vec<NodeSnapshot> = done.into_iter().map(node_result).collect();
        nodes.sort_unstable_by(|a, b| a.node.cmp(&b.node));
        return Ok(json!(ClusterSnapshot { name, nodes }));
    }
    done.into_iter().try_for_each(|(_, done)| done).map_err(AdminError::Failed)?;
    let all = work::off_worker(node, |node| snapshots(node)).await?;
    let found = all.iter().find(|snapshot| snapshot.name == name);
    found
        .map(|snapshot| json!(summarize(node, snapshot)))
        .ok_or_else(|| AdminError::Failed(format!("snapshot {name} was deleted right after it was taken")))
}

/// Handles `listsnapshots`: lists the snapshots on this node.
pub(super) fn list_snapshots(node: &Node) -> Result<SnapshotList, AdminError> {
    let all = snapshots(node)?;
    let directory = node.config.node.data_dir.join(snapshot::DIR).display().to_string();
    Ok(SnapshotList { snapshots: all.iter().map(|s| summarize(node, s)).collect(), directory })
}

/// Returns this node's snapshots. May wait for the disk.
fn snapshots(node: &Node) -> Result<Vec<EngineSnapshot>, AdminError> {
    node.store.engine().snapshots().map_err(|e| AdminError::Failed(e.to_string()))
}

fn summarize(node: &Node, snapshot: &EngineSnapshot) -> dunlin_admin::SnapshotSummary {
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
    dunlin_admin::SnapshotSummary {
        name: snapshot.name.clone(),
        age_s: node.runtime.wall().0.saturating_sub(snapshot.created.0) / 1_000_000,
        files: snapshot.tables.iter().map(|t| t.sstables.len()).sum(),
        size_bytes: snapshot.tables.iter().map(|t| t.bytes()).sum(),
        tables,
    }
}

/// Handles `clearsnapshot`: deletes the snapshot `name=`, or all snapshots with `all=true`.
pub(super) async fn clear_snapshot(node: &Arc<Node>, params: &Params) -> Result<Value, AdminError> {
    let all = params.get("all").is_some_and(|all| all == "true");
    let names: Vec<String> = match (params.get("name"), all) {
        (Some(name), false) => vec![name.clone()],
        (None, true) => {
            let all = work::off_worker(node, |node| snapshots(node)).await?;
            all.into_iter().map(|s| s.name).collect()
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
    Ok(json!({ "snapshots_cleared": cleared }))
}
