//! Conversion of list operations into changes of [cells](dunlin_types::record::row::list).
//!
//! As in Cassandra, an operation by index or by value sees the earlier operations of its statement, but not the
//! other statements of a batch.

use crate::error::QueryError;
use bytes::Bytes;
use dunlin_cql::syntax::name::Quoted;
use dunlin_planner::operation::{ListChange, ListOperation};
use dunlin_types::limits::LIST_ELEMENTS_SEARCHED_MAX;
use dunlin_types::mutation::{Change, ChangeKind, ElementChange, ElementOperation};
use dunlin_types::record::row::list::{self, ListSortKey};
use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::schema::ColumnId;
use dunlin_types::{ErrorCode, Micros, TableDef};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Splits the list operations of a write into those of one statement on one list.
pub(crate) fn by_list(lists: &[ListChange]) -> impl Iterator<Item = &[ListChange]> {
    lists.chunk_by(|a, b| (a.change, a.column) == (b.change, b.column))
}

/// A live element of a list.
struct ListEntry {
    path: Bytes,
    value: Bytes,
    /// `None` if the statement adds the element.
    sort_key: Option<ListSortKey>,
    /// `None` if the statement writes the value.
    written: Option<Micros>,
}

impl ListEntry {
    /// Sets the value of the element; `None` deletes it.
    fn set(&self, value: Option<&Bytes>) -> ElementOperation {
        let path = self.path.clone();
        match (&self.sort_key, value) {
            (_, None) => ElementOperation::Set { path, data: None },
            (Some(key), Some(value)) => ElementOperation::Set { path, data: Some(list::join(key, value)) },
            (None, Some(value)) => ElementOperation::AddToList { path, value: value.clone() },
        }
    }

    /// Returns whether the element is later than a write with the client's `timestamp`, and so unaffected by it.
    fn survives(&self, timestamp: Option<Micros>) -> bool {
        timestamp.is_some() && self.written > timestamp
    }
}

/// Applies the operations of a write to one list after another.
pub(crate) struct ListEditor<'a> {
    /// Number of elements that the statement or batch has examined.
    searched: &'a AtomicUsize,
    write_id: u64,
    /// Number of elements that the write has added to all its lists.
    added: i32,
    /// The client's timestamp of the current statement.
    timestamp: Option<Micros>,
    /// The list as the statement has left it so far.
    entries: Vec<ListEntry>,
    operations: Vec<ElementOperation>,
}

impl ListEditor<'_> {
    /// Creates an editor whose new elements have `write_id` in their paths.
    pub fn new(write_id: u64, searched: &AtomicUsize) -> ListEditor<'_> {
        ListEditor {
            searched,
            write_id,
            added: 0,
            timestamp: None,
            entries: Vec::new(),
            operations: Vec::new(),
        }
    }

    /// Adds the cells of [one list's operations](by_list) to their change. If an operation needs it, `stored` has the
    /// siblings of the row, with the time by which their TTLs are evaluated.
    pub fn edit(
        &mut self,
        table: &TableDef,
        of_list: &[ListChange],
        stored: Option<(&[Row], Micros)>,
        change: &mut Change,
    ) -> Result<(), QueryError> {
        let column = of_list[0].column;
        self.entries.clear();
        self.timestamp = change.timestamp;

        let name = || Quoted(table.column_by_id(column).map_or("", |column| &column.name));
        if let Some((siblings, now)) = stored {
            let cells: usize = siblings.iter().map(|row| row.cells().len()).sum();
            let added: usize = of_list.iter().map(|list| list.values().len()).sum();
            count_searched(self.searched, (cells + added) * of_list.len())?;
            if uses_stored_index(of_list) && has_concurrent_assignments(siblings, column) {
                let message = format!(
                    "list {} was assigned concurrently, so an index is ambiguous: read it, and assign the whole list",
                    name()
                );
                return Err(QueryError::not_applied(ErrorCode::Invalid, message));
            }
            self.load(siblings, column, now);
        }

        of_list.iter().try_for_each(|list| self.apply(&list.operation)).map_err(|index| {
            let (name, length) = (name(), self.entries.len());
            let message = format!("index {index} is out of range for list {name} of length {length}");
            QueryError::not_applied(ErrorCode::Invalid, message)
        })?;

        if let ChangeKind::Write { elements, .. } = &mut change.kind {
            elements.extend(self.operations.drain(..).map(|operation| ElementChange { column, operation }));
        }
        Ok(())
    }

    /// Loads the elements of all siblings, each with its latest value.
    fn load(&mut self, siblings: &[Row], column: ColumnId, now: Micros) {
        let entry = |RowCell { path, value: cell, .. }: &RowCell| {
            let data = cell.visible(now)?;
            let (key, value) = list::split(data)?;
            Some(ListEntry {
                path: path.clone(),
                value: data.slice_ref(value),
                sort_key: Some(*key),
                written: Some(cell.written),
            })
        };
        let cells = siblings.iter().flat_map(Row::cells);
        self.entries.extend(cells.filter(|cell| cell.column == column).filter_map(entry));
        self.entries.sort_by(|a, b| (&a.path, b.written).cmp(&(&b.path, a.written)));
        self.entries.dedup_by(|next, kept| next.path == kept.path);
        self.entries.sort_by_key(|entry| entry.sort_key);
    }

    /// Fails with the operation's index if that is out of range.
    fn apply(&mut self, operation: &ListOperation) -> Result<(), i32> {
        let length = self.entries.len();
        let timestamp = self.timestamp;
        let checked = |index: i32| usize::try_from(index).ok().filter(|at| *at < length).ok_or(index);

        match operation {
            ListOperation::Append(values) => {
                for value in values {
                    self.add(value, 1);
                }
            }
            ListOperation::Prepend(values) => {
                for value in values.iter().rev() {
                    self.add(value, -1);
                }
                self.entries[length..].reverse();
                self.entries.rotate_left(length);
            }
            ListOperation::Remove(values) => {
                let values: BTreeSet<_> = values.iter().collect();
                let found = self.entries.iter().filter(|entry| values.contains(&entry.value));
                self.operations.extend(found.map(|entry| entry.set(None)));
                self.entries.retain(|entry| !values.contains(&entry.value) || entry.survives(timestamp));
            }
            ListOperation::SetAt(index, None) => _ = checked(*index)?,
            ListOperation::SetAt(index, Some(value)) => {
                let entry = &mut self.entries[checked(*index)?];
                self.operations.push(entry.set(Some(value)));
                let is_tie = entry.written.is_none() || entry.written == timestamp;
                if !entry.survives(timestamp) && (!is_tie || *value > entry.value) {
                    (entry.value, entry.written) = (value.clone(), None);
                }
            }
            ListOperation::DeleteAt(index) => {
                let at = checked(*index)?;
                self.operations.push(self.entries[at].set(None));
                if !self.entries[at].survives(timestamp) {
                    self.entries.remove(at);
                }
            }
            ListOperation::DeleteAll => self.entries.retain(|entry| entry.survives(timestamp)),
        }
        Ok(())
    }

    /// Pushes a new element. `sign` is that of its position: 1 if it is appended, -1 if it is prepended.
    fn add(&mut self, value: &Bytes, sign: i32) {
        self.added += 1;
        let path = list::path(self.write_id, sign * self.added);
        let entry = ListEntry { path, value: value.clone(), sort_key: None, written: None };
        self.operations.push(entry.set(Some(value)));
        self.entries.push(entry);
    }
}

/// Returns whether an operation refers to the stored list by an index.
fn uses_stored_index(of_list: &[ListChange]) -> bool {
    let operations = of_list.iter().map(|list| &list.operation);
    operations
        .take_while(|operation| !matches!(operation, ListOperation::DeleteAll))
        .any(|operation| matches!(operation, ListOperation::SetAt(..) | ListOperation::DeleteAt(_)))
}

fn has_concurrent_assignments(siblings: &[Row], column: ColumnId) -> bool {
    let cells = siblings.iter().flat_map(Row::cells);
    let mut assignments = cells.filter(|cell| cell.column == column && cell.path.is_empty());
    assignments.next().is_some_and(|first| assignments.any(|other| other != first))
}

fn count_searched(searched: &AtomicUsize, elements: usize) -> Result<(), QueryError> {
    if searched.fetch_add(elements, Ordering::Relaxed) + elements <= LIST_ELEMENTS_SEARCHED_MAX {
        return Ok(());
    }
    let message = format!(
        "the list operations examine more than {LIST_ELEMENTS_SEARCHED_MAX} elements: split the statement"
    );
    Err(QueryError::not_applied(ErrorCode::TooLarge, message))
}
