//! Functions that stand in the place of a constant: `now()`, `textAsBlob('a')`. What they give is known when the
//! statement is planned, where the session has a clock and randomness for them.

use crate::literal::Literal;
use dunlin_types::schema::ValueType;
use std::fmt;

/// A function with its argument.
#[derive(Debug, Clone, PartialEq)]
pub struct Call {
    /// Which.
    pub function: Function,
    /// Given to those that take one, and to no others.
    pub argument: Option<Literal>,
}

/// A function, as Cassandra has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Function {
    /// `uuid()`: a random one, another for each call.
    Uuid,
    /// `now()`: a `timeuuid` of the present time, another for each call.
    Now,
    /// `currentTimestamp()`. All calls of a statement see one time.
    CurrentTimestamp,
    /// `currentDate()`, in UTC.
    CurrentDate,
    /// `currentTime()`, in UTC.
    CurrentTime,
    /// `toTimestamp(x)` of a `timeuuid`, `timestamp` or `date`.
    ToTimestamp,
    /// `toDate(x)` of the same.
    ToDate,
    /// `toUnixTimestamp(x)` of the same: milliseconds as a `bigint`.
    ToUnixTimestamp,
    /// `textAsBlob('a')` and the like: the stored bytes of a value.
    AsBlob(ValueType),
    /// `blobAsText(0x61)` and the like: the value of stored bytes.
    FromBlob(ValueType),
}

impl Call {
    /// Whether it gives the same each time.
    pub(crate) fn is_fixed(&self) -> bool {
        match &self.argument {
            Some(Literal::Call(inner)) => inner.is_fixed(),
            Some(_) => true,
            None => false,
        }
    }
}

impl Function {
    /// The function of that name, in any case, with or without `_` between its words.
    pub(crate) fn from_name(name: &str) -> Option<Function> {
        let name = name.to_ascii_lowercase().replace('_', "");
        Some(match name.as_str() {
            "uuid" => Function::Uuid,
            "now" | "currenttimeuuid" => Function::Now,
            "currenttimestamp" => Function::CurrentTimestamp,
            "currentdate" => Function::CurrentDate,
            "currenttime" => Function::CurrentTime,
            "totimestamp" | "dateof" => Function::ToTimestamp,
            "todate" => Function::ToDate,
            "tounixtimestamp" | "unixtimestampof" => Function::ToUnixTimestamp,
            other => match (other.strip_suffix("asblob"), other.strip_prefix("blobas")) {
                (Some(type_name), _) => Function::AsBlob(ValueType::from_name(type_name)?),
                (_, Some(type_name)) => Function::FromBlob(ValueType::from_name(type_name)?),
                _ => return None,
            },
        })
    }

    /// Whether it has an argument.
    pub(crate) fn takes_argument(self) -> bool {
        matches!(
            self,
            Function::ToTimestamp
                | Function::ToDate
                | Function::ToUnixTimestamp
                | Function::AsBlob(_)
                | Function::FromBlob(_)
        )
    }

    /// The type of what it gives.
    pub fn result(self) -> ValueType {
        match self {
            Function::Uuid => ValueType::Uuid,
            Function::Now => ValueType::Timeuuid,
            Function::CurrentTimestamp | Function::ToTimestamp => ValueType::Timestamp,
            Function::CurrentDate | Function::ToDate => ValueType::Date,
            Function::CurrentTime => ValueType::Time,
            Function::ToUnixTimestamp => ValueType::Bigint,
            Function::AsBlob(_) => ValueType::Blob,
            Function::FromBlob(value_type) => value_type,
        }
    }

    /// The one that makes a value of one type of that of another, if any does.
    pub(crate) fn between(from: ValueType, to: ValueType) -> Option<Function> {
        let is_time = matches!(from, ValueType::Timeuuid | ValueType::Timestamp | ValueType::Date);
        match to {
            ValueType::Timestamp if is_time => Some(Function::ToTimestamp),
            ValueType::Date if is_time => Some(Function::ToDate),
            ValueType::Bigint if is_time => Some(Function::ToUnixTimestamp),
            ValueType::Blob => Some(Function::AsBlob(from)),
            _ if from == ValueType::Blob => Some(Function::FromBlob(to)),
            _ => None,
        }
    }
}

impl fmt::Display for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Function::Uuid => "uuid",
            Function::Now => "now",
            Function::CurrentTimestamp => "currentTimestamp",
            Function::CurrentDate => "currentDate",
            Function::CurrentTime => "currentTime",
            Function::ToTimestamp => "toTimestamp",
            Function::ToDate => "toDate",
            Function::ToUnixTimestamp => "toUnixTimestamp",
            Function::AsBlob(value_type) => return write!(f, "{}AsBlob", value_type.name()),
            Function::FromBlob(value_type) => {
                let (first, rest) = value_type.name().split_at(1);
                return write!(f, "blobAs{}{rest}", first.to_ascii_uppercase());
            }
        })
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.argument {
            Some(argument) => write!(f, "{}({argument})", self.function),
            None => write!(f, "{}()", self.function),
        }
    }
}
