//! Vector clocks: dots, and the causal contexts that cover them.
//!
//! Dynamo detects concurrent writes with vector clocks (DeCandia et al. 2007, "Dynamo: Amazon's highly available
//! key-value store", section 4.4). Dunlin's vector clocks are *dotted version vectors* (Preguiça et al. 2012, "Brief
//! announcement: efficient causality tracking in distributed storage systems with dotted version vectors"). They
//! keep the id of a write, its [`Dot`], apart from what the writer had read, its [`Context`]. Two clients that write
//! through one node are therefore still seen as concurrent, with one entry for each node and none for clients.
//!
//! The siblings of a key share one context in a [`SiblingSet`](crate::record::SiblingSet) (Almeida et al. 2014,
//! "Scalable and accurate causality tracking for eventually consistent stores"). Unlike in the papers, a context
//! also has intervals of dots, so that it can cover some writes without the earlier ones of their actor. Unlike in
//! Dynamo, a clock is never truncated; the entries of ended incarnations are [closed](Context::close) instead.

use crate::codec::{ByteReader, DecodeError, put_varint};
use crate::ids::{Actor, Generation, HostId};
use crate::time::Micros;
use serde::{Deserialize, Deserializer, Serialize, de};

/// Unique id of one write: the actor that coordinated it and that actor's counter. An actor uses one counter
/// for all keys, so a dot is unique in the cluster and is never reused (invariant V1).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Dot {
    /// Actor that coordinated the write.
    pub actor: Actor,
    /// The actor's write counter, starting at 1.
    pub counter: u64,
}

/// Consecutive dots of one actor.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct DotInterval {
    /// Actor of the dots.
    pub actor: Actor,
    /// Lowest counter.
    pub first: u64,
    /// Highest counter; at least `first`.
    pub last: u64,
}

impl DotInterval {
    /// Returns whether the interval sorts before `other`, and neither overlaps nor adjoins it.
    fn is_apart_before(&self, other: &DotInterval) -> bool {
        (self.actor, self.last.saturating_add(1)) < (other.actor, other.first)
    }
}

impl From<Dot> for DotInterval {
    fn from(Dot { actor, counter }: Dot) -> DotInterval {
        DotInterval { actor, first: counter, last: counter }
    }
}

/// Version vector counter that marks an actor (one start of a node) as closed: the entry covers all its
/// writes and all writes from earlier starts of the same host.
const CLOSED: u64 = u64::MAX;

/// Number of entries that most version vectors do not exceed. Testing them for equality costs less than a binary search.
const USUAL_ENTRIES: usize = 4;

/// Actor whose version vector entry is [`Context::last_column`]. No dot has it. It is stored, and must not change.
const COLUMNS: Actor = Actor { host: HostId(*b"columns.\0\0\0\0\0\0\0\0"), generation: Generation(1) };

/// Actor whose version vector entry is the time of [`Context::note_hinted`]. No dot has it. It is stored, and must not change.
const HINTED: Actor = Actor { host: HostId(*b"hinted..\0\0\0\0\0\0\0\0"), generation: Generation(1) };

/// Actor whose version vector entry counts the calls of [`Context::note_expiry`]. No dot has it. It is stored, and must not change.
const EXPIRED: Actor = Actor { host: HostId(*b"expired.\0\0\0\0\0\0\0\0"), generation: Generation(1) };

/// Actor whose version vector entry is [`Context::forgotten`]. No dot has it. Clients hold it, so it must not change.
const FORGOTTEN: Actor = Actor { host: HostId(*b"forgot..\0\0\0\0\0\0\0\0"), generation: Generation(1) };

/// Actors whose version vector entries are notes, and stand for no writes.
const NOTES: [Actor; 4] = [COLUMNS, HINTED, EXPIRED, FORGOTTEN];

/// Causal context: a set of writes to one key, stored as a version vector (all writes of an actor up to a
/// counter) plus intervals of dots above it.
///
/// An incarnation may be *closed*, together with all earlier incarnations of its host, once it is proven that
/// it has ended and that none of its writes unseen by the context's holder is still in flight. One vector
/// entry then replaces any number of entries. A closed context covers additional writes, but none of those
/// can ever appear, so it behaves like any other context and propagates through joins.
///
/// Invariant: both parts are sorted and free of duplicates, an interval neither overlaps nor adjoins another or the
/// vector, and a closed entry is the lowest entry of its host. Joining the same contexts in any order therefore gives
/// equal results with identical encodings.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Context {
    vector: Vec<(Actor, u64)>,
    intervals: Vec<DotInterval>,
}

impl Context {
    /// Creates an empty context.
    pub fn new() -> Context {
        Context::default()
    }

    /// Returns whether the context covers no writes.
    pub fn is_empty(&self) -> bool {
        self.vector.is_empty() && self.intervals.is_empty()
    }

    /// Returns the version vector, sorted by actor.
    pub fn vector(&self) -> &[(Actor, u64)] {
        &self.vector
    }

    /// Returns the entries of the version vector that stand for writes. The others are notes, such as
    /// [`Context::last_column`].
    pub fn writers(&self) -> impl Iterator<Item = (Actor, u64)> {
        self.vector.iter().copied().filter(|(actor, _)| !NOTES.contains(actor))
    }

    /// Returns the covered dots that are above the version vector, in ascending order.
    pub fn intervals(&self) -> &[DotInterval] {
        &self.intervals
    }

    /// Returns the version vector's counter for an actor: 0 if there is no entry, `u64::MAX` if all its
    /// writes are covered (see [`Context::close`]).
    pub fn counter(&self, actor: Actor) -> u64 {
        match self.position(actor) {
            Ok(i) => self.vector[i].1,
            // A closed entry is the lowest of its host, so if one covers this actor, it is the next entry.
            Err(i) => match self.vector.get(i) {
                Some(&(above, CLOSED)) if above.host == actor.host => CLOSED,
                _ => 0,
            },
        }
    }

    /// Returns the index of an actor's entry in the version vector, or else the index at which to insert it.
    #[inline]
    fn position(&self, actor: Actor) -> Result<usize, usize> {
        let equal = self.vector.iter().take(USUAL_ENTRIES).position(|entry| entry.0 == actor);
        equal.map_or_else(|| self.vector.binary_search_by_key(&actor, |entry| entry.0), Ok)
    }

    /// Returns the highest id of an added column that a covered version may have a cell of; 0 if there is none.
    pub fn last_column(&self) -> u16 {
        u16::try_from(self.counter(COLUMNS)).unwrap_or(u16::MAX)
    }

    /// Raises [`Context::last_column`] to `column`.
    pub fn note_column(&mut self, column: u16) {
        self.advance(COLUMNS, column.into());
    }

    /// Notes that a covered write was acknowledged at `time`, although it was stored only as hints.
    pub fn note_hinted(&mut self, time: Micros) {
        self.advance(HINTED, time.0);
    }

    /// Returns the latest time that was [noted](Context::note_hinted).
    pub fn hinted(&self) -> Option<Micros> {
        Some(self.counter(HINTED)).filter(|time| *time > 0).map(Micros)
    }

    /// Removes the notes that a replica need not have to cover a client's context, and returns [`Context::hinted`].
    pub fn take_client_notes(&mut self) -> Option<Micros> {
        self.clear_forgotten();
        let at = self.position(HINTED).ok()?;
        Some(Micros(self.vector.remove(at).1))
    }

    /// Notes that a client's context no longer covers some writes that the client has seen, of which the latest has the
    /// write time `time`.
    pub fn note_forgotten(&mut self, time: Micros) {
        self.advance(FORGOTTEN, time.0.min(CLOSED - 1));
    }

    /// Returns the latest time that was [noted](Context::note_forgotten). The client may have seen a write of that time or
    /// an earlier one although the context does not cover it.
    pub fn forgotten(&self) -> Option<Micros> {
        Some(self.counter(FORGOTTEN)).filter(|time| *time > 0).map(Micros)
    }

    /// Removes [`Context::forgotten`].
    pub fn clear_forgotten(&mut self) {
        self.vector.retain(|(actor, _)| *actor != FORGOTTEN);
    }

    /// Notes that a further value of a covered write was [deleted as expired](crate::record::trim::expiry_as_deletion).
    pub fn note_expiry(&mut self) {
        self.advance(EXPIRED, self.counter(EXPIRED).saturating_add(1));
    }

    /// Returns whether the context covers the write `dot`.
    pub fn covers(&self, dot: Dot) -> bool {
        self.covers_interval(dot.into())
    }

    /// Returns whether the context covers all these writes.
    pub fn covers_interval(&self, DotInterval { actor, first, last }: DotInterval) -> bool {
        if last <= self.counter(actor) {
            return true;
        }
        let at = self.intervals.partition_point(|own| (own.actor, own.last) < (actor, last));
        self.intervals.get(at).is_some_and(|own| own.actor == actor && own.first <= first)
    }

    /// Returns whether this context covers every write that `other` covers.
    pub fn covers_all(&self, other: &Context) -> bool {
        other.intervals.iter().all(|interval| self.covers_interval(*interval))
            && other.vector.iter().all(|&(actor, counter)| counter <= self.counter(actor))
    }

    /// Adds a single write without covering its actor's earlier writes.
    pub fn add_dot(&mut self, dot: Dot) {
        self.add_interval(dot.into());
    }

    /// Adds consecutive writes without covering their actor's earlier writes.
    pub fn add_interval(&mut self, interval: DotInterval) {
        debug_assert!(interval.first <= interval.last, "an interval has at least one dot");
        if !self.is_above_vector(&interval) || interval.last == CLOSED {
            return self.advance(interval.actor, interval.last);
        }
        let (at, joined) = self.take_adjoining(interval);
        self.intervals.insert(at, joined);
    }

    /// Adds all writes of `actor` up to and including `counter`.
    pub fn advance(&mut self, actor: Actor, mut counter: u64) {
        // A closed entry also covers the host's earlier starts, whose entries must go to keep the encoding
        // canonical.
        if counter == CLOSED {
            return self.close(actor);
        }
        if counter <= self.counter(actor) {
            return;
        }

        if !self.intervals.is_empty() {
            counter = self.take_adjoining(DotInterval { actor, first: 1, last: counter }).1.last;
        }
        match self.position(actor) {
            Ok(i) => self.vector[i].1 = counter,
            Err(i) => self.vector.insert(i, (actor, counter)),
        }
    }

    /// Returns whether there is a gap between the vector and `interval`.
    fn is_above_vector(&self, interval: &DotInterval) -> bool {
        interval.first > self.counter(interval.actor).saturating_add(1)
    }

    /// Removes the intervals that overlap or adjoin `new`. Returns their position, and their union with it.
    fn take_adjoining(&mut self, mut new: DotInterval) -> (usize, DotInterval) {
        let start = self.intervals.partition_point(|own| own.is_apart_before(&new));
        let end = self.intervals.partition_point(|own| !new.is_apart_before(own));
        for own in self.intervals.drain(start..end) {
            new.first = new.first.min(own.first);
            new.last = new.last.max(own.last);
        }
        (start, new)
    }

    /// Drops all but the latest `count` intervals of each actor. The context then covers fewer writes, so this is
    /// only for a client's context, and never for that of a record.
    pub fn keep_latest_intervals(&mut self, count: usize) {
        if self.intervals.len() > count {
            let by_actor = self.intervals.chunk_by(|a, b| a.actor == b.actor);
            self.intervals =
                by_actor.flat_map(|all| &all[all.len().saturating_sub(count)..]).copied().collect();
        }
    }

    /// Stops covering `dot` and the earlier writes of its actor, or all that the [closed](Context::close) entry of its host
    /// covers.
    pub(crate) fn uncover_through(&mut self, Dot { actor, counter }: Dot) {
        let covered = self.counter(actor);
        if covered == CLOSED {
            return self.vector.retain(|(other, last)| other.host != actor.host || *last != CLOSED);
        }
        self.vector.retain(|(other, _)| *other != actor);
        self.intervals.retain_mut(|own| {
            if own.actor == actor {
                own.first = own.first.max(counter + 1);
            }
            own.first <= own.last
        });
        if covered > counter {
            self.add_interval(DotInterval { actor, first: counter + 1, last: covered });
        }
    }

    /// Covers all writes of the actor `last` and of all earlier starts of its host with a single version
    /// vector entry, which keeps the vector small. The caller must have proven that the context's holder has
    /// seen every such write that still exists anywhere (`docs/reference/semantics.md`, "Versions and conflicts").
    pub fn close(&mut self, last: Actor) {
        if self.is_closed(last) {
            return;
        }
        let is_being_closed = |actor: &Actor| actor.host == last.host && actor.generation <= last.generation;
        self.vector.retain(|(actor, _)| !is_being_closed(actor));
        let at = self.vector.partition_point(|e| e.0 < last);
        self.vector.insert(at, (last, CLOSED));
        self.intervals.retain(|interval| !is_being_closed(&interval.actor));
        debug_assert!(
            self.is_canonical(),
            "invariant V7: one entry covers all closed incarnations of a host"
        );
    }

    /// Returns whether `actor` is [closed](Context::close), so that all its writes are covered.
    pub fn is_closed(&self, actor: Actor) -> bool {
        self.counter(actor) == CLOSED
    }

    /// Returns whether the context has entries from earlier starts of `actor`'s host that [`Context::close`]
    /// has not yet collapsed into one.
    pub fn is_open_before(&self, actor: Actor) -> bool {
        let before = |other: &Actor| other.host == actor.host && other.generation < actor.generation;
        self.vector.iter().any(|(other, counter)| before(other) && *counter != CLOSED)
            || self.intervals.iter().any(|interval| before(&interval.actor))
    }

    /// Adds all writes that `other` covers (set union).
    pub fn join(&mut self, other: &Context) {
        for &(actor, counter) in &other.vector {
            self.advance(actor, counter);
        }
        for &interval in &other.intervals {
            self.add_interval(interval);
        }
        debug_assert!(self.covers_all(other), "invariant V6: a join covers both contexts");
    }

    /// Appends the context's canonical encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        debug_assert!(self.is_canonical(), "invariant V6: equal contexts have equal bytes");
        put_varint(out, self.vector.len() as u64);
        for &(actor, counter) in &self.vector {
            put_dot(out, Dot { actor, counter });
        }
        put_varint(out, self.intervals.len() as u64);
        for &DotInterval { actor, first, last } in &self.intervals {
            put_dot(out, Dot { actor, counter: first });
            put_varint(out, last - first);
        }
    }

    /// Decodes a context from its canonical encoding.
    ///
    /// # Errors
    ///
    /// Fails if the input is truncated, or if entries are unsorted, duplicated or already covered by the
    /// version vector.
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Context, DecodeError> {
        let mut context = Context::new();
        context.read(reader).map(|()| context)
    }

    /// Like [`Context::decode`], but reuses the allocations of `self`. After an error, `self` is only
    /// partially filled.
    pub(crate) fn read(&mut self, reader: &mut ByteReader<'_>) -> Result<(), DecodeError> {
        self.vector.clear();
        self.intervals.clear();
        let entries = reader.count(DOT_BYTES_MIN, "version vector")?;
        self.vector.reserve_exact(entries);
        for _ in 0..entries {
            self.vector.push(read_dot(reader).map(|dot| (dot.actor, dot.counter))?);
        }
        for _ in 0..reader.count(DOT_BYTES_MIN, "intervals")? {
            let Dot { actor, counter: first } = read_dot(reader)?;
            let last = first.saturating_add(reader.varint("interval: length")?);
            self.intervals.push(DotInterval { actor, first, last });
        }
        if self.is_canonical() { Ok(()) } else { Err(reader.error(NOT_CANONICAL)) }
    }

    /// Returns whether the invariant of the type holds. A zero counter, an entry below a closed one of its host, and
    /// a covered dot add nothing. Accepting them would give one context two encodings, and equal records different
    /// digests.
    fn is_canonical(&self) -> bool {
        self.vector.is_sorted_by(|a, b| a.0 < b.0 && (b.1 != CLOSED || a.0.host != b.0.host))
            && self.vector.iter().all(|(_, counter)| *counter > 0)
            && self.intervals.is_sorted_by(DotInterval::is_apart_before)
            && self.intervals.iter().all(|interval| {
                self.is_above_vector(interval) && (interval.first..CLOSED).contains(&interval.last)
            })
    }
}

const NOT_CANONICAL: &str = "context: out of order or redundant";

impl<'de> Deserialize<'de> for Context {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Context, D::Error> {
        #[derive(Deserialize)]
        struct Parts {
            vector: Vec<(Actor, u64)>,
            intervals: Vec<DotInterval>,
        }
        let Parts { vector, intervals } = Parts::deserialize(deserializer)?;
        Some(Context { vector, intervals })
            .filter(Context::is_canonical)
            .ok_or_else(|| de::Error::custom(NOT_CANONICAL))
    }
}

/// Minimum encoded size of a dot: a 16-byte host id and two one-byte varints.
pub(crate) const DOT_BYTES_MIN: usize = 18;

pub(crate) fn put_dot(out: &mut Vec<u8>, dot: Dot) {
    out.extend_from_slice(&dot.actor.host.0);
    put_varint(out, dot.actor.generation.0);
    put_varint(out, dot.counter);
}

#[inline(always)]
pub(crate) fn read_dot(reader: &mut ByteReader<'_>) -> Result<Dot, DecodeError> {
    let host = HostId(reader.array("dot: host")?);
    let generation = Generation(reader.varint("dot: generation")?);
    let counter = reader.varint("dot: counter")?;
    Ok(Dot { actor: Actor { host, generation }, counter })
}
