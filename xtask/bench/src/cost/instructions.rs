//! Instructions and allocations per request, counted by callgrind.
//!
//! The counts hardly depend on the load of the machine. Nodes run about 30 times slower than usual, so fewer requests
//! share a packet.

use super::callgrind::CallgrindCosts;
use crate::cluster::BenchCluster;
use crate::load::LoadResult;
use anyhow::Result;
use rustix::process::Signal;
use std::process::Command;
use std::time::Instant;
use xtask::process::{RunCommand, command, sleep};

/// One run under callgrind.
struct CountedRun {
    seconds: f64,
    requests: f64,
    costs: CallgrindCosts,
}

/// Returns the costs of one request, with the sum of the instructions under the name `total`. `load` creates the command
/// of a load generator for a number of seconds.
pub(super) fn per_request(
    cluster: &mut BenchCluster,
    load: &dyn Fn(f64) -> Command,
    seconds: f64,
) -> Result<CallgrindCosts> {
    (1..=3).try_for_each(|node| cluster.stop_node(node, Signal::TERM))?;
    let idle = count(cluster, seconds, &|seconds| {
        sleep(seconds);
        Ok(0.0)
    })?;
    let requests = |seconds| Ok(LoadResult::measure(&mut load(seconds))?.requests());
    let short = count(cluster, 1.0, &requests)?;
    let long = count(cluster, seconds + 1.0, &requests)?;

    // Subtracting the short run and an idle cluster's work leaves the cost of the additional requests.
    let marginal = |cost: &dyn Fn(&CallgrindCosts) -> f64| {
        let background = cost(&idle.costs) * (long.seconds - short.seconds) / idle.seconds;
        (cost(&long.costs) - cost(&short.costs) - background) / (long.requests - short.requests)
    };

    let mut result = CallgrindCosts {
        instructions: [("total".to_owned(), marginal(&|costs| costs.instructions.values().sum()))].into(),
        allocations: marginal(&|costs| costs.allocations),
    };
    for function in long.costs.instructions.keys() {
        let own = marginal(&|costs| costs.instructions.get(function).copied().unwrap_or(0.0));
        result.instructions.insert(function.clone(), own);
    }
    Ok(result)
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
