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
//! also has individual dots, so that it can cover one write without the earlier writes of its actor. Unlike in
//! Dynamo, a clock is never truncated; the entries of ended incarnations are [closed](Context::close) instead.

use crate::codec::{ByteReader, DecodeError, put_varint};
use crate::ids::{Actor, Generation, HostId};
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

/// Version vector counter that marks an actor (one start of a node) as closed: the entry covers all its
/// writes and all writes from earlier starts of the same host.
const CLOSED: u64 = u64::MAX;

/// Actor whose version vector entry is [`Context::last_column`]. No dot has it. It is stored, and must not change.
const COLUMNS: Actor = Actor { host: HostId(*b"columns.\0\0\0\0\0\0\0\0"), generation: Generation(1) };

/// Causal context: a set of writes to one key, stored as a version vector (all writes of an actor up to a
/// counter) plus individual dots above it.
///
/// An incarnation may be *closed*, together with all earlier incarnations of its host, once it is proven that
/// it has ended and that none of its writes unseen by the context's holder is still in flight. One vector
/// entry then replaces any number of entries. A closed context covers additional writes, but none of those
/// can ever appear, so it behaves like any other context and propagates through joins.
///
/// Invariant: both parts are sorted and free of duplicates, no dot is covered by the vector, and a closed
/// entry is the lowest entry of its host. Joining the same contexts in any order therefore gives equal
/// results with identical encodings. Individual dots are never folded into the vector, because counters are
/// shared by all keys and the counters of one key have gaps.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Context {
    vector: Vec<(Actor, u64)>,
    dots: Vec<Dot>,
}

impl Context {
    /// Creates an empty context.
    pub fn new() -> Context {
        Context::default()
    }

    /// Returns whether the context covers no writes.
    pub fn is_empty(&self) -> bool {
        self.vector.is_empty() && self.dots.is_empty()
    }

    /// Returns a copy of the context with every actor replaced by the result of `actor`.
    pub(crate) fn map_actors(&self, actor: impl Fn(Actor) -> Actor) -> Context {
        let actor = |old: Actor| if old == COLUMNS { old } else { actor(old) };
        let mut vector: Vec<_> = self.vector.iter().map(|(a, counter)| (actor(*a), *counter)).collect();
        let mut dots: Vec<_> = self.dots.iter().map(|dot| Dot { actor: actor(dot.actor), ..*dot }).collect();
        vector.sort_unstable();
        dots.sort_unstable();
        Context { vector, dots }
    }

    /// Returns the version vector, sorted by actor.
    pub fn vector(&self) -> &[(Actor, u64)] {
        &self.vector
    }

    /// Returns the individual dots that the version vector does not cover.
    pub fn dots(&self) -> &[Dot] {
        &self.dots
    }

    /// Returns the version vector's counter for an actor: 0 if there is no entry, `u64::MAX` if all its
    /// writes are covered (see [`Context::close`]).
    pub fn counter(&self, actor: Actor) -> u64 {
        match self.vector.binary_search_by_key(&actor, |e| e.0) {
            Ok(i) => self.vector[i].1,
            // A closed entry is the lowest of its host, so if one covers this actor, it is the next entry.
            Err(i) => match self.vector.get(i) {
                Some(&(above, CLOSED)) if above.host == actor.host => CLOSED,
                _ => 0,
            },
        }
    }

    /// Returns the highest id of an added column that a covered version may have a cell of; 0 if there is none.
    pub fn last_column(&self) -> u16 {
        u16::try_from(self.counter(COLUMNS)).unwrap_or(u16::MAX)
    }

    /// Raises [`Context::last_column`] to `column`.
    pub fn note_column(&mut self, column: u16) {
        self.advance(COLUMNS, column.into());
    }

    /// Returns whether the context covers the write `dot`.
    pub fn covers(&self, dot: Dot) -> bool {
        dot.counter <= self.counter(dot.actor) || self.dots.binary_search(&dot).is_ok()
    }

    /// Returns whether this context covers every write that `other` covers.
    pub fn covers_all(&self, other: &Context) -> bool {
        other.dots.iter().all(|d| self.covers(*d))
            && other.vector.iter().all(|&(actor, counter)| counter <= self.counter(actor))
    }

    /// Adds a single write without covering its actor's earlier writes.
    pub fn add_dot(&mut self, dot: Dot) {
        if dot.counter <= self.counter(dot.actor) {
            return;
        }
        if let Err(at) = self.dots.binary_search(&dot) {
            self.dots.insert(at, dot);
        }
    }

    /// Adds all writes of `actor` up to and including `counter`.
    pub fn advance(&mut self, actor: Actor, counter: u64) {
        // A closed entry also covers the host's earlier starts, whose entries must go to keep the encoding
        // canonical.
        if counter == CLOSED {
            return self.close(actor);
        }
        if counter <= self.counter(actor) {
            return;
        }
        match self.vector.binary_search_by_key(&actor, |e| e.0) {
            Ok(i) => self.vector[i].1 = counter,
            Err(i) => self.vector.insert(i, (actor, counter)),
        }
        // Keep the encoding canonical: drop the dots that the vector now covers.
        self.dots.retain(|d| d.actor != actor || d.counter > counter);
    }

    /// Covers all writes of the actor `last` and of all earlier starts of its host with a single version
    /// vector entry, which keeps the vector small. The caller must have proven that the context's holder has
    /// seen every such write that still exists anywhere (`docs/semantics.md`, "Versions and conflicts").
    pub fn close(&mut self, last: Actor) {
        if self.counter(last) == CLOSED {
            return;
        }
        let is_being_closed = |actor: &Actor| actor.host == last.host && actor.generation <= last.generation;
        self.vector.retain(|(actor, _)| !is_being_closed(actor));
        let at = self.vector.partition_point(|e| e.0 < last);
        self.vector.insert(at, (last, CLOSED));
        self.dots.retain(|d| !is_being_closed(&d.actor));
        debug_assert!(
            self.is_canonical(),
            "invariant V7: one entry covers all closed incarnations of a host"
        );
    }

    /// Returns whether the context has entries from earlier starts of `actor`'s host that [`Context::close`]
    /// has not yet collapsed into one.
    pub fn is_open_before(&self, actor: Actor) -> bool {
        let before = |other: &Actor| other.host == actor.host && other.generation < actor.generation;
        self.vector.iter().any(|(other, counter)| before(other) && *counter != CLOSED)
            || self.dots.iter().any(|dot| before(&dot.actor))
    }

    /// Adds all writes that `other` covers (set union).
    pub fn join(&mut self, other: &Context) {
        for &(actor, counter) in &other.vector {
            self.advance(actor, counter);
        }
        for &dot in &other.dots {
            self.add_dot(dot);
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
        put_varint(out, self.dots.len() as u64);
        for &dot in &self.dots {
            put_dot(out, dot);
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
        self.dots.clear();
        let entries = reader.count(DOT_BYTES_MIN, "version vector")?;
        self.vector.reserve_exact(entries);
        for _ in 0..entries {
            self.vector.push(read_dot(reader).map(|dot| (dot.actor, dot.counter))?);
        }
        for _ in 0..reader.count(DOT_BYTES_MIN, "dots")? {
            self.dots.push(read_dot(reader)?);
        }
        if self.is_canonical() { Ok(()) } else { Err(reader.error(NOT_CANONICAL)) }
    }

    /// Returns whether the invariant of the type holds. A zero counter, an entry below a closed one of its host, and
    /// a covered dot add nothing. Accepting them would give one context two encodings, and equal records different
    /// digests.
    fn is_canonical(&self) -> bool {
        self.vector.is_sorted_by(|a, b| a.0 < b.0 && (b.1 != CLOSED || a.0.host != b.0.host))
            && self.vector.iter().all(|(_, counter)| *counter > 0)
            && self.dots.is_sorted_by(|a, b| a < b)
            && self.dots.iter().all(|dot| dot.counter > self.counter(dot.actor))
    }
}

const NOT_CANONICAL: &str = "context: out of order or redundant";

impl<'de> Deserialize<'de> for Context {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Context, D::Error> {
        #[derive(Deserialize)]
        struct Parts {
            vector: Vec<(Actor, u64)>,
            dots: Vec<Dot>,
        }
        let Parts { vector, dots } = Parts::deserialize(deserializer)?;
        Some(Context { vector, dots })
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

/// Skips an encoded dot. Faster than [`read_dot`], because the varints are only delimited, not evaluated.
#[inline(always)]
pub(crate) fn skip_dot(reader: &mut ByteReader<'_>) -> Result<(), DecodeError> {
    reader.array::<16>("dot: host")?;
    reader.skip_varint("dot: generation")?;
    reader.skip_varint("dot: counter")
}

pub(crate) fn read_dot(reader: &mut ByteReader<'_>) -> Result<Dot, DecodeError> {
    let host = HostId(reader.array("dot: host")?);
    let generation = Generation(reader.varint("dot: generation")?);
    let counter = reader.varint("dot: counter")?;
    Ok(Dot { actor: Actor { host, generation }, counter })
}
