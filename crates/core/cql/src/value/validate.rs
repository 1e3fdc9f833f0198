//! The rules and the canonical form of values: validation of those that arrive as bytes, and construction of those
//! that contain other values.

use super::decimal::{BYTES_MAX, Decimal};
use super::error::TypeError;
use super::nested::{
    element_type, elements, entry_width, field_count, fixed_width, join_elements, read_count, with_all_fields,
};
use super::ordered::encode_ordered;
use super::time::DAY_NS;
use crate::limits::OMITTED_FIELDS_MAX;
use crate::value::duration::CqlDuration;
use bytes::Bytes;
use dunlin_types::limits::{COLLECTION_ELEMENTS_MAX, VALUE_BYTES_MAX};
use dunlin_types::schema::ColumnType as Type;
use num_bigint::BigInt;
use std::cell::Cell;

/// Validates a value in the native protocol's encoding and returns its canonical form.
///
/// # Errors
///
/// Fails if the bytes are not a value of the type, or if they violate a rule of [`build()`] at any level.
#[inline]
pub fn validate(ty: &Type, value: &Bytes) -> Result<Bytes, TypeError> {
    validate_counting(ty, value, &OmittedFields::default())
}

/// Like [`validate`], for one of several values that share the limit on omitted fields.
#[inline]
pub fn validate_counting(ty: &Type, value: &Bytes, omitted: &OmittedFields) -> Result<Bytes, TypeError> {
    if ty.is_scalar() { validate_scalar(ty, value) } else { validate_nested(ty, value, omitted) }
}

/// The depth of the recursion is that of the type.
fn validate_nested(ty: &Type, value: &Bytes, omitted: &OmittedFields) -> Result<Bytes, TypeError> {
    let malformed = || {
        TypeError(format!(
            "the {}-byte bound value is not a valid {ty}: its length does not match its elements",
            value.len()
        ))
    };

    check_size(value.len())?;
    if is_canonical_float_vector(ty, value) {
        return Ok(value.clone());
    }

    check_count(ty, read_count(ty, &mut &value[..]).ok_or_else(malformed)?)?;
    let mut elements = elements(ty, value).ok_or_else(malformed)?;
    if let Some(fields) = field_count(ty) {
        if 4 * elements.len() + elements.iter().flatten().map(Bytes::len).sum::<usize>() != value.len() {
            return Err(TypeError(format!("the bound value has more than the {fields} fields of {ty}")));
        }
        omitted.add(fields - elements.len())?;
    }

    for (at, element) in elements.iter_mut().enumerate() {
        let Some((inner, element)) = element_type(ty, at).zip(element.as_mut()) else { continue };
        *element = validate_counting(inner, element, omitted).map_err(|error| error.in_element(ty, at))?;
    }
    build(ty, elements)
}

/// Fast path for embeddings, which have thousands of elements.
fn is_canonical_float_vector(ty: &Type, value: &[u8]) -> bool {
    let (Type::Vector(vector), (floats, [])) = (ty, value.as_chunks()) else { return false };
    vector.element == Type::Float
        && vector.dimension == floats.len()
        && !floats.iter().any(|x| f32::from_be_bytes(*x).is_nan())
}

#[inline]
fn validate_scalar(ty: &Type, value: &Bytes) -> Result<Bytes, TypeError> {
    canonical(ty, value).ok_or_else(|| invalid_scalar(ty, value.len()))
}

#[cold]
fn invalid_scalar(ty: &Type, length: usize) -> TypeError {
    let why = match (ty, length) {
        (Type::Time, 8) => " of day: nanoseconds since midnight must be less than 86400000000000",
        (Type::Varint | Type::Decimal, BYTES_MAX..) => ": a number can have at most 513 bytes",
        _ => ": bind a value of the type reported by PREPARE",
    };
    TypeError(format!("the {length}-byte bound value is not a valid {ty}{why}"))
}

fn canonical(ty: &Type, value: &Bytes) -> Option<Bytes> {
    let bytes = &value[..];
    let is_valid = match (ty, bytes.len()) {
        (Type::Blob, _) => true,
        // Testing for ASCII is several times as fast for short text, such as keys.
        (Type::Text, _) => bytes.is_ascii() || str::from_utf8(bytes).is_ok(),
        (Type::Ascii, _) => bytes.is_ascii(),
        // As in Cassandra, only the types that predate CQL have an empty value.
        (_, 0) => !matches!(ty, Type::Tinyint | Type::Smallint | Type::Date | Type::Time | Type::Duration),
        (Type::Boolean, 1) => return Some(Bytes::from_static(if bytes[0] == 0 { &[0] } else { &[1] })),
        (Type::Float, _) if f32::from_be_bytes(bytes.try_into().ok()?).is_nan() => {
            return Some(float_bytes(f32::NAN));
        }
        (Type::Double, _) if f64::from_be_bytes(bytes.try_into().ok()?).is_nan() => {
            return Some(double_bytes(f64::NAN));
        }
        (Type::Tinyint, 1)
        | (Type::Smallint, 2)
        | (Type::Int | Type::Date | Type::Float | Type::Inet, 4)
        | (Type::Bigint | Type::Counter | Type::Timestamp | Type::Double, 8)
        | (Type::Uuid | Type::Inet, 16) => true,
        (Type::Time, _) => (0..DAY_NS).contains(&i64::from_be_bytes(bytes.try_into().ok()?)),
        (Type::Timeuuid, 16) => bytes[6] >> 4 == 1,
        (Type::Varint, ..=BYTES_MAX) => {
            return Some(BigInt::from_signed_bytes_be(bytes).to_signed_bytes_be().into());
        }
        (Type::Decimal, _) => return Some(Decimal::from_bytes(bytes)?.to_bytes()),
        (Type::Duration, _) => return Some(CqlDuration::from_bytes(bytes)?.to_bytes()),
        _ => false,
    };

    is_valid.then(|| value.clone())
}

/// Encodes a `float`, with one bit pattern for every NaN.
#[inline]
pub fn float_bytes(x: f32) -> Bytes {
    Bytes::copy_from_slice(&if x.is_nan() { 0x7fc0 << 16 } else { x.to_bits() }.to_be_bytes())
}

/// Encodes a `double`, with one bit pattern for every NaN.
#[inline]
pub fn double_bytes(x: f64) -> Bytes {
    Bytes::copy_from_slice(&if x.is_nan() { 0x7ff8 << 48 } else { x.to_bits() }.to_be_bytes())
}

/// Count of the fields that were filled in because values omit them. A few bytes of input can omit thousands, so
/// all values of a statement share one limit.
#[derive(Debug, Default)]
pub struct OmittedFields(Cell<usize>);

impl OmittedFields {
    /// Counts more fields. Fails if the total exceeds [`OMITTED_FIELDS_MAX`].
    #[inline]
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
        (Type::Set(_) | Type::Map(_), Some(key)) => {
            join_elements(ty, &sorted(key, entry_width(ty), &elements))
        }
        _ => join_elements(ty, &with_all_fields(ty, elements)),
    };
    check_size(value.len()).map(|()| value)
}

/// Checks the number of elements, and that they are null only where the type allows it.
pub fn check_elements(ty: &Type, elements: &[Option<Bytes>]) -> Result<(), TypeError> {
    check_count(ty, elements.len() / entry_width(ty))?;
    if field_count(ty).is_none() && elements.contains(&None) {
        return Err(TypeError(format!("a {} cannot contain null", ty.name())));
    }
    if let Type::Vector(vector) = ty
        && fixed_width(&vector.element).is_some()
        && elements.iter().flatten().any(Bytes::is_empty)
    {
        return Err(TypeError(format!("a vector cannot contain an empty {}", vector.element)));
    }
    Ok(())
}

/// Checks the number of entries, fields or dimensions of a value.
pub fn check_count(ty: &Type, count: usize) -> Result<(), TypeError> {
    let expected = match (ty, field_count(ty)) {
        (Type::Vector(vector), _) if count != vector.dimension => format!("{} elements", vector.dimension),
        (_, Some(fields)) if count > fields => format!("at most {fields} fields"),
        _ if count > COLLECTION_ELEMENTS_MAX => {
            format!("at most {COLLECTION_ELEMENTS_MAX} elements in one value")
        }
        _ => return Ok(()),
    };
    Err(TypeError(format!("expected {expected}, found {count}")))
}

/// Checks the length of a value with elements.
#[inline]
pub fn check_size(bytes: usize) -> Result<(), TypeError> {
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
