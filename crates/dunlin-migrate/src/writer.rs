//! Writes rows to the target, with the write time and expiry of each cell.

use crate::connection::RawParameter;
use crate::part::{CellLayout, PartColumn, TablePart, TimedCell, TimedRow, quoted_names};
use crate::reader::PartReader;
use anyhow::{Context, Result};
use bytes::Bytes;
use scylla::statement::batch::{Batch, BatchType};
use scylla::statement::prepared::PreparedStatement;
use std::collections::BTreeMap;
use std::time::Instant;
use uuid::Uuid;

/// Limits of one batch, below those of the server.
const BATCH_STATEMENTS_MAX: usize = 4096;
const BATCH_VALUES_MAX: usize = 200_000;
const USING_TIMES: &str = "USING TIMESTAMP ? AND TTL ?";

/// Write time and expiry.
type CellTimes = (i64, Option<Instant>);
type BoundWrite<'a> = (&'a PreparedStatement, Vec<RawParameter>);

/// The statements that change one list or counter.
enum ColumnStatements {
    List { delete: PreparedStatement, prepend: PreparedStatement, append: PreparedStatement },
    Counter { delete: PreparedStatement, add: PreparedStatement },
}

pub(crate) struct PartWriter<'a> {
    target: &'a PartReader<'a>,
    /// Sets the row marker and the single-cell columns. Static rows and counters have no marker.
    insert: Option<PreparedStatement>,
    /// Sets the cells of all columns but lists and counters.
    update: Option<PreparedStatement>,
    /// Deletes a row that has no counters.
    delete: Option<PreparedStatement>,
    by_column: BTreeMap<usize, ColumnStatements>,
}

impl<'a> PartWriter<'a> {
    pub async fn prepare(target: &'a PartReader<'a>) -> Result<PartWriter<'a>> {
        let part = target.part;
        let mut by_column = BTreeMap::new();
        let (table, key) = (part.table_name(), part.where_key());
        let prepare = async |text: String| target.cluster.prepare(&text).await;
        let update = |using: &str, set: String| prepare(format!("UPDATE {table} {using} SET {set} {key}"));
        let delete = |using: &str, what: &str| prepare(format!("DELETE {what} FROM {table} {using} {key}"));
        let mut assignments = Vec::new();
        for (at, PartColumn { selector: name, layout, .. }) in part.columns.iter().enumerate() {
            let add = format!("{name} = {name} + ?");
            match layout {
                CellLayout::Single | CellLayout::Field => assignments.push(format!("{name} = ?")),
                CellLayout::SetOrMap => assignments.push(add),
                CellLayout::List => {
                    let delete = delete("USING TIMESTAMP ?", name).await?;
                    let prepend = update(USING_TIMES, format!("{name} = ? + {name}")).await?;
                    let append = update(USING_TIMES, add).await?;
                    by_column.insert(at, ColumnStatements::List { delete, prepend, append });
                }
                CellLayout::Counter => {
                    let delete = delete("", name).await?;
                    let add = update("USING REQUEST ?", add).await?;
                    by_column.insert(at, ColumnStatements::Counter { delete, add });
                }
            }
        }
        let mut writer = PartWriter { target, insert: None, update: None, delete: None, by_column };
        if part.table.has_counters() {
            return Ok(writer);
        }
        if !part.is_static {
            writer.insert = Some(prepare(insert_text(part)).await?);
        }
        if !assignments.is_empty() {
            writer.update = Some(update(USING_TIMES, assignments.join(", ")).await?);
        }
        let deleted = if part.is_static { part.table.statics() } else { &[] };
        writer.delete = Some(delete("USING TIMESTAMP ?", &quoted_names(deleted).join(", ")).await?);
        Ok(writer)
    }

    /// Merges a row of the source into the target, where later writes and deletions win. It can be repeated. Returns
    /// `false` if it has left a counter alone because that already has another value.
    pub async fn merge(&self, row: &TimedRow) -> Result<bool> {
        // Deletions must win over a row marker whose write time is unknown. Time 0 would never be purged.
        self.send(self.cell_writes(row, 1)).await?;
        self.merge_lists_and_counters(row).await
    }

    /// Replaces the target's row `present` by `row`, or deletes it. Writes after `time` (microseconds) stay.
    pub async fn replace(
        &self,
        key: &[Bytes],
        row: Option<TimedRow>,
        present: Option<&TimedRow>,
        time: i64,
    ) -> Result<()> {
        let Some(delete) = &self.delete else {
            for at in self.by_column.keys() {
                self.set_counter(key, *at, cells_of(row.as_ref(), *at), cells_of(present, *at)).await?;
            }
            return Ok(());
        };
        let cells = present.into_iter().flat_map(|row| row.columns.iter().flatten());
        let time = cells.map(|cell| cell.written).fold(time, i64::max);
        let mut writes = vec![bind(delete, [time.into()], key)];
        let Some(mut row) = row else { return self.send(writes).await };
        let written = time.saturating_add(1);
        row.columns.iter_mut().flatten().for_each(|cell| cell.written = written);
        // In one batch, the row is not deleted if its new cells are rejected.
        writes.extend(self.cell_writes(&row, written));
        self.send(writes).await?;
        self.merge_lists_and_counters(&row).await.map(drop)
    }

    async fn merge_lists_and_counters(&self, row: &TimedRow) -> Result<bool> {
        if self.by_column.keys().all(|at| row.columns[*at].is_empty()) {
            return Ok(true);
        }
        let present = self.target.get(&row.key).await?;
        let mut is_complete = true;
        for (&at, statements) in &self.by_column {
            let cells = &row.columns[at];
            let present = cells_of(present.as_ref(), at);
            if let ColumnStatements::List { delete, prepend, append } = statements {
                let plan = ListTransfer::plan(cells, present);
                let add = |statement, run: &[TimedCell]| {
                    let value = RawParameter::Value(self.target.part.columns[at].join(run.iter()));
                    bind(statement, using(times(&run[0])).chain([value]), &row.key)
                };
                let same_times = |a: &TimedCell, b: &TimedCell| times(a) == times(b);
                let mut writes =
                    Vec::from_iter(plan.delete_until.map(|time| bind(delete, [time.into()], &row.key)));
                writes.extend(plan.prepend.chunk_by(same_times).rev().map(|run| add(prepend, run)));
                writes.extend(plan.append.chunk_by(same_times).map(|run| add(append, run)));
                self.send(writes).await?;
            } else if let Some(present) = present.first() {
                is_complete &= cells.iter().all(|cell| cell.value == present.value);
            } else {
                self.set_counter(&row.key, at, cells, present).await?;
            }
        }
        Ok(is_complete)
    }

    /// Returns a statement for each combination of write time and expiry, outside lists and counters.
    ///
    /// CQL does not reveal the row marker. It gets the times of the oldest cell, which most likely came from the
    /// `INSERT`, and therefore does not outlive the cells. A row without cells is written at `marker_time`.
    fn cell_writes(&self, row: &TimedRow, marker_time: i64) -> Vec<BoundWrite<'_>> {
        let part = self.target.part;
        let columns = || part.columns.iter().enumerate().filter(|(at, _)| !self.by_column.contains_key(at));
        let mut groups: BTreeMap<CellTimes, BTreeMap<usize, Vec<&TimedCell>>> = BTreeMap::new();
        for (at, _) in columns() {
            for cell in &row.columns[at] {
                groups.entry(times(cell)).or_default().entry(at).or_default().push(cell);
            }
        }
        let value = |column: &PartColumn, cells: Option<Vec<&TimedCell>>| {
            cells.map_or(RawParameter::Unset, |cells| RawParameter::Value(column.join(cells.into_iter())))
        };
        let mut writes = Vec::new();
        if let Some(insert) = &self.insert {
            let oldest = row.columns.iter().flatten().map(times).min();
            let marker = oldest.unwrap_or_else(|| (marker_time, part.default_expiry(Instant::now())));
            let group = groups.entry(marker).or_default();
            let singles = columns().filter(|(_, column)| column.layout == CellLayout::Single);
            let (_, mut values) =
                bind(insert, singles.map(|(at, column)| value(column, group.remove(&at))), &row.key);
            values.extend(using(marker));
            writes.push((insert, values));
        }
        for (times, mut group) in groups.into_iter().filter(|(_, group)| !group.is_empty()) {
            let values = using(times).chain(columns().map(|(at, column)| value(column, group.remove(&at))));
            writes.extend(self.update.as_ref().map(|update| bind(update, values, &row.key)));
        }
        writes
    }

    /// Adds the difference to a counter. The request id makes a retry count once.
    async fn set_counter(
        &self,
        key: &[Bytes],
        at: usize,
        wanted: &[TimedCell],
        present: &[TimedCell],
    ) -> Result<()> {
        let Some(ColumnStatements::Counter { delete, add }) = self.by_column.get(&at) else { return Ok(()) };
        let count = |cells: &[TimedCell]| {
            cells.first().map(|cell| cell.value[..].try_into().map(i64::from_be_bytes)).transpose()
        };
        let write = match (count(wanted)?, count(present)?) {
            (wanted, present) if wanted == present => return Ok(()),
            (None, _) => bind(delete, [], key),
            (Some(wanted), present) => {
                let difference = wanted.checked_sub(present.unwrap_or(0)).with_context(|| {
                    format!(
                        "the difference overflows: delete the counter where {}",
                        self.target.part.key_text(key)
                    )
                })?;
                let request = RawParameter::Value(Bytes::copy_from_slice(Uuid::new_v4().as_bytes()));
                bind(add, [request, difference.into()], key)
            }
        };
        self.send(vec![write]).await
    }

    /// Executes statements on one row, in as few batches as possible.
    async fn send(&self, writes: Vec<BoundWrite<'_>>) -> Result<()> {
        let cluster = self.target.cluster;
        let width = writes.iter().map(|(_, values)| values.len()).fold(1, usize::max);
        for chunk in writes.chunks((BATCH_VALUES_MAX / width).clamp(1, BATCH_STATEMENTS_MAX)) {
            if let [(statement, values)] = chunk {
                cluster.retry(|| cluster.session.execute_unpaged(statement, values)).await?;
                continue;
            }
            let (statements, values): (Vec<_>, Vec<_>) =
                chunk.iter().map(|(statement, values)| ((*statement).clone().into(), values)).unzip();
            let mut batch = Batch::new_with_statements(BatchType::Unlogged, statements);
            batch.set_is_idempotent(true);
            cluster.retry(|| cluster.session.batch(&batch, &values)).await?;
        }
        Ok(())
    }
}

fn insert_text(part: &TablePart) -> String {
    let singles = part.columns.iter().filter(|column| column.layout == CellLayout::Single);
    let names: Vec<_> =
        singles.map(|column| column.selector.clone()).chain(quoted_names(part.key())).collect();
    let markers = vec!["?"; names.len()].join(", ");
    format!("INSERT INTO {} ({}) VALUES ({markers}) {USING_TIMES}", part.table_name(), names.join(", "))
}

fn bind<'a>(
    statement: &'a PreparedStatement,
    values: impl IntoIterator<Item = RawParameter>,
    key: &[Bytes],
) -> BoundWrite<'a> {
    (statement, values.into_iter().chain(key.iter().cloned().map(RawParameter::Value)).collect())
}

fn cells_of(row: Option<&TimedRow>, column: usize) -> &[TimedCell] {
    row.map_or(&[], |row| &row.columns[column])
}

fn times(cell: &TimedCell) -> CellTimes {
    (cell.written, cell.expiry)
}

/// Returns the values for [`USING_TIMES`].
fn using((written, expiry): CellTimes) -> impl Iterator<Item = RawParameter> {
    [written.into(), RawParameter::Ttl(expiry)].into_iter()
}

/// Returns the current time as a write time, in microseconds since 1970.
pub(crate) fn current_write_time() -> Result<i64> {
    Ok(std::time::UNIX_EPOCH.elapsed()?.as_micros().try_into()?)
}

/// Changes to the target's list. Both sequences are in the order of the list.
///
/// CQL does not reveal the identity of a list's elements, so writing one that the target already has would duplicate
/// it. The target's list is therefore read first. Dunlin orders a list by write time: prepended elements from the
/// latest to the earliest, and then appended ones from the earliest to the latest.
#[derive(Default)]
struct ListTransfer {
    /// The elements up to this write time are deleted.
    delete_until: Option<i64>,
    prepend: Vec<TimedCell>,
    append: Vec<TimedCell>,
}

impl ListTransfer {
    /// Plans the changes that give the target the source's elements in their order, and keep its later elements.
    /// Write times are preserved if possible; otherwise all elements get the latest of them plus one.
    fn plan(source: &[TimedCell], target: &[TimedCell]) -> ListTransfer {
        let Some(latest) = source.iter().map(|cell| cell.written).max() else {
            return ListTransfer::default();
        };
        let rewritten = latest.saturating_add(1);
        let was_rewritten =
            target.iter().any(|cell| cell.written == rewritten && cell.value == source[0].value);
        if was_rewritten {
            return ListTransfer::default();
        }
        let present: Vec<_> = target.iter().filter(|cell| cell.written <= latest).collect();
        ListTransfer::with_write_times(source, &present).unwrap_or_else(|| ListTransfer {
            delete_until: Some(latest),
            prepend: Vec::new(),
            append: source.iter().map(|cell| TimedCell { written: rewritten, ..cell.clone() }).collect(),
        })
    }

    /// Adds the missing elements, if those that are `present` were appended after them and their order follows from
    /// their write times.
    fn with_write_times(source: &[TimedCell], present: &[&TimedCell]) -> Option<ListTransfer> {
        let (missing, suffix) = source.split_at(source.len().checked_sub(present.len())?);
        let latest_missing = missing.iter().map(|cell| cell.written).max();
        let is_appended = |(a, b): (&TimedCell, &&TimedCell)| {
            a.value == b.value && a.written == b.written && Some(a.written) > latest_missing
        };
        let earliest = (0..missing.len()).min_by_key(|at| missing[*at].written).unwrap_or(0);
        let (prepend, append) = missing.split_at(earliest);
        let is_possible = suffix.iter().zip(present).all(is_appended)
            && prepend.iter().rev().is_sorted_by_key(|cell| cell.written)
            && append.is_sorted_by_key(|cell| cell.written);
        is_possible.then(|| ListTransfer {
            delete_until: None,
            prepend: prepend.to_vec(),
            append: append.to_vec(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists are written as their values, each followed by its write time: `a1 b2`.
    fn plan(source: &str, target: &str) -> String {
        let cell = |text: &str| TimedCell {
            map_key: None,
            value: text[..1].to_owned().into(),
            written: text[1..].parse().unwrap(),
            expiry: None,
        };
        let parse = |list: &str| list.split_whitespace().map(cell).collect::<Vec<_>>();
        let show = |cells: Vec<TimedCell>| {
            cells
                .iter()
                .map(|cell| format!("{}{}", char::from(cell.value[0]), cell.written))
                .collect::<Vec<_>>()
                .join(" ")
        };
        let plan = ListTransfer::plan(&parse(source), &parse(target));
        format!("{:?} [{}] [{}]", plan.delete_until, show(plan.prepend), show(plan.append))
    }

    #[test]
    fn prepends_and_appends_keep_their_write_times() {
        assert_eq!(plan("a5 b3 c1 d1 e4", ""), "None [a5 b3] [c1 d1 e4]");
        assert_eq!(plan("a1 b3", "b3 c9"), "None [] [a1]");
        assert_eq!(plan("a1", "a9"), "None [] [a1]");
        assert_eq!(plan("a1", "b2"), "None [] [a1]");
    }

    #[test]
    fn other_lists_are_rewritten() {
        assert_eq!(plan("a1 b5 c1", ""), "Some(5) [] [a6 b6 c6]");
        assert_eq!(plan("a3 b1", "a3"), "Some(3) [] [a4 b4]");
        assert_eq!(plan("a5", "a1"), "Some(5) [] [a6]");
        assert_eq!(plan("a1", "a1 a1"), "Some(1) [] [a2]");
    }

    #[test]
    fn a_second_copy_changes_nothing() {
        assert_eq!(plan("a3 b1", "a3 b1 c9"), "None [] []");
        assert_eq!(plan("a1 b5 c1", "a6 b6 c6 d9"), "None [] []");
    }
}
