//! Rows of tables with several value columns.

use crate::convert::FromCqlValue;
use crate::value::CqlValue;
use dunlin_cql::value::TypeError;
use std::sync::Arc;

/// The cells of one key, by column name. The key itself is not a cell.
///
/// Names are case-sensitive and written without quotes. A column that was created with an unquoted name has
/// that name in lower case.
///
/// # Examples
///
/// ```
/// use dunlin_client::CqlRow;
///
/// let row = CqlRow::new().set("city", "Oslo").set("age", 31).set_null("phone");
/// assert_eq!(row.get("age").and_then(|age| age.as_i64()), Some(31));
/// assert_eq!(row.get("phone"), None);
/// ```
#[derive(Debug, Clone, PartialEq, Default)]
pub struct CqlRow {
    cells: Vec<(Arc<str>, Option<CqlValue>)>,
}

impl CqlRow {
    /// Creates a row without cells.
    pub fn new() -> CqlRow {
        CqlRow::default()
    }

    /// Creates a row from the cells of a reply.
    pub(crate) fn from_cells(cells: Vec<(Arc<str>, Option<CqlValue>)>) -> CqlRow {
        CqlRow { cells }
    }

    /// Sets a column's value, replacing any earlier one.
    #[must_use]
    pub fn set(self, column: &str, value: impl Into<CqlValue>) -> CqlRow {
        self.with_cell(column, Some(value.into()).filter(|value| *value != CqlValue::Null))
    }

    /// Sets a column to null. Writing the row deletes that cell.
    #[must_use]
    pub fn set_null(self, column: &str) -> CqlRow {
        self.with_cell(column, None)
    }

    /// Returns a column's value, or `None` if it is null or not in this row.
    pub fn get(&self, column: &str) -> Option<&CqlValue> {
        self.cells().find(|(name, _)| *name == column)?.1
    }

    /// Converts a column's value to a Rust type. Null converts to `None` or an empty collection.
    ///
    /// # Errors
    ///
    /// Fails if the column is not in this row, or its value does not fit `T`.
    pub fn get_as<T: FromCqlValue>(&self, column: &str) -> Result<T, TypeError> {
        let cell = self.cells().find(|(name, _)| *name == column);
        let (_, value) = cell.ok_or_else(|| TypeError(format!("the row has no column {column}")))?;
        value.unwrap_or(&CqlValue::Null).to().map_err(|error| TypeError(format!("{column}: {error}")))
    }

    /// Returns each column's name and value, in the order in which they were set or selected. `None` is null.
    pub fn cells(&self) -> impl Iterator<Item = (&str, Option<&CqlValue>)> {
        self.cells.iter().map(|(name, value)| (&**name, value.as_ref()))
    }

    fn with_cell(mut self, column: &str, value: Option<CqlValue>) -> CqlRow {
        match self.cells.iter_mut().find(|(name, _)| **name == *column) {
            Some((_, cell)) => *cell = value,
            None => self.cells.push((column.into(), value)),
        }
        self
    }
}
