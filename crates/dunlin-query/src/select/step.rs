//! What a scan asks of the replicas in each step: the filter, and the number of records to examine.

use super::page::ResultPage;
use dunlin_replication::message::scan::{ScanBatch, ScanFilter, ScanStepRequest};
use dunlin_types::partition::KeyRange;
use std::sync::Arc;

/// Number of records that a step should return.
const RETURNED_RECORDS: u64 = 512;
/// Number of bytes that a step should return. Other responses of the same replica wait while they are sent.
const RETURNED_BYTES: u64 = 128 << 10;
/// Factor by which a step may exceed the previous one. It bounds the work that a digest mismatch wastes.
const GROWTH_MAX: u64 = 4;
/// Number of records that a worker adds to a page before it lets other requests run.
pub(crate) const RECORDS_PER_YIELD: usize = 64;

/// Returns the conditions that replicas can apply for the page's statement, unless all rows are needed.
pub(super) fn replica_filter(page: &ResultPage<'_>) -> Option<Arc<ScanFilter>> {
    let (request, counts) = (page.request, page.counts_only() && page.request.per_partition_limit.is_none());
    let has_ranges = request.table.is_clustered() && request.rows[..] != [KeyRange::rows()];
    (counts || has_ranges || !request.filters.is_empty()).then(|| {
        Arc::new(ScanFilter {
            columns_digest: ScanFilter::columns_digest(&request.table),
            now: page.decoder.now,
            rows: has_ranges.then(|| request.rows.clone()),
            conditions: request.filters.clone(),
            counts,
        })
    })
}

/// Number of records for the next step to examine, adapted to the share that the last one has returned.
pub(super) struct StepSize(u64);

impl StepSize {
    /// Size after a partition of which most rows were not needed, as the next is likely to be similar.
    pub const SMALL: StepSize = StepSize(8);

    pub fn first(page: &ResultPage<'_>) -> StepSize {
        StepSize(if page.reads_ahead() { RETURNED_RECORDS } else { page.wanted().clamp(1, RETURNED_RECORDS) })
    }

    pub fn records(&self) -> u32 {
        u32::try_from(self.0).unwrap_or(u32::MAX)
    }

    /// Adapts the size to the result of a step. A step that was merged returns everything, so the next is small.
    pub fn adapt(&mut self, batch: &ScanBatch) {
        let scaled =
            |target: u64, returned: usize| (target * u64::from(batch.examined)).checked_div(returned as u64);
        let limits = [scaled(RETURNED_RECORDS, batch.entries.len()), scaled(RETURNED_BYTES, batch.bytes())];
        self.0 = limits
            .into_iter()
            .flatten()
            .fold(self.0 * GROWTH_MAX, u64::min)
            .clamp(StepSize::SMALL.0, ScanStepRequest::RECORDS_MAX.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_replication::store::ScannedRecord;
    use dunlin_types::{Key, RecordBytes, Token};

    #[test]
    fn steps_grow_while_little_is_returned() {
        let mut size = StepSize(512);
        let mut after = |examined, returned, bytes| {
            let record = RecordBytes::new(vec![0; bytes].into());
            let entry = ScannedRecord { token: Token(0), key: Key::new("k").unwrap(), record };
            size.adapt(&ScanBatch { entries: vec![entry; returned], examined, ..ScanBatch::default() });
            size.records()
        };
        assert_eq!([after(512, 0, 0), after(2048, 20, 99), after(8192, 80, 99)], [2048, 8192, 8192]);
        assert_eq!([after(8192, 4096, 99), after(300, 300, 99), after(200, 200, 4095)], [1024, 512, 32]);
    }
}
