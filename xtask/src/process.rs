//! Helpers for running other programs. A program that cannot start or exits with a failure status is an error.

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsStr;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Timeout of [`wait_until`]; long enough to stream gigabytes between nodes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1800);

/// Returns the root directory of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask/ is in the repository root")
}

/// Parses a path argument. The result is absolute, because commands run in the repository root.
pub fn absolute(path: &str) -> std::io::Result<PathBuf> {
    std::path::absolute(path)
}

/// Creates a command that runs in the repository root. `args` is split at whitespace, so pass paths separately.
pub fn command(program: impl AsRef<OsStr>, args: &str) -> Command {
    let mut command = Command::new(program);
    command.args(args.split_whitespace()).current_dir(root());
    // `cargo run` sets these for this crate. Some build scripts track them, so a nested cargo would rebuild.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    // Set for rustc in .cargo/config.toml. It would also change the allocator of Cassandra in benchmarks.
    command.env_remove("MALLOC_CONF");
    command
}

/// Ways to run a [`Command`] to completion.
pub trait RunCommand {
    /// Runs the command with this process's standard output and error.
    fn run(&mut self) -> Result<()>;

    /// Runs the command and returns its standard output without trailing whitespace.
    fn read(&mut self) -> Result<String>;

    /// Runs the command and parses its standard output as JSON.
    fn read_json(&mut self) -> Result<serde_json::Value> {
        Ok(serde_json::from_str(&self.read()?)?)
    }

    /// Runs the command silently and returns whether it succeeded.
    fn succeeds(&mut self) -> bool {
        self.read().is_ok()
    }
}

impl RunCommand for Command {
    fn run(&mut self) -> Result<()> {
        let status = self.status().with_context(|| format!("cannot run {}", describe(self)))?;
        ensure!(status.success(), "{} failed ({status})", describe(self));
        Ok(())
    }

    fn read(&mut self) -> Result<String> {
        let output = self.output().with_context(|| format!("cannot run {}", describe(self)))?;
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(output.status.success(), "{} failed ({})\n{stdout}{stderr}", describe(self), output.status);
        Ok(stdout.trim_end().to_owned())
    }
}

fn describe(command: &Command) -> String {
    let parts = std::iter::once(command.get_program()).chain(command.get_args());
    format!("`{:.300}`", parts.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(" "))
}

/// A child process that receives SIGTERM and is waited for when dropped.
pub struct Background(pub Child);

impl Background {
    /// Starts the command with its standard output and error appended to `log`.
    pub fn spawn(command: &mut Command, log: &Path) -> Result<Background> {
        let log = std::fs::File::options().create(true).append(true).open(log)?;
        let child = command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).spawn();
        Ok(Background(child.with_context(|| format!("cannot run {}", describe(command)))?))
    }

    /// Returns whether the process has not exited yet.
    pub fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if self.is_running() {
            // Errors mean that the process has just exited. A stopped process handles SIGTERM only after SIGCONT.
            let _ = signal(self.0.id(), Signal::TERM).and_then(|()| signal(self.0.id(), Signal::CONT));
            let _ = self.0.wait();
        }
    }
}

/// Sends a signal to a process.
pub fn signal(pid: u32, signal: Signal) -> Result<()> {
    Ok(kill_process(Pid::from_raw(pid.cast_signed()).context("invalid process id")?, signal)?)
}

/// Returns whether a program is on the `PATH`, or in a system directory that only root has on its `PATH`.
fn is_installed(program: &str) -> bool {
    let path = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

/// Checks that programs are installed, and names all that are missing. Each comes with its source.
pub fn require(programs: &[(&str, &str)]) -> Result<()> {
    let missing = programs.iter().filter(|(program, _)| !is_installed(program));
    let missing: Vec<_> = missing.map(|(program, source)| format!("{program} ({source})")).collect();
    ensure!(missing.is_empty(), "not installed: {}", missing.join(", "));
    Ok(())
}

/// Polls `condition` until it is true. Its first error ends the wait.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !condition()? {
        if start.elapsed() > WAIT_TIMEOUT {
            bail!("timed out waiting until {what}");
        }
        // Short waits are timed precisely, and long waits take little CPU from what is measured.
        std::thread::sleep(
            (start.elapsed() / 50).clamp(Duration::from_millis(2), Duration::from_millis(100)),
        );
    }
    Ok(())
}

/// Sleeps for a number of seconds.
pub fn sleep(seconds: f64) {
    std::thread::sleep(Duration::from_secs_f64(seconds));
}

/// Runs `action` and returns its duration in seconds.
pub fn timed<T>(action: impl FnOnce() -> Result<T>) -> Result<f64> {
    let start = Instant::now();
    action()?;
    Ok(start.elapsed().as_secs_f64())
}

/// Runs `task` in a temporary directory, which is kept if the task fails.
pub fn in_temp_dir<T>(task: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    in_temp_dir_of(&std::env::temp_dir(), task)
}

/// Like [`in_temp_dir`], with a new directory in `parent`.
pub fn in_temp_dir_of<T>(parent: &Path, task: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let directory = tempfile::Builder::new().prefix("dunlin-xtask.").tempdir_in(parent)?;
    let result = task(directory.path());
    if result.is_err() && directory.path().read_dir()?.next().is_some() {
        eprintln!("logs and data are kept in {}", directory.keep().display());
    }
    result
}

/// Returns a /24 loopback subnet that no other cluster uses. The process id separates concurrent runs.
pub fn free_subnet() -> Result<String> {
    let mut subnets = (0..=255).map(|third| format!("127.{}.{third}", 1 + std::process::id() % 254));
    subnets
        .find(|subnet| TcpListener::bind(format!("{subnet}.1:9042")).is_ok())
        .context("no free loopback address: 127.0.0.0/8 is needed, and no server may listen on 0.0.0.0:9042")
}
