//! The request for each step of a scan: the filter, the index, and the number of records to examine.

use super::page::ResultPage;
use crate::error::QueryError;
use dunlin_peers::message::scan::{IndexStepRequest, ScanBatch, ScanFilter, ScanSource, ScanStepRequest};
use dunlin_replication::coordinator::{IndexScanRequest, ScanRequest};
use dunlin_types::filter::{ColumnFilter, ValueTest};
use dunlin_types::partition::KeyRange;
use dunlin_types::runtime::boxed;
use std::sync::Arc;
use std::time::Duration;

/// Number of records that a step should return at most: enough for the default page of Cassandra's drivers.
const RETURNED_RECORDS: u64 = 6144;
/// Number of bytes that a step should return. Other responses of the same replica wait while they are sent.
const RETURNED_BYTES: u64 = 512 << 10;
/// Number of records to examine while it is unknown how many of them the page needs, and after replicas have differed.
const PROBE_STEP: u64 = 512;
/// Factor by which a step may exceed the previous one. It bounds the work that a digest mismatch wastes.
const GROWTH_MAX: u64 = 4;
/// Least number of records that a step other than the first examines.
const SMALL_STEP: u64 = 8;
/// Work that an index step counts for each condition, which the local replica may test on the worker.
const CONDITION_UNITS: u64 = 50_000;
/// Number of conditions from which an index step makes its connection yield.
const CONDITIONS_PER_YIELD: usize = 20;

/// What the steps of one scan for a page have in common.
pub(super) struct ScanSteps {
    /// Number of records for the next step to examine, adapted to the share that the last one has returned.
    size: u64,
    filter: Option<Arc<ScanFilter>>,
}

impl ScanSteps {
    pub fn new(page: &ResultPage<'_>) -> ScanSteps {
        let request = page.request;
        let size = if !request.indexes.is_empty() {
            page.wanted().clamp(1, IndexStepRequest::SHORT_CANDIDATES.into())
        } else if request.is_unbounded() {
            PROBE_STEP
        } else if request.distinct || request.per_partition_limit.is_some() {
            page.wanted().clamp(1, PROBE_STEP)
        } else {
            limit_for(page.wanted()).clamp(1, RETURNED_RECORDS)
        };
        ScanSteps { size, filter: replica_filter(page) }
    }

    /// Reads the next step of `source`, and adapts the size to it. Returns `None` only for a partition, whose next
    /// rows must then be read as an ordinary slice.
    pub async fn read(
        &mut self,
        page: &mut ResultPage<'_>,
        source: ScanSource,
        timeout: Duration,
    ) -> Result<Option<ScanBatch>, QueryError> {
        let coordinator = &page.services.coordinator;
        let request = page.request;

        // Other reads keep their admission permit for seconds, so the role's next statement waits instead.
        if request.is_unbounded() {
            page.metering.throttle().await;
        }
        if !request.indexes.is_empty() {
            page.metering.pace().await?;
            page.metering.spend(CONDITION_UNITS * request.filters.len().min(CONDITIONS_PER_YIELD) as u64);
        }

        // The filter has the lowest score that can still enter the result, and that rises from step to step.
        if request.is_vector_search() {
            self.filter = replica_filter(page);
        }

        let table = Arc::clone(&request.table);
        let consistency = request.consistency.without_paxos();
        // Reading ahead by a small step costs little, and the rows that are needed may follow dead ones.
        let needed = |rows| limit_for(rows).max(PROBE_STEP);
        if self.filter.is_none() {
            self.size = self.size.min(needed(page.wanted()));
        }
        let limit = u32::try_from(self.size).unwrap_or(u32::MAX);

        let leading = page.indexes.leading(request, matches!(source, ScanSource::Partition { .. }));
        let nearest = page.nearest.leading(request, &source, leading.is_some(), page.rows.threshold);
        let lookup = nearest.or_else(|| leading.map(|predicate| (predicate.clone(), limit)));

        let step = match (source, self.filter.clone(), lookup) {
            (source, Some(filter), Some((predicate, limit))) => {
                let step = IndexScanRequest { table, source, predicate, filter, limit, consistency, timeout };
                coordinator.scan_index(&step).await.map(|(batch, coverage)| {
                    page.indexes.record(step.predicate.index, &batch, coverage.is_built);
                    page.nearest.record(batch.examined, coverage.floor);
                    Some(batch)
                })
            }
            (ScanSource::Tokens { range, after }, filter, _) => {
                let step = ScanRequest { table, range, after, limit, filter, consistency, timeout };
                boxed(coordinator.scan(step)).await.map(Some)
            }
            (source, Some(filter), None) => {
                boxed(coordinator.scan_partition(&table, source, limit, &filter, consistency, timeout)).await
            }
            (_, None, _) => Ok(None),
        };

        Ok(step?.inspect(|batch| {
            page.metering.count_examined(batch.examined.into());
            let left = page.wanted().checked_sub(batch.entries.len() as u64).filter(|left| *left > 0);
            let left = left.unwrap_or_else(|| page.wanted());
            // Candidates are read one by one, so reading ahead saves little.
            let is_exact = leading.is_some() && request.grouping.is_none();
            self.adapt(batch, if is_exact { left } else { needed(left) });
        }))
    }

    /// Adapts the size after a step that has ended within a partition. Such a step wastes what it has read of later
    /// tokens, so the next gets a single part. It is small if most of the partition was not needed, as the next is likely
    /// to be similar.
    pub fn shrink(&mut self, was_needed: bool) {
        self.size =
            if was_needed { self.size.min(u64::from(ScanStepRequest::RECORDS_MAX) / 2) } else { SMALL_STEP };
    }

    /// Adapts the size to the result of a step, so that the next returns no more than about `wanted` records.
    fn adapt(&mut self, batch: &ScanBatch, wanted: u64) {
        let scaled =
            |target: u64, returned: usize| (target * u64::from(batch.examined)).checked_div(returned as u64);
        let limits = [
            scaled(RETURNED_RECORDS.min(wanted), batch.entries.len()),
            scaled(RETURNED_BYTES, batch.bytes()),
            batch.is_merged.then_some(PROBE_STEP),
        ];
        self.size = limits
            .into_iter()
            .flatten()
            .fold(self.size * GROWTH_MAX, u64::min)
            .clamp(SMALL_STEP, ScanStepRequest::TOTAL_RECORDS_MAX.into());
    }
}

/// Returns the limit with which a step examines `records` records. It ends between partitions at seven eighths of it.
fn limit_for(records: u64) -> u64 {
    records.saturating_add(records / 7)
}

/// Returns the conditions that replicas can apply for the page's statement, unless all rows are needed. In a vector
/// search they become stricter with each step: replicas return only rows that improve the result so far.
fn replica_filter(page: &ResultPage<'_>) -> Option<Arc<ScanFilter>> {
    let request = page.request;
    let counts = page.counts_only() && page.request.per_partition_limit.is_none();
    let has_ranges = request.table.is_clustered() && request.rows[..] != [KeyRange::rows()];
    (counts || has_ranges || !request.filters.is_empty()).then(|| {
        let mut conditions = request.filters.clone();
        if let Some(ColumnFilter { test: ValueTest::Similar { threshold, .. }, .. }) = conditions.last_mut() {
            *threshold = page.rows.threshold.map(f64::to_bits);
        }
        Arc::new(ScanFilter {
            columns_digest: ScanFilter::columns_digest(&request.table),
            now: page.decoder.now,
            rows: has_ranges.then(|| request.rows.clone()),
            conditions,
            counts,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::{Key, RecordBytes, ScannedRecord, Token};

    #[test]
    fn steps_grow_while_little_is_returned() {
        let mut steps = ScanSteps { size: 512, filter: None };
        let mut after = |examined, returned, bytes| {
            let record = RecordBytes::new(vec![0; bytes].into());
            let entry = ScannedRecord { token: Token(0), key: Key::new("k").unwrap(), record };
            steps.adapt(
                &ScanBatch { entries: vec![entry; returned], examined, ..ScanBatch::default() },
                u64::MAX,
            );
            steps.size
        };
        assert_eq!([after(512, 0, 0), after(2048, 20, 99), after(8192, 80, 99)], [2048, 8192, 32768]);
        assert_eq!([after(32768, 0, 0), after(8192, 4096, 31), after(300, 300, 31)], [65536, 12288, 6144]);
        assert_eq!(after(200, 200, 4095), 128);
    }

    #[test]
    fn step_after_a_merge_is_small() {
        let mut steps = ScanSteps { size: 8192, filter: None };
        steps.adapt(&ScanBatch { examined: 5000, is_merged: true, ..ScanBatch::default() }, u64::MAX);
        assert_eq!(steps.size, PROBE_STEP);
    }
}
