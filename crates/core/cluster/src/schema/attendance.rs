//! Confirmation by particular members, and not only by a majority, that they have this node's schema.

use crate::schema::distributor::SchemaDistributor;
use crate::schema::electorate::schema_error;
use dunlin_peers::view::View;
use dunlin_types::{ClusterError, ErrorCode, HostId, NotReadyReason, ReplicaOutcome};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Number of requests after which a member counts as unreachable.
const ATTEMPTS: usize = 2;

/// Sends this node's schema to `members`, except those that are removed as dead. Returns their names, and whether each
/// then has it.
pub(super) async fn share_schema(
    distributor: &Arc<SchemaDistributor>,
    view: &View,
    mut members: BTreeSet<HostId>,
) -> Vec<(String, ReplicaOutcome)> {
    members.retain(|host| view.newest_layout().is_none_or(|layout| !layout.removed.contains(host)));
    let outcome_at = async |host| {
        if host == view.me {
            return ReplicaOutcome::Ok;
        } else if !view.is_alive(host) {
            return ReplicaOutcome::Down;
        } else if view.is_stalled(host) {
            return ReplicaOutcome::NotServing(NotReadyReason::DiskStalled);
        }
        for _ in 0..ATTEMPTS {
            if distributor.exchange_schema_with(host).await {
                return ReplicaOutcome::Ok;
            }
        }
        ReplicaOutcome::Unreachable
    };
    let outcomes = join_all(members.iter().map(|host| outcome_at(*host)).collect::<Vec<_>>()).await;
    members.into_iter().map(|host| view.name_of(host)).zip(outcomes).collect()
}

/// Fails with `code` unless all `members` have confirmed. `message` gets the names of the others.
#[expect(clippy::cast_possible_truncation, reason = "a number of nodes")]
pub(super) fn check_all_present(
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
