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

pub(super) fn choose(
    candidates: &[CompactionCandidate],
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    // A corrupt SSTable cannot be compacted, so in a deeper level it would block every compaction that
    // overlaps it.
    if let Some(corrupt) = candidates.iter().find(|c| c.corrupt && c.level > 0 && !c.busy) {
        let plan = CompactionPlan::rewrite([corrupt.sequence], 0, CompactionReason::Corrupt);
        return Some(CompactionPlan { trivial_move: true, ..plan });
    }
    let sizes = level_sizes(candidates);
    let targets = targets(&sizes, options);
    if let Some(choice) = level0(candidates, targets.base, options) {
        return Some(choice);
    }
    let mut full: Vec<(u64, u8)> = (1..LEVEL_MAX)
        .map(|level| {
            // The score is in thousandths of the target size. A level that should be empty comes first.
            let size = sizes[usize::from(level)];
            let target = targets.bytes[usize::from(level)];
            let thousand = size.saturating_mul(1_000);
            (thousand.checked_div(target).unwrap_or(thousand), level)
        })
        .filter(|&(score, _)| score > 1_000)
        .collect();
    full.sort_unstable_by_key(|&(score, level)| (std::cmp::Reverse(score), level));
    full.into_iter().find_map(|(_, level)| cheapest(candidates, level, targets.base, options))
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

impl<'a> Level0<'a> {
    /// Gathers the inputs of a level 0 compaction; returns `None` if level 0 has fewer than `min_inputs`
    /// available SSTables.
    fn collect(
        candidates: &'a [CompactionCandidate],
        base: u8,
        min_inputs: usize,
        options: &CompactionOptions,
    ) -> Option<Level0<'a>> {
        let available: Vec<&CompactionCandidate> =
            candidates.iter().filter(|c| c.level == 0 && c.is_available()).collect();
        if available.len() < min_inputs.max(1) {
            return None;
        }
        let bytes: u64 = available.iter().map(|c| c.bytes).sum();
        let (first, last) = token_bounds(available.iter().copied())?;
        let below = overlap(candidates, base, first, last);
        let below_bytes: u64 = below.iter().flatten().map(|c| c.bytes).sum();
        let small = bytes.saturating_mul(100) < below_bytes.saturating_mul(options.level0_percent);
        Some(Level0 { available, below, small })
    }
}

/// Picks a compaction of level 0 into the base level, or within level 0 while it is small compared with the
/// data it overlaps.
fn level0(
    candidates: &[CompactionCandidate],
    base: u8,
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    let Level0 { available, below, small } = Level0::collect(candidates, base, options.level0_min, options)?;
    if small && let Some(choice) = intra_level0(&available, options.level0_min.div_ceil(2), options) {
        return Some(choice);
    }
    // Defer only while level 0 is well below its limit: writes must never stall on a compaction that has not
    // been started.
    if small && available.len() < (2 * options.level0_min).min(options.level0_max / 2) {
        return None;
    }
    plan(&available, below?, base, CompactionReason::Level0)
}

/// Picks a level 0 compaction for a table that receives no writes. Two SSTables are enough, because every
/// read checks each of them, but a compaction that would rewrite much more than they hold is avoided.
pub(super) fn choose_idle(
    candidates: &[CompactionCandidate],
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    let base = targets(&level_sizes(candidates), options).base;
    let Level0 { available, below, small } = Level0::collect(candidates, base, 2, options)?;
    if small {
        intra_level0(&available, 2, options)
    } else {
        plan(&available, below?, base, CompactionReason::Level0)
    }
}

/// Picks the compaction of level 0 into the base level or, if level 0 is empty, of one SSTable of the highest level.
pub(super) fn choose_overlapping(
    candidates: &[CompactionCandidate],
    reason: CompactionReason,
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    let base = targets(&level_sizes(candidates), options).base;
    if let Some(Level0 { available, below, .. }) = Level0::collect(candidates, base, 1, options) {
        return plan(&available, below?, base, reason);
    }
    let choice = (1..LEVEL_MAX).find_map(|level| cheapest(candidates, level, base, options))?;
    Some(CompactionPlan { reason, ..choice })
}

/// Picks similarly sized level 0 SSTables for a compaction within level 0.
fn intra_level0(
    available: &[&CompactionCandidate],
    min_inputs: usize,
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    let inputs = tiered::tier(available, min_inputs, options)?;
    Some(CompactionPlan::rewrite(inputs, 0, CompactionReason::IntraLevel0))
}

fn level_sizes(candidates: &[CompactionCandidate]) -> [u64; LEVEL_MAX as usize + 1] {
    let mut sizes = [0; LEVEL_MAX as usize + 1];
    candidates.iter().for_each(|c| sizes[usize::from(c.level.min(LEVEL_MAX))] += c.bytes);
    sizes
}

/// Picks the SSTable of a level with the lowest overlap-to-size ratio, plus the neighbours that add no
/// further overlap.
fn cheapest(
    candidates: &[CompactionCandidate],
    level: u8,
    base: u8,
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    let output = (level + 1).max(base);
    let here: Vec<&CompactionCandidate> =
        candidates.iter().filter(|c| c.level == level && c.is_available()).collect();
    let cost = |c: &&CompactionCandidate| {
        let below = overlap(candidates, output, c.first, c.last)?;
        let bytes: u64 = below.iter().map(|b| b.bytes).sum();
        Some((bytes.saturating_mul(1_000) / c.bytes.max(1), c.sequence))
    };
    let (_, chosen) = here.iter().filter_map(|c| Some((cost(c)?, *c))).min_by_key(|(cost, _)| *cost)?;
    let below = overlap(candidates, output, chosen.first, chosen.last)?;
    let (first, last) = token_bounds(below.iter().copied().chain([chosen]))?;
    let mut inputs = vec![chosen];
    let mut bytes = chosen.bytes;
    for neighbour in here.iter().filter(|c| c.sequence != chosen.sequence) {
        let fits = bytes + neighbour.bytes <= options.file_bytes.saturating_mul(4);
        if fits && first <= neighbour.first && neighbour.last <= last {
            bytes += neighbour.bytes;
            inputs.push(neighbour);
        }
    }
    plan(&inputs, below, output, CompactionReason::LevelFull(level))
}

/// Plans the compaction of one SSTable into the next level that overlaps it, or a rewrite in its own level if
/// there is none.
pub(super) fn push_down(
    chosen: &CompactionCandidate,
    candidates: &[CompactionCandidate],
    reason: CompactionReason,
) -> Option<CompactionPlan> {
    for level in chosen.level + 1..=LEVEL_MAX {
        let below = overlap(candidates, level, chosen.first, chosen.last)?;
        if !below.is_empty() {
            return plan(&[chosen], below, level, reason);
        }
    }
    Some(CompactionPlan::rewrite([chosen.sequence], chosen.level, reason))
}

/// Returns the SSTables of a level that overlap a token range, or `None` if one of them is corrupt or already
/// being compacted.
fn overlap(
    candidates: &[CompactionCandidate],
    level: u8,
    first: Token,
    last: Token,
) -> Option<Vec<&CompactionCandidate>> {
    let all = candidates.iter().filter(|c| c.level == level && c.overlaps(first, last));
    all.map(|c| c.is_available().then_some(c)).collect()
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
    below: Vec<&CompactionCandidate>,
    output_level: u8,
    reason: CompactionReason,
) -> Option<CompactionPlan> {
    let mut sorted = from.to_vec();
    sorted.sort_by_key(|c| c.first);
    let disjoint = sorted.windows(2).all(|pair| pair[0].last < pair[1].first);
    let trivial_move = below.is_empty() && disjoint;
    let inputs = from.iter().chain(&below).map(|c| c.sequence);
    Some(CompactionPlan { trivial_move, ..CompactionPlan::rewrite(inputs, output_level, reason) })
}
