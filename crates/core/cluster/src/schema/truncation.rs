//! `TRUNCATE`, in which every member that stores the table takes part.
//!
//! A member that has missed it would acknowledge writes to the old table, and drop them when it learns of the new one.

use crate::membership::shared::MembershipCore;
use crate::schema::electorate::schema_error;
use crate::schema::proposer::SchemaProposer;
use dunlin_planner::operation::SchemaChange;
use dunlin_replication::view::View;
use dunlin_types::error::WriteApplied;
use dunlin_types::{ClusterError, ErrorCode, HostId, NotReadyReason, ReplicaOutcome, TableDef};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Number of requests after which a member counts as unreachable.
const ATTEMPTS: usize = 2;

/// Empties a table, and returns warnings for the client.
///
/// # Errors
///
/// Fails with `applied=no` if a member that stores the table cannot be reached, and with `applied=maybe` if one is lost
/// before it has confirmed the change. Otherwise fails like any schema change.
pub(super) async fn truncate(
    core: &MembershipCore,
    proposer: &SchemaProposer,
    table: Arc<TableDef>,
    timeout: Duration,
) -> Result<Vec<String>, Box<ClusterError>> {
    let deadline = core.runtime.mono().after(timeout);
    let members = share_schema(core, proposer, &table).await;
    check_all_present(members, ErrorCode::Unavailable, |absent| {
        format!(
            "TRUNCATE needs every node that stores the table, but {absent} cannot take part: try again when all are up, \
             or remove lost nodes (nodetool removenode)"
        )
    })?;

    let change = SchemaChange::Truncate(Arc::clone(&table));
    let warnings = proposer.commit_definition(change, false, deadline.since(core.runtime.mono())).await?;

    let members = share_schema(core, proposer, &table).await;
    let confirmed = check_all_present(members, ErrorCode::WriteTimeout, |absent| {
        format!(
            "the table was truncated, but not yet on {absent}: writes that are acknowledged there meanwhile will be \
             dropped, so repeat the statement when all nodes are up"
        )
    });
    confirmed.map_err(|error| ClusterError { applied: Some(WriteApplied::Maybe), ..*error })?;
    Ok(warnings)
}

/// Returns the members that own a range of a keyspace in an active layout, except those that are removed as dead.
fn storing_members(view: &View, keyspace: &str) -> BTreeSet<HostId> {
    let placements = view.keyspace(keyspace).into_iter().flat_map(|keyspace| &keyspace.placements);
    let owners = placements.flat_map(|placed| {
        placed.layout.members.iter().map(|member| member.host).filter(|host| placed.placement.load(*host) > 0)
    });
    owners.filter(|host| view.newest_layout().is_none_or(|layout| !layout.removed.contains(host))).collect()
}

/// Sends this node's schema to the members that store a table. Returns their names, and whether each then has it.
async fn share_schema(
    core: &MembershipCore,
    proposer: &SchemaProposer,
    table: &TableDef,
) -> Vec<(String, ReplicaOutcome)> {
    let view = &core.views.load();
    let outcome_at = async |host| {
        if host == view.me {
            return ReplicaOutcome::Ok;
        } else if !view.is_alive(host) {
            return ReplicaOutcome::Down;
        } else if view.is_stalled(host) {
            return ReplicaOutcome::NotServing(NotReadyReason::DiskStalled);
        }
        for _ in 0..ATTEMPTS {
            if proposer.distributor.exchange_schema_with(host).await {
                return ReplicaOutcome::Ok;
            }
        }
        ReplicaOutcome::Unreachable
    };
    let members = storing_members(view, &table.keyspace);
    let outcomes = join_all(members.iter().map(|host| outcome_at(*host)).collect::<Vec<_>>()).await;
    members.into_iter().map(|host| view.name_of(host)).zip(outcomes).collect()
}

/// Fails with `code` unless all `members` have confirmed. `message` gets the names of the others.
#[expect(clippy::cast_possible_truncation, reason = "a number of nodes")]
fn check_all_present(
    members: Vec<(String, ReplicaOutcome)>,
    code: ErrorCode,
    message: impl FnOnce(String) -> String,
) -> Result<(), Box<ClusterError>> {
    let absent = members.iter().filter(|(_, outcome)| *outcome != ReplicaOutcome::Ok);
    let absent: Vec<&str> = absent.map(|(name, _)| name.as_str()).collect();
    if absent.is_empty() {
        return Ok(());
    }
    let error = *schema_error(code, message(absent.join(", ")));
    let (required, alive) = (members.len() as u32, (members.len() - absent.len()) as u32);
    let received = if code == ErrorCode::Unavailable { 0 } else { alive };
    Err(Box::new(ClusterError { required, received, alive, replicas: members, ..error }))
}
