//! Dunlin beside Apache Cassandra. `docs/benchmarks.md` describes the method.

mod database;
mod measure;
mod output;
mod tables;
mod workloads;

use super::report::replace_report;
use super::system;
use crate::build;
use crate::cassandra::{self, CassandraCluster, CassandraSettings};
use crate::cluster::BenchCluster;
use crate::native_load::NativeLoad;
use crate::process::{RunCommand, absolute, command, root};
use anyhow::Result;
use database::BenchDatabase;
use measure::BenchMethod;
use output::ComparisonReport;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

/// Measure Dunlin beside a warmed-up Cassandra, and update docs/benchmarks.md and its charts
///
/// Each database in turn runs a cluster, and gets the same prepared statements from the same driver. Needs Java 17
/// and Maven, which downloads Cassandra. The data is in the temporary directory: set TMPDIR to a directory on a disk.
#[derive(clap::Args)]
pub struct CassandraBench {
    /// Prefixes of the workloads to run: put, get, single, slice, partition, queue, collection, scan, condition,
    /// counter, index, ann, cold [default: all]
    workloads: Vec<String>,
    #[command(flatten)]
    method: BenchMethod,
    /// Do not measure Cassandra
    #[arg(long)]
    dunlin_only: bool,
    /// Directory with the binaries [default: a release build]
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    bin: Option<PathBuf>,
    /// The commit from which the binaries were built
    #[arg(long, default_value = "HEAD")]
    commit: String,
    /// Directory with benchmarks.md and pictures/ [default: docs, if all workloads run on both databases]
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    docs: Option<PathBuf>,
}

impl CassandraBench {
    /// Runs the benchmark and writes the documents.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let method = &self.method;
        let workloads = &workloads::select(method.rows, &self.workloads)?;
        let is_complete = self.workloads.is_empty() && !self.dunlin_only;
        let docs = self.docs.clone().or_else(|| is_complete.then(|| root().join("docs")));
        // Fail now rather than after the measurements.
        docs.as_deref().map(|docs| page_with(docs, "")).transpose()?;
        let commit = command("git", "rev-parse --short").arg(&self.commit).read()?;
        if !self.dunlin_only {
            cassandra::install()?;
        }
        let bin = self.bin.clone().map_or_else(build::release, Ok)?;

        // Cassandra comes first, so that its long warm-up does not separate the two measurements.
        let mut report = ComparisonReport { workloads, results: Vec::new() };
        if !self.dunlin_only {
            let settings = CassandraSettings { heap_gib: method.heap, is_durable: method.durable };
            let start = || {
                CassandraCluster::start_with(work, method.nodes.into(), settings)
                    .map(BenchDatabase::Cassandra)
            };
            report.results.push(method.measure(workloads, start)?);
        }
        let start = || BenchCluster::start(&bin, work, method.nodes.into()).map(BenchDatabase::Dunlin);
        report.results.insert(0, method.measure(workloads, start)?);
        let tables = report.markdown(method)?;
        print!("{tables}");

        let Some(docs) = docs else { return Ok(()) };
        let mut text = format!("Machine: {}. Commit: `{commit}`.\n{tables}", system::machine());
        fs::create_dir_all(docs.join("pictures"))?;
        for (path, chart) in report.charts() {
            fs::write(docs.join(&path), chart.to_svg()?)?;
            writeln!(text, "\n![{}]({path})", chart.title)?;
        }
        Ok(fs::write(docs.join("benchmarks.md"), page_with(&docs, &text)?)?)
    }
}

/// Returns `benchmarks.md` with new results.
fn page_with(docs: &Path, results: &str) -> Result<String> {
    replace_report(&fs::read_to_string(docs.join("benchmarks.md"))?, "cassandra", results)
}

/// Runs every workload briefly on small tables, to train a profile-guided build.
pub(crate) fn train(host: String) -> Result<()> {
    let target = NativeLoad::new(host)?;
    let all = workloads::all(40_000);
    tables::create_keyspace(&target, 3, true)?;
    tables::create(&target, all.iter().map(|workload| &workload.table))?;
    for workload in &all {
        eprintln!("training: {}", workload.label);
        // Instrumented nodes are slow, so some requests may time out.
        let options =
            format!("{} --clients {} --seconds 2 --ignore-errors", workload.options, workload.clients);
        target.run(&options, &workload.statement)?;
    }
    Ok(())
}
