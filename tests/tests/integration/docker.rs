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
        assert!(
            std::env::var_os("DUNLIN_REQUIRE_DOCKER").is_none(),
            "DUNLIN_REQUIRE_DOCKER is set, and the engine or Compose is missing"
        );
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

fn run_script(script: &str) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    let mut test = Command::new("bash");
    test.arg(root.join(script)).env("DUNLIN_BIN_DIR", packaged());
    let output = test.output().expect("bash runs");
    println!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{script} failed");
}
