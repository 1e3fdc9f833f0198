//! The tests against Cassandra, in their forms that need none: the responses in `tests/differential/recorded`, and a
//! migration from another Dunlin cluster.

use dunlin_tests::binaries::packaged;
use dunlin_tests::cluster::LocalCluster;
use dunlin_tests::tools::tool_available;
use std::path::Path;
use std::process::Command;

/// One generated script of each kind that needs only one node.
const SAMPLE: [&str; 4] =
    ["seed-1.jsonl", "seed-1-conditions.jsonl", "seed-7-counters.jsonl", "seed-104-indexes.jsonl"];

#[test]
fn responses_match_those_recorded_from_cassandra() {
    replay(1, |name| !name.starts_with("seed-") || SAMPLE.contains(&name));
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn responses_match_all_those_recorded_from_cassandra() {
    replay(1, |_| true);
}

#[test]
fn pages_match_those_of_cassandra_with_large_rows_and_a_slow_replica() {
    replay(3, |name| name.ends_with("-pages.jsonl"));
}

/// Creates a command that runs a Python module in the repository root.
fn python(module: &str) -> Command {
    let mut python = Command::new("python3");
    python.args(["-m", module]).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    python
}

/// Replays the scripts whose file names are selected, on a cluster of `nodes`.
fn replay(nodes: u8, is_selected: fn(&str) -> bool) {
    if !tool_available("python3 --version") {
        return;
    }
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("differential");
    let recorded = directory.join("recorded").read_dir().unwrap().map(Result::unwrap);
    let scripts =
        recorded.filter(|file| is_selected(&file.file_name().to_string_lossy())).map(|file| file.path());
    let mut replay = python("tests.differential.run");
    replay.arg("--replay").args(scripts).env("DUNLIN_BIN_DIR", packaged());
    let output = replay.arg(format!("--nodes={nodes}")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

#[test]
fn errors_have_the_key_words_of_cassandra() {
    if !tool_available("python3 --version") {
        return;
    }
    let (dir, password) = (tempfile::tempdir().unwrap(), "the-password-of-the-superuser");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), password).unwrap();
    let secret = file.path().to_str().unwrap();
    let logins = [("DUNLIN_CLIENT__SUPERUSER_FILE", secret), ("DUNLIN_ADMIN__TOKEN_FILE", secret)];
    let cluster = LocalCluster::start_with(dir.path(), 1, &logins);

    let address = format!("127.0.0.1:{}", cluster.base_port + 3);
    let output =
        python("tests.differential.error_words").args([&address, "admin", password]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

#[test]
fn a_migration_preserves_every_cell() {
    if !tool_available("python3 --version") {
        return;
    }
    let output = python("tests.migration.run").env("DUNLIN_BIN_DIR", packaged()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}
