//! Short operations (`flush`, `drain`, `reloadcerts`) and helpers for parsing admin request parameters.

use crate::admin::{AdminError, Params};
use crate::node::Node;
use dunlin_replication::replica::store::StoreError;
use dunlin_types::runtime::blocking;
use dunlin_types::{Durability, HostId, TableId};
use serde_json::{Value, json};
use std::sync::Arc;

/// Returns `keyspace=` and `table=`. The first alone may have the form `KEYSPACE.TABLE`.
pub(super) fn keyspace_and_table(params: &Params) -> (Option<&str>, Option<&str>) {
    let [keyspace, table] = ["keyspace", "table"].map(|name| params.get(name).map(String::as_str));
    let qualified = keyspace.filter(|_| table.is_none()).and_then(|name| name.split_once('.'));
    if qualified.is_some() { qualified.unzip() } else { (keyspace, table) }
}

/// Returns the tables selected by `keyspace=` and `table=`, with their Paxos tables; all tables if both are absent.
pub(super) fn tables(node: &Node, params: &Params) -> Result<Vec<TableId>, AdminError> {
    let view = node.view();
    let (keyspace, table) = keyspace_and_table(params);
    let fits = |given: Option<&str>, name: &str| given.is_none_or(|g| g == name);
    let found: Vec<TableId> = view
        .schema
        .tables()
        .filter(|t| fits(keyspace, &t.keyspace) && fits(table, &t.name))
        .flat_map(|t| std::iter::once(t.id).chain(t.has_paxos_table.then(|| t.id.paxos())))
        .collect();
    if found.is_empty() && (keyspace.is_some() || table.is_some()) {
        let name = [keyspace, table].into_iter().flatten().collect::<Vec<_>>().join(".");
        return Err(AdminError::BadRequest(format!("unknown table {name}")));
    }
    Ok(found)
}

/// Returns whether a boolean parameter is set to `true`.
pub(super) fn is_flag_set(params: &Params, name: &str) -> bool {
    params.get(name).is_some_and(|value| value == "true")
}

pub(super) fn failed(error: StoreError) -> AdminError {
    AdminError::Failed(reason(error))
}

/// Formats a store error for an operator. Clients see every engine error as unreadable data, whereas
/// operators get the engine's own message.
pub(super) fn reason(error: StoreError) -> String {
    match error {
        StoreError::Corrupt(what) => what,
        other => other.to_string(),
    }
}

/// Runs the part of an operation that may wait for the disk off the workers.
pub(super) async fn off_worker<T: Send + 'static>(
    node: &Arc<Node>,
    work: impl FnOnce(&Arc<Node>) -> Result<T, AdminError> + Send + 'static,
) -> Result<T, AdminError> {
    let owned = Arc::clone(node);
    blocking(&*node.runtime, move || work(&owned)).await.unwrap_or_else(|| Err(AdminError::stopping()))
}

/// Handles `flush`: writes the memtables of the selected tables to SSTables.
pub(super) async fn flush(node: &Node, params: &Params) -> Result<Value, AdminError> {
    let tables = tables(node, params)?;
    for table in &tables {
        let table = *table;
        node.store.run(Box::new(move |engine| engine.flush(Some(table)))).await.map_err(failed)?;
    }
    Ok(json!({ "tables_flushed": tables.len() }))
}

/// Handles `drain`: stops serving clients and flushes hints and memtables to disk. The node remains a replica
/// until it is stopped.
pub(super) async fn drain(node: &Node) -> Result<Value, AdminError> {
    node.drain();
    let hints = node.hints.clone();
    blocking(&*node.runtime, move || hints.flush(Durability::Synced)).await;
    node.flush().await.map_err(failed)?;
    Ok(json!({ "drained": true }))
}

/// Handles `reloadcerts`: reloads the certificate files and lists the certificates now in effect.
pub(super) fn reload_certificates(node: &Node) -> Result<Value, AdminError> {
    let loaded = node.certificates.reload().map_err(|reason| {
        AdminError::Failed(format!(
            "the new certificates cannot be used, so the current ones stay in effect: {reason}"
        ))
    })?;
    let certificates: Vec<Value> = loaded
        .certificates
        .iter()
        .map(|c| json!({ "file": c.validity.file.display().to_string(), "holder": c.holder.name(), "valid_until": c.validity.until() }))
        .collect();
    Ok(json!({ "certificates": certificates }))
}

/// Returns a required parameter, or a bad-request error if it is missing.
pub(super) fn required_param<'p>(params: &'p Params, name: &str) -> Result<&'p str, AdminError> {
    params
        .get(name)
        .map(String::as_str)
        .ok_or_else(|| AdminError::BadRequest(format!("required parameter {name}= is missing")))
}

/// Resolves the `host=` parameter to a host id.
pub(super) fn host(node: &Node, params: &Params) -> Result<HostId, AdminError> {
    node.membership.status().host_of(required_param(params, "host")?).map_err(AdminError::BadRequest)
}
