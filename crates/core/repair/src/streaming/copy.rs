//! The receiver's side of a copy: chooses a source for each gained range, and divides the ranges into runs.

use super::GainedRange;
use super::copy_run::{TableCopy, VnodeCopy, share};
use super::labels::{CopiedTrees, LabelCopy};
use super::progress::Transfer;
use crate::exchange::initiator::RepairError;
use dunlin_peers::message::repair::ROOTS_MAX;
use dunlin_peers::store::StoreError;
use dunlin_peers::view::View;
use dunlin_types::runtime::boxed;
use dunlin_types::{HostId, MonoTime, TableId, Token, TokenRange, TokenRanges};
use futures::stream::StreamExt;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Number of concurrent runs. Each has one open file.
const RUNS_MAX: usize = 4;
/// Minimum number of pages for which a table gets another run.
const RUN_PAGES_MIN: u64 = 16;
/// Number of failed passes after which a distant source is preferred to a near one.
const NEAR_TRIES_MAX: u32 = 3;
/// Minimum time for which a failing relay is tried. It may not have begun to stream yet.
const RELAY_TRIED_FOR: Duration = Duration::from_secs(10);

/// The consecutive passes in which a source has failed.
#[derive(Clone, Copy)]
struct SourceFailures {
    passes: u32,
    since: MonoTime,
}

/// The copy of the ranges that this node gains in one layout.
pub(super) struct RangeCopier<'a> {
    transfer: &'a Transfer<'a>,
    /// Estimated size of each range, by its table and first token.
    sizes: BTreeMap<(TableId, Token), u64>,
    /// Ranges that are left to an exchange, because this node has most of their data already.
    stored: BTreeSet<(TableId, Token)>,
    failures: BTreeMap<HostId, SourceFailures>,
    /// Sources that have failed in the current pass.
    failed: Mutex<BTreeSet<HostId>>,
    trees: CopiedTrees,
}

/// Returns whether an error of the local store ends a transfer, because another source would not help.
pub(super) fn is_fatal(error: &StoreError) -> bool {
    matches!(error, StoreError::ReadOnly(_) | StoreError::Stopping | StoreError::DiskFull(_))
}

impl<'a> RangeCopier<'a> {
    pub(super) fn new(transfer: &'a Transfer<'a>) -> RangeCopier<'a> {
        let (sizes, stored, failures, failed, trees) = Default::default();
        RangeCopier { transfer, sizes, stored, failures, failed, trees }
    }

    /// Makes one pass over the gained ranges, which are sorted by table and token. Returns those of which nothing is
    /// left to copy.
    pub(super) async fn copy_all(
        &mut self,
        view: &View,
        gains: &[GainedRange],
    ) -> Result<Vec<GainedRange>, StoreError> {
        let (unfinished, _) = self.divide(view, gains);
        if !unfinished.is_empty() {
            let sizes = self.fetch_sizes(view, &unfinished).await;
            let stored = self.find_stored(&unfinished, &sizes).await;
            self.stored.extend(stored);
            self.sizes.extend(sizes);

            let (unfinished, _) = self.divide(view, gains);
            let left = self.report_left(&unfinished);
            if left > 0 {
                // The sources may still store much that was overwritten.
                let space = self.transfer.core.local.store.check_space(left / 2).await;
                space.or_else(|error| if is_fatal(&error) { Err(error) } else { Ok(()) })?;
            }

            // Invariant R3: unless the ranges are saved as held, a restart takes the copied files for old data.
            self.transfer.core.node.ranges.saved().await;
            let tables = self.plan(view, unfinished);
            self.copy_tables(&tables).await?;
            // The rest of an unfinished vnode may come from another source.
            self.trees.get_mut().clear();
            self.count_failures(tables.values().flatten().map(|vnode| vnode.source));
        }

        let (unfinished, finished) = self.divide(view, gains);
        self.report_left(&unfinished);
        Ok(finished)
    }

    /// Returns the ranges that are still to be copied, each with its missing tokens, and the other ranges.
    fn divide(
        &self,
        view: &View,
        gains: &[GainedRange],
    ) -> (Vec<(GainedRange, TokenRanges)>, Vec<GainedRange>) {
        let Transfer { repairer, core, layout, lost, .. } = *self.transfer;
        let mut unfinished = Vec::new();
        let mut finished = Vec::new();
        for gains in gains.chunk_by(|a, b| a.table == b.table) {
            let pulled = repairer.streams.pulled(core, layout, gains[0].table);
            for gain in gains {
                // A continuing owner has most of the data.
                let is_copied = !view.is_paxos_table(gain.table)
                    && !view.is_read_from(gain.table, gain.range.first, view.me)
                    && !self.stored.contains(&(gain.table, gain.range.first))
                    && gain.owners.iter().any(|owner| !lost.contains(owner));

                let missing = pulled.missing(gain.range);
                if is_copied && !missing.is_empty() {
                    unfinished.push((gain.clone(), missing));
                } else {
                    finished.push(gain.clone());
                }
            }
        }
        (unfinished, finished)
    }

    /// Reports and returns the estimated size of the missing tokens.
    fn report_left(&self, unfinished: &[(GainedRange, TokenRanges)]) -> u64 {
        let mut left = 0u64;
        for (gain, missing) in unfinished {
            let size = self.sizes.get(&(gain.table, gain.range.first)).copied().unwrap_or(0);
            left = left.saturating_add(missing.iter().map(|part| share(size, *part, gain.range)).sum());
        }
        self.transfer.report(|progress| progress.bytes_left = left);
        left
    }

    fn table_copy(&self, table: TableId) -> TableCopy<'_> {
        let labels = LabelCopy { transfer: self.transfer, table, trees: &self.trees };
        TableCopy { transfer: self.transfer, table, failed: &self.failed, labels }
    }

    /// Asks old owners for the sizes that are not known yet.
    async fn fetch_sizes(
        &self,
        view: &View,
        unfinished: &[(GainedRange, TokenRanges)],
    ) -> BTreeMap<(TableId, Token), u64> {
        let mut asked: BTreeMap<(TableId, HostId), Vec<TokenRange>> = BTreeMap::new();
        for (gain, _) in unfinished {
            if !self.sizes.contains_key(&(gain.table, gain.range.first))
                && let Some(owner) = self.best_owner(view, gain, &BTreeMap::new())
            {
                asked.entry((gain.table, owner)).or_default().push(gain.range);
            }
        }

        let mut calls = Vec::new();
        for ((table, owner), ranges) in asked {
            for part in ranges.chunks(ROOTS_MAX) {
                let call = self.table_copy(table).gather(owner, part.to_vec(), Vec::new());
                calls.push(boxed(async move { (table, call.await) }));
            }
        }

        let mut calls = futures::stream::iter(calls).buffer_unordered(RUNS_MAX);
        let mut sizes = BTreeMap::new();
        while let Some((table, gathered)) = calls.next().await {
            let found = gathered.unwrap_or_default().sizes;
            sizes.extend(found.into_iter().map(|(first, size)| ((table, first), size)));
        }
        sizes
    }

    /// Returns the ranges with one of `sizes` of which this node stores at least half before their copy has begun, as
    /// after a copy for a layout that was replaced. Less than a page is cheaper to copy than to compare.
    async fn find_stored(
        &self,
        unfinished: &[(GainedRange, TokenRanges)],
        sizes: &BTreeMap<(TableId, Token), u64>,
    ) -> Vec<(TableId, Token)> {
        let core = self.transfer.core;
        let mut found = Vec::new();
        for (gain, missing) in unfinished {
            let key = (gain.table, gain.range.first);
            let size = sizes.get(&key).copied().unwrap_or(0);
            if size >= core.node.config.repair.stream_page_bytes as u64
                && missing.first() == Some(&gain.range)
            {
                let stored = core.local.store.stored_bytes(gain.table, vec![gain.range]).await;
                if stored.is_ok_and(|stored| stored.iter().sum::<u64>() >= size / 2) {
                    found.push(key);
                }
            }
        }
        found
    }

    /// Returns the old owners of a range that can be pulled from.
    fn live_owners(&self, view: &View, gain: &GainedRange) -> Vec<HostId> {
        let is_live = |owner: &HostId| view.is_alive(*owner) && !self.transfer.lost.contains(owner);
        gain.owners.iter().copied().filter(is_live).collect()
    }

    /// Returns the old owner to copy a range from: one that works, is near, and has been `assigned` few ranges.
    fn best_owner(
        &self,
        view: &View,
        gain: &GainedRange,
        assigned: &BTreeMap<HostId, usize>,
    ) -> Option<HostId> {
        let mut owners = self.live_owners(view, gain);
        owners.retain(|owner| !self.failed.lock().contains(owner));
        owners.into_iter().min_by_key(|owner| {
            let passes = self.failures.get(owner).map_or(0, |failures| failures.passes);
            let is_far = view.far_center(*owner).is_some();
            (passes / NEAR_TRIES_MAX, is_far, passes, assigned.get(owner).copied())
        })
    }

    /// Returns whether a relay is worth waiting for. One that has restarted after its transfer may not know any more
    /// which ranges it has.
    fn is_usable(&self, view: &View, relay: HostId) -> bool {
        let now = self.transfer.core.runtime.mono();
        let is_recent = |failures: &SourceFailures| {
            failures.passes < NEAR_TRIES_MAX || now.since(failures.since) < RELAY_TRIED_FOR
        };
        view.is_alive(relay) && self.failures.get(&relay).is_none_or(is_recent)
    }

    /// Gives each range a source, and groups the ranges by table. Those from old owners come first, because other
    /// nodes may be waiting for them.
    fn plan(
        &self,
        view: &View,
        unfinished: Vec<(GainedRange, TokenRanges)>,
    ) -> BTreeMap<(bool, TableId), Vec<VnodeCopy>> {
        let mut tables: BTreeMap<(bool, TableId), Vec<VnodeCopy>> = BTreeMap::new();
        let mut assigned: BTreeMap<HostId, usize> = BTreeMap::new();
        for (gain, missing) in unfinished {
            let Some(&size) = self.sizes.get(&(gain.table, gain.range.first)) else { continue };
            let relay = gain.relay.filter(|relay| self.is_usable(view, *relay));
            let Some(source) = relay.or_else(|| self.best_owner(view, &gain, &assigned)) else { continue };
            *assigned.entry(source).or_default() += 1;
            let is_relayed = relay.is_some();
            let mut with = self.live_owners(view, &gain);
            with.retain(|owner| !is_relayed && *owner != source);
            let vnode = VnodeCopy { range: gain.range, missing, size, source, with, is_relayed };
            tables.entry((is_relayed, gain.table)).or_default().push(vnode);
        }
        tables
    }

    /// Copies each table in runs of consecutive vnodes, so that the files of different runs do not overlap.
    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    async fn copy_tables(
        &self,
        tables: &BTreeMap<(bool, TableId), Vec<VnodeCopy>>,
    ) -> Result<(), StoreError> {
        let run_bytes = RUN_PAGES_MIN * self.transfer.core.node.config.repair.stream_page_bytes as u64;
        let mut runs = Vec::new();
        for ((_, table), vnodes) in tables {
            let bytes = vnodes.iter().map(|vnode| vnode.size).fold(0, u64::saturating_add);
            let count = (bytes / run_bytes).clamp(1, RUNS_MAX as u64) as usize;
            for run in vnodes.chunks(vnodes.len().div_ceil(count)) {
                runs.push(boxed(self.table_copy(*table).run(run)));
            }
        }

        let mut runs = futures::stream::iter(runs).buffer_unordered(RUNS_MAX);
        while let Some(result) = runs.next().await {
            match result {
                Err(RepairError::Store(error)) if is_fatal(&error) => return Err(error),
                Err(RepairError::Store(error)) => self.transfer.failed(None, &error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Ends a pass that has used `sources`.
    fn count_failures(&mut self, sources: impl Iterator<Item = HostId>) {
        let failed = std::mem::take(self.failed.get_mut());
        for source in sources.filter(|source| !failed.contains(source)) {
            self.failures.remove(&source);
        }
        let since = self.transfer.core.runtime.mono();
        for source in failed {
            self.failures.entry(source).or_insert(SourceFailures { passes: 0, since }).passes += 1;
        }
    }
}
