//! `WATCH`: the cost of idle watchers, the latency, and the throughput.

use crate::cluster::BenchCluster;
use crate::load::{LoadResult, RunningLoad, generator};
use crate::stats::{Measurements, table_header};
use crate::system::cpu_time;
use crate::watcher::{BenchConnection, BenchWatcher};
use anyhow::{Context, Result, anyhow, ensure};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use xtask::build;
use xtask::process::{absolute, timed};

/// Pause before each write whose latency is measured.
const WRITE_PAUSE: Duration = Duration::from_millis(20);
/// `WAIT` of a watcher under load, which is also how late it may notice that the load has ended.
const SHORT_WAIT: Duration = Duration::from_millis(20);

/// Measure WATCH: idle watchers, latency, and a watcher under load
///
/// Three nodes at QUORUM. The writes go to random new keys, so no change is coalesced, and a watcher that keeps up has
/// the rate of the writes. A watcher's rate counts distinct rows, until it has caught up. Takes about two minutes.
#[derive(clap::Args)]
pub struct WatchBench {
    /// Number of rounds under load
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Duration of each load
    #[arg(long, default_value_t = 2)]
    seconds: u32,
    /// Number of writes whose latency is measured, for each node of the watcher; 0 skips this part
    #[arg(long, default_value_t = 200)]
    writes: usize,
    /// Number of idle watchers, each of its own partition; 0 skips this part
    #[arg(long, default_value_t = 1000)]
    watchers: u32,
    /// WAIT of the idle watchers in seconds, and the duration of their measurement. The default is the text protocol's
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..60))]
    wait: u64,
    /// Directory with the binaries [default: a release build]
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    bin: Option<PathBuf>,
}

/// The results of one watcher, by round.
#[derive(Default)]
struct WatcherRates {
    puts: Measurements,
    rows: Measurements,
    deliveries_per_change: Measurements,
}

impl WatcherRates {
    /// Records what a watcher received in `seconds`, and checks it against the number of writes.
    fn record(&mut self, watcher: &mut BenchWatcher, seconds: f64, writes: f64) -> Result<()> {
        let (deliveries, keys) = watcher.take_rows();
        let rows = keys.len() as f64;
        // The number of writes is derived from a rounded rate.
        ensure!(rows >= writes * 0.99, "the watcher received {rows} rows for {writes:.0} writes");
        self.rows.push(rows / seconds);
        self.deliveries_per_change.push(deliveries as f64 / rows);
        Ok(())
    }
}

impl WatchBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let bin = self.bin.clone().map_or_else(build::release, Ok)?;
        let cluster =
            BenchCluster::start_with_env(&bin, work, 3, &[("DUNLIN_STORAGE__AUTO_SNAPSHOT", "false")])?;
        if self.watchers > 0 {
            self.idle(&cluster)?;
        }
        if self.writes > 0 {
            let columns = "delay (ms) | from the acknowledgement: p50 | p99 | from the request: p50 | p99";
            println!("{}", table_header(columns));
            print_delays(|node| self.delays(&cluster, node))?;
        }
        if self.runs > 0 {
            self.throughput(&cluster)?;
        }
        cluster.remove()
    }

    /// Measures the nodes' CPU time over one `WAIT`, in which every watcher polls once.
    fn idle(&self, cluster: &BenchCluster) -> Result<()> {
        recreate_table(cluster)?;
        let wait = Duration::from_secs(self.wait);
        let percent_of_core = |(seconds, micros): (f64, f64)| micros / seconds / 1e4;
        let unwatched = cpu_time(&cluster.pids(), || {
            std::thread::sleep(wait / 3);
            Ok(wait.as_secs_f64() / 3.0)
        })?;
        let start =
            |(key, node)| BenchWatcher::start(&cluster.ip(node), &format!("watched WHERE key = '{key}'"));
        let mut watchers = (0..self.watchers).zip((1..=3).cycle()).map(start).collect::<Result<Vec<_>>>()?;
        // The first polls spread the watchers over one `WAIT`. The second ones end in the measurement.
        for (watcher, number) in watchers.iter_mut().zip(1..) {
            watcher.send_poll(Duration::from_secs(1) + wait * number / self.watchers)?;
        }
        let poll_again =
            |watcher: &mut BenchWatcher| watcher.receive_page().and_then(|_| watcher.send_poll(wait));
        watchers.iter_mut().try_for_each(poll_again)?;
        let watched = cpu_time(&cluster.pids(), || timed(|| watchers.iter_mut().try_for_each(poll_again)))?;
        let [without, with] = [unwatched, watched].map(percent_of_core);
        println!(
            "{}",
            table_header("idle watchers | WAIT | CPU of all nodes (% of a core) | without them | difference")
        );
        println!("| {} | {wait:?} | {with:.1} | {without:.1} | {:.1} |\n", self.watchers, with - without);
        Ok(())
    }

    /// Writes through each node in turn. Returns the milliseconds until a watcher at `node` has each row, from the
    /// write's acknowledgement (0 if the row came first) and from its request.
    fn delays(&self, cluster: &BenchCluster, node: usize) -> Result<Vec<[f64; 2]>> {
        recreate_table(cluster)?;
        let (mut watcher, count) = (BenchWatcher::start(&cluster.ip(node), "watched")?, self.writes);
        let follow = move || {
            let (mut arrivals, mut progress) = (BTreeMap::new(), Instant::now());
            while arrivals.len() < count && progress.elapsed() < Duration::from_secs(30) {
                watcher.poll(Duration::from_secs(10))?;
                let now = Instant::now();
                for key in watcher.take_rows().1 {
                    progress = *arrivals.entry(key).or_insert(now);
                }
            }
            anyhow::Ok(arrivals)
        };
        let follower = std::thread::Builder::new().name("watcher".to_owned()).spawn(follow)?;
        let mut writers =
            (1..=3).map(|node| BenchConnection::open(&cluster.ip(node))).collect::<Result<Vec<_>>>()?;
        let (value, mut writes) = ("v".repeat(100), Vec::new());
        for key in 0..count {
            std::thread::sleep(WRITE_PAUSE);
            let requested = Instant::now();
            writers[key % 3]
                .execute(&format!("INSERT INTO watched (key, value) VALUES ('{key}', '{value}')"))?;
            writes.push((key.to_string(), [Instant::now(), requested]));
        }
        let arrivals = follower.join().map_err(|_| anyhow!("the watcher panicked"))??;
        let delays = writes.iter().map(|(key, starts)| {
            let arrival = arrivals.get(key).with_context(|| format!("row {key} was not delivered"))?;
            Ok(starts.map(|start| arrival.saturating_duration_since(start).as_secs_f64() * 1000.0))
        });
        delays.collect()
    }

    fn throughput(&self, cluster: &BenchCluster) -> Result<()> {
        let load = |options: &str| {
            generator(
                &cluster.bin,
                &cluster.hosts(3),
                &format!("--clients 96 --seconds {} {options}", self.seconds),
            )
        };
        let put =
            |seed: u8| load(&format!("--mix put --table watched --keep --keys 1000000000 --seed {seed}"));
        let watch = || BenchWatcher::start(&cluster.ip(1), "watched");
        let [mut gets, mut puts]: [Measurements; 2] = Default::default();
        let [mut current, mut stalled, mut behind]: [WatcherRates; 3] = Default::default();
        for _ in 0..self.runs {
            gets.push(
                LoadResult::measure(&mut load("--mix get --keys 20000 --conflicts last_write_wins"))?.rate,
            );
            recreate_table(cluster)?;
            puts.push(LoadResult::measure(&mut put(1))?.rate);

            recreate_table(cluster)?;
            follow_load(watch()?, &mut put(1), 0.0, &mut current)?;

            recreate_table(cluster)?;
            let (mut first, second) = (watch()?, watch()?);
            first.send_poll(Duration::from_secs(10))?;
            let backlog = LoadResult::measure(&mut put(1))?;
            stalled.puts.push(backlog.rate);
            let seconds = timed(|| first.receive_page().and_then(|_| first.catch_up()))?;
            stalled.record(&mut first, seconds, backlog.requests())?;

            follow_load(second, &mut put(2), backlog.requests(), &mut behind)?;
        }
        println!("\nWithout a watcher: {:.0} gets/s, {:.0} puts/s.\n", gets.median(), puts.median());
        println!(
            "{}",
            table_header("watcher | puts/s | ÷ unwatched | rows/s | ÷ get | deliveries per change")
        );
        for (name, rates) in [
            ("follows the writes", current),
            ("stalls during the writes, then catches up", stalled),
            ("starts with a backlog, beside more writes", behind),
        ] {
            let written = format!("{:.0} | {}", rates.puts.median(), rates.puts.ratio_to(&puts));
            let delivered = format!("{:.0} | {}", rates.rows.median(), rates.rows.ratio_to(&gets));
            println!("| {name} | {written} | {delivered} | {:.2} |", rates.deliveries_per_change.median());
        }
        Ok(())
    }
}

fn recreate_table(cluster: &BenchCluster) -> Result<()> {
    cluster.execute("DROP TABLE IF EXISTS watched;")?;
    cluster.create_kv_table("watched", "last_write_wins")
}

/// Polls while a load runs, and then until the watcher has caught up. It starts `backlog` writes behind.
fn follow_load(
    mut watcher: BenchWatcher,
    load: &mut Command,
    backlog: f64,
    rates: &mut WatcherRates,
) -> Result<()> {
    let mut load = RunningLoad::start(load)?;
    let seconds = timed(|| {
        while load.is_running() {
            watcher.poll(SHORT_WAIT)?;
        }
        watcher.catch_up()
    })?;
    let written = load.finish()?;
    rates.puts.push(written.rate);
    rates.record(&mut watcher, seconds, backlog + written.requests())
}

/// Measures with the watcher at each node, and prints the percentiles of all delays.
fn print_delays(measure: impl Fn(usize) -> Result<Vec<[f64; 2]>>) -> Result<()> {
    let delays = (1..=3).map(measure).collect::<Result<Vec<_>>>()?.concat();
    let cells = [0, 1].map(|start| {
        let delays: Measurements = delays.iter().map(|pair| pair[start]).collect();
        format!("{:.2} | {:.2}", delays.median(), delays.percentile(99))
    });
    println!("| one watcher | {} |", cells.join(" | "));
    Ok(())
}
