//! The tests against Cassandra, in their forms that need none: the responses in `tests/differential/recorded`, and a
//! migration from another Dunlin cluster.

use dunlin_tests::binaries::packaged;
use dunlin_tests::tools::tool_available;
use std::path::Path;
use std::process::Command;

#[test]
fn responses_match_those_recorded_from_cassandra() {
    if !tool_available("python3 --version") {
        return;
    }
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("differential");
    let scripts = directory.join("recorded").read_dir().unwrap().map(|entry| entry.unwrap().path());
    let mut replay = Command::new("python3");
    replay.arg(directory.join("run.py")).arg("--replay").args(scripts).env("DUNLIN_BIN_DIR", packaged());
    let output = replay.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

#[test]
fn a_migration_preserves_every_cell() {
    if !tool_available("python3 --version") {
        return;
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("migration/run.py");
    let output = Command::new("python3").arg(script).env("DUNLIN_BIN_DIR", packaged()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}
