//! What the clients of one mix see: in all, and second by second.

#![allow(clippy::disallowed_methods, reason = "a load generator measures real time, and writes a file")]

use crate::args::Mix;
use anyhow::Context;
use hdrhistogram::Histogram;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// What one mix came to. Times are nanoseconds.
#[derive(Clone)]
pub struct Outcome {
    pub mix: Mix,
    pub seconds: f64,
    pub reads: Histogram<u64>,
    pub writes: Histogram<u64>,
    /// Both, from when they were sent.
    pub served: Histogram<u64>,
    pub errors: BTreeMap<String, u64>,
}

impl Outcome {
    /// Operations done.
    pub fn total(&self) -> u64 {
        self.reads.len() + self.writes.len()
    }

    /// Whether something was done and nothing failed. A rate above what the cluster can do is refused in part: that is what
    /// it is asked for.
    pub fn is_good(&self, refusals_are_meant: bool) -> bool {
        let meant = |code: &String| refusals_are_meant && code == "OVERLOADED";
        self.total() > 0 && self.errors.keys().all(meant)
    }
}

/// One for all clients: with histograms of its own for each, a generator spends its time in cache misses.
pub struct Seen {
    all: Outcome,
    timeline: Option<Timeline>,
}

/// The file of `--timeline`, and the second that is not in it yet.
struct Timeline {
    file: File,
    answered: Histogram<u64>,
    /// By error.
    failed: BTreeMap<String, u64>,
}

impl Seen {
    /// Nothing yet; a timeline gets the names of its columns.
    pub fn new(mix: Mix, timeline: Option<&Path>) -> anyhow::Result<Seen> {
        let begin = |path: &Path| -> std::io::Result<Timeline> {
            let mut file = File::options().create(true).append(true).open(path)?;
            writeln!(file, "# {}: unix_ms answered failed p50_us p99_us max_us", mix.name())?;
            Ok(Timeline { file, answered: histogram(), failed: BTreeMap::new() })
        };
        let timeline =
            timeline.map(|path| begin(path).with_context(|| format!("cannot write {}", path.display())));
        let (reads, writes, served) = (histogram(), histogram(), histogram());
        let all = Outcome { mix, seconds: 0.0, reads, writes, served, errors: BTreeMap::new() };
        Ok(Seen { all, timeline: timeline.transpose()? })
    }

    /// A statement was answered so long after it was due, and after it was sent.
    pub fn answered(&mut self, is_read: bool, due: Duration, sent: Duration) {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.all.served.saturating_record(nanos(sent));
        if is_read { &mut self.all.reads } else { &mut self.all.writes }.saturating_record(nanos(due));
        if let Some(timeline) = &mut self.timeline {
            timeline.answered.saturating_record(nanos(due));
        }
    }

    /// A statement or a connection failed.
    pub fn failed(&mut self, error: String) {
        if let Some(timeline) = &mut self.timeline {
            *timeline.failed.entry(error.clone()).or_default() += 1;
        }
        *self.all.errors.entry(error).or_default() += 1;
    }

    /// Writes a line of the timeline, and a comment for each error in it.
    pub fn end_second(&mut self) -> anyhow::Result<()> {
        let Some(Timeline { file, answered, failed }) = &mut self.timeline else { return Ok(()) };
        let now = UNIX_EPOCH.elapsed()?.as_millis();
        let [p50, p99, max] = [50.0, 99.0, 100.0].map(|p| answered.value_at_percentile(p) / 1000);
        let mut line =
            format!("{now} {} {} {p50} {p99} {max}\n", answered.len(), failed.values().sum::<u64>());
        line.extend(std::mem::take(failed).iter().map(|(error, times)| format!("# {error}: {times}\n")));
        answered.reset();
        file.write_all(line.as_bytes()).context("cannot write the timeline")
    }

    /// All clients are done.
    pub fn end(&mut self, took: Duration) -> anyhow::Result<Outcome> {
        self.end_second()?;
        Ok(Outcome { seconds: took.as_secs_f64(), ..self.all.clone() })
    }
}

fn histogram() -> Histogram<u64> {
    // Up to five minutes.
    Histogram::new_with_max(300_000_000_000, 3).expect("the bounds are valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_of_a_timeline_is_of_its_own_second() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut seen = Seen::new(Mix::A, Some(file.path())).unwrap();
        seen.answered(true, Duration::from_micros(900), Duration::ZERO);
        seen.failed("UNAVAILABLE".to_owned());
        seen.end_second().unwrap();
        seen.answered(false, Duration::from_micros(20), Duration::ZERO);
        let all = seen.end(Duration::from_secs(2)).unwrap();
        assert_eq!((all.total(), all.errors.len()), (2, 1));
        let text = std::fs::read_to_string(file.path()).unwrap();
        let lines: Vec<&str> = text.lines().skip(1).map(|line| line.split_once(' ').unwrap().1).collect();
        assert_eq!(lines, ["1 1 900 900 900", "UNAVAILABLE: 1", "1 0 20 20 20"]);
    }
}
