//! Operations on encoded records that avoid decoding them fully.
//!
//! The storage engine handles records as bytes: it needs their write times and expiry, and it merges two
//! versions of a key. For last_write_wins a merge is mostly a comparison; for siblings only the version
//! information is decoded and the values stay encoded.

use super::bundle::{BundleMember, member_records, read_members};
use super::decoded::{LwwRecord, Record};
use super::paxos_state::{RawChanges, acceptor_state, merged_parts, parts};
use super::range_tombstones::RangeTombstones;
use super::row::{RawRow, is_single_cell, overwrites, put_insert};
use super::siblings::{CopyRank, MapJoin, SiblingSet, SiblingValue, join_maps, read_layers};
use super::value::{Origin, RawValue, RecordValue};
use crate::codec::{ByteReader, DecodeError};
use crate::paxos::AcceptorState;
use crate::time::{Hlc, Micros};
use crate::version::{DOT_BYTES_MIN, read_dot};
use std::cell::RefCell;
use std::ops::Range;

/// Timestamps of a record, extracted from its encoding in one pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordView {
    /// Earliest write time of any value or tombstone; zero if there is none.
    pub written_min: Hlc,
    /// Latest write time; see [`Record::written_max`].
    pub written_max: Hlc,
    /// Whether the record contains only tombstones; see [`Record::is_tombstone`].
    pub tombstone: bool,
    /// Earliest expiry of any value.
    pub expires_min: Option<Micros>,
    /// Time from which the record contains only tombstones and expired values. `None` if a value never
    /// expires, or a row has a floor, which only a tombstone may remove (invariant R12). A tombstone counts with its
    /// local deletion time, which is zero unless it is backdated, and a trimmed cell with its expiry.
    pub dead_at: Option<Micros>,
    /// Lower bound of [`RecordView::purgeable_at`] for any merge that keeps one of the record's tombstones or
    /// expiring values; `None` if it has none.
    pub oldest_deletion: Option<Hlc>,
    /// Whether the record has a last_write_wins row with elements, live or not.
    pub has_elements: bool,
    /// Whether the record has a row with a [floor](super::row::Row::floor).
    pub has_floor: bool,
    /// Whether the record is a last_write_wins row with [a single cell](is_single_cell). Of two such rows, the later
    /// one replaces the other completely.
    pub is_single_cell: bool,
    /// Whether the record is of a `siblings` table.
    pub has_siblings: bool,
}

impl RecordView {
    const EMPTY: RecordView = RecordView {
        written_min: Micros(u64::MAX),
        written_max: Micros(0),
        tombstone: true,
        expires_min: None,
        dead_at: Some(Micros(0)),
        oldest_deletion: None,
        has_elements: false,
        has_floor: false,
        is_single_cell: false,
        has_siblings: false,
    };

    /// Extracts the timestamps from an encoded record. A last_write_wins record that parses is canonical; for
    /// siblings, the order and coverage of dots are not checked ([`Record::decode`] checks them).
    ///
    /// # Errors
    ///
    /// Fails if the input is malformed, truncated, or has trailing bytes.
    pub fn parse(bytes: &[u8]) -> Result<RecordView, DecodeError> {
        let mut reader = ByteReader::from_slice(bytes);
        let bad = reader.error("record kind");
        let mut view = RecordView::EMPTY;

        match reader.u8("record kind")? {
            Record::SIBLINGS => {
                view.has_siblings = true;
                for _ in 0..skip_context(&mut reader)? {
                    view.add(read_sibling(&mut reader)?);
                }
                view.add_map(reader.rest())?;
            }
            Record::LATEST => {
                let origin = Origin::read(&mut reader)?;
                view.add_row(RawValue::read(&mut reader, origin)?);
            }
            Record::RANGE_TOMBSTONES => {
                let ranges = RangeTombstones::read(&mut reader)?;
                view.dead_at = Some(ranges.local_deletion_time);
                for (_, written) in ranges.intervals() {
                    view.add(RawValue::new(Origin::Client, &RecordValue::tombstone(*written)));
                }
                view.oldest_deletion = view.oldest_deletion.map(|at| at.max(ranges.local_deletion_time));
            }
            Record::PAXOS => return Ok(RecordView::of_acceptor(&acceptor_state(bytes)?)),
            Record::BUNDLE => {
                read_members(&mut reader, |_, member| {
                    view.add_member(&RecordView::parse(member)?);
                    Ok(())
                })?;
            }
            _ => return Err(bad),
        }

        reader.finish("end of record")?;
        Ok(view.finish())
    }

    /// Like [`RecordView::parse`], but as strict as [`Record::decode`]. The record must not be a bundle.
    #[inline]
    pub(super) fn parse_canonical(bytes: &[u8]) -> Result<RecordView, DecodeError> {
        if bytes.first() != Some(&Record::SIBLINGS) {
            return RecordView::parse(bytes);
        }
        let mut view = RecordView { has_siblings: true, ..RecordView::EMPTY };
        let map =
            with_versions(bytes.len(), |[set, _]| read_siblings(bytes, 0, set, |value| view.add(value)))?;
        view.add_map(map)?;
        Ok(view.finish())
    }

    /// Returns the view of the encoding of `set`.
    pub(super) fn of_siblings(set: &SiblingSet) -> RecordView {
        let mut view = RecordView { has_siblings: true, ..RecordView::EMPTY };
        for (_, value) in set.values() {
            view.add(RawValue::new(Origin::Client, value));
        }
        view.add_map(set.map_bytes()).expect("a decoded map is well-formed");
        view.finish()
    }

    /// Returns the view of the record of an acceptor's state. It is a tombstone unless the state has changes.
    #[inline]
    pub(super) fn of_acceptor(state: &AcceptorState<RawChanges<'_>>) -> RecordView {
        let mut view = RecordView::EMPTY;
        let data = state.has_changes().then_some(&[][..]);
        view.add(RawValue { origin: Origin::Client, written: state.latest_time(), expires: None, data });
        view
    }

    /// Returns the view of a bundle whose members have these views.
    pub(super) fn of_members<'a>(members: impl Iterator<Item = &'a RecordView>) -> RecordView {
        let mut view = RecordView::EMPTY;
        for member in members {
            view.add_member(member);
        }
        view.finish()
    }

    /// Completes a view to which all values have been added.
    #[inline]
    fn finish(self) -> RecordView {
        // A record without values still has the initial `u64::MAX` here; clamp it to zero.
        RecordView { written_min: self.written_min.min(self.written_max), ..self }
    }

    /// Returns the time by which everything in the record has been written and is either deleted or expired.
    /// Compaction may purge the record once every replica is known to have all deletions up to a later time
    /// (the purge horizon). Returns `None` if a value never expires, or if the record has no values and the
    /// age of its causal context is therefore unknown.
    pub fn purgeable_at(&self) -> Option<Micros> {
        self.dead_at.map(|at| at.max(self.written_max)).filter(|at| *at > Micros(0))
    }

    /// Adds the value of a last_write_wins record to an empty view.
    #[inline(always)]
    fn add_row(&mut self, value: RawValue<'_>) {
        self.add(value);
        self.is_single_cell = value.data.is_some_and(is_single_cell);
        let mut dead_min = self.dead_at;
        // A corrupt row is ignored here and reported when it is read.
        if !self.is_single_cell
            && let Ok(times) = RawRow::open(value).and_then(RawRow::times)
        {
            self.has_elements = times.has_elements;
            self.has_floor = times.has_floor;
            self.written_min = self.written_min.min(times.earliest);
            self.dead_at = self.dead_at.filter(|_| !times.has_floor).map(|at| at.max(times.local_deletion));
            // Invariant R8: the earliest time counts, because a merge may supersede all other cells.
            dead_min = times.dead_min.or(dead_min);
        }
        self.oldest_deletion = dead_min.map(|at| at.max(value.written));
    }

    /// Adds the cell map of a siblings record, after its values. Invariant R8: those date every removal. The cells do not,
    /// because each partial write sends them all again.
    #[inline]
    fn add_map(&mut self, map: &[u8]) -> Result<(), DecodeError> {
        let oldest_deletion = self.oldest_deletion;
        read_layers(map, |row, _| self.add(row))?;
        self.oldest_deletion = oldest_deletion;
        Ok(())
    }

    fn add_member(&mut self, member: &RecordView) {
        self.written_min = self.written_min.min(member.written_min);
        self.written_max = self.written_max.max(member.written_max);
        self.tombstone &= member.tombstone;
        self.has_elements |= member.has_elements;
        self.has_floor |= member.has_floor;
        self.has_siblings |= member.has_siblings;
        self.expires_min = earlier(self.expires_min, member.expires_min);
        self.dead_at = self.dead_at.zip(member.dead_at).map(|(a, b)| a.max(b));
        self.oldest_deletion = earlier(self.oldest_deletion, member.oldest_deletion);
    }

    #[inline]
    fn add(&mut self, value: RawValue<'_>) {
        self.written_min = self.written_min.min(value.written);
        self.written_max = self.written_max.max(value.written);
        if value.data.is_none() {
            self.oldest_deletion = earlier(self.oldest_deletion, Some(value.written));
            return;
        }

        // A renewed value keeps its write time, so only its expiry shows that it is not a late tombstone.
        self.oldest_deletion = earlier(self.oldest_deletion, value.expires.map(|at| at.max(value.written)));
        self.tombstone = false;
        self.expires_min = earlier(self.expires_min, value.expires);
        self.dead_at = match (self.dead_at, value.expires) {
            (Some(so_far), Some(expires)) => Some(so_far.max(expires)),
            _ => None,
        };
    }
}

/// Returns the earlier of two times, or the only one.
#[inline]
fn earlier(one: Option<Micros>, other: Option<Micros>) -> Option<Micros> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}

/// Skips the causal context of an encoded siblings record and returns the number of siblings that follow.
#[inline(always)]
fn skip_context(reader: &mut ByteReader<'_>) -> Result<usize, DecodeError> {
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
fn read_sibling<'a>(reader: &mut ByteReader<'a>) -> Result<RawValue<'a>, DecodeError> {
    read_dot(reader)?;
    RawValue::read(reader, Origin::Client)
}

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

/// Returns the [stored row](SiblingSet::stored_rows) or tombstone of a siblings record that has exactly one, without its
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

/// Calls `visitor` with the value of a last_write_wins record, or with each [stored row](SiblingSet::stored_rows) and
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

/// Returns whether a record is of a `siblings` table and [has a cell map](SiblingSet::has_cell_map).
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

/// Sibling set with undecoded values, each given as the index of its source record, a byte range in it, and its rank.
type RawSiblingSet = SiblingSet<(usize, Range<usize>, CopyRank)>;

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
fn with_versions<T>(bytes: usize, work: impl FnOnce(&mut [RawSiblingSet; 2]) -> T) -> T {
    if bytes > VERSIONS_BYTES_MAX { work(&mut Default::default()) } else { VERSIONS.with_borrow_mut(work) }
}

/// Decodes the causal context and dots of an encoded record into `set`, tagging each value with `which`, the
/// record's index (0 or 1) in a merge. It must be a siblings record. Calls `visitor` with each value, and returns
/// the encoded cell map.
fn read_siblings<'a>(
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
