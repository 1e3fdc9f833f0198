//! Repeated kills, pauses and restarts, and the speed and accuracy of the failure detector.

use crate::cluster::BenchCluster;
use crate::load::{LoadWindow, RunningLoad, unix_ms};
use crate::stats::{Measurements, table_header};
use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};
use xtask::process::{RunCommand, command, sleep, wait_until};

const NODES: usize = 5;
/// The node that fails; the others take the load.
const VICTIM: usize = NODES;
/// A field of the log line with which a node marks another node down.
const DOWN_FIELD: &str = " silent_s=";
/// A field of the log line with which a node marks another node up again.
const UP_FIELD: &str = " away_s=";

/// Options of the part `detection`, whose load is 200 requests per second through the healthy nodes.
#[derive(clap::Args)]
#[command(next_help_heading = "Options of `detection`")]
pub(super) struct DetectionBench {
    /// Number of kills, and of 6-second pauses
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Conflict mode of the table
    #[arg(long, default_value = "siblings", value_parser = ["siblings", "last_write_wins"])]
    conflicts: String,
    /// Instead, inject no failure for this many seconds, and fail if any node is marked down
    #[arg(long, value_name = "SECONDS", conflicts_with = "parts")]
    pub quiet_seconds: Option<u64>,
    /// Number of busy loops that compete for the CPU during --quiet-seconds
    #[arg(long, default_value_t = 4)]
    burners: u32,
}

impl DetectionBench {
    /// Runs the benchmark.
    pub(super) fn run(&self, bin: &Path, work: &Path) -> Result<()> {
        let mut cluster = BenchCluster::start(bin, work, NODES)?;
        if let Some(seconds) = self.quiet_seconds {
            return self.count_false_positives(&mut cluster, Duration::from_secs(seconds));
        }
        println!("{}", table_header(&format!("event | {}", LoadWindow::HEADERS)));
        let mut load = self.start_load(&cluster, VICTIM - 1)?;
        let start = unix_ms();
        let times = self.kill_and_restart(&mut cluster)?;
        println!("| kill -9 and restart, {} times | {} |", self.rounds, load.since(start)?.cells());

        let start = unix_ms();
        for _ in 0..self.rounds {
            cluster.signal(VICTIM, Signal::STOP)?;
            sleep(6.0);
            cluster.signal(VICTIM, Signal::CONT)?;
            wait_all_up(&cluster)?;
            sleep(2.0);
        }
        println!("| SIGSTOP and SIGCONT, {} times | {} |", self.rounds, load.since(start)?.cells());
        drop(load);

        let mut load = self.start_load(&cluster, 1)?;
        for node in 2..=NODES {
            cluster.stop_node(node, Signal::TERM)?;
            cluster.start_node(node, "")?;
            cluster.wait_ready(node)?;
            wait_all_up(&cluster)?;
        }
        println!("| rolling restart | {} |", load.since(0.0)?.cells());

        println!("\n{}", table_header("milliseconds | samples | min | median | max"));
        let names =
            ["from kill -9 until marked down", "from restart until marked up", "from restart until ready"];
        for (name, times) in names.iter().zip(times) {
            println!(
                "| {name} | {} | {:.0} | {:.0} | {:.0} |",
                times.0.len(),
                times.min(),
                times.median(),
                times.max()
            );
        }
        Ok(())
    }

    fn start_load(&self, cluster: &BenchCluster, last_node: usize) -> Result<RunningLoad> {
        let options = format!("--rate 200 --keys 1000 --conflicts {}", self.conflicts);
        RunningLoad::continuous(&cluster.bin, &cluster.hosts(last_node), &options)
    }

    /// Returns the milliseconds until each other node marked the victim down, marked it up, and until it was ready.
    fn kill_and_restart(&self, cluster: &mut BenchCluster) -> Result<[Measurements; 3]> {
        let [mut down, mut up, mut ready] = <[Measurements; 3]>::default();
        for _ in 0..self.rounds {
            sleep(2.0);
            let killed = unix_ms();
            cluster.stop_node(VICTIM, Signal::KILL)?;
            sleep(3.0);
            down.0.extend(delays_until_logged(cluster, DOWN_FIELD, killed)?);
            let restarted = unix_ms();
            cluster.start_node(VICTIM, "")?;
            cluster.wait_ready(VICTIM)?;
            ready.push(unix_ms() - restarted);
            up.0.extend(delays_until_logged(cluster, UP_FIELD, restarted)?);
            wait_all_up(cluster)?;
        }
        Ok([down, up, ready])
    }

    fn count_false_positives(&self, cluster: &mut BenchCluster, duration: Duration) -> Result<()> {
        let end = Instant::now() + duration;
        std::thread::scope(|scope| {
            for _ in 0..self.burners {
                scope.spawn(|| while Instant::now() < end {});
            }
            std::thread::sleep(duration);
        });
        let count = |node| Ok(log_times(cluster, node, DOWN_FIELD)?.len());
        let downs = (1..=NODES).map(count).sum::<Result<usize>>()?;
        let load_average = fs::read_to_string("/proc/loadavg")?;
        let load_average = load_average.split(' ').nth(2).unwrap_or_default();
        println!(
            "Marked down in {} s: {downs} times. 15-minute load average: {load_average}.",
            duration.as_secs()
        );
        ensure!(downs == 0, "a healthy node was marked down");
        // A count of zero means something only if a real failure is found in the logs.
        let killed = unix_ms();
        cluster.stop_node(VICTIM, Signal::KILL)?;
        delays_until_logged(cluster, DOWN_FIELD, killed).map(drop)
    }
}

fn wait_all_up(cluster: &BenchCluster) -> Result<()> {
    (1..VICTIM).try_for_each(|node| cluster.wait_for_members(node, NODES))
}

/// Waits until each node but the victim has logged `field` after `start`, and returns the delays in milliseconds.
fn delays_until_logged(cluster: &BenchCluster, field: &str, start: f64) -> Result<Vec<f64>> {
    let mut delays = Vec::new();
    for node in 1..VICTIM {
        wait_until(&format!("n{node} logs{field}"), || {
            ensure!(unix_ms() < start + 60_000.0, "n{node} logged no line with{field} within a minute");
            let time = log_times(cluster, node, field)?.into_iter().find(|&time| time > start);
            delays.extend(time.map(|time| time - start));
            Ok(time.is_some())
        })?;
    }
    Ok(delays)
}

/// Returns the times, in milliseconds since the Unix epoch, of a node's log lines that contain `field`.
fn log_times(cluster: &BenchCluster, node: usize, field: &str) -> Result<Vec<f64>> {
    let log = fs::read_to_string(cluster.node_dir(node).join("log"))?;
    let timestamps =
        log.lines().filter(|line| line.contains(field)).filter_map(|line| line.split(' ').next());
    timestamps.map(|timestamp| Ok(command("date", "+%s%3N -d").arg(timestamp).read()?.parse()?)).collect()
}
