//! The time on which the members of a cluster agree (`design/decisions/time.md`).
//!
//! A wall clock gives a [`Micros`], which may be wrong. What cannot be undone needs a [`Confirmed`] time, and what
//! deletes by age needs a [`Steady`] one. Only [`ClusterTime`] creates those.

mod bounds;

pub use bounds::{LEASE_ERROR_MAX, TimeBounds};

use crate::runtime::Runtime;
use crate::time::Micros;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The time of a read on a node that has no [`Confirmed`] one. No value has expired by then, and the read fails if it
/// meets a value with a TTL.
pub const UNCONFIRMED_TIME: Micros = Micros(0);

/// Interval between two attempts of [`ClusterTime::wait_confirmed`].
const WAIT_INTERVAL: Duration = Duration::from_millis(20);

/// A time with which the clocks of a majority of the members agree (invariant T1).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Confirmed(Micros);

impl Confirmed {
    /// Returns the time as a date.
    #[inline]
    pub fn micros(self) -> Micros {
        self.0
    }
}

/// The confirmed time without its recent forward steps, or an earlier time (invariant T2). It can only be lowered. It may
/// lag, so it never proves that something is still young. The default is a time by which nothing is deleted.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Steady {
    time: Micros,
    last_step_back: Micros,
}

impl Steady {
    /// Returns this time minus `duration`.
    #[must_use]
    pub fn before(self, duration: Duration) -> Steady {
        self.at_most(self.time.before(duration))
    }

    /// Returns the earlier of this time and `limit`.
    #[must_use]
    pub fn at_most(self, limit: Micros) -> Steady {
        Steady { time: self.time.min(limit), ..self }
    }

    /// Returns the date before which data may be deleted.
    ///
    /// Invariant T4: dates before the last step back may have been shown twice, so they do not tell which write came
    /// first. The result is zero until it covers all of them.
    pub fn cutoff(self) -> Micros {
        if self.time < self.last_step_back { Micros(0) } else { self.time }
    }

    /// Returns the time for timers and reports. Deletions use [`Steady::cutoff`].
    pub fn micros(self) -> Micros {
        self.time
    }
}

/// High-water marks of the steady time, which gossip carries. Only `nodetool resethorizons` lowers any of them.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct TimeMarks {
    /// Highest steady time of any member. Every purge horizon is at least the margin before it.
    pub highest: Micros,
    /// `highest` when the confirmed time last stepped back; zero if it never has.
    pub last_step_back: Micros,
    /// Sum of all steps back, in microseconds. A step that several members see may count more than once.
    pub stepped_back_us: u64,
    /// Highest steady time before any reset; zero if there was none. Collections may be folded up to it.
    pub before_reset: Micros,
    /// Number of resets.
    pub resets: u64,
}

impl TimeMarks {
    /// Returns the higher of each mark, or the marks of the later reset.
    #[must_use]
    pub fn merge(self, other: TimeMarks) -> TimeMarks {
        if self.resets != other.resets {
            return std::cmp::max_by_key(self, other, |marks| marks.resets);
        }
        TimeMarks {
            highest: self.highest.max(other.highest),
            last_step_back: self.last_step_back.max(other.last_step_back),
            before_reset: self.before_reset.max(other.before_reset),
            stepped_back_us: self.stepped_back_us.max(other.stepped_back_us),
            resets: self.resets,
        }
    }
}

/// The readings behind a [`ClusterTime`]. A node's source compares the clocks of the members.
pub trait TimeSource: Send + Sync {
    /// Returns the cluster's time if the clocks of a majority of the members are within `tolerance` of it.
    fn confirmed(&self, tolerance: Duration) -> Option<Micros>;
    /// Returns the confirmed time without the forward steps that are being held, and those of the last `lifetime` of
    /// uptime.
    fn steady(&self, lifetime: Duration) -> Option<Micros>;
    /// Returns the marks that this node knows. Takes no lock.
    fn marks(&self) -> TimeMarks;
    /// Returns a time after every start of this node at which its own clock may have been behind: zero if there was
    /// none, and `None` until that is known.
    fn late_start(&self) -> Option<Micros>;
}

/// A node's access to the confirmed and the steady time. Cheap to clone.
#[derive(Clone)]
pub struct ClusterTime {
    source: Arc<dyn TimeSource>,
    /// The purge margin and the bounds that follow from it.
    pub bounds: Arc<TimeBounds>,
}

impl ClusterTime {
    /// Wraps a source.
    pub fn new(source: Arc<dyn TimeSource>, bounds: TimeBounds) -> ClusterTime {
        ClusterTime { source, bounds: Arc::new(bounds) }
    }

    /// Returns the time if it is confirmed to within [`TimeBounds::clock_error`].
    #[inline]
    pub fn confirmed(&self) -> Option<Confirmed> {
        self.source.confirmed(self.bounds.clock_error).map(Confirmed)
    }

    /// Returns the time if it is confirmed to within [`LEASE_ERROR_MAX`].
    #[inline]
    pub fn confirmed_for_leases(&self) -> Option<Confirmed> {
        self.source.confirmed(LEASE_ERROR_MAX).map(Confirmed)
    }

    /// Waits at most `duration` for [`ClusterTime::confirmed`].
    pub async fn wait_confirmed(&self, runtime: &dyn Runtime, duration: Duration) -> Option<Confirmed> {
        let started = runtime.mono();
        loop {
            let now = self.confirmed();
            if now.is_some() || runtime.mono().since(started) >= duration {
                return now;
            }
            runtime.sleep(WAIT_INTERVAL).await;
        }
    }

    /// Returns the time by which a read decides what has expired: the confirmed time, or [`UNCONFIRMED_TIME`].
    #[inline]
    pub fn for_read(&self) -> Micros {
        self.confirmed().map_or(UNCONFIRMED_TIME, Confirmed::micros)
    }

    /// Returns the steady time, unless the time is not confirmed.
    pub fn steady(&self) -> Option<Steady> {
        self.steady_for(Duration::ZERO)
    }

    /// Returns the steady time, also without the forward steps of the last `lifetime` of uptime. Something that this
    /// node has kept is at least that old if its date is `lifetime` before the result.
    pub fn steady_for(&self, lifetime: Duration) -> Option<Steady> {
        let time = self.source.steady(lifetime)?;
        // Read second, because reading the time may reveal a step.
        Some(Steady { time, last_step_back: self.marks().last_step_back })
    }

    /// Returns [`TimeSource::marks`].
    #[inline]
    pub fn marks(&self) -> TimeMarks {
        self.source.marks()
    }

    /// Returns [`TimeSource::late_start`].
    pub fn late_start(&self) -> Option<Micros> {
        self.source.late_start()
    }

    /// Invariant T3: returns by how much `now` is too early for a table without a grace period, if it is. A write at
    /// that time, or its deletion, could be dated before a purge horizon of some member.
    #[inline]
    pub fn behind_by(&self, now: Micros) -> Option<Duration> {
        let behind = Duration::from_micros(self.marks().highest.0.checked_sub(now.0)?);
        // One error is that of the clock, and one the forward step that the steady time follows at once.
        behind.checked_sub(2 * self.bounds.clock_error)
    }
}
