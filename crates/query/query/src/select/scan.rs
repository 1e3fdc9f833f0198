//! Reading several partitions: those that a statement names, with bounded concurrency, or those of a token range.
//!
//! A step of a scan always begins between two partitions. If it ends within one, the rest of that partition is
//! read on its own, in steps that each bring its static row.

use super::cursor::{ReadPosition, invalid_page_token};
use super::page::ResultPage;
use super::partition::{PartitionReader, split};
use super::row::corrupt_record;
use super::step::ScanSteps;
use crate::error::QueryError;
use crate::pacer::Pacer;
use crate::request_budget::FREE_BYTES;
use crate::services::KEYS_IN_PARALLEL;
use bytes::Bytes;
use dunlin_planner::operation::TokenBounds;
use dunlin_replication::message::scan::{ScanBatch, ScanSource};
use dunlin_ring::Layout;
use dunlin_types::partition::Cut;
use dunlin_types::partition::key::{self, END};
use dunlin_types::{Key, Position, RecordBytes, TableDef, Token};
use futures::future::{pending, select};
use futures::stream::{FuturesOrdered, StreamExt};
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Fills the page from the partitions `keys`, in that order. Returns where it stopped, unless at the end.
pub(super) async fn read_keys(
    page: &mut ResultPage<'_>,
    keys: &[Key],
    from: Option<ReadPosition>,
) -> Result<Option<ReadPosition>, QueryError> {
    let services = page.services;
    let metering = page.metering;
    let request = page.request;
    let clock = page.clock;
    let filtered = filter_by_token(page, keys)?;
    let mut keys = filtered.as_deref().unwrap_or(keys);

    let mut last = None;
    if let Some(from) = from {
        let is_resumed = |key| request.table.storage_key(key, &[]).is_ok_and(|key| key == from.key);
        keys = &keys[keys.iter().position(is_resumed).ok_or_else(invalid_page_token)? + 1..];
        last.insert(PartitionReader::resume(request, from)).fill(page).await?;
    }

    let rows = page.wanted();
    let pacer = &Pacer::default();
    let buffered = &AtomicUsize::new(0);
    let buffered_max = services.settings.unpaged_bytes / 2;
    let is_buffer_full = move || buffered.load(Ordering::Relaxed) > buffered_max;

    // A partition that comes without its first slice is read in its turn.
    let prefetch = |index: usize| async move {
        pacer.start_key(&**services.runtime()).await;
        let mut reader = PartitionReader::of_key(request, &keys[index])?;
        if request.serial().is_some() || is_buffer_full() {
            return Ok((reader, None));
        }

        let record = reader.fetch(services, rows.min(reader.wanted()), clock.remaining(services)).await?;

        // A slice for which there is no memory is dropped, and read again in its turn.
        let bytes = length_of(record.as_ref());
        let is_large = buffered.load(Ordering::Relaxed) + bytes > FREE_BYTES;
        let reservation = if is_large { metering.reserve_spare(bytes) } else { None };
        if is_buffer_full() || is_large && reservation.is_none() {
            return Ok((reader, None));
        }
        buffered.fetch_add(bytes, Ordering::Relaxed);
        Ok((reader, Some((record, reservation))))
    };

    let mut waiting = 0..keys.len();
    let mut running = FuturesOrdered::new();
    let mut ready = VecDeque::new();
    let mut unread = keys.len();

    while unread > 0 && last.as_ref().is_none_or(PartitionReader::is_done) && page.next_timeout()?.is_some() {
        let free = KEYS_IN_PARALLEL - running.len() - ready.len();
        running.extend(waiting.by_ref().take(free).map(prefetch));
        let fetched = if ready.is_empty() { running.next().await } else { ready.pop_front() };
        let Some((reader, record)) = page.unless_timed_out(fetched.transpose())?.flatten() else { break };
        unread -= 1;

        let reader = last.insert(reader);
        let read = async {
            if let Some((record, reservation)) = record {
                // The record's memory stays reserved during a yield that is due already.
                metering.pace().await?;
                drop(reservation);
                buffered.fetch_sub(length_of(record.as_ref()), Ordering::Relaxed);
                reader.add(page, record.as_ref()).await?;
            }
            reader.fill(page).await
        };

        // The running prefetches must be polled meanwhile, or they might time out.
        let collect = async {
            while let Some(fetched) = running.next().await {
                ready.push_back(fetched);
            }
            pending::<Result<(), QueryError>>().await
        };
        select(pin!(read), pin!(collect)).await.factor_first().0?;
    }

    Ok(last.filter(|last| unread > 0 || !last.is_done()).map(|last| last.position()))
}

fn length_of(record: Option<&RecordBytes>) -> usize {
    record.map_or(0, |record| record.as_slice().len())
}

/// Returns the keys that satisfy the statement's conditions on `TOKEN`; `None` if it has no such conditions.
fn filter_by_token(page: &ResultPage<'_>, keys: &[Key]) -> Result<Option<Vec<Key>>, QueryError> {
    let Some(bounds) = &page.request.token_filter else { return Ok(None) };
    let layout = page.services.view().read_layout().cloned().ok_or_else(QueryError::no_cluster)?;
    let token = |key: &Key| token_of(&layout, &page.request.table, key);
    let range = bounds.tokens(token);
    Ok(Some(
        keys.iter().filter(|key| range.is_some_and(|range| range.contains(token(key)))).cloned().collect(),
    ))
}

/// Fills the page from a token range. Returns where it stopped, unless at the end.
pub(super) async fn read_tokens(
    page: &mut ResultPage<'_>,
    bounds: &TokenBounds,
    from: Option<ReadPosition>,
) -> Result<Option<ReadPosition>, QueryError> {
    let services = page.services;
    let request = page.request;
    let table = &page.request.table;
    let layout = services.view().read_layout().cloned().ok_or_else(QueryError::no_cluster)?;
    let Some(range) = bounds.tokens(|key| token_of(&layout, table, key)) else { return Ok(None) };

    // A page token is bound only to the table, so it may come from another statement.
    let belongs = |from: &ReadPosition| {
        range.contains(from.token)
            && layout.token(table, &from.key) == from.token
            && split(table, &from.key).0 == from.key.as_bytes()
    };
    if !from.as_ref().is_none_or(belongs) {
        return Err(invalid_page_token());
    }

    let mut last = from.map(|from| PartitionReader::resume(request, from));
    let mut steps = ScanSteps::new(page);
    loop {
        if let Some(reader) = &mut last {
            reader.fill(page).await?;
            if !reader.is_done() {
                break;
            }
        }

        let Some(timeout) = page.next_timeout()? else { break };
        let after = last.as_ref().map(|last| end_of(table, last.position())).transpose()?;
        let step = steps.read(page, ScanSource::Tokens { range, after }, timeout).await;
        let Some(step) = page.unless_timed_out(step)?.flatten() else { break };

        page.has_advanced = true;
        page.add_count(step.counted.into());
        let fits = add_batch(page, &step, &mut last, &mut steps).await?;
        page.rows.end_slice();
        if !fits {
            break;
        }
        if !step.more {
            return Ok(None);
        }

        drop(step);
        page.yield_unless_full().await;
    }
    Ok(last.map(|last| last.position()))
}

/// Returns the token of a serialised partition key.
pub(crate) fn token_of(layout: &Layout, table: &TableDef, partition: &Key) -> Token {
    layout.token(table, table.storage_key(partition, &[]).as_ref().unwrap_or(partition))
}

/// Adds the result of a step to the page, and leaves the last partition in `last`. Returns whether all complete
/// partitions fit.
async fn add_batch<'a>(
    page: &mut ResultPage<'a>,
    batch: &ScanBatch,
    last: &mut Option<PartitionReader<'a>>,
    steps: &mut ScanSteps,
) -> Result<bool, QueryError> {
    let request = page.request;
    let table = &*page.request.table;

    // The step may have ended within its last partition, which is then added only up to that point.
    let end = batch.last.as_ref().filter(|_| batch.more);
    let is_complete = |key: &Key| end.is_none_or(|(_, end)| split(table, end).0 != split(table, key).0);
    let (complete, unfinished) =
        batch.entries.split_at(batch.entries.partition_point(|entry| is_complete(&entry.key)));

    let bytes = batch.bytes();
    let mut is_first = true;
    for records in complete.chunk_by(|a, b| split(table, &a.key).0 == split(table, &b.key).0) {
        // The page can end only after a partition, which gives its position.
        if page.wanted() == 0 || !is_first && !page.takes_more()? {
            return Ok(false);
        }
        is_first = false;

        let reader =
            last.insert(PartitionReader::new(request, records[0].token, prefix_of(table, &records[0].key)?));
        reader.add_scanned(page, records, None, bytes).await?;
        if !reader.is_done() {
            return Ok(false);
        }
    }

    if let Some((token, key)) = end.filter(|_| page.wanted() > 0) {
        let reader = last.insert(PartitionReader::new(request, *token, prefix_of(table, key)?));
        let suffix = split(table, key).1;
        // Before the first row, the range tombstones or the static row may be incomplete.
        if key::is_row(suffix) || suffix == [END] || !table.is_clustered() {
            let may_continue = table.is_clustered() && !batch.ends_partition;
            let cut = may_continue.then(|| Cut::after_row(suffix, false));
            reader.add_scanned(page, unfinished, cut, bytes).await?;
        }

        if !batch.ends_partition {
            steps.shrink(!reader.is_done() || unfinished.len() <= batch.examined as usize / 2);
        }
    }
    Ok(true)
}

fn prefix_of(table: &TableDef, key: &Key) -> Result<Key, QueryError> {
    Key::new(key.bytes().slice_ref(split(table, key).0)).map_err(corrupt_record)
}

/// Returns the position after all records of a partition.
fn end_of(table: &TableDef, ReadPosition { token, key, .. }: ReadPosition) -> Result<Position, QueryError> {
    let suffix: &[u8] = if table.is_clustered() { &[END] } else { &[] };
    let end = Bytes::from([key.as_bytes(), suffix].concat());
    Ok((token, Key::new(end).map_err(|_| invalid_page_token())?))
}
