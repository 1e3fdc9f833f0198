//! The checks by which a replica admits or rejects a read or a write. They uphold invariants L2 and R14 on its side.

use dunlin_peers::backdated::note_write;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::{MergeReason, MergeRequest, ReplicaRejection};
use dunlin_peers::view::View;
use dunlin_ring::Fence;
use dunlin_types::{CheckedRecord, HostId, TableId, Token};

/// Checks that a write was not sent under an outdated ring layout, and that this node owns its token.
/// Ownership is not checked if the sender has a newer layout, in which this node may be an owner.
#[inline]
pub fn check_write(
    core: &ReplicationCore,
    view: &View,
    (from, fence): (HostId, Fence),
    table: TableId,
    token: Token,
) -> Result<(), ReplicaRejection> {
    let table = view.table(table).ok_or(ReplicaRejection::UnknownTable)?;
    core.views.check(view, (from, fence), Fence::check_write)?;
    let may_own = fence.newest.version > view.fence.newest.version || view.owns(table, token, core.me());
    if may_own { Ok(()) } else { Err(ReplicaRejection::NotOwner(view.fence.newest)) }
}

/// Admits a record from any coordinator, including this node's, and returns it checked. Rejects one that may have
/// been deleted and purged since it was read or built (invariant R14). Only a repair or a deletion is admitted on a full disk.
#[inline]
pub(crate) fn admit_merge<'a>(
    core: &ReplicationCore,
    request: &'a MergeRequest,
) -> Result<CheckedRecord<'a>, ReplicaRejection> {
    let MergeRequest { at, record, made, reason, .. } = request;
    let checked = record.checked().map_err(|_| ReplicaRejection::Malformed)?;
    if *reason == MergeReason::Repair {
        let fresh_from = core.runtime.wall().before(core.node.time.bounds.copy_age);
        let is_stale = core.node.ranges.is_stale_copy(at.table, at.token, record, *made, fresh_from);
        return if is_stale { Err(ReplicaRejection::StaleCopy) } else { Ok(checked) };
    }
    if core.node.ranges.is_before_horizon(at.table, at.token, *made) {
        return Err(ReplicaRejection::outdated_record());
    }
    // All the values of a restored record are new, whatever its last write was.
    let is_restore = *reason == MergeReason::Restore;
    core.local
        .check_space_for(|| if is_restore { checked.view().tombstone } else { checked.is_deletion() })?;
    note_write(core, request);
    Ok(checked)
}

/// Checks that the sender of a read uses ring layouts compatible with this node's, and that this node
/// owns all of `tokens`.
#[inline]
pub fn check_read(
    core: &ReplicationCore,
    view: &View,
    (from, fence): (HostId, Fence),
    table: TableId,
    tokens: &[Token],
) -> Result<(), ReplicaRejection> {
    let mine = view.fence.newest;
    core.views.check(view, (from, fence), Fence::check_read)?;
    let table = view.table(table).ok_or(ReplicaRejection::UnknownTable)?;

    if tokens.iter().all(|token| view.owns(table, *token, core.me())) {
        Ok(())
    } else if fence.newest.version > mine.version {
        // This node may own the tokens in a layout that it has not received yet.
        Err(ReplicaRejection::Behind(mine))
    } else {
        Err(ReplicaRejection::NotOwner(mine))
    }
}

/// Returns whether this node is a witness for a token (invariant L9): the sender reads from the same ring layout, in
/// which this node is no owner.
pub fn is_witness(view: &View, sender: Fence, table: TableId, token: Token) -> bool {
    sender.read == view.fence.read && !view.is_read_from(table, token, view.me)
}
