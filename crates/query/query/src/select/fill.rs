//! The three ways to read the rest of a partition: in slices, in steps that the replicas filter, and at a serial level.

use super::page::ResultPage;
use super::partition::{PartitionReader, split};
use super::step::ScanSteps;
use crate::error::QueryError;
use dunlin_replication::coordinator::GetRequest;
use dunlin_types::partition::Cut;
use dunlin_types::runtime::boxed;
use dunlin_types::{ErrorCode, RecordBytes, SerialConsistency};

/// Maximum number of slices of one partition in a page that is read at a serial level.
const SLICES_MAX: usize = 256;

impl PartitionReader<'_> {
    /// Reads until the partition or the page ends.
    pub async fn fill(&mut self, page: &mut ResultPage<'_>) -> Result<(), QueryError> {
        if let Some(serial) = page.request.serial() {
            return boxed(self.fill_serial(page, serial)).await;
        }

        let mut rows: u64 = 0;
        while !self.is_done() {
            // Most partitions end with their first slice, which is cheaper to read through the caches.
            let is_filtered = page.request.is_unbounded() && page.request.table.is_clustered();
            if self.is_partly_read() && is_filtered && boxed(self.fill_filtered(page)).await? {
                break;
            }

            // A yield that is due costs no memory before the slice is read.
            page.metering.pace().await?;
            let Some(timeout) = page.next_timeout()? else { break };
            if rows > 0 {
                // The local replica may respond without waiting.
                page.services.runtime().yield_now().await;
            }

            // Dead and non-matching rows count against a slice's limit, so it grows quickly when there are many.
            rows = page.wanted().min(self.wanted()).max(rows.saturating_mul(8));
            let fetched = self.fetch(page.services, rows, timeout).await;
            let Some(record) = page.unless_timed_out(fetched)? else { break };
            self.add(page, record.as_ref()).await?;
        }
        Ok(())
    }

    /// Reads with replica-side filtering. Returns `true` once the partition or the page ends, and `false` if the
    /// next rows must be read as an ordinary slice.
    async fn fill_filtered(&mut self, page: &mut ResultPage<'_>) -> Result<bool, QueryError> {
        let services = page.services;
        let request = page.request;
        let mut steps = ScanSteps::new(page);
        while !self.is_done() {
            let Some(timeout) = page.next_timeout()? else { break };
            let step = steps.read(page, self.scan_source(services)?, timeout).await;
            let Some(step) = page.unless_timed_out(step)? else { break };
            let Some(batch) = step else { return Ok(false) };
            let end = batch.last.as_ref().filter(|_| batch.more);
            let cut = end.map(|(_, key)| Cut::after_row(split(&request.table, key).1, request.reversed));
            page.add_count(batch.counted.into());
            let bytes = batch.bytes();
            self.add_scanned(page, &batch.entries, cut, bytes).await?;
            page.rows.end_slice();
            drop(batch);
            page.yield_unless_full().await;
        }
        Ok(true)
    }

    /// Reads one state of the partition at `SERIAL` or `LOCAL_SERIAL`, until it or the page ends.
    ///
    /// One slice is one linearizable read. If a page needs several, all but the last are read again: if none has
    /// changed, the page shows the partition as it was when the last was read. This is the double collect of Afek et
    /// al., "Atomic snapshots of shared memory" (1993); write times serve as its sequence numbers.
    ///
    /// # Errors
    ///
    /// Fails with `STALE` if the partition changed between two slices. The page must then be discarded.
    async fn fill_serial(
        &mut self,
        page: &mut ResultPage<'_>,
        serial: SerialConsistency,
    ) -> Result<(), QueryError> {
        let services = page.services;
        let mut slices = Vec::new();
        while !self.is_done() {
            let is_enough = slices.len() == SLICES_MAX || page.is_contended && !slices.is_empty();
            let Some(timeout) = page.next_timeout()?.filter(|_| !(is_enough && page.may_end_early())) else {
                break;
            };
            if slices.len() == SLICES_MAX {
                let message =
                    format!("too many rows for one read at {serial}: restrict the clustering columns");
                return Err(QueryError::not_applied(ErrorCode::TooLarge, message));
            }

            let may_skip_rows = page.is_contended || page.request.is_unbounded() || !slices.is_empty();
            let rows = if may_skip_rows { u64::MAX } else { page.wanted().min(self.wanted()) };
            let get = self.get_request(services, rows, timeout)?;
            let read = services.proposer.get_serial(&get, serial).await?;

            page.decoder.now = read.now;
            self.add(page, read.record.as_ref()).await?;
            slices.push((get, digest(read.record.as_ref())));
            // Only the digest is kept, so that the slice's memory is free during the yield.
            drop(read);
            services.runtime().yield_now().await;
        }

        slices.pop();
        for (get, expected) in slices {
            let get = GetRequest { timeout: page.clock.remaining(services), ..get };
            let read = services.proposer.get_serial(&get, serial).await?;
            if digest(read.record.as_ref()) != expected {
                let message =
                    format!("the partition kept changing during a read at {serial}: read fewer rows");
                return Err(QueryError::not_applied(ErrorCode::Stale, message));
            }
            drop(read);
            services.runtime().yield_now().await;
        }
        Ok(())
    }
}

fn digest(record: Option<&RecordBytes>) -> Option<blake3::Hash> {
    record.map(|record| blake3::hash(record.as_slice()))
}
