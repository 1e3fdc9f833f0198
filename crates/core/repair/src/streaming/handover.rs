//! Handover (invariant L3): a node that loses a range in a new ring layout pushes its data to an owner in that layout.
//!
//! A write at ONE may exist on a single replica. A new owner pulls from a majority of the old owners
//! ([`super::transfer`]), which need not include that replica, and after the old layout retires the replica
//! is no longer repaired. The losing node therefore compares the range with one owner of the new layout while
//! it still owns it, and sends what that owner lacks. A continuing owner is preferred, because its data is
//! mostly equal. The layout needs this node's acknowledgement to complete in any case.
//!
//! If a keyspace's replication factor is reduced, no node pulls, and this replica may be one of two that
//! acknowledged a QUORUM write while another owner was down. In that case every remaining owner is sent what
//! it lacks. The same holds for local quorums if only this node's data centre gets fewer replicas. Under
//! `SimpleStrategy`, where that would make any join wait for an owner that is down, it is done only for Paxos.
//!
//! A majority of one or two old owners is all of them. Every owner that gains the range then pulls it from this node,
//! and is sent nothing.
//!
//! The losing replica cannot gain unique data afterwards: once it knows the new layout it rejects writes and
//! hints sent without it, and all others go to the owners in both layouts.

use super::progress::Transfer;
use super::{OwnershipChange, ownership_changes};
use crate::exchange::initiator::RangeRepairResult;
use crate::exchange::repairer::ExchangeParams;
use dunlin_replication::message::repair::RepairPurpose;
use dunlin_replication::view::View;
use dunlin_ring::{Layout, LayoutStamp};
use dunlin_types::consistency::majority;
use dunlin_types::schema::Replication;
use dunlin_types::{HostId, TableId, Token, TokenRange};
use std::collections::{BTreeMap, BTreeSet};

/// A range of a table that this node loses in a new ring layout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostOwnership {
    /// Table that the range belongs to.
    pub table: TableId,
    /// Token range of the vnode.
    pub range: TokenRange,
    /// Other owners of the range in the new ring layout that may not pull it from this node, continuing owners first.
    pub new_owners: Vec<HostId>,
    /// Number of new owners that must receive this node's data.
    pub copies: usize,
}

/// Returns the ranges that this node owns in the ring layout that serves reads but not, or in another data centre, in
/// `layout`.
pub fn losses(view: &View, layout: LayoutStamp) -> Vec<LostOwnership> {
    let has_local_quorums = |id: TableId, layout: &Layout| {
        view.table(id).is_some_and(|table| {
            let uses_paxos = table.base.is_some() || table.def.has_paxos_table;
            uses_paxos
                || matches!(layout.replication_of(&table.keyspace.def), Replication::NetworkTopology(_))
        })
    };

    ownership_changes(view, layout)
        .filter(|change| change.before.contains(&view.me) && !change.stays(view.me))
        .map(|OwnershipChange { table, range, before, after: mut new_owners, old, new }| {
            new_owners.retain(|owner| *owner != view.me);
            new_owners.sort_by_key(|owner| !before.contains(owner));
            let local = |owners: &[HostId], layout: &Layout| {
                owners
                    .iter()
                    .filter(|owner| layout.data_center_of(**owner) == old.data_center_of(view.me))
                    .count()
            };
            let shrinks = new_owners.len() < before.len()
                || ((has_local_quorums(table, &old) || has_local_quorums(table, &new))
                    && local(&new_owners, &new) < local(&before, &old));

            // If a majority is all of the old owners, every added owner pulls the range from this node anyway
            // (invariant L3).
            if majority(before.len()) == before.len() {
                new_owners.retain(|owner| before.contains(owner));
            }
            let copies = if shrinks { new_owners.len() } else { new_owners.len().min(1) };
            LostOwnership { table, range, new_owners, copies }
        })
        .collect()
}

/// Progress of pushing the ranges that this node loses in a new ring layout to their new owners.
#[derive(Default)]
pub(crate) struct Handover {
    done: BTreeSet<(TableId, Token, HostId)>,
    failures: BTreeMap<HostId, u32>,
}

impl Handover {
    /// Pushes the data of ranges that this node is losing to those new owners that are up and still need it.
    /// After a failure, the next call prefers the owners that have failed least often.
    pub(super) async fn advance(&mut self, transfer: &Transfer<'_>, view: &View, losses: &[LostOwnership]) {
        let version = transfer.layout.version;
        let mut work: BTreeMap<(HostId, TableId), Vec<TokenRange>> = BTreeMap::new();
        for loss in losses.iter().filter(|loss| !self.is_done(loss)) {
            debug_assert!(
                !loss.new_owners.contains(&view.me),
                "invariant L3: a range is handed to other nodes"
            );
            let left =
                loss.new_owners.iter().filter(|owner| view.is_alive(**owner) && !self.has(loss, owner));
            let mut left: Vec<&HostId> = left.collect();
            left.sort_by_key(|owner| self.failures.get(owner));
            for owner in left.into_iter().take(loss.copies - self.copies(loss)) {
                work.entry((*owner, loss.table)).or_default().push(loss.range);
            }
        }

        for ((owner, table), ranges) in work {
            let mut sent = Vec::new();
            let mut finished = |done: RangeRepairResult| {
                // An owner rejects records while its ring or schema differs from this node's.
                if done.outcome.records_rejected == 0 {
                    sent.push((table, done.range.first, owner));
                }
            };
            let params =
                ExchangeParams { table, host: owner, layout: version, purpose: RepairPurpose::Handover };
            let result = transfer.repairer.compare(params, &ranges, None, &mut finished).await;

            // After an error, the owner may not have fsynced these ranges.
            if result.is_ok() {
                self.done.extend(sent);
            }
            if !result.as_ref().is_ok_and(|sent| sent.outcome.records_rejected == 0) {
                *self.failures.entry(owner).or_default() += 1;
            }
            match result.map(|sent| sent.outcome.records_sent) {
                Ok(0) => {}
                Ok(records) => transfer.core.runtime.event("range_sent_to_new_owner", version, records),
                Err(error) => transfer.exchange_failed(owner, &error),
            }
        }
    }

    fn has(&self, loss: &LostOwnership, owner: &HostId) -> bool {
        self.done.contains(&(loss.table, loss.range.first, *owner))
    }

    fn copies(&self, loss: &LostOwnership) -> usize {
        loss.new_owners.iter().filter(|owner| self.has(loss, owner)).count()
    }

    /// Returns whether enough new owners have received a range that this node is losing. A range in which
    /// this node has lost data is not sent until that data has been refetched from other replicas.
    fn is_done(&self, loss: &LostOwnership) -> bool {
        self.copies(loss) >= loss.copies
    }

    /// Returns the new owners that have not yet received a range whose handover is unfinished.
    pub(crate) fn waiting_for(&self, losses: &[LostOwnership]) -> BTreeSet<HostId> {
        let left = losses.iter().filter(|loss| !self.is_done(loss));
        left.flat_map(|loss| loss.new_owners.iter().filter(|owner| !self.has(loss, owner)).copied()).collect()
    }
}
