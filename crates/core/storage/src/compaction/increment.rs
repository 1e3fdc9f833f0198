//! Division of a compaction into increments, which bound the disk space that it needs.
//!
//! An increment rewrites all inputs up to some token, and deletes the SSTables that it has read. What these have beyond
//! that token is copied to *remainders*, which are inputs of later increments. All versions of a key thus change in one
//! manifest update, and a compaction may end after any increment. ScyllaDB's incremental compaction also deletes its
//! inputs early, but keeps the partly read ones, and with them the tombstones that it could purge.

use dunlin_types::{Token, TokenRange};

/// An increment tries to use at most `1 / ROOM_SHARE` of the room. The rest is for writes and other compactions.
const ROOM_SHARE: u64 = 3;
/// Size of an increment if there is ample room, in SSTables of the target size.
const FILES: u64 = 64;
/// Ratio of an increment to the smallest possible one if there is ample room. It bounds the share of remainders.
const SMALLEST_RATIO: u64 = 8;
/// An SSTable is not split once it has only `1 / PIECES_MAX` of the target size.
const PIECES_MAX: u64 = 32;

/// An SSTable that a compaction has yet to rewrite.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IncrementInput {
    pub(crate) tokens: TokenRange,
    /// Disk space that rewriting it is expected to need, in bytes.
    pub(crate) bytes: u64,
}

/// The next work of a compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CompactionIncrement {
    /// Rewrite the inputs that begin at or before this token. At least one of them also ends by then.
    Until(Token),
    /// Copy the input with this index to two remainders, because too many overlap to be rewritten together.
    Split(usize),
}

/// Chooses the next increment for `inputs`, which must be sorted by their first tokens. `room` is the disk space that
/// may be used, and `file_bytes` the target size of an SSTable. The increment exceeds `room` only if none fits.
pub(crate) fn choose(inputs: &[IncrementInput], room: u64, file_bytes: u64) -> CompactionIncrement {
    debug_assert!(inputs.is_sorted_by_key(|input| input.tokens.first));
    let first_end = inputs.iter().map(|input| input.tokens.last).min();
    let smallest = &inputs[..inputs.partition_point(|input| Some(input.tokens.first) <= first_end)];
    if let Some(index) = choose_split(smallest, room, file_bytes) {
        return CompactionIncrement::Split(index);
    }

    let ample = file_bytes.saturating_mul(FILES).max(total(smallest.iter()).saturating_mul(SMALLEST_RATIO));
    let mut left = ample.min(room / ROOM_SHARE);
    let fitting = inputs.iter().map_while(|input| left.checked_sub(input.bytes).map(|rest| left = rest));
    let next = inputs.get(fitting.count().max(smallest.len()));
    CompactionIncrement::Until(Token(next.map_or(u64::MAX, |next| next.tokens.first.0 - 1)))
}

/// Returns the index of the largest of some overlapping inputs, if they are too large together and splitting helps.
fn choose_split(overlapping: &[IncrementInput], room: u64, file_bytes: u64) -> Option<usize> {
    let is_divisible = |input: &IncrementInput| input.tokens.first < input.tokens.last;
    let indivisible = total(overlapping.iter().filter(|input| !is_divisible(input)));
    // Half of an increment, so that at most about half of what it writes are remainders.
    let allowed = room.checked_sub(indivisible)? / ROOM_SHARE / 2;
    let pieces_bytes = (file_bytes / PIECES_MAX).saturating_mul(overlapping.len() as u64);
    if overlapping.len() < 2 || total(overlapping.iter()) - indivisible <= allowed || allowed < pieces_bytes {
        return None;
    }
    let divisible = overlapping.iter().enumerate().filter(|(_, input)| is_divisible(input));
    let (index, largest) = divisible.max_by_key(|(_, input)| input.bytes)?;
    (largest.bytes <= room).then_some(index)
}

fn total<'a>(inputs: impl Iterator<Item = &'a IncrementInput>) -> u64 {
    inputs.map(|input| input.bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: u64 = 320;

    fn input(first: u64, last: u64, bytes: u64) -> IncrementInput {
        IncrementInput { tokens: TokenRange { first: Token(first), last: Token(last) }, bytes }
    }

    fn run(files: u64) -> Vec<IncrementInput> {
        (0..files).map(|n| input(n * 10, n * 10 + 8, FILE)).collect()
    }

    #[test]
    fn increment_is_bounded_by_the_room_and_by_the_size_of_sstables() {
        for (files, room, until) in
            [(64, u64::MAX, u64::MAX), (65, u64::MAX, 639), (65, 6 * FILE, 19), (65, 0, 9)]
        {
            assert_eq!(
                choose(&run(files), room, FILE),
                CompactionIncrement::Until(Token(until)),
                "{files} {room}"
            );
        }
    }

    #[test]
    fn inputs_that_need_no_space_are_taken_without_room() {
        let inputs = [input(0, 8, 0), input(10, 18, 0), input(20, 28, FILE)];
        assert_eq!(choose(&inputs, 0, FILE), CompactionIncrement::Until(Token(19)));
    }

    #[test]
    fn overlapping_inputs_are_split_only_if_that_makes_them_fit() {
        let inputs = [input(0, 90, FILE - 1), input(1, 99, FILE), input(2, 2, 2 * FILE), input(3, 99, FILE)];
        for (room, expected) in [
            (14 * FILE, CompactionIncrement::Until(Token(2))),
            (4 * FILE, CompactionIncrement::Split(1)),
            (2 * FILE + 10, CompactionIncrement::Until(Token(2))),
            (FILE, CompactionIncrement::Until(Token(2))),
        ] {
            assert_eq!(choose(&inputs, room, FILE), expected, "{room}");
        }
    }
}
