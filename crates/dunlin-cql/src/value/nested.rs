//! Values that contain other values: collections and tuples, in the native protocol's encoding.

use bytes::{Buf, Bytes};
use dunlin_types::schema::ColumnType;

/// Returns the type of element `at` of a collection or tuple. A map's keys and values alternate.
pub(crate) fn element_type(ty: &ColumnType, at: usize) -> Option<&ColumnType> {
    match ty {
        ColumnType::List(element) | ColumnType::Set(element) => Some(element),
        ColumnType::Map(entry) => Some(if at.is_multiple_of(2) { &entry.0 } else { &entry.1 }),
        ColumnType::Tuple(fields) => fields.get(at),
        _ => None,
    }
}

/// Splits a collection or tuple into its elements, of which `None` is null. A map's keys and values alternate,
/// and a tuple may lack fields at its end.
///
/// Returns `None` if the type is a scalar, or the value is malformed or has more than 65,535 entries.
pub fn elements(ty: &ColumnType, value: &Bytes) -> Option<Vec<Option<Bytes>>> {
    let mut rest = value.clone();
    let mut entries = || u16::try_from(rest.try_get_i32().ok()?).ok().map(usize::from);
    let count = match ty {
        ColumnType::List(_) | ColumnType::Set(_) => entries()?,
        ColumnType::Map(_) => entries()? * 2,
        ColumnType::Tuple(fields) => fields.len(),
        _ => return None,
    };
    // Not preallocated, because the count comes from the client.
    let mut elements = Vec::new();
    while elements.len() < count && !rest.is_empty() {
        elements.push(match rest.try_get_i32().ok()? {
            -1 => None,
            length => {
                Some(rest.split_to(usize::try_from(length).ok().filter(|length| *length <= rest.len())?))
            }
        });
    }
    (rest.is_empty() && (elements.len() == count || matches!(ty, ColumnType::Tuple(_)))).then_some(elements)
}

/// Encodes a collection or tuple; the inverse of [`elements`].
pub(crate) fn join_elements(ty: &ColumnType, elements: &[Option<Bytes>]) -> Bytes {
    let length = |length: usize| i32::try_from(length).unwrap_or(i32::MAX).to_be_bytes();
    let mut out = match ty {
        ColumnType::Tuple(_) => Vec::new(),
        ColumnType::Map(_) => length(elements.len() / 2).to_vec(),
        _ => length(elements.len()).to_vec(),
    };
    for element in elements {
        out.extend(element.as_ref().map_or([0xff; 4], |element| length(element.len())));
        out.extend_from_slice(element.as_deref().unwrap_or_default());
    }
    out.into()
}

/// Returns the text that precedes element `at`, in both CQL and JSON.
pub(crate) fn separator(ty: &ColumnType, at: usize) -> &'static str {
    match ty {
        _ if at == 0 => "",
        ColumnType::Map(_) if at % 2 == 1 => ": ",
        _ => ", ",
    }
}
