//! The conditions of `IF` with their bound values, and their evaluation.
//!
//! These types are sent between nodes: append new variants, and change no existing one.

use crate::expression::filter::{entries, items, matches};
use crate::value::key::compare;
use crate::value::nested::{element_type, split};
use bytes::Bytes;
use dunlin_types::filter::ValueTest;
use dunlin_types::schema::{ColumnId, ColumnType};
use serde::{Deserialize, Serialize};

/// Condition of a statement or batch on one row, or on the static row.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum RowCondition {
    /// The row is absent, deleted or expired.
    NotExists,
    /// The row has a live cell or row marker.
    Exists,
    /// All of these hold. Every column of a missing row is null.
    Columns(Vec<ColumnCondition>),
}

/// Condition on a static or regular column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ColumnCondition {
    /// Column to test.
    pub column: ColumnId,
    pub(crate) part: TestedPart,
    /// Test of a value that is not null.
    pub(crate) test: ValueTest,
    /// Outcome of the test for null.
    pub(crate) accepts_null: bool,
    /// Whether the outcome is inverted, for `!=`.
    pub(crate) is_negated: bool,
}

/// The part of a column's value that a condition tests. A missing part is null.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum TestedPart {
    Whole,
    ListIndex(usize),
    MapKey(Bytes),
    Field(usize),
}

impl RowCondition {
    /// Returns the conditions on columns; none for `IF EXISTS` and `IF NOT EXISTS`.
    pub fn columns(&self) -> &[ColumnCondition] {
        if let RowCondition::Columns(conditions) = self { conditions } else { &[] }
    }
}

impl ColumnCondition {
    /// Returns whether the condition holds for a column of type `ty` with this value; `None` is null.
    pub fn holds(&self, ty: &ColumnType, value: Option<&[u8]>) -> bool {
        let part = value.and_then(|value| self.part.select(ty, value));
        part.map_or(self.accepts_null, |(ty, value)| matches(ty, &self.test, Some(value))) != self.is_negated
    }
}

impl TestedPart {
    fn select<'a>(&self, ty: &'a ColumnType, value: &'a [u8]) -> Option<(&'a ColumnType, &'a [u8])> {
        match (self, ty) {
            (TestedPart::Whole, _) => Some((ty, value)),
            (TestedPart::ListIndex(at), ColumnType::List(element)) => Some((element, items(value).nth(*at)?)),
            (TestedPart::MapKey(key), ColumnType::Map(types)) => {
                Some((&types.1, entries(value).find(|entry| compare(&types.0, entry.0, key).is_eq())?.1))
            }
            (TestedPart::Field(at), ColumnType::User(_)) => {
                element_type(ty, *at).zip(*split(ty, value)?.get(*at)?)
            }
            _ => None,
        }
    }
}
