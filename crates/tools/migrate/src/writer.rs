//! Writes rows to the target, with the write time and expiry of each cell.

use crate::connection::{InvalidRequest, RawParameter};
use crate::part::{CellLayout, PartColumn, RowVersions, TablePart, TimedCell, TimedRow, quoted_names};
use crate::reader::PartReader;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use dunlin_types::display::listed;
use scylla::statement::batch::{Batch, BatchType};
use scylla::statement::prepared::PreparedStatement;
use std::collections::BTreeMap;
use std::iter::{once, repeat_n};
use std::time::Instant;

/// Limits of one batch, below those of the server.
const BATCH_STATEMENTS_MAX: usize = 4096;
const BATCH_VALUES_MAX: usize = 200_000;
/// Write time of a row without cells. Deletions must win over it, and time 0 would never be purged.
const KEY_ONLY_WRITE_TIME: i64 = 1;

/// Write time and expiry.
type CellTimes = (i64, Option<Instant>);
pub(crate) type BoundWrite<'a, S> = (&'a S, Vec<RawParameter>);

/// The statements that change one list or counter.
enum ColumnStatements<S> {
    List { delete: S, prepend: S, append: S },
    Counter { delete: S, add: S },
}

/// The statements that write a table part, prepared by the target or by the local planner.
pub(crate) struct PartStatements<'a, S> {
    part: &'a TablePart,
    /// Sets the row marker and the single-cell columns. Counters have no marker, and nor have static rows, which need
    /// this statement only to start a sibling.
    insert: Option<S>,
    /// Sets the cells of all columns but lists and counters.
    update: Option<S>,
    /// Deletes a row that has no counters, up to a write time or as far as a context has seen it.
    delete: Option<S>,
    by_column: BTreeMap<usize, ColumnStatements<S>>,
}

impl<'a, S> PartStatements<'a, S> {
    pub async fn prepare(part: &'a TablePart, prepare: impl AsyncFn(String) -> Result<S>) -> Result<Self> {
        let mut by_column = BTreeMap::new();
        let table = part.table_name();
        let key = part.where_key();
        let update = |using: &str, set: String| prepare(format!("UPDATE {table} {using} SET {set} {key}"));
        let delete = |using: &str, what: &str| prepare(format!("DELETE {what} FROM {table} {using} {key}"));

        // A batch forms one sibling, which supersedes the contexts of all its statements. Only the insertion has one.
        let (inserting, updating, deleting) = if part.keeps_siblings() {
            (
                "USING REQUEST ? AND TTL ? AND CONTEXT ?",
                "USING REQUEST ? AND TTL ? AND CONTEXT ''",
                "USING CONTEXT ?",
            )
        } else {
            ("USING TIMESTAMP ? AND TTL ?", "USING TIMESTAMP ? AND TTL ?", "USING TIMESTAMP ?")
        };

        let mut assignments = Vec::new();
        for (at, PartColumn { selector: name, layout, .. }) in part.columns.iter().enumerate() {
            let add = format!("{name} = {name} + ?");
            match layout {
                CellLayout::Single | CellLayout::Field => assignments.push(format!("{name} = ?")),
                CellLayout::SetOrMap => assignments.push(add),
                CellLayout::List => {
                    let delete = delete(deleting, name).await?;
                    let prepend = update(updating, format!("{name} = ? + {name}")).await?;
                    let append = update(updating, add).await?;
                    by_column.insert(at, ColumnStatements::List { delete, prepend, append });
                }
                CellLayout::Counter => {
                    let delete = delete("", name).await?;
                    let add = update("USING REQUEST ?", add).await?;
                    by_column.insert(at, ColumnStatements::Counter { delete, add });
                }
            }
        }

        let mut statements = PartStatements { part, insert: None, update: None, delete: None, by_column };
        if part.table.has_counters() {
            return Ok(statements);
        }
        if !part.is_static || part.keeps_siblings() {
            statements.insert = Some(prepare(format!("{} {inserting}", insert_text(part))).await?);
        }
        if !assignments.is_empty() {
            statements.update = Some(update(updating, assignments.join(", ")).await?);
        }

        // Only a deletion of cells can name a static row, or one with a short key.
        let deleted = if part.is_static || part.table.is_compact { part.values() } else { &[] };
        statements.delete = Some(delete(deleting, &quoted_names(deleted).join(", ")).await?);
        Ok(statements)
    }

    /// Binds `values` and then a key. The columns that a short key of a compact table lacks are unset.
    fn bind<'s>(
        &self,
        statement: &'s S,
        values: impl IntoIterator<Item = RawParameter>,
        key: &[Bytes],
    ) -> BoundWrite<'s, S> {
        let key = (0..self.part.key().len())
            .map(|at| key.get(at).cloned().map_or(RawParameter::Unset, RawParameter::Value));
        (statement, values.into_iter().chain(key).collect())
    }

    /// Returns the values that give cells their version and their TTL.
    fn using(&self, (written, expiry): CellTimes) -> impl Iterator<Item = RawParameter> + use<S> {
        let version = if self.part.keeps_siblings() { RawParameter::request_id() } else { written.into() };
        [version, RawParameter::Ttl(expiry)].into_iter()
    }

    /// Returns the batches that copy a version of a row to a target that lacks it. Counters can have any value, so for
    /// them only a statement with the key is returned. Fails like [`Self::sibling_batch`].
    pub fn copy_batches(&self, row: &TimedRow) -> Result<Vec<Vec<BoundWrite<'_, S>>>> {
        if self.part.keeps_siblings() {
            return Ok(vec![self.sibling_batch(row, Bytes::new())?]);
        }
        let columns = self.by_column.iter().map(|(&at, statements)| match statements {
            ColumnStatements::List { .. } => self.list_writes(row, at, &[]),
            ColumnStatements::Counter { delete, .. } => vec![self.bind(delete, [], &row.key)],
        });
        Ok(once(self.cell_writes(row, KEY_ONLY_WRITE_TIME)).chain(columns).flat_map(into_batches).collect())
    }

    /// Returns the batch that writes a whole row as one sibling, and supersedes what `context` has seen.
    ///
    /// Fails with [`InvalidRequest`] if the row has more TTLs than a batch has statements.
    pub fn sibling_batch(&self, row: &TimedRow, context: Bytes) -> Result<Vec<BoundWrite<'_, S>>> {
        // The target assigns the write time, so only their expiries separate the cells.
        let mut row = row.clone();
        for cell in row.columns.iter_mut().flatten() {
            cell.written = 0;
        }
        let mut writes = self.cell_writes(&row, 0);
        writes[0].1.push(RawParameter::Value(context));
        writes.extend(self.by_column.keys().flat_map(|at| self.list_writes(&row, *at, &[])));

        let (length, length_max) = (writes.len(), batch_length(writes.iter()));
        ensure!(
            length <= length_max,
            InvalidRequest(format!(
                "its TTLs need {length} statements, but a sibling is written by at most {length_max}: \
                 in the source, give its cells fewer different TTLs"
            ))
        );
        Ok(writes)
    }

    /// Returns the statement that deletes a row up to a write time, or the siblings that a context has seen.
    pub fn deletion(&self, key: &[Bytes], until: RawParameter) -> Vec<BoundWrite<'_, S>> {
        Vec::from_iter(self.delete.as_ref().map(|delete| self.bind(delete, [until], key)))
    }

    /// Returns the statements that add a row's list to the elements that are `present` on the target.
    fn list_writes(&self, row: &TimedRow, at: usize, present: &[TimedCell]) -> Vec<BoundWrite<'_, S>> {
        let Some(ColumnStatements::List { delete, prepend, append }) = self.by_column.get(&at) else {
            return Vec::new();
        };
        let plan = ListTransfer::plan(&row.columns[at], present);
        let add = |statement, run: &[TimedCell]| {
            let value = RawParameter::Value(self.part.columns[at].join(run.iter()));
            self.bind(statement, self.using(times(&run[0])).chain([value]), &row.key)
        };
        let same_times = |a: &TimedCell, b: &TimedCell| times(a) == times(b);
        let mut writes =
            Vec::from_iter(plan.delete_until.map(|time| self.bind(delete, [time.into()], &row.key)));
        writes.extend(plan.prepend.chunk_by(same_times).rev().map(|run| add(prepend, run)));
        writes.extend(plan.append.chunk_by(same_times).map(|run| add(append, run)));
        writes
    }

    /// Returns the statements that delete what was written until `time`, and write `row` just after it. Each group
    /// is sent by itself.
    ///
    /// If they fit in one batch, they are one group, so that nothing is deleted if a write is rejected. Otherwise
    /// each list is a group, because its order is kept only within a batch, and the deletion is the last.
    fn replacement(&self, key: &[Bytes], row: Option<TimedRow>, time: i64) -> Vec<Vec<BoundWrite<'_, S>>> {
        let deletion = self.deletion(key, time.into());
        let Some(mut row) = row else { return vec![deletion] };
        let written = time.saturating_add(1);
        for cell in row.columns.iter_mut().flatten() {
            cell.written = written;
        }
        let mut groups = vec![self.cell_writes(&row, written)];
        groups.extend(self.by_column.keys().map(|at| self.list_writes(&row, *at, &[])));
        groups.push(deletion);
        if groups.iter().flatten().count() <= batch_length(groups.iter().flatten()) {
            return vec![groups.into_iter().flatten().collect()];
        }
        groups
    }

    /// Returns a statement for each combination of write time and expiry, outside lists and counters.
    ///
    /// CQL does not reveal the row marker. It gets the times of the oldest cell, which most likely came from the
    /// `INSERT`, unless the source says that the row outlives its cells. A row without cells is written at `marker_time`.
    fn cell_writes(&self, row: &TimedRow, marker_time: i64) -> Vec<BoundWrite<'_, S>> {
        let part = self.part;
        let columns = || part.columns.iter().enumerate().filter(|(at, _)| !self.by_column.contains_key(at));
        let mut groups: BTreeMap<CellTimes, BTreeMap<usize, Vec<&TimedCell>>> = BTreeMap::new();
        for (at, _) in columns() {
            for cell in &row.columns[at] {
                groups.entry(times(cell)).or_default().entry(at).or_default().push(cell);
            }
        }

        let value = |column: &PartColumn, cells: Option<Vec<&TimedCell>>| {
            cells.map(|cells| RawParameter::Value(column.join(cells.into_iter())))
        };
        let mut writes = Vec::new();
        if let Some(insert) = &self.insert {
            let oldest = row.cells().map(times).min();
            let (written, expiry) =
                oldest.unwrap_or_else(|| (marker_time, part.default_expiry(Instant::now())));
            let marker = (written, row.marker_expiry().unwrap_or(expiry));
            let group = groups.entry(marker).or_default();
            let singles = columns().filter(|(_, column)| column.layout == CellLayout::Single);
            let absent = if part.keeps_siblings() { RawParameter::Null } else { RawParameter::Unset };
            let values =
                singles.map(|(at, column)| value(column, group.remove(&at)).unwrap_or(absent.clone()));
            let (_, mut values) = self.bind(insert, values, &row.key);
            values.extend(self.using(marker));
            writes.push((insert, values));
        }

        for (times, mut group) in groups.into_iter().filter(|(_, group)| !group.is_empty()) {
            let values =
                columns().map(|(at, column)| value(column, group.remove(&at)).unwrap_or(RawParameter::Unset));
            let values = self.using(times).chain(values);
            writes.extend(self.update.as_ref().map(|update| self.bind(update, values, &row.key)));
        }
        writes
    }
}

pub(crate) struct PartWriter<'a> {
    pub target: &'a PartReader<'a>,
    pub statements: PartStatements<'a, PreparedStatement>,
}

impl<'a> PartWriter<'a> {
    pub async fn prepare(target: &'a PartReader<'a>) -> Result<PartWriter<'a>> {
        let prepare = async |text: String| target.cluster.prepare(&text).await;
        Ok(PartWriter { target, statements: PartStatements::prepare(target.part, prepare).await? })
    }

    /// Merges a row of the source into the target, where later writes and deletions win. It can be repeated. Returns
    /// `false` if it has left a counter or a row with siblings alone, because that already has another value.
    pub async fn merge(&self, row: &RowVersions) -> Result<bool> {
        match &row.versions[..] {
            [row] if !self.target.part.keeps_siblings() => {
                self.send(self.statements.cell_writes(row, KEY_ONLY_WRITE_TIME)).await?;
                self.merge_lists_and_counters(row).await
            }
            _ => self.merge_siblings(row).await,
        }
    }

    /// Replaces the target's row `present` by `row`, or deletes it. Writes after `time` (microseconds) stay, and
    /// so do siblings that `present` lacks.
    pub async fn replace(
        &self,
        key: &[Bytes],
        row: Option<RowVersions>,
        present: Option<&RowVersions>,
        time: i64,
    ) -> Result<()> {
        if self.target.part.keeps_siblings() {
            return self.replace_siblings(key, row.as_ref(), present).await;
        }
        if self.target.part.table.has_counters() {
            for at in self.statements.by_column.keys() {
                self.set_counter(key, *at, cells_of(row.as_ref(), *at), cells_of(present, *at)).await?;
            }
            return Ok(());
        }
        let cells = present.into_iter().flat_map(RowVersions::cells);
        let time = cells.map(|cell| cell.written).fold(time, i64::max);
        for writes in self.statements.replacement(key, row.and_then(|mut row| row.versions.pop()), time) {
            self.send(writes).await?;
        }
        Ok(())
    }

    async fn merge_lists_and_counters(&self, row: &TimedRow) -> Result<bool> {
        if self.statements.by_column.keys().all(|at| row.columns[*at].is_empty()) {
            return Ok(true);
        }
        let present = self.target.get(&row.key).await?;
        let mut is_complete = true;
        for (&at, statements) in &self.statements.by_column {
            let cells = &row.columns[at];
            let present = cells_of(present.as_ref(), at);
            if matches!(statements, ColumnStatements::List { .. }) {
                self.send(self.statements.list_writes(row, at, present)).await?;
            } else if let Some(present) = present.first() {
                is_complete &= cells.iter().all(|cell| cell.value == present.value);
            } else {
                self.set_counter(&row.key, at, cells, present).await?;
            }
        }
        Ok(is_complete)
    }

    /// Adds the difference to a counter. With Paxos, the request id makes a retry count once.
    async fn set_counter(
        &self,
        key: &[Bytes],
        at: usize,
        wanted: &[TimedCell],
        present: &[TimedCell],
    ) -> Result<()> {
        let Some(ColumnStatements::Counter { delete, add }) = self.statements.by_column.get(&at) else {
            return Ok(());
        };
        let count = |cells: &[TimedCell]| {
            cells.first().map(|cell| cell.value[..].try_into().map(i64::from_be_bytes)).transpose()
        };

        let write = match (count(wanted)?, count(present)?) {
            (wanted, present) if wanted == present => return Ok(()),
            (None, _) => self.statements.bind(delete, [], key),
            (Some(wanted), present) => {
                let difference = wanted.checked_sub(present.unwrap_or(0)).with_context(|| {
                    format!(
                        "the difference overflows: delete the counter where {}",
                        self.target.part.key_text(key)
                    )
                })?;
                self.statements.bind(add, [RawParameter::request_id(), difference.into()], key)
            }
        };
        if self.target.part.table.has_available_counters() {
            return self.target.cluster.execute_at_most_once(write.0, write.1).await;
        }
        self.send(vec![write]).await
    }

    /// Executes statements on one row, in as few batches as possible.
    pub async fn send(&self, writes: Vec<BoundWrite<'_, PreparedStatement>>) -> Result<()> {
        let cluster = self.target.cluster;
        for chunk in into_batches(writes) {
            if let [(statement, values)] = &chunk[..] {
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

/// Returns how many of these statements fit in a batch.
fn batch_length<'a, 'b: 'a, S: 'b>(writes: impl Iterator<Item = &'a BoundWrite<'b, S>>) -> usize {
    let width = writes.map(|(_, values)| values.len()).fold(1, usize::max);
    (BATCH_VALUES_MAX / width).clamp(1, BATCH_STATEMENTS_MAX)
}

fn into_batches<S>(writes: Vec<BoundWrite<'_, S>>) -> Vec<Vec<BoundWrite<'_, S>>> {
    let length = batch_length(writes.iter());
    let count = writes.len().div_ceil(length);
    let mut writes = writes.into_iter();
    (0..count).map(|_| writes.by_ref().take(length).collect()).collect()
}

/// Returns an `INSERT` of the single-cell columns. For a sibling it also clears all others, so that it is a whole row
/// which takes nothing from the other siblings.
fn insert_text(part: &TablePart) -> String {
    let singles = part.columns.iter().filter(|column| column.layout == CellLayout::Single);
    let names: Vec<_> =
        singles.map(|column| column.selector.clone()).chain(quoted_names(part.key())).collect();
    let cleared = part.values().iter().filter(|column| column.is_multi_cell && part.keeps_siblings());
    let cleared = quoted_names(&cleared.cloned().collect::<Vec<_>>());
    let values = listed(repeat_n("?", names.len()).chain(repeat_n("null", cleared.len())));
    format!("INSERT INTO {} ({}) VALUES ({values})", part.table_name(), listed(names.iter().chain(&cleared)))
}

/// Returns the cells of a column in a last-write-wins table.
fn cells_of(row: Option<&RowVersions>, column: usize) -> &[TimedCell] {
    row.and_then(|row| row.versions.first()).map_or(&[], |row| &row.columns[column])
}

fn times(cell: &TimedCell) -> CellTimes {
    (cell.written, cell.expiry)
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
    use dunlin_types::schema::{ColumnKind, ColumnType, Columns};
    use dunlin_types::{ConflictMode, TableDef, TableId};
    use futures::FutureExt;
    use std::time::Duration;

    #[test]
    fn a_repair_is_one_batch_if_it_fits_and_otherwise_keeps_lists_apart() {
        let columns = Columns::new([("k".to_owned(), ColumnType::Text, ColumnKind::PartitionKey)]);
        let table = TableDef::new(TableId(1), "ks", "t", columns.unwrap(), ConflictMode::LastWriteWins);
        let ty = ColumnType::list(ColumnType::Text);
        let list = PartColumn { selector: "l".into(), ty, layout: CellLayout::List, has_times: true };
        let part = TablePart { table, is_static: false, columns: vec![list] };
        let statements = PartStatements::prepare(&part, async |text: String| Ok(text));
        let statements = statements.now_or_never().unwrap().unwrap();
        let now = Instant::now();
        for (elements, lengths) in [(1, &[3][..]), (4095, &[1, 4095, 1])] {
            let cell = |seconds| TimedCell {
                map_key: None,
                value: "a".into(),
                written: 1,
                expiry: Some(now + Duration::from_secs(seconds)),
            };
            let key = [Bytes::from("k")];
            let row = TimedRow {
                key: key.to_vec(),
                columns: vec![(0..elements).map(cell).collect()],
                expiry: None,
            };
            let groups = statements.replacement(&key, Some(row), 7);
            assert!(groups.iter().flatten().next_back().unwrap().0.starts_with("DELETE"));
            assert_eq!(Vec::from_iter(groups.iter().map(Vec::len)), lengths);
        }
    }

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
