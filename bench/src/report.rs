//! The tables and charts of `docs/reference/benchmarks.md`.

use crate::chart::BarChart;
use crate::cluster::BenchCluster;
use crate::load::{LoadResult, generator};
use crate::stats::{Measurements, table_header, thousands};
use crate::system;
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;
use xtask::build;
use xtask::process::{absolute, root};

const KEYS: u32 = 20_000;

/// Numbers of clients, and of requests in flight per client.
const CONCURRENCY: [(u32, u32); 5] = [(1, 1), (16, 1), (64, 1), (256, 1), (50, 16)];
/// The concurrency at which conflict modes and consistency levels are compared.
const DEFAULT_CONCURRENCY: (u32, u32) = (64, 1);
const DEFAULT_MODE: (&str, &str) = ("siblings", "QUORUM");
/// Conflict modes and consistency levels.
const MODES: [(&str, &str); 6] = [
    ("siblings", "ONE"),
    DEFAULT_MODE,
    ("siblings", "ALL"),
    ("last_write_wins", "ONE"),
    ("last_write_wins", "QUORUM"),
    ("last_write_wins", "ALL"),
];

/// Measure throughput, latency and start-up time, and update docs/reference/benchmarks.md and its charts (about 3 minutes)
#[derive(clap::Args)]
pub struct ReportBench {
    /// Duration of each measurement
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Number of rounds, each on a new cluster; medians are reported
    #[arg(long, default_value_t = 3)]
    runs: u32,
    /// Directory with reference/benchmarks.md and pictures/ [default: docs]
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    docs: Option<PathBuf>,
}

/// A concurrency and a mode.
type ReportCase = ((u32, u32), (&'static str, &'static str));

/// The measurements of one operation in one case.
#[derive(Default)]
struct OperationStats {
    rate: Measurements,
    p50_ms: Measurements,
    p99_ms: Measurements,
}

/// The measurements of put and of get for each case.
type ReportResults = BTreeMap<ReportCase, [OperationStats; 2]>;

impl ReportBench {
    /// Runs the benchmark and writes the documents.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let docs = self.docs.clone().unwrap_or_else(|| root().join("docs"));
        let page = docs.join("reference/benchmarks.md");
        // Fail now rather than after the measurements.
        page_with_report(page.clone(), "report", "")?;
        let (results, startup) = self.measure(&build::release()?, work)?;
        let report = self.markdown(&results, &startup)?;
        println!("{report}");
        fs::create_dir_all(docs.join("pictures"))?;
        fs::write(docs.join("pictures/bench-throughput.svg"), throughput_chart(&results).to_svg()?)?;
        fs::write(docs.join("pictures/bench-latency.svg"), latency_chart(&results).to_svg()?)?;
        let (page, text) = page_with_report(page, "report", &report)?;
        Ok(fs::write(page, text)?)
    }

    fn measure(&self, bin: &Path, work: &Path) -> Result<(ReportResults, Measurements)> {
        let cases = CONCURRENCY.map(|concurrency| (concurrency, DEFAULT_MODE));
        let cases = cases.into_iter().chain(MODES.map(|mode| (DEFAULT_CONCURRENCY, mode)));
        let mut results: ReportResults = cases.map(|case| (case, Default::default())).collect();
        let mut startup = Measurements::default();
        for round in 1..=self.runs {
            eprintln!("round {round} of {}", self.runs);
            let start = Instant::now();
            let cluster = BenchCluster::start(bin, work, 3)?;
            startup.push(start.elapsed().as_secs_f64());
            for (((clients, pipeline), (conflicts, level)), operations) in &mut results {
                for ((mix, histogram), stats) in [("put", "writes"), ("get", "reads")].iter().zip(operations)
                {
                    let options = format!(
                        "--mix {mix} --clients {clients} --pipeline {pipeline} --conflicts {conflicts} \
                         --consistency {level} --keys {KEYS} --seconds {}",
                        self.seconds
                    );
                    let result = LoadResult::measure(&mut generator(bin, &cluster.hosts(3), &options))?;
                    stats.rate.push(result.rate);
                    stats.p50_ms.push(result.latency_ms(histogram, "p50")?);
                    stats.p99_ms.push(result.latency_ms(histogram, "p99")?);
                }
            }
            cluster.remove()?;
        }
        Ok((results, startup))
    }

    fn markdown(&self, results: &ReportResults, startup: &Measurements) -> Result<String> {
        const COLUMNS: &str = "put/s | put p50 (ms) | put p99 (ms) | get/s | get p50 (ms) | get p99 (ms)";
        let cells = |case: ReportCase| {
            let operation = |stats: &OperationStats| {
                let (p50, p99) = (stats.p50_ms.median(), stats.p99_ms.median());
                format!("{} | {p50:.2} | {p99:.2}", thousands(stats.rate.median()))
            };
            results[&case].each_ref().map(operation).join(" | ")
        };
        let mut text = format!("Machine: {}.\n", system::machine());
        writeln!(
            text,
            "Three nodes and the load generator share this machine. Replication factor 3, fsync before each"
        )?;
        writeln!(text, "acknowledgement, {} keys, 100-byte values.", thousands(KEYS.into()))?;
        writeln!(text, "Each figure is the median of {} runs of {} s.\n", self.runs, self.seconds)?;
        writeln!(text, "![Throughput by number of clients](../pictures/bench-throughput.svg)\n")?;
        writeln!(text, "![Latency by number of clients](../pictures/bench-latency.svg)\n")?;
        writeln!(text, "{}", table_header(&format!("`siblings` at QUORUM | {COLUMNS}")))?;
        for concurrency in CONCURRENCY {
            writeln!(text, "| {} | {} |", label(concurrency), cells((concurrency, DEFAULT_MODE)))?;
        }
        writeln!(text, "\n{}", table_header(&format!("{} | {COLUMNS}", label(DEFAULT_CONCURRENCY))))?;
        for mode @ (conflicts, level) in MODES {
            writeln!(text, "| `{conflicts}` at {level} | {} |", cells((DEFAULT_CONCURRENCY, mode)))?;
        }
        writeln!(
            text,
            "\nA new three-node cluster (`dunlin local`) is `ready` after {:.2} s.",
            startup.median()
        )?;
        Ok(text)
    }
}

fn label(concurrency: (u32, u32)) -> String {
    match concurrency {
        (1, 1) => "1 client".to_owned(),
        (clients, 1) => format!("{clients} clients"),
        (clients, pipeline) => format!("{clients} clients, {pipeline} pipelined"),
    }
}

fn throughput_chart(results: &ReportResults) -> BarChart<'static> {
    let rates =
        |concurrency| results[&(concurrency, DEFAULT_MODE)].iter().map(|stats| stats.rate.median()).collect();
    BarChart {
        title: "Requests per second at QUORUM, three nodes on one machine",
        series: &["put", "get"],
        groups: CONCURRENCY.map(|concurrency| (label(concurrency), rates(concurrency))).into(),
        format: thousands,
        scales_each_group: false,
    }
}

fn latency_chart(results: &ReportResults) -> BarChart<'static> {
    let latencies = |concurrency| {
        let [put, get] = &results[&(concurrency, DEFAULT_MODE)];
        [&put.p50_ms, &get.p50_ms, &put.p99_ms, &get.p99_ms].map(Measurements::median).into()
    };
    // The latency of pipelined requests is mostly queueing, and would dwarf the other bars.
    let unpipelined = CONCURRENCY.into_iter().filter(|&(_, pipeline)| pipeline == 1);
    BarChart {
        title: "Latency in milliseconds at QUORUM, three nodes on one machine",
        series: &["put p50", "get p50", "put p99", "get p99"],
        groups: unpipelined.map(|concurrency| (label(concurrency), latencies(concurrency))).collect(),
        format: |milliseconds| format!("{milliseconds:.2}"),
        scales_each_group: false,
    }
}

/// Reads a page, and returns its path and its text with a new report of the benchmark `name`.
pub(super) fn page_with_report(path: PathBuf, name: &str, report: &str) -> Result<(PathBuf, String)> {
    let context = || format!("cannot update {}", path.display());
    let old = fs::read_to_string(&path).with_context(context)?;
    let new = replace_report(&old, name, report).with_context(context)?;
    Ok((path, new))
}

/// Replaces the text between the two markers of the benchmark `name`.
fn replace_report(page: &str, name: &str, report: &str) -> Result<String> {
    let (begin, end) = (format!("<!-- bench {name} -->"), format!("<!-- /bench {name} -->"));
    let parts = page.split_once(&begin).and_then(|(before, rest)| Some((before, rest.split_once(&end)?.1)));
    let (before, after) = parts.with_context(|| format!("the page needs {begin} and {end}"))?;
    Ok(format!("{before}{begin}\n\n{report}\n{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_text_between_the_markers_is_replaced() {
        let page = |report| format!("intro\n<!-- bench a -->\n\n{report}\n<!-- /bench a -->\nrest\n");
        assert_eq!(replace_report(&page("old"), "a", "new").unwrap(), page("new"));
        assert!(replace_report("no markers", "a", "new").is_err());
    }
}
