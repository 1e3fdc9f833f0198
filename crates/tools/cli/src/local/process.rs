//! One node process of a local cluster.

use super::plan::NodePlan;
use anyhow::Context;
use dunlin_cluster::JoinMode;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

/// How long a node may take to drain before it is killed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// A node's child process. Its standard input is a pipe, which the OS closes however this process exits. That makes
/// the node drain and exit too.
pub struct NodeProcess {
    child: Child,
}

impl NodeProcess {
    /// Starts `dunlin server`, appending its output to the node's log file. The node waits for
    /// [`NodeProcess::block_peers`] before it opens its ports. It takes its share of the memory as one of `members`.
    ///
    /// # Errors
    ///
    /// Fails if the log file cannot be opened or the process cannot be started.
    pub fn start(node: &NodePlan, entry: &JoinMode, members: usize) -> anyhow::Result<NodeProcess> {
        let log_file = node.log_file();
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(&log_file)
            .with_context(|| format!("cannot open {}", log_file.display()))?;

        let entry = match entry {
            JoinMode::Discover => None,
            JoinMode::Bootstrap => Some("--bootstrap".to_owned()),
            JoinMode::Replace(dead) => Some(format!("--replace={dead}")),
        };
        let child = dunlin_command()?
            .args(["server", "--config"])
            .arg(node.config_file())
            .arg(format!("--local-node={members}"))
            .args(entry)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot start {}", node.name))?;
        Ok(NodeProcess { child })
    }

    /// Returns the process id, until the process has been seen to exit.
    pub fn pid(&self) -> Option<u32> {
        self.child.id()
    }

    /// Returns a description of the exit status, if the process has exited.
    pub fn poll_exit(&mut self) -> Option<String> {
        self.child.try_wait().ok().flatten().map(describe)
    }

    /// Tells the node the names and internode addresses of all peers that it cannot reach.
    pub async fn block_peers(&mut self, peers: &BTreeMap<String, SocketAddr>) {
        if let Some(input) = &mut self.child.stdin {
            // An error means that the process has already exited.
            let _ = input.write_all(format!("{}\n", serde_json::json!(peers)).as_bytes()).await;
        }
    }

    /// Sends a signal that ends the process.
    pub fn stop(&self, signal: Signal) {
        if let Some(pid) = self.pid().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            // A paused process must continue to handle SIGTERM. An error means that it has already exited.
            let _ = kill_process(pid, signal).and_then(|()| kill_process(pid, Signal::CONT));
        }
    }
}

/// Returns a command that runs this executable. It gets a process group of its own, so that Ctrl-C and SIGHUP reach
/// only this process, which then stops it.
///
/// # Errors
///
/// Fails if the path of the executable is unknown.
pub fn dunlin_command() -> anyhow::Result<Command> {
    let program = std::env::current_exe().context("cannot determine the path of the dunlin executable")?;
    let mut command = Command::new(program);
    command.process_group(0);
    Ok(command)
}

fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => status.to_string(),
    }
}

/// Asks every node to drain and waits; kills the remaining nodes after `DRAIN_TIMEOUT` or when `force`
/// completes. Returns whether all exited on their own with status 0.
pub async fn stop_all(mut nodes: Vec<NodeProcess>, force: impl Future<Output = ()>) -> bool {
    for node in &nodes {
        node.stop(Signal::TERM);
    }

    let mut clean = true;
    let drained = async {
        for node in &mut nodes {
            clean &= node.child.wait().await.is_ok_and(|status| status.success());
        }
    };
    let all = tokio::select! {
        biased;
        () = drained => true,
        () = force => false,
        () = tokio::time::sleep(DRAIN_TIMEOUT) => false,
    };

    for node in &mut nodes {
        // An error means that the process has already exited.
        let _ = node.child.kill().await;
    }
    all && clean
}

/// Returns the last 15 lines of a log file, for an error message.
pub fn log_tail(file: &Path) -> String {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(15)..].join("\n")
}
