//! Mutations: what a client's statement or batch changes in one partition, before versions are assigned.

use crate::key::Key;
use crate::partition::KeyRange;
use crate::time::Micros;
use crate::version::Context;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// Column ids in ascending order with their new values; `None` deletes the cell. The
/// [row marker](crate::schema::MARKER) has an empty value.
pub type Cells = SmallVec<(u16, Option<Bytes>), 2>;

/// Kind of a batch of statements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchKind {
    /// All writes are eventually applied if any is.
    Logged,
    /// Each partition is written independently.
    Unlogged,
    /// An unlogged batch that may only write to counter tables.
    Counter,
}

/// Changes to one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mutation {
    /// Serialised partition key.
    pub partition: Key,
    /// Changes in statement order.
    pub changes: SmallVec<Change, 1>,
}

/// One change within a [`Mutation`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The cells or rows that are written or deleted.
    pub kind: ChangeKind,
    /// Client-supplied write timestamp. Only for `last_write_wins` tables.
    pub timestamp: Option<Micros>,
    /// Time to live in seconds, with the table's default applied; 0 means no expiry.
    pub ttl_s: u32,
    /// Causal context that the client has read; `None` makes the change an upsert. Only for `siblings` tables.
    pub context: Option<Context>,
}

/// The effect of a [`Change`]. Rows are named by their [key suffix](crate::partition::key), which is empty
/// in a table without clustering columns.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ChangeKind {
    /// Sets or deletes cells of one row.
    Write {
        /// Suffix of the row.
        row: Bytes,
        /// Cells to set or delete. Deleting a multi-cell column also deletes the elements of the same timestamp.
        cells: Cells,
        /// Changes within multi-cell columns, in any order.
        elements: Vec<ElementChange>,
    },
    /// Deletes one row.
    DeleteRow {
        /// Suffix of the row.
        row: Bytes,
    },
    /// Deletes a range of rows; [`KeyRange::partition`] deletes the whole partition.
    DeleteRange(KeyRange),
}

/// A change within a collection or user type that is not frozen.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ElementChange {
    /// Column id.
    pub column: u16,
    /// Operation on the column.
    pub operation: ElementOperation,
}

/// The operation of an [`ElementChange`]. Paths are never empty.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ElementOperation {
    /// Deletes the elements from before this write.
    Clear,
    /// Sets or deletes one element.
    Set {
        /// Path of the element's cell. A deletion in a `siblings` table takes all paths that begin with it.
        path: Bytes,
        /// Data of the cell; `None` deletes it.
        data: Option<Bytes>,
    },
    /// Adds an element to a [list](crate::record::row::list), at the place that the write's timestamp determines.
    AddToList {
        /// Path of the element's cell.
        path: Bytes,
        /// The element.
        value: Bytes,
    },
}

impl ElementChange {
    /// Returns the path, which is empty for [`ElementOperation::Clear`], and the data unless it is a deletion.
    pub fn parts(&self) -> (&[u8], Option<&[u8]>) {
        match &self.operation {
            ElementOperation::Clear => (&[], None),
            ElementOperation::Set { path, data } => (path, data.as_deref()),
            ElementOperation::AddToList { path, value } => (path, Some(value)),
        }
    }

    /// Returns the size of the path and the data, in bytes.
    pub fn size(&self) -> usize {
        let (path, data) = self.parts();
        path.len() + data.map_or(0, <[u8]>::len)
    }
}

impl ChangeKind {
    /// Returns whether this deletes a range of rows or a whole partition.
    pub fn deletes_range_or_partition(&self) -> bool {
        match self {
            ChangeKind::DeleteRange(_) => true,
            ChangeKind::DeleteRow { row } => row.is_empty(),
            ChangeKind::Write { .. } => false,
        }
    }

    /// Returns whether this is a write that gives an element of a collection a value.
    pub fn adds_element(&self) -> bool {
        self.elements().iter().any(|element| element.parts().1.is_some())
    }

    /// Returns whether this is a write without cells or elements.
    pub fn is_empty(&self) -> bool {
        matches!(self, ChangeKind::Write { cells, elements, .. } if cells.is_empty() && elements.is_empty())
    }

    /// Returns the changes within multi-cell columns.
    pub fn elements(&self) -> &[ElementChange] {
        if let ChangeKind::Write { elements, .. } = self { elements } else { &[] }
    }
}

/// Creates a change without timestamp, TTL or context.
impl From<ChangeKind> for Change {
    fn from(kind: ChangeKind) -> Change {
        Change { kind, timestamp: None, ttl_s: 0, context: None }
    }
}
