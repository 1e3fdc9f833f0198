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
