//! The rule for purging tombstones (`design/decisions/purge.md`).
//!
//! Compaction may purge the tombstones of a vnode that were written before a time T, its *purge limit*, if
//!
//! 1. T is `gc_grace` before the time up to which all messages have arrived ([`VnodeRepairStatus::purge_before`]),
//! 2. no unfinished Paxos change is older than T (the same function), nor any counted hint (`repair/purge/handoff`),
//! 3. the vnode has been repaired with every other owner since T (the same function, and again `allow`),
//! 4. the replica has lost no data in the vnode (`allow`, `invalidate`),
//! 5. a purge horizon of at least T is on disk (`VnodeState::limit`),
//! 6. condition 3 has held for the purge margin, so that no earlier copy of a deleted value is in flight (`pass_margin`),
//! 7. and T is not before the last step back of the clocks ([`Steady::cutoff`]).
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
//! A horizon never falls by itself, whatever the clocks do (`design/decisions/time.md`). Only an operator resets
//! it. The *floor* of a vnode is the highest horizon that it has ever had. In a Paxos table it is the ballot floor.

use super::exchanges::RepairTimes;
use super::files::{RepairRecords, SaveStatus, VnodeRepairRecord};
use super::horizon::{PurgeTime, Purged};
use dunlin_types::cluster_time::Steady;
use dunlin_types::{Hlc, HostId, Micros, TableId, Token, TokenRange};
use std::collections::{BTreeMap, BTreeSet};

pub use super::exchanges::{ExchangeId, ExchangeRole};
pub use super::vnode::{OwnedVnode, VnodeRepairStatus};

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
    /// Time that meets all conditions of the rule but the fifth.
    allowed: Micros,
    horizon: Micros,
    /// Horizon in the last write of the file that has begun.
    saving: Micros,
    /// Horizon in the last write of the file that has succeeded.
    saved: Micros,
    /// Highest horizon that a reset has lowered, here or on a replica from which the data came.
    before_reset: Micros,
    floor_status: SaveStatus,
}

impl VnodeState {
    fn new(range: TokenRange) -> VnodeState {
        VnodeState {
            range,
            repair_times: RepairTimes::default(),
            running: Vec::new(),
            settled: [Micros(0); 2],
            allowed: Micros(0),
            horizon: Micros(0),
            saving: Micros(0),
            saved: Micros(0),
            before_reset: Micros(0),
            floor_status: SaveStatus::Saved,
        }
    }

    /// Returns states for `part` and for the tokens before and after it. Invariants R13 and P7: each keeps the horizon and
    /// the floor. Repair times hold for every token, so they stay too.
    fn split_at(&self, part: TokenRange) -> impl Iterator<Item = VnodeState> {
        let TokenRange { first, last } = self.range;
        let before = (first < part.first).then(|| TokenRange { first, last: Token(part.first.0 - 1) });
        let after = (part.last < last).then(|| TokenRange { first: Token(part.last.0 + 1), last });
        let ranges = [before, Some(part), after].into_iter().flatten();
        ranges.map(|range| VnodeState { range, running: Vec::new(), ..self.clone() })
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
        self.horizon.max(self.before_reset)
    }

    fn raise_floor(&mut self, floor: Micros) {
        self.before_reset = self.before_reset.max(floor);
        self.floor_status = SaveStatus::Unsaved;
    }

    fn invalidate(&mut self) {
        self.repair_times = RepairTimes::default();
        // A running exchange may have compared the data that was lost, so it must not set a time.
        self.running.clear();
        self.settled = [Micros(0); 2];
        self.allowed = Micros(0);
    }

    /// Lowers the horizon. Nothing more is purged until the vnode has been repaired again.
    fn reset(&mut self, horizon: Micros) {
        self.raise_floor(self.horizon_to_save());
        self.horizon = horizon;
        self.saving = self.saving.min(horizon);
        self.saved = self.saved.min(horizon);
        self.invalidate();
    }
}

/// Repair times, purge limits and purge horizons of this node's vnodes. A method that returns `bool` returns whether
/// compaction must be told the table's [`PurgeState::limits`].
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct PurgeState {
    /// The vnodes of each table, by first token. Only the schema and the ring bound them, because a horizon that is
    /// left out would let a deleted value return.
    tables: BTreeMap<TableId, BTreeMap<Token, VnodeState>>,
    /// Upper bound of all repair times and purge limits: a tombstone that is not older than this is not late.
    pub(super) latest: Micros,
    /// Upper bound of all horizons.
    pub(super) highest: Micros,
    pub(super) status: SaveStatus,
}

impl PurgeState {
    pub(super) fn new(records: RepairRecords) -> PurgeState {
        let mut state = PurgeState::default();
        for (table, records) in records {
            let records = records.into_iter().flat_map(VnodeRepairRecord::split);
            for VnodeRepairRecord { range, with, horizon, before_reset, .. } in records {
                state.latest = with.iter().map(|(_, time)| *time).fold(state.latest, Micros::max);
                state.highest = state.highest.max(horizon);
                let Some(vnode) = state.entry(table, range) else { continue };
                for (peer, time) in with {
                    vnode.repair_times.raise(peer, time);
                }
                [vnode.horizon, vnode.saving, vnode.saved] = [vnode.horizon.max(horizon); 3];
                vnode.before_reset = before_reset;
            }
        }
        state
    }

    /// Raises a vnode's allowed time to `before`, as far as the vnode's repair times still permit.
    pub(super) fn allow(
        &mut self,
        table: TableId,
        owned: &OwnedVnode,
        before: Steady,
        is_trusted: bool,
    ) -> bool {
        // Checked again: a late tombstone or a loss may have come since `before` was computed.
        let repaired_at = self.repaired_at(table, owned.range, &owned.peers).ok().filter(|_| is_trusted);
        let Some(repaired_at) = repaired_at else { return false };
        let allowed = before.at_most(repaired_at).cutoff();

        self.latest = self.latest.max(allowed);
        self.highest = self.highest.max(allowed);
        let Some(vnode) = self.entry(table, owned.range) else { return false };
        let has_risen = vnode.raise(|vnode| vnode.allowed = vnode.allowed.max(allowed));
        if vnode.allowed > vnode.saving {
            self.status = SaveStatus::Unsaved;
        }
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

    pub(super) fn end_exchange(&mut self, table: TableId, range: TokenRange, exchange: ExchangeId) {
        let Some(vnode) = self.overlapping_mut(table, range).find(|vnode| vnode.range == range) else {
            return;
        };
        let Some(at) = vnode.running.iter().position(|(running, _)| *running == exchange) else { return };
        // The stored start time is used because a late tombstone may have lowered it during the exchange.
        let (_, since) = vnode.running.swap_remove(at);
        // Exchanges in the two roles may overlap, and the one that started earlier may end later.
        vnode.repair_times.raise(exchange.peer, since);
        assert!(since <= self.latest, "invariant R8: a tombstone before a repair time must count as late");
    }

    /// Invariant R8: lowers all times of the token's vnode to the write time of a late tombstone.
    pub(super) fn lower_to(&mut self, table: TableId, token: Token, written: Hlc) -> bool {
        let Some(vnode) = self.overlapping_mut(table, TokenRange::single(token)).next() else {
            return false;
        };
        // A running exchange may already have read past this key, so it proves nothing for the tombstone.
        let running = vnode.running.iter_mut().map(|(_, since)| since);
        let times = vnode.repair_times.times_mut().chain(running).chain(&mut vnode.settled);
        for time in times {
            *time = written.min(*time);
        }

        let is_lowered = written < vnode.limit();
        vnode.allowed = vnode.allowed.min(written);
        is_lowered
    }

    /// Discards the repair times and purge limits of the vnodes that overlap `ranges`. Their horizons stay.
    pub(super) fn invalidate(&mut self, table: TableId, ranges: &[TokenRange]) -> bool {
        let mut had_limit = false;
        for range in ranges {
            for vnode in self.overlapping_mut(table, *range) {
                had_limit |= vnode.limit() > Micros(0);
                vnode.invalidate();
            }
        }
        had_limit
    }

    pub(super) fn inherit(&mut self, table: TableId, range: TokenRange, horizon: Micros) {
        for part in self.parts(table, range) {
            if horizon > self.horizon(table, part)
                && let Some(vnode) = self.entry(table, part)
            {
                vnode.horizon = horizon;
                self.highest = self.highest.max(horizon);
                self.status = SaveStatus::Unsaved;
            }
        }
    }

    pub(super) fn inherit_floor(&mut self, table: TableId, range: TokenRange, floor: Micros) {
        for part in self.parts(table, range) {
            if floor > self.floor(table, part)
                && let Some(vnode) = self.entry(table, part)
            {
                vnode.raise_floor(floor);
                self.status = SaveStatus::Unsaved;
            }
        }
    }

    /// Discards the repair times that clocks have set while they were ahead, so that those vnodes are repaired again.
    pub(super) fn discard_future_repairs(&mut self, table: TableId, time: PurgeTime) {
        if !time.is_future(self.latest) {
            return;
        }
        for vnode in self.overlapping_mut(table, TokenRange::ALL) {
            vnode.repair_times.retain(|_, at| !time.is_future(at));
            vnode.running.retain(|(_, at)| !time.is_future(*at));
        }
    }

    /// Lowers the horizons that `time` is behind. Invariant T3: nothing else lowers a horizon.
    pub(super) fn reset(&mut self, time: PurgeTime) {
        for vnode in self.tables.values_mut().flat_map(BTreeMap::values_mut) {
            if time.is_behind(vnode.horizon_to_save()) {
                // No lower, because what was written before the clocks went ahead may have been deleted and purged.
                vnode.reset(time.horizon_max());
            }
        }

        let vnodes = self.tables.values().flat_map(BTreeMap::values);
        self.highest = vnodes.map(VnodeState::horizon_to_save).max().unwrap_or_default();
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
        let mut had_limit = false;
        vnodes.retain(|_, vnode| {
            vnode.repair_times.retain(|peer, _| is_member(peer));
            vnode.running.retain(|(exchange, _)| is_member(&exchange.peer));
            let is_kept = is_owned(vnode.range);
            // Nothing would lower the limit of a vnode that is not tracked.
            had_limit |= !is_kept && vnode.limit() > Micros(0);
            is_kept
        });
        if vnodes.is_empty() {
            self.tables.remove(&table);
        }
        had_limit
    }

    /// Returns the horizons to write.
    pub(super) fn begin_save(&mut self) -> RepairRecords {
        self.status.begin();
        for vnode in self.tables.values_mut().flat_map(BTreeMap::values_mut) {
            vnode.saving = vnode.horizon_to_save();
            vnode.floor_status.begin();
            assert!(vnode.saving >= vnode.saved, "invariant R13: the horizon on disk covers the limit");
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
                vnode.floor_status.end();
                has_risen |= vnode.raise(|vnode| vnode.saved = vnode.saving);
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
            before_reset: vnode.before_reset,
        };
        let of_table = |table: TableId| -> Vec<VnodeRepairRecord> {
            let records = self.vnodes(table).map(record);
            if with_times { records.collect() } else { VnodeRepairRecord::merge(records) }
        };
        self.tables().map(|table| (table, of_table(table))).collect()
    }

    pub(super) fn are_horizons_saved(&self, table: TableId) -> bool {
        self.vnodes(table)
            .all(|vnode| vnode.horizon <= vnode.saved && vnode.floor_status == SaveStatus::Saved)
    }

    pub(super) fn limits(&self, table: TableId) -> PurgeLimits {
        let limit = |vnode: &VnodeState| {
            assert!(
                vnode.limit() <= vnode.horizon,
                "invariant R13: a purge limit must not exceed the horizon"
            );
            assert!(vnode.limit() <= self.latest, "invariant S5: a late tombstone must lower the limit");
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
        self.overlapping(table, range).map(|vnode| vnode.horizon).max().unwrap_or_default()
    }

    pub(super) fn latest_horizon(&self, table: TableId) -> Micros {
        self.vnodes(table).map(|vnode| vnode.horizon).max().unwrap_or_default()
    }

    pub(super) fn floor(&self, table: TableId, range: TokenRange) -> Micros {
        self.overlapping(table, range).map(VnodeState::floor).max().unwrap_or_default()
    }

    /// Returns whether a tombstone of this date may have been purged, or may be soon.
    pub(super) fn is_before_horizon(&self, table: TableId, token: Token, date: Micros) -> bool {
        self.containing(table, token).is_some_and(|vnode| date < vnode.horizon_to_save())
    }

    pub(super) fn purged(&self, table: TableId, range: TokenRange) -> Purged {
        Purged { horizon: self.horizon(table, range), floor: self.floor(table, range) }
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
        self.overlapping(table, TokenRange::single(token)).next()
    }

    fn overlapping_mut(
        &mut self,
        table: TableId,
        range: TokenRange,
    ) -> impl Iterator<Item = &mut VnodeState> {
        // Vnodes are disjoint, so those that overlap `range` are the last that start up to its end.
        let vnodes = self.tables.get_mut(&table).into_iter();
        let backwards = vnodes.flat_map(move |vnodes| vnodes.range_mut(..=range.last).rev());
        backwards.map(|(_, vnode)| vnode).take_while(move |vnode| vnode.range.last >= range.first)
    }

    /// Returns the states that overlap `range`. They may be from before or after a doubling of the vnodes, and so
    /// have other bounds than `range`.
    fn overlapping(&self, table: TableId, range: TokenRange) -> impl Iterator<Item = &VnodeState> {
        let vnodes = self.tables.get(&table).into_iter();
        let backwards = vnodes.flat_map(move |vnodes| vnodes.range(..=range.last).rev());
        backwards.map(|(_, vnode)| vnode).take_while(move |vnode| vnode.range.last >= range.first)
    }

    /// Cuts `range` at the bounds of the states. There are several parts only if it is a vnode from before a doubling.
    fn parts(&self, table: TableId, range: TokenRange) -> Vec<TokenRange> {
        let mut starts = BTreeSet::from([range.first]);
        for vnode in self.overlapping(table, range) {
            let bounds = [Some(vnode.range.first), vnode.range.last.0.checked_add(1).map(Token)];
            starts.extend(bounds.into_iter().flatten().filter(|start| range.contains(*start)));
        }
        let lasts = starts.iter().skip(1).map(|next| Token(next.0 - 1)).chain([range.last]);
        starts.iter().zip(lasts).map(|(&first, last)| TokenRange { first, last }).collect()
    }

    /// Returns the state of a vnode, and creates it or splits it off if necessary. Returns `None` if `range` has
    /// been split already.
    fn entry(&mut self, table: TableId, range: TokenRange) -> Option<&mut VnodeState> {
        if self.get(table, range).is_none() {
            let touched = self.overlapping(table, range).next().cloned();
            let state = touched.unwrap_or_else(|| VnodeState::new(range));
            let is_covered = state.range.contains(range.first) && state.range.contains(range.last);
            if !is_covered {
                return None;
            }
            for part in state.split_at(range) {
                self.tables.entry(table).or_default().insert(part.range.first, part);
            }
        }
        self.tables.get_mut(&table)?.get_mut(&range.first)
    }
}
