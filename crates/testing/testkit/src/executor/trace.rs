//! Trace of a run: a hash of everything that happened, and coverage counters.

use std::collections::BTreeMap;

/// Maximum number of events kept, with their arguments, until a checker takes them; further ones are dropped.
const RECORDED_MAX: usize = 100_000;

/// Trace of a run, updated by every poll, message, fault and event. Equal hashes indicate identical runs.
#[derive(Clone, Debug)]
pub struct SimTrace {
    hash: u64,
    /// Counters by length and name; the length saves most comparisons of text.
    coverage: BTreeMap<(usize, &'static str), u64>,
    branches: BTreeMap<&'static str, u64>,
    /// Events kept for the checkers to inspect: the name and two numeric arguments of each.
    recorded: Vec<(&'static str, u64, u64)>,
}

impl Default for SimTrace {
    fn default() -> SimTrace {
        SimTrace {
            hash: 0xcbf2_9ce4_8422_2325,
            coverage: BTreeMap::new(),
            branches: BTreeMap::new(),
            recorded: Vec::new(),
        }
    }
}

impl SimTrace {
    /// Mixes 64-bit values into the hash.
    pub fn mix(&mut self, values: &[u64]) {
        for value in values {
            self.hash = (self.hash ^ value).wrapping_mul(0x9fb2_1c65_1e98_df25).rotate_left(29);
        }
    }

    /// Mixes a string into the hash.
    pub fn mix_text(&mut self, text: &str) {
        for chunk in text.as_bytes().chunks(8) {
            let mut padded = [0; 8];
            padded[..chunk.len()].copy_from_slice(chunk);
            self.mix(&[u64::from_le_bytes(padded)]);
        }
    }

    /// Increments the coverage counter of a named event.
    pub fn count(&mut self, what: &'static str) {
        *self.coverage.entry((what.len(), what)).or_default() += 1;
    }

    /// Counts one triggering of a buggify point, a hook in production code that forces a rare path.
    pub fn count_branch(&mut self, point: &'static str) {
        *self.branches.entry(point).or_default() += 1;
    }

    /// Keeps an event and its two numeric arguments for the checkers to inspect, unless `RECORDED_MAX` are
    /// already kept.
    pub fn record(&mut self, what: &'static str, a: u64, b: u64) {
        if self.recorded.len() < RECORDED_MAX {
            self.recorded.push((what, a, b));
        }
    }

    /// Removes and returns the events kept by `record`: the name and two numeric arguments of each.
    pub fn take_recorded(&mut self) -> Vec<(&'static str, u64, u64)> {
        std::mem::take(&mut self.recorded)
    }

    /// Returns how many times each buggify point (a hook in production code that forces a rare path)
    /// triggered.
    pub fn branches(&self) -> &BTreeMap<&'static str, u64> {
        &self.branches
    }

    /// Returns the current trace hash.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns how many times each named event occurred.
    pub fn coverage(&self) -> BTreeMap<&'static str, u64> {
        self.coverage.iter().map(|((_, what), times)| (*what, *times)).collect()
    }
}
