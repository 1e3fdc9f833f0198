//! Tests of when `dunlin local` and its nodes keep running and when they exit.

// These tests use real processes, sockets and files.

use crate::scripted::{DUNLIN, check, command, dunlin, without_environment};
use dunlin_testkit::reserve_ports;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

#[test]
fn local_cluster_survives_unwritable_output() {
    let dir = tempfile::tempdir().unwrap();
    for (redirected, errors) in [(">/dev/full", 1), (">&- 2>&-", 0), (">/dev/full 2>/dev/full", 0)] {
        let port = reserve_ports(4);
        let mut command = Command::new("sh");
        without_environment(&mut command);
        let mut child = command
            .args(["-c", &format!("exec \"$@\" {redirected}"), "sh", DUNLIN, "local", "--nodes", "1"])
            .arg("--dir")
            .arg(dir.path().join("data"))
            .args(["--base-port", &port.to_string()])
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let until = Instant::now() + Duration::from_secs(60);
        let host = format!("127.0.0.1:{port}");
        while !dunlin(&["put", "k", "v", "--host", &host]).status.success() {
            assert!(child.try_wait().unwrap().is_none(), "{redirected}: the launcher has exited");
            assert!(Instant::now() < until, "{redirected}: the node is not serving");
            std::thread::sleep(Duration::from_millis(50));
        }
        // The launcher prints `ready` once it has detected readiness, which may be slightly later.
        let lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
        // A slow start reports its progress.
        let mut lines = lines.filter(|line| !line.starts_with("waiting"));
        let first: Vec<String> = lines.by_ref().take(errors).collect();
        assert!(first.iter().all(|line| line.contains("cannot write to standard output")), "{first:?}");
        Command::new("kill").arg(child.id().to_string()).status().unwrap();
        assert!(child.wait().unwrap().success(), "{redirected}");
        let rest: Vec<String> = lines.filter(|line| !line.starts_with("stopping")).collect();
        assert!(rest.is_empty(), "{redirected}: {rest:?}");
    }
}

/// Nodes exit when the launcher gets SIGTERM, SIGHUP or SIGKILL.
#[test]
fn no_node_outlives_its_launcher() {
    let dir = tempfile::tempdir().unwrap();
    let (directory, errors) = (dir.path().join("cluster"), dir.path().join("errors"));
    for (before, signal, after) in [(None, "KILL", "1"), (Some("1"), "HUP", "2"), (Some("2"), "TERM", "3")] {
        let port = reserve_ports(4).to_string();
        let mut child = Command::new("env");
        without_environment(&mut child);
        let mut child = child
            // The test runner may ignore SIGHUP, and child processes inherit that.
            .args(["--default-signal=HUP", DUNLIN, "local", "--nodes", "1", "--base-port", &port, "--dir"])
            .arg(&directory)
            .stdout(Stdio::piped())
            .stderr(File::create(&errors).unwrap())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(
            lines.any(|line| line == "ready"),
            "{signal}: the cluster never became ready: {}",
            std::fs::read_to_string(&errors).unwrap()
        );
        let host = format!("127.0.0.1:{port}");
        if let Some(value) = before {
            check(&["get", "k", "--host", &host], 0, value, "");
        }
        check(&["put", "k", after, "--host", &host], 0, "", "");
        Command::new("kill").args(["-s", signal, &child.id().to_string()]).status().unwrap();
        child.wait().unwrap();
        let (lock, until) =
            (File::open(directory.join("n1/data/LOCK")).unwrap(), Instant::now() + Duration::from_secs(60));
        while lock.try_lock().is_err() {
            assert!(Instant::now() < until, "{signal}: the node is still running");
            std::thread::sleep(Duration::from_millis(20));
        }
        // Closing the file is not enough: a child that the other test has just forked shares the lock.
        lock.unlock().unwrap();
    }
}

#[test]
fn temporary_clusters_get_their_own_ports_and_end_with_their_input() {
    let line = "local --nodes 1 --temporary --base-port 0 --until-stdin-closes --format json";
    let arguments: Vec<_> = line.split(' ').collect();
    let start = || command(&arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut launchers = [start(), start()];

    let directories = launchers.each_mut().map(|launcher| {
        let line = BufReader::new(launcher.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let cluster: serde_json::Value = serde_json::from_str(&line).unwrap();
        let host = cluster["nodes"][0]["client"].as_str().unwrap();
        // The second write would not be applied if both reached the same cluster.
        check(&["put", "k", "v", "--if-absent", "--host", host], 0, "", "");
        std::path::PathBuf::from(cluster["dir"].as_str().unwrap())
    });

    for (mut launcher, directory) in launchers.into_iter().zip(directories) {
        assert!(directory.exists());
        drop(launcher.stdin.take());
        assert!(launcher.wait().unwrap().success());
        assert!(!directory.exists());
    }
}

#[test]
fn nodes_share_the_memory_that_one_node_would_take() {
    let memory_mib = |nodes: &str| -> Vec<u64> {
        let mut launcher = command(&["local", "--temporary", "--until-stdin-closes", "--format", "json"]);
        launcher.args(["--nodes", nodes]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut launcher = launcher.spawn().unwrap();
        let line = BufReader::new(launcher.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let cluster: serde_json::Value = serde_json::from_str(&line).unwrap();

        let of_node = |node: &serde_json::Value| {
            let admin = node["admin"].as_str().unwrap();
            let shown =
                dunlin(&["nodetool", "--host", admin, "--format", "json", "config", "get", "node.memory"]);
            let setting: serde_json::Value = serde_json::from_slice(&shown.stdout).unwrap();
            let (number, unit) = setting["value"].as_str().unwrap().split_once(' ').unwrap();
            number.parse::<u64>().unwrap() * if unit == "GiB" { 1024 } else { 1 }
        };
        let found = cluster["nodes"].as_array().unwrap().iter().map(of_node).collect();
        drop(launcher.stdin.take());
        assert!(launcher.wait().unwrap().success());
        found
    };
    let alone = memory_mib("1")[0];
    assert_eq!(memory_mib("3"), [alone / 3; 3]);
}

#[test]
fn temporary_cluster_ends_when_its_parent_is_killed() {
    let mut parent = Command::new("sh");
    without_environment(&mut parent);
    parent.args(["-c", "\"$0\" local --nodes 1 --temporary --format json & wait", DUNLIN]);
    let mut parent = parent.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(parent.stdout.take().unwrap()).lines();
    let cluster: serde_json::Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();

    parent.kill().unwrap();
    parent.wait().unwrap();

    // The launcher deletes the directory after its nodes have exited.
    let until = Instant::now() + Duration::from_secs(60);
    while std::fs::exists(cluster["dir"].as_str().unwrap()).unwrap() {
        assert!(Instant::now() < until, "the cluster is still running");
        std::thread::sleep(Duration::from_millis(20));
    }
}
