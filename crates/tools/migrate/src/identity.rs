//! Which keys are the same key in Dunlin.
//!
//! Cassandra compares partition keys by their bytes. Dunlin first gives them their canonical form: it removes the padding
//! of a `varint`, for example, and adds the fields that a tuple omits. The source may therefore not find a row by the
//! target's bytes of its key, and several keys of the source can be one key of the target.

use crate::part::TablePart;
use crate::reader::PartReader;
use anyhow::Result;
use bytes::Bytes;
use dunlin_cql::value::validate;
use dunlin_planner::value::key::{encode_clustering, partition_key};
use dunlin_terminal::errln;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// Why a row for which [`KeyCollisions::collides`] holds is not written.
pub(crate) const KEY_COLLISION: &str = "another key of the source is the same key in Dunlin; \
    in the source, delete one of the rows or give it another key";
/// Number of keys that a [`KeyCollisions`] remembers.
const REMEMBERED_KEYS_MAX: usize = 1_000_000;

/// A key as Dunlin stores it. Two keys name the same row of the target exactly if their identities are equal.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct KeyIdentity {
    partition: Vec<u8>,
    clustering: Vec<u8>,
}

impl KeyIdentity {
    /// Returns the identity of a row's key, or `None` if Dunlin finds the key invalid.
    pub fn of(part: &TablePart, key: &[Bytes]) -> Option<KeyIdentity> {
        let key = canonical_key(part, key)?;
        let (partition, rest) = key.split_at_checked(part.table.partition_key().len())?;
        let partition = partition_key(&part.table, partition).ok()?;
        let mut clustering = Vec::new();
        for (column, value) in part.table.clustering().iter().zip(rest) {
            encode_clustering(column, value, &mut clustering);
        }
        Some(KeyIdentity { partition: AsRef::<[u8]>::as_ref(&partition).to_vec(), clustering })
    }
}

fn canonical_key(part: &TablePart, key: &[Bytes]) -> Option<Vec<Bytes>> {
    part.key().iter().zip(key).map(|(column, value)| validate(&column.ty, value).ok()).collect()
}

/// Returns whether Dunlin stores the partition key of a row with these bytes.
pub(crate) fn is_canonical(part: &TablePart, key: &[Bytes]) -> bool {
    let length = part.table.partition_key().len();
    canonical_key(part, key).is_some_and(|canonical| canonical[..length] == key[..length])
}

/// Finds the rows of the source that would overwrite another row of the source on the target.
pub(crate) struct KeyCollisions<'a> {
    source: &'a PartReader<'a>,
    first: RefCell<FirstKeys>,
    has_warned: Cell<bool>,
}

/// For each identity, the first partition key that was met and is not canonical.
#[derive(Default)]
struct FirstKeys {
    keys: BTreeMap<KeyIdentity, Vec<Vec<u8>>>,
    /// Whether keys were met that are not in `keys`.
    is_incomplete: bool,
}

impl FirstKeys {
    /// Returns whether another partition key was met first with this identity; `None` if that is unknown.
    fn meet(&mut self, identity: KeyIdentity, partition: Vec<Vec<u8>>, keys_max: usize) -> Option<bool> {
        if let Some(other) = self.keys.get(&identity) {
            return Some(*other != partition);
        }
        let is_first = !self.is_incomplete;
        if self.keys.len() < keys_max {
            self.keys.insert(identity, partition);
        } else {
            self.is_incomplete = true;
        }
        is_first.then_some(false)
    }
}

impl<'a> KeyCollisions<'a> {
    pub fn new(source: &'a PartReader<'a>) -> KeyCollisions<'a> {
        KeyCollisions { source, first: RefCell::default(), has_warned: Cell::new(false) }
    }

    /// Takes note that an earlier process has met some of the keys.
    pub fn resume(&self) {
        self.first.borrow_mut().is_incomplete = true;
    }

    /// Returns whether another key of the source has this key's identity, and takes precedence. The canonical key does,
    /// and otherwise the first that was met. Only a partition key that is not canonical costs a request. Prints a
    /// warning the first time that it cannot tell.
    pub async fn collides(&self, key: &[Bytes]) -> Result<bool> {
        let part = self.source.part;
        let length = part.table.partition_key().len();
        let Some(mut canonical) = canonical_key(part, key) else { return Ok(false) };
        if canonical[..length] == key[..length] {
            return Ok(false);
        }

        // The source compares clustering values by value, so their bytes can stay.
        canonical[length..].clone_from_slice(&key[length..]);
        if self.source.get_if_valid(&canonical).await?.is_some() {
            return Ok(true);
        }

        let Some(identity) = KeyIdentity::of(part, key) else { return Ok(false) };
        // The values are copied, because they would keep their whole page allocated.
        let partition: Vec<Vec<u8>> = key[..length].iter().map(|value| value.to_vec()).collect();
        let is_second = self.first.borrow_mut().meet(identity, partition, REMEMBERED_KEYS_MAX);
        if is_second.is_none() && !self.has_warned.replace(true) {
            errln!(
                "warning: {part} has partition keys that Dunlin stores in another encoding, such as {}, and not \
                 all are compared with each other: the copy was resumed, or there are more than \
                 {REMEMBERED_KEYS_MAX}. A copy merges two rows whose keys are then the same. Keep the source \
                 until `dunlin migrate verify`, which compares every row, finds no difference.",
                part.key_text(key)
            );
        }
        Ok(is_second == Some(true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::schema::{ColumnKind, ColumnType, Columns, SortOrder};
    use dunlin_types::{ConflictMode, TableDef, TableId};
    use std::sync::Arc;

    /// Returns the identity of a key in a table whose clustering column is a `varint`.
    fn identity(ty: &ColumnType, partition: &[u8], clustering: &[u8]) -> Option<KeyIdentity> {
        let columns = Columns::new([
            ("k".to_owned(), ty.clone(), ColumnKind::PartitionKey),
            ("c".to_owned(), ColumnType::Varint, ColumnKind::Clustering(SortOrder::Descending)),
        ]);
        let table = TableDef::new(TableId(1), "ks", "t", columns.unwrap(), ConflictMode::LastWriteWins);
        let part = TablePart { table, is_static: false, columns: Vec::new() };
        KeyIdentity::of(&part, &[partition, clustering].map(Bytes::copy_from_slice))
    }

    #[test]
    fn the_encodings_of_one_value_have_one_identity() {
        let pair = ColumnType::Tuple(Arc::new(vec![ColumnType::Int, ColumnType::Int]));
        let short = identity(&pair, &[0, 0, 0, 4, 0, 0, 0, 1], &[0, 1]);
        assert!(short.is_some());
        assert_eq!(short, identity(&pair, &[0, 0, 0, 4, 0, 0, 0, 1, 255, 255, 255, 255], &[1]));
    }

    #[test]
    fn other_values_have_other_identities() {
        let of = |partition, clustering| identity(&ColumnType::Varint, &[partition], &[clustering]).unwrap();
        assert_ne!(of(1, 1), of(1, 2));
        assert_ne!(of(1, 1), of(2, 1));
    }

    #[test]
    fn an_invalid_key_has_no_identity() {
        assert_eq!(identity(&ColumnType::Varint, &[1; 600], &[1]), None);
    }

    #[test]
    fn a_collision_is_not_ruled_out_once_a_key_was_not_remembered() {
        let mut first = FirstKeys::default();
        let found = [(1u8, 2), (1, 3), (2, 2), (2, 3), (1, 2), (1, 4)].map(|(value, length)| {
            let padded = [vec![0; length - 1], vec![value]].concat();
            first.meet(identity(&ColumnType::Varint, &padded, &[1]).unwrap(), vec![padded], 1)
        });
        assert_eq!(found, [Some(false), Some(true), Some(false), None, Some(false), Some(true)]);
    }
}
