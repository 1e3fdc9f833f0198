//! Reads and overwrites of data that is not in memory.

use crate::cluster::BenchCluster;
use crate::load::{LoadResult, LoadWindow, RunningLoad, generator, unix_ms};
use crate::stats::{table_header, thousands};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::Path;
use xtask::build;
use xtask::process::{RunCommand, command, require, sleep};

/// Number of requests in flight, for the node and for the device.
const IN_FLIGHT: usize = 64;
/// Settings that leave almost none of the data in memory.
const SETTINGS: &[(&str, &str)] =
    &[("DUNLIN_STORAGE__DIRECT_READS", "true"), ("DUNLIN_STORAGE__BLOCK_CACHE_SIZE", "16 MiB")];

/// Measure reads and overwrites of cold data on one node, as a share of the device's random reads (needs fio)
///
/// The node has a small block cache and bypasses the page cache. Its table keeps siblings, so an overwrite reads first.
/// The data is in the temporary directory: set TMPDIR to measure another volume.
#[derive(clap::Args)]
pub struct ColdBench {
    /// Number of keys, with values of 1,000 bytes
    #[arg(long, default_value_t = 500_000)]
    keys: u64,
    /// Duration of each measurement
    #[arg(long, default_value_t = 4)]
    seconds: u32,
}

impl ColdBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        require(&[("fio", "Debian package fio")])?;
        let ColdBench { keys, seconds } = *self;
        let device = device_reads_per_second(work, seconds)?;
        let cluster = BenchCluster::start_with_env(&build::release()?, work, 1, SETTINGS)?;
        let load = |options: &str| generator(&cluster.bin, &cluster.hosts(1), options);
        let cached = format!("--mix get --keys 1 --clients 1 --seconds {seconds}");
        let alone = LoadResult::measure(&mut load(&cached))?.latency_ms("reads", "p50")?;

        let cold = format!(
            "--table dunlin.kv --keep --keys {keys} --value-size 1000 --clients 4 --pipeline {}",
            IN_FLIGHT / 4
        );
        eprintln!("writing {keys} keys");
        let mut reads = RunningLoad::start(&mut load(&format!("{cold} --mix get --seconds 86400")))?;
        for subcommand in ["flush", "compact"] {
            cluster.nodetool(1, subcommand).read()?;
        }
        // The first second that is reported may have begun before the compaction ended.
        let start = unix_ms() + 1000.0;
        sleep(seconds.into());
        let LoadWindow { median_rate: read_rate, .. } = reads.since(start)?;
        let beside = LoadResult::measure(&mut load(&cached))?.latency_ms("reads", "p50")?;
        let errors = reads.errors()?;
        ensure!(errors.is_empty(), "requests failed: {}", errors.join("; "));
        drop(reads);
        let write_rate =
            LoadResult::measure(&mut load(&format!("{cold} --mix put --seconds {seconds}")))?.rate;

        println!("{}", table_header(&format!("{IN_FLIGHT} in flight | per second | ÷ device")));
        for (name, rate) in [("device, 4 KiB reads", device), ("gets", read_rate), ("overwrites", write_rate)]
        {
            println!("| {name} | {} | {:.2} |", thousands(rate), rate / device);
        }
        println!("\nMedian latency of a cached key: {alone:.2} ms alone, {beside:.2} ms beside the gets.");
        cluster.remove()
    }
}

/// Measures random direct reads of a file in `work`.
fn device_reads_per_second(work: &Path, seconds: u32) -> Result<f64> {
    let options = format!(
        "--name=device --size=256m --unlink=1 --rw=randread --bs=4k --direct=1 --ioengine=libaio \
         --iodepth={IN_FLIGHT} --time_based --runtime={seconds} --output-format=json"
    );
    let report = command("fio", &options).current_dir(work).read_json()?;
    report.pointer("/jobs/0/read/iops").and_then(Value::as_f64).context("fio reported no read rate")
}
