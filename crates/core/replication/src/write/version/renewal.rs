//! Versions of a row that differ from the stored ones only in their expiry.
//!
//! Paxos does not order a renewal with plain writes, so the proposer may have missed a newer value or a deletion. The
//! renewed cells therefore keep their write times, and never outrank a later write.

use dunlin_types::record::row::{Row, RowCell, sibling_rows};
use dunlin_types::record::{LwwRecord, Origin, SiblingSet};
use dunlin_types::{Context, Dot, HostId, Micros, RecordValue, TableDef};

/// Returns the write that renews a `last_write_wins` row; `None` if it has no live cell at `now`.
pub(crate) fn renew_latest(row: &Row, expires: Option<Micros>, now: Micros) -> Option<LwwRecord> {
    let renewed = renewed_cells(row, expires, now);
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
/// A copy keeps the write time of its sibling. With a later one all its cells would count as inherited, and a deletion
/// that had not seen the sibling would hide them.
pub(crate) fn renew_siblings(
    table: &TableDef,
    set: &SiblingSet,
    expires: Option<Micros>,
    first: Dot,
    now: Micros,
) -> SiblingSet {
    let mut renewed = set.clone();
    let live = set.values().iter().zip(sibling_rows(set, now)).filter(|(_, row)| row.exists_in(table, now));
    for (((dot, value), row), counter) in live.zip(first.counter..u64::MAX) {
        let mut copy = renewed_cells(&row, expires, now);
        copy.fill_from(row);

        let mut original = Context::new();
        original.add_dot(*dot);
        renewed.write(&original, first.actor, counter, copy.to_value(value.written, first.actor.host));
    }
    renewed
}

/// Returns the cells that are live at `now`, with the new expiry and an origin that wins over the old one.
fn renewed_cells(row: &Row, expires: Option<Micros>, now: Micros) -> Row {
    let renew = |cell: RowCell| RowCell {
        origin: next_origin(cell.origin),
        value: RecordValue { expires, ..cell.value },
        ..cell
    };
    row.cells().iter().filter(|cell| cell.value.visible(now).is_some()).cloned().map(renew).collect()
}
