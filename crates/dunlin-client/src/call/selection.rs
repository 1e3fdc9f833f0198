//! The value columns that a read selects, and the decoding of their cells.

use crate::error::ClientError;
use crate::row::CqlRow;
use crate::schema::{ColumnSchema, TableSchema};
use crate::value::CqlValue;
use dunlin_cql::reply::SharedText;
use dunlin_cql::statement::SelectItem;
use dunlin_cql::value::TypeError;
use std::borrow::Cow;

/// The remaining cells of one row of a reply.
pub(super) type ReplyCells = std::vec::IntoIter<Option<SharedText>>;

/// Consumes one cell per column and builds a result from them; `None` skips the row.
pub(super) type DecodeCells<T> = fn(&[ColumnSchema], &mut ReplyCells) -> Result<Option<T>, TypeError>;

/// The value columns that a read returns.
#[derive(Debug, Clone)]
pub(super) enum ColumnSelection {
    /// The value column of a table that has exactly one.
    Only,
    All,
    Named(Vec<String>),
}

impl ColumnSelection {
    pub(super) fn named<S: Into<String>>(names: impl IntoIterator<Item = S>) -> ColumnSelection {
        ColumnSelection::Named(names.into_iter().map(Into::into).collect())
    }

    /// Looks up the selected columns in the table's schema.
    pub(super) fn resolve<'s>(
        &self,
        schema: &'s TableSchema,
    ) -> Result<Cow<'s, [ColumnSchema]>, ClientError> {
        match self {
            ColumnSelection::Only => Ok(std::slice::from_ref(schema.only_column()?).into()),
            ColumnSelection::All => Ok(schema.values.as_slice().into()),
            ColumnSelection::Named(names) => names.iter().map(|name| schema.column(name).cloned()).collect(),
        }
    }
}

/// Returns the `SELECT` items for these columns.
pub(super) fn column_items(columns: &[ColumnSchema]) -> impl Iterator<Item = SelectItem> {
    columns.iter().map(|column| SelectItem::Column(column.name.as_ref().to_owned()))
}

/// Returns the `SELECT` item for a key's causal context, if the table has contexts.
pub(super) fn context_item(schema: &TableSchema) -> Option<SelectItem> {
    schema.context_column().map(|column| SelectItem::Context(column.name.as_ref().to_owned()))
}

/// Decodes the cell of [`ColumnSelection::Only`], skipping a null.
pub(super) fn decode_value(
    columns: &[ColumnSchema],
    cells: &mut ReplyCells,
) -> Result<Option<CqlValue>, TypeError> {
    columns.first().map_or(Ok(None), |column| decode_cell(column, cells))
}

/// Decodes one cell per column into a row.
pub(super) fn decode_row(
    columns: &[ColumnSchema],
    cells: &mut ReplyCells,
) -> Result<Option<CqlRow>, TypeError> {
    let cells = columns.iter().map(|column| Ok((column.name.clone(), decode_cell(column, cells)?)));
    Ok(Some(CqlRow::from_cells(cells.collect::<Result<_, TypeError>>()?)))
}

fn decode_cell(column: &ColumnSchema, cells: &mut ReplyCells) -> Result<Option<CqlValue>, TypeError> {
    cells.next().flatten().map(|cell| CqlValue::from_cell(&column.value_type, cell)).transpose()
}
