//! The cost of repair after writes and after a restart.

use crate::cluster::BenchCluster;
use crate::data::load_csv;
use crate::load::RunningLoad;
use crate::stats::table_header;
use crate::system::{cpu_time, resident_mib};
use anyhow::Result;
use rustix::process::Signal;
use std::path::Path;
use xtask::build;
use xtask::process::{RunCommand, sleep};

/// The node that is restarted and runs the repairs.
const NODE: usize = 3;
/// Longer than the interval between checkpoints of the Merkle trees.
const CHECKPOINT_SECONDS: f64 = 12.0;

/// Measure the CPU time and memory of repair on three equal replicas: at first, after writes, and after restarts
///
/// Scheduled repair is off, so the first repair reads all data and the later ones show what a restart has kept.
#[derive(clap::Args)]
pub struct RestartBench {
    /// Number of rows, with values of 100 bytes
    #[arg(long, default_value_t = 2_000_000)]
    rows: usize,
}

impl RestartBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let settings = [("DUNLIN_REPAIR__INTERVAL_S", "0")];
        let mut cluster = BenchCluster::start_with_env(&build::release()?, work, 3, &settings)?;
        eprintln!("writing {} rows", self.rows);
        load_csv(&cluster, &work.join("rows.csv"), 0..self.rows, 100)?;
        let columns = "repair | CPU time of all nodes (s) | per row (µs) | records read | most memory added to a node (MiB)";
        println!("{}", table_header(columns));
        self.repair(&cluster, "first")?;
        // Rows that the first repair transferred are read again by the second.
        self.repair(&cluster, "second")?;
        self.rewrite(&cluster, work, "after 1 % was written again")?;
        let load = RunningLoad::continuous(
            &cluster.bin,
            &cluster.hosts(3),
            "--table dunlin.kv --rate 500 --keys 5000",
        )?;
        self.rewrite(&cluster, work, "the same beside 500 requests/s, including their CPU time")?;
        self.rewrite(&cluster, work, "the same again")?;
        drop(load);
        self.repair(&cluster, "after those requests")?;
        for (signal, name) in [(Signal::TERM, "after a clean restart"), (Signal::KILL, "after kill -9")] {
            sleep(CHECKPOINT_SECONDS);
            cluster.stop_node(NODE, signal)?;
            cluster.start_node(NODE, "")?;
            cluster.wait_ready(NODE)?;
            (1..=3).try_for_each(|node| cluster.wait_for_members(node, 3))?;
            self.repair(&cluster, name)?;
        }
        cluster.remove()
    }

    /// Writes every hundredth row again, and repairs.
    fn rewrite(&self, cluster: &BenchCluster, work: &Path, name: &str) -> Result<()> {
        load_csv(cluster, &work.join("rows.csv"), (0..self.rows).step_by(100), 100)?;
        self.repair(cluster, name)
    }

    fn repair(&self, cluster: &BenchCluster, name: &str) -> Result<()> {
        let pids = cluster.pids();
        let memory = || pids.iter().map(|&pid| resident_mib(pid)).collect::<Result<Vec<_>>>();
        let records_read = || {
            (1..=3).map(|node| cluster.metric(node, "dunlin_repair_records_read_total")).sum::<Result<f64>>()
        };
        let (before, read_before) = (memory()?, records_read()?);
        let (_, micros) = cpu_time(&pids, || cluster.nodetool(NODE, "repair").read())?;
        let added = memory()?.iter().zip(before).map(|(after, before)| after - before).fold(0.0, f64::max);
        let read = records_read()? - read_before;
        println!("| {name} | {:.2} | {:.3} | {read} | {added:.0} |", micros / 1e6, micros / self.rows as f64);
        Ok(())
    }
}
