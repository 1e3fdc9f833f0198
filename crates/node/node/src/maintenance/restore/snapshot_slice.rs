//! A slice of the members' snapshots, which one node merges and writes to its owners.

use super::calls::{RestoreCalls, SLICE_TIME};
use super::error::RestoreWriteError;
use super::levels::lacks_nodes;
use super::purge_check::PurgeCheck;
use super::write::BatchWriter;
use dunlin_admin::LoadBatch;
use dunlin_peers::message::restore::{
    MergedSlice, RestorePageRequest, RestoreReply, RestoreRequest, SnapshotSlice,
};
use dunlin_storage::RangeFilter;
use dunlin_types::{Consistency, HostId, Record, ScannedRecord};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of attempts to read a page or to write a batch.
const ATTEMPTS_MAX: u32 = 20;
/// Delay between two such attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Number of records that are merged without yielding.
const RECORDS_PER_YIELD: u64 = 256;

/// Failure to restore a slice.
pub(super) enum SliceError {
    /// A part cannot be read.
    Unreadable {
        /// The member that stores it.
        server: HostId,
        /// Name of the snapshot or copy.
        snapshot: String,
        reason: String,
    },
    /// The records cannot be written.
    Write(RestoreWriteError),
}

impl SliceError {
    fn malformed(error: impl ToString) -> SliceError {
        SliceError::Write(RestoreWriteError::Incompatible(error.to_string()))
    }
}

/// The unread records of one part.
struct RestorePartReader {
    server: HostId,
    entries: VecDeque<ScannedRecord>,
    /// Request for the next page; `None` after the last.
    next: Option<RestorePageRequest>,
}

/// Executes the request of another node.
pub(crate) async fn serve(calls: &RestoreCalls, request: RestoreRequest) -> Result<RestoreReply, String> {
    let RestoreRequest::Merge(slice) = request else {
        return super::serve::serve(calls.coordinator.core(), &calls.store, request).await;
    };
    match merge_slice(calls, slice).await {
        Ok(merged) => Ok(RestoreReply::Merged(Ok(merged))),
        Err(SliceError::Write(RestoreWriteError::Incompatible(reason))) => {
            Ok(RestoreReply::Merged(Err(reason)))
        }
        Err(
            SliceError::Write(RestoreWriteError::Unacknowledged(reason))
            | SliceError::Unreadable { reason, .. },
        ) => Err(reason),
    }
}

/// Writes the first records of a slice at QUORUM: at least one batch, and further ones for [`SLICE_TIME`].
pub(super) async fn merge_slice(
    calls: &RestoreCalls,
    slice: SnapshotSlice,
) -> Result<MergedSlice, SliceError> {
    let SnapshotSlice { parts, from, purge_check } = slice;
    let Some((_, first)) = parts.first() else { return Ok(MergedSlice::default()) };
    let writer = writer_of(calls, first, purge_check.map(|(since, event)| PurgeCheck { since, event }))?;
    let reader =
        |(server, request)| RestorePartReader { server, entries: VecDeque::new(), next: Some(request) };
    let mut readers: Vec<_> = parts.into_iter().map(reader).collect();

    let runtime = writer.runtime();
    let is_short = runtime.buggify("restore_short_batch");
    let until = runtime.mono().after(if is_short { Duration::ZERO } else { SLICE_TIME });
    let now = runtime.wall();
    // A row must not rely on a range tombstone that only another part has: that may be purged before it arrives.
    let mut filter = RangeFilter::default();
    let mut batch = LoadBatch::default();
    let mut merged = MergedSlice::default();
    let mut examined = 0_u64;

    while let Some(ScannedRecord { token, key, record }) = next_merged(calls, &mut readers).await? {
        examined += 1;
        if examined.is_multiple_of(RECORDS_PER_YIELD) {
            runtime.yield_now().await;
        }
        let left = filter.apply(key.as_bytes(), record.as_slice()).map_err(SliceError::malformed)?;
        // The earlier records of the first partition are read only for their range tombstones.
        let is_written = from.as_ref().is_some_and(|from| (token, &key) < (from.0, &from.1));
        let Some(left) = left.filter(|_| !is_written) else { continue };

        if batch.is_full(token) || is_short && batch.count == 3 {
            write_batch(&writer, std::mem::take(&mut batch)).await.map_err(SliceError::Write)?;
            if runtime.mono() >= until {
                merged.next = Some((token, key.detached()));
                break;
            }
        }
        let record = Record::decode_slice(left).map_err(SliceError::malformed)?;
        merged.rows += u64::from(!record.visible(now).is_empty());
        batch.push(token, key.as_bytes(), left);
    }

    if batch.count > 0 {
        write_batch(&writer, batch).await.map_err(SliceError::Write)?;
    }
    Ok(MergedSlice { missed: writer.missed(), ..merged })
}

/// Returns the writer for the records of which `page` requests some.
fn writer_of(
    calls: &RestoreCalls,
    page: &RestorePageRequest,
    check: Option<PurgeCheck>,
) -> Result<BatchWriter, SliceError> {
    let view = calls.coordinator.core().views.load();
    // Not `Incompatible`, because this node's schema may only be behind.
    let unknown = || RestoreWriteError::Unacknowledged("the table is unknown".to_owned());
    let table = Arc::clone(&view.table(page.into).ok_or_else(|| SliceError::Write(unknown()))?.def);
    // With fewer nodes than replicas, a quorum may never be up.
    let level = if lacks_nodes(&view, &table) { Consistency::One } else { Consistency::Quorum };
    Ok(BatchWriter::new(calls.clone(), table, Some(page.table), level, check))
}

/// Returns the next key of any part, with the merged records of all parts.
async fn next_merged(
    calls: &RestoreCalls,
    readers: &mut [RestorePartReader],
) -> Result<Option<ScannedRecord>, SliceError> {
    for reader in readers.iter_mut() {
        if reader.entries.is_empty() && reader.next.is_some() {
            read_page(calls, reader).await?;
        }
    }
    let heads = readers.iter().filter_map(|reader| reader.entries.front());
    let Some(mut merged) = heads.min_by(|a, b| (a.token, &a.key).cmp(&(b.token, &b.key))).cloned() else {
        return Ok(None);
    };
    for reader in readers {
        if reader.entries.front().is_some_and(|head| head.token == merged.token && head.key == merged.key)
            && let Some(head) = reader.entries.pop_front()
        {
            merged.record.join(&head.record).map_err(SliceError::malformed)?;
        }
    }
    Ok(Some(merged))
}

async fn read_page(calls: &RestoreCalls, reader: &mut RestorePartReader) -> Result<(), SliceError> {
    let Some(request) = reader.next.take() else { return Ok(()) };
    let core = calls.coordinator.core();
    let mut reason = String::new();
    for _ in 0..ATTEMPTS_MAX {
        match calls.call(reader.server, RestoreRequest::Page(request.clone())).await {
            Ok(RestoreReply::Page(page)) => {
                let after = page.last_position().filter(|_| page.more);
                reader.next = after.is_some().then_some(RestorePageRequest { after, ..request });
                reader.entries = page.entries.into();
                return Ok(());
            }
            other => reason = other.err().unwrap_or_default(),
        }
        core.runtime.sleep(RETRY_DELAY).await;
    }
    Err(SliceError::Unreadable { server: reader.server, snapshot: request.snapshot, reason })
}

/// Writes a batch, and repeats that for a while if too few owners respond.
async fn write_batch(writer: &BatchWriter, batch: LoadBatch) -> Result<(), RestoreWriteError> {
    let batch = writer.parse(batch.body.into()).await?;
    for _ in 1..ATTEMPTS_MAX {
        match writer.write(&batch).await {
            Err(RestoreWriteError::Unacknowledged(_)) => writer.runtime().sleep(RETRY_DELAY).await,
            written => return written,
        }
    }
    writer.write(&batch).await
}
