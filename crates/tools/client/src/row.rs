//! Rows, and primary keys of one or several columns.

use crate::convert::FromCqlValue;
use crate::value::CqlValue;
use dunlin_cql::value::TypeError;
use std::fmt;
use std::ops::Deref;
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

/// The values of a primary key, or of its first columns: the partition key, then the clustering columns.
///
/// Convert it from a single value or a tuple, or collect it from values. It dereferences to a slice of its
/// values, and [`fmt::Display`] separates them by colons.
///
/// The outermost tuple always lists the columns, so the key of one `tuple` column is written `((1, 2),)`.
///
/// # Examples
///
/// ```
/// use dunlin_client::CqlKey;
///
/// let key = CqlKey::from(("lobby", 7));
/// assert_eq!(key[1].as_i64(), Some(7));
/// assert_eq!(key.to_string(), "lobby:7");
/// ```
#[derive(Debug, Clone, PartialEq, Default)]
pub struct CqlKey(Vec<CqlValue>);

impl CqlKey {
    /// Returns whether two keys that were read from one table name the same row. Unlike with `==`, NaN is the same as
    /// itself, and 0.0 differs from -0.0.
    pub fn is_same_row(&self, other: &CqlKey) -> bool {
        self.iter().map(CqlValue::to_string).eq(other.iter().map(CqlValue::to_string))
    }
}

impl Deref for CqlKey {
    type Target = [CqlValue];

    fn deref(&self) -> &[CqlValue] {
        &self.0
    }
}

impl fmt::Display for CqlKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&dunlin_cql::text::cell_text::join_key(self.iter().map(CqlValue::to_string), self.len()))
    }
}

impl FromIterator<CqlValue> for CqlKey {
    fn from_iter<I: IntoIterator<Item = CqlValue>>(values: I) -> CqlKey {
        CqlKey(values.into_iter().collect())
    }
}

impl<T: Into<CqlValue>> From<T> for CqlKey {
    fn from(value: T) -> CqlKey {
        match value.into() {
            CqlValue::Tuple(values) => CqlKey(values),
            value => CqlKey(vec![value]),
        }
    }
}

impl From<&CqlKey> for CqlKey {
    fn from(key: &CqlKey) -> CqlKey {
        key.clone()
    }
}
