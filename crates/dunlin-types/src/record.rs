//! Records: the data that a replica stores under a key, and the rules for merging them.
//!
//! `merge` is commutative, associative and idempotent. Replicas can therefore store a write by merging,
//! without reading first, and any order of delivery, repair and hint replay yields the same bytes.

mod lww;
mod value;

pub use lww::LwwRecord;
pub(crate) use lww::rank;
pub use value::{RecordValue, SiblingValue, ValueKind, VisibleValues};
pub(crate) use value::{push_if_visible, put_value, read_value};

use crate::TableId;
use crate::codec::{ByteReader, DecodeError, put_varint};
use crate::host::{Actor, HostId};
use crate::partition::{BUNDLE_KIND, Bundle, BundleMember, RangeTombstones, RawBundle, TOMBSTONES_KIND};
use crate::paxos::record::{PAXOS_KIND, PaxosRecord};
use crate::row::{RawValue, Row, merge_rows};
use crate::time::{Hlc, Micros};
use crate::version::{Context, DOT_BYTES_MIN, Dot, put_dot, read_dot};
use bytes::Bytes;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cell::Cell;
use std::fmt;

/// Maximum capacity of the thread-local encoding buffer that is kept for reuse, in bytes.
const SCRATCH_BYTES_MAX: usize = 1 << 20;

thread_local! {
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Byte between the dot and the value of a sibling that is tagged as a row. No value starts with it.
pub(crate) const ROW_TAG: u8 = 4;

/// The record of a `conflicts = 'siblings'` table: a dotted version vector set.
///
/// Invariant: `values` is sorted by dot, and `seen` covers every dot in it. A dot that is covered by `seen`
/// but missing from `values` has been superseded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiblingSet<V = RecordValue> {
    seen: Context,
    values: Vec<(Dot, V)>,
    /// Dots of the values that are [tagged as rows](SiblingSet::tag_row), sorted.
    tagged: Vec<Dot>,
}

impl<V> Default for SiblingSet<V> {
    fn default() -> SiblingSet<V> {
        SiblingSet { seen: Context::new(), values: Vec::new(), tagged: Vec::new() }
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

    /// Returns mutable references to the sibling values, each with whether it is tagged as a row.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = (&mut RecordValue, bool)> {
        self.values.iter_mut().map(|(dot, value)| (value, self.tagged.binary_search(dot).is_ok()))
    }

    /// Tags a sibling as a row in a table whose untagged values are plain. The tag is stored with the value, so
    /// it does not depend on which version of the schema a node knows.
    pub fn tag_row(&mut self, dot: Dot) {
        if let (Some(_), Err(at)) = (self.get(dot), self.tagged.binary_search(&dot)) {
            self.tagged.insert(at, dot);
        }
    }

    /// Returns whether a sibling is [tagged as a row](SiblingSet::tag_row).
    pub fn is_tagged(&self, dot: Dot) -> bool {
        self.tagged.binary_search(&dot).is_ok()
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
        assert!(self.seen.covers(dot), "a record's context must cover all its siblings");
    }

    /// Shrinks the version vector by replacing the entries of `last` and of all earlier starts of its host
    /// with one entry that covers all their writes. Does nothing if a sibling written by one of them remains.
    /// See [`Context::close`].
    pub fn close(&mut self, last: Actor) {
        let is_being_closed = |actor: Actor| actor.host == last.host && actor.generation <= last.generation;
        if !self.values.iter().any(|(dot, _)| is_being_closed(dot.actor)) {
            self.seen.close(last);
        }
    }

    /// Creates the record for a write whose coordinator is not a replica of the key. Its causal context
    /// covers only `context` and the write's own dot.
    pub fn detached(context: &Context, dot: Dot, value: RecordValue) -> SiblingSet {
        let mut seen = context.clone();
        seen.add_dot(dot);
        SiblingSet { seen, values: vec![(dot, value)], tagged: Vec::new() }
    }

    /// Returns a copy of a dropped table's record with new version vector actors, so that it can be restored
    /// into another table without appearing superseded by writes there. The result is the same on every node.
    pub fn restored_from(&self, dropped_table: TableId) -> SiblingSet {
        let actor = |actor: Actor| actor.restored_from(dropped_table.0);
        let renamed =
            |(dot, value): &(Dot, RecordValue)| (Dot { actor: actor(dot.actor), ..*dot }, value.clone());
        let mut values: Vec<_> = self.values.iter().map(renamed).collect();
        // Renaming the actors may have changed the order of the dots.
        values.sort_by_key(|v| v.0);
        let mut tagged: Vec<_> =
            self.tagged.iter().map(|dot| Dot { actor: actor(dot.actor), ..*dot }).collect();
        tagged.sort_unstable();
        SiblingSet { seen: self.seen.map_actors(actor), values, tagged }
    }

    /// Removes the data of the siblings other than `kept`, leaving versions and write times. The result must
    /// never be stored: its values look like tombstones.
    pub fn strip_data(&mut self, kept: &[Dot]) {
        self.values
            .iter_mut()
            .filter(|(dot, _)| !kept.contains(dot))
            .for_each(|(_, value)| value.data = None);
    }

    /// Returns the latest write time of any sibling; zero if there is none.
    pub fn written_max(&self) -> Hlc {
        self.values.iter().map(|(_, value)| value.written).max().unwrap_or_default()
    }

    /// Removes, as superseded, the siblings whose dot matches the predicate.
    pub fn supersede(&mut self, is_superseded: impl Fn(Dot) -> bool) {
        self.values.retain(|(dot, _)| !is_superseded(*dot));
        self.tagged.retain(|dot| !is_superseded(*dot));
    }
}

impl<V: SiblingValue> SiblingSet<V> {
    fn get(&self, dot: Dot) -> Option<&V> {
        self.values.binary_search_by_key(&dot, |v| v.0).ok().map(|at| &self.values[at].1)
    }

    /// Returns whether merging `other` into this set would change nothing.
    pub(crate) fn includes(&self, other: &SiblingSet<V>) -> bool {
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
        let is_tagged =
            |dot: &Dot| self.tagged.binary_search(dot).is_ok() || other.tagged.binary_search(dot).is_ok();
        self.tagged = values.iter().map(|(dot, _)| *dot).filter(is_tagged).collect();
        self.values = values;
        // Joined last: the loop above must test against what this side had seen before the merge.
        self.seen.join(&other.seen);
    }

    /// Appends the record's canonical encoding, including the kind byte.
    pub(crate) fn encode(&self, out: &mut Vec<u8>, encode_value: impl Fn(&V, &mut Vec<u8>)) {
        out.push(Record::SIBLINGS);
        self.seen.encode(out);
        put_varint(out, self.values.len() as u64);
        for (dot, value) in &self.values {
            put_dot(out, *dot);
            if self.tagged.binary_search(dot).is_ok() {
                out.push(ROW_TAG);
            }
            encode_value(value, out);
        }
    }

    /// Decodes the bytes after the kind byte into `self`, reusing its allocations. After an error, `self` is
    /// only partially filled.
    pub(crate) fn read<'a>(
        &mut self,
        reader: &mut ByteReader<'a>,
        decode_value: impl Fn(&mut ByteReader<'a>) -> Result<V, DecodeError>,
    ) -> Result<(), DecodeError> {
        let SiblingSet { seen, values, tagged } = self;
        tagged.clear();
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
            if reader.skip_if(ROW_TAG) {
                tagged.push(dot);
            }
            values.push((dot, decode_value(reader)?));
        }
        Ok(())
    }
}

impl LwwRecord {
    /// Creates a record for a row write or a row deletion.
    pub fn row(host: HostId, value: &RecordValue) -> LwwRecord {
        match Row::decode(host, value) {
            Ok(row) => LwwRecord { is_row: true, ..row.to_record() },
            // Not expected: only the query planner encodes row writes.
            Err(_) => LwwRecord { host, value: value.clone(), is_row: true },
        }
    }

    /// Returns the row that the record holds or, if it is a plain value, stands for.
    ///
    /// # Errors
    ///
    /// Fails if the payload is not a valid row.
    pub fn to_row(&self) -> Result<Row, DecodeError> {
        if self.is_row {
            Row::decode(self.host, &self.value)
        } else {
            Ok(Row::from_plain(self.host, &self.value))
        }
    }

    /// Merges another replica's record into this one. The result is a row if either of them is.
    fn merge(&mut self, other: &LwwRecord) {
        match self.is_row || other.is_row {
            // Merging a row with itself must not change it, even if its encoding is not the one
            // `Row::to_record` would produce.
            true if self != other => self.merge_row(other),
            false if self.rank() < other.rank() => *self = other.clone(),
            _ => {}
        }
    }

    /// Merges several records of one key in one pass. The result is a row, even if they are plain values.
    ///
    /// # Errors
    ///
    /// Fails if a payload is not a valid row.
    pub fn merge_as_rows<'a>(
        records: impl Iterator<Item = &'a LwwRecord> + Clone,
    ) -> Result<LwwRecord, DecodeError> {
        let plain = records.clone().filter(|record| !record.is_row).max_by_key(|record| record.rank());
        let plain = plain.map(|record| Row::from_plain(record.host, &record.value).to_record());
        let rows = records.filter(|record| record.is_row).map(|row| RawValue::new(row.host, &row.value));
        merge_rows(rows.chain(plain.as_ref().map(|row| RawValue::new(row.host, &row.value))))
    }

    fn merge_row(&mut self, other: &LwwRecord) {
        match LwwRecord::merge_as_rows([&*self, other].into_iter()) {
            Ok(merged) => *self = merged,
            // If either row is corrupt, keep the higher-ranked record.
            _ if self.rank() >= other.rank() => {}
            _ => *self = other.clone(),
        }
    }
}

/// Data that a replica stores under one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    /// Record of a `siblings` table.
    Siblings(SiblingSet),
    /// Record of a `last_write_wins` table.
    Latest(LwwRecord),
    /// Range tombstones of a partition in a `last_write_wins` table.
    RangeTombstones(RangeTombstones),
    /// Several records of one partition; only in messages, hints and the commit log.
    Bundle(Bundle<Record>),
    /// State of an acceptor; only in Paxos tables.
    Paxos(PaxosRecord),
}

impl Record {
    /// Kind byte that starts the encoding of a siblings record.
    pub const SIBLINGS: u8 = 1;
    /// Kind byte that starts the encoding of a last_write_wins record with a plain value.
    pub const LATEST: u8 = 2;
    /// Kind byte that starts the encoding of a last_write_wins record whose value is a row.
    pub const ROW: u8 = 3;
    /// Kind byte that starts the encoding of range tombstones.
    pub const RANGE_TOMBSTONES: u8 = TOMBSTONES_KIND;
    /// Kind byte that starts the encoding of a bundle.
    pub const BUNDLE: u8 = BUNDLE_KIND;
    /// Kind byte that starts the encoding of an acceptor's state.
    pub const PAXOS: u8 = PAXOS_KIND;

    /// Returns whether an encoded record has the kind byte of range tombstones.
    #[inline]
    pub fn is_range_tombstones(encoded: &[u8]) -> bool {
        encoded.first() == Some(&Record::RANGE_TOMBSTONES)
    }

    fn kind(&self) -> u8 {
        match self {
            Record::Siblings(_) => Record::SIBLINGS,
            Record::Latest(latest) if latest.is_row => Record::ROW,
            Record::Latest(_) => Record::LATEST,
            Record::RangeTombstones(_) => Record::RANGE_TOMBSTONES,
            Record::Paxos(_) => Record::PAXOS,
            Record::Bundle(_) => Record::BUNDLE,
        }
    }

    /// Merges another replica's record for the same key. A key never mixes these variants; if corruption
    /// causes a mix, the lower kind byte wins regardless of merge order.
    pub fn merge(&mut self, other: &Record) {
        match (&mut *self, other) {
            (Record::Siblings(mine), Record::Siblings(theirs)) => mine.merge(theirs),
            (Record::Latest(mine), Record::Latest(theirs)) => mine.merge(theirs),
            (Record::RangeTombstones(mine), Record::RangeTombstones(theirs)) => mine.merge(theirs),
            (Record::Bundle(mine), Record::Bundle(theirs)) => mine.merge(theirs),
            (Record::Paxos(mine), Record::Paxos(theirs)) => mine.merge(theirs),
            (mine, theirs) => {
                if theirs.kind() < mine.kind() {
                    *mine = theirs.clone();
                }
            }
        }
    }

    /// Returns the values visible to a read at `now`: no tombstones, no expired values and no duplicates, in
    /// the same order on every replica. Only rows and plain values have any.
    pub fn visible(&self, now: Micros) -> VisibleValues<&RecordValue> {
        match self {
            Record::Siblings(set) => {
                let mut visible = VisibleValues::new();
                set.values.iter().for_each(|(_, value)| push_if_visible(&mut visible, value, now));
                visible
            }
            Record::Latest(latest) => latest.value.visible(now).map(|_| &latest.value).into_iter().collect(),
            Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_) => VisibleValues::new(),
        }
    }

    /// Returns the causal context that a read reports; empty for last_write_wins.
    pub fn context(&self) -> Context {
        match self {
            Record::Siblings(set) => set.seen.clone(),
            Record::Latest(_) | Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_) => {
                Context::new()
            }
        }
    }

    /// Returns whether the record contains only tombstones.
    pub fn is_tombstone(&self) -> bool {
        match self {
            Record::Siblings(set) => set.values.iter().all(|(_, v)| v.data.is_none()),
            Record::Latest(latest) => latest.value.data.is_none(),
            Record::RangeTombstones(_) => true,
            Record::Paxos(state) => !state.summary().has_changes(),
            Record::Bundle(bundle) => bundle.records().all(Record::is_tombstone),
        }
    }

    /// Returns the latest write time in the record, used for statistics and age-based rules.
    pub fn written_max(&self) -> Hlc {
        match self {
            Record::Siblings(set) => set.written_max(),
            Record::Latest(latest) => latest.value.written,
            Record::RangeTombstones(ranges) => ranges.written_max().unwrap_or_default(),
            Record::Paxos(state) => state.summary().latest_time(),
            Record::Bundle(bundle) => bundle.records().map(Record::written_max).max().unwrap_or_default(),
        }
    }

    /// Returns the earliest write time among the record's tombstones and expiring values.
    pub fn oldest_deletion(&self) -> Option<Hlc> {
        let of =
            |value: &RecordValue| (value.data.is_none() || value.expires.is_some()).then_some(value.written);
        match self {
            Record::Siblings(set) => set.values.iter().filter_map(|(_, value)| of(value)).min(),
            Record::Latest(latest) => of(&latest.value),
            Record::RangeTombstones(ranges) => ranges.written_min(),
            Record::Paxos(_) => self.is_tombstone().then(|| self.written_max()),
            Record::Bundle(bundle) => bundle.records().filter_map(Record::oldest_deletion).min(),
        }
    }

    /// Returns the approximate encoded size of the record, in bytes.
    pub fn approximate_size(&self) -> usize {
        let of = |value: &RecordValue| value.data.as_ref().map_or(0, Bytes::len);
        match self {
            Record::Siblings(set) => {
                let dots = set.seen.vector().len() + set.seen.dots().len() + set.values.len();
                dots * DOT_BYTES_MIN + set.values.iter().map(|(_, value)| of(value)).sum::<usize>()
            }
            Record::Latest(latest) => DOT_BYTES_MIN + of(&latest.value),
            Record::RangeTombstones(ranges) => ranges.approximate_size(),
            Record::Paxos(state) => state.bytes().len(),
            Record::Bundle(bundle) => {
                bundle.members().iter().map(|(suffix, record)| suffix.len() + record.approximate_size()).sum()
            }
        }
    }

    /// Appends the canonical encoding, in which equal records have equal bytes. It is used both on disk and
    /// on the wire (`docs/formats.md`).
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Record::Siblings(set) => set.encode(out, RecordValue::encode),
            Record::Latest(latest) => {
                out.push(self.kind());
                out.extend_from_slice(&latest.host.0);
                latest.value.encode(out);
            }
            Record::RangeTombstones(ranges) => ranges.encode(out),
            Record::Paxos(state) => out.extend_from_slice(state.bytes()),
            Record::Bundle(bundle) => bundle.encode(out, Record::encode),
        }
    }

    /// Returns the record's canonical encoding.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.approximate_size() + 128);
        self.encode(&mut out);
        out.into()
    }

    /// Decodes a record from its canonical encoding. Values reference `bytes` without copying.
    ///
    /// # Errors
    ///
    /// Fails if the input is malformed, not canonical, or has trailing bytes.
    pub fn decode(bytes: &Bytes) -> Result<Record, DecodeError> {
        Record::read(ByteReader::new(bytes))
    }

    /// Decodes a record like [`Record::decode`], but copies the values.
    ///
    /// # Errors
    ///
    /// Fails if the input is malformed, not canonical, or has trailing bytes.
    pub fn decode_slice(bytes: &[u8]) -> Result<Record, DecodeError> {
        Record::read(ByteReader::from_slice(bytes))
    }

    fn read(mut reader: ByteReader<'_>) -> Result<Record, DecodeError> {
        let bad = reader.error("record kind");
        let record = match reader.u8("record kind")? {
            Record::SIBLINGS => {
                let mut set = SiblingSet::default();
                set.read(&mut reader, RecordValue::decode)?;
                Record::Siblings(set)
            }
            kind @ (Record::LATEST | Record::ROW) => Record::Latest(LwwRecord {
                host: HostId(reader.array("host")?),
                value: RecordValue::decode(&mut reader)?,
                is_row: kind == Record::ROW,
            }),
            Record::RANGE_TOMBSTONES => Record::RangeTombstones(RangeTombstones::read(&mut reader)?),
            Record::BUNDLE => {
                let RawBundle { members, cut } = RawBundle::read(&mut reader)?;
                let decode =
                    |(suffix, record)| Ok((reader.share(suffix), Record::decode(&reader.share(record))?));
                Record::Bundle(Bundle {
                    members: members.into_iter().map(decode).collect::<Result<_, _>>()?,
                    cut,
                })
            }
            Record::PAXOS => return reader.into_input().try_into().map(Record::Paxos),
            _ => return Err(bad),
        };
        reader.finish("end of record")?;
        Ok(record)
    }

    /// Calls `work` with the record's canonical encoding, built in a reusable thread-local buffer.
    pub fn with_bytes<T>(&self, work: impl FnOnce(&[u8]) -> T) -> T {
        // Taking the buffer instead of borrowing it lets `work` encode another record.
        let mut bytes = SCRATCH.take();
        bytes.clear();
        self.encode(&mut bytes);
        let result = work(&bytes);
        // Drop an oversized buffer so that one large record does not pin its memory.
        if bytes.capacity() <= SCRATCH_BYTES_MAX {
            SCRATCH.set(bytes);
        }
        result
    }

    /// Returns the BLAKE3 hash of the canonical encoding, truncated to 16 bytes. Digest reads and Merkle tree
    /// leaves compare this value.
    pub fn digest(&self) -> [u8; 16] {
        self.with_bytes(digest)
    }
}

impl BundleMember for Record {
    fn merge_member(&mut self, other: &Record) {
        self.merge(other);
    }

    fn range_tombstones(&self) -> Option<&RangeTombstones> {
        if let Record::RangeTombstones(ranges) = self { Some(ranges) } else { None }
    }

    fn retain_after(&mut self, deleted: Hlc) -> bool {
        let Record::Latest(latest) = self else { return true };
        if latest.value.written <= deleted {
            return false;
        }
        // A corrupt row is left for reads to report.
        if latest.is_row
            && let Ok(mut row) = latest.to_row()
        {
            if !row.retain_after(deleted) {
                return false;
            }
            *latest = LwwRecord { is_row: true, ..row.to_record() };
        }
        true
    }
}

/// Computes [`Record::digest`] from an already encoded record.
pub(crate) fn digest(bytes: &[u8]) -> [u8; 16] {
    blake3::hash(bytes).as_bytes()[..16].try_into().expect("a BLAKE3 hash has 32 bytes")
}

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.with_bytes(|bytes| serializer.serialize_bytes(bytes))
    }
}

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Record, D::Error> {
        deserializer.deserialize_bytes(RecordVisitor)
    }
}

/// Serde visitor that decodes a record directly from the deserialiser's buffer.
struct RecordVisitor;

impl Visitor<'_> for RecordVisitor {
    type Value = Record;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the canonical bytes of a record")
    }

    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<Record, E> {
        Record::decode_slice(bytes).map_err(E::custom)
    }
}
