//! The initiator's comparison of Merkle roots with a peer, which starts the exchange of the ranges that differ and
//! records the repair times.

use super::initiator::{
    Exchange, ExchangePeer, LackingHandler, RangeDiff, RangeDiffBatch, RangeRepairResult, RepairError,
    RepairOutcome,
};
use super::repairer::{ExchangeParams, PairOutcome, Repairer};
use super::respond::{RepairClusterInfo, record_ended};
use crate::merkle::tree::{LEAF_RECORDS, LEAVES_LOG2_MAX, RecordHasher};
use dunlin_peers::message::repair::{
    DifferingRange, EndedRanges, LISTED_MAX, ROOTS_MAX, RangeRoot, RepairPurpose, RepairRequest,
    RepairResponse,
};
use dunlin_ranges::RangeEvent;
use dunlin_ranges::horizon::RestoredTableTimes;
use dunlin_ranges::purge::{ExchangeId, ExchangeRole};
use dunlin_types::{HostId, Micros, TokenRange};
use std::sync::atomic::Ordering;

/// Maximum number of attempts at an exchange while the peer is overloaded.
const TRIES_MAX: u32 = 4;

/// The peer's response to a comparison of Merkle roots.
pub(super) struct RootsComparison {
    pub(super) compared: usize,
    pub(super) differing: Vec<DifferingRange>,
    pub(super) needs_resync: Vec<u32>,
    pub(super) snapshot: Option<RestoredTableTimes>,
    /// Time of the peer's last restore of the table; zero if there was none.
    pub(super) restored: Micros,
    /// Identifies the peer's process.
    run: u64,
}

impl Repairer {
    /// Compares the Merkle roots of `ranges` with a peer and exchanges the ranges that differ. Calls
    /// `finished` for each completed range. For `lacking`, see [`Exchange::lacking`].
    pub(crate) async fn compare(
        &self,
        params: ExchangeParams,
        ranges: &[TokenRange],
        lacking: Option<&dyn LackingHandler>,
        finished: &mut (dyn FnMut(RangeRepairResult) + Send),
    ) -> Result<PairOutcome, RepairError> {
        let (total, last) = self.compare_unended(params, ranges, lacking, finished).await?;
        self.end(params.host, params.purpose, Vec::from_iter(last)).await?;
        Ok(total)
    }

    /// Like [`Repairer::compare`], but returns the ranges of the last request without ending their exchange. The
    /// comparison has succeeded only once the caller has passed them to [`Repairer::end`].
    pub(super) async fn compare_unended(
        &self,
        params: ExchangeParams,
        ranges: &[TokenRange],
        lacking: Option<&dyn LackingHandler>,
        finished: &mut (dyn FnMut(RangeRepairResult) + Send),
    ) -> Result<(PairOutcome, Option<EndedRanges>), RepairError> {
        let hasher = RecordHasher::new(self.partitioner()?);
        let exchange = ExchangeId {
            peer: params.host,
            side: ExchangeRole::Initiator,
            number: self.core.runtime.random(),
        };
        let mut total = PairOutcome::default();
        let mut last = None;
        let usable = self.usable_ranges(params, ranges);
        total.ranges_needing_resync = (ranges.len() - usable.len()) as u64;

        let mut rest = &usable[..];
        let mut window = ROOTS_MAX;
        while !rest.is_empty() {
            let (roots, sizes) = self.read_roots(&hasher, params, exchange, rest, window).await?;
            let RootsComparison { compared, differing, needs_resync, run, .. } =
                self.compare_roots(params, exchange.number, roots.clone()).await?;
            let (compared, later) = rest.split_at(compared);

            let mut ended = Vec::new();
            let mut differ = Vec::new();
            for (index, &range) in (0u32..).zip(compared) {
                let done = RangeRepairResult::new(range, needs_resync.contains(&index));
                if done.needs_resync && !self.allows_stale_peer(params) {
                    total.ranges_needing_resync += 1;
                } else if let Some(theirs) = differing.iter().find(|d| d.index == index).copied() {
                    let records = sizes[index as usize].max(estimated_records(theirs.leaves_log2));
                    differ.push((records, RangeDiff { mine: roots[index as usize], theirs, done }));
                } else {
                    total.ranges += 1;
                    ended.push(range);
                    finished(done);
                }
            }

            let mut result = Ok(());
            let mut differ = differ.into_iter();
            while result.is_ok()
                && let Some(mut batch) = next_batch(&mut differ)
            {
                result = self.exchange(&hasher, params, lacking, &mut batch).await;
                for RangeDiff { done, .. } in batch.0.into_values().filter(|_| result.is_ok()) {
                    total.ranges += 1;
                    self.count(params.purpose, done.outcome, &mut total);
                    // If the peer rejected records, the replicas are not equal and the range does not count
                    // as repaired.
                    if done.outcome.records_rejected == 0 {
                        ended.push(done.range);
                    }
                    finished(done);
                }
            }

            let ended = EndedRanges { table: params.table, exchange: exchange.number, run, ranges: ended };
            if result.is_ok() && later.is_empty() {
                last = Some(ended);
            } else {
                // Record the ranges that did complete, even if a later batch failed.
                self.end(params.host, params.purpose, vec![ended]).await?;
            }
            result?;
            rest = later;
            window = 2 * compared.len();
        }

        debug_assert_eq!(
            total.ranges + total.ranges_needing_resync,
            ranges.len() as u64,
            "a range was skipped"
        );
        Ok((total, last))
    }

    /// Invariant R2: leaves out the lost ranges if this replica is a source in the exchange. It may still have a value
    /// there whose tombstone it lost.
    fn usable_ranges(&self, params: ExchangeParams, ranges: &[TokenRange]) -> Vec<TokenRange> {
        let is_source = matches!(
            params.purpose,
            RepairPurpose::Repair | RepairPurpose::Handover | RepairPurpose::Preview
        );
        let is_usable = |range: &TokenRange| {
            !is_source || self.core.local.store.check_readable(params.table, *range).is_ok()
        };
        ranges.iter().copied().filter(is_usable).collect()
    }

    /// Returns whether an exchange includes the ranges in which the peer has lost data. Paxos state there may hold
    /// proposals that were superseded and purged.
    fn allows_stale_peer(&self, params: ExchangeParams) -> bool {
        params.purpose.allows_stale_responder() && !self.core.views.peek().is_paxos_table(params.table)
    }

    /// Computes the Merkle roots of as many leading `ranges` as fit in one request. Also returns the
    /// estimated number of records in each. Stops after `window` ranges: a peer that must read its data compares only a
    /// few for each request, so computing all other roots every time would be quadratic.
    async fn read_roots(
        &self,
        hasher: &RecordHasher,
        params: ExchangeParams,
        exchange: ExchangeId,
        ranges: &[TokenRange],
        window: usize,
    ) -> Result<(Vec<RangeRoot>, Vec<u64>), RepairError> {
        let mut started = Vec::new();
        let now = self.reader.repair_time(params.purpose);
        for &range in ranges.iter().take(window.min(ROOTS_MAX)) {
            let horizon = self.core.node.ranges.horizon(params.table, range);
            // Invariant R8: record the start time before reading the tree, so that the tree includes every tombstone
            // that the repair time will cover. The next request starts the ranges again that do not fit in this one.
            if let Some(now) = now {
                self.core.node.ranges.apply(params.table, RangeEvent::ExchangeStarted(range, exchange, now));
            }
            started.push((range, horizon));
        }

        let roots = self.reader.roots(hasher, params.table, &started, params.purpose, exchange).await?;
        let sized = started.into_iter().zip(roots).map(|((range, horizon), (root, leaves_log2))| {
            (RangeRoot { range, horizon, root: Some(root) }, estimated_records(leaves_log2))
        });
        Ok(sized.unzip())
    }

    /// Completes the exchanges of some tables with `peer`, and records the repair times of a repair on both sides.
    /// Each receiving side fsyncs first, because a record is not sent to a replica that has it only in memory.
    pub(super) async fn end(
        &self,
        peer: HostId,
        purpose: RepairPurpose,
        mut tables: Vec<EndedRanges>,
    ) -> Result<(), RepairError> {
        tables.retain(|ended| !ended.ranges.is_empty());
        if tables.is_empty() {
            return Ok(());
        }

        if purpose.pulls() {
            // Invariant S5: this also waits for the writes that were in progress during the exchange.
            self.core.local.store.sync().await?;
        }
        if !purpose.pushes() {
            return Ok(());
        }

        if purpose == RepairPurpose::Repair {
            for ended in &tables {
                self.reader.save_horizons(ended.table).await.map_err(RepairError::Rejected)?;
            }
            // Invariant R1: tombstones are purged on the basis of this repair, so a later rollback of either side to
            // before it must be detectable.
            if !self.core.views.peer_sync().exchange_progress(peer).await {
                return Err(RepairError::Unreachable(
                    "cannot exchange commit log positions and schemas with the peer".to_owned(),
                ));
            }
        }

        match self.peer(peer).request(RepairRequest::Ended { tables: tables.clone() }).await? {
            RepairResponse::Acknowledged => {
                record_ended(&self.reader, peer, ExchangeRole::Initiator, tables).await;
                Ok(())
            }
            _ => Err(RepairError::Protocol("wrong response type for Ended")),
        }
    }

    /// Sends Merkle roots to the peer and returns its comparison, retrying while the peer is overloaded.
    pub(super) async fn compare_roots(
        &self,
        params: ExchangeParams,
        exchange: u64,
        roots: Vec<RangeRoot>,
    ) -> Result<RootsComparison, RepairError> {
        let ExchangeParams { table, layout, purpose, .. } = params;
        let peer = self.peer(params.host);
        for attempt in 1.. {
            let request = RepairRequest::Roots { layout, table, purpose, exchange, ranges: roots.clone() };
            match peer.request(request).await {
                Ok(RepairResponse::Differ { compared, differing, needs_resync, snapshot, restores, run })
                    if (1..=roots.len()).contains(&(compared as usize)) =>
                {
                    self.core
                        .node
                        .ranges
                        .apply(table, RangeEvent::AllRestored(&restores.common, self.reader.now().as_ref()));
                    if !restores.common.is_empty() {
                        self.core.node.ranges.request_save();
                    }

                    return Ok(RootsComparison {
                        compared: compared as usize,
                        differing,
                        needs_resync,
                        snapshot,
                        restored: restores.own,
                        run,
                    });
                }
                Ok(_) => return Err(RepairError::Protocol("invalid response to Roots")),
                Err(error) => self.back_off(attempt, error).await?,
            }
        }
        unreachable!("the last attempt always returns")
    }

    async fn exchange(
        &self,
        hasher: &RecordHasher,
        params: ExchangeParams,
        lacking: Option<&dyn LackingHandler>,
        batch: &mut RangeDiffBatch,
    ) -> Result<(), RepairError> {
        let peer = self.exchange_peer(params);
        let ExchangeParams { table, purpose, .. } = params;
        let exchange = Exchange {
            reader: &self.reader,
            hasher,
            peer: &peer,
            host: params.host,
            is_higher: self.core.me() > params.host,
            table,
            purpose,
            is_clustered: self.is_clustered(table),
            lacking,
        };

        for (first, RangeDiff { theirs, done, .. }) in &batch.0 {
            if purpose == RepairPurpose::Repair && self.core.views.adopts_horizons(table, *first) {
                self.reader.adopt_horizon(table, done.range, theirs.horizon);
            }
        }

        for attempt in 1.. {
            // Reset the counters, so that a retry does not count records twice.
            for RangeDiff { theirs, done, .. } in batch.0.values_mut() {
                *done = RangeRepairResult {
                    purged: theirs.purged,
                    ..RangeRepairResult::new(done.range, done.needs_resync)
                };
            }
            match exchange.run(batch).await {
                Ok(()) => break,
                Err(error) => self.back_off(attempt, error).await?,
            }
        }

        for RangeDiff { done, .. } in batch.0.values() {
            let RepairOutcome { records_sent, records_received, .. } = done.outcome;
            self.core.runtime.event("repair_exchange", table.0, records_sent.max(records_received));
        }
        Ok(())
    }

    /// Pauses before the next attempt, or returns `error` if there is to be none.
    async fn back_off(&self, attempt: u32, error: RepairError) -> Result<(), RepairError> {
        if attempt >= TRIES_MAX || !error.is_transient() {
            return Err(error);
        }
        self.core.runtime.sleep(self.core.node.config.repair.retry_pause * attempt).await;
        Ok(())
    }

    /// Adds the outcome of a differing range to `total` and to the statistics.
    fn count(&self, purpose: RepairPurpose, outcome: RepairOutcome, total: &mut PairOutcome) {
        // Only the horizons or the labels differed.
        if matches!(purpose, RepairPurpose::Repair | RepairPurpose::Preview) && outcome.leaves_differing == 0
        {
            return;
        }
        total.ranges_differing += 1;
        total.outcome.add(outcome);
        self.stats.ranges_differing.fetch_add(1, Ordering::Relaxed);
        self.stats.records_sent.fetch_add(outcome.records_sent, Ordering::Relaxed);
        self.stats.records_received.fetch_add(outcome.records_received, Ordering::Relaxed);
        self.stats.bytes.fetch_add(outcome.bytes, Ordering::Relaxed);
    }
}

/// Takes the next batch of ranges to exchange together: at least one, and in total about as many records as
/// fit in one message.
fn next_batch(differ: &mut impl Iterator<Item = (u64, RangeDiff)>) -> Option<RangeDiffBatch> {
    let mut batch = RangeDiffBatch::default();
    let mut size = 0;
    while size < LISTED_MAX as u64
        && let Some((records, differs)) = differ.next()
    {
        size += records;
        batch.0.insert(differs.done.range.first, differs);
    }
    Some(batch).filter(|batch| !batch.0.is_empty())
}

/// Estimates the number of records in a tree with `2^leaves_log2` leaves.
fn estimated_records(leaves_log2: u8) -> u64 {
    LEAF_RECORDS << leaves_log2.min(LEAVES_LOG2_MAX)
}
