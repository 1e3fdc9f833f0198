//! The purge margin as a timer, and the interval of the checks that drive it.

use dunlin_types::Micros;
use std::collections::VecDeque;
use std::time::Duration;

/// Maximum interval between checks for purgeable tombstones.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Minimum interval between checks for purgeable tombstones.
pub(super) const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A purge limit advances in steps of `1 / STEPS` of the minimum tombstone lifetime, because each step costs an fsync.
/// The check interval is likewise `1 / STEPS` of the margin.
pub(super) const STEPS: u32 = 16;

/// Timer for the extra time that tombstones are kept to outlast delayed messages. It counts periodic checks
/// as well as clock time, so that time during which the process was paused does not count: messages from that
/// time still wait in its sockets, and a tombstone among them must outlive the older writes queued behind it.
pub(super) struct PurgeMargin {
    pub length: Duration,
    /// Interval between two checks for purgeable tombstones.
    pub pause: Duration,
    /// Times of the most recent checks for purgeable tombstones, oldest first.
    checks: VecDeque<Micros>,
}

impl PurgeMargin {
    pub(super) fn new(length: Duration, now: Micros) -> PurgeMargin {
        PurgeMargin {
            length,
            pause: (length / STEPS).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX),
            checks: [now].into(),
        }
    }

    /// Records a check for purgeable tombstones at `now`. Returns a time such that every message sent before
    /// it has been processed or is lost.
    pub(super) fn arrived_before(&mut self, now: Micros) -> Micros {
        if self.checks.len() as u128 > self.length.as_micros().div_ceil(self.pause.as_micros()) {
            self.checks.pop_front();
        }
        self.checks.push_back(now);
        // After a process pause or a step of the clocks an earlier check is the lower bound, so neither uses up the
        // margin.
        self.checks.iter().copied().fold(now.before(self.length), Micros::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: after a pause, a replica purged a tombstone, and then applied an older write from its socket.
    #[test]
    fn process_pauses_do_not_count_towards_the_margin() {
        let at = |seconds: u64| Micros(seconds * 1_000_000);
        let mut margin = PurgeMargin::new(Duration::from_secs(16), at(100));
        for now in 101..=200 {
            assert_eq!(margin.arrived_before(at(now)), at(now - 16));
        }
        for now in 5000..5016 {
            assert!(margin.arrived_before(at(now)) <= at(200), "{now}");
        }
        assert_eq!(margin.arrived_before(at(5016)), at(5000));
    }
}
