//! Allocations per request, counted by probes on the allocator.

use crate::cluster::BenchCluster;
use crate::load::{RunningLoad, generator};
use crate::stats::table_header;
use crate::system::{count_events, require_perf};
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use xtask::build;
use xtask::process::{RunCommand, absolute, command};

/// Every response is one write to a client's socket, so this event counts requests.
const RESPONSE_EVENT: &str = "syscalls:sys_enter_sendto";

/// Count the allocations of a put and a get over all nodes (needs perf and permission to set probes)
///
/// Works with any build that has symbols. The probes make the nodes several times slower.
#[derive(clap::Args)]
pub struct AllocationsBench {
    /// Duration of each load; the first half is counted
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Directory with another build that generates the load
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    load_bin_dir: Option<PathBuf>,
}

impl AllocationsBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        require_perf()?;
        let (bin, group) = (build::release()?, format!("dunlin{}", std::process::id()));
        let add_probe = |entry: &&str| {
            let probe = format!("{group}:{entry}=mi_{entry}_aligned");
            command("perf", "probe -q -x").arg(bin.join("dunlin")).args(["-a", &probe]).run()
        };
        let result = ["malloc", "zalloc", "realloc"]
            .iter()
            .try_for_each(add_probe)
            .and_then(|()| self.count(&bin, &group, work));
        // Probes outlive this process, so they are removed after a failure too.
        let removed = command("perf", &format!("probe -q -d {group}:*")).run();
        result.and(removed)
    }

    fn count(&self, bin: &Path, group: &str, work: &Path) -> Result<()> {
        let cluster = BenchCluster::start(bin, work, 3)?;
        println!("{}", table_header("per request, all nodes | allocations"));
        for mix in ["get", "put"] {
            let options = format!("--keys 2000 --mix {mix} --clients 64 --seconds {}", self.seconds);
            let load_bin = self.load_bin_dir.as_deref().unwrap_or(bin);
            let load = RunningLoad::start(&mut generator(load_bin, &cluster.hosts(3), &options))?;
            let wait = command("sleep", &(self.seconds / 2.0).to_string());
            let (mut counts, _) =
                count_events(&format!("{group}:*,{RESPONSE_EVENT}"), &cluster.pids(), &wait, work)?;
            load.finish()?;
            let requests = counts.remove(RESPONSE_EVENT).context("perf counted no responses")?;
            println!("| {mix} | {:.0} |", counts.values().sum::<f64>() / requests);
        }
        Ok(())
    }
}
