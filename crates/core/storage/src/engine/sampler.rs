//! Garbage sampler: finds SSTables worth a garbage collection by sampling them while compaction is idle.
//!
//! SSTable statistics give the number of tombstones, but not how many bytes are shadowed by tombstones
//! elsewhere or belong to expired cells. The sampler therefore reads entries at evenly spread byte offsets
//! and computes how much a collection would keep ([`super::garbage`]). Data overwritten by values of the same
//! size does not count; that is left to the table's compaction strategy.
//!
//! The engine has no clock, so sampling is throttled in idle rounds: calls of [`Engine::maintenance`] that
//! find no compaction, after which the caller waits.

use super::Engine;
use super::garbage::{EntryRef, collect, load_range_tombstones, remaining_bytes, remove_dropped};
use super::read::lookup;
use super::table::LsmTable;
use crate::compaction::purge::PurgeRule;
use crate::compaction::windows::purge_delay;
use crate::compaction::{CompactionPlan, CompactionReason};
use crate::cursor::Cursor;
use crate::error::EngineError;
use crate::options::ReadMode;
use crate::range_filter::RangeFilter;
use crate::sstable::{BlockReadMode, SsTable, SstCursor};
use dunlin_types::Micros;
use dunlin_types::schema::TimeWindow;
use std::sync::Arc;

/// Maximum number of blocks sampled per SSTable.
const BLOCKS_MAX: u64 = 32;
/// Maximum number of entries sampled per block.
const ENTRIES_MAX: usize = 8;
/// Number of record bytes after which sampling of an SSTable stops early.
const BYTES_MAX: u64 = 16 << 20;
/// Throttle rate: after a sample, the sampler skips one idle maintenance call per this many bytes read.
const BYTES_PER_ROUND: u64 = 256 << 10;
/// Percentage of an SSTable in a time window that must be freed, if it is rewritten before it can be purged.
const TRIM_PERCENT: u64 = 50;
/// 2^64 divided by the golden ratio: any run of its multiples is evenly spread over the range of `u64`.
const GOLDEN_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// Estimated share of an SSTable that is deleted or expired data.
#[derive(Default)]
struct GarbageEstimate {
    /// Percentage of the SSTable that rewriting it would free now.
    collectable: u64,
    /// Percentage of the SSTable that rewriting it would free after a memtable flush.
    after_flush: u64,
    bytes_read: u64,
}

impl Engine {
    /// Samples at most one SSTable for deleted and expired data. If there is enough, starts a rewrite of that
    /// SSTable, or a flush that must come first. Returns whether it started anything.
    pub(super) fn sample_garbage(&self) -> Result<bool, EngineError> {
        // Held until the job has started: there is only one garbage collection at a time.
        let Some(mut sampler) = self.sampler.try_lock() else { return Ok(false) };
        if self.jobs.lock().any(|job| job.has_reason(CompactionReason::GarbageCollection)) {
            return Ok(false);
        }

        let Some((id, sequence)) = sampler.next(&self.tables.load(), &self.log) else { return Ok(false) };
        let Ok(table) = self.table(id) else { return Ok(false) };
        let Some((_, sstable)) = find(&table, sequence).filter(|(_, s)| !s.is_corrupt()) else {
            return Ok(false);
        };

        let (rule, threshold) =
            rule_and_threshold(&table, &sstable, self.options.compaction.purge_percent.max(1));
        // Corruption found while sampling is logged and reported in the same way as for a read.
        let Ok(estimate) = estimate(&table, &sstable, rule, sampler.samples) else { return Ok(false) };
        sampler.samples += BLOCKS_MAX;
        sampler.throttle = estimate.bytes_read / BYTES_PER_ROUND;

        if estimate.collectable < threshold {
            return Ok(estimate.after_flush >= threshold && table.freeze(&self.log));
        }

        // Make the next pass revisit this table, even if the job cannot start or fails.
        sampler.sampled.remove(&id);
        let mut jobs = self.jobs.lock();
        let busy = jobs.ingesting.contains(&id) || jobs.reserved(id).contains(&sequence);
        // Look the SSTable up again under the lock: a compaction may have moved or replaced it during
        // sampling.
        let Some((output_level, _)) =
            find(&table, sequence).filter(|_| !busy && self.check_not_dropped(&table).is_ok())
        else {
            return Ok(false);
        };

        let choice = CompactionPlan::rewrite([sequence], output_level, CompactionReason::GarbageCollection);
        Ok(self.start_compaction(&mut jobs, &table, &choice)?.is_some())
    }
}

fn find(table: &LsmTable, sequence: u64) -> Option<(u8, Arc<SsTable>)> {
    table.state().sstables.iter().find(|(_, s)| s.sequence == sequence).map(|(level, s)| (level, s.clone()))
}

/// Returns the rule by which to estimate an SSTable's garbage, and the percentage at which to collect that. An SSTable in a
/// time window that will be purged whole is rewritten only if trimming halves it.
fn rule_and_threshold(table: &LsmTable, sstable: &SsTable, percent: u64) -> (Option<Arc<PurgeRule>>, u64) {
    let rule = table.purge_rule();
    let Some((own, window)) = rule.as_ref().zip(table.strategy().window()) else { return (rule, percent) };
    let earliest = own.sstable_horizon(sstable.tokens(), true).unwrap_or_default();
    let latest = own.latest_horizon(sstable.tokens()).unwrap_or_default();
    if !is_left_to_expire(sstable, window, earliest, latest) {
        (rule, percent)
    } else if is_left_to_expire(sstable, window, own.trim_time, own.trim_time) {
        (None, percent)
    } else {
        (Some(Arc::new(PurgeRule::trimming(own.trim_time))), percent.max(TRIM_PERCENT))
    }
}

/// Returns whether more of an SSTable in a time window is about to expire, so that removing a part now would be wasted.
/// A few entries with a much longer TTL do not keep the others. Depending on the token, what was dead before a time
/// from `earliest` to `latest` may be removed.
fn is_left_to_expire(sstable: &SsTable, window: TimeWindow, earliest: Micros, latest: Micros) -> bool {
    let statistics = &sstable.statistics;
    let first = statistics.dead_at_min.max(statistics.written_min);
    let last = statistics.dead_at_max.max(statistics.written_max);
    let delay = purge_delay(window);
    statistics.dead_or_expiring > statistics.entries / 2
        && earliest <= last
        && (latest.before(delay) < first || last.before(delay) < latest)
}

/// Estimates an SSTable's share of deleted and expired data by sampling blocks, each with a probability
/// proportional to its size on disk.
fn estimate(
    table: &LsmTable,
    sstable: &Arc<SsTable>,
    rule: Option<Arc<PurgeRule>>,
    first_sample: u64,
) -> Result<GarbageEstimate, EngineError> {
    let state = table.state();
    let mut sum = GarbageEstimate::default();
    let mut blocks = 0;
    let mut filter = RangeFilter::default();
    while blocks < BLOCKS_MAX && sum.bytes_read < BYTES_MAX {
        let (from, last) = sstable.block_at((first_sample + blocks).wrapping_mul(GOLDEN_STEP))?;
        let mut cursor =
            SstCursor::new(sstable.clone(), from, last, BlockReadMode::Cached(ReadMode::Background));
        let mut entries = 0;
        let mut bytes = 0;
        let mut kept = 0;
        let mut kept_after_flush = 0;
        while entries < ENTRIES_MAX && cursor.advance()? {
            let entry = EntryRef { token: cursor.token(), key: cursor.key(), record: cursor.record() };
            let size = entry.key.len() + entry.record.len();
            load_range_tombstones(&state, &mut filter, entry.token, entry.key);

            let mut needed =
                match filter.apply(entry.key, entry.record)?.map(|record| EntryRef { record, ..entry }) {
                    Some(left) => {
                        let decision = collect(&state, sstable.sequence, rule.as_deref(), left)?;
                        let is_input = |sequence| sequence == sstable.sequence;
                        remove_dropped(&state, is_input, &state.dropped_columns, left, decision)?
                            .bytes(left)
                            .min(size)
                    }
                    None => 0,
                };
            kept += needed;

            // The memtables may delete more, but only a flush lets a garbage collection use that.
            if state.with_memtable_entries(entry.token, |all| !all.is_empty()) {
                needed = needed.min(match lookup(&state, entry.token, entry.key, ReadMode::Background)?.0 {
                    Some(record) => remaining_bytes(rule.as_deref(), EntryRef { record: &record, ..entry })?,
                    None => 0,
                });
            }

            kept_after_flush += needed;
            bytes += size;
            entries += 1;
        }

        let percent_freed = |kept: usize| (bytes - kept) as u64 * 100 / (bytes as u64).max(1);
        sum.collectable += percent_freed(kept);
        sum.after_flush += percent_freed(kept_after_flush);
        sum.bytes_read += bytes as u64;
        blocks += 1;
    }

    Ok(GarbageEstimate {
        collectable: sum.collectable / blocks,
        after_flush: sum.after_flush / blocks,
        ..sum
    })
}
