//! Tests of the container image, which is built `FROM scratch`. With a Docker engine, three containers form a
//! cluster. Without one, that test is skipped with a notice, and buildah builds and runs the image instead.

use dunlin_tests::binaries::packaged;
use dunlin_tests::tools::tool_available;
use std::path::Path;
use std::process::{Command, Stdio};

fn has(command: &str, args: &[&str]) -> bool {
    Command::new(command)
        .args(args)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|s| s.success())
}

#[test]
fn three_containers_form_a_cluster_and_serve_requests() {
    if !has("docker", &["info"])
        || !(has("docker", &["compose", "version"]) || has("docker-compose", &["version"]))
    {
        println!("skipped: `docker info` fails, or Compose is missing");
        return;
    }
    run_script("docker/test.sh");
}

#[test]
fn image_built_with_buildah_runs_a_node() {
    if has("docker", &["info"]) {
        println!("skipped: the image is built and tested with Docker");
    } else if tool_available("test $(id -u) = 0 && buildah info") {
        run_script("docker/test-buildah.sh");
    }
}

#[test]
fn build_context_has_the_sources_and_no_secrets() {
    let builder = if has("docker", &["info"]) && has("docker", &["buildx", "version"]) {
        "docker"
    } else if !has("docker", &["info"]) && tool_available("test $(id -u) = 0 && buildah info") {
        "buildah"
    } else {
        return println!("skipped: neither Docker with buildx nor buildah is available");
    };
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
    std::fs::write(context.join("Dockerfile"), "FROM scratch\nCOPY . /\n").expect("a file");
    let mut build = Command::new(builder);
    build.args(["build", "--tag", "dunlin-context", "--output"]);
    let output =
        build.arg(format!("type=local,dest={}", copy.display())).arg(&context).output().expect("it runs");
    // Only buildah also stores an image.
    has(builder, &["rmi", "dunlin-context"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let copied: Vec<_> = sources.into_iter().chain(others).filter(|file| copy.join(file).exists()).collect();
    assert_eq!(copied, sources);
}

fn run_script(script: &str) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    let mut test = Command::new("bash");
    test.arg(root.join(script)).env("DUNLIN_BIN_DIR", packaged());
    let output = test.output().expect("bash runs");
    println!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{script} failed");
}
