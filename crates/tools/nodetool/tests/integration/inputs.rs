//! Tests of how `nodetool` handles node responses and environment variables.

// These tests use real processes, sockets and threads.

use crate::scripted;

use crate::scripted::{admin, nodetool, outcome, sample_response};
use serde_json::json;
use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

#[test]
fn control_characters_in_responses_are_escaped() {
    let port = admin(|endpoint| sample_response(endpoint, "\u{1b}[31m\u{202e}x"));
    for arguments in [
        &["status"][..],
        &["ring"],
        &["info"],
        &["netstats"],
        &["tablestats"],
        &["compactionhistory"],
        &["listsnapshots"],
        &["hints"],
        &["repair"],
        &["verify"],
        &["scrub"],
        &["version"],
        &["snapshot"],
        &["clientstats"],
        &["queries"],
        &["paxosstats"],
        &["indexes", "--wait"],
        &["setlogginglevel", "debug"],
        &["toppartitions"],
        &["tablehistograms", "shop", "baskets"],
        &["explain", "shop", "baskets", "alice"],
        &["getendpoints", "shop", "baskets", "alice"],
        &["getsstables", "shop", "baskets", "alice"],
    ] {
        let (status, out, err) = outcome(&nodetool(&[&["--port", &port], arguments].concat(), &[]));
        assert_eq!(status, 0, "{arguments:?}: {out}{err}");
        let is_unsafe = |c: char| (c.is_control() && c != '\n') || c == '\u{202e}';
        assert!(!out.contains(is_unsafe) && !err.contains(is_unsafe), "{arguments:?}: {out:?} {err:?}");
        assert!(arguments == ["snapshot"] || out.contains("\\x1b[31m"), "{arguments:?}: {out}");
    }
}

#[test]
fn control_characters_in_node_errors_are_escaped() {
    let port = admin(|_| serde_json::json!({ "error": "no \u{1b}[2Jsuch\nthing" }));
    let (status, out, err) = outcome(&nodetool(&["--port", &port, "status"], &[]));
    assert_eq!((status, out.as_str()), (1, ""));
    assert!(err.contains("\\x1b[2Jsuch") && !err.contains('\u{1b}'), "{err:?}");
}

#[test]
fn invalid_environment_variable_is_reported_and_options_override_it() {
    let port = admin(|endpoint| sample_response(endpoint, "n1"));
    let foreign = [("DUNLIN_ADMIN_PORT", "tcp://10.0.0.1:7199")];
    let (status, out, err) = outcome(&nodetool(&["version"], &foreign));
    assert_eq!((status, out.as_str()), (1, ""));
    assert!(err.contains("DUNLIN_ADMIN_PORT=tcp://10.0.0.1:7199") && err.contains("Kubernetes"), "{err}");
    let (status, out, err) = outcome(&nodetool(&["--port", &port, "version"], &foreign));
    assert_eq!((status, out.as_str(), err.as_str()), (0, "n1\n", ""));
    // A valid variable is used; an empty one counts as unset.
    let (status, out, _) = outcome(&nodetool(&["version"], &[("DUNLIN_ADMIN_PORT", &port)]));
    assert_eq!((status, out.as_str()), (0, "n1\n"));
    let (status, _, err) = outcome(&nodetool(&["--host", &format!("127.0.0.1:{port}"), "version"], &foreign));
    assert_eq!((status, err.as_str()), (0, ""));
}

/// nodetool polls the node for progress, and Ctrl-C arrives while a request is in flight.
#[test]
fn interrupted_wait_reports_that_the_change_continues() {
    let (asked, polls) = std::sync::mpsc::sync_channel(1);
    let port = admin(move |endpoint| {
        if endpoint == "status" {
            let _ = asked.try_send(());
            std::thread::sleep(Duration::from_millis(200));
        }
        json!({ "version": "1", "staged": true, "name": "n4", "host_id": "h4",
            "transition": { "changes": [{ "name": "n4", "host_id": "h4", "change": "leave" }] } })
    });
    let mut command = Command::new(scripted::NODETOOL);
    scripted::without_environment(&mut command);
    command.args(["--port", &port, "decommission", "--wait"]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().unwrap();
    // The second poll follows the first pause, during which nodetool installed its signal listener.
    polls.recv().unwrap();
    polls.recv().unwrap();
    let killed = Command::new("kill").args(["-INT", &child.id().to_string()]).status().unwrap();
    let (status, out, err) = outcome(&child.wait_with_output().unwrap());
    assert!(killed.success() && status == 1 && out.is_empty(), "{status} {out}{err}");
    for part in ["continues", "nodetool wait", "nodetool abort n4"] {
        assert!(err.contains(part), "{part} in {err}");
    }
}

#[test]
fn removal_that_ends_during_a_status_request_succeeds() {
    let has_left = AtomicBool::new(false);
    let port = admin(move |endpoint| {
        let state =
            if has_left.fetch_or(endpoint == "status", Ordering::SeqCst) { "left" } else { "leaving" };
        json!({ "version": "1", "staged": true, "name": "n4", "host_id": "h4",
            "nodes": [{ "name": "n4", "host_id": "h4", "state": state }] })
    });
    let (status, out, err) = outcome(&nodetool(&["--port", &port, "removenode", "n4", "--wait"], &[]));
    assert!(status == 0 && out.contains("has left"), "{out}{err}");
}

#[test]
fn removal_succeeds_if_the_node_left_and_fails_if_aborted() {
    for (state, expected) in [("left", 0), ("normal", 1)] {
        let port = admin(move |_| {
            json!({ "version": "1", "staged": true, "name": "n4", "host_id": "h4",
                "nodes": [{ "name": "n4", "host_id": "h4", "state": state }] })
        });
        let (status, out, err) = outcome(&nodetool(&["--port", &port, "removenode", "n4", "--force"], &[]));
        assert_eq!(status, expected, "{out}{err}");
        assert!((out + &err).contains(if expected == 0 { "has left" } else { "aborted" }));
        let (status, out, _) = outcome(&nodetool(&["--port", &port, "removenode", "n4", "--no-wait"], &[]));
        assert!(status == 0 && out.contains("`nodetool wait`"), "{out}");
    }
}

#[test]
fn command_that_does_not_do_its_work_fails() {
    let port = admin(|_| json!({ "version": "1", "id": 1, "result": { "ranges_kept_unconfirmed": 2 } }));
    for (line, expected, message) in [
        ("cleanup", 1, "2 ranges were kept"),
        ("enablebinary", 1, "not serving"),
        ("removenode force", 1, "by force"),
        ("rebuild", 2, "not needed"),
        ("-V drain", 2, "nothing was done"),
    ] {
        let arguments: Vec<&str> =
            ["-h", "127.0.0.1", "-p", &port].into_iter().chain(line.split(' ')).collect();
        let (status, _, err) = outcome(&nodetool(&arguments, &[]));
        assert!(status == expected && err.contains(message), "{line}: {status} {err}");
    }
}

#[test]
fn ready_reports_health_through_the_exit_status() {
    let port = admin(|_| serde_json::json!({ "version": "1", "ready": true }));
    assert_eq!(outcome(&nodetool(&["--port", &port, "ready"], &[])).0, 0);
    let state = "starting: n2 is missing";
    let port = admin(move |_| serde_json::json!({ "version": "1", "ready": false, "state": state }));
    let (status, out, err) = outcome(&nodetool(&["--port", &port, "ready"], &[]));
    assert_eq!((status, out.as_str()), (1, ""));
    assert!(err.contains(state), "{err}");
}

#[test]
fn admin_token_is_sent_only_with_mutating_requests() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, "0123456789abcdef\n").unwrap();
    let file = file.to_str().unwrap();
    let port = scripted::admin_with_headers(|request, _| {
        let named = request.iter().any(|line| line == "authorization: Bearer 0123456789abcdef");
        let host = request.iter().any(|line| line.starts_with("host: 127.0.0.1:"));
        match (host, named, request[0].starts_with("POST")) {
            (true, true, true) | (true, false, false) => sample_response("version", "n1"),
            _ => serde_json::json!({ "error": "wrong headers" }),
        }
    });
    let at = format!("localhost:{port}");
    for (option, variable) in [
        (&["--token-file", file][..], ("DUNLIN_X", "")),
        (&[], ("DUNLIN_ADMIN_TOKEN_FILE", file)),
        (&[], ("DUNLIN_ADMIN_TOKEN", "0123456789abcdef")),
    ] {
        let (status, _, err) = outcome(&nodetool(&[&["--host", &at, "drain"], option].concat(), &[variable]));
        assert_eq!((status, err.as_str()), (0, ""), "{variable:?}");
    }
    let (status, _, err) = outcome(&nodetool(&["--host", &at, "drain"], &[]));
    assert!(status == 1 && err.contains("wrong headers"), "{err}");
}

#[test]
fn all_detects_a_different_node_at_an_advertised_address() {
    let local_node = admin(|_| json!({ "version": "1", "name": "n1", "host_id": "1" }));
    let port = admin(
        move |_| json!({ "version": "1", "nodes": [{ "name": "n2", "host_id": "2", "admin": format!("127.0.0.1:{local_node}") }] }),
    );
    let (status, out, _) = outcome(&nodetool(&["--port", &port, "info", "--all"], &[]));
    assert!(status == 1 && out.contains("reaches n1 from this machine"), "{out}");
}

#[test]
fn decommission_waits_for_hint_delivery() {
    for (gone, expected) in [(3, 0), (2, 1)] {
        let port = admin(move |_| {
            json!({ "version": "1", "staged": true, "name": "n4", "host_id": "h4",
                "targets": [{ "target": "n2", "host_id": "h2", "count": 3 - gone, "kept_ever": 3, "gone_ever": gone }] })
        });
        let (status, out, err) =
            outcome(&nodetool(&["--port", &port, "decommission", "--timeout", "2"], &[]));
        assert_eq!((status, out.contains("can be stopped")), (expected, expected == 0), "{out}{err}");
        assert_eq!(err.contains("hints are still pending"), expected == 1, "{err}");
    }
}

#[test]
fn one_hint_is_reported_in_the_singular() {
    let was_listed = AtomicBool::new(false);
    let port = admin(move |request| {
        let gone = u64::from(request.contains("hints") && was_listed.swap(true, Ordering::Relaxed));
        json!({ "version": "1",
            "targets": [{ "host_id": "h2", "count": 1 - gone, "kept_ever": 1, "gone_ever": gone, "delivered": gone }] })
    });
    let (status, out, err) = outcome(&nodetool(&["--port", &port, "hints", "wait"], &[]));
    assert!(status == 0 && out == "1 hint waited for: 1 delivered, 0 dropped\n", "{out}{err}");
}

/// Starts a node that has unfinished work of every kind, and never responds when an endpoint is requested again.
fn node_that_responds_once() -> String {
    let requested = Mutex::new(BTreeSet::new());
    admin(move |endpoint| {
        let is_first = requested.lock().unwrap().insert(endpoint.to_owned());
        if !is_first {
            loop {
                std::thread::park();
            }
        }
        match endpoint {
            "status" => json!({ "layout": { "active": 2 } }),
            "hints" => json!({ "targets": [{ "host_id": "h2", "count": 3, "kept_ever": 3 }] }),
            _ => json!({ "version": "1", "name": "n1", "id": 7, "verb": "compact", "running": true }),
        }
    })
}

#[test]
fn timeout_during_a_poll_reports_the_pending_work() {
    let cases: [(&[&str], &str); 5] = [
        (&["hints", "wait"], "3 of 3 hints are still pending"),
        (&["wait", "ready"], "--timeout expired: n1 is not ready"),
        (&["wait"], "the change did not complete within --timeout"),
        (&["compact"], "`nodetool tasks --cancel 7` cancels it"),
        (&["repair"], "the repair did not finish within --timeout"),
    ];
    std::thread::scope(|scope| {
        for (command, pending) in cases {
            scope.spawn(move || {
                let port = node_that_responds_once();
                let arguments = [&["--port", &port, "--timeout", "2"], command].concat();
                let (status, _, err) = outcome(&nodetool(&arguments, &[]));
                assert!(status == 1 && err.contains(pending), "{command:?}: {err}");
            });
        }
    });
}
