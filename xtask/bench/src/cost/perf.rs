//! CPU time by stage and system calls, from `perf`.
//!
//! The functions take a `load`, which creates the command of a load generator for a number of seconds.

use crate::cluster::BenchCluster;
use crate::load::LoadResult;
use crate::system::cpu_time;
use anyhow::{Result, ensure};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use xtask::process::{RunCommand, command};

const WARM_UP_SECONDS: f64 = 1.0;

/// The stages, each with parts of the names of its functions. The first match counts, and the last stage has the rest.
const STAGES: &[(&str, &[&str])] = &[
    ("kernel: TCP", &["tcp_", "__sys_sendto", "__sys_recvfrom"]),
    ("kernel: UDP", &["udp_", "___sys_sendmsg", "recvmmsg"]),
    ("kernel: commit log", &["vfs_write", "pwrite", "iomap", "ext4_"]),
    ("kernel: wake-ups and polling", &["futex", "epoll", "eventfd", "schedule"]),
    ("framing and parsing", &["cql::syntax::", "::input::", "NativeInput"]),
    ("planning and response encoding", &["dunlin_cql::", "dunlin_native::"]),
    ("storage engine", &["dunlin_storage::", "dunlin_local_replica::"]),
    ("digests", &["RecordBytes::digest", "blake3"]),
    ("internode message encoding", &["transport::codec", "bincode", "replication::message"]),
    ("QUIC", &["quinn", "rustls", "aws_lc"]),
    ("internode calls", &["dunlin_transport::", "NodeHandler"]),
    ("coordinator and replica", &["dunlin_replication::"]),
    (
        "sessions, admission control, metrics",
        &["dunlin_node::", "dunlin_frontend::", "dunlin_query::", "prometheus"],
    ),
    ("task scheduling, timers, other", &[]),
];

/// Returns the microseconds per request of each stage, and their total. A sample counts for the stage of its innermost
/// recognised stack frame.
pub(super) fn stages(
    cluster: &BenchCluster,
    load: &dyn Fn(f64) -> Command,
    seconds: f64,
) -> Result<BTreeMap<String, f64>> {
    load(WARM_UP_SECONDS).read()?;
    let file = cluster.dir.join("perf.data");
    let record = || perf("record -q -F 499 --call-graph dwarf,8192", cluster, &file, &load(seconds));
    let (requests, micros) = cpu_time(&cluster.pids(), record)?;

    let samples = command("perf", "script --no-inline -F ip,sym -i").arg(file).read()?;
    let stacks: Vec<&str> = samples.split("\n\n").filter(|stack| !stack.trim().is_empty()).collect();
    ensure!(!stacks.is_empty(), "perf recorded no samples");

    let total = micros / requests;
    let mut costs = BTreeMap::from([("total".to_owned(), total)]);
    for stack in &stacks {
        let (stage, _) = STAGES[stage_of(stack)];
        *costs.entry(stage.to_owned()).or_default() += total / stacks.len() as f64;
    }
    Ok(costs)
}

/// Returns the index in [`STAGES`] for a stack with one frame per line, innermost first.
fn stage_of(stack: &str) -> usize {
    let stage =
        |frame: &str| STAGES.iter().position(|(_, names)| names.iter().any(|name| frame.contains(name)));
    stack.lines().find_map(stage).unwrap_or(STAGES.len() - 1)
}

/// Returns the number of each system call per request.
pub(super) fn syscalls(
    cluster: &BenchCluster,
    load: &dyn Fn(f64) -> Command,
    seconds: f64,
) -> Result<BTreeMap<String, f64>> {
    load(WARM_UP_SECONDS).read()?;
    let file = cluster.dir.join("perf-counts");
    let stat = "stat -x ; -e raw_syscalls:sys_enter,sched:sched_switch,syscalls:sys_enter_*";
    let requests = perf(stat, cluster, &file, &load(seconds))?;

    let parse = |line: &str| {
        let mut fields = line.split(';');
        let count: f64 = fields.next()?.parse().ok()?;
        let name = match fields.nth(1)? {
            "raw_syscalls:sys_enter" => "all system calls",
            "sched:sched_switch" => "context switches",
            other => other.trim_start_matches("syscalls:sys_enter_"),
        };
        Some((name.to_owned(), count / requests))
    };
    Ok(std::fs::read_to_string(file)?.lines().filter_map(parse).collect())
}

/// Attaches `perf` to the nodes while a load generator runs, and returns the number of requests.
fn perf(args: &str, cluster: &BenchCluster, output: &Path, load: &Command) -> Result<f64> {
    let pids: Vec<String> = cluster.pids().iter().map(u32::to_string).collect();
    let mut perf = command("perf", &format!("{args} -p {} -o", pids.join(",")));
    perf.arg(output).arg("--").arg(load.get_program()).args(load.get_args());
    Ok(LoadResult::measure(&mut perf)?.requests())
}
