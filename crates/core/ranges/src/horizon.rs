//! The values with which a purge horizon is compared and reported (`docs/internals/decisions/purge.md`).

use dunlin_types::runtime::{CLOCK_ERROR_MAX, Clock, ClockEpoch, is_far_ahead};
use dunlin_types::{Micros, Token, TokenRanges};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The confirmed time, with the purge margin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PurgeTime {
    /// [`Clock::confirmed`].
    pub now: Micros,
    /// [`Clock::epoch`].
    pub epoch: ClockEpoch,
    /// The `repair.purge_margin_s` setting.
    pub margin: Duration,
}

impl PurgeTime {
    /// Reads the clock. Returns `None` if no majority confirms it.
    pub fn read(clock: &(impl Clock + ?Sized), margin: Duration) -> Option<PurgeTime> {
        let now = clock.confirmed(CLOCK_ERROR_MAX)?;
        // Read second, so that it is not older than the time.
        Some(PurgeTime { now, epoch: clock.epoch(), margin })
    }

    /// Returns the latest horizon that a correct clock can have set.
    pub fn settled(self) -> Micros {
        self.now.before(self.margin)
    }

    /// Returns whether a horizon is so late that the clocks must have gone back since it was set. Half of the margin
    /// allows for clock errors.
    pub fn is_too_late(self, horizon: Micros) -> bool {
        horizon > self.now.before(self.margin / 2)
    }

    /// Returns whether `time` can only have been read from a clock that was ahead.
    pub fn is_future(self, time: Micros) -> bool {
        is_far_ahead(time, self.now)
    }
}

/// The horizons that a vnode had before steps back of the clocks, each with the first epoch that followed it. The
/// latest comes first, and an earlier one is kept only if it is higher. Unused entries are zero.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct LoweredHorizons([(u64, Micros); 4]);

impl LoweredHorizons {
    /// Adds a horizon that was lowered before `epoch`. If there is no room, the earliest two become one, with the later
    /// epoch and the higher horizon.
    #[must_use]
    pub fn with(self, epoch: u64, horizon: Micros) -> LoweredHorizons {
        let mut all = self.0.to_vec();
        all.push((epoch, horizon));
        all.sort_unstable();
        let (mut kept, mut count) = (LoweredHorizons::default(), 0);
        for (epoch, horizon) in all.into_iter().rev() {
            if horizon > kept.highest() {
                if count < kept.0.len() {
                    kept.0[count].0 = epoch;
                    count += 1;
                }
                kept.0[count - 1].1 = horizon;
            }
        }
        kept
    }

    /// Returns the horizons of both.
    #[must_use]
    pub fn union(self, other: LoweredHorizons) -> LoweredHorizons {
        other.0.into_iter().fold(self, |all, (epoch, horizon)| all.with(epoch, horizon))
    }

    /// Returns the highest horizon; zero if none was lowered.
    pub fn highest(self) -> Micros {
        self.0.into_iter().map(|(_, horizon)| horizon).max().unwrap_or_default()
    }

    /// Returns the horizons under which a deletion from `epoch` or later may have been purged, each with the first epoch
    /// that followed it.
    pub fn since(self, epoch: u64) -> impl Iterator<Item = (u64, Micros)> {
        self.0.into_iter().filter(move |(next, _)| *next > epoch)
    }
}

/// Bounds of what a replica has purged in a vnode, as reported to a peer. The three times are equal unless the clocks
/// were once ahead.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Purged {
    /// The purge horizon.
    pub horizon: Micros,
    /// Time before which a value that the peer has, and the replica lacks, was deleted.
    pub deleted_before: Micros,
    /// The highest purge horizon that the vnode has ever had.
    pub floor: Micros,
    /// The horizons that were lowered.
    pub lowered: LoweredHorizons,
}

impl Purged {
    /// Returns what either of two replicas may have purged.
    #[must_use]
    pub fn union(self, other: Purged) -> Purged {
        Purged {
            horizon: self.horizon.max(other.horizon),
            deleted_before: self.deleted_before.max(other.deleted_before),
            floor: self.floor.max(other.floor),
            lowered: self.lowered.union(other.lowered),
        }
    }

    /// Returns whether a value with this write time, which the replica lacks, was deleted.
    pub fn was_deleted(self, written: Micros, time: PurgeTime) -> bool {
        written < self.deleted_before || (time.is_future(written) && written < self.floor)
    }

    /// Returns whether the clocks have shown this write time both before and after a step back, so that a value which
    /// the replica lacks may be a deleted one or a new one.
    pub fn is_ambiguous(self, written: Micros, time: PurgeTime) -> bool {
        (self.horizon..self.floor).contains(&written) && !time.is_future(written)
    }
}

/// A decision by date that may have lost a write or kept a deleted one, of which the operator is told.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ReportedDecision {
    /// A [`DeferredWrite`] was discarded that may be recent, because the clocks have stepped back.
    WriteDiscarded,
    /// A [`DeferredWrite`] from before a restore was discarded.
    WriteUndone,
    /// A resynchronisation kept or deleted a value that [`Purged::is_ambiguous`].
    Resynchronised,
}

impl ReportedDecision {
    /// Returns a warning for the operator, which does not name the table.
    pub fn warning(self) -> &'static str {
        match self {
            ReportedDecision::WriteDiscarded => {
                "hints or logged batches were discarded, because after a step back of the clocks they may precede \
                 a purge or a restore: run `nodetool repair`, and repeat the writes that no replica had received"
            }
            ReportedDecision::WriteUndone => {
                "discarding hints from before a restore or rollback; if no other replica accepts them, the \
                 writes at ANY among them are lost, and `nodetool status` says so"
            }
            ReportedDecision::Resynchronised => {
                "a resynchronisation found rows that only this node had, with dates that the clocks have shown twice, \
                 so it may have kept deleted rows or deleted new ones: check the rows from the time of the wrong clocks"
            }
        }
    }
}

/// The snapshot from which a replica's table was restored, as reported to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoredTableTimes {
    /// Time at which the snapshot was taken.
    pub taken: Micros,
    /// Time before which the snapshot may lack tombstones, because they were purged; zero if that is not known.
    pub horizon: Micros,
}

/// Times, each with the ranges of a table whose owners were all restored then or later. None of those owners accepts a
/// deferred write from before that time, so no later owner may.
pub type CommonRestores = BTreeMap<Micros, TokenRanges>;

/// The restores of a table, as reported to a peer.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TableRestores {
    /// Time of the replica's last restore; zero if there was none.
    pub own: Micros,
    /// The restores that every replica inherits.
    pub common: CommonRestores,
}

/// A write that has waited for an unbounded time: a hint, or a part of a logged batch.
#[derive(Clone, Copy, Debug)]
pub struct DeferredWrite {
    /// Token of its key.
    pub token: Token,
    /// Time at which it began.
    pub created: Micros,
    /// Time at which its oldest part was written.
    pub since: Micros,
    /// Its lowest timestamp, which any deletion of it must reach. It is zero for siblings, which a context deletes.
    pub timestamp: Micros,
    /// Number of the [`ClockEpoch`] in which it was written.
    pub epoch: u64,
    /// Whether this replica has the horizons of the other owners: it is not streaming or resynchronising the token.
    pub knows_horizon: bool,
}

impl DeferredWrite {
    /// Returns the earliest time that a later deletion of the write can count from. A deletion may be dated back by a
    /// quarter of the margin without a local deletion time, and another quarter allows for clock errors.
    pub fn deleted_from(self, time: PurgeTime) -> Micros {
        self.deleted_before_epoch(u64::MAX, time)
    }

    /// Returns [`Self::deleted_from`] for the deletions that precede epoch `end`.
    pub(crate) fn deleted_before_epoch(self, end: u64, time: PurgeTime) -> Micros {
        self.earliest_date(end, time).before(time.margin / 2)
    }

    /// Returns whether a step back of the clocks may make the write look older than it is.
    pub fn may_be_recent(self, time: PurgeTime) -> bool {
        self.epoch > 0 || self.earliest_date(u64::MAX, time) < self.since
    }

    /// Returns the earliest date of a deletion before epoch `end`. One that follows a step back may be dated as early as
    /// that step.
    fn earliest_date(self, end: u64, time: PurgeTime) -> Micros {
        let steps = time.epoch.starts_after(self.epoch).filter(|(epoch, _)| *epoch < end);
        let is_step_forgotten = time.epoch.number.saturating_sub(self.epoch) > time.epoch.starts.len() as u64;
        let starts = steps.map(|(_, start)| start).chain(is_step_forgotten.then_some(Micros(0)));
        starts.map(|start| start.max(self.timestamp)).fold(self.since, Micros::min)
    }
}

/// Decision of a replica about a [`DeferredWrite`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteAdmission {
    /// It merges the write.
    Apply,
    /// It discards the write, which may have been deleted and purged.
    Obsolete,
    /// It discards the write, which precedes a restore.
    Undone,
    /// It cannot tell yet, so the sender keeps the write.
    Later,
}

/// A record that was read from one replica, and is about to be merged into another.
#[derive(Clone, Copy, Debug)]
pub struct CopiedRecord {
    /// Token of its key.
    pub token: Token,
    /// Its earliest write time; `None` for a tombstone.
    pub written: Option<Micros>,
    /// Time at which the source was asked for it.
    pub read_at: Micros,
}

/// Reason why a replica does not merge a [`CopiedRecord`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyRejection {
    /// It was read before the purge horizon.
    Outdated,
    /// Its source may have lacked a tombstone that deletes it, and that this replica no longer has.
    Stale,
}
