//! Arithmetic on `decimal`. Clients see the scale of a result, so it follows Cassandra's rules, which no
//! decimal library has. Every function returns `None` if the result is out of range, in bounded time.

use dunlin_cql::syntax::term::Operator;
use dunlin_cql::value::decimal::{Decimal, power_of_ten};
use num_bigint::{BigInt, Sign};

/// Least number of significant digits of an inexact result, and least scale of a quotient.
const PRECISION_MIN: i64 = 32;
/// Greatest number of significant digits of a logarithm or power.
const PRECISION_MAX: i64 = 100;
/// Greatest scale of a quotient.
const QUOTIENT_SCALE_MAX: i64 = 1000;

/// Returns the digits of `x` at the given scale, rounded towards zero.
pub(super) fn truncate(x: &Decimal, scale: i64) -> Option<BigInt> {
    Some(match scale - i64::from(x.scale) {
        0 => x.digits.clone(),
        more @ 1.. => &x.digits * power_of_ten(more)?,
        // A power that is too large to compute exceeds the digits.
        fewer => power_of_ten(-fewer).map_or(BigInt::ZERO, |power| &x.digits / power),
    })
}

/// Rounds `x` to the given scale. Ties go away from zero.
pub(super) fn round(x: &Decimal, scale: i64) -> Option<Decimal> {
    let half = if x.digits.sign() == Sign::Minus { -5 } else { 5 };
    Decimal::new((truncate(x, scale + 1)? + half) / 10, scale)
}

/// Calculates `a operator b`. A divisor must not be zero.
pub(super) fn arithmetic(a: &Decimal, operator: Operator, b: &Decimal) -> Option<Decimal> {
    let scale = i64::from(a.scale.max(b.scale));
    match operator {
        Operator::Add => Decimal::new(truncate(a, scale)? + truncate(b, scale)?, scale),
        Operator::Subtract => Decimal::new(truncate(a, scale)? - truncate(b, scale)?, scale),
        Operator::Multiply => Decimal::new(&a.digits * &b.digits, i64::from(a.scale) + i64::from(b.scale)),
        Operator::Divide => {
            let scale = scale
                .max(PRECISION_MIN - a.exponent() + b.exponent())
                .clamp(PRECISION_MIN, QUOTIENT_SCALE_MAX);
            Some(round(&quotient(a, b, scale + 1)?, scale)?.strip_zeros(i32::MIN))
        }
        Operator::Remainder => {
            let whole = quotient(a, b, 0)?.strip_zeros(a.scale.saturating_sub(b.scale));
            if whole.digits == BigInt::ZERO {
                return Some(a.clone());
            }
            arithmetic(a, Operator::Subtract, &arithmetic(&whole, Operator::Multiply, b)?)
        }
    }
}

/// Returns `a / b` at the given scale, rounded towards zero.
fn quotient(a: &Decimal, b: &Decimal, scale: i64) -> Option<Decimal> {
    Decimal::new(truncate(a, scale + i64::from(b.scale))? / &b.digits, scale)
}

/// Returns e^`x`.
pub(super) fn exp(x: &Decimal) -> Option<Decimal> {
    if x.digits == BigInt::ZERO {
        return Decimal::new(1.into(), 0);
    }
    let fixed = FixedPoint::for_argument(x)?;
    // e^x = 10^tens * e^rest, with a rest small enough for the Taylor series.
    let x = truncate(x, fixed.scale)?;
    let ln_10 = fixed.ln_10();
    let tens = i32::try_from(&x / &ln_10).ok()?;
    let rest = x % ln_10;
    let mut sum = BigInt::ZERO;
    let mut term = fixed.one.clone();
    let mut n = 0_u32;
    while term != BigInt::ZERO {
        sum += &term;
        n += 1;
        term = term * &rest / &fixed.one / n;
    }
    fixed.result(sum, tens.into())
}

/// Returns the natural or base-10 logarithm of a positive number.
pub(super) fn log(x: &Decimal, base_10: bool) -> Option<Decimal> {
    let fixed = FixedPoint::for_argument(x)?;
    // x = 10^tens * mantissa, with a mantissa from 1 to 10.
    let tens = x.exponent() - 1;
    let mantissa = truncate(x, fixed.scale - tens)?;
    let ln_10 = fixed.ln_10();
    if mantissa == fixed.one && (base_10 || tens == 0) {
        return Decimal::new(tens.into(), 0);
    }
    let ln = fixed.ln(&mantissa) + &ln_10 * tens;
    fixed.result(if base_10 { ln * &fixed.one / ln_10 } else { ln }, 0)
}

/// Fixed-point arithmetic with enough guard digits for a result of `precision` digits.
struct FixedPoint {
    precision: i64,
    scale: i64,
    one: BigInt,
}

impl FixedPoint {
    fn for_argument(x: &Decimal) -> Option<FixedPoint> {
        let precision = x.precision().clamp(PRECISION_MIN, PRECISION_MAX);
        // The logarithm of a number near 1 starts with up to `precision` zeros.
        let scale = 2 * precision + 16;
        Some(FixedPoint { precision, scale, one: power_of_ten(scale)? })
    }

    /// Sums ln x = 2 (z + z^3/3 + z^5/5 + ...) with z = (x - 1) / (x + 1), for x from 1 to 10.
    fn ln(&self, x: &BigInt) -> BigInt {
        let mut power = (x - &self.one) * &self.one / (x + &self.one);
        let square = &power * &power / &self.one;
        let mut sum = BigInt::ZERO;
        let mut n = 1_u32;
        while power != BigInt::ZERO {
            sum += &power / n;
            power = power * &square / &self.one;
            n += 2;
        }
        sum * 2
    }

    fn ln_10(&self) -> BigInt {
        self.ln(&(&self.one * 10))
    }

    /// Rounds `x` times 10^`tens` to the precision.
    fn result(&self, x: BigInt, tens: i64) -> Option<Decimal> {
        let exact = Decimal::new(x, self.scale - tens)?;
        round(&exact, self.precision - exact.exponent())
    }
}
