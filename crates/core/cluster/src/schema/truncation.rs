//! `TRUNCATE`, in which every member that stores the table takes part.
//!
//! A member that has missed it would acknowledge writes to the old table, and drop them when it learns of the new one.

use crate::membership::shared::MembershipCore;
use crate::schema::attendance::{check_all_present, share_schema};
use crate::schema::proposer::SchemaProposer;
use dunlin_planner::operation::SchemaChange;
use dunlin_types::error::WriteApplied;
use dunlin_types::{ClusterError, ErrorCode, ReplicaOutcome, TableDef};
use std::sync::Arc;
use std::time::Duration;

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
    let members = share_with_owners(core, proposer, &table).await;
    check_all_present(members, ErrorCode::Unavailable, |absent| {
        format!(
            "TRUNCATE needs every node that stores the table, but {absent} cannot take part: try again when all are up, \
             or remove lost nodes (nodetool removenode)"
        )
    })?;

    let change = SchemaChange::Truncate(Arc::clone(&table));
    let warnings = proposer.commit_definition(change, false, deadline.since(core.runtime.mono())).await?;

    let members = share_with_owners(core, proposer, &table).await;
    let confirmed = check_all_present(members, ErrorCode::WriteTimeout, |absent| {
        format!(
            "the table was truncated, but not yet on {absent}: writes that are acknowledged there meanwhile will be \
             dropped, so repeat the statement when all nodes are up"
        )
    });
    confirmed.map_err(|error| ClusterError { applied: Some(WriteApplied::Maybe), ..*error })?;
    Ok(warnings)
}

/// Sends this node's schema to the members that own a range of a table in an active layout.
async fn share_with_owners(
    core: &MembershipCore,
    proposer: &SchemaProposer,
    table: &TableDef,
) -> Vec<(String, ReplicaOutcome)> {
    let view = core.views.load();
    let placements = view.keyspace(&table.keyspace).into_iter().flat_map(|keyspace| &keyspace.placements);
    let owners = placements.flat_map(|placed| {
        placed.layout.members.iter().map(|member| member.host).filter(|host| placed.placement.load(*host) > 0)
    });
    let owners = owners.collect();
    share_schema(&proposer.distributor, &view, owners).await
}
