//! The changes that one execution of a write makes in a partition, built from the cells and keys of its rows.

use super::assignment::RowChanges;
use super::combinations::{Combinations, check_expansion};
use super::indexes::check_written_vectors;
use super::keys::extend_key;
use crate::error::{PlanResult, invalid, too_large};
use crate::operation::{Addition, ListChange};
use crate::value::key::needs_cell;
use bytes::Bytes;
use dunlin_types::limits::{KEY_BYTES_MAX, RECORD_BYTES_MAX};
use dunlin_types::mutation::{Change, ChangeKind, ElementChange, ElementOperation};
use dunlin_types::partition::key::{ROW, STATICS};
use dunlin_types::record::row::counter;
use dunlin_types::schema::{ColumnDef, ColumnKind, MARKER};
use dunlin_types::{ConflictMode, Key, Micros, TableDef};
use smallvec::SmallVec;
use std::iter::repeat_n;

/// The layout of all rows that a statement writes, whatever values are bound.
#[derive(Debug)]
pub(super) struct RowLayout {
    has_marker: bool,
    /// Number of static and of regular columns among which the size limit of a row is divided.
    shares: [usize; 2],
    /// Positions of the clustering columns whose values must also be stored [as cells](needs_cell).
    key_cells: Vec<usize>,
}

impl RowLayout {
    /// Returns the layout of rows of `table`. `inserts_row` tells whether the statement is an `INSERT` of a row.
    pub fn new(table: &TableDef, inserts_row: bool) -> RowLayout {
        let clustering = table.clustering();
        RowLayout {
            has_marker: inserts_row && table.has_row_markers(),
            shares: [table.statics(), table.regulars()].map(|columns| columns.len().max(1)),
            key_cells: (0..clustering.len()).filter(|at| needs_cell(&clustering[*at])).collect(),
        }
    }
}

/// The cells that a statement assigns to its rows, and to the static row.
pub(super) struct AssignedCells {
    regulars: RowChanges,
    /// `None` until a static column is assigned.
    statics: Option<Box<RowChanges>>,
    static_bytes_max: usize,
}

impl AssignedCells {
    /// Starts with only the row marker, if the rows have one.
    ///
    /// The size limit of a row is divided evenly among its columns, so that its simple cells stay within it in
    /// whatever order writes are merged. A record may hold many siblings, so each is limited like one value.
    #[inline]
    pub fn new(table: &TableDef, layout: &RowLayout, value_bytes_max: usize) -> AssignedCells {
        let row_bytes_max = match table.conflicts {
            ConflictMode::Siblings => value_bytes_max,
            ConflictMode::LastWriteWins => RECORD_BYTES_MAX / 2,
        };
        let [static_bytes_max, regular_bytes_max] =
            layout.shares.map(|columns| value_bytes_max.min(row_bytes_max / columns));
        let mut regulars = RowChanges::new(regular_bytes_max);
        if layout.has_marker {
            regulars.cells.push((MARKER, Some(Bytes::new())));
        }
        AssignedCells { regulars, statics: None, static_bytes_max }
    }

    /// Returns the changes to the row that has `column`.
    #[inline]
    pub fn row_of(&mut self, column: &ColumnDef) -> &mut RowChanges {
        if column.kind == ColumnKind::Static {
            self.statics.get_or_insert_with(|| Box::new(RowChanges::new(self.static_bytes_max)))
        } else {
            &mut self.regulars
        }
    }
}

/// Collects the changes that one statement makes in each of its partitions.
pub(super) struct ChangeBuilder<'a> {
    table: &'a TableDef,
    timestamp: Option<Micros>,
    pub ttl_s: u32,
    pub changes: SmallVec<Change, 1>,
    pub lists: Vec<ListChange>,
    pub additions: Vec<Addition>,
}

impl<'a> ChangeBuilder<'a> {
    #[inline]
    pub fn new(table: &'a TableDef, timestamp: Option<Micros>, ttl_s: u32) -> ChangeBuilder<'a> {
        ChangeBuilder {
            table,
            timestamp,
            ttl_s,
            changes: SmallVec::new(),
            lists: Vec::new(),
            additions: Vec::new(),
        }
    }

    /// Adds the deletion of a row or of a range.
    pub fn delete(&mut self, kind: ChangeKind) {
        self.changes.push(Change { timestamp: self.timestamp, ..kind.into() });
    }

    /// Writes the static cells once, and the other cells to the rows with these clustering values.
    #[inline]
    pub fn write(&mut self, layout: &RowLayout, cells: AssignedCells, rows: &Combinations) -> PlanResult<()> {
        let AssignedCells { regulars, statics, .. } = cells;
        if let Some(statics) = &statics {
            check_written_vectors(self.table, &statics.cells)?;
        }
        check_written_vectors(self.table, &regulars.cells)?;

        let Some(last) = rows.count().checked_sub(1) else { return Ok(()) };
        if let Some(statics) = statics.filter(|statics| !statics.is_empty()) {
            self.write_statics(*statics, rows.count())?;
        }
        if regulars.is_empty() {
            return Ok(());
        }

        if last > 0 {
            check_expansion(rows.count(), last * regulars.size())?;
        }
        for index in 0..last {
            self.write_row(layout, regulars.clone(), rows.get(index))?;
        }
        self.write_row(layout, regulars, rows.get(last))
    }

    fn write_statics(&mut self, statics: RowChanges, rows: usize) -> PlanResult<()> {
        // As in Cassandra, a static counter is incremented once for each row.
        let times = if self.table.has_counters() { rows } else { 1 };
        check_expansion(times, (times - 1) * statics.size())?;
        for statics in repeat_n(statics, times) {
            self.push_write(Bytes::from_static(&[STATICS]), statics);
        }
        Ok(())
    }

    #[inline]
    fn write_row(&mut self, layout: &RowLayout, mut row: RowChanges, clustering: &[Bytes]) -> PlanResult<()> {
        for &at in &layout.key_cells {
            if let Some(value) = clustering.get(at).filter(|value| row.has_value() && !value.is_empty()) {
                // The path of a tombstone neither expires nor keeps the row from being purged.
                let operation = ElementOperation::Set { path: value.clone(), data: None };
                row.elements.push(ElementChange { column: self.table.clustering()[at].id, operation });
            }
        }
        self.push_write(row_key(self.table, clustering)?, row);
        Ok(())
    }

    #[inline(always)]
    fn push_write(&mut self, row: Bytes, changes: RowChanges) {
        let ttl_s = if self.ttl_s > 0 && changes.has_value() { self.ttl_s } else { 0 };
        let change = self.changes.len();
        let RowChanges { cells, mut elements, lists, additions, .. } = changes;
        for addition in additions {
            match counter::decode_number(&addition.value).filter(|_| self.table.has_available_counters()) {
                Some(amount) => elements
                    .push(ElementChange { column: addition.column, operation: counter::increment(amount) }),
                None => self.additions.push(Addition { change, ..addition }),
            }
        }
        for list in lists {
            self.lists.push(ListChange { change, ..list });
        }
        let kind = ChangeKind::Write { row, cells, elements };
        self.changes.push(Change { kind, timestamp: self.timestamp, ttl_s, context: None });
    }
}

/// Returns the key suffix of the row with these clustering values.
#[inline]
pub(super) fn row_key(table: &TableDef, values: &[Bytes]) -> PlanResult<Bytes> {
    if table.is_compact && table.clustering().len() == 1 && values.iter().any(Bytes::is_empty) {
        return Err(invalid("with COMPACT STORAGE, the value of the only clustering column cannot be empty"));
    }
    if table.is_clustered() { extend_key(&[ROW], table.clustering(), values) } else { Ok(Bytes::new()) }
}

/// Checks the lengths of the storage keys now, so that a batch with an oversized key writes nothing.
#[inline]
pub(super) fn check_key_lengths(table: &TableDef, partition: &Key, changes: &[Change]) -> PlanResult<()> {
    for change in changes.iter().filter(|_| table.is_clustered()) {
        let (ChangeKind::Write { row, .. } | ChangeKind::DeleteRow { row }) = &change.kind else { continue };
        let length = size_of::<u16>() + partition.as_bytes().len() + row.len();
        if length > KEY_BYTES_MAX {
            return Err(too_large(format!(
                "primary key too long: {length} bytes, the maximum is {KEY_BYTES_MAX}"
            )));
        }
    }
    Ok(())
}
