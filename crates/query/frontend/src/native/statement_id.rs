//! Prepared statement ids, and the id that a driver gets when it prepares a statement again.
//!
//! A driver encodes values with the types that it received with an id, and most drivers keep those types when
//! they prepare again after `UNPREPARED`. The id therefore covers the types: values encoded for a dropped
//! table cannot be executed against its replacement, on any node, even if another client has prepared the
//! same text. An id consists of two hashes: of the text, and of the bind marker types. As in Cassandra, it does not
//! depend on the result columns, nor on the connection's keyspace if the statement names its own.
//!
//! Most drivers fail permanently if preparing again returns a different id. If the marker types are
//! unchanged, that failure is unnecessary, so the driver gets its existing id back, as an alias on its own
//! connection.
//!
//! `ALTER TYPE` must not cause that failure either: values with fewer or differently named fields remain
//! valid. So the marker hash omits field names, and the id ends with the number of fields of each user type.
//! From these numbers, any node can compute the hash that the markers had when the driver got its id.

use super::prepared::{CachedStatement, CompiledStatement};
use bytes::Bytes;
use dunlin_native::column::{ColumnSpecs, ResultId};
use dunlin_planner::schema::describe;
use dunlin_types::schema::ColumnType;
use lru::LruCache;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// Length of the part of a prepared statement id that hashes the statement text.
const TEXT_BYTES: usize = 16;
/// Length of the hash of the bind marker types, and of that of the result columns.
const TYPES_BYTES: usize = 8;
/// Length of the two hashes of a prepared statement id.
const HASHES_BYTES: usize = TEXT_BYTES + TYPES_BYTES;
/// Maximum length of a prepared statement id, with the field counts of 64 user types.
const ID_BYTES_MAX: usize = HASHES_BYTES + 2 * 64;
/// Maximum number of outdated prepared statement ids per connection that are mapped to current ones.
const ALIASES_MAX: usize = 1024;
/// Maximum number of statements whose result columns a connection remembers.
const SENT_COLUMNS_MAX: usize = 4096;

/// Computes a statement's id, which is the same on every node that has the same schema.
pub(super) fn id_of(statement: &CachedStatement, markers: &ColumnSpecs) -> Bytes {
    let keyspace = statement.keyspace.as_str();
    let text = [keyspace, &statement.text];
    let markers = MarkerSignature::new(keyspace, markers, &[]);
    let parts =
        [&hash(text)[..TEXT_BYTES], &hash(markers.parts)[..TYPES_BYTES], markers.field_counts.as_flattened()];
    parts.concat().into_iter().take(ID_BYTES_MAX).collect()
}

/// Computes the hash of a statement's result columns, which is the result metadata id of protocol version 5.
pub(super) fn result_id_of(statement: &CompiledStatement) -> ResultId {
    let parts = statement.columns.iter().flat_map(|result| result.list()).flat_map(|column| {
        let fields = column.ty.user_types().map(|def| describe::user_type(def));
        [column.name.clone(), column.ty.to_string()].into_iter().chain(fields)
    });
    *hash(parts).first_chunk::<TYPES_BYTES>().expect("a BLAKE3 hash has 32 bytes")
}

/// Returns whether the bind markers of `earlier_id` differ from `markers` at most by `ALTER TYPE`.
pub(super) fn accepts_values_of(earlier_id: &[u8], keyspace: &str, markers: &ColumnSpecs) -> bool {
    earlier_id.split_at_checked(HASHES_BYTES).is_some_and(|(hashes, counts)| {
        let earlier = MarkerSignature::new(keyspace, markers, counts.as_chunks().0);
        hashes[TEXT_BYTES..].starts_with(&hash(earlier.parts)[..TYPES_BYTES])
    })
}

/// What determines the encoding of a statement's bound values.
#[derive(Default)]
struct MarkerSignature<'a> {
    parts: Vec<String>,
    /// Number of fields of each distinct user type, big-endian, in order of appearance.
    field_counts: Vec<[u8; 2]>,
    seen: BTreeSet<(&'a str, &'a str)>,
}

impl<'a> MarkerSignature<'a> {
    /// Describes `markers` as if their first user types had only `field_counts` fields.
    fn new(keyspace: &str, markers: &'a ColumnSpecs, field_counts: &[[u8; 2]]) -> MarkerSignature<'a> {
        let mut signature =
            MarkerSignature { parts: vec![keyspace.to_owned()], ..MarkerSignature::default() };
        for column in markers.list() {
            signature.parts.push(column.ty.to_string());
            signature.add_fields(&column.ty, field_counts);
        }
        signature
    }

    fn add_fields(&mut self, ty: &'a ColumnType, field_counts: &[[u8; 2]]) {
        let ColumnType::User(def) = ty else {
            for child in ty.children() {
                self.add_fields(child, field_counts);
            }
            return;
        };
        if !self.seen.insert((&def.keyspace, &def.name)) {
            return;
        }
        let all = u16::try_from(def.fields.len()).unwrap_or(u16::MAX);
        let count = field_counts.get(self.field_counts.len()).copied().map_or(all, u16::from_be_bytes);
        self.field_counts.push(count.to_be_bytes());
        self.parts.push(count.to_string());
        for field in def.fields.iter().take(count.into()) {
            self.parts.push(field.ty.to_string());
            self.add_fields(&field.ty, field_counts);
        }
    }
}

/// Hashes the parts with zero bytes between them.
fn hash(parts: impl IntoIterator<Item = impl AsRef<str>>) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    for (at, part) in parts.into_iter().enumerate() {
        hasher.update(if at == 0 { &[] } else { &[0] }).update(part.as_ref().as_bytes());
    }
    hasher.finalize().into()
}

/// Per-connection map from the outdated prepared statement ids that a driver keeps sending after `UNPREPARED`
/// to the current ones, keyed by the hash of the statement text.
#[derive(Default)]
pub(super) struct StatementAliases(Mutex<BTreeMap<[u8; TEXT_BYTES], Alias>>);

struct Alias {
    /// The prepared statement id that the driver holds and keeps sending.
    held: Bytes,
    /// The statement's id in the node's cache.
    target: Bytes,
    /// Whether the driver's id is unusable because the bind marker types have changed, so that it was given a
    /// new one.
    is_obsolete: bool,
}

impl StatementAliases {
    /// Translates an id sent by the driver to the statement's id in the node's cache, if it is an alias.
    pub fn resolve(&self, id: &Bytes) -> Option<Bytes> {
        let aliases = self.0.lock();
        let alias = id.first_chunk().and_then(|text| aliases.get(text)).filter(|alias| alias.held == id);
        alias.map(|alias| alias.target.clone())
    }

    /// Records that the driver sent an unknown prepared statement id, so that preparing the statement again
    /// can return the same id. Returns false if that is known not to help, because the bind marker types have
    /// changed.
    pub fn note_unknown(&self, id: &[u8]) -> bool {
        let Some(text) = id.first_chunk().filter(|_| id.len() <= ID_BYTES_MAX) else {
            return true;
        };
        let mut aliases = self.0.lock();
        if let Some(alias) = aliases.get(text).filter(|alias| alias.held == id) {
            return !alias.is_obsolete;
        }
        if aliases.len() >= ALIASES_MAX {
            aliases.pop_first();
        }
        // Copy the id, so that it does not keep the request's buffer alive.
        let held = Bytes::copy_from_slice(id);
        aliases.insert(*text, Alias { target: held.clone(), held, is_obsolete: false });
        true
    }

    /// Returns the id to give the driver for the statement that was just prepared as `id`.
    ///
    /// `accepts` is [`accepts_values_of`] for the statement.
    pub fn on_prepared(&self, id: &Bytes, accepts: impl Fn(&[u8]) -> bool) -> Bytes {
        let Some(text) = id.first_chunk::<TEXT_BYTES>() else { return id.clone() };
        let mut aliases = self.0.lock();
        let Some(alias) = aliases.get_mut(text) else { return id.clone() };
        let has_same_markers = alias.target.get(..HASHES_BYTES).is_some_and(|held| id.starts_with(held));
        alias.is_obsolete = !has_same_markers && !accepts(&alias.target);
        if alias.is_obsolete {
            return id.clone();
        }
        alias.target = id.clone();
        let held = alias.held.clone();
        if held == id {
            aliases.remove(text);
        }
        held
    }
}

/// The result columns that one connection got when it last prepared each statement, by the hash of the statement text.
///
/// Before version 5, a driver cannot say which columns it holds, and gocql decodes rows by them even if the response has
/// others. Only `UNPREPARED` makes it fetch the current ones.
pub(super) struct SentColumns(Mutex<LruCache<[u8; TEXT_BYTES], ResultId>>);

impl Default for SentColumns {
    fn default() -> SentColumns {
        // A bounded cache would allocate its whole capacity for every connection.
        SentColumns(Mutex::new(LruCache::unbounded()))
    }
}

impl SentColumns {
    /// Records the columns of a response to `PREPARE`.
    pub fn record(&self, id: &[u8], columns: ResultId) {
        let Some(text) = id.first_chunk() else { return };
        let mut sent = self.0.lock();
        sent.put(*text, columns);
        if sent.len() > SENT_COLUMNS_MAX {
            sent.pop_lru();
        }
    }

    /// Returns whether the connection is known to have the result columns of `statement`, if that has any.
    pub fn are_current(&self, id: &[u8], statement: &CachedStatement) -> bool {
        let were_sent = |text| self.0.lock().get(text) == Some(&statement.result_id);
        statement.compiled.columns.is_none() || id.first_chunk::<TEXT_BYTES>().is_some_and(were_sent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(markers: u8) -> Bytes {
        [&[7; TEXT_BYTES][..], &[markers; 2 * TYPES_BYTES]].concat().into()
    }

    #[test]
    fn driver_keeps_its_id_until_the_marker_types_change() {
        let held = Bytes::from([&id(1)[..TEXT_BYTES + TYPES_BYTES], &[0; TYPES_BYTES]].concat());
        let aliases = StatementAliases::default();
        assert!(aliases.note_unknown(&held));
        assert_eq!(aliases.on_prepared(&id(1), |_| false), held);
        assert_eq!(aliases.resolve(&held), Some(id(1)));
        assert!(aliases.note_unknown(&held));
        assert_eq!(aliases.on_prepared(&id(2), |_| false), id(2));
        assert_eq!(aliases.resolve(&held), Some(id(1)));
    }

    #[test]
    fn unknown_ids_take_bounded_memory() {
        let aliases = StatementAliases::default();
        for n in 0..2 * ALIASES_MAX as u128 {
            assert!(aliases.note_unknown(&n.to_be_bytes()));
        }
        assert_eq!(aliases.0.lock().len(), ALIASES_MAX);
    }
}
