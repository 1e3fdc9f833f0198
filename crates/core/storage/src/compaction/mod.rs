//! Compaction picker, implemented as pure functions: [`choose`] returns a [`CompactionPlan`] that tests can
//! inspect.
//!
//! Records merge commutatively, so any set of a table's SSTables may be compacted in any order. The
//! strategies differ only in write, space and read amplification: leveled compaction (O'Neil et al. 1996; LevelDB)
//! has less of the last two, and size-tiered compaction (Bigtable, Chang et al. 2006) less of the first.
//! [Time-window compaction](windows) suits data that expires in the order in which it was written.

pub(crate) mod increment;
pub(crate) mod leveled;
mod plan;
pub(crate) mod purge;
pub(crate) mod tiered;
pub(crate) mod windows;

pub use plan::CompactionReason;
pub(crate) use plan::{CompactionCandidate, CompactionPlan, LEVEL_MAX, SstExpiry};

use crate::options::CompactionOptions;
use dunlin_types::TokenRange;
use dunlin_types::schema::Compaction;
use leveled::LeveledPicker;

/// Returns the most urgent compaction, or `None` if none is worthwhile.
pub(crate) fn choose(
    candidates: &[CompactionCandidate],
    strategy: Compaction,
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    match strategy {
        Compaction::Leveled => LeveledPicker::new(candidates, options).choose(),
        Compaction::Tiered => tiered::choose(candidates, options),
        Compaction::TimeWindow(_) => windows::choose(candidates, options),
    }
    .or_else(|| choose_purge(candidates, strategy, options))
}

/// Returns what [`choose`] does if that helps to reduce level 0, whose size stalls writes.
pub(crate) fn choose_urgent(
    candidates: &[CompactionCandidate],
    strategy: Compaction,
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    match strategy {
        Compaction::Leveled => LeveledPicker::new(candidates, options).choose_urgent(),
        Compaction::Tiered => {
            let level0 = Vec::from_iter(candidates.iter().copied().filter(|c| c.level == 0));
            tiered::choose(&level0, options)
        }
        Compaction::TimeWindow(_) => windows::choose(candidates, options),
    }
}

/// Returns an additional compaction that is only worthwhile for a table that receives no writes.
pub(crate) fn choose_idle(
    candidates: &[CompactionCandidate],
    strategy: Compaction,
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    match strategy {
        Compaction::Leveled => LeveledPicker::new(candidates, options).choose_idle(),
        Compaction::Tiered | Compaction::TimeWindow(_) => None,
    }
}

/// Returns a compaction that merges versions of the same keys, whatever the sizes of their SSTables.
pub(crate) fn choose_overlapping(
    candidates: &[CompactionCandidate],
    strategy: Compaction,
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    let reason = CompactionReason::StalePostings;
    if strategy == Compaction::Leveled {
        return LeveledPicker::new(candidates, options).choose_overlapping(reason);
    }
    let available = candidates.iter().filter(|c| c.is_available());
    let inputs: Vec<_> = available.map(|c| c.sequence).take(options.inputs_max).collect();
    (inputs.len() > 1).then(|| CompactionPlan::rewrite(inputs, 0, reason))
}

/// Returns the deepest level in which an SSTable with these tokens overlaps nothing, or level 0.
pub(crate) fn free_level(candidates: &[CompactionCandidate], tokens: TokenRange) -> u8 {
    let is_free =
        |level: &u8| !candidates.iter().any(|c| c.level == *level && c.overlaps(tokens.first, tokens.last));
    (1..=LEVEL_MAX).rfind(is_free).unwrap_or(0)
}

/// Estimates the pending compaction bytes: the input size of all compactions that could be picked now, one
/// after another.
pub(crate) fn pending_bytes(
    candidates: &[CompactionCandidate],
    strategy: Compaction,
    options: &CompactionOptions,
) -> u64 {
    let mut rest = candidates.to_vec();
    let mut bytes = 0;
    // Terminates because each plan marks at least one candidate as busy.
    while let Some(choice) = choose(&rest, strategy, options) {
        for candidate in rest.iter_mut().filter(|c| choice.inputs.contains(&c.sequence)) {
            candidate.busy = true;
            bytes += if choice.trivial_move { 0 } else { candidate.bytes };
        }
    }
    let awaits_split =
        |c: &&CompactionCandidate| strategy.window().is_some() && c.level > 0 && c.is_available();
    bytes + rest.iter().filter(awaits_split).map(|c| c.bytes).sum::<u64>()
}

/// Picks the SSTable with the largest share of purgeable entries, if that share reaches `purge_percent`.
fn choose_purge(
    candidates: &[CompactionCandidate],
    strategy: Compaction,
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    let eligible = |c: &&CompactionCandidate| {
        c.is_available() && c.purgeable > 0 && c.purgeable * 100 >= c.entries * options.purge_percent
    };
    let share = |c: &CompactionCandidate| (c.purgeable * 1_000 / c.entries.max(1), u64::MAX - c.sequence);
    let mut ranked: Vec<&CompactionCandidate> = candidates.iter().filter(eligible).collect();
    ranked.sort_by_key(|c| std::cmp::Reverse(share(c)));
    // The data that its tombstones shadow is in the SSTable itself or in deeper levels.
    ranked.into_iter().find_map(|c| match strategy {
        Compaction::Leveled if c.level > 0 => LeveledPicker::new(candidates, options).push_down(c),
        // It is purged when it is split.
        Compaction::TimeWindow(_) if c.level > 0 => None,
        _ => Some(CompactionPlan::rewrite([c.sequence], 0, CompactionReason::Purge)),
    })
}

#[cfg(test)]
mod tests;
