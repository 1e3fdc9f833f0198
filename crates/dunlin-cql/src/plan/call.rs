//! Evaluation of CQL functions, using the session's clock and random number generator.

use super::lookup::Planner;
use crate::binds::BoundValue;
use crate::expression::FunctionSources;
use crate::function::Function;
use crate::literal::{FunctionCall, Literal};
use crate::value::{TypeError, value_bytes};
use bytes::Bytes;
use dunlin_types::Micros;
use dunlin_types::schema::{ColumnType, DATE_EPOCH_DAYS};
use uuid::timestamp::UUID_TICKS_BETWEEN_EPOCHS;
use uuid::{Builder, Uuid};

const DAY_MS: i64 = 86_400_000;

impl Planner<'_> {
    /// Evaluates `literal` if it is a function call, and returns any other literal unchanged.
    ///
    /// # Errors
    ///
    /// Fails if the function's result type does not match `wanted`, or if evaluation fails.
    pub fn resolve_literal(&self, wanted: &ColumnType, literal: Literal) -> Result<Literal, TypeError> {
        let Literal::Call(call) = literal else { return Ok(literal) };
        let found = call.function.result_type();
        let fits = found == wanted
            || matches!(
                (found, wanted),
                (ColumnType::Timeuuid, ColumnType::Uuid) | (ColumnType::Ascii, ColumnType::Text)
            );
        if !fits {
            let hint =
                Function::conversion(found, wanted).map(|function| format!("; use {function}({call})"));
            return Err(TypeError(format!(
                "{call} returns type {}{}",
                found.name(),
                hint.unwrap_or_default()
            )));
        }
        Ok(Literal::Bound(BoundValue::Value(self.evaluate_call(&call)?)))
    }

    /// Evaluates a function call and returns the result in its stored encoding.
    ///
    /// # Errors
    ///
    /// Fails if the argument has the wrong type, or if the function needs a clock or random numbers and the
    /// session has none.
    pub fn evaluate_call(&self, call: &FunctionCall) -> Result<Bytes, TypeError> {
        let argument = call.argument.clone().unwrap_or(Literal::Null);
        Ok(match call.function {
            Function::Uuid => {
                let id = Builder::from_random_bytes(self.sources(call)?.random()).into_uuid();
                Bytes::copy_from_slice(id.as_bytes())
            }
            Function::Now => Bytes::copy_from_slice(self.new_timeuuid(call)?.as_bytes()),
            Function::CurrentTimestamp => encode_millis(self.millis(call)?),
            Function::CurrentDate => encode_date(self.millis(call)?),
            Function::CurrentTime => {
                let micros = i64::try_from(self.now(call)?.0).unwrap_or(i64::MAX).rem_euclid(DAY_MS * 1000);
                Bytes::copy_from_slice(&(micros * 1000).to_be_bytes())
            }
            Function::ToTimestamp | Function::ToUnixTimestamp => encode_millis(self.time_of(call, argument)?),
            Function::ToDate => encode_date(self.time_of(call, argument)?),
            Function::AsBlob(value_type) => {
                value_bytes(value_type, self.resolve_literal(value_type, argument)?)?
            }
            Function::FromBlob(_) => {
                let bytes =
                    value_bytes(&ColumnType::Blob, self.resolve_literal(&ColumnType::Blob, argument)?)?;
                call.function.apply(&ColumnType::Blob, bytes)?
            }
        })
    }

    fn sources(&self, call: &FunctionCall) -> Result<&FunctionSources, TypeError> {
        self.session
            .sources
            .as_ref()
            .ok_or_else(|| TypeError(format!("{call} can only be evaluated on a node")))
    }

    /// Returns the statement's time. The clock is read once, so all calls in a statement see the same value.
    fn now(&self, call: &FunctionCall) -> Result<Micros, TypeError> {
        let sources = self.sources(call)?;
        Ok(*self.now.get_or_init(|| sources.clock.wall()))
    }

    fn millis(&self, call: &FunctionCall) -> Result<i64, TypeError> {
        Ok(i64::try_from(self.now(call)?.0 / 1000).unwrap_or(i64::MAX))
    }

    /// Generates a `timeuuid` for the statement's time. Its node id and clock sequence are random, as RFC
    /// 9562, section 6.10, allows.
    fn new_timeuuid(&self, call: &FunctionCall) -> Result<Uuid, TypeError> {
        let ticks = i128::from(self.now(call)?.0) * 10 + i128::from(UUID_TICKS_BETWEEN_EPOCHS);
        let [a, b, c, d, e, f, high, low, ..] = self.sources(call)?.random();
        // The multicast bit marks the node id as random, so it cannot collide with a MAC address.
        let node = [a | 1, b, c, d, e, f];
        let ticks = u64::try_from(ticks).unwrap_or(u64::MAX);
        Ok(Builder::from_gregorian_timestamp(ticks, u16::from_be_bytes([high, low]), &node).into_uuid())
    }

    /// Converts a `timeuuid`, `timestamp` or `date` argument to milliseconds since 1970.
    fn time_of(&self, call: &FunctionCall, argument: Literal) -> Result<i64, TypeError> {
        let value_type = match &argument {
            Literal::Call(inner) => inner.function.result_type(),
            Literal::Uuid(_) => &ColumnType::Timeuuid,
            _ => &ColumnType::Timestamp,
        };
        let bytes = value_bytes(value_type, self.resolve_literal(value_type, argument)?)?;
        millis_of(value_type, &bytes).ok_or_else(|| {
            TypeError(format!(
                "{} takes a timeuuid, a timestamp or a date, not a {}",
                call.function,
                value_type.name()
            ))
        })
    }
}

impl Function {
    /// Applies this function to the stored bytes of a value of type `of`.
    ///
    /// # Errors
    ///
    /// Fails if the function does not accept that type, or if the bytes are not a valid value.
    pub fn apply(self, of: &ColumnType, bytes: Bytes) -> Result<Bytes, TypeError> {
        let wrong = || TypeError(format!("{self} cannot be applied to this {} value", of.name()));
        match self {
            Function::ToTimestamp | Function::ToUnixTimestamp => {
                millis_of(of, &bytes).map(encode_millis).ok_or_else(wrong)
            }
            Function::ToDate => millis_of(of, &bytes).map(encode_date).ok_or_else(wrong),
            Function::AsBlob(_) => Ok(bytes),
            Function::FromBlob(value_type) => {
                let length = bytes.len();
                value_bytes(value_type, Literal::Bound(BoundValue::Value(bytes))).map_err(|_| {
                    TypeError(format!(
                        "the {length}-byte blob passed to {self} is not a valid {}",
                        value_type.name()
                    ))
                })
            }
            _ => Err(wrong()),
        }
    }
}

/// Decodes a `timestamp`, `date` or `timeuuid` value to milliseconds since 1970.
fn millis_of(value_type: &ColumnType, bytes: &[u8]) -> Option<i64> {
    match value_type {
        ColumnType::Timestamp => <[u8; 8]>::try_from(bytes).ok().map(i64::from_be_bytes),
        ColumnType::Date => <[u8; 4]>::try_from(bytes)
            .ok()
            .map(|days| (i64::from(u32::from_be_bytes(days)) - i64::from(DATE_EPOCH_DAYS)) * DAY_MS),
        ColumnType::Timeuuid => {
            Uuid::from_slice(bytes).ok().and_then(|id| id.get_timestamp()).and_then(|at| {
                let ticks = i128::from(at.to_gregorian().0) - i128::from(UUID_TICKS_BETWEEN_EPOCHS);
                i64::try_from(ticks.div_euclid(10_000)).ok()
            })
        }
        _ => None,
    }
}

fn encode_millis(millis: i64) -> Bytes {
    Bytes::copy_from_slice(&millis.to_be_bytes())
}

fn encode_date(millis: i64) -> Bytes {
    let days = u32::try_from(millis.div_euclid(DAY_MS) + i64::from(DATE_EPOCH_DAYS)).unwrap_or(u32::MAX);
    Bytes::copy_from_slice(&days.to_be_bytes())
}
