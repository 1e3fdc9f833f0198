//! The rows that a read shows of a [`SiblingSet`].
//!
//! In the order of dots, each write goes into the first *layer* in which its places are free. Each layer is a row, whose
//! free places are filled from the other layers. So changes of different places merge, whole rows read as they were
//! written, every live value is shown, and there is at most one row for each write in a conflict.

use super::format6::shown_rows;
use super::set::SiblingSet;
use crate::codec::DecodeError;
use crate::record::row::{RawCell, Row, RowCell};
use crate::record::value::{Origin, RawValue, RecordValue};
use crate::time::Micros;
use crate::version::Dot;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The cells of a record that no write has removed, live or not.
pub struct RemainingCells {
    /// The row of each of the record's [values](SiblingSet::values).
    pub whole: Vec<(Dot, Row)>,
    /// The other cells, in the order of their places and then of their dots.
    pub mapped: Vec<(Dot, RowCell)>,
}

impl SiblingSet {
    /// Decodes the cells, as a read at `now` finds them.
    ///
    /// # Errors
    ///
    /// Fails if the cell map is malformed.
    pub fn cells(&self, now: Micros) -> Result<RemainingCells, DecodeError> {
        let share = |part: &[u8]| self.map.as_ref().map_or_else(Bytes::new, |map| map.bytes.slice_ref(part));
        let mapped = self.mapped()?.into_iter().map(|dotted| {
            let RawCell { column, path, value: RawValue { written, expires, data, .. } } = dotted.cell;
            let value = RecordValue { written, expires, data: data.map(share) };
            (
                dotted.dot,
                RowCell { column, path: share(path), origin: Origin::Node(dotted.dot.actor.host), value },
            )
        });
        Ok(RemainingCells { mapped: mapped.collect(), whole: shown_rows(&self.values, now) })
    }

    /// Returns the [rows](RemainingCells::into_rows) that a read at `now` shows; none if the cell map is malformed.
    pub fn rows(&self, now: Micros) -> Vec<Row> {
        self.cells(now).map(|cells| cells.into_rows(now)).unwrap_or_default()
    }

    /// Returns whether a read at `now` shows rows with different values.
    pub fn has_conflict(&self, now: Micros) -> bool {
        fn values(row: &Row, now: Micros) -> impl Iterator<Item = (u16, &Bytes, &Bytes)> {
            row.cells()
                .iter()
                .filter_map(move |cell| Some((cell.column, &cell.path, cell.value.visible(now)?)))
        }
        if self.stored_rows().nth(1).is_none() {
            return false;
        }
        let mut rows = self.rows(now);
        rows.retain(|row| row.is_visible(now));
        rows.windows(2).any(|pair| values(&pair[0], now).ne(values(&pair[1], now)))
    }
}

impl RemainingCells {
    /// Returns every cell with the dot of its write.
    pub fn iter(&self) -> impl Iterator<Item = (Dot, &RowCell)> {
        let whole = self.whole.iter().flat_map(|(dot, row)| row.cells().iter().map(|cell| (*dot, cell)));
        whole.chain(self.mapped.iter().map(|(dot, cell)| (*dot, cell)))
    }

    /// Returns the sibling rows at `now`, in the same order on every replica. Some may be equal, or have no live cell.
    pub fn into_rows(self, now: Micros) -> Vec<Row> {
        let RemainingCells { mut whole, mapped: mut cells } = self;
        whole.retain(|(_, row)| !row.cells().is_empty());
        if cells.is_empty() && whole.len() <= 1 {
            return whole.into_iter().map(|(_, row)| row).collect();
        }
        if !whole.is_empty() {
            for (dot, row) in whole {
                cells.extend(row.into_cells().into_iter().map(|cell| (dot, cell)));
            }
            cells.sort_by(|(one, a), (other, b)| (a.column, &a.path, one).cmp(&(b.column, &b.path, other)));
        }
        if !cells.windows(2).any(|pair| is_same_place(&pair[0], &pair[1])) {
            return vec![Row::of_sorted(cells.into_iter().map(|(_, cell)| cell).collect())];
        }

        drop_hidden(&mut cells, now);
        let layer_of = assign_layers(&cells);
        let count = layer_of.iter().max().map_or(1, |last| last + 1);
        let mut cells: Vec<_> =
            layer_of.into_iter().zip(&cells).map(|(layer, (dot, cell))| (layer, *dot, cell)).collect();
        let mut rows = vec![Vec::new(); count];
        for of_column in cells.chunk_by_mut(|a, b| a.2.column == b.2.column) {
            fill_column(&mut rows, of_column);
        }
        rows.into_iter().map(Row::of_sorted).collect()
    }
}

fn is_same_place((_, a): &(Dot, RowCell), (_, b): &(Dot, RowCell)) -> bool {
    a.column == b.column && a.path == b.path
}

/// Removes the writes whose values have all expired, and the element tombstones that share a place.
///
/// An element tombstone is no conflict. It holds the written form of a clustering value, or is of data format 6.
fn drop_hidden(cells: &mut Vec<(Dot, RowCell)>, now: Micros) {
    let is_value = |cell: &RowCell| cell.value.data.is_some() || cell.value.expires.is_some();
    let dead = cells.iter().filter(|(_, cell)| is_value(cell) && cell.value.visible(now).is_none());
    let mut expired: BTreeSet<Dot> = dead.map(|(dot, _)| *dot).collect();
    if !expired.is_empty() {
        for (dot, _) in cells.iter().filter(|(_, cell)| cell.value.visible(now).is_some()) {
            expired.remove(dot);
        }
        cells.retain(|(dot, _)| !expired.contains(dot));
    }

    cells.dedup_by(|next, kept| {
        let rank = |cell: &RowCell| (is_value(cell), cell.value.written);
        let yields =
            is_same_place(next, kept) && !kept.1.path.is_empty() && !(is_value(&next.1) && is_value(&kept.1));
        if yields && rank(&next.1) > rank(&kept.1) {
            std::mem::swap(next, kept);
        }
        yields
    });
}

/// Returns the layer of each cell.
fn assign_layers(cells: &[(Dot, RowCell)]) -> Vec<usize> {
    // For each write in a conflict, the indexes in `taken` of the places that it shares.
    let mut rivals: BTreeMap<Dot, Vec<usize>> = BTreeMap::new();
    let mut taken: Vec<Vec<bool>> = Vec::new();
    for of_place in cells.chunk_by(is_same_place).filter(|of_place| of_place.len() > 1) {
        for (dot, _) in of_place {
            rivals.entry(*dot).or_default().push(taken.len());
        }
        taken.push(Vec::new());
    }

    let mut layers = BTreeMap::new();
    for (dot, places) in rivals {
        let mut layer = 0;
        while places.iter().any(|place| taken[*place].get(layer) == Some(&true)) {
            layer += 1;
        }
        for place in places {
            let length = taken[place].len().max(layer + 1);
            taken[place].resize(length, false);
            taken[place][layer] = true;
        }
        layers.insert(dot, layer);
    }
    cells.iter().map(|(dot, _)| layers.get(dot).copied().unwrap_or(0)).collect()
}

/// Adds the cells of one column, each with its layer and dot, to the row of every layer.
fn fill_column(rows: &mut [Vec<RowCell>], cells: &mut [(usize, Dot, &RowCell)]) {
    // The writes that have assigned the column, and the one whose assignment each row shows.
    let assigners: Vec<Dot> =
        cells.iter().take_while(|cell| cell.2.path.is_empty()).map(|cell| cell.1).collect();
    let mut assigned = vec![None; rows.len()];

    for of_place in cells.chunk_by_mut(|a, b| a.2.path == b.2.path) {
        of_place.sort_unstable_by_key(|cell| cell.0);
        for (layer, (row, assigned)) in rows.iter_mut().zip(&mut assigned).enumerate() {
            let own = of_place.binary_search_by_key(&layer, |cell| cell.0).ok().map(|at| &of_place[at]);
            // The elements of another assignment do not belong in this row's collection.
            let belongs = |(_, dot, cell): &&(usize, Dot, &RowCell)| {
                cell.path.is_empty() || *assigned == Some(*dot) || assigners.binary_search(dot).is_err()
            };
            if let Some((_, dot, cell)) = own.or_else(|| of_place.iter().find(belongs)) {
                if cell.path.is_empty() {
                    *assigned = Some(*dot);
                }
                row.push((*cell).clone());
            }
        }
    }
}
