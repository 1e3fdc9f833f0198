//! Range tombstones: deletions of ranges of rows, or of a whole partition, in a `last_write_wins` table.

use crate::codec::{ByteReader, DecodeError, put_bytes, put_varint};
use crate::partition::KeyRange;
use crate::time::{Hlc, Micros};
use bytes::Bytes;
use std::borrow::Borrow;

/// Kind byte that starts the encoding.
pub(super) const TOMBSTONES_KIND: u8 = 4;

/// Deletion times of ranges of one partition. Each deletes the cells in its range that are not later.
///
/// Invariant: the intervals are non-empty, disjoint and ascending, and adjacent ones differ in time. So equal
/// deletions have equal encodings, and repeating `DELETE ... WHERE c <= n` leaves a single interval.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RangeTombstones {
    intervals: Vec<(KeyRange, Hlc)>,
    /// Latest wall clock time at which a coordinator received a backdated deletion; zero if there was none.
    pub(super) local_deletion_time: Micros,
}

impl RangeTombstones {
    /// Creates the deletion of one range.
    pub fn new(range: KeyRange, written: Hlc) -> RangeTombstones {
        let intervals = if range.is_empty() { Vec::new() } else { vec![(range, written)] };
        RangeTombstones { intervals, local_deletion_time: Micros(0) }
    }

    /// Sets the time from which `gc_grace_seconds` count, if it is later than the timestamps.
    pub fn with_local_deletion_time(self, local_deletion_time: Micros) -> RangeTombstones {
        RangeTombstones { local_deletion_time, ..self }
    }

    /// Merges any number of parts in O(n log n). Merging them one by one would take quadratic time.
    pub fn union(parts: &[impl Borrow<RangeTombstones>]) -> RangeTombstones {
        match parts {
            [] => RangeTombstones::default(),
            [only] => only.borrow().clone(),
            _ => {
                let (first, second) = parts.split_at(parts.len() / 2);
                let mut all = RangeTombstones::union(first);
                all.merge(&RangeTombstones::union(second));
                all
            }
        }
    }

    /// Returns the deleted ranges in ascending order, with their deletion times.
    pub fn intervals(&self) -> &[(KeyRange, Hlc)] {
        &self.intervals
    }

    /// Returns whether nothing is deleted.
    pub fn is_empty(&self) -> bool {
        self.intervals.is_empty()
    }

    /// Returns the interval that contains `suffix`.
    pub fn covering(&self, suffix: &[u8]) -> Option<&(KeyRange, Hlc)> {
        self.ending_after(suffix).first().filter(|(range, _)| range.start[..] <= *suffix)
    }

    /// Returns the time at which `suffix` was deleted.
    pub fn deleted_at(&self, suffix: &[u8]) -> Option<Hlc> {
        self.covering(suffix).map(|(_, written)| *written)
    }

    /// Returns the latest deletion time.
    pub fn written_max(&self) -> Option<Hlc> {
        self.intervals.iter().map(|(_, written)| *written).max()
    }

    /// Returns the parts that a slice needs: those over the static row and over `rows`, which must be disjoint
    /// and ascending.
    pub fn clipped(&self, rows: &[KeyRange]) -> RangeTombstones {
        self.within([KeyRange::statics()].iter().chain(rows))
    }

    /// Returns the parts over `ranges`, which must be disjoint and ascending.
    pub fn within<'a>(&self, ranges: impl IntoIterator<Item = &'a KeyRange>) -> RangeTombstones {
        let mut clipped = RangeTombstones { intervals: Vec::new(), ..*self };
        for wanted in ranges {
            for (range, written) in self.ending_after(&wanted.start) {
                let Some(part) = range.intersection(wanted) else { break };
                clipped.push(&part.start, &part.end, *written);
            }
        }
        clipped
    }

    /// Keeps the later deletion time at every key. Commutative, associative and idempotent.
    pub fn merge(&mut self, other: &RangeTombstones) {
        self.local_deletion_time = self.local_deletion_time.max(other.local_deletion_time);
        let mine = std::mem::take(&mut self.intervals);
        let mut sides = [&mine[..], &other.intervals[..]];
        let mut start = &Bytes::new();
        loop {
            // Up to the next bound on either side, the deletion time is constant.
            let heads = sides.into_iter().filter_map(<[_]>::first);
            let bounds = heads.clone().map(|(r, _)| if r.start > start { &r.start } else { &r.end });
            let Some(end) = bounds.min() else { break };
            if let Some(written) = heads.filter(|(range, _)| range.start <= start).map(|head| head.1).max() {
                self.push(start, end, written);
            }

            sides = sides.map(|side| match side {
                [(range, _), rest @ ..] if range.end == end => rest,
                _ => side,
            });
            start = end;
        }

        debug_assert!(
            self.intervals.is_sorted_by(|last, (range, written)| is_followed_by(last, range, *written)),
            "invariant V6: merged range tombstones are disjoint, ascending and coalesced"
        );
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(&KeyRange, Hlc) -> bool) {
        self.intervals.retain(|(range, written)| keep(range, *written));
    }

    fn ending_after(&self, suffix: &[u8]) -> &[(KeyRange, Hlc)] {
        &self.intervals[self.intervals.partition_point(|(range, _)| range.end[..] <= *suffix)..]
    }

    fn push(&mut self, start: &Bytes, end: &Bytes, written: Hlc) {
        match self.intervals.last_mut() {
            Some((last, at)) if last.end == start && *at == written => last.end = end.clone(),
            _ => self.intervals.push((KeyRange { start: start.clone(), end: end.clone() }, written)),
        }
    }

    /// Returns the approximate encoded size, in bytes.
    pub fn approximate_size(&self) -> usize {
        self.intervals.iter().map(|(range, _)| range.start.len() + range.end.len() + 10).sum()
    }

    /// Appends the canonical encoding of the record, including the kind byte.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(TOMBSTONES_KIND);
        put_varint(out, self.intervals.len() as u64);
        for (range, written) in &self.intervals {
            put_bytes(out, &range.start);
            put_bytes(out, &range.end);
            put_varint(out, written.0);
        }
        if self.local_deletion_time > Micros(0) {
            put_varint(out, self.local_deletion_time.0);
        }
    }

    /// Decodes a record of range tombstones.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are a record of another kind, malformed, or not canonical.
    pub fn decode(bytes: &[u8]) -> Result<RangeTombstones, DecodeError> {
        // One copy, which all bounds share.
        let bytes = Bytes::copy_from_slice(bytes);
        let mut reader = ByteReader::new(&bytes);
        reader.expect_u8(TOMBSTONES_KIND, "record kind")?;
        let tombstones = RangeTombstones::read(&mut reader)?;
        reader.finish("end of record").map(|()| tombstones)
    }

    /// Returns the earliest deletion time in an encoded record, without allocating.
    pub(super) fn written_min_of(bytes: &[u8]) -> Result<Hlc, DecodeError> {
        let mut reader = ByteReader::from_slice(bytes);
        reader.u8("record kind")?;
        (0..reader.count(3, "range tombstones")?).try_fold(Micros(u64::MAX), |earliest, _| {
            reader.slice("range start")?;
            reader.slice("range end")?;
            Ok(earliest.min(Micros(reader.varint("deletion time")?)))
        })
    }

    /// Decodes the bytes after the kind byte, up to the end of the input.
    pub(super) fn read(reader: &mut ByteReader<'_>) -> Result<RangeTombstones, DecodeError> {
        let mut intervals: Vec<(KeyRange, Hlc)> = Vec::new();
        for _ in 0..reader.count(3, "range tombstones")? {
            let bad = reader.error("range tombstone: empty or out of order");
            let range = KeyRange { start: reader.bytes("range start")?, end: reader.bytes("range end")? };
            let written = Micros(reader.varint("deletion time")?);
            if range.is_empty() || !intervals.last().is_none_or(|last| is_followed_by(last, &range, written))
            {
                return Err(bad);
            }
            intervals.push((range, written));
        }

        let local_deletion_time = match reader.remaining() {
            0 => Micros(0),
            _ => match reader.varint("local deletion time")? {
                0 => return Err(reader.error("local deletion time")),
                time => Micros(time),
            },
        };
        Ok(RangeTombstones { intervals, local_deletion_time })
    }
}

/// Returns whether an interval may precede the deletion of `range` at `written` in canonical form.
fn is_followed_by((last, at): &(KeyRange, Hlc), range: &KeyRange, written: Hlc) -> bool {
    last.end < range.start || (last.end == range.start && *at != written)
}
