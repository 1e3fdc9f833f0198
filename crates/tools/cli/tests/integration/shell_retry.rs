//! Tests of how `dunlin shell` retries conditional statements, counter updates and rejected statements.

// These tests use real processes and sockets.

use crate::scripted::{dunlin, internal_query_response, node, outcome};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;

const UPDATE: &str = "UPDATE t SET v = 2 WHERE k = 1 IF v = 1";
const APPLIED: &str = "COLUMNS\t[applied]\nROW\ttrue\nEND\trows=1\n";

/// Runs a setting and an update against a node that closes the connection on the first update, and sends `reply` to
/// later ones. Returns the exit status, stdout, stderr and the received statements.
fn lose_first_reply(setting: &str, reply: &'static str) -> (i32, String, String, Vec<String>) {
    let ((sender, received), was_lost) = (mpsc::channel(), AtomicBool::new(false));
    let host = node(move |statement| {
        internal_query_response(statement).or_else(|| {
            sender.send(statement.to_owned()).unwrap();
            if statement.starts_with("UPDATE") {
                was_lost.swap(true, Ordering::Relaxed).then(|| reply.to_owned())
            } else {
                Some("OK\n".to_owned())
            }
        })
    });
    let (status, out, err) = outcome(&dunlin(&["shell", &host, "-e", &format!("{setting}; {UPDATE}")]));
    (status, out, err, received.try_iter().collect())
}

#[test]
fn statement_is_resent_with_the_same_id_and_serial_level() {
    let (status, out, err, received) = lose_first_reply("SERIAL CONSISTENCY SERIAL", APPLIED);
    assert_eq!((status, out.as_str()), (0, "true\n"), "{err}");
    assert!(received[1].contains("USING REQUEST") && received[..2] == received[2..], "{received:?}");
}

#[test]
fn outcome_stays_unknown_at_a_local_level_or_if_the_retry_fails() {
    for (setting, reply, statements) in [
        ("SERIAL CONSISTENCY LOCAL_SERIAL", APPLIED, 2),
        ("CONSISTENCY LOCAL_ONE", APPLIED, 2),
        ("CONSISTENCY ONE", "ERROR\tINVALID\tno\tapplied=no\n", 4),
    ] {
        let (status, _, err, received) = lose_first_reply(setting, reply);
        assert_eq!((status, received.len()), (1, statements), "{setting}: {err}");
        let id = received[1].split('\'').nth(1).unwrap();
        assert!(err.contains("may have been applied") && err.contains(id), "{err}");
        assert!(err.contains("of the first attempt") && err.contains("same data centre"), "{err}");
    }
}

#[test]
fn statement_is_resent_only_if_an_overloaded_node_has_not_applied_it() {
    for (fields, expected) in [
        ("applied=no\tretry_after_ms=1", (0, 3)),
        ("applied=maybe\tretry_after_ms=1", (1, 1)),
        ("applied=no\tretry_after_ms=60000", (1, 1)),
    ] {
        let ((sender, received), rejected) = (mpsc::channel(), AtomicUsize::new(0));
        let host = node(move |statement| {
            internal_query_response(statement).or_else(|| {
                sender.send(()).unwrap();
                Some(match rejected.fetch_add(1, Ordering::Relaxed) {
                    0 | 1 => format!("ERROR\tOVERLOADED\tlater\t{fields}\n"),
                    _ => "OK\n".to_owned(),
                })
            })
        });
        let (status, _, err) = outcome(&dunlin(&["shell", &host, "-e", "UPDATE t SET v = 2 WHERE k = 1"]));
        assert_eq!((status, received.try_iter().count()), expected, "{fields}: {err}");
    }
}
