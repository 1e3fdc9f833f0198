//! Latency and error statistics of one workload mix, in total and per second, and their report as text or JSON.

use super::args::Mix;
use super::plan::BenchPlan;
use anyhow::Context;
use dunlin_terminal::{StdoutError, outln, printable};
use hdrhistogram::Histogram;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// Results of one workload mix. Latencies are in nanoseconds.
#[derive(Clone)]
pub struct MixResult {
    pub mix: Mix,
    pub seconds: f64,
    pub reads: Histogram<u64>,
    pub writes: Histogram<u64>,
    /// Latencies of reads and writes together, measured from the send time rather than the scheduled time.
    pub served: Histogram<u64>,
    pub errors: BTreeMap<String, u64>,
}

impl MixResult {
    /// Returns the number of successful operations.
    pub fn total(&self) -> u64 {
        self.reads.len() + self.writes.len()
    }

    /// Returns whether at least one operation succeeded and none failed. With `allow_overloaded`, OVERLOADED
    /// errors do not count as failures, since a fixed rate may deliberately exceed the cluster's capacity.
    pub fn is_success(&self, allow_overloaded: bool) -> bool {
        let is_allowed = |code: &String| allow_overloaded && code == "OVERLOADED";
        self.total() > 0 && self.errors.keys().all(is_allowed)
    }
}

/// Statistics recorder shared by all benchmark clients; per-client histograms would make the generator spend
/// its time on cache misses.
pub struct StatsRecorder {
    all: MixResult,
    timeline: Option<Timeline>,
}

/// The `--timeline` file and the statistics of the current second, which are not yet written.
struct Timeline {
    file: File,
    latencies: Histogram<u64>,
    /// Failure counts by error message.
    failed: BTreeMap<String, u64>,
}

impl StatsRecorder {
    /// Creates an empty recorder, and writes the column header to the timeline file if one is given.
    ///
    /// # Errors
    ///
    /// Fails if the timeline file cannot be opened or written.
    pub fn new(mix: Mix, timeline: Option<&Path>) -> anyhow::Result<StatsRecorder> {
        let open_timeline = |path: &Path| -> std::io::Result<Timeline> {
            let mut file = File::options().create(true).append(true).open(path)?;
            writeln!(file, "# {}: unix_ms answered failed p50_us p99_us max_us", mix.name())?;
            Ok(Timeline { file, latencies: histogram(), failed: BTreeMap::new() })
        };
        let timeline = timeline
            .map(|path| open_timeline(path).with_context(|| format!("cannot write {}", path.display())));
        let (reads, writes, served) = (histogram(), histogram(), histogram());
        let all = MixResult { mix, seconds: 0.0, reads, writes, served, errors: BTreeMap::new() };
        Ok(StatsRecorder { all, timeline: timeline.transpose()? })
    }

    /// Records a successful statement with its latency since the scheduled time (`due`) and since the send
    /// time (`sent`).
    pub fn record_success(&mut self, is_read: bool, due: Duration, sent: Duration) {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.all.served.saturating_record(nanos(sent));
        if is_read { &mut self.all.reads } else { &mut self.all.writes }.saturating_record(nanos(due));
        if let Some(timeline) = &mut self.timeline {
            timeline.latencies.saturating_record(nanos(due));
        }
    }

    /// Records a failed statement or connection.
    pub fn record_failure(&mut self, error: String) {
        if let Some(timeline) = &mut self.timeline {
            *timeline.failed.entry(error.clone()).or_default() += 1;
        }
        *self.all.errors.entry(error).or_default() += 1;
    }

    /// Appends the current second to the timeline file, with a comment line for each kind of error.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written or the system clock is before 1970.
    pub fn end_second(&mut self) -> anyhow::Result<()> {
        let Some(Timeline { file, latencies: responded, failed }) = &mut self.timeline else { return Ok(()) };
        let now = UNIX_EPOCH.elapsed()?.as_millis();
        let [p50, p99, max] = [50.0, 99.0, 100.0].map(|p| responded.value_at_percentile(p) / 1000);
        let mut line =
            format!("{now} {} {} {p50} {p99} {max}\n", responded.len(), failed.values().sum::<u64>());
        line.extend(std::mem::take(failed).iter().map(|(error, times)| format!("# {error}: {times}\n")));
        responded.reset();
        file.write_all(line.as_bytes()).context("cannot write the --timeline file")
    }

    /// Writes the last timeline entry and returns the totals; `took` is the duration of the run.
    ///
    /// # Errors
    ///
    /// Fails if the timeline cannot be written.
    pub fn finish(&mut self, took: Duration) -> anyhow::Result<MixResult> {
        self.end_second()?;
        Ok(MixResult { seconds: took.as_secs_f64(), ..self.all.clone() })
    }
}

fn histogram() -> Histogram<u64> {
    // Up to five minutes.
    Histogram::new_with_max(300_000_000_000, 3).expect("the bounds are valid")
}

const PERCENTILES: [(&str, f64); 4] = [("p50", 50.0), ("p95", 95.0), ("p99", 99.0), ("p999", 99.9)];

fn micros(nanos: u64) -> f64 {
    nanos as f64 / 1000.0
}

/// Prints the results of one workload mix as text.
///
/// # Errors
///
/// Fails if standard output cannot be written.
pub fn print_text(plan: &BenchPlan, outcome: &MixResult) -> Result<(), StdoutError> {
    let total = outcome.total();
    outln!(
        "{}: {:.0} operations/s at {} with {} clients, {} bytes, {} ({total} in {:.1} s)",
        outcome.mix.name(),
        total as f64 / outcome.seconds,
        plan.settings.consistency,
        plan.args.clients,
        plan.args.value_size,
        plan.args.durability,
        outcome.seconds
    )?;

    let served = plan.args.rate.map(|_| ("all, measured from send time", &outcome.served));
    for (label, histogram) in
        [("reads", &outcome.reads), ("writes", &outcome.writes)].into_iter().chain(served)
    {
        if !histogram.is_empty() {
            let figures: Vec<String> = PERCENTILES
                .iter()
                .map(|(name, p)| format!("{name} {:.0} us", micros(histogram.value_at_percentile(*p))))
                .collect();
            outln!("  {label}: {}, max {:.0} us", figures.join(", "), micros(histogram.max()))?;
        }
    }

    for (error, count) in &outcome.errors {
        outln!("  errors: {count} x {}", printable(error))?;
    }
    Ok(())
}

/// Returns the results of one workload mix as JSON.
pub fn mix_json(outcome: &MixResult) -> Value {
    let side = |histogram: &Histogram<u64>| {
        let mut object = Map::new();
        object.insert("count".into(), histogram.len().into());
        for (name, p) in PERCENTILES {
            object.insert(format!("{name}_us"), micros(histogram.value_at_percentile(p)).into());
        }
        object.insert("max_us".into(), micros(histogram.max()).into());
        Value::Object(object)
    };
    json!({
        "mix": outcome.mix.name(),
        "seconds": outcome.seconds,
        "operations_per_second": outcome.total() as f64 / outcome.seconds,
        "reads": side(&outcome.reads),
        "writes": side(&outcome.writes),
        "served": side(&outcome.served),
        "errors": outcome.errors,
    })
}

/// Returns the run's settings and the results of all mixes as one JSON object.
pub fn summary_json(plan: &BenchPlan, mixes: &[Value]) -> Value {
    let args = &plan.args;
    json!({
        "clients": args.clients, "rate": args.rate, "pipeline": args.pipeline, "value_bytes": args.value_size,
        "keys": args.keys, "consistency": plan.settings.consistency.name(), "durability": args.durability,
        "table": plan.table.to_string(), "conflicts": args.table.is_none().then(|| args.conflicts.name()),
        "hosts": plan.settings.hosts, "mixes": mixes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_timeline_line_covers_one_second() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut stats = StatsRecorder::new(Mix::A, Some(file.path())).unwrap();
        stats.record_success(true, Duration::from_micros(900), Duration::ZERO);
        stats.record_failure("UNAVAILABLE".to_owned());
        stats.end_second().unwrap();
        stats.record_success(false, Duration::from_micros(20), Duration::ZERO);
        let all = stats.finish(Duration::from_secs(2)).unwrap();
        assert_eq!((all.total(), all.errors.len()), (2, 1));
        let text = std::fs::read_to_string(file.path()).unwrap();
        let lines: Vec<&str> = text.lines().skip(1).map(|line| line.split_once(' ').unwrap().1).collect();
        assert_eq!(lines, ["1 1 900 900 900", "UNAVAILABLE: 1", "1 0 20 20 20"]);
    }
}
