//! Numeric types: fixed-width integers, IEEE 754 floats, and arbitrary-precision `varint` and `decimal`.

use super::error::{TypeError, mismatch};
use crate::lexer::shorten;
use crate::literal::Literal;
use bytes::Bytes;
use dunlin_types::schema::ColumnType;
use num_bigint::{BigInt, Sign};

/// Maximum size in bytes of a `varint`, or of the unscaled value of a `decimal`: 4096 bits and a sign.
/// Formatting a number takes time quadratic in its length, and a page can contain thousands of them; this
/// size takes 11 microseconds.
pub(super) const BYTES_MAX: usize = 513;
/// Maximum number of decimal digits in a number of `BYTES_MAX` bytes.
const DIGITS_MAX: usize = 1236;
/// Maximum number of trailing zeros that a `decimal` key stores explicitly, so that it prints as 100 instead
/// of 1E+2.
const ZEROS_MAX: i32 = 38;

/// Encodes a numeric literal as a value of the given type.
pub(super) fn from_literal(value_type: &ColumnType, literal: &Literal) -> Result<Bytes, TypeError> {
    match (value_type, literal) {
        (ColumnType::Bigint, Literal::Integer(n)) => {
            fixed::<i64>(value_type.clone(), *n).map(|n| copied(&n.to_be_bytes()))
        }
        (ColumnType::Int, Literal::Integer(n)) => {
            fixed::<i32>(value_type.clone(), *n).map(|n| copied(&n.to_be_bytes()))
        }
        (ColumnType::Smallint, Literal::Integer(n)) => {
            fixed::<i16>(value_type.clone(), *n).map(|n| copied(&n.to_be_bytes()))
        }
        (ColumnType::Tinyint, Literal::Integer(n)) => {
            fixed::<i8>(value_type.clone(), *n).map(|n| copied(&n.to_be_bytes()))
        }
        (ColumnType::Double, Literal::Integer(n)) => Ok(copied(&(*n as f64).to_be_bytes())),
        (ColumnType::Float, Literal::Integer(n)) => Ok(copied(&(*n as f32).to_be_bytes())),
        (ColumnType::Varint, Literal::Integer(n)) => Ok(BigInt::from(*n).to_signed_bytes_be().into()),
        (ColumnType::Decimal, Literal::Integer(n)) => {
            Ok(Decimal { digits: BigInt::from(*n), scale: 0 }.to_bytes())
        }
        (ColumnType::Double, Literal::Number(text)) => {
            let x = text.parse::<f64>().map_err(|_| mismatch(value_type, literal))?;
            // Use a single bit pattern for NaN, so that equal concurrent values have equal bytes.
            let x = if x.is_nan() { f64::NAN } else { x };
            in_range(value_type, text, x.is_infinite()).map(|()| copied(&x.to_be_bytes()))
        }
        (ColumnType::Float, Literal::Number(text)) => {
            let x = text.parse::<f32>().map_err(|_| mismatch(value_type, literal))?;
            let x = if x.is_nan() { f32::NAN } else { x };
            in_range(value_type, text, x.is_infinite()).map(|()| copied(&x.to_be_bytes()))
        }
        (ColumnType::Decimal, Literal::Number(text)) => {
            let decimal = Decimal::parse(text)?.ok_or_else(|| mismatch(value_type, literal))?;
            Ok(decimal.to_bytes())
        }
        // An integer arrives as text only if it exceeds 128 bits, so no fixed-width type can hold it.
        (_, Literal::Number(text)) if is_integer(text) => match value_type {
            ColumnType::Varint => Ok(parse_big_integer(text)?.to_signed_bytes_be().into()),
            ColumnType::Bigint | ColumnType::Int | ColumnType::Smallint | ColumnType::Tinyint => {
                Err(out_of_range(value_type, text))
            }
            _ => Err(mismatch(value_type, literal)),
        },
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

fn copied(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

fn fixed<T: TryFrom<i128>>(value_type: ColumnType, n: i128) -> Result<T, TypeError> {
    T::try_from(n).map_err(|_| out_of_range(&value_type, &n.to_string()))
}

fn out_of_range(value_type: &ColumnType, text: &str) -> TypeError {
    let (name, bits) = match value_type {
        ColumnType::Bigint => ("a bigint", 63),
        ColumnType::Int => ("an int", 31),
        ColumnType::Smallint => ("a smallint", 15),
        _ => ("a tinyint", 7),
    };
    TypeError(format!("{} is out of range for {name} (-2^{bits} to 2^{bits} - 1)", shorten(text)))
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

fn is_integer(text: &str) -> bool {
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

/// Formats a stored `decimal`; `None` if the bytes are invalid.
pub(super) fn decimal_text(bytes: &[u8]) -> Option<String> {
    Decimal::from_bytes(bytes).map(|decimal| decimal.to_text())
}

/// Returns the canonical encoding shared by all numerically equal decimals; `None` if the bytes are invalid.
pub(super) fn canonical_decimal(bytes: &[u8]) -> Option<Bytes> {
    Decimal::from_bytes(bytes).map(|decimal| decimal.normalize().to_bytes())
}

/// Arbitrary-precision decimal with the value `digits` / 10^`scale`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Decimal {
    digits: BigInt,
    scale: i32,
}

/// Splits a decimal literal into its signed integer digits, fraction digits and exponent.
fn parts(text: &str) -> Option<(&str, &str, i64)> {
    let (number, exponent) = match text.split_once(['e', 'E']) {
        Some((number, exponent)) => (number, exponent.parse().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = match number.split_once('.') {
        Some((whole, fraction)) if is_digits(fraction) => (whole, fraction),
        Some(_) => return None,
        None => (number, ""),
    };
    is_integer(whole).then_some((whole, fraction, exponent))
}

impl Decimal {
    /// Parses a decimal, preserving its precision. Returns `Ok(None)` if the text is not a decimal number.
    fn parse(text: &str) -> Result<Option<Decimal>, TypeError> {
        let Some((whole, fraction, exponent)) = parts(text) else { return Ok(None) };
        let digits = parse_big_integer(&[whole, fraction].concat())?;
        let length = i64::try_from(fraction.len()).unwrap_or(i64::MAX);
        match length.checked_sub(exponent).and_then(|scale| i32::try_from(scale).ok()) {
            Some(scale) => Ok(Some(Decimal { digits, scale })),
            None => Err(TypeError(format!("the exponent of {} is too large for a decimal", shorten(text)))),
        }
    }

    fn from_bytes(bytes: &[u8]) -> Option<Decimal> {
        let (scale, digits) = bytes.split_first_chunk()?;
        let is_valid = (1..=BYTES_MAX).contains(&digits.len());
        is_valid.then(|| Decimal {
            digits: BigInt::from_signed_bytes_be(digits),
            scale: i32::from_be_bytes(*scale),
        })
    }

    fn to_bytes(&self) -> Bytes {
        [&self.scale.to_be_bytes()[..], &self.digits.to_signed_bytes_be()].concat().into()
    }

    /// Formats the number like `to-scientific-string` of the General Decimal Arithmetic specification,
    /// version 1.70, and Java's `BigDecimal`. All digits, including trailing zeros, are preserved.
    fn to_text(&self) -> String {
        let digits = self.digits.magnitude().to_string();
        let sign = if self.digits.sign() == Sign::Minus { "-" } else { "" };
        let length = i64::try_from(digits.len()).unwrap_or(i64::MAX);
        let exponent = length - 1 - i64::from(self.scale);
        if self.scale < 0 || exponent < -6 {
            let (first, rest) = digits.split_at(1);
            let point = if rest.is_empty() { "" } else { "." };
            return format!("{sign}{first}{point}{rest}E{exponent:+}");
        }
        match usize::try_from(self.scale).unwrap_or_default() {
            0 => format!("{sign}{digits}"),
            behind if behind < digits.len() => {
                let (whole, fraction) = digits.split_at(digits.len() - behind);
                format!("{sign}{whole}.{fraction}")
            }
            behind => format!("{sign}0.{digits:0>behind$}"),
        }
    }

    /// Returns the same number in the canonical form used for keys.
    fn normalize(self) -> Decimal {
        // Zero is the same number at every scale, and stripping its zeros would leave no digits.
        if self.digits.sign() == Sign::NoSign {
            return Decimal { digits: self.digits, scale: 0 };
        }
        let text = self.digits.to_string();
        let zeros = text.len() - text.trim_end_matches('0').len();
        // Strip only as many zeros as keep the scale at or above `i32::MIN`.
        let zeros =
            zeros.min(usize::try_from(i64::from(self.scale) - i64::from(i32::MIN)).unwrap_or(usize::MAX));
        let digits = BigInt::parse_bytes(&text.as_bytes()[..text.len() - zeros], 10).unwrap_or(self.digits);
        let scale = self.scale.saturating_sub(i32::try_from(zeros).unwrap_or(i32::MAX));
        if (-ZEROS_MAX..0).contains(&scale) {
            let whole = &digits * BigInt::from(10).pow(scale.unsigned_abs());
            // A longer encoding would be rejected by `from_bytes`, so it keeps the exponent instead.
            if whole.to_signed_bytes_be().len() <= BYTES_MAX {
                return Decimal { digits: whole, scale: 0 };
            }
        }
        Decimal { digits, scale }
    }
}
