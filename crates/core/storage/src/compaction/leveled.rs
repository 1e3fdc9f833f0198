//! Leveled compaction: flushes go to level 0; each deeper level consists of non-overlapping SSTables and is
//! larger than the one above.
//!
//! Levels fill from the bottom up (RocksDB's dynamic level sizes, Dong et al. 2017): one level suffices while
//! the data is at most `level_factor` times the size that level 0 accumulates before compaction, and so on.
//! With n levels a byte is rewritten about n (1 + r) times, where r is the size ratio of adjacent levels, so
//! the same ratio is used between all levels.

use super::plan::{CompactionCandidate, CompactionPlan, CompactionReason, LEVEL_MAX};
use super::tiered;
use crate::options::CompactionOptions;
use dunlin_types::Token;

/// Target size of each level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LevelTargets {
    /// Base level, into which level 0 is compacted. The levels between the two are being drained.
    pub(crate) base: u8,
    /// Target size in bytes, indexed by level.
    pub(crate) bytes: [u64; LEVEL_MAX as usize + 1],
}

/// Computes the target sizes from the current size of each level. The size of level 0 is ignored.
#[expect(clippy::cast_possible_truncation, reason = "drops the fraction")]
pub(crate) fn targets(
    level_bytes: &[u64; LEVEL_MAX as usize + 1],
    options: &CompactionOptions,
) -> LevelTargets {
    let deepest = level_bytes[1..].iter().copied().max().unwrap_or_default();
    let base_bytes = options.level_base_bytes.max(1);
    let factor = options.level_factor.max(2);

    let mut levels = 1;
    let mut capacity = base_bytes.saturating_mul(factor);
    while levels < LEVEL_MAX && capacity < deepest {
        levels += 1;
        capacity = capacity.saturating_mul(factor);
    }

    // The same ratio between all levels, so that the targets follow the actual size of the data.
    let ratio = (deepest as f64 / base_bytes as f64).powf(1.0 / f64::from(levels)).max(1.0);
    let mut bytes = [0; LEVEL_MAX as usize + 1];
    let mut target = deepest.max(base_bytes) as f64;
    for level in (LEVEL_MAX + 1 - levels..=LEVEL_MAX).rev() {
        bytes[usize::from(level)] = target as u64;
        target /= ratio;
    }

    // The bottommost level has no size limit: there is no deeper level to compact into.
    bytes[usize::from(LEVEL_MAX)] = u64::MAX;
    LevelTargets { base: LEVEL_MAX + 1 - levels, bytes }
}

/// Picker of the compactions of one table.
pub(super) struct LeveledPicker<'a> {
    candidates: &'a [CompactionCandidate],
    options: &'a CompactionOptions,
    /// Size in bytes, indexed by level.
    sizes: [u64; LEVEL_MAX as usize + 1],
    targets: LevelTargets,
}

/// Level 0 SSTables that are free to be compacted, and the base level SSTables that compacting them would
/// rewrite.
struct Level0<'a> {
    available: Vec<&'a CompactionCandidate>,
    /// Overlapping SSTables of the base level; `None` if one of them is corrupt or already being compacted.
    below: Option<Vec<&'a CompactionCandidate>>,
    /// Whether level 0 is smaller than `level0_percent` of the base level data it overlaps.
    small: bool,
}

impl<'a> LeveledPicker<'a> {
    pub(super) fn new(candidates: &'a [CompactionCandidate], options: &'a CompactionOptions) -> Self {
        let mut sizes = [0; LEVEL_MAX as usize + 1];
        for c in candidates {
            sizes[usize::from(c.level.min(LEVEL_MAX))] += c.bytes;
        }
        LeveledPicker { candidates, options, sizes, targets: targets(&sizes, options) }
    }

    /// Picks a compaction of level 0, or what must precede it.
    pub(super) fn choose_urgent(&self) -> Option<CompactionPlan> {
        // A corrupt SSTable cannot be compacted, so in a deeper level it would block every compaction that
        // overlaps it.
        if let Some(corrupt) = self.candidates.iter().find(|c| c.corrupt && c.level > 0 && !c.busy) {
            let plan = CompactionPlan::rewrite([corrupt.sequence], 0, CompactionReason::Corrupt);
            return Some(CompactionPlan { trivial_move: true, ..plan });
        }
        self.choose_level0()
    }

    pub(super) fn choose(&self) -> Option<CompactionPlan> {
        if let Some(choice) = self.choose_urgent() {
            return Some(choice);
        }

        let mut full: Vec<(u64, u8)> = (1..LEVEL_MAX)
            .map(|level| {
                // The score is in thousandths of the target size. A level that should be empty comes first.
                let size = self.sizes[usize::from(level)];
                let target = self.targets.bytes[usize::from(level)];
                let thousand = size.saturating_mul(1_000);
                (thousand.checked_div(target).unwrap_or(thousand), level)
            })
            .filter(|&(score, _)| score > 1_000)
            .collect();
        full.sort_unstable_by_key(|&(score, level)| (std::cmp::Reverse(score), level));
        full.into_iter().find_map(|(_, level)| self.cheapest(level))
    }

    /// Gathers the inputs of a level 0 compaction; returns `None` if level 0 has fewer than `min_inputs`
    /// available SSTables.
    fn level0(&self, min_inputs: usize) -> Option<Level0<'a>> {
        let available = Some(self.available(0)).filter(|available| available.len() >= min_inputs)?;
        let bytes: u64 = available.iter().map(|c| c.bytes).sum();
        let (first, last) = token_bounds(available.iter().copied())?;
        let below = self.overlap(self.targets.base, first, last);
        let below_bytes: u64 = below.iter().flatten().map(|c| c.bytes).sum();
        let small = bytes.saturating_mul(100) < below_bytes.saturating_mul(self.options.level0_percent);
        Some(Level0 { available, below, small })
    }

    /// Picks a compaction of level 0 into the base level, or within level 0 while it is small compared with the
    /// data it overlaps, or that data is being compacted.
    fn choose_level0(&self) -> Option<CompactionPlan> {
        let CompactionOptions { level0_min, level0_max, .. } = *self.options;
        let Level0 { available, below, small } = self.level0(level0_min)?;
        let Some(below) = below else {
            // A cleanup or a full compaction may keep the base level for hours. A short wait is not worth a rewrite.
            let inputs = tiered::level0_inputs(&available, self.options);
            let inputs = inputs.filter(|_| available.len() >= level0_max / 4)?;
            return Some(CompactionPlan::rewrite(inputs, 0, CompactionReason::IntraLevel0));
        };
        if small && let Some(choice) = self.intra_level0(&available, level0_min.div_ceil(2)) {
            return Some(choice);
        }
        // Defer only while level 0 is well below its limit: writes must never stall on a compaction that has not
        // been started.
        if small && available.len() < (2 * level0_min).min(level0_max / 2) {
            return None;
        }
        Some(plan(&available, &below, self.targets.base, CompactionReason::Level0))
    }

    /// Picks a level 0 compaction for a table that receives no writes. Two SSTables are enough, because every
    /// read checks each of them, but a compaction that would rewrite much more than they hold is avoided.
    pub(super) fn choose_idle(&self) -> Option<CompactionPlan> {
        let Level0 { available, below, small } = self.level0(2)?;
        if small {
            self.intra_level0(&available, 2)
        } else {
            Some(plan(&available, &below?, self.targets.base, CompactionReason::Level0))
        }
    }

    /// Picks the compaction of level 0 into the base level or, if level 0 is empty, of one SSTable of the highest level.
    pub(super) fn choose_overlapping(&self, reason: CompactionReason) -> Option<CompactionPlan> {
        if let Some(Level0 { available, below, .. }) = self.level0(1) {
            return Some(plan(&available, &below?, self.targets.base, reason));
        }
        let choice = (1..LEVEL_MAX).find_map(|level| self.cheapest(level))?;
        Some(CompactionPlan { reason, ..choice })
    }

    /// Picks similarly sized level 0 SSTables for a compaction within level 0.
    fn intra_level0(&self, available: &[&CompactionCandidate], min_inputs: usize) -> Option<CompactionPlan> {
        let inputs = tiered::tier(available, min_inputs, self.options)?;
        Some(CompactionPlan::rewrite(inputs, 0, CompactionReason::IntraLevel0))
    }

    /// Picks the SSTable of a level with the lowest overlap-to-size ratio, plus the neighbours that add no
    /// further overlap.
    fn cheapest(&self, level: u8) -> Option<CompactionPlan> {
        let output = (level + 1).max(self.targets.base);
        let here = self.available(level);
        let cost = |c: &&CompactionCandidate| {
            let below = self.overlap(output, c.first, c.last)?;
            let bytes: u64 = below.iter().map(|b| b.bytes).sum();
            Some((bytes.saturating_mul(1_000) / c.bytes.max(1), c.sequence))
        };
        let (_, chosen) = here.iter().filter_map(|c| Some((cost(c)?, *c))).min_by_key(|(cost, _)| *cost)?;

        let below = self.overlap(output, chosen.first, chosen.last)?;
        let (first, last) = token_bounds(below.iter().copied().chain([chosen]))?;

        let mut inputs = vec![chosen];
        let mut bytes = chosen.bytes;
        for neighbour in here.iter().filter(|c| c.sequence != chosen.sequence) {
            let fits = bytes + neighbour.bytes <= self.options.file_bytes.saturating_mul(4);
            if fits && first <= neighbour.first && neighbour.last <= last {
                bytes += neighbour.bytes;
                inputs.push(neighbour);
            }
        }
        Some(plan(&inputs, &below, output, CompactionReason::LevelFull(level)))
    }

    /// Plans to purge one SSTable by a compaction into the next level that overlaps it, or by a rewrite in its own
    /// level if there is none.
    pub(super) fn push_down(&self, chosen: &CompactionCandidate) -> Option<CompactionPlan> {
        for level in chosen.level + 1..=LEVEL_MAX {
            let below = self.overlap(level, chosen.first, chosen.last)?;
            if !below.is_empty() {
                return Some(plan(&[chosen], &below, level, CompactionReason::Purge));
            }
        }
        Some(CompactionPlan::rewrite([chosen.sequence], chosen.level, CompactionReason::Purge))
    }

    fn available(&self, level: u8) -> Vec<&'a CompactionCandidate> {
        self.candidates.iter().filter(|c| c.level == level && c.is_available()).collect()
    }

    /// Returns the SSTables of a level that overlap a token range, or `None` if one of them is corrupt or already
    /// being compacted.
    fn overlap(&self, level: u8, first: Token, last: Token) -> Option<Vec<&'a CompactionCandidate>> {
        let all = self.candidates.iter().filter(|c| c.level == level && c.overlaps(first, last));
        all.map(|c| c.is_available().then_some(c)).collect()
    }
}

/// Returns the lowest and highest token of the candidates.
fn token_bounds<'a>(
    candidates: impl Iterator<Item = &'a CompactionCandidate> + Clone,
) -> Option<(Token, Token)> {
    let first = candidates.clone().map(|c| c.first).min()?;
    Some((first, candidates.map(|c| c.last).max()?))
}

fn plan(
    from: &[&CompactionCandidate],
    below: &[&CompactionCandidate],
    output_level: u8,
    reason: CompactionReason,
) -> CompactionPlan {
    let mut sorted = from.to_vec();
    sorted.sort_by_key(|c| c.first);
    let disjoint = sorted.windows(2).all(|pair| pair[0].last < pair[1].first);
    let trivial_move = below.is_empty() && disjoint;
    let inputs = from.iter().chain(below).map(|c| c.sequence);
    CompactionPlan { trivial_move, ..CompactionPlan::rewrite(inputs, output_level, reason) }
}
