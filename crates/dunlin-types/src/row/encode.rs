//! The canonical encoding of rows, as described in `docs/formats.md`.

use super::folded::FoldedRanges;
use super::raw::{HOST_FOLLOWS, HOST_OF_RECORD, RawCell, RawValue, flags};
use crate::codec::{put_bytes, put_varint};
use crate::host::HostId;
use crate::record::{LwwRecord, RecordValue};
use crate::time::{Hlc, Micros};
use std::collections::BTreeMap;

/// A cell that is either owned or borrowed.
pub(super) trait AsRawCell {
    fn as_raw(&self) -> RawCell<'_>;
}

impl AsRawCell for RawCell<'_> {
    #[inline]
    fn as_raw(&self) -> RawCell<'_> {
        *self
    }
}

/// Encodes sorted cells and a row tombstone under the timestamp and host of the latest among them.
pub(super) fn encode_record(
    cells: &[impl AsRawCell],
    deleted: Option<(Hlc, HostId)>,
    folded: &FoldedRanges,
) -> LwwRecord {
    let of_cells = cells.iter().map(|cell| cell.as_raw().value).map(|value| (value.written, value.host));
    let of_ranges = folded.0.written_max().map(|written| (written, HostId::NONE));
    let (written, host) = of_cells.chain(deleted).chain(of_ranges).max().unwrap_or((Micros(0), HostId::NONE));
    if cells.is_empty() && folded.0.is_empty() {
        return LwwRecord::new(host, RecordValue { written, expires: None, data: None });
    }
    // The values that were written with a backdated tombstone then need no time and host of their own.
    let host = if host.local_deletion_time() > Micros(0) { HostId::NONE } else { host };
    LwwRecord::new(host, encode_value(cells, deleted, folded, written, host))
}

/// Encodes sorted cells and a row tombstone as a value with the given timestamp and host.
pub(super) fn encode_value(
    cells: &[impl AsRawCell],
    deleted: Option<(Hlc, HostId)>,
    folded: &FoldedRanges,
    written: Hlc,
    host: HostId,
) -> RecordValue {
    let record = RawValue { host, written, expires: last_expiry(cells), data: None };
    let mut out = Vec::with_capacity(32 + estimate_size(cells));
    match deleted {
        None => put_varint(&mut out, 0),
        Some((at, host)) => {
            // Stored plus one, because zero means that there is no row tombstone.
            put_varint(&mut out, at.0 + 1);
            out.extend_from_slice(&host.0);
        }
    }
    let entries =
        || cells.chunk_by(|a, b| !a.as_raw().path.is_empty() && a.as_raw().column == b.as_raw().column);
    put_varint(&mut out, entries().count() as u64);
    for entry in entries() {
        let RawCell { column, path, value } = entry[0].as_raw();
        put_varint(&mut out, column.into());
        if !path.is_empty() {
            out.push(flags::BLOCK);
            put_bytes(&mut out, &encode_block(entry, record));
            continue;
        }
        let is_own = (value.written, value.host) != (written, host);
        out.push(content_flags(value, record) | flag(is_own, flags::OWN_WRITE));
        if is_own {
            put_varint(&mut out, value.written.0);
            out.extend_from_slice(&value.host.0);
        }
        put_content(&mut out, value, record);
    }
    if !folded.0.is_empty() {
        folded.0.encode(&mut out);
    }
    RecordValue { written, expires: record.expires, data: Some(out.into()) }
}

/// Encodes the elements of one column. Timestamps are delta-encoded, and each host id is stored once.
fn encode_block(elements: &[impl AsRawCell], record: RawValue<'_>) -> Vec<u8> {
    let (mut out, mut previous) = (Vec::with_capacity(estimate_size(elements)), record);
    let mut host_offsets = BTreeMap::new();
    for RawCell { path, value, .. } in elements.iter().map(AsRawCell::as_raw) {
        let delta = value.written.0.wrapping_sub(previous.written.0);
        let is_new_host = value.host != previous.host;
        out.push(
            content_flags(value, record)
                | flag(delta != 0, flags::NEW_TIME)
                | flag(is_new_host, flags::NEW_HOST),
        );
        put_bytes(&mut out, path);
        if delta != 0 {
            // Zigzag encoding keeps small negative differences short.
            put_varint(&mut out, (delta << 1) ^ (delta >> 63).wrapping_neg());
        }
        if is_new_host {
            let reference = match value.host == record.host {
                true => HOST_OF_RECORD,
                false => host_offsets.get(&value.host).copied().unwrap_or(HOST_FOLLOWS),
            };
            put_varint(&mut out, reference as u64);
            if reference == HOST_FOLLOWS {
                host_offsets.insert(value.host, out.len());
                out.extend_from_slice(&value.host.0);
            }
        }
        put_content(&mut out, value, record);
        previous = value;
    }
    out
}

fn flag(is_set: bool, bit: u8) -> u8 {
    if is_set { bit } else { 0 }
}

fn own_expiry(value: RawValue<'_>, record: RawValue<'_>) -> Option<Micros> {
    value.expires.filter(|_| value.expires != record.expires)
}

fn content_flags(value: RawValue<'_>, record: RawValue<'_>) -> u8 {
    flag(value.data.is_some(), flags::DATA)
        | flag(value.expires.is_some(), flags::EXPIRES)
        | flag(own_expiry(value, record).is_some(), flags::OWN_EXPIRY)
}

fn put_content(out: &mut Vec<u8>, value: RawValue<'_>, record: RawValue<'_>) {
    if let Some(at) = own_expiry(value, record) {
        put_varint(out, at.0);
    }
    if let Some(data) = value.data {
        put_bytes(out, data);
    }
}

fn estimate_size(cells: &[impl AsRawCell]) -> usize {
    let size = |cell: RawCell<'_>| 8 + cell.path.len() + cell.value.data.map_or(0, <[u8]>::len);
    cells.iter().map(|cell| size(cell.as_raw())).sum()
}

/// Returns the time from which no cell is live, or `None` if some cell never expires.
fn last_expiry(cells: &[impl AsRawCell]) -> Option<Micros> {
    let with_data = cells.iter().map(|cell| cell.as_raw().value).filter(|value| value.data.is_some());
    let last = with_data.map(|value| value.expires.unwrap_or(Micros(u64::MAX))).max();
    Some(last.unwrap_or_default()).filter(|last| *last < Micros(u64::MAX))
}
