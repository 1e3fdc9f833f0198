//! Throughput, CPU time and disk space of several builds.

use crate::cluster::BenchCluster;
use crate::load::{LoadResult, RunningLoad, generator};
use crate::native_load::{KeyValueTable, NativeLoad};
use crate::stats::{Measurements, table_header};
use crate::{data, system};
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use xtask::process::{RunCommand, absolute, command, sleep};

/// The load generator of a workload.
#[derive(Clone, Copy, PartialEq)]
enum CaseLoad {
    /// `dunlin bench` on a table with this conflict mode, with these further options.
    Text(&'static str, &'static str),
    /// Prepared statements on a table with this conflict mode.
    Native(&'static str),
    /// Prepared statements with values of 1 MB.
    LargeValues,
}

/// A workload: the operation, the number of clients, the load generator, and the description of its options.
type CompareCase = (&'static str, u32, CaseLoad, &'static str);

/// The first two differ only in the conflict mode; their ratio is printed too.
const CASES: &[CompareCase] = &[
    ("put", 64, CaseLoad::Text("siblings", ""), ""),
    ("put", 64, CaseLoad::Text("last_write_wins", ""), ", last_write_wins"),
    ("put", 256, CaseLoad::Text("siblings", ""), ""),
    ("put", 64, CaseLoad::Text("siblings", "--durability buffered"), ", buffered"),
    ("get", 64, CaseLoad::Text("siblings", ""), ""),
    ("get", 64, CaseLoad::Text("last_write_wins", ""), ", last_write_wins"),
    ("get", 256, CaseLoad::Text("siblings", ""), ""),
    ("put", 1, CaseLoad::Text("siblings", ""), ""),
    ("get", 1, CaseLoad::Text("siblings", ""), ""),
    ("put", 50, CaseLoad::Text("siblings", "--pipeline 16"), ", 16 pipelined"),
    ("get", 50, CaseLoad::Text("siblings", "--pipeline 16"), ", 16 pipelined"),
    ("context", 64, CaseLoad::Text("siblings", ""), ", 4 puts per get"),
    ("context", 50, CaseLoad::Text("siblings", "--pipeline 16"), ", 4 puts per get, 16 pipelined"),
    ("get", 64, CaseLoad::Text("siblings", "--consistency ONE"), ", at ONE"),
    ("put", 96, CaseLoad::Native("siblings"), ", native"),
    ("put", 96, CaseLoad::Native("last_write_wins"), ", native, last_write_wins"),
    ("get", 96, CaseLoad::Native("siblings"), ", native"),
    ("get", 96, CaseLoad::Native("last_write_wins"), ", native, last_write_wins"),
    ("put", 6, CaseLoad::LargeValues, ", native, 1 MB"),
    ("get", 6, CaseLoad::LargeValues, ", native, 1 MB"),
];

const CONFLICT_MODES: [&str; 2] = ["siblings", "last_write_wins"];

/// Compare the throughput, CPU time and disk space of builds with a base build, in both protocols and conflict modes
///
/// A machine's speed changes within a minute, so all clusters run at once and take turns for each workload. A ratio is
/// the median of the rounds' ratios, followed by their range. The first new build generates the text protocol's load.
#[derive(clap::Args)]
pub struct CompareBench {
    /// Directory with the binaries of the base build
    #[arg(value_name = "BASE_DIR", value_parser = absolute)]
    base: PathBuf,
    /// Directories with the binaries of the new builds
    #[arg(value_name = "NEW_DIR", required = true, value_parser = absolute)]
    new: Vec<PathBuf>,
    /// Number of rounds, each on new clusters
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Duration of each measurement
    #[arg(long, default_value_t = 4)]
    seconds: u32,
    /// Measure only this operation; `context` is a put with a causal context
    #[arg(long, value_parser = ["put", "get", "context"])]
    only: Option<String>,
    /// Measure only this protocol
    #[arg(long, value_parser = ["text", "native"])]
    protocol: Option<String>,
    /// Measure values of 1 MB in the native protocol instead of the other workloads
    #[arg(long, conflicts_with = "protocol")]
    large_values: bool,
    /// Override a setting in the new builds only, as in DUNLIN_AUDIT__CATEGORIES=write. To measure the cost of a
    /// setting, name the same build twice
    #[arg(long, value_name = "NAME=VALUE")]
    env: Vec<String>,
}

/// The measurements of one build under one workload.
#[derive(Clone, Default)]
struct CompareStats {
    rate: Measurements,
    /// CPU time of all nodes per request, in microseconds.
    cpu: Measurements,
}

/// The measurements of one workload.
struct CompareRow {
    case: CompareCase,
    /// The base build, then the new builds.
    builds: Vec<CompareStats>,
}

impl CompareBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        // Now, so that the compiler does not run at real-time priority and beside the clusters.
        if CASES.iter().any(|case| self.includes(case) && !matches!(case.2, CaseLoad::Text(..))) {
            NativeLoad::build()?;
        }
        // Where permitted, real-time priority keeps other processes from disturbing the measurements.
        command("chrt", &format!("-r -p 1 {}", std::process::id())).succeeds();
        let builds = vec![CompareStats::default(); 1 + self.new.len()];
        let cases = CASES.iter().filter(|case| self.includes(case));
        let mut rows: Vec<_> = cases.map(|&case| CompareRow { case, builds: builds.clone() }).collect();
        let before = system::foreign_and_total_ticks()?;
        for round in 1..=self.runs {
            eprintln!("round {round} of {}", self.runs);
            self.run_round(round, &mut rows, work)?;
        }
        let after = system::foreign_and_total_ticks()?;
        let foreign = 100.0 * (after.0 - before.0) / (after.1 - before.1);
        println!("Other processes used {:.0} % of the CPU time.", foreign.max(0.0));
        let base_bytes = bytes_per_row(&self.base, work)?;
        for (index, directory) in self.new.iter().enumerate() {
            println!("\n{}:\n", directory.display());
            print_table(&rows, index + 1);
            println!("\n{}", table_header("bytes on disk per row | base | new | new ÷ base"));
            for ((mode, base), new) in
                CONFLICT_MODES.iter().zip(base_bytes).zip(bytes_per_row(directory, work)?)
            {
                println!("| {mode} | {base:.1} | {new:.1} | {:.3} |", new / base);
            }
        }
        Ok(())
    }

    fn includes(&self, (mix, _, load, _): &CompareCase) -> bool {
        let protocol = if matches!(load, CaseLoad::Text(..)) { "text" } else { "native" };
        self.only.as_ref().is_none_or(|only| only == mix)
            && self.protocol.as_ref().is_none_or(|only| only == protocol)
            && self.large_values == (*load == CaseLoad::LargeValues)
    }

    fn run_round(&self, round: usize, rows: &mut [CompareRow], work: &Path) -> Result<()> {
        let env = self.env.iter().map(|pair| pair.split_once('=').context("--env takes NAME=VALUE"));
        let env = env.collect::<Result<Vec<_>>>()?;
        let mut clusters = vec![BenchCluster::start(&self.base, work, 3)?];
        for bin in &self.new {
            clusters.push(BenchCluster::start_with_env(bin, work, 3, &env)?);
        }
        for row in rows {
            // The order rotates, so that no build is always first.
            for build in (0..clusters.len()).map(|turn| (turn + round) % clusters.len()) {
                let (result, micros) = self.measure(&clusters[build], row.case)?;
                row.builds[build].rate.push(result.rate);
                row.builds[build].cpu.push(micros / result.requests());
            }
        }
        clusters.into_iter().try_for_each(BenchCluster::remove)
    }

    /// Runs a workload, and returns its result and the nodes' CPU time in microseconds. Creating, filling and
    /// dropping the table do not count.
    fn measure(
        &self,
        cluster: &BenchCluster,
        (mix, clients, load, _): CompareCase,
    ) -> Result<(LoadResult, f64)> {
        let options = format!("--clients {clients} --seconds {}", self.seconds);
        let measure_native = |table: KeyValueTable| -> Result<(LoadResult, f64)> {
            let measured =
                system::cpu_time(&cluster.pids(), || LoadResult::measure(&mut table.command(mix, &options)))?;
            table.remove()?;
            Ok(measured)
        };
        match load {
            CaseLoad::Text(conflicts, extra) => {
                // To create a table, the generator would read system tables that the base build may not have.
                cluster.create_kv_table("dunlin.text_load", conflicts)?;
                let options =
                    format!("--mix {mix} {options} --table dunlin.text_load --keep --keys 20000 {extra}");
                let load = RunningLoad::start(&mut generator(&self.new[0], &cluster.hosts(3), &options))?;
                let ((), micros) = system::cpu_time(&cluster.pids(), || {
                    sleep(self.seconds.into());
                    Ok(())
                })?;
                let result = load.finish()?;
                cluster.execute("DROP TABLE dunlin.text_load;")?;
                Ok((result, micros))
            }
            CaseLoad::Native(conflicts) => measure_native(KeyValueTable::create(cluster.ip(1), conflicts)?),
            CaseLoad::LargeValues => measure_native(KeyValueTable::create_large(cluster.ip(1), clients)?),
        }
    }
}

/// Returns the bytes in SSTables for a key with an incompressible value of 100 bytes, in each conflict mode.
fn bytes_per_row(bin: &Path, work: &Path) -> Result<[f64; 2]> {
    const ROWS: usize = 50_000;
    let cluster = BenchCluster::start(bin, work, 3)?;
    let csv = cluster.dir.join("rows.csv");
    data::write_csv(&csv, 0..ROWS, 100)?;
    let mut bytes = [0.0; 2];
    for (mode, bytes) in CONFLICT_MODES.iter().zip(&mut bytes) {
        let before = cluster.metric(1, "dunlin_sstable_bytes ")?;
        cluster.create_kv_table(&format!("dunlin.{mode}"), mode)?;
        cluster.execute(&format!("CONSISTENCY ALL;\nCOPY dunlin.{mode} FROM '{}';", csv.display()))?;
        cluster.nodetool(1, "flush").read()?;
        *bytes = (cluster.metric(1, "dunlin_sstable_bytes ")? - before) / ROWS as f64;
    }
    cluster.remove()?;
    Ok(bytes)
}

fn print_table(rows: &[CompareRow], build: usize) {
    let columns = "workload | base/s | new/s | new ÷ base | CPU per request (µs): base | new";
    println!("{}", table_header(columns));
    for CompareRow { case: (mix, clients, _, description), builds } in rows {
        let (base, new) = (&builds[0], &builds[build]);
        println!(
            "| {mix}, {clients} client{}{description} | {:.0} | {:.0} | {} | {:.0} | {:.0} |",
            if *clients == 1 { "" } else { "s" },
            base.rate.median(),
            new.rate.median(),
            new.rate.ratio_to(&base.rate),
            base.cpu.median(),
            new.cpu.median(),
        );
    }
    let all_rates = |build: usize| rows.iter().flat_map(|row| row.builds[build].rate.0.clone()).collect();
    let (mean, error) = Measurements::mean_ratio(&all_rates(build), &all_rates(0));
    println!("\nall workloads, geometric mean and its standard error: {mean:.3} ± {error:.3}");
    if let [siblings, last_write_wins, ..] = rows
        && siblings.case == CASES[0]
    {
        let ratio = siblings.builds[build].rate.ratio_to(&last_write_wins.builds[build].rate);
        println!("\nsiblings ÷ last_write_wins: {ratio}");
    }
}
