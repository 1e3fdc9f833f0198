//! Evaluation of native functions, operators and casts.

pub(crate) mod aggregate;
pub(super) mod collection;
mod decimal;
mod mask;
mod numeric;
mod time;

use super::cost::{self, is_exact};
use super::inputs::Environment;
use super::json::{self, cassandra_text};
use super::types::{is_meaningless, is_number, is_text};
use crate::ClientProtocol;
use crate::error::{PlanResult, function_failure, invalid, too_large};
use crate::meter::Meter;
use crate::value::{document, similarity};
use bytes::Bytes;
use collection::{Accessor, CollectionFunction};
use dunlin_cql::syntax::term::Operator;
use dunlin_cql::value::nested::with_all_fields;
use dunlin_cql::value::validate::validate_counting;
use dunlin_cql::value::{build, join_elements};
use dunlin_types::schema::{ColumnType, Similarity};
use numeric::Number;

pub(super) use numeric::MathFunction;

/// Built-in function. The types of an [`Overload`] complete its meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NativeFunction {
    RandomUuid,
    /// The current time, as a value of the result type.
    Now,
    MinTimeuuid,
    MaxTimeuuid,
    Floor,
    /// Converts a value to the result type.
    Cast,
    /// Takes the bytes of a value as a value of the result type.
    Reinterpret,
    Arithmetic(Operator),
    Negate,
    Math(MathFunction),
    /// Builds a value of the result type from its elements.
    Build,
    /// Builds a tuple or user-defined type from alternating positions and values. Other fields are null.
    BuildFields,
    /// Builds a list that may contain nulls, which only a result can.
    Join,
    Access(Accessor),
    /// Takes a part of a frozen value and a time of its cell. Returns the time if the part exists.
    TimeOfPart {
        is_slice: bool,
    },
    Collection(CollectionFunction),
    Similarity(Similarity),
    ToJson,
    FromJson(ClientProtocol),
    /// Takes the map of a document and a JSON pointer. Returns the JSON of that member.
    Document,
    /// Takes the times of that map's cells and a JSON pointer. Returns the latest time within that member.
    DocumentTime,
    MaskNull,
    MaskDefault,
    MaskReplace,
    MaskInner,
    MaskOuter,
    MaskHash,
}

/// A function with the types that it has in one call.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Overload {
    pub function: NativeFunction,
    /// Empty for `Build`, `BuildFields` and `Join`, whose result type determines them.
    pub parameters: Vec<ColumnType>,
    pub result: ColumnType,
}

impl Overload {
    /// Calls the function with one argument for each parameter, and charges the meter for it.
    pub fn apply(
        &self,
        arguments: &[Option<Bytes>],
        environment: &Environment<'_>,
    ) -> PlanResult<Option<Bytes>> {
        environment.meter.charge(self.cost(arguments))?;
        let value = self.call(arguments, environment)?;
        environment.meter.charge(value.as_ref().map_or(0, Bytes::len) as u64)?;
        Ok(value)
    }

    /// Returns the cost of a call, without that of its result. The match has no wildcard, so that every new function
    /// gets a cost.
    pub fn cost(&self, arguments: &[Option<Bytes>]) -> u64 {
        use NativeFunction as Function;
        let bytes: usize = arguments.iter().flatten().map(Bytes::len).sum();
        let per_byte = match self.function {
            Function::Math(MathFunction::Exp | MathFunction::Log | MathFunction::Log10)
                if is_exact(&self.result) =>
            {
                // A series of 32 digits takes 0.4 ms.
                return 400 * cost::digits(bytes).clamp(32, 100).pow(2) + self.exact_cost(arguments);
            }
            Function::Cast | Function::Arithmetic(_) | Function::Negate | Function::Math(_)
                if is_exact(&self.result) || self.parameters.iter().any(is_exact) =>
            {
                return self.exact_cost(arguments);
            }
            Function::RandomUuid
            | Function::Now
            | Function::MinTimeuuid
            | Function::MaxTimeuuid
            | Function::Floor => 0,
            Function::TimeOfPart { .. }
            | Function::MaskNull
            | Function::MaskDefault
            | Function::MaskReplace => 0,
            Function::Cast | Function::Arithmetic(_) | Function::Negate | Function::Math(_) => 1,
            Function::Join | Function::Access(_) | Function::Similarity(_) => 1,
            Function::Collection(_) | Function::DocumentTime => 2,
            Function::MaskInner | Function::MaskOuter | Function::MaskHash => 4,
            Function::Build | Function::BuildFields | Function::Reinterpret => cost::ELEMENTS_PER_BYTE,
            Function::ToJson | Function::FromJson(_) | Function::Document => cost::JSON_PER_BYTE,
        };

        cost::CALL + per_byte * bytes as u64
    }

    /// Returns the cost of a calculation with a `decimal` or `varint`.
    fn exact_cost(&self, arguments: &[Option<Bytes>]) -> u64 {
        let digits = |(value, ty): (&Option<Bytes>, &ColumnType)| {
            let value = value.as_deref().unwrap_or_default();
            let scale = value.first_chunk().filter(|_| *ty == ColumnType::Decimal);
            cost::digits(value.len())
                + scale.map_or(0, |scale| u64::from(i32::from_be_bytes(*scale).unsigned_abs()))
        };
        cost::EXACT_CALL + cost::of_digits(arguments.iter().zip(&self.parameters).map(digits).sum())
    }

    fn call(&self, arguments: &[Option<Bytes>], environment: &Environment<'_>) -> PlanResult<Option<Bytes>> {
        use NativeFunction as Function;
        let Overload { function, parameters, result } = self;
        Ok(Some(match (*function, arguments) {
            (Function::RandomUuid, _) => Bytes::copy_from_slice(
                uuid::Builder::from_random_bytes(environment.random()?).as_uuid().as_bytes(),
            ),
            (Function::Now, _) => time::now(result, environment)?,
            (Function::Build, _) => build(result, arguments.to_vec()).map_err(|error| invalid(error.0))?,
            (Function::BuildFields, _) => build_fields(result, arguments, environment)?,
            (Function::Join, _) => join_elements(result, arguments),
            (Function::Access(accessor), [value, keys @ ..]) => {
                return accessor.apply(&parameters[0], value.as_ref(), keys);
            }
            (Function::TimeOfPart { is_slice: true }, [Some(slice), _]) if slice[..] == [0; 4] => {
                return Ok(None);
            }
            (Function::TimeOfPart { .. }, [Some(_), Some(time)]) => time.clone(),
            (Function::ToJson, [value]) => json::to_json(
                &parameters[0],
                value.as_ref().filter(|value| !is_meaningless(&parameters[0], value)),
                json::JsonNumbers::Cassandra,
            )?
            .into(),
            (Function::Document, [map, pointer]) => {
                return document::to_json(&parameters[0], map.as_ref(), pointer.as_deref());
            }
            (Function::DocumentTime, [times, pointer]) => {
                return document::latest_time(&parameters[0], times.as_ref(), pointer.as_deref());
            }
            (Function::MaskDefault, _) => {
                let value = mask::default_value(result)?;
                // It counts like as many null fields as have its size.
                environment
                    .omitted
                    .add(value.len() / size_of::<i32>())
                    .map_err(|error| too_large(error.0))?;
                value
            }
            (Function::MaskReplace, [_, replacement]) => return Ok(replacement.clone()),
            (Function::MaskInner | Function::MaskOuter, [Some(text), options @ ..]) => {
                mask::partial(result, text, options, *function == Function::MaskInner)?
            }
            (Function::MaskHash, [Some(value), algorithm @ ..]) => {
                mask::hash(value, algorithm.iter().flatten().next())?
            }
            (Function::FromJson(protocol), [Some(text)]) => {
                environment.meter.hold(json::parsing_bytes(text))?;
                return json::from_json(result, text, protocol, &environment.omitted)
                    .map_err(|error| function_failure(format!("from_json() failed: {error}")));
            }
            (Function::Reinterpret, [Some(value)]) => validate_counting(result, value, &environment.omitted)
                .map_err(|_| {
                    invalid(format!("the {}-byte {} is not a valid {result}", value.len(), parameters[0]))
                })?,
            _ => return self.apply_strict(arguments, environment.meter),
        }))
    }

    /// Calls a function that returns null if an argument is null, or is empty and not text.
    fn apply_strict(&self, arguments: &[Option<Bytes>], meter: &Meter<'_>) -> PlanResult<Option<Bytes>> {
        use NativeFunction as Function;
        let Overload { function, parameters, result } = self;
        Ok(Some(match (*function, arguments) {
            _ if arguments
                .iter()
                .zip(parameters)
                .any(|(value, ty)| value.as_ref().is_none_or(|value| is_meaningless(ty, value))) =>
            {
                return Ok(None);
            }
            (Function::Collection(function), [Some(value)]) => {
                return function.apply(&parameters[0], value, result, meter);
            }
            (Function::Similarity(function), [Some(a), Some(b)]) => similarity::call(function, a, b)?,
            (Function::MinTimeuuid, [Some(at)]) => time::min_timeuuid(at)?,
            (Function::MaxTimeuuid, [Some(at)]) => time::max_timeuuid(at)?,
            (Function::Floor, [Some(at), Some(step), start @ ..]) => {
                time::floor(&parameters[0], at, step, start.iter().flatten().next(), result)?
            }
            (Function::Cast, [Some(value)]) => cast(&parameters[0], value, result)?,
            (Function::Negate, [Some(value)]) => Number::decode(result, value)?.negate().encode(result)?,
            (Function::Math(function), [Some(value)]) => {
                function.apply(Number::decode(result, value)?)?.encode(result)?
            }
            (Function::Arithmetic(operator), [Some(left), Some(right)]) => {
                self.arithmetic(left, operator, right)?
            }
            _ => return Ok(None),
        }))
    }

    fn arithmetic(&self, left: &[u8], operator: Operator, right: &[u8]) -> PlanResult<Bytes> {
        match &self.result {
            ColumnType::Text | ColumnType::Ascii => Ok([left, right].concat().into()),
            ty @ (ColumnType::Timestamp | ColumnType::Date) => {
                time::shift(ty, left, right, if operator == Operator::Add { 1 } else { -1 })
            }
            ty => {
                let left = Number::decode(&self.parameters[0], left)?;
                let right = Number::decode(&self.parameters[1], right)?;
                numeric::arithmetic(left, operator, right, ty)?.encode(ty)
            }
        }
    }
}

fn cast(from: &ColumnType, value: &Bytes, to: &ColumnType) -> PlanResult<Bytes> {
    if is_text(to) {
        Ok(cassandra_text(from, value).into())
    } else if !is_number(to) {
        time::encode(to, time::millis(from, value)?)
    } else if is_number(from) {
        Number::decode(from, value)?.encode(to)
    } else {
        Number::Integer(time::millis(from, value)?).encode(to)
    }
}

fn build_fields(
    ty: &ColumnType,
    arguments: &[Option<Bytes>],
    environment: &Environment<'_>,
) -> PlanResult<Bytes> {
    let mut fields = with_all_fields(ty, Vec::new());
    let given = arguments.as_chunks::<2>().0;
    environment.omitted.add(fields.len().saturating_sub(given.len())).map_err(|error| too_large(error.0))?;
    for [at, value] in given {
        let at =
            at.as_ref().and_then(|at| at.first_chunk()).expect("the type checker supplies the positions");
        fields[usize::from_be_bytes(*at)].clone_from(value);
    }
    build(ty, fields).map_err(|error| invalid(error.0))
}

/// Returns whether [`checked_add`] applies to values of this type.
pub(crate) fn is_addable(ty: &ColumnType) -> bool {
    is_number(ty) || is_text(ty)
}

/// Adds two numbers or concatenates two texts. Returns `None` on overflow, and if a number is the empty value.
pub(crate) fn checked_add(ty: &ColumnType, left: &[u8], right: &[u8]) -> Option<Bytes> {
    if is_text(ty) {
        return Some([left, right].concat().into());
    }
    let decode = |value: &[u8]| Number::decode(ty, value).ok().filter(|_| !value.is_empty());
    match (decode(left)?, decode(right)?) {
        (Number::Integer(left), Number::Integer(right)) => {
            let sum = left.checked_add(right)?;
            Number::Integer(sum).encode(ty).ok().filter(|bytes| numeric::low_bits(bytes) == sum)
        }
        (left, right) => numeric::arithmetic(left, Operator::Add, right, ty).ok()?.encode(ty).ok(),
    }
}
