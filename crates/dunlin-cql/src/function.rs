//! CQL functions that can replace a constant, such as `now()` or `textAsBlob('a')`. They are evaluated during
//! planning, with the session's clock and random number generator.

use dunlin_types::schema::ColumnType;
use std::fmt;

/// Built-in CQL function, with the same meaning as in Cassandra.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Function {
    /// `uuid()`: a random UUID, different for each call.
    Uuid,
    /// `now()`: a `timeuuid` for the current time, different for each call.
    Now,
    /// `currentTimestamp()`. All calls in one statement see the same time.
    CurrentTimestamp,
    /// `currentDate()`, in UTC.
    CurrentDate,
    /// `currentTime()`, in UTC.
    CurrentTime,
    /// `toTimestamp(x)` of a `timeuuid`, `timestamp` or `date`.
    ToTimestamp,
    /// `toDate(x)` of a `timeuuid`, `timestamp` or `date`.
    ToDate,
    /// `toUnixTimestamp(x)` of a `timeuuid`, `timestamp` or `date`: milliseconds as a `bigint`.
    ToUnixTimestamp,
    /// `textAsBlob('a')` and its equivalents for other types: the stored bytes of a value.
    AsBlob(&'static ColumnType),
    /// `blobAsText(0x61)` and its equivalents for other types: decodes stored bytes into a value.
    FromBlob(&'static ColumnType),
}

fn scalar(name: &str) -> Option<&'static ColumnType> {
    static SCALARS: [ColumnType; 19] = ColumnType::SCALARS;
    let named = ColumnType::from_name(name)?;
    SCALARS.iter().find(|ty| **ty == named)
}

impl Function {
    /// Looks up a function by name, ignoring case and underscores.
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
                (Some(type_name), _) => Function::AsBlob(scalar(type_name)?),
                (_, Some(type_name)) => Function::FromBlob(scalar(type_name)?),
                _ => return None,
            },
        })
    }

    /// Returns whether the function takes an argument.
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

    /// Returns the function's result type.
    pub fn result_type(self) -> &'static ColumnType {
        match self {
            Function::Uuid => &ColumnType::Uuid,
            Function::Now => &ColumnType::Timeuuid,
            Function::CurrentTimestamp | Function::ToTimestamp => &ColumnType::Timestamp,
            Function::CurrentDate | Function::ToDate => &ColumnType::Date,
            Function::CurrentTime => &ColumnType::Time,
            Function::ToUnixTimestamp => &ColumnType::Bigint,
            Function::AsBlob(_) => &ColumnType::Blob,
            Function::FromBlob(value_type) => value_type,
        }
    }

    /// Returns the function that converts type `from` to type `to`, if there is one.
    #[cfg(feature = "planner")]
    pub(crate) fn conversion(from: &ColumnType, to: &ColumnType) -> Option<Function> {
        let is_time = matches!(from, ColumnType::Timeuuid | ColumnType::Timestamp | ColumnType::Date);
        match to {
            ColumnType::Timestamp if is_time => Some(Function::ToTimestamp),
            ColumnType::Date if is_time => Some(Function::ToDate),
            ColumnType::Bigint if is_time => Some(Function::ToUnixTimestamp),
            ColumnType::Blob => Some(Function::AsBlob(scalar(from.name())?)),
            _ if *from == ColumnType::Blob => Some(Function::FromBlob(scalar(to.name())?)),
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
