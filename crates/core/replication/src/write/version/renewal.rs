//! Versions of a row that differ from the stored ones only in their expiry.
//!
//! Paxos does not order a renewal with plain writes, so the proposer may have missed a newer value or a deletion. The
//! renewed cells therefore keep their write times: whatever replaces or deletes the stored cells also wins over them.

use crate::coordinator::WriteTime;
use dunlin_types::record::row::{Row, RowCell, sibling_rows};
use dunlin_types::record::{LwwRecord, Origin, SiblingSet};
use dunlin_types::{Context, Dot, HostId, Micros, RecordValue, TableDef};

/// Returns the write that renews a `last_write_wins` row; `None` if it has no live cell at `now`.
pub(crate) fn renew_latest(row: &Row, expires: Option<Micros>, now: Micros) -> Option<LwwRecord> {
    let renewed: Row = renewed_cells(row, expires, now)
        .map(|cell| RowCell { origin: next_origin(cell.origin), ..cell })
        .collect();
    (!renewed.cells().is_empty()).then(|| LwwRecord::from_row(&renewed))
}

/// Returns the lowest origin of a value that wins over `origin` at the same timestamp, whatever their expiry.
fn next_origin(origin: Origin) -> Origin {
    // The encoding gives the numbers up to `u64::MAX`, and the greatest one, to the origins that are not nodes.
    let number = match origin {
        Origin::Node(host) => u128::from_be_bytes(host.0).min(u128::MAX - 2),
        _ => u64::MAX.into(),
    };
    Origin::Node(HostId((number + 1).to_be_bytes()))
}

/// Supersedes each live sibling with a renewed copy. The copies get consecutive dots from `first`, which must be of a
/// Paxos register.
///
/// All cells of a copy are older than the copy, and so count as inherited: a concurrent deletion hides them.
pub(crate) fn renew_siblings(
    table: &TableDef,
    set: &SiblingSet,
    expires: Option<Micros>,
    first: Dot,
    WriteTime { wall, written }: WriteTime,
) -> SiblingSet {
    let rows = sibling_rows(set, wall);

    // The deletions that the cells have already survived must not hide their copies. So a copy includes the latest
    // row tombstone, and none of its cells is older than another sibling's tombstone for it.
    let dead_cells = |mut row: Row| {
        row.retain(|cell| cell.value.visible(wall).is_none());
        row
    };
    let dead = Row::combine(rows.iter().cloned().map(dead_cells), wall);
    let mut row_tombstone = dead.clone();
    row_tombstone.retain(|_| false);
    let surviving = |mut cell: RowCell| {
        let tombstones = [dead.find(cell.column, &cell.path), dead.find(cell.column, &[])];
        for tombstone in tombstones.into_iter().flatten() {
            cell.value.written = cell.value.written.max(tombstone.written);
        }
        cell
    };

    let mut renewed = set.clone();
    let live = set.values().iter().zip(rows).filter(|(_, row)| row.exists_in(table, wall));
    for (((dot, _), row), counter) in live.zip(first.counter..u64::MAX) {
        let mut copy: Row = renewed_cells(&row, expires, wall).map(surviving).collect();
        copy.fill_from(row);
        copy.fill_from(row_tombstone.clone());

        let mut original = Context::new();
        original.add_dot(*dot);
        renewed.write(&original, first.actor, counter, copy.to_value(written, first.actor.host));
    }
    renewed
}

/// Returns the cells that are live at `now`, with the new expiry.
fn renewed_cells(row: &Row, expires: Option<Micros>, now: Micros) -> impl Iterator<Item = RowCell> {
    let live = row.cells().iter().filter(move |cell| cell.value.visible(now).is_some());
    live.cloned().map(move |cell| RowCell { value: RecordValue { expires, ..cell.value }, ..cell })
}
