//! The state machine with its surroundings: the disk, the replica's data, and the tasks that send it events.

use dunlin_ranges::horizon::{DeferredWrite, PurgeTime, WriteAdmission};
use dunlin_ranges::purge::{ExchangeId, ExchangeRole, OwnedVnode};
use dunlin_ranges::trust::LostMark;
use dunlin_ranges::{
    FileContent, HeldRanges, RangeEffects, RangeEvent, RangeFile, RangeStates, StoredRanges,
};
use dunlin_testkit::time::{fixed_time, steady};
use dunlin_types::cluster_time::{Steady, TimeMarks};
use dunlin_types::{HostId, Micros, TableId, Token, TokenRange, TokenRanges};
use std::sync::Arc;
use std::time::Duration;

const TABLE: TableId = TableId(1);
const RANGE: TokenRange = TokenRange::ALL;
const PEER: HostId = HostId([2; 16]);
const EXCHANGE: ExchangeId = ExchangeId { peer: PEER, side: ExchangeRole::Initiator, number: 1 };
const TOKEN: Token = Token(7);
const SECOND_US: u64 = 1_000_000;
const MARGIN_US: u64 = 100 * SECOND_US;
/// Write time of the one tombstone, which may arrive at any moment.
const DELETED_AT: Micros = Micros(1000 * SECOND_US);
const NOW: Micros = Micros(2000 * SECOND_US);
/// The time while the clocks are ahead.
const AHEAD: Micros = Micros(9000 * SECOND_US);
/// A little later than any horizon of this node's own.
const PEER_HORIZON: Micros = Micros(1940 * SECOND_US);
/// Write times of hints: an old one, a new one, and one from the time when the clocks were ahead.
const HINTED_AT: [Micros; 3] = [Micros(900 * SECOND_US), NOW, Micros(8000 * SECOND_US)];

/// How often each fault or outside event may still occur.
#[derive(Clone, Copy, Hash, Debug)]
pub struct Budget {
    pub restarts: u8,
    pub failed_writes: u8,
    /// Restarts with a data directory that was rolled back.
    pub replaced_files: u8,
    pub layouts: u8,
    pub unowned_writes: u8,
    pub scrubs: u8,
    pub repairs: u8,
    pub tombstones: u8,
    pub purges: u8,
    pub hints: u8,
    /// If 1, the clocks are ahead at first.
    pub clock_corrections: u8,
}

impl Budget {
    pub const NONE: Budget = Budget {
        restarts: 0,
        failed_writes: 0,
        replaced_files: 0,
        layouts: 0,
        unowned_writes: 0,
        scrubs: 0,
        repairs: 0,
        tombstones: 0,
        purges: 0,
        hints: 0,
        clock_corrections: 0,
    };
}

/// A rule that the model can disable, by withholding an event from the machine or writing a file without it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Rule {
    HorizonIsSavedBeforePurging,
    LateTombstoneLowersTimes,
    RepairTimesAreNotSaved,
    ScrubVoidsResync,
    HorizonIsSavedBeforeLossIsCleared,
    LossIsSavedBeforeRangeIsHeld,
    UnownedWriteRepeatsCleanup,
    ResyncWaitsForCleanup,
    LossIsSavedBeforeMarkerIsRemoved,
    HintIsAdmitted,
    HintWaitsForResync,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Step {
    /// Begins to write the file with this index in [`RangeFile::ALL`].
    BeginWrite(usize),
    /// The new content reaches the disk, which the node does not know yet.
    Persist,
    EndWrite,
    CatchUp,
    Verify,
    Scrub,
    MergeHint,
    Cleanup,
    Resync,
    // The steps above are all that a node needs to recover.
    Prune,
    EndRepair,
    AllowPurge,
    /// The operator resets the horizons, which needs all old hints to be delivered.
    Reset,
    // Each of the rest uses up some of the budget.
    FailWrite,
    Crash,
    CleanRestart,
    RollBack,
    ChangeLayout,
    UnownedWrite,
    FindCorruption,
    StartRepair,
    WriteTombstone,
    ComputePurge,
    ClockBack,
    /// Receives the hint with this index in [`HINTED_AT`].
    AdmitHint(usize),
}

use Step::*;

/// All steps, in order.
#[rustfmt::skip]
pub const STEPS: [Step; 30] = [
    BeginWrite(0), BeginWrite(1), BeginWrite(2), BeginWrite(3), Persist, EndWrite, CatchUp, Verify, Scrub, MergeHint,
    Cleanup, Resync, Prune, EndRepair, AllowPurge, Reset, FailWrite, Crash, CleanRestart, RollBack, ChangeLayout,
    UnownedWrite, FindCorruption, StartRepair, WriteTombstone, ComputePurge, ClockBack, AdmitHint(0), AdmitHint(1),
    AdmitHint(2),
];

/// Progress of a task that works in three steps: it announces the work, changes the data, and reports the end.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Phase {
    Announced,
    DataChanged,
}

/// The state that a crash discards.
#[derive(Clone, Hash, Default)]
struct Process {
    states: RangeStates,
    /// The purge limit that compaction was last told.
    limit: Micros,
    /// The file that is being written, with its content until that is on disk.
    writing: Option<(RangeFile, Option<FileContent>)>,
    has_caught_up: bool,
    /// Whether the horizons were lowered for a reset, which ends when they are on disk.
    is_resetting: bool,
    /// For each gain that is not verified yet, whether the range had old data.
    gains: Vec<bool>,
    scrub: Option<Phase>,
    resync: Option<(Phase, LostMark)>,
    cleanup: Option<Phase>,
    /// If the layouts have changed during the cleanup: whether it had data left to delete.
    outdated_cleanup: Option<bool>,
    /// Whether the running exchange has read the tombstone.
    repair: Option<bool>,
    /// The limit that the purger has computed and not applied yet.
    purge: Option<Steady>,
    /// Write time of the hint that was admitted and is not merged yet.
    hint: Option<Micros>,
}

/// One state of the model.
#[derive(Clone, Hash)]
pub struct World {
    process: Process,
    disk: StoredRanges,
    is_owned: bool,
    has_data: bool,
    /// Whether the replica lacks data, or has values whose tombstones it lacks.
    is_stale: bool,
    /// Time before which the replica lacks tombstones and promises.
    purged: Micros,
    /// Whether the replica has the tombstone, and the peer does not.
    is_tombstone_needed: bool,
    now: Micros,
    /// Whether the clocks have been ahead, and no reset has ended since. New writes are then refused.
    was_ahead: bool,
    are_hints_drained: bool,
    /// The guarantee that a step has broken.
    broken: Option<&'static str>,
    budget: Budget,
    without: Option<Rule>,
}

impl World {
    pub fn new(budget: Budget, without: Option<Rule>) -> World {
        let held = HeldRanges { ranges: [(TABLE, RANGE.into())].into(), layouts: Vec::new() };
        let mut world = World {
            process: Process::default(),
            disk: StoredRanges { held, ..StoredRanges::default() },
            is_owned: true,
            has_data: true,
            is_stale: false,
            purged: Micros(0),
            is_tombstone_needed: false,
            now: if budget.clock_corrections > 0 { AHEAD } else { NOW },
            was_ahead: budget.clock_corrections > 0,
            are_hints_drained: false,
            broken: None,
            budget,
            without,
        };
        world.start(world.disk.clone());
        world
    }

    /// Returns the guarantee that this state breaks, if any.
    pub fn check(&self) -> Result<(), &'static str> {
        let Process { states, limit, .. } = &self.process;
        let saved = self.disk.horizons.values().flatten().map(|record| record.horizon);
        let guarantees = [
            (self.broken.is_none(), self.broken.unwrap_or_default()),
            (!(self.serves() && self.is_stale), "R2, R3: stale data is not served"),
            (
                !(self.is_tombstone_needed && *limit > DELETED_AT),
                "R8: a tombstone that the peer lacks is kept",
            ),
            (*limit <= saved.max().unwrap_or_default(), "R13: nothing is purged beyond the horizon on disk"),
            (
                !self.serves() || states.floor(TABLE, RANGE) >= self.purged,
                "P7: the floor covers what is purged",
            ),
            (self.was_ahead || states.horizon(TABLE, RANGE) < self.now, "T3: a reset outlasts a crash"),
            (*limit == states.statuses(TABLE, &[vnode()])[0].limit, "S5: compaction knows the purge limit"),
        ];
        guarantees.into_iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, guarantee)| Err(guarantee))
    }

    /// Runs the tasks without further faults, and returns whether the node then trusts its data and has saved it all.
    pub fn recovers(mut self) -> bool {
        for _ in 0..100 {
            match STEPS.into_iter().take_while(|step| *step <= Resync).find(|step| self.is_enabled(*step)) {
                Some(step) => self.take(step),
                None => {
                    return self.process.states.untrusted().is_empty() && self.disk.lost.ranges.is_empty();
                }
            }
        }
        false
    }

    pub fn is_enabled(&self, step: Step) -> bool {
        let World { process, budget, is_owned, .. } = self;
        let Process { states, writing, .. } = process;
        match step {
            BeginWrite(file) => writing.is_none() && states.needs_save(RangeFile::ALL[file]),
            Persist => matches!(writing, Some((_, Some(_)))),
            EndWrite => matches!(writing, Some((_, None))),
            CatchUp => !process.has_caught_up,
            Verify => !process.gains.is_empty(),
            // A scrub drops data only after it has saved the loss.
            Scrub => process.scrub.is_some() && !states.needs_save(RangeFile::Lost),
            MergeHint => process.hint.is_some(),
            // An exchange ends only after the writes that were in progress.
            Resync | EndRepair if process.hint.is_some() => false,
            Resync => process.resync.is_some() || !states.marks().is_empty(),
            Cleanup => process.cleanup.is_some() || (!is_owned && states.is_cleanup_due(TABLE)),
            Prune => !is_owned,
            EndRepair => process.repair.is_some(),
            AllowPurge => process.purge.is_some(),
            FailWrite => budget.failed_writes > 0 && writing.is_some(),
            Crash => budget.restarts > 0,
            CleanRestart => budget.restarts > 0 && writing.is_none() && states.is_intact(),
            RollBack => budget.replaced_files > 0,
            // The node saves the held ranges before the chain. That matters only if the range is gained again.
            ChangeLayout => budget.layouts > 0 && (*is_owned || !states.needs_save(RangeFile::Held)),
            UnownedWrite => budget.unowned_writes > 0 && !is_owned,
            FindCorruption => budget.scrubs > 0 && process.scrub.is_none(),
            StartRepair => budget.repairs > 0 && self.serves(),
            WriteTombstone => budget.tombstones > 0,
            ComputePurge => budget.purges > 0 && *is_owned && process.purge.is_none(),
            Reset => {
                self.was_ahead
                    && self.now == NOW
                    && !process.is_resetting
                    && process.hint.is_none()
                    && process.purge.is_none()
            }
            ClockBack => budget.clock_corrections > 0,
            AdmitHint(index) => {
                let exists = [true, !self.was_ahead, self.was_ahead && !self.are_hints_drained][index];
                budget.hints > 0 && *is_owned && process.hint.is_none() && exists
            }
        }
    }

    pub fn take(&mut self, step: Step) {
        self.spend(step);
        match step {
            BeginWrite(file) => self.begin_write(RangeFile::ALL[file]),
            Persist => self.persist(),
            EndWrite => {
                let (file, _) = self.process.writing.take().unwrap();
                self.update(|states| states.end_save(file));
                self.was_ahead &=
                    !self.process.is_resetting || self.process.states.needs_save(RangeFile::Horizons);
            }
            FailWrite => self.process.writing = None,
            Crash | CleanRestart | RollBack => self.restart(step),
            CatchUp => {
                self.process.has_caught_up = true;
                self.update(|states| states.catch_up(&[TABLE]));
                self.disk.is_rolled_back &= self.has(Rule::LossIsSavedBeforeMarkerIsRemoved);
            }
            ChangeLayout => self.change_layout(),
            Verify => {
                let old = Vec::from_iter(self.process.gains.remove(0).then_some(RANGE));
                self.apply(RangeEvent::Verified(&RANGE.into(), &old));
            }
            Cleanup => self.clean(),
            UnownedWrite => {
                self.has_data = true;
                self.is_stale = true;
                self.apply_if(Rule::UnownedWriteRepeatsCleanup, RangeEvent::UnownedWrite);
            }
            Prune => {
                self.purged = Micros(0);
                self.apply(RangeEvent::Pruned(&|_| false, &|_| true));
            }
            FindCorruption | Scrub => self.scrub(),
            Resync => self.resync(),
            StartRepair | EndRepair | WriteTombstone | ComputePurge | AllowPurge => self.purge(step),
            ClockBack => self.now = NOW,
            Reset => {
                let time = self.time();
                self.update(|states| states.reset_horizons(time));
                self.process.is_resetting = true;
                self.are_hints_drained = true;
            }
            AdmitHint(index) => self.admit_hint(HINTED_AT[index]),
            MergeHint => {
                let write = self.process.hint.take().unwrap();
                self.require(
                    self.purged <= write,
                    "R14: a hint is not merged after its tombstone was purged",
                );
                self.apply(RangeEvent::Tombstone(TOKEN, Micros(write.0 - MARGIN_US / 2)));
            }
        }
    }

    fn purge(&mut self, step: Step) {
        let time = self.time();
        match step {
            StartRepair => {
                self.apply(RangeEvent::TimeSeen(&time));
                self.process.repair = Some(self.is_tombstone_needed);
                self.apply(RangeEvent::ExchangeStarted(RANGE, EXCHANGE, self.now));
            }
            EndRepair => {
                self.is_tombstone_needed &= !self.process.repair.take().unwrap();
                self.apply(RangeEvent::ExchangeEnded(RANGE, EXCHANGE));
            }
            WriteTombstone => {
                self.is_tombstone_needed = true;
                if DELETED_AT < self.process.states.late_before() {
                    self.apply_if(Rule::LateTombstoneLowersTimes, RangeEvent::Tombstone(TOKEN, DELETED_AT));
                }
            }
            ComputePurge => {
                let status = self.process.states.statuses(TABLE, &[vnode()])[0];
                self.process.purge =
                    Some(status.purge_before(steady(time.horizon_max()), 0, Micros(u64::MAX)));
            }
            _ => {
                let before = self.process.purge.take().unwrap();
                self.apply(RangeEvent::PurgeAllowed(&[(&vnode(), before)]));
            }
        }
    }

    fn admit_hint(&mut self, created: Micros) {
        let knows_horizon = self.serves() || !self.has(Rule::HintWaitsForResync);
        let write =
            DeferredWrite { token: TOKEN, created, since: created, marks: Default::default(), knows_horizon };
        let time = self.time();
        let mut admission = WriteAdmission::Apply;
        if self.has(Rule::HintIsAdmitted) {
            self.update(|states| {
                let effects;
                (admission, effects) = states.admit(TABLE, write, time);
                effects
            });
        }
        if created == self.now {
            let is_kept = matches!(admission, WriteAdmission::Apply | WriteAdmission::Later);
            self.require(is_kept, "R13: a new hint is not discarded");
        } else if admission == WriteAdmission::Apply {
            // The peer may have purged anything that is older than the margin.
            self.require(!self.is_stale || created > self.now, "R14: a stale replica takes no old hint");
            self.process.hint = Some(created);
        }
    }

    fn require(&mut self, holds: bool, guarantee: &'static str) {
        self.broken = self.broken.or((!holds).then_some(guarantee));
    }

    fn time(&self) -> PurgeTime {
        PurgeTime::read(&fixed_time(self.now, TimeMarks::default(), Duration::from_micros(MARGIN_US)))
            .unwrap()
    }

    fn spend(&mut self, step: Step) {
        let budget = &mut self.budget;
        *match step {
            FailWrite => &mut budget.failed_writes,
            Crash | CleanRestart => &mut budget.restarts,
            RollBack => &mut budget.replaced_files,
            ChangeLayout => &mut budget.layouts,
            UnownedWrite => &mut budget.unowned_writes,
            FindCorruption => &mut budget.scrubs,
            StartRepair => &mut budget.repairs,
            WriteTombstone => &mut budget.tombstones,
            ComputePurge => &mut budget.purges,
            ClockBack => &mut budget.clock_corrections,
            AdmitHint(_) => &mut budget.hints,
            _ => return,
        } -= 1;
    }

    fn begin_write(&mut self, file: RangeFile) {
        let mut content = self.process.states.begin_save(file);
        if file == RangeFile::Horizons && !self.has(Rule::RepairTimesAreNotSaved) {
            content = Some(FileContent::Horizons(self.process.states.records()));
        }
        if file == RangeFile::Horizons && !self.has(Rule::HorizonIsSavedBeforePurging) {
            self.update(|states| states.end_save(file));
        }
        self.process.writing = Some((file, content));
    }

    fn persist(&mut self) {
        match self.process.writing.as_mut().and_then(|(_, content)| content.take()).unwrap() {
            FileContent::Horizons(records) => self.disk.horizons = records,
            FileContent::Lost(ranges) => self.disk.lost = ranges,
            FileContent::Held(ranges) => self.disk.held = ranges,
            FileContent::Restored => self.disk.is_rolled_back = false,
        }
    }

    fn restart(&mut self, step: Step) {
        if step == RollBack {
            self.disk = StoredRanges { is_rolled_back: true, ..World::new(Budget::NONE, None).disk };
            self.has_data = true;
            self.is_stale = true;
            self.purged = Micros(0);
            // The copy is from the current layout.
            self.disk.held.ranges.insert(TABLE, self.owned());
        }
        let mut stored = self.disk.clone();
        if step == CleanRestart {
            let mut records = self.process.states.records();
            stored.horizons = records.clone();
            records.values_mut().flatten().for_each(|record| record.with.clear());
            self.disk.horizons = records;
        }
        self.start(stored);
    }

    fn start(&mut self, stored: StoredRanges) {
        let has_caught_up = !stored.is_rolled_back;
        self.process = Process { states: RangeStates::new(stored), has_caught_up, ..Process::default() };
        // After a rollback, the table may have been created since the copy, so only the cluster's schema has it.
        let known = Vec::from_iter(has_caught_up.then_some(TABLE));
        self.update(|states| states.open_tables(&known));
        self.follow_view();
    }

    fn change_layout(&mut self) {
        self.is_owned = !self.is_owned;
        // The tasks give up when the layouts change, but a cleanup may first finish an increment.
        if self.process.cleanup.is_some() {
            self.process.outdated_cleanup.get_or_insert(self.has_data);
        }
        self.process.resync = None;
        self.follow_view();
        if self.is_owned && !self.has(Rule::LossIsSavedBeforeRangeIsHeld) {
            self.disk.held.ranges.insert(TABLE, RANGE.into());
        }
        // Streaming fills a range that is gained. One that is given up misses deletions from now on.
        self.is_stale |= self.has_data && !self.is_owned;
        self.has_data |= self.is_owned;
    }

    fn follow_view(&mut self) {
        // Without the disk, the engine may be unable to tell that a gained range is empty.
        let may_have_data = self.has_data || self.is_owned;
        let owned = Arc::new(self.owned());
        let unverified =
            self.update(|states| states.apply(TABLE, RangeEvent::Owned(&owned, &|_| may_have_data)));
        self.process.gains.extend((!unverified.is_empty()).then_some(self.has_data));
    }

    fn clean(&mut self) {
        self.process.cleanup = match self.process.cleanup {
            None => {
                self.apply(RangeEvent::CleanupStarted);
                self.apply_if(Rule::ResyncWaitsForCleanup, RangeEvent::Deleting(&[RANGE]));
                Some(Phase::Announced)
            }
            Some(Phase::Announced) => {
                if let Some(had_data) = self.process.outdated_cleanup {
                    // It deletes only the SSTables with which it began.
                    self.is_stale |= had_data;
                } else {
                    [self.has_data, self.is_stale, self.is_tombstone_needed] = [false; 3];
                    self.purged = Micros(0);
                }
                Some(Phase::DataChanged)
            }
            Some(Phase::DataChanged) => {
                self.apply(RangeEvent::DeletionEnded);
                if self.process.outdated_cleanup.take().is_none() {
                    self.apply(RangeEvent::CleanupEnded);
                }
                None
            }
        }
    }

    fn scrub(&mut self) {
        self.process.scrub = match self.process.scrub {
            None => {
                self.apply(RangeEvent::Corrupted(&[RANGE]));
                self.apply_if(Rule::ScrubVoidsResync, RangeEvent::ScrubStarted);
                Some(Phase::Announced)
            }
            Some(Phase::Announced) => {
                self.is_stale |= self.has_data;
                Some(Phase::DataChanged)
            }
            Some(Phase::DataChanged) => {
                self.apply_if(Rule::ScrubVoidsResync, RangeEvent::ScrubEnded);
                None
            }
        }
    }

    /// A range that is not owned has no other owners, so its resynchronisation fetches nothing.
    fn resync(&mut self) {
        self.process.resync = match self.process.resync.take() {
            None => {
                // The Paxos table is emptied.
                self.is_stale |= self.is_owned;
                Some((Phase::Announced, self.process.states.marks()[&TABLE].clone()))
            }
            Some((Phase::Announced, mark)) => {
                if self.is_owned {
                    self.is_stale = false;
                    self.purged = PEER_HORIZON;
                    self.apply(RangeEvent::HorizonInherited(RANGE, PEER_HORIZON));
                }
                Some((Phase::DataChanged, mark))
            }
            Some((Phase::DataChanged, mark)) => {
                let effects = self.process.states.apply(TABLE, RangeEvent::Resynced(&mark));
                if effects.has_resynced && !self.has(Rule::HorizonIsSavedBeforeLossIsCleared) {
                    self.disk.lost.ranges.clear();
                }
                None
            }
        }
    }

    fn update(&mut self, step: impl FnOnce(&mut RangeStates) -> RangeEffects) -> TokenRanges {
        let effects = step(&mut self.process.states);
        for (_, limits) in effects.limits {
            self.process.limit = limits.first().map_or(Micros(0), |(_, limit)| *limit);
        }
        // Compaction purges as soon as it may.
        self.purged = self.purged.max(self.process.limit);
        effects.unverified
    }

    fn apply(&mut self, event: RangeEvent<'_>) {
        self.update(|states| states.apply(TABLE, event));
    }

    fn apply_if(&mut self, rule: Rule, event: RangeEvent<'_>) {
        if self.has(rule) {
            self.apply(event);
        }
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn serves(&self) -> bool {
        self.is_owned && self.process.states.untrusted().may_serve(TABLE, RANGE)
    }

    fn owned(&self) -> TokenRanges {
        self.is_owned.then_some(RANGE).into_iter().collect()
    }
}

fn vnode() -> OwnedVnode {
    OwnedVnode { range: RANGE, peers: [PEER].into() }
}
