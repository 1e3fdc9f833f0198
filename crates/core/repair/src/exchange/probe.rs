//! Probes, which ask a peer for its purge horizons and its lost ranges, and transfer no records.

use super::compare::RootsComparison;
use super::initiator::{ExchangePeer, RepairError};
use super::repairer::{ExchangeParams, Repairer};
use dunlin_peers::message::ReplicaRejection;
use dunlin_peers::message::repair::{
    MemberTimes, ROOTS_MAX, RangeRoot, RepairPurpose, RepairRequest, RepairResponse,
};
use dunlin_peers::view::View;
use dunlin_ranges::horizon::{CommonRestores, RestoredTableTimes};
use dunlin_ranges::{RangeEvent, RangeStates};
use dunlin_types::consistency::majority;
use dunlin_types::runtime::timeout;
use dunlin_types::{HostId, Micros, TableId, TokenRange, TokenRanges};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time for which a member is asked for its times.
const TIMES_TIMEOUT: Duration = Duration::from_secs(5);

/// What a peer has reported about the restores of a table.
pub(crate) struct PeerRestore<'a> {
    host: HostId,
    /// This node's lost ranges that the peer owns too.
    shared: &'a [TokenRange],
    /// The times of its restored snapshot.
    snapshot: Option<RestoredTableTimes>,
    /// The time of its last restore; zero if there was none.
    restored: Micros,
}

impl Repairer {
    /// Asks the owners that serve reads of `vnodes` whether they have the data, and returns the ranges that no
    /// majority confirms, in input order.
    ///
    /// Invariant L5: a completed layout only shows that the owners once finished streaming, so they are queried again now. An
    /// owner confirms a range if it responds under the initiator's layout or a later one and the range does not
    /// need resynchronisation. No records are compared or sent, because the former owner's data is stale and may
    /// include values that have since been deleted and purged.
    ///
    /// A vnode without an owner is unconfirmed.
    pub async fn unconfirmed_ranges(
        &self,
        view: &View,
        table: TableId,
        vnodes: &[TokenRange],
    ) -> Vec<TokenRange> {
        let placed = view.table(table).and_then(|table| table.keyspace.placements.get(view.read));
        let Some(placed) = placed else { return vnodes.to_vec() };
        // `view` may be as old as the last change of ownership, or from a start, when all peers count as down.
        let current = self.core.views.load();

        let mut by_owner: BTreeMap<HostId, Vec<TokenRange>> = BTreeMap::new();
        for range in vnodes {
            for owner in placed.replicas(range.first).iter().filter(|owner| current.is_alive(**owner)) {
                by_owner.entry(*owner).or_default().push(*range);
            }
        }

        let mut confirmed = BTreeSet::new();
        for (host, ranges) in by_owner {
            let params = ExchangeParams {
                table,
                host,
                layout: view.fence.newest.version,
                purpose: RepairPurpose::Preview,
            };
            let lacking = self.lost_ranges_of_peer(params, &ranges).await;
            let lacking = lacking.unwrap_or_else(|error| {
                tracing::debug!(peer = %host, %table, %error, "a current owner did not confirm that it has the ranges that this node gave up");
                ranges.clone()
            });
            let lacking = TokenRanges::from(lacking);
            let intact = ranges.iter().filter(|range| !lacking.overlaps(**range));
            confirmed.extend(intact.map(|range| (range.first, host)));
        }

        let is_unconfirmed = |range: &TokenRange| {
            let owners = placed.replicas(range.first);
            let confirming = owners.iter().filter(|owner| confirmed.contains(&(range.first, **owner)));
            confirming.count() < majority(owners.len())
        };
        vnodes.iter().copied().filter(is_unconfirmed).collect()
    }

    /// Invariant R2: returns the owner with the oldest snapshot, if a range has no intact owner, and the owners were
    /// restored from snapshots further apart than a tombstone is kept. The newer ones may then lack the tombstones
    /// of values in that snapshot.
    pub(crate) async fn find_outdated_snapshot(
        &self,
        view: &View,
        table: TableId,
        peers: &[PeerRestore<'_>],
    ) -> Result<Option<HostId>, RepairError> {
        let own = self.core.node.ranges.read(|states| states.restored_table(table)).map(|at| (at, view.me));
        // A node that has lost data in another way would merge the snapshots of two peers too.
        let may_merge = !view.is_paxos_table(table) && peers.len() + usize::from(own.is_some()) > 1;
        let Some(placed) = view.table(table).filter(|_| may_merge) else { return Ok(None) };

        let kept = self.core.node.time.bounds.tombstone_life(placed.def.gc_grace_s);
        let outdated = |all: &Vec<(RestoredTableTimes, HostId)>| {
            let (oldest, host) = all.iter().map(|(times, host)| (times.taken, *host)).min()?;
            // The grace period may have been shorter when a snapshot was taken.
            let lacks_tombstones = |times: &RestoredTableTimes| {
                times.horizon > oldest || Duration::from_micros(times.taken.0 - oldest.0) > kept
            };
            all.iter().any(|(times, _)| times.taken > oldest && lacks_tombstones(times)).then_some(host)
        };

        let params = |host| ExchangeParams { table, host, layout: 0, purpose: RepairPurpose::Preview };
        let mut restored = Vec::from_iter(own);
        restored.extend(peers.iter().filter_map(|peer| Some((peer.snapshot?, peer.host))));
        if outdated(&restored).is_none() {
            return Ok(None);
        }

        // The snapshots are too far apart, but that matters only in a range without an intact owner.
        let mut snapshots = BTreeMap::new();
        let mut intact = BTreeSet::new();
        for peer in peers {
            let lost = self.lost_ranges_of_peer(params(peer.host), peer.shared).await?;
            let lost: BTreeSet<_> = lost.iter().map(|range| range.first).collect();
            let theirs = peer.snapshot.map(|at| (at, peer.host));
            for first in peer.shared.iter().map(|range| range.first) {
                snapshots.entry(first).or_insert_with(|| Vec::from_iter(own)).extend(theirs);
                intact.extend((!lost.contains(&first)).then_some(first));
            }
        }
        Ok(snapshots
            .iter()
            .filter(|(first, _)| !intact.contains(*first))
            .find_map(|(_, taken)| outdated(taken)))
    }

    /// Invariant R14: records, for the `lost` ranges whose owners were all restored, the earliest of their restore
    /// times.
    pub(crate) fn record_common_restores(
        &self,
        table: TableId,
        lost: &TokenRanges,
        peers: &[PeerRestore<'_>],
    ) {
        let ranges = &self.core.node.ranges;
        let own = ranges.read(|states| states.restores(table)).own;
        let held = ranges.read(RangeStates::held).remove(&table);
        let Some(held) = held.filter(|_| own > Micros(0)) else { return };
        let mut rest = held.intersection(lost);

        // Each range takes the time of the first entry that has it.
        let mut owners = vec![(own, TokenRanges::from(TokenRange::ALL))];
        owners.extend(peers.iter().map(|peer| (peer.restored, TokenRanges::from(peer.shared.to_vec()))));

        owners.sort_by_key(|(at, _)| *at);
        for (at, owned) in owners {
            let later = rest.without(&owned);
            if at > Micros(0) {
                let found = CommonRestores::from([(at, rest.without(&later))]);
                ranges.apply(table, RangeEvent::AllRestored(&found, self.reader.now().as_ref()));
            }
            rest = later;
        }
    }

    /// Asks each peer for the restores of a table. `shared` has this node's lost ranges by peer, at least one for each.
    /// Returns the first error with its host.
    pub(crate) async fn probe_restores<'a>(
        &self,
        table: TableId,
        shared: &'a BTreeMap<HostId, Vec<TokenRange>>,
    ) -> Result<Vec<PeerRestore<'a>>, (HostId, RepairError)> {
        let mut peers = Vec::new();
        for (&host, ranges) in shared {
            let params = ExchangeParams { table, host, layout: 0, purpose: RepairPurpose::Preview };
            let RootsComparison { snapshot, restored, .. } =
                self.probe(params, &ranges[..1]).await.map_err(|error| (host, error))?;
            peers.push(PeerRestore { host, shared: ranges, snapshot, restored });
        }
        Ok(peers)
    }

    /// Returns the ranges in which the peer reports that it has lost data.
    async fn lost_ranges_of_peer(
        &self,
        params: ExchangeParams,
        mut ranges: &[TokenRange],
    ) -> Result<Vec<TokenRange>, RepairError> {
        let mut lacking = Vec::new();
        while !ranges.is_empty() {
            let RootsComparison { compared, needs_resync, .. } = self.probe(params, ranges).await?;
            lacking.extend(needs_resync.iter().filter_map(|index| ranges.get(*index as usize)));
            ranges = &ranges[compared..];
        }
        Ok(lacking)
    }

    /// Invariants R14 and P7: raises the purge horizons and floors of `ranges`, which were just pulled from a peer, to
    /// those of that peer.
    ///
    /// Blocks come without a horizon. And the peer may have purged a Paxos register while its range was being copied, so
    /// the horizon that it reported at the start of an exchange can be too low.
    pub(crate) async fn inherit_purged(
        &self,
        params: ExchangeParams,
        mut ranges: &[TokenRange],
    ) -> Result<(), RepairError> {
        if ranges.is_empty() {
            return Ok(());
        }

        while !ranges.is_empty() {
            let found = self.probe(params, ranges).await?;
            if params.purpose == RepairPurpose::Transfer && !found.needs_resync.is_empty() {
                return Err(RepairError::Rejected(ReplicaRejection::Failed("it has lost data".to_owned())));
            }
            for theirs in found.differing {
                let range = ranges
                    .get(theirs.index as usize)
                    .ok_or(RepairError::Protocol("invalid response to Roots"))?;
                self.core.node.ranges.inherit(params.table, *range, theirs.purged);
            }
            ranges = &ranges[found.compared..];
        }

        // State that was equal on both sides was not copied, and may not be durable here yet.
        Ok(self.core.local.store.sync().await?)
    }

    /// Returns the times of each other member; `None` for one that does not respond.
    pub(crate) async fn times_of_members(&self) -> Vec<Option<MemberTimes>> {
        let view = self.core.views.load();
        let others = view.peers.keys().filter(|host| **host != view.me);
        let calls: Vec<_> = others.map(|host| self.times_of(*host)).collect();
        join_all(calls).await
    }

    async fn times_of(&self, host: HostId) -> Option<MemberTimes> {
        let peer = self.peer(host);
        match timeout(&*self.core.runtime, TIMES_TIMEOUT, peer.request(RepairRequest::Times)).await {
            Some(Ok(RepairResponse::Times(times))) => Some(times),
            _ => None,
        }
    }

    /// Asks for the peer's purge horizons, and where it has lost data, in as many leading `ranges` as fit in one
    /// request.
    async fn probe(
        &self,
        params: ExchangeParams,
        ranges: &[TokenRange],
    ) -> Result<RootsComparison, RepairError> {
        let root = |range: &TokenRange| RangeRoot { range: *range, horizon: Micros(0), root: None };
        self.compare_roots(params, 0, ranges.iter().take(ROOTS_MAX).map(root).collect()).await
    }
}
