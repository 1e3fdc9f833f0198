//! Evaluation of conditions on stored values: those of `IF`, and the filters that the primary key cannot serve.
//!
//! [`RowCondition`] and its parts are sent between nodes: append new variants, and change no existing one.

use crate::error::PlanError;
use crate::expression::cost;
use crate::expression::inputs::{RowSource, assembly_cost, column_value};
use crate::meter::Meter;
use crate::value::similarity::score;
use crate::value::text_options::has_text;
use bytes::Bytes;
use dunlin_cql::value::nested::{element_type, join_elements, split};
use dunlin_cql::value::ordered::{compare, encode_ordered, is_lossy};
use dunlin_types::TableDef;
use dunlin_types::filter::{ColumnFilter, ValueTest};
use dunlin_types::schema::{ColumnDef, ColumnId, ColumnKind, ColumnType, IndexTarget};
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
    /// The row is as it was in the read that returned this context token. The empty token stands for a missing row.
    Context(String),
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
    /// Returns the conditions on columns; none for a condition on the whole row.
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

    /// Returns whether the condition is `!= null`.
    pub fn is_not_null(&self) -> bool {
        self.accepts_null && self.is_negated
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

/// Filters with their columns looked up, for testing many rows.
#[derive(Debug)]
pub struct ResolvedFilters<'a>(Vec<(&'a ColumnDef, usize, &'a ValueTest)>);

impl<'a> ResolvedFilters<'a> {
    /// Looks up the columns of filters that were planned for `table`.
    #[inline]
    pub fn new(table: &'a TableDef, filters: &'a [ColumnFilter]) -> ResolvedFilters<'a> {
        let resolve = |filter: &'a ColumnFilter| {
            locate(table, filter.column).map(|(column, position)| (column, position, &filter.test))
        };
        ResolvedFilters(filters.iter().filter_map(resolve).collect())
    }

    /// Returns whether a column of the given kinds has a filter.
    pub fn reads(&self, is_kind: impl Fn(ColumnKind) -> bool) -> bool {
        self.0.iter().any(|(column, ..)| is_kind(column.kind))
    }

    /// Returns whether `row` passes all filters on columns of the given kinds.
    ///
    /// # Errors
    ///
    /// Fails if the meter is exhausted.
    pub fn accepts(
        &self,
        is_kind: impl Fn(ColumnKind) -> bool,
        row: &impl RowSource,
        meter: &Meter<'_>,
    ) -> Result<bool, PlanError> {
        for filters in self.0.chunk_by(|a, b| a.0.id == b.0.id).filter(|filters| is_kind(filters[0].0.kind)) {
            let (column, position, _) = filters[0];
            meter.charge(assembly_cost(row, column))?;
            let assembled = column.is_multi_cell.then(|| row.value(column));
            let value =
                assembled.as_ref().map_or_else(|| column_value(row, column, position), Option::as_deref);
            for (_, _, test) in filters {
                meter.charge(cost::of_test(&column.ty, test, value.map_or(0, <[u8]>::len)))?;
                if !matches(&column.ty, test, value) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

/// Returns a column, and its position in the partition key or the clustering key if it is part of one.
pub(crate) fn locate(table: &TableDef, id: ColumnId) -> Option<(&ColumnDef, usize)> {
    let at = table.columns().iter().position(|column| column.id == id)?;
    Some((&table.columns()[at], at.checked_sub(table.partition_key().len()).unwrap_or(at)))
}

/// Returns whether a value of type `ty` passes `test`. Null passes no test, and nothing passes a test that does not
/// apply to the type.
pub fn matches(ty: &ColumnType, test: &ValueTest, value: Option<&[u8]>) -> bool {
    let Some(value) = value else { return false };
    match (test, ty) {
        (ValueTest::Compare(comparison, bound), _) => comparison.accepts(compare(ty, value, bound)),
        (ValueTest::In(listed), _) => listed.binary_search_by(|one| compare(ty, one, value)).is_ok(),
        (ValueTest::NotIn(listed), _) => listed.binary_search_by(|one| compare(ty, one, value)).is_err(),
        (ValueTest::Contains(wanted), ColumnType::List(ty) | ColumnType::Set(ty)) => {
            items(value).any(equal_to(ty, wanted))
        }
        (ValueTest::Contains(wanted), ColumnType::Map(types)) => {
            entries(value).map(|entry| entry.1).any(equal_to(&types.1, wanted))
        }
        (ValueTest::ContainsKey(key), ColumnType::Map(types)) => {
            entries(value).map(|entry| entry.0).any(equal_to(&types.0, key))
        }
        (ValueTest::Entry(key, wanted), ColumnType::Map(types)) => {
            let mut is_key = equal_to(&types.0, key);
            let entry = entries(value).find(|entry| is_key(entry.0));
            entry.is_some_and(|entry| compare(&types.1, entry.1, wanted).is_eq())
        }
        (ValueTest::Text { target, options, position, text }, _) => {
            let is_wanted = |part: &[u8]| has_text(*options, part, *position, text);
            match (target, ty) {
                (IndexTarget::Full, _) => is_wanted(value),
                (IndexTarget::Values, ColumnType::List(_) | ColumnType::Set(_)) => {
                    items(value).any(is_wanted)
                }
                (IndexTarget::Values, ColumnType::Map(_)) => entries(value).any(|entry| is_wanted(entry.1)),
                (IndexTarget::Keys, ColumnType::Map(_)) => entries(value).any(|entry| is_wanted(entry.0)),
                _ => false,
            }
        }
        (ValueTest::Similar { similarity, vector, threshold }, _) => score(*similarity, value, vector)
            .is_some_and(|score| threshold.is_none_or(|bits| score > f64::from_bits(bits))),
        _ => false,
    }
}

/// Returns a test for equality with `wanted`. Comparing decimals encodes both, which is slow for a long one, so
/// `wanted` is encoded only once.
fn equal_to<'a>(ty: &'a ColumnType, wanted: &'a [u8]) -> impl FnMut(&[u8]) -> bool + 'a {
    let mut encoded = Vec::new();
    let mut other = Vec::new();
    if is_lossy(ty) {
        encode_ordered(ty, wanted, &mut encoded);
    }
    move |value: &[u8]| {
        if encoded.is_empty() {
            return compare(ty, value, wanted).is_eq();
        }
        other.clear();
        encode_ordered(ty, value, &mut other);
        other == encoded
    }
}

/// Returns the value of a relation's only column, or those of several as a tuple of type `ty`.
pub(crate) fn tested_value(ty: &ColumnType, values: &[Bytes]) -> Bytes {
    match values {
        [value] => value.clone(),
        _ => join_elements(ty, &values.iter().map(Some).collect::<Vec<_>>()),
    }
}

/// Iterates over the elements of an encoded collection.
pub(crate) fn items(collection: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = collection.get(size_of::<i32>()..).unwrap_or_default();
    std::iter::from_fn(move || {
        let (length, tail) = rest.split_first_chunk()?;
        let (item, tail) = tail.split_at_checked(usize::try_from(i32::from_be_bytes(*length)).ok()?)?;
        rest = tail;
        Some(item)
    })
}

/// Iterates over the keys and values of an encoded map.
pub(crate) fn entries(map: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut items = items(map);
    std::iter::from_fn(move || items.next().zip(items.next()))
}
