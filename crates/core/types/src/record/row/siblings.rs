//! Rows stored as the siblings of one key.
//!
//! A write to some cells copies the others from the rows it supersedes. Such an *inherited* cell has an
//! earlier write time than the sibling that holds it. If a concurrent write deleted the cell, the copy does
//! not count, so an update never restores a deleted cell. A cell that a sibling set itself is never lost to a
//! concurrent deletion.
//!
//! The same holds for each element of a collection. Overwriting or deleting a collection deletes the elements that
//! the write has read, one by one, as in an observed-remove set (Shapiro et al. 2011, "A comprehensive study of
//! convergent and commutative replicated data types").

use super::cells::{Row, RowCell};
use super::merge::sort_unique;
use crate::ids::HostId;
use crate::record::siblings::SiblingSet;
use crate::record::value::{Origin, RecordValue};
use crate::time::{Hlc, Micros};
use crate::version::Dot;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Number of earlier element tombstones that overwriting a collection keeps. A collection tombstone replaces the
/// older ones, so that repeated overwrites do not grow the row.
const KEPT_TOMBSTONES_MAX: usize = 128;
/// Maximum size in bytes of the element tombstones that an overwrite leaves. Beyond it, a collection tombstone
/// replaces them all, so that an overwrite always frees a full row.
const KEPT_TOMBSTONES_BYTES_MAX: usize = 1 << 20;

impl Row {
    /// Combines concurrent rows: each cell gets its latest version that is live at `now`, else its latest
    /// tombstone. Unlike [`Row::merge`], no deletion removes a live cell.
    pub fn combine(siblings: impl IntoIterator<Item = Row>, now: Micros) -> Row {
        let mut siblings = siblings.into_iter();
        let mut all = siblings.next().unwrap_or_default();
        for sibling in siblings {
            all.deleted = all.deleted.max(sibling.deleted);
            all.cells.extend(sibling.cells);
        }
        sort_unique(&mut all.cells, |new, old| {
            (new.is_live(now), new.rank()) > (old.is_live(now), old.rank())
        });
        all
    }

    /// Completes a [write](Row::from_writes) through `host` with the cells of the `earlier` row.
    ///
    /// `is_read` says whether the writer has read `earlier`. If not, overwriting a collection leaves its elements
    /// in the sibling that holds them.
    pub fn inherit(
        &mut self,
        mut earlier: Row,
        host: HostId,
        is_read: bool,
        is_multi_cell: impl Fn(u16) -> bool,
    ) {
        self.place_list_elements(Origin::Node(host));

        let mut cleared = BTreeMap::new();
        for own @ RowCell { column, path, value, .. } in &self.cells {
            // This node's schema may lack a column that was just added.
            let has_elements =
                |row: &Row| row.column(*column).last().is_some_and(|cell| !cell.path.is_empty());
            let is_tombstone = path.is_empty() && value.data.is_none();
            if is_tombstone && (is_multi_cell(*column) || has_elements(self) || has_elements(&earlier)) {
                let cells = earlier.column(*column);
                let whole = tombstone_of_large(cells, host).filter(|_| is_read);
                let of_each = (is_read && whole.is_none()).then(|| own.clone());
                cleared.insert(*column, (of_each, whole.or_else(|| excess_tombstone(cells))));
            }
        }

        if !cleared.is_empty() {
            self.cells.retain(|cell| !cell.path.is_empty() || !cleared.contains_key(&cell.column));
            earlier.cells.retain_mut(|cell| match cleared.get(&cell.column) {
                None => true,
                Some((Some(tombstone), _)) if cell.value.data.is_some() => {
                    cell.origin = tombstone.origin;
                    cell.value = tombstone.value.clone();
                    true
                }
                Some(_) if cell.value.data.is_some() => false,
                Some((_, excess)) => {
                    excess.as_ref().is_none_or(|excess| cell.value.written > excess.value.written)
                }
            });
            earlier.cells.extend(cleared.into_values().filter_map(|(_, excess)| excess));
        }

        self.fill_from(earlier);
    }

    fn column(&self, column: u16) -> &[RowCell] {
        let rest = &self.cells[self.cells.partition_point(|cell| cell.column < column)..];
        &rest[..rest.partition_point(|cell| cell.column == column)]
    }

    /// Removes the cells that were inherited (written before `written`, the time of this row's own write) and
    /// that a sibling has deleted since. `dead` has the latest tombstone or expired version of each cell.
    fn drop_inherited(&mut self, written: Hlc, dead: &Row) {
        // Ignore a row or collection tombstone that this row already includes: its remaining cells have survived
        // that deletion.
        let row_deleted = dead.deleted.filter(|_| dead.deleted > self.deleted).map(|(at, _)| at);
        let deleted_at = |column, path: &[u8]| dead.find(column, path).map(|value| value.written);
        let mut own_tombstone = None;
        self.cells.retain(|RowCell { column, path, value, .. }| {
            let at = value.written;
            if path.is_empty() {
                own_tombstone = Some((*column, at));
            }
            let cleared =
                deleted_at(*column, &[]).filter(|cleared| Some((*column, *cleared)) > own_tombstone);
            at >= written || deleted_at(*column, path).max(cleared).max(row_deleted) <= Some(at)
        });
    }
}

/// Returns the earliest collection tombstone that hides all cells of a column, if one tombstone for each would
/// exceed [`KEPT_TOMBSTONES_BYTES_MAX`].
fn tombstone_of_large(cells: &[RowCell], host: HostId) -> Option<RowCell> {
    let bytes: usize = cells.iter().map(|cell| RowCell::OVERHEAD_BYTES_MIN + cell.path.len()).sum();
    let last = cells.iter().max_by_key(|cell| cell.value.written)?;
    let written = Micros(last.value.written.0.saturating_add(1));
    let value = RecordValue::tombstone(written);
    (bytes > KEPT_TOMBSTONES_BYTES_MAX).then_some(RowCell {
        column: last.column,
        path: Bytes::new(),
        origin: Origin::Node(host),
        value,
    })
}

/// Returns the collection tombstone that replaces all but the latest [`KEPT_TOMBSTONES_MAX`] of a column's
/// tombstones, if there are more.
fn excess_tombstone(cells: &[RowCell]) -> Option<RowCell> {
    let mut dead: Vec<_> = cells.iter().filter(|cell| cell.value.data.is_none()).collect();
    let last = dead.len().checked_sub(KEPT_TOMBSTONES_MAX + 1)?;
    let (_, cell, _) = dead.select_nth_unstable_by_key(last, |cell| (cell.value.written, cell.origin));
    Some(RowCell { path: Bytes::new(), ..(*cell).clone() })
}

/// Returns the rows of `set` in the order of its values, without the inherited cells that another sibling has
/// deleted. A corrupt row is returned as an empty one.
pub fn sibling_rows(set: &SiblingSet, now: Micros) -> Vec<Row> {
    let open = |(dot, value): &(Dot, RecordValue)| Row::decode(dot.actor.host, value).unwrap_or_default();
    let mut rows: Vec<Row> = set.values().iter().map(open).collect();
    if rows.len() > 1 {
        let dead_cells = |row: &Row| {
            let cells = row.cells.iter().filter(|cell| cell.value.visible(now).is_none());
            Row { deleted: row.deleted, cells: cells.cloned().collect(), ..Row::default() }
        };
        let dead = Row::combine(rows.iter().map(dead_cells), now);
        for (row, (_, value)) in rows.iter_mut().zip(set.values()) {
            row.drop_inherited(value.written, &dead);
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::LwwRecord;
    use crate::{Actor, Context, Generation};

    const HOST: HostId = HostId([1; 16]);
    const NOW: Micros = Micros(9);

    fn delete_row(at: u64) -> RecordValue {
        RecordValue { written: Micros(at), expires: None, data: None }
    }

    fn set_cell(at: u64, column: u16, data: Option<&'static str>) -> RecordValue {
        RecordValue {
            data: Some(Row::encode_write([(column, data.map(Bytes::from))].into_iter())),
            ..delete_row(at)
        }
    }

    fn siblings(values: &[&RecordValue]) -> SiblingSet {
        let mut set = SiblingSet::default();
        for (counter, value) in (1..).zip(values) {
            let dot = Dot { actor: Actor { host: HOST, generation: Generation(1) }, counter };
            set.merge(&SiblingSet::detached(&Context::new(), dot, (*value).clone()));
        }
        set
    }

    /// Returns the value that `write` stores when it supersedes `earlier`.
    fn over(earlier: &[&RecordValue], write: RecordValue) -> RecordValue {
        let before = Row::combine(sibling_rows(&siblings(earlier), NOW), NOW);
        let mut row = Row::decode(HOST, &write).unwrap();
        row.fill_from(before);
        LwwRecord::from_row(&row).value
    }

    /// Returns whether columns 1 and 2 are visible in the first sibling.
    fn visible_columns(values: &[&RecordValue]) -> [bool; 2] {
        let row = &sibling_rows(&siblings(values), NOW)[0];
        [1, 2].map(|column| row.cell(column, NOW).is_some())
    }

    #[test]
    fn short_and_long_rows_are_siblings_of_each_other() {
        use crate::record::trim::trim_expired;
        use crate::{Record, RecordBytes};
        let short_lived = RecordValue { expires: Some(Micros(20)), ..set_cell(2, 4, Some("short")) };
        let long = over(&[&short_lived], set_cell(3, 3, Some("long")));
        // The cell of the short row has the same bytes as the whole long row.
        let short = LwwRecord::new(HOST, long.clone()).value;
        let mut both = RecordBytes::from_record(&Record::Siblings(siblings(&[&short, &long])));
        let columns = |record: &RecordBytes| -> Vec<Vec<u16>> {
            let Ok(Record::Siblings(set)) = record.decode() else { panic!("{record:?}") };
            let live = |row: &Row| (0..5).filter(|id| row.cell(*id, NOW).is_some()).collect();
            sibling_rows(&set, NOW).iter().map(live).collect()
        };
        assert_eq!(columns(&both), [[0, 1], [3, 4]]);
        let trimmed = trim_expired(both.as_slice(), Micros(21)).unwrap().unwrap();
        both.join(&RecordBytes::new(trimmed)).unwrap();
        assert_eq!(columns(&both), [vec![0, 1], vec![3]]);
    }

    #[test]
    fn inherited_cells_deleted_by_another_sibling_are_hidden() {
        let update = over(&[&set_cell(2, 1, Some("inherited"))], set_cell(5, 2, Some("own")));
        let with_sibling = |sibling: RecordValue| visible_columns(&[&update, &sibling]);
        assert_eq!(with_sibling(delete_row(3)), [false, true], "the row was deleted");
        assert_eq!(
            with_sibling(delete_row(7)),
            [false, true],
            "a concurrent write survives a later deletion"
        );
        assert_eq!(with_sibling(set_cell(3, 1, None)), [false, true], "the cell was deleted");
        let rewritten = over(&[&delete_row(3)], set_cell(4, 3, Some("new")));
        assert_eq!(with_sibling(rewritten), [false, true], "the deletion was superseded since");
        let expired = RecordValue { expires: Some(Micros(8)), ..set_cell(3, 1, Some("short-lived")) };
        assert_eq!(with_sibling(expired), [false, true], "the cell that replaced it has expired");
        assert_eq!(with_sibling(delete_row(1)), [true, true], "the cell is newer than the deletion");
        assert_eq!(with_sibling(set_cell(3, 3, None)), [true, true], "another cell was deleted");
    }

    #[test]
    fn a_cell_that_survived_a_concurrent_deletion_survives_later_updates() {
        let written = set_cell(2, 1, Some("kept"));
        for deletion in [delete_row(3), set_cell(3, 1, None)] {
            let update = |at| over(&[&written, &deletion], set_cell(at, 2, Some("own")));
            assert_eq!(visible_columns(&[&update(4)]), [true, true]);
            assert_eq!(visible_columns(&[&update(4), &update(5)]), [true, true]);
            assert_eq!(
                visible_columns(&[&over(&[&update(4), &update(5)], set_cell(6, 2, None))]),
                [true, false]
            );
        }
    }
}
