//! Functions of `timestamp`, `date`, `time`, `timeuuid` and `duration` values. The calendar is that of UTC.

use super::numeric::low_bits;
use crate::error::{PlanError, PlanResult, function_failure, invalid};
use crate::expression::inputs::Environment;
use bytes::Bytes;
use dunlin_cql::value::duration::CqlDuration;
use dunlin_cql::value::time::{CivilDate, DAY_MS, DAY_NS};
use dunlin_types::schema::{ColumnType, DATE_EPOCH_DAYS};
use uuid::timestamp::UUID_TICKS_BETWEEN_EPOCHS;
use uuid::{Builder, Uuid};

/// A `timeuuid` counts ticks of 100 ns in 60 bits.
const TICKS_PER_MS: i64 = 10_000;
const TICKS_MAX: u64 = (1 << 60) - 1;
const MS_NS: i64 = 1_000_000;

fn out_of_range(ty: &ColumnType) -> PlanError {
    function_failure(format!("the result is outside the range of the type {ty}"))
}

/// Decodes a `timeuuid`, `date`, `timestamp` or `bigint` to milliseconds since 1970.
pub(super) fn millis(ty: &ColumnType, bytes: &[u8]) -> PlanResult<i64> {
    match ty {
        ColumnType::Date => bytes
            .try_into()
            .ok()
            .map(|days| (i64::from(u32::from_be_bytes(days)) - i64::from(DATE_EPOCH_DAYS)) * DAY_MS),
        ColumnType::Timeuuid => Uuid::from_slice(bytes).ok().and_then(|id| id.get_timestamp()).map(|at| {
            at.to_gregorian().0.wrapping_sub(UUID_TICKS_BETWEEN_EPOCHS).cast_signed().div_euclid(TICKS_PER_MS)
        }),
        _ => bytes.try_into().ok().map(i64::from_be_bytes),
    }
    .ok_or_else(|| function_failure(format!("an argument is not a valid {ty}")))
}

/// Encodes milliseconds since 1970 as a `date`, `time` or `timestamp`.
pub(super) fn encode(ty: &ColumnType, millis: i64) -> PlanResult<Bytes> {
    Ok(match ty {
        ColumnType::Date => {
            let days = u32::try_from(millis.div_euclid(DAY_MS) + i64::from(DATE_EPOCH_DAYS));
            Bytes::copy_from_slice(&days.map_err(|_| out_of_range(ty))?.to_be_bytes())
        }
        ColumnType::Time => Bytes::copy_from_slice(&(millis.rem_euclid(DAY_MS) * MS_NS).to_be_bytes()),
        _ => Bytes::copy_from_slice(&millis.to_be_bytes()),
    })
}

/// Returns the statement's time as a value of type `ty`.
pub(super) fn now(ty: &ColumnType, environment: &Environment<'_>) -> PlanResult<Bytes> {
    if *ty != ColumnType::Timeuuid {
        return encode(ty, (environment.now()?.0 / 1000).cast_signed());
    }
    let ticks = environment.next_tick()?.saturating_add(UUID_TICKS_BETWEEN_EPOCHS);
    // The node id and clock sequence are random, as RFC 9562, section 6.10, allows. The multicast bit keeps the
    // node id from colliding with a MAC address.
    let [a, b, c, d, e, f, high, low, ..] = environment.random()?;
    let id =
        Builder::from_gregorian_timestamp(ticks, u16::from_be_bytes([high, low]), &[a | 1, b, c, d, e, f]);
    Ok(Bytes::copy_from_slice(id.as_uuid().as_bytes()))
}

/// Returns the least `timeuuid` of a timestamp's millisecond.
pub(super) fn min_timeuuid(timestamp: &[u8]) -> PlanResult<Bytes> {
    Ok(timeuuid_bound(millis(&ColumnType::Timestamp, timestamp)?, 0, i8::MIN))
}

/// Returns the greatest `timeuuid` of a timestamp's millisecond.
pub(super) fn max_timeuuid(timestamp: &[u8]) -> PlanResult<Bytes> {
    Ok(timeuuid_bound(millis(&ColumnType::Timestamp, timestamp)?, TICKS_PER_MS - 1, i8::MAX))
}

/// Builds a `timeuuid` whose last 8 bytes, which sort as signed, are `fill`. A time outside the years 1582 to
/// 5236 is clamped, so that the result still works as the bound of a range.
pub(super) fn timeuuid_bound(millis: i64, tick: i64, fill: i8) -> Bytes {
    let ticks = UUID_TICKS_BETWEEN_EPOCHS
        .saturating_add_signed(millis.saturating_mul(TICKS_PER_MS).saturating_add(tick));
    let mut id = Builder::from_gregorian_timestamp(ticks.min(TICKS_MAX), 0, &[0; 6]).into_uuid().into_bytes();
    id[8..].fill(fill.cast_unsigned());
    Bytes::copy_from_slice(&id)
}

/// Decodes a duration, which must not be more precise than the type that it is applied to.
fn duration_for(ty: &ColumnType, bytes: &[u8]) -> Result<CqlDuration, &'static str> {
    let duration = CqlDuration::from_bytes(bytes).ok_or("an argument is not a valid duration")?;
    match ty {
        ColumnType::Date if duration.nanos != 0 => {
            Err("a duration for a date must have no unit smaller than days")
        }
        ColumnType::Timestamp if duration.nanos % MS_NS != 0 => {
            Err("a duration for a timestamp must have no unit smaller than milliseconds")
        }
        ColumnType::Time if duration.months != 0 || duration.days != 0 || duration.nanos > DAY_NS => {
            Err("a duration for a time must be at most 24h")
        }
        _ => Ok(duration),
    }
}

/// Adds `times` times a duration to a time. A day beyond the end of the new month becomes its last.
fn add(millis: i64, duration: CqlDuration, times: i64) -> Option<i64> {
    let date = CivilDate::from_days(millis.div_euclid(DAY_MS));
    let months = (date.year * 12 + i64::from(date.month - 1))
        .checked_add(times.checked_mul(duration.months.into())?)?;
    let year = months.div_euclid(12);
    let month = i8::try_from(months.rem_euclid(12) + 1).ok()?;
    let days = (1..=date.day).rev().find_map(|day| CivilDate { year, month, day }.to_days())?;
    let rest = i128::from(times) * i128::from(fixed_millis(duration)) + i128::from(millis.rem_euclid(DAY_MS));
    (i128::from(days) * i128::from(DAY_MS) + rest).try_into().ok()
}

/// Returns the length of a duration without its months.
fn fixed_millis(duration: CqlDuration) -> i64 {
    i64::from(duration.days) * DAY_MS + duration.nanos / MS_NS
}

/// Adds a duration to a `timestamp` or `date` if `sign` is 1, and subtracts it if `sign` is -1.
pub(super) fn shift(ty: &ColumnType, value: &[u8], duration: &[u8], sign: i64) -> PlanResult<Bytes> {
    let duration = duration_for(ty, duration).map_err(function_failure)?;
    encode(ty, add(millis(ty, value)?, duration, sign).ok_or_else(|| out_of_range(ty))?)
}

/// Rounds a value down to a whole number of steps after `start`, which defaults to 1970 or to midnight.
pub(super) fn floor(
    ty: &ColumnType,
    value: &[u8],
    step: &[u8],
    start: Option<&Bytes>,
    result: &ColumnType,
) -> PlanResult<Bytes> {
    let step = duration_for(result, step).map_err(invalid)?;
    if step.is_negative() {
        return Err(invalid("the duration of floor() must not be negative"));
    }

    if *ty == ColumnType::Time {
        if start.is_some() {
            return Err(invalid("floor() of a time takes no start"));
        }
        let nanos = low_bits(value);
        return Ok(Bytes::copy_from_slice(
            &(nanos - nanos.checked_rem(step.nanos).unwrap_or(0)).to_be_bytes(),
        ));
    }

    let at = millis(ty, value)?;
    let start = start.map_or(Ok(0), |start| millis(result, start))?;
    if at < start {
        return Err(invalid("the start of floor(), which defaults to 1970, must not be after the value"));
    }

    let elapsed = at.checked_sub(start).ok_or_else(|| out_of_range(result))?;
    let steps = |month_days: i64| {
        elapsed.checked_div(i64::from(step.months) * month_days * DAY_MS + fixed_millis(step))
    };
    let (Some(mut low), Some(mut high)) = (steps(31), steps(28)) else { return encode(result, at) };

    // Months differ in length, so the number of steps is found by bisection.
    while low < high {
        let middle = high - (high - low) / 2;
        if add(start, step, middle).is_some_and(|reached| reached <= at) {
            low = middle
        } else {
            high = middle - 1
        }
    }
    encode(result, add(start, step, low).ok_or_else(|| out_of_range(result))?)
}
