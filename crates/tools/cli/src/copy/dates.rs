//! Dates and times as spreadsheets and people write them.

use super::format::FileFormat;
use bytes::Bytes;
use dunlin_client::ColumnType;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::text::cell_text::parse_scalar;
use dunlin_cql::value::TypeError;
use dunlin_types::schema::DATE_EPOCH_DAYS;
use jiff::civil::{Date, Time};
use jiff::fmt::strtime::BrokenDownTime;
use std::ops::Range;

const DAY_MS: i64 = 86_400_000;
/// The forms in which the day cannot be mistaken for the month.
const DATE_FORMS: [&str; 10] = [
    "%Y-%m-%d",
    "%Y/%m/%d",
    "%Y.%m.%d",
    "%d %B %Y",
    "%d %b %Y",
    "%d-%b-%Y",
    "%B %d, %Y",
    "%b %d, %Y",
    "%B %d %Y",
    "%b %d %Y",
];
/// A spreadsheet's serial number of 1970-01-01.
const SERIAL_EPOCH: f64 = 25_569.0;
/// The serial numbers from March 1900, before which spreadsheets disagree, until the end of the year 9999.
const SERIALS: Range<f64> = 61.0..2_958_466.0;
/// Numbers that count milliseconds only in the first weeks of 1970, but are dates of our time as a serial number, as
/// `20240325` and as seconds.
const NOT_MILLISECONDS: [Range<f64>; 3] = [2e4..6e4, 1.9e7..2.1e7, 1e9..4.2e9];
/// The years 1 to 9999 in the numbers of CQL, which has 1970 at 2^31.
const CQL_DAYS: Range<f64> = 2_146_764_486.0..2_150_416_545.0;
/// Numbers that are more likely `hhmm` or `hhmmss` than nanoseconds.
const NOT_NANOSECONDS: Range<f64> = 1.0..240_001.0;

/// Parses a `date`, `timestamp` or `time`.
///
/// # Errors
///
/// Fails if the text is no value of the type, or could mean two.
pub fn parse_moment(format: &FileFormat, ty: &ColumnType, text: &str) -> Result<Bytes, TypeError> {
    let custom = || stored(ty, format.timestamps.as_ref()?.parse(text)?);
    // Dates are exported as in CQL, whatever the format of timestamps is.
    if *ty == ColumnType::Timestamp
        && let Some(value) = custom()
    {
        return Ok(value);
    }
    let text = text.trim_ascii();
    if let Ok(number) = text.parse::<f64>() {
        return custom().map_or_else(|| parse_number(format, ty, text, number), Ok);
    }
    parse_scalar(ty, text).or_else(|error| match ty {
        ColumnType::Time => parse_scalar(ty, &twelve_hour_time(text).ok_or(error)?.to_string()),
        _ if format.timestamps.as_ref().is_some_and(|format| format.is_contradictory(text)) => {
            Err(TypeError(format!(
                "the hour of {:?} contradicts its AM or PM: correct one of them",
                shorten(text)
            )))
        }
        _ => custom().or_else(|| parse_worded(ty, text)).ok_or_else(|| explain_order(text).unwrap_or(error)),
    })
}

/// Encodes milliseconds since 1970 as a `timestamp` or, if they are at midnight, as a `date`.
fn stored(ty: &ColumnType, millis: i64) -> Option<Bytes> {
    match ty {
        ColumnType::Timestamp => Some(Bytes::copy_from_slice(&millis.to_be_bytes())),
        ColumnType::Date if millis % DAY_MS == 0 => {
            let days = u32::try_from(millis / DAY_MS + i64::from(DATE_EPOCH_DAYS)).ok()?;
            Some(Bytes::copy_from_slice(&days.to_be_bytes()))
        }
        _ => None,
    }
}

fn parse_number(format: &FileFormat, ty: &ColumnType, text: &str, number: f64) -> Result<Bytes, TypeError> {
    const REMEDY: &str = "spreadsheet = true for a spreadsheet's days, datetimeformat = '%s' for seconds since 1970, or \
        datetimeformat = '%Y%m%d'";
    let remedy = match ty {
        ColumnType::Time if NOT_NANOSECONDS.contains(&number) => "write it as hh:mm:ss".to_owned(),
        ColumnType::Time => return parse_scalar(ty, text),
        _ if format.is_spreadsheet && SERIALS.contains(&number) => {
            let millis = ((number - SERIAL_EPOCH) * DAY_MS as f64).round() as i64;
            return stored(ty, millis)
                .ok_or_else(|| TypeError(format!("{text} has a time of day, unlike a date")));
        }
        ColumnType::Date if !CQL_DAYS.contains(&number) => format!("add {REMEDY}"),
        _ if !format.counts_milliseconds
            && *ty == ColumnType::Timestamp
            && NOT_MILLISECONDS.iter().any(|range| range.contains(&number)) =>
        {
            format!("add datetimeformat = 'milliseconds', {REMEDY}")
        }
        _ => return parse_scalar(ty, text),
    };
    Err(TypeError(format!("the number {} can mean more than one {ty}: {remedy}", shorten(text))))
}

/// Parses a date in one of the [`DATE_FORMS`], which a time may follow.
fn parse_worded(ty: &ColumnType, text: &str) -> Option<Bytes> {
    let (date, rest) = DATE_FORMS.iter().find_map(|form| {
        let (parsed, length) = BrokenDownTime::parse_prefix(form, text).ok()?;
        // A shorter number may be the day, or lack its century.
        Some((parsed.to_date().ok().filter(|date: &Date| date.year() >= 1000)?, text.get(length..)?))
    })?;
    let rest = rest.strip_prefix(',').unwrap_or(rest);
    let iso = twelve_hour_time(rest).map_or_else(|| format!("{date}{rest}"), |time| format!("{date} {time}"));
    let millis = parse_scalar(&ColumnType::Timestamp, &iso).ok()?;
    let value = stored(ty, i64::from_be_bytes(millis[..].try_into().ok()?))?;
    // An offset must not move a date to another day.
    (*ty != ColumnType::Date || parse_scalar(ty, &date.to_string()).ok()? == value).then_some(value)
}

fn twelve_hour_time(text: &str) -> Option<Time> {
    ["%I:%M:%S %p", "%I:%M %p"].iter().find_map(|form| Time::strptime(form, text.trim_ascii()).ok())
}

/// Returns the error for a date that starts with the day or the month, if the text has such a date. Even `25/03/2024` is
/// refused, so that a file is not loaded in part.
fn explain_order(text: &str) -> Option<TypeError> {
    let (date, time) = text.split_at(text.find(' ').unwrap_or(text.len()));
    let separator = date.chars().find(|c| ['/', '.', '-'].contains(c))?;
    let [first, second, year] = date.split(separator).collect::<Vec<_>>()[..] else { return None };
    [first, second].iter().all(|part| part.len() <= 2 && part.parse::<u8>().is_ok()).then(|| {
        let year = if year.len() == 2 { "%y" } else { "%Y" };
        let time = match (time.matches(':').count(), time.ends_with(['M', 'm'])) {
            (0, _) => "",
            (1, false) => " %H:%M",
            (1, true) => " %I:%M %p",
            (_, false) => " %H:%M:%S",
            (_, true) => " %I:%M:%S %p",
        };
        let [days, months] =
            [["%d", "%m", year], ["%m", "%d", year]].map(|parts| parts.join(&separator.to_string()));
        TypeError(format!(
            "dates like {:?} may start with the day or the month: add datetimeformat = '{days}{time}' or \
             datetimeformat = '{months}{time}'",
            shorten(text)
        ))
    })
}
