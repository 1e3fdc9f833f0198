//! Dots of the writes that this node versions without having its own earlier writes of their rows: logged batches,
//! writes that are stored only as hints, and writes to an incomplete replica.
//!
//! Such a write cannot add a version vector entry, which would supersede those earlier writes unseen. Its dot alone
//! would stay in the row's context for ever, because all rows share the counter. The node therefore remembers the
//! counter with which it last wrote each row. Invariant V16: no counter since then belongs to that row, so the write
//! covers them all. The intervals of successive writes adjoin, and merge into one in whatever order they arrive.

use dunlin_types::{Actor, Dot, DotInterval, Key};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Number of most recently written rows that are remembered at least. Twice as many take about 4 MiB.
const ROWS_MIN: usize = 1 << 16;

/// Source of such dots, shared by the workers of a node.
#[derive(Default)]
pub struct DetachedDots(Mutex<RecentRows>);

/// The counter of the last write of each recent row, by a hash of the row and the actor. A collision only makes an
/// interval shorter.
#[derive(Default)]
struct RecentRows {
    /// Counter of the latest dot.
    last: u64,
    newer: BTreeMap<u64, u64>,
    older: BTreeMap<u64, u64>,
    /// Highest counter in `older`.
    older_max: u64,
    /// Highest counter with which a row that is in neither map may have been written.
    forgotten_max: u64,
}

impl DetachedDots {
    /// Returns the counter of the latest dot.
    pub fn last(&self) -> u64 {
        self.0.lock().last
    }

    /// Returns a new dot for a write to `rows`, and for each row the interval that it may cover, which ends with the dot.
    /// `actor` is the one [in their table](Actor::in_table).
    pub fn next<'a>(&self, actor: Actor, rows: impl Iterator<Item = &'a Key>) -> (Dot, Vec<DotInterval>) {
        let seed = xxh3_64(&actor.host.0);
        let hashes: Vec<u64> = rows.map(|key| xxh3_64_with_seed(key.as_bytes(), seed)).collect();

        let mut recent = self.0.lock();
        recent.make_room();
        recent.last += 1;
        let last = recent.last;
        let intervals = hashes
            .iter()
            .map(|row| DotInterval { actor, first: recent.last_write(*row) + 1, last })
            .collect();
        recent.newer.extend(hashes.iter().map(|row| (*row, last)));
        (Dot { actor, counter: last }, intervals)
    }
}

impl RecentRows {
    /// Returns an upper bound of the counters with which a row was written.
    fn last_write(&self, row: u64) -> u64 {
        self.newer.get(&row).or_else(|| self.older.get(&row)).copied().unwrap_or(self.forgotten_max)
    }

    fn make_room(&mut self) {
        if self.newer.len() >= ROWS_MIN {
            self.forgotten_max = self.older_max;
            self.older = std::mem::take(&mut self.newer);
            self.older_max = self.last;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::{Generation, HostId};

    #[test]
    fn interval_adjoins_the_previous_write_of_a_recent_row_and_never_covers_that_of_a_forgotten_one() {
        let dots = DetachedDots::default();
        let actor = Actor { host: HostId([1; 16]), generation: Generation(1) };
        let write = |row: &str| dots.next(actor, [Key::new(row.to_owned()).unwrap()].iter()).1[0];

        let mut frequent = write("frequent");
        let rare = write("rare");
        assert_eq!((rare.first, rare.last), (1, 2));
        for round in 0..3 {
            for other in 0..ROWS_MIN - 1 {
                write(&format!("{round}.{other}"));
            }
            let next = write("frequent");
            assert_eq!(next.first, frequent.last + 1);
            frequent = next;
        }

        assert!(write("rare").first > rare.last + 1);
        let recent = dots.0.lock();
        assert!(recent.newer.len() + recent.older.len() <= 2 * ROWS_MIN);
    }
}
