//! Siblings: the concurrent versions of one key, with the [vector clock](crate::version) that they share.

use super::value::RecordValue;
use crate::codec::{ByteReader, DecodeError, put_varint};
use crate::ids::Actor;
use crate::time::Hlc;
use crate::version::{Context, DOT_BYTES_MIN, Dot, DotInterval, put_dot, read_dot};

/// Kind byte that starts the encoding.
pub(super) const SIBLINGS_KIND: u8 = 1;

/// Value of a sibling, either decoded or still encoded.
pub trait SiblingValue: Clone {
    /// Returns a measure of the value's size. Two copies of one write differ only if one was
    /// [trimmed](super::trim) or [folded](super::fold); the smaller copy wins a merge.
    fn size(&self) -> usize;
}

impl SiblingValue for RecordValue {
    fn size(&self) -> usize {
        self.data.as_ref().map_or(0, |data| data.len() + 1)
    }
}

/// The record of a `conflicts = 'siblings'` table: a dotted version vector set.
///
/// Invariant: `values` is sorted by dot, and `seen` covers every dot in it. A dot that is covered by `seen`
/// but missing from `values` has been superseded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiblingSet<V = RecordValue> {
    seen: Context,
    values: Vec<(Dot, V)>,
}

impl<V> Default for SiblingSet<V> {
    fn default() -> SiblingSet<V> {
        SiblingSet { seen: Context::new(), values: Vec::new() }
    }
}

impl SiblingSet {
    /// Returns the causal context of all writes this replica has seen, including superseded ones. A read
    /// returns this context.
    pub fn seen(&self) -> &Context {
        &self.seen
    }

    /// Returns the siblings, including tombstones, sorted by dot.
    pub fn values(&self) -> &[(Dot, RecordValue)] {
        &self.values
    }

    /// Returns the siblings with mutable values.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = (Dot, &mut RecordValue)> {
        self.values.iter_mut().map(|(dot, value)| (*dot, value))
    }

    /// Returns the total size of the siblings' payloads, in bytes.
    pub fn data_bytes(&self) -> usize {
        self.values.iter().map(|(_, value)| value.data_bytes()).sum()
    }

    /// Applies a new write at the coordinating replica: removes the siblings that `context` covers and adds
    /// `value` under the dot `(actor, counter)`.
    ///
    /// The caller must be `actor`, and `self` must be its local replica. That replica holds every write that
    /// the actor coordinated for the key and that is not superseded, so all of the actor's writes up to
    /// `counter` can be marked as seen. `counter` must be higher than any the actor has used before.
    pub fn write(&mut self, context: &Context, actor: Actor, counter: u64, value: RecordValue) {
        self.supersede(|dot| context.covers(dot));
        self.seen.join(context);
        self.seen.advance(actor, counter);
        let dot = Dot { actor, counter };
        let at = self.values.partition_point(|(d, _)| *d < dot);
        self.values.insert(at, (dot, value));
        // `decode` rejects records that violate this invariant.
        assert!(self.seen.covers(dot), "invariant V6: a record's context covers all its siblings");
    }

    /// Marks dots as seen, of which the caller knows that they are siblings of this set or never wrote its key.
    pub fn cover(&mut self, interval: DotInterval) {
        self.seen.add_interval(interval);
    }

    /// Like [`Context::note_hinted`], for the context of this set.
    pub fn note_hinted(&mut self, time: Hlc) {
        self.seen.note_hinted(time);
    }

    /// Like [`Context::note_expiry`], for the context of this set.
    pub(super) fn note_expiry(&mut self) {
        self.seen.note_expiry();
    }

    /// Shrinks the version vector by replacing the entries of `last` and of all earlier starts of its host
    /// with one entry that covers all their writes. Does nothing if a sibling written by one of them remains.
    /// See [`Context::close`].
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
        SiblingSet { seen, values: vec![(dot, value)] }
    }

    /// Removes the data of the siblings other than `kept`, leaving versions and write times. The result must
    /// never be stored: its values look like tombstones.
    pub fn strip_data(&mut self, kept: &[Dot]) {
        for (_, value) in self.values.iter_mut().filter(|(dot, _)| !kept.contains(dot)) {
            value.data = None;
        }
    }

    /// Returns the latest write time of any sibling; zero if there is none.
    pub fn written_max(&self) -> Hlc {
        self.values.iter().map(|(_, value)| value.written).max().unwrap_or_default()
    }

    /// Removes, as superseded, the siblings whose dot matches the predicate.
    pub fn supersede(&mut self, is_superseded: impl Fn(Dot) -> bool) {
        self.values.retain(|(dot, _)| !is_superseded(*dot));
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

    /// Returns whether merging `other` into this set would change nothing.
    pub(super) fn includes(&self, other: &SiblingSet<V>) -> bool {
        let stays = |(dot, value): &(Dot, V)| {
            !other.seen.covers(*dot) || other.get(*dot).is_some_and(|theirs| value.size() <= theirs.size())
        };
        self.seen.covers_all(&other.seen) && self.values.iter().all(stays)
    }

    /// Merges another replica's siblings into this set. A sibling is kept if both sides hold it or if the
    /// other side has not seen it.
    pub fn merge(&mut self, other: &SiblingSet<V>) {
        let mut values = Vec::with_capacity(self.values.len().max(other.values.len()));
        for (dot, value) in &self.values {
            match other.get(*dot) {
                // Values with the same dot differ only if one was trimmed or folded. The smaller one wins, so
                // that replicas converge on that form.
                Some(theirs) if theirs.size() < value.size() => values.push((*dot, theirs.clone())),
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

    /// Appends the record's canonical encoding, including the kind byte.
    pub(super) fn encode(&self, out: &mut Vec<u8>, encode_value: impl Fn(&V, &mut Vec<u8>)) {
        out.push(SIBLINGS_KIND);
        self.seen.encode(out);
        put_varint(out, self.values.len() as u64);
        for (dot, value) in &self.values {
            put_dot(out, *dot);
            encode_value(value, out);
        }
    }

    /// Like [`SiblingSet::read`], but stops after the context and returns that. The set then has no sibling.
    pub(super) fn read_context(&mut self, reader: &mut ByteReader<'_>) -> Result<&Context, DecodeError> {
        self.values.clear();
        self.seen.read(reader).map(|()| &self.seen)
    }

    /// Decodes the bytes after the kind byte into `self`, reusing its allocations. After an error, `self` is
    /// only partially filled.
    pub(super) fn read<'a>(
        &mut self,
        reader: &mut ByteReader<'a>,
        mut decode_value: impl FnMut(&mut ByteReader<'a>) -> Result<V, DecodeError>,
    ) -> Result<(), DecodeError> {
        let SiblingSet { seen, values } = self;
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
