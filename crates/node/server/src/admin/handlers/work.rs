//! The error of the admin API, and what all handlers need: naming tables and nodes, and leaving the worker.

use dunlin_admin::TableScope;
use dunlin_admin::params::ParamError;
use dunlin_node::Node;
use dunlin_node::config::ConfigError;
use dunlin_peers::store::StoreError;
use dunlin_types::runtime::blocking;
use dunlin_types::schema::Schema;
use dunlin_types::schema::role::SYSTEM_KEYSPACES;
use dunlin_types::{HostId, Micros, TableId};
use std::sync::Arc;

/// Error returned by an admin endpoint; each variant maps to an HTTP status.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// Invalid request (400); the message says what is expected.
    #[error("{0}")]
    BadRequest(String),
    /// Unknown endpoint (404).
    #[error("no such endpoint: {0}")]
    UnknownEndpoint(String),
    /// The request cannot run now (409): the node is starting or draining, or something else blocks it.
    #[error("{0}")]
    Conflict(String),
    /// The operation was attempted and failed (500).
    #[error("{0}")]
    Failed(String),
}

impl AdminError {
    /// Returns the error for a request that `reason` prevents.
    pub(crate) fn conflict(reason: impl ToString) -> AdminError {
        AdminError::Conflict(reason.to_string())
    }

    /// Returns the error for a request that needs a ring layout, on a node that has none.
    pub(crate) fn no_cluster() -> AdminError {
        AdminError::conflict("this node is not part of a cluster yet")
    }

    /// Returns the error for work that was not done because the process is exiting.
    pub(crate) fn stopping() -> AdminError {
        AdminError::conflict("the node is shutting down")
    }
}

impl From<ParamError> for AdminError {
    fn from(error: ParamError) -> AdminError {
        AdminError::BadRequest(error.to_string())
    }
}

impl From<ConfigError> for AdminError {
    fn from(error: ConfigError) -> AdminError {
        AdminError::BadRequest(error.to_string())
    }
}

/// Returns the items of a parameter that is a list, or one `None` if the parameter is absent.
fn items(list: Option<&str>) -> Vec<Option<&str>> {
    list.map_or(vec![None], |list| list.split(',').map(Some).collect())
}

/// Fails unless a keyspace exists and has replicas, which Cassandra's system keyspaces do not.
pub(super) fn check_keyspace(schema: &Schema, name: &str) -> Result<(), AdminError> {
    let reason = match schema.keyspace(name) {
        Some(_) => return Ok(()),
        None if SYSTEM_KEYSPACES.contains(&name) => format!(
            "keyspace {name} stores no data: omit it. The schema and the roles need no repair, and are part of \
             every snapshot"
        ),
        None => format!("unknown keyspace {name}"),
    };
    Err(AdminError::BadRequest(reason))
}

/// Returns the tables in a scope, with their Paxos tables. Fails if one of its names is unknown, or if it names only
/// keyspaces without tables.
pub(super) fn tables(node: &Node, scope: &TableScope) -> Result<Vec<TableId>, AdminError> {
    let view = node.view();
    let fits = |given: Option<&str>, name: &str| given.is_none_or(|g| g == name);

    let mut all = Vec::new();
    for keyspace in items(scope.keyspace.as_deref()) {
        for table in items(scope.table.as_deref()) {
            let qualified = keyspace.filter(|_| table.is_none()).and_then(|name| name.split_once('.'));
            let (keyspace, table) = if qualified.is_some() { qualified.unzip() } else { (keyspace, table) };
            keyspace.map_or(Ok(()), |name| check_keyspace(&view.schema, name))?;

            let found = view.schema.tables().filter(|t| fits(keyspace, &t.keyspace) && fits(table, &t.name));
            let found: Vec<_> = found.collect();
            if found.is_empty() && table.is_some() {
                let name = [keyspace, table].into_iter().flatten().collect::<Vec<_>>().join(".");
                return Err(AdminError::BadRequest(format!("unknown table {name}")));
            }
            for def in found {
                if !all.contains(&def.id) {
                    all.extend(std::iter::once(def.id).chain(def.has_paxos_table.then(|| def.id.paxos())));
                }
            }
        }
    }

    match &scope.keyspace {
        Some(names) if all.is_empty() => {
            Err(AdminError::BadRequest(format!("there are no tables in {names}")))
        }
        _ => Ok(all),
    }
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

/// Resolves a node's name, its host id, or an internode IP address that only one member has.
pub(super) fn host(node: &Node, name: &str) -> Result<HostId, AdminError> {
    let view = node.view();
    let at_address: Vec<_> =
        view.peers.values().filter(|peer| name.parse() == Ok(peer.address.ip())).collect();
    if let [peer] = at_address[..] {
        return Ok(peer.host);
    }
    node.membership.status().host_of(name).map_err(|error| AdminError::BadRequest(error.to_string()))
}

/// Returns the whole seconds since `at`; 0 if it is in the future.
pub(super) fn age_s(node: &Node, at: Micros) -> u64 {
    node.runtime.wall().0.saturating_sub(at.0) / 1_000_000
}
