//! Typed values: conversion of literals and cell text to stored bytes, and back.
//!
//! A value is stored in the encoding that version 4 of Cassandra's native protocol defines for its type
//! (section 6 of the specification). Numbers are big-endian.
//!
//! - `bigint`, `int`, `smallint`, `tinyint`: two's complement in 8, 4, 2 and 1 bytes.
//! - `varint`: two's complement in as few bytes as possible. `decimal`: a 32-bit scale and a `varint`.
//! - `double`, `float`: IEEE 754 bits.
//! - `timestamp`: milliseconds since 1970 in 8 bytes. `date`: days in 4 bytes, with 1970 at 2^31. `time`:
//!   nanoseconds since midnight in 8 bytes.
//! - `boolean`: one byte, 0 or 1. `inet`: 4 or 16 bytes. `uuid`, `timeuuid`: 16 bytes.
//! - `duration`: months, days and nanoseconds as variable-length integers.
//! - `text`, `ascii`, `blob`: the bytes themselves.
//! - Collections, tuples, user-defined types and vectors: their [`elements`], each with its length.
//!
//! Encodings are canonical: there is a single NaN, and sets and maps are sorted. Equal concurrent values therefore
//! have equal bytes. The scale of a `decimal`, the sign of a zero and the length of an address are kept as written.
//!
//! Most types also have an empty value, which has no bytes and differs from null. Its literal is `0x`,
//! except for text.

pub mod decimal;
pub mod duration;
pub mod error;
pub mod nested;
pub mod number;
pub mod ordered;
pub(crate) mod prefix;
#[cfg(test)]
mod tests;
pub mod time;
pub mod validate;
pub(crate) mod vint;

use crate::limits::VALUE_TEXT_BYTES_MAX;
use crate::syntax::literal::Literal;
use crate::syntax::name::Quoted;
use bytes::Bytes;
use bytestring::ByteString;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use dunlin_types::schema::ColumnType;
use duration::CqlDuration;
use error::{invalid_text, mismatch};
use std::fmt::Write;
use std::net::IpAddr;
use uuid::{Uuid, Version};

pub use error::TypeError;
pub use nested::{brackets, element_type, elements, join_elements, separator};
pub use validate::{build, validate};

/// Encodes a literal as a stored value. The length is not checked.
///
/// # Errors
///
/// Fails if the literal is not a valid value of the type.
pub fn value_bytes(value_type: &ColumnType, literal: Literal) -> Result<Bytes, TypeError> {
    use ColumnType as Type;
    Ok(match (value_type, literal) {
        (Type::Text, Literal::Text(text)) => text.into_bytes().into(),
        (Type::Ascii, Literal::Text(text)) if text.is_ascii() => text.into_bytes().into(),
        (Type::Ascii, Literal::Text(text)) => return Err(invalid_text(value_type, &text)),
        (Type::Blob, Literal::Blob(bytes)) => bytes.into(),
        (_, Literal::Blob(bytes)) if bytes.is_empty() && has_empty_literal(value_type) => Bytes::new(),
        (Type::Boolean, Literal::Boolean(b)) => Bytes::from_static(if b { &[1] } else { &[0] }),
        (Type::Uuid, Literal::Uuid(id)) => Bytes::copy_from_slice(id.as_bytes()),
        (Type::Timeuuid, Literal::Uuid(id)) if id.get_version() == Some(Version::Mac) => {
            Bytes::copy_from_slice(id.as_bytes())
        }
        (Type::Duration, Literal::Duration(text)) => {
            CqlDuration::parse(&text).ok_or_else(|| invalid_text(value_type, &text))?.to_bytes()
        }
        (Type::Inet | Type::Timestamp, Literal::Text(text)) if text.is_empty() => Bytes::new(),
        (Type::Inet, Literal::Text(text)) => match text.parse() {
            Ok(IpAddr::V4(address)) => Bytes::copy_from_slice(&address.octets()),
            Ok(IpAddr::V6(address)) => Bytes::copy_from_slice(&address.octets()),
            Err(_) => return Err(invalid_text(value_type, &text)),
        },
        (Type::Timestamp | Type::Date | Type::Time, Literal::Text(text)) => {
            time::from_text(value_type, &text)?
        }
        (Type::Timestamp | Type::Date | Type::Time, Literal::Integer(n)) => {
            time::from_integer(value_type, n)?
        }
        (_, literal @ (Literal::Integer(_) | Literal::Number(_))) => {
            number::from_literal(value_type, &literal)?
        }
        (_, literal) => return Err(mismatch(value_type, &literal)),
    })
}

/// Returns whether `0x` stands for the empty value of a type, so that `COPY` can restore what it exported.
fn has_empty_literal(ty: &ColumnType) -> bool {
    !matches!(ty, ColumnType::Text | ColumnType::Ascii)
        && ty.is_scalar()
        && validate(ty, &Bytes::new()).is_ok()
}

/// Formats a stored value as text; a value with elements as its CQL literal. Bytes that are invalid for the type,
/// or whose literal exceeds [`VALUE_TEXT_BYTES_MAX`], are shown as a blob.
pub fn value_text(value_type: &ColumnType, bytes: &Bytes) -> ByteString {
    let text = match value_type {
        ColumnType::Text => ByteString::try_from(bytes.clone()).ok(),
        _ if !value_type.is_scalar() => {
            let mut text = String::new();
            write_literal(value_type, bytes, &mut text).map(|()| text.into())
        }
        _ => value_literal(value_type, bytes).map(|literal| match literal {
            Literal::Text(text) | Literal::Number(text) => text.into(),
            literal => literal.to_string().into(),
        }),
    };
    text.unwrap_or_else(|| format!("0x{}", HEXLOWER.encode(bytes)).into())
}

/// Formats a stored value as a CQL literal. Like [`value_text`], it falls back to a blob.
pub fn literal_text(value_type: &ColumnType, bytes: &Bytes) -> String {
    value_literal(value_type, bytes)
        .map_or_else(|| value_text(value_type, bytes).into(), |scalar| scalar.to_string())
}

/// Appends a value in CQL syntax.
fn write_literal(ty: &ColumnType, bytes: &[u8], out: &mut String) -> Option<()> {
    let Some([open, close]) = brackets(ty) else {
        let literal = value_literal(ty, bytes).unwrap_or_else(|| Literal::Blob(bytes.to_vec()));
        return write!(out, "{literal}").ok();
    };
    out.push(open);
    for (at, element) in nested::with_all_fields(ty, nested::split(ty, bytes)?).into_iter().enumerate() {
        *out += separator(ty, at);
        if let ColumnType::User(user) = ty {
            write!(out, "{}: ", Quoted(&user.fields[at].name)).ok()?;
        }
        match element {
            Some(element) => write_literal(element_type(ty, at)?, element, out)?,
            None => *out += "null",
        }
    }
    out.push(close);
    (out.len() <= VALUE_TEXT_BYTES_MAX).then_some(())
}

/// Decodes a stored scalar to a literal; `None` for other types, or if the bytes are invalid for the type.
pub fn value_literal(value_type: &ColumnType, bytes: &[u8]) -> Option<Literal> {
    Some(match value_type {
        ColumnType::Text => Literal::Text(std::str::from_utf8(bytes).ok()?.to_owned()),
        ColumnType::Ascii => {
            Literal::Text(std::str::from_utf8(bytes).ok().filter(|text| text.is_ascii())?.to_owned())
        }
        ColumnType::Blob => Literal::Blob(bytes.to_vec()),
        _ if bytes.is_empty() && has_empty_literal(value_type) => Literal::Blob(Vec::new()),
        ColumnType::Bigint | ColumnType::Counter => {
            Literal::Integer(i64::from_be_bytes(bytes.try_into().ok()?).into())
        }
        ColumnType::Int => Literal::Integer(i32::from_be_bytes(bytes.try_into().ok()?).into()),
        ColumnType::Smallint => Literal::Integer(i16::from_be_bytes(bytes.try_into().ok()?).into()),
        ColumnType::Tinyint => Literal::Integer(i8::from_be_bytes(bytes.try_into().ok()?).into()),
        ColumnType::Double => f64::from_be_bytes(bytes.try_into().ok()?).into(),
        ColumnType::Float => f32::from_be_bytes(bytes.try_into().ok()?).into(),
        ColumnType::Varint => Literal::number(number::varint_text(bytes)?),
        ColumnType::Decimal => Literal::number(decimal::Decimal::from_bytes(bytes)?.to_string()),
        ColumnType::Boolean => Literal::Boolean(match bytes {
            [0] => false,
            [1] => true,
            _ => return None,
        }),
        ColumnType::Uuid => Literal::Uuid(Uuid::from_slice(bytes).ok()?),
        ColumnType::Timeuuid => {
            Literal::Uuid(Uuid::from_slice(bytes).ok().filter(|id| id.get_version() == Some(Version::Mac))?)
        }
        ColumnType::Timestamp | ColumnType::Date | ColumnType::Time => {
            Literal::Text(time::text(value_type, bytes)?)
        }
        ColumnType::Duration => Literal::Duration(CqlDuration::from_bytes(bytes)?.to_string()),
        ColumnType::List(_)
        | ColumnType::Set(_)
        | ColumnType::Map(_)
        | ColumnType::Tuple(_)
        | ColumnType::User(_)
        | ColumnType::Vector(_) => return None,
        ColumnType::Inet => Literal::Text(match <[u8; 4]>::try_from(bytes) {
            Ok(address) => IpAddr::from(address).to_string(),
            Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string(),
        }),
    })
}

/// Parses the text of a value cell into a literal; the inverse of [`value_text`]. Different spellings of one
/// value give the same literal.
///
/// # Errors
///
/// Fails if the text is not a valid value of the type.
pub fn value_literal_from_text(value_type: &ColumnType, text: &str) -> Result<Literal, TypeError> {
    let wrong = || invalid_text(value_type, text);
    let literal = match value_type {
        ColumnType::Text => return Ok(Literal::Text(text.to_owned())),
        ColumnType::Blob => {
            let bytes =
                text.strip_prefix("0x").and_then(|hex| HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).ok());
            return bytes.map(Literal::Blob).ok_or_else(wrong);
        }
        _ if text == "0x" && has_empty_literal(value_type) => Literal::Blob(Vec::new()),
        ColumnType::Boolean => {
            return text.to_ascii_lowercase().parse().map(Literal::Boolean).map_err(|_| wrong());
        }
        ColumnType::Uuid | ColumnType::Timeuuid => Literal::Uuid(Uuid::parse_str(text).map_err(|_| wrong())?),
        ColumnType::Ascii
        | ColumnType::Timestamp
        | ColumnType::Date
        | ColumnType::Time
        | ColumnType::Inet => Literal::Text(text.to_owned()),
        ColumnType::Duration => Literal::Duration(text.to_owned()),
        _ => number::literal_from_text(value_type, text).ok_or_else(wrong)?,
    };

    let bytes = value_bytes(value_type, literal)?;
    value_literal(value_type, &bytes).ok_or_else(wrong)
}
