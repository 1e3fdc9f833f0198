//! Tests of `nodetool` with standard output or standard error that is a broken pipe, closed or full.

// These tests use real processes, sockets, threads and files.

use crate::scripted;

use crate::scripted::{NODETOOL, admin, sample_response, without_environment};
use dunlin_storage::format::FORMAT;
use dunlin_storage::fs::OsFs;
use dunlin_storage::{Engine, EngineOptions};
use dunlin_testkit::conformance::terminal::{Invocation, StreamCases, check_every_subcommand};
use dunlin_types::Micros;
use std::sync::Arc;

/// Returns the arguments that a subcommand needs, or `None` if it is handled separately.
fn arguments_for(subcommand: &str) -> Option<&'static [&'static str]> {
    Some(match subcommand {
        "status" | "info" | "ring" | "describecluster" | "gossipinfo" | "layout" | "netstats" | "tpstats" => {
            &[]
        }
        "compactionstats" | "tablestats" | "flush" | "compact" | "verify" | "scrub" | "cleanup"
        | "resethorizons" => &[],
        "snapshot" | "listsnapshots" | "repair" | "tombstones" | "listpendinghints" | "drain" => &[],
        "config" | "failuredetector" | "plan" | "plan decommission" | "wait" | "version" | "ready"
        | "reloadssl" | "disablelogins" => &[],
        "compactionhistory" | "disablebinary" | "enablebinary" | "statusbinary" | "getlogginglevels" => &[],
        "disableautocompaction" | "enableautocompaction" | "statusautocompaction" | "truncatehints" => &[],
        "getcompactionthroughput" | "getstreamthroughput" | "pausehandoff" | "resumehandoff" => &[],
        "setcompactionthroughput" | "setstreamthroughput" => &["64"],
        "vnodes" => &["double"],
        "describering" => &["shop"],
        "hints" | "hints list" | "hints wait" | "hints pause" | "hints resume" | "hints truncate" => &[],
        "join" | "plan join" | "tasks" | "clientstats" | "paxosstats" | "toppartitions"
        | "proxyhistograms" | "indexes" | "queries" => &[],
        "cancelquery" => &["0-1"],
        "tablehistograms" => &["shop", "baskets"],
        "top" => &["--every", "0.01"],
        "config get" => &["log.level"],
        "config set" => &["log.level", "warn"],
        "setlogginglevel" => &["debug"],
        "explain" | "getendpoints" | "getsstables" => &["shop", "baskets", "alice"],
        "clearsnapshot" | "replace" | "abort" | "plan removenode" | "plan replace" => &["n1"],
        "decommission" => &["--no-wait"],
        "removenode" => &["n1", "--no-wait"],
        "plan weight" => &["n1", "2"],
        "plan replication" => &["shop", "3"],
        "completions" => &["bash"],
        _ => return None,
    })
}

#[test]
fn every_subcommand_exits_correctly_with_broken_output_streams() {
    check_streams(StreamCases::Sample);
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn every_invocation_exits_correctly_with_every_kind_of_broken_output_stream() {
    check_streams(StreamCases::All);
}

fn check_streams(cases: StreamCases) {
    let port = admin(|endpoint| sample_response(endpoint, "n1"));
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("node.toml"), format!("format_version = {FORMAT}\n")).unwrap();
    let engine = Engine::open(Arc::new(OsFs::new(dir.path()).unwrap()), EngineOptions::default()).unwrap();
    engine.snapshot("s", Micros(1), None, &Vec::new).unwrap();
    drop(engine);
    let stopped = dir.path().to_str().unwrap();

    check_every_subcommand(NODETOOL, without_environment, cases, |subcommand| {
        let path: Vec<&str> = subcommand.split(' ').collect();
        let mut lines = Vec::new();
        if subcommand == "restore" {
            lines.push(vec!["restore", "s", "--data-dir", stopped]);
            lines.push(vec!["restore", "s", "--table", "ks.t"]);
        } else if let Some(arguments) = arguments_for(subcommand) {
            lines.push([&path, arguments].concat());
        }
        if subcommand == "manpages" {
            lines.push(vec!["manpages", stopped]);
        }
        if subcommand == "wait" {
            lines.push(vec!["wait", "ready"]);
        }
        if subcommand == "scrub" {
            lines.push(vec!["scrub", "--data-dir", stopped]);
        }
        let forms = lines.iter().flat_map(|line| ["text", "json"].map(|form| (line, form)));
        let mut runs: Vec<Invocation<'_>> = forms
            .map(|(line, form)| {
                Invocation::new(&[&["--port", &port, "--format", form], line.as_slice()].concat(), 0)
            })
            .collect();
        if subcommand == "stopdaemon" {
            // The scripted node never stops.
            runs.push(Invocation::new(&["--port", "1", "stopdaemon"], 1));
        }
        if subcommand == "selftest" {
            // The scripted node has no client port.
            runs.push(Invocation::new(&["--port", "1", "selftest"], 1));
        }
        if subcommand == "status" {
            runs.push(Invocation::new(&["--port", "1", "status"], 1));
            runs.push(Invocation::new(&["--port", "1", "--format", "json", "status"], 1));
            runs.push(Invocation::new(&["status", "--frobnicate"], 2));
            runs.push(Invocation::new(&["--version"], 0));
        }
        runs
    });
    let page = std::fs::read_to_string(dir.path().join("nodetool-config-set.1")).unwrap();
    assert!(page.contains(".SH SYNOPSIS") && page.contains("SECTION.KEY"), "{page}");
}

#[test]
fn corruption_found_by_verify_is_reported_as_a_failure() {
    let port = admin(|endpoint| {
        let mut response = sample_response(endpoint, "n1");
        if endpoint == "verify" {
            response["result"]["corrupt_locations"] = 1.into();
        }
        response
    });
    let (status, out, err) = scripted::outcome(&scripted::nodetool(&["--port", &port, "verify"], &[]));
    assert_eq!(status, 1, "{out}{err}");
    assert!(out.contains("1 corrupt location\n") && err.contains("nodetool scrub"), "{out}{err}");

    let mut unread = std::process::Command::new(NODETOOL);
    without_environment(&mut unread);
    unread.args(["--port", &port, "verify"]).stdout(std::io::pipe().unwrap().1);
    assert_eq!(unread.output().unwrap().status.code(), Some(1));
}
