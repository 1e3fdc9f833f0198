//! The parts of a local record that the other owners have deleted and purged, and the tombstones that delete them again.

use dunlin_peers::backdated::write_times;
use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::record::{LwwRecord, SiblingSet};
use dunlin_types::{Dot, Micros, Record, RecordValue};
use std::collections::BTreeSet;

/// Returns whether `mine` is live, and has a part with a write time that `is_selected` and that `theirs` lacks.
pub(super) fn has_missing_write(
    mine: &Record,
    theirs: Option<&Record>,
    is_selected: impl Fn(Micros) -> bool,
) -> bool {
    let mut merged = mine.clone();
    theirs.inspect(|theirs| merged.merge(theirs));
    let known = BTreeSet::from_iter(theirs.into_iter().flat_map(write_times));
    !merged.is_tombstone()
        && write_times(&merged).into_iter().any(|written| is_selected(written) && !known.contains(&written))
}

/// Returns a record that deletes the parts of `mine` that are missing from `theirs` and whose write time
/// `is_old`, or `None` if there are none.
///
/// `theirs` is the merged record of all replicas that have not lost data. The tombstones carry the timestamps of
/// the data they delete, so a newer write is unaffected.
///
/// A key may have been rewritten since its tombstone was purged. The new version does not supersede the old
/// one, so the old sibling, or the old cells of a row, must be deleted even though the key exists.
pub(super) fn redelete(
    mut mine: Record,
    theirs: Option<&Record>,
    is_old: &dyn Fn(Micros) -> bool,
    new_dot: impl FnOnce() -> Dot,
) -> Option<Record> {
    theirs.inspect(|theirs| mine.merge(theirs));
    let written = mine.written_max();
    if mine.is_tombstone() {
        return None;
    }

    let tombstone = RecordValue::tombstone(written);
    let is_all_deleted = theirs.is_none() && is_old(written) && write_times(&mine).into_iter().all(is_old);
    match mine {
        // This replica may lack writes that its own incarnation coordinated, so the tombstone covers only the
        // versions that are present.
        Record::Siblings(set) if is_all_deleted => {
            Some(Record::Siblings(SiblingSet::detached(set.seen(), new_dot(), tombstone)))
        }
        Record::Siblings(set) => without_siblings(set, theirs, is_old),
        Record::Latest(latest) if is_all_deleted => {
            Some(Record::Latest(LwwRecord { value: tombstone, ..latest }))
        }
        Record::Latest(latest) => cell_tombstones(&latest, theirs, is_old),
        Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_) => None,
    }
}

fn without_siblings(
    mut set: SiblingSet,
    theirs: Option<&Record>,
    is_old: &dyn Fn(Micros) -> bool,
) -> Option<Record> {
    let writes = set.writes();
    let is_known = |dot: Dot, written: Micros| match theirs {
        Some(Record::Siblings(theirs)) => theirs.seen().covers(dot) || is_renewal(written, &writes, theirs),
        _ => false,
    };
    let old = writes.iter().filter(|(dot, written)| is_old(*written) && !is_known(*dot, *written));
    let deleted: BTreeSet<Dot> = old.map(|(dot, _)| *dot).collect();
    set.supersede(|dot| deleted.contains(&dot));
    (!deleted.is_empty()).then_some(Record::Siblings(set))
}

/// Returns whether one of the `merged` writes with this time is the renewed copy of a sibling that `theirs` still has.
///
/// In data format 6, a renewal has a new dot but keeps the write time, so it can be older than the horizon without having
/// been repaired.
fn is_renewal(written: Micros, merged: &[(Dot, Micros)], theirs: &SiblingSet) -> bool {
    let is_superseded = |dot: &Dot| merged.binary_search_by_key(dot, |write| write.0).is_err();
    theirs.values().iter().any(|(dot, value)| value.written == written && is_superseded(dot))
}

fn cell_tombstones(
    mine: &LwwRecord,
    theirs: Option<&Record>,
    is_old: &dyn Fn(Micros) -> bool,
) -> Option<Record> {
    let row = mine.to_row().ok()?;
    let known = match theirs {
        Some(Record::Latest(theirs)) => theirs.to_row().ok()?,
        _ => Row::default(),
    };

    let replace = |cell: &RowCell| {
        let written = cell.value.written;
        if cell.value.data.is_none() || !is_old(written) {
            return None;
        }
        // A value that the others have trimmed was not deleted.
        let is_value = |value: &RecordValue| value.data.is_some() || value.expires.is_some();
        let is_known = known.find(cell.column, &cell.path).is_some_and(is_value);
        (!is_known).then(|| RowCell { value: RecordValue::tombstone(written), ..cell.clone() })
    };
    let tombstones: Row = row.cells().iter().filter_map(replace).collect();
    (!tombstones.cells().is_empty()).then(|| Record::Latest(LwwRecord::from_row(&tombstones)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::record::Origin;
    use dunlin_types::{Actor, Context, Generation, HostId};

    const HORIZON: Micros = Micros(100);

    fn dot(host: u8) -> Dot {
        Dot { actor: Actor { host: HostId([host; 16]), generation: Generation(1) }, counter: 1 }
    }

    fn sibling(host: u8, written: u64) -> Record {
        let value = RecordValue { written: Micros(written), expires: None, data: Some(vec![host].into()) };
        Record::Siblings(SiblingSet::detached(&Context::new(), dot(host), value))
    }

    fn cell(column: u16, written: u64) -> Record {
        let data = Some(Row::encode_write([(column, Some("v".into()))].into_iter()));
        Record::Latest(LwwRecord::row(
            HostId([1; 16]),
            &RecordValue { written: Micros(written), expires: None, data },
        ))
    }

    fn merged(records: &[Record]) -> Record {
        let mut all = records[0].clone();
        for record in records {
            all.merge(record);
        }
        all
    }

    /// Returns the replica's record after it has resynchronised.
    fn resynced(mine: &[Record], theirs: &[Record]) -> Record {
        let known = (!theirs.is_empty()).then(|| merged(theirs));
        let is_old = |written: Micros| written < HORIZON;
        let deletion = redelete(merged(mine), known.as_ref(), &is_old, || dot(9));
        merged(&[mine, theirs, deletion.as_slice()].concat())
    }

    #[test]
    fn old_sibling_is_deleted_although_the_key_was_rewritten() {
        let (deleted, kept, rewritten, only_here) =
            (sibling(1, 5), sibling(2, 6), sibling(3, 200), sibling(4, 150));
        let after = resynced(&[deleted.clone(), kept.clone(), only_here], &[kept, rewritten]);
        let shown: Vec<u8> = after.visible(Micros(300)).iter().map(|v| v.data.as_ref().unwrap()[0]).collect();
        assert_eq!(shown.into_iter().collect::<BTreeSet<_>>(), [2, 3, 4].into());
        assert!(resynced(&[deleted], &[]).is_tombstone());
    }

    #[test]
    fn renewal_that_the_others_have_missed_is_kept() {
        let original = sibling(1, 5);
        let Record::Siblings(set) = &original else { panic!("not siblings") };
        let copy = RecordValue { expires: Some(Micros(400)), ..set.values()[0].1.clone() };
        let renewed = Record::Siblings(SiblingSet::detached(set.seen(), dot(2), copy));
        let after = resynced(&[renewed.clone(), sibling(3, 6)], &[original]);
        assert_eq!(after.visible(Micros(300)), renewed.visible(Micros(300)));
        assert!(resynced(&[renewed], &[]).is_tombstone());
    }

    #[test]
    fn old_sibling_is_deleted_although_a_concurrent_one_has_its_write_time() {
        let after = resynced(&[sibling(1, 5)], &[sibling(2, 5)]);
        let shown: Vec<u8> = after.visible(Micros(300)).iter().map(|v| v.data.as_ref().unwrap()[0]).collect();
        assert_eq!(shown, [2]);
    }

    #[test]
    fn old_elements_are_deleted_one_by_one() {
        let element = |path: &'static str, written| {
            let value = RecordValue { written: Micros(written), expires: None, data: Some("".into()) };
            let cell = RowCell { column: 1, path: path.into(), origin: Origin::Client, value };
            Record::Latest(LwwRecord::from_row(&Row::from_iter([cell])))
        };
        let mine = [element("kept", 5), element("purged", 6), element("new", 150)];
        let Record::Latest(after) = resynced(&mine, &mine[..1]) else { panic!("not a row") };
        let mut row = after.to_row().unwrap();
        row.retain(|cell| cell.value.data.is_some());
        assert_eq!(row.cells().iter().map(|cell| &cell.path).collect::<Vec<_>>(), ["kept", "new"]);
    }

    #[test]
    fn write_is_missing_unless_the_others_have_it_or_a_later_one() {
        let is_missing =
            |mine: &Record, theirs| has_missing_write(mine, theirs, |written| written >= HORIZON);
        let records = [cell(1, 200), sibling(1, 200)];
        for mine in &records {
            assert!(is_missing(mine, None) && !is_missing(mine, Some(mine)));
        }

        let [earlier, later] = [150, 250].map(|written| cell(1, written));
        assert!(is_missing(&records[0], Some(&earlier)) && !is_missing(&records[0], Some(&later)));
        assert!(!is_missing(&cell(1, 5), None));
    }

    #[test]
    fn row_written_with_timestamp_zero_is_deleted() {
        assert!(resynced(&[cell(1, 0)], &[]).is_tombstone());
    }

    #[test]
    fn old_cell_of_an_added_column_is_deleted_although_the_others_have_a_single_cell() {
        let value = RecordValue { written: Micros(50), expires: None, data: Some("v".into()) };
        let single = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
        let Record::Latest(after) = resynced(&[cell(900, 5)], &[single]) else { panic!("not a row") };
        let row = after.to_row().unwrap();
        assert_eq!([1, 900].map(|column| row.cell(column, Micros(300)).is_some()), [true, false]);
    }

    #[test]
    fn old_cells_are_deleted_although_the_row_was_rewritten() {
        let Record::Latest(after) =
            resynced(&[cell(1, 5), cell(2, 6), cell(4, 150)], &[cell(2, 6), cell(3, 200)])
        else {
            panic!("merging rows yields a row")
        };
        let row = Row::decode(after.origin, &after.value).unwrap();
        let shown: Vec<u16> = (1..=4).filter(|column| row.cell(*column, Micros(300)).is_some()).collect();
        assert_eq!(shown, [2, 3, 4]);
    }
}
