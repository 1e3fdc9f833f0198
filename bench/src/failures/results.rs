//! The figures of each part, as they are saved. Each `origin` completes a sentence that starts with "Measured".

use super::client::RequestOutcome;
use super::fault::NodeFault;
use crate::stats::Measurements;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// Latency above which a successful request is bad.
const LATENCY_MAX: Duration = Duration::from_millis(100);
/// Number of intervals in each second of a timeline.
pub(super) const INTERVALS_PER_SECOND: usize = 4;

/// The results of the parts that have run.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct FailureResults {
    pub dunlin: Option<RequestResults>,
    pub cassandra: Option<RequestResults>,
    pub request_ids: Option<RequestIdResults>,
    pub hints: Option<HintResults>,
}

/// The results of one database under the faults of a node.
#[derive(Serialize, Deserialize)]
pub(super) struct RequestResults {
    pub origin: String,
    /// Requests of each kind per second.
    pub rate: u32,
    pub warm_up_s: u64,
    /// The largest share of the nodes' CPU time that JIT compilers took in the load before a fault.
    pub compiler_percent: u32,
    pub faults: BTreeMap<NodeFault, FaultResults>,
}

/// The results of one database under one fault.
#[derive(Serialize, Deserialize)]
pub(super) struct FaultResults {
    pub kinds: BTreeMap<String, KindResults>,
    /// The highest latency of the requests that were due in each interval, whether they count or not.
    pub timeline_ms: Measurements,
}

/// The results of the requests of one kind that count.
#[derive(Serialize, Deserialize)]
pub(super) struct KindResults {
    pub requests: usize,
    pub failed: usize,
    /// Number of requests that failed or exceeded [`LATENCY_MAX`].
    pub bad: usize,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
    /// One of the errors.
    #[serde(skip)]
    pub error: Option<String>,
}

/// Median latencies of writes beside a distant data centre.
#[derive(Serialize, Deserialize)]
pub(super) struct RequestIdResults {
    pub origin: String,
    pub without_ms: f64,
    pub with_ms: f64,
}

/// The cost of hinted handoff over a thin link.
#[derive(Serialize, Deserialize)]
pub(super) struct HintResults {
    pub origin: String,
    /// Size of the hints' values under ideal compression.
    pub compressed_bytes: f64,
    pub sent_bytes: f64,
    /// The part of the sent bytes that found the queue of the link full.
    pub dropped_bytes: f64,
    pub seconds: u64,
    pub is_complete: bool,
}

impl FaultResults {
    /// Summarises the outcomes of each kind. Requests that were due before `counts_from` are only in the timeline.
    pub(super) fn of(outcomes: &BTreeMap<&str, Vec<RequestOutcome>>, counts_from: Duration) -> FaultResults {
        let mut timeline = Vec::new();
        for outcome in outcomes.values().flatten() {
            let interval = outcome.due.as_millis() as usize * INTERVALS_PER_SECOND / 1000;
            timeline.resize(timeline.len().max(interval + 1), 0.0);
            timeline[interval] = milliseconds(outcome.latency).max(timeline[interval]);
        }

        let kinds = outcomes.iter().map(|(&kind, all)| {
            let counted: Vec<_> = all.iter().filter(|outcome| outcome.due >= counts_from).collect();
            (kind.to_owned(), KindResults::of(&counted))
        });
        FaultResults { kinds: kinds.collect(), timeline_ms: Measurements(timeline) }
    }

    /// Returns the sum of a number over all kinds.
    pub(super) fn total(&self, number: fn(&KindResults) -> usize) -> f64 {
        self.kinds.values().map(number).sum::<usize>() as f64
    }

    pub(super) fn bad_percent(&self) -> f64 {
        100.0 * self.total(|kind| kind.bad) / self.total(|kind| kind.requests)
    }
}

impl KindResults {
    fn of(outcomes: &[&RequestOutcome]) -> KindResults {
        let latencies: Measurements = outcomes.iter().map(|outcome| milliseconds(outcome.latency)).collect();
        KindResults {
            requests: outcomes.len(),
            failed: outcomes.iter().filter(|outcome| outcome.error.is_some()).count(),
            bad: outcomes
                .iter()
                .filter(|outcome| outcome.error.is_some() || outcome.latency > LATENCY_MAX)
                .count(),
            p50_ms: latencies.median(),
            p99_ms: latencies.percentile(99),
            max_ms: latencies.max(),
            error: outcomes.iter().find_map(|outcome| outcome.error.clone()),
        }
    }

    pub(super) fn bad_percent(&self) -> f64 {
        100.0 * self.bad as f64 / self.requests as f64
    }
}

impl fmt::Display for KindResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let KindResults { failed, p50_ms, p99_ms, error, .. } = self;
        write!(
            f,
            "p50 {p50_ms:.1} ms, p99 {p99_ms:.1} ms, {:.1} % bad, {failed} failed",
            self.bad_percent()
        )?;
        error.iter().try_for_each(|error| write!(f, " ({error:.120})"))
    }
}

/// Converts to milliseconds with three decimals, which a round trip through JSON does not change.
pub(super) fn milliseconds(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_and_failed_requests_are_bad_once_they_count() {
        let outcomes =
            [(0, 900, true), (250, 100, false), (300, 101, false), (500, 1, true), (600, 200, true)];
        let outcomes = outcomes.map(|(due, latency, has_failed)| RequestOutcome {
            due: Duration::from_millis(due),
            latency: Duration::from_millis(latency),
            error: has_failed.then(String::new),
        });

        let results = FaultResults::of(&[("put", outcomes.into())].into(), Duration::from_millis(250));

        let put = &results.kinds["put"];
        assert_eq!((put.failed, put.bad_percent(), put.max_ms), (2, 75.0, 200.0));
        assert_eq!(results.timeline_ms.0, [900.0, 101.0, 200.0]);
    }
}
