//! The summary of an encoded record that the storage engine needs: its write times, its expiry, and when it may be purged.

use super::bundle::read_members;
use super::decoded::Record;
use super::paxos_state::{RawChanges, acceptor_state};
use super::range_tombstones::RangeTombstones;
use super::raw_siblings::{read_sibling, read_siblings, skip_context, with_versions};
use super::row::{RawRow, is_single_cell};
use super::siblings::{SiblingSet, read_layers};
use super::value::{Origin, RawValue, RecordValue};
use crate::codec::{ByteReader, DecodeError};
use crate::paxos::AcceptorState;
use crate::time::{Hlc, Micros};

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
