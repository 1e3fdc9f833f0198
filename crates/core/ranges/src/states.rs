//! The state machine of this node's ranges: its events, and the rules that connect trust, purging and ownership.
//!
//! The machine decides what each file may contain, so that a crash between any two steps is safe, whatever the order
//! of the events and of the writes. `tests/range_model` checks that.

use super::backdated::{BackdatedWrite, BackdatedWrites};
use super::files::{FileContent, RangeFile, RepairRecords, SaveStatus, StoredRanges};
use super::horizon::{
    CommonRestores, DeferredWrite, PurgeTime, Purged, RestoredTableTimes, TableRestores, WriteAdmission,
};
use super::ownership::{Ownership, UnownedData};
use super::purge::{ExchangeId, OwnedVnode, PurgeLimits, PurgeState, VnodeRepairStatus};
use super::trust::{IncompleteRanges, LostMark, LostRangeCause, Rollback, Trust, UntrustedRanges};
use dunlin_types::cluster_time::Steady;
use dunlin_types::{Hlc, HostId, Micros, TableId, Token, TokenRange, TokenRanges};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Something that happens to the ranges of one table.
#[derive(Clone, Copy)]
pub enum RangeEvent<'a> {
    /// The node owns these ranges in a view that is about to be published. The function tells, without the disk,
    /// whether the table may have records in a range. Gained ranges that may have some become unverified.
    Owned(&'a Arc<TokenRanges>, &'a dyn Fn(TokenRange) -> bool),
    /// The other owners of these ranges may not have counted this node, because it has skipped layouts.
    Released(&'a TokenRanges),
    /// The ranges of one [`RangeEffects::unverified`] were checked, and the second ones had old data. They are lost.
    Verified(&'a TokenRanges, &'a [TokenRange]),
    /// The node has gained these ranges in a change that went on without it. It lacks their data, so they are lost.
    NotStreamed(&'a [TokenRange]),
    /// The table was dropped and its files are gone, or a start has found no definition for them.
    Dropped,

    /// A cleanup of the ranges that the node does not own has started ([`RangeStates::is_cleanup_due`]).
    CleanupStarted,
    /// A cleanup is about to delete these ranges. They are not resynchronised until [`RangeEvent::DeletionEnded`].
    Deleting(&'a [TokenRange]),
    /// The cleanup deletes nothing more, whether or not it succeeded.
    DeletionEnded,
    /// The cleanup has deleted everything that the node does not own.
    CleanupEnded,
    /// A delayed write has reached a range that the node does not own.
    UnownedWrite,

    /// These ranges are corrupt, and so lost. Their data may be dropped once [`RangeFile::Lost`] is saved.
    Corrupted(&'a [TokenRange]),
    /// A client's write with an old timestamp is about to be applied to a range that is not trusted.
    Backdated(BackdatedWrite),
    /// A start at this time has found that the table's files were replaced by another copy. All of it is lost.
    Replaced(Micros),
    /// All owners of these ranges were restored, as a resynchronisation has found or a peer has reported. Also
    /// has the confirmed time, if there is one.
    AllRestored(&'a CommonRestores, Option<&'a PurgeTime>),
    /// A scrub has started to drop data from lost ranges. Scrubs of one table must not overlap.
    ScrubStarted,
    /// The scrub has ended, whether or not it succeeded.
    ScrubEnded,
    /// The ranges of this mark were resynchronised, or their table was dropped. It may be a [part](LostMark::part).
    Resynced(&'a LostMark),

    /// A repair exchange for a vnode started at this hybrid clock time, and has not read the replica yet. It replaces
    /// any unfinished exchange with the same peer in the same role.
    ExchangeStarted(TokenRange, ExchangeId, Hlc),
    /// The exchange succeeded, and its records are durable on both sides. Ignored unless it is running.
    ExchangeEnded(TokenRange, ExchangeId),
    /// A record with a tombstone or expiring value that counts from this time is about to be, or was just, applied.
    Tombstone(Token, Hlc),
    /// Earlier repairs of these ranges prove nothing, because records were removed or their Merkle tree was wrong.
    Invalidated(&'a [TokenRange]),
    /// The purge margin has passed since the last such event, for these vnodes that the node owns.
    MarginPassed(&'a [OwnedVnode]),
    /// The purge limits of these vnodes may rise to their [`VnodeRepairStatus::purge_before`], or to their
    /// [`RangeStates::settled_repair`] if that is earlier.
    PurgeAllowed(&'a [(&'a OwnedVnode, Steady)]),
    /// A vnode's data came from a replica with this purge horizon, and so lacks the tombstones before it.
    HorizonInherited(TokenRange, Micros),
    /// A vnode's data came from a replica with this floor.
    FloorInherited(TokenRange, Micros),
    /// A majority confirms this time. Repair times in its future are discarded.
    TimeSeen(&'a PurgeTime),
    /// Repair times and horizons are needed only for the vnodes and the peers that these functions accept.
    Pruned(&'a dyn Fn(TokenRange) -> bool, &'a dyn Fn(&HostId) -> bool),
}

/// What must be done after a step of the machine, before anyone can see its new state.
#[derive(Debug, Default)]
#[must_use]
pub struct RangeEffects {
    /// New purge limits, which compaction must be told (invariant S5).
    pub limits: Vec<(TableId, PurgeLimits)>,
    /// Whether [`RangeStates::untrusted`] or [`RangeStates::incomplete`] may have changed.
    pub has_trust_changed: bool,
    /// Whether lost ranges were resynchronised, and will be served again.
    pub has_resynced: bool,
    /// Ranges that must be checked for old data, with [`RangeEvent::Verified`] as the result.
    pub unverified: TokenRanges,
}

/// Trust, repair times, purge horizons and ownership of all ranges of a node. Performs no I/O. The default is the state
/// of a new node.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct RangeStates {
    trust: Trust,
    purge: PurgeState,
    ownership: Ownership,
    backdated: BackdatedWrites,
}

impl RangeStates {
    /// Creates the state at a start. [`RangeStates::open_tables`] must follow before anything is served or saved.
    pub fn new(StoredRanges { horizons, lost, held, is_rolled_back }: StoredRanges) -> RangeStates {
        let mut purge = PurgeState::new(horizons);
        for (table, ranges) in &lost.ranges {
            purge.invalidate(*table, ranges);
        }
        RangeStates {
            trust: Trust::new(lost, is_rolled_back),
            purge,
            ownership: Ownership::new(held),
            backdated: BackdatedWrites::default(),
        }
    }

    /// Takes note of the tables that the node has at its start. All are lost after a rollback.
    pub fn open_tables(&mut self, tables: &[TableId]) -> RangeEffects {
        self.lose_tables(if self.trust.rollback.is_some() { tables } else { &[] })
    }

    /// Takes note of all tables in the cluster's current schema. After a rollback they are lost, even those that were
    /// created since the copy.
    pub fn catch_up(&mut self, tables: &[TableId]) -> RangeEffects {
        let Some(rollback) = &mut self.trust.rollback else { return RangeEffects::default() };
        *rollback = Rollback::TablesLost;
        self.lose_tables(tables)
    }

    /// Records the digests of the layouts of a view, after its [`RangeEvent::Released`] and [`RangeEvent::Owned`].
    pub fn set_held_layouts(&mut self, layouts: Vec<[u8; 32]>) {
        self.ownership.set_layouts(layouts);
    }

    /// Returns the digests of the layouts up to which the ranges are held. At a start they are those in the file.
    pub fn held_layouts(&self) -> Vec<[u8; 32]> {
        self.ownership.layouts.clone()
    }

    /// Applies an event of one table.
    pub fn apply(&mut self, table: TableId, event: RangeEvent<'_>) -> RangeEffects {
        let mut effects = RangeEffects::default();
        let mut have_limits_changed = false;
        match event {
            RangeEvent::Owned(owned, may_have_data) => {
                // Invariant R3: gained ranges are not served from now on until they have been checked.
                effects.unverified = self.ownership.own(table, owned, may_have_data);
                if !effects.unverified.is_empty() {
                    self.trust.add_unverified(table, effects.unverified.clone());
                    effects.has_trust_changed = true;
                }
            }
            RangeEvent::Released(ranges) => self.ownership.release(table, ranges),
            RangeEvent::Verified(checked, old) => {
                self.trust.remove_unverified(table, checked);
                have_limits_changed = self.lose(table, old, LostRangeCause::Gained);
                effects.has_trust_changed = true;
            }
            RangeEvent::NotStreamed(ranges) => {
                have_limits_changed = self.lose(table, ranges, LostRangeCause::Gained);
                effects.has_trust_changed = true;
            }
            RangeEvent::Dropped => effects.has_trust_changed = self.drop_table(table),
            RangeEvent::CleanupStarted => self.ownership.update_unowned(table, |_| UnownedData::Cleaning),
            RangeEvent::Deleting(ranges) => {
                self.trust.deleting.insert(table, ranges.iter().copied().collect());
                self.trust.add_incomplete(table, ranges);
                have_limits_changed = self.purge.invalidate(table, ranges);
                effects.has_trust_changed = true;
            }
            RangeEvent::DeletionEnded => _ = self.trust.deleting.remove(&table),
            RangeEvent::CleanupEnded => self.ownership.update_unowned(table, UnownedData::after_cleanup),
            RangeEvent::UnownedWrite => self.ownership.update_unowned(table, |_| UnownedData::Possible),
            RangeEvent::Corrupted(ranges) => {
                self.trust.add_incomplete(table, ranges);
                have_limits_changed = self.lose(table, ranges, LostRangeCause::MissingData);
                effects.has_trust_changed = true;
            }
            RangeEvent::Backdated(write) => self.backdated.add(table, write),
            RangeEvent::Replaced(now) => {
                self.trust.restores.tables.insert(table, now);
                return self.apply(table, RangeEvent::Corrupted(&[TokenRange::ALL]));
            }
            RangeEvent::AllRestored(restores, time) => {
                self.trust.add_common_restores(table, restores, time.copied())
            }
            RangeEvent::ScrubStarted => self.trust.start_scrub(table),
            RangeEvent::ScrubEnded => self.trust.end_scrub(table),
            RangeEvent::Resynced(mark) => effects.has_resynced = self.trust.resync(table, mark),
            RangeEvent::ExchangeStarted(range, id, now) => self.purge.start_exchange(table, range, id, now),
            RangeEvent::ExchangeEnded(range, id) => self.purge.end_exchange(table, range, id),
            RangeEvent::Tombstone(token, at) => have_limits_changed = self.purge.lower_to(table, token, at),
            RangeEvent::Invalidated(ranges) => have_limits_changed = self.purge.invalidate(table, ranges),
            RangeEvent::MarginPassed(owned) => {
                for vnode in owned {
                    self.purge.pass_margin(table, vnode);
                }
            }
            RangeEvent::PurgeAllowed(vnodes) => {
                let untrusted = self.trust.untrusted();
                for (vnode, before) in vnodes {
                    let is_trusted = untrusted.may_serve(table, vnode.range);
                    have_limits_changed |= self.purge.allow(table, vnode, *before, is_trusted);
                }
            }
            RangeEvent::HorizonInherited(range, horizon) => self.purge.inherit(table, range, horizon),
            RangeEvent::FloorInherited(range, floor) => self.purge.inherit_floor(table, range, floor),
            RangeEvent::TimeSeen(time) => self.purge.discard_future_repairs(table, *time),
            RangeEvent::Pruned(vnodes, peers) => have_limits_changed = self.purge.prune(table, vnodes, peers),
        }
        effects.limits.extend(have_limits_changed.then(|| self.limits(table)));
        effects
    }

    /// Lowers the horizons that `time` is behind, for `nodetool resethorizons`. No member may have a hint or a logged
    /// batch from before the clocks stepped back.
    pub fn reset_horizons(&mut self, time: PurgeTime) -> RangeEffects {
        self.purge.reset(time);
        let limits = self.purge.tables().map(|table| self.limits(table)).collect();
        RangeEffects { limits, ..RangeEffects::default() }
    }

    /// Invariant R14: decides whether a deferred write may be merged. If so, its deletion is not purged before the next
    /// repair; apply [`RangeEvent::Tombstone`] with [`DeferredWrite::deleted_from`] again after the merge.
    pub fn admit(
        &mut self,
        table: TableId,
        write: DeferredWrite,
        time: PurgeTime,
    ) -> (WriteAdmission, RangeEffects) {
        let deleted = write.deleted_from(time);
        let admission = if self.precedes_restore(table, write, time) {
            WriteAdmission::Undone
        } else if self.purge.is_before_horizon(table, write.token, deleted) {
            WriteAdmission::Obsolete
        } else if !write.knows_horizon && deleted < time.any_horizon_max() {
            WriteAdmission::Later
        } else {
            WriteAdmission::Apply
        };

        let have_limits_changed =
            admission == WriteAdmission::Apply && self.purge.lower_to(table, write.token, deleted);
        let limits = Vec::from_iter(have_limits_changed.then(|| self.limits(table)));
        (admission, RangeEffects { limits, ..RangeEffects::default() })
    }

    /// Returns whether a write is from before a restore, and would undo it. A time from a clock that was ahead does not
    /// count, because it would discard later writes.
    fn precedes_restore(&self, table: TableId, write: DeferredWrite, time: PurgeTime) -> bool {
        let (restores, range) = (&self.trust.restores, TokenRange::single(write.token));
        let common = restores.common.get(&table).into_iter().flatten();
        let common = common.filter(|(_, ranges)| ranges.overlaps(range)).map(|(at, _)| at);
        let mut restored = common.chain(restores.tables.get(&table)).chain([&restores.node]);
        restored.any(|at| write.created < *at && !time.is_future(*at))
    }

    /// Returns the new content of `file`, or `None` if it needs no write. Once that content is durable, call
    /// [`RangeStates::end_save`]. If the write fails, just begin again.
    pub fn begin_save(&mut self, file: RangeFile) -> Option<FileContent> {
        self.needs_save(file).then(|| match file {
            RangeFile::Horizons => FileContent::Horizons(self.purge.begin_save()),
            // Invariants R2 and P7: a resynchronised table lacks what its sources purged. It stays lost until their
            // horizons are on disk, so that it reports them and rejects the ballots below them after any crash.
            RangeFile::Lost => {
                FileContent::Lost(self.trust.begin_save(|table| self.purge.are_horizons_saved(table)))
            }
            // Invariant R3: a gained range is saved as held only when it is known to have no old data, or is saved as
            // lost. After a crash before that, it counts as gained again.
            RangeFile::Held => {
                FileContent::Held(self.ownership.begin_save(|table| !self.trust.has_unrecorded(table)))
            }
            RangeFile::Restored => FileContent::Restored,
        })
    }

    /// Records that the content from the last [`RangeStates::begin_save`] is durable.
    pub fn end_save(&mut self, file: RangeFile) -> RangeEffects {
        let mut effects = RangeEffects::default();
        match file {
            RangeFile::Horizons => {
                effects.limits = self.purge.end_save().into_iter().map(|table| self.limits(table)).collect();
            }
            RangeFile::Lost => {
                self.trust.end_save();
                self.backdated.keep_only(&self.trust.untrusted());
            }
            RangeFile::Held => self.ownership.end_save(),
            RangeFile::Restored => {
                let rollback = self.trust.rollback.take();
                assert_eq!(rollback, Some(Rollback::TablesLost), "invariant R2: the marker went too early");
            }
        }
        effects.has_trust_changed = matches!(file, RangeFile::Lost | RangeFile::Restored);
        effects
    }

    /// Returns whether `file` lacks a change that it may contain now.
    pub fn needs_save(&self, file: RangeFile) -> bool {
        match file {
            RangeFile::Horizons => self.purge.status != SaveStatus::Saved,
            RangeFile::Lost => !self.trust.is_saved(),
            RangeFile::Held => {
                self.ownership.status != SaveStatus::Saved
                    || self.ownership.unsaved().any(|table| !self.trust.has_unrecorded(table))
            }
            RangeFile::Restored => self.trust.may_remove_marker(),
        }
    }

    /// Returns the time of the snapshot from which the node was restored, until it has resynchronised all tables.
    pub fn restored_snapshot(&self) -> Option<Micros> {
        self.trust.restores.snapshot
    }

    /// Records, for each table, the time before which the restored snapshot may lack tombstones. That is saved with the
    /// lost ranges, because the snapshot may be deleted before they are resynchronised.
    pub fn set_restored_horizons(&mut self, horizons: BTreeMap<TableId, Micros>) {
        self.trust.restores.snapshot_horizons = horizons;
    }

    /// Returns the times of a table in the [`RangeStates::restored_snapshot`].
    pub fn restored_table(&self, table: TableId) -> Option<RestoredTableTimes> {
        let horizon = self.trust.restores.snapshot_horizons.get(&table).copied().unwrap_or_default();
        self.restored_snapshot().map(|taken| RestoredTableTimes { taken, horizon })
    }

    /// Returns the restores of a table.
    pub fn restores(&self, table: TableId) -> TableRestores {
        let restores = &self.trust.restores;
        TableRestores {
            own: restores.tables.get(&table).copied().unwrap_or_default().max(restores.node),
            common: restores.common.get(&table).cloned().unwrap_or_default(),
        }
    }

    /// Returns whether the node, or any of its tables, was ever put back to an older state.
    pub fn has_restore_times(&self) -> bool {
        self.trust.restores.node > Micros(0) || !self.trust.restores.tables.is_empty()
    }

    /// Invariant T1: corrects the times of the restores, given the time of this start by the node's `own` clock and by
    /// the `confirmed` time. An earlier restore that is dated after `time` is forgotten, because it would discard
    /// later writes once that time has come.
    pub fn correct_restore_times(&mut self, own: Micros, confirmed: Micros, time: PurgeTime) -> RangeEffects {
        let restores = &mut self.trust.restores;
        for at in restores.tables.values_mut().chain([&mut restores.node]) {
            let before = *at;
            if *at == own {
                *at = confirmed;
            } else if time.is_future(*at) {
                *at = Micros(0);
            }
            if *at != before {
                self.trust.restores_status = SaveStatus::Unsaved;
            }
        }
        RangeEffects::default()
    }

    /// Returns the ranges that must not be served.
    pub fn untrusted(&self) -> UntrustedRanges {
        self.trust.untrusted()
    }

    /// Returns the ranges in which this incarnation has deleted or lost data.
    pub fn incomplete(&self) -> &IncompleteRanges {
        &self.trust.incomplete
    }

    /// Returns whether this incarnation has neither deleted nor lost data, so that a shutdown may count as clean.
    pub fn is_intact(&self) -> bool {
        !self.trust.was_incomplete
    }

    /// Returns the lost ranges that may be resynchronised now. They are on disk, so their data may be deleted.
    pub fn marks(&self) -> BTreeMap<TableId, LostMark> {
        self.trust.marks()
    }

    /// Returns the lost ranges of a table that are known to lack nothing which this replica has stored. The node has
    /// gained them since its start, with old data or without streaming.
    pub fn lost_gains(&self, table: TableId) -> TokenRanges {
        self.trust.gained(table)
    }

    /// Returns the ranges of each table that the node has owned without interruption.
    pub fn held(&self) -> BTreeMap<TableId, Arc<TokenRanges>> {
        self.ownership.held()
    }

    /// Returns whether the table may have data in ranges that the node does not own, and that data may be deleted.
    pub fn is_cleanup_due(&self, table: TableId) -> bool {
        self.ownership.is_cleanup_due(table)
    }

    /// Returns the time before which all of a vnode's tombstones have reached all of `peers`; the maximum time if there
    /// are no peers.
    ///
    /// # Errors
    ///
    /// Returns a peer with which the vnode has not been repaired yet.
    pub fn repaired_at(
        &self,
        table: TableId,
        range: TokenRange,
        peers: &BTreeSet<HostId>,
    ) -> Result<Micros, HostId> {
        self.purge.repaired_at(table, range, peers)
    }

    /// Invariant R14: returns a time before which a vnode's tombstones had reached all other owners a purge margin ago. It
    /// is zero for at least that long after a start and after [`RangeEvent::Invalidated`].
    pub fn settled_repair(&self, table: TableId, range: TokenRange) -> Micros {
        self.purge.settled_repair(table, range)
    }

    /// Returns the repair time and purge limit of each vnode in `owned`.
    pub fn statuses(&self, table: TableId, owned: &[OwnedVnode]) -> Vec<VnodeRepairStatus> {
        owned.iter().map(|vnode| self.purge.status(table, vnode)).collect()
    }

    /// Returns a vnode's purge horizon: tombstones written before it may have been purged. Zero if none have been.
    pub fn horizon(&self, table: TableId, range: TokenRange) -> Micros {
        self.purge.horizon(table, range)
    }

    /// Returns the latest purge horizon of any vnode of a table.
    pub fn latest_horizon(&self, table: TableId) -> Micros {
        self.purge.latest_horizon(table)
    }

    /// Returns the highest purge horizon that a vnode has ever had. It never decreases.
    pub fn floor(&self, table: TableId, range: TokenRange) -> Micros {
        self.purge.floor(table, range)
    }

    /// Returns whether the horizons and floors of a table are on disk.
    pub fn are_horizons_saved(&self, table: TableId) -> bool {
        self.purge.are_horizons_saved(table)
    }

    /// Invariant R14: returns whether a record of this date may have been deleted, and its tombstone purged.
    pub fn is_before_horizon(&self, table: TableId, token: Token, date: Micros) -> bool {
        self.purge.is_before_horizon(table, token, date)
    }

    /// Returns a time that no purge horizon exceeds.
    pub fn highest_horizon(&self) -> Micros {
        self.purge.highest
    }

    /// Returns whether a write was reported as [`RangeEvent::Backdated`] since its range was last trusted.
    pub fn was_backdated(&self, table: TableId, write: BackdatedWrite) -> bool {
        self.backdated.contains(table, write)
    }

    /// Returns how often the memory of backdated writes was full. A write is forgotten the second time after its report.
    pub fn backdated_rotations(&self) -> u64 {
        self.backdated.rotations
    }

    /// Returns what a vnode reports to its peers as purged.
    pub fn purged(&self, table: TableId, range: TokenRange) -> Purged {
        self.purge.purged(table, range)
    }

    /// Returns a time such that a [`RangeEvent::Tombstone`] that is not older changes nothing. It never decreases.
    pub fn late_before(&self) -> Micros {
        self.purge.latest
    }

    /// Returns the tables that have repair times or horizons.
    pub fn repaired_tables(&self) -> Vec<TableId> {
        self.purge.tables().collect()
    }

    /// Returns the horizons with the repair times. They may be saved only when no write can follow.
    pub fn records(&self) -> RepairRecords {
        self.purge.records(true)
    }

    /// Adds lost ranges, whose earlier repairs prove nothing any more. Returns whether a purge limit has changed.
    fn lose(&mut self, table: TableId, ranges: &[TokenRange], cause: LostRangeCause) -> bool {
        !ranges.is_empty() && self.purge.invalidate(table, &self.trust.add_lost(table, ranges, cause))
    }

    /// Forgets a dropped table. Returns whether the incomplete ranges have changed.
    fn drop_table(&mut self, table: TableId) -> bool {
        self.ownership.remove(table);
        self.trust.remove_incomplete(table)
    }

    fn lose_tables(&mut self, tables: &[TableId]) -> RangeEffects {
        let mut effects = RangeEffects { has_trust_changed: true, ..RangeEffects::default() };
        for table in tables {
            effects.limits.extend(
                self.lose(*table, &[TokenRange::ALL], LostRangeCause::MissingData)
                    .then(|| self.limits(*table)),
            );
        }
        effects
    }

    fn limits(&self, table: TableId) -> (TableId, PurgeLimits) {
        let limits = self.purge.limits(table);
        debug_assert!(
            !limits.iter().any(|(range, _)| self.trust.lost(table).iter().any(|lost| lost.overlaps(*range))),
            "invariant R8: nothing is purged in a lost range"
        );
        (table, limits)
    }
}
