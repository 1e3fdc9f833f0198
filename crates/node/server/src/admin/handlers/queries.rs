//! Lists and cancels the statements that this node is coordinating.

use crate::admin::AdminError;
use dunlin_admin::{CancelResponse, QueryList, QueryParams, RunningQuery};
use dunlin_node::Node;
use std::cmp::Reverse;

/// Maximum number of statements in a response.
const LISTED_MAX: usize = 1000;

/// Handles `queries`: the statements in progress, the oldest first.
pub(super) fn list(node: &Node) -> QueryList {
    let mut running = node.main().clients.connected.running();
    let total = running.len() as u64;
    let now = node.runtime.mono();
    running.sort_by_key(|(_, _, entry)| {
        let times = entry.times(now);
        Reverse(times.planning_us + times.queued_us + times.executing_us)
    });
    let queries = running.into_iter().take(LISTED_MAX).map(|(id, client, entry)| {
        let times = entry.times(now);
        RunningQuery {
            id,
            role: client.role(),
            address: client.peer.get().map(ToString::to_string),
            statement: entry.statement(),
            cancellable: entry.is_cancellable(),
            planning_us: times.planning_us,
            queued_us: times.queued_us,
            executing_us: times.executing_us,
            computing_us: times.computing_us,
        }
    });
    QueryList { total, queries: queries.collect() }
}

/// Handles `cancelquery`.
pub(super) fn cancel(node: &Node, QueryParams { id }: &QueryParams) -> Result<CancelResponse, AdminError> {
    match node.main().clients.connected.cancel(id) {
        Some(true) => Ok(CancelResponse { cancelled: 1 }),
        Some(false) => Err(AdminError::Conflict(format!(
            "statement {id} was not cancelled: it is executing, and only a read of many rows can be interrupted \
             safely. It ends within its timeout"
        ))),
        None => Err(AdminError::Conflict(format!(
            "no statement {id} is running on this node: `nodetool queries` lists the running statements"
        ))),
    }
}
