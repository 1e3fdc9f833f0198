//! The `timestamp`, `date` and `time` types: ISO 8601 text, in UTC unless an offset is given.
//!
//! The text is split here because Cassandra accepts forms that ISO 8601 parsers do not, such as
//! `2026-1-5 9:30 UTC` and `2026-01-05-0800`.
//!
//! Dates are in the proleptic Gregorian calendar, of which `jiff` covers only the years -9999 to 9999. The calendar
//! repeats every 400 years, so a date is shifted into the cycle that starts in 1970 for the calculation.

use super::error::{TypeError, invalid_text};
use crate::syntax::lexer::shorten;
use bytes::Bytes;
use dunlin_types::schema::{ColumnType, DATE_EPOCH_DAYS};
use jiff::SignedDuration;
use jiff::civil::{Date, Time};
use std::fmt;
use std::ops::RangeInclusive;

/// Length of a day in milliseconds.
pub const DAY_MS: i64 = 86_400_000;
/// Length of a day in nanoseconds.
pub const DAY_NS: i64 = DAY_MS * 1_000_000;

const EPOCH: Date = Date::constant(1970, 1, 1);
const CYCLE_YEARS: i64 = 400;
const CYCLE_DAYS: i64 = 146_097;

/// Year, month and day of the month. `Display` prints ISO 8601.
#[derive(Debug, Clone, Copy)]
pub struct CivilDate {
    /// The year, in the proleptic Gregorian calendar.
    pub year: i64,
    /// The month, from 1.
    pub month: i8,
    /// The day of the month, from 1.
    pub day: i8,
}

impl CivilDate {
    /// Returns the date `days` days after 1970-01-01.
    pub fn from_days(days: i64) -> CivilDate {
        let date = EPOCH.saturating_add(SignedDuration::from_hours(days.rem_euclid(CYCLE_DAYS) * 24));
        let year = i64::from(date.year()) + days.div_euclid(CYCLE_DAYS) * CYCLE_YEARS;
        CivilDate { year, month: date.month(), day: date.day() }
    }

    /// Returns the number of days since 1970-01-01; `None` if the date does not exist.
    pub fn to_days(self) -> Option<i64> {
        let years = self.year.checked_sub(EPOCH.year().into())?;
        let year = EPOCH.year() + i16::try_from(years.rem_euclid(CYCLE_YEARS)).ok()?;
        let days = Date::new(year, self.month, self.day).ok()?.duration_since(EPOCH).as_hours() / 24;
        years.div_euclid(CYCLE_YEARS).checked_mul(CYCLE_DAYS)?.checked_add(days)
    }
}

impl fmt::Display for CivilDate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CivilDate { year, month, day } = self;
        match year {
            0..=9999 => write!(f, "{year:04}-{month:02}-{day:02}"),
            _ => write!(f, "{year:+05}-{month:02}-{day:02}"),
        }
    }
}

/// Parses a string literal into the stored bytes of a `timestamp`, `date` or `time`.
pub(super) fn from_text(ty: &ColumnType, text: &str) -> Result<Bytes, TypeError> {
    if let Ok(n) = text.parse() {
        return from_integer(ty, n);
    }
    let mut scanner = TimeScanner(text);
    let number = match ty {
        ColumnType::Date => scanner.days(2).map(|days| i128::from(days) + i128::from(DATE_EPOCH_DAYS)),
        ColumnType::Time => scanner.nanos().map(i128::from),
        _ => scanner.millis(),
    };
    match (number, scanner.0) {
        (Some(n), "") => from_integer(ty, n).map_err(|_| invalid_text(ty, text)),
        (Some(_), zone) if *ty == ColumnType::Timestamp && zone.starts_with(char::is_alphabetic) => {
            Err(TypeError(format!(
                "named time zones other than UTC are not supported: replace {:?} with an offset such as +0100",
                shorten(zone)
            )))
        }
        _ => Err(invalid_text(ty, text)),
    }
}

/// Encodes milliseconds since 1970 as a `timestamp`, days with 1970 at 2^31 as a `date`, or nanoseconds since
/// midnight as a `time`.
pub(super) fn from_integer(ty: &ColumnType, n: i128) -> Result<Bytes, TypeError> {
    let long = i64::try_from(n).ok().map(|n| Bytes::copy_from_slice(&n.to_be_bytes()));
    let (bytes, expected) = match ty {
        ColumnType::Date => (
            u32::try_from(n).ok().map(|n| Bytes::copy_from_slice(&n.to_be_bytes())),
            "days from 0 to 2^32 - 1",
        ),
        ColumnType::Time => (
            long.filter(|_| (0..DAY_NS.into()).contains(&n)),
            "nanoseconds from 0 to less than 86400000000000",
        ),
        _ => (long, "milliseconds from -2^63 to 2^63 - 1"),
    };
    bytes.ok_or_else(|| TypeError(format!("{n} is not a valid {ty}: expected {expected}")))
}

/// Formats a stored `timestamp`, `date` or `time`; `None` if the bytes are invalid for the type.
pub(super) fn text(ty: &ColumnType, bytes: &[u8]) -> Option<String> {
    if *ty == ColumnType::Date {
        let days = i64::from(u32::from_be_bytes(bytes.try_into().ok()?)) - i64::from(DATE_EPOCH_DAYS);
        return Some(CivilDate::from_days(days).to_string());
    }
    let n = i64::from_be_bytes(bytes.try_into().ok()?);
    if *ty == ColumnType::Time {
        return Some(time_of_day(n)?.to_string());
    }
    Some(format!(
        "{}T{:.3}Z",
        CivilDate::from_days(n.div_euclid(DAY_MS)),
        time_of_day(n.rem_euclid(DAY_MS) * 1_000_000)?
    ))
}

/// Returns the time `nanos` after midnight; `None` if that is not within the day.
pub fn time_of_day(nanos: i64) -> Option<Time> {
    Time::midnight().checked_add(SignedDuration::from_nanos(nanos)).ok()
}

/// The unread part of a text. Its methods return `None` if the text is malformed.
struct TimeScanner<'a>(&'a str);

impl TimeScanner<'_> {
    fn accept(&mut self, prefix: &str) -> bool {
        let found = self.0.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
        if found {
            self.0 = &self.0[prefix.len()..];
        }
        found
    }

    fn sign(&mut self) -> Option<i64> {
        if self.accept("-") { Some(-1) } else { self.accept("+").then_some(1) }
    }

    /// Reads `prefix` and then a number with the given count of digits.
    fn number(&mut self, prefix: &str, digits: RangeInclusive<usize>) -> Option<i64> {
        let text = self.0.strip_prefix(prefix)?;
        let length = text.bytes().take(*digits.end()).take_while(u8::is_ascii_digit).count();
        let number = text[..length].parse().ok().filter(|_| digits.contains(&length))?;
        self.0 = &text[length..];
        Some(number)
    }

    /// Reads a date whose month and day have at least `digits_min` digits. Returns days since 1970.
    fn days(&mut self, digits_min: usize) -> Option<i64> {
        let year = match self.sign() {
            Some(sign) => sign * self.number("", 4..=9)?,
            None => self.number("", 4..=4)?,
        };
        let mut field = || self.number("-", digits_min..=2)?.try_into().ok();
        CivilDate { year, month: field()?, day: field()? }.to_days()
    }

    /// Reads a time of day up to 24:00. Returns nanoseconds since midnight.
    fn nanos(&mut self) -> Option<i64> {
        let hour = self.number("", 1..=2)?;
        let minute = self.number(":", 1..=2)?;
        let second = self.number(":", 1..=2);
        let mut nanos = ((hour * 60 + minute) * 60 + second.unwrap_or(0)) * 1_000_000_000;
        if second.is_some() && self.accept(".") {
            let before = self.0.len();
            let fraction = self.number("", 1..=9)?;
            nanos += (before - self.0.len()..9).fold(fraction, |fraction, _| fraction * 10);
        }
        (minute < 60 && second < Some(60) && nanos <= DAY_NS).then_some(nanos)
    }

    /// Reads an optional time zone. Returns its offset from UTC in minutes.
    fn offset_minutes(&mut self) -> Option<i64> {
        self.accept(" ");
        let _ = self.accept("UTC") || self.accept("GMT") || self.accept("Z");
        let Some(sign) = self.sign() else { return Some(0) };
        let hours = self.number("", 2..=2)?;
        let minutes = self.number(":", 2..=2).or_else(|| self.number("", 2..=2)).unwrap_or(0);
        (hours <= 18 && minutes < 60).then_some(sign * (hours * 60 + minutes))
    }

    /// Reads a timestamp. Returns milliseconds since 1970, rounded down.
    fn millis(&mut self) -> Option<i128> {
        let days = self.days(1)?;
        let has_time =
            self.accept("T") || self.accept(" ") && self.0.starts_with(|c: char| c.is_ascii_digit());
        let nanos = if has_time { self.nanos()? } else { 0 };
        Some(
            i128::from(days) * i128::from(DAY_MS)
                + i128::from(nanos / 1_000_000 - self.offset_minutes()? * 60_000),
        )
    }
}
