//! Speculative retry: the delay after which a read queries another replica, set by the table's
//! `speculative_retry` option.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Minimum percentile-based delay. Below it, querying another replica costs more than it saves.
const DELAY_MIN: Duration = Duration::from_micros(500);
/// Step divisor of the quantile estimator. A sample above the estimate raises it by the fraction `quantile /
/// STEP`; any other lowers it by `(1 - quantile) / STEP`.
const STEP: f64 = 16.0;

/// A table's speculative retry policy.
#[derive(Clone, Debug)]
pub enum SpeculativeRetry {
    /// Retry after a fixed delay, which is unlimited for `none`.
    Fixed(Duration),
    /// Retry after a percentile of the table's recent read latencies. The estimate is preserved when the
    /// cluster view is rebuilt.
    Percentile(Arc<Quantile>),
    /// Retry after the node's configured delay.
    Default,
}

impl SpeculativeRetry {
    /// Parses the table option: `99p`, `50ms` or `none`; anything else selects the node's setting. The
    /// latency estimate of `previous` is reused if the percentile is the same.
    pub fn parse(text: &str, previous: Option<&SpeculativeRetry>) -> SpeculativeRetry {
        let text = text.trim();
        if text.eq_ignore_ascii_case("none") {
            return SpeculativeRetry::Fixed(Duration::MAX);
        }
        if let Some(ms) = text.strip_suffix("ms").and_then(|n| n.trim().parse().ok()) {
            return SpeculativeRetry::Fixed(Duration::from_millis(ms));
        }

        let percent = text.strip_suffix('p').and_then(|n| n.trim().parse::<f64>().ok());
        let Some(share) = percent.map(|p| p / 100.0).filter(|share| *share > 0.0 && *share < 1.0) else {
            return SpeculativeRetry::Default;
        };
        match previous {
            Some(SpeculativeRetry::Percentile(known)) if known.share == share => {
                SpeculativeRetry::Percentile(Arc::clone(known))
            }
            _ => SpeculativeRetry::Percentile(Arc::new(Quantile::new(share))),
        }
    }

    /// Returns the current retry delay. `fallback` is the node's setting, which also caps a percentile-based
    /// delay.
    #[inline]
    pub fn delay(&self, fallback: Duration) -> Duration {
        match self {
            SpeculativeRetry::Fixed(wait) => *wait,
            SpeculativeRetry::Percentile(quantile) => {
                quantile.estimate().map_or(fallback, |wait| wait.clamp(DELAY_MIN.min(fallback), fallback))
            }
            SpeculativeRetry::Default => fallback,
        }
    }

    /// Returns the retry delay for a scan page. A percentile policy uses `fallback`, because single-key
    /// latencies do not apply to scans.
    pub fn scan_delay(&self, fallback: Duration) -> Duration {
        match self {
            SpeculativeRetry::Percentile(_) => fallback,
            fixed => fixed.delay(fallback),
        }
    }

    /// Records the latency of a replica's response.
    pub fn observe(&self, took: Duration) {
        if let SpeculativeRetry::Percentile(quantile) = self {
            quantile.observe(took);
        }
    }
}

/// Streaming quantile estimate held in one machine integer (after Ma, Muthukrishnan and Sandler 2013, "Frugal
/// Streaming for Estimating Quantiles", with steps proportional to the estimate).
#[derive(Debug)]
pub struct Quantile {
    share: f64,
    /// Current estimate in nanoseconds; 0 before the first sample.
    nanos: AtomicU64,
}

impl Quantile {
    /// Creates an estimator for the quantile `share`, between 0 and 1.
    pub fn new(share: f64) -> Quantile {
        Quantile { share, nanos: AtomicU64::new(0) }
    }

    /// Returns the current estimate, if there has been a sample.
    #[inline]
    pub fn estimate(&self) -> Option<Duration> {
        let nanos = self.nanos.load(Ordering::Relaxed);
        (nanos > 0).then(|| Duration::from_nanos(nanos))
    }

    /// Adds a sample. Concurrent calls may lose samples, which is acceptable for an estimate.
    #[expect(clippy::cast_possible_truncation, reason = "drops the fraction")]
    pub fn observe(&self, took: Duration) {
        let sample = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX) as f64;
        let old = self.nanos.load(Ordering::Relaxed) as f64;
        let new = match old {
            0.0 => sample * 2.0,
            _ if sample > old => old * (1.0 + self.share / STEP),
            _ => old * (1.0 - (1.0 - self.share) / STEP),
        };
        self.nanos.store((new as u64).max(1), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FALLBACK: Duration = Duration::from_millis(50);

    #[test]
    fn options_are_parsed() {
        for (text, expected) in [
            ("none", Duration::MAX),
            ("NONE", Duration::MAX),
            ("10ms", Duration::from_millis(10)),
            ("99p", FALLBACK),
            ("", FALLBACK),
            ("100p", FALLBACK),
        ] {
            assert_eq!(SpeculativeRetry::parse(text, None).delay(FALLBACK), expected, "{text}");
        }
    }

    /// Feeds latencies of 1 to 10 ms, with every hundredth at 40 ms.
    fn observe_some(policy: &SpeculativeRetry) {
        for i in 0..20_000u64 {
            let ms = if i % 100 == 99 { 40 } else { 1 + (i * 7) % 10 };
            policy.observe(Duration::from_millis(ms));
        }
    }

    #[test]
    fn percentile_converges_between_typical_and_slowest_latency() {
        for (text, least, most) in [("50p", 4, 7), ("90p", 8, 11), ("98p", 9, 20)] {
            let policy = SpeculativeRetry::parse(text, None);
            observe_some(&policy);
            let wait = policy.delay(FALLBACK);
            let bounds = Duration::from_millis(least)..=Duration::from_millis(most);
            assert!(bounds.contains(&wait), "{text}: {wait:?}");
        }
    }

    #[test]
    fn percentile_is_capped_by_the_node_setting_and_survives_a_view_change() {
        let policy = SpeculativeRetry::parse("99p", None);
        for _ in 0..1000 {
            policy.observe(Duration::from_secs(1));
        }
        assert_eq!(policy.delay(FALLBACK), FALLBACK);
        for _ in 0..20_000 {
            policy.observe(Duration::from_millis(1));
        }
        let later = SpeculativeRetry::parse("99p", Some(&policy));
        assert!(later.delay(FALLBACK) < Duration::from_millis(5));
        assert_eq!(SpeculativeRetry::parse("90p", Some(&policy)).delay(FALLBACK), FALLBACK);
    }
}
