//! Scans with replica-side filtering; see `docs/decisions/filtering.md`.
//!
//! A scan proceeds in bounded steps. As many replicas as the consistency level requires hash the records of a
//! step, and one of them also filters and counts them. Its result is used only if all digests are equal, which
//! is the replica filtering protection. Otherwise the records are read unfiltered, merged and repaired.

use super::read_repair::ReadRepair;
use super::scan_calls::{StepCall, gather};
use crate::coordinator::{Coordinator, ScanRequest, check_read_level};
use crate::core::count;
use crate::message::ScanReplicaRequest;
use crate::message::scan::{ScanBatch, ScanFilter, ScanOutput, ScanSource, ScanStepRequest};
use crate::quorum::failure::{Failure, FailureCause, corrupt};
use crate::quorum::stale_layout::LayoutRetry;
use crate::quorum::target::RequestTarget;
use crate::view::{ReplicaSet, View};
use dunlin_types::record::{BundleWriter, RawBundle};
use dunlin_types::{
    ClusterError, Consistency, HostId, Key, MonoTime, Position, Record, RecordBytes, RecordPage,
    ScannedRecord, TableDef, Token, TokenRange,
};
use futures::stream::{self, StreamExt};
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Maximum number of sub-ranges scanned concurrently.
const SUB_RANGES_MAX: u32 = 16;
/// Maximum number of partitions that one step repairs concurrently.
const REPAIRS_MAX: usize = 32;

/// The records that each replica has returned for one partition.
type PartitionCopies<'a> = SmallVec<[(HostId, &'a [ScannedRecord]); 3]>;

/// Adjacent vnodes with the same replicas, scanned with one request per replica.
struct ScanSubRange {
    range: TokenRange,
    target: RequestTarget,
}

impl Coordinator {
    /// Reads the next records of a token range. Rows have the guarantees of [`Coordinator::get`], including
    /// read repair. The caller must test them against the filter again. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the level is ANY, the node has not joined a cluster, the table was dropped, or too few
    /// replicas of a sub-range are up or respond in time.
    pub async fn scan(&self, request: ScanRequest) -> Result<ScanBatch, Box<ClusterError>> {
        check_read_level(request.consistency)?;
        let core = &*self.core;
        let limit = request.limit.max(1);
        let deadline = core.runtime.mono().after(request.timeout);
        let page_bytes = core.config.scan_page_bytes;
        let mut start = request.after.as_ref().map_or(request.range.first, |a| a.0.max(request.range.first));
        let mut batch = ScanBatch::default();
        let mut view = core.views.load();
        let mut concurrency = 1;
        let mut layout_retry = LayoutRetry::new(core, deadline);
        loop {
            let sub_ranges = self.sub_ranges(&view, &request, start, concurrency as usize)?;
            let steps = sub_ranges.iter().map(|ScanSubRange { range, target }| {
                let page = ScanReplicaRequest {
                    table: request.table.id,
                    range: *range,
                    after: request.after.clone(),
                    limit: limit - batch.examined,
                    bytes: page_bytes / concurrency,
                };
                ScanExecutor::new(self, target, deadline).step(page, request.filter.as_ref())
            });
            let steps = futures::future::join_all(steps).await;
            // Invariant L2: results count only under the layouts that are still in effect.
            if sub_ranges.iter().any(|sub_range| sub_range.target.is_read_stale(core)) {
                view = core.views.load();
                continue;
            }
            // Results are consumed in ring order and discarded after the first failure, so that the batch has
            // no holes.
            for (ScanSubRange { range, .. }, step) in sub_ranges.iter().zip(steps) {
                debug_assert_eq!(range.first, start, "a batch of a scan has no holes");
                match step {
                    Ok(step) => batch.append(step),
                    Err(failure) => {
                        view = layout_retry
                            .after(&view, failure)
                            .await
                            .map_err(|last| last.into_read_error())?;
                        break;
                    }
                }
                let is_last = range.last >= request.range.last;
                batch.more |= !is_last && (batch.examined >= limit || batch.bytes() > page_bytes as usize);
                if batch.more || is_last {
                    self.count_records(&batch);
                    return Ok(batch);
                }
                start = Token(range.last.0 + 1);
            }
            // The batch is not full yet, so the range is sparse: scan more sub-ranges at once.
            concurrency = (concurrency * 2).min(SUB_RANGES_MAX);
        }
    }

    /// Has the replicas filter up to `limit` rows of `source`, which must be one partition. Returns `None` if they
    /// differ or cannot do so; [`Coordinator::get`] must then read a slice. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the level is ANY, the table was dropped, or too few replicas are up or respond in time.
    pub async fn scan_partition(
        &self,
        table: &TableDef,
        source: ScanSource,
        limit: u32,
        filter: &Arc<ScanFilter>,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<Option<ScanBatch>, Box<ClusterError>> {
        check_read_level(consistency)?;
        let view = self.core.views.load();
        let deadline = self.core.runtime.mono().after(timeout);
        let table = self.table_view(&view, table)?;
        let target = &RequestTarget::of_read(view, table, source.tokens().first, consistency);
        let executor = ScanExecutor::new(self, target, deadline);
        match executor.compare(source, limit, self.core.config.scan_page_bytes, Some(filter)).await {
            Ok(Some(batch)) if !target.is_read_stale(&self.core) => {
                self.count_records(&batch);
                Ok(Some(batch))
            }
            // The read of a slice is retried under the next ring layout.
            Err(failure) if failure.retry.has_newer_layout() || failure.retry.has_lagging_replica() => {
                Ok(None)
            }
            Err(failure) if failure.is_timeout() || matches!(failure.cause, FailureCause::Unavailable) => {
                Err(failure.into_read_error())
            }
            _ => Ok(None),
        }
    }

    /// Returns from one to `max` consecutive sub-ranges of the request, beginning at `first`.
    fn sub_ranges(
        &self,
        view: &Arc<View>,
        request: &ScanRequest,
        mut first: Token,
        max: usize,
    ) -> Result<Vec<ScanSubRange>, Box<ClusterError>> {
        let table = self.table_view(view, &request.table)?;
        let mut sub_ranges: Vec<ScanSubRange> = Vec::new();
        loop {
            let ends = view.layouts.iter().map(|layout| layout.range_of(layout.vnode_of(first)).last);
            let last = ends.fold(request.range.last, Token::min);
            let replicas = view.replicas(&table, first);
            let is_full = sub_ranges.len() == max;
            match sub_ranges.last_mut().filter(|previous| same_owners(&previous.target.replicas, &replicas)) {
                Some(previous) => previous.range.last = last,
                None if is_full => return Ok(sub_ranges),
                None => {
                    let target =
                        RequestTarget::of_read(Arc::clone(view), table.clone(), first, request.consistency);
                    sub_ranges.push(ScanSubRange { range: TokenRange { first, last }, target });
                }
            }
            if last == request.range.last {
                return Ok(sub_ranges);
            }
            first = Token(last.0 + 1);
        }
    }

    pub(super) fn count_records(&self, batch: &ScanBatch) {
        let stats = &self.core.stats;
        stats.scan_records_examined.fetch_add(batch.examined.into(), Ordering::Relaxed);
        stats.scan_records_returned.fetch_add(batch.entries.len() as u64, Ordering::Relaxed);
    }
}

/// One attempt to scan tokens that all have the replicas of `target`.
#[derive(Clone, Copy)]
struct ScanExecutor<'a> {
    coordinator: &'a Coordinator,
    target: &'a RequestTarget,
    started: MonoTime,
    deadline: MonoTime,
}

impl<'a> ScanExecutor<'a> {
    fn new(coordinator: &'a Coordinator, target: &'a RequestTarget, deadline: MonoTime) -> Self {
        ScanExecutor { coordinator, target, started: coordinator.core.runtime.mono(), deadline }
    }

    /// Reads the start of a sub-range: filtered if its replicas agree, and merged otherwise.
    async fn step(
        self,
        page: ScanReplicaRequest,
        filter: Option<&Arc<ScanFilter>>,
    ) -> Result<ScanBatch, Box<Failure>> {
        let source = ScanSource::Tokens { range: page.range, after: page.after.clone() };
        match self.compare(source, page.limit, page.bytes, filter).await? {
            Some(batch) => Ok(batch),
            None => self.merge(page).await,
        }
    }

    /// Returns one replica's result for a step, if enough others have the same digest.
    async fn compare(
        self,
        source: ScanSource,
        records: u32,
        bytes: u32,
        filter: Option<&Arc<ScanFilter>>,
    ) -> Result<Option<ScanBatch>, Box<Failure>> {
        let core = self.coordinator.core();
        if core.runtime.buggify("scan_unfiltered") {
            return Ok(None);
        }
        let records_max =
            if core.runtime.buggify("scan_short_step") { 3 } else { ScanStepRequest::RECORDS_MAX };
        let request = ScanStepRequest {
            table: self.target.table_id(),
            source,
            records: records.clamp(1, records_max),
            bytes: bytes.min(ScanStepRequest::BYTES_MAX),
            output: filter.cloned().map_or(ScanOutput::All, ScanOutput::Filtered),
        };
        // One replica returns the result, and the others its digest.
        let replies = gather(core, std::slice::from_ref(self.target), self.deadline, |assignment| {
            let mut request = request.clone();
            if assignment.with_data.is_empty() {
                request.output = ScanOutput::Digest;
            }
            StepCall { table: Arc::clone(&self.target.table.def), request }
        });
        let replies: Vec<_> = replies.await?.into_iter().map(|(_, _, reply)| reply).collect();
        // Invariant F1: one replica's filter result is used only if all that were read have the same records.
        if replies.windows(2).any(|pair| pair[0].digest != pair[1].digest) {
            count(&core.stats.scan_digest_mismatches);
            core.runtime.event("scan_digest_mismatch", self.target.token.0, 0);
            return Ok(None);
        }
        Ok(replies.into_iter().find_map(|reply| reply.batch))
    }

    /// Reads a page on which replicas differ. Their unfiltered pages are merged, and each partition that differs is
    /// repaired like the result of a read of that partition.
    async fn merge(self, request: ScanReplicaRequest) -> Result<ScanBatch, Box<Failure>> {
        let targets = std::slice::from_ref(self.target);
        let pages = gather(&self.coordinator.core, targets, self.deadline, |_| request.clone()).await?;
        let pages: Vec<_> = pages.into_iter().map(|(host, _, page)| (host, page)).collect();
        let (last, more) = common_end(&pages);
        let end = last.as_ref().map(|(token, key)| (*token, key));
        let mut rest = PartitionCopies::new();
        for (host, RecordPage { entries, .. }) in &pages {
            rest.push((*host, &entries[..entries.partition_point(|e| Some((e.token, &e.key)) <= end)]));
        }
        let (mut entries, mut repairs) = (Vec::new(), Vec::new());
        while let Some((token, prefix, copies)) = self.next_partition(&mut rest) {
            match copies.windows(2).all(|pair| pair[0].1 == pair[1].1) {
                true => entries.extend_from_slice(copies[0].1),
                false => repairs.push(Box::pin(self.reconcile(token, prefix, copies))),
            }
        }
        let mut repairs = stream::iter(repairs).buffered(REPAIRS_MAX);
        while let Some(merged) = repairs.next().await {
            entries.extend(merged?);
        }
        let examined = u32::try_from(entries.len()).unwrap_or(u32::MAX);
        entries.retain(|entry| !Record::is_range_tombstones(entry.record.as_slice()));
        entries.sort_by(|a, b| (a.token, &a.key).cmp(&(b.token, &b.key)));
        Ok(ScanBatch { entries, counted: 0, examined, last, more, ends_partition: false })
    }

    /// Removes the first partition from the replicas' records. Returns it with its token and prefix.
    fn next_partition<'p>(
        self,
        rest: &mut PartitionCopies<'p>,
    ) -> Option<(Token, &'p [u8], PartitionCopies<'p>)> {
        let table = &self.target.table.def;
        let partition =
            |ScannedRecord { token, key, .. }: &'p ScannedRecord| (*token, table.split_key(key.as_bytes()).0);
        let first = rest.iter().filter_map(|(_, records)| records.first()).map(partition).min()?;
        let mut copies = PartitionCopies::new();
        for (host, records) in rest {
            let (copy, later) =
                records.split_at(records.iter().map(partition).take_while(|p| *p == first).count());
            copies.push((*host, copy));
            *records = later;
        }
        Some((first.0, first.1, copies))
    }

    /// Returns the merged records of a partition, after read repair.
    async fn reconcile(
        self,
        token: Token,
        prefix: &[u8],
        copies: PartitionCopies<'_>,
    ) -> Result<Vec<ScannedRecord>, Box<Failure>> {
        let RequestTarget { view, table, level, .. } = self.target;
        let key = Key::new(prefix.to_vec()).map_err(corrupt)?;
        let is_clustered = table.def.is_clustered();
        let target = RequestTarget::of_read(Arc::clone(view), table.clone(), token, *level);
        let mut records = Vec::with_capacity(copies.len());
        for (host, copy) in copies {
            target.replicas.index_of(host).ok_or_else(|| corrupt("token outside the range"))?;
            let whole = |first: &ScannedRecord| {
                if is_clustered { bundle(prefix, copy) } else { first.record.clone() }
            };
            records.push((host, copy.first().map(whole)));
        }
        match ReadRepair::new(self.coordinator, &target, &key, self.started..self.deadline)
            .reconcile(records)
            .await?
        {
            Some(bundle) if is_clustered => unbundle(token, prefix, &bundle),
            merged => {
                Ok(Vec::from_iter(merged.map(|record| ScannedRecord { token, key: key.clone(), record })))
            }
        }
    }
}

/// Returns whether two tokens have the same owners in each ring layout.
fn same_owners(left: &ReplicaSet, right: &ReplicaSet) -> bool {
    let has_same_layouts = |(i, host): (usize, _)| {
        let mut masks = left.layouts.iter().zip(&right.layouts);
        right.index_of(host).is_some_and(|j| masks.all(|(left, right)| left >> i & 1 == right >> j & 1))
    };
    left.hosts.len() == right.hosts.len() && left.hosts.iter().copied().enumerate().all(has_same_layouts)
}

/// Returns the last position for which all pages are complete, and whether more records may follow. A truncated
/// page says nothing about later keys.
fn common_end(pages: &[(HostId, RecordPage)]) -> (Option<Position>, bool) {
    let pages = pages.iter().map(|(_, page)| page);
    match pages.clone().filter(|page| page.more).filter_map(RecordPage::last_position).min() {
        Some(end) => (Some(end), true),
        None => (pages.filter_map(RecordPage::last_position).max(), false),
    }
}

/// Merging bundles applies the range tombstones of each to the rows of the others.
fn bundle(prefix: &[u8], records: &[ScannedRecord]) -> RecordBytes {
    let mut bundle = BundleWriter::new(false);
    for ScannedRecord { key, record, .. } in records {
        bundle.push(&key.as_bytes()[prefix.len()..], record.as_slice());
    }
    RecordBytes::new(bundle.finish(None))
}

fn unbundle(token: Token, prefix: &[u8], bundle: &RecordBytes) -> Result<Vec<ScannedRecord>, Box<Failure>> {
    let members = RawBundle::parse(bundle.as_slice()).map_err(corrupt)?.members;
    let entries = members.into_iter().map(|(suffix, record)| {
        let key = Key::new([prefix, suffix].concat()).map_err(corrupt)?;
        Ok(ScannedRecord { token, key, record: RecordBytes::new(bundle.bytes().slice_ref(record)) })
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_page_ends_with_the_first_truncated_one() {
        let at = |token| Some((Token(token), Key::new("k").unwrap()));
        let page = |token, more| (HostId::NONE, RecordPage { entries: Vec::new(), more, resume: at(token) });
        assert_eq!(common_end(&[page(4, true), page(2, true)]), (at(2), true));
        assert_eq!(common_end(&[page(1, false), page(5, true), page(9, false)]), (at(5), true));
        assert_eq!(common_end(&[page(7, false), page(3, false)]), (at(7), false));
        assert_eq!(common_end(&[(HostId::NONE, RecordPage::default())]), (None, false));
    }
}
