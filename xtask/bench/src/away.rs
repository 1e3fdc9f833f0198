//! Hinted handoff to a node that was down.

use crate::cluster::BenchCluster;
use crate::load::{RunningLoad, generator, number};
use crate::stats::table_header;
use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::path::Path;
use xtask::build;
use xtask::process::{RunCommand, sleep, timed};

/// Measure hinted handoff: kill one of three nodes under load, restart it later, and count the records that differ
///
/// Anti-entropy repair is off, so hints and read repair must restore the replica. The load is half reads and half
/// writes in an open loop. Fails if the replicas differ at the end.
#[derive(clap::Args)]
pub struct AwayBench {
    /// Seconds of load before the node is killed
    #[arg(long, default_value_t = 10.0)]
    before: f64,
    /// Seconds for which the node is down
    #[arg(long, default_value_t = 60.0)]
    away: f64,
    /// Seconds of load after the restart
    #[arg(long, default_value_t = 30.0)]
    after: f64,
    /// Requests per second
    #[arg(long, default_value_t = 2000)]
    rate: u32,
    /// Number of keys
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
}

impl AwayBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let AwayBench { before, away, after, rate, keys } = *self;
        let mut cluster =
            BenchCluster::start_with_env(&build::release()?, work, 3, &[("DUNLIN_REPAIR__INTERVAL_S", "0")])?;
        // The table and its keys are kept, because they are compared afterwards.
        let options = format!(
            "--table dunlin.kv --keep --mix a --clients 32 --pipeline 8 --rate {rate} --keys {keys} --seconds {}",
            before + away + after
        );
        let mut load = RunningLoad::start(&mut generator(&cluster.bin, &cluster.hosts(2), &options))?;
        sleep(before);
        cluster.stop_node(3, Signal::KILL)?;
        sleep(away);
        ensure!(load.is_running(), "the load ended before the node was restarted");
        let (stored, bytes) = (sum_hints(&cluster, "count")?, sum_hints(&cluster, "bytes")?);
        let marked_up = timed(|| {
            cluster.start_node(3, "")?;
            (1..=2).try_for_each(|node| cluster.wait_for_members(node, 3))
        })?;
        let handoff = timed(|| wait_for_hints(&cluster))?;
        let under_load = if load.is_running() { "under load" } else { "after the load had ended" };
        load.finish()?;
        wait_for_hints(&cluster)?;
        let (delivered, dropped) = (sum_hints(&cluster, "delivered")?, sum_hints(&cluster, "dropped")?);
        let repair = cluster.nodetool(3, "repair dunlin kv").read_json()?;
        let differing = number(&repair, "/records_sent")? + number(&repair, "/records_received")?;

        println!(
            "{}",
            table_header(&format!("one node down for {away} s at {rate} requests/s, {keys} keys | result"))
        );
        println!("| hints stored at the restart | {stored} ({:.0} KiB) |", bytes / 1024.0);
        println!("| from the restart until marked up | {marked_up:.1} s |");
        println!("| from then until these hints were delivered | {handoff:.1} s, {under_load} |");
        println!("| hints delivered in total; dropped | {delivered}; {dropped} |");
        println!("| records that differed at the end | {differing} |");
        ensure!(differing == 0.0, "the replicas differ");
        Ok(())
    }
}

/// Sums a field of `nodetool hints list` over all targets of nodes 1 and 2.
fn sum_hints(cluster: &BenchCluster, field: &str) -> Result<f64> {
    let mut sum = 0.0;
    for node in 1..=2 {
        let hints = cluster.nodetool(node, "hints list").read_json()?;
        for target in hints["targets"].as_array().into_iter().flatten() {
            sum += number(target, &format!("/{field}"))?;
        }
    }
    Ok(sum)
}

fn wait_for_hints(cluster: &BenchCluster) -> Result<()> {
    (1..=2).try_for_each(|node| cluster.nodetool(node, "hints wait --timeout 600").read().map(drop))
}
