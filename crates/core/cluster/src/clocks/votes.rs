//! The vote on a node's time: the span within which the clocks of a majority of the members lie.
//!
//! All times are offsets from this node's monotonic clock, in microseconds.

use super::history::ClockSettings;
use dunlin_types::HostId;
use dunlin_types::consistency::majority;
use std::collections::BTreeMap;
use std::time::Duration;

/// A member whose clock counts towards the majority that confirms the time.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ClockVoter {
    /// This node.
    Own,
    /// This node, while it is lone.
    Lone,
    /// Another member.
    Peer(HostId),
    /// A member that is down or unreachable, while this node serves without a majority. It does not count
    /// until it, or more than half of the members, have been heard.
    Absent(HostId),
}

/// The latest reading of a peer's clock.
#[derive(Clone, Copy)]
pub(super) struct ClockReading {
    pub(super) offset: i64,
    /// Half of the round-trip time.
    pub(super) error: i64,
    /// This node's own clock at that moment.
    pub(super) own: i64,
    /// Lower bound of the peer's lowest offset (see `history`), if it has one.
    pub(super) lowest: Option<i64>,
    /// Number of the resets that the peer knew.
    pub(super) resets: u64,
}

impl ClockReading {
    /// Returns the span in which the peer's clock lies now. If this node's clock has moved since the reading, either it
    /// was set, or the monotonic clock stood still in a suspended machine. The span covers both.
    fn span(&self, own: i64) -> (i64, i64) {
        let moved = self.offset.saturating_add(own.saturating_sub(self.own));
        (self.offset.min(moved).saturating_sub(self.error), self.offset.max(moved).saturating_add(self.error))
    }
}

/// The voters and the readings of their clocks.
#[derive(Default)]
pub(super) struct ClockVotes {
    pub(super) voters: Vec<ClockVoter>,
    pub(super) readings: BTreeMap<HostId, ClockReading>,
    /// Offset that continues the last saved time as if this node had never been down; `None` if it has saved none.
    pub(super) saved: Option<i64>,
    /// Like `saved`, but without the downtimes that this node has measured while it was lone.
    pub(super) checked: Option<i64>,
}

impl ClockVotes {
    /// Returns whether this node is a member.
    pub(super) fn is_member(&self) -> bool {
        self.voters.iter().any(|voter| matches!(voter, ClockVoter::Own | ClockVoter::Lone))
    }

    /// Returns whether this node is lone.
    pub(super) fn is_lone(&self) -> bool {
        self.voters.iter().any(|voter| matches!(voter, ClockVoter::Lone))
    }

    /// Invariant T1: returns whether `time` may be used at all. A reboot is when clocks go wrong, so a lone node that has
    /// not heard a majority accepts only a time that its downtime can explain.
    pub(super) fn is_plausible(&self, settings: &ClockSettings, time: i64) -> bool {
        let follows = |saved: i64| {
            // An earlier lone process may have taken a fast clock for downtime, and saved that time.
            let earliest = self.checked.map_or(saved, |checked| checked.min(saved));
            let excess = Duration::from_micros(time.abs_diff(time.clamp(earliest, saved)));

            let downtime_max = if time > saved { settings.lone_downtime_max } else { Duration::ZERO };
            excess <= downtime_max.max(settings.bounds.clock_error)
        };
        self.is_checked_by_peers() || self.saved.is_some_and(follows)
    }

    /// Returns `false` for a lone node that has not heard a majority, which confirms its own time.
    pub(super) fn is_checked_by_peers(&self) -> bool {
        !self.is_lone() || self.has_heard_majority()
    }

    /// Returns whether a majority of all members has been heard, so that none is excused as absent.
    pub(super) fn has_heard_majority(&self) -> bool {
        let is_heard = |voter: &&ClockVoter| match voter {
            ClockVoter::Own | ClockVoter::Lone => true,
            ClockVoter::Peer(host) | ClockVoter::Absent(host) => self.readings.contains_key(host),
        };
        self.voters.iter().filter(is_heard).count() >= majority(self.voters.len())
    }

    /// Returns the span of the majority of clocks that is nearest to `time`; `None` if too few have been heard.
    pub(super) fn majority_span(&self, own: i64, time: i64) -> Option<(i64, i64)> {
        let span = |voter: &ClockVoter| match voter {
            ClockVoter::Own | ClockVoter::Lone => Some((own, own)),
            ClockVoter::Peer(host) | ClockVoter::Absent(host) => Some(self.readings.get(host)?.span(own)),
        };
        let mut spans: Vec<(i64, i64)> = self.voters.iter().filter_map(span).collect();
        let is_excused =
            |voter: &&ClockVoter| matches!(voter, ClockVoter::Absent(_)) && span(voter).is_none();
        let mut needed = majority(self.voters.len());
        if spans.len() < needed {
            needed = majority(self.voters.len() - self.voters.iter().filter(is_excused).count());
        }
        spans.sort_by_key(|span| distance(*span, time));
        spans.get(..needed)?.iter().copied().reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
    }

    /// Returns the highest offset that has lasted on more than half of the other members. Only those count that
    /// know of the same resets.
    pub(super) fn lasting_offset(&self, resets: u64) -> Option<i64> {
        let of_peer = |voter: &ClockVoter| match voter {
            ClockVoter::Own | ClockVoter::Lone => None,
            ClockVoter::Peer(host) | ClockVoter::Absent(host) => Some(
                self.readings
                    .get(host)
                    .and_then(|reading| reading.lowest.filter(|_| reading.resets == resets)),
            ),
        };
        let mut offsets: Vec<Option<i64>> = self.voters.iter().filter_map(of_peer).collect();
        offsets.sort_unstable();
        offsets.get(offsets.len().checked_sub(1)? / 2).copied().flatten()
    }
}

/// Returns the distance from `time` to the farther end of a span.
pub(super) fn distance((low, high): (i64, i64), time: i64) -> u64 {
    low.abs_diff(time).max(high.abs_diff(time))
}
