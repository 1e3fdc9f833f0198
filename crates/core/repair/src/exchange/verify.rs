//! Rolling verification: reads every cached Merkle tree leaf again within `verify_interval`.
//!
//! Trees survive restarts, so repair never reads data on which the replicas agree. Without verification, corruption
//! of such data or a wrong leaf would go unnoticed, and tombstones would be purged on the strength of that leaf.
//! A leaf that was written to has no sum to check. Its label is reset to its sum, which the next repair compares.
//!
//! The leaves of a tree fall due one after another, at times that follow from the wall clock alone. A tree only
//! records up to which time it has kept to that schedule, and checkpoints save that time.

use super::repairer::Repairer;
use crate::merkle::leaf::LeafRead;
use crate::merkle::leaf_scan::LeafScan;
use crate::merkle::tree::{RecordHasher, slice};
use crate::merkle::tree_cache::TreeReadPlan;
use dunlin_peers::store::StoreError;
use dunlin_ranges::RangeEvent;
use dunlin_types::{Micros, TableId, TokenRange};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Shortest pause between two checks for due leaves.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Longest pause between two checks for due leaves.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Time after which a write that a read has seen has also reached its leaf.
const WRITES_SETTLE: Duration = Duration::from_secs(1);

impl Repairer {
    /// Runs the rolling verification of the Merkle trees until the future is dropped. Returns at once if it is
    /// disabled.
    pub async fn verify_trees(self: Arc<Self>) {
        let interval = self.core.node.config.repair.verify_interval;
        if interval.is_zero() {
            return;
        }

        // A tenth of the interval is left for the pauses and the reads.
        let period_us = u64::try_from((interval - interval / 10).as_micros()).unwrap_or(u64::MAX).max(1);
        loop {
            self.core.runtime.sleep((interval / 100).clamp(PAUSE_MIN, PAUSE_MAX)).await;
            let Ok(hasher) = self.partitioner().map(RecordHasher::new) else { continue };
            for table in self.trees().tables() {
                for range in self.trees().ranges(table) {
                    if let Err(error) = self.verify_tree(&hasher, table, range, period_us).await {
                        tracing::debug!(%table, %error, "failed to verify a Merkle tree; will retry");
                    }
                }
                self.core.runtime.yield_now().await;
            }
        }
    }

    /// Verifies the leaves of one tree that have fallen due since the last call.
    async fn verify_tree(
        &self,
        hasher: &RecordHasher,
        table: TableId,
        range: TokenRange,
        period_us: u64,
    ) -> Result<(), StoreError> {
        let trees = self.trees();
        let now = self.core.runtime.wall();
        let Some((leaves, since)) = trees.verification(table, range) else { return Ok(()) };
        // The schedule starts now if the tree is new or the clock was set back.
        if Micros(0) < since && since <= now {
            if due_runs(range, leaves, since..now, period_us).next().is_none() {
                return Ok(());
            }
            let horizon = self.core.node.ranges.horizon(table, range);
            let Some(plan) = self.reader.plan_tree(table, range, horizon) else { return Ok(()) };
            for run in due_runs(range, 1 << plan.leaves_log2, since..now, period_us) {
                self.verify_leaves(hasher, &plan, run).await?;
            }
        }
        trees.set_verified(table, range, now);
        Ok(())
    }

    /// Reads a run of leaves, which replaces their cached values, and reports those that were wrong.
    async fn verify_leaves(
        &self,
        hasher: &RecordHasher,
        plan: &TreeReadPlan,
        run: Range<u32>,
    ) -> Result<(), StoreError> {
        let TreeReadPlan { table, range, horizon, leaves_log2, .. } = *plan;
        let mut leaves: Vec<LeafRead> = plan.cached().map(Option::unwrap_or_default).collect();
        let slices = || run.clone().map(|leaf| slice(range, leaves_log2, leaf));
        // Cached chunks would stand in for the records that are to be read.
        for tokens in slices() {
            self.trees().chunks().evict(table, tokens);
        }
        let scanned = LeafScan::new(&self.reader, hasher, plan).run(run.clone(), &mut leaves).await;

        // Sums also change if compactions were allowed to purge more in the meantime.
        let is_comparable = self.core.node.ranges.horizon(table, range) == horizon;
        let differs = |(index, (cached, read)): (usize, (Option<LeafRead>, &LeafRead))| {
            cached.filter(|cached| is_comparable && cached.sum != read.sum).map(|_| index)
        };
        let mut wrong: Vec<usize> = plan.cached().zip(&leaves).enumerate().filter_map(differs).collect();
        wrong.retain(|index| plan.is_current(*index));

        if !wrong.is_empty() {
            // Earlier exchanges may have taken the replicas for equal because of these leaves.
            self.core.node.ranges.apply(table, RangeEvent::Invalidated(&[range]));
            self.core.runtime.sleep(WRITES_SETTLE).await;
            let floor = self.core.node.ranges.floor(table, range);
            let before: Vec<LeafRead> = plan.cached().map(Option::unwrap_or_default).collect();
            wrong.retain(|index| plan.is_current(*index) && !before[*index].may_include_purged(floor));
            self.report_wrong(plan, wrong.len() as u64);
        }

        let counter = match scanned {
            Ok(_) => {
                for tokens in slices() {
                    self.trees().reset_labels(table, tokens);
                }
                &self.stats.leaves_verified
            }
            // The store reports the corrupt file. Repair must not vouch for records that cannot be read.
            Err(StoreError::Corrupt(_)) => {
                for tokens in slices() {
                    self.trees().invalidate_leaf(table, tokens.first);
                }
                &self.stats.leaves_unreadable
            }
            Err(error) => return Err(error),
        };
        counter.fetch_add(run.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    fn report_wrong(&self, plan: &TreeReadPlan, leaves: u64) {
        if leaves > 0 {
            self.stats.leaves_wrong.fetch_add(leaves, Ordering::Relaxed);
            tracing::error!(
                table = self.core.views.peek().name_of_table(plan.table),
                first_token = plan.range.first.signed(),
                leaves,
                "Merkle tree leaves did not match their data and were replaced; the range keeps its tombstones \
                 until it has been repaired again. Check this node's memory and disk"
            );
        }
    }
}

/// Returns the runs of a tree's leaves that fall due during `time`. Each falls due once per period.
fn due_runs(
    range: TokenRange,
    leaves: usize,
    time: Range<Micros>,
    period_us: u64,
) -> impl Iterator<Item = Range<u32>> {
    let leaves = leaves as u128;
    let period = u128::from(period_us);
    // The phase keeps the leaves of different trees from falling due at the same moments.
    let phase = (u128::from(range.first.0) * period) >> 64;
    let passed = |at: Micros| (u128::from(at.0) + phase) * leaves / period;
    let first = passed(time.start) % leaves;
    let end = first + (passed(time.end) - passed(time.start)).min(leaves);
    let index = |leaf: u128| u32::try_from(leaf).unwrap_or(u32::MAX);
    [index(first)..index(end.min(leaves)), 0..index(end.saturating_sub(leaves))]
        .into_iter()
        .filter(|run| !run.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::Token;

    #[test]
    fn every_leaf_falls_due_once_per_period_however_the_time_is_divided() {
        let range = TokenRange { first: Token(u64::MAX / 3), last: Token(u64::MAX) };
        for (leaves, step) in [(1, 7), (8, 1), (8, 333), (64, 1000), (4096, 13)] {
            let mut due = vec![0; leaves];
            for from in (5000..6000).step_by(step) {
                let time = Micros(from)..Micros((from + step as u64).min(6000));
                for leaf in due_runs(range, leaves, time, 1000).flatten() {
                    due[leaf as usize] += 1;
                }
            }
            assert_eq!(due, vec![1; leaves], "{leaves} leaves, steps of {step}");
        }
        let after_downtime = due_runs(range, 8, Micros(1)..Micros(u64::MAX), 1000);
        assert_eq!(after_downtime.flatten().count(), 8);
    }
}
