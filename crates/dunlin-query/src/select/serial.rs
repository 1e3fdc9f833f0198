//! Reading a partition at `SERIAL` or `LOCAL_SERIAL`.
//!
//! One slice is one linearizable read. If a page needs several, all but the last are read again: if none has changed,
//! the page shows the partition as it was when the last was read. This is the double collect of Afek et al., "Atomic
//! snapshots of shared memory" (1993); write times serve as its sequence numbers.

use super::page::ResultPage;
use super::partition::PartitionReader;
use crate::error::QueryError;
use dunlin_replication::coordinator::GetRequest;
use dunlin_types::{ClusterError, ErrorCode, RecordBytes, SerialConsistency};

/// Maximum number of slices of one partition in a page.
const SLICES_MAX: usize = 256;

impl PartitionReader<'_> {
    /// Reads one state of the partition, until it or the page ends.
    ///
    /// # Errors
    ///
    /// Fails with `STALE` if the partition changed between two slices. The page must then be discarded.
    pub(super) async fn fill_serial(
        &mut self,
        page: &mut ResultPage<'_>,
        serial: SerialConsistency,
    ) -> Result<(), QueryError> {
        let services = page.services;
        let mut slices = Vec::new();
        let failed = |error: Box<ClusterError>| QueryError::from_cluster(*error, |_| None);
        while !self.is_done() {
            let is_enough = slices.len() == SLICES_MAX || page.is_retry && !slices.is_empty();
            let Some(timeout) = page.next_timeout()?.filter(|_| !(is_enough && page.may_end_early())) else {
                break;
            };
            if slices.len() == SLICES_MAX {
                let message =
                    format!("too many rows for one read at {serial}: restrict the clustering columns");
                return Err(QueryError::not_applied(ErrorCode::TooLarge, message));
            }
            let may_skip_rows = page.is_retry || page.reads_ahead() || !slices.is_empty();
            let rows = if may_skip_rows { u64::MAX } else { page.wanted().min(self.wanted()) };
            let get = self.get_request(services, rows, timeout)?;
            let read = services.proposer.get_serial(&get, serial).await.map_err(failed)?;
            page.decoder.now = read.now;
            self.add(page, read.record.as_ref())?;
            slices.push((get, digest(read.record.as_ref())));
            services.runtime().yield_now().await;
        }
        slices.pop();
        for (get, expected) in slices {
            let get = GetRequest { timeout: page.clock.remaining(services), ..get };
            let read = services.proposer.get_serial(&get, serial).await.map_err(failed)?;
            if digest(read.record.as_ref()) != expected {
                let message =
                    format!("the partition kept changing during a read at {serial}: read fewer rows");
                return Err(QueryError::not_applied(ErrorCode::Stale, message));
            }
            services.runtime().yield_now().await;
        }
        Ok(())
    }
}

fn digest(record: Option<&RecordBytes>) -> Option<blake3::Hash> {
    record.map(|record| blake3::hash(record.as_slice()))
}
