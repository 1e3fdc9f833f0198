//! Validation of values that arrive as bytes.

use super::build::{OmittedFields, build, check_count, check_size};
use super::decimal::{BYTES_MAX, Decimal};
use super::error::TypeError;
use super::nested::{element_type, elements, field_count, read_count};
use super::time::DAY_NS;
use crate::value::duration::CqlDuration;
use bytes::Bytes;
use dunlin_types::schema::ColumnType;
use num_bigint::BigInt;
use std::net::{IpAddr, Ipv6Addr};

/// Validates a value in the native protocol's encoding and returns its canonical form.
///
/// # Errors
///
/// Fails if the bytes are not a value of the type, or if they violate a rule of [`build()`] at any level.
pub fn validate(ty: &ColumnType, value: &Bytes) -> Result<Bytes, TypeError> {
    validate_counting(ty, value, &OmittedFields::default())
}

/// Like [`validate`], for one of several values that share the limit on omitted fields.
pub(crate) fn validate_counting(
    ty: &ColumnType,
    value: &Bytes,
    omitted: &OmittedFields,
) -> Result<Bytes, TypeError> {
    if ty.is_scalar() { validate_scalar(ty, value) } else { validate_nested(ty, value, omitted) }
}

/// The depth of the recursion is that of the type.
fn validate_nested(ty: &ColumnType, value: &Bytes, omitted: &OmittedFields) -> Result<Bytes, TypeError> {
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
fn is_canonical_float_vector(ty: &ColumnType, value: &[u8]) -> bool {
    let (ColumnType::Vector(vector), (floats, [])) = (ty, value.as_chunks()) else { return false };
    **vector == (ColumnType::Float, floats.len()) && !floats.iter().any(|x| f32::from_be_bytes(*x).is_nan())
}

fn validate_scalar(ty: &ColumnType, value: &Bytes) -> Result<Bytes, TypeError> {
    canonical(ty, value).ok_or_else(|| {
        let why = match (ty, value.len()) {
            (ColumnType::Time, 8) => " of day: nanoseconds since midnight must be less than 86400000000000",
            (ColumnType::Varint | ColumnType::Decimal, BYTES_MAX..) => {
                ": a number can have at most 513 bytes"
            }
            _ => ": bind a value of the type reported by PREPARE",
        };
        TypeError(format!("the {}-byte bound value is not a valid {ty}{why}", value.len()))
    })
}

fn canonical(ty: &ColumnType, value: &Bytes) -> Option<Bytes> {
    use ColumnType as Type;
    let bytes = &value[..];
    let is_valid = match (ty, bytes.len()) {
        (Type::Blob, _) => true,
        (Type::Text, _) => str::from_utf8(bytes).is_ok(),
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
        | (Type::Uuid, 16) => true,
        (Type::Time, _) => (0..DAY_NS).contains(&i64::from_be_bytes(bytes.try_into().ok()?)),
        (Type::Timeuuid, 16) => bytes[6] >> 4 == 1,
        (Type::Inet, _) => return Some(inet_bytes(Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).into())),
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
pub(crate) fn float_bytes(x: f32) -> Bytes {
    Bytes::copy_from_slice(&if x.is_nan() { 0x7fc0 << 16 } else { x.to_bits() }.to_be_bytes())
}

/// Encodes a `double`, with one bit pattern for every NaN.
pub(crate) fn double_bytes(x: f64) -> Bytes {
    Bytes::copy_from_slice(&if x.is_nan() { 0x7ff8 << 48 } else { x.to_bits() }.to_be_bytes())
}

/// Encodes an IP address, storing an IPv4-mapped IPv6 address as IPv4.
pub(super) fn inet_bytes(address: IpAddr) -> Bytes {
    match address.to_canonical() {
        IpAddr::V4(address) => Bytes::copy_from_slice(&address.octets()),
        IpAddr::V6(address) => Bytes::copy_from_slice(&address.octets()),
    }
}
