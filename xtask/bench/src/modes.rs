//! The two conflict modes side by side, start-up time and `nodetool status`.

use crate::cluster::BenchCluster;
use crate::load::{LoadResult, generator};
use crate::stats::{Measurements, table_header};
use anyhow::Result;
use std::path::Path;
use std::time::Instant;
use xtask::build;
use xtask::process::{RunCommand, timed};

/// Compare siblings and last_write_wins tables under reads, writes and a mix; time start-up and `nodetool status`
#[derive(clap::Args)]
pub struct ClusterBench {
    /// Duration of each measurement
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Number of measurements; medians are reported
    #[arg(long, default_value_t = 3)]
    runs: u32,
    /// Number of keys
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
}

impl ClusterBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let bin = build::release()?;
        let (mut startup, mut status) = (Measurements::default(), Measurements::default());
        for _ in 0..self.runs {
            let start = Instant::now();
            let cluster = BenchCluster::start(&bin, work, 3)?;
            startup.push(start.elapsed().as_secs_f64() * 1000.0);
            status.push(timed(|| cluster.nodetool(1, "status").read())? * 1000.0);
            cluster.remove()?;
        }
        println!("{}", table_header(&format!("measurement | median of {}", self.runs)));
        println!("| start of a new three-node cluster until `ready` | {:.0} ms |", startup.median());
        println!("| `nodetool status` | {:.1} ms |", status.median());

        let cluster = BenchCluster::start(&bin, work, 3)?;
        cluster.create_kv_table("lww", "last_write_wins")?;
        for clients in [64, 256] {
            self.compare_modes(&cluster, clients, "put", "put")?;
            self.compare_modes(&cluster, clients, "get", "get")?;
            self.compare_modes(&cluster, clients, "a", "half reads, half writes (write latency)")?;
        }
        Ok(())
    }

    fn compare_modes(&self, cluster: &BenchCluster, clients: u32, mix: &str, name: &str) -> Result<()> {
        let histogram = if mix == "get" { "reads" } else { "writes" };
        let options =
            format!("--clients {clients} --mix {mix} --seconds {} --keys {}", self.seconds, self.keys);
        let mut results: [[Measurements; 3]; 2] = Default::default();
        // The modes alternate, so that other activity on the machine affects both.
        for seed in 1..=self.runs {
            for (table, [rate, p50, p99]) in ["kv", "lww"].iter().zip(&mut results) {
                let options = format!("{options} --table dunlin.{table} --seed {seed}");
                let result = LoadResult::measure(&mut generator(&cluster.bin, &cluster.hosts(3), &options))?;
                rate.push(result.rate);
                p50.push(result.latency_ms(histogram, "p50")?);
                p99.push(result.latency_ms(histogram, "p99")?);
            }
        }
        let medians = results.map(|mode| mode.map(|values| values.median()));
        for (mode, [rate, p50, p99]) in ["siblings", "last_write_wins"].iter().zip(medians) {
            println!("| {name}, {mode}, {clients} clients | {rate:.0}/s, p50 {p50:.2} ms, p99 {p99:.2} ms |");
        }
        println!("| siblings ÷ last_write_wins | {:.2} |", medians[0][0] / medians[1][0]);
        Ok(())
    }
}
