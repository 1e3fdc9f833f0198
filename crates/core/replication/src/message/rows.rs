//! Writes to rows of a `siblings` table, before their versions are assigned.

use bytes::Bytes;
use dunlin_types::partition::key::{self, STATICS};
use dunlin_types::record::row::{RawRow, Row, is_single_cell, single_cell};
use dunlin_types::record::{Origin, RawValue, SiblingSet};
use dunlin_types::schema::{ColumnId, MARKER};
use dunlin_types::{Context, Dot, Key, Micros, RecordValue, TableDef};
use serde::{Deserialize, Serialize};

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
    pub(crate) fn given_context(&self) -> Option<&Context> {
        self.context.as_ref().or(self.deleted_versions.as_deref())
    }

    /// Returns the columns that the write sets or deletes, in ascending order.
    pub(crate) fn columns(&self) -> impl Iterator<Item = ColumnId> {
        columns_of(self.value.as_deref())
    }

    /// Returns whether the write leaves a value column of the row as it is. A multi-cell column always counts,
    /// because even overwriting it depends on the elements that it has.
    pub(crate) fn omits_columns(&self, table: &TableDef) -> bool {
        let all = if self.is_static(table) { table.statics() } else { table.regulars() };
        let is_value = |id: &ColumnId| {
            table.column_by_id(*id).is_some_and(|column| !column.kind.is_key() && !column.is_multi_cell)
        };
        self.value.is_some() && (self.is_partial || self.columns().filter(is_value).count() < all.len())
    }

    /// Returns whether the write inherits cells, or the row marker, from the versions that it supersedes.
    pub(crate) fn inherits(&self, table: &TableDef) -> bool {
        let omits_marker = self.columns().next() != Some(MARKER) && !self.is_static(table);
        self.value.is_some() && (omits_marker || self.omits_columns(table))
    }

    /// Returns whether the write deletes the row, a column or an element without a context that names their versions.
    /// Replacing a collection by other elements is an overwrite, and does not count.
    pub(crate) fn is_blind_deletion(&self, table: &TableDef) -> bool {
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
            let deleted = cells.iter().filter(|cell| cell.value.data.is_none()).count();
            let is_overwrite = cells[0].path.is_empty() && deleted < cells.len();
            deleted > 0 && !is_overwrite && !is_key
        })
    }

    /// Returns whether the write is a put to a key-value table. It needs nothing of the versions in `set`, not even
    /// the time of a deletion, because no concurrent sibling can have inherited a value that this would hide.
    pub(crate) fn replaces_row(&self, set: &SiblingSet, table: &TableDef) -> bool {
        self.value.as_deref().is_some_and(is_single_cell)
            && !table.is_clustered()
            // A write to a column that was dropped since may have inherited the first one.
            && usize::from(table.columns.last_id()) == table.columns().len()
            && !self.omits_columns(table)
            && !self.omits_added_cells(set, table)
    }

    /// Returns whether a sibling has a cell of an added column that the write does not set, even if `table` is
    /// from before that column was added.
    pub(crate) fn omits_added_cells(&self, set: &SiblingSet, table: &TableDef) -> bool {
        self.value.is_some() && added_cells(set, table).any(|(_, id)| !self.columns().any(|own| own == id))
    }

    /// Returns the key suffix of the row, which must be of a table with clustering columns.
    pub(crate) fn suffix(&self) -> Bytes {
        self.key.bytes().slice_ref(key::split(self.key.as_bytes()).unwrap_or_default().1)
    }

    fn is_static(&self, table: &TableDef) -> bool {
        table.is_clustered() && matches!(key::split(self.key.as_bytes()), Some((_, [STATICS])))
    }
}

/// Returns the sibling and column of each cell whose column was added after the table's creation.
pub(crate) fn added_cells(set: &SiblingSet, table: &TableDef) -> impl Iterator<Item = (Dot, ColumnId)> {
    // A single cell is of the first column, so the siblings of a key-value table need not be opened.
    let rows = set.values().iter().filter(|(_, value)| !value.data.as_deref().is_some_and(is_single_cell));
    let cells = rows.flat_map(|(dot, value)| columns_of(value.data.as_deref()).map(|id| (*dot, id)));
    cells.filter(|(_, id)| is_added(table, *id))
}

/// Returns the highest column of an encoded row if that was added after the table's creation, and otherwise 0.
pub(crate) fn last_added_column(data: Option<&[u8]>, table: &TableDef) -> ColumnId {
    let last = data.filter(|data| !is_single_cell(data)).and_then(|data| columns_of(Some(data)).last());
    last.filter(|id| is_added(table, *id)).unwrap_or(0)
}

/// Key columns get the highest ids at creation and are never dropped, so every version of the schema agrees.
fn is_added(table: &TableDef, id: ColumnId) -> bool {
    table.primary_key().iter().all(|column| column.id < id)
}

/// Returns the columns of an encoded row, as far as it is well-formed.
fn columns_of(data: Option<&[u8]>) -> impl Iterator<Item = ColumnId> {
    let raw = RawValue { origin: Origin::Client, written: Micros(0), expires: None, data };
    let short = single_cell(raw).map(|cell| [MARKER, cell.column]);
    let mut row = if short.is_some() { None } else { RawRow::open(raw).ok() };
    let others = std::iter::from_fn(move || Some(row.as_mut()?.next_column().ok()??.0));
    short.into_iter().flatten().chain(others)
}
