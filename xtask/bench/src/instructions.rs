//! Instructions per request, counted by callgrind.

use crate::callgrind::CallgrindCosts;
use crate::cluster::BenchCluster;
use crate::load::{LoadResult, generator};
use crate::stats::table_header;
use anyhow::Result;
use rustix::process::Signal;
use std::path::Path;
use std::time::Instant;
use xtask::build;
use xtask::process::{RunCommand, command, require, sleep};

/// Count the user-space instructions and allocations of a put and a get over all nodes (needs valgrind)
///
/// The counts hardly depend on the load of the machine. A short run and an idle cluster's work are subtracted from
/// a longer run, which leaves the cost of one more request. Nodes run about 30 times slower than usual, so fewer
/// requests share a packet. Binaries in DUNLIN_BIN_DIR must be built with the feature `valgrind`.
#[derive(clap::Args)]
pub struct InstructionsBench {
    /// Difference between the durations of the long and the short run
    #[arg(long, default_value_t = 6.0)]
    seconds: f64,
    /// Number of most expensive functions to list
    #[arg(long, default_value_t = 20)]
    functions: usize,
}

/// One run under callgrind.
struct CountedRun {
    seconds: f64,
    requests: f64,
    costs: CallgrindCosts,
}

impl InstructionsBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        require(&[("valgrind", "Debian package valgrind")])?;
        let bin = build::in_profile("release", "--bin dunlin --bin nodetool --features dunlin-cli/valgrind")?;
        let mut cluster = BenchCluster::start(&bin, work, 3)?;
        (1..=3).try_for_each(|node| cluster.stop_node(node, Signal::TERM))?;
        let hosts = cluster.hosts(3);
        let idle = count(&mut cluster, self.seconds, &|seconds| {
            sleep(seconds);
            Ok(0.0)
        })?;
        let mut listings = String::new();
        println!("{}", table_header("per request, all nodes | instructions | allocations"));
        for mix in ["get", "put"] {
            let load = |seconds| {
                let options = format!("--keys 300 --clients 16 --mix {mix} --seconds {seconds}");
                Ok(LoadResult::measure(&mut generator(&bin, &hosts, &options))?.requests())
            };
            let (short, long) =
                (count(&mut cluster, 1.0, &load)?, count(&mut cluster, self.seconds + 1.0, &load)?);
            let per_request = |cost: &dyn Fn(&CallgrindCosts) -> f64| {
                let background = cost(&idle.costs) * (long.seconds - short.seconds) / idle.seconds;
                (cost(&long.costs) - cost(&short.costs) - background) / (long.requests - short.requests)
            };
            let total = per_request(&|costs| costs.instructions.values().sum());
            println!("| {mix} | {total:.0} | {:.0} |", per_request(&|costs| costs.allocations));
            let own_cost =
                |name| (per_request(&|costs| costs.instructions.get(name).copied().unwrap_or(0.0)), name);
            let mut functions: Vec<(f64, &String)> = long.costs.instructions.keys().map(own_cost).collect();
            functions.sort_by(|a, b| b.0.total_cmp(&a.0));
            listings += &format!("\n{mix}, instructions per function, excluding its calls:\n");
            listings.extend(
                functions
                    .iter()
                    .take(self.functions)
                    .map(|(cost, name)| format!("{cost:8.0}  {name:.140}\n")),
            );
        }
        print!("{listings}");
        Ok(())
    }
}

/// Starts the stopped nodes under callgrind, counts a workload, and stops them again. The workload takes its duration
/// and returns its number of requests.
fn count(
    cluster: &mut BenchCluster,
    seconds: f64,
    workload: &dyn Fn(f64) -> Result<f64>,
) -> Result<CountedRun> {
    let output = tempfile::tempdir_in(&cluster.dir)?;
    for node in 1..=3 {
        let mut valgrind = command("valgrind", "--tool=callgrind --instr-atstart=no");
        valgrind
            .arg(format!("--callgrind-out-file={}/%p", output.path().display()))
            .arg(cluster.bin.join("dunlin"));
        cluster.start_node_as(node, valgrind, "")?;
    }
    (1..=3).try_for_each(|node| cluster.wait_ready(node))?;
    (1..=3).try_for_each(|node| cluster.wait_for_members(node, 3))?;
    // Warm up.
    workload(1.0)?;
    let pids: Vec<String> = cluster.pids().iter().map(u32::to_string).collect();
    let start = Instant::now();
    command("callgrind_control", "-i on").args(&pids).read()?;
    let requests = workload(seconds)?;
    command("callgrind_control", "-i off").args(&pids).read()?;
    let mut run =
        CountedRun { seconds: start.elapsed().as_secs_f64(), requests, costs: CallgrindCosts::default() };
    (1..=3).try_for_each(|node| cluster.stop_node(node, Signal::TERM))?;
    for file in output.path().read_dir()? {
        run.costs.add(&std::fs::read_to_string(file?.path())?);
    }
    Ok(run)
}
