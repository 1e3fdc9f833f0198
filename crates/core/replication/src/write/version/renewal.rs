//! Versions of a `last_write_wins` row that differ from the stored ones only in their expiry.
//!
//! Paxos does not order a renewal with plain writes, so the proposer may have missed a newer value or a deletion. The
//! renewed cells therefore keep their write times, and never outrank a later write.

use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::record::{LwwRecord, Origin};
use dunlin_types::{HostId, Micros, RecordValue};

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

/// Returns the cells that are live at `now`, with the new expiry and an origin that wins over the old one.
fn renewed_cells(row: &Row, expires: Option<Micros>, now: Micros) -> Row {
    let renew = |cell: RowCell| RowCell {
        origin: next_origin(cell.origin),
        value: RecordValue { expires, ..cell.value },
        ..cell
    };
    row.cells().iter().filter(|cell| cell.value.visible(now).is_some()).cloned().map(renew).collect()
}
