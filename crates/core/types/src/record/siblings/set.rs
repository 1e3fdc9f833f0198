//! The writes of one key, with the [vector clock](crate::version) that they share.

use super::cell_map::{CellMap, DottedCell, decode, join_maps};
use crate::codec::{ByteReader, DecodeError, put_varint};
use crate::ids::Actor;
use crate::record::value::{Origin, RawValue, RecordValue};
use crate::time::{Hlc, Micros};
use crate::version::{Context, DOT_BYTES_MIN, Dot, DotInterval, put_dot, read_dot};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Kind byte that starts the encoding.
pub const SIBLINGS_KIND: u8 = 1;

/// Order of the copies of one write, of which the least wins a merge: its stamp, and then the row that was
/// [trimmed](crate::record::trim) furthest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CopyRank {
    /// Zero unless the copy has cells.
    size: usize,
    expires: Option<Micros>,
}

impl CopyRank {
    #[inline]
    pub(in crate::record) fn of(value: RawValue<'_>) -> CopyRank {
        let size = value.data.filter(|_| !value.is_stamp()).map_or(0, |data| data.len() + 1);
        CopyRank { size, expires: value.expires }
    }
}

/// Value of a sibling, either decoded or still encoded.
pub trait SiblingValue: Clone {
    /// Returns the rank among the copies of its write.
    fn rank(&self) -> CopyRank;
}

impl SiblingValue for RecordValue {
    fn rank(&self) -> CopyRank {
        CopyRank::of(RawValue::new(Origin::Client, self))
    }
}

/// The record of a `conflicts = 'siblings'` table: a dotted version vector set, and a map of cells.
///
/// A write has a value until a later write has seen it: its whole row, a tombstone, or a [stamp](RecordValue::stamp).
/// Cells that outlive that value, and those of a write with a stamp, are in the map.
///
/// Invariant: `values` is sorted by dot, and `seen` covers every dot in it and in `map`. What `seen` covers, and neither
/// of them has, was removed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiblingSet<V = RecordValue> {
    pub(super) seen: Context,
    pub(super) values: Vec<(Dot, V)>,
    /// Always `None` while the values are encoded.
    pub(super) map: Option<Box<CellMap>>,
}

impl<V> Default for SiblingSet<V> {
    fn default() -> SiblingSet<V> {
        SiblingSet { seen: Context::new(), values: Vec::new(), map: None }
    }
}

impl SiblingSet {
    /// Returns the causal context of all writes this replica has seen, including superseded ones. A read
    /// returns this context.
    pub fn seen(&self) -> &Context {
        &self.seen
    }

    /// Returns the rows, tombstones and stamps of the writes that no later one has seen, sorted by dot.
    pub fn values(&self) -> &[(Dot, RecordValue)] {
        &self.values
    }

    /// Returns [`SiblingSet::values`] with mutable values.
    pub(in crate::record) fn values_mut(&mut self) -> impl Iterator<Item = (Dot, &mut RecordValue)> {
        self.values.iter_mut().map(|(dot, value)| (*dot, value))
    }

    /// Returns the encoded rows that hold the cells. Unlike [`SiblingSet::rows`], none is filled from the others.
    pub fn stored_rows(&self) -> impl Iterator<Item = &RecordValue> {
        let whole = self.values.iter().map(|(_, value)| value).filter(|value| value.has_cells());
        whole.chain(self.map.iter().flat_map(|map| &map.rows))
    }

    /// Returns whether the record has a cell map, which needs data format 7.
    pub fn has_cell_map(&self) -> bool {
        self.map.is_some()
    }

    pub(in crate::record) fn map_bytes(&self) -> &[u8] {
        self.map.as_ref().map_or(&[], |map| &map.bytes)
    }

    pub(super) fn mapped(&self) -> Result<Vec<DottedCell<'_>>, DecodeError> {
        if self.map.is_some() { decode(self.map_bytes()) } else { Ok(Vec::new()) }
    }

    /// Returns the dot and time of each write of which a value or a cell remains, sorted by dot.
    pub fn writes(&self) -> Vec<(Dot, Hlc)> {
        let mut writes = BTreeMap::from_iter(self.values.iter().map(|(dot, value)| (*dot, value.written)));
        for DottedCell { dot, cell, .. } in self.mapped().unwrap_or_default() {
            let written = writes.entry(dot).or_default();
            *written = cell.value.written.max(*written);
        }
        writes.into_iter().collect()
    }

    /// Returns whether every write that has left a cell or a tombstone meets the predicate.
    pub fn all_writes(&self, predicate: impl Fn(Dot) -> bool) -> bool {
        self.values.iter().all(|(dot, value)| value.is_stamp() || predicate(*dot))
            && self.mapped().is_ok_and(|cells| cells.iter().all(|cell| predicate(cell.dot)))
    }

    /// Returns whether the latest write sets no value. Each write is later than all that it has read.
    pub(in crate::record) fn ends_with_deletion(&self) -> bool {
        let Some((dot, latest)) = self.values.iter().max_by_key(|(_, value)| value.written) else {
            return self.map.is_none();
        };
        // A renewal has the stamp of a deletion, and gives its counter to the cells.
        latest.only_deletes()
            && self.mapped().is_ok_and(|cells| cells.iter().all(|cell| cell.renewal != dot.counter))
    }

    /// Returns the total size of the rows and the cell map, in bytes.
    pub fn data_bytes(&self) -> usize {
        self.values.iter().map(|(_, value)| value.data_bytes()).sum::<usize>() + self.map_bytes().len()
    }

    /// Applies the write of a whole row at the coordinating replica: removes the writes that `context` covers and adds
    /// `value` under the dot `(actor, counter)`.
    ///
    /// The caller must be `actor`, and `self` must be its local replica. That replica holds every write that
    /// the actor coordinated for the key and that is not superseded, so all of the actor's writes up to
    /// `counter` can be marked as seen. `counter` must be higher than any the actor has used before.
    pub fn write(&mut self, context: &Context, actor: Actor, counter: u64, value: RecordValue) {
        if self.map.is_some() && context.covers_all(&self.seen) {
            self.map = None;
        }
        self.supersede(|dot| context.covers(dot));
        self.seen.join(context);
        self.seen.advance(actor, counter);
        let dot = Dot { actor, counter };
        self.insert(dot, value);
        // `decode` rejects records that violate this invariant.
        assert!(self.seen.covers(dot), "invariant V6: a record's context covers all its siblings");
    }

    pub(super) fn insert(&mut self, dot: Dot, value: RecordValue) {
        let at = self.values.partition_point(|(other, _)| *other < dot);
        self.values.insert(at, (dot, value));
    }

    /// Marks dots as seen, of which the caller knows that they are siblings of this set or never wrote its key.
    pub fn cover(&mut self, interval: DotInterval) {
        self.seen.add_interval(interval);
    }

    /// Like [`Context::note_column`], for the context of this set.
    pub fn note_column(&mut self, column: u16) {
        self.seen.note_column(column);
    }

    /// Like [`Context::note_hinted`], for the context of this set.
    pub fn note_hinted(&mut self, time: Hlc) {
        self.seen.note_hinted(time);
    }

    /// Like [`Context::note_expiry`], for the context of this set.
    pub(in crate::record) fn note_expiry(&mut self) {
        self.seen.note_expiry();
    }

    /// Shrinks the version vector by replacing the entries of `last` and of all earlier starts of its host
    /// with one entry that covers all their writes. Does nothing if a value of one of them remains. Cells in the
    /// map may. See [`Context::close`].
    pub fn close(&mut self, last: Actor) {
        let is_being_closed = |actor: Actor| actor.host == last.host && actor.generation <= last.generation;
        if !self.values.iter().any(|(dot, _)| is_being_closed(dot.actor)) {
            self.seen.close(last);
            debug_assert!(
                self.is_canonical(),
                "invariant V7: closing incarnations only enlarges the context"
            );
        }
    }

    /// Creates the record for a write whose coordinator is not a replica of the key. Its causal context
    /// covers only `context` and the write's own dot.
    pub fn detached(context: &Context, dot: Dot, value: RecordValue) -> SiblingSet {
        let mut seen = context.clone();
        seen.add_dot(dot);
        SiblingSet { seen, values: vec![(dot, value)], map: None }
    }

    /// Removes all cells, leaving versions and write times. The result must never be stored: its values look like
    /// tombstones.
    pub fn strip_data(&mut self) {
        self.map = None;
        for (_, value) in &mut self.values {
            value.data = None;
        }
    }

    /// Returns the latest write time in the record; zero if there is none.
    pub fn written_max(&self) -> Hlc {
        let mapped = self.map.iter().flat_map(|map| &map.rows);
        self.values
            .iter()
            .map(|(_, value)| value)
            .chain(mapped)
            .map(|value| value.written)
            .max()
            .unwrap_or_default()
    }

    /// Removes, as superseded, all that remains of the writes whose dot matches the predicate.
    pub fn supersede(&mut self, is_superseded: impl Fn(Dot) -> bool) {
        self.values.retain(|(dot, _)| !is_superseded(*dot));
        self.retain_mapped(|dot, _, _| !is_superseded(dot));
    }

    /// Keeps the cells of the map for which `keep`, given their dot and column, returns `true`. It may change their
    /// values. A corrupt map is left for reads to report.
    pub(in crate::record) fn retain_mapped(
        &mut self,
        mut keep: impl FnMut(Dot, u16, &mut RawValue<'_>) -> bool,
    ) {
        if self.map.is_some()
            && let Ok(mut cells) = decode(self.map_bytes())
        {
            cells.retain_mut(|DottedCell { dot, cell, .. }| keep(*dot, cell.column, &mut cell.value));
            self.map = CellMap::of(&cells);
        }
    }

    /// Removes the writes from before `horizon` that `known` does not cover, and uncovers their dots, so that a merge of
    /// the result neither adds nor removes them.
    pub fn forget_unknown(&mut self, known: &Context, horizon: Micros) {
        let (unknown, kept): (Vec<_>, Vec<_>) =
            self.writes().into_iter().partition(|(dot, written)| *written < horizon && !known.covers(*dot));
        if unknown.is_empty() {
            return;
        }
        self.supersede(|dot| unknown.binary_search_by_key(&dot, |write| write.0).is_ok());
        for (dot, _) in unknown {
            self.seen.uncover_through(dot);
        }
        for (dot, _) in kept {
            self.seen.add_dot(dot);
        }
    }

    /// Returns whether [merging](SiblingSet::merge) `other` would leave this set as it is.
    pub fn has_all_of(&self, other: &SiblingSet) -> bool {
        let sets = [self, other];
        self.includes(other)
            && join_maps(sets.map(SiblingSet::map_bytes), |which, dot| sets[which].spares(dot)).equals[0]
    }

    /// Merges another replica's record into this one. A write's value stays if both sides have one or if the other
    /// side has not seen the write, and so does each of its cells.
    pub fn merge(&mut self, other: &SiblingSet) {
        if self.map.is_some() || other.map.is_some() {
            let sets = [&*self, other];
            let maps = sets.map(SiblingSet::map_bytes);
            let joined = join_maps(maps, |which, dot| sets[which].spares(dot));
            match joined.equals {
                [true, _] => {}
                [_, true] => self.map.clone_from(&other.map),
                _ => {
                    let bytes = Bytes::copy_from_slice(joined.bytes(maps));
                    self.map = CellMap::open(bytes).expect("an encoded map is well-formed");
                }
            }
        }
        self.merge_values(other);
    }

    /// Appends the record's canonical encoding, including the kind byte.
    pub(in crate::record) fn encode(&self, out: &mut Vec<u8>) {
        self.encode_values(out, RecordValue::encode);
        out.extend_from_slice(self.map_bytes());
    }

    /// Decodes all bytes after the kind byte.
    pub(in crate::record) fn decode(reader: &mut ByteReader<'_>) -> Result<SiblingSet, DecodeError> {
        let mut set = SiblingSet::default();
        set.read_values(reader, RecordValue::decode)?;
        if reader.remaining() > 0 {
            let map = reader.rest();
            set.map = CellMap::open(reader.share(map))?;
        }
        Ok(set)
    }
}

impl<V: SiblingValue> SiblingSet<V> {
    fn get(&self, dot: Dot) -> Option<&V> {
        self.values.binary_search_by_key(&dot, |v| v.0).ok().map(|at| &self.values[at].1)
    }

    fn is_canonical(&self) -> bool {
        self.values.is_sorted_by(|a, b| a.0 < b.0)
            && self.values.iter().all(|(dot, _)| self.seen.covers(*dot))
    }

    /// Returns whether another record's cells of a write stay although this record's map lacks them: it has not seen the
    /// write, or has its whole row.
    pub(in crate::record) fn spares(&self, dot: Dot) -> bool {
        !self.seen.covers(dot) || self.get(dot).is_some_and(|value| value.rank().size > 0)
    }

    /// Returns whether merging `other` into this set would change neither its context nor its values.
    pub(in crate::record) fn includes(&self, other: &SiblingSet<V>) -> bool {
        let stays = |(dot, value): &(Dot, V)| {
            !other.seen.covers(*dot) || other.get(*dot).is_some_and(|theirs| value.rank() <= theirs.rank())
        };
        self.seen.covers_all(&other.seen) && self.values.iter().all(stays)
    }

    /// Like [`SiblingSet::merge`], for all but the cell map.
    pub(in crate::record) fn merge_values(&mut self, other: &SiblingSet<V>) {
        let mut values = Vec::with_capacity(self.values.len().max(other.values.len()));
        for (dot, value) in &self.values {
            match other.get(*dot) {
                Some(theirs) if theirs.rank() < value.rank() => values.push((*dot, theirs.clone())),
                // The other side has seen this write but no longer holds it, so it was superseded.
                None if other.seen.covers(*dot) => {}
                _ => values.push((*dot, value.clone())),
            }
        }

        for (dot, value) in &other.values {
            // A dot that this side covers was either kept above or has been superseded here.
            if !self.seen.covers(*dot) {
                values.push((*dot, value.clone()));
            }
        }
        values.sort_by_key(|v| v.0);
        self.values = values;

        // Joined last: the loop above must test against what this side had seen before the merge.
        self.seen.join(&other.seen);
        debug_assert!(self.is_canonical(), "invariant V6: merged siblings are distinct and covered");
        debug_assert!(self.includes(other), "invariant V6: merging is idempotent");
    }

    /// Appends the record's canonical encoding, from the kind byte to the cell map.
    pub(in crate::record) fn encode_values(
        &self,
        out: &mut Vec<u8>,
        encode_value: impl Fn(&V, &mut Vec<u8>),
    ) {
        out.push(SIBLINGS_KIND);
        self.seen.encode(out);
        put_varint(out, self.values.len() as u64);
        for (dot, value) in &self.values {
            put_dot(out, *dot);
            encode_value(value, out);
        }
    }

    /// Like [`SiblingSet::read_values`], but stops after the context and returns that. The set then has no sibling.
    pub(in crate::record) fn read_context(
        &mut self,
        reader: &mut ByteReader<'_>,
    ) -> Result<&Context, DecodeError> {
        self.values.clear();
        self.seen.read(reader).map(|()| &self.seen)
    }

    /// Decodes the bytes between the kind byte and the cell map into `self`, reusing its allocations. After an error,
    /// `self` is only partially filled.
    pub(in crate::record) fn read_values<'a>(
        &mut self,
        reader: &mut ByteReader<'a>,
        mut decode_value: impl FnMut(&mut ByteReader<'a>) -> Result<V, DecodeError>,
    ) -> Result<(), DecodeError> {
        let SiblingSet { seen, values, .. } = self;
        seen.read(reader)?;
        // The minimum size per sibling keeps a corrupt count from causing a huge allocation.
        let count = reader.count(DOT_BYTES_MIN + 2, "siblings")?;
        values.clear();
        values.reserve_exact(count);
        for _ in 0..count {
            let bad = reader.error("sibling: out of order or not covered");
            let dot = read_dot(reader)?;
            if !seen.covers(dot) || values.last().is_some_and(|last| last.0 >= dot) {
                return Err(bad);
            }
            values.push((dot, decode_value(reader)?));
        }
        Ok(())
    }
}
