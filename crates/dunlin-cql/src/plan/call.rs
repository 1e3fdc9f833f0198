//! What functions give: time and chance come from the session's sources.

use super::lookup::Lookup;
use crate::binds::Bound;
use crate::function::{Call, Function};
use crate::literal::Literal;
use crate::value::{TypeError, value_bytes};
use bytes::Bytes;
use dunlin_types::Micros;
use dunlin_types::runtime::{Clock, Rng, SharedRuntime};
use dunlin_types::schema::{DATE_EPOCH_DAYS, ValueType};
use std::fmt;
use std::sync::Arc;
use uuid::timestamp::UUID_TICKS_BETWEEN_EPOCHS;
use uuid::{Builder, Uuid};

/// Where functions such as `now()` and `uuid()` get the time and their randomness: the language has neither itself.
#[derive(Clone)]
pub struct Sources {
    clock: Arc<dyn Clock>,
    rng: Arc<dyn Rng>,
}

impl Sources {
    /// Those of a node.
    pub fn new(runtime: SharedRuntime) -> Sources {
        Sources::of(Arc::clone(&runtime) as Arc<dyn Clock>, runtime)
    }

    pub(super) fn of(clock: Arc<dyn Clock>, rng: Arc<dyn Rng>) -> Sources {
        Sources { clock, rng }
    }

    fn random(&self) -> [u8; 16] {
        let halves = [self.rng.random(), self.rng.random()];
        (u128::from(halves[0]) << 64 | u128::from(halves[1])).to_be_bytes()
    }
}

impl fmt::Debug for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sources")
    }
}

const DAY_MS: i64 = 86_400_000;

impl Lookup<'_> {
    /// The constant for a column of that type: of a function, what it gives.
    pub fn constant(&self, wanted: ValueType, literal: Literal) -> Result<Literal, TypeError> {
        let Literal::Call(call) = literal else { return Ok(literal) };
        let found = call.function.result();
        let fits = found == wanted
            || matches!(
                (found, wanted),
                (ValueType::Timeuuid, ValueType::Uuid) | (ValueType::Ascii, ValueType::Text)
            );
        if !fits {
            let hint = Function::between(found, wanted).map(|function| format!("; write {function}({call})"));
            return Err(TypeError(format!("{call} gives a {}{}", found.name(), hint.unwrap_or_default())));
        }
        Ok(Literal::Bound(Bound::Value(self.result(&call)?)))
    }

    /// The stored bytes of what a function gives.
    pub fn result(&self, call: &Call) -> Result<Bytes, TypeError> {
        let argument = call.argument.clone().unwrap_or(Literal::Null);
        Ok(match call.function {
            Function::Uuid => {
                let id = Builder::from_random_bytes(self.sources(call)?.random()).into_uuid();
                Bytes::copy_from_slice(id.as_bytes())
            }
            Function::Now => Bytes::copy_from_slice(self.time_id(call)?.as_bytes()),
            Function::CurrentTimestamp => of_millis(self.millis(call)?),
            Function::CurrentDate => date(self.millis(call)?),
            Function::CurrentTime => {
                let micros = i64::try_from(self.now(call)?.0).unwrap_or(i64::MAX).rem_euclid(DAY_MS * 1000);
                Bytes::copy_from_slice(&(micros * 1000).to_be_bytes())
            }
            Function::ToTimestamp | Function::ToUnixTimestamp => of_millis(self.time_of(call, argument)?),
            Function::ToDate => date(self.time_of(call, argument)?),
            Function::AsBlob(value_type) => value_bytes(value_type, self.constant(value_type, argument)?)?,
            Function::FromBlob(_) => {
                let bytes = value_bytes(ValueType::Blob, self.constant(ValueType::Blob, argument)?)?;
                call.function.apply(ValueType::Blob, bytes)?
            }
        })
    }

    fn sources(&self, call: &Call) -> Result<&Sources, TypeError> {
        self.session
            .sources
            .as_ref()
            .ok_or_else(|| TypeError(format!("{call} has no meaning without a node")))
    }

    /// The statement's time.
    fn now(&self, call: &Call) -> Result<Micros, TypeError> {
        let sources = self.sources(call)?;
        Ok(*self.now.get_or_init(|| sources.clock.wall()))
    }

    fn millis(&self, call: &Call) -> Result<i64, TypeError> {
        Ok(i64::try_from(self.now(call)?.0 / 1000).unwrap_or(i64::MAX))
    }

    /// An id of the statement's time. Its node and sequence are random, as RFC 9562, section 6.10, allows.
    fn time_id(&self, call: &Call) -> Result<Uuid, TypeError> {
        let steps = i128::from(self.now(call)?.0) * 10 + i128::from(UUID_TICKS_BETWEEN_EPOCHS);
        let [a, b, c, d, e, f, high, low, ..] = self.sources(call)?.random();
        let node = [a | 1, b, c, d, e, f];
        let steps = u64::try_from(steps).unwrap_or(u64::MAX);
        Ok(Builder::from_gregorian_timestamp(steps, u16::from_be_bytes([high, low]), &node).into_uuid())
    }

    /// Milliseconds since 1970 of an argument that has a time.
    fn time_of(&self, call: &Call, argument: Literal) -> Result<i64, TypeError> {
        let value_type = match &argument {
            Literal::Call(inner) => inner.function.result(),
            Literal::Uuid(_) => ValueType::Timeuuid,
            _ => ValueType::Timestamp,
        };
        let bytes = value_bytes(value_type, self.constant(value_type, argument)?)?;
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
    /// What it gives for the stored bytes of a value of that type.
    pub fn apply(self, of: ValueType, bytes: Bytes) -> Result<Bytes, TypeError> {
        let wrong = || TypeError(format!("{self} does not take this {}", of.name()));
        match self {
            Function::ToTimestamp | Function::ToUnixTimestamp => {
                millis_of(of, &bytes).map(of_millis).ok_or_else(wrong)
            }
            Function::ToDate => millis_of(of, &bytes).map(date).ok_or_else(wrong),
            Function::AsBlob(_) => Ok(bytes),
            Function::FromBlob(value_type) => {
                let length = bytes.len();
                value_bytes(value_type, Literal::Bound(Bound::Value(bytes))).map_err(|_| {
                    TypeError(format!("the blob of {length} bytes in {self} is no {}", value_type.name()))
                })
            }
            _ => Err(wrong()),
        }
    }
}

/// Milliseconds since 1970 of a value that has a time.
fn millis_of(value_type: ValueType, bytes: &[u8]) -> Option<i64> {
    match value_type {
        ValueType::Timestamp => <[u8; 8]>::try_from(bytes).ok().map(i64::from_be_bytes),
        ValueType::Date => <[u8; 4]>::try_from(bytes)
            .ok()
            .map(|days| (i64::from(u32::from_be_bytes(days)) - i64::from(DATE_EPOCH_DAYS)) * DAY_MS),
        ValueType::Timeuuid => {
            Uuid::from_slice(bytes).ok().and_then(|id| id.get_timestamp()).and_then(|at| {
                let steps = i128::from(at.to_gregorian().0) - i128::from(UUID_TICKS_BETWEEN_EPOCHS);
                i64::try_from(steps.div_euclid(10_000)).ok()
            })
        }
        _ => None,
    }
}

fn of_millis(millis: i64) -> Bytes {
    Bytes::copy_from_slice(&millis.to_be_bytes())
}

fn date(millis: i64) -> Bytes {
    let days = u32::try_from(millis.div_euclid(DAY_MS) + i64::from(DATE_EPOCH_DAYS)).unwrap_or(u32::MAX);
    Bytes::copy_from_slice(&days.to_be_bytes())
}
