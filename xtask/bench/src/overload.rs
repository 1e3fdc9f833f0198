//! Behaviour under ten times the cluster's capacity.

use crate::cluster::BenchCluster;
use crate::load::{LoadResult, generator};
use crate::stats::{Measurements, table_header};
use crate::system::resident_mib;
use anyhow::Result;
use std::path::Path;
use std::process::Stdio;
use xtask::build;

/// Measure throughput, latency, rejections and memory under ten times the cluster's capacity
///
/// Measures the capacity in a closed loop, offers ten times that rate in an open loop, and measures the capacity again.
/// Latency counts from when a request was sent, so it excludes time spent waiting in the load generator.
#[derive(clap::Args)]
pub struct OverloadBench {
    /// Duration of each measurement
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Number of connections in the open loop, each with up to 8 requests in flight
    #[arg(long, default_value_t = 600)]
    connections: u32,
    /// Number of keys
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
}

impl OverloadBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let cluster = BenchCluster::start(&build::release()?, work, 3)?;
        let load = |options: String| {
            let options = format!("{options} --seconds {} --keys {}", self.seconds, self.keys);
            generator(&cluster.bin, &cluster.hosts(3), &options)
        };
        let capacity = |mix| LoadResult::measure(&mut load(format!("--mix {mix} --clients 64")));
        let columns =
            "load | completed/s | p50 (ms) | p99 (ms) | rejected/s (OVERLOADED) | largest RSS (MiB)";
        println!("{}", table_header(columns));
        for mix in ["put", "get"] {
            let before = capacity(mix)?;
            print_row(&cluster, &format!("{mix}: capacity with 64 clients"), &before)?;
            let (rate, connections) = ((10.0 * before.rate).round(), self.connections);
            let mut overload =
                load(format!("--mix {mix} --clients {connections} --pipeline 8 --rate {rate}"));
            // The exit status is ignored, because requests are expected to fail.
            let output = overload.stderr(Stdio::inherit()).output()?.stdout;
            let during = LoadResult::parse(&String::from_utf8(output)?)?;
            print_row(&cluster, &format!("{mix}: {rate}/s offered on {connections} connections"), &during)?;
            print_row(&cluster, &format!("{mix}: capacity afterwards"), &capacity(mix)?)?;
        }
        println!("\nNodes marked down afterwards: {}.", 3 - cluster.members_up(1));
        Ok(())
    }
}

fn print_row(cluster: &BenchCluster, name: &str, result: &LoadResult) -> Result<()> {
    let memory = cluster.pids().into_iter().map(resident_mib).collect::<Result<Measurements>>()?.max();
    let (p50, p99) = (result.latency_ms("served", "p50")?, result.latency_ms("served", "p99")?);
    let rejected = result.errors("OVERLOADED") / result.seconds;
    println!("| {name} | {:.0} | {p50:.1} | {p99:.1} | {rejected:.0} | {memory:.0} |", result.rate);
    Ok(())
}
