//! Online restore of one table: from the members' snapshots, typically after a DROP or TRUNCATE, or from a backup.
//!
//! The rows are merged into the table as if they came from another replica, so later writes are preserved. If
//! the table no longer exists, it is recreated from the definition in the snapshot.

use super::define;
use super::tasks::OperatorTasks;
use crate::admin::AdminError;
use bytes::Bytes;
use dunlin_admin::{LoadParams, LoadResponse, RestoreParams, RestoreResult, TaskStatus, endpoint as api};
use dunlin_node::Node;
use dunlin_node::maintenance::restore::{
    RestoreWriteError, TableRestore, convert_record, ingest_records, replaced_error, write_records,
};
use dunlin_query::yield_budget::KeyYieldBudget;
use dunlin_types::codec::{ByteReader, DecodeError};
use dunlin_types::{Consistency, Key, Record};
use std::sync::Arc;

/// Handles `restore`: starts a task that restores one table from the snapshots of all members.
pub(super) fn start(
    node: &Arc<Node>,
    tasks: &Arc<OperatorTasks>,
    params: RestoreParams,
) -> Result<TaskStatus, AdminError> {
    let (table, owned) = (params.table.clone(), Arc::clone(node));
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

/// Handles `load`: writes the records of a backup to their current owners.
/// The request is idempotent; after an error, some records may have been written.
pub(super) async fn load(
    node: &Arc<Node>,
    params: &LoadParams,
    body: &Bytes,
) -> Result<LoadResponse, AdminError> {
    let LoadParams { table: name, of, into } = params;
    let (of, into) = (define::table_id("of", of)?, define::table_id("into", into)?);
    let view = node.view();
    let table = name.split_once('.').and_then(|(keyspace, name)| view.schema.shared_table(keyspace, name));
    let table = table.ok_or_else(|| AdminError::BadRequest(format!("unknown table {name}")))?;
    if table.id != into {
        return Err(AdminError::BadRequest(replaced_error(name)));
    }
    let mut reader = ByteReader::new(body);
    let mut records = Vec::new();
    let malformed = |e: DecodeError| AdminError::BadRequest(format!("malformed request body: {e}"));
    let yield_budget = KeyYieldBudget::default();
    while reader.remaining() > 0 {
        yield_budget.consume(&*node.runtime).await;
        let key = reader.bytes("key").map_err(malformed)?;
        let key = Key::new(key).map_err(|e| AdminError::BadRequest(e.to_string()))?;
        let record = Record::decode(&reader.bytes("record").map_err(malformed)?).map_err(malformed)?;
        records.push((key, convert_record(table, of, record).map_err(AdminError::BadRequest)?));
    }
    let count = records.len();
    let records = Arc::new(records);
    if ingest_records(node.coordinator(), table, Some(of), Arc::clone(&records)).await.is_ok() {
        return Ok(LoadResponse { records: count });
    }
    write_records(node.coordinator(), table, Some(of), &records, Consistency::All).await.map_err(
        |error| match error {
            RestoreWriteError::Unacknowledged(message) => AdminError::Conflict(message),
            RestoreWriteError::Incompatible(message) => AdminError::BadRequest(message),
        },
    )?;
    Ok(LoadResponse { records: count })
}
