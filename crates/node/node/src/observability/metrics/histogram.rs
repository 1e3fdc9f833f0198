//! A latency histogram with the sum that Prometheus expects.

use dunlin_peers::load::latencies::{BOUNDS_US, LatencyBuckets, seconds};
use prometheus_client::encoding::{MetricEncoder, NoLabelSet};
use std::fmt;
use std::time::Duration;

/// Histogram of the latencies of requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RequestHistogram {
    /// Number of requests by latency.
    pub buckets: LatencyBuckets,
    sum: Duration,
}

impl RequestHistogram {
    /// Returns the mean latency in microseconds; `None` before the first request.
    pub fn mean_us(&self) -> Option<u64> {
        u64::try_from(self.sum.as_micros().checked_div(self.buckets.count().into())?).ok()
    }

    pub(super) fn observe(&mut self, took: Duration) {
        self.buckets.add(took, 1);
        self.sum = self.sum.saturating_add(took);
    }

    pub(super) fn observe_many(&mut self, took: Duration, count: u32) {
        self.buckets.add(took, count.into());
        self.sum = self.sum.saturating_add(took.saturating_mul(count));
    }

    pub(super) fn join(&mut self, other: &RequestHistogram) {
        self.buckets.join(&other.buckets);
        self.sum = self.sum.saturating_add(other.sum);
    }

    pub(super) fn encode(&self, metric: &mut MetricEncoder<'_>) -> fmt::Result {
        let bounds = BOUNDS_US.into_iter().map(seconds).chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(self.buckets.counts()).collect();
        metric.encode_histogram::<NoLabelSet>(self.sum.as_secs_f64(), self.buckets.count(), &buckets, None)
    }
}
