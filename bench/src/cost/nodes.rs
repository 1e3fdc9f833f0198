//! Three nodes under callgrind, and the count of a workload on them.

use super::callgrind;
use super::client::{BurstClient, Contexts};
use super::clock::SlowClock;
use super::counts::RequestCounts;
use super::workloads::{CostWorkload, SCHEMA};
use crate::cluster::BenchCluster;
use crate::system;
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use std::fs;
use std::path::Path;
use xtask::process::{RunCommand, command, sleep, wait_until};

const NODES: usize = 3;
/// Settings under which every request does the same work.
const SETTINGS: [(&str, &str); 3] = [
    ("DUNLIN_NODE__WORKERS", "1"),
    ("DUNLIN_TRACING__PROBABILITY", "0.0"),
    ("DUNLIN_REPAIR__INTERVAL_S", "86400"),
];
/// Time for which the nodes run at the normal rate once they are ready, to finish the work of their start.
const START_SECONDS: f64 = 3.0;

/// A cluster whose instructions are counted. Dropping it kills the nodes, whose slow clocks would prolong a shutdown.
pub(super) struct CountedNodes {
    cluster: BenchCluster,
    clock: SlowClock,
    /// The least timestamp that no request has had.
    next_micros: i64,
    contexts: Contexts,
}

impl CountedNodes {
    /// Starts the build in `bin`, with the tables of all workloads, in a subdirectory of `work`.
    pub(super) fn start(bin: &Path, work: &Path) -> Result<CountedNodes> {
        let mut cluster = BenchCluster::start_with_env(bin, work, NODES, &SETTINGS)?;
        cluster.execute(SCHEMA)?;
        (1..=NODES).try_for_each(|node| cluster.stop_node(node, Signal::TERM))?;

        let clock = SlowClock::new(&cluster.dir)?;
        let mut nodes = CountedNodes { clock, cluster, next_micros: 0, contexts: Contexts::new() };
        let CountedNodes { cluster, clock, .. } = &mut nodes;
        fs::create_dir(cluster.dir.join("counts"))?;
        for node in 1..=NODES {
            let mut valgrind = command("valgrind", &format!("{} --instr-atstart=no", callgrind::OPTIONS));
            let directory = cluster.dir.display();
            valgrind.arg(format!("--vgdb-prefix={directory}/vgdb"));
            valgrind.arg(format!("--callgrind-out-file={directory}/counts/%p")).arg(bin.join("dunlin"));
            clock.apply_to(&mut valgrind);
            cluster.start_node_as(node, valgrind, "")?;
        }
        (1..=NODES).try_for_each(|node| cluster.wait_ready(node))?;
        (1..=NODES).try_for_each(|node| cluster.wait_for_members(node, NODES))?;

        sleep(START_SECONDS);
        clock.slow_down()?;
        nodes.tell_callgrind("instrumentation on").map(|()| nodes)
    }

    /// Runs a round to warm up, and then counts `rounds` more. Returns the round with the median total.
    pub(super) fn count(&mut self, workload: &CostWorkload, rounds: u32) -> Result<RequestCounts> {
        let ip = self.cluster.ip(1);
        if let Some(writer) = workload.filled_by.map(CostWorkload::named).transpose()? {
            self.run_round(&writer, &mut BurstClient::connect(&ip, &writer)?)?;
        }
        let mut client = BurstClient::connect(&ip, workload)?;
        self.run_round(workload, &mut client)?;

        let mut counted = Vec::new();
        for _ in 0..rounds {
            self.tell_callgrind("zero")?;
            self.run_round(workload, &mut client)?;
            counted.push(self.take_counts(workload.requests)?);
        }
        counted.sort_by_key(RequestCounts::total);
        let totals = Vec::from_iter(counted.iter().map(RequestCounts::total));
        eprintln!("{}: {totals:?}", workload.name);
        Ok(counted.swap_remove(counted.len() / 2))
    }

    /// Sends one round, and waits for the work that follows the responses, such as that of the third replica.
    fn run_round(&mut self, workload: &CostWorkload, client: &mut BurstClient<'_>) -> Result<()> {
        let first_micros = self.next_micros.max(self.clock.wall_micros());
        self.next_micros = first_micros + workload.requests as i64;
        client
            .run_round(first_micros, &mut self.contexts)
            .with_context(|| format!("the workload {} failed", workload.name))?;

        let (pids, mut idle_samples) = (self.cluster.pids(), 0);
        wait_until("the nodes are idle", || {
            sleep(0.05);
            idle_samples = if system::has_busy_thread(&pids)? { 0 } else { idle_samples + 1 };
            Ok(idle_samples == 3)
        })
    }

    /// Returns the instructions since the counts were last set to zero, for each of `requests`.
    fn take_counts(&self, requests: usize) -> Result<RequestCounts> {
        self.tell_callgrind("dump")?;
        let mut nodes = Vec::new();
        for entry in self.cluster.dir.join("counts").read_dir()? {
            // The file without a number is written only at the exit.
            let path = entry?.path();
            if path.extension().is_some() {
                nodes.push(callgrind::instructions_by_stage(&fs::read_to_string(&path)?)?);
                fs::remove_file(path)?;
            }
        }
        ensure!(nodes.len() == NODES, "callgrind has written the counts of {} nodes", nodes.len());

        let counts = RequestCounts::new(&nodes, requests);
        ensure!(counts.path() > 0, "no function was recognised: the build must not be static or stripped");
        Ok(counts)
    }

    fn tell_callgrind(&self, words: &str) -> Result<()> {
        let prefix = format!("--vgdb-prefix={}/vgdb", self.cluster.dir.display());
        let tell = |pid| command("vgdb", &format!("--pid={pid}")).arg(&prefix).args(words.split(' ')).read();
        self.cluster.pids().into_iter().try_for_each(|pid| tell(pid).map(drop))
    }
}

impl Drop for CountedNodes {
    fn drop(&mut self) {
        for node in 1..=NODES {
            // An error means that the node does not run.
            let _ = self.cluster.stop_node(node, Signal::KILL);
        }
    }
}
