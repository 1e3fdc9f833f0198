//! A request's CPU time by stage, from `perf` samples.

use crate::cluster::BenchCluster;
use crate::load::generator;
use crate::stats::table_header;
use crate::system::{cpu_per_request, perf, require_perf};
use anyhow::{Result, ensure};
use std::path::{Path, PathBuf};
use xtask::process::{RunCommand, absolute, command};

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

/// Break down the CPU time of a put and a get by stage, for two builds (needs perf)
///
/// A sample counts for the stage of its innermost recognised stack frame, so the binaries must have symbols.
#[derive(clap::Args)]
pub struct StagesBench {
    /// Directory with the binaries of the base build
    #[arg(value_name = "BASE_DIR", value_parser = absolute)]
    base: PathBuf,
    /// Directory with the binaries of the new build, which also generates the load
    #[arg(value_name = "NEW_DIR", value_parser = absolute)]
    new: PathBuf,
    /// Duration of each measurement
    #[arg(long, default_value_t = 6.0)]
    seconds: f64,
}

impl StagesBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        require_perf()?;
        let (mut puts, mut gets) = (Vec::new(), Vec::new());
        for bin in [&self.base, &self.new] {
            let cluster = BenchCluster::start(bin, work, 3)?;
            puts.push(self.profile(&cluster, "put")?);
            gets.push(self.profile(&cluster, "get")?);
            cluster.remove()?;
        }
        println!(
            "{}",
            table_header("CPU time of all nodes (µs) | put, base | put, new | get, base | get, new")
        );
        for (row, name) in STAGES.iter().map(|(name, _)| *name).chain(["total"]).enumerate() {
            let cells: Vec<_> =
                puts.iter().chain(&gets).map(|column| format!("{:.1}", column[row])).collect();
            println!("| {name} | {} |", cells.join(" | "));
        }
        Ok(())
    }

    /// Returns the microseconds per request of each stage, followed by their total.
    fn profile(&self, cluster: &BenchCluster, mix: &str) -> Result<Vec<f64>> {
        let load = |seconds: f64| {
            generator(&self.new, &cluster.hosts(3), &format!("--mix {mix} --keys 20000 --seconds {seconds}"))
        };
        // Warm up code and memory.
        load(self.seconds.min(1.0)).read()?;
        let data = cluster.dir.join("perf.data");
        let mut record = perf("record -q -F 499 --call-graph dwarf,8192", &cluster.pids());
        let measured = load(self.seconds);
        record.arg("-o").arg(&data).arg("--").arg(measured.get_program()).args(measured.get_args());
        let (_, micros) = cpu_per_request(&cluster.pids(), &mut record)?;
        let samples = command("perf", "script --no-inline -F ip,sym -i").arg(data).read()?;
        let mut counts = vec![0.0; STAGES.len()];
        for stack in samples.split("\n\n").filter(|stack| !stack.trim().is_empty()) {
            counts[stage_of(stack)] += 1.0;
        }
        let total: f64 = counts.iter().sum();
        ensure!(total > 0.0, "perf recorded no samples");
        Ok(counts.iter().map(|count| micros * count / total).chain([micros]).collect())
    }
}

/// Returns the index in [`STAGES`] for a stack with one frame per line, innermost first.
fn stage_of(stack: &str) -> usize {
    let stage =
        |frame: &str| STAGES.iter().position(|(_, names)| names.iter().any(|name| frame.contains(name)));
    stack.lines().find_map(stage).unwrap_or(STAGES.len() - 1)
}
