//! Tests of the commands that control a running `dunlin local`, and of its restart after topology changes.

use crate::scripted::{check, command, dunlin, outcome};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};

/// A running `dunlin local`, which is stopped when this is dropped.
struct Launcher {
    process: Child,
    dir: String,
}

impl Launcher {
    fn start(dir: &Path, nodes: &str, workers: &str) -> Launcher {
        let dir = dir.to_str().unwrap().to_owned();
        let mut process = command(&["local", "--dir", &dir, "--nodes", nodes])
            .args(["--base-port", "0", "--until-stdin-closes", "--format", "json"])
            .envs([("DUNLIN_STORAGE__LOG_SEGMENT_SIZE", "1 MiB"), ("DUNLIN_NODE__WORKERS", workers)])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let is_ready = BufReader::new(process.stdout.take().unwrap()).lines().next().is_some();

        let launcher = Launcher { process, dir };
        assert!(is_ready, "the cluster did not start");
        launcher
    }

    /// Runs a command that must succeed, and returns the nodes.
    fn run(&self, line: &str) -> Vec<Value> {
        let (status, out, err) = outcome(&dunlin(&self.arguments(line)));
        assert_eq!(status, 0, "{line}: {err}");
        serde_json::from_str::<Value>(&out).unwrap()["nodes"].as_array().unwrap().clone()
    }

    fn rejects(&self, line: &str, error: &str) {
        check(&self.arguments(line), 1, "", error);
    }

    fn arguments<'a>(&'a self, line: &'a str) -> Vec<&'a str> {
        ["local", "--format", "json"].into_iter().chain(line.split(' ')).chain(["--dir", &self.dir]).collect()
    }

    /// Returns one field of all nodes.
    fn column(&self, field: &str) -> Value {
        self.run("status").iter().map(|node| node[field].clone()).collect()
    }

    /// Runs a client command or `nodetool` against a node, and checks its exit status and output.
    fn ask(&self, name: &str, line: &str, status: i32, out: &str) {
        let node = self.run("status").into_iter().find(|node| node["name"] == name).unwrap();
        let host = node[if line.starts_with("nodetool") { "admin" } else { "client" }].as_str().unwrap();
        let arguments: Vec<_> = line.split(' ').chain(["--host", host, "--timeout", "60"]).collect();
        check(&arguments, status, out, "");
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        // This closes its standard input.
        self.process.wait().unwrap();
    }
}

#[test]
fn isolated_nodes_reach_only_each_other_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Launcher::start(dir.path(), "3", "2");

    cluster.run("isolate n2 n3");
    assert_eq!(cluster.column("group"), json!([0, 1, 1]));
    cluster.rejects("add", "start or reconnect n2, n3");
    cluster.ask("n1", "put k one --consistency ONE", 0, "");
    cluster.ask("n1", "put other one", 1, "");

    cluster.run("stop n3 --kill --no-wait");
    assert_eq!(cluster.column("state"), json!(["running", "running", "stopped"]));
    cluster.run("start n3");
    // This would replace the first value if that had crossed the partition.
    cluster.ask("n3", "put k two", 0, "");

    cluster.run("reconnect");
    for value in ["one", "two"] {
        cluster.ask("n2", "get k --consistency ALL", 0, value);
    }
}

#[test]
fn node_joins_while_a_member_is_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Launcher::start(dir.path(), "3", "1");
    cluster.ask("n1", "put k kept", 0, "");
    cluster.run("stop n2");
    cluster.run("add");
    cluster.ask("n4", "get k", 0, "kept");
}

#[test]
fn cluster_starts_while_a_removal_is_blocked() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Launcher::start(dir.path(), "3", "1");
    cluster.run("stop n1 n2");
    // The second removal takes the majority from the first.
    cluster.ask("n3", "nodetool removenode n1 --force --no-wait", 0, "");
    cluster.ask("n3", "nodetool removenode n2 --force --no-wait", 0, "");
    drop(cluster);

    let cluster = Launcher::start(dir.path(), "3", "1");
    cluster.ask("n3", "nodetool status", 0, "blocked");
    cluster.ask("n3", "nodetool removenode n1 --force --wait", 0, "");
}

#[test]
fn first_command_line_restarts_the_cluster_after_each_topology_change() {
    let dir = tempfile::tempdir().unwrap();
    let restart = |cluster: Launcher, members: &[&str]| {
        drop(cluster);
        let cluster = Launcher::start(dir.path(), "2", "1");
        assert_eq!(cluster.column("name"), json!(members));
        cluster.ask(members[0], "get k --consistency ALL", 0, "kept");
        cluster
    };

    let cluster = Launcher::start(dir.path(), "2", "1");
    cluster.ask("n1", "put k kept", 0, "");
    cluster.run("add n3 n4");
    cluster.ask("n1", "nodetool decommission --wait", 0, "");
    let cluster = restart(cluster, &["n2", "n3", "n4"]);

    cluster.run("stop n2");
    cluster.run("add --replace n2");
    cluster.rejects("start n2", "n2 has left the cluster");

    // Neither n2 nor n4 learns that it is no longer a member.
    cluster.run("stop n4");
    cluster.ask("n3", "nodetool removenode n4 --wait", 0, "");
    restart(cluster, &["n3", "n5"]);
}

#[test]
fn commands_reach_only_the_launchers_own_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Launcher::start(dir.path(), "1", "1");
    cluster.rejects("stop n1 n7", "the nodes are n1");
    cluster.rejects("add n1", "n1 already exists");
    cluster.rejects("add ../x", "the names are n1 to n99");
    cluster.rejects("add --replace n1", "only a stopped member");
    cluster.rejects("isolate n1", "at least one other node");
    cluster.rejects("--nodes 2 add", "only --dir and --format");

    // Another user can find the port, but cannot read the token.
    let file = dir.path().join("control.json");
    let control = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, control.replace("\"token\":\"", "\"token\":\"0")).unwrap();
    cluster.rejects("stop n1", "no valid response");
    std::fs::write(&file, control).unwrap();
    assert_eq!(cluster.column("state"), json!(["running"]));

    cluster.run("stop n1");
    cluster.rejects("add --replace n1", "no other member");
    let mut server = command(&["server", "--until-stdin-closes", "--config"]);
    server.arg(dir.path().join("n1/dunlin.toml")).env("DUNLIN_STORAGE__LOG_SEGMENT_SIZE", "1 MiB");
    let mut server = server.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(server.stderr.take().unwrap()).lines();
    assert!(log.any(|line| line.unwrap().contains("ports are open")));
    for line in ["stop n1", "start n1", "isolate n1"] {
        cluster.rejects(line, "n1 was started by hand");
    }
    server.wait().unwrap();
}

#[test]
fn documented_rust_fixture_is_the_tested_one() {
    let fixture = include_str!("fixture.rs").replace(r#"env!("CARGO_BIN_EXE_dunlin")"#, r#""dunlin""#);
    assert!(include_str!("../../../../../docs/using/testing.md").contains(&fixture));
}
