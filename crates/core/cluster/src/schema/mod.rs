//! Consensus on the schema: a majority of the members agrees on each change (`proposer`, `acceptor`), and the
//! result is applied and sent to all nodes (`distributor`). [`SchemaChanges`](crate::SchemaChanges) is the entry
//! point, and [`dunlin_cql::schema`] computes the effect of a change.
//!
//! This file has the checks of a keyspace's replication that need the ring.

pub(crate) mod acceptor;
pub(crate) mod changes;
pub(crate) mod distributor;
mod electorate;
pub(crate) mod proposer;

use dunlin_cql::operation::SchemaChange;
use dunlin_ring::Layout;
use dunlin_types::KeyspaceDef;
use dunlin_types::limits::REPLICATION_FACTORS_SUM_MAX;
use dunlin_types::schema::{Replication, Schema};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Reason why a keyspace's replication does not suit the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicationError {
    /// The replication names a data center that has no member.
    #[error(
        "Unrecognized strategy option {{{unknown}}}: unknown data center '{unknown}' in the replication of keyspace \
         {keyspace}; the cluster has '{}'. Names are case-sensitive, and the nodes of a new data center must join first",
        .known.join("', '")
    )]
    UnknownDataCenter {
        /// Name of the keyspace.
        keyspace: String,
        /// Name of the data center without members.
        unknown: String,
        /// Names of the data centers that have members, in ascending order.
        known: Vec<String>,
    },
    /// The replication gives no replicas or too many.
    #[error("a key needs 1 to {max} replicas across all data centers", max = REPLICATION_FACTORS_SUM_MAX)]
    ReplicaCount,
}

/// Returns a message for the cluster, or each data centre, in which `replication` requires more replicas than
/// there are nodes. A member whose weight is too small for one vnode stores no replicas and is not counted.
pub fn too_few_nodes(replication: &Replication, layout: &Layout) -> Vec<String> {
    let owners: BTreeSet<usize> = layout.owners().iter().map(|owner| usize::from(*owner)).collect();
    let shortage = |center: Option<&str>, wanted: u32| {
        let members = layout.members.iter().enumerate();
        let members = members.filter(|(_, member)| center.is_none_or(|center| member.data_center == center));
        let (owning, idle): (Vec<_>, Vec<_>) = members.partition(|(at, _)| owners.contains(at));
        let place = center.map_or_else(|| "the cluster".to_owned(), |center| format!("data center {center}"));
        let there = owning.len();
        let s = if owning.len() == 1 { "" } else { "s" };
        let mut text = format!("{wanted} replicas are requested but {place} has {there} node{s}");
        if !idle.is_empty() {
            let names: Vec<&str> = idle.iter().map(|(_, member)| member.name.as_str()).collect();
            text +=
                &format!(" with vnodes (node.weight is too small to get a vnode on {})", names.join(", "));
        }
        (wanted as usize > there).then_some(text)
    };
    match replication {
        Replication::Simple(wanted) => shortage(None, *wanted).into_iter().collect(),
        Replication::NetworkTopology(centers) => {
            centers.iter().filter_map(|(center, wanted)| shortage(Some(center), *wanted)).collect()
        }
    }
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
/// Returns [`ReplicationError::UnknownDataCenter`] otherwise.
pub fn check_data_centers(
    schema: &Schema,
    change: &SchemaChange,
    layouts: &[Arc<Layout>],
) -> Result<(), ReplicationError> {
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
    Err(ReplicationError::UnknownDataCenter { keyspace: def.name.clone(), unknown: unknown.clone(), known })
}

/// Expands the `replication_factor` of a `NetworkTopologyStrategy` keyspace to every data center of `layout`
/// that the statement does not name. As in Cassandra, an `ALTER` keeps the counts that the keyspace has.
///
/// # Errors
///
/// Fails if that gives no replicas or too many.
pub fn expand_replication(change: &mut SchemaChange, layout: &Layout) -> Result<(), ReplicationError> {
    let (def, before) = match change {
        SchemaChange::CreateKeyspace(def) => (def, None),
        SchemaChange::AlterKeyspace { from, to, .. } => (to, Some(&from.replication)),
        _ => return Ok(()),
    };
    let Replication::NetworkTopology(factors) = &mut def.replication else { return Ok(()) };
    let Some(default) = factors.remove("replication_factor") else { return Ok(()) };
    for center in layout.members.iter().map(|member| &member.data_center) {
        let present = match before {
            Some(Replication::NetworkTopology(before)) => before.get(center).copied(),
            _ => None,
        };
        factors.entry(center.clone()).or_insert(present.unwrap_or(default));
    }
    factors.retain(|_, count| *count > 0);
    match factors.values().sum() {
        1..=REPLICATION_FACTORS_SUM_MAX => Ok(()),
        _ => Err(ReplicationError::ReplicaCount),
    }
}
