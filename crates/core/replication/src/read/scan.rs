//! Scans with replica-side filtering; see `design/decisions/filtering.md`.
//!
//! A scan proceeds in bounded steps. A step covers a window of tokens (`scan_window`), and makes one call to each node
//! that it needs (`scan_step`). As many replicas as the consistency level requires hash the records of each part of the
//! window, and one of them also filters and counts them. Its result is used only if all digests are equal, which is the
//! replica filtering protection. Otherwise the records are read unfiltered, merged and repaired (`scan_merge`).

use super::scan_step::StepExecutor;
use super::scan_window::TableDensity;
use crate::coordinator::{Coordinator, ScanRequest, check_read_level};
use crate::message::scan::{ScanBatch, ScanFilter, ScanPart, ScanSource, ScanStepRequest};
use crate::quorum::failure::{Failure, FailureCause};
use crate::quorum::stale_layout::LayoutRetry;
use crate::quorum::target::RequestTarget;
use dunlin_types::{ClusterError, Consistency, TableDef};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl Coordinator {
    /// Reads the next records of a token range. Rows have the guarantees of [`Coordinator::get`], including
    /// read repair. The caller must test them against the filter again. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the level is ANY, the node has not joined a cluster, the table was dropped, or too few
    /// replicas of the next tokens are up or respond in time.
    pub async fn scan(&self, request: ScanRequest) -> Result<ScanBatch, Box<ClusterError>> {
        let ScanRequest { table, range: mut rest, after, limit, filter, consistency, timeout } = request;
        check_read_level(consistency)?;
        let core = &*self.core;
        let limit = limit.clamp(1, ScanStepRequest::TOTAL_RECORDS_MAX);
        let deadline = core.runtime.mono().after(timeout);
        let page_bytes = core.config.scan_page_bytes;
        if let Some((token, _)) = &after {
            rest.first = rest.first.max(*token).min(rest.last);
        }
        let source = &ScanSource::Tokens { range: rest, after };

        let mut batch = ScanBatch::default();
        let mut view = core.views.load();
        let mut density = TableDensity::estimate(core, &view, &self.table_view(&view, &table)?);
        let mut layout_retry = LayoutRetry::new(core, deadline);
        loop {
            let table = self.table_view(&view, &table)?;
            let records = limit - batch.examined;
            let window = density.window(table.keyspace.replica_groups(), rest, records, page_bytes);
            let targets =
                &Vec::from_iter(window.tokens.iter().map(|token| {
                    RequestTarget::of_read(Arc::clone(&view), table.clone(), *token, consistency)
                }));
            let parts = &window.parts;
            let filter = filter.as_ref();
            // The tokens that cannot be read may not be needed.
            if parts.len() > 1 && !targets.iter().all(RequestTarget::has_enough_replicas) {
                density.narrow();
                continue;
            }

            let step = StepExecutor { coordinator: self, targets, parts, source, filter, records, deadline };
            let result = step.read().await;
            // Invariant L2: results count only under the layouts that are still in effect.
            if targets.iter().any(|target| target.is_read_stale(core)) {
                view = core.views.load();
                continue;
            }

            let (found, next) = match result {
                Ok(read) => read,
                Err(failure) => {
                    match layout_retry.after(&view, failure).await {
                        Ok(newer) => view = newer,
                        Err(last) if may_succeed_in_parts(step, &last) => density.narrow(),
                        Err(last) => return Err(last.into_read_error()),
                    }
                    continue;
                }
            };

            // A window that was nearly empty is followed by a wider one at once, instead of returning a short page.
            batch.append(found);
            let Some(next) = next.filter(|next| !batch.more && *next <= rest.last) else { break };
            let is_sparse =
                density.widen_if_sparse(&window, next.0.saturating_sub(rest.first.0), batch.examined);
            if !is_sparse || batch.bytes() > page_bytes as usize {
                batch.more = true;
                batch.ends_partition = true;
                break;
            }
            rest.first = next;
        }
        self.count_records(&batch);
        Ok(batch)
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

        let records = limit.clamp(1, ScanStepRequest::RECORDS_MAX);
        let parts = &[(ScanPart { range: source.tokens(), records, with_data: false }, 0)];
        let targets = std::slice::from_ref(target);
        let source = &source;
        let filter = Some(filter);
        let step = StepExecutor { coordinator: self, targets, parts, source, filter, records, deadline };

        match step.compare().await {
            Ok(mut compared) if !target.is_read_stale(&self.core) => {
                let batch =
                    compared.found.pop().map_or_else(|| Some(ScanBatch::default()), |(_, agreed)| agreed);
                Ok(batch.inspect(|batch| self.count_records(batch)))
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

    pub(super) fn count_records(&self, batch: &ScanBatch) {
        let stats = &self.core.stats;
        stats.scan_records_examined.fetch_add(batch.examined.into(), Ordering::Relaxed);
        stats.scan_records_returned.fetch_add(batch.entries.len() as u64, Ordering::Relaxed);
    }
}

/// Returns whether a failed step should be repeated for its first part alone. A replica that has lost some of its ranges
/// can still serve the others.
fn may_succeed_in_parts(step: StepExecutor<'_>, failure: &Failure) -> bool {
    step.parts.len() > 1 && !failure.is_timeout() && !step.coordinator.core.remaining(step.deadline).is_zero()
}
