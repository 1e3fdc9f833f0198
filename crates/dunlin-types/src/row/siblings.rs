//! Rows stored as the siblings of one key.
//!
//! A write to some cells copies the others from the rows it supersedes. Such an *inherited* cell has an
//! earlier write time than the sibling that holds it. If a concurrent write deleted the cell, the copy does
//! not count, so an update never restores a deleted cell. A cell that a sibling set itself is never lost to a
//! concurrent deletion.

use super::{Row, RowCell, rank_of};
use crate::record::{RecordValue, SiblingSet, ValueKind};
use crate::time::{Hlc, Micros};
use crate::version::Dot;

impl Row {
    /// Combines this row with a concurrent one: each column gets its latest cell that is live at `now`, else
    /// its latest tombstone. Unlike [`Row::merge`], no deletion removes a live cell.
    pub fn combine(&mut self, sibling: Row, now: Micros) {
        let is_live = |cell: &RowCell| cell.latest.value.visible(now).is_some();
        self.deleted = self.deleted.max(sibling.deleted);
        for cell in sibling.cells {
            match self.cells.binary_search_by_key(&cell.column, |mine| mine.column) {
                Ok(at) => {
                    if (is_live(&self.cells[at]), rank_of(&self.cells[at])) < (is_live(&cell), rank_of(&cell))
                    {
                        self.cells[at] = cell;
                    }
                }
                Err(at) => self.cells.insert(at, cell),
            }
        }
    }

    /// Removes the cells that were inherited (written before `written`, the time of this row's own write) and
    /// that `sibling` has deleted since, or replaced by a cell that has expired at `now`.
    fn drop_inherited(&mut self, written: Hlc, sibling: &Row, now: Micros) {
        // Ignore a row tombstone that this row already includes: its remaining cells have survived that
        // deletion.
        let row_deleted = sibling.deleted.filter(|_| sibling.deleted > self.deleted).map(|(at, _)| at);
        self.cells.retain(|cell| {
            let at = cell.latest.value.written;
            let theirs = sibling.cells.iter().find(|other| other.column == cell.column);
            let gone = theirs.map(|other| &other.latest.value).filter(|value| value.visible(now).is_none());
            let deleted = gone.map(|value| value.written).max(row_deleted);
            at >= written || deleted.is_none_or(|deleted| deleted <= at)
        });
    }
}

/// Returns the rows of `set` in the order of its values, without the inherited cells that another sibling has
/// deleted. A plain value is returned as the row that it stands for, and a corrupt row as an empty one.
pub fn sibling_rows(set: &SiblingSet, kind: ValueKind, now: Micros) -> Vec<Row> {
    let open = |(dot, value): &(Dot, RecordValue)| match kind == ValueKind::Row
        || set.is_tagged(*dot)
        || value.data.is_none()
    {
        true => Row::decode(dot.actor.host, value).unwrap_or_default(),
        false => Row::from_plain(dot.actor.host, value),
    };
    let stored: Vec<Row> = set.values().iter().map(open).collect();
    if stored.len() == 1 {
        return stored;
    }
    let mut rows = stored.clone();
    for (row, (_, value)) in rows.iter_mut().zip(set.values()) {
        stored.iter().for_each(|sibling| row.drop_inherited(value.written, sibling, now));
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Actor, Context, Generation, HostId};
    use bytes::Bytes;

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
        let mut before = Row::default();
        sibling_rows(&siblings(earlier), ValueKind::Row, NOW)
            .into_iter()
            .for_each(|row| before.combine(row, NOW));
        let mut row = Row::decode(HOST, &write).unwrap();
        row.fill_from(before);
        row.to_record().value
    }

    /// Returns whether columns 1 and 2 are visible in the first sibling.
    fn visible_columns(values: &[&RecordValue]) -> [bool; 2] {
        let row = &sibling_rows(&siblings(values), ValueKind::Row, NOW)[0];
        [1, 2].map(|column| row.cell(column, NOW).is_some())
    }

    #[test]
    fn tagged_rows_stay_rows_among_plain_values() {
        use crate::{Record, RecordBytes, TableId, raw_record::only_sibling, trim::trim_expired};
        // Both siblings have the same bytes, so only the tag tells them apart.
        let short_lived = RecordValue { expires: Some(Micros(20)), ..set_cell(2, 4, Some("short")) };
        let value = over(&[&short_lived], set_cell(3, 3, Some("long")));
        let [plain, tagged] = [1, 2].map(|counter| {
            let dot = Dot { actor: Actor { host: HOST, generation: Generation(1) }, counter };
            let mut set = SiblingSet::detached(&Context::new(), dot, value.clone());
            set.tag_row(Dot { counter: 2, ..dot });
            RecordBytes::from_record(&Record::Siblings(set.restored_from(TableId(1))))
        });
        let is_row = |record: &RecordBytes| {
            only_sibling(record.as_slice(), ValueKind::Plain).unwrap().map(|v| v.is_row)
        };
        let mut both = plain.clone();
        both.join(&tagged).unwrap();
        assert_eq!([&plain, &tagged, &both].map(is_row), [Some(false), Some(true), None]);
        let columns = |record: &RecordBytes| -> Vec<Vec<u16>> {
            let Ok(Record::Siblings(set)) = record.decode() else { panic!("{record:?}") };
            let live = |row: &Row| (0..5).filter(|id| row.cell(*id, NOW).is_some()).collect();
            sibling_rows(&set, ValueKind::Plain, NOW).iter().map(live).collect()
        };
        assert_eq!(columns(&both), [[0, 1], [3, 4]]);
        let trimmed = trim_expired(both.as_slice(), ValueKind::Plain, Micros(21)).unwrap().record.unwrap();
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
