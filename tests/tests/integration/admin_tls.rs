//! TLS on the admin port, with each tool that uses the port.

use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, statement};
use std::process::{Command, Output};

fn check(output: &Output, status: i32, expected: &str) {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned();
    assert!(output.status.code() == Some(status) && text.contains(expected), "{expected:?} in {text}");
}

#[test]
fn every_tool_reaches_an_admin_port_with_tls_and_verifies_its_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let cluster = LocalCluster::start_with(&dir.path().join("cluster"), 2, &[("DUNLIN_ADMIN__TLS", "true")]);
    let ca = path("cluster/certs/ca.crt");
    let dunlin = |args: &[&str]| {
        let mut command = Command::new(&binaries().dunlin);
        command.current_dir(dir.path()).env("DUNLIN_ADMIN_PORT", cluster.admin_port(1).to_string());
        command.env("DUNLIN_ADMIN_TLS_CA", &ca).args(args).output().unwrap()
    };

    check(&cluster.nodetool(1, &["--all", "info", "--tls-ca", &ca]), 0, "== n2 ==");
    check(&cluster.nodetool(1, &["--tls-ca", &ca, "--tls-server-name", "n1", "status"]), 0, "n2");
    check(&cluster.nodetool(1, &["--tls-ca", &ca, "--tls-server-name", "n2", "status"]), 1, "not for n2");
    check(&cluster.nodetool(1, &["status"]), 1, "--tls-ca");
    check(&dunlin(&["certs", "init"]), 0, "");
    check(
        &cluster.nodetool(1, &["--tls-ca", &path("certs/ca.crt"), "status"]),
        1,
        "not issued by the trusted CA",
    );

    std::fs::write(path("rows.csv"), "k,loaded\n").unwrap();
    check(
        &dunlin(&["load", "rows.csv", "--table", "dunlin.kv", "--columns", "key, value", "--merge"]),
        0,
        "",
    );
    // The client ports stay without TLS.
    let rows = statement(cluster.client(1), "SELECT value FROM dunlin.kv WHERE key = 'k'").unwrap();
    assert!(rows.contains("loaded"), "{rows}");
    std::fs::create_dir(path("backups")).unwrap();
    check(&dunlin(&["backup", "create", "b1", "--to", &path("backups")]), 0, "b1");
}
