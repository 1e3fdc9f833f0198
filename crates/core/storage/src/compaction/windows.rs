//! Time-window compaction: SSTables are merged only with those of the same period, so that they expire whole.
//!
//! A record belongs to the window of its latest write, and an SSTable to that of its latest record. All SSTables are
//! in level 0. Flushes and compactions write one file for each window, so late writes, hints and repair do not mix
//! old records into new files.
//!
//! An expired SSTable is removed by an ordinary compaction, which keeps only what other SSTables or memtables still
//! depend on (`design/decisions/purge.md`).

use super::plan::{CompactionCandidate, CompactionPlan, CompactionReason, SstExpiry};
use super::tiered;
use crate::options::CompactionOptions;
use dunlin_types::schema::TimeWindow;
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of windows beyond which adjacent ones are merged. It also bounds the files that one job has open.
pub(crate) const WINDOWS_MAX: usize = 128;
/// Number of SSTables in a tier of a past window, while splitting is going to add more.
const INPUTS_MIN_WHILE_SPLITTING: usize = 16;
/// Number of time windows by which the purge of a part of an SSTable is delayed.
const PURGE_DELAY_WINDOWS: u64 = 2;

/// Returns how long the first dead entries of an SSTable wait for the others, so that it is not rewritten for each.
pub(crate) fn purge_delay(window: TimeWindow) -> Duration {
    Duration::from_secs(window.seconds.saturating_mul(PURGE_DELAY_WINDOWS))
}

/// Picks the most urgent compaction of a table with time windows.
pub(super) fn choose(
    candidates: &[CompactionCandidate],
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    let mut expired = Vec::new();
    let mut unsplit = Vec::new();
    let mut by_window: BTreeMap<u64, Vec<CompactionCandidate>> = BTreeMap::new();
    for candidate in candidates.iter().copied().filter(CompactionCandidate::is_available) {
        match (candidate.expiry, candidate.level) {
            (SstExpiry::Live, 0) => by_window.entry(candidate.window).or_default().push(candidate),
            (SstExpiry::Live, _) => unsplit.push(candidate),
            _ => expired.push(candidate),
        }
    }

    // Retained entries are tried again only together with others, which may be the ones that they were kept for.
    if expired.len() > 1 || expired.iter().any(|c| c.expiry == SstExpiry::Expired) {
        expired.sort_by_key(|c| (c.window, c.sequence));
        return Some(plan(&expired, CompactionReason::Expired, options));
    }

    let windows: Vec<_> = by_window.into_values().collect();
    if windows.len() > WINDOWS_MAX {
        let pair = windows.windows(2).min_by_key(|pair| bytes(&pair[0]) + bytes(&pair[1]))?;
        return Some(plan(&smallest_first(pair.concat()), CompactionReason::TooManyWindows, options));
    }

    // A split has a file open for each window, and adds one to each, so only one runs at a time.
    let is_running = candidates.iter().any(|c| c.busy && c.level > 0);
    let is_splitting = is_running || !unsplit.is_empty();
    let merge = windows.split_last().and_then(|(newest, past)| {
        let in_past = || past.iter().rev().find_map(|window| choose_in_past(window, is_splitting, options));
        tiered::choose(newest, options).or_else(in_past)
    });

    unsplit.sort_by_key(|c| (c.first, c.sequence));
    let starts_split = is_splitting && !is_running;
    merge.or_else(|| starts_split.then(|| plan(&unsplit, CompactionReason::SplitByWindow, options)))
}

/// Picks a compaction in a window other than the newest. It ends as one large SSTable, which a few late records do
/// not rewrite.
fn choose_in_past(
    window: &[CompactionCandidate],
    is_splitting: bool,
    options: &CompactionOptions,
) -> Option<CompactionPlan> {
    if is_splitting {
        return tiered::choose(
            window,
            &CompactionOptions { inputs_min: INPUTS_MIN_WHILE_SPLITTING, ..*options },
        );
    }
    let sorted = smallest_first(window.to_vec());
    let (largest, others) = sorted.split_last()?;
    if !others.is_empty() && bytes(others) >= largest.bytes / 2 {
        return Some(plan(&sorted, CompactionReason::Tier, options));
    }
    tiered::choose(window, options)
}

/// Plans to rewrite as many of the first candidates as one compaction may take.
fn plan(
    candidates: &[CompactionCandidate],
    reason: CompactionReason,
    options: &CompactionOptions,
) -> CompactionPlan {
    CompactionPlan::rewrite(candidates.iter().take(options.inputs_max.max(2)).map(|c| c.sequence), 0, reason)
}

fn smallest_first(mut candidates: Vec<CompactionCandidate>) -> Vec<CompactionCandidate> {
    candidates.sort_by_key(|c| (c.bytes, c.sequence));
    candidates
}

fn bytes(candidates: &[CompactionCandidate]) -> u64 {
    candidates.iter().map(|c| c.bytes).sum()
}
