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
    LoadParams, LoadResponse, LoadTargetParams, LoadTargetResponse, RestoreParams, RestoreResult, TaskStatus,
    endpoint as api,
};
use dunlin_node::Node;
use dunlin_node::maintenance::restore::{
    LoadSource, RestoreWriteError, TableRestore, check_record_kind, load_records, replaced_error,
};
use dunlin_replication::view::View;
use dunlin_transport::codec;
use dunlin_types::codec::{ByteReader, DecodeError};
use dunlin_types::schema::ColumnId;
use dunlin_types::{Key, Micros, Record, TableDef};
use std::collections::BTreeSet;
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
    let restore = TableRestore::prepare(node.coordinator().clone(), node.store.clone(), &params).await?;
    let defined = define::table(&node, restore.definition(), &restore.origin()).await;
    let (target, differences) = defined.map_err(|error| error.to_string())?;
    let warning = restore.warning.clone().into_iter().chain(differences).reduce(|a, b| format!("{a}; {b}"));
    let rows = restore.run(&target, report).await?;
    let RestoreParams { name, table, .. } = params;
    tracing::info!(table, snapshot = name, rows, warning, "restored rows from a snapshot");
    Ok(RestoreResult { restored: name, table, rows, warning })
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
    let time_us = define::start_time(node).await?.0;
    Ok(LoadTargetResponse { holds_rows: define::holds_rows(node, table).await?, time_us, nodes, target })
}

/// Handles `load`: writes the records of a backup or a bulk load to their current owners.
/// The request is idempotent; after an error, some records may have been written.
pub(super) async fn load(
    node: &Arc<Node>,
    params: &LoadParams,
    body: Bytes,
) -> Result<LoadResponse, AdminError> {
    let LoadParams { table: name, of, collections, was_empty, into, started_us } = params;
    let of = of.as_deref().map(|of| define::table_id("of", of)).transpose()?;
    let collections = collections.as_deref().map(column_ids).transpose()?.unwrap_or_default();
    let source =
        of.map_or(LoadSource::File { collections: &collections, was_empty: *was_empty }, LoadSource::Table);

    // A table that was truncated or created again since the load began has another id.
    let into = define::table_id("into", into)?;
    let table = find_table(&node.view(), name)?;
    if table.id != into {
        return Err(AdminError::BadRequest(replaced_error(name)));
    }

    let def = Arc::clone(&table);
    let records = off_worker(node, move |_| decode_records(&def, &body)).await?;

    let coordinator = node.coordinator().clone();
    let count = records.len();
    match load_records(coordinator, node.store.clone(), &table, source, records, started_us.map(Micros)).await
    {
        Ok(fallback) => Ok(LoadResponse { records: count, fallback }),
        Err(RestoreWriteError::Unacknowledged(message)) => Err(AdminError::Conflict(message)),
        Err(RestoreWriteError::Incompatible(message)) => Err(AdminError::BadRequest(message)),
    }
}

/// Parses column ids that are separated by commas, and returns them in ascending order.
fn column_ids(list: &str) -> Result<Vec<ColumnId>, AdminError> {
    let ids: Result<BTreeSet<_>, _> = list.split(',').map(str::parse).collect();
    ids.map(Vec::from_iter)
        .map_err(|_| AdminError::BadRequest("collections must be column ids, separated by commas".to_owned()))
}

/// Decodes the body of `load` into records of `table`.
fn decode_records(table: &TableDef, body: &Bytes) -> Result<Vec<(Key, Record)>, AdminError> {
    let mut reader = ByteReader::new(body);
    let mut records = Vec::new();
    let malformed = |e: DecodeError| AdminError::BadRequest(format!("malformed request body: {e}"));
    while reader.remaining() > 0 {
        let key = reader.bytes("key").map_err(malformed)?;
        let key = Key::new(key).map_err(|e| AdminError::BadRequest(e.to_string()))?;
        let record = Record::decode(&reader.bytes("record").map_err(malformed)?).map_err(malformed)?;
        check_record_kind(table, &record).map_err(AdminError::BadRequest)?;
        records.push((key, record));
    }
    Ok(records)
}
