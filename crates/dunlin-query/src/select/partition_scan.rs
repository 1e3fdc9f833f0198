//! Adding scanned records of one partition to a page, and having the replicas filter the rest of a wide one.

use super::page::ResultPage;
use super::partition::{EncodedRow, PartitionReader};
use super::step::{RECORDS_PER_YIELD, StepSize, read_step};
use crate::error::QueryError;
use dunlin_replication::replica::store::ScannedRecord;
use dunlin_types::partition::key::{self, STATICS};
use dunlin_types::partition::{Cut, KeyRange};
use dunlin_types::{Key, TableDef};
use smallvec::SmallVec;

impl PartitionReader<'_> {
    /// Reads with replica-side filtering. Returns `true` once the partition or the page ends, and `false` if the
    /// next rows must be read as an ordinary slice.
    pub(super) async fn fill_filtered(&mut self, page: &mut ResultPage<'_>) -> Result<bool, QueryError> {
        let services = page.services;
        let request = page.request;
        let mut size = StepSize::first(page);
        while !self.is_done() {
            let Some(timeout) = page.next_timeout()? else { break };
            let step = read_step(page, self.scan_source(services)?, &mut size, timeout).await;
            let Some(step) = page.unless_timed_out(step)? else { break };
            let Some(batch) = step else { return Ok(false) };
            let end = batch.last.as_ref().filter(|_| batch.more);
            let cut = end.map(|(_, key)| Cut::after_row(split(&request.table, key).1, request.reversed));
            page.add_count(batch.counted.into());
            self.add_scanned(page, &batch.entries, cut).await?;
            page.rows.end_slice(batch.bytes());
            page.yield_unless_full().await;
        }
        Ok(true)
    }

    /// Adds what a scan has returned of the partition up to `cut`, as far as the limits allow. The page must not
    /// be full, and the caller ends the slice.
    pub(super) async fn add_scanned(
        &mut self,
        page: &mut ResultPage<'_>,
        records: &[ScannedRecord],
        cut: Option<Cut>,
    ) -> Result<(), QueryError> {
        if records.is_empty() {
            // The static row may have been left out too, so it must not be taken for absent.
            return self.skip_to(page, cut);
        }
        let request = page.request;
        let table = &*page.request.table;
        let statics = Some(encoded(table, &records[0])).filter(|row| row.suffix == [STATICS]);
        let mut rest = &records[usize::from(statics.is_some())..];
        loop {
            let (part, later) = rest.split_at(rest.len().min(RECORDS_PER_YIELD));
            let mut rows: SmallVec<[_; 2]> = part.iter().map(|record| encoded(table, record)).collect();
            let end = rows
                .last()
                .filter(|_| !later.is_empty())
                .map(|row| Cut::after_row(row.suffix, request.reversed));
            rows.retain(|row| !table.is_clustered() || KeyRange::any_contains(&request.rows, row.suffix));
            if request.reversed {
                rows.reverse();
            }
            self.add_encoded(page, statics, rows.into_iter(), end.or_else(|| cut.clone()))?;
            if later.is_empty() || self.is_done() || page.wanted() == 0 {
                return Ok(());
            }
            rest = later;
            page.services.runtime().yield_now().await;
        }
    }
}

fn encoded<'a>(table: &TableDef, ScannedRecord { key, record, .. }: &'a ScannedRecord) -> EncodedRow<'a> {
    EncodedRow {
        suffix: split(table, key).1,
        key_buffer: key.bytes(),
        record: record.as_slice(),
        buffer: record.bytes(),
    }
}

/// Splits a storage key into prefix and suffix. Without clustering columns, the whole key is the prefix.
pub(crate) fn split<'a>(table: &TableDef, key: &'a Key) -> (&'a [u8], &'a [u8]) {
    let key = key.as_bytes();
    if table.is_clustered() { key::split(key).unwrap_or_default() } else { (key, &[]) }
}
