//! Tests of every subcommand with standard output and error that are broken, closed or full.

// These tests use real processes, sockets, threads and files.

use crate::scripted::{DUNLIN, check, internal_query_response, node, table, without_environment};
use crate::served::configuration;
use dunlin_storage::fs::OsFs;
use dunlin_storage::{Engine, EngineOptions};
use dunlin_testkit::conformance::terminal::{Invocation, StreamCases, check_every_subcommand};
use dunlin_types::Micros;
use std::cell::Cell;
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// Starts a node that returns more rows than fit in any output buffer.
fn large() -> String {
    let rows: String = (0..2000).map(|i| format!("ROW\tkey{i}\t{}\n", "x".repeat(100))).collect();
    let rows = format!("COLUMNS\tkey\tvalue\n{rows}END\trows=2000\n");
    // `dunlin bench` creates its own keyspace.
    let keyspace = Mutex::new("dunlin".to_owned());
    node(move |statement| {
        if let Some(reply) = internal_query_response(statement) {
            return Some(reply);
        }
        Some(match statement {
            s if s.contains("system.tables") => {
                table(&format!("{}\tkv\tkey text partition_key, value text regular\tsiblings", keyspace.lock().unwrap()))
            }
            s if s.starts_with("CREATE KEYSPACE ") => {
                *keyspace.lock().unwrap() = s.split(' ').nth(2).unwrap().to_owned();
                "OK\n".to_owned()
            }
            s if s.starts_with("DROP KEYSPACE ") => {
                *keyspace.lock().unwrap() = "dunlin".to_owned();
                "OK\n".to_owned()
            }
            s if s.contains("'alice'") => "WARNING\tslow\nCOLUMNS\tvalue\tcontext\nROW\t3 apples\tAQEB\nROW\t4 apples\tAQEB\nEND\trows=2\n".to_owned(),
            s if s.ends_with("!= null;") => "COLUMNS\t[applied]\nROW\ttrue\nEND\trows=1\twritetime=1\n".to_owned(),
            s if s.starts_with("DESCRIBE") => {
                "COLUMNS\tstatement\nROW\tCREATE TABLE dunlin.kv (key text PRIMARY KEY, value text);\nEND\trows=1\n".to_owned()
            }
            s if s.starts_with("SELECT data_center") => "COLUMNS\tdata_center\nROW\tdc1\nEND\trows=1\n".to_owned(),
            s if s.starts_with("WATCH") => "COLUMNS\t[change]\tkey\tvalue\t[token]\nROW\trow\tk\tv\t\\N\n\
                ROW\tcaught_up\t\\N\t\\N\tt1\nEND\trows=2\n".to_owned(),
            s if s.starts_with("SELECT") => rows.clone(),
            _ => "OK\tcontext=AQEB\n".to_owned(),
        })
    })
}

#[test]
fn verify_fails_on_a_mismatch_that_nobody_reads() {
    let rows = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&rows, "key,value\nalice,5 apples\n").unwrap();
    let mut verify = std::process::Command::new(DUNLIN);
    without_environment(&mut verify);
    let closed = std::io::pipe().unwrap().1;
    let done =
        verify.arg("verify").arg(rows.path()).args(["--host", &large()]).stdout(closed).output().unwrap();
    assert_eq!((done.status.code(), &done.stderr[..]), (Some(1), &b""[..]));
}

#[test]
fn every_subcommand_handles_unwritable_output() {
    check_streams(StreamCases::Sample);
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn every_invocation_handles_every_kind_of_unwritable_output() {
    check_streams(StreamCases::All);
}

#[allow(clippy::too_many_lines, reason = "one scenario, whose steps share their state")]
fn check_streams(cases: StreamCases) {
    let host = large();
    let dir = tempfile::tempdir().unwrap();
    let config = configuration(dir.path(), "");
    let config = config.to_str().unwrap();
    let rows = dir.path().join("rows.csv");
    std::fs::write(&rows, "key,value\nalice,3 apples\nbob,2\n").unwrap();
    let rows = rows.to_str().unwrap();
    let out = dir.path().join("out.csv");
    let copy_from = format!("COPY kv FROM '{rows}'");
    let copy_to = format!("COPY kv TO '{}'", out.display());
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().port().to_string();
    let (data, store) = (dir.path().join("stopped"), dir.path().join("store"));
    std::fs::create_dir(&store).unwrap();
    let engine = Engine::open(Arc::new(OsFs::new(&data).unwrap()), EngineOptions::default()).unwrap();
    engine
        .snapshot("s", Micros(1), None, &|| {
            br#"{"format_version": 6, "cluster_id": "c1", "node": "n1", "host_id": "h1"}"#.to_vec()
        })
        .unwrap();
    drop(engine);
    let (data, store) = (data.to_str().unwrap(), store.to_str().unwrap());
    let nth = Cell::new(0);
    let new = || {
        nth.set(nth.get() + 1);
        dir.path().join(format!("d{}", nth.get())).to_str().unwrap().to_owned()
    };
    let owned = |args: &[&str]| args.iter().map(|&arg| arg.to_owned()).collect::<Vec<_>>();

    check_every_subcommand(DUNLIN, without_environment, cases, |subcommand| {
        let at = |args: &[&str], status| Invocation::new(&[args, &["--host", &host]].concat(), status);
        let shell = |args: &[&str]| Invocation::new(&[&["shell", &host], args].concat(), 0);
        match subcommand {
            "server" => vec![
                Invocation::new(&["server", "--config", config, "--until-stdin-closes"], 0),
                Invocation::new(&["server", "--config", "/nonexistent.toml"], 1),
            ],
            "local" => {
                vec![Invocation::generated(|| owned(&["local", "--dir", &new(), "--base-port", &taken]), 1)]
            }
            "local status" => vec![Invocation::new(&["local", "status", "--dir", data], 1)],
            "local stop" | "local start" | "local add" | "local isolate" | "local reconnect" => {
                let arguments: Vec<_> = subcommand.split(' ').chain(["n1", "--dir", data]).collect();
                vec![Invocation::new(&arguments, 1)]
            }
            // A whole tour is too slow to repeat; `tour.rs` closes its output.
            "tour" => vec![Invocation::new(&["tour", "now"], 2)],
            "shell" => vec![
                shell(&["-e", "SELECT * FROM kv"]),
                shell(&["--format", "table", "-e", "SELECT * FROM kv"]),
                shell(&["--format", "json", "-e", "SELECT * FROM kv"]),
                shell(&["-e", "SELECT value, context FROM kv WHERE key = 'alice'"]),
                shell(&["-e", "DESCRIBE SCHEMA; HELP COPY; SHOW HOST; EXPAND; INSERT 1"]),
                shell(&["-e", &copy_from]),
                shell(&["-e", &copy_to]),
                Invocation::new(&["shell", &host, "-e", "SELECT 'open"], 1),
                Invocation::new(&["shell", &host, "--format", "json", "-e", "SELECT 'open"], 1),
                Invocation::new(&["shell", "127.0.0.1:1", "-e", "USE x"], 1),
            ],
            "get" => vec![
                at(&["get", "alice"], 0).failing_with(2),
                at(&["get", "alice", "--format", "json"], 0).failing_with(2),
                Invocation::new(&["get", "alice", "--host", "127.0.0.1:1"], 2),
                Invocation::new(&["get"], 2),
            ],
            "put" => vec![at(&["put", "alice", "3 apples"], 0)],
            "patch" => vec![at(&["patch", "alice", "{}", "--table", "kv"], 1)],
            "increment" => vec![at(&["increment", "alice", "--table", "kv"], 1)],
            "create-tables" => vec![Invocation::new(&["create-tables", "--host", "127.0.0.1:1"], 1)],
            "delete" => vec![at(&["delete", "alice"], 0)],
            "renew" => vec![at(&["renew", "bob", "--ttl", "60", "--format", "json"], 0)],
            "scan" => vec![at(&["scan"], 0), at(&["scan", "--format", "json"], 0)],
            "watch" => vec![at(&["watch", "kv", "--until-caught-up"], 0)],
            "lock" => vec![Invocation::new(&["lock", "a", "--host", "127.0.0.1:1", "--", "true"], 125)],
            "load" => vec![Invocation::new(&["load", rows, "--table", "kv", "--host", "127.0.0.1:1"], 1)],
            "verify" => vec![at(&["verify", rows], 1)],
            "certs init" => vec![Invocation::generated(|| owned(&["certs", "init", "--dir", &new()]), 0)],
            "certs issue" => vec![Invocation::generated(
                || {
                    let dir = new();
                    dunlin_transport::certs::init_ca(Path::new(&dir)).unwrap();
                    owned(&["certs", "issue", "n1", "--dir", &dir])
                },
                0,
            )],
            "backup create" => {
                vec![Invocation::new(&["backup", "create", "s", "--data-dir", data, "--to", store], 0)]
            }
            "backup archive" => {
                vec![Invocation::new(&["backup", "archive", "--once", "--data-dir", data, "--to", store], 1)]
            }
            "backup list" => vec![Invocation::new(&["backup", "list", "--from", store], 0)],
            "backup verify" => vec![
                Invocation::new(&["backup", "verify", "s", "--from", store], 0),
                Invocation::new(&["backup", "verify", "t", "--from", store], 1),
            ],
            "backup restore" => {
                vec![Invocation::new(
                    &["backup", "restore", "s", "--from", store, "--host", "127.0.0.1:1"],
                    1,
                )]
            }
            "backup prune" => vec![Invocation::new(&["backup", "prune", "--keep", "1", "--from", store], 0)],
            "migrate" | "migrate check" => vec![Invocation::new(&["migrate", "check", "127.0.0.1:1"], 1)],
            "migrate copy" => vec![Invocation::new(&["migrate", "copy"], 2)],
            "migrate verify" => vec![Invocation::new(&["migrate", "verify"], 2)],
            "bench" => {
                // Without a rate, a client that starts 10 ms late sends nothing, which counts as a failure.
                let bench = ["bench", "--seconds", "0.01", "--rate", "100", "--clients", "1", "--keys", "3"];
                vec![at(&bench, 0), at(&[&bench[..], &["--format", "json"]].concat(), 0)]
            }
            // This prints a note that there are no seeds.
            "check-config" => vec![
                Invocation::new(&["check-config", config], 0),
                Invocation::new(&["check-config", "/nonexistent.toml"], 1),
            ],
            "nodetool" => vec![Invocation::new(&["nodetool", "status", "--host", "127.0.0.1:1"], 1)],
            "manpages" => vec![Invocation::new(&["manpages", data], 0)],
            "completions" => vec![Invocation::new(&["completions", "bash"], 0)],
            _ => Vec::new(),
        }
    });
    check(&["check-config", config], 0, "is valid", "note: cluster.seeds is empty");
}
