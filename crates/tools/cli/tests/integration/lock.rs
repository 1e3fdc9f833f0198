//! Tests of `dunlin lock` against a real node.

use crate::scripted::{check, command, outcome};
use crate::served::ServerProcess;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// A script whose child process prints a line when it has started, and another only if it is not stopped.
const WITH_CHILD: &str = "(echo started; sleep 60; echo survived) & wait";

fn lock(node: &ServerProcess, options: &str, script: &str) -> Command {
    let mut lock = command(&["lock", "--host", &node.host]);
    lock.args(options.split(' ')).args(["--", "sh", "-c", script]);
    lock.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    lock
}

/// Reads the only line that a process has written so far.
fn first_line(stream: Option<impl Read>) -> String {
    BufReader::new(stream.unwrap()).lines().next().unwrap().unwrap()
}

/// Starts a holder, and waits for the first line of its script.
fn hold(node: &ServerProcess, options: &str, script: &str) -> (Child, String) {
    let mut holder = lock(node, options, script).spawn().unwrap();
    let line = first_line(holder.stdout.as_mut());
    (holder, line)
}

/// Closes the input of a process, and waits until it and all its children have closed their output.
fn finish(process: Child) -> (i32, String, String) {
    outcome(&process.wait_with_output().unwrap())
}

#[test]
fn holders_take_turns_with_rising_fencing_tokens() {
    let node = ServerProcess::plain();
    let (first, first_token) = hold(&node, "job", "echo $DUNLIN_FENCING_TOKEN; cat; exit 7");
    for options in ["job --wait 0", "job --wait 0.01"] {
        let (status, out, err) = finish(lock(&node, options, "echo ran").spawn().unwrap());
        assert!(status == 124 && out.is_empty() && err.contains(&format!("process {}", first.id())), "{err}");
    }

    let mut second = lock(&node, "job", "echo $DUNLIN_FENCING_TOKEN; exit 1").spawn().unwrap();
    assert!(first_line(second.stderr.as_mut()).starts_with("waiting for lock job"));
    assert_eq!(finish(first).0, 7);
    let (status, second_token, _) = finish(second);
    assert_eq!(status, 1);
    assert!(second_token.trim().parse::<u64>().unwrap() > first_token.parse().unwrap());

    // Each attempt finds the lock released.
    for (program, status) in [("/nonexistent", 127), ("/", 126), ("true", 0)] {
        check(&["lock", "job", "--wait", "0", "--host", &node.host, "--", program], status, "", "");
    }
    check(&["lock", "job", "--table", "typo", "--host", &node.host, "--", "true"], 125, "", "CREATE TABLE");
}

#[test]
fn command_ends_with_its_holder() {
    let node = ServerProcess::plain();
    let waits_for_input = "echo started; read -r line; echo survived";
    for (options, script, signal, expected) in [
        ("a", WITH_CHILD, Signal::TERM, 143),
        ("a --wait 0", WITH_CHILD, Signal::KILL, -1),
        ("b --foreground", waits_for_input, Signal::TERM, 143),
        ("b --foreground --wait 0", waits_for_input, Signal::KILL, -1),
    ] {
        let (mut holder, _) = hold(&node, options, script);
        let _open_input = holder.stdin.take();
        kill_process(Pid::from_child(&holder), signal).unwrap();
        assert_eq!(finish(holder), (expected, String::new(), String::new()), "{options}");
    }
}

#[test]
fn foreground_command_ends_with_a_holder_that_is_killed_at_its_start() {
    let node = ServerProcess::plain();
    let script = "kill -KILL $PPID; sleep 10 > /dev/null 2>&1; echo survived";
    for attempt in 0..10 {
        let holder = lock(&node, &format!("job{attempt} --foreground"), script).spawn().unwrap();
        assert_eq!(finish(holder), (-1, String::new(), String::new()));
    }
}

#[test]
fn command_does_not_run_if_its_holder_dies_before_the_watchdog_knows_it() {
    // `output` closes the pipe, as the holder's death would.
    let mut launcher = command(&["/dev/fd/0", "echo", "ran"]);
    let output = launcher.arg0("dunlin-lock-launcher").stdin(Stdio::piped()).output().unwrap();
    assert_eq!(outcome(&output), (125, String::new(), String::new()));
}

#[test]
#[cfg(target_os = "linux")] // macOS has no `timeout`.
fn group_that_the_command_started_ends_with_it() {
    let node = ServerProcess::plain();
    let script = "exec timeout 120 sh -c '(sleep 60; echo survived) &'";
    let (status, out, err) = finish(lock(&node, "job", script).spawn().unwrap());
    assert!(status == 0 && out.is_empty(), "{status} {out} {err}");
}

#[test]
fn command_that_ignores_sigterm_is_killed_when_the_lock_is_lost() {
    let node = ServerProcess::plain();
    let (holder, _) = hold(&node, "job --ttl 6", &format!("trap '' TERM; {WITH_CHILD}"));
    check(&["shell", &node.host, "-e", "DELETE FROM locks WHERE name = 'job' IF EXISTS"], 0, "", "");

    let (status, out, err) = finish(holder);
    assert!(status == 125 && out.is_empty() && err.contains("was lost"), "{status} {out} {err}");
}
