//! Reading the versions of an encoded siblings record, while its values stay encoded.

use super::decoded::Record;
use super::siblings::{CopyRank, SiblingSet, SiblingValue, read_layers};
use super::value::{Origin, RawValue};
use crate::codec::{ByteReader, DecodeError};
use crate::version::{DOT_BYTES_MIN, read_dot};
use std::cell::RefCell;
use std::ops::Range;

/// Skips the causal context of an encoded siblings record and returns the number of siblings that follow.
#[inline(always)]
pub(super) fn skip_context(reader: &mut ByteReader<'_>) -> Result<usize, DecodeError> {
    for _ in 0..reader.count(DOT_BYTES_MIN, "version vector")? {
        read_dot(reader)?;
    }
    skip_intervals(reader)?;
    reader.count(DOT_BYTES_MIN + 2, "siblings")
}

#[inline(always)]
fn skip_intervals(reader: &mut ByteReader<'_>) -> Result<(), DecodeError> {
    for _ in 0..reader.count(DOT_BYTES_MIN, "intervals")? {
        read_dot(reader)?;
        reader.varint("interval: length")?;
    }
    Ok(())
}

/// Reads the next sibling of an encoded record. Its dot is skipped, so its origin is given as [`Origin::Client`].
#[inline(always)]
pub(super) fn read_sibling<'a>(reader: &mut ByteReader<'a>) -> Result<RawValue<'a>, DecodeError> {
    read_dot(reader)?;
    RawValue::read(reader, Origin::Client)
}

/// Sibling set with undecoded values, each given as the index of its source record, a byte range in it, and its rank.
pub(super) type RawSiblingSet = SiblingSet<(usize, Range<usize>, CopyRank)>;

impl SiblingValue for (usize, Range<usize>, CopyRank) {
    fn rank(&self) -> CopyRank {
        self.2
    }
}

/// Maximum size in bytes of encoded records that are merged or validated in reusable thread-local buffers.
/// Larger records use temporary buffers, so that their memory is not retained.
const VERSIONS_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// Reusable buffers for the version information of two siblings records. Every replica validates and
    /// merges every write, and allocating each time would cost more than that work.
    static VERSIONS: RefCell<[RawSiblingSet; 2]> = RefCell::default();
}

/// Runs `work` with two buffers for decoding sibling sets: the reusable thread-local ones, unless the
/// records' total size `bytes` is too large.
pub(super) fn with_versions<T>(bytes: usize, work: impl FnOnce(&mut [RawSiblingSet; 2]) -> T) -> T {
    if bytes > VERSIONS_BYTES_MAX { work(&mut Default::default()) } else { VERSIONS.with_borrow_mut(work) }
}

/// Decodes the causal context and dots of an encoded record into `set`, tagging each value with `which`, the
/// record's index (0 or 1) in a merge. It must be a siblings record. Calls `visitor` with each value, and returns
/// the encoded cell map.
pub(super) fn read_siblings<'a>(
    bytes: &'a [u8],
    which: usize,
    set: &mut RawSiblingSet,
    mut visitor: impl FnMut(RawValue<'a>),
) -> Result<&'a [u8], DecodeError> {
    let mut reader = ByteReader::from_slice(bytes);
    reader.u8("record kind")?;
    set.read_values(&mut reader, |reader| {
        let start = bytes.len() - reader.remaining();
        let value = RawValue::read(reader, Origin::Client)?;
        visitor(value);
        Ok((which, start..bytes.len() - reader.remaining(), CopyRank::of(value)))
    })?;
    let map = reader.rest();
    read_layers(map, |_, _| {}).map(|_| map)
}

/// Returns whether the valid siblings record `new` has seen all that `old` has, and has no write that `old` has seen.
/// Returns `false` also if it would take more than the version vectors and values to tell. Of `old`, reads only the context.
pub(super) fn has_only_later_siblings(new: &[u8], old: &[u8]) -> Result<bool, DecodeError> {
    let ([Record::SIBLINGS, new @ ..], [Record::SIBLINGS, old @ ..]) = (new, old) else { return Ok(false) };
    let mut reader = ByteReader::from_slice(new);
    with_versions(old.len(), |[set, _]| {
        let seen = set.read_context(&mut ByteReader::from_slice(old))?;
        let mut uncovered = seen.vector();
        for _ in 0..reader.count(DOT_BYTES_MIN, "version vector")? {
            let dot = read_dot(&mut reader)?;
            if let [(actor, counter), rest @ ..] = uncovered
                && *actor == dot.actor
                && *counter <= dot.counter
            {
                uncovered = rest;
            }
        }
        if !uncovered.is_empty() || !seen.intervals().is_empty() {
            return Ok(false);
        }

        skip_intervals(&mut reader)?;
        for _ in 0..reader.count(DOT_BYTES_MIN + 2, "siblings")? {
            if seen.covers(read_dot(&mut reader)?) {
                return Ok(false);
            }
            RawValue::read(&mut reader, Origin::Client)?;
        }
        Ok(reader.remaining() == 0)
    })
}
