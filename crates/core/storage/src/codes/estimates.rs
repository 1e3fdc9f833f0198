//! The estimates of a search, and their order.
//!
//! A search reads only a few of its rows, so estimates stay in their groups, and only the best of each is ordered.

use super::block::{GROUP_CODES, GroupField};
use std::collections::BinaryHeap;

/// The estimate of a code that is padding, not wanted, or already taken. No other code has it.
pub(super) const ABSENT: f32 = f32::NEG_INFINITY;

/// For each code of a group: a score that its vector is unlikely to exceed, and its row.
pub(super) struct GroupEstimates {
    pub scores: [f32; GROUP_CODES],
    pub rows: GroupField,
    /// The highest of the scores.
    pub best: f32,
}

/// The estimates of one block of codes.
pub(crate) struct BlockEstimates {
    /// The groups that have a code which reaches the cutoff.
    pub(super) groups: Vec<GroupEstimates>,
    /// Number of wanted codes in the block.
    pub(crate) codes: usize,
}

/// A priority queue of estimates. `Origin` says where the rows of a block are.
pub(crate) struct EstimateQueue<Origin> {
    blocks: Vec<(Origin, Vec<GroupEstimates>)>,
    /// The [`sortable`] best score of each group that has one, with the numbers of its block and of the group in that.
    best: BinaryHeap<(i32, usize, usize)>,
}

impl<Origin: Copy> EstimateQueue<Origin> {
    pub(crate) fn new() -> Self {
        EstimateQueue { blocks: Vec::new(), best: BinaryHeap::new() }
    }

    /// Returns the approximate size in bytes of the groups that have estimates.
    pub(crate) fn bytes(&self) -> usize {
        self.best.len() * size_of::<GroupEstimates>()
    }

    pub(crate) fn push(&mut self, origin: Origin, BlockEstimates { mut groups, .. }: BlockEstimates) {
        if groups.is_empty() {
            return;
        }
        for (number, group) in groups.iter().enumerate() {
            self.best.push((sortable(group.best), self.blocks.len(), number));
        }
        groups.shrink_to_fit();
        self.blocks.push((origin, groups));
    }

    /// Removes the highest estimate, and returns it with its origin and row.
    pub(crate) fn pop(&mut self) -> Option<(f32, Origin, u32)> {
        let (_, block, number) = self.best.pop()?;
        let (origin, groups) = &mut self.blocks[block];
        let GroupEstimates { scores, rows, best } = &mut groups[number];

        let lane = scores.iter().position(|score| score == best).expect("the best score is one of the group");
        let score = std::mem::replace(&mut scores[lane], ABSENT);
        *best = scores.iter().copied().fold(ABSENT, f32::max);
        if *best > ABSENT {
            self.best.push((sortable(*best), block, number));
        }
        Some((score, *origin, u32::from_le_bytes(rows[lane])))
    }
}

/// Converts a float to an integer with the order of [`f32::total_cmp`].
fn sortable(score: f32) -> i32 {
    let bits = score.to_bits().cast_signed();
    if bits < 0 { bits ^ i32::MAX } else { bits }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_estimate_is_taken_once_and_the_highest_first() {
        let score_of = |row: u32| match row % 7 {
            0 => ABSENT,
            1 => f32::INFINITY,
            _ => (row * 37 % 101) as f32 - 50.0,
        };
        let group = |first: u32| {
            let mut rows = first..;
            let rows = [(); GROUP_CODES].map(|()| rows.next().unwrap());
            let scores = rows.map(score_of);
            GroupEstimates {
                scores,
                rows: rows.map(u32::to_le_bytes),
                best: scores.into_iter().fold(ABSENT, f32::max),
            }
        };
        let mut queue = EstimateQueue::new();
        for block in 0..3 {
            queue.push(
                block,
                BlockEstimates { groups: vec![group(64 * block), group(64 * block + 32)], codes: 64 },
            );
        }

        let mut taken = Vec::from_iter(std::iter::from_fn(|| queue.pop()));
        assert!(taken.is_sorted_by(|a, b| a.0 >= b.0));
        taken.sort_by_key(|(_, _, row)| *row);
        let expected = (0..192).map(|row| (score_of(row), row / 64, row));
        assert_eq!(taken, Vec::from_iter(expected.filter(|(score, ..)| *score > ABSENT)));
    }
}
