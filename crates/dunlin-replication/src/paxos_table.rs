//! The Paxos table of a table: its creation on first use, and the conditions under which its state may be used.
//!
//! Paxos state consists of ordinary records, so transfer, handover, repair and resynchronisation move it like any
//! other data (`docs/decisions/paxos.md`).

use crate::core::ReplicationCore;
use crate::message::ReplicaRejection;
use crate::message::repair::RepairRequest;
use crate::replica::store::StoreError;
use crate::view::View;
use dunlin_ring::{Fence, FenceMismatch};
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::{boxed, timeout};
use dunlin_types::{ClusterError, ErrorCode, HostId, Micros, MonoTime, TableId, Token, TokenRange};

/// Creates the Paxos table of `base` with a schema change, unless it exists or `base` was dropped. Cancel-safe.
///
/// # Errors
///
/// Fails if a member has not been upgraded, or if no majority of the members agrees before `deadline`.
pub(crate) async fn ensure_paxos_table(
    core: &ReplicationCore,
    base: TableId,
    deadline: MonoTime,
) -> Result<(), Box<ClusterError>> {
    let is_done = |view: &View| view.table(base).is_none_or(|table| table.def.has_paxos_table);
    if is_done(&core.views.peek()) {
        return Ok(());
    }
    // The schema change also waits for slow nodes, which fetch the schema when they need it.
    let created = async {
        tokio::select! {
            biased;
            _ = core.views.wait_until(is_done) => Ok(()),
            result = core.views.create_paxos_table(base) => result,
        }
    };
    let mut error = match boxed(timeout(&*core.runtime, core.remaining(deadline), created)).await {
        Some(Ok(())) => return Ok(()),
        Some(Err(error)) if error.code != ErrorCode::WriteTimeout => error,
        _ => Box::new(ClusterError::new(ErrorCode::Unavailable, "too few nodes voted in time")),
    };
    let name = core.views.peek().name_of_table(base);
    error.message = format!(
        "the first use of IF or SERIAL on {name} must add a Paxos table to the schema: {}",
        error.message
    );
    error.applied = Some(WriteApplied::No);
    Err(error)
}

/// Checks that the local replica may act as an acceptor for a token.
///
/// # Errors
///
/// Fails if it has lost rows or Paxos state there, and has not been resynchronised yet.
pub(crate) fn check_may_vote(core: &ReplicationCore, base: TableId, token: Token) -> Result<(), StoreError> {
    let range = TokenRange { first: token, last: token };
    [base, base.paxos()].into_iter().try_for_each(|table| core.local.store.check_readable(table, range))
}

/// Returns the time up to which ballots must be rejected for a token, because higher promises may have been
/// purged. It rises before anything is purged, so it must be read after the register.
pub(crate) fn ballot_floor(core: &ReplicationCore, base: TableId, token: Token) -> Micros {
    let view = core.views.peek();
    let vnode = view.newest_layout().map(|layout| layout.range_of(layout.vnode_of(token)));
    vnode.map_or(Micros(0), |vnode| core.repair_times.horizon(base.paxos(), vnode))
}

/// Rejects the request that completes a repair of a Paxos table, unless both nodes have the same newest layout.
/// Otherwise one could purge a register while a new owner, unknown to it, holds a superseded proposal.
pub(crate) fn check_repair_layout(
    core: &ReplicationCore,
    sender: (HostId, Fence),
    request: &RepairRequest,
) -> Result<(), ReplicaRejection> {
    let view = core.views.peek();
    if !matches!(request, RepairRequest::Ended { table, .. } if view.is_paxos_table(*table)) {
        return Ok(());
    }
    core.views.check(&view, sender, |mine, theirs| match theirs.newest {
        newest if newest == mine.newest => Ok(()),
        newest if newest.version > mine.newest.version => Err(FenceMismatch::ReplicaBehind),
        _ => Err(FenceMismatch::SenderStale),
    })
}
