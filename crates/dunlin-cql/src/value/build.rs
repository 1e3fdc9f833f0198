//! The rules and the canonical form of values that contain other values.

use super::error::TypeError;
use super::nested::{element_type, entry_width, field_count, fixed_width, join, with_all_fields};
use super::ordered::encode_ordered;
use crate::limits::OMITTED_FIELDS_MAX;
use bytes::Bytes;
use dunlin_types::limits::{COLLECTION_ELEMENTS_MAX, VALUE_BYTES_MAX};
use dunlin_types::schema::ColumnType as Type;
use std::cell::Cell;

/// Count of the fields that were filled in because values omit them. A few bytes of input can omit thousands, so
/// all values of a statement share one limit.
#[derive(Debug, Default)]
pub(crate) struct OmittedFields(Cell<usize>);

impl OmittedFields {
    /// Counts more fields. Fails if the total exceeds [`OMITTED_FIELDS_MAX`].
    pub fn add(&self, fields: usize) -> Result<(), TypeError> {
        self.0.set(self.0.get() + fields);
        if self.0.get() > OMITTED_FIELDS_MAX {
            return Err(TypeError(format!(
                "the statement is too large: its values omit more than {OMITTED_FIELDS_MAX} fields"
            )));
        }
        Ok(())
    }
}

/// Builds a canonical collection, tuple, user-defined type or vector from canonical elements. A map's keys and
/// values alternate.
///
/// Sets and maps are sorted. Of equal keys, the first is kept, with the last value. Missing fields become null.
///
/// # Errors
///
/// Fails if a collection or vector contains a null, if the number of elements does not fit the type, or if the
/// value exceeds [`COLLECTION_ELEMENTS_MAX`] or [`VALUE_BYTES_MAX`].
pub fn build(ty: &Type, elements: Vec<Option<Bytes>>) -> Result<Bytes, TypeError> {
    check_elements(ty, &elements)?;
    let value = match (ty, element_type(ty, 0)) {
        (Type::Set(_) | Type::Map(_), Some(key)) => join(ty, &sorted(key, entry_width(ty), &elements)),
        _ => join(ty, &with_all_fields(ty, elements)),
    };
    check_size(value.len()).map(|()| value)
}

/// Checks the number of elements, and that they are null only where the type allows it.
pub(crate) fn check_elements(ty: &Type, elements: &[Option<Bytes>]) -> Result<(), TypeError> {
    check_count(ty, elements.len() / entry_width(ty))?;
    if field_count(ty).is_none() && elements.contains(&None) {
        return Err(TypeError(format!("a {} cannot contain null", ty.name())));
    }
    if let Type::Vector(vector) = ty
        && fixed_width(&vector.0).is_some()
        && elements.iter().flatten().any(Bytes::is_empty)
    {
        return Err(TypeError(format!("a vector cannot contain an empty {}", vector.0)));
    }
    Ok(())
}

/// Checks the number of entries, fields or dimensions of a value.
pub(crate) fn check_count(ty: &Type, count: usize) -> Result<(), TypeError> {
    let expected = match (ty, field_count(ty)) {
        (Type::Vector(vector), _) if count != vector.1 => format!("{} elements", vector.1),
        (_, Some(fields)) if count > fields => format!("at most {fields} fields"),
        _ if count > COLLECTION_ELEMENTS_MAX => {
            format!("at most {COLLECTION_ELEMENTS_MAX} elements in one value")
        }
        _ => return Ok(()),
    };
    Err(TypeError(format!("expected {expected}, found {count}")))
}

pub(crate) fn check_size(bytes: usize) -> Result<(), TypeError> {
    if bytes > VALUE_BYTES_MAX {
        return Err(TypeError(format!("the value is too large: the maximum is {VALUE_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// Sorts entries of `width` elements by their first element, and removes duplicates.
fn sorted<'a>(key_type: &Type, width: usize, elements: &'a [Option<Bytes>]) -> Vec<Option<&'a Bytes>> {
    let mut keys = Vec::new();
    let mut entries = Vec::with_capacity(elements.len() / width);
    for entry in elements.chunks_exact(width) {
        let start = keys.len();
        encode_ordered(key_type, entry[0].as_deref().unwrap_or_default(), &mut keys);
        entries.push((start..keys.len(), entry));
    }
    entries.sort_by_key(|(key, _)| &keys[key.clone()]);
    entries
        .chunk_by(|(a, _), (b, _)| keys[a.clone()] == keys[b.clone()])
        .flat_map(|equal| equal[0].1[..1].iter().chain(&equal[equal.len() - 1].1[1..]))
        .map(Option::as_ref)
        .collect()
}
