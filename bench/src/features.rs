//! Documents, counters and statements over HTTP, each beside the request that a client could send instead.

use crate::cluster::BenchCluster;
use crate::data::random_text;
use crate::generator::{Exchange, Generator};
use crate::stats::{Measurements, table_header, thousands};
use anyhow::{Context, Result, ensure};
use serde_json::{Map, Value, json};
use std::path::Path;
use std::time::Duration;
use xtask::build;

const NODES: usize = 3;
const CONNECTIONS: usize = 64;
const KEYS: usize = 50 * CONNECTIONS;
/// A document has this many members. Each takes 50 bytes of its JSON.
const MEMBERS: usize = 20;
const MEMBER_VALUE_BYTES: usize = 36;

/// Compare a patch with a put, the two kinds of counter, and a statement with a get
///
/// Three nodes run at QUORUM and sync every write. 64 connections have one request in flight each, and 50 keys of their own.
#[derive(clap::Args)]
pub struct FeaturesBench {
    /// Number of rounds, after one for warming up
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Duration of each measurement
    #[arg(long, default_value_t = 2)]
    seconds: u64,
}

/// One kind of request for each key, and its rate in each round.
struct TimedRequests {
    name: &'static str,
    exchanges: Vec<Exchange>,
    rate: Measurements,
}

impl TimedRequests {
    fn new(name: &'static str, exchange: impl Fn(usize) -> Exchange) -> TimedRequests {
        TimedRequests { name, exchanges: (0..KEYS).map(exchange).collect(), rate: Measurements::default() }
    }
}

impl FeaturesBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let cluster = BenchCluster::start(&build::release()?, work, NODES)?;
        let (mut generator, mut pairs) = prepare(&cluster)?;
        for round in 0..=usize::from(self.rounds) {
            for (pair, turn) in (0..pairs.len()).flat_map(|pair| [(pair, 0), (pair, 1)]) {
                let TimedRequests { name, exchanges, rate } = &mut pairs[pair][(round + turn) % 2];
                let load =
                    generator.run(exchanges, Duration::from_secs(self.seconds), usize::MAX).context(*name)?;
                ensure!(load.failed == 0, "{name} failed: {}", load.last_failure);
                if round > 0 {
                    rate.push(load.rate);
                }
            }
        }

        println!("{}", table_header("request | per second | beside | per second | ratio"));
        for [one, other] in &pairs {
            let [rate, other_rate] = [one, other].map(|workload| thousands(workload.rate.median()));
            let ratio = one.rate.ratio_to(&other.rate);
            println!("| {} | {rate} | {} | {other_rate} | {ratio} |", one.name, other.name);
        }
        Ok(())
    }
}

/// Runs the workloads on a cluster, for the training of a profile-guided build.
pub(crate) fn train(cluster: &BenchCluster) -> Result<()> {
    let (mut generator, pairs) = prepare(cluster)?;
    for TimedRequests { name, exchanges, .. } in pairs.as_flattened() {
        eprintln!("training: {name}");
        generator.run(exchanges, Duration::from_secs(1), usize::MAX).context(*name)?;
    }
    Ok(())
}

/// Creates the keys. Returns the connections and the pairs to compare.
fn prepare(cluster: &BenchCluster) -> Result<(Generator, [[TimedRequests; 2]; 3])> {
    cluster.execute("CREATE TABLE paxos_counts (key text PRIMARY KEY, value counter)")?;
    let mut generator = Generator::connect(&cluster.http_addresses()?, CONNECTIONS)?;

    let text = String::from_utf8(random_text(KEYS + MEMBERS * MEMBER_VALUE_BYTES)?)?;
    let (preparations, pairs) = workloads(&text);
    for TimedRequests { name, exchanges, .. } in &preparations {
        generator.run_once(exchanges).context(*name)?;
    }
    Ok((generator, pairs))
}

/// Returns the requests that create the keys, and the pairs to compare. All values are parts of `text`.
fn workloads(text: &str) -> ([TimedRequests; 2], [[TimedRequests; 2]; 3]) {
    let path = |table: &str, key: usize| format!("/v1/dunlin/{table}/key{key:09}");
    let write = |method, path: &str, body: &str| Exchange::http_write(method, path, body.as_bytes());
    let member = |key: usize, at: usize| {
        (format!("member{at:02}"), json!(text[key + at * MEMBER_VALUE_BYTES..][..MEMBER_VALUE_BYTES]))
    };
    let document = |key| Value::from(Map::from_iter((0..MEMBERS).map(|at| member(key, at)))).to_string();
    let patch = |key| Value::from(Map::from_iter([member(key, key % MEMBERS)])).to_string();
    let value = |key: usize| &text[key..][..100];
    let select = |key: usize| {
        let body =
            json!({"statement": "SELECT value FROM kv WHERE key = ?", "values": [format!("key{key:09}")]});
        let end = format!(r#""{}"}}],"page":null,"context":null,"applied":true}}"#, value(key));
        Exchange::http_read("POST", "/v1/statement", body.to_string().as_bytes(), (end + "\n").as_bytes())
    };

    let preparations = [
        TimedRequests::new("put of a document", |key| write("PUT", &path("docs", key), &document(key))),
        TimedRequests::new("put of a value", |key| write("PUT", &path("kv", key), value(key))),
    ];
    let pairs = [
        [
            TimedRequests::new("patch of one member of 1 kB", |key| {
                write("PATCH", &path("docs", key), &patch(key))
            }),
            TimedRequests::new("put of 1 kB", |key| write("PUT", &path("kv", KEYS + key), &document(key))),
        ],
        [
            TimedRequests::new("increment in `counts`", |key| write("PATCH", &path("counts", key), "1")),
            TimedRequests::new("increment by Paxos", |key| write("PATCH", &path("paxos_counts", key), "1")),
        ],
        [
            TimedRequests::new("`SELECT` by key", select),
            TimedRequests::new("get", |key| Exchange::http_get(&path("kv", key), value(key).as_bytes())),
        ],
    ];
    (preparations, pairs)
}
