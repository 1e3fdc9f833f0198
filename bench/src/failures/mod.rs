//! The effect of faults on clients. `design/testing/benchmarks.md` describes the method.

mod client;
mod detection;
mod far;
mod fault;
mod pages;
mod requests;
mod results;

use crate::cluster::BenchCluster;
use crate::database::BenchDatabase;
use crate::system;
use anyhow::Result;
use clap::ValueEnum;
use detection::DetectionBench;
use requests::{NODES, RequestsBench};
use results::FailureResults;
use std::fs;
use std::path::{Path, PathBuf};
use xtask::build;
use xtask::cassandra::{CassandraCluster, CassandraSettings};
use xtask::process::absolute;

/// Measure errors and latency while a node fails, a disk hangs or a link is slow
///
/// Hung disks need root and strace, links need root and nft, and Cassandra needs Java 17 and Maven.
#[derive(clap::Args)]
pub struct FailuresBench {
    /// The parts to run
    #[arg(default_values = ["dunlin", "request-ids", "hints", "detection"])]
    parts: Vec<FailurePart>,
    /// Directory with the binaries [default: a release build]
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    bin: Option<PathBuf>,
    /// Update README.md and docs/ in DIR after each part; the results of other parts are kept
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    pages: Option<PathBuf>,
    #[command(flatten)]
    requests: RequestsBench,
    #[command(flatten)]
    detection: DetectionBench,
}

#[derive(Clone, Copy, ValueEnum)]
enum FailurePart {
    /// Seven kinds of request while one of five nodes has a fault
    Dunlin,
    /// The same faults in Cassandra
    Cassandra,
    /// Writes at LOCAL_QUORUM with and without a request id, with a data centre 200 ms away
    RequestIds,
    /// The bytes that hinted handoff sends over a link of 4 Mbit/s
    Hints,
    /// Repeated kills, pauses and restarts, and the time until they are detected; only printed
    Detection,
}

impl FailuresBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        if self.detection.quiet_seconds.is_some() {
            return self.detection.run(&self.bin()?, work);
        }

        let mut results = FailureResults::default();
        if let Some(root) = &self.pages {
            results = pages::load(root)?;
            // Fail now rather than after the measurements.
            pages::render(root, &results)?;
        }

        for &part in &self.parts {
            self.measure(part, work, &mut results)?;
            if let Some(root) = &self.pages {
                pages::render(root, &results)?.iter().try_for_each(|(path, text)| fs::write(path, text))?;
            }
        }
        print!("\n{}", pages::markdown(&results, "")?);
        Ok(())
    }

    fn bin(&self) -> Result<PathBuf> {
        self.bin.clone().map_or_else(build::release, Ok)
    }

    fn measure(&self, part: FailurePart, work: &Path, results: &mut FailureResults) -> Result<()> {
        let origin = format!("on {}", system::machine());
        match part {
            FailurePart::Dunlin => {
                let cluster = BenchCluster::start(&self.bin()?, work, NODES)?;
                results.dunlin = Some(self.requests.run(BenchDatabase::Dunlin(cluster), origin)?);
            }
            FailurePart::Cassandra => {
                let settings = CassandraSettings {
                    heap_gib: 2,
                    is_durable: true,
                    has_long_timeouts: false,
                    // A direct log is synced by `write`, which strace cannot hold without holding the sockets too.
                    has_direct_log: false,
                };
                let cluster = CassandraCluster::start_with(work, NODES, settings)?;
                let origin = format!("with {} on {}", xtask::cassandra::VERSION, system::machine());
                results.cassandra = Some(self.requests.run(BenchDatabase::Cassandra(cluster), origin)?);
            }
            FailurePart::RequestIds => {
                results.request_ids = Some(far::request_ids(&self.bin()?, work, origin)?)
            }
            FailurePart::Hints => results.hints = Some(far::hints(&self.bin()?, work, origin)?),
            FailurePart::Detection => self.detection.run(&self.bin()?, work)?,
        }
        Ok(())
    }
}
