//! Throughput, CPU time and disk space of several builds or settings.

mod suite;
mod workload;

use crate::cluster::BenchCluster;
use crate::native_load::NativeLoad;
use crate::stats::{Measurements, table_header};
use crate::{data, system};
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use suite::{CONFLICT_MODES, Suite};
use workload::{Sample, Workload, fill_scanned_table};
use xtask::build;
use xtask::process::{RunCommand, absolute, command};

/// Compare the throughput, CPU time and latency of builds, settings, protocols or conflict modes
///
/// A machine's speed changes within a minute, so all clusters run at once and take turns for each workload. A ratio is
/// the median of the rounds' ratios, followed by their range. The last build generates the text protocol's load.
#[derive(clap::Args)]
pub struct CompareBench {
    /// Directories with the binaries of the builds; the first is the base [default: a release build]
    #[arg(value_name = "DIR", value_parser = absolute)]
    builds: Vec<PathBuf>,
    /// The workloads
    #[arg(long, value_enum, default_value_t = Suite::Requests)]
    suite: Suite,
    /// Measure only this operation; `context` is four puts with a causal context for each get
    #[arg(long, value_parser = ["put", "get", "increment", "context"])]
    only: Option<String>,
    /// Measure only this protocol
    #[arg(long, value_parser = ["text", "native"], conflicts_with = "suite")]
    protocol: Option<String>,
    /// Override a setting in all builds but the first, as in DUNLIN_AUDIT__CATEGORIES=write. To measure the cost of a
    /// setting, name the same build twice
    #[arg(long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Run each build with each of these numbers of workers. The load generator takes cores from the nodes, so the
    /// rates grow only while the machine has cores to spare
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=32))]
    workers: Vec<u32>,
    /// Number of nodes [default: that of the suite]
    #[arg(long)]
    nodes: Option<usize>,
    /// Number of rounds
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Duration of each measurement
    #[arg(long, default_value_t = 4)]
    seconds: u32,
    /// Number of rows for the full scan
    #[arg(long, default_value_t = 2_000_000)]
    rows: u64,
}

/// A build with its settings, and its results.
struct Variant {
    bin: PathBuf,
    /// Environment variables, as `NAME=VALUE`.
    env: Vec<String>,
    /// The sample of each workload, for each round.
    rounds: Vec<Vec<Sample>>,
}

impl Variant {
    /// Returns one figure of a workload from every round.
    fn figures(&self, workload: usize, figure: fn(&Sample) -> f64) -> Measurements {
        self.rounds.iter().map(|samples| figure(&samples[workload])).collect()
    }

    fn all_rates(&self) -> Measurements {
        self.rounds.iter().flatten().map(|sample| sample.rate).collect()
    }
}

impl CompareBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let workloads = self.workloads()?;
        let mut variants = self.variants()?;

        // Now, so that the compiler does not run at real-time priority and beside the clusters.
        if workloads.iter().any(|workload| workload.protocol() == "native") {
            NativeLoad::build()?;
        }
        // Where permitted, real-time priority keeps other processes from disturbing the measurements.
        command("chrt", &format!("-r -p 1 {}", std::process::id())).succeeds();

        let before = system::foreign_and_total_ticks()?;
        self.measure(&workloads, &mut variants, work)?;
        let after = system::foreign_and_total_ticks()?;
        let foreign = 100.0 * (after.0 - before.0) / (after.1 - before.1);
        println!("Other processes used {:.0} % of the CPU time.", foreign.max(0.0));

        for (index, variant) in variants.iter().enumerate() {
            println!("\n{} {}\n", variant.bin.display(), variant.env.join(" "));
            self.print_table(&workloads, variant, variants[..index].first());
            if self.suite == Suite::Requests {
                print_bytes_per_row(self.start(variant, work)?)?;
            }
        }
        Ok(())
    }

    fn nodes(&self) -> usize {
        self.nodes.unwrap_or(self.suite.nodes())
    }

    /// Returns whether the cluster has more nodes than replicas.
    fn has_large_cluster(&self) -> bool {
        self.nodes() > 3
    }

    fn workloads(&self) -> Result<Vec<Workload>> {
        let workers = self.workers.iter().copied().max().unwrap_or(1);
        let mut workloads = self.suite.workloads(self.rows, workers);
        workloads.retain(|workload| {
            self.only.as_ref().is_none_or(|only| only == workload.operation)
                && self.protocol.as_ref().is_none_or(|only| only == workload.protocol())
        });

        ensure!(!workloads.is_empty(), "no workload of the suite matches --only and --protocol");
        Ok(workloads)
    }

    /// Returns at least one variant. The first is the base.
    fn variants(&self) -> Result<Vec<Variant>> {
        ensure!(
            self.env.is_empty() || self.builds.len() > 1,
            "--env needs two builds, which may be the same"
        );
        let builds = if self.builds.is_empty() { vec![build::release()?] } else { self.builds.clone() };

        let mut variants = Vec::new();
        for (index, bin) in builds.iter().enumerate() {
            let variant = |workers: Option<&u32>| {
                let mut env = if index == 0 { Vec::new() } else { self.env.clone() };
                env.extend(workers.map(|count| format!("DUNLIN_NODE__WORKERS={count}")));
                Variant { bin: bin.clone(), env, rounds: Vec::new() }
            };
            match &self.workers[..] {
                [] => variants.push(variant(None)),
                counts => variants.extend(counts.iter().map(Some).map(variant)),
            }
        }
        Ok(variants)
    }

    /// Starts the suite's cluster for a variant, with the rows that it scans.
    fn start(&self, variant: &Variant, work: &Path) -> Result<BenchCluster> {
        let mut env = Vec::new();
        if self.has_large_cluster() {
            // Scheduled repairs would count as CPU time of the requests.
            env.push(("DUNLIN_REPAIR__INTERVAL_S", "0"));
        }
        for pair in &variant.env {
            env.push(pair.split_once('=').context("--env takes NAME=VALUE")?);
        }

        let cluster = BenchCluster::start_with_env(&variant.bin, work, self.nodes(), &env)?;
        match self.suite {
            Suite::SmallScan => fill_scanned_table(&cluster, 1)?,
            Suite::FullScan => fill_scanned_table(&cluster, self.rows)?,
            _ => {}
        }
        Ok(cluster)
    }

    /// Runs all rounds, each on new clusters. Large clusters are kept, because they are slow to start and fill.
    fn measure(&self, workloads: &[Workload], variants: &mut [Variant], work: &Path) -> Result<()> {
        let mut clusters = Vec::new();
        for round in 1..=self.runs {
            eprintln!("round {round} of {}", self.runs);
            if round == 1 || !self.has_large_cluster() {
                clusters.into_iter().try_for_each(BenchCluster::remove)?;
                clusters = variants.iter().map(|variant| self.start(variant, work)).collect::<Result<_>>()?;
            }
            if round == 1 && self.has_large_cluster() {
                // This fills the caches and opens the connections between the nodes.
                self.run_round(0, workloads, &clusters)?;
            }

            for (variant, samples) in variants.iter_mut().zip(self.run_round(round, workloads, &clusters)?) {
                variant.rounds.push(samples);
            }
        }
        clusters.into_iter().try_for_each(BenchCluster::remove)
    }

    /// Returns the sample of each workload, for each cluster.
    fn run_round(
        &self,
        round: usize,
        workloads: &[Workload],
        clusters: &[BenchCluster],
    ) -> Result<Vec<Vec<Sample>>> {
        let load_bin = &clusters[clusters.len() - 1].bin;
        let mut samples: Vec<_> = clusters.iter().map(|_| Vec::new()).collect();

        for workload in workloads {
            // The order rotates, so that no build is always first.
            for index in (0..clusters.len()).map(|turn| (turn + round) % clusters.len()) {
                samples[index].push(workload.measure(&clusters[index], load_bin, self.seconds)?);
            }
        }
        Ok(samples)
    }

    fn print_table(&self, workloads: &[Workload], variant: &Variant, base: Option<&Variant>) {
        let columns = "workload | requests/s | ÷ base | CPU per request (µs) | ÷ base | p99 (ms) | ÷ base | busiest thread's share";
        println!("{}", table_header(columns));

        for (index, workload) in workloads.iter().enumerate() {
            let cells = |figure| {
                let own = variant.figures(index, figure);
                let base = base.map(|base| base.figures(index, figure)).unwrap_or_default();
                let decimals = if own.median() < 100.0 { 2 } else { 0 };
                format!("{:.decimals$} | {}", own.median(), own.ratio_to(&base))
            };
            let rate = cells(|sample| sample.rate);
            let cpu = cells(|sample| sample.cpu);
            let p99 = cells(|sample| sample.p99_ms);
            let busiest = variant.figures(index, |sample| sample.busiest).median();
            println!("| {} | {rate} | {cpu} | {p99} | {busiest:.0} % |", workload.name());

            if self.suite.has_pairs() && index % 2 == 1 {
                let ratio =
                    |figure| variant.figures(index, figure).ratio_to(&variant.figures(index - 1, figure));
                println!(
                    "| second ÷ first | {} | | {} | | | | |",
                    ratio(|sample| sample.rate),
                    ratio(|sample| sample.cpu)
                );
            }
        }

        if let Some(base) = base {
            let (mean, error) = variant.all_rates().mean_ratio(&base.all_rates());
            println!("\nall workloads, geometric mean and its standard error: {mean:.3} ± {error:.3}");
        }
    }
}

/// Prints the bytes in SSTables for a key with an incompressible value of 100 bytes, in each conflict mode.
fn print_bytes_per_row(cluster: BenchCluster) -> Result<()> {
    const ROWS: usize = 50_000;
    let csv = cluster.dir.join("rows.csv");
    data::write_csv(&csv, 0..ROWS, 100)?;

    println!("\n{}", table_header("conflict mode | bytes on disk per row"));
    for mode in CONFLICT_MODES {
        let before = cluster.metric(1, "dunlin_sstable_bytes ")?;
        cluster.create_kv_table(&format!("dunlin.{mode}"), mode)?;
        cluster.execute(&format!("CONSISTENCY ALL;\nCOPY dunlin.{mode} FROM '{}';", csv.display()))?;
        cluster.nodetool(1, "flush").read()?;

        let bytes = cluster.metric(1, "dunlin_sstable_bytes ")? - before;
        println!("| {mode} | {:.1} |", bytes / ROWS as f64);
    }
    cluster.remove()
}
