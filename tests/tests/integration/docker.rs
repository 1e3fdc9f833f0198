//! Tests of the container image, with Docker or Podman. `cargo xtask nightly --only containers` has the slower ones.

use dunlin_tests::binaries::packaged;
use dunlin_tests::tools::tool_available;
use std::process::Command;

/// The condition for `docker/with-engine.sh`.
const HAS_ENGINE: &str = "docker info || { test $(id -u) = 0 && podman --version && unshare --net true; }";

/// Creates a command whose arguments are run in the repository root, with a container engine.
fn with_engine() -> Command {
    let mut command = Command::new("bash");
    command.arg("docker/with-engine.sh").current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    command
}

fn run(command: &mut Command) {
    let output = command.output().expect("bash runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

#[test]
fn image_runs_a_local_cluster_that_keeps_its_data() {
    if tool_available(HAS_ENGINE) && tool_available("curl --version") {
        run(with_engine().args(["docker/test.sh", "local"]).env("DUNLIN_BIN_DIR", packaged()));
    }
}

#[test]
fn build_context_has_the_sources_and_no_secrets() {
    if !tool_available(HAS_ENGINE) {
        return;
    }
    let sources = [
        ".cargo/config.toml",
        "Cargo.lock",
        "Cargo.toml",
        "LICENSE",
        "bench/Cargo.toml",
        "crates/tools/cli/src/main.rs",
        "docs/reference/expressions.md",
        "tests/Cargo.toml",
        "xtask/src/main.rs",
    ];
    let others = [
        ".git/config",
        "certs/ca.key",
        "crates/tools/cli/certs/ca.key",
        "docker/certs/ca.key",
        "dunlin-data/n1/data/system/schema",
        "dunlin-secret/superuser",
        "target/debug/dunlin",
        "tests/clients/rust/target/debug/client",
    ];
    let dir = tempfile::tempdir().expect("a directory");
    let (context, copy) = (dir.path().join("context"), dir.path().join("copy"));
    for path in sources.iter().chain(&others).map(|file| context.join(file)) {
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        std::fs::write(path, "").expect("a file");
    }
    std::fs::write(context.join(".dockerignore"), include_str!("../../../.dockerignore")).expect("a file");
    std::fs::write(context.join("Dockerfile"), "FROM scratch\nCOPY . /context\n").expect("a file");
    let script = r#"set -e
        image=$(docker build --quiet "$0")
        container=$(docker create "$image" none)
        docker cp "$container:/context" "$1"
        docker rm "$container"
        docker rmi "$image""#;
    run(with_engine().args(["sh", "-c", script]).arg(&context).arg(&copy));
    let copied: Vec<_> = sources.into_iter().chain(others).filter(|file| copy.join(file).exists()).collect();
    assert_eq!(copied, sources);
}
