//! Operations on encoded records that avoid decoding them fully.
//!
//! The storage engine handles records as bytes: it needs their write times and expiry, and it merges two
//! versions of a key. For last_write_wins a merge is mostly a comparison; for siblings only the version
//! information is decoded and the values stay encoded.

use super::bundle::{BundleMember, member_records, read_members};
use super::decoded::{LwwRecord, Record};
use super::paxos_state::{acceptor_state, merged_parts, parts};
use super::range_tombstones::RangeTombstones;
use super::raw_siblings::{RawSiblingSet, read_sibling, read_siblings, skip_context, with_versions};
use super::row::{RawRow, is_single_cell, overwrites, put_insert};
use super::siblings::{MapJoin, join_maps, read_layers};
use super::value::{Origin, RawValue};
use crate::codec::{ByteReader, DecodeError};
use crate::time::Hlc;

pub use super::view::RecordView;

/// Returns the value of a last_write_wins record, to be read with [`RawRow`]; `None` for any other kind.
///
/// # Errors
///
/// Fails if the input is malformed, truncated, or has trailing bytes.
#[inline(always)]
pub fn latest_value(bytes: &[u8]) -> Result<Option<RawValue<'_>>, DecodeError> {
    let mut reader = ByteReader::from_slice(bytes);
    if reader.u8("record kind")? != Record::LATEST {
        return Ok(None);
    }
    let origin = Origin::read(&mut reader)?;
    let value = RawValue::read(&mut reader, origin)?;
    reader.finish("end of record").map(|()| Some(value))
}

/// Returns [`RecordView::written_max`], without reading the cells of a row.
///
/// # Errors
///
/// Fails like [`RecordView::parse`].
#[inline]
pub fn written_max(bytes: &[u8]) -> Result<Hlc, DecodeError> {
    match latest_value(bytes)? {
        Some(row) => Ok(row.written),
        None => RecordView::parse(bytes).map(|view| view.written_max),
    }
}

/// Returns the highest [floor](super::row::Row::floor) of a record that is a well-formed last_write_wins row.
#[inline]
pub fn floor_max(bytes: &[u8]) -> Option<Hlc> {
    let row = latest_value(bytes).ok()?.filter(|row| !row.data.is_none_or(is_single_cell))?;
    RawRow::open(row).ok()?.floor_max()
}

/// Appends the last_write_wins record whose row has `cell` as its [single cell](is_single_cell).
#[inline]
pub(super) fn put_single_cell_record(out: &mut Vec<u8>, cell: RawValue<'_>) {
    out.push(Record::LATEST);
    out.extend_from_slice(&cell.origin.to_bytes());
    put_insert(out, cell);
}

/// Returns the [stored row](super::SiblingSet::stored_rows) or tombstone of a siblings record that has exactly one, without its
/// origin; `None` for any other record.
///
/// # Errors
///
/// Fails if the input is malformed, truncated, or has trailing bytes.
#[inline]
pub fn only_sibling(bytes: &[u8]) -> Result<Option<RawValue<'_>>, DecodeError> {
    if bytes.first() != Some(&Record::SIBLINGS) {
        return Ok(None);
    }
    let (mut count, mut last) = (0, None);
    for_each_value(bytes, |value| (count, last) = (count + 1, Some(value)))?;
    Ok(last.filter(|_| count == 1))
}

/// Calls `visitor` with the value of a last_write_wins record, or with each [stored row](super::SiblingSet::stored_rows) and
/// tombstone of a siblings record, without its origin. Other records have no values.
///
/// # Errors
///
/// Fails if the input is malformed or truncated.
#[inline]
pub fn for_each_value<'a>(bytes: &'a [u8], mut visitor: impl FnMut(RawValue<'a>)) -> Result<(), DecodeError> {
    let mut reader = ByteReader::from_slice(bytes);
    if reader.u8("record kind")? != Record::SIBLINGS {
        return latest_value(bytes).map(|value| value.into_iter().for_each(visitor));
    }
    for _ in 0..skip_context(&mut reader)? {
        let value = read_sibling(&mut reader)?;
        if !value.is_stamp() {
            visitor(value);
        }
    }
    read_layers(reader.rest(), |row, _| visitor(row)).map(drop)
}

/// Calls `visitor` with consecutive parts of a record, which together have all of it except the rows of those siblings
/// that have at least `long_bytes`. What remains tells all records apart that a merge can: a dot names one write, and
/// its copies differ in size or expiry. A malformed record is passed on from where it is malformed.
pub fn without_long_siblings(bytes: &[u8], long_bytes: usize, mut visitor: impl FnMut(&[u8])) {
    let mut start = 0;
    if let [Record::SIBLINGS, rest @ ..] = bytes
        && rest.len() >= long_bytes
    {
        let mut reader = ByteReader::from_slice(rest);
        let count = skip_context(&mut reader).unwrap_or(0);
        for _ in 0..count {
            let Ok(value) = read_sibling(&mut reader) else { break };
            if let Some(row) = value.data.filter(|row| row.len() >= long_bytes) {
                let end = bytes.len() - reader.remaining();
                visitor(&bytes[start..end - row.len()]);
                start = end;
            }
        }
    }
    visitor(&bytes[start..]);
}

/// Returns whether a record is of a `siblings` table and [has a cell map](super::SiblingSet::has_cell_map).
pub fn has_cell_map(bytes: &[u8]) -> bool {
    let [Record::SIBLINGS, rest @ ..] = bytes else { return false };
    let mut reader = ByteReader::from_slice(rest);
    let skipped = skip_context(&mut reader)
        .and_then(|count| (0..count).try_for_each(|_| read_sibling(&mut reader).map(drop)));
    skipped.is_ok() && reader.remaining() > 0
}

/// Result of merging two encoded records with [`join`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JoinResult {
    /// The merged record equals the first input.
    First,
    /// The merged record equals the second input.
    Second,
    /// The merged record is new and was written to `out`.
    New,
}

/// Validates an encoded record as strictly as [`Record::decode`], without copying its values.
///
/// # Errors
///
/// Fails if the input is malformed, not canonical, or has trailing bytes.
pub fn check(bytes: &[u8]) -> Result<(), DecodeError> {
    if bytes.first() != Some(&Record::BUNDLE) {
        return check_member(bytes);
    }
    let mut reader = ByteReader::from_slice(bytes);
    reader.u8("record kind")?;
    read_members(&mut reader, |_, member| check_member(member))?;
    reader.finish("end of record")
}

/// Like [`check`], for a record that is not a bundle.
#[inline(always)]
fn check_member(bytes: &[u8]) -> Result<(), DecodeError> {
    match bytes.first() {
        Some(&Record::SIBLINGS) => {
            with_versions(bytes.len(), |[set, _]| read_siblings(bytes, 0, set, drop).map(drop))
        }
        Some(&Record::LATEST) => latest_value(bytes).map(drop),
        Some(&Record::PAXOS) => acceptor_state(bytes).map(drop),
        _ => RangeTombstones::decode(bytes).map(drop),
    }
}

/// Returns whether an encoded record belongs to a last_write_wins table. Reads a bundle only up to the first member
/// that does.
#[inline]
pub(super) fn is_last_write_wins(bytes: &[u8]) -> bool {
    let has_kind = |record: &[u8]| matches!(record, [Record::LATEST | Record::RANGE_TOMBSTONES, ..]);
    match bytes {
        [Record::BUNDLE, members @ ..] => member_records(members).any(has_kind),
        record => has_kind(record),
    }
}

/// How much of a record a range tombstone deletes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shadowed {
    /// Nothing.
    No,
    /// Some cells; the remaining record was written to `out`.
    Partly,
    /// The whole record.
    Fully,
}

/// Applies a range tombstone of time `deleted` to an encoded record, like [`BundleMember::retain_after`].
///
/// # Errors
///
/// Fails if the record is malformed.
pub fn shadow(bytes: &[u8], deleted: Hlc, out: &mut Vec<u8>) -> Result<Shadowed, DecodeError> {
    let Some(latest) = latest_value(bytes)? else { return Ok(Shadowed::No) };
    if latest.written <= deleted {
        return Ok(Shadowed::Fully);
    }
    if RecordView::parse(bytes)?.written_min > deleted {
        return Ok(Shadowed::No);
    }
    let mut record = Record::decode_slice(bytes)?;
    if !record.retain_after(deleted) {
        return Ok(Shadowed::Fully);
    }
    out.clear();
    record.encode(out);
    Ok(Shadowed::Partly)
}

/// Encodes the merge of two records into `out`, unless it equals one of them.
fn encode_merged(merged: &Record, first: &[u8], second: &[u8], out: &mut Vec<u8>) -> JoinResult {
    merged.encode(out);
    let result = match &out[..] {
        bytes if bytes == first => JoinResult::First,
        bytes if bytes == second => JoinResult::Second,
        _ => return JoinResult::New,
    };
    out.clear();
    result
}

/// Performs [`Record::merge`] on two encoded records. Clears `out`, and writes the result to it only if the
/// result differs from both inputs.
///
/// # Errors
///
/// Fails if the inputs differ and either is malformed.
pub fn join(first: &[u8], second: &[u8], out: &mut Vec<u8>) -> Result<JoinResult, DecodeError> {
    out.clear();
    if first == second {
        return Ok(JoinResult::First);
    }

    if let ([Record::SIBLINGS, ..], [Record::SIBLINGS, ..]) = (first, second) {
        return with_versions(first.len() + second.len(), |versions| {
            join_siblings([first, second], versions, out)
        });
    }

    // Decoding copies the values, so the common kinds are merged in their encoded form.
    match latest_value(first)?.zip(latest_value(second)?) {
        Some((a, b)) if overwrites(a, b) => return Ok(JoinResult::First),
        Some((a, b)) if overwrites(b, a) => return Ok(JoinResult::Second),
        Some((a, b)) => {
            // If a row is corrupt, `Record::merge` below decides.
            if let Ok(merged) = LwwRecord::merge_all([a, b]) {
                return Ok(encode_merged(&Record::Latest(merged), first, second, out));
            }
        }
        None if first[0] == Record::PAXOS && second[0] == Record::PAXOS => {
            acceptor_state(first)?;
            acceptor_state(second)?;
            return Ok(join_paxos(first, second, out));
        }
        None => {}
    }

    let mut merged = Record::decode_slice(first)?;
    merged.merge(&Record::decode_slice(second)?);
    Ok(encode_merged(&merged, first, second, out))
}

/// Like [`join`], for two valid states of an acceptor. `out` must be empty.
pub(super) fn join_paxos(first: &[u8], second: &[u8], out: &mut Vec<u8>) -> JoinResult {
    match merged_parts(first, second) {
        merged if merged == parts(first) => JoinResult::First,
        merged if merged == parts(second) => JoinResult::Second,
        merged => {
            for part in &merged {
                out.extend_from_slice(part);
            }
            JoinResult::New
        }
    }
}

fn join_siblings(
    records: [&[u8]; 2],
    [one, other]: &mut [RawSiblingSet; 2],
    out: &mut Vec<u8>,
) -> Result<JoinResult, DecodeError> {
    let [first, second] = records;
    let maps = [read_siblings(first, 0, one, drop)?, read_siblings(second, 1, other, drop)?];
    let map @ MapJoin { equals, .. } = &join_maps(maps, |which, dot| [&*one, &*other][which].spares(dot));

    // Common case: the second record was written after reading the first.
    if equals[1] && other.includes(one) {
        return Ok(JoinResult::Second);
    }
    if equals[0] && one.includes(other) {
        return Ok(JoinResult::First);
    }

    one.merge_values(other);
    out.reserve(first.len() + second.len());
    one.encode_values(out, |(which, range, _), out| out.extend_from_slice(&records[*which][range.clone()]));
    out.extend_from_slice(map.bytes(maps));
    debug_assert!(
        read_siblings(out, 1, other, drop).is_ok(),
        "invariant V6: merged siblings have a canonical encoding"
    );
    Ok(JoinResult::New)
}
