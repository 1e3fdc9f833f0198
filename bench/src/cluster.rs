//! The cluster launcher of all benchmarks: `dunlin local`, plus control over single nodes. Needs Linux.
//!
//! Nodes are numbered from 1. Node N listens on the default ports of the loopback address 127.x.y.N.

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use xtask::process::{Background, RunCommand, command, free_subnet, signal, wait_until};

/// A running cluster. Dropping it stops all nodes and keeps their files.
pub struct BenchCluster {
    /// Directory of the binaries.
    pub bin: PathBuf,
    /// Directory of the nodes' files.
    pub dir: PathBuf,
    /// The first three bytes of the nodes' addresses.
    subnet: String,
    env: Vec<(String, String)>,
    /// Process ids of the running nodes.
    pids: BTreeMap<usize, u32>,
    /// The nodes that were started individually; the others are children of the launcher.
    children: BTreeMap<usize, Background>,
    _launcher: Background,
}

impl BenchCluster {
    /// Starts a new cluster in a subdirectory of `work`, and returns when it is ready.
    pub(crate) fn start(bin: &Path, work: &Path, size: usize) -> Result<BenchCluster> {
        BenchCluster::start_with_env(bin, work, size, &[])
    }

    /// Starts a new cluster whose nodes have these environment variables, which override configuration keys.
    pub(crate) fn start_with_env(
        bin: &Path,
        work: &Path,
        size: usize,
        env: &[(&str, &str)],
    ) -> Result<BenchCluster> {
        let dir = tempfile::Builder::new().prefix("cluster.").tempdir_in(work)?.keep().canonicalize()?;
        let (subnet, log) = (free_subnet()?, dir.join("launcher.log"));
        let mut local =
            command(bin.join("dunlin"), &format!("local --nodes {size} --first-ip {subnet}.1 --dir"));
        let mut launcher = Background::spawn(local.arg(&dir).envs(env.iter().copied()), &log)?;
        wait_until("the cluster is ready", || {
            ensure!(launcher.is_running(), "`dunlin local` exited:\n{}", fs::read_to_string(&log)?);
            Ok(fs::read_to_string(&log)?.lines().any(|line| line == "ready"))
        })?;
        let pid = |node| Ok((node, find_process(&dir.join(format!("n{node}/dunlin.toml")))?));
        let pids = (1..=size).map(pid).collect::<Result<_>>()?;
        let env = env.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        Ok(BenchCluster {
            bin: bin.to_owned(),
            dir,
            subnet,
            env,
            pids,
            children: BTreeMap::new(),
            _launcher: launcher,
        })
    }

    /// Sets an environment variable for the nodes that are started from now on.
    pub(crate) fn set_env(&mut self, name: &str, value: &str) {
        self.env.push((name.to_owned(), value.to_owned()));
    }

    /// Stops the cluster and deletes its files.
    pub(crate) fn remove(self) -> Result<()> {
        let dir = self.dir.clone();
        drop(self);
        Ok(fs::remove_dir_all(dir)?)
    }

    /// Returns a node's IP address.
    pub(crate) fn ip(&self, node: usize) -> String {
        format!("{}.{node}", self.subnet)
    }

    /// Returns the addresses of nodes 1 to `last` as a value for `--host`.
    pub(crate) fn hosts(&self, last: usize) -> String {
        (1..=last).map(|node| self.ip(node)).collect::<Vec<_>>().join(",")
    }

    /// Returns the addresses of the running nodes' HTTP ports.
    pub(crate) fn http_addresses(&self) -> Result<Vec<SocketAddr>> {
        self.pids.keys().map(|&node| Ok(SocketAddr::new(self.ip(node).parse()?, 9040))).collect()
    }

    /// Returns the directory with a node's `dunlin.toml`, `log` and `data`.
    pub(crate) fn node_dir(&self, node: usize) -> PathBuf {
        self.dir.join(format!("n{node}"))
    }

    /// Returns the process ids of the running nodes, in the order of their numbers.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.pids.values().copied().collect()
    }

    /// Creates a `dunlin` command that connects to a node.
    pub(crate) fn dunlin(&self, node: usize, args: &str) -> Command {
        command(self.bin.join("dunlin"), &format!("{args} --host {}", self.ip(node)))
    }

    /// Creates a `nodetool` command that connects to a node and prints JSON.
    pub(crate) fn nodetool(&self, node: usize, args: &str) -> Command {
        command(self.bin.join("nodetool"), &format!("--host {} --format json {args}", self.ip(node)))
    }

    /// Runs `nodetool` on one running node after the other.
    pub(crate) fn nodetool_on_all(&self, args: &str) -> Result<()> {
        self.pids.keys().try_for_each(|&node| self.nodetool(node, args).read().map(drop))
    }

    /// Creates a table with the columns of `dunlin.kv` and the conflict mode `conflicts`.
    pub(crate) fn create_kv_table(&self, table: &str, conflicts: &str) -> Result<()> {
        let columns = "key text PRIMARY KEY, value text";
        self.execute(&format!("CREATE TABLE {table} ({columns}) WITH conflicts = '{conflicts}';")).map(drop)
    }

    /// Executes CQL statements on node 1 and returns the shell's output.
    pub(crate) fn execute(&self, statements: &str) -> Result<String> {
        let file = self.dir.join("statements.cql");
        fs::write(&file, statements)?;
        self.shell().arg("-f").arg(file).read()
    }

    /// Creates a `dunlin shell` command that connects to node 1.
    pub(crate) fn shell(&self) -> Command {
        command(self.bin.join("dunlin"), &format!("shell {}", self.ip(1)))
    }

    /// Returns the sum of a node's metrics whose names start with `prefix`.
    pub(crate) fn metric(&self, node: usize, prefix: &str) -> Result<f64> {
        let url = format!("http://{}:7199/metrics", self.ip(node));
        let metrics = command("curl", "--silent --fail --noproxy *").arg(url).read()?;
        let series = metrics.lines().filter(|line| line.starts_with(prefix));
        Ok(series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    }

    /// Returns the number of members that a node reports as up and normal; 0 if the node does not respond.
    pub(crate) fn members_up(&self, node: usize) -> usize {
        let status = self.nodetool(node, "status").read_json().unwrap_or(Value::Null);
        let members = status["nodes"].as_array().into_iter().flatten();
        members.filter(|member| member["up"] == true && member["state"] == "normal").count()
    }

    /// Waits until a node reports exactly `count` members as up and normal.
    pub(crate) fn wait_for_members(&self, node: usize, count: usize) -> Result<()> {
        wait_until(&format!("n{node} reports {count} members as up"), || Ok(self.members_up(node) == count))
    }

    /// Waits until a node that was started individually serves requests.
    pub(crate) fn wait_ready(&mut self, node: usize) -> Result<()> {
        let mut ready = self.nodetool(node, "ready");
        wait_until(&format!("n{node} is ready"), || {
            ensure!(self.children.get_mut(&node).is_some_and(Background::is_running), "n{node} has exited");
            Ok(ready.succeeds())
        })
    }

    /// Fails if a node that was started individually has exited, and was not stopped.
    pub(crate) fn check_running(&mut self) -> Result<()> {
        for (node, child) in &mut self.children {
            ensure!(child.is_running(), "n{node} has exited");
        }
        Ok(())
    }

    /// Sends a signal to a node.
    pub(crate) fn signal(&self, node: usize, kind: Signal) -> Result<()> {
        signal(*self.pids.get(&node).context("the node is not running")?, kind)
    }

    /// Sends SIGTERM or SIGKILL to a node and waits until it has exited.
    pub(crate) fn stop_node(&mut self, node: usize, kind: Signal) -> Result<()> {
        self.signal(node, kind)?;
        let process = format!("/proc/{}", self.pids.remove(&node).context("the node is not running")?);
        if let Some(mut child) = self.children.remove(&node) {
            child.0.wait()?;
        }
        wait_until(&format!("n{node} has exited"), || Ok(!Path::new(&process).exists()))
    }

    /// Starts a stopped node with additional server arguments. Does not wait until it is ready.
    pub(crate) fn start_node(&mut self, node: usize, args: &str) -> Result<()> {
        self.start_node_as(node, command(self.bin.join("dunlin"), ""), args)
    }

    /// Starts a stopped node with `program`, which runs the `dunlin` binary, for example under a profiler.
    pub(crate) fn start_node_as(&mut self, node: usize, mut program: Command, args: &str) -> Result<()> {
        program
            .args(["server", "--until-stdin-closes", "--config"])
            .arg(self.node_dir(node).join("dunlin.toml"));
        program.args(args.split_whitespace()).envs(self.env.iter().cloned());
        let child = Background::spawn(&mut program, &self.node_dir(node).join("log"))?;
        self.pids.insert(node, child.0.id());
        self.children.insert(node, child);
        Ok(())
    }

    /// Configures a new node like node 1 and starts it with additional server arguments.
    pub(crate) fn add_node(&mut self, node: usize, args: &str) -> Result<()> {
        self.configure_node(node)?;
        self.start_node(node, args)
    }

    /// Creates the certificate, the data directory and the configuration of a new node, like those of node 1.
    pub(crate) fn configure_node(&self, node: usize) -> Result<()> {
        let issue = format!("certs issue n{node} --san {} --dir", self.ip(node));
        command(self.bin.join("dunlin"), &issue).arg(self.dir.join("certs")).read()?;
        fs::create_dir_all(self.node_dir(node).join("data"))?;
        let mut config = fs::read_to_string(self.node_dir(1).join("dunlin.toml"))?;
        let parts = |n| {
            [
                format!("\"n{n}\""),
                format!("/n{n}/"),
                format!("/n{n}."),
                format!("address = \"{}:", self.ip(n)),
            ]
        };
        for (old, new) in parts(1).iter().zip(parts(node)) {
            config = config.replace(old, &new);
        }
        Ok(fs::write(self.node_dir(node).join("dunlin.toml"), config)?)
    }
}

/// Returns the id of the process that has `argument` on its command line.
fn find_process(argument: &Path) -> Result<u32> {
    let mut pids =
        fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let has_argument = |line: String| line.split('\0').any(|part| Path::new(part) == argument);
    pids.find(|pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(has_argument))
        .with_context(|| format!("no process runs with {}", argument.display()))
}
