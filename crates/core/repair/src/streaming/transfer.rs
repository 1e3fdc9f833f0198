//! Range transfer: pulls the ranges that a node owns in a new ring layout, and whose owners change.
//!
//! Guarantee: afterwards, this node has every write acknowledged at QUORUM under the old layout alone. A continuing
//! owner pulls too, so that the change can do without a new owner that is down ([`dunlin_ring::transition`]).
//!
//! - Writes made under both layouts reach this node directly. Only writes made under the old layout alone
//!   must be fetched, and each was acknowledged by a majority of the old owners.
//! - This node pulls each range from all old owners that are up, and from at least a majority, so at least
//!   one source acknowledged the write. A continuing owner is one of its own sources.
//! - A source responds only once it knows the new layout (`layout` in [`RepairRequest`]). From then on it
//!   acknowledges no write sent without that layout, because a replica checks the sender's layout both before
//!   merging and before acknowledging. The write was therefore stored before the source read its data for the
//!   response. It is also in its leaf's label by then (invariant R9), so old owners may compare labels.
//! - LOCAL_QUORUM needs the same within this node's data centre, so a majority of the old owners there is
//!   pulled from too. A write at a lower level keeps its previous guarantee: it arrives with any pulled
//!   replica that has it, or with the next repair.
//! - A table that this node does not know yet cannot be pulled. Each source therefore lists its tables first,
//!   after it knows the new layout. A table created later is written only under the new layout.
//!
//! A node that loses ranges hands over their data before it reports that it has streamed ([`super::handover`]).
//!
//! A range is first copied as SSTable blocks from one source, which has just pulled it from the other old owners
//! ([`super::source`]). That counts as a pull from each of them. The owners that the source has missed are then pulled
//! from by a one-way repair exchange, as is all Paxos state. Those exchanges run with all owners concurrently, each
//! range with one of them at a time.

pub use super::progress::{FAILING_AFTER, TransferProgress};

use super::copy::{RangeCopier, is_fatal};
use super::handover::{Handover, losses};
use super::progress::Transfer;
use super::state::is_active;
use super::{GainedRange, owner_changes};
use crate::exchange::initiator::{ExchangePeer, RangeRepairResult, RepairError};
use crate::exchange::repairer::{ExchangeParams, Repairer};
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::repair::{RepairPurpose, RepairRequest, RepairResponse};
use dunlin_peers::message::stream::PulledTokens;
use dunlin_peers::store::StoreError;
use dunlin_peers::view::View;
use dunlin_ring::{LayoutStamp, OwnerChange, missing_from_majority};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{HostId, TableId, Token, TokenRange, TokenRanges};
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};

/// Number of failed pulls after which an old owner is skipped, if a majority of the old owners can be pulled
/// from without it.
const SPARE_TRIES_MAX: u32 = 3;
/// Number of tables (or parts of a table, if there are few) pulled concurrently from one source, to overlap
/// network and fsync waits.
const TABLE_CONCURRENCY: usize = 4;

/// Failure of a range transfer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The ring layout with this version, whose ranges this node was streaming, is no longer active.
    #[error("range transfer stopped: ring version {0}, for which it was streaming, is no longer active")]
    Superseded(u64),
    /// The local store does not accept writes.
    #[error(transparent)]
    Store(StoreError),
}

/// Returns the ranges that this node owns in `layout`, and that have other owners in the ring layout that serves reads.
pub fn gains(view: &View, layout: LayoutStamp) -> Vec<GainedRange> {
    let gained = owner_changes(view, layout).filter(|(_, change)| change.after.contains(&view.me));
    gained
        .map(|(table, change)| {
            let OwnerChange { range, before, after, new, .. } = change;
            let (mut owners, mut local_owners) = (before.to_vec(), change.local_sources(view.me));

            let is_removed = |owner: &HostId| new.removed.contains(owner);
            if view.keyspaces_without_quorum.contains(&table.def.keyspace)
                && before.iter().any(is_removed)
                && before.iter().any(|owner| view.is_alive(*owner) && !is_removed(owner))
            {
                owners.retain(|owner| view.is_alive(*owner));
                local_owners.retain(|owner| view.is_alive(*owner));
            }

            let center = new.data_center_of(view.me);
            let is_added_here =
                |owner: &HostId| !before.contains(owner) && new.data_center_of(*owner) == center;
            let first = first_receiver(after.iter().copied().filter(is_added_here).collect(), range);
            let is_here = |owner: &HostId| change.old.data_center_of(*owner) == center;
            let relay = first.filter(|first| *first != view.me && !owners.iter().any(is_here));
            GainedRange { table: table.def.id, range, owners, local_owners, relay }
        })
        .collect()
}

/// Invariant R3: returns whether this node may serve all its [`gains`]. Otherwise it does not count for their quorums.
pub fn are_gains_trusted(core: &ReplicationCore, layout: LayoutStamp) -> bool {
    core.node.ranges.is_all_trusted()
        || gains(&core.views.load(), layout)
            .iter()
            .all(|gain| core.node.ranges.may_serve(gain.table, gain.range))
}

/// Returns the one of a data centre's new owners that fetches a range from another data centre. Each does so for a
/// span of the ring.
#[expect(clippy::cast_possible_truncation, reason = "the result is an index")]
fn first_receiver(mut owners: Vec<HostId>, range: TokenRange) -> Option<HostId> {
    owners.sort_unstable();
    let index = (u128::from(range.first.0) * owners.len() as u128) >> 64;
    owners.get(index as usize).copied()
}

/// The pulls that the node `me` has completed.
#[derive(Clone)]
struct CompletedPulls {
    me: HostId,
    /// The table, the first token of the range, and the source.
    pulls: BTreeSet<(TableId, Token, HostId)>,
}

impl CompletedPulls {
    fn new(me: HostId) -> CompletedPulls {
        CompletedPulls { me, pulls: BTreeSet::new() }
    }

    fn contains(&self, gain: &GainedRange, owner: HostId) -> bool {
        owner == self.me || self.pulls.contains(&(gain.table, gain.range.first, owner))
    }

    /// Returns the old owners that a range must still be pulled from; none once a majority has been. Owners that an
    /// operator declared `lost` are excluded; if the rest are fewer than a majority, all of them are required.
    fn missing(&self, gain: &GainedRange, lost: &BTreeSet<HostId>) -> BTreeSet<HostId> {
        let of = |owners: &Vec<HostId>| {
            missing_from_majority(owners, |owner| lost.contains(&owner), |owner| self.contains(gain, owner))
        };
        // A LOCAL_QUORUM write may have reached only a majority of the old owners in this data centre.
        [&gain.owners, &gain.local_owners].into_iter().flat_map(of).collect()
    }
}

/// The pulls by exchanges, whose progress is reported after each range.
impl Transfer<'_> {
    fn recompute(&self, gains: &[GainedRange], pulled: &CompletedPulls) {
        let missing: Vec<BTreeSet<HostId>> = gains.iter().map(|g| pulled.missing(g, self.lost)).collect();
        let copied = {
            let copied = self.copied.lock();
            gains.iter().filter(|gain| copied.contains(&(gain.table, gain.range.first))).count() as u64
        };
        self.report(|progress| {
            progress.ranges = gains.len() as u64;
            progress.ranges_copied = copied;
            progress.ranges_done = missing.iter().filter(|m| m.is_empty()).count() as u64;
            progress.waiting_for = missing.into_iter().flatten().collect();
        });
    }

    /// Pulls each of the `ready` ranges among `gains` once from each of its old owners. An owner is skipped for the
    /// rest of the call after its first failure.
    async fn pull_all(
        &self,
        view: &View,
        gains: &[GainedRange],
        ready: &[GainedRange],
        pulled: &mut CompletedPulls,
        failures: &mut BTreeMap<HostId, u32>,
    ) -> Result<(), TransferError> {
        let mut sources: BTreeSet<HostId> = ready.iter().flat_map(|g| &g.owners).copied().collect();
        sources.retain(|host| view.is_alive(*host) && !self.lost.contains(host));
        // Clear the failures of sources with nothing left to pull, because a table was dropped or the source went
        // down.
        let is_left =
            |host: &HostId| ready.iter().any(|g| g.owners.contains(host) && !pulled.contains(g, *host));
        failures.retain(|host, _| sources.contains(host) && is_left(host));

        let mut requested = pulled.clone();
        loop {
            let assignments = assign_sources(ready, &requested, &sources);
            if assignments.is_empty() {
                return Ok(());
            }

            let pulls = assignments.into_iter().map(|(source, gains)| {
                requested.pulls.extend(gains.iter().map(|gain| (gain.table, gain.range.first, source)));
                async move {
                    let mut done = Vec::new();
                    let result = self.pull(view, gains, source, &mut done).await;
                    (source, done, result)
                }
            });
            let mut pulls: FuturesUnordered<_> = pulls.collect();

            while let Some((source, done, result)) = pulls.next().await {
                // Ranges completed before a failure are kept, so that a retry does not pull them again.
                pulled.pulls.extend(done.into_iter().map(|(table, first)| (table, first, source)));
                self.recompute(gains, pulled);
                match result {
                    Ok(()) => drop(failures.remove(&source)),
                    Err(RepairError::Store(error)) if is_fatal(&error) => {
                        return Err(TransferError::Store(error));
                    }
                    Err(error) => {
                        self.exchange_failed(source, &error);
                        *failures.entry(source).or_default() += 1;
                        sources.remove(&source);
                    }
                }
            }
        }
    }

    /// Pulls the given ranges from one source. Adds the table and first token of each completed range to `done`, even
    /// if it fails.
    async fn pull(
        &self,
        view: &View,
        gains: Vec<&GainedRange>,
        source: HostId,
        done: &mut Vec<(TableId, Token)>,
    ) -> Result<(), RepairError> {
        let request = RepairRequest::Tables { layout: self.layout.version };
        let RepairResponse::Tables(tables) = self.repairer.peer(source).request(request).await? else {
            return Err(RepairError::Protocol("wrong response type for Tables"));
        };
        // The source has a table that this node lacks: fail, and retry once the schema has arrived.
        if let Some(unknown) = tables.into_iter().find(|t| view.table(*t).is_none()) {
            return Err(RepairError::Store(StoreError::UnknownTable(unknown)));
        }

        let mut by_table: BTreeMap<TableId, Vec<TokenRange>> = BTreeMap::new();
        for gain in gains {
            by_table.entry(gain.table).or_default().push(gain.range);
        }
        let pull = |table, ranges| -> BoxFuture<'_, _> { Box::pin(self.pull_table(source, table, ranges)) };
        let parts = TABLE_CONCURRENCY.div_ceil(by_table.len().max(1));
        let mut pulls = Vec::new();
        for (table, ranges) in by_table {
            pulls.extend(ranges.chunks(ranges.len().div_ceil(parts)).map(|part| pull(table, part.to_vec())));
        }

        let mut pulls = futures::stream::iter(pulls).buffer_unordered(TABLE_CONCURRENCY);
        let mut failed = Ok(());
        while let Some((mut ranges, result)) = pulls.next().await {
            done.append(&mut ranges);
            // No early return: dropping the other pulls would lose the list of ranges that they completed.
            failed = failed.and(result);
        }
        failed
    }

    async fn pull_table(
        &self,
        source: HostId,
        table: TableId,
        ranges: Vec<TokenRange>,
    ) -> (Vec<(TableId, Token)>, Result<(), RepairError>) {
        let core = self.core;
        let pulled = self.repairer.streams.pulled(core, self.layout, table);
        let (copied, rest): (Vec<TokenRange>, Vec<TokenRange>) =
            ranges.into_iter().partition(|range| pulled.has(source, *range));
        let mut done = Vec::new();
        let mut finished = |range: RangeRepairResult| {
            done.push(range.range);
            // The streamed data lacks the tombstones that the source purged, so its horizon applies here too.
            core.node.ranges.inherit(table, range.range, range.purged);
            self.report(|progress| progress.outcome.add(range.outcome));
            self.range_copied(table, range.range);
        };

        let layout = self.layout.version;
        let params = ExchangeParams { table, host: source, layout, purpose: RepairPurpose::Transfer };
        let result = self.repairer.compare(params, &rest, None, &mut finished).await;
        // Invariant L12: only now, because a resynchronising owner takes a horizon without the data for a deletion.
        let is_paxos = core.views.peek().is_paxos_table(table);
        if let Err(error) = self.repairer.inherit_purged(params, if is_paxos { &done } else { &copied }).await
        {
            return (Vec::new(), Err(error));
        }

        if result.is_ok() && !is_paxos {
            // The exchange has fsynced these. Other new owners may be waiting for this node to relay them.
            let added = PulledTokens([(source, done.iter().copied().collect::<TokenRanges>())].into());
            self.repairer.streams.record(core, self.layout, table, &added);
        }

        // An earlier run of this node may have copied them.
        for range in &copied {
            self.range_copied(table, *range);
        }
        (done.iter().chain(&copied).map(|range| (table, range.first)).collect(), result.map(drop))
    }
}

/// Pulls every range that this node gains in `layout` from all live old owners, and at least a majority of
/// them, and hands over the ranges that it loses. Waits indefinitely for required owners that are down.
/// `lost` are members being removed, whose data an operator has abandoned. Cancel-safe and idempotent.
///
/// On success the node may report that it has streamed for this layout, as long as [`are_gains_trusted`].
///
/// # Errors
///
/// Fails if the layout is no longer active, or if the local store is read-only, stopping or out of disk
/// space.
pub async fn sync_layout(
    repairer: &Repairer,
    layout: LayoutStamp,
    lost: &BTreeSet<HostId>,
    on_progress: &(dyn Fn(&TransferProgress) + Send + Sync),
) -> Result<TransferProgress, TransferError> {
    let core = repairer.core();
    let version = layout.version;
    let mut pulled = CompletedPulls::new(core.me());
    let mut handover = Handover::default();
    let mut failures: BTreeMap<HostId, u32> = BTreeMap::new();
    let transfer = Transfer::new(repairer, layout, lost, on_progress);
    let mut copier = RangeCopier::new(&transfer);
    let report = |error: &TransferError| transfer.failed(None, error);
    let _running = repairer.streams.begin(layout);

    loop {
        let view = core.views.load();
        if !is_active(&view, layout) {
            return Err(TransferError::Superseded(version));
        }

        let gains = gains(&view, layout);
        transfer.recompute(&gains, &pulled);
        let ready = copier.copy_all(&view, &gains).await.map_err(TransferError::Store).inspect_err(report)?;
        transfer.pull_all(&view, &gains, &ready, &mut pulled, &mut failures).await.inspect_err(report)?;

        let losses = losses(&view, layout);
        handover.advance(&transfer, &view, &losses).await;

        transfer.end_pass();
        transfer.recompute(&gains, &pulled);
        transfer.report(|progress| progress.waiting_for.extend(handover.waiting_for(&losses)));
        transfer.check_failing();
        let state = transfer.progress.lock().clone();

        // A majority suffices for QUORUM, but a write at a lower level may exist only on a source that
        // failed, so each live source gets a few tries.
        let retries_exhausted = failures.values().all(|count| *count >= SPARE_TRIES_MAX);
        // If the layouts changed during this pass, the gained and lost ranges must be recomputed.
        let unchanged = core.views.peek().fence.newest == view.fence.newest;
        if state.waiting_for.is_empty() && retries_exhausted && unchanged {
            debug_assert_eq!(
                state.ranges_done, state.ranges,
                "invariant L1: every gained range needs a majority"
            );
            core.runtime.event("transfer_done", version, state.outcome.records_received);
            return Ok(state);
        }
        core.runtime.sleep(core.node.config.repair.retry_pause).await;
    }
}

/// Assigns each gained range to one old owner that it has not been pulled from yet, balancing the number of
/// ranges per owner.
fn assign_sources<'a>(
    gains: &'a [GainedRange],
    requested: &CompletedPulls,
    sources: &BTreeSet<HostId>,
) -> BTreeMap<HostId, Vec<&'a GainedRange>> {
    let mut assignments: BTreeMap<HostId, Vec<&GainedRange>> = BTreeMap::new();
    for gain in gains {
        let left =
            gain.owners.iter().filter(|owner| sources.contains(owner) && !requested.contains(gain, **owner));
        if let Some(owner) = left.min_by_key(|owner| assignments.get(owner).map_or(0, Vec::len)) {
            assignments.entry(*owner).or_default().push(gain);
        }
    }
    assignments
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(i: u64) -> HostId {
        HostId::from_words(i, 0)
    }

    fn gain(owners: &[u64], local_owners: &[u64]) -> GainedRange {
        let hosts = |ids: &[u64]| ids.iter().map(|i| host(*i)).collect();
        GainedRange {
            table: TableId(1),
            range: TokenRange::ALL,
            owners: hosts(owners),
            local_owners: hosts(local_owners),
            relay: None,
        }
    }

    /// Checks which owners are still needed after pulling from `done`, with `lost` declared lost.
    fn check(gain: &GainedRange, done: &[u64], lost: &[u64], expected: &[u64]) {
        let pulls = done.iter().map(|i| (gain.table, gain.range.first, host(*i))).collect();
        let pulled = CompletedPulls { me: host(9), pulls };
        let lost: BTreeSet<HostId> = lost.iter().map(|i| host(*i)).collect();
        let expected: BTreeSet<HostId> = expected.iter().map(|i| host(*i)).collect();
        assert_eq!(pulled.missing(gain, &lost), expected, "done {done:?}, lost {lost:?}");
    }

    #[test]
    fn a_majority_of_the_old_owners_is_needed() {
        let three = gain(&[1, 2, 3], &[1, 2, 3]);
        check(&three, &[], &[], &[1, 2, 3]);
        check(&three, &[2], &[], &[1, 3]);
        check(&three, &[2, 3], &[], &[]);
        check(&gain(&[1], &[1]), &[], &[], &[1]);
        check(&gain(&[1, 2], &[1, 2]), &[1], &[], &[2]);
        check(&gain(&[], &[]), &[], &[], &[]);
        check(&gain(&[1, 2, 9], &[]), &[], &[], &[1, 2]);
        check(&gain(&[1, 2, 9], &[]), &[2], &[], &[]);
    }

    #[test]
    fn a_majority_in_the_local_data_center_is_also_needed() {
        let two_centres = gain(&[1, 2, 3, 4, 5, 6], &[4, 5, 6]);
        check(&two_centres, &[1, 2, 3, 4], &[], &[5, 6]);
        check(&two_centres, &[1, 2, 4, 5], &[], &[]);
        check(&two_centres, &[4, 5], &[], &[1, 2, 3, 6]);
        check(&gain(&[1, 2, 3], &[]), &[1, 2], &[], &[]);
    }

    #[test]
    fn each_range_has_one_source_per_round_and_sources_are_balanced() {
        let ranges = (0..9).map(|first| TokenRange::single(Token(first)));
        let gains: Vec<GainedRange> =
            ranges.map(|range| GainedRange { range, ..gain(&[1, 2, 3], &[]) }).collect();
        let sources = [host(1), host(2), host(3)].into();
        let mut requested = CompletedPulls::new(host(9));
        for round in 0..3 {
            let assignments = assign_sources(&gains, &requested, &sources);
            let each: Vec<usize> = assignments.values().map(Vec::len).collect();
            assert_eq!(each.iter().sum::<usize>(), 9);
            assert!(round > 0 || each == [3, 3, 3], "{each:?}");
            for (source, gains) in assignments {
                requested.pulls.extend(gains.iter().map(|gain| (gain.table, gain.range.first, source)));
            }
        }
        assert!(assign_sources(&gains, &requested, &sources).is_empty());
    }

    #[test]
    fn lost_owners_are_not_waited_for() {
        let three = gain(&[1, 2, 3], &[1, 2, 3]);
        check(&three, &[], &[1], &[2, 3]);
        check(&three, &[2], &[1], &[3]);
        check(&three, &[3], &[1, 2], &[]);
        check(&three, &[], &[1, 2, 3], &[]);
    }
}
