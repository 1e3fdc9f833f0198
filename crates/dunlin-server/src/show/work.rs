//! What takes a while, and what changes something.

use crate::admin::{AdminError, Params};
use crate::node::Node;
use dunlin_replication::store::StoreError;
use dunlin_types::runtime::blocking;
use dunlin_types::{Durability, HostId, TableId};
use serde_json::{Value, json};

/// The tables that `keyspace=` and `table=` name; all without them.
pub(super) fn tables(node: &Node, params: &Params) -> Result<Vec<TableId>, AdminError> {
    let view = node.view();
    let (keyspace, table) = (params.get("keyspace"), params.get("table"));
    let fits = |given: Option<&String>, name: &str| given.is_none_or(|g| g == name);
    let found: Vec<TableId> = view
        .schema
        .tables()
        .filter(|t| fits(keyspace, &t.keyspace) && fits(table, &t.name))
        .map(|t| t.id)
        .collect();
    if found.is_empty() && (keyspace.is_some() || table.is_some()) {
        let name = [keyspace, table].into_iter().flatten().cloned().collect::<Vec<_>>().join(".");
        return Err(AdminError::Wrong(format!("there is no table {name}")));
    }
    Ok(found)
}

/// Whether a switch is on.
pub(super) fn is_on(params: &Params, name: &str) -> bool {
    params.get(name).is_some_and(|value| value == "true")
}

pub(super) fn failed(error: StoreError) -> AdminError {
    AdminError::Failed(reason(error))
}

/// Why the store did not do what an operator asked for. To clients whatever the engine says means that it cannot be read
/// here; to an operator it says itself what was wrong.
pub(super) fn reason(error: StoreError) -> String {
    match error {
        StoreError::Damaged(what) => what,
        other => other.to_string(),
    }
}

/// Memtables to SSTables.
pub(super) async fn flush(node: &Node, params: &Params) -> Result<Value, AdminError> {
    let tables = tables(node, params)?;
    for table in &tables {
        let table = *table;
        node.store.run(Box::new(move |engine| engine.flush(Some(table)))).await.map_err(failed)?;
    }
    Ok(json!({ "tables_flushed": tables.len() }))
}

/// No more clients, everything to disk. The node stays a replica until it is stopped.
pub(super) async fn drain(node: &Node) -> Result<Value, AdminError> {
    node.drain();
    let hints = node.hints.clone();
    blocking(&*node.runtime, move || hints.flush(Durability::Synced)).await;
    node.flush().await.map_err(failed)?;
    Ok(json!({ "drained": true }))
}

/// Reads the certificates' files again and shows what is in force then.
pub(super) fn reload_certificates(node: &Node) -> Result<Value, AdminError> {
    let known = node.certificates.reload().map_err(|reason| {
        AdminError::Failed(format!(
            "the certificates in force stay, because the new ones cannot be used: {reason}"
        ))
    })?;
    let certificates: Vec<Value> = known
        .certificates
        .iter()
        .map(|c| json!({ "file": c.validity.file.display().to_string(), "holder": c.holder.name(), "valid_until": c.validity.until() }))
        .collect();
    Ok(json!({ "certificates": certificates }))
}

/// A parameter that has to be there.
pub(super) fn given<'p>(params: &'p Params, name: &str) -> Result<&'p str, AdminError> {
    params.get(name).map(String::as_str).ok_or_else(|| AdminError::Wrong(format!("{name}= is missing")))
}

/// The host that `host=` names.
pub(super) fn host(node: &Node, params: &Params) -> Result<HostId, AdminError> {
    node.membership.host_of(given(params, "host")?).map_err(AdminError::Wrong)
}
