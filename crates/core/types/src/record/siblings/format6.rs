//! Rows that were written in data format 6.
//!
//! There, a write copied the cells that it did not set from the rows that it superseded. Such an *inherited* cell has an
//! earlier write time than its row, and does not count if another sibling has a later deletion of it, or a later value of
//! that element. No merge applies that rule, because the result would depend on the order of merges. Reads do, and the
//! next write stores the result.

use crate::record::row::{RawRow, Row, RowCell, is_single_cell};
use crate::record::value::{Origin, RawValue, RecordValue};
use crate::schema::MARKER;
use crate::time::{Hlc, Micros};
use crate::version::Dot;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Returns whether a row has an inherited cell other than the row marker.
pub(super) fn has_inherited(value: &RecordValue) -> bool {
    if value.data.as_deref().is_none_or(is_single_cell) {
        return false;
    }
    let Ok(mut row) = RawRow::open(RawValue::new(Origin::Client, value)) else { return false };
    std::iter::from_fn(|| row.next_cell().ok()?)
        .any(|cell| cell.column != MARKER && cell.value.written < value.written)
}

/// Returns the row of each value, without its inherited nulls and the inherited cells that another value has deleted.
/// A corrupt row is returned as an empty one.
pub(super) fn shown_rows(values: &[(Dot, RecordValue)], now: Micros) -> Vec<(Dot, Row)> {
    let open =
        |(dot, value): &(Dot, RecordValue)| (*dot, Row::decode(dot.actor.host, value).unwrap_or_default());
    let mut rows: Vec<(Dot, Row)> = values.iter().map(open).collect();
    let inherits = |((_, row), (_, value)): (&(Dot, Row), &(Dot, RecordValue))| {
        row.cells().iter().any(|cell| cell.value.written < value.written)
    };
    if rows.iter().zip(values).any(inherits) {
        let deletions = if rows.len() > 1 { Deletions::of(&rows, values, now) } else { Deletions::default() };
        for ((_, row), (_, value)) in rows.iter_mut().zip(values) {
            deletions.drop_inherited(row, value.written);
        }
    }
    rows
}

/// The latest deletions in any of a key's rows.
#[derive(Default)]
struct Deletions {
    row: Option<(Hlc, Origin)>,
    /// Write time of the latest tombstone or expired value of each column, and of the latest cell of each element.
    cells: BTreeMap<(u16, Bytes), Hlc>,
    /// Time of the latest collection tombstone of each column. It is earlier than its row, unlike an assignment.
    collections: BTreeMap<u16, Hlc>,
}

impl Deletions {
    fn of(rows: &[(Dot, Row)], values: &[(Dot, RecordValue)], now: Micros) -> Deletions {
        let mut all = Deletions::default();
        for ((_, row), (_, value)) in rows.iter().zip(values) {
            all.row = all.row.max(row.deleted());
            let hides = |cell: &&RowCell| !cell.path.is_empty() || cell.value.visible(now).is_none();
            for cell in row.cells().iter().filter(hides) {
                let latest = all.cells.entry((cell.column, cell.path.clone())).or_default();
                *latest = cell.value.written.max(*latest);
                if cell.path.is_empty() && cell.value.written < value.written {
                    let latest = all.collections.entry(cell.column).or_default();
                    *latest = cell.value.written.max(*latest);
                }
            }
        }
        all
    }

    /// Removes the cells of a row that are from before `written`, the time of its own write, and do not count.
    fn drop_inherited(&self, row: &mut Row, written: Hlc) {
        // The cells of a row that includes a row or collection tombstone have survived that deletion.
        let row_deleted = self.row.filter(|_| self.row > row.deleted()).map(|(at, _)| at);
        let deleted_at = |column, path: &Bytes| self.cells.get(&(column, path.clone())).copied();
        let mut own_tombstone = None;
        row.retain(|RowCell { column, path, value, .. }| {
            let at = value.written;
            if path.is_empty() {
                own_tombstone = Some((*column, at));
            }
            let cleared = self.collections.get(column).copied();
            let cleared = cleared.filter(|cleared| Some((*column, *cleared)) > own_tombstone);
            let is_null = path.is_empty() && value.data.is_none() && value.expires.is_none();
            at >= written || !is_null && deleted_at(*column, path).max(cleared).max(row_deleted) <= Some(at)
        });
    }
}
