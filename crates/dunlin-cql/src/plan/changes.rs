//! Binding of a validated write: turns its values into one mutation for each partition.

use super::keys::{check_expansion, extend_key};
use super::lookup::Planner;
use super::operand::missing_value;
use super::using::{text, token};
use super::write::{Assignment, PreparedWrite, WriteEffect};
use crate::binds::BoundValue;
use crate::error::{PlanResult, invalid, too_large};
use crate::expression::{Environment, json_row};
use crate::key::{KeyValues, needs_cell, partition_key};
use crate::operation::{PartitionKeys, WriteOperation};
use bytes::Bytes;
use dunlin_types::limits::{KEY_BYTES_MAX, RECORD_BYTES_MAX};
use dunlin_types::mutation::{Cells, Change, ChangeKind, Mutation};
use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::{ROW, STATICS};
use dunlin_types::row::MARKER;
use dunlin_types::schema::{ColumnDef, ColumnId, ColumnKind};
use dunlin_types::{ConflictMode, Durability, Key, Micros, TableDef};
use smallvec::{SmallVec, smallvec};
use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::sync::Arc;

impl PreparedWrite {
    /// Passes the write for each partition to `emit`.
    pub fn bind(
        &self,
        planner: &Planner<'_>,
        values: &[BoundValue],
        environment: &Environment<'_>,
        mut emit: impl FnMut(WriteOperation) -> PlanResult<()>,
    ) -> PlanResult<()> {
        let PreparedWrite { table, using, .. } = self;
        let mut builder = ChangeBuilder {
            table,
            value_bytes_max: planner.session.value_bytes_max,
            timestamp: using.bind_timestamp(values)?,
            ttl_s: using.bind_ttl(table, values)?,
            statics: Cells::new(),
            cells: Cells::new(),
            changes: SmallVec::new(),
        };
        let keys = self.build(&mut builder, values, environment)?;
        let (changes, request) = (builder.changes, using.bind_request(values)?);
        let mut context = token(using.context.as_ref(), "CONTEXT", values)?;
        let durability = using.durability.unwrap_or_else(|| {
            let is_durable = planner.schema.keyspace(&table.keyspace).is_none_or(|def| def.durable_writes);
            if is_durable { Durability::Synced } else { Durability::Buffered }
        });
        for (changes, partition) in repeat_n(changes, keys.len()).zip(keys) {
            check_key_lengths(table, &partition, &changes)?;
            emit(WriteOperation {
                table: Arc::clone(table),
                // If a statement writes both statics and a row, its context is that of the row, which is last.
                contexts: changes.len().checked_sub(1).zip(context.take()).into_iter().collect(),
                mutation: Mutation { partition, changes },
                request,
                consistency: using.consistency.unwrap_or(planner.session.consistency),
                timeout: using.timeout,
                durability,
            })?;
        }
        Ok(())
    }

    /// Adds the statement's changes to `builder`, and returns the partitions that they apply to.
    fn build(
        &self,
        builder: &mut ChangeBuilder<'_>,
        values: &[BoundValue],
        environment: &Environment<'_>,
    ) -> PlanResult<PartitionKeys> {
        let PreparedWrite { table, restrictions, effect, .. } = self;
        let names_rows = restrictions.prefix_length() == table.clustering().len();
        match effect {
            WriteEffect::InsertJson { document, default_unset } => {
                let document = text(Some(document), "JSON", values)?
                    .ok_or_else(|| invalid("the document of INSERT JSON cannot be null or unset"))?;
                return Ok(smallvec![builder.insert_json(&document, *default_unset)?]);
            }
            WriteEffect::Insert(assignments) | WriteEffect::Update(assignments) => {
                if names_rows && matches!(effect, WriteEffect::Insert(_)) {
                    builder.set(MARKER, false, Some(Bytes::new()))?;
                }
                for Assignment { column, is_static, value } in assignments {
                    match value.evaluate(environment)? {
                        BoundValue::Value(value) => builder.set(*column, *is_static, Some(value))?,
                        BoundValue::Null => builder.set(*column, *is_static, None)?,
                        BoundValue::Unset => {}
                    }
                }
                builder.write(&restrictions.prefixes(table, environment)?)?;
            }
            WriteEffect::Delete if names_rows => {
                for row in &restrictions.prefixes(table, environment)? {
                    builder.push(ChangeKind::DeleteRow { row: row_key(table, row)? });
                }
            }
            WriteEffect::Delete if restrictions.restricts_rows() => {
                for range in restrictions.row_ranges(table, environment)? {
                    builder.push(ChangeKind::DeleteRange(range));
                }
            }
            WriteEffect::Delete => builder.push(ChangeKind::DeleteRange(KeyRange::partition())),
        }
        restrictions.partition_keys(table, environment)
    }
}

/// Collects the changes that one statement makes in each of its partitions.
struct ChangeBuilder<'a> {
    table: &'a TableDef,
    value_bytes_max: usize,
    timestamp: Option<Micros>,
    ttl_s: u32,
    statics: Cells,
    cells: Cells,
    changes: SmallVec<[Change; 1]>,
}

impl ChangeBuilder<'_> {
    /// Adds a cell; `None` deletes it. Cells must be added in the order of their column ids.
    ///
    /// The size limit of a row is divided evenly among its columns, so that the row stays within it in
    /// whatever order writes are merged. A record may hold many siblings, so each is limited like one value.
    fn set(&mut self, column: ColumnId, is_static: bool, value: Option<Bytes>) -> PlanResult<()> {
        let (cells, columns) = match is_static {
            true => (&mut self.statics, self.table.statics().len()),
            false => (&mut self.cells, self.table.regulars().len()),
        };
        let length = value.as_ref().map_or(0, Bytes::len);
        let row_bytes_max = match self.table.conflicts {
            ConflictMode::Siblings => self.value_bytes_max,
            ConflictMode::LastWriteWins => RECORD_BYTES_MAX / 2,
        };
        let max = self.value_bytes_max.min(row_bytes_max / columns.max(1));
        if length > max {
            return Err(too_large(format!("value too large: {length} bytes, the maximum is {max}")));
        }
        cells.push((column, value));
        Ok(())
    }

    /// Writes the collected static cells once, and the other cells to the rows with these clustering values.
    fn write(&mut self, rows: &[KeyValues]) -> PlanResult<()> {
        if !self.statics.is_empty() && !rows.is_empty() {
            let cells = std::mem::take(&mut self.statics);
            self.push(ChangeKind::Write { row: Bytes::from_static(&[STATICS]), cells });
        }
        if self.cells.is_empty() {
            return Ok(());
        }
        check_expansion(rows.len(), rows.len() * size_of_val(&self.cells[..]))?;
        for (mut cells, values) in repeat_n(std::mem::take(&mut self.cells), rows.len()).zip(rows) {
            for (column, value) in self.table.clustering().iter().zip(values) {
                if needs_cell(column) && has_value(&cells) {
                    cells.insert(
                        cells.partition_point(|(id, _)| *id < column.id),
                        (column.id, Some(value.clone())),
                    );
                }
            }
            self.push(ChangeKind::Write { row: row_key(self.table, values)?, cells });
        }
        Ok(())
    }

    /// Writes the row of a JSON document, and returns its partition key.
    fn insert_json(&mut self, document: &str, default_unset: bool) -> PlanResult<Key> {
        let table = self.table;
        let omitted = table.columns().iter().filter(|_| !default_unset).map(|column| (column, None));
        let mut row = BTreeMap::new();
        for (column, value) in omitted.chain(json_row(table, document.as_bytes())?) {
            row.insert(column.id, (column.kind, value));
        }
        let mut take = |key: &[ColumnDef]| -> PlanResult<KeyValues> {
            let value = |column: &ColumnDef| {
                row.remove(&column.id).and_then(|(_, value)| value).ok_or_else(|| missing_value(column))
            };
            key.iter().map(value).collect()
        };
        let (partition, clustering) = (take(table.partition_key())?, take(table.clustering())?);
        self.set(MARKER, false, Some(Bytes::new()))?;
        row.into_iter()
            .try_for_each(|(id, (kind, value))| self.set(id, kind == ColumnKind::Static, value))?;
        self.write(&[clustering])?;
        partition_key(table, &partition)
    }

    fn push(&mut self, kind: ChangeKind) {
        let expires = matches!(&kind, ChangeKind::Write { cells, .. } if has_value(cells));
        let ttl_s = if expires { self.ttl_s } else { 0 };
        self.changes.push(Change { kind, timestamp: self.timestamp, ttl_s, context: None });
    }
}

fn has_value(cells: &Cells) -> bool {
    cells.iter().any(|(_, value)| value.is_some())
}

/// Returns the key suffix of the row with these clustering values.
fn row_key(table: &TableDef, values: &[Bytes]) -> PlanResult<Bytes> {
    if table.is_clustered() { extend_key(&[ROW], table.clustering(), values) } else { Ok(Bytes::new()) }
}

/// Checks the lengths of the storage keys now, so that a batch with an oversized key writes nothing.
fn check_key_lengths(table: &TableDef, partition: &Key, changes: &[Change]) -> PlanResult<()> {
    for change in changes.iter().filter(|_| table.is_clustered()) {
        let (ChangeKind::Write { row, .. } | ChangeKind::DeleteRow { row }) = &change.kind else { continue };
        let length = size_of::<u16>() + partition.as_bytes().len() + row.len();
        if length > KEY_BYTES_MAX {
            return Err(too_large(format!(
                "primary key too long: {length} bytes, the maximum is {KEY_BYTES_MAX}"
            )));
        }
    }
    Ok(())
}
