//! The canonical encoding of rows, as described in `design/formats.md`.

use super::folded::FoldedRanges;
use super::raw::{FIRST_COLUMN, ORIGIN_FOLLOWS, ORIGIN_OF_RECORD, RawCell, flags, header, short_cell};
use crate::codec::{put_bytes, put_varint, zigzag};
use crate::record::value::{Origin, RawValue, RecordValue};
use crate::schema::MARKER;
use crate::time::{Hlc, Micros};
use bytes::Bytes;
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// A cell that is either owned or borrowed.
pub trait AsRawCell {
    fn as_raw(&self) -> RawCell<'_>;
}

impl AsRawCell for RawCell<'_> {
    #[inline]
    fn as_raw(&self) -> RawCell<'_> {
        *self
    }
}

/// Encodes the row that one write sets, without building a [`Row`](super::Row). `cells` must be in ascending order
/// of column; `None` deletes a cell. They all have the origin of the value.
pub fn encode_cells(written: Hlc, expires: Option<Micros>, cells: &[(u16, Option<Bytes>)]) -> RecordValue {
    let Some(data) = inserted_data(cells, expires) else { return encode_any_cells(written, expires, cells) };
    let value = encode_insert(written, expires, data);
    debug_assert_eq!(
        value,
        encode_any_cells(written, expires, cells),
        "invariant V4: the encoding of a row depends only on its cells"
    );
    value
}

fn encode_any_cells(written: Hlc, expires: Option<Micros>, cells: &[(u16, Option<Bytes>)]) -> RecordValue {
    let mut raw = SmallVec::<RawCell<'_>, 8>::with_capacity(cells.len());
    for (column, data) in cells {
        let data = data.as_deref();
        let value = RawValue { origin: Origin::Client, written, expires: data.and(expires), data };
        raw.push(RawCell { column: *column, path: &[], value });
    }
    encode_sorted(&raw[..], written)
}

/// Encodes sorted cells as a row with this timestamp and the origin [`Origin::Client`].
pub fn encode_sorted(cells: &[impl AsRawCell], written: Hlc) -> RecordValue {
    encode_value(cells, None, &FoldedRanges::default(), written, Origin::Client)
}

/// Returns the data of the first column, if a write of `cells` results in [a single cell](super::is_single_cell).
fn inserted_data(cells: &[(u16, Option<Bytes>)], expires: Option<Micros>) -> Option<&[u8]> {
    let [(MARKER, Some(marker)), (FIRST_COLUMN, Some(data))] = cells else { return None };
    // At the greatest time a cell expires but its record does not, so the cell needs an expiry of its own.
    (marker.is_empty() && expires != Some(Micros(u64::MAX))).then_some(&data[..])
}

/// Encodes the row that one write of the marker and the first column sets.
pub fn encode_insert(written: Hlc, expires: Option<Micros>, data: &[u8]) -> RecordValue {
    // The exact capacity lets `Bytes` take over the buffer without another allocation.
    let mut out = Vec::with_capacity(1 + data.len());
    out.push(header::SINGLE_CELL);
    out.extend_from_slice(data);
    RecordValue { written, expires, data: Some(out.into()) }
}

/// Appends the value that [`encode_insert`] makes of `cell`, like [`RawValue::encode`] but without building it first.
#[inline]
pub fn put_insert(out: &mut Vec<u8>, cell: RawValue<'_>) {
    cell.encode_head(out);
    if let Some(data) = cell.data {
        put_varint(out, 1 + data.len() as u64);
        out.push(header::SINGLE_CELL);
        out.extend_from_slice(data);
    }
}

/// Encodes sorted cells and a row tombstone under the timestamp and origin of the latest among them.
pub(super) fn encode_record(
    cells: &[impl AsRawCell],
    deleted: Option<(Hlc, Origin)>,
    folded: &FoldedRanges,
) -> (Origin, RecordValue) {
    let of_cells = cells.iter().map(|cell| cell.as_raw().value).map(|value| (value.written, value.origin));
    let of_ranges = folded.0.written_max().map(|written| (written, Origin::Client));
    let (written, origin) =
        of_cells.chain(deleted).chain(of_ranges).max().unwrap_or((Micros(0), Origin::Client));
    if cells.is_empty() && folded.0.is_empty() {
        return (origin, RecordValue::tombstone(written));
    }
    // The values that were written with a backdated tombstone then need no time and origin of their own.
    let origin = if matches!(origin, Origin::Backdated(_)) { Origin::Client } else { origin };
    (origin, encode_value(cells, deleted, folded, written, origin))
}

/// Returns the short form of a row whose cells are the marker and the first column, both from the write of `record`.
fn encode_short(cells: &[impl AsRawCell], record: RawValue<'_>) -> Option<RecordValue> {
    let [marker, only] = cells else { return None };
    let [marker, only] = [marker, only].map(AsRawCell::as_raw);
    let data = only.value.data;
    let write = short_cell(record, data);
    let is_short = marker
        == RawCell { column: MARKER, path: &[], value: RawValue { data: data.map(|_| &[][..]), ..write } }
        && only.key() == (FIRST_COLUMN, &[][..])
        && (only.value.written, only.value.origin, only.value.expires)
            == (write.written, write.origin, write.expires);
    is_short.then(|| match data {
        Some(data) => encode_insert(record.written, record.expires, data),
        // Invariant V6: a trimmed sibling must be smaller than its untrimmed copy, even if that cell was empty.
        None => RecordValue { written: record.written, expires: record.expires, data: Some(Bytes::new()) },
    })
}

/// Encodes sorted cells and a row tombstone as a value with the given timestamp and origin.
pub(super) fn encode_value(
    cells: &[impl AsRawCell],
    deleted: Option<(Hlc, Origin)>,
    folded: &FoldedRanges,
    written: Hlc,
    origin: Origin,
) -> RecordValue {
    let record = RawValue { origin, written, expires: last_expiry(cells), data: None };
    if deleted.is_none()
        && folded.0.is_empty()
        && let Some(short) = encode_short(cells, record)
    {
        return short;
    }

    let mut out = Vec::with_capacity(32 + estimate_size(cells));
    match deleted {
        None => out.push(header::NO_TOMBSTONE),
        Some((at, origin)) => {
            put_varint(&mut out, at.0.saturating_add(header::TOMBSTONE_BASE));
            out.extend_from_slice(&origin.to_bytes());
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

        let is_own = (value.written, value.origin) != (written, origin);
        out.push(content_flags(value, record) | flag(is_own, flags::OWN_WRITE));
        if is_own {
            put_varint(&mut out, value.written.0);
            out.extend_from_slice(&value.origin.to_bytes());
        }
        put_content(&mut out, value, record);
    }

    if !folded.0.is_empty() {
        folded.0.encode(&mut out);
    }
    RecordValue { written, expires: record.expires, data: Some(out.into()) }
}

/// Encodes the elements of one column. Timestamps are delta-encoded, and each origin is stored once.
fn encode_block(elements: &[impl AsRawCell], record: RawValue<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(estimate_size(elements));
    let mut previous = record;
    let mut origin_offsets = BTreeMap::new();
    for RawCell { path, value, .. } in elements.iter().map(AsRawCell::as_raw) {
        let delta = value.written.0.wrapping_sub(previous.written.0);
        let is_new_origin = value.origin != previous.origin;
        out.push(
            content_flags(value, record)
                | flag(delta != 0, flags::NEW_TIME)
                | flag(is_new_origin, flags::NEW_ORIGIN),
        );
        put_bytes(&mut out, path);

        if delta != 0 {
            put_varint(&mut out, zigzag(delta));
        }
        if is_new_origin {
            let reference = if value.origin == record.origin {
                ORIGIN_OF_RECORD
            } else {
                origin_offsets.get(&value.origin).copied().unwrap_or(ORIGIN_FOLLOWS)
            };
            put_varint(&mut out, reference as u64);
            if reference == ORIGIN_FOLLOWS {
                origin_offsets.insert(value.origin, out.len());
                out.extend_from_slice(&value.origin.to_bytes());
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

/// Returns the latest expiry of a value, even a trimmed one; zero if there is no value, and `None` if one never expires.
fn last_expiry(cells: &[impl AsRawCell]) -> Option<Micros> {
    let values = cells.iter().map(|cell| cell.as_raw().value).filter(|value| !value.is_deletion());
    let last = values.map(|value| value.expires.unwrap_or(Micros(u64::MAX))).max();
    Some(last.unwrap_or_default()).filter(|last| *last < Micros(u64::MAX))
}
