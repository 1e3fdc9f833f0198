//! Values that contain other values, in the native protocol's encoding.
//!
//! - A collection is the number of its entries in 4 bytes, then each element with its length in 4 bytes.
//! - A tuple or user-defined type has no count. The length of a null is -1.
//! - A vector has no count. Its elements have a variable-length integer as their length, or none if their type
//!   has a fixed width.
//!
//! The functions here call all of these parts elements. A map's keys and values alternate.

use crate::value::vint;
use bytes::{Buf, Bytes};
use dunlin_types::schema::ColumnType as Type;

/// Returns the type of element `at`, where a map's keys and values alternate; `None` for a scalar type, and
/// after the last field.
pub fn element_type(ty: &Type, at: usize) -> Option<&Type> {
    match ty {
        Type::List(element) | Type::Set(element) => Some(element),
        Type::Map(entry) => Some(if at.is_multiple_of(2) { &entry.0 } else { &entry.1 }),
        Type::Tuple(fields) => fields.get(at),
        Type::User(user) => user.fields.get(at).map(|field| &field.ty),
        Type::Vector(vector) => Some(&vector.element),
        _ => None,
    }
}

/// Returns the number of fields of a tuple or user-defined type; `None` for other types.
#[inline]
pub fn field_count(ty: &Type) -> Option<usize> {
    match ty {
        Type::Tuple(fields) => Some(fields.len()),
        Type::User(user) => Some(user.fields.len()),
        _ => None,
    }
}

/// Returns the number of elements that form one entry: 2 for a map, otherwise 1.
#[inline]
pub fn entry_width(ty: &Type) -> usize {
    if matches!(ty, Type::Map(_)) { 2 } else { 1 }
}

/// Returns the width in bytes of a type that has no length prefix in a vector. As in Cassandra, `tinyint`,
/// `smallint`, `date` and `time` are not among them.
pub(super) fn fixed_width(ty: &Type) -> Option<usize> {
    Some(match ty {
        Type::Boolean => 1,
        Type::Int | Type::Float => 4,
        Type::Bigint | Type::Double | Type::Timestamp => 8,
        Type::Uuid | Type::Timeuuid => 16,
        Type::Vector(vector) => fixed_width(&vector.element)?.saturating_mul(vector.dimension),
        _ => return None,
    })
}

/// Removes the count from the front of `value`, if it has one, and returns the number of entries, fields or
/// dimensions.
pub(crate) fn read_count(ty: &Type, value: &mut &[u8]) -> Option<usize> {
    match ty {
        Type::List(_) | Type::Set(_) | Type::Map(_) => usize::try_from(value.try_get_i32().ok()?).ok(),
        Type::Vector(vector) => Some(vector.dimension),
        _ => field_count(ty),
    }
}

/// Splits a collection, tuple, user-defined type or vector into its elements, of which `None` is null. A map's
/// keys and values alternate. Fields may be missing at the end, as in a value that was written before
/// `ALTER TYPE ... ADD`. Fields that a newer version of a user-defined type added are ignored.
///
/// Returns `None` if the type is a scalar or the value is malformed. The elements are not validated, and their
/// number is limited only by the size of the value.
pub fn elements(ty: &Type, value: &Bytes) -> Option<Vec<Option<Bytes>>> {
    Some(split(ty, value)?.into_iter().map(|element| Some(value.slice_ref(element?))).collect())
}

/// Like [`elements`], but borrows from the value.
pub fn split<'a>(ty: &Type, mut value: &'a [u8]) -> Option<Vec<Option<&'a [u8]>>> {
    let count = read_count(ty, &mut value)?.checked_mul(entry_width(ty))?;
    // The count may come from a client.
    let mut elements = Vec::with_capacity(count.min(value.len() / 4));
    while elements.len() < count && !value.is_empty() {
        elements.push(next_element(ty, &mut value)?);
    }
    let is_complete = elements.len() == count || field_count(ty).is_some();
    (is_complete && (value.is_empty() || matches!(ty, Type::User(_)))).then_some(elements)
}

/// Removes one element from the front of `value`, which has no count. Returns `None` at the end, or if the value is
/// malformed.
#[inline]
pub(super) fn next_element<'a>(ty: &Type, value: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let length = match ty {
        Type::Vector(vector) => {
            Some(fixed_width(&vector.element).or_else(|| usize::try_from(vint::read(value)?).ok())?)
        }
        _ => match value.try_get_i32().ok()? {
            -1 => None,
            length => Some(usize::try_from(length).ok()?),
        },
    };
    Some(match length {
        Some(length) => Some(value.split_off(..length)?),
        None => None,
    })
}

/// Appends a null for each field that is missing at the end of a tuple or user-defined type.
pub fn with_all_fields<T>(ty: &Type, mut elements: Vec<Option<T>>) -> Vec<Option<T>> {
    elements.resize_with(elements.len().max(field_count(ty).unwrap_or(0)), || None);
    elements
}

/// Encodes elements in the given order and without any check; the inverse of [`elements`].
pub fn join_elements(ty: &Type, elements: &[Option<impl AsRef<[u8]>>]) -> Bytes {
    let int = |n: usize| i32::try_from(n).unwrap_or(i32::MAX).to_be_bytes();
    let data_bytes: usize = elements.iter().flatten().map(|element| element.as_ref().len()).sum();
    let mut out = Vec::with_capacity(4 + 4 * elements.len() + data_bytes);
    if matches!(ty, Type::List(_) | Type::Set(_) | Type::Map(_)) {
        out.extend(int(elements.len() / entry_width(ty)));
    }
    for element in elements {
        let data = element.as_ref().map_or(&[][..], AsRef::as_ref);
        match ty {
            Type::Vector(vector) if fixed_width(&vector.element).is_some() => {}
            Type::Vector(_) => vint::write(data.len() as u64, &mut out),
            _ => out.extend(if element.is_some() { int(data.len()) } else { [0xff; 4] }),
        }
        out.extend_from_slice(data);
    }
    out.into()
}

/// Returns the brackets around the text of a collection, tuple, vector or user type; `None` for a scalar.
pub fn brackets(ty: &Type) -> Option<[char; 2]> {
    match ty {
        Type::List(_) | Type::Vector(_) => Some(['[', ']']),
        Type::Set(_) | Type::Map(_) | Type::User(_) => Some(['{', '}']),
        Type::Tuple(_) => Some(['(', ')']),
        _ => None,
    }
}

/// Returns the text that precedes element `at`, in both CQL and JSON.
pub fn separator(ty: &Type, at: usize) -> &'static str {
    match ty {
        _ if at == 0 => "",
        Type::Map(_) if at % 2 == 1 => ": ",
        _ => ", ",
    }
}
