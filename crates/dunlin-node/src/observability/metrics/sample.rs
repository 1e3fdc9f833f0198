//! Point-in-time metric values, collected at scrape time and encoded for Prometheus.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::fmt;

/// Current value of one counter or gauge series.
#[derive(Clone, PartialEq, Debug)]
pub struct MetricSample {
    /// Metric name without the prefix; `_total` is appended for counters.
    name: &'static str,
    help: &'static str,
    kind: SampleKind,
    /// Labels that distinguish samples with the same name.
    labels: Vec<(&'static str, String)>,
    value: SampleValue,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum SampleKind {
    /// A value that only increases while the node runs.
    Counter,
    /// A value that can increase or decrease.
    Gauge,
}

/// Numeric value of a metric sample.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum SampleValue {
    /// An exact integer, such as a count.
    Integer(u64),
    /// A floating-point value, such as seconds or a ratio.
    Float(f64),
}

impl From<u64> for SampleValue {
    fn from(value: u64) -> SampleValue {
        SampleValue::Integer(value)
    }
}

impl From<f64> for SampleValue {
    fn from(value: f64) -> SampleValue {
        SampleValue::Float(value)
    }
}

impl MetricSample {
    /// Creates a counter sample without labels.
    pub fn counter(name: &'static str, help: &'static str, value: impl Into<SampleValue>) -> MetricSample {
        MetricSample { name, help, kind: SampleKind::Counter, labels: Vec::new(), value: value.into() }
    }

    /// Creates a gauge sample without labels.
    pub fn gauge(name: &'static str, help: &'static str, value: impl Into<SampleValue>) -> MetricSample {
        MetricSample { name, help, kind: SampleKind::Gauge, labels: Vec::new(), value: value.into() }
    }

    /// Adds a label to the sample.
    pub fn with(mut self, label: &'static str, value: impl Into<String>) -> MetricSample {
        self.labels.push((label, value.into()));
        self
    }

    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        match (self.kind, self.value) {
            (SampleKind::Counter, SampleValue::Integer(n)) => {
                encoder.encode_counter::<NoLabelSet, _, u64>(&n, None)
            }
            (SampleKind::Counter, SampleValue::Float(x)) => {
                encoder.encode_counter::<NoLabelSet, _, u64>(&x, None)
            }
            (SampleKind::Gauge, SampleValue::Integer(n)) => encoder.encode_gauge(&n),
            (SampleKind::Gauge, SampleValue::Float(x)) => encoder.encode_gauge(&x),
        }
    }
}

/// Builds a registry that contains only the given samples.
pub(super) fn registry(prefix: Option<&str>, samples: Vec<MetricSample>) -> Registry {
    let mut registry = prefix.map_or_else(Registry::default, Registry::with_prefix);
    registry.register_collector(Box::new(SampleCollector(samples)));
    registry
}

#[derive(Debug)]
struct SampleCollector(Vec<MetricSample>);

impl Collector for SampleCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        // The format requires all samples of one name to be grouped under one descriptor.
        let mut by_name: BTreeMap<&str, Vec<&MetricSample>> = BTreeMap::new();
        for sample in &self.0 {
            by_name.entry(sample.name).or_default().push(sample);
        }
        for (name, samples) in by_name {
            encode_metric(&mut encoder, name, samples[0].help, &samples)?;
        }
        Ok(())
    }
}

/// Encodes the descriptor and the samples of one metric.
fn encode_metric(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    samples: &[&MetricSample],
) -> fmt::Result {
    let kind = match samples[0].kind {
        SampleKind::Counter => MetricType::Counter,
        SampleKind::Gauge => MetricType::Gauge,
    };
    let mut encoder = encoder.encode_descriptor(name, help, None, kind)?;
    for sample in samples {
        match sample.labels.is_empty() {
            true => sample.encode(&mut encoder)?,
            false => sample.encode(&mut encoder.encode_family(&sample.labels)?)?,
        }
    }
    Ok(())
}
