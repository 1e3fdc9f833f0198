//! Reading the partitions of a token range.
//!
//! A step of a scan always begins between two partitions. If it ends within one, the rest of that partition is
//! read in slices, each of which brings its range tombstones and static row.

use super::cursor::{ReadPosition, invalid_page_token};
use super::page::ResultPage;
use super::partition::{EncodedRow, PartitionReader};
use super::row::corrupt_record;
use crate::error::QueryError;
use bytes::Bytes;
use dunlin_cql::operation::TokenBounds;
use dunlin_replication::coordinator::ScanRequest;
use dunlin_replication::store::ScannedRecord;
use dunlin_ring::Layout;
use dunlin_types::codec::DecodeError;
use dunlin_types::partition::key::{self, END, STATICS};
use dunlin_types::partition::{Cut, RangeTombstones};
use dunlin_types::raw_record::{Shadowed, shadow};
use dunlin_types::{Key, Record, RecordBytes, TableDef, Token};
use std::borrow::Cow;

/// Maximum number of entries per request to the replicas, regardless of the page size.
const STEP_ENTRIES_MAX: u64 = 1000;
/// Number of entries to request after a partition that filled a whole step, as the next is likely to be wide too.
const STEP_ENTRIES_AFTER_WIDE: u64 = 8;

/// Fills the page from a token range. Returns where it stopped, unless at the end.
pub(super) async fn read(
    page: &mut ResultPage<'_>,
    bounds: &TokenBounds,
    from: Option<ReadPosition>,
) -> Result<Option<ReadPosition>, QueryError> {
    let (services, request, table) = (page.services, page.request, &page.request.table);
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
    let mut entries = page.wanted();
    loop {
        if let Some(reader) = &mut last {
            reader.fill(page).await?;
            if !reader.is_done() {
                break;
            }
        }
        let Some(timeout) = page.next_timeout()? else { break };
        entries = entries.min(STEP_ENTRIES_MAX);
        let after = last.as_ref().map(|last| end_of(table, last.position())).transpose()?;
        let step = ScanRequest {
            table: table.clone(),
            range,
            after,
            limit: entries as usize,
            consistency: request.consistency,
            timeout,
        };
        let step =
            services.coordinator.scan(step).await.map_err(|error| QueryError::from_cluster(*error, |_| None));
        let Some(step) = page.unless_timed_out(step)? else { break };
        let end = step.last_position().filter(|_| step.more && table.is_clustered());
        let is_unfinished = |entry: &&ScannedRecord| {
            end.as_ref().is_some_and(|(_, end)| split(table, end).0 == split(table, &entry.key).0)
        };
        let (complete, unfinished) = step
            .entries
            .split_at(step.entries.len() - step.entries.iter().rev().take_while(is_unfinished).count());
        if !add_partitions(page, complete, &mut last)? {
            break;
        }
        if !step.more {
            return Ok(None);
        }
        if let Some((token, key)) = &end {
            let reader = last.insert(PartitionReader::new(request, *token, prefix_of(table, key)?));
            // Before the first row, the range tombstones or the static row may be incomplete.
            let suffix = unfinished.last().map_or(&[][..], |entry| split(table, &entry.key).1);
            if key::is_row(suffix) && page.wanted() > 0 {
                add_records(page, reader, unfinished, Some(Cut::after_row(suffix, false)))?;
            }
        }
        // Tombstones count as entries too, so the step grows quickly when there are many.
        entries = if complete.is_empty() { STEP_ENTRIES_AFTER_WIDE } else { page.wanted().max(entries * 8) };
    }
    Ok(last.map(|last| last.position()))
}

/// Returns the token of a serialised partition key.
pub(super) fn token_of(layout: &Layout, table: &TableDef, partition: &Key) -> Token {
    layout.token(table, table.storage_key(partition, &[]).as_ref().unwrap_or(partition))
}

/// Adds complete partitions to the page, and leaves the last one in `last`. Returns whether all of them fit.
fn add_partitions<'a>(
    page: &mut ResultPage<'a>,
    entries: &[ScannedRecord],
    last: &mut Option<PartitionReader<'a>>,
) -> Result<bool, QueryError> {
    let (request, table) = (page.request, &*page.request.table);
    for records in entries.chunk_by(|a, b| split(table, &a.key).0 == split(table, &b.key).0) {
        if page.wanted() == 0 {
            return Ok(false);
        }
        let ScannedRecord { token, key, .. } = &records[0];
        let reader = last.insert(PartitionReader::new(request, *token, prefix_of(table, key)?));
        add_records(page, reader, records, None)?;
    }
    Ok(last.as_ref().is_none_or(PartitionReader::is_done))
}

/// Adds the records of one partition, from its start up to `cut`. A scan does not restrict clustering columns.
fn add_records(
    page: &mut ResultPage<'_>,
    reader: &mut PartitionReader<'_>,
    records: &[ScannedRecord],
    cut: Option<Cut>,
) -> Result<(), QueryError> {
    let table = &*page.request.table;
    let remaining = apply_range_tombstones(table, records).map_err(corrupt_record)?;
    let rows = remaining.iter().map(|ScannedRecord { key, record, .. }| EncodedRow {
        suffix: split(table, key).1,
        key_buffer: key.bytes(),
        record: record.as_slice(),
        buffer: record.bytes(),
    });
    let mut rows = rows.peekable();
    let statics = rows.next_if(|row| row.suffix == [STATICS]);
    reader.add_encoded(page, statics, rows, cut)?;
    page.rows.end_slice(records.iter().map(|entry| entry.record.as_slice().len()).sum());
    Ok(())
}

/// Returns what the range tombstones of a partition leave of its other records. Each replica has applied its
/// own, but they may cover rows of another.
fn apply_range_tombstones<'r>(
    table: &TableDef,
    records: &'r [ScannedRecord],
) -> Result<Cow<'r, [ScannedRecord]>, DecodeError> {
    let encoded = records.iter().map(|entry| entry.record.as_slice());
    let periods = encoded.take_while(|record| record.first() == Some(&Record::RANGE_TOMBSTONES));
    let periods = periods.map(RangeTombstones::decode).collect::<Result<Vec<_>, _>>()?;
    if periods.is_empty() {
        return Ok(Cow::Borrowed(records));
    }
    let (deleted, mut remaining) = (RangeTombstones::union(&periods), Vec::new());
    for entry in &records[periods.len()..] {
        let (at, mut rest) = (deleted.deleted_at(split(table, &entry.key).1), Vec::new());
        match at.map_or(Ok(Shadowed::No), |at| shadow(entry.record.as_slice(), at, &mut rest))? {
            Shadowed::No => remaining.push(entry.clone()),
            Shadowed::Partly => {
                remaining.push(ScannedRecord { record: RecordBytes::new(Bytes::from(rest)), ..entry.clone() })
            }
            Shadowed::Fully => {}
        }
    }
    Ok(Cow::Owned(remaining))
}

/// Splits a storage key into prefix and suffix. Without clustering columns, the whole key is the prefix.
fn split<'a>(table: &TableDef, key: &'a Key) -> (&'a [u8], &'a [u8]) {
    let key = key.as_bytes();
    if table.is_clustered() { key::split(key).unwrap_or_default() } else { (key, &[]) }
}

fn prefix_of(table: &TableDef, key: &Key) -> Result<Key, QueryError> {
    Key::new(key.bytes().slice_ref(split(table, key).0)).map_err(corrupt_record)
}

/// Returns the position after all records of a partition.
fn end_of(
    table: &TableDef,
    ReadPosition { token, key, .. }: ReadPosition,
) -> Result<(Token, Key), QueryError> {
    let suffix: &[u8] = if table.is_clustered() { &[END] } else { &[] };
    let end = Bytes::from([key.as_bytes(), suffix].concat());
    Ok((token, Key::new(end).map_err(|_| invalid_page_token())?))
}
