//! Consensus on the schema: a majority of the members agrees on each change (`proposer`, `rounds`, `acceptor`), and the
//! result is applied and sent to all nodes (`distributor`). [`SchemaChanges`](crate::SchemaChanges) is the entry
//! point, and [`dunlin_planner::schema`] computes the effect of a change.
//!
//! The decisions on the ring go through the same register, so each is ordered with the schema changes.
//!
//! This file has the check of a keyspace's data centers against the ring.

pub(crate) mod acceptor;
mod attendance;
pub(crate) mod changes;
pub(crate) mod distributor;
mod electorate;
pub(crate) mod proposer;
mod reused_names;
pub(crate) mod rounds;
mod truncation;

use dunlin_planner::operation::SchemaChange;
use dunlin_ring::Layout;
use dunlin_types::KeyspaceDef;
use dunlin_types::schema::{Replication, Schema};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A keyspace's replication names a data center that has no member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "Unrecognized strategy option {{{unknown}}}: unknown data center '{unknown}' in the replication of keyspace \
     {keyspace}; the cluster has '{}'. Names are case-sensitive, and the nodes of a new data center must join first",
    .known.join("', '")
)]
pub struct UnknownDataCenter {
    keyspace: String,
    unknown: String,
    /// Names of the data centers that have members, in ascending order.
    known: Vec<String>,
}

/// Returns the keyspaces that can hold data.
pub fn keyspaces_with_tables(schema: &Schema) -> Vec<KeyspaceDef> {
    let names: BTreeSet<&str> = schema.tables().map(|table| table.keyspace.as_str()).collect();
    schema.keyspaces().filter(|def| names.contains(def.name.as_str())).cloned().collect()
}

/// Checks that a change gives a keyspace replicas only in data centers that have a member in one of
/// `layouts`.
///
/// A statement that leaves the replication as it is always passes.
///
/// # Errors
///
/// Returns [`UnknownDataCenter`] otherwise.
pub fn check_data_centers(
    schema: &Schema,
    change: &SchemaChange,
    layouts: &[Arc<Layout>],
) -> Result<(), UnknownDataCenter> {
    let def = match change.inner() {
        SchemaChange::CreateKeyspace(def) if schema.keyspace(&def.name).is_none() => def,
        SchemaChange::AlterKeyspace { from, to, .. } if from.replication != to.replication => to,
        _ => return Ok(()),
    };
    let Replication::NetworkTopology(factors) = &def.replication else { return Ok(()) };
    let members = layouts.iter().flat_map(|layout| &layout.members);
    let known: BTreeSet<&str> = members.map(|member| member.data_center.as_str()).collect();
    // Without a cluster the change fails as NOT_READY.
    let Some(unknown) = factors.keys().find(|name| !known.is_empty() && !known.contains(name.as_str()))
    else {
        return Ok(());
    };
    let known = known.into_iter().map(str::to_owned).collect();
    Err(UnknownDataCenter { keyspace: def.name.clone(), unknown: unknown.clone(), known })
}
