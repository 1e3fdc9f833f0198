//! Reads and repair in a wide partition, and queues.

use super::statement_load::StatementTarget;
use super::stats::table_header;
use super::system::resident_mib;
use crate::build;
use crate::cluster::BenchCluster;
use crate::process::{RunCommand, command, sleep, timed};
use crate::steps::StepFilter;
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::cell::RefCell;
use std::path::Path;
use std::time::Instant;

/// The keyspace that the benchmark creates and drops.
const KEYSPACE: &str = "bench_partitions";
/// Number of rows in a slice, of live rows in a queue, and of rows that repair has to find.
const ROWS: u64 = 100;
/// Options for writing many rows of one partition.
const BULK: &str = "--clients 8 --batch 100";
/// The node that misses writes and runs the repairs.
const NODE: usize = 3;

/// Measure reads in a wide partition and behind deleted rows, and the repair of 100 rows in a wide partition
///
/// Each read is warmed up, and then measured twice: its rate with many requests in flight, and its latency with one.
/// For the repair, a node misses 100 writes while it is stopped, and their hints are held back.
#[derive(clap::Args)]
pub struct PartitionsBench {
    /// Number of rows in the wide partition
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(2 * ROWS..))]
    rows: u64,
    /// Number of deleted rows before the head of each queue
    #[arg(long, default_value_t = 1_000_000)]
    deleted: u64,
    /// Number of rows in the table without clustering columns
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Duration of each measurement
    #[arg(long, default_value_t = 5)]
    seconds: u32,
    /// Duration of the warm-up of each read, in seconds
    #[arg(long, default_value_t = 10)]
    warm_up: u32,
    /// Number of requests in flight when the rate is measured
    #[arg(long, default_value_t = 64)]
    clients: u32,
    /// Measure this running Cassandra cluster instead, in the keyspace `bench_partitions`
    #[arg(long, value_name = "ADDRESS")]
    cassandra: Option<String>,
    /// Replication factor on that cluster
    #[arg(long, default_value_t = 3, requires = "cassandra")]
    replicas: u32,
    /// Command that runs Cassandra's nodetool, with {} for the node's number from 1 to 3; needed for the repairs
    #[arg(long, value_name = "COMMAND", requires = "cassandra")]
    nodetool: Option<String>,
    #[command(flatten)]
    steps: StepFilter,
}

/// Writes rows with values of 100 bytes. `key` has the values of the columns `p` and `c`.
fn insert(target: &StatementTarget, options: &str, table: &str, key: &str) -> Result<()> {
    let value = "v".repeat(100);
    target
        .run(options, &format!("INSERT INTO {KEYSPACE}.{table} (p, c, v) VALUES ({key}, '{value}')"))
        .map(drop)
}

impl PartitionsBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        if let Some(host) = self.cassandra.clone() {
            let target = &StatementTarget::new(host)?;
            return self.run_steps(target, &|| self.cassandra_repairs(target));
        }
        let settings = [("DUNLIN_REPAIR__INTERVAL_S", "0"), ("DUNLIN_CLUSTER__PARTITIONER", "murmur3")];
        let cluster = BenchCluster::start_with_env(&build::release()?, work, 3, &settings)?;
        let (target, cluster) = (&StatementTarget::new(cluster.ip(1))?, RefCell::new(cluster));
        self.run_steps(target, &|| self.repairs(&mut cluster.borrow_mut(), target))?;
        cluster.into_inner().remove()
    }

    fn run_steps(&self, target: &StatementTarget, repairs: &dyn Fn() -> Result<()>) -> Result<()> {
        let reads = || {
            self.reads(target);
            Ok(())
        };
        // The reads come last, when compaction has caught up.
        self.steps.run(&[
            ("fill", &|| self.fill(target)),
            ("repairs", repairs),
            ("reads", &reads),
            ("drop", &|| target.run("", &format!("DROP KEYSPACE {KEYSPACE}")).map(drop)),
        ])
    }

    fn fill(&self, target: &StatementTarget) -> Result<()> {
        let PartitionsBench { rows, deleted, keys, replicas, .. } = self;
        let replication = format!("{{'class': 'SimpleStrategy', 'replication_factor': {replicas}}}");
        target.run("", &format!("CREATE KEYSPACE {KEYSPACE} WITH replication = {replication}"))?;
        for (table, key) in [("narrow", "p"), ("wide", "p, c"), ("queue", "p, c")] {
            let columns = format!("p bigint, c bigint, v text, PRIMARY KEY ({key})");
            target.run("", &format!("CREATE TABLE {KEYSPACE}.{table} ({columns})"))?;
        }
        eprintln!("writing {} rows", keys + rows + 2 * (deleted + ROWS));
        insert(target, &format!("--clients 64 --values {keys}"), "narrow", "?, 0")?;
        insert(target, &format!("{BULK} --values {rows}"), "wide", "0, ?")?;
        for key in ["0, ?", "1, ?"] {
            insert(target, &format!("{BULK} --values {}", deleted + ROWS), "queue", key)?;
        }
        let delete = format!("DELETE FROM {KEYSPACE}.queue WHERE");
        target.run("", &format!("{delete} p = 0 AND c < {deleted}"))?;
        target.run(&format!("{BULK} --values {deleted}"), &format!("{delete} p = 1 AND c = ?")).map(drop)
    }

    fn reads(&self, target: &StatementTarget) {
        let PartitionsBench { rows, deleted, keys, clients, .. } = *self;
        println!("{}", table_header("read | requests/s | rows/s | median latency alone (ms)"));
        let report = |name: &str, from: &str, values: u64, rows: u64, clients: u32| {
            let statement = format!("SELECT c, v FROM {KEYSPACE}.{from} LIMIT {rows}");
            match self.measure(target, &format!("--values {values} --rows {rows}"), clients, &statement) {
                Ok((rate, ms)) => println!("| {name} | {rate:.1} | {:.0} | {ms:.3} |", rate * rows as f64),
                // By default, Cassandra fails a read that passes 100,000 tombstones.
                Err(error) => {
                    eprintln!("{error:#}");
                    println!("| {name} | fails | | |");
                }
            }
        };
        report("one row by its partition key", "narrow WHERE p = ?", keys, 1, clients);
        report(&format!("one row of {rows} in a partition"), "wide WHERE p = 0 AND c = ?", rows, 1, clients);
        report(&format!("slice of {ROWS} rows"), "wide WHERE p = 0 AND c >= ?", rows - ROWS, ROWS, clients);
        let reversed = format!("wide WHERE p = 0 AND c < (bigint) ? + {ROWS} ORDER BY c DESC");
        report("the same, reversed", &reversed, rows - ROWS, ROWS, clients);
        // A queue has one consumer. Many would overload Cassandra, and spoil the measurements that follow.
        for (partition, deletions) in ["one range deletion", "row deletions"].iter().enumerate() {
            let name = format!("queue head behind {deleted} rows under {deletions}, one client");
            report(&name, &format!("queue WHERE p = {partition}"), 1, 1, 1);
        }
    }

    /// Returns the rate of a read with `clients` requests in flight, and its median latency with one.
    fn measure(
        &self,
        target: &StatementTarget,
        options: &str,
        clients: u32,
        statement: &str,
    ) -> Result<(f64, f64)> {
        let run = |clients: u32, seconds: u32, field: &str| {
            target.measure(&format!("{options} --clients {clients} --seconds {seconds}"), statement, field)
        };
        if self.warm_up > 0 {
            run(clients, self.warm_up, "p50_ms")?;
        }
        Ok((run(clients, self.seconds, "operations_per_second")?, run(1, self.seconds, "p50_ms")?))
    }

    fn update_scattered_rows(&self, target: &StatementTarget) -> Result<()> {
        insert(target, &format!("--values {ROWS} --step {}", self.rows / ROWS), "wide", "0, ?")
    }

    /// Measures both kinds of Cassandra's repair. The traffic is right only if all nodes run on this machine.
    fn cassandra_repairs(&self, target: &StatementTarget) -> Result<()> {
        let program = self.nodetool.as_ref().context("give --nodetool, or --skip repairs")?;
        let nodetool = |node: usize, args: &str| {
            command("sh", "-c")
                .arg(format!("{} {args}", program.replace("{}", &node.to_string())))
                .read()
                .map(drop)
        };
        let traffic = || -> Result<f64> {
            Ok(std::fs::read_to_string("/sys/class/net/lo/statistics/tx_bytes")?.trim().parse()?)
        };
        let repair = |name: &str, options: &str| -> Result<()> {
            let before = traffic()?;
            let seconds = timed(|| nodetool(NODE, &format!("repair {options} {KEYSPACE} wide")))?;
            println!("| {name} | {seconds:.2} | {:.2} |", (traffic()? - before) / 1e6);
            Ok(())
        };
        println!("{}", table_header("repair with both peers | seconds | loopback traffic (MB)"));
        repair("first", "")?;
        for (kind, options) in [("incremental", ""), ("full", "--full")] {
            (1..NODE).try_for_each(|node| nodetool(node, "disablehandoff"))?;
            ["disablebinary", "disablegossip"].iter().try_for_each(|args| nodetool(NODE, args))?;
            let written = self.update_scattered_rows(target);
            ["enablegossip", "enablebinary"].iter().try_for_each(|args| nodetool(NODE, args))?;
            (1..NODE).try_for_each(|node| nodetool(node, "enablehandoff"))?;
            written?;
            // Lets gossip mark the node as up.
            sleep(5.0);
            repair(&format!("{ROWS} rows missed, {kind}"), options)?;
        }
        Ok(())
    }

    fn repairs(&self, cluster: &mut BenchCluster, target: &StatementTarget) -> Result<()> {
        let columns = "repair with both peers | seconds | most rows read by a node | messages (MB) | rows received | \
                       most memory added to a node (MiB)";
        println!("\n{}", table_header(columns));
        // A table without SSTables does not save its trees.
        cluster.nodetool(NODE, "flush").read()?;
        repair_wide(cluster, "first")?;
        repair_wide(cluster, "second")?;
        cluster.stop_node(NODE, Signal::TERM)?;
        (1..NODE).try_for_each(|node| cluster.wait_for_members(node, 2))?;
        self.update_scattered_rows(target)?;
        for node in 1..NODE {
            cluster.nodetool(node, "hints pause").read()?;
        }
        cluster.start_node(NODE, "")?;
        cluster.wait_ready(NODE)?;
        (1..=3).try_for_each(|node| cluster.wait_for_members(node, 3))?;
        repair_wide(cluster, &format!("{ROWS} rows missed during a restart"))
    }
}

fn repair_wide(cluster: &BenchCluster, name: &str) -> Result<()> {
    let sample = |(node, pid): (usize, u32)| {
        let [read, bytes, received] = ["records_read", "message_bytes", "records_received"]
            .map(|metric| cluster.metric(node, &format!("dunlin_repair_{metric}_total")));
        Ok([read?, bytes? / 1e6, received?, resident_mib(pid)?])
    };
    let samples = || (1..).zip(cluster.pids()).map(sample).collect::<Result<Vec<_>>>();
    let (before, started) = (samples()?, Instant::now());
    cluster.nodetool(NODE, &format!("repair {KEYSPACE} wide")).read()?;
    let (seconds, after) = (started.elapsed().as_secs_f64(), samples()?);
    let most_added = |at: usize| after.iter().zip(&before).map(|(a, b)| a[at] - b[at]).fold(0.0, f64::max);
    let [read, megabytes, received, memory] = std::array::from_fn(most_added);
    println!("| {name} | {seconds:.2} | {read:.0} | {megabytes:.2} | {received:.0} | {memory:.0} |");
    Ok(())
}
