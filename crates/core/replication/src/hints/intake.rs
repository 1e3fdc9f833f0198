//! Receiving side of hinted handoff: accepts hints from other nodes and grants each sender a delivery rate.

use super::pending::weight;
use super::{HintOrigin, HintStore};
use dunlin_peers::backdated::note_hint;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::ReplicaRejection;
use dunlin_peers::message::hints::{HINTS_MAX, Hint, HintOutcome, HintsPurpose, HintsRequest, HintsResponse};
use dunlin_peers::store::StoreError;
use dunlin_peers::view::View;
use dunlin_ranges::horizon::{DeferredWrite, PurgeTime, WriteAdmission};
use dunlin_ring::Fence;
use dunlin_types::{Durability, HostId, KeyRef, Micros, Record, RecordBytes, TableId, TokenRange};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Longest pause after a batch of hints, while flushes or compactions are behind.
const PAUSE_MAX: Duration = Duration::from_secs(10);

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
        let is_deletion = || request.hints.iter().all(|hint| hint.record.is_deletion());
        if request.purpose == HintsPurpose::Deliver && core.local.check_space_for(is_deletion).is_err() {
            // Hints count as client writes. The sender retains them until there is free space.
            return Err(ReplicaRejection::DiskFull);
        }

        let (outcomes, written_max) = match request.purpose {
            HintsPurpose::Deliver => {
                let bytes = request.hints.iter().map(weight).sum();
                self.backlogs.record(&core.views.peek(), sender.0, bytes, core.runtime.mono());
                (apply_locally(core, sender, request.hints).await?, None)
            }
            HintsPurpose::Fallback(target) => self.compare_and_store(core, target, request.hints).await,
            // Invariant R16: this node's reports may already have passed such a hint.
            HintsPurpose::Move(_) if request.hints.iter().any(|hint| hint.is_counted) => {
                return Err(ReplicaRejection::Malformed);
            }
            HintsPurpose::Move(target) => {
                (self.store_synced(target.into(), request.hints, HintOrigin::OtherQueue).await, None)
            }
        };
        let now = core.runtime.mono();
        let rate_bytes = self.intake.grant(sender.0, now, self.config.rate_bytes.get(), &core.foreground);
        Ok(HintsResponse { outcomes, rate_bytes, written_max })
    }
}

/// Returns whether a hint is older than the table's `gc_grace` by the steady time, and so may be dropped
/// (invariant T2). That proves nothing about a younger one, because the grace period may have been raised.
pub(super) fn is_too_old(core: &ReplicationCore, view: &View, hint: &Hint) -> bool {
    // Invariant R16.
    if hint.is_counted {
        return false;
    }
    let grace_s = view.table(hint.at.table).map_or(0, |table| table.def.gc_grace_s);
    let grace = Duration::from_secs(grace_s.into());
    core.node.time.steady_for(grace).is_some_and(|now| hint.since() < now.before(grace).cutoff())
}

/// Merges hints into the local replica. As with writes, hints sent under an outdated ring layout are not
/// acknowledged, because new owners may already have streamed from this replica and would miss them (see
/// `transfer`).
pub(super) async fn apply_locally(
    core: &ReplicationCore,
    sender: (HostId, Fence),
    hints: Vec<Hint>,
) -> Result<Vec<HintOutcome>, ReplicaRejection> {
    // Invariant D10: the sender may know of a longer grace period.
    let has_expired = hints.iter().any(|hint| is_too_old(core, &core.views.peek(), hint));
    if has_expired && sender.0 != core.me() && !core.views.peer_sync().compare_schema(sender.0).await {
        return Err(ReplicaRejection::Failed("its schema may be outdated".to_owned()));
    }
    let view = core.views.load();
    // Hints go to the owners in every layout that the sender knows, so a sender that lacks a layout must
    // catch up first.
    core.views.check(&view, sender, Fence::check_write)?;
    let mut written: BTreeMap<TableId, u64> = BTreeMap::new();
    for hint in &hints {
        *written.entry(hint.at.table).or_default() += weight(hint);
    }

    let outcomes = join_all(hints.into_iter().map(|hint| apply(core, &view, hint))).await;
    // Invariant S3: the layouts are checked again after the store was written.
    let now = core.views.load();
    if now.fence.newest != view.fence.newest {
        core.views.check(&now, sender, Fence::check_write)?;
    }

    // The late response slows the sender down.
    let pause = |(table, bytes)| {
        core.local.pause_after_write(table, usize::try_from(bytes).unwrap_or(usize::MAX), PAUSE_MAX)
    };
    join_all(written.into_iter().map(pause)).await;
    Ok(outcomes)
}

/// Merges one hint, unless it could resurrect what this replica has purged (invariant R14).
async fn apply(core: &ReplicationCore, view: &View, mut hint: Hint) -> HintOutcome {
    let (table, token) = (hint.at.table, hint.at.token);
    match view.table(table) {
        None => return HintOutcome::UnknownTable,
        Some(placed) if !view.owns(placed, token, core.me()) => return HintOutcome::NotOwner,
        // The sender checks this too, but may use an outdated grace period.
        Some(_) if is_too_old(core, view, &hint) => return HintOutcome::Obsolete,
        Some(_) => {}
    }

    let Some(time) = PurgeTime::read(&core.node.time) else {
        return HintOutcome::Failed;
    };
    // A new owner has the horizons once it has streamed. It serves reads only after a leaving node has delivered its
    // counted hints.
    let has_range = view.is_read_from(table, token, core.me()) || view.has_streamed_token(table, token);
    let knows_horizon = has_range && core.node.ranges.may_serve(table, TokenRange::single(token));
    let write =
        DeferredWrite { token, created: hint.created, since: hint.since(), marks: hint.marks, knows_horizon };

    match core.node.ranges.admit(table, write, time) {
        WriteAdmission::Apply => {}
        WriteAdmission::Obsolete => return HintOutcome::Obsolete,
        WriteAdmission::Undone => {
            if core.node.ranges.count_undone_write(table) {
                tracing::warn!(%table, "discarding hints from before a restore or rollback; if no other replica accepts them, the \
                     writes among them at ANY or with a sloppy quorum are lost, and `nodetool status` says so");
            }
            return HintOutcome::Obsolete;
        }
        WriteAdmission::Later => return HintOutcome::Failed,
    }

    if remove_purged(core, &mut hint).await.is_none() {
        return HintOutcome::Failed;
    }
    let record = RecordBytes::from_record(&hint.record);
    note_hint(core, &hint, &record);
    let merged = core.local.merge(hint.at.borrowed(), &record, Durability::Synced).await;
    // An exchange may have started and read the replica since the admission.
    core.node.ranges.note_tombstone(table, token, write.deleted_from(time));
    match merged {
        Ok(()) => HintOutcome::Accepted,
        Err(StoreError::UnknownTable(_)) => HintOutcome::UnknownTable,
        Err(_) => HintOutcome::Failed,
    }
}

/// Removes from a hint the older writes that this replica may have deleted and purged. Returns `None` if it cannot read
/// their rows.
///
/// Invariant R20: the hint's own write keeps a tombstone from being purged only once it is on a replica. But a replica has
/// seen every write from before its purge horizon, so one that its record does not cover was purged.
async fn remove_purged(core: &ReplicationCore, Hint { at, record, .. }: &mut Hint) -> Option<()> {
    let horizon = core.node.ranges.horizon_at(at.table, at.token);
    let rows = match record {
        Record::Bundle(bundle) => bundle.members_mut().collect(),
        row => vec![(&[][..], row)],
    };
    for (suffix, row) in rows {
        let Record::Siblings(set) = row else { continue };
        if horizon > Micros(0) && set.writes().iter().any(|(_, written)| *written < horizon) {
            let key = [at.key.as_bytes(), suffix].concat();
            let stored = core.local.read(KeyRef { key: &key, ..at.borrowed() }, None).await.ok()?;
            let stored = stored.map(|stored| stored.decode()).transpose().ok()?;
            row.forget_unknown(stored.as_ref(), horizon);
            // A tombstone may be purged before the hint is merged.
            stored.inspect(|stored| row.merge(stored));
        }
    }
    Some(())
}
