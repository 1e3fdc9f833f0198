//! The rows that a failed condition returns, in the shape that Cassandra gives them.
//!
//! The proposer encodes them, and receipts store that encoding. Each row is its key suffix, the id and value of each
//! column that is not null, and a zero. Ids keep it valid in any schema.

use super::statement::CasStatement;
use super::stored::StoredRows;
use crate::error::QueryError;
use crate::result::ConditionResult;
use crate::select::row::{LiveCells, corrupt_record};
use bytes::Bytes;
use dunlin_planner::value::key::{clustering_values, partition_values};
use dunlin_planner::{ResultCells, ResultColumn};
use dunlin_types::codec::{ByteReader, DecodeError, put_bytes, put_varint};
use dunlin_types::mutation::ChangeKind;
use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::{STATICS, is_row};
use dunlin_types::schema::{ColumnDef, ColumnId, ColumnKind, ColumnType, MARKER};
use dunlin_types::{Key, Micros, TableDef};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Ends the values of a row. No column has this id.
const END_OF_ROW: u64 = 0;

/// Encodes every live row that has a condition. If there is none, encodes the static row if the statement uses it.
pub(super) fn encode(stored: &StoredRows<'_>, statement: &CasStatement) -> Result<Bytes, QueryError> {
    let conditions = statement.conditions.iter().map(|(_, condition)| condition.columns());
    // A condition without columns, such as `IF NOT EXISTS`, shows the whole row.
    let shows_all = conditions.clone().any(<[_]>::is_empty);
    let tested: BTreeSet<ColumnId> = conditions.flatten().map(|condition| condition.column).collect();
    let is_shown = |column: &&ColumnDef| shows_all || column.kind.is_key() || tested.contains(&column.id);
    let columns: Vec<_> = stored.table.columns().iter().filter(is_shown).collect();

    let statics = stored.versions(&[STATICS])?;
    let nulls = [LiveCells::default()];
    let mut encoder = ResultEncoder {
        stored,
        columns,
        statics: if statics.is_empty() { &nulls } else { &statics },
        out: Vec::new(),
    };

    let rows = statement.conditions.iter().map(|(suffix, _)| suffix).filter(|suffix| suffix[..] != [STATICS]);
    for suffix in rows.chain(first_row(stored, statement)?) {
        encoder.put_row(suffix, &stored.versions(suffix)?)?;
    }

    let is_used =
        |cells: &LiveCells| statement.writes_statics || tested.iter().any(|id| cells.get(*id).is_some());
    if encoder.out.is_empty() && statics.iter().any(is_used) {
        encoder.put_row(&[STATICS], &nulls)?;
    }
    Ok(encoder.out.into())
}

/// Returns the row that is shown if all conditions are on static columns. As in Cassandra, a statement that changes
/// no rows sees only those that have a row marker.
fn first_row<'a>(stored: &StoredRows<'a>, statement: &CasStatement) -> Result<Option<&'a Bytes>, QueryError> {
    if !statement.tests_only_statics() {
        return Ok(None);
    }
    let changes_rows = statement.changes.iter().any(|(kind, _)| match kind {
        ChangeKind::Write { row, .. } | ChangeKind::DeleteRow { row } => is_row(row),
        ChangeKind::DeleteRange(range) => *range != KeyRange::partition(),
    });
    for suffix in stored.suffixes() {
        if !stored.versions(suffix)?.is_empty()
            && (changes_rows || stored.combined(suffix)?.cell(MARKER, stored.now).is_some())
        {
            return Ok(Some(suffix));
        }
    }
    Ok(None)
}

struct ResultEncoder<'a> {
    stored: &'a StoredRows<'a>,
    columns: Vec<&'a ColumnDef>,
    /// Siblings of the static row; at least one.
    statics: &'a [LiveCells],
    out: Vec<u8>,
}

impl ResultEncoder<'_> {
    /// Appends each distinct combination of a sibling of the row with one of the static row.
    fn put_row(&mut self, suffix: &[u8], versions: &[LiveCells]) -> Result<(), QueryError> {
        let mut distinct = BTreeSet::new();
        for cells in versions {
            for statics in self.statics {
                self.stored.charge(suffix.len())?;
                let mut row = Vec::new();
                put_bytes(&mut row, suffix);
                for column in &self.columns {
                    let cells = if column.kind == ColumnKind::Static { statics } else { cells };
                    if let Some(value) = self.stored.value(cells, column)? {
                        put_varint(&mut row, column.id.into());
                        put_bytes(&mut row, &value);
                    }
                }
                put_varint(&mut row, END_OF_ROW);
                distinct.insert(row);
            }
        }
        for row in &distinct {
            self.out.extend_from_slice(row);
        }
        Ok(())
    }
}

/// Returns the result that has only the column `[applied]`, which is true if there is a write time.
pub(super) fn outcome_only(table: &Arc<TableDef>, written: Option<Micros>) -> ConditionResult {
    let mut cells = ResultCells::default();
    put_applied(&mut cells, written.is_some());
    let columns = vec![ResultColumn::new("[applied]", ColumnType::Boolean)];
    ConditionResult { table: Arc::clone(table), written, version: None, columns, cells }
}

fn put_applied(cells: &mut ResultCells, is_applied: bool) {
    cells.push(Some(&[is_applied.into()]));
}

/// Returns the result of a failed condition, with `columns` of the encoded rows if there are any.
pub(super) fn decode(
    table: &Arc<TableDef>,
    partition: &Key,
    columns: &[&ColumnDef],
    encoded: &Bytes,
) -> Result<ConditionResult, QueryError> {
    let mut result = outcome_only(table, None);
    if encoded.is_empty() {
        return Ok(result);
    }

    result.columns.extend(columns.iter().map(|column| ResultColumn::new(&column.name, column.ty.clone())));
    result.cells = ResultCells::default();

    let mut reader = ByteReader::new(encoded);
    let partition = partition_values(table, partition.bytes())?;
    while reader.remaining() > 0 {
        let (suffix, mut values) = read_row(&mut reader).map_err(corrupt_record)?;
        let clustering = is_row(&suffix).then(|| clustering_values(table, &suffix)).transpose()?;
        for (column, value) in
            table.primary_key().iter().zip(partition.iter().chain(clustering.iter().flatten()))
        {
            // A cell has the written form of a clustering value, if the key loses it.
            values.entry(column.id.into()).or_insert_with(|| value.clone());
        }

        put_applied(&mut result.cells, false);
        for column in columns {
            result.cells.push(values.remove(&u64::from(column.id)).as_deref());
        }
    }
    Ok(result)
}

fn read_row(reader: &mut ByteReader<'_>) -> Result<(Bytes, BTreeMap<u64, Bytes>), DecodeError> {
    let suffix = reader.bytes("key suffix")?;
    let mut values = BTreeMap::new();
    loop {
        match reader.varint("column id")? {
            END_OF_ROW => return Ok((suffix, values)),
            column => values.insert(column, reader.bytes("value")?),
        };
    }
}
