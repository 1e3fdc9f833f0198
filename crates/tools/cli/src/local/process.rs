//! One node process of a local cluster.

use super::plan::NodePlan;
use anyhow::Context;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::{Child, ChildStdin, Command};

/// How long a node may take to drain before it is killed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// A node's child process, and whether its exit has been reported.
pub struct NodeProcess {
    child: Child,
    /// Write end of the node's standard input. The OS closes it however this process exits, which makes the
    /// node drain and exit too.
    stdin_pipe: Option<ChildStdin>,
    reported: bool,
}

impl NodeProcess {
    /// Starts `dunlin server`, appending its output to the node's log file. With `bootstrap`, the node
    /// creates the cluster without first searching for an existing one.
    ///
    /// # Errors
    ///
    /// Fails if the log file cannot be opened or the process cannot be started.
    pub fn start(node: &NodePlan, bootstrap: bool) -> anyhow::Result<NodeProcess> {
        let log_file = node.log_file();
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(&log_file)
            .with_context(|| format!("cannot open {}", log_file.display()))?;

        let program =
            std::env::current_exe().context("cannot determine the path of the dunlin executable")?;
        let mut child = Command::new(program)
            .args(["server", "--config"])
            .arg(node.config_file())
            .arg("--until-stdin-closes")
            .args(bootstrap.then_some("--bootstrap"))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            // Use a separate process group, so that Ctrl-C and SIGHUP reach only the launcher, which then
            // drains the nodes.
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot start {}", node.name))?;

        let stdin_pipe = child.stdin.take();
        Ok(NodeProcess { child, stdin_pipe, reported: false })
    }

    /// Returns the process id while the node is running.
    pub fn pid(&self) -> Option<u32> {
        self.child.id()
    }

    /// Returns a description of the exit status the first time the process is seen to have exited; otherwise
    /// `None`.
    pub fn poll_exit(&mut self) -> Option<String> {
        if self.reported {
            return None;
        }
        let status = self.child.try_wait().ok().flatten()?;
        self.reported = true;
        Some(describe(status))
    }

    fn terminate(&mut self) {
        self.stdin_pipe = None;
        if let Some(pid) = self.pid().and_then(|pid| rustix::process::Pid::from_raw(pid.cast_signed())) {
            // An error means that the process has already exited.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        }
    }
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
pub async fn stop_all(nodes: &mut [NodeProcess], force: impl Future<Output = ()>) -> bool {
    for node in nodes.iter_mut() {
        node.terminate();
    }
    let mut clean = true;
    let drained = async {
        for node in nodes.iter_mut().filter(|node| !node.reported) {
            clean &= node.child.wait().await.is_ok_and(|status| status.success());
            node.reported = true;
        }
    };
    let all = tokio::select! {
        biased;
        () = drained => true,
        () = force => false,
        () = tokio::time::sleep(DRAIN_TIMEOUT) => false,
    };
    for node in nodes.iter_mut().filter(|node| !node.reported) {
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
