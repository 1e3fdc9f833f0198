//! A cluster whose nodes run under memory limits.

use super::recorder::PhaseRecorder;
use super::rows::ExpectedRows;
use crate::cluster::BenchCluster;
use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use xtask::process::{RunCommand, sleep};

/// Maximum time for which a new node may stream its data.
const JOIN_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// Three nodes with the default settings, and the table of their load.
pub(super) struct LimitedCluster<'a> {
    pub cluster: BenchCluster,
    recorder: &'a PhaseRecorder,
    rows: &'a ExpectedRows,
}

impl<'a> LimitedCluster<'a> {
    /// Starts a new cluster, and creates the empty table of `rows` with three replicas.
    pub(super) fn start(
        bin: &Path,
        work: &Path,
        recorder: &'a PhaseRecorder,
        rows: &'a ExpectedRows,
    ) -> Result<LimitedCluster<'a>> {
        let mut nodes = LimitedCluster { cluster: BenchCluster::start(bin, work, 3)?, recorder, rows };
        // `dunlin local` sets one worker instead of the default.
        nodes.cluster.set_env("DUNLIN_NODE__WORKERS", "0");
        // Only the memory that a process allocates in a group counts towards its limit.
        (1..=3).try_for_each(|node| nodes.restart(node, Signal::TERM))?;
        let keyspace = rows.keyspace;
        nodes.cluster.execute(&format!(
            "CREATE KEYSPACE {keyspace} WITH replication = {{'class': 'SimpleStrategy', 'replication_factor': 3}};\n\
             CREATE TABLE {keyspace}.t (k bigint PRIMARY KEY, v text) WITH conflicts = 'last_write_wins';"
        ))?;
        Ok(nodes)
    }

    /// Returns the addresses of some nodes.
    pub(super) fn hosts(&self, nodes: &[usize]) -> Vec<String> {
        nodes.iter().map(|node| self.cluster.ip(*node)).collect()
    }

    /// Runs and records a phase, while the nodes `loaded` coordinate the load. Fails if a node has exited by itself.
    pub(super) fn phase(
        &mut self,
        name: &str,
        loaded: &[usize],
        action: impl FnOnce(&mut LimitedCluster<'a>) -> Result<()>,
    ) -> Result<()> {
        let (recorder, rows, hosts) = (self.recorder, self.rows, self.hosts(loaded));
        recorder.measure(name, rows, &hosts, || {
            let result = action(self);
            self.cluster.check_running().and(result)
        })
    }

    /// Creates a `dunlin` command for a node's admin port, whose CPU time and memory are recorded.
    pub(super) fn dunlin(&self, node: usize, args: &str) -> Command {
        let mut command = self.recorder.commands.command(&self.cluster.bin.join("dunlin"));
        command.args(args.split_whitespace()).arg("--host").arg(self.cluster.ip(node));
        command.stdout(std::io::stderr());
        command
    }

    /// Loads the file that [`ExpectedRows::write_csv`] has written, and deletes it.
    pub(super) fn load(&self, csv: &Path) -> Result<()> {
        let mut load = self.dunlin(1, &format!("load --table {}.t", self.rows.keyspace));
        load.arg("--sort-dir").arg(&self.cluster.dir).arg(csv).run()?;
        Ok(fs::remove_file(csv)?)
    }

    fn start_node(&mut self, node: usize, args: &str) -> Result<()> {
        let program = self.recorder.nodes[node - 1].command(&self.cluster.bin.join("dunlin"));
        self.cluster.start_node_as(node, program, args)
    }

    /// Waits until each of the `nodes` reports as many members as up.
    pub(super) fn wait_for_members(&self, nodes: &[usize]) -> Result<()> {
        nodes.iter().try_for_each(|node| self.cluster.wait_for_members(*node, nodes.len()))
    }

    /// Stops one of the first three nodes, starts it again, and waits until it serves.
    pub(super) fn restart(&mut self, node: usize, signal: Signal) -> Result<()> {
        self.cluster.stop_node(node, signal)?;
        self.start_node(node, "")?;
        self.cluster.wait_ready(node)?;
        self.wait_for_members(&[1, 2, 3])
    }

    /// Kills node 3, deletes its data, and waits until node 4 has replaced it.
    pub(super) fn replace(&mut self) -> Result<()> {
        self.cluster.stop_node(3, Signal::KILL)?;
        fs::remove_dir_all(self.cluster.node_dir(3).join("data"))?;
        self.wait_for_members(&[1, 2])?;
        self.cluster.configure_node(4)?;
        self.start_node(4, "--replace n3")?;
        let start = Instant::now();
        while !self.cluster.nodetool(4, "wait joined --timeout 10").succeeds() {
            self.cluster.check_running()?;
            ensure!(start.elapsed() < JOIN_TIMEOUT, "timed out waiting until n4 has joined");
            sleep(0.1);
        }
        self.cluster.nodetool(1, "wait").read()?;
        self.wait_for_members(&[1, 2, 4])
    }

    /// Runs `action` while the nodes `paused` are suspended, and all nodes `running` have marked them down.
    pub(super) fn with_paused(
        &mut self,
        paused: &[usize],
        running: &[usize],
        action: impl FnOnce(&mut LimitedCluster<'a>) -> Result<()>,
    ) -> Result<()> {
        paused.iter().try_for_each(|node| self.cluster.signal(*node, Signal::STOP))?;
        self.wait_for_members(running)?;
        action(self)?;
        paused.iter().try_for_each(|node| self.cluster.signal(*node, Signal::CONT))?;
        self.wait_for_members(&[running, paused].concat())
    }
}
