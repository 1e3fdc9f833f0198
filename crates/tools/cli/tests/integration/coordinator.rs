//! Tests that `--host` names the coordinator of a command.

use crate::scripted::{check, failure_status, node, ok_node, table};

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
