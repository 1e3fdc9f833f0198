//! The `decimal` type: an arbitrary-precision integer and a power of ten, like Java's `BigDecimal`.

use bytes::Bytes;
use num_bigint::{BigInt, Sign};
use std::fmt;

/// Maximum size in bytes of a `varint`, or of the unscaled value of a `decimal`: 4096 bits and a sign.
/// Formatting a number takes time quadratic in its length, and a page can contain thousands of them; this
/// size takes 11 microseconds.
pub const BYTES_MAX: usize = 513;
/// Maximum number of decimal digits in a number of `BYTES_MAX` bytes.
pub const DIGITS_MAX: usize = 1236;
/// Maximum number of trailing zeros that a `decimal` key stores explicitly, so that it prints as 100 instead
/// of 1E+2.
const ZEROS_MAX: i32 = 38;

/// Arbitrary-precision decimal with the value `digits` / 10^`scale`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Decimal {
    /// The unscaled value.
    pub digits: BigInt,
    /// The number of digits after the decimal point.
    pub scale: i32,
}

/// Returns 10^`exponent`; `None` if the exponent is negative, or beyond what any result within
/// [`BYTES_MAX`] needs.
pub fn power_of_ten(exponent: i64) -> Option<BigInt> {
    let exponent = u16::try_from(exponent).ok().filter(|n| usize::from(*n) <= 3 * DIGITS_MAX)?;
    Some(BigInt::from(10).pow(exponent.into()))
}

impl Decimal {
    /// Creates `digits` / 10^`scale`; `None` if no 32-bit scale can express it.
    pub fn new(digits: BigInt, scale: i64) -> Option<Decimal> {
        Some(match i32::try_from(scale) {
            Ok(scale) => Decimal { digits, scale },
            Err(_) => Decimal {
                digits: digits * power_of_ten(i64::from(i32::MIN).checked_sub(scale)?)?,
                scale: i32::MIN,
            },
        })
    }

    /// Decodes a stored `decimal`; `None` if the bytes are invalid.
    pub fn from_bytes(bytes: &[u8]) -> Option<Decimal> {
        let (scale, digits) = bytes.split_first_chunk()?;
        let is_valid = (1..=BYTES_MAX).contains(&digits.len());
        is_valid.then(|| Decimal {
            digits: BigInt::from_signed_bytes_be(digits),
            scale: i32::from_be_bytes(*scale),
        })
    }

    /// Encodes the number as a stored `decimal`.
    pub fn to_bytes(&self) -> Bytes {
        [&self.scale.to_be_bytes()[..], &self.digits.to_signed_bytes_be()].concat().into()
    }

    /// Returns the number of digits, including trailing zeros.
    pub fn precision(&self) -> i64 {
        i64::try_from(self.digits.magnitude().to_string().len()).unwrap_or(i64::MAX)
    }

    /// Returns the `e` for which the magnitude is 0.`digits` times 10^`e`.
    pub fn exponent(&self) -> i64 {
        self.precision() - i64::from(self.scale)
    }

    /// Removes trailing zeros from the digits, as long as the scale stays at or above `scale_min`. Zero gets
    /// the scale 0.
    pub fn strip_zeros(self, scale_min: i32) -> Decimal {
        if self.digits.sign() == Sign::NoSign {
            return Decimal::default();
        }
        let zeros = self.digits.to_string().bytes().rev().take_while(|digit| *digit == b'0').count();
        let zeros = i64::try_from(zeros).unwrap_or(0).min(i64::from(self.scale) - i64::from(scale_min));
        power_of_ten(zeros)
            .and_then(|power| Decimal::new(&self.digits / power, i64::from(self.scale) - zeros))
            .unwrap_or(self)
    }

    /// Returns the canonical form that all numerically equal decimals share.
    pub fn normalize(self) -> Decimal {
        let Decimal { digits, scale } = self.strip_zeros(i32::MIN);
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

impl fmt::Display for Decimal {
    /// Formats the number like `to-scientific-string` of the General Decimal Arithmetic specification,
    /// version 1.70, and Java's `BigDecimal`. All digits, including trailing zeros, are preserved.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = self.digits.magnitude().to_string();
        let sign = if self.digits.sign() == Sign::Minus { "-" } else { "" };
        let exponent = self.exponent() - 1;
        if self.scale < 0 || exponent < -6 {
            let (first, rest) = digits.split_at(1);
            let point = if rest.is_empty() { "" } else { "." };
            return write!(f, "{sign}{first}{point}{rest}E{exponent:+}");
        }
        match usize::try_from(self.scale).unwrap_or_default() {
            0 => write!(f, "{sign}{digits}"),
            behind if behind < digits.len() => {
                let (whole, fraction) = digits.split_at(digits.len() - behind);
                write!(f, "{sign}{whole}.{fraction}")
            }
            behind => write!(f, "{sign}0.{digits:0>behind$}"),
        }
    }
}
