//! The rule for purging tombstones (`docs/internals/decisions/purge.md`).
//!
//! Compaction may purge the tombstones of a vnode that were written before a time T, its *purge limit*, if
//!
//! 1. T is `gc_grace` before the time up to which all messages have arrived ([`VnodeRepairStatus::purge_before`]),
//! 2. no unfinished Paxos change is older than T (the same function),
//! 3. the vnode has been repaired with every other owner since T (the same function, and again `allow`),
//! 4. the replica has lost no data in the vnode (`allow`, `invalidate`),
//! 5. a purge horizon of at least T is on disk (`VnodeState::limit`), and
//! 6. condition 3 has held for the purge margin, so that no earlier copy of a deleted value is in flight (`pass_margin`).
//!
//! The *repair time* with a peer guarantees: *for every local tombstone written before that time, the peer has the
//! tombstone too, or has no data for its key*. A completed exchange establishes that for its start time. Pairwise
//! guarantees suffice: once no other owner can return an older value, the tombstone is not needed.
//!
//! A tombstone may arrive late: written before the repair time, but received only now (through a hint, repair
//! with another replica, or a slow clock). The guarantee does not cover it. So **before** it is applied, all
//! times of its vnode are lowered to its write time, including those of running exchanges and the purge limit.
//! This does not depend on clock accuracy. In all these rules, a local deletion time or an expiry takes the place
//! of an earlier write time.
//!
//! The *purge horizon* of a vnode is the highest purge limit that it, or a replica from which its data came, has
//! ever had. Exchanges ignore records deleted before it, and a replica that lost data uses the horizons of the
//! others to work out what has been deleted.
//!
//! A horizon that was set before the clocks stepped back would cover later writes, so it is lowered to the time of the
//! step. The *floor* of a vnode is the highest horizon that it has ever had. In a Paxos table it is the ballot floor.

use super::exchanges::RepairTimes;
use super::files::{RepairRecords, SaveStatus, VnodeEpochs, VnodeRepairRecord};
use super::horizon::{CopiedRecord, CopyRejection, DeferredWrite, LoweredHorizons, PurgeTime, Purged};
use dunlin_types::runtime::is_far_ahead;
use dunlin_types::{Hlc, HostId, Micros, TableId, Token, TokenRange};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

pub use super::exchanges::{ExchangeId, ExchangeRole};
pub use super::vnode::{OwnedVnode, VnodeRepairStatus};

/// Maximum number of (table, vnode) pairs tracked. Further vnodes are not tracked, so their tombstones are
/// not purged.
const VNODES_MAX: usize = 1 << 20;

/// The ranges of a table in which compaction may purge, each with its purge limit.
pub type PurgeLimits = Vec<(TokenRange, Micros)>;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct VnodeState {
    range: TokenRange,
    repair_times: RepairTimes,
    /// Exchanges in progress, each with the repair time that it will establish.
    running: Vec<(ExchangeId, Micros)>,
    /// Repair time with all other owners, as it was one to two margins ago and when the last margin passed.
    settled: [Micros; 2],
    /// Time that meets conditions 1 to 4 of the rule.
    allowed: Micros,
    /// Time at which the last exchange ended, or the node started.
    proved_at: Micros,
    /// `proved_at` when tombstones were last released for purging, or lost. A peer may have lacked them until then.
    stale_before: Micros,
    horizon: Micros,
    /// Horizon in the last write of the file that has begun.
    saving: Micros,
    /// Horizon in the last write of the file that has succeeded.
    saved: Micros,
    /// Horizons that were lowered, here or on a replica from which the data came.
    lowered: LoweredHorizons,
    lowered_status: SaveStatus,
    epochs: VnodeEpochs,
}

impl VnodeState {
    fn new(range: TokenRange, epoch: u64) -> VnodeState {
        VnodeState {
            range,
            repair_times: RepairTimes::default(),
            running: Vec::new(),
            settled: [Micros(0); 2],
            allowed: Micros(0),
            proved_at: Micros(0),
            stale_before: Micros(0),
            horizon: Micros(0),
            saving: Micros(0),
            saved: Micros(0),
            lowered: LoweredHorizons::default(),
            lowered_status: SaveStatus::Saved,
            epochs: VnodeEpochs { current: epoch, ..VnodeEpochs::default() },
        }
    }

    /// Returns the purge limit. Invariant R13: nothing is purged beyond the horizon on disk.
    fn limit(&self) -> Micros {
        self.allowed.min(self.saved)
    }

    /// Applies a change that may raise the purge limit, and returns whether it did. The horizon follows it.
    fn raise(&mut self, change: impl FnOnce(&mut VnodeState)) -> bool {
        let before = self.limit();
        change(self);
        self.horizon = self.horizon.max(self.limit());
        self.limit() > before
    }

    fn horizon_to_save(&self) -> Micros {
        self.allowed.max(self.horizon).max(self.saving)
    }

    fn floor(&self) -> Micros {
        self.horizon.max(self.lowered.highest())
    }

    fn set_lowered(&mut self, lowered: LoweredHorizons) {
        self.lowered = lowered;
        self.lowered_status = SaveStatus::Unsaved;
    }

    fn invalidate(&mut self) {
        self.repair_times = RepairTimes::default();
        // A running exchange may have compared the data that was lost, so it must not set a time.
        self.running.clear();
        self.settled = [Micros(0); 2];
        self.allowed = Micros(0);
        self.mark_copies_stale();
    }

    fn mark_copies_stale(&mut self) {
        self.stale_before = self.proved_at;
    }

    /// Corrects the times that a wrong clock has set, and returns whether the horizon has changed.
    fn see_time(&mut self, time: PurgeTime) -> bool {
        // Invariant T3: the horizon stays before all writes since the steps, however long this node has been away.
        let mut is_lowered = false;
        for (epoch, start) in time.epoch.starts_after(self.epochs.current) {
            if self.step_back(PurgeTime { now: start, ..time }, epoch) {
                self.epochs.is_unrepaired |= is_far_ahead(time.now, start);
                is_lowered = true;
            }
        }
        self.epochs.current = self.epochs.current.max(time.epoch.number);
        // A small step begins no epoch, so only the next one is known to follow it.
        let is_lowered_again = self.step_back(time, self.epochs.current.saturating_add(1));
        is_lowered || is_lowered_again
    }

    /// Discards or lowers the times that are too late for `time`, and returns whether the horizon was among them.
    /// `epoch` is the first that follows the step.
    fn step_back(&mut self, time: PurgeTime, epoch: u64) -> bool {
        self.repair_times.retain(|_, at| !time.is_future(at));
        self.running.retain(|(_, at)| !time.is_future(*at));
        let (is_too_late, settled) = (time.is_too_late(self.horizon_to_save()), time.settled());
        if is_too_late {
            self.set_lowered(self.lowered.with(epoch, self.horizon_to_save()));
            // No lower, because what was written before the clocks went ahead may have been deleted and purged.
            self.horizon = settled;
            self.saving = self.saving.min(settled);
            self.saved = self.saved.min(settled);
            self.invalidate();
        }
        is_too_late
    }
}

/// Repair times, purge limits and purge horizons of this node's vnodes. A method that returns `bool` returns whether
/// compaction must be told the table's [`PurgeState::limits`].
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct PurgeState {
    /// The vnodes of each table, by first token.
    tables: BTreeMap<TableId, BTreeMap<Token, VnodeState>>,
    vnode_count: usize,
    /// Upper bound of all repair times and purge limits: a tombstone that is not older than this is not late.
    pub(super) latest: Micros,
    /// Upper bound of all horizons.
    pub(super) highest: Micros,
    /// Highest floor of any vnode.
    pub(super) highest_floor: Micros,
    /// Number of the latest epoch of the clocks that is known, in which new vnodes start.
    epoch: u64,
    pub(super) status: SaveStatus,
}

impl PurgeState {
    pub(super) fn new(records: RepairRecords) -> PurgeState {
        let mut state = PurgeState::default();
        for (table, records) in records {
            let records = records.into_iter().flat_map(VnodeRepairRecord::split);
            for VnodeRepairRecord { range, with, horizon, lowered, epochs, .. } in records {
                state.epoch = state.epoch.max(epochs.current);
                state.latest = with.iter().map(|(_, time)| *time).fold(state.latest, Micros::max);
                state.highest = state.highest.max(horizon);
                let Some(vnode) = state.entry(table, range) else { continue };
                with.into_iter().for_each(|(peer, time)| vnode.repair_times.raise(peer, time));
                [vnode.horizon, vnode.saving, vnode.saved] = [vnode.horizon.max(horizon); 3];
                vnode.lowered = lowered;
                vnode.epochs = epochs;
            }
        }
        state.highest_floor = state.max_of(VnodeState::floor);
        state
    }

    pub(super) fn set_start_time(&mut self, now: Micros) {
        for vnode in self.tables.values_mut().flat_map(BTreeMap::values_mut) {
            vnode.proved_at = now;
            vnode.mark_copies_stale();
        }
    }

    /// Raises the time that meets conditions 1 to 4 to `before`, as far as the vnode's repair times still permit.
    pub(super) fn allow(
        &mut self,
        table: TableId,
        owned: &OwnedVnode,
        before: Micros,
        is_trusted: bool,
    ) -> bool {
        // Checked again: a late tombstone or a loss may have come since `before` was computed.
        let repaired_at = self.repaired_at(table, owned.range, &owned.peers).ok().filter(|_| is_trusted);
        let Some(allowed) = repaired_at.map(|repaired_at| repaired_at.min(before)) else { return false };
        self.latest = self.latest.max(allowed);
        self.highest = self.highest.max(allowed);
        let Some(vnode) = self.entry(table, owned.range) else { return false };
        if allowed > vnode.allowed {
            vnode.mark_copies_stale();
        }
        let has_risen = vnode.raise(|vnode| vnode.allowed = vnode.allowed.max(allowed));
        let floor = vnode.floor();
        if vnode.allowed > vnode.saving {
            self.status = SaveStatus::Unsaved;
        }
        self.highest_floor = self.highest_floor.max(floor);
        has_risen
    }

    /// Settles the repair time that was noted at the last call, a margin ago, and notes the present one.
    pub(super) fn pass_margin(&mut self, table: TableId, owned: &OwnedVnode) {
        let repaired_at = self.repaired_at(table, owned.range, &owned.peers).ok();
        let is_tracked = repaired_at.is_some() || self.get(table, owned.range).is_some();
        if is_tracked && let Some(vnode) = self.entry(table, owned.range) {
            vnode.settled = [vnode.settled[1], repaired_at.unwrap_or_default()];
        }
    }

    pub(super) fn settled_repair(&self, table: TableId, range: TokenRange) -> Micros {
        self.get(table, range).map_or(Micros(0), |vnode| vnode.settled[0])
    }

    pub(super) fn start_exchange(
        &mut self,
        table: TableId,
        range: TokenRange,
        exchange: ExchangeId,
        now: Hlc,
    ) {
        self.latest = self.latest.max(now);
        let Some(vnode) = self.entry(table, range) else { return };
        // An exchange that failed never ends, so its entry would otherwise stay forever.
        vnode.running.retain(|(other, _)| (other.peer, other.side) != (exchange.peer, exchange.side));
        vnode.running.reserve_exact(1);
        vnode.running.push((exchange, now));
    }

    pub(super) fn end_exchange(
        &mut self,
        table: TableId,
        range: TokenRange,
        exchange: ExchangeId,
        now: Micros,
    ) {
        let Some(vnode) = self.overlapping(table, range).find(|vnode| vnode.range == range) else { return };
        let Some(at) = vnode.running.iter().position(|(running, _)| *running == exchange) else { return };
        // The stored start time is used because a late tombstone may have lowered it during the exchange.
        let (_, since) = vnode.running.swap_remove(at);
        vnode.epochs.is_unrepaired = false;
        vnode.proved_at = now;
        // Exchanges in the two roles may overlap, and the one that started earlier may end later.
        vnode.repair_times.raise(exchange.peer, since);
        debug_assert!(
            since <= self.latest,
            "invariant R8: a tombstone before a repair time must count as late"
        );
    }

    /// Invariant R8: lowers all times of the token's vnode to the write time of a late tombstone.
    pub(super) fn lower_to(&mut self, table: TableId, token: Token, written: Hlc) -> bool {
        let Some(vnode) = self.overlapping(table, TokenRange::single(token)).next() else {
            return false;
        };
        // A running exchange may already have read past this key, so it proves nothing for the tombstone.
        let running = vnode.running.iter_mut().map(|(_, since)| since);
        let times = vnode.repair_times.times_mut().chain(running).chain(&mut vnode.settled);
        times.for_each(|time| *time = written.min(*time));
        let is_lowered = written < vnode.limit();
        vnode.allowed = vnode.allowed.min(written);
        is_lowered
    }

    /// Discards the repair times and purge limits of the vnodes that overlap `ranges`. Their horizons stay.
    pub(super) fn invalidate(&mut self, table: TableId, ranges: &[TokenRange]) -> bool {
        let mut had_limit = false;
        for range in ranges {
            for vnode in self.overlapping(table, *range) {
                had_limit |= vnode.limit() > Micros(0);
                vnode.invalidate();
            }
        }
        had_limit
    }

    pub(super) fn inherit(&mut self, table: TableId, range: TokenRange, horizon: Micros) {
        if horizon > self.horizon(table, range)
            && let Some(vnode) = self.entry(table, range)
        {
            vnode.horizon = horizon;
            self.highest = self.highest.max(horizon);
            self.highest_floor = self.highest_floor.max(horizon);
            self.status = SaveStatus::Unsaved;
        }
    }

    pub(super) fn inherit_floor(&mut self, table: TableId, range: TokenRange, lowered: LoweredHorizons) {
        let own = self.get(table, range).map(|vnode| vnode.lowered).unwrap_or_default();
        let all = own.union(lowered);
        if all != own
            && let Some(vnode) = self.entry(table, range)
        {
            vnode.set_lowered(all);
            self.highest_floor = self.highest_floor.max(all.highest());
            self.status = SaveStatus::Unsaved;
        }
    }

    pub(super) fn see_epoch(&mut self, epoch: u64) {
        self.epoch = self.epoch.max(epoch);
    }

    /// Corrects the horizons and repair times of the vnodes that overlap `range`, if a wrong clock has set them. Does
    /// nothing while a horizon lies in the future, which needs [`PurgeState::correct`].
    pub(super) fn see_time(&mut self, table: TableId, range: TokenRange, time: PurgeTime) -> bool {
        self.see_epoch(time.epoch.number);
        if time.is_future(self.highest) {
            return false;
        }
        let has_changed =
            self.overlapping(table, range).map(|vnode| vnode.see_time(time)).max() == Some(true);
        if has_changed {
            self.note_changed_horizons();
        }
        has_changed
    }

    /// Lowers all horizons that are too late for `time` or for the start of its epoch.
    pub(super) fn correct(&mut self, time: PurgeTime) {
        for vnode in self.tables.values_mut().flat_map(BTreeMap::values_mut) {
            vnode.see_time(time);
        }
        self.see_epoch(time.epoch.number);
        self.note_changed_horizons();
    }

    fn note_changed_horizons(&mut self) {
        self.highest = self.max_of(VnodeState::horizon_to_save);
        self.highest_floor = self.max_of(VnodeState::floor);
        self.status = SaveStatus::Unsaved;
    }

    /// Discards the vnodes that are not owned, and the repair times and exchanges with nodes that are not members.
    pub(super) fn prune(
        &mut self,
        table: TableId,
        is_owned: &dyn Fn(TokenRange) -> bool,
        is_member: &dyn Fn(&HostId) -> bool,
    ) -> bool {
        let Some(vnodes) = self.tables.get_mut(&table) else { return false };
        let count_before = self.vnode_count;
        let mut had_limit = false;
        vnodes.retain(|_, vnode| {
            vnode.repair_times.retain(|peer, _| is_member(peer));
            vnode.running.retain(|(exchange, _)| is_member(&exchange.peer));
            let is_kept = is_owned(vnode.range);
            // Nothing would lower the limit of a vnode that is not tracked.
            had_limit |= !is_kept && vnode.limit() > Micros(0);
            self.vnode_count -= usize::from(!is_kept);
            is_kept
        });
        if vnodes.is_empty() {
            self.tables.remove(&table);
        }
        if self.vnode_count < count_before {
            self.highest_floor = self.max_of(VnodeState::floor);
        }
        had_limit
    }

    /// Returns the horizons to write.
    pub(super) fn begin_save(&mut self) -> RepairRecords {
        debug_assert_eq!(self.highest_floor, self.max_of(VnodeState::floor));
        self.status.begin();
        for vnode in self.tables.values_mut().flat_map(BTreeMap::values_mut) {
            vnode.saving = vnode.horizon_to_save();
            vnode.lowered_status.begin();
            debug_assert!(vnode.saving >= vnode.saved, "invariant R13: the horizon on disk covers the limit");
        }
        // Repair times are left out while the node runs, because a crash would invalidate them.
        self.records(false)
    }

    /// Returns the tables whose purge limits have risen because the horizons are on disk.
    pub(super) fn end_save(&mut self) -> Vec<TableId> {
        self.status.end();
        let mut risen = Vec::new();
        for (table, vnodes) in &mut self.tables {
            let mut has_risen = false;
            for vnode in vnodes.values_mut() {
                vnode.lowered_status.end();
                has_risen |= vnode.raise(|vnode| vnode.saved = vnode.saving);
                self.highest_floor = self.highest_floor.max(vnode.floor());
            }
            risen.extend(has_risen.then_some(*table));
        }
        risen
    }

    /// Returns a record for each vnode with its repair times, or for each run of equal vnodes without them.
    pub(super) fn records(&self, with_times: bool) -> RepairRecords {
        let record = |vnode: &VnodeState| VnodeRepairRecord {
            range: vnode.range,
            more: 0,
            with: if with_times { vnode.repair_times.to_vec() } else { Vec::new() },
            horizon: vnode.horizon_to_save(),
            lowered: vnode.lowered,
            epochs: vnode.epochs,
        };
        let of_table = |table: TableId| -> Vec<VnodeRepairRecord> {
            let records = self.vnodes(table).map(record);
            if with_times { records.collect() } else { VnodeRepairRecord::merge(records) }
        };
        self.tables().map(|table| (table, of_table(table))).collect()
    }

    pub(super) fn are_horizons_saved(&self, table: TableId) -> bool {
        self.vnodes(table)
            .all(|vnode| vnode.horizon <= vnode.saved && vnode.lowered_status == SaveStatus::Saved)
    }

    pub(super) fn limits(&self, table: TableId) -> PurgeLimits {
        let limit = |vnode: &VnodeState| {
            assert!(
                vnode.limit() <= vnode.horizon,
                "invariant R13: a purge limit must not exceed the horizon"
            );
            debug_assert!(
                vnode.limit() <= self.latest,
                "invariant S5: a late tombstone must lower the limit"
            );
            (vnode.range, vnode.limit())
        };
        self.vnodes(table).map(limit).filter(|(_, limit)| *limit > Micros(0)).collect()
    }

    pub(super) fn repaired_at(
        &self,
        table: TableId,
        range: TokenRange,
        peers: &BTreeSet<HostId>,
    ) -> Result<Micros, HostId> {
        let vnode = self.get(table, range);
        let with = |peer: &HostId| vnode.and_then(|vnode| vnode.repair_times.get(*peer)).ok_or(*peer);
        peers.iter().try_fold(Micros(u64::MAX), |at, peer| Ok(at.min(with(peer)?)))
    }

    pub(super) fn status(
        &self,
        table: TableId,
        OwnedVnode { range, peers }: &OwnedVnode,
    ) -> VnodeRepairStatus {
        VnodeRepairStatus {
            repaired_at: self.repaired_at(table, *range, peers),
            limit: self.get(table, *range).map_or(Micros(0), VnodeState::limit),
        }
    }

    pub(super) fn horizon(&self, table: TableId, range: TokenRange) -> Micros {
        self.get(table, range).map_or(Micros(0), |vnode| vnode.horizon)
    }

    pub(super) fn latest_horizon(&self, table: TableId) -> Micros {
        self.vnodes(table).map(|vnode| vnode.horizon).max().unwrap_or_default()
    }

    pub(super) fn latest_floor_in(&self, table: TableId, period: Range<Micros>) -> Micros {
        let floors = self.vnodes(table).map(VnodeState::floor);
        floors.filter(|floor| period.contains(floor)).max().unwrap_or_default()
    }

    pub(super) fn floor(&self, table: TableId, range: TokenRange) -> Micros {
        self.get(table, range).map_or(Micros(0), VnodeState::floor)
    }

    /// Returns whether a tombstone that deletes the write may have been purged, or may be soon.
    pub(super) fn may_have_purged(&self, table: TableId, write: DeferredWrite, time: PurgeTime) -> bool {
        let deleted = write.deleted_from(time);
        self.containing(table, write.token).is_some_and(|vnode| {
            let is_below_floor = if write.epoch < time.epoch.number {
                let mut lowered = vnode.lowered.since(write.epoch);
                lowered.any(|(end, horizon)| write.deleted_before_epoch(end, time) < horizon)
            } else {
                // Only its date can show a step that began no epoch, or whose record every node has lost.
                time.is_future(deleted) && deleted < vnode.lowered.highest()
            };
            deleted < vnode.horizon_to_save() || is_below_floor
        })
    }

    pub(super) fn is_outdated(&self, table: TableId, token: Token, made: Micros, now: Micros) -> bool {
        let horizon = self.containing(table, token).map_or(Micros(0), VnodeState::horizon_to_save);
        made < horizon && horizon <= now
    }

    pub(super) fn check_copy(&self, id: TableId, copy: CopiedRecord, now: Micros) -> Option<CopyRejection> {
        if self.is_outdated(id, copy.token, copy.read_at, now) {
            return Some(CopyRejection::Outdated);
        }
        let vnode = self.containing(id, copy.token)?;
        let was_read_before = copy.read_at < vnode.stale_before && vnode.stale_before <= now;
        (was_read_before && copy.written? < vnode.horizon_to_save()).then_some(CopyRejection::Stale)
    }

    fn max_of(&self, time: fn(&VnodeState) -> Micros) -> Micros {
        self.tables.values().flat_map(BTreeMap::values).map(time).max().unwrap_or_default()
    }

    pub(super) fn purged(&self, table: TableId, range: TokenRange, peer: HostId, time: PurgeTime) -> Purged {
        let Some(vnode) = self.get(table, range) else { return Purged::default() };
        let (horizon, floor) = (vnode.horizon, vnode.floor());
        // Below a floor in the future there are new writes too. Only those that a repair has covered must be here.
        let repaired = vnode.repair_times.get(peer).map_or(Micros(0), |at| at.before(time.margin));
        let is_passed = floor <= time.settled() && !vnode.epochs.is_unrepaired;
        let deleted_before = if is_passed { floor } else { horizon.max(repaired).min(floor) };
        Purged { horizon, deleted_before, floor, lowered: vnode.lowered }
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = TableId> {
        self.tables.keys().copied()
    }

    fn vnodes(&self, table: TableId) -> impl Iterator<Item = &VnodeState> {
        self.tables.get(&table).into_iter().flat_map(BTreeMap::values)
    }

    fn get(&self, table: TableId, range: TokenRange) -> Option<&VnodeState> {
        self.tables.get(&table)?.get(&range.first).filter(|vnode| vnode.range == range)
    }

    fn containing(&self, table: TableId, token: Token) -> Option<&VnodeState> {
        let (_, vnode) = self.tables.get(&table)?.range(..=token).next_back()?;
        Some(vnode).filter(|vnode| vnode.range.contains(token))
    }

    fn overlapping(&mut self, table: TableId, range: TokenRange) -> impl Iterator<Item = &mut VnodeState> {
        // Vnodes are disjoint, so those that overlap `range` are the last that start up to its end.
        let vnodes = self.tables.get_mut(&table).into_iter();
        let backwards = vnodes.flat_map(move |vnodes| vnodes.range_mut(..=range.last).rev());
        backwards.map(|(_, vnode)| vnode).take_while(move |vnode| vnode.range.last >= range.first)
    }

    fn entry(&mut self, table: TableId, range: TokenRange) -> Option<&mut VnodeState> {
        if self.vnode_count >= VNODES_MAX && self.get(table, range).is_none() {
            return None;
        }
        let vnode = self.tables.entry(table).or_default().entry(range.first).or_insert_with(|| {
            self.vnode_count += 1;
            VnodeState::new(range, self.epoch)
        });
        // An entry with the same start but a different end describes another range and must not be reused.
        Some(vnode).filter(|vnode| vnode.range == range)
    }
}
