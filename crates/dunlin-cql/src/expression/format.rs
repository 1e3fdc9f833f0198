//! Values as Cassandra prints them in casts to text and in JSON.

use crate::value::time::time_of_day;
use crate::value::value_text;
use bytes::Bytes;
use dunlin_types::schema::ColumnType;
use std::fmt::{Debug, LowerExp};
use std::net::Ipv6Addr;

/// Returns the result of `CAST(value AS text)`.
pub(super) fn cassandra_text(ty: &ColumnType, value: &Bytes) -> String {
    let special = || {
        let bytes = &value[..];
        Some(match ty {
            ColumnType::Float => java_float_text(f32::from_be_bytes(bytes.try_into().ok()?)),
            ColumnType::Double => java_float_text(f64::from_be_bytes(bytes.try_into().ok()?)),
            ColumnType::Time => format!("{:.9}", time_of_day(i64::from_be_bytes(bytes.try_into().ok()?))?),
            ColumnType::Inet => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?)
                .segments()
                .map(|group| format!("{group:x}"))
                .join(":"),
            _ => return None,
        })
    };
    special().unwrap_or_else(|| value_text(ty, value).to_string())
}

/// Formats a number like Java's `Double.toString`: with at least one digit after the point, and with an
/// exponent unless the magnitude is from 0.001 to less than 10,000,000.
pub(super) fn java_float_text(x: impl LowerExp + Debug) -> String {
    let scientific = format!("{x:e}");
    match scientific.split_once('e') {
        None => scientific.replace("inf", "Infinity"),
        Some((_, exponent)) if matches!(exponent.parse(), Ok(-3..7)) => format!("{x:?}"),
        Some((digits, exponent)) if digits.contains('.') => format!("{digits}E{exponent}"),
        Some((digit, exponent)) => format!("{digit}.0E{exponent}"),
    }
}
