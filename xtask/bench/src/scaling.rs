//! Throughput by number of workers.

use crate::cluster::BenchCluster;
use crate::load::{LoadResult, generator};
use crate::stats::{Measurements, table_header, thousands};
use crate::system::thread_cpu_times;
use anyhow::Result;
use std::path::{Path, PathBuf};
use xtask::build;

/// The values of `--mix` that are measured.
const WORKLOADS: [&str; 2] = ["get", "put"];

/// Measure how the throughput of one node grows with its workers, and how evenly they share the work
///
/// The load generator takes cores from the node, so the rates show its scaling only while the machine has cores to
/// spare. The CPU time per request and the share of the busiest thread are meaningful on any machine.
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
    /// CPU time of the node per request, in microseconds.
    cpu: Measurements,
    /// Share of that time, in percent, that the busiest thread takes.
    busiest: Measurements,
}

impl ScalingBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let bin = build::release()?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let counts = match self.workers.is_empty() {
            true => (0..=5).map(|power| 1 << power).filter(|&count| usize::from(count) <= cores).collect(),
            false => self.workers.clone(),
        };
        let mut stats = WORKLOADS.map(|_| vec![ScalingStats::default(); counts.len()]);
        for round in 1..=self.runs {
            eprintln!("round {round} of {}", self.runs);
            for (index, &workers) in counts.iter().enumerate() {
                let setting = workers.to_string();
                let env = [("DUNLIN_NODE__WORKERS", setting.as_str())];
                let cluster = BenchCluster::start_with_env(&bin, work, 1, &env)?;
                for (workload, stats) in WORKLOADS.iter().zip(&mut stats) {
                    self.measure(&cluster, workload, workers, &mut stats[index])?;
                }
                cluster.remove()?;
            }
        }
        let columns = "workload | workers | requests/s | ÷ base | CPU per request (µs) | ÷ base | busiest thread's share";
        println!("{}", table_header(columns));
        for (workload, stats) in WORKLOADS.iter().zip(&stats) {
            for (workers, ScalingStats { rate, cpu, busiest }) in counts.iter().zip(stats) {
                let rates = format!("{} | {}", thousands(rate.median()), rate.ratio_to(&stats[0].rate));
                let times = format!("{:.2} | {}", cpu.median(), cpu.ratio_to(&stats[0].cpu));
                println!("| {workload} | {workers} | {rates} | {times} | {:.0} % |", busiest.median());
            }
        }
        Ok(())
    }

    fn measure(
        &self,
        cluster: &BenchCluster,
        mix: &str,
        workers: u16,
        stats: &mut ScalingStats,
    ) -> Result<()> {
        // Enough requests in flight on each worker to fill the time of an fsync.
        let clients = 16 * workers;
        let options =
            format!("--mix {mix} --clients {clients} --pipeline 32 --keys 20000 --seconds {}", self.seconds);
        let pid = cluster.pids()[0];
        let before = thread_cpu_times(pid)?;
        let result = LoadResult::measure(&mut generator(&cluster.bin, &cluster.hosts(1), &options))?;
        let since = |(thread, micros): (PathBuf, f64)| micros - before.get(&thread).unwrap_or(&0.0);
        let used: Measurements = thread_cpu_times(pid)?.into_iter().map(since).collect();
        let total: f64 = used.0.iter().sum();
        stats.rate.push(result.rate);
        stats.cpu.push(total / result.requests());
        stats.busiest.push(100.0 * used.max() / total);
        Ok(())
    }
}
