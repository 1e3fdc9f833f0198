//! The filling of new replicas: beside the old one, while a member is down, and across a slow link.

use crate::cluster::BenchCluster;
use crate::data::{copy_seconds, load_csv, megabytes};
use crate::data_centers::{add_far, start_near};
use crate::link::SlowLink;
use crate::load::{RunningLoad, generator, unix_ms};
use crate::native_load::NativeLoad;
use crate::stats::table_header;
use crate::system::{cpu_time, disk_bytes};
use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::path::Path;
use std::time::{Duration, Instant};
use xtask::build;
use xtask::cassandra::CassandraCluster;
use xtask::process::{RunCommand, command, sleep, timed, wait_until};

const MIB: f64 = 1_048_576.0;
/// The replication of a keyspace before it is moved.
const NEAR: &str = "'class': 'NetworkTopologyStrategy', 'near': 1";
/// Number of nodes behind the slow link.
const FAR_NODES: usize = 3;
/// Number of members of the cluster that a node joins.
const MEMBERS: usize = 6;
/// Size of the values that cross the slow link, or that a joining node receives.
const VALUE_BYTES: u32 = 1000;

/// Measure how fast a second node receives a full replica: without clients, and beside one that reads
///
/// Half of each value is incompressible. Rates are in bytes of SSTables. Fails if a row of the new replica differs.
#[derive(clap::Args)]
pub struct GrowBench {
    /// Number of rows; a third of them beside the client
    #[arg(long, default_value_t = 10_000_000)]
    rows: u32,
    /// Size of each value
    #[arg(long, default_value_t = 200)]
    value_bytes: u32,
    /// Leave the SSTables of the source overlapping
    #[arg(long)]
    no_compact: bool,
    /// Also measure Cassandra's `nodetool rebuild`, unthrottled (needs Java 17 and Maven)
    #[arg(long)]
    cassandra: bool,
}

/// Measure the time that a node takes to join six members with three replicas: with all up, and with one down
///
/// Each join has a new cluster. Fails if a row is missing afterwards.
#[derive(clap::Args)]
pub struct JoinBench {
    /// Number of rows, with values of 1,000 bytes
    #[arg(long, default_value_t = 1_000_000)]
    rows: usize,
}

/// Measure a data centre of three nodes 50 ms away: filling it beside a client, and writes with and without loss
///
/// Half of each value is incompressible. Rates are in bytes of values. Needs root and nftables.
#[derive(clap::Args)]
pub struct WanBench {
    /// Number of rows, with values of 1,000 bytes
    #[arg(long, default_value_t = 1_000_000)]
    rows: u32,
    /// Rate of the link in each direction, in Mbit/s [default: no limit]
    #[arg(long)]
    mbit: Option<f64>,
    /// Duration of the writes
    #[arg(long, default_value_t = 15)]
    seconds: u32,
}

impl GrowBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let mut cluster = start_near(&build::release()?, work, 1, &[])?;
        add_far(&mut cluster, 1)?;
        println!("{}", table_header("measurement | result"));
        let mib = self.prepare(&cluster, "idle", self.rows)?;
        let (copy, pids) = (copy_seconds(&cluster, 1)?, cluster.pids());
        let written_before = disk_bytes(&pids, "write_bytes")?;
        let (seconds, micros) = cpu_time(&pids, || replicate(&cluster, "idle", 1))?;
        let written = (disk_bytes(&pids, "write_bytes")? - written_before) / MIB / mib;
        let (rate, per_gib) = (mib / seconds, |micros: f64| micros / 1e6 / mib * 1024.0);
        println!("| a new replica of {mib:.0} MiB | {rate:.1} MiB/s, {:.2} of `cp` |", copy / seconds);
        println!("| CPU seconds for a GiB; bytes written for each | {:.1}; {written:.2} |", per_gib(micros));
        let ((), micros) = cpu_time(&pids, || compare_replicas(&cluster, "idle", 1))?;
        println!("| CPU seconds for a GiB of the first repair afterwards | {:.1} |", per_gib(micros));

        let mib = self.prepare(&cluster, "busy", self.rows / 3)?;
        let (seconds, slowdown) = beside_reader(&cluster, || replicate(&cluster, "busy", 1))?;
        println!(
            "| beside a client: rate ÷ that without; p99 ÷ before | {:.2}; {slowdown:.1} |",
            mib / seconds / rate
        );
        compare_replicas(&cluster, "busy", 1)?;
        cluster.remove()?;
        if self.cassandra {
            let theirs = self.cassandra_rate(work)?;
            println!("| Cassandra; Dunlin ÷ Cassandra | {theirs:.1} MiB/s; {:.2} |", rate / theirs);
        }
        Ok(())
    }

    /// Fills a new keyspace on the near node, and returns the size of its SSTables in MiB.
    fn prepare(&self, cluster: &BenchCluster, keyspace: &str, rows: u32) -> Result<f64> {
        let before = cluster.metric(1, "dunlin_sstable_bytes")?;
        fill_near(cluster, keyspace, rows, self.value_bytes)?;
        if !self.no_compact {
            cluster.nodetool(1, "compact").arg(keyspace).read()?;
        }
        command("sync", "").run()?;
        Ok((cluster.metric(1, "dunlin_sstable_bytes")? - before) / MIB)
    }

    /// Returns the MiB/s at which one of two Cassandra nodes fetches the rows of the other.
    fn cassandra_rate(&self, work: &Path) -> Result<f64> {
        let cluster = CassandraCluster::start(work, 2)?;
        let load = NativeLoad::new(cluster.ip(1))?;
        let factor = |factor: u32| format!("'class': 'SimpleStrategy', 'replication_factor': {factor}");
        create_table(&load, "idle", &factor(1))?;
        load.run(&fill_options(2 * self.rows, self.value_bytes), &insert("idle"))?;
        for args in ["flush", "compact idle", "setstreamthroughput 0", "setstreamthroughput -e 0"] {
            cluster.nodetool(1, args)?;
            cluster.nodetool(2, args)?;
        }
        let mib = megabytes(&cluster.dir.join("n1/data/idle"))? * 1e6 / MIB;
        load.run("", &format!("ALTER KEYSPACE idle WITH replication = {{{}}}", factor(2)))?;
        let start_of_nodetool = timed(|| cluster.nodetool(2, "version"))?;
        Ok(mib / (timed(|| cluster.nodetool(2, "rebuild -ks idle"))? - start_of_nodetool))
    }
}

impl JoinBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let (all_up, one_down) = (self.join_seconds(work, false)?, self.join_seconds(work, true)?);
        println!("{}", table_header("all up (s) | one down (s) | ratio"));
        println!("| {all_up:.1} | {one_down:.1} | {:.2} |", one_down / all_up);
        Ok(())
    }

    /// Returns the time from the start of the new node until it has joined.
    fn join_seconds(&self, work: &Path, is_one_down: bool) -> Result<f64> {
        let mut cluster = BenchCluster::start(&build::release()?, work, MEMBERS)?;
        load_csv(&cluster, &work.join("rows.csv"), 0..self.rows, VALUE_BYTES as usize)?;
        cluster.nodetool_on_all("hints wait")?;
        cluster.nodetool_on_all("flush")?;
        cluster.nodetool_on_all("compact")?;
        if is_one_down {
            cluster.stop_node(MEMBERS, Signal::KILL)?;
            cluster.wait_for_members(1, MEMBERS - 1)?;
        }
        command("sync", "").run()?;

        let seconds = timed(|| {
            cluster.add_node(MEMBERS + 1, "")?;
            cluster.wait_ready(MEMBERS + 1)?;
            cluster.nodetool(MEMBERS + 1, "wait joined").read()
        })?;
        let count =
            cluster.execute("SELECT count(*) FROM dunlin.kv USING CONSISTENCY QUORUM AND TIMEOUT 100s")?;
        ensure!(
            count.split_whitespace().any(|word| word.parse() == Ok(self.rows)),
            "rows are missing: {count}"
        );
        cluster.remove()?;
        Ok(seconds)
    }
}

impl WanBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        ensure!(self.mbit.is_none_or(|mbit| mbit >= 1.0), "--mbit must be at least 1");
        let mut cluster = start_near(&build::release()?, work, 1, &[])?;
        let link = SlowLink::start(&cluster, 1, 1 + FAR_NODES, Duration::from_millis(25), self.mbit)?;
        add_far(&mut cluster, FAR_NODES)?;
        fill_near(&cluster, "moved", self.rows, VALUE_BYTES)?;
        println!("{}", table_header("measurement | result | bytes on the link for each byte"));
        let (bytes, before) = (f64::from(self.rows) * f64::from(VALUE_BYTES), link.sent_bytes());
        let (seconds, slowdown) = beside_reader(&cluster, || replicate(&cluster, "moved", FAR_NODES))?;
        println!(
            "| filling the far data centre | {:.1} MiB/s; the client's p99 ÷ before: {slowdown:.1} | {:.2} |",
            bytes / MIB / seconds,
            (link.sent_bytes() - before) / bytes
        );
        compare_replicas(&cluster, "moved", FAR_NODES)?;
        let clean = self.write_rate(&cluster, &link, 0.0)?;
        println!("| with loss ÷ without | {:.2} | |", self.write_rate(&cluster, &link, 0.1)? / clean);
        cluster.remove()
    }

    /// Writes at ONE on the near node, and returns the rate at which the writes have reached the far nodes.
    fn write_rate(&self, cluster: &BenchCluster, link: &SlowLink, loss_percent: f64) -> Result<f64> {
        link.set_loss(loss_percent);
        let options = format!(
            "--data-center near --one --ignore-errors --clients 16 --blob-bytes {VALUE_BYTES} --values {} \
             --seconds {}",
            self.rows, self.seconds
        );
        let (load, before) = (NativeLoad::new(cluster.ip(1))?, link.sent_bytes());
        let result = load.run(&options, &insert("moved"))?;
        let behind = seconds_until_quiet(cluster, link)?;
        let rate = result.requests() / (result.seconds + behind);
        let carried = (link.sent_bytes() - before) / result.requests() / f64::from(VALUE_BYTES);
        println!(
            "| writes with {loss_percent} % loss | {rate:.0}/s, caught up after {behind:.0} s | {carried:.2} |"
        );
        Ok(rate)
    }
}

/// Waits until no hint is left and the link is quiet. Returns the time until the last second in which it was not.
fn seconds_until_quiet(cluster: &BenchCluster, link: &SlowLink) -> Result<f64> {
    let start = Instant::now();
    let (mut busy, mut sent) = (start, link.sent_bytes());
    wait_until("the far nodes have caught up", || {
        let polled = Instant::now();
        sleep(1.0);
        let before = std::mem::replace(&mut sent, link.sent_bytes());
        if sent - before > 100_000.0 {
            busy = polled;
        }
        Ok(busy.elapsed().as_secs() >= 4 && cluster.nodetool(1, "hints wait --timeout 1").succeeds())
    })?;
    Ok((busy - start).as_secs_f64())
}

fn create_table(load: &NativeLoad, keyspace: &str, replication: &str) -> Result<()> {
    load.run("", &format!("CREATE KEYSPACE {keyspace} WITH replication = {{{replication}}}"))?;
    load.run("", &format!("CREATE TABLE {keyspace}.t (k text PRIMARY KEY, v blob)")).map(drop)
}

fn insert(keyspace: &str) -> String {
    format!("INSERT INTO {keyspace}.t (k, v) VALUES (?, ?)")
}

fn fill_options(rows: u32, value_bytes: u32) -> String {
    format!("--batch 10 --clients 16 --values {rows} --blob-bytes {value_bytes}")
}

/// Creates, fills and flushes a keyspace whose only replica is on the near node.
fn fill_near(cluster: &BenchCluster, keyspace: &str, rows: u32, value_bytes: u32) -> Result<()> {
    eprintln!("writing {rows} rows");
    let load = NativeLoad::new(cluster.ip(1))?;
    create_table(&load, keyspace, NEAR)?;
    load.run(&format!("--data-center near {}", fill_options(rows, value_bytes)), &insert(keyspace))?;
    cluster.nodetool(1, "flush").read().map(drop)
}

/// Gives each of the `far` nodes a replica of a keyspace, and returns the seconds until the change is complete.
fn replicate(cluster: &BenchCluster, keyspace: &str, far: usize) -> Result<f64> {
    timed(|| {
        cluster.execute(&format!("ALTER KEYSPACE {keyspace} WITH replication = {{{NEAR}, 'far': {far}}}"))?;
        cluster.nodetool(1, "wait").read()
    })
}

/// Fails unless each of the `far` nodes has the rows that the near node has.
fn compare_replicas(cluster: &BenchCluster, keyspace: &str, far: usize) -> Result<()> {
    for node in 2..=1 + far {
        let args = format!("--host {} repair {keyspace} --peer n1 --preview", cluster.ip(node));
        let report = command(cluster.bin.join("nodetool"), &args).read()?;
        ensure!(
            report.contains("all equal"),
            "the new replica on n{node} differs from its source:\n{report}"
        );
    }
    Ok(())
}

/// Runs `action` while one client reads on the near node. Returns its result, and the factor by which the p99 rose.
fn beside_reader(cluster: &BenchCluster, action: impl FnOnce() -> Result<f64>) -> Result<(f64, f64)> {
    cluster.execute(&format!(
        "CREATE KEYSPACE nearby WITH replication = {{{NEAR}}};\n\
         CREATE TABLE nearby.kv (key text PRIMARY KEY, value text);"
    ))?;
    let options = "--table nearby.kv --mix get --clients 1 --keys 1000 --seconds 86400 --keep";
    let mut reader = RunningLoad::start(&mut generator(&cluster.bin, &cluster.ip(1), options))?;
    sleep(3.0);
    let (before, start) = (reader.since(0.0)?.median_p99_ms, unix_ms());
    let result = action()?;
    Ok((result, reader.since(start)?.median_p99_ms / before))
}
