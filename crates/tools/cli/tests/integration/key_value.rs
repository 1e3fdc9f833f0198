//! Tests of `dunlin get`, `put` and `scan` against a real node.

use crate::scripted::{check, dunlin, dunlin_reading, outcome};
use crate::served::ServerProcess;

/// Runs a command line, whose arguments have no spaces. Returns its exit status, output and errors.
fn run(node: &ServerProcess, line: &str) -> (i32, String, String) {
    let arguments: Vec<_> = line.split(' ').chain(["--host", &node.host]).collect();
    outcome(&dunlin(&arguments))
}

fn execute(node: &ServerProcess, statement: &str) {
    check(&["shell", &node.host, "-e", statement], 0, "", "");
}

#[test]
fn raw_output_is_the_stored_bytes_of_a_single_value() {
    let node = ServerProcess::plain();
    execute(&node, "CREATE TABLE files (key text PRIMARY KEY, value blob)");
    let bytes: Vec<u8> = (0..=255).collect();
    dunlin_reading(&["put", "f", "-", "--table", "files", "--host", &node.host], &bytes);
    assert_eq!(dunlin(&["get", "f", "--raw", "--table", "files", "--host", &node.host]).stdout, bytes);

    execute(&node, "INSERT INTO files (key, value) VALUES ('f', 0x01) USING CONTEXT ''");
    for (key, reason) in [("f", "2 concurrent values"), ("absent", "no such key")] {
        let (status, out, err) = run(&node, &format!("get {key} --raw --table files"));
        assert!(status == 1 && out.is_empty() && err.contains(reason), "{status} {out} {err}");
    }
}

#[test]
fn conditional_put_reports_whether_it_was_applied() {
    let node = ServerProcess::plain();
    for (line, status, stored) in [
        ("put k a --if-value a", 3, ""),
        ("put k a --if-absent", 0, "a"),
        ("put k b --if-absent", 3, "a"),
        ("put k b --if-value x", 3, "a"),
        ("put k b --if-value a", 0, "b"),
        ("put k c --if-value b --if-absent", 2, "b"),
    ] {
        assert_eq!(run(&node, line).0, status, "{line}");
        assert_eq!(run(&node, "get k --raw").1, stored, "{line}");
    }
    assert!(run(&node, "put k c --if-absent --format json").1.contains(r#""applied":false"#));
}
