//! Planning of writes to multi-column tables: converts literals to cells.

use super::error::{PlanResult, invalid};
use super::lookup::{Planner, unknown_column, value_column};
use crate::binds::BoundValue;
use crate::literal::Literal;
use crate::name::Quoted;
use bytes::Bytes;
use dunlin_types::TableDef;
use dunlin_types::row::{MARKER, Row};
use dunlin_types::schema::ColumnType;
use std::collections::BTreeMap;

/// Splits the columns of an `INSERT`, which may be in any order, into the key and the other cells.
pub(super) fn key_and_cells(
    table: &TableDef,
    cells: Vec<(String, Literal)>,
) -> PlanResult<(Literal, Vec<(String, Literal)>)> {
    let (mut keys, cells): (Vec<_>, Vec<_>) =
        cells.into_iter().partition(|(column, _)| *column == table.partition_key()[0].name);
    if let Some((column, _)) =
        cells.iter().find(|(column, _)| super::lookup::find_value_column(table, column).is_none())
    {
        return Err(unknown_column(table, column));
    }
    match (keys.pop(), keys.is_empty()) {
        (Some((_, key)), true) => Ok((key, cells)),
        (Some(_), false) => Err(invalid(format!(
            "column {} is specified more than once",
            Quoted(&table.partition_key()[0].name)
        ))),
        (None, _) => Err(invalid(format!(
            "INSERT must include the key column {}",
            Quoted(&table.partition_key()[0].name)
        ))),
    }
}

/// Returns whether the empty byte string is a valid value of this type.
fn allows_empty(value_type: &ColumnType) -> bool {
    matches!(value_type, ColumnType::Text | ColumnType::Ascii | ColumnType::Blob)
}

impl Planner<'_> {
    /// Encodes a write to some cells of a row. Null deletes a cell, and an unset bound value leaves it
    /// unchanged. `with_marker` writes the row marker, so that the row exists even without cells.
    ///
    /// The value size limit is divided evenly among the columns, so a row never exceeds it, in whatever order
    /// writes are merged.
    ///
    /// # Errors
    ///
    /// Fails if a column is unknown or repeated, or if a value has the wrong type or is too large.
    pub fn row(
        &self,
        table: &TableDef,
        cells: Vec<(String, Literal)>,
        with_marker: bool,
    ) -> PlanResult<Bytes> {
        let columns = table.regulars().len().max(1);
        let cell_max = self.session.value_bytes_max / columns;
        let mut written: BTreeMap<u16, Option<Bytes>> = BTreeMap::new();
        if with_marker {
            written.insert(MARKER, Some(Bytes::new()));
        }
        for (column, literal) in cells {
            let (number, value_type) = value_column(table, &column)?;
            let cell = match literal {
                Literal::Bound(BoundValue::Unset) => continue,
                Literal::Null => None,
                // Cassandra allows an empty value for every type, and drivers read it as null. gocql sends it
                // for a time that was never set.
                Literal::Bound(BoundValue::Value(bytes)) if bytes.is_empty() && !allows_empty(value_type) => {
                    None
                }
                literal => Some(self.encode_column(&column, value_type, literal, cell_max)?),
            };
            if written.insert(number, cell).is_some() {
                return Err(invalid(format!("column {} is specified more than once", Quoted(&column))));
            }
        }
        Ok(Row::encode_write(written.into_iter()))
    }
}
