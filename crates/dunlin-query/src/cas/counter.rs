//! Evaluation of counter increments on the partition's proposer.
//!
//! A counter has one cell, its shard, for each [`PaxosScope`] that has changed it, and its value is their sum. Only the
//! Paxos register of a scope writes that shard, so the cell with the latest write time has the current total.

use super::stored::StoredRows;
use crate::error::QueryError;
use bytes::Bytes;
use dunlin_cql::operation::Addition;
use dunlin_cql::syntax::name::Quoted;
use dunlin_types::ErrorCode;
use dunlin_types::mutation::{Change, ChangeKind, ElementChange, ElementOperation};
use dunlin_types::paxos::PaxosScope;
use dunlin_types::record::row::Row;
use dunlin_types::schema::{ColumnDef, ColumnId};
use smallvec::SmallVec;

/// An addition with the row that it names.
struct Increment {
    row: Bytes,
    column: ColumnId,
    change: usize,
    delta: i128,
}

/// Writes the new totals of the shards of `scope` into `changes`. Increments of the same counter add up.
pub(super) fn increment(
    stored: &StoredRows<'_>,
    scope: &PaxosScope,
    additions: &[Addition],
    changes: &mut [Change],
) -> Result<(), QueryError> {
    let mut increments = SmallVec::<[Increment; 2]>::new();
    for &Addition { change, column, ref value, .. } in additions {
        if let ChangeKind::Write { row, .. } = &changes[change].kind {
            increments.push(Increment { row: row.clone(), column, change, delta: number(value)? });
        }
    }
    increments.sort_by(|a, b| (&a.row, a.column).cmp(&(&b.row, b.column)));
    let shard = shard_path(scope);
    for of_row in increments.chunk_by(|a, b| a.row == b.row) {
        let row = stored.combined(&of_row[0].row)?;
        for of_counter in of_row.chunk_by(|a, b| a.column == b.column) {
            let Increment { column, change, .. } = of_counter[0];
            let delta = of_counter.iter().map(|increment| increment.delta).sum();
            let total = shard_total(&row, stored.column(column)?, &shard, delta)?;
            if let ChangeKind::Write { elements, .. } = &mut changes[change].kind {
                let data = Some(Bytes::copy_from_slice(&total.to_be_bytes()));
                elements.push(ElementChange {
                    column,
                    operation: ElementOperation::Set { path: shard.clone(), data },
                });
            }
        }
    }
    Ok(())
}

/// Returns the path of a shard's cell. This is part of the storage format.
fn shard_path(scope: &PaxosScope) -> Bytes {
    match scope {
        PaxosScope::Global => Bytes::from_static(&[0]),
        PaxosScope::Local(data_center) => [&[1], data_center.as_bytes()].concat().into(),
    }
}

/// Returns the total of a shard after `delta` is added. Fails if that, or the sum of all shards, overflows.
fn shard_total(row: &Row, column: &ColumnDef, shard: &[u8], delta: i128) -> Result<i64, QueryError> {
    let (mut own, mut sum) = (delta, delta);
    let first = row.cells().partition_point(|cell| cell.column < column.id);
    for cell in row.cells()[first..].iter().take_while(|cell| cell.column == column.id) {
        let total = cell.value.data.as_deref().map_or(Ok(0), number)?;
        sum += total;
        own += if cell.path == shard { total } else { 0 };
    }
    // Concurrent increments of different shards can take the sum out of range. It may always move back.
    let overflows = i64::try_from(sum).is_err() && sum.signum() == delta.signum();
    i64::try_from(own).ok().filter(|_| !overflows).ok_or_else(|| {
        let message =
            format!("overflow in counter {}: it must stay within -2^63 to 2^63 - 1", Quoted(&column.name));
        QueryError::not_applied(ErrorCode::Invalid, message)
    })
}

fn number(bytes: &[u8]) -> Result<i128, QueryError> {
    let malformed =
        |_| QueryError::not_applied(ErrorCode::Internal, "malformed counter: it must have 8 bytes");
    bytes.try_into().map(|bytes| i64::from_be_bytes(bytes).into()).map_err(malformed)
}
