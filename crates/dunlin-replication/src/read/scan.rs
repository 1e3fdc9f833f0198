//! Scans with replica-side filtering; see `docs/decisions/filtering.md`.
//!
//! A scan proceeds in bounded steps. As many replicas as the consistency level requires hash the records of a
//! step, and one of them also filters and counts them. Its result is used only if all digests are equal, which
//! is the replica filtering protection. Otherwise the records are read unfiltered, merged and repaired.

use super::scan_calls::ScanExecutor;
use crate::coordinator::{Coordinator, ScanRequest, check_read_level};
use crate::core::count;
use crate::message::ScanReplicaRequest;
use crate::message::scan::{ScanBatch, ScanFilter, ScanOutput, ScanSource, ScanStepRequest};
use crate::quorum::failure::{Failure, FailureCause};
use crate::quorum::stale_layout::LayoutRetry;
use crate::quorum::target::RequestTarget;
use crate::view::{ReplicaSet, View};
use dunlin_types::{ClusterError, Consistency, TableDef, Token, TokenRange};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Maximum number of sub-ranges scanned concurrently.
const SUB_RANGES_MAX: u32 = 16;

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
                ScanExecutor { coordinator: self, target, deadline }.step(page, request.filter.as_ref())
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
        let executor = ScanExecutor { coordinator: self, target, deadline };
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

impl ScanExecutor<'_> {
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
        let replies = self.read_steps(&request).await?;
        // Invariant F1: one replica's filter result is used only if all that were read have the same records.
        if replies.windows(2).any(|pair| pair[0].digest != pair[1].digest) {
            count(&core.stats.scan_digest_mismatches);
            core.runtime.event("scan_digest_mismatch", self.target.token.0, 0);
            return Ok(None);
        }
        Ok(replies.into_iter().find_map(|reply| reply.batch))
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
