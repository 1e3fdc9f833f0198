//! The `timestamp`, `date` and `time` types: ISO 8601 text, in UTC unless an offset is given.
//!
//! Only the years 1 to 9999 are accepted, because every client's calendar library supports them.

use super::error::{TypeError, invalid_text};
use bytes::Bytes;
use dunlin_types::schema::{ColumnType, DATE_EPOCH_DAYS};
use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::Pieces;

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const DAY_S: i64 = 86_400;
const DAY_NS: i64 = DAY_S * 1_000_000_000;

/// Parses a string literal into the stored bytes of a `timestamp`, `date` or `time`.
pub(super) fn from_text(value_type: &ColumnType, text: &str) -> Result<Bytes, TypeError> {
    // Up to 8 digits probably mean a year or a date, not milliseconds in the first hours of 1970.
    if *value_type == ColumnType::Timestamp
        && text.len() > 8
        && let Ok(n) = text.parse::<i64>()
    {
        return from_integer(value_type, n.into());
    }
    match value_type {
        ColumnType::Date => date(text).and_then(date_bytes),
        ColumnType::Time => {
            time(text).and_then(|time| time_bytes(time.duration_since(Time::midnight()).as_nanos()))
        }
        _ => match timestamp(text) {
            Some(at) if at.subsec_nanos() % 1_000_000 != 0 => {
                return Err(TypeError(format!(
                    "timestamps have millisecond precision, but {text:?} has more fractional digits"
                )));
            }
            at => at.and_then(|at| timestamp_bytes(at.as_millis())),
        },
    }
    .ok_or_else(|| invalid_text(value_type, text))
}

/// Encodes milliseconds since 1970 as a `timestamp`, or nanoseconds since midnight as a `time`.
pub(super) fn from_integer(value_type: &ColumnType, n: i128) -> Result<Bytes, TypeError> {
    match value_type {
        ColumnType::Time => time_bytes(n).ok_or_else(|| {
            TypeError(format!(
                "{n} is not a valid time of day: expected nanoseconds from 0 to less than {DAY_NS}"
            ))
        }),
        _ => timestamp_bytes(n).ok_or_else(|| {
            TypeError(format!("timestamp {n} (milliseconds since 1970) is outside the years 1 to 9999"))
        }),
    }
}

/// Formats a stored `timestamp`, `date` or `time`; `None` if the bytes are invalid for the type.
pub(super) fn text(value_type: &ColumnType, bytes: &[u8]) -> Option<String> {
    match value_type {
        ColumnType::Date => {
            let days = i64::from(u32::from_be_bytes(bytes.try_into().ok()?)) - i64::from(DATE_EPOCH_DAYS);
            let date = EPOCH.date().checked_add(SignedDuration::from_secs(days * DAY_S)).ok()?;
            (date.year() > 0).then(|| date.to_string())
        }
        ColumnType::Time => {
            let nanos = i64::from_be_bytes(bytes.try_into().ok()?);
            let time = Time::midnight().checked_add(SignedDuration::from_nanos(nanos)).ok()?;
            (0..DAY_NS).contains(&nanos).then(|| time.to_string())
        }
        _ => {
            let millis = i64::from_be_bytes(bytes.try_into().ok()?);
            let at = EPOCH.checked_add(SignedDuration::from_millis(millis)).ok()?;
            (at.year() > 0).then(|| format!("{at:.3}Z"))
        }
    }
}

fn date(text: &str) -> Option<Date> {
    let is_plain = text.len() == 10 && text.bytes().all(|b| b.is_ascii_digit() || b == b'-');
    text.parse().ok().filter(|_| is_plain)
}

fn time(text: &str) -> Option<Time> {
    let is_plain = text.contains(':') && text.bytes().all(|b| b.is_ascii_digit() || b == b':' || b == b'.');
    // Accept a single-digit hour, as in 9:30.
    let padded = if text.find(':') == Some(1) { format!("0{text}") } else { text.to_owned() };
    is_plain.then(|| padded.parse().ok()).flatten()
}

/// Parses a timestamp into the duration since 1970.
fn timestamp(text: &str) -> Option<SignedDuration> {
    let pieces = Pieces::parse(text).ok()?;
    // Only numeric offsets are applied below, so a named zone would be silently ignored.
    if pieces.time_zone_annotation().is_some() {
        return None;
    }
    let local = pieces.date().to_datetime(pieces.time().unwrap_or(Time::midnight()));
    let offset = pieces.to_numeric_offset().map_or(0, |offset| offset.seconds());
    local.duration_since(EPOCH).checked_sub(SignedDuration::from_secs(offset.into()))
}

fn date_bytes(date: Date) -> Option<Bytes> {
    let days = date.duration_since(EPOCH.date()).as_secs() / DAY_S + i64::from(DATE_EPOCH_DAYS);
    let days = u32::try_from(days).ok().filter(|_| date.year() > 0)?;
    Some(Bytes::copy_from_slice(&days.to_be_bytes()))
}

fn time_bytes(nanos: i128) -> Option<Bytes> {
    let nanos = i64::try_from(nanos).ok().filter(|nanos| (0..DAY_NS).contains(nanos))?;
    Some(Bytes::copy_from_slice(&nanos.to_be_bytes()))
}

fn timestamp_bytes(millis: i128) -> Option<Bytes> {
    let bytes = Bytes::copy_from_slice(&i64::try_from(millis).ok()?.to_be_bytes());
    // Reuse the formatter's range check, so that every stored timestamp can be printed.
    text(&ColumnType::Timestamp, &bytes).is_some().then_some(bytes)
}
