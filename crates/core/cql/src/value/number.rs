//! Numeric types: fixed-width integers, IEEE 754 floats, and arbitrary-precision `varint` and `decimal`.

use super::decimal::{BYTES_MAX, DIGITS_MAX, Decimal};
use super::error::{TypeError, mismatch};
use super::validate::{double_bytes, float_bytes};
use crate::syntax::lexer::shorten;
use crate::syntax::literal::Literal;
use bytes::Bytes;
use dunlin_types::schema::ColumnType;
use num_bigint::BigInt;

/// Encodes a numeric literal as a value of the given type.
pub(super) fn from_literal(value_type: &ColumnType, literal: &Literal) -> Result<Bytes, TypeError> {
    if let Some((name, width)) = fixed_width_integer(value_type) {
        let bits = 8 * width - 1;
        let out_of_range = |text: &str| {
            TypeError(format!("{} is out of range for {name} (-2^{bits} to 2^{bits} - 1)", shorten(text)))
        };
        return match literal {
            Literal::Integer(n) if (-(1_i128 << bits)..1_i128 << bits).contains(n) => {
                Ok(Bytes::copy_from_slice(&n.to_be_bytes()[size_of::<i128>() - width..]))
            }
            Literal::Integer(n) => Err(out_of_range(&n.to_string())),
            // An integer arrives as text only if it exceeds 128 bits, so no fixed-width type can hold it.
            Literal::Number(text) if is_integer(text) => Err(out_of_range(text)),
            _ => Err(mismatch(value_type, literal)),
        };
    }

    match (value_type, literal) {
        (ColumnType::Double, Literal::Integer(n)) => Ok(double_bytes(*n as f64)),
        (ColumnType::Float, Literal::Integer(n)) => Ok(float_bytes(*n as f32)),
        (ColumnType::Varint, Literal::Integer(n)) => Ok(BigInt::from(*n).to_signed_bytes_be().into()),
        (ColumnType::Decimal, Literal::Integer(n)) => {
            Ok(Decimal { digits: BigInt::from(*n), scale: 0 }.to_bytes())
        }
        (ColumnType::Double, Literal::Number(text)) => {
            let x = text.parse::<f64>().map_err(|_| mismatch(value_type, literal))?;
            in_range(value_type, text, x.is_infinite()).map(|()| double_bytes(x))
        }
        (ColumnType::Float, Literal::Number(text)) => {
            let x = text.parse::<f32>().map_err(|_| mismatch(value_type, literal))?;
            in_range(value_type, text, x.is_infinite()).map(|()| float_bytes(x))
        }
        (ColumnType::Decimal, Literal::Number(text)) => {
            let decimal = parse_decimal(text)?.ok_or_else(|| mismatch(value_type, literal))?;
            Ok(decimal.to_bytes())
        }
        (ColumnType::Varint, Literal::Number(text)) if is_integer(text) => {
            Ok(parse_big_integer(text)?.to_signed_bytes_be().into())
        }
        _ => Err(mismatch(value_type, literal)),
    }
}

/// Parses cell text as a numeric literal; `None` if its syntax is invalid for the type.
pub(super) fn literal_from_text(value_type: &ColumnType, text: &str) -> Option<Literal> {
    // The sign is kept in `+-1`, which would otherwise be accepted as `-1`.
    let text = text.strip_prefix('+').filter(|text| !text.starts_with('-')).unwrap_or(text);
    let is_number = match value_type {
        ColumnType::Double | ColumnType::Float => text.parse::<f64>().is_ok(),
        ColumnType::Decimal => parts(text).is_some(),
        _ => is_integer(text),
    };
    is_number.then(|| Literal::number(text.to_owned()))
}

/// Returns the name of a fixed-width integer type, with its article, and its width in bytes.
fn fixed_width_integer(value_type: &ColumnType) -> Option<(&'static str, usize)> {
    Some(match value_type {
        ColumnType::Bigint => ("a bigint", 8),
        ColumnType::Counter => ("a counter", 8),
        ColumnType::Int => ("an int", 4),
        ColumnType::Smallint => ("a smallint", 2),
        ColumnType::Tinyint => ("a tinyint", 1),
        _ => return None,
    })
}

/// Rejects a finite literal that overflowed to infinity.
fn in_range(value_type: &ColumnType, text: &str, is_infinite: bool) -> Result<(), TypeError> {
    // The last character distinguishes an overflow such as `1e999` from an explicit `Infinity`.
    if is_infinite && text.ends_with(|c: char| c.is_ascii_digit()) {
        return Err(TypeError(format!("{} is too large for a {}", shorten(text), value_type.name())));
    }
    Ok(())
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

/// Returns whether a text consists of digits, after an optional minus sign.
pub fn is_integer(text: &str) -> bool {
    is_digits(text.strip_prefix('-').unwrap_or(text))
}

/// Parses optionally signed decimal digits, rejecting numbers larger than `BYTES_MAX` bytes.
fn parse_big_integer(digits: &str) -> Result<BigInt, TypeError> {
    // Check the digit count first, so that oversized input is never parsed.
    let length = digits.trim_start_matches(['-', '0']).len();
    let number = (length <= DIGITS_MAX).then(|| BigInt::parse_bytes(digits.as_bytes(), 10)).flatten();
    number.filter(|n| n.to_signed_bytes_be().len() <= BYTES_MAX).ok_or_else(|| {
        TypeError(format!(
            "number too large: {length} digits, the maximum is {BYTES_MAX} bytes (about {DIGITS_MAX} digits)"
        ))
    })
}

/// Formats a stored `varint`; `None` if the bytes are invalid.
pub(super) fn varint_text(bytes: &[u8]) -> Option<String> {
    let is_valid = (1..=BYTES_MAX).contains(&bytes.len());
    is_valid.then(|| BigInt::from_signed_bytes_be(bytes).to_string())
}

/// Splits a decimal literal into its signed integer digits, fraction digits and exponent.
fn parts(text: &str) -> Option<(&str, &str, i64)> {
    let (number, exponent) = match text.split_once(['e', 'E']) {
        Some((number, exponent)) => (number, exponent.parse().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = match number.split_once('.') {
        Some((whole, fraction)) if fraction.is_empty() || is_digits(fraction) => (whole, fraction),
        Some(_) => return None,
        None => (number, ""),
    };
    is_integer(whole).then_some((whole, fraction, exponent))
}

/// Parses a decimal, preserving its precision. Returns `Ok(None)` if the text is not a decimal number.
pub fn parse_decimal(text: &str) -> Result<Option<Decimal>, TypeError> {
    let Some((whole, fraction, exponent)) = parts(text) else { return Ok(None) };
    let digits = parse_big_integer(&[whole, fraction].concat())?;
    let length = i64::try_from(fraction.len()).unwrap_or(i64::MAX);
    match length.checked_sub(exponent).and_then(|scale| i32::try_from(scale).ok()) {
        Some(scale) => Ok(Some(Decimal { digits, scale })),
        None => Err(TypeError(format!("the exponent of {} is too large for a decimal", shorten(text)))),
    }
}
