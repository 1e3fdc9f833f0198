//! The aggregate functions: `count`, `min`, `max`, `sum` and `avg`.

use super::decimal;
use super::numeric::{Number, overflow};
use crate::error::PlanResult;
use crate::expression::cost;
use crate::meter::Meter;
use bytes::Bytes;
use dunlin_cql::syntax::term::Operator;
use dunlin_cql::value::decimal::{BYTES_MAX, Decimal};
use dunlin_cql::value::ordered::compare;
use dunlin_types::schema::ColumnType;
use std::cmp::Ordering;

/// Function that reduces many values to one. All of them skip nulls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AggregateFunction {
    Count,
    Min,
    Max,
    Sum,
    Avg,
}

impl AggregateFunction {
    pub fn from_name(name: &str) -> Option<AggregateFunction> {
        Some(match name {
            "count" => AggregateFunction::Count,
            "min" => AggregateFunction::Min,
            "max" => AggregateFunction::Max,
            "sum" => AggregateFunction::Sum,
            "avg" => AggregateFunction::Avg,
            _ => return None,
        })
    }
}

/// State of an aggregate function over the values so far.
#[derive(Debug)]
pub(crate) struct Accumulator {
    function: AggregateFunction,
    ty: ColumnType,
    count: u64,
    state: AccumulatorState,
}

#[derive(Debug)]
enum AccumulatorState {
    Count,
    /// A copy of the least or greatest value, and how a value that replaces it compares with it.
    Extreme(Vec<u8>, Ordering),
    IntegerSum(i128),
    FloatSum(CompensatedSum),
    ExactSum(Decimal),
}

impl Accumulator {
    /// Starts with no values. `ty` is their type, which must be numeric for `sum` and `avg`.
    pub fn new(function: AggregateFunction, ty: &ColumnType) -> Accumulator {
        let state = match (function, ty) {
            (AggregateFunction::Count, _) => AccumulatorState::Count,
            (AggregateFunction::Min, _) => AccumulatorState::Extreme(Vec::new(), Ordering::Less),
            (AggregateFunction::Max, _) => AccumulatorState::Extreme(Vec::new(), Ordering::Greater),
            (_, ColumnType::Float | ColumnType::Double) => {
                AccumulatorState::FloatSum(CompensatedSum::default())
            }
            (_, ColumnType::Decimal | ColumnType::Varint) => AccumulatorState::ExactSum(Decimal::default()),
            _ => AccumulatorState::IntegerSum(0),
        };
        Accumulator { function, ty: ty.clone(), count: 0, state }
    }

    pub fn add(&mut self, value: Option<&Bytes>, meter: &Meter<'_>) -> PlanResult<()> {
        let Some(value) = value else { return Ok(()) };
        meter.charge(cost::NODE + cost::of_value(&self.ty, value.len()))?;

        match &mut self.state {
            AccumulatorState::Count => {}
            AccumulatorState::Extreme(best, better) => {
                if self.count == 0 || compare(&self.ty, value, best) == *better {
                    value[..].clone_into(best);
                }
            }
            _ if value.is_empty() => return Ok(()),
            state => match (state, Number::decode(&self.ty, value)?) {
                (AccumulatorState::IntegerSum(sum), Number::Integer(n)) => *sum += i128::from(n),
                (AccumulatorState::FloatSum(sum), Number::Float(x)) => sum.add(x.into()),
                (AccumulatorState::FloatSum(sum), Number::Double(x)) => sum.add(x),
                (AccumulatorState::ExactSum(sum), Number::Exact(x)) => {
                    meter.charge(cost::of_digits(
                        sum.digits.bits() / 3 + u64::from(sum.scale.abs_diff(x.scale)),
                    ))?;
                    // The sum may exceed a value's size by 64 bits, so that an average does not overflow.
                    let fits = |sum: &Decimal| sum.digits.bits() <= 8 * BYTES_MAX as u64 + 64;
                    *sum = decimal::arithmetic(sum, Operator::Add, &x).filter(fits).ok_or_else(overflow)?;
                }
                _ => {}
            },
        }

        self.count += 1;
        Ok(())
    }

    /// Adds rows to `COUNT(*)`.
    pub fn add_count(&mut self, rows: u64) {
        self.count = self.count.saturating_add(rows);
    }

    /// Returns the memory that the value of `min` or `max` takes.
    pub fn held_bytes(&self) -> usize {
        if let AccumulatorState::Extreme(best, _) = &self.state { best.capacity() } else { 0 }
    }

    /// Returns a `bigint` for `count`, and otherwise a value of the argument's type. Without values, `min` and
    /// `max` are null and the others zero. Integer sums wrap, and integer averages are rounded towards zero.
    pub fn finish(self) -> PlanResult<Option<Bytes>> {
        let divisor = if self.function == AggregateFunction::Avg { self.count.max(1) } else { 1 };
        let number = match self.state {
            AccumulatorState::Count => return Ok(Some(Bytes::copy_from_slice(&self.count.to_be_bytes()))),
            AccumulatorState::Extreme(best, _) => return Ok((self.count > 0).then(|| best.into())),
            AccumulatorState::IntegerSum(sum) => {
                Number::decode(&self.ty, &(sum / i128::from(divisor)).to_be_bytes())?
            }
            AccumulatorState::FloatSum(sum) => Number::Double(sum.divided_by(divisor as f64)),
            AccumulatorState::ExactSum(sum) if divisor == 1 || self.ty == ColumnType::Varint => {
                Number::Exact(Decimal { digits: sum.digits / divisor, ..sum })
            }
            AccumulatorState::ExactSum(sum) => {
                Number::Exact(decimal_average(&sum, divisor).ok_or_else(overflow)?)
            }
        };
        number.encode(&self.ty).map(Some)
    }
}

/// Divides like the operator `/`, but keeps at least the scale of the values: the average of 1.10 and 2.30 is 1.70.
fn decimal_average(sum: &Decimal, count: u64) -> Option<Decimal> {
    let quotient = decimal::arithmetic(sum, Operator::Divide, &Decimal { digits: count.into(), scale: 0 })?;
    decimal::round(&quotient, quotient.scale.max(sum.scale).into())
}

/// Compensated summation (Kahan, "Further remarks on reducing truncation errors", 1965).
#[derive(Debug, Default)]
struct CompensatedSum {
    sum: f64,
    error: f64,
    /// The plain sum divided by `SCALE`, which finite values cannot overflow.
    scaled: f64,
}

impl CompensatedSum {
    const SCALE: f64 = (1_u128 << 64) as f64;

    fn add(&mut self, x: f64) {
        let before = self.sum;
        let corrected = x - self.error;
        self.sum += corrected;
        self.error = (self.sum - before) - corrected;
        self.scaled += x / Self::SCALE;
    }

    fn divided_by(&self, divisor: f64) -> f64 {
        // Adding the last error gives the same final bit as Cassandra.
        let sum = self.sum + self.error;
        if sum.is_finite() { sum / divisor } else { self.scaled / divisor * Self::SCALE }
    }
}
