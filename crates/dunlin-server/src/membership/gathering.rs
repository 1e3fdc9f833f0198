//! Changes that are asked for at about the same time become one layout. One after the other, the first of three new nodes would
//! copy half as much again as it keeps.

use dunlin_types::Mono;
use std::time::Duration;

/// After a change was asked for, so long is waited for another one,
const QUIET: Duration = Duration::from_secs(2);
/// and so long in all.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Less data on a node is copied in less time than that.
const WORTH_BYTES: u64 = 64 << 20;

/// The changes that wait for a layout.
#[derive(Default)]
pub(super) struct Gathering {
    changes: usize,
    first: Mono,
    last: Mono,
}

impl Gathering {
    /// Whether no layout is to be proposed yet for so many changes, by a node that holds so many bytes.
    pub(super) fn goes_on(&mut self, changes: usize, load_bytes: u64, now: Mono) -> bool {
        if self.changes == 0 {
            self.first = now;
        }
        if changes > std::mem::replace(&mut self.changes, changes) {
            self.last = now;
        }
        changes > 0
            && load_bytes >= WORTH_BYTES
            && now.since(self.last) < QUIET
            && now.since(self.first) < WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Changes that wait, second by second: when a layout is proposed.
    fn proposed_at(changes: impl IntoIterator<Item = usize>, load_bytes: u64) -> Option<usize> {
        let mut gathering = Gathering::default();
        (100..)
            .zip(changes)
            .position(|(at, changes)| !gathering.goes_on(changes, load_bytes, Mono(at * 1_000_000_000)))
    }

    #[test]
    fn changes_are_waited_for_while_they_come_and_there_is_much_to_copy() {
        assert_eq!(proposed_at([1; 9], WORTH_BYTES), Some(2));
        assert_eq!(proposed_at([1, 3, 3, 3, 3], WORTH_BYTES), Some(3));
        assert_eq!(proposed_at(1..99, WORTH_BYTES), Some(10));
        assert_eq!(proposed_at([1; 9], WORTH_BYTES - 1), Some(0));
    }
}
