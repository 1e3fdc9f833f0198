//! Topology changes under load.

use crate::cluster::BenchCluster;
use crate::data::load_csv;
use crate::load::{LoadWindow, RunningLoad, unix_ms};
use crate::stats::table_header;
use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use xtask::build;
use xtask::process::{RunCommand, sleep, timed};

/// Number of keys that each background load adds to the table.
const LOAD_KEYS: usize = 5000;

/// Measure topology changes under load: replication factor 1 to 3, joins, a replacement, decommissions
///
/// The load is half reads and half writes in the same table. All values are verified after each change. Fails if a
/// request failed or a value differs.
#[derive(clap::Args)]
pub struct ChangesBench {
    /// Size of the data set in MiB, in values of 1 KiB
    #[arg(long, default_value_t = 1000)]
    mib: usize,
    /// Requests per second
    #[arg(long, default_value_t = 2000)]
    rate: u32,
    /// Seconds of load before each change
    #[arg(long, default_value_t = 6.0)]
    before: f64,
    /// Number of nodes that join the first three at once, and later leave at once
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    nodes: u8,
    /// Start with all nodes, and measure only the decommissioning
    #[arg(long)]
    leave_only: bool,
}

/// The state of one run.
struct ChangesRun<'a> {
    options: &'a ChangesBench,
    cluster: BenchCluster,
    csv: PathBuf,
    records: usize,
    errors: Vec<String>,
}

impl ChangesBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let size = self.size();
        let cluster = BenchCluster::start(&build::release()?, work, if self.leave_only { size } else { 3 })?;
        // Data sets that one node of the larger cluster holds.
        let share = 3.0 / size as f64;
        if !self.leave_only {
            set_replication_factor(&cluster, 1)?;
        }
        cluster.nodetool(1, "wait").read()?;
        let (csv, records) = (work.join("rows.csv"), self.mib * 1024);
        load_csv(&cluster, &csv, 0..records, 1024)?;
        let mut run = ChangesRun { options: self, cluster, csv, records, errors: Vec::new() };
        let title = format!("{} MiB, {} requests/s", self.mib, self.rate);
        let columns = format!(
            "{title} | seconds | records moved ÷ minimum | p99 before (ms) | p99 ÷ before | {}",
            LoadWindow::HEADERS
        );
        println!("{}", table_header(&columns));
        if !self.leave_only {
            run.measure("replication factor 1 to 3", 2.0, |cluster| set_replication_factor(cluster, 3))?;
            run.measure(&format!("3 to {size} nodes"), share * f64::from(self.nodes), |cluster| {
                (4..=size).try_for_each(|node| cluster.add_node(node, ""))?;
                cluster.wait_for_members(1, size)
            })?;
            run.cluster.stop_node(size, Signal::KILL)?;
            run.cluster.wait_for_members(1, size - 1)?;
            run.measure(&format!("one of {size} nodes replaced"), share, |cluster| {
                cluster.add_node(size + 1, &format!("--replace n{size}"))?;
                cluster.wait_for_members(1, size)
            })?;
        }
        run.measure(&format!("{size} to 3 nodes"), share * f64::from(self.nodes), |cluster| {
            for node in (4..size).chain([if self.leave_only { size } else { size + 1 }]) {
                cluster.nodetool(node, "decommission --no-wait").read()?;
            }
            cluster.wait_for_members(1, 3)
        })?;
        println!("\nAll values were intact after each change.");
        ensure!(run.errors.is_empty(), "requests failed: {}", run.errors.join("; "));
        Ok(())
    }

    /// Returns the size of the cluster after the joins.
    fn size(&self) -> usize {
        3 + usize::from(self.nodes)
    }
}

impl ChangesRun<'_> {
    /// Measures a change that has to move at least `copies` times the data set.
    fn measure(
        &mut self,
        name: &str,
        copies: f64,
        change: impl FnOnce(&mut BenchCluster) -> Result<()>,
    ) -> Result<()> {
        let options =
            format!("--table dunlin.kv --rate {} --keys {LOAD_KEYS} --value-size 1024", self.options.rate);
        let mut load = RunningLoad::continuous(&self.cluster.bin, &self.cluster.hosts(3), &options)?;
        self.records += LOAD_KEYS;
        sleep(self.options.before);
        let p99_before = load.since(0.0)?.median_p99_ms;
        let (moved_before, start) = (self.records_moved(), unix_ms());
        let seconds = timed(|| {
            change(&mut self.cluster)?;
            self.cluster.nodetool(1, "wait").read()
        })?;
        let during = load.since(start)?;
        let slowdown = during.median_p99_ms / p99_before;
        let moved = (self.records_moved() - moved_before) / self.records as f64 / copies;
        println!(
            "| {name} | {seconds:.1} | {moved:.2} | {p99_before:.1} | {slowdown:.1} | {} |",
            during.cells()
        );
        self.errors.extend(load.errors()?);
        drop(load);
        self.cluster.dunlin(1, "verify").arg(&self.csv).read().map(drop)
    }

    /// Estimates the records that repair and streaming have moved, from their bytes. Nodes that are not running count as zero.
    fn records_moved(&self) -> f64 {
        (1..=self.options.size() + 1)
            .filter_map(|node| self.cluster.metric(node, "dunlin_repair_bytes_total").ok())
            .sum::<f64>()
            / 1024.0
    }
}

fn set_replication_factor(cluster: &BenchCluster, factor: u32) -> Result<()> {
    let replication = format!("{{'class': 'SimpleStrategy', 'replication_factor': {factor}}}");
    cluster.execute(&format!("ALTER KEYSPACE dunlin WITH replication = {replication}")).map(drop)
}
