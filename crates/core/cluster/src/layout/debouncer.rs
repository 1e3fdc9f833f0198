//! The delay before a topology change begins, in which further ones may be requested.

use dunlin_types::MonoTime;
use std::time::Duration;

/// Time to wait for a further topology change after the latest one.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// Maximum time that a topology change is delayed to combine it with later ones, measured from the first
/// change.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Minimum data size on a node from which topology changes are delayed to combine them. Less data is streamed
/// faster than the delay would take.
const LOAD_BYTES_MIN: u64 = 64 << 20;

/// Delays requested topology changes briefly, so that those made at about the same time are applied together.
/// If three new nodes joined one at a time, the first would stream 50 % more data than it finally keeps.
#[derive(Default)]
pub(super) struct ChangeDebouncer {
    changes: usize,
    first: MonoTime,
    last: MonoTime,
}

impl ChangeDebouncer {
    /// Returns whether to wait for further topology changes before starting the pending ones, given their
    /// number and the node's data size.
    pub(super) fn should_wait(&mut self, changes: usize, load_bytes: u64, now: MonoTime) -> bool {
        if self.changes == 0 {
            self.first = now;
        }
        if changes > std::mem::replace(&mut self.changes, changes) {
            self.last = now;
        }
        changes > 0
            && load_bytes >= LOAD_BYTES_MIN
            && now.since(self.last) < QUIET_PERIOD
            && now.since(self.first) < WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second at which a ring layout is proposed, given the number of pending changes in each
    /// second.
    fn proposed_at(changes: impl IntoIterator<Item = usize>, load_bytes: u64) -> Option<usize> {
        let mut debouncer = ChangeDebouncer::default();
        (100..).zip(changes).position(|(at, changes)| {
            !debouncer.should_wait(changes, load_bytes, MonoTime(at * 1_000_000_000))
        })
    }

    #[test]
    fn proposal_is_delayed_while_changes_arrive_and_load_is_large() {
        assert_eq!(proposed_at([1; 9], LOAD_BYTES_MIN), Some(2));
        assert_eq!(proposed_at([1, 3, 3, 3, 3], LOAD_BYTES_MIN), Some(3));
        assert_eq!(proposed_at(1..99, LOAD_BYTES_MIN), Some(10));
        assert_eq!(proposed_at([1; 9], LOAD_BYTES_MIN - 1), Some(0));
    }
}
