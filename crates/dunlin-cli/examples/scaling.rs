//! Load generator for `cargo xtask bench scaling`: runs a node and executes statements on each of its workers,
//! without sockets. Prints the rate and the CPU time of gets and puts as JSON.
//!
//! `scaling SECONDS CONFIG`, where the file configures the stopped only node of a cluster.
#![allow(clippy::disallowed_methods, clippy::print_stdout, reason = "a measurement")]

use anyhow::{Context, Result, ensure};
use dunlin_cluster::JoinMode;
use dunlin_server::Node;
use dunlin_server::config::Config;
use dunlin_server::process::Server;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const KEYS: usize = 20_000;
const VALUE_BYTES: usize = 100;
/// Number of sessions on each worker, each with one statement in flight. Enough to fill the time of an fsync.
const SESSIONS: usize = 512;
/// Number of statements after which a session lets the worker's other tasks run.
const YIELD_EVERY: u64 = 16;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [seconds, file] = &arguments[..] else { anyhow::bail!("usage: scaling SECONDS CONFIG") };
    let duration = Duration::from_secs(seconds.parse().context("SECONDS is not a whole number")?);
    let server = Server::start(Config::load(Path::new(file))?, JoinMode::Discover)?;
    let node = server.node.clone();
    let mut report = Ok(Value::Null);
    server.serve_until(async { report = measure_all(&node, duration).await }).await;
    println!("{}", report?);
    Ok(())
}

async fn measure_all(node: &Node, duration: Duration) -> Result<Value> {
    let started = Instant::now();
    while let Some(reason) = node.readiness.not_ready_reason() {
        ensure!(started.elapsed() < Duration::from_secs(30), "the node is not ready: {reason:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let value = "v".repeat(VALUE_BYTES);
    let statements = |text: &dyn Fn(usize) -> String| (0..KEYS).map(text).collect::<Arc<[String]>>();
    let puts =
        statements(&|key| format!("INSERT INTO dunlin.kv (key, value) VALUES ('key{key}', '{value}')"));
    let gets = statements(&|key| format!("SELECT value FROM dunlin.kv WHERE key = 'key{key}'"));
    let (put, count) = measure(node, &puts, duration).await?;
    ensure!(count >= 2 * KEYS as u64, "too few writes to fill the table: measure for longer");
    let (get, _) = measure(node, &gets, duration).await?;
    Ok(json!({ "put": put, "get": get }))
}

/// Executes `statements` on all workers for `duration`. Returns the figures and the number of requests.
async fn measure(node: &Node, statements: &Arc<[String]>, duration: Duration) -> Result<(Value, u64)> {
    let stop = Arc::new(AtomicBool::new(false));
    let (started, cpu_before, locked_before) = (Instant::now(), cpu_time(), locked_time(node));
    let sessions = node.workers.len() * SESSIONS;
    let mut results = Vec::new();
    for (index, worker) in node.workers.iter().cycle().take(sessions).enumerate() {
        let (mut session, runtime) = (worker.session(), worker.runtime.clone());
        let (statements, stop, (done, result)) = (statements.clone(), stop.clone(), oneshot::channel());
        let load = async move {
            let mut count = 0;
            // Each session has its own keys.
            for statement in statements.iter().skip(index).step_by(sessions).cycle() {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                let reply = session.execute(statement).await;
                let bytes = reply.to_bytes();
                ensure!(reply.code().is_none(), "{statement}: {}", String::from_utf8_lossy(&bytes));
                count += 1;
                if count % YIELD_EVERY == 0 {
                    runtime.yield_now().await;
                }
            }
            Ok(count)
        };
        worker.runtime.spawn("load", Box::pin(async move { drop(done.send(load.await)) }));
        results.push(result);
    }
    tokio::time::sleep(duration).await;
    stop.store(true, Ordering::Relaxed);
    let mut count = 0;
    for result in results {
        count += result.await??;
    }
    let micros_each = |total: Duration| total.as_secs_f64() * 1e6 / count as f64;
    let figures = json!({
        "requests_per_second": count as f64 / started.elapsed().as_secs_f64(),
        "cpu_us": micros_each(cpu_time() - cpu_before),
        "locked_us": micros_each(locked_time(node) - locked_before),
    });
    Ok((figures, count))
}

/// Returns the CPU time of the process.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// Returns the time for which writes have held the commit log's lock, the only exclusive one that all requests
/// of a kind take. It is estimated from a sample.
fn locked_time(node: &Node) -> Duration {
    let log = node.store.engine().stats().log;
    Duration::from_nanos(log.append_lock_ns * log.records)
}
