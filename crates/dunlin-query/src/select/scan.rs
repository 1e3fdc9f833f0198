//! Reading the partitions of a token range.
//!
//! A step of a scan always begins between two partitions. A partition that does not end within the step is
//! read in slices instead, each of which brings its range tombstones and static row.

use super::cursor::{ReadPosition, invalid_page_token};
use super::page::ResultPage;
use super::partition::PartitionReader;
use super::row::corrupt_record;
use super::source::address_of;
use crate::error::QueryError;
use bytes::Bytes;
use dunlin_cql::operation::TokenBounds;
use dunlin_replication::coordinator::ScanRequest;
use dunlin_replication::store::{RecordPage, ScannedRecord};
use dunlin_types::codec::DecodeError;
use dunlin_types::partition::key::{self, END};
use dunlin_types::partition::{BundleWriter, KeyRange, RangeTombstones};
use dunlin_types::raw_record::{Shadowed, shadow};
use dunlin_types::{Key, Record, RecordBytes, TableDef, Token};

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
    let token_of = |key: &Key| layout.token(table, &address_of(table, key).unwrap_or_else(|_| key.clone()));
    let Some(range) = bounds.tokens(token_of) else { return Ok(None) };
    // A page token is bound only to the table, so it may come from another statement.
    let belongs = |from: &ReadPosition| {
        range.contains(from.token)
            && layout.token(table, &from.key) == from.token
            && partition_of(table, &from.key) == from.key.as_bytes()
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
        let Some(mut step) = page.unless_timed_out(step)? else { break };
        let unfinished = take_unfinished(table, &mut step)?;
        if !add_partitions(page, &step.entries, &mut last)? {
            break;
        }
        if !step.more {
            return Ok(None);
        }
        // Tombstones count as entries too, so the step grows quickly when there are many.
        entries =
            if step.entries.is_empty() { STEP_ENTRIES_AFTER_WIDE } else { page.wanted().max(entries * 8) };
        last = unfinished.map(|(token, prefix)| PartitionReader::new(request, token, prefix)).or(last);
    }
    Ok(last.map(|last| last.position()))
}

/// Adds complete partitions to the page, and leaves the last one in `last`. Returns whether all of them fit.
fn add_partitions<'a>(
    page: &mut ResultPage<'a>,
    entries: &[ScannedRecord],
    last: &mut Option<PartitionReader<'a>>,
) -> Result<bool, QueryError> {
    let (request, table) = (page.request, &*page.request.table);
    for records in entries.chunk_by(|a, b| partition_of(table, &a.key) == partition_of(table, &b.key)) {
        if page.wanted() == 0 {
            return Ok(false);
        }
        let ScannedRecord { token, key, record } = &records[0];
        let reader = last.insert(PartitionReader::new(request, *token, partition_key(table, key)?));
        let slice = table
            .is_clustered()
            .then(|| to_slice(records, &request.rows))
            .transpose()
            .map_err(corrupt_record)?;
        reader.add(page, slice.as_ref().or(Some(record)))?;
    }
    Ok(last.as_ref().is_none_or(PartitionReader::is_done))
}

/// Removes the records of the partition in which a step ended, and returns its token and prefix.
fn take_unfinished(table: &TableDef, step: &mut RecordPage) -> Result<Option<(Token, Key)>, QueryError> {
    let Some((token, key)) = step.last_position().filter(|_| step.more && table.is_clustered()) else {
        return Ok(None);
    };
    let prefix = partition_key(table, &key)?;
    step.entries.retain(|entry| partition_of(table, &entry.key) != prefix.as_bytes());
    Ok(Some((token, prefix)))
}

/// Returns what a slice of `rows` would read from the records of a whole partition. These come from several
/// replicas, so one replica's range tombstones may cover another's rows.
fn to_slice(records: &[ScannedRecord], rows: &[KeyRange]) -> Result<RecordBytes, DecodeError> {
    let encoded = records.iter().map(|entry| entry.record.as_slice());
    let periods = encoded.take_while(|record| record.first() == Some(&Record::RANGE_TOMBSTONES));
    let periods = periods.map(RangeTombstones::decode).collect::<Result<Vec<_>, _>>()?;
    let (deleted, mut slice, mut rest) =
        (RangeTombstones::union(&periods), BundleWriter::new(false), Vec::new());
    for entry in &records[periods.len()..] {
        let (_, suffix) = key::split(entry.key.as_bytes()).ok_or(DecodeError { what: "key", offset: 0 })?;
        let record = entry.record.as_slice();
        if !key::is_row(suffix) || rows.iter().any(|range| range.contains(suffix)) {
            match deleted.deleted_at(suffix).map_or(Ok(Shadowed::No), |at| shadow(record, at, &mut rest))? {
                Shadowed::No => slice.push(suffix, record),
                Shadowed::Partly => slice.push(suffix, &rest),
                Shadowed::Fully => {}
            }
        }
    }
    Ok(RecordBytes::new(slice.finish(None)))
}

/// Returns the part of a storage key that names the partition.
fn partition_of<'a>(table: &TableDef, key: &'a Key) -> &'a [u8] {
    let key = key.as_bytes();
    if table.is_clustered() { key::split(key).unwrap_or_default().0 } else { key }
}

fn partition_key(table: &TableDef, key: &Key) -> Result<Key, QueryError> {
    Key::new(key.bytes().slice_ref(partition_of(table, key))).map_err(corrupt_record)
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
