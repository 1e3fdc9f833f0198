//! Point-in-time metric values, collected at scrape time and encoded for Prometheus.

use super::histogram::RequestHistogram;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

/// Current value of one counter, gauge or histogram.
#[derive(Debug)]
pub struct MetricSample {
    /// Metric name without the prefix; `_total` is appended for counters.
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    /// Labels that distinguish samples with the same name.
    labels: Vec<(&'static str, String)>,
    value: SampleValue,
}

/// Value of a metric sample.
#[derive(Clone, PartialEq, Debug)]
pub enum SampleValue {
    /// An exact integer, such as a count.
    Integer(u64),
    /// A floating-point value, such as seconds or a ratio.
    Float(f64),
    /// A histogram of latencies.
    Latencies(Box<RequestHistogram>),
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

impl From<usize> for SampleValue {
    fn from(value: usize) -> SampleValue {
        SampleValue::Integer(value as u64)
    }
}

impl From<&AtomicU64> for SampleValue {
    fn from(counter: &AtomicU64) -> SampleValue {
        SampleValue::Integer(counter.load(Ordering::Relaxed))
    }
}

/// Appends samples to a list, and gives each the same labels.
pub struct SampleWriter<'a> {
    samples: &'a mut Vec<MetricSample>,
    labels: Vec<(&'static str, String)>,
}

impl<'a> SampleWriter<'a> {
    /// Creates a writer of samples without labels.
    pub fn new(samples: &'a mut Vec<MetricSample>) -> SampleWriter<'a> {
        SampleWriter { samples, labels: Vec::new() }
    }

    /// Returns a writer to the same list whose samples have one more label.
    pub fn with(&mut self, label: &'static str, value: impl Into<String>) -> SampleWriter<'_> {
        let mut labels = self.labels.clone();
        labels.push((label, value.into()));
        SampleWriter { samples: &mut *self.samples, labels }
    }

    /// Appends a value that only increases while the node runs.
    pub fn counter(&mut self, name: &'static str, help: &'static str, value: impl Into<SampleValue>) {
        self.append(MetricType::Counter, name, help, value.into());
    }

    /// Appends a value that can increase or decrease.
    pub fn gauge(&mut self, name: &'static str, help: &'static str, value: impl Into<SampleValue>) {
        self.append(MetricType::Gauge, name, help, value.into());
    }

    /// Appends a histogram of latencies, whose `name` ends in `_seconds`.
    pub fn histogram(&mut self, name: &'static str, help: &'static str, latencies: &RequestHistogram) {
        self.append(MetricType::Histogram, name, help, SampleValue::Latencies(Box::new(*latencies)));
    }

    fn append(&mut self, kind: MetricType, name: &'static str, help: &'static str, value: SampleValue) {
        self.samples.push(MetricSample { name, help, kind, labels: self.labels.clone(), value });
    }
}

impl MetricSample {
    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        let is_counter = matches!(self.kind, MetricType::Counter);
        match self.value {
            SampleValue::Integer(n) if is_counter => encoder.encode_counter::<NoLabelSet, _, u64>(&n, None),
            SampleValue::Float(x) if is_counter => encoder.encode_counter::<NoLabelSet, _, u64>(&x, None),
            SampleValue::Integer(n) => encoder.encode_gauge(&n),
            SampleValue::Float(x) => encoder.encode_gauge(&x),
            SampleValue::Latencies(ref latencies) => latencies.encode(encoder),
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
            let MetricSample { help, kind, .. } = *samples[0];
            // The encoder appends the unit to the name.
            let stem = name.strip_suffix("_seconds").filter(|_| matches!(kind, MetricType::Histogram));
            let unit = stem.map(|_| Unit::Seconds);
            let mut encoder = encoder.encode_descriptor(stem.unwrap_or(name), help, unit.as_ref(), kind)?;
            for sample in samples {
                if sample.labels.is_empty() {
                    sample.encode(&mut encoder)?;
                } else {
                    sample.encode(&mut encoder.encode_family(&sample.labels)?)?;
                }
            }
        }
        Ok(())
    }
}
