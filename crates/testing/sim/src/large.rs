//! A run with hundreds of nodes: a fixed sequence of joins and failures under the usual workload and oracles.
//!
//! Each step waits until the cluster has converged, and records the time and the messages that this took.

use crate::cluster::SimCluster;
use crate::fault::SimFault;
use crate::options::{Protocols, SeedLists, SimOptions};
use dunlin_check::oracle::{Rule, TableMode, Violation};
use dunlin_testkit::network::{NetworkConditions, NetworkStatistics};
use dunlin_types::Consistency;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// Possible numbers of nodes. The number of a machine must fit in the last byte of its address.
pub const LARGE_NODES: RangeInclusive<i64> = 10..=250;
/// Number of nodes that form the cluster.
const FIRST_NODES: u32 = 3;
/// Number of nodes that join while a member loses power.
const LATE_NODES: u32 = 5;
/// Time limit for the cluster to converge after a step.
const CONVERGE_WITHIN: Nanos = 120 * SECOND;
/// Duration of the step without a fault.
const QUIET_FOR: Nanos = 5 * SECOND;
/// Duration of the network partition; long enough for failure detection, and for connections to time out.
const SPLIT_FOR: Nanos = 12 * SECOND;

/// Measurements of one step of a large run.
#[derive(Clone, Debug)]
pub struct LargeRunStep {
    /// Description of the step.
    pub name: &'static str,
    /// Number of nodes that were running at its end.
    pub nodes: usize,
    /// Virtual time until the cluster had converged, to a tenth of a second.
    pub took: Nanos,
    /// Number of requests and responses that all nodes sent meanwhile, including those of the workload.
    pub messages: u64,
    /// Size of those messages, in bytes.
    pub bytes: u64,
}

impl SimOptions {
    /// Returns the options of a run that grows to a number of `nodes` in [`LARGE_NODES`]. Odd seeds have siblings.
    pub fn large(seed: u64, nodes: u32) -> SimOptions {
        let levels = vec![(Consistency::Quorum, 10), (Consistency::One, 2), (Consistency::All, 1)];
        SimOptions {
            seed,
            is_large: true,
            nodes: FIRST_NODES,
            joiners: nodes - FIRST_NODES,
            mode: if seed.is_multiple_of(2) { TableMode::LastWriteWins } else { TableMode::Siblings },
            repair_interval_s: 30,
            purge_margin_s: 240,
            clients: 16,
            // Enough for most nodes to be a replica of some key.
            keys: 10 + nodes / 2,
            keys_change_every: 30 * SECOND,
            think_time: 100 * MILLISECOND,
            padding_max: 0,
            write_levels: levels.clone(),
            read_levels: levels,
            buffered: 0.0,
            expiring: 0.0,
            // A scan asks nodes all over the ring.
            scans: 0.002,
            internode_requests: 16_384,
            statements: 8192,
            network_conditions: NetworkConditions {
                delay_min: 2 * MILLISECOND,
                delay_max: 10 * MILLISECOND,
                duplication: 0.0,
            },
            fault_kinds: Vec::new(),
            gentle: false,
            hints_only: false,
            sloppy: false,
            seed_lists: SeedLists::Same,
            clients_use: Protocols::Text,
            ..SimOptions::idle(0)
        }
    }
}

/// The steps of a large run, while they are played.
pub(crate) struct LargeRun {
    cluster: Arc<SimCluster>,
    /// Time and network counters at the start of the current step.
    start: (Nanos, NetworkStatistics),
    /// The steps that have ended.
    pub steps: Vec<LargeRunStep>,
}

impl LargeRun {
    /// Begins the first step on a cluster that has formed.
    pub(crate) fn new(cluster: &Arc<SimCluster>) -> LargeRun {
        let start = (cluster.world.now(), cluster.network.statistics());
        LargeRun { cluster: cluster.clone(), start, steps: Vec::new() }
    }

    /// Plays all steps. Returns a violation for the first that does not converge.
    pub(crate) async fn play(&mut self) -> Result<(), Violation> {
        let cluster = self.cluster.clone();
        let nodes = cluster.options.nodes + cluster.options.joiners;
        let join = |machine: u32| cluster.inject(SimFault::Join { machine });
        let before_growth = nodes - nodes / 10;
        (FIRST_NODES..before_growth - LATE_NODES).for_each(join);
        self.converge("most nodes join at once").await?;

        (before_growth - LATE_NODES..before_growth).for_each(join);
        cluster.inject(SimFault::Power { machine: FIRST_NODES, lasts: 2 * SECOND });
        self.converge("five nodes join, and a member loses power for 2 s").await?;

        let absent = self.without_common_range(before_growth);
        cluster.kill_and_wait(&absent).await;
        (before_growth..nodes).for_each(join);
        self.await_joins(before_growth..nodes).await?;
        for machine in absent {
            cluster.start(machine);
        }
        self.converge("the absent members return").await?;

        cluster.world.sleep(QUIET_FOR).await;
        self.converge("no fault").await?;

        let killed: Vec<u32> = (0..nodes).step_by(10).collect();
        self.kill(&killed).await?;
        for machine in killed {
            cluster.start(machine);
        }
        self.converge("the killed nodes start again").await?;

        cluster.inject(SimFault::Split { group: 0x1111_1111, lasts: SPLIT_FOR });
        cluster.world.sleep(SPLIT_FOR).await;
        self.end_step("a quarter of the nodes is cut off");
        self.converge("the network partition ends").await?;

        cluster.inject(SimFault::Replace { machine: nodes / 2, by: nodes / 2 });
        self.converge("a node loses its disk, and is replaced").await
    }

    /// Returns two of the first `machines` that share no range. In a small cluster there may be only one.
    fn without_common_range(&self, machines: u32) -> Vec<u32> {
        let Some(first) = self.cluster.running(FIRST_NODES) else { return Vec::new() };
        let view = first.node.view();
        let is_apart = |other: &u32| {
            let host = self.cluster.running(*other).map(|running| running.node.host());
            let mut owned = view.tables().flat_map(|table| view.owned(table));
            host.is_some_and(|host| owned.all(|vnode| !vnode.peers.contains(&host)))
        };
        [FIRST_NODES].into_iter().chain((FIRST_NODES + 1..machines).find(is_apart)).collect()
    }

    /// Ends the step when the nodes on these machines have joined.
    async fn await_joins(&mut self, machines: Range<u32>) -> Result<(), Violation> {
        let (name, world) = ("a tenth of the nodes joins while members are down", self.cluster.world.clone());
        let deadline = world.now() + CONVERGE_WITHIN;
        while let Some(machine) = machines.clone().find(|machine| !self.cluster.is_ready(*machine)) {
            if world.now() > deadline {
                let message = format!("{name}: n{} is not ready", machine + 1);
                return Err(Violation { rule: Rule::NOT_HEALED, message });
            }
            world.sleep(100 * MILLISECOND).await;
        }
        self.end_step(name);
        Ok(())
    }

    /// Kills nodes, and ends the step when all others have marked them down.
    async fn kill(&mut self, machines: &[u32]) -> Result<(), Violation> {
        for (machine, host) in self.cluster.kill_and_wait(machines).await {
            if self.cluster.running_all().iter().any(|running| running.node.view().is_alive(host)) {
                let message = format!("n{} was killed, but some nodes have not marked it down", machine + 1);
                return Err(Violation { rule: Rule::NODE_HEALTH, message });
            }
        }
        self.end_step("a tenth of the nodes is killed, and marked down by all");
        Ok(())
    }

    /// Ends the step when every node serves, sees all others as up, and has one ring layout with all of them.
    async fn converge(&mut self, name: &'static str) -> Result<(), Violation> {
        if let Err(why) = self.cluster.wait_until_healthy(CONVERGE_WITHIN).await {
            return Err(Violation { rule: why.rule, message: format!("{name}: {}", why.message) });
        }
        self.end_step(name);
        Ok(())
    }

    fn end_step(&mut self, name: &'static str) {
        let (now, after) = (self.cluster.world.now(), self.cluster.network.statistics());
        let (started, before) = std::mem::replace(&mut self.start, (now, after));
        let step = LargeRunStep {
            name,
            nodes: self.cluster.running_all().len(),
            took: now - started,
            messages: after.sent - before.sent,
            bytes: after.bytes - before.bytes,
        };
        tracing::info!(?step, "step ended");
        self.steps.push(step);
    }
}
