//! Bulk streaming: a new owner that has almost none of a range scans it from the peer page by page. Listing
//! every record and then fetching each by key would read the range twice more and save nothing.
//!
//! The peer has already responded with the range's root, so it knows the new layout ([`crate::streaming::transfer`]). A
//! replica that lost data rejects scans.

use super::initiator::{RESPONSE_AGE_MAX, RangeDiff, RepairError, RepairOutcome, check_age};
use super::repairer::{ExchangeParams, Repairer};
use super::respond::{entry_bytes, merge_all};
use crate::merkle::tree::RecordHasher;
use dunlin_replication::message::repair::RepairPurpose;
use dunlin_replication::message::{ReplicaRequest, ReplicaResponse, ScanReplicaRequest};
use dunlin_replication::replica::store::all_decodable;
use dunlin_types::{Position, RecordPage, TokenRange};
use futures::future::join;

/// Streaming threshold: a range is streamed if the peer's tree has at least `2^LARGER_LOG2` times as many
/// leaves as the local one. Smaller ranges share the messages of a normal exchange.
const LARGER_LOG2: u8 = 4;

impl Repairer {
    /// Streams a whole range from the peer if that is cheaper than an exchange, and returns whether it did.
    /// Received records are durable on return.
    pub(super) async fn stream(
        &self,
        hasher: &RecordHasher,
        params: ExchangeParams,
        RangeDiff { theirs, done }: &mut RangeDiff,
    ) -> Result<bool, RepairError> {
        if params.purpose != RepairPurpose::Transfer {
            return Ok(false);
        }
        let (mine, _) = self.reader.tree(hasher, params.table, done.range, theirs.horizon).await?;
        if theirs.leaves_log2 < mine.leaves_log2() + LARGER_LOG2 && !self.core.runtime.buggify("stream_small")
        {
            return Ok(false);
        }
        // The cached tree has too few leaves for the incoming data.
        self.reader.trees.evict(params.table, done.range);
        let mut page = self.page(params, done.range, None).await?;
        loop {
            let records = page.entries.len() as u64;
            let bytes = page.entries.iter().map(entry_bytes).sum::<usize>() as u64;
            done.outcome.add(RepairOutcome {
                records_differing: records,
                records_received: records,
                bytes,
                ..RepairOutcome::default()
            });
            let after = page.last_position();
            let merged = merge_all(&self.reader, &self.core.local, params.table, page.entries);
            if !page.more {
                merged.await?;
                return Ok(true);
            }
            // Fetch the next page while this one is fsynced.
            let (next, merged) = join(self.page(params, done.range, after), merged).await;
            merged?;
            page = next?;
        }
    }

    async fn page(
        &self,
        params: ExchangeParams,
        range: TokenRange,
        after: Option<Position>,
    ) -> Result<RecordPage, RepairError> {
        let (runtime, (records, bytes)) = (&self.core.runtime, self.reader.page_size());
        let records = if runtime.buggify("stream_by_record") { 1 } else { records };
        let [limit, bytes] = [records, bytes].map(|max| u32::try_from(max).unwrap_or(u32::MAX));
        let request = ScanReplicaRequest { table: params.table, range, after: after.clone(), limit, bytes };
        let (requested_at, read_at) = (runtime.mono(), runtime.wall());
        let response = self.peer(params.host).call(ReplicaRequest::Scan(request)).await?;
        let ReplicaResponse::Page(page) = response else {
            return Err(RepairError::Protocol("wrong response type for Scan"));
        };
        let age = runtime.mono().since(requested_at);
        check_age(age, RESPONSE_AGE_MAX, "the streamed records arrived too late")?;
        if !all_decodable(&page.entries) || (page.more && page.last_position() <= after) {
            return Err(RepairError::Protocol(
                "a scan page has an undecodable record or does not advance the position",
            ));
        }
        self.reader.check_records(params.table, &page.entries, read_at).map_err(RepairError::Rejected)?;
        Ok(page)
    }
}
