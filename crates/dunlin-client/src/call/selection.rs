//! The value columns that a read selects, and the decoding of their cells.

use super::clauses::joined;
use crate::error::ClientError;
use crate::row::CqlRow;
use crate::schema::{ColumnSchema, TableSchema};
use crate::value::CqlValue;
use dunlin_cql::text::reply::SharedText;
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
            ColumnSelection::Only => Ok(std::slice::from_ref(schema.only_value_column()?).into()),
            ColumnSelection::All => Ok(schema.value_columns().into()),
            ColumnSelection::Named(names) => {
                names.iter().map(|name| schema.value_column(name).cloned()).collect()
            }
        }
    }
}

/// Returns the selectors of `columns`, followed by that of the row's causal context if `with_context` is set and
/// the table has contexts.
pub(super) fn selectors<'c>(
    schema: &TableSchema,
    columns: impl IntoIterator<Item = &'c ColumnSchema>,
    with_context: bool,
) -> String {
    let context = schema.context_column().filter(|_| with_context).map(|column| format!("CONTEXT({column})"));
    let list = joined(columns.into_iter().map(ColumnSchema::to_string).chain(context), ", ");
    // A read without columns still tells whether the row exists.
    if list.is_empty() { joined(schema.primary_key(), ", ") } else { list }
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

pub(super) fn decode_cell(
    column: &ColumnSchema,
    cells: &mut impl Iterator<Item = Option<SharedText>>,
) -> Result<Option<CqlValue>, TypeError> {
    cells.next().flatten().map(|cell| CqlValue::from_cell(&column.ty, cell)).transpose()
}
