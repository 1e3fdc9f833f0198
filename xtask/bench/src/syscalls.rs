//! System calls per request, counted by tracepoints.

use crate::cluster::BenchCluster;
use crate::load::{LoadResult, generator};
use crate::stats::table_header;
use crate::system::{count_events, require_perf};
use anyhow::Result;
use std::collections::BTreeMap;
use std::path::Path;
use xtask::build;
use xtask::process::RunCommand;

const EVENTS: &str = "raw_syscalls:sys_enter,sched:sched_switch,syscalls:sys_enter_*";
/// Events that occur less often per request are not listed.
const LISTED_MIN: f64 = 0.02;

/// Count the system calls of a put and a get over all nodes (needs perf and permission to use tracepoints)
///
/// Periodic work is included and weighs more on a slower machine, so compare builds in alternating runs.
#[derive(clap::Args)]
pub struct SyscallsBench {
    /// Number of clients
    #[arg(long, default_value_t = 64)]
    clients: u32,
    /// Duration of each measurement
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
}

impl SyscallsBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        require_perf()?;
        let cluster = BenchCluster::start(&build::release()?, work, 3)?;
        let mut per_request: BTreeMap<String, [f64; 2]> = BTreeMap::new();
        for (column, mix) in ["put", "get"].into_iter().enumerate() {
            let load = |seconds: f64| {
                let options =
                    format!("--keys 2000 --mix {mix} --clients {} --seconds {seconds}", self.clients);
                generator(&cluster.bin, &cluster.hosts(3), &options)
            };
            // Warm up.
            load(1.0).read()?;
            let (counts, output) = count_events(EVENTS, &cluster.pids(), &load(self.seconds), work)?;
            let result = LoadResult::parse(&output)?;
            println!("{mix}: {:.0} requests/s", result.rate);
            for (event, count) in counts {
                per_request.entry(event).or_default()[column] = count / result.requests();
            }
        }
        let mut rows: Vec<_> =
            per_request.into_iter().filter(|(_, [put, get])| put.max(*get) >= LISTED_MIN).collect();
        rows.sort_by(|(_, [a, _]), (_, [b, _])| b.total_cmp(a));
        println!("\n{}", table_header("per request | put | get"));
        for (event, [put, get]) in rows {
            let name = match event.as_str() {
                "raw_syscalls:sys_enter" => "all system calls",
                "sched:sched_switch" => "context switches",
                other => other.trim_start_matches("syscalls:sys_enter_"),
            };
            println!("| {name} | {put:.2} | {get:.2} |");
        }
        Ok(())
    }
}
