//! The `datetimeformat` option: timestamps in a format of Python's `strftime`, as cqlsh reads and writes them.

use jiff::SignedDuration;
use jiff::civil::{DateTime, datetime};
use jiff::fmt::strtime::{BrokenDownTime, Meridiem};
use jiff::tz::Offset;

const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);
/// Directives that `jiff` lacks or reads in another way, with their meaning in UTC and the C locale.
const EXPANSIONS: [(&str, &str); 4] =
    [("%Z", "UTC"), ("%c", "%a %b %e %H:%M:%S %Y"), ("%x", "%m/%d/%y"), ("%X", "%H:%M:%S")];
/// The directives that read AM or PM.
const MERIDIEM_DIRECTIVES: [&str; 6] = ["%p", "%P", "%^p", "%^P", "%#p", "%#P"];

/// A format, translated to the directives of `jiff`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimestampFormat {
    written: String,
    /// One format for each spelling of an offset: `+0100`, `+01:00` and `Z`. The last is the date without the time.
    accepted: Vec<String>,
}

impl TimestampFormat {
    /// Translates a format; `None` if it has an unknown directive.
    pub fn new(format: &str) -> Option<TimestampFormat> {
        let translate = |own: &[(&str, &str)]| {
            let replace = |part: &str| {
                EXPANSIONS.iter().chain(own).fold(part.to_owned(), |part, (from, to)| part.replace(from, to))
            };
            format.split("%%").map(replace).collect::<Vec<_>>().join("%%")
        };
        // cqlsh shortens microseconds to milliseconds only after a point.
        let written = translate(&[(".%f", ".%3f"), ("%f", "%6f")]);
        let mut accepted = Vec::from(["%z", "%:z", "Z"].map(|to| translate(&[("%z", to)])));
        let time = ["%H", "%I", "%R", "%T"].iter().filter_map(|time| accepted[0].find(time)).min();
        let date = time.map(|at| accepted[0][..at].trim_end_matches([' ', ',', 'T']).to_owned());
        accepted.extend(date.filter(|date| !date.is_empty()));
        let format = TimestampFormat { written, accepted };
        format.format(0).map(|_| format)
    }

    /// Returns the milliseconds since 1970; `None` if the text has another format, or a time such as `13:30 AM`. The
    /// default offset is UTC.
    pub fn parse(&self, text: &str) -> Option<i64> {
        let mut time = self.accepted.iter().find_map(|format| {
            BrokenDownTime::parse(format, text).ok().filter(|time| !contradicts_meridiem(time, format, text))
        })?;
        if let Some(timestamp) = time.timestamp() {
            return Some(timestamp.as_millisecond());
        }
        // `%Y` would take `24` for a year of the first century.
        if time.year().is_some_and(|year| (0..1000).contains(&year) && !text.contains(&format!("{year:04}")))
        {
            return None;
        }
        if time.day_of_year().is_none() && time.to_date().is_err() {
            time.set_month(time.month().or(Some(1))).ok()?;
            time.set_day(time.day().or(Some(1))).ok()?;
        }
        // Unlike a `jiff::Timestamp`, a civil time covers the last day of the year 9999.
        let offset = SignedDuration::from_secs(time.offset().map_or(0, |offset| offset.seconds().into()));
        let since_epoch = time.to_datetime().ok()?.duration_since(EPOCH) - offset;
        since_epoch.as_nanos().div_euclid(1_000_000).try_into().ok()
    }

    /// Returns whether a text has this format, but a time such as `13:30 AM`.
    pub fn is_contradictory(&self, text: &str) -> bool {
        self.accepted.iter().any(|format| {
            BrokenDownTime::parse(format, text).is_ok_and(|time| contradicts_meridiem(&time, format, text))
        })
    }

    /// Formats milliseconds since 1970 in UTC; `None` outside the years 1 to 9999.
    pub fn format(&self, millis: i64) -> Option<String> {
        let civil =
            EPOCH.checked_add(SignedDuration::from_millis(millis)).ok().filter(|time| time.year() > 0)?;
        let mut time = BrokenDownTime::from(civil);
        time.set_offset(Some(Offset::UTC));
        time.to_string(&self.written).ok()
    }
}

/// Returns whether the hour as it is written cannot lie in the half of the day that the text names. `jiff` moves it there.
fn contradicts_meridiem(time: &BrokenDownTime, format: &str, text: &str) -> bool {
    let (word, impossible) = match time.meridiem() {
        Some(Meridiem::AM) => ("AM", 13..24),
        Some(Meridiem::PM) => ("PM", 0..1),
        None => return false,
    };
    // Matched as plain text, the word leaves the hour alone.
    let spellings = (0..text.len()).filter_map(|at| text.get(at..at + word.len()));
    spellings.filter(|spelling| spelling.eq_ignore_ascii_case(word)).any(|spelling| {
        let plain =
            MERIDIEM_DIRECTIVES.iter().fold(format.to_owned(), |plain, from| plain.replace(from, spelling));
        BrokenDownTime::parse(plain, text)
            .is_ok_and(|time| time.hour().is_some_and(|hour| impossible.contains(&hour)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::copy::dates::parse_moment;
    use crate::copy::format::FileFormat;
    use dunlin_client::ColumnType;

    /// 2026-12-24 10:00:00.120 UTC.
    const TIME: i64 = 1_798_106_400_120;

    #[test]
    fn timestamps_are_written_and_read_back() {
        for (format, millis, text) in [
            ("%d/%m/%Y %H:%M:%S.%f%z", TIME, "24/12/2026 10:00:00.120+0000"),
            ("%F %T,%f %Z %%f", TIME, "2026-12-24 10:00:00,120000 UTC %f"),
            ("%b %d %y %I:%M %p", TIME - 120, "Dec 24 26 10:00 AM"),
            ("%s", TIME - 120, "1798106400"),
            ("%Y", 0, "1970"),
            ("%F %T.%f", -1, "1969-12-31 23:59:59.999"),
            ("%Y%m%d", 253_402_214_400_000, "99991231"),
        ] {
            let format = TimestampFormat::new(format).unwrap();
            assert_eq!(format.format(millis).as_deref(), Some(text));
            assert_eq!(format.parse(text), Some(millis), "{text}");
        }
    }

    #[test]
    fn an_hour_must_not_contradict_am_or_pm() {
        for format in ["%F %H:%M %p", "%F %R %P", "%F %k:%M %p"] {
            let minutes = |time| {
                let millis = TimestampFormat::new(format).unwrap().parse(&format!("1970-01-01 {time}"));
                millis.map(|millis| millis / 60_000)
            };
            assert_eq!(["13:30 AM", "23:30 am", "00:30 PM"].map(minutes), [None; 3], "{format}");
            let times = ["13:30 PM", "01:30 PM", "12:30 AM", "00:30 am"];
            assert_eq!(times.map(minutes), [810, 810, 30, 30].map(Some), "{format}");
        }
        let format = FileFormat { timestamps: TimestampFormat::new("%F %p %H:%M"), ..FileFormat::default() };
        let error = parse_moment(&format, &ColumnType::Timestamp, "1970-01-01 AM 13:30").unwrap_err();
        assert!(error.0.contains("contradicts its AM or PM"), "{error}");
    }

    #[test]
    fn every_spelling_of_an_offset_is_applied() {
        let format = TimestampFormat::new("%d.%m.%Y %H:%M%z").unwrap();
        for text in ["24.12.2026 12:00+0200", "24.12.2026 08:30-01:30", "24.12.2026 10:00Z"] {
            assert_eq!(format.parse(text), Some(TIME - 120), "{text}");
        }
        assert_eq!(format.parse("31.02.2026 10:00Z"), None);
        assert_eq!(format.format(i64::MAX), None);
        assert_eq!(TimestampFormat::new("%Y %J"), None);
    }
}
