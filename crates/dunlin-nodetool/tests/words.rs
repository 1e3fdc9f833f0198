//! What others say to nodetool: nodes, and the environment.

// Real processes, sockets and threads are what is tested.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, missing_docs)]

mod scripted;

use scripted::{admin, full_answer, nodetool, outcome};
use serde_json::json;
use std::process::{Command, Stdio};
use std::time::Duration;

#[test]
fn nothing_that_a_node_says_steers_a_terminal() {
    let port = admin(|verb| full_answer(verb, "\u{1b}[31m\u{202e}x"));
    for words in [
        &["status"][..],
        &["ring"],
        &["info"],
        &["netstats"],
        &["tablestats"],
        &["listsnapshots"],
        &["hints"],
        &["repair"],
        &["verify"],
        &["scrub"],
        &["version"],
        &["snapshot"],
        &["clientstats"],
        &["setlogginglevel", "debug"],
        &["toppartitions"],
        &["tablehistograms", "shop", "baskets"],
        &["explain", "shop", "baskets", "alice"],
        &["getendpoints", "shop", "baskets", "alice"],
        &["getsstables", "shop", "baskets", "alice"],
    ] {
        let (status, out, err) = outcome(&nodetool(&[&["--port", &port], words].concat(), &[]));
        assert_eq!(status, 0, "{words:?}: {out}{err}");
        let steers = |c: char| (c.is_control() && c != '\n') || c == '\u{202e}';
        assert!(!out.contains(steers) && !err.contains(steers), "{words:?}: {out:?} {err:?}");
        assert!(words == ["snapshot"] || out.contains("\\x1b[31m"), "{words:?}: {out}");
    }
}

#[test]
fn an_error_of_a_node_steers_no_terminal() {
    let port = admin(|_| serde_json::json!({ "error": "no \u{1b}[2Jsuch\nthing" }));
    let (status, out, err) = outcome(&nodetool(&["--port", &port, "status"], &[]));
    assert_eq!((status, out.as_str()), (1, ""));
    assert!(err.contains("\\x1b[2Jsuch") && !err.contains('\u{1b}'), "{err:?}");
}

#[test]
fn a_foreign_variable_is_named_and_an_option_wins() {
    let port = admin(|verb| full_answer(verb, "n1"));
    let foreign = [("DUNLIN_ADMIN_PORT", "tcp://10.0.0.1:7199")];
    let (status, out, err) = outcome(&nodetool(&["version"], &foreign));
    assert_eq!((status, out.as_str()), (1, ""));
    assert!(err.contains("DUNLIN_ADMIN_PORT=tcp://10.0.0.1:7199") && err.contains("Kubernetes"), "{err}");
    let (status, out, err) = outcome(&nodetool(&["--port", &port, "version"], &foreign));
    assert_eq!((status, out.as_str(), err.as_str()), (0, "n1\n", ""));
    // Of use is the variable as soon as it is one; an empty one is none.
    let (status, out, _) = outcome(&nodetool(&["version"], &[("DUNLIN_ADMIN_PORT", &port)]));
    assert_eq!((status, out.as_str()), (0, "n1\n"));
    let (status, _, err) = outcome(&nodetool(&["--host", &format!("127.0.0.1:{port}"), "version"], &foreign));
    assert_eq!((status, err.as_str()), (0, ""));
}

/// The node is asked again and again how far it is; Ctrl-C comes while it is about to answer.
#[test]
fn an_interrupted_wait_leaves_the_change_going_and_says_so() {
    let (asked, looks) = std::sync::mpsc::sync_channel(1);
    let port = admin(move |verb| {
        if verb == "status" {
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
    // The second look follows the first pause, in which the command has begun to listen.
    looks.recv().unwrap();
    looks.recv().unwrap();
    let killed = Command::new("kill").args(["-INT", &child.id().to_string()]).status().unwrap();
    let (status, out, err) = outcome(&child.wait_with_output().unwrap());
    assert!(killed.success() && status == 1 && out.is_empty(), "{status} {out}{err}");
    for part in ["goes on", "nodetool wait", "nodetool abort n4"] {
        assert!(err.contains(part), "{part} in {err}");
    }
}

#[test]
fn a_change_is_done_when_the_node_has_left_and_not_when_it_was_taken_back() {
    for (state, expected) in [("left", 0), ("normal", 1)] {
        let port = admin(move |_| {
            json!({ "version": "1", "staged": true, "name": "n4", "host_id": "h4",
                "nodes": [{ "name": "n4", "host_id": "h4", "state": state }] })
        });
        let (status, out, err) =
            outcome(&nodetool(&["--port", &port, "removenode", "n4", "--force", "--wait"], &[]));
        assert_eq!(status, expected, "{out}{err}");
        assert!((out + &err).contains(if expected == 0 { "has left" } else { "taken back" }));
        let (status, out, _) = outcome(&nodetool(&["--port", &port, "removenode", "n4"], &[]));
        assert!(status == 0 && out.contains("`nodetool wait`"), "{out}");
    }
}

#[test]
fn a_health_check_goes_by_the_exit_status() {
    let port = admin(|_| serde_json::json!({ "version": "1", "ready": true }));
    assert_eq!(outcome(&nodetool(&["--port", &port, "ready"], &[])).0, 0);
    let state = "starting: n2 is missing";
    let port = admin(move |_| serde_json::json!({ "version": "1", "ready": false, "state": state }));
    let (status, out, err) = outcome(&nodetool(&["--port", &port, "ready"], &[]));
    assert_eq!((status, out.as_str()), (1, ""));
    assert!(err.contains(state), "{err}");
}

#[test]
fn a_token_goes_with_what_changes_something() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, "0123456789abcdef\n").unwrap();
    let file = file.to_str().unwrap();
    let port = scripted::admin_seeing(|request, _| {
        let named = request.iter().any(|line| line == "authorization: Bearer 0123456789abcdef");
        let host = request.iter().any(|line| line.starts_with("host: 127.0.0.1:"));
        match (host, named, request[0].starts_with("POST")) {
            (true, true, true) | (true, false, false) => full_answer("version", "n1"),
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
fn one_node_does_not_answer_for_another_that_has_the_same_address() {
    let this_computers = admin(|_| json!({ "version": "1", "name": "n1", "host_id": "1" }));
    let port = admin(
        move |_| json!({ "version": "1", "nodes": [{ "name": "n2", "host_id": "2", "admin": format!("127.0.0.1:{this_computers}") }] }),
    );
    let (status, out, _) = outcome(&nodetool(&["--port", &port, "info", "--all"], &[]));
    assert!(status == 1 && out.contains("is n1 from here"), "{out}");
}

#[test]
fn a_node_has_not_left_before_its_hints_have() {
    for (gone, expected) in [(3, 0), (2, 1)] {
        let port = admin(move |_| {
            json!({ "version": "1", "staged": true, "name": "n4", "host_id": "h4",
                "targets": [{ "target": "n2", "host_id": "h2", "count": 3 - gone, "kept_ever": 3, "gone_ever": gone }] })
        });
        let (status, out, err) =
            outcome(&nodetool(&["--port", &port, "decommission", "--wait", "--timeout", "2"], &[]));
        assert_eq!((status, out.contains("can be stopped")), (expected, expected == 0), "{out}{err}");
        assert_eq!(err.contains("hints are still here"), expected == 1, "{err}");
    }
}
