//! Folding: removal of the deleted and expired elements of the collections in a `last_write_wins` row
//! (`design/decisions/folding.md`).
//!
//! Live elements never change. A folded record wins the merge with the record that it was made from, so it
//! replicates like any other write.

use super::decoded::{LwwRecord, Record};
use super::encoded::RecordBytes;
use super::row::{Row, RowCell};
use super::value::RawValue;
use crate::schema::{ColumnKind, TableDef};
use crate::time::{Hlc, Micros};

/// Timestamp (September 2001) below which it is taken to be a version number, or a time in another unit.
const CLOCK_TIME_MIN: Hlc = Micros(1_000_000_000_000_000);
/// Size of dead elements in bytes from which they are folded, however few they are.
const LARGE_GARBAGE_BYTES: usize = 1 << 20;
/// Size of a folded range in bytes, without the two paths that bound it.
const RANGE_OVERHEAD_BYTES: usize = 17;
/// Number of bytes by which folded ranges may exceed the elements that they replace.
const GROWTH_BYTES_MAX: usize = 1 << 10;

/// Rule for which elements to fold.
#[derive(Clone, Copy, Debug)]
pub struct FoldRule<'a> {
    /// Table of the records.
    pub table: &'a TableDef,
    /// Time before which an element must have been deleted or have expired.
    pub before: Micros,
    /// Minimum number of such elements in a collection. They must also be at least half of its elements. Neither
    /// applies if they take a mebibyte.
    pub elements_min: usize,
    /// Time for which tombstones are kept, in microseconds.
    pub retention_us: u64,
}

impl FoldRule<'_> {
    /// Returns whether a record is worth decoding: it is large enough or has a floor, and compaction will not purge it
    /// whole.
    pub fn is_candidate(&self, record: &RecordBytes) -> bool {
        let is_large = record.length() >= self.elements_min * (RowCell::OVERHEAD_BYTES_MIN + 1);
        record.view().is_ok_and(|view| {
            (is_large || view.has_floor)
                && view.dead_at.is_none_or(|at| at.max(view.written_max) >= self.before)
        })
    }

    /// Returns whether a record has a collection that should be folded.
    pub fn is_due(&self, record: &Record) -> bool {
        latest_row(record).is_some_and(|row| self.due_collections(&row).next().is_some())
    }

    /// Returns `merged` with the [floors](Row::floor) that folding it needs, unless all the `copies` that it was
    /// merged from have them.
    pub fn announcement(&self, merged: &Record, copies: &[Option<Record>]) -> Option<Record> {
        let mut row = latest_row(merged)?;
        let copies: Vec<Row> =
            copies.iter().map(|copy| copy.as_ref().and_then(latest_row).unwrap_or_default()).collect();
        let floors: Vec<_> = self
            .due_collections(&row)
            .map(|(column, dead, _)| (column, row.fold_time(column, &dead)))
            .filter(|(column, floor)| copies.iter().any(|copy| copy.floor(*column) < Some(*floor)))
            .collect();
        for (column, floor) in &floors {
            row.raise_floor(*column, *floor);
        }
        (!floors.is_empty()).then(|| Record::Latest(LwwRecord::from_row(&row)))
    }

    /// Returns the folded record, or `None` if nothing can be folded. `record` must be merged from the copies of all
    /// replicas, and need no [announcement](FoldRule::announcement).
    pub fn fold(&self, record: &Record) -> Option<Record> {
        let mut row = latest_row(record)?;
        let deletions =
            self.due_collections(&row).map(|(column, dead, kept)| row.deletion_of(column, &dead, &kept));
        let deletion = deletions.reduce(|mut all, next| {
            all.merge(next);
            all
        })?;
        debug_assert!(
            self.spares_other_cells(&row, &deletion),
            "invariant R12: folding changes no live element"
        );
        row.merge(deletion);
        Some(Record::Latest(LwwRecord::from_row(&row)))
    }

    /// Returns whether merging `deletion` into `row` removes only garbage.
    fn spares_other_cells(&self, row: &Row, deletion: &Row) -> bool {
        let [before, after] = [Row::default(), deletion.clone()].map(|mut merged| {
            merged.merge(row.clone());
            merged.retain(|cell| !self.is_garbage(cell));
            merged
        });
        before.cells() == after.cells()
    }

    /// Returns the column, the elements to remove and the other elements of each collection that is due.
    fn due_collections<'r>(
        &self,
        row: &'r Row,
    ) -> impl Iterator<Item = (u16, Vec<&'r RowCell>, Vec<&'r RowCell>)> {
        row.cells().chunk_by(|a, b| a.column == b.column).filter_map(|cells| {
            let elements = cells.iter().filter(|cell| !cell.path.is_empty());
            let (dead, kept): (Vec<_>, Vec<_>) = elements.partition(|cell| self.is_garbage(cell));
            // A row with a floor is not purged, so an emptied collection must shrink to one range.
            let is_emptied = kept.is_empty() && !dead.is_empty() && row.floor(cells[0].column).is_some();
            let is_due = (is_emptied || self.is_worth_folding(&dead, &kept))
                && !cells.iter().any(|cell| self.is_backdated(cell));
            is_due.then_some((cells[0].column, dead, kept))
        })
    }

    fn is_worth_folding(&self, dead: &[&RowCell], kept: &[&RowCell]) -> bool {
        let dead_bytes: usize = dead.iter().map(|cell| cell.encoded_bytes_min()).sum();
        // Each old element that stays ends one range and begins another.
        let bounds = kept.iter().filter(|cell| cell.value.written < self.before);
        let range_bytes = bounds.map(|cell| 2 * cell.path.len() + RANGE_OVERHEAD_BYTES);
        (dead.len() >= self.elements_min.max(kept.len()).max(1) || dead_bytes >= LARGE_GARBAGE_BYTES)
            && range_bytes.sum::<usize>() <= dead_bytes + GROWTH_BYTES_MAX
    }

    fn is_garbage(&self, cell: &RowCell) -> bool {
        is_dead_before(cell, self.before) && !is_of_key(self.table, cell)
    }

    /// Returns whether a cell shows that its writer uses timestamps from before the purge horizon. A floor would
    /// reject the elements that such a writer adds later.
    fn is_backdated(&self, cell: &RowCell) -> bool {
        let written = cell.value.written;
        written < CLOCK_TIME_MIN
            || cell.origin.local_deletion_time().0.saturating_sub(written.0) > self.retention_us
    }
}

/// Returns the row of a well-formed last_write_wins record.
pub fn latest_row(record: &Record) -> Option<Row> {
    let Record::Latest(latest) = record else { return None };
    latest.to_row().ok()
}

/// Returns whether a cell keeps the written form of a clustering value, which is the path of a tombstone.
fn is_of_key(table: &TableDef, cell: &RowCell) -> bool {
    table.column_by_id(cell.column).is_some_and(|column| matches!(column.kind, ColumnKind::Clustering(_)))
}

fn is_dead_before(cell: &RowCell, before: Micros) -> bool {
    let value = RawValue::new(cell.origin, &cell.value);
    value.dead_at().is_some_and(|at| at.max(value.written) < before)
}
