//! The rows of a write to a `siblings` table, and their places in the record under its key.

use super::rows::{PerRow, RowWrite};
use super::write::SiblingWrite;
use bytes::Bytes;
use dunlin_types::limits::MUTATION_CHANGES_MAX;
use dunlin_types::partition::key;
use dunlin_types::record::{Bundle, SiblingSet};
use dunlin_types::{Key, Record, TableDef};

impl SiblingWrite {
    /// Returns the size of the keys and values in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.rows.iter().map(|row| row.key.as_bytes().len() + row.value.as_ref().map_or(0, Bytes::len)).sum()
    }

    /// Returns the key under which the write is stored. One from another node must be [valid](Self::is_valid).
    #[inline]
    pub fn key(&self) -> &Key {
        self.prefix.as_ref().unwrap_or_else(|| &self.rows[0].key)
    }

    /// Returns whether a write from another node names distinct rows of one partition.
    pub fn is_valid(&self, table: &TableDef) -> bool {
        let prefix_of = |row| match key::split(row) {
            Some((prefix, [key::STATICS] | [key::ROW, ..])) => Some(prefix),
            _ => None,
        };
        let Some(prefix) = &self.prefix else {
            return self.rows.len() == 1
                && (!table.is_clustered() || prefix_of(self.key().as_bytes()).is_some());
        };

        table.is_clustered()
            && (1..=MUTATION_CHANGES_MAX).contains(&self.rows.len())
            && self.rows.is_sorted_by(|a, b| a.key < b.key)
            && self.rows.iter().all(|row| prefix_of(row.key.as_bytes()) == Some(prefix.as_bytes()))
    }

    /// Returns the suffixes of the rows if they are written as a bundle, and none otherwise.
    #[inline]
    pub fn members(&self) -> Vec<Bytes> {
        if self.prefix.is_some() { self.rows.iter().map(RowWrite::suffix).collect() } else { Vec::new() }
    }

    /// Returns the siblings of one of the rows in a record under this write's key.
    #[inline]
    pub fn siblings_in<'a>(record: &'a Record, row: &RowWrite) -> Option<&'a SiblingSet> {
        match record {
            Record::Siblings(set) => Some(set),
            Record::Bundle(bundle) => SiblingWrite::siblings_in(bundle.get(&row.suffix())?, row),
            _ => None,
        }
    }

    /// Splits a record under this write's key into the siblings of each row.
    #[inline]
    pub fn split(&self, record: Option<Record>) -> PerRow<SiblingSet> {
        if let Some(Record::Siblings(set)) = record {
            return [set].into();
        }
        let of = |row| SiblingWrite::siblings_in(record.as_ref()?, row).cloned();
        self.rows.iter().map(|row| of(row).unwrap_or_default()).collect()
    }

    /// Combines the siblings of each row into a record under this write's key.
    #[inline]
    pub fn join(&self, mut sets: PerRow<SiblingSet>) -> Record {
        if self.prefix.is_none() {
            return Record::Siblings(sets.pop().unwrap_or_default());
        }
        let members = self.rows.iter().map(RowWrite::suffix).zip(sets.into_iter().map(Record::Siblings));
        Record::Bundle(Bundle::new(members.collect(), None))
    }
}
