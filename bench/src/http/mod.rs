//! Puts and gets over HTTP, beside the text protocol and etcd's HTTP gateway.

mod etcd;
pub mod features;
mod generator;
mod protocols;

use crate::cluster::BenchCluster;
use crate::data::random_text;
use crate::stats::{Measurements, table_header, thousands};
use crate::system::cpu_time;
use anyhow::{Context, Result};
use etcd::EtcdCluster;
use generator::Generator;
use protocols::{Operation, Protocol};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use xtask::build;
use xtask::process::require;

const NODES: usize = 3;
const VALUE_BYTES: usize = 100;
/// In this order, so that the gets can be compared with the values of the puts.
const OPERATIONS: [Operation; 2] = [Operation::Put, Operation::Get];

/// Compare puts and gets over HTTP with the text protocol, and with three members of etcd through its HTTP gateway
///
/// Dunlin runs at QUORUM, etcd's reads are linearizable, and both sync every write. One generator drives all of them, and
/// verifies every response. See design/testing/benchmarks.md.
#[derive(clap::Args)]
pub struct HttpBench {
    /// Number of rounds, after one for warming up
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Duration of each measurement, unless using each key once takes longer
    #[arg(long, default_value_t = 2)]
    seconds: u64,
    /// Number of connections, each with one request in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    connections: u16,
    /// Number of keys of each connection
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    keys: u16,
}

/// A way to reach a store, with its results for each of the [`OPERATIONS`].
struct Target {
    name: &'static str,
    protocol: Protocol,
    addresses: Vec<SocketAddr>,
    pids: Vec<u32>,
    results: [Results; 2],
}

/// The measurements of one operation. CPU times are in microseconds per request.
#[derive(Default)]
struct Results {
    rate: Measurements,
    p99_ms: Measurements,
    server_cpu: Measurements,
    generator_cpu: Measurements,
}

impl Target {
    fn new(name: &'static str, protocol: Protocol, addresses: Vec<SocketAddr>, pids: Vec<u32>) -> Target {
        Target { name, protocol, addresses, pids, results: Default::default() }
    }
}

impl HttpBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        require(&[("etcd", "conda-forge package etcd"), ("curl", "Debian package curl")])?;
        let dunlin = BenchCluster::start(&build::release()?, work, NODES)?;
        let etcd = EtcdCluster::start(work, NODES)?;
        let nodes = |port| -> Result<_> {
            (1..=NODES).map(|node| Ok(SocketAddr::new(dunlin.ip(node).parse()?, port))).collect()
        };
        let mut targets = [
            Target::new("Dunlin, HTTP", Protocol::Http, nodes(9040)?, dunlin.pids()),
            Target::new("Dunlin, text protocol", Protocol::Text, nodes(9041)?, dunlin.pids()),
            Target::new("etcd, all members", Protocol::Etcd, etcd.addresses.clone(), etcd.pids()),
            Target::new("etcd, the leader", Protocol::Etcd, vec![etcd.leader], etcd.pids()),
        ];

        // The round for warming up also creates the keys.
        for target in &mut targets {
            self.measure(target)?;
            target.results = Default::default();
        }
        for round in 0..usize::from(self.rounds) {
            for turn in 0..targets.len() {
                let index = if round % 2 == 0 { turn } else { targets.len() - 1 - turn };
                self.measure(&mut targets[index])?;
            }
        }
        etcd.check_leader()?;

        println!(
            "{}; {} connections; medians of {} rounds\n",
            etcd::version()?,
            self.connections,
            self.rounds
        );
        print_results(&targets);
        print_ratios(&targets);
        Ok(())
    }

    /// Overwrites all keys with new values, reads them back, and adds the results to the target.
    fn measure(&self, target: &mut Target) -> Result<()> {
        let keys = usize::from(self.keys) * usize::from(self.connections);
        let values = String::from_utf8(random_text(keys * VALUE_BYTES)?)?;
        let mut generator = Generator::connect(target.protocol, &target.addresses, self.connections.into())?;

        for (operation, results) in OPERATIONS.into_iter().zip(&mut target.results) {
            let exchange = |key: usize| {
                let value = &values[key * VALUE_BYTES..][..VALUE_BYTES];
                target.protocol.exchange(operation, &format!("key{key:09}"), value)
            };
            let exchanges: Vec<_> = (0..keys).map(exchange).collect();
            let run = || generator.run(&exchanges, Duration::from_secs(self.seconds));
            let ((load, generator_cpu), server_cpu) =
                cpu_time(&target.pids, || cpu_time(&[std::process::id()], run)).context(target.name)?;

            let requests = load.latencies_ms.0.len() as f64;
            results.rate.push(requests / load.seconds);
            results.p99_ms.push(load.latencies_ms.percentile(99));
            results.server_cpu.push(server_cpu / requests);
            results.generator_cpu.push(generator_cpu / requests);
        }
        Ok(())
    }
}

fn print_results(targets: &[Target]) {
    let columns = "request | through | per second [min–max] | p99 | CPU of the servers | of the generator";
    println!("{}", table_header(columns));
    for (index, operation) in OPERATIONS.iter().enumerate() {
        for target in targets {
            let Results { rate, p99_ms, server_cpu, generator_cpu } = &target.results[index];
            let [median, min, max] = [rate.median(), rate.min(), rate.max()].map(thousands);
            println!(
                "| {} | {} | {median} [{min}–{max}] | {:.1} ms | {:.0} µs | {:.0} µs |",
                operation.name(),
                target.name,
                p99_ms.median(),
                server_cpu.median(),
                generator_cpu.median(),
            );
        }
    }
}

fn print_ratios(targets: &[Target; 4]) {
    println!("\n{}", table_header("request | HTTP ÷ text protocol | HTTP ÷ etcd, by its faster way"));
    for (index, operation) in OPERATIONS.iter().enumerate() {
        let [http, text, members, leader] = targets.each_ref().map(|target| &target.results[index].rate);
        let etcd = if leader.median() > members.median() { leader } else { members };
        println!("| {} | {} | {} |", operation.name(), http.ratio_to(text), http.ratio_to(etcd));
    }
}
