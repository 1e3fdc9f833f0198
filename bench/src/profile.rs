//! CPU time by stage and system calls of a put and a get, from `perf`.
//!
//! The functions take a `load`, which creates the command of a load generator for a number of seconds.

use crate::cluster::BenchCluster;
use crate::load::{LoadResult, generator};
use crate::stages;
use crate::stats::{Measurements, table_header};
use crate::system::cpu_time;
use anyhow::{Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use xtask::build;
use xtask::process::{RunCommand, absolute, command, require};

const WARM_UP_SECONDS: f64 = 1.0;

/// The stages in the kernel, each with parts of the names of its functions. The first match counts.
const KERNEL_STAGES: &[(&str, &[&str])] = &[
    ("kernel: TCP", &["tcp_", "__sys_sendto", "__sys_recvfrom"]),
    ("kernel: UDP", &["udp_", "___sys_sendmsg", "recvmmsg"]),
    ("kernel: commit log", &["vfs_write", "pwrite", "iomap", "ext4_"]),
    ("kernel: wake-ups and polling", &["futex", "epoll", "eventfd", "schedule"]),
];

/// Break down the CPU time or the system calls of a put and a get at full load, over all nodes
#[derive(clap::Args)]
pub struct ProfileBench {
    /// The quantity
    kind: ProfileKind,
    /// Directories with the binaries of the builds; the last generates the load [default: a release build]
    #[arg(value_name = "DIR", value_parser = absolute)]
    builds: Vec<PathBuf>,
    /// Duration of each measurement
    #[arg(long, default_value_t = 6.0)]
    seconds: f64,
    /// Number of clients
    #[arg(long, default_value_t = 64)]
    clients: u32,
    /// Number of rows in the table, which lists the highest costs
    #[arg(long, default_value_t = 20)]
    top: usize,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum ProfileKind {
    /// Microseconds of CPU time by stage (needs binaries with symbols)
    Stages,
    /// System calls and context switches, including periodic ones (needs permission to use tracepoints)
    Syscalls,
}

impl ProfileBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        require(&[("perf", "Debian package linux-perf")])?;
        let builds = if self.builds.is_empty() { vec![build::release()?] } else { self.builds.clone() };
        let mut header = "per request, all nodes".to_owned();
        let mut columns = Vec::new();

        for mix in ["put", "get"] {
            for bin in &builds {
                let cluster = BenchCluster::start(bin, work, 3)?;
                columns.push(self.measure(&cluster, &builds[builds.len() - 1], mix)?);
                header += &format!(" | {mix}, {}", bin.display());
                cluster.remove()?;
            }
        }

        println!("{}", table_header(&header));
        for (name, costs) in rows(&columns).iter().take(self.top) {
            let cells: Vec<_> = costs.0.iter().map(|cost| format!("{cost:.2}")).collect();
            println!("| {name:.140} | {} |", cells.join(" | "));
        }
        Ok(())
    }

    /// Returns the costs of one request by name.
    fn measure(&self, cluster: &BenchCluster, load_bin: &Path, mix: &str) -> Result<BTreeMap<String, f64>> {
        let keys = match self.kind {
            ProfileKind::Stages => 20_000,
            ProfileKind::Syscalls => 2000,
        };
        let options = format!("--mix {mix} --keys {keys} --clients {}", self.clients);
        let hosts = cluster.hosts(3);
        let load = |seconds: f64| generator(load_bin, &hosts, &format!("{options} --seconds {seconds}"));

        match self.kind {
            ProfileKind::Stages => time_by_stage(cluster, &load, self.seconds),
            ProfileKind::Syscalls => syscalls(cluster, &load, self.seconds),
        }
    }
}

/// Returns each name with its cost in every column, starting with the highest cost.
fn rows(columns: &[BTreeMap<String, f64>]) -> Vec<(&String, Measurements)> {
    let names: BTreeSet<&String> = columns.iter().flat_map(BTreeMap::keys).collect();
    let costs = |name| columns.iter().map(|column| column.get(name).copied().unwrap_or(0.0)).collect();

    let mut rows: Vec<(_, Measurements)> = names.into_iter().map(|name| (name, costs(name))).collect();
    rows.sort_by(|(_, a), (_, b)| b.max().total_cmp(&a.max()));
    rows
}

/// Returns the microseconds per request of each stage, and their total. A sample counts for the stage of its innermost
/// recognised stack frame.
fn time_by_stage(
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
        *costs.entry(stage_of(stack).to_owned()).or_default() += total / stacks.len() as f64;
    }
    Ok(costs)
}

/// Returns the stage of a stack, innermost frame first. Each line has an address and a function.
fn stage_of(stack: &str) -> &'static str {
    let stage = |frame: &str| {
        let (_, function) = frame.trim_start().split_once(' ')?;
        let in_kernel =
            KERNEL_STAGES.iter().find(|(_, parts)| parts.iter().any(|part| function.contains(part)));
        stages::of_function(function).or(in_kernel.map(|(stage, _)| *stage))
    };
    stack.lines().find_map(stage).unwrap_or(stages::SCHEDULER)
}

/// Returns the number of each system call per request.
fn syscalls(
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
