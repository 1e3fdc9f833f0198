//! Writes to rows of a `siblings` table, before their versions are assigned.

use bytes::Bytes;
use dunlin_types::partition::key::{self, STATICS};
use dunlin_types::record::row::{RawColumn, RawRow, Row, RowCell, is_single_cell, single_cell};
use dunlin_types::record::{Origin, RawValue};
use dunlin_types::schema::{ColumnId, MARKER};
use dunlin_types::{Context, Key, Micros, RecordValue, TableDef};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// One item for each row of a [`SiblingWrite`](super::SiblingWrite), in the same order.
pub type PerRow<T> = SmallVec<T, 1>;

/// A write to one row of a `siblings` table.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RowWrite {
    /// Storage key of the row.
    pub key: Key,
    /// Encoded row, whose cells get the time of the version; `None` deletes the row.
    pub value: Option<Bytes>,
    /// Whether the sender's schema or the context has a column that the write does not set. The receiver's schema
    /// may lack it.
    pub is_partial: bool,
    /// Whether the row is deleted before it is written. The value deletes only the columns that the sender knows.
    pub is_rewrite: bool,
    /// Versions that an upsert supersedes even if its read misses them: the contexts in a batch that also deletes the row.
    pub deleted_versions: Option<Box<Context>>,
    /// Expiry time of the value, if it has a TTL.
    pub expires: Option<Micros>,
    /// Causal context that the client has read; `None` makes the write an upsert.
    pub context: Option<Context>,
}

impl RowWrite {
    /// Returns the versions that the write supersedes because the client has named them.
    #[inline]
    pub fn given_context(&self) -> Option<&Context> {
        self.context.as_ref().or(self.deleted_versions.as_deref())
    }

    /// Returns whether the write leaves a value column of the row, or some of its elements, as they are.
    #[inline]
    pub fn omits_columns(&self, table: &TableDef) -> bool {
        let all = if self.is_static(table) { table.statics() } else { table.regulars() };
        let is_assigned = |id, is_block: bool| {
            !is_block && table.column_by_id(id).is_some_and(|column| !column.kind.is_key())
        };
        self.value.is_some()
            && !self.is_rewrite
            && (self.is_partial || self.count_entries(is_assigned) < all.len())
    }

    /// Returns whether the write leaves the row marker as it is.
    #[inline]
    pub fn omits_marker(&self, table: &TableDef) -> bool {
        let lacks_marker =
            |data: &[u8]| !is_single_cell(data) && entries_of(data).next() != Some((MARKER, false));
        self.value.as_deref().is_some_and(lacks_marker) && !self.is_static(table)
    }

    /// Returns whether the write leaves some places of the row, and so needs the cells of the writes that it has seen.
    #[inline]
    pub fn needs_rows(&self, table: &TableDef) -> bool {
        self.omits_marker(table) || self.omits_columns(table)
    }

    /// Returns whether the writes that `seen` covers may have a column that was added after `table`, and that the write
    /// would leave (invariant V15).
    #[inline]
    pub fn may_omit_added_column(&self, seen: &Context, table: &TableDef) -> bool {
        self.value.is_some() && !self.is_rewrite && seen.last_column() > table.columns.last_id()
    }

    /// Returns the highest column of the write if that was added after the table's creation, and otherwise 0.
    #[inline]
    pub fn last_added_column(&self, table: &TableDef) -> ColumnId {
        let data = self.value.as_deref().filter(|data| !is_single_cell(data));
        let last = data.and_then(|data| entries_of(data).last()).map(|(id, _)| id);
        // Key columns get the highest ids at creation and are never dropped, so every version of the schema agrees.
        last.filter(|id| table.primary_key().iter().all(|column| column.id < *id)).unwrap_or(0)
    }

    /// Returns whether the write deletes the row, a column or an element without a context that names their versions.
    /// Replacing a collection or a member of a document is an overwrite, and does not count.
    pub fn is_blind_deletion(&self, table: &TableDef) -> bool {
        if self.context.is_some() {
            return false;
        }
        if self.value.is_none() || self.is_rewrite {
            return true;
        }

        let value = RecordValue { written: Micros(0), expires: self.expires, data: self.value.clone() };
        let row = Row::decode(Origin::Client, &value).unwrap_or_default();
        row.cells().chunk_by(|a, b| a.column == b.column).any(|cells| {
            // The tombstones of a key column hold the written form of its value.
            let is_key = table.column_by_id(cells[0].column).is_some_and(|column| column.kind.is_key());
            let is_deleted = |(at, cell): (usize, &RowCell)| {
                let is_set = |next: &RowCell| next.value.data.is_some() && next.path.starts_with(&cell.path);
                cell.value.data.is_none() && !cells.get(at + 1).is_some_and(is_set)
            };
            !is_key && cells.iter().enumerate().any(is_deleted)
        })
    }

    /// Returns whether a write to a table of counters deletes the row, or one of its counters.
    #[inline]
    pub fn deletes_counter(&self) -> bool {
        self.value.as_deref().is_none_or(|data| entries_of(data).any(|(_, is_block)| !is_block))
    }

    /// Returns whether the write sets a value or increments a counter. Otherwise its record is
    /// [a deletion](dunlin_types::Record::is_deletion).
    #[inline]
    pub fn sets_value(&self, table: &TableDef) -> bool {
        if table.has_counters() {
            let is_counter = |id| table.column_by_id(id).is_none_or(|column| !column.kind.is_key());
            return self.count_entries(|id, is_block| is_block && is_counter(id)) > 0;
        }
        self.value.is_some() && self.expires != Some(Micros(0))
    }

    /// Returns the key suffix of the row, which must be of a table with clustering columns.
    #[inline]
    pub fn suffix(&self) -> Bytes {
        self.key.bytes().slice_ref(key::split(self.key.as_bytes()).unwrap_or_default().1)
    }

    /// Returns the number of the value's [entries](entries_of) that meet the predicate.
    #[inline]
    fn count_entries(&self, predicate: impl Fn(ColumnId, bool) -> bool) -> usize {
        let Some(data) = self.value.as_deref() else { return 0 };
        match single_cell(raw_row(data)) {
            Some(cell) => [MARKER, cell.column].into_iter().filter(|id| predicate(*id, false)).count(),
            None => entries_of(data).filter(|(id, is_block)| predicate(*id, *is_block)).count(),
        }
    }

    #[inline]
    fn is_static(&self, table: &TableDef) -> bool {
        table.is_clustered() && matches!(key::split(self.key.as_bytes()), Some((_, [STATICS])))
    }
}

/// Returns the columns of an encoded row as far as it is well-formed, each with whether the entry is a block of elements.
fn entries_of(data: &[u8]) -> impl Iterator<Item = (ColumnId, bool)> {
    let mut row = RawRow::open(raw_row(data)).ok();
    let entries = std::iter::from_fn(move || row.as_mut()?.next_column().ok()?);
    entries.map(|(id, entry)| (id, matches!(entry, RawColumn::Elements(_))))
}

#[inline]
fn raw_row(data: &[u8]) -> RawValue<'_> {
    RawValue { origin: Origin::Client, written: Micros(0), expires: None, data: Some(data) }
}
