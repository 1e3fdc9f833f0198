//! The proleptic Gregorian calendar over the whole range of `date` and `timestamp`.
//!
//! `jiff` covers only the years -9999 to 9999. The calendar repeats every 400 years, so a date is shifted into
//! the cycle that starts in 1970 for the calculation.

use jiff::SignedDuration;
use jiff::civil::Date;
use std::fmt;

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
    pub year: i64,
    pub month: i8,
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
