//! Online restore of one table: from the members' snapshots, typically after a DROP or TRUNCATE, or from a backup.
//!
//! The rows are merged into the table as if they came from another replica, so later writes are preserved. If
//! the table no longer exists, it is recreated from the definition in the snapshot.

use super::define;
use super::tasks::OperatorTasks;
use super::work::off_worker;
use crate::admin::AdminError;
use bytes::Bytes;
use dunlin_admin::{
    LoadFilesResponse, LoadParams, LoadResponse, LoadTargetParams, LoadTargetResponse, RestoreParams,
    RestoreResult, TaskStatus, endpoint as api,
};
use dunlin_node::Node;
use dunlin_node::maintenance::restore::{
    BackupAccess, BatchWriter, LoadSource, PurgeCheck, RestoreCalls, RestoreWriteError, RestoredRows,
    TableRestore, load_records, replaced_error,
};
use dunlin_peers::view::View;
use dunlin_transport::codec;
use dunlin_types::{Micros, TableDef};
use std::sync::Arc;

/// Handles `restore`: starts a task that restores one table from the snapshots of all members.
pub(super) fn start(
    node: &Arc<Node>,
    tasks: &Arc<OperatorTasks>,
    params: RestoreParams,
) -> Result<TaskStatus, AdminError> {
    let table = params.table.clone();
    let owned = Arc::clone(node);
    tasks.start_on_worker(node, api::Restore, table, move |report| {
        Box::pin(restore_table(owned, params, report))
    })
}

async fn restore_table(
    node: Arc<Node>,
    params: RestoreParams,
    report: Box<dyn Fn(f64) + Send + Sync>,
) -> Result<RestoreResult, String> {
    let restore = TableRestore::prepare(calls_of(&node), &params).await?;
    let defined = define::table(&node, restore.definition(), &restore.origin()).await;
    let (target, differences) = defined.map_err(|error| error.to_string())?;
    let unused = restore.warning.clone();
    let RestoredRows { rows, warnings } = restore.run(&target, report).await?;
    let warning = unused.into_iter().chain(differences).chain(warnings).reduce(|a, b| format!("{a}; {b}"));
    let RestoreParams { name, table, .. } = params;
    tracing::info!(table, snapshot = name, rows, warning, "restored rows from a snapshot");
    Ok(RestoreResult { restored: name, table, rows, warning })
}

fn calls_of(node: &Node) -> RestoreCalls {
    RestoreCalls { coordinator: node.coordinator().clone(), store: node.store.clone() }
}

fn find_table(view: &View, name: &str) -> Result<Arc<TableDef>, AdminError> {
    let table = name.split_once('.').and_then(|(keyspace, name)| view.schema.shared_table(keyspace, name));
    table.cloned().ok_or_else(|| AdminError::BadRequest(format!("unknown table {name}")))
}

/// Handles `loadtarget`: returns what a tool needs to encode and sort the records of a table.
pub(super) async fn load_target(
    node: &Arc<Node>,
    params: &LoadTargetParams,
) -> Result<LoadTargetResponse, AdminError> {
    let view = node.view();
    let table = find_table(&view, &params.table)?;
    let layout = view.newest_layout();
    let (layout, keyspace) = layout.zip(view.keyspace(&table.keyspace)).ok_or_else(AdminError::no_cluster)?;
    let target =
        codec::encode(&(layout.partitioner, layout.partitioner_key, &keyspace.def, &*table)).to_vec();
    let mut nodes = Vec::new();
    for member in &layout.members {
        if member.host != view.me && member.data_center == view.data_center && view.is_alive(member.host) {
            nodes.push(member.admin.to_string());
        }
    }
    let level = define::load_level(params.consistency.as_deref())?;
    let time_us = define::start_time(node).await?.0;
    let holds_rows = define::holds_rows(node, table, level).await?;
    Ok(LoadTargetResponse { holds_rows, time_us, nodes, target })
}

/// Handles `load`: writes the records of a backup or a bulk load to their current owners.
/// The request is idempotent; after an error, some records may have been written.
pub(super) async fn load(
    node: &Arc<Node>,
    params: &LoadParams,
    body: Bytes,
) -> Result<LoadResponse, AdminError> {
    let writer = batch_writer(node, params)?;
    let source = match params.of {
        Some(_) => LoadSource::Backup,
        None => LoadSource::File { was_empty: params.was_empty },
    };
    let records = load_records(&writer, source, body).await?;
    Ok(LoadResponse { records, fallback: writer.fallback(), missed: writer.missed() })
}

/// Handles `loadfiles`: reads a slice of a backup, and writes its records as [`load`] does.
pub(super) async fn load_files(
    node: &Arc<Node>,
    backups: Option<&BackupAccess>,
    params: &LoadParams,
    body: Bytes,
) -> Result<LoadFilesResponse, AdminError> {
    let writer = batch_writer(node, params)?;
    let slice = off_worker(node, move |_| super::body::parse(&body, "slice of a backup")).await?;
    let Some(backups) = backups else {
        let unreadable = Some("it runs in a program that reads no backups".to_owned());
        return Ok(LoadFilesResponse { unreadable, ..LoadFilesResponse::default() });
    };
    Ok(backups.restore(&writer, slice).await?)
}

fn batch_writer(node: &Node, params: &LoadParams) -> Result<BatchWriter, AdminError> {
    let LoadParams { table: name, of, into, started_us, consistency, .. } = params;
    let of = of.as_deref().map(|of| define::table_id("of", of)).transpose()?;
    let level = define::load_level(consistency.as_deref())?;

    // A table that was truncated or created again since the load began has another id.
    let into = define::table_id("into", into)?;
    let table = find_table(&node.view(), name)?;
    if table.id != into {
        return Err(AdminError::BadRequest(replaced_error(name)));
    }
    Ok(BatchWriter::new(calls_of(node), table, of, level, started_us.map(Micros).map(PurgeCheck::of_load)))
}

impl From<RestoreWriteError> for AdminError {
    fn from(error: RestoreWriteError) -> AdminError {
        match error {
            RestoreWriteError::Unacknowledged(message) => AdminError::Conflict(message),
            RestoreWriteError::Incompatible(message) => AdminError::BadRequest(message),
        }
    }
}
