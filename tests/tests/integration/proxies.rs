//! The configurations in `conf/proxies`, run by nginx and HAProxy.

use dunlin_tests::binaries::packaged;
use dunlin_tests::tools::tool_available;
use std::process::Command;

#[test]
fn nginx_and_haproxy_serve_with_a_node_isolated_and_a_node_killed() {
    let tools = "PATH=$PATH:/usr/sbin:/sbin && python3 --version && nginx -v && haproxy -v && ip -V";
    if !tool_available(&format!("{tools} && unshare --net --map-root-user true")) {
        return;
    }
    let mut test = Command::new("python3");
    test.args(["-m", "tests.proxies.run"]).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let output = test.env("DUNLIN_BIN_DIR", packaged()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}
