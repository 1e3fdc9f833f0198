//! Selections from collections and user-defined types, and the collection functions.

use super::aggregate::{Accumulator, AggregateFunction};
use crate::error::{PlanResult, function_failure, invalid};
use crate::meter::Meter;
use bytes::Bytes;
use dunlin_cql::value::nested::{element_type, entry_width, join_elements, split};
use dunlin_cql::value::ordered::compare;
use dunlin_types::schema::ColumnType;

/// Selection of a part of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Accessor {
    /// An element of a set, or a value of a map. Takes one key.
    Element,
    /// The entries between inclusive bounds. Takes a key for each bound that it has.
    Slice { has_first: bool, is_multi_cell: bool },
    /// The field at this position.
    Field(usize),
}

impl Accessor {
    pub(super) fn apply(
        self,
        ty: &ColumnType,
        value: Option<&Bytes>,
        keys: &[Option<Bytes>],
    ) -> PlanResult<Option<Bytes>> {
        if keys.contains(&None) {
            return Err(invalid("the key of a selected element or slice cannot be null"));
        }
        let Some((value, key_type)) = value.zip(element_type(ty, 0)) else { return Ok(None) };

        let elements = checked_split(ty, value)?;
        let entries: Vec<_> = elements.chunks_exact(entry_width(ty)).collect();
        let search = |key: &Bytes| {
            entries.binary_search_by(|entry| compare(key_type, entry[0].unwrap_or_default(), key))
        };
        let mut found = keys.iter().flatten().map(search);
        let value_at = |at: usize| entries.get(at)?.last()?.map(Bytes::copy_from_slice);

        Ok(match self {
            Accessor::Element => found.next().and_then(Result::ok).and_then(value_at),
            Accessor::Field(at) => value_at(at),
            Accessor::Slice { has_first, is_multi_cell } => {
                let first = if has_first { found.next() } else { None };
                let (Ok(start) | Err(start)) = first.unwrap_or(Ok(0));
                let (Ok(end) | Err(end)) = found.next().unwrap_or(Err(entries.len())).map(|last| last + 1);
                let slice = entries.get(start..end).unwrap_or_default();
                (!slice.is_empty() || !is_multi_cell).then(|| join_elements(ty, &slice.concat()))
            }
        })
    }
}

/// Function of one collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CollectionFunction {
    Keys,
    /// The values of a map, or the elements of another collection.
    Values,
    Count,
    /// An aggregate of those values.
    Aggregate(AggregateFunction),
}

impl CollectionFunction {
    pub(super) fn apply(
        self,
        ty: &ColumnType,
        value: &Bytes,
        result: &ColumnType,
        meter: &Meter<'_>,
    ) -> PlanResult<Option<Bytes>> {
        let elements = checked_split(ty, value)?;
        let at = if self == CollectionFunction::Keys { 0 } else { entry_width(ty) - 1 };
        let parts = elements.chunks_exact(entry_width(ty)).map(|entry| entry[at]);
        match self {
            CollectionFunction::Keys | CollectionFunction::Values => {
                Ok(Some(join_elements(result, &parts.collect::<Vec<_>>())))
            }
            CollectionFunction::Count => Ok(Some(Bytes::copy_from_slice(
                &i32::try_from(parts.len()).unwrap_or(i32::MAX).to_be_bytes(),
            ))),
            CollectionFunction::Aggregate(function) => {
                let mut accumulator = Accumulator::new(function, result);
                parts.flatten().try_for_each(|part| accumulator.add(Some(&value.slice_ref(part)), meter))?;
                accumulator.finish()
            }
        }
    }
}

fn checked_split<'a>(ty: &ColumnType, value: &'a [u8]) -> PlanResult<Vec<Option<&'a [u8]>>> {
    split(ty, value).ok_or_else(|| function_failure(format!("a stored value is not a valid {ty}")))
}
