//! The nodes of a running local cluster, and the effect of each command on them.

use super::args::{LocalCommand, NODES_MAX};
use super::convergence::{self, Convergence};
use super::listing::{ClusterListing, LocalNodeState, NodeListing};
use super::plan::{LocalClusterPlan, NodePlan};
use super::process::{NodeProcess, log_tail};
use anyhow::{Context, bail, ensure};
use dunlin_cluster::{JoinMode, departed_hosts};
use dunlin_types::HostId;
use dunlin_types::consistency::majority;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Maximum time to wait for the nodes of a previous run to exit.
const PREVIOUS_RUN_TIMEOUT: Duration = Duration::from_secs(20);

/// The owner of a local cluster's node processes.
pub struct NodeSupervisor {
    plan: LocalClusterPlan,
    nodes: Vec<SupervisedNode>,
}

struct SupervisedNode {
    plan: NodePlan,
    process: Option<NodeProcess>,
    /// Whether a command has stopped the node since its last start.
    is_stop_requested: bool,
    /// Host id that was last found in the data directory, which a test may have deleted since.
    host: Option<HostId>,
    has_left: bool,
    /// See [`NodeListing::group`].
    group: u32,
}

impl SupervisedNode {
    fn new(plan: NodePlan) -> SupervisedNode {
        SupervisedNode {
            plan,
            process: None,
            is_stop_requested: false,
            host: None,
            has_left: false,
            group: 0,
        }
    }

    fn state(&self) -> LocalNodeState {
        match self.process {
            Some(_) if self.is_stop_requested => LocalNodeState::Stopping,
            _ if self.has_left => LocalNodeState::Left,
            Some(_) => LocalNodeState::Running,
            None if self.plan.is_locked() => LocalNodeState::Unmanaged,
            None => LocalNodeState::Stopped,
        }
    }

    fn start(&mut self, entry: &JoinMode, members: usize) -> anyhow::Result<()> {
        if self.process.is_none() {
            self.process = Some(NodeProcess::start(&self.plan, entry, members)?);
            self.is_stop_requested = false;
        }
        Ok(())
    }

    fn ensure_managed(&self) -> anyhow::Result<()> {
        let NodePlan { name, admin, .. } = &self.plan;
        ensure!(
            self.state() != LocalNodeState::Unmanaged,
            "{name} was started by hand: stop it with `dunlin nodetool --host {admin} stopdaemon`, and use `dunlin \
             local start {name}`"
        );
        Ok(())
    }

    fn listing(&self) -> NodeListing {
        let NodePlan { client, cql, internode, admin, http, .. } = self.plan;
        NodeListing {
            name: self.plan.name.clone(),
            client,
            cql,
            internode,
            admin,
            http,
            pid: self.process.as_ref().and_then(NodeProcess::pid),
            state: self.state(),
            group: self.group,
        }
    }
}

impl NodeSupervisor {
    /// Creates a supervisor that has no nodes until [`Self::launch`].
    pub fn new(plan: LocalClusterPlan) -> NodeSupervisor {
        NodeSupervisor { plan, nodes: Vec::new() }
    }

    /// Starts every node that has not left the cluster, and returns their names.
    ///
    /// # Errors
    ///
    /// Fails if a data directory or address is unavailable, a file cannot be written, or a process cannot be started.
    pub async fn launch(&mut self) -> anyhow::Result<Vec<String>> {
        // Nodes whose launcher was killed take a moment to drain.
        let deadline = Instant::now() + PREVIOUS_RUN_TIMEOUT;
        while let Some(dir) = self.plan.locked_data_dir() {
            ensure!(
                Instant::now() < deadline,
                "another process is using {}: stop it first (was a node started by hand?)",
                dir.display()
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }

        // Addresses are assigned after the wait, or a node would find its HTTP port taken by its previous process.
        let nodes = self.plan.numbers.iter().map(|number| self.plan.node(*number).map(SupervisedNode::new));
        self.nodes = nodes.collect::<anyhow::Result<_>>()?;

        self.find_departures();
        self.nodes.retain(|node| !node.has_left);
        ensure!(!self.nodes.is_empty(), "every node in {} has left its cluster", self.plan.dir.display());

        let members = self.members();
        members.iter().try_for_each(|node| node.check_ports())?;
        members.iter().try_for_each(|node| self.plan.write_files(node, &members))?;

        let count = members.len();
        for (index, node) in self.nodes.iter_mut().enumerate() {
            let is_founder = self.plan.is_new && index == 0;
            node.start(&if is_founder { JoinMode::Bootstrap } else { JoinMode::Discover }, count)?;
        }
        self.send_partition().await;
        Ok(self.names())
    }

    /// Applies a command without waiting for its effect. Returns the names of the nodes that must now come up.
    ///
    /// # Errors
    ///
    /// Fails if a node is unknown, is not in a state for the command, or cannot be started.
    pub async fn apply(&mut self, command: &LocalCommand) -> anyhow::Result<Vec<String>> {
        self.find_departures();
        let started = match command {
            LocalCommand::Status => return Ok(Vec::new()),
            LocalCommand::Stop { nodes, kill, .. } => self.stop(nodes, *kill).map(|()| Vec::new()),
            LocalCommand::Start { nodes } => self.start(nodes).map(|()| nodes.clone()),
            LocalCommand::Add { nodes, replace } => self.add(nodes, replace.as_ref()),
            LocalCommand::Isolate { nodes } => self.isolate(nodes).map(|()| Vec::new()),
            LocalCommand::Reconnect { nodes } => self.reconnect(nodes).map(|()| Vec::new()),
        };

        // Also after an error, before which some nodes may have been started.
        self.send_partition().await;
        started
    }

    fn stop(&mut self, names: &[String], kill: bool) -> anyhow::Result<()> {
        let nodes = self.named(names)?;
        nodes.iter().try_for_each(|node| node.ensure_managed())?;

        for node in nodes {
            node.is_stop_requested = true;
            if let Some(process) = &node.process {
                process.stop(if kill { Signal::KILL } else { Signal::TERM });
            }
        }
        Ok(())
    }

    fn start(&mut self, names: &[String]) -> anyhow::Result<()> {
        let count = self.members().len();
        let nodes = self.named(names)?;
        for node in &nodes {
            let name = &node.plan.name;
            match node.state() {
                LocalNodeState::Left => {
                    bail!("{name} has left the cluster: `dunlin local add` starts a new node")
                }
                LocalNodeState::Stopping => bail!("{name} is still stopping"),
                _ => node.ensure_managed()?,
            }
        }
        nodes.into_iter().try_for_each(|node| node.start(&JoinMode::Discover, count))
    }

    fn add(&mut self, names: &[String], replaced: Option<&String>) -> anyhow::Result<Vec<String>> {
        let mut numbers =
            names.iter().map(|name| number_of(name)).collect::<anyhow::Result<BTreeSet<u16>>>()?;
        if numbers.is_empty() {
            numbers.insert(self.plan.next_number()?);
        }
        ensure!(replaced.is_none() || numbers.len() == 1, "only one node can replace another");
        self.ensure_joinable(replaced)?;

        let added =
            numbers.into_iter().map(|number| self.plan.node(number)).collect::<anyhow::Result<Vec<_>>>()?;
        for node in &added {
            ensure!(
                !node.data_dir().exists(),
                "{} already exists, in {}",
                node.name,
                node.data_dir().display()
            );
            node.check_ports()?;
        }

        let entry = replaced.cloned().map_or(JoinMode::Discover, JoinMode::Replace);
        let names: Vec<String> = added.iter().map(|node| node.name.clone()).collect();
        let stays = |node: &&NodePlan| Some(&node.name) != replaced && !names.contains(&node.name);
        let count = self.members().into_iter().filter(stays).count() + names.len();
        for plan in added {
            // A node whose data was deleted gives up its name.
            self.nodes.retain(|node| node.plan.name != plan.name);
            self.plan.write_files(&plan, &self.members())?;

            let mut node = SupervisedNode::new(plan);
            node.start(&entry, count)?;
            self.nodes.push(node);
        }
        Ok(names)
    }

    /// Checks that a new node reaches a majority of the members, not counting the stopped one that it replaces.
    fn ensure_joinable(&self, replaced: Option<&String>) -> anyhow::Result<()> {
        if let Some(name) = replaced {
            let is_stopped = match self.node(name) {
                Ok(node) => node.state() == LocalNodeState::Stopped,
                Err(_) => self.plan.has_lost_data(number_of(name)?),
            };
            ensure!(is_stopped, "only a stopped member can be replaced, and {name} is not one");
        }

        let members = self.nodes.iter().filter(|node| !node.has_left && Some(&node.plan.name) != replaced);
        let (reached, absent): (Vec<_>, Vec<_>) = members.partition(|node| {
            node.group == 0 && matches!(node.state(), LocalNodeState::Running | LocalNodeState::Unmanaged)
        });
        let count = reached.len() + absent.len();
        ensure!(count > 0, "the cluster has no other member through which a new node could join");

        let absent = Vec::from_iter(absent.iter().map(|node| node.plan.name.as_str()));
        ensure!(
            reached.len() >= majority(count),
            "a node joins only while it reaches a majority of the members: start or reconnect {}",
            absent.join(", ")
        );
        Ok(())
    }

    fn isolate(&mut self, names: &[String]) -> anyhow::Result<()> {
        // Any node that is not told of the partition would keep calling both sides.
        self.nodes.iter().try_for_each(SupervisedNode::ensure_managed)?;

        let others = self.nodes.iter().filter(|node| !node.has_left && !names.contains(&node.plan.name));
        let highest_group = others.map(|node| node.group).max().context(
            "the named nodes stay connected to each other, so at least one other node is needed for a partition",
        )?;
        for node in self.named(names)? {
            node.group = highest_group + 1;
        }
        Ok(())
    }

    fn reconnect(&mut self, names: &[String]) -> anyhow::Result<()> {
        let all = self.names();
        for node in self.named(if names.is_empty() { &all } else { names })? {
            node.group = 0;
        }
        Ok(())
    }

    /// Tells each running node which peers are in other groups.
    async fn send_partition(&mut self) {
        for index in 0..self.nodes.len() {
            let others = self.nodes.iter().filter(|peer| peer.group != self.nodes[index].group);
            let blocked = others.map(|peer| (peer.plan.name.clone(), peer.plan.internode)).collect();
            if let Some(process) = &mut self.nodes[index].process {
                process.block_peers(&blocked).await;
            }
        }
    }

    /// Asks the running nodes whether the commands so far have taken effect.
    ///
    /// # Errors
    ///
    /// Fails if one of the `started` nodes has exited.
    pub async fn check(&mut self, started: &[String]) -> anyhow::Result<Convergence> {
        for node in self.named(started)? {
            let name = &node.plan.name;
            ensure!(
                node.process.is_some(),
                "{name} exited during startup:\n{}",
                log_tail(&node.plan.log_file())
            );
        }

        self.find_departures();
        let running = self.nodes.iter().filter(|node| node.state() == LocalNodeState::Running);
        Ok(convergence::check(running.map(|node| &node.plan), &self.listing().nodes, started).await)
    }

    /// Forgets the processes that have exited. Returns the nodes that no command had stopped, with their exit statuses.
    pub fn collect_exits(&mut self) -> Vec<(&NodePlan, String)> {
        let mut unexpected = Vec::new();
        for node in &mut self.nodes {
            let Some(status) = node.process.as_mut().and_then(NodeProcess::poll_exit) else { continue };
            node.process = None;
            if !node.is_stop_requested {
                unexpected.push((&node.plan, status));
            }
        }
        unexpected
    }

    /// Returns whether every node has exited without a command to stop.
    pub fn have_all_exited(&self) -> bool {
        self.nodes.iter().all(|node| node.process.is_none() && !node.is_stop_requested)
    }

    /// Hands over the processes that are still running.
    pub fn take_processes(&mut self) -> Vec<NodeProcess> {
        self.collect_exits();
        self.nodes.iter_mut().filter_map(|node| node.process.take()).collect()
    }

    /// Returns the current state of all nodes.
    pub fn listing(&self) -> ClusterListing {
        let nodes = self.nodes.iter().map(SupervisedNode::listing).collect();
        ClusterListing { dir: self.plan.dir.to_string_lossy().into_owned(), nodes }
    }

    /// Updates which nodes have left the cluster. `nodetool` changes that without telling the launcher.
    fn find_departures(&mut self) {
        let mut saved = Vec::new();
        for node in &mut self.nodes {
            if let Some(membership) = node.plan.saved_membership() {
                node.host = Some(membership.host);
                saved.push(membership);
            }
        }

        let departed = departed_hosts(self.nodes.iter().filter_map(|node| node.host), &saved);
        for node in &mut self.nodes {
            node.has_left = node.host.is_some_and(|host| departed.contains(&host));
        }
    }

    fn members(&self) -> Vec<&NodePlan> {
        self.nodes.iter().filter(|node| !node.has_left).map(|node| &node.plan).collect()
    }

    fn names(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.plan.name.clone()).collect()
    }

    fn node(&self, name: &str) -> anyhow::Result<&SupervisedNode> {
        let found = self.nodes.iter().find(|node| node.plan.name == name);
        found.with_context(|| format!("there is no node {name:?}; the nodes are {}", self.names().join(", ")))
    }

    /// Returns the nodes with these names, each once. Fails if a name is unknown.
    fn named(&mut self, names: &[String]) -> anyhow::Result<Vec<&mut SupervisedNode>> {
        for name in names {
            self.node(name)?;
        }
        Ok(self.nodes.iter_mut().filter(|node| names.contains(&node.plan.name)).collect())
    }
}

/// Returns the number in the name of a node.
fn number_of(name: &str) -> anyhow::Result<u16> {
    let number = (1..=NODES_MAX).find(|number| name == format!("n{number}"));
    number.with_context(|| format!("a node cannot be named {name:?}: the names are n1 to n{NODES_MAX}"))
}
