//! The native protocol compared with the text protocol.

use crate::cluster::BenchCluster;
use crate::load::generator;
use crate::native_load::KeyValueTable;
use crate::stats::{Measurements, table_header};
use crate::system::cpu_per_request;
use anyhow::Result;
use std::path::Path;
use xtask::build;

/// The operation, the number of connections, and the number of requests in flight on each.
const CASES: [(&str, u32, u32); 4] = [("put", 64, 1), ("get", 64, 1), ("put", 8, 16), ("get", 8, 16)];

/// Compare the throughput and CPU time of Cassandra's native protocol and the text protocol on the same table
///
/// The native load uses prepared statements of the Rust driver `scylla`. The protocols alternate.
#[derive(clap::Args)]
pub struct NativeBench {
    /// Number of measurements; medians are reported
    #[arg(long, default_value_t = 3)]
    runs: u32,
    /// Duration of each measurement
    #[arg(long, default_value_t = 4)]
    seconds: u32,
}

impl NativeBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let cluster = BenchCluster::start(&build::release()?, work, 3)?;
        let table = KeyValueTable::create(cluster.ip(1), "last_write_wins")?;
        // For each case and protocol: the rates, and the CPU times per request.
        let mut results: [[[Measurements; 2]; 2]; CASES.len()] = Default::default();
        for _ in 0..self.runs {
            for ((mix, clients, pipeline), protocols) in CASES.iter().zip(&mut results) {
                let seconds = format!("--seconds {}", self.seconds);
                let text = format!(
                    "{seconds} --table dunlin.load_last_write_wins --keys 20000 --mix {mix} --keep --clients {clients} \
                     --pipeline {pipeline}"
                );
                // The driver's connections are counted per node.
                let native = format!(
                    "{seconds} --clients {} --connections {}",
                    clients * pipeline,
                    clients.div_ceil(3)
                );
                let loads = [generator(&cluster.bin, &cluster.hosts(3), &text), table.command(mix, &native)];
                for (mut load, [rate, cpu]) in loads.into_iter().zip(protocols) {
                    let (result, micros) = cpu_per_request(&cluster.pids(), &mut load)?;
                    rate.push(result.rate);
                    cpu.push(micros);
                }
            }
        }
        let columns = "operation, connections, pipelined | text, requests/s | native | native ÷ text | \
                       CPU per request (µs): text | native";
        println!("{}", table_header(columns));
        for ((mix, clients, pipeline), protocols) in CASES.iter().zip(results) {
            let [[text, text_cpu], [native, native_cpu]] =
                protocols.map(|both| both.map(|values| values.median()));
            let rates = format!("{text:.0} | {native:.0} | {:.2}", native / text);
            println!("| {mix}, {clients}, {pipeline} | {rates} | {text_cpu:.0} | {native_cpu:.0} |");
        }
        Ok(())
    }
}
