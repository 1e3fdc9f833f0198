//! Range transfer: streams the data of the ranges that a node gains in a new ring layout.
//!
//! Guarantee: afterwards, a quorum read under the new layout sees every write acknowledged at QUORUM under
//! the old layout (which reads still use).
//!
//! - Writes made under both layouts reach this node directly. Only writes made under the old layout alone
//!   must be fetched, and each was acknowledged by a majority of the old owners.
//! - This node pulls each range from all old owners that are up, and from at least a majority, so at least
//!   one source acknowledged the write.
//! - A source responds only once it knows the new layout (`layout` in [`RepairRequest`]). From then on it
//!   acknowledges no write sent without that layout, because a replica checks the sender's layout both before
//!   merging and before acknowledging. The write was therefore stored before the source read its data for the
//!   response.
//! - A read quorum of the new layout contains either a node that pulled the range, or only old owners, whose
//!   quorum intersects the write's.
//! - LOCAL_QUORUM needs the same within this node's data centre, so a majority of the old owners there is
//!   pulled from too. A write at a lower level keeps its previous guarantee: it arrives with any pulled
//!   replica that has it, or with the next repair.
//! - A table that this node does not know yet cannot be pulled. Each source therefore lists its tables first,
//!   after it knows the new layout. A table created later is written only under the new layout.
//!
//! A node that loses ranges hands over their data before it reports being in sync ([`super::handover`]).
//!
//! A transfer is a pull-only repair exchange, so an interrupted transfer finds most ranges equal and resumes
//! cheaply. All old owners are pulled from concurrently, each range from one of them. Each range is then
//! pulled from the next owner, which usually has nothing to add.

use super::handover::{Handover, losses};
use super::{OwnershipChange, ownership_changes};
use crate::exchange::initiator::{ExchangePeer, RangeRepairResult, RepairError, RepairOutcome};
use crate::exchange::repairer::{ExchangeParams, Repairer};
use dunlin_ranges::RangeEvent;
use dunlin_replication::message::repair::{RepairPurpose, RepairRequest, RepairResponse};
use dunlin_replication::replica::store::StoreError;
use dunlin_replication::view::View;
use dunlin_ring::LayoutStamp;
use dunlin_types::consistency::majority;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{HostId, TableId, Token, TokenRange};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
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

/// Progress of a range transfer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TransferProgress {
    /// Version of the new ring layout for which this node is streaming ranges.
    pub version: u64,
    /// Number of ranges to pull, counted once per table.
    pub ranges: u64,
    /// Number of ranges pulled from at least one owner.
    pub ranges_copied: u64,
    /// Number of ranges pulled from enough owners.
    pub ranges_done: u64,
    /// Statistics of the records received.
    pub outcome: RepairOutcome,
    /// Nodes that the transfer is waiting for: old owners that must still be pulled from to reach a majority,
    /// and new owners that have not yet received a range that this node loses.
    pub waiting_for: BTreeSet<HostId>,
}

/// A range of a table that this node gains in a new ring layout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GainedRange {
    /// Table that the range belongs to.
    pub table: TableId,
    /// Token range of the vnode.
    pub range: TokenRange,
    /// Other owners of the range in the ring layout that serves reads.
    pub owners: Vec<HostId>,
    /// The subset of `owners` that this layout has in this node's new data centre.
    pub local_owners: Vec<HostId>,
}

/// Returns the ranges that this node owns in `layout` but not, or in another data centre, in the ring layout that
/// serves reads.
pub fn gains(view: &View, layout: LayoutStamp) -> Vec<GainedRange> {
    ownership_changes(view, layout)
        .filter(|shift| shift.after.contains(&view.me) && !shift.stays(view.me))
        .map(|OwnershipChange { table, range, before: mut owners, old, new, .. }| {
            owners.retain(|owner| *owner != view.me);
            let is_local = |owner: &HostId| old.data_center_of(*owner) == new.data_center_of(view.me);
            let local_owners = owners.iter().copied().filter(is_local).collect();
            GainedRange { table, range, owners, local_owners }
        })
        .collect()
}

/// Completed pulls, as (table, first token of the range, source).
#[derive(Clone, Default)]
struct CompletedPulls(BTreeSet<(TableId, Token, HostId)>);

impl CompletedPulls {
    fn contains(&self, gain: &GainedRange, owner: HostId) -> bool {
        self.0.contains(&(gain.table, gain.range.first, owner))
    }

    /// Returns the old owners in `among` that a range must still be pulled from; none once a majority has
    /// been. Owners that an operator declared `lost` are excluded; if the rest are fewer than a majority, all
    /// of them are required.
    fn needed(&self, gain: &GainedRange, among: &[HostId], lost: &BTreeSet<HostId>) -> Vec<HostId> {
        let remaining = among.iter().filter(|h| !lost.contains(*h));
        let (done, missing): (Vec<HostId>, Vec<HostId>) =
            remaining.copied().partition(|h| self.contains(gain, *h));
        let required = majority(among.len()).min(done.len() + missing.len());
        if done.len() >= required { Vec::new() } else { missing }
    }

    fn missing(&self, gain: &GainedRange, lost: &BTreeSet<HostId>) -> BTreeSet<HostId> {
        let mut missing = self.needed(gain, &gain.owners, lost);
        // A LOCAL_QUORUM write may have reached only a majority of the old owners in this data centre.
        if !gain.local_owners.is_empty() {
            missing.extend(self.needed(gain, &gain.local_owners, lost));
        }
        missing.into_iter().collect()
    }
}

/// The pulls for one layout. Their progress is reported after each range.
struct Transfer<'a> {
    repairer: &'a Repairer,
    /// Version of the new layout.
    version: u64,
    /// Members being removed, whose data an operator has abandoned.
    lost: &'a BTreeSet<HostId>,
    progress: Mutex<TransferProgress>,
    /// Ranges pulled from at least one owner.
    copied: Mutex<BTreeSet<(TableId, Token)>>,
    on_progress: &'a (dyn Fn(&TransferProgress) + Send + Sync),
}

impl Transfer<'_> {
    fn update(&self, change: impl FnOnce(&mut TransferProgress)) {
        let progress = {
            let mut progress = self.progress.lock();
            change(&mut progress);
            progress.clone()
        };
        // The callback runs after the lock is released.
        (self.on_progress)(&progress);
    }

    fn recompute(&self, gains: &[GainedRange], pulled: &CompletedPulls) {
        let missing: Vec<BTreeSet<HostId>> = gains.iter().map(|g| pulled.missing(g, self.lost)).collect();
        let copied = {
            let copied = self.copied.lock();
            gains.iter().filter(|gain| copied.contains(&(gain.table, gain.range.first))).count() as u64
        };
        self.update(|progress| {
            progress.ranges = gains.len() as u64;
            progress.ranges_copied = copied;
            progress.ranges_done = missing.iter().filter(|m| m.is_empty()).count() as u64;
            progress.waiting_for = missing.into_iter().flatten().collect();
        });
    }

    /// Pulls every gained range once from each of its old owners. An owner is skipped for the rest of the call
    /// after its first failure.
    async fn pull_all(
        &self,
        view: &View,
        gains: &[GainedRange],
        pulled: &mut CompletedPulls,
        failures: &mut BTreeMap<HostId, u32>,
    ) -> Result<(), TransferError> {
        let mut sources: BTreeSet<HostId> = gains.iter().flat_map(|g| &g.owners).copied().collect();
        sources.retain(|host| view.is_alive(*host) && !self.lost.contains(host));
        // Clear the failures of sources with nothing left to pull, because a table was dropped or the source went
        // down.
        let is_left =
            |host: &HostId| gains.iter().any(|g| g.owners.contains(host) && !pulled.contains(g, *host));
        failures.retain(|host, _| sources.contains(host) && is_left(host));
        let mut requested = pulled.clone();
        loop {
            let assignments = assign_sources(gains, &requested, &sources);
            if assignments.is_empty() {
                return Ok(());
            }
            let pulls = assignments.into_iter().map(|(source, gains)| {
                requested.0.extend(gains.iter().map(|gain| (gain.table, gain.range.first, source)));
                async move {
                    let mut done = Vec::new();
                    let result = self.pull(view, gains, source, &mut done).await;
                    (source, done, result)
                }
            });
            let mut pulls: FuturesUnordered<_> = pulls.collect();
            while let Some((source, done, result)) = pulls.next().await {
                // Ranges completed before a failure are kept, so that a retry does not pull them again.
                pulled.0.extend(done.into_iter().map(|(table, first)| (table, first, source)));
                self.recompute(gains, pulled);
                match result {
                    Ok(()) => drop(failures.remove(&source)),
                    // These failures are local, so another source would not help.
                    Err(RepairError::Store(
                        error @ (StoreError::ReadOnly(_) | StoreError::Stopping | StoreError::DiskFull(_)),
                    )) => {
                        return Err(TransferError::Store(error));
                    }
                    Err(error) => {
                        tracing::debug!(peer = %source, version = self.version, %error, "streaming ranges from a previous owner failed and will be retried");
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
        let request = RepairRequest::Tables { layout: self.version };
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
        let mut done = Vec::new();
        let mut finished = |range: RangeRepairResult| {
            done.push(range.range);
            // The streamed data lacks the tombstones that the source purged, so its horizon applies here too.
            let core = self.repairer.core();
            core.ranges.apply(table, RangeEvent::EpochSeen(core.runtime.epoch().number));
            core.ranges.inherit(table, range.range, range.purged);
            let first = self.copied.lock().insert((table, range.range.first));
            self.update(|progress| {
                progress.outcome.add(range.outcome);
                progress.ranges_copied += u64::from(first);
            });
        };
        let params =
            ExchangeParams { table, host: source, layout: self.version, purpose: RepairPurpose::Transfer };
        let result = self.repairer.compare(params, &ranges, None, &mut finished).await;
        if let Err(error) = self.repairer.inherit_ballot_floors(params, &done).await {
            return (Vec::new(), Err(error));
        }
        (done.iter().map(|range| (table, range.first)).collect(), result.map(drop))
    }
}

/// Pulls every range that this node gains in `layout` from all live old owners, and at least a majority of
/// them, and hands over the ranges that it loses. Waits indefinitely for required owners that are down.
/// `lost` are members being removed, whose data an operator has abandoned. Cancel-safe and idempotent.
///
/// On success the node may announce that it has finished streaming (the `sync` watermark) for exactly this
/// layout. (Several layouts may share a version.)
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
    let mut pulled = CompletedPulls::default();
    let mut handover = Handover::default();
    let mut failures: BTreeMap<HostId, u32> = BTreeMap::new();
    let progress = Mutex::new(TransferProgress { version, ..TransferProgress::default() });
    let transfer = Transfer { repairer, version, lost, progress, copied: Mutex::default(), on_progress };
    loop {
        let view = core.views.load();
        if !view.layouts.iter().any(|l| LayoutStamp::of(l) == layout) {
            return Err(TransferError::Superseded(version));
        }
        let gains = gains(&view, layout);
        transfer.recompute(&gains, &pulled);
        transfer.pull_all(&view, &gains, &mut pulled, &mut failures).await?;
        let losses = losses(&view, layout);
        handover.advance(repairer, &view, &losses, version).await;
        transfer.recompute(&gains, &pulled);
        transfer.update(|progress| progress.waiting_for.extend(handover.waiting_for(&losses)));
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
        core.runtime.sleep(core.config.repair.retry_pause).await;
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
        }
    }

    /// Checks which owners are still needed after pulling from `done`, with `lost` declared lost.
    fn check(gain: &GainedRange, done: &[u64], lost: &[u64], expected: &[u64]) {
        let pulled = CompletedPulls(done.iter().map(|i| (gain.table, gain.range.first, host(*i))).collect());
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
        let mut requested = CompletedPulls::default();
        for round in 0..3 {
            let assignments = assign_sources(&gains, &requested, &sources);
            let each: Vec<usize> = assignments.values().map(Vec::len).collect();
            assert_eq!(each.iter().sum::<usize>(), 9);
            assert!(round > 0 || each == [3, 3, 3], "{each:?}");
            for (source, gains) in assignments {
                requested.0.extend(gains.iter().map(|gain| (gain.table, gain.range.first, source)));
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
