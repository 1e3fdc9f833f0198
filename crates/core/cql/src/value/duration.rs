//! The `duration` type: its literals and its encoding.

use crate::value::vint;
use bytes::Bytes;
use std::fmt;

const MONTHS: usize = 0;
const DAYS: usize = 1;
const NANOS: usize = 2;

/// Units in the order in which they must be written: symbol, the component that it adds to, and its size.
const UNITS: [(&str, usize, u64); 10] = [
    ("y", MONTHS, 12),
    ("mo", MONTHS, 1),
    ("w", DAYS, 7),
    ("d", DAYS, 1),
    ("h", NANOS, 3_600_000_000_000),
    ("m", NANOS, 60_000_000_000),
    ("s", NANOS, 1_000_000_000),
    ("ms", NANOS, 1_000_000),
    ("us", NANOS, 1000),
    ("ns", NANOS, 1),
];

/// The alternative format of ISO 8601, with `0` for any digit.
const ALTERNATIVE_FORMAT: &str = "P0000-00-00T00:00:00";

/// A length of time, which is valid only if its components do not differ in sign. `Display` prints a literal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CqlDuration {
    /// Calendar months.
    pub months: i32,
    /// Calendar days.
    pub days: i32,
    /// Nanoseconds.
    pub nanos: i64,
}

/// Digits of a quantity, and the index of its unit in [`UNITS`].
type Quantity<'a> = (&'a str, usize);

/// Returns the length of the duration literal at the start of `text`, if there is one. It may still be out of
/// range, or have its units in the wrong order.
pub(crate) fn literal_length(text: &str) -> Option<usize> {
    let sign = usize::from(text.starts_with('-'));
    let text = &text[sign..];
    let word = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != 'µ').unwrap_or(text.len());
    let length = if is_alternative_format(text) { ALTERNATIVE_FORMAT.len() } else { word };
    quantities(&text[..length]).map(|_| sign + length)
}

fn is_alternative_format(text: &str) -> bool {
    let shape = text.bytes().map(|byte| if byte.is_ascii_digit() { b'0' } else { byte });
    shape.take(ALTERNATIVE_FORMAT.len()).eq(ALTERNATIVE_FORMAT.bytes())
}

/// Splits an unsigned literal in any of the three formats into its quantities.
fn quantities(text: &str) -> Option<Vec<Quantity<'_>>> {
    let mut found = Vec::new();
    match text.strip_prefix('P') {
        Some(fields) if text.len() == ALTERNATIVE_FORMAT.len() && is_alternative_format(text) => {
            let units = ["y", "mo", "d", "h", "m", "s"].into_iter().filter_map(unit_index);
            found.extend(fields.split(['-', 'T', ':']).zip(units));
        }
        Some(fields) => {
            let (date, time) = fields.split_once('T').unwrap_or((fields, ""));
            split_units(date, &mut found, |symbol| match symbol {
                "M" => unit_index("mo"),
                _ => unit_index(symbol).filter(|_| matches!(symbol, "Y" | "W" | "D")),
            })?;
            split_units(time, &mut found, |symbol| {
                unit_index(symbol).filter(|_| matches!(symbol, "H" | "M" | "S"))
            })?;

            // ISO 8601 does not mix weeks with other units.
            if date.contains('W') && found.len() > 1 {
                return None;
            }
        }
        None => split_units(text, &mut found, unit_index)?,
    }

    (!found.is_empty()).then_some(found)
}

fn unit_index(symbol: &str) -> Option<usize> {
    let symbol = if matches!(symbol, "µs" | "µS") { "us" } else { symbol };
    UNITS.iter().position(|(unit, ..)| unit.eq_ignore_ascii_case(symbol))
}

fn split_units<'a>(
    mut text: &'a str,
    out: &mut Vec<Quantity<'a>>,
    unit: impl Fn(&str) -> Option<usize>,
) -> Option<()> {
    while !text.is_empty() && out.len() < UNITS.len() {
        let (digits, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).filter(|at| *at > 0)?);
        let (symbol, rest) = rest.split_at(rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len()));
        out.push((digits, unit(symbol)?));
        text = rest;
    }
    text.is_empty().then_some(())
}

impl CqlDuration {
    fn new([months, days, nanos]: [i128; 3]) -> Option<CqlDuration> {
        let duration = CqlDuration {
            months: months.try_into().ok()?,
            days: days.try_into().ok()?,
            nanos: nanos.try_into().ok()?,
        };
        (!duration.is_negative() || months.max(days).max(nanos) <= 0).then_some(duration)
    }

    fn components(self) -> [i64; 3] {
        [self.months.into(), self.days.into(), self.nanos]
    }

    /// Returns the length of time; `None` if it is negative, or has months or days.
    pub fn to_std(self) -> Option<std::time::Duration> {
        let nanos = u64::try_from(self.nanos).ok().filter(|_| self.months == 0 && self.days == 0);
        nanos.map(std::time::Duration::from_nanos)
    }

    /// Returns whether any of the three parts is negative.
    pub fn is_negative(self) -> bool {
        self.components().iter().any(|component| *component < 0)
    }

    /// Parses `1h30m`, `PT1H30M` or `P0000-00-00T01:30:00`, with an optional minus sign.
    pub fn parse(text: &str) -> Option<CqlDuration> {
        let (sign, text) = text.strip_prefix('-').map_or((1, text), |text| (-1, text));
        let quantities = quantities(text).filter(|all| all.is_sorted_by(|a, b| a.1 < b.1))?;
        let mut components = [0_i128; 3];
        for (digits, unit) in quantities {
            let (_, component, size) = UNITS[unit];
            components[component] += sign * i128::from(digits.parse::<u64>().ok()?) * i128::from(size);
        }
        CqlDuration::new(components)
    }

    /// Decodes three `[vint]` values (section 3 of the native protocol specification, version 5).
    pub fn from_bytes(mut bytes: &[u8]) -> Option<CqlDuration> {
        let mut components = [0; 3];
        for component in &mut components {
            let zigzag = vint::read(&mut bytes)?;
            *component = i128::from(zigzag >> 1) ^ -i128::from(zigzag & 1);
        }
        CqlDuration::new(components).filter(|_| bytes.is_empty())
    }

    /// Returns the native protocol's encoding.
    pub fn to_bytes(self) -> Bytes {
        let mut out = Vec::new();
        for component in self.components() {
            vint::write(((component << 1) ^ (component >> 63)).cast_unsigned(), &mut out);
        }
        out.into()
    }
}

impl fmt::Display for CqlDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut left = self.components().map(i64::unsigned_abs);
        if left == [0; 3] {
            return f.write_str("0s");
        }
        if self.is_negative() {
            f.write_str("-")?;
        }
        for (symbol, component, size) in UNITS {
            if left[component] >= size && symbol != "w" {
                write!(f, "{}{symbol}", left[component] / size)?;
                left[component] %= size;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn all_three_formats_are_parsed() {
        for (text, shown) in [
            ("1y14mo3w4d", "2y2mo25d"),
            ("-48H5µs", "-48h5us"),
            ("P1Y2M3DT4H5M6S", "1y2mo3d4h5m6s"),
            ("-P2W", "-14d"),
            ("P0001-02-03T04:05:06", "1y2mo3d4h5m6s"),
            ("0d", "0s"),
        ] {
            assert_eq!(literal_length(&format!("{text}, 1")), Some(text.len()));
            assert_eq!(CqlDuration::parse(text).unwrap().to_string(), shown);
        }
        for wrong in ["", "P", "PT", "1", "h", "1m1h", "1h1h", "P1H", "P1M2W", "P2WT1H", "2147483648d", "1h "]
        {
            assert_eq!(CqlDuration::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn encoding_matches_the_native_protocol() {
        assert_eq!(
            CqlDuration { months: 1, days: 64, nanos: 128_000 }.to_bytes()[..],
            [2, 0x80, 0x80, 0xc3, 0xe8, 0]
        );
        assert_eq!(CqlDuration::from_bytes(&[1, 2, 0]), None, "the signs differ");
    }

    proptest! {
        #[test]
        fn durations_round_trip(months in 0..i32::MAX, days in 0..400, nanos in 0..i64::MAX, shift in 0..63, negative: bool) {
            let sign = if negative { -1 } else { 1 };
            let nanos = (nanos >> shift) * i64::from(sign);
            let duration = CqlDuration { months: months * sign, days: days * sign, nanos };
            prop_assert_eq!(CqlDuration::from_bytes(&duration.to_bytes()), Some(duration));
            prop_assert_eq!(CqlDuration::parse(&duration.to_string()), Some(duration));
        }
    }
}
