//! Runs the tour's commands against its cluster, and prints them with their output.

use crate::local::{ClusterListing, DIR_VARIABLE, dunlin_command};
use anyhow::{Context, bail, ensure};
use dunlin_admin::{ExplainResponse, HintStatusResponse, KeyReplica};
use dunlin_peers::disk_space::is_nearly_full;
use dunlin_storage::fs::{Fs, OsFs, Space};
use dunlin_terminal::outln_or_stop;
use serde::de::DeserializeOwned;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

/// The variable that turns scheduled repair off if it is 0.
pub const REPAIR_INTERVAL: &str = "DUNLIN_REPAIR__INTERVAL_S";
/// Timeout of a request, and of the wait for a state. Only an overloaded machine comes near it.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two queries of a state.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Disk space for the cluster, and for other programs while the tour runs.
const SPARE_BYTES: u64 = 256 << 20;
/// Maximum width of a paragraph, in characters.
const PARAGRAPH_WIDTH: usize = 80;

/// Returns a `dunlin` command without the user's settings, which could lead it to another cluster.
fn clean_command() -> anyhow::Result<Command> {
    let mut command = dunlin_command()?;
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("DUNLIN_")) {
        command.env_remove(name);
    }
    command.env("DUNLIN_CLIENT_CONFIG", "/dev/null");
    Ok(command)
}

/// Returns a place for temporary files on a disk that is not nearly full. On any other, nodes store no hints.
fn temporary_directory() -> anyhow::Result<PathBuf> {
    let has_room = |dir: &PathBuf| {
        let space = OsFs::new(dir).and_then(|fs| fs.space());
        space.is_ok_and(|space| {
            !is_nearly_full(Space { free_bytes: space.free_bytes.saturating_sub(SPARE_BYTES), ..space })
        })
    };
    let found =
        [std::env::temp_dir(), "/dev/shm".into()].into_iter().filter(|dir| dir.is_dir()).find(has_room);
    found.context(
        "nodes store no hints on a disk that is nearly full: set TMPDIR to a directory with more free space",
    )
}

/// Starts a temporary cluster, which runs until the launcher's standard input is closed.
///
/// # Errors
///
/// Fails if there is too little disk space, or the process cannot be started.
pub fn start_launcher() -> anyhow::Result<Child> {
    clean_command()?
        .args(["local", "--temporary", "--until-stdin-closes", "--format", "json"])
        .env(REPAIR_INTERVAL, "0")
        .env("TMPDIR", temporary_directory()?)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot start `dunlin local`")
}

/// Prints a paragraph.
///
/// # Errors
///
/// Fails if standard output cannot be written.
pub fn say(text: &str) -> anyhow::Result<()> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut().filter(|line| line.len() + word.len() < PARAGRAPH_WIDTH) {
            Some(line) => line.extend([" ", word]),
            None => lines.push(word.to_owned()),
        }
    }
    Ok(outln_or_stop!("{}\n", lines.join("\n"))?)
}

/// Prints a line of a command or of its output.
///
/// # Errors
///
/// Fails if standard output cannot be written.
pub fn print_indented(line: &str) -> anyhow::Result<()> {
    Ok(outln_or_stop!("{}", format!("    {line}").trim_end())?)
}

/// The tour's substitute for a shell, which the container image lacks.
///
/// A command line has the arguments of `dunlin`, separated by spaces. It may contain `$N3` and
/// single quotes around a whole argument, and end in `| grep ^PREFIX`.
/// Every method fails if its command cannot be started or standard output cannot be written.
pub struct TourConsole {
    pub cluster: ClusterListing,
}

impl TourConsole {
    /// Waits until the launcher's cluster is ready.
    pub async fn attach(launcher: &mut Child) -> anyhow::Result<TourConsole> {
        let output = launcher.stdout.take().expect("the launcher's output is a pipe");
        let line = BufReader::new(output).lines().next_line().await?.context("the cluster did not start")?;
        Ok(TourConsole { cluster: serde_json::from_str(&line)? })
    }

    /// Shows commands that must succeed, and returns the standard output of the last.
    pub async fn run(&self, lines: &[&str]) -> anyhow::Result<String> {
        let mut last = Vec::new();
        for line in lines {
            let output = self.show(line).await?;
            ensure!(output.status.success(), "`dunlin {line}` failed");
            last = output.stdout;
        }
        print_indented("")?;
        Ok(String::from_utf8_lossy(&last).trim_end().to_owned())
    }

    /// Shows a command that must fail with this error code.
    pub async fn run_failing(&self, line: &str, code: &str) -> anyhow::Result<()> {
        let output = self.show(line).await?;
        let has_code = String::from_utf8_lossy(&output.stderr).contains(code);
        ensure!(!output.status.success() && has_code, "`dunlin {line}` did not fail with {code}");
        print_indented("")
    }

    /// Returns the JSON output of a command that changes nothing, without showing it.
    pub async fn query<T: DeserializeOwned>(&self, line: &str) -> anyhow::Result<T> {
        self.wait_for("a response", line, |_| true).await
    }

    /// Repeats a query until its result satisfies `holds`. The error after [`STEP_TIMEOUT`] names what was `expected`.
    pub async fn wait_for<T: DeserializeOwned>(
        &self,
        expected: &str,
        line: &str,
        holds: impl Fn(&T) -> bool,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            let Output { stdout, stderr, .. } = self.execute(&format!("{line} --format json")).await?;
            if let Some(result) = serde_json::from_slice(&stdout).ok().filter(&holds) {
                return Ok(result);
            }
            if Instant::now() >= deadline {
                let printed = [stdout, stderr].concat();
                bail!("expected {expected}, but `dunlin {line}` gives {}", String::from_utf8_lossy(&printed));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns what the replicas store for a key, once all have responded. Unlike a read, this repairs nothing.
    pub async fn explain(&self, key: &str) -> anyhow::Result<ExplainResponse> {
        let is_complete = |key: &ExplainResponse| key.replicas.iter().all(|replica| replica.error.is_none());
        self.wait_for("all replicas to respond", &format!("nodetool explain dunlin kv {key}"), is_complete)
            .await
    }

    /// Returns whether a node is a replica of a key, and stores its current value.
    pub async fn stores(&self, node: &str, key: &str) -> anyhow::Result<bool> {
        let is_current =
            |replica: &KeyReplica| replica.name == node && replica.values > 0 && !replica.is_behind;
        Ok(self.explain(key).await?.replicas.iter().any(is_current))
    }

    /// Waits until n1 has this number of pending hints for n3, and returns how many it has delivered to n3.
    pub async fn wait_for_hints(&self, pending: u64) -> anyhow::Result<u64> {
        let for_n3 = |hints: &HintStatusResponse| {
            hints.targets.iter().find(|hints| hints.target == "n3").cloned().unwrap_or_default()
        };
        let expected = format!("{pending} pending hints for n3");
        let hints =
            self.wait_for(&expected, "nodetool hints", |hints| for_n3(hints).count == pending).await?;
        Ok(for_n3(&hints).delivered)
    }

    async fn show(&self, line: &str) -> anyhow::Result<Output> {
        print_indented(&format!("$ dunlin {line}"))?;
        let (command, prefix) = line.split_once(" | grep ^").unwrap_or((line, ""));
        let output = self.execute(command).await?;

        // The standard error of a command that succeeds has only its progress, which is outdated by now.
        let shown =
            String::from_utf8_lossy(if output.status.success() { &output.stdout } else { &output.stderr });
        let is_selected = |line: &&str| line.starts_with(prefix) || !output.status.success();
        shown.trim_end().lines().filter(is_selected).try_for_each(print_indented)?;
        Ok(output)
    }

    /// Runs a command with n1 as its default node, as it is in a cluster on the standard ports.
    async fn execute(&self, line: &str) -> anyhow::Result<Output> {
        let [n1, _, n3] = &self.cluster.nodes[..] else { bail!("the cluster does not have three nodes") };
        let n3 = if line.starts_with("nodetool") { n3.admin } else { n3.client };
        let timeout = (!line.starts_with("local")).then(|| format!("--timeout={}", STEP_TIMEOUT.as_secs()));

        let mut command = clean_command()?;
        command
            .args(line.replace("$N3", &n3.to_string()).split(' ').map(|word| word.trim_matches('\'')))
            .args(timeout)
            .env(DIR_VARIABLE, &self.cluster.dir)
            .env("DUNLIN_HOST", n1.client.to_string())
            .env("DUNLIN_ADMIN_HOST", n1.admin.to_string())
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command.output().await.with_context(|| format!("cannot run `dunlin {line}`"))
    }
}
