//! Size-tiered compaction: SSTables of similar size form a tier, and a full tier is compacted into one
//! SSTable of the next tier.

use super::plan::{CompactionCandidate, CompactionPlan, CompactionReason};
use crate::options::CompactionOptions;

/// Picks the full tier with the smallest SSTables.
///
/// The SSTables in levels above 0 were ingested, or are left from leveled compaction. They are small, but each level is
/// already one sorted run. They are therefore left alone until level 0 has as much data. Even then level 0 comes first,
/// because merging them adds to it, and would otherwise stall writes.
pub(super) fn choose(
    candidates: &[CompactionCandidate],
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    let bytes: u64 = candidates.iter().map(|c| c.bytes).sum();
    let level0_bytes: u64 = candidates.iter().filter(|c| c.level == 0).map(|c| c.bytes).sum();
    let available: Vec<&CompactionCandidate> = candidates.iter().filter(|c| c.is_available()).collect();
    let level0: Vec<&CompactionCandidate> = available.iter().copied().filter(|c| c.level == 0).collect();
    let due = if level0_bytes >= bytes - level0_bytes { &available[..] } else { &[] };
    let inputs = level0_inputs(&level0, options).or_else(|| tier(due, options.inputs_min, options))?;
    Some(CompactionPlan::rewrite(inputs, 0, CompactionReason::Tier))
}

/// Returns the sequence numbers of the level 0 SSTables that are due to be merged with each other.
pub(super) fn level0_inputs(
    available: &[&CompactionCandidate],
    options: &CompactionOptions,
) -> Option<Vec<u64>> {
    tier(available, options.inputs_min, options).or_else(|| smallest_near_stall(available, options))
}

/// Fallback when no tier is full: picks the smallest SSTables if there are so many that writes would soon be
/// rejected.
fn smallest_near_stall(available: &[&CompactionCandidate], options: &CompactionOptions) -> Option<Vec<u64>> {
    if available.len() < (options.level0_max * 3 / 4).max(2) {
        return None;
    }
    let mut sorted = available.to_vec();
    sorted.sort_by_key(|c| (c.bytes, c.sequence));
    Some(sorted.iter().take(options.inputs_min.max(2)).map(|c| c.sequence).collect())
}

/// Returns the sequence numbers of the smallest tier with at least `min_inputs` SSTables.
pub(super) fn tier(
    available: &[&CompactionCandidate],
    min_inputs: usize,
    options: &CompactionOptions,
) -> Option<Vec<u64>> {
    let mut sorted = available.to_vec();
    sorted.sort_by_key(|c| (c.bytes, c.sequence));
    let mut rest = &sorted[..];
    while let Some(smallest) = rest.first() {
        // A tier includes SSTables up to twice the size of its smallest member.
        let bound = smallest.bytes.saturating_mul(2).max(options.small_bytes);
        let members = rest.partition_point(|c| c.bytes <= bound);
        if members >= min_inputs.max(2) {
            let members = &rest[..members.min(options.inputs_max.max(2))];
            return Some(members.iter().map(|c| c.sequence).collect());
        }
        rest = &rest[members..];
    }
    None
}
