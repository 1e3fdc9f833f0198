//! Scans and token-aware requests on clusters with more nodes than replicas, for two builds.

use crate::cluster::BenchCluster;
use crate::load::LoadResult;
use crate::native_load::{KeyValueTable, NativeLoad};
use crate::stats::{Measurements, table_header};
use crate::system::cpu_time;
use anyhow::Result;
use clap::ValueEnum;
use std::path::{Path, PathBuf};
use xtask::process::absolute;

const TABLE: &str = "CREATE TABLE dunlin.t (k bigint PRIMARY KEY, v blob) WITH conflicts = 'last_write_wins'";
const INSERT: &str = "INSERT INTO dunlin.t (k, v) VALUES (?, ?)";
/// The consistency levels of scans, each with its option for the load generator.
const LEVELS: [(&str, &str); 2] = [("ONE", "--one"), ("QUORUM", "")];

/// Compare scans and a token-aware driver's requests with a base build, on clusters with more nodes than replicas
///
/// The clusters of both builds run at once and take turns. They have three replicas, last-write-wins tables with
/// 100-byte values, and their build's default partitioner. A ratio is the median of the rounds' ratios, followed by
/// their range.
#[derive(clap::Args)]
pub struct LargerBench {
    /// Directory with the binaries of the base build
    #[arg(value_name = "BASE_DIR", value_parser = absolute)]
    base: PathBuf,
    /// Directory with the binaries of the new build
    #[arg(value_name = "NEW_DIR", value_parser = absolute)]
    new: PathBuf,
    /// Measure only these parts
    #[arg(long, value_delimiter = ',')]
    only: Vec<LargerPart>,
    /// Number of rows for the full scan
    #[arg(long, default_value_t = 2_000_000)]
    rows: u64,
    /// Number of rounds
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Duration of each measurement of small scans, puts and gets
    #[arg(long, default_value_t = 3)]
    seconds: u32,
}

#[derive(Clone, Copy, ValueEnum)]
enum LargerPart {
    /// One client scans a table with one row on 12 nodes
    SmallScan,
    /// One client reads all rows in pages of 5,000, or counts them, on 6 nodes
    FullScan,
    /// 96 clients of a token-aware driver put and get at QUORUM on 12 nodes
    Routing,
}

impl LargerBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        NativeLoad::build()?;
        let columns =
            "workload | base/s | new/s | new ÷ base | CPU per request (µs): base | new | new ÷ base";
        println!("{}", table_header(columns));
        for part in if self.only.is_empty() { LargerPart::value_variants() } else { &self.only } {
            let nodes = if matches!(part, LargerPart::FullScan) { 6 } else { 12 };
            // Scheduled repairs would count as CPU time of the requests.
            let start =
                |bin| BenchCluster::start_with_env(bin, work, nodes, &[("DUNLIN_REPAIR__INTERVAL_S", "0")]);
            let clusters = [start(&self.base)?, start(&self.new)?];
            match part {
                LargerPart::SmallScan => self.small_scan(&clusters),
                LargerPart::FullScan => self.full_scan(&clusters),
                LargerPart::Routing => self.routing(&clusters),
            }?;
            clusters.into_iter().try_for_each(BenchCluster::remove)?;
        }
        Ok(())
    }

    fn small_scan(&self, clusters: &[BenchCluster; 2]) -> Result<()> {
        let loads = [fill(&clusters[0], 1)?, fill(&clusters[1], 1)?];
        for (level, option) in LEVELS {
            let options = format!("{option} --rows 1 --seconds {}", self.seconds);
            let scan = |build: usize| loads[build].run(&options, "SELECT * FROM dunlin.t");
            self.compare(&format!("scan of one row, 12 nodes, {level}"), clusters, scan)?;
        }
        Ok(())
    }

    fn full_scan(&self, clusters: &[BenchCluster; 2]) -> Result<()> {
        let rows = self.rows;
        let loads = [fill(&clusters[0], rows)?, fill(&clusters[1], rows)?];
        for cluster in clusters {
            // The repair makes sure that a scan at ONE finds every row.
            for subcommand in ["repair", "flush", "compact"] {
                cluster.nodetool_on_all(subcommand)?;
            }
        }
        for (selector, check) in [("*", "--rows"), ("count(*)", "--count")] {
            for (level, option) in LEVELS {
                let (options, select) =
                    (format!("{option} {check} {rows}"), format!("SELECT {selector} FROM dunlin.t"));
                let name = format!("`SELECT {selector}` of {rows} rows, 6 nodes, {level}");
                self.compare(&name, clusters, |build| loads[build].run(&options, &select))?;
            }
        }
        Ok(())
    }

    fn routing(&self, clusters: &[BenchCluster; 2]) -> Result<()> {
        let create = |build: usize| KeyValueTable::create(clusters[build].ip(1), "last_write_wins");
        let (tables, options) =
            ([create(0)?, create(1)?], format!("--clients 96 --seconds {}", self.seconds));
        for operation in ["put", "get"] {
            let load = |build: usize| LoadResult::measure(&mut tables[build].command(operation, &options));
            self.compare(&format!("{operation}, token-aware, 12 nodes"), clusters, load)?;
        }
        Ok(())
    }

    /// Prints the rates of `load`, which is given the index of a cluster, and the CPU time of that cluster's nodes.
    fn compare(
        &self,
        name: &str,
        clusters: &[BenchCluster; 2],
        load: impl Fn(usize) -> Result<LoadResult>,
    ) -> Result<()> {
        let [mut rates, mut cpu]: [[Measurements; 2]; 2] = Default::default();
        // Round 0 fills the caches and opens the connections between the nodes.
        for round in 0..=self.runs {
            for build in [round % 2, 1 - round % 2] {
                let (result, micros) = cpu_time(&clusters[build].pids(), || load(build))?;
                if round > 0 {
                    rates[build].push(result.rate);
                    cpu[build].push(micros / result.requests());
                }
            }
        }
        let cells = |[base, new]: [Measurements; 2], digits: usize| {
            format!("{:.digits$} | {:.digits$} | {}", base.median(), new.median(), new.ratio_to(&base))
        };
        println!("| {name} | {} | {} |", cells(rates, 2), cells(cpu, 0));
        Ok(())
    }
}

/// Creates and fills the table that is scanned, with statements that every build has.
fn fill(cluster: &BenchCluster, rows: u64) -> Result<NativeLoad> {
    let load = NativeLoad::new(cluster.ip(1))?;
    load.run("", TABLE)?;
    load.run(&format!("--batch 10 --clients 32 --values {rows}"), INSERT)?;
    Ok(load)
}
