//! The values with which a purge horizon is compared and reported (`design/decisions/purge.md`).

use dunlin_types::cluster_time::{ClusterTime, Confirmed, TimeBounds, TimeMarks};
use dunlin_types::{Micros, Token, TokenRanges};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One reading of the cluster's time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PurgeTime {
    /// The confirmed time.
    pub now: Confirmed,
    marks: TimeMarks,
    bounds: TimeBounds,
}

impl PurgeTime {
    /// Reads the time. Returns `None` if no majority confirms it.
    pub fn read(time: &ClusterTime) -> Option<PurgeTime> {
        Some(PurgeTime { now: time.confirmed()?, marks: time.marks(), bounds: *time.bounds })
    }

    /// Returns the latest horizon that a replica could set now.
    pub fn horizon_max(self) -> Micros {
        self.now.micros().before(self.bounds.margin)
    }

    /// Returns the latest horizon that any replica can have, even if the clocks have stepped back.
    pub(crate) fn any_horizon_max(self) -> Micros {
        self.horizon_max().max(self.marks.highest.before(self.bounds.margin))
    }

    /// Returns whether the clocks are behind a horizon, so that a deletion could now be dated before it.
    pub fn is_behind(self, horizon: Micros) -> bool {
        horizon > self.now.micros().before(self.bounds.date_error)
    }

    /// Returns whether `time` can only have been read from a clock that was ahead.
    pub fn is_future(self, time: Micros) -> bool {
        self.bounds.is_far_ahead(time, self.now.micros())
    }
}

/// Bounds of what a replica has purged in a vnode, as reported to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Purged {
    /// The purge horizon.
    pub horizon: Micros,
    /// The highest purge horizon that the vnode has ever had. It differs from `horizon` only after a reset.
    pub floor: Micros,
}

impl Purged {
    /// Returns what either of two replicas may have purged.
    #[must_use]
    pub fn union(self, other: Purged) -> Purged {
        Purged { horizon: self.horizon.max(other.horizon), floor: self.floor.max(other.floor) }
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
    /// The marks of the steady time when it began.
    pub marks: TimeMarks,
    /// Whether this replica has the horizons of the other owners: it is not streaming or resynchronising the token.
    pub knows_horizon: bool,
}

impl DeferredWrite {
    /// Returns the earliest date that a later deletion of the write can have.
    pub fn deleted_from(self, time: PurgeTime) -> Micros {
        // Invariant T4: the clocks may have been ahead by all that they have stepped back since. The steady time was not.
        let stepped_back_us = time.marks.stepped_back_us.saturating_sub(self.marks.stepped_back_us);
        let corrected = Micros(self.created.0.saturating_sub(stepped_back_us)).max(self.marks.highest);
        self.since.min(corrected).before(time.bounds.date_error)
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
