//! Handover (invariant L3): a node that loses a range in a new ring layout pushes its data to an owner in that layout.
//!
//! A write at ONE may exist on a single replica. A new owner pulls from a majority of the old owners
//! ([`super::transfer`]), which need not include that replica, and after the old layout retires the replica
//! is no longer repaired. The losing node therefore compares the range with one owner of the new layout while
//! it still owns it, and sends what that owner lacks. A continuing owner is preferred, because its data is
//! mostly equal.
//!
//! A majority of one or two old owners is all of them. The new owners then pull the range from this node, and are sent
//! nothing.
//!
//! A change goes on without a node that is down or failing. That node then hands its ranges over later
//! ([`hand_over_missed`]), and no tombstone is purged in them meanwhile.
//!
//! The losing replica cannot gain unique data afterwards: once it knows the new layout it rejects writes and
//! hints sent without it, and all others go to the owners in both layouts.

use super::owner_changes;
use super::progress::Transfer;
use crate::exchange::initiator::RangeRepairResult;
use crate::exchange::repairer::{ExchangeParams, Repairer};
use crate::maintenance::POLL_INTERVAL;
use dunlin_peers::message::repair::RepairPurpose;
use dunlin_peers::view::View;
use dunlin_ring::{LayoutStamp, OwnerChange};
use dunlin_types::consistency::majority;
use dunlin_types::{HostId, TableId, Token, TokenRange};
use std::collections::{BTreeMap, BTreeSet};

/// A range of a table that this node loses in a new ring layout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostOwnership {
    /// Table that the range belongs to.
    pub table: TableId,
    /// Token range of the vnode.
    pub range: TokenRange,
    /// Owners of the range in the new ring layout, continuing ones first. One of them must receive this node's data.
    pub new_owners: Vec<HostId>,
}

/// Returns the ranges that this node owns in the ring layout that serves reads but not in `layout`, and that the new
/// owners may not pull from it.
pub fn losses(view: &View, layout: LayoutStamp) -> Vec<LostOwnership> {
    let is_lost = |OwnerChange { before, after, .. }: &OwnerChange<'_>| {
        before.contains(&view.me) && !after.contains(&view.me) && majority(before.len()) < before.len()
    };
    owner_changes(view, layout)
        .filter(|(_, change)| is_lost(change) && !change.after.is_empty())
        .map(|(table, OwnerChange { range, before, after, .. })| {
            let mut new_owners = after.to_vec();
            new_owners.sort_by_key(|owner| !before.contains(owner));
            LostOwnership { table: table.def.id, range, new_owners }
        })
        .collect()
}

/// Hands over the ranges that this node has lost while it was absent, as `view` lists them. Returns `true` once an
/// owner of each has their data durably, and `false` if the layouts, the missed transfers or the schema change first.
/// Waits indefinitely for owners that are down, and for the resynchronisation of ranges in which this node has lost
/// data. Cancel-safe and idempotent.
///
/// `view` must have a single layout. During a change, the receiver may have handed the range over itself.
pub async fn hand_over_missed(repairer: &Repairer, view: &View) -> bool {
    debug_assert_eq!(view.layouts.len(), 1, "invariant L3: a late handover goes to a lasting owner");
    let mut losses = Vec::new();
    for table in view.tables() {
        for range in view.owned(table).iter().map(|vnode| vnode.range) {
            let new_owners = table.keyspace.placements[0].replicas(range.first).to_vec();
            if !new_owners.is_empty() && !new_owners.contains(&view.me) {
                losses.push(LostOwnership { table: table.def.id, range, new_owners });
            }
        }
    }

    let (core, removed) = (repairer.core(), BTreeSet::new());
    let transfer = Transfer::new(repairer, view.fence.newest, &removed, &|_| {});
    let mut handover = Handover::default();
    let is_current = |now: &View| {
        !now.supersedes(view) && now.missed == view.missed && now.schema.version() == view.schema.version()
    };
    loop {
        handover.advance(&transfer, &core.views.load(), &losses).await;
        transfer.end_pass();
        if !is_current(&core.views.peek()) {
            return false;
        }
        if handover.waiting_for(&losses).is_empty() {
            return true;
        }
        core.runtime.sleep(POLL_INTERVAL).await;
    }
}

/// Progress of pushing the ranges that this node loses in a new ring layout to their new owners.
#[derive(Default)]
pub(crate) struct Handover {
    /// The ranges that a new owner has received.
    done: BTreeSet<(TableId, Token)>,
    failures: BTreeMap<HostId, u32>,
}

impl Handover {
    /// Pushes the data of ranges that this node is losing to a new owner that is up.
    /// After a failure, the next call prefers the owners that have failed least often.
    pub(super) async fn advance(&mut self, transfer: &Transfer<'_>, view: &View, losses: &[LostOwnership]) {
        let version = transfer.layout.version;
        let mut work: BTreeMap<(HostId, TableId), Vec<TokenRange>> = BTreeMap::new();
        for loss in losses.iter().filter(|loss| !self.is_done(loss)) {
            debug_assert!(
                !loss.new_owners.contains(&view.me),
                "invariant L3: a range is handed to other nodes"
            );
            let live = loss.new_owners.iter().filter(|owner| view.is_alive(**owner));
            if let Some(owner) = live.min_by_key(|owner| self.failures.get(owner)) {
                work.entry((*owner, loss.table)).or_default().push(loss.range);
            }
        }

        for ((owner, table), ranges) in work {
            let mut sent = Vec::new();
            let mut finished = |done: RangeRepairResult| {
                // An owner rejects records while its ring or schema differs from this node's.
                if done.outcome.records_rejected == 0 {
                    sent.push((table, done.range.first));
                }
            };
            let params =
                ExchangeParams { table, host: owner, layout: version, purpose: RepairPurpose::Handover };
            let result = transfer.repairer.compare(params, &ranges, None, &mut finished).await;

            // After an error, the owner may not have fsynced these ranges.
            let is_complete = result.is_ok() && sent.len() == ranges.len();
            if result.is_ok() && !sent.is_empty() {
                self.done.extend(sent);
                transfer.note_advance();
            }
            if !is_complete {
                *self.failures.entry(owner).or_default() += 1;
            }
            match result.map(|sent| sent.outcome.records_sent) {
                Ok(0) => {}
                Ok(records) => transfer.core.runtime.event("range_sent_to_new_owner", version, records),
                Err(error) => transfer.exchange_failed(owner, &error),
            }
        }
    }

    /// Returns whether a new owner has received a range that this node is losing. A range in which this node has lost
    /// data is not sent until that data has been refetched from other replicas.
    fn is_done(&self, loss: &LostOwnership) -> bool {
        self.done.contains(&(loss.table, loss.range.first))
    }

    /// Returns the new owners of the ranges whose handover is unfinished.
    pub(crate) fn waiting_for(&self, losses: &[LostOwnership]) -> BTreeSet<HostId> {
        losses.iter().filter(|loss| !self.is_done(loss)).flat_map(|loss| &loss.new_owners).copied().collect()
    }
}
