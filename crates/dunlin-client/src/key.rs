//! Primary keys of one or several columns.

use crate::value::CqlValue;
use std::fmt;
use std::ops::Deref;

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

impl Deref for CqlKey {
    type Target = [CqlValue];

    fn deref(&self) -> &[CqlValue] {
        &self.0
    }
}

impl fmt::Display for CqlKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&dunlin_cql::key_text::join(self.iter().map(CqlValue::to_string), self.len()))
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
