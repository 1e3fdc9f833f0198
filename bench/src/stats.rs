//! Repeated measurements and Markdown tables.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

/// The measurements of one quantity, in the order of the rounds.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Measurements(#[serde(deserialize_with = "parse_exactly")] pub Vec<f64>);

/// Parses a JSON array of numbers. The parser of `serde_json` can change a last digit, unless it has the feature
/// `float_roundtrip`, which a workspace build would also give to the database.
fn parse_exactly<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<f64>, D::Error> {
    let numbers = Vec::<Box<RawValue>>::deserialize(deserializer)?;
    numbers.iter().map(|number| number.get().parse().map_err(D::Error::custom)).collect()
}

impl Measurements {
    /// Adds a measurement.
    pub(crate) fn push(&mut self, value: f64) {
        self.0.push(value);
    }

    /// Returns the median (the lower one for an even count), or NaN if there is no measurement.
    pub(crate) fn median(&self) -> f64 {
        self.percentile(50)
    }

    /// Returns a percentile by the nearest-rank method, or NaN if there is no measurement.
    pub(crate) fn percentile(&self, percent: usize) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        sorted.get((sorted.len() * percent).div_ceil(100).saturating_sub(1)).copied().unwrap_or(f64::NAN)
    }

    /// Returns the smallest measurement.
    pub(crate) fn min(&self) -> f64 {
        self.0.iter().copied().fold(f64::NAN, f64::min)
    }

    /// Returns the largest measurement.
    pub(crate) fn max(&self) -> f64 {
        self.0.iter().copied().fold(f64::NAN, f64::max)
    }

    /// Formats the per-round ratios to `base` as "median [min–max]", or as a dash if there are none.
    pub(crate) fn ratio_to(&self, base: &Measurements) -> String {
        let ratios: Measurements = self.0.iter().zip(&base.0).map(|(new, base)| new / base).collect();
        if ratios.0.is_empty() {
            return "–".to_owned();
        }
        format!("{:.2} [{:.2}–{:.2}]", ratios.median(), ratios.min(), ratios.max())
    }

    /// Returns the geometric mean of the per-round ratios to `base`, and its standard error.
    pub(crate) fn mean_ratio(&self, base: &Measurements) -> (f64, f64) {
        let logs: Vec<f64> = self.0.iter().zip(&base.0).map(|(new, base)| (new / base).ln()).collect();
        let count = logs.len() as f64;
        let mean = logs.iter().sum::<f64>() / count;
        let variance = logs.iter().map(|log| (log - mean).powi(2)).sum::<f64>() / (count - 1.0);
        (mean.exp(), mean.exp() * (variance / count).sqrt())
    }
}

impl FromIterator<f64> for Measurements {
    fn from_iter<I: IntoIterator<Item = f64>>(values: I) -> Measurements {
        Measurements(values.into_iter().collect())
    }
}

/// Returns the two header lines of a Markdown table. `columns` are separated by `|`.
pub(crate) fn table_header(columns: &str) -> String {
    format!("| {columns} |\n|{}", "---|".repeat(columns.split('|').count()))
}

/// Formats a non-negative number, rounded to an integer, with thousands separators.
pub(crate) fn thousands(value: f64) -> String {
    let mut text = format!("{value:.0}");
    for position in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(position, ',');
    }
    text
}

/// Formats a number, with decimals only if it is small, or NaN as a dash.
pub(crate) fn figure(value: f64) -> String {
    match value {
        _ if value.is_nan() => "–".to_owned(),
        _ if value >= 100.0 || value.fract() == 0.0 => thousands(value),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inverse_ratios_cancel_in_the_mean() {
        let (mean, error) = Measurements(vec![20.0, 5.0]).mean_ratio(&Measurements(vec![10.0, 10.0]));
        assert!((mean - 1.0).abs() < 1e-9 && (error - 2f64.ln()).abs() < 1e-9, "{mean} ± {error}");
    }

    #[test]
    fn ratio_is_the_median_of_the_rounds_ratios() {
        let (new, base) = (Measurements(vec![10.0, 40.0, 90.0]), Measurements(vec![10.0, 10.0, 60.0]));
        assert_eq!(new.ratio_to(&base), "1.50 [1.00–4.00]");
        assert_eq!(new.ratio_to(&Measurements::default()), "–");
    }

    #[test]
    fn thousands_are_separated() {
        assert_eq!([7.0, 999.0, 999.6, 1_234_567.0].map(thousands), ["7", "999", "1,000", "1,234,567"]);
    }
}
