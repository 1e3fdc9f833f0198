//! Receiving side of hinted handoff: accepts hints from other nodes and grants each sender a delivery rate.

use super::{HintOrigin, HintStore};
use crate::core::ReplicationCore;
use crate::message::ReplicaRejection;
use crate::message::hints::{HINTS_MAX, Hint, HintOutcome, HintsPurpose, HintsRequest, HintsResponse};
use crate::replica::store::{ClientWrite, StoreError};
use crate::view::View;
use dunlin_ring::Fence;
use dunlin_types::{Durability, HostId, Record, RecordBytes};
use futures::future::join_all;
use std::sync::Arc;

impl HintStore {
    /// Applies a batch of hints from another node to the local replica, or stores them for later delivery to
    /// their target.
    pub(crate) async fn receive(
        self: &Arc<Self>,
        core: &ReplicationCore,
        sender: (HostId, Fence),
        request: HintsRequest,
    ) -> Result<HintsResponse, ReplicaRejection> {
        if request.hints.len() > HINTS_MAX {
            return Err(ReplicaRejection::Malformed);
        }
        if request.purpose == HintsPurpose::Deliver
            && core.local.store.check_client_write(ClientWrite::Value).is_err()
        {
            // Hints count as client writes. The sender retains them until there is free space.
            return Err(ReplicaRejection::DiskFull);
        }
        let outcomes = match request.purpose {
            HintsPurpose::Deliver => apply_locally(core, sender, request.hints).await?,
            HintsPurpose::Fallback(target) => {
                self.store_synced(target, request.hints, HintOrigin::Write).await
            }
            HintsPurpose::Move(target) => {
                self.store_synced(target, request.hints, HintOrigin::LeavingNode).await
            }
        };
        let now = core.runtime.mono();
        let rate_bytes = self.intake.grant(sender.0, now, self.config.rate_bytes.get(), &core.foreground);
        Ok(HintsResponse { outcomes, rate_bytes })
    }
}

/// Returns whether a hint is older than the table's `gc_grace`. Its values may then have been deleted and the
/// tombstone purged, so delivering it could resurrect them.
pub(super) fn is_too_old(core: &ReplicationCore, view: &View, hint: &Hint) -> bool {
    let grace_s = view.table(hint.at.table).map_or(0, |table| table.def.gc_grace_s);
    // A sibling may be much older than the hint that carries it, so the earlier of the two times counts.
    let since = oldest_sibling(&hint.record).unwrap_or(hint.created).min(hint.created);
    core.runtime.wall().0.saturating_sub(since.0) > u64::from(grace_s).saturating_mul(1_000_000)
}

/// Merges hints into the local replica. As with writes, hints sent under an outdated ring layout are not
/// acknowledged, because new owners may already have streamed from this replica and would miss them (see
/// `transfer`).
pub(super) async fn apply_locally(
    core: &ReplicationCore,
    sender: (HostId, Fence),
    hints: Vec<Hint>,
) -> Result<Vec<HintOutcome>, ReplicaRejection> {
    let view = core.views.load();
    // Hints go to the owners in every layout that the sender knows, so a sender that lacks a layout must
    // catch up first.
    core.views.check(&view, sender, Fence::check_write)?;
    let view_here = &view;
    let joins = hints.into_iter().map(|hint| async move {
        // The sender checks this too, but a sender that was rolled back may use an outdated grace period.
        let is_expired = is_too_old(core, view_here, &hint);
        let Hint { at, record, .. } = hint;
        match view_here.table(at.table) {
            None => return HintOutcome::UnknownTable,
            Some(table) if !view_here.owns(table, at.token, core.me()) => return HintOutcome::NotOwner,
            // Reported as accepted, so that the sender discards it instead of retrying.
            Some(_) if is_expired => return HintOutcome::Accepted,
            Some(_) => {}
        }
        match core.local.merge(at.borrowed(), &RecordBytes::from_record(&record), Durability::Synced).await {
            Ok(()) => HintOutcome::Accepted,
            Err(StoreError::UnknownTable(_)) => HintOutcome::UnknownTable,
            Err(_) => HintOutcome::Failed,
        }
    });
    let outcomes = join_all(joins).await;
    // Invariant S3: the layouts are checked again after the store was written.
    let now = core.views.load();
    if now.fence.newest != view.fence.newest {
        core.views.check(&now, sender, Fence::check_write)?;
    }
    Ok(outcomes)
}

fn oldest_sibling(record: &Record) -> Option<dunlin_types::Hlc> {
    match record {
        Record::Siblings(set) => set.values().iter().map(|(_, value)| value.written).min(),
        Record::Bundle(bundle) => bundle.records().filter_map(oldest_sibling).min(),
        Record::Latest(_) | Record::RangeTombstones(_) | Record::Paxos(_) => None,
    }
}
