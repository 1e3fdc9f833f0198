//! Conformance suite that runs every subcommand of a program with standard output and standard error set to a
//! broken pipe, a closed descriptor or a full disk.
//!
//! A failing case panics.

#![allow(clippy::disallowed_methods, reason = "starts processes and waits in real time")]

use std::io::{Read, pipe};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// Timeout for one invocation of the program.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);

/// A repeatable invocation of a subcommand, with its expected exit status.
pub struct Invocation<'a> {
    arguments: Box<dyn FnMut() -> Vec<String> + 'a>,
    status: i32,
    failure_status: i32,
}

impl<'a> Invocation<'a> {
    /// Creates an invocation with fixed arguments that exits with `status` when all its output can be
    /// written.
    pub fn new(arguments: &[&str], status: i32) -> Invocation<'a> {
        let arguments: Vec<String> = arguments.iter().map(|&a| a.to_owned()).collect();
        Invocation::generated(move || arguments.clone(), status)
    }

    /// Creates an invocation whose arguments are generated for each run, for subcommands that cannot repeat
    /// the same action.
    pub fn generated(arguments: impl FnMut() -> Vec<String> + 'a, status: i32) -> Invocation<'a> {
        Invocation { arguments: Box::new(arguments), status, failure_status: 1 }
    }

    /// Sets the exit status that is expected when the output cannot be written. Default: 1.
    #[must_use]
    pub fn failing_with(self, failure_status: i32) -> Invocation<'a> {
        Invocation { failure_status, ..self }
    }
}

/// Destination of the program's standard output or standard error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StreamTarget {
    /// A pipe that the test reads.
    Read,
    /// A pipe whose read end is closed.
    BrokenPipe,
    /// A closed file descriptor.
    Closed,
    /// A full disk (`/dev/full`).
    Full,
}

/// Destinations of standard output and standard error, of which at least one is unusable.
const CASES: [(StreamTarget, StreamTarget); 9] = {
    use StreamTarget::{BrokenPipe, Closed, Full, Read};
    [
        (BrokenPipe, Read),
        (Full, Read),
        (Closed, Read),
        (Read, BrokenPipe),
        (Read, Full),
        (Read, Closed),
        (BrokenPipe, BrokenPipe),
        (Full, Full),
        (Closed, Closed),
    ]
};
/// Number of leading [`CASES`] whose error a subcommand must handle itself. The others do not reach its code: the
/// runtime replaces a closed descriptor, and errors on standard error are ignored.
const HANDLED_CASES: usize = 2;

/// The combinations of invocations and unusable streams that [`check_every_subcommand`] runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamCases {
    /// The first invocation of each subcommand has a broken pipe and a full disk as its standard output. In addition,
    /// the invocations take all cases in turn, one each.
    Sample,
    /// Every case for every invocation.
    All,
}

/// Runs every subcommand listed in `program`'s help, using the invocations from `runs` plus `--help`, with
/// unusable standard output and standard error. `prepare` sets up the environment. An embedded
/// `nodetool` counts as one subcommand, because its own test checks the nested ones.
///
/// # Panics
///
/// Panics if a case fails or a subcommand has no invocation.
pub fn check_every_subcommand<'a>(
    program: &str,
    prepare: impl Fn(&mut Command),
    cases: StreamCases,
    mut runs: impl FnMut(&str) -> Vec<Invocation<'a>>,
) {
    let start = |arguments: &[String], out, err| outcome(program, &prepare, arguments, out, err);
    let subcommands = list_subcommands(
        &|arguments| start(arguments, StreamTarget::Read, StreamTarget::Read).out,
        &mut Vec::new(),
    );
    assert!(!subcommands.is_empty(), "the help of {program} lists no subcommands");
    let mut turn = 0;
    for subcommand in subcommands {
        let mut runs = runs(&subcommand);
        assert!(!runs.is_empty(), "no invocation is defined for the subcommand `{subcommand}`");
        let help: Vec<&str> = subcommand.split(' ').chain(["--help"]).collect();
        runs.push(Invocation::new(&help, 0));
        for (position, mut run) in runs.into_iter().enumerate() {
            let baseline = start(&(run.arguments)(), StreamTarget::Read, StreamTarget::Read);
            assert_eq!(baseline.status, Some(run.status), "{baseline:?}");
            for (case, (out, err)) in CASES.into_iter().enumerate() {
                if cases == StreamCases::All || case == turn || position == 0 && case < HANDLED_CASES {
                    start(&(run.arguments)(), out, err).check(&baseline, run.failure_status, out, err);
                }
            }
            turn = (turn + 1) % CASES.len();
        }
    }
}

/// Lists the subcommands in the help output recursively, such as `certs init`, omitting those that require a
/// nested subcommand.
fn list_subcommands(help: &dyn Fn(&[String]) -> String, path: &mut Vec<String>) -> Vec<String> {
    let text = help(&path.iter().cloned().chain(["--help".to_owned()]).collect::<Vec<_>>());
    let sections = text.split("\n\n").filter_map(|section| section.split_once('\n'));
    let names = sections
        .filter(|(heading, _)| heading.to_lowercase().ends_with("commands:"))
        .flat_map(|(_, entries)| entries.lines())
        .filter_map(|line| line.strip_prefix("  ").filter(|line| !line.starts_with(' ')))
        .filter_map(|line| line.split(' ').next())
        .filter(|name| *name != "help" && *path != ["nodetool"]);
    let names: Vec<&str> = names.collect();
    let mut found = Vec::new();
    for name in names {
        path.push(name.to_owned());
        found.append(&mut list_subcommands(help, path));
        path.pop();
    }
    let is_runnable = !path.is_empty() && (found.is_empty() || text.contains("[COMMAND]"));
    if is_runnable {
        found.push(path.join(" "));
    }
    found
}

/// Exit status and captured output of one invocation.
#[derive(Debug)]
#[expect(dead_code, reason = "the arguments appear only in the Debug output of a failed case")]
struct InvocationResult {
    arguments: Vec<String>,
    /// Exit status, or `None` if the process was killed by a signal.
    status: Option<i32>,
    out: String,
    err: String,
}

impl InvocationResult {
    /// Checks this result against `baseline`, the result when all output can be written.
    fn check(&self, baseline: &InvocationResult, failure_status: i32, out: StreamTarget, err: StreamTarget) {
        let context =
            format!("standard output {out:?}, standard error {err:?}: {self:?}, baseline {baseline:?}");
        assert!(!self.err.contains("panicked") && !self.out.contains("panicked"), "{context}");
        match out {
            StreamTarget::BrokenPipe if !baseline.out.is_empty() => {
                assert!(self.status == baseline.status || self.status == Some(0), "{context}");
                assert!(err != StreamTarget::Read || baseline.err.contains(&self.err), "{context}");
            }
            StreamTarget::Full if !baseline.out.is_empty() => {
                assert_eq!(self.status, Some(failure_status), "{context}");
                assert!(err != StreamTarget::Read || self.err.matches('\n').count() == 1, "{context}");
                assert!(err != StreamTarget::Read || self.err.contains("standard output"), "{context}");
            }
            _ => {
                assert_eq!(self.status, baseline.status, "{context}");
                assert_eq!(
                    out == StreamTarget::Read && !baseline.out.is_empty(),
                    !self.out.is_empty(),
                    "{context}"
                );
            }
        }
    }
}

fn outcome(
    program: &str,
    prepare: &impl Fn(&mut Command),
    arguments: &[String],
    out: StreamTarget,
    err: StreamTarget,
) -> InvocationResult {
    let mut redirected = "exec \"$@\"".to_owned();
    for (stream, sink) in [(1, out), (2, err)] {
        match sink {
            StreamTarget::Read | StreamTarget::BrokenPipe => {}
            StreamTarget::Closed => redirected.push_str(&format!(" {stream}>&-")),
            StreamTarget::Full => redirected.push_str(&format!(" {stream}>/dev/full")),
        }
    }
    let mut command = Command::new("sh");
    command.args(["-c", &redirected, "sh", program]).args(arguments).stdin(Stdio::null());
    command.stdout(stream(out)).stderr(stream(err));
    prepare(&mut command);
    let mut child = command.spawn().expect("the command starts");
    // Read both streams concurrently, so that a verbose command does not block on a full pipe.
    let (out, err) = (child.stdout.take().map(read), child.stderr.take().map(read));
    let status = wait_for_exit(&mut child);
    let text = |reader: Option<thread::JoinHandle<String>>| {
        reader.map(|reader| reader.join().expect("the reader thread does not panic")).unwrap_or_default()
    };
    let (out, err) = (text(out), text(err));
    let status = status.unwrap_or_else(|| panic!("{arguments:?} did not exit in time: {out} {err}"));
    InvocationResult { arguments: arguments.to_vec(), status: status.code(), out, err }
}

fn stream(sink: StreamTarget) -> Stdio {
    match sink {
        StreamTarget::Read => Stdio::piped(),
        StreamTarget::BrokenPipe => pipe().expect("a pipe").1.into(),
        StreamTarget::Closed | StreamTarget::Full => Stdio::null(),
    }
}

fn read(mut stream: impl Read + Send + 'static) -> thread::JoinHandle<String> {
    let reader = thread::Builder::new().name("reader".into());
    let read = move || {
        let mut bytes = Vec::new();
        // On a read error, keep the output received so far.
        let _ = stream.read_to_end(&mut bytes);
        String::from_utf8_lossy(&bytes).into_owned()
    };
    reader.spawn(read).expect("a thread")
}

/// Waits for the child to exit. Returns `None` if it timed out and was killed.
fn wait_for_exit(child: &mut Child) -> Option<ExitStatus> {
    let until = Instant::now() + RUN_TIMEOUT;
    while Instant::now() < until {
        if let Some(status) = child.try_wait().expect("the child's status can be polled") {
            return Some(status);
        }
        thread::sleep(Duration::from_millis(1));
    }
    let _ = child.kill();
    let _ = child.wait();
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subcommands_are_parsed_from_the_help() {
        let help = |arguments: &[String]| {
            match arguments.join(" ").as_str() {
            "--help" => "x\n\nCommands:\n  a     first\n        more of it\n\nOther commands:\n  b     second\n  help  Print\n\nOptions:\n  -h\n",
            "a --help" => "Usage: x a [COMMAND]\n\nCommands:\n  one  1\n  two  2\n",
            _ => "Usage: x\n",
        }
        .to_owned()
        };
        assert_eq!(list_subcommands(&help, &mut Vec::new()), ["a one", "a two", "a", "b"]);
    }
}
