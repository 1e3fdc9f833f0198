//! Arithmetic, mathematical functions and conversions of numbers. As in Java, fixed-width integers wrap.

use super::decimal;
use crate::error::{PlanError, PlanResult, function_failure};
use crate::expression::json::java_float_text;
use bytes::Bytes;
use dunlin_cql::syntax::term::Operator;
use dunlin_cql::value::decimal::{DIGITS_MAX, Decimal};
use dunlin_cql::value::number::parse_decimal;
use dunlin_cql::value::validate::{double_bytes, float_bytes, validate};
use dunlin_types::schema::ColumnType;
use num_bigint::{BigInt, Sign};
use std::ops::{Add, Div, Mul, Rem, Sub};

/// Decoded value of a numeric type.
pub(super) enum Number {
    Integer(i64),
    Float(f32),
    Double(f64),
    /// A `decimal`, or a `varint` with the scale 0.
    Exact(Decimal),
}

impl Number {
    pub fn decode(ty: &ColumnType, bytes: &[u8]) -> PlanResult<Number> {
        match ty {
            ColumnType::Float => bytes.try_into().ok().map(f32::from_be_bytes).map(Number::Float),
            ColumnType::Double => bytes.try_into().ok().map(f64::from_be_bytes).map(Number::Double),
            ColumnType::Decimal => Decimal::from_bytes(bytes).map(Number::Exact),
            ColumnType::Varint => {
                Some(Number::Exact(Decimal { digits: BigInt::from_signed_bytes_be(bytes), scale: 0 }))
            }
            _ => Some(Number::Integer(low_bits(bytes))),
        }
        .ok_or_else(|| function_failure(format!("an argument is not a valid {ty}")))
    }

    /// Converts the number to a numeric type. Fractions are cut off for integer types.
    pub fn encode(self, ty: &ColumnType) -> PlanResult<Bytes> {
        let width = match ty {
            ColumnType::Float => return Ok(float_bytes(self.to_float())),
            ColumnType::Double => return Ok(double_bytes(self.to_double())),
            ColumnType::Decimal => {
                return validate(ty, &self.into_decimal()?.to_bytes()).map_err(|_| overflow());
            }
            ColumnType::Varint => {
                return validate(ty, &self.into_varint()?.to_signed_bytes_be().into())
                    .map_err(|_| overflow());
            }
            ColumnType::Tinyint => 1,
            ColumnType::Smallint => 2,
            ColumnType::Int => 4,
            _ => 8,
        };

        let n = match self {
            Number::Integer(n) => n,
            Number::Exact(_) => low_bits(&self.into_varint()?.to_signed_bytes_be()),
            // Java saturates at 64 or 32 bits, and wraps from there to the narrower types.
            _ if width == 8 => self.to_double() as i64,
            _ => (self.to_double() as i64).clamp(i32::MIN.into(), i32::MAX.into()),
        };
        Ok(Bytes::copy_from_slice(&n.to_be_bytes()[8 - width..]))
    }

    fn to_float(&self) -> f32 {
        match self {
            Number::Integer(n) => *n as f32,
            Number::Float(x) => *x,
            Number::Double(x) => *x as f32,
            Number::Exact(decimal) => decimal.to_string().parse().unwrap_or(f32::NAN),
        }
    }

    fn to_double(&self) -> f64 {
        match self {
            Number::Integer(n) => *n as f64,
            Number::Float(x) => f64::from(*x),
            Number::Double(x) => *x,
            Number::Exact(decimal) => decimal.to_string().parse().unwrap_or(f64::NAN),
        }
    }

    fn into_decimal(self) -> PlanResult<Decimal> {
        let text = match self {
            Number::Exact(decimal) => return Ok(decimal),
            Number::Integer(n) => return Ok(Decimal { digits: n.into(), scale: 0 }),
            Number::Float(x) => java_float_text(x),
            Number::Double(x) => java_float_text(x),
        };
        parse_decimal(&text)
            .ok()
            .flatten()
            .ok_or_else(|| function_failure(format!("{text} cannot be converted to a decimal or varint")))
    }

    fn into_varint(self) -> PlanResult<BigInt> {
        decimal::truncate(&self.into_decimal()?, 0).ok_or_else(overflow)
    }

    /// Converts an operand of `decimal` arithmetic, which Cassandra takes through a `double` unless it is a
    /// `varint` or `decimal`. That gives an integer the scale 1, which is kept here, but no digits are lost.
    fn into_decimal_operand(self) -> PlanResult<Decimal> {
        match self {
            Number::Exact(decimal) => Ok(decimal),
            Number::Integer(n) if n.unsigned_abs() > 1 << f64::MANTISSA_DIGITS => self.into_decimal(),
            _ => Number::Double(self.to_double()).into_decimal(),
        }
    }

    pub fn negate(self) -> Number {
        match self {
            Number::Integer(n) => Number::Integer(n.wrapping_neg()),
            Number::Float(x) => Number::Float(-x),
            Number::Double(x) => Number::Double(-x),
            Number::Exact(Decimal { digits, scale }) => Number::Exact(Decimal { digits: -digits, scale }),
        }
    }
}

/// Returns the low 64 bits of a big-endian two's complement integer.
pub(super) fn low_bits(bytes: &[u8]) -> i64 {
    let sign = if bytes.first().is_some_and(|first| *first >= 0x80) { -1 } else { 0 };
    bytes.iter().fold(sign, |n, byte| (n << 8) | i64::from(*byte))
}

pub(super) fn overflow() -> PlanError {
    function_failure(format!("the result is out of range: a number can have about {DIGITS_MAX} digits"))
}

/// Calculates `left operator right` in the type `ty`.
pub(super) fn arithmetic(
    left: Number,
    operator: Operator,
    right: Number,
    ty: &ColumnType,
) -> PlanResult<Number> {
    let check_divisor = |divisor: &BigInt| match (operator, divisor.sign()) {
        (Operator::Divide | Operator::Remainder, Sign::NoSign) => Err(function_failure("division by zero")),
        _ => Ok(()),
    };
    Ok(match ty {
        ColumnType::Float => Number::Float(calculate(left.to_float(), operator, right.to_float())),
        ColumnType::Double => Number::Double(calculate(left.to_double(), operator, right.to_double())),
        ColumnType::Decimal => {
            let (left, right) = (left.into_decimal_operand()?, right.into_decimal_operand()?);
            check_divisor(&right.digits)?;
            Number::Exact(decimal::arithmetic(&left, operator, &right).ok_or_else(overflow)?)
        }
        _ => {
            let (left, right) = (left.into_varint()?, right.into_varint()?);
            check_divisor(&right)?;
            Number::Exact(Decimal { digits: calculate(left, operator, right), scale: 0 })
        }
    })
}

fn calculate<T>(left: T, operator: Operator, right: T) -> T
where
    T: Add<Output = T> + Sub<Output = T> + Mul<Output = T> + Div<Output = T> + Rem<Output = T>,
{
    match operator {
        Operator::Add => left + right,
        Operator::Subtract => left - right,
        Operator::Multiply => left * right,
        Operator::Divide => left / right,
        Operator::Remainder => left % right,
    }
}

/// Function from a number to a number of the same type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MathFunction {
    Abs,
    Exp,
    Log,
    Log10,
    Round,
}

impl MathFunction {
    pub(super) fn apply(self, number: Number) -> PlanResult<Number> {
        let x = number.to_double();
        Ok(match (self, number) {
            (MathFunction::Abs, number) if x.is_sign_negative() => number.negate(),
            (MathFunction::Abs, number) | (MathFunction::Round, number @ Number::Integer(_)) => number,
            (MathFunction::Log | MathFunction::Log10, Number::Exact(x)) if x.digits.sign() != Sign::Plus => {
                return Err(function_failure(
                    "the logarithm of a decimal or varint needs a positive argument",
                ));
            }
            (MathFunction::Round, Number::Exact(x)) => {
                Number::Exact(decimal::round(&x, 0).ok_or_else(overflow)?)
            }
            (MathFunction::Exp, Number::Exact(x)) => Number::Exact(decimal::exp(&x).ok_or_else(overflow)?),
            (_, Number::Exact(x)) => {
                Number::Exact(decimal::log(&x, self == MathFunction::Log10).ok_or_else(overflow)?)
            }
            // Ties go towards positive infinity, and there is no negative zero.
            (MathFunction::Round, _) => {
                Number::Double(x.floor() + if x - x.floor() >= 0.5 { 1.0 } else { 0.0 })
            }
            (MathFunction::Exp, _) => Number::Double(x.exp()),
            (MathFunction::Log, _) => Number::Double(x.ln()),
            (MathFunction::Log10, _) => Number::Double(x.log10()),
        })
    }
}
