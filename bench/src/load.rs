//! Runs the load generator, `dunlin bench`, and reads its JSON report and its per-second timeline.

use crate::stats::Measurements;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;
use tempfile::TempDir;
use xtask::process::{Background, RunCommand, command, sleep, wait_until};

/// Creates a `dunlin bench` command that prints JSON.
pub(crate) fn generator(bin: &Path, hosts: &str, options: &str) -> Command {
    command(bin.join("dunlin"), &format!("bench --host {hosts} --format json {options}"))
}

/// Returns the number at a JSON pointer.
pub(crate) fn number(json: &Value, pointer: &str) -> Result<f64> {
    json.pointer(pointer).and_then(Value::as_f64).with_context(|| format!("no number at {pointer} in {json}"))
}

/// The result of one workload.
pub struct LoadResult {
    /// Requests per second.
    pub rate: f64,
    /// Measured duration in seconds.
    pub seconds: f64,
    json: Value,
}

impl LoadResult {
    /// Runs a load generator to completion.
    pub(crate) fn measure(generator: &mut Command) -> Result<LoadResult> {
        LoadResult::parse(&generator.read()?)
    }

    /// Parses the first workload of a report, which may be surrounded by other output. `bench/native-load` prints a
    /// single workload.
    pub(crate) fn parse(output: &str) -> Result<LoadResult> {
        let start = output.find('{').with_context(|| format!("no report in the output: {output}"))?;
        let report: Value = serde_json::Deserializer::from_str(&output[start..])
            .into_iter()
            .next()
            .context("empty report")??;
        let json = report.pointer("/mixes/0").unwrap_or(&report).clone();
        Ok(LoadResult {
            rate: number(&json, "/operations_per_second")?,
            seconds: number(&json, "/seconds")?,
            json,
        })
    }

    /// Returns the total number of requests.
    pub(crate) fn requests(&self) -> f64 {
        self.rate * self.seconds
    }

    /// Returns a number at the top level of the report.
    pub(crate) fn field(&self, name: &str) -> Result<f64> {
        number(&self.json, &format!("/{name}"))
    }

    /// Returns a latency percentile (`p50`, `p99`) in milliseconds from the histogram `reads` or `writes`.
    pub(crate) fn latency_ms(&self, histogram: &str, percentile: &str) -> Result<f64> {
        Ok(number(&self.json, &format!("/{histogram}/{percentile}_us"))? / 1000.0)
    }
}

/// A load generator that runs in the background until it finishes or is dropped.
pub struct RunningLoad {
    process: Background,
    files: TempDir,
}

/// Failures and latencies of a period of a [`RunningLoad`].
pub struct LoadWindow {
    failed: f64,
    /// Median of the per-second p99 latencies, in milliseconds.
    pub median_p99_ms: f64,
    worst_p99_ms: f64,
    max_ms: f64,
}

impl LoadWindow {
    /// Column headers for [`LoadWindow::cells`].
    pub const HEADERS: &str =
        "failed requests | p99, median second (ms) | p99, worst second (ms) | slowest request (ms)";

    /// Formats the period as cells of a Markdown table.
    pub(crate) fn cells(&self) -> String {
        format!("{} | {:.1} | {:.1} | {:.0}", self.failed, self.median_p99_ms, self.worst_p99_ms, self.max_ms)
    }
}

impl RunningLoad {
    /// Starts `dunlin bench`, and returns when it has prepared its table and starts to measure.
    pub(crate) fn start(generator: &mut Command) -> Result<RunningLoad> {
        let files = tempfile::tempdir()?;
        let (timeline, output) = (files.path().join("timeline"), files.path().join("output"));
        let mut process = Background::spawn(generator.arg("--timeline").arg(&timeline), &output)?;
        wait_until("the load has started", || {
            let was_running = process.is_running();
            let has_started = timeline.metadata().is_ok_and(|file| file.len() > 0);
            ensure!(has_started || was_running, "the load did not start:\n{}", fs::read_to_string(&output)?);
            Ok(has_started)
        })?;
        Ok(RunningLoad { process, files })
    }

    /// Starts an open-loop load of half reads and half writes that runs until it is dropped.
    pub(crate) fn continuous(bin: &Path, hosts: &str, options: &str) -> Result<RunningLoad> {
        let options = format!("--mix a --clients 32 --pipeline 64 --seconds 86400 --keep {options}");
        RunningLoad::start(&mut generator(bin, hosts, &options))
    }

    /// Returns whether the generator is still running.
    pub(crate) fn is_running(&mut self) -> bool {
        self.process.is_running()
    }

    /// Waits until the generator exits, and returns its result. Fails if any request failed.
    pub(crate) fn finish(mut self) -> Result<LoadResult> {
        let status = self.process.0.wait()?;
        let output = fs::read_to_string(self.files.path().join("output"))?;
        ensure!(status.success(), "the load failed ({status}):\n{output}");
        LoadResult::parse(&output)
    }

    /// Waits for the current second to end, then summarises the period since `start` (from [`unix_ms`]).
    pub(crate) fn since(&mut self, start: f64) -> Result<LoadWindow> {
        sleep(1.1);
        ensure!(
            self.is_running(),
            "the load exited:\n{}",
            fs::read_to_string(self.files.path().join("output"))?
        );
        summarise(&fs::read_to_string(self.files.path().join("timeline"))?, start)
    }
}

/// Returns the current time in the timeline's unit: milliseconds since the Unix epoch.
pub(crate) fn unix_ms() -> f64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64() * 1000.0
}

fn summarise(timeline: &str, start: f64) -> Result<LoadWindow> {
    let (mut failed, mut max_us) = (0.0, 0.0_f64);
    let mut p99s = Measurements::default();
    for line in timeline.lines().filter(|line| !line.starts_with('#')) {
        let fields: Vec<f64> = line.split(' ').filter_map(|field| field.parse().ok()).collect();
        if let [time, _succeeded, failures, _p50, p99, max] = fields[..]
            && time > start
        {
            failed += failures;
            max_us = max_us.max(max);
            p99s.push(p99 / 1000.0);
        }
    }
    ensure!(!p99s.0.is_empty(), "the load's timeline is empty");
    Ok(LoadWindow { failed, median_p99_ms: p99s.median(), worst_p99_ms: p99s.max(), max_ms: max_us / 1000.0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_covers_only_the_seconds_after_its_start() {
        let timeline =
            "# a: header\n1000 5 9 1 99000 99000\n2000 5 1 1 3000 8000\n# TIMEOUT: 1\n3000 5 0 1 1000 2000\n";
        assert_eq!(summarise(timeline, 1500.0).unwrap().cells(), "1 | 1.0 | 3.0 | 8");
    }

    #[test]
    fn report_is_found_among_other_output() {
        let output =
            "note\n{\"mixes\": [{\"operations_per_second\": 50, \"seconds\": 2}]}\nthe keyspace is kept";
        assert_eq!(LoadResult::parse(output).unwrap().requests(), 100.0);
    }
}
