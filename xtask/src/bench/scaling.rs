//! Throughput by number of workers.

use super::stats::{Measurements, table_header, thousands};
use super::system::thread_cpu_times;
use crate::build;
use crate::cluster::BenchCluster;
use crate::load::{LoadResult, generator, number};
use crate::process::{RunCommand, command};
use anyhow::Result;
use rustix::process::Signal;
use serde_json::Value;
use std::path::Path;

/// The workloads, as `examples/scaling.rs` of `dunlin-cli` names them.
const WORKLOADS: [&str; 2] = ["get", "put"];
const WORKERS_VARIABLE: &str = "DUNLIN_NODE__WORKERS";
/// Number of workers for the measurement over TCP, whatever the number of cores.
const SPREAD_WORKERS: &str = "8";

/// Measure how the throughput of one node grows with its workers
///
/// The load is generated inside the node's process, on each worker, so that no core goes to a load generator. It covers
/// parsing, coordination and storage, but no sockets or internode calls. A second measurement, over TCP with 8 workers,
/// shows the share of the node's CPU time that its busiest thread takes.
#[derive(clap::Args)]
pub struct ScalingBench {
    /// Numbers of workers; the first is the base of the ratios [default: powers of two up to the number of cores]
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..=32))]
    workers: Vec<u16>,
    /// Number of rounds; medians are reported
    #[arg(long, default_value_t = 5)]
    runs: u32,
    /// Duration of each measurement
    #[arg(long, default_value_t = 3)]
    seconds: u32,
}

/// The measurements of one workload with one number of workers.
#[derive(Clone, Default)]
struct ScalingStats {
    rate: Measurements,
    /// CPU time of the process per request, in microseconds.
    cpu: Measurements,
    /// Share of that time, in percent, for which a request holds locks that all workers take.
    locked: Measurements,
}

impl ScalingBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let bin = build::release_of("--bin dunlin --bin nodetool --example scaling")?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let counts = match self.workers.is_empty() {
            true => (0..=5).map(|power| 1 << power).filter(|&count| usize::from(count) <= cores).collect(),
            false => self.workers.clone(),
        };
        let mut stats = WORKLOADS.map(|_| vec![ScalingStats::default(); counts.len()]);
        for round in 1..=self.runs {
            eprintln!("round {round} of {}", self.runs);
            for (index, &workers) in counts.iter().enumerate() {
                let report = self.run_in_process(&bin, work, workers)?;
                for (workload, stats) in WORKLOADS.iter().zip(&mut stats) {
                    let figure = |name| number(&report, &format!("/{workload}/{name}"));
                    stats[index].rate.push(figure("requests_per_second")?);
                    stats[index].cpu.push(figure("cpu_us")?);
                    stats[index].locked.push(100.0 * figure("locked_us")? / figure("cpu_us")?);
                }
            }
        }
        let columns = "workload | workers | requests/s | ÷ base | CPU per request (µs) | ÷ base | \
                       share under locks that all workers take";
        println!("{}", table_header(columns));
        for (workload, stats) in WORKLOADS.iter().zip(&stats) {
            for (workers, ScalingStats { rate, cpu, locked }) in counts.iter().zip(stats) {
                let rates = format!("{} | {}", thousands(rate.median()), rate.ratio_to(&stats[0].rate));
                let times = format!("{:.2} | {}", cpu.median(), cpu.ratio_to(&stats[0].cpu));
                println!("| {workload} | {workers} | {rates} | {times} | {:.1} % |", locked.median());
            }
        }
        self.print_spread(&bin, work)
    }

    /// Creates a node, runs it inside the load generator, and returns that program's report.
    fn run_in_process(&self, bin: &Path, work: &Path, workers: u16) -> Result<Value> {
        let mut cluster = BenchCluster::start(bin, work, 1)?;
        cluster.stop_node(1, Signal::TERM)?;
        let report = command(bin.join("examples/scaling"), &self.seconds.to_string())
            .arg(cluster.node_dir(1).join("dunlin.toml"))
            .env(WORKERS_VARIABLE, workers.to_string())
            .read_json()?;
        cluster.remove()?;
        Ok(report)
    }

    fn print_spread(&self, bin: &Path, work: &Path) -> Result<()> {
        let columns =
            format!("{SPREAD_WORKERS} workers, 16 connections a node | busiest thread's share of CPU time");
        println!("\n{}", table_header(&columns));
        for nodes in [1, 3] {
            let cluster =
                BenchCluster::start_with_env(bin, work, nodes, &[(WORKERS_VARIABLE, SPREAD_WORKERS)])?;
            let pid = cluster.pids()[0];
            for workload in WORKLOADS {
                let options = format!(
                    "--mix {workload} --clients {} --pipeline 16 --keys 20000 --seconds {}",
                    16 * nodes,
                    self.seconds
                );
                let before = thread_cpu_times(pid)?;
                LoadResult::measure(&mut generator(bin, &cluster.hosts(nodes), &options))?;
                let used: Measurements = thread_cpu_times(pid)?
                    .into_iter()
                    .map(|(thread, micros)| micros - before.get(&thread).unwrap_or(&0.0))
                    .collect();
                let share = 100.0 * used.max() / used.0.iter().sum::<f64>();
                println!("| {workload}, {nodes} node{} | {share:.0} % |", if nodes == 1 { "" } else { "s" });
            }
            cluster.remove()?;
        }
        Ok(())
    }
}
