//! Evaluation of a conditional write or of counter increments on the partition's proposer.
//!
//! A counter has one cell, its shard, for each [`PaxosScope`] that has changed it, and its value is their sum. Only the
//! Paxos register of a scope writes that shard, so the cell with the latest write time has the current total.

use super::report::RowReport;
use super::result;
use super::statement::CasStatement;
use super::stored::StoredRows;
use crate::context_token::read_digest;
use crate::error::QueryError;
use crate::list_editor::{ListEditor, by_list};
use crate::select::row::LiveCells;
use bytes::Bytes;
use dunlin_cas::{CasDecision, CasEvaluator, CasInput};
use dunlin_cql::syntax::name::Quoted;
use dunlin_planner::expression::condition::RowCondition;
use dunlin_planner::operation::{Addition, ListChange, Renewal};
use dunlin_types::mutation::{Change, ChangeKind, ElementChange, ElementOperation};
use dunlin_types::paxos::PaxosScope;
use dunlin_types::record::row::Row;
use dunlin_types::schema::{ColumnDef, ColumnId};
use dunlin_types::{ClusterError, ErrorCode};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;

/// Evaluates the statements that this crate submits to the coordinator.
pub(crate) struct ConditionEvaluator;

impl CasEvaluator for ConditionEvaluator {
    fn evaluate(&self, input: CasInput<'_>) -> Result<CasDecision, Box<ClusterError>> {
        decide(&input).map_err(|error| Box::new(ClusterError::new(error.code, error.message)))
    }

    fn report(&self, input: CasInput<'_>) -> Option<Bytes> {
        let statement = CasStatement::decode(input.statement).ok()?;
        let [(suffix, _)] = &statement.conditions[..] else { return None };
        let stored = StoredRows::new(input.table, input.current, input.now, false);
        RowReport::new(&stored, suffix).ok().map(|report| report.encode())
    }
}

fn decide(input: &CasInput<'_>) -> Result<CasDecision, QueryError> {
    let statement = CasStatement::decode(input.statement)?;
    let stored = StoredRows::new(input.table, input.current, input.now, statement.reduces_siblings);
    for (suffix, condition) in &statement.conditions {
        if !holds(&stored, suffix, condition, statement.renewal.is_some())? {
            return result::encode(&stored, &statement).map(CasDecision::Reject);
        }
    }

    match statement.renewal {
        None => changes(input, &stored, statement).map(CasDecision::Apply),
        Some(Renewal { row, ttl_s }) if is_renewable(&stored, &row, &statement.conditions)? => {
            Ok(CasDecision::Renew { row, ttl_s })
        }
        Some(_) => Ok(CasDecision::Reject(Bytes::new())),
    }
}

/// Returns whether there is a row to renew. A condition such as `v = null` also holds for a missing one. `IF CONTEXT`
/// holds for a row that has outlived its only value too, and cannot be combined with `!= null` to rule that out.
fn is_renewable(
    stored: &StoredRows<'_>,
    suffix: &[u8],
    conditions: &[(Bytes, RowCondition)],
) -> Result<bool, QueryError> {
    let versions = stored.versions(suffix)?;
    Ok(match (stored.table.regulars(), conditions) {
        ([only], [(_, RowCondition::Context(_))]) if !only.is_multi_cell => {
            versions.iter().any(|cells| cells.get(only.id).is_some())
        }
        _ => !versions.is_empty(),
    })
}

/// Returns whether a condition holds for every version of a row that the client's reads show. A renewal keeps
/// all versions, so one of them suffices for its `!= null`.
fn holds(
    stored: &StoredRows<'_>,
    suffix: &[u8],
    condition: &RowCondition,
    is_renewal: bool,
) -> Result<bool, QueryError> {
    let conditions = match condition {
        RowCondition::NotExists => return Ok(stored.versions(suffix)?.is_empty()),
        RowCondition::Exists => return Ok(!stored.versions(suffix)?.is_empty()),
        RowCondition::Context(token) => return Ok(stored.digest(suffix)? == read_digest(token)?),
        RowCondition::Columns(conditions) => conditions,
    };

    let mut versions = stored.versions(suffix)?;
    if versions.is_empty() {
        versions.push(LiveCells::default());
    }
    for condition in conditions {
        let column = stored.column(condition.column)?;
        let mut spare = if is_renewal && condition.is_not_null() { versions.len() - 1 } else { 0 };
        for cells in &versions {
            if !condition.holds(&column.ty, stored.value(cells, column)?.as_deref()) {
                let Some(left) = spare.checked_sub(1) else { return Ok(false) };
                spare = left;
            }
        }
    }
    Ok(true)
}

/// Returns the changes of a statement, with the cells of its additions and list operations.
fn changes(
    input: &CasInput<'_>,
    stored: &StoredRows<'_>,
    statement: CasStatement,
) -> Result<SmallVec<Change, 1>, QueryError> {
    let CasStatement { changes, lists, additions, .. } = statement;
    let mut changes: SmallVec<Change, 1> =
        changes.into_iter().map(|(kind, ttl_s)| Change { ttl_s, ..kind.into() }).collect();

    if stored.table.has_counters() {
        increment_counters(stored, input.scope, &additions, &mut changes)?;
        changes.retain(|change| !change.kind.is_empty());
        return Ok(changes);
    }

    let mut rows = DecodedRows::default();
    for addition in &additions {
        let change = &mut changes[addition.change].kind;
        add(stored, rows.get(change, |suffix| stored.combined(suffix))?, addition, change)?;
    }

    if !lists.is_empty() {
        let searched = AtomicUsize::new(0);
        let mut editor = ListEditor::new(list_write_id(input), &searched);
        let mut rows = DecodedRows::default();
        for of_list in by_list(&lists) {
            let change = &mut changes[of_list[0].change];
            let needs_read = of_list.iter().any(ListChange::needs_read);
            let read = needs_read.then(|| rows.get(&change.kind, |suffix| stored.siblings(suffix)));
            let read = read.transpose()?.map(|siblings| (&siblings[..], stored.now));
            editor.edit(stored.table, of_list, read, change)?;
        }
    }

    changes.retain(|change| !change.kind.is_empty());
    // The deletion of a range or of the partition precedes the other changes of a batch.
    changes.sort_by_key(|change| !change.kind.deletes_range_or_partition());
    Ok(changes)
}

/// The stored rows that changes depend on, each decoded once.
#[derive(Default)]
struct DecodedRows<T>(BTreeMap<Bytes, T>);

impl<T> DecodedRows<T> {
    fn get(
        &mut self,
        change: &ChangeKind,
        decode: impl FnOnce(&[u8]) -> Result<T, QueryError>,
    ) -> Result<&T, QueryError> {
        let suffix = if let ChangeKind::Write { row, .. } = change { row.clone() } else { Bytes::new() };
        if !self.0.contains_key(&suffix) {
            self.0.insert(suffix.clone(), decode(&suffix)?);
        }
        Ok(&self.0[&suffix])
    }
}

/// Writes the result of an addition into its change. It builds on an earlier addition of the same statement, or else
/// on the stored `row`. A null stays null.
fn add(
    stored: &StoredRows<'_>,
    row: &Row,
    addition: &Addition,
    change: &mut ChangeKind,
) -> Result<(), QueryError> {
    let ChangeKind::Write { cells, .. } = change else { return Ok(()) };
    let column = stored.column(addition.column)?;
    let position = cells.binary_search_by_key(&column.id, |(id, _)| *id);
    let current = match position {
        Ok(at) => cells[at].1.as_ref(),
        Err(_) => row.cell(column.id, stored.now).and_then(|cell| cell.data.as_ref()),
    };
    let Some(current) = current else { return Ok(()) };
    stored.charge(current.len())?;
    let cell = (column.id, Some(addition.apply(column, current)?));
    match position {
        Ok(at) => cells[at] = cell,
        Err(at) => cells.insert(at, cell),
    }
    Ok(())
}

/// Returns the id for new list elements. It includes the time, because a request id can be used again once its
/// receipt has expired.
fn list_write_id(input: &CasInput<'_>) -> u64 {
    let mut id = [0; 8];
    blake3::Hasher::new()
        .update(&input.request_id)
        .update(&input.now.0.to_le_bytes())
        .finalize_xof()
        .fill(&mut id);
    u64::from_le_bytes(id)
}

/// An addition with the row that it names.
struct Increment {
    row: Bytes,
    column: ColumnId,
    change: usize,
    delta: i128,
}

/// Writes the new totals of the shards of `scope` into `changes`. Increments of the same counter add up.
fn increment_counters(
    stored: &StoredRows<'_>,
    scope: &PaxosScope,
    additions: &[Addition],
    changes: &mut [Change],
) -> Result<(), QueryError> {
    let mut increments = SmallVec::<Increment, 2>::new();
    for &Addition { change, column, ref value, .. } in additions {
        if let ChangeKind::Write { row, .. } = &changes[change].kind {
            increments.push(Increment { row: row.clone(), column, change, delta: number(value)? });
        }
    }

    // Sorted, so that each row is decoded once and each counter gets one new total.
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
