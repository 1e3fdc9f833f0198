//! A fuzzer of valid statements that are as costly as the limits allow.
//!
//! It observes real processes, because the node's own estimates of work and memory are what it tests.

mod client;
mod generator;

use super::system::{cpu_time, peak_mib};
use crate::cluster::BenchCluster;
use crate::connection::TextConnection;
use crate::load::number;
use anyhow::{Context, Result, bail, ensure};
use client::{HostileClient, RESPONSE_TIMEOUT, log_in_as_text};
use generator::{HostileCase, StatementGenerator, setup, siblings};
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};
use xtask::build;
use xtask::process::{RunCommand, command};

const NODES: usize = 3;
const PASSWORD: &str = "0123456789abcdef0123456789abcdef";

/// Send valid but costly statements to three nodes; fail if one blocks a worker or takes much memory
#[derive(clap::Args)]
pub struct HostileBench {
    /// Seed of the first statement [default: from the time]
    #[arg(long)]
    seed: Option<u64>,
    /// Time after which no further statement starts
    #[arg(long, default_value_t = 300)]
    seconds: u64,
}

impl HostileBench {
    /// Runs the fuzzer.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let mut cluster = start(work)?;
        let first = self.seed.unwrap_or(UNIX_EPOCH.elapsed()?.as_secs() * 1000);
        let (started, mut answered, mut invalid, mut failed) = (Instant::now(), 0, 0, Vec::new());
        for seed in first.. {
            if seed > first && started.elapsed().as_secs() >= self.seconds {
                break;
            }
            let case = StatementGenerator(seed).case();
            let replay = || format!("replay with --seed {seed} --seconds 0: {case}");
            let CaseCost { reply, work_ms, task, growth_mib } = match measure(&cluster, &case) {
                Ok(cost) => cost,
                Err(error) => {
                    println!("seed {seed}: {error:#}; see {}\nFAILED; {}", cluster.dir.display(), replay());
                    failed.push(seed);
                    for node in 1..=NODES {
                        // A node whose worker is blocked would not handle SIGTERM.
                        let _ = cluster.signal(node, Signal::KILL);
                    }
                    drop(cluster);
                    cluster = start(work)?;
                    continue;
                }
            };
            let is_invalid =
                |reply: &str| reply.starts_with("ERROR\tINVALID") || reply.starts_with("ERROR\tSYNTAX");
            answered += usize::from(reply.is_some());
            invalid += usize::from(reply.as_deref().is_some_and(is_invalid));
            let reply = reply.as_deref().map_or("no response in time", str::trim_end);
            let growths = (1..).zip(&growth_mib).map(|(node, mib)| format!("n{node} +{mib} MiB"));
            let growths = growths.collect::<Vec<_>>().join(", ");
            println!("seed {seed}: {work_ms:.0} ms in {task}, {growths}, {reply:.100}");
            // A step may take about 130 ms, or 2 s on a large row. The rest is a margin for slower machines.
            let work_max_ms = if case.has_large_values { 4000.0 } else { 500.0 };
            let growth_max_mib = if case.has_grants { 1536 } else { 768 };
            if work_ms > work_max_ms || growth_mib.iter().any(|mib| *mib > growth_max_mib) {
                println!("FAILED; {}", replay());
                failed.push(seed);
            }
        }
        ensure!(failed.is_empty(), "seeds {failed:?} failed: see the lines marked FAILED");
        ensure!(answered < 20 || invalid * 5 <= answered, "{invalid} of {answered} statements were invalid");
        cluster.remove()
    }
}

/// Starts the nodes, loads the data, and then restarts them with logins and a role `guest` that has no grants.
fn start(work: &Path) -> Result<BenchCluster> {
    let mut cluster = BenchCluster::start(&build::release()?, work, NODES)?;
    let mut client = TextConnection::open(&cluster.ip(1), RESPONSE_TIMEOUT)?;
    setup().iter().try_for_each(|statement| client.execute(statement).map(drop))?;
    let absent = client.execute("SELECT CONTEXT(t) FROM dunlin.siblings WHERE k = 5 AND c = 0")?;
    let context = absent.split_whitespace().find_map(|field| field.strip_prefix("context="));
    siblings(context.context("an absent row has no context")?)
        .try_for_each(|insert| client.execute(&insert).map(drop))?;
    drop(client);
    let secret = cluster.dir.join("superuser");
    fs::write(&secret, PASSWORD)?;
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600))?;
    for node in 1..=NODES {
        cluster.stop_node(node, Signal::TERM)?;
        // A node that allocates without bound must fail before the machine does.
        let mut server = command("prlimit", &format!("--data={}", 6_u64 << 30));
        server.arg(cluster.bin.join("dunlin"));
        server.env("DUNLIN_CLIENT__SUPERUSER_FILE", &secret).env("DUNLIN_NODE__WORKERS", "1");
        server.env("DUNLIN_ADMIN__ALLOW_OPEN", "true");
        cluster.start_node_as(node, server, "")?;
        cluster.wait_ready(node)?;
    }
    (1..=NODES).try_for_each(|node| cluster.wait_for_members(node, NODES))?;
    log_in_as_text(&cluster.ip(1), "admin", PASSWORD)?
        .execute(&format!("CREATE ROLE guest WITH LOGIN = true AND PASSWORD = '{PASSWORD}'"))?;
    wait_until_idle(&cluster)?;
    Ok(cluster)
}

/// The cost of a case to the nodes.
#[derive(Default)]
struct CaseCost {
    /// The first response, if it came in time.
    reply: Option<String>,
    /// CPU time of the longest step on a worker, and its task.
    work_ms: f64,
    task: String,
    /// Growth of each node's resident memory at its peak.
    growth_mib: Vec<u64>,
}

/// Runs a case. Fails if a node exits, is marked as down, or stays busy.
fn measure(cluster: &BenchCluster, case: &HostileCase) -> Result<CaseCost> {
    let user = if case.has_grants { "admin" } else { "guest" };
    let client = HostileClient::log_in(&cluster.ip(1), case.is_native, user, PASSWORD)?;
    let mut before = Vec::new();
    for (node, pid) in (1..).zip(cluster.pids()) {
        cluster.nodetool(node, "tpstats --reset").read()?;
        // This resets the peak of the resident memory.
        fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
        before.push(peak_mib(pid).context("a node has exited")?);
    }
    let mut cost = CaseCost { reply: client.flood(case), ..CaseCost::default() };
    wait_until_idle(cluster)?;
    for ((node, pid), before) in (1..).zip(cluster.pids()).zip(before) {
        let peak = peak_mib(pid).with_context(|| format!("n{node} has exited"))?;
        cost.growth_mib.push(peak.saturating_sub(before));
        let stats = cluster.nodetool(node, "tpstats").read_json()?;
        for task in stats["tasks"].as_array().context("tpstats lists no tasks")? {
            let ms = number(task, "/longest_work_ms").unwrap_or(0.0);
            if ms > cost.work_ms {
                (cost.work_ms, cost.task) = (ms, format!("{} of n{node}", task["task"]));
            }
        }
        ensure!(cluster.members_up(node) == NODES, "n{node} has marked a node as down");
    }
    Ok(cost)
}

/// Waits until the nodes together use less than a third of a core. The client has disconnected, so its work must end.
fn wait_until_idle(cluster: &BenchCluster) -> Result<()> {
    for _ in 0..200 {
        let pause = || {
            std::thread::sleep(Duration::from_millis(300));
            Ok(())
        };
        let ((), used_us) = cpu_time(&cluster.pids(), pause).context("a node has exited")?;
        if used_us < 100_000.0 {
            return Ok(());
        }
    }
    bail!("the nodes are still busy a minute after the client disconnected")
}
