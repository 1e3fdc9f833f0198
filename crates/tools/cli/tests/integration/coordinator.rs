//! Tests that `--host` names the coordinator of a command.

use crate::scripted::{check, dunlin, failure_status, node, ok_node, outcome, table};

/// Starts a fake node that advertises `peer`, and fails every read and write with the error `code`.
fn failing_node(peer: String, code: &'static str) -> String {
    node(move |statement| {
        Some(if statement.contains("system.nodes") {
            format!("COLUMNS\tclient_address\nROW\t{peer}\nEND\trows=1\n")
        } else if statement.contains("system.tables") {
            table("dunlin\tkv\tkey text partition_key, value text regular\tsiblings")
        } else if statement.starts_with("CONSISTENCY") {
            "OK\n".to_owned()
        } else {
            format!("ERROR\t{code}\tfrom the named node\tapplied=no\n")
        })
    })
}

#[test]
fn commands_go_to_the_named_node_and_single_requests_to_no_other() {
    let (peer, received) = ok_node();
    // A client that knows another node retries there after NOT_READY.
    for (command, code) in [
        ("get k", "NOT_READY"),
        ("put k v", "NOT_READY"),
        ("delete k", "NOT_READY"),
        ("scan", "UNAUTHORIZED"),
        ("watch kv", "UNAUTHORIZED"),
    ] {
        let host = failing_node(peer.clone(), code);
        let arguments: Vec<_> = command.split(' ').chain(["--host", &host]).collect();
        check(&arguments, failure_status(arguments[0]), "", "from the named node");
        assert_eq!(received.take(), [""; 0], "{command}");
    }
}

#[test]
fn shell_fails_over_only_within_its_data_center() {
    let serving = |row: &'static str| {
        node(move |statement| {
            statement.contains("FROM kv").then(|| format!("COLUMNS\tkey\nROW\t{row}\nEND\trows=1\n"))
        })
    };
    let (far, near) = (serving("far"), serving("near"));
    let first = node(move |statement| match statement {
        "SELECT * FROM system.nodes WHERE is_local = false;" => Some(format!(
            "COLUMNS\tclient_address\tdata_center\nROW\t{far}\twest\nROW\t{near}\teast\nEND\trows=2\n"
        )),
        _ if statement.contains("system.local") => {
            Some("COLUMNS\tdata_center\nROW\teast\nEND\trows=1\n".to_owned())
        }
        _ => (!statement.contains("FROM kv")).then(|| "OK\n".to_owned()),
    });
    let read = "SELECT * FROM kv USING CONSISTENCY LOCAL_QUORUM";
    assert_eq!(outcome(&dunlin(&["shell", &first, "-e", read])).1, "near\n");
}
