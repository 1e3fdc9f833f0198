//! Conditional statements and counters, compared with plain writes and with Cassandra.

use super::statement_load::{NamedLoad, RATE, StatementTarget};
use super::stats::{Measurements, table_header};
use crate::build;
use crate::cluster::BenchCluster;
use crate::process::absolute;
use anyhow::Result;
use std::path::{Path, PathBuf};

/// The keyspace that the benchmark creates and drops.
const KEYSPACE: &str = "bench_conditions";

/// Measure conditional statements and counters, on different partitions and on one
///
/// Three nodes at QUORUM. A request to Dunlin that fails ends the benchmark; Cassandra's failures, which it has
/// under contention, are left out of its rate.
#[derive(clap::Args)]
pub struct ConditionsBench {
    /// Number of rounds
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Duration of each measurement
    #[arg(long, default_value_t = 2)]
    seconds: u32,
    /// Give Dunlin's keyspace durable_writes = false
    #[arg(long)]
    buffered: bool,
    /// Directory with the binaries [default: a release build]
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    bin: Option<PathBuf>,
    /// Compare with this running Cassandra cluster of three nodes. Set paxos_variant: v2, and without --buffered
    /// commitlog_sync: batch
    #[arg(long, value_name = "ADDRESS")]
    cassandra: Option<String>,
    /// Duration of Cassandra's warm-up, in seconds
    #[arg(long, default_value_t = 600)]
    warm_up: u64,
}

/// Returns the loads, each with the index of the plain write that it is compared with.
fn loads(options: &str) -> [(NamedLoad, usize); 7] {
    let value = "v".repeat(100);
    let put = format!("INSERT INTO {KEYSPACE}.plain (p, v) VALUES (?, '{value}')");
    let insert = format!("INSERT INTO {KEYSPACE}.names (p, v) VALUES (?, '{value}') IF NOT EXISTS");
    let update = format!("UPDATE {KEYSPACE}.names SET v = '{value}' WHERE p = ? IF EXISTS");
    let count = format!("UPDATE {KEYSPACE}.counters SET n = n + 1 WHERE p = ?");
    let load = |name, clients: u32, partitions: u64, statement: &str| {
        let rows = u8::from(statement.contains(" IF "));
        let options = format!("{options} --clients {clients} --values {partitions} --rows {rows}");
        NamedLoad::new(name, &options, statement.to_owned())
    };
    [
        (load("put", 96, 100_000, &put), 0),
        (load("put, one client", 1, 100_000, &put), 1),
        (load("IF NOT EXISTS", 96, u64::MAX, &insert), 0),
        (load("IF NOT EXISTS, one client", 1, u64::MAX, &insert), 1),
        (load("IF EXISTS, 12 clients on one row", 12, 1, &update), 0),
        (load("different counters", 96, 100_000, &count), 0),
        (load("one counter", 96, 1, &count), 0),
    ]
}

fn create_tables(target: &StatementTarget, is_durable: bool) -> Result<()> {
    let replication = "replication = {'class': 'SimpleStrategy', 'replication_factor': 3}";
    target.run(
        "",
        &format!("CREATE KEYSPACE {KEYSPACE} WITH {replication} AND durable_writes = {is_durable}"),
    )?;
    for (table, column) in [("plain", "v text"), ("names", "v text"), ("counters", "n counter")] {
        target.run("", &format!("CREATE TABLE {KEYSPACE}.{table} (p bigint PRIMARY KEY, {column})"))?;
    }
    target.run("", &format!("INSERT INTO {KEYSPACE}.names (p) VALUES (0)")).map(drop)
}

impl ConditionsBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let bin = self.bin.clone().map_or_else(build::release, Ok)?;
        let cluster = BenchCluster::start(&bin, work, 3)?;
        let dunlin = StatementTarget::new(cluster.ip(1))?;
        create_tables(&dunlin, !self.buffered)?;
        let cassandra = self.cassandra.clone().map(StatementTarget::new).transpose()?;
        let (our_loads, their_loads) = (loads(""), loads("--ignore-errors").map(|(load, _)| load));
        if let Some(cassandra) = &cassandra {
            create_tables(cassandra, true)?;
            cassandra.warm(&their_loads, self.warm_up)?;
        }
        let [mut ours, mut theirs]: [[Measurements; 7]; 2] = Default::default();
        for _ in 0..self.runs {
            for (index, (load, _)) in our_loads.iter().enumerate() {
                ours[index].push(load.measure(&dunlin, self.seconds, RATE)?);
                if let Some(cassandra) = &cassandra {
                    theirs[index].push(their_loads[index].measure(cassandra, self.seconds, RATE)?);
                }
            }
        }
        println!("{}", table_header("write | requests/s | ÷ put | Cassandra | ÷ Cassandra"));
        for (((load, put), rates), peer) in our_loads.iter().zip(&ours).zip(&theirs) {
            let peer = cassandra.as_ref().map(|_| format!("{:.0} | {}", peer.median(), rates.ratio_to(peer)));
            let (ratio, peer) = (rates.ratio_to(&ours[*put]), peer.as_deref().unwrap_or("|"));
            println!("| {} | {:.0} | {ratio} | {peer} |", load.name, rates.median());
        }
        if let Some(cassandra) = &cassandra {
            cassandra.run("", &format!("DROP KEYSPACE {KEYSPACE}"))?;
        }
        cluster.remove()
    }
}
