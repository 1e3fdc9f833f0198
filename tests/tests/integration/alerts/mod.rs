//! Checks that every Prometheus alert fires when its condition is provoked on real nodes.

mod rules;

use dunlin_tests::cluster::{LocalCluster, RawTextConnection, scrape, statement, wait_until};
use dunlin_tests::forwarding::restart_behind_firewall;
use dunlin_tests::tools::tool_available;
use rules::{Scrape, fire, raises, wait_for_alerts};
use std::process::Command;
use tempfile::TempDir;

/// Starts a cluster, or returns `None` if promtool is not installed.
fn start(nodes: u16) -> Option<(TempDir, LocalCluster)> {
    let dir =
        tool_available("promtool --version").then(|| tempfile::tempdir().expect("a temporary directory"))?;
    let cluster = LocalCluster::start(dir.path(), nodes);
    Some((dir, cluster))
}

fn put(cluster: &LocalCluster, key: &str, value: &str, using: &str) -> String {
    statement(cluster.client(1), &format!("INSERT INTO kv (key, value) VALUES ('{key}', '{value}') {using}"))
        .expect("a reply")
}

/// Kills a node and restarts it after running the shell commands `before` in the cluster's directory.
fn restart(cluster: &mut LocalCluster, node: u16, before: &str) {
    cluster.kill(node);
    cluster.restart_under(node, &format!("set -e; cd '{}'\n{before}", cluster.dir.display()));
    wait_until("the node responds on its admin port", || cluster.nodetool(node, &["info"]).status.success());
}

#[test]
fn every_alert_has_a_test() {
    for alert in rules::text().lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(include_str!("mod.rs").contains(&format!("\"{alert}\"")), "no test raises {alert}");
    }
}

#[test]
fn node_failures_raise_alerts() {
    let Some((_dir, mut cluster)) = start(3) else { return };
    let write = |cluster: &LocalCluster| drop(put(cluster, "k", "v", ""));
    // These two alerts may fire because of the machine that runs the test.
    wait_for_alerts(&cluster, 180, "!~\"DunlinLongPolls|DunlinDiskFilling\"", &[], || write(&cluster));
    wait_until("a repair reaches every replica", || cluster.nodetool(1, &["repair"]).status.success());
    restart(&mut cluster, 3, r#"mv certs ours; "$0" certs init; "$0" certs issue n3"#);
    raises(&cluster, 20, &["DunlinNodesUnreachable", "DunlinNotServing"], || {});
    cluster.kill(3);
    // Once n1 knows of the decommission, QUORUM needs n3: writes are rejected and leave no hint.
    wait_until("a write succeeds without n3", || put(&cluster, "k", "v", "").starts_with("OK"));
    cluster.nodetool_json(2, &["decommission", "--force", "--no-wait"]);
    let lasting = ["DunlinNodeDown", "DunlinHintsGrowing", "DunlinChangeStuck"];
    raises(&cluster, 180, &lasting, || write(&cluster));
    raises(&cluster, 37 * 60, &["DunlinRepairBehind", "DunlinBackupOld"], || {});
    cluster.kill(2);
    raises(&cluster, 20, &["DunlinNodesDown", "DunlinRequestsFail"], || write(&cluster));
}

#[test]
fn nodes_that_are_no_targets_raise_alerts() {
    let Some((dir, mut cluster)) = start(2) else { return };
    // A node without a directory is not scraped, like a pod without an address.
    for (node, alert) in [(2, "DunlinNodeDown"), (1, "DunlinNoTargets")] {
        cluster.kill(node);
        std::fs::remove_dir_all(dir.path().join(format!("n{node}"))).expect("the node's directory");
        wait_for_alerts(&cluster, 20, "=~\"DunlinNo(de.*|Targets)\"", &[alert], || {});
    }
}

#[test]
fn unreachable_data_center_raises_an_alert() {
    let Some((_dir, mut cluster)) = start(3) else { return };
    restart(&mut cluster, 3, "export DUNLIN_NODE__DATA_CENTER=far");
    wait_until("n1 knows of the move", || scrape(&cluster, 1).contains("lag_seconds{data_center=\"far\"}"));
    cluster.kill(3);
    raises(&cluster, 20, &["DunlinDataCenterBehind"], || {
        drop(put(&cluster, "k", "v", "USING CONSISTENCY ONE"))
    });
}

#[test]
fn blocked_worker_port_raises_an_alert() {
    let Some((_dir, mut cluster)) = start(2) else { return };
    restart(&mut cluster, 1, "export DUNLIN_NODE__WORKERS=2");
    cluster.await_node(1);
    restart_behind_firewall(&mut cluster, 2);
    raises(&cluster, 20, &["DunlinWorkerPortsBlocked"], || {});
}

#[test]
fn data_problems_raise_alerts() {
    let Some((dir, mut cluster)) = start(1) else { return };
    let first = put(&cluster, "k", "v", "");
    let stale = format!("USING CONTEXT '{}'", first.split_once("context=").expect("a context").1.trim());
    for n in 0..30 {
        put(&cluster, "k", &n.to_string(), &stale);
    }
    raises(&cluster, 20, &["DunlinManySiblings"], || {});

    cluster.nodetool_json(1, &["flush"]);
    let files = std::fs::read_dir(dir.path().join("n1/data/tables/dunlin/kv"))
        .expect("the table directory")
        .flatten();
    for path in files.map(|file| file.path()).filter(|path| path.extension().is_some_and(|end| end == "sst"))
    {
        let mut bytes = std::fs::read(&path).expect("a file");
        bytes[20] ^= 1;
        std::fs::write(path, bytes).expect("a file");
    }
    raises(&cluster, 4, &["DunlinDataCorrupt", "DunlinOnlyCopyCorrupt"], || {
        drop(cluster.nodetool(1, &["verify"]))
    });

    let mut scrapes = vec![Scrape::of(&cluster)];
    for before in ["", "", "rm n1/data/system/schema"] {
        // Start times may have a resolution of one second.
        std::thread::sleep(std::time::Duration::from_secs(1));
        restart(&mut cluster, 1, before);
        scrapes.push(Scrape::of(&cluster));
    }
    let alerts = ["DunlinRestarting", "DunlinTablesWithoutSchema"];
    assert_eq!(fire(&scrapes, 20, &format!("=~\"{}\"", alerts.join("|")), &alerts), Ok(()));
}

#[test]
fn stalled_disk_raises_an_alert() {
    let Some((_dir, mut cluster)) = start(1) else { return };
    // Opening a FIFO for reading blocks like a hung disk.
    restart(&mut cluster, 1, "rm -f n1/data/probe; mkfifo n1/data/probe");
    raises(&cluster, 4, &["DunlinDiskStalled"], || {});
    cluster.kill(1);
}

#[test]
fn overload_raises_alerts() {
    let Some((dir, mut cluster)) = start(1) else { return };
    restart(
        &mut cluster,
        1,
        "export DUNLIN_LIMITS__STATEMENTS=1 DUNLIN_STORAGE__ARCHIVE=true DUNLIN_STORAGE__MEMTABLE_SIZE=64KiB",
    );
    cluster.await_node(1);
    let connect = || RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    raises(&cluster, 30, &["DunlinOverloaded", "DunlinArchiveBehind"], || {
        let burst: Vec<String> = (0..50).map(|n| format!("DELETE FROM kv WHERE key = '{n}'")).collect();
        connect().statement(&burst.join(";")).expect("a reply");
    });

    // Replace the tables directory with a file, so that no SSTable can be written.
    let tables = dir.path().join("n1/data/tables");
    std::fs::rename(&tables, dir.path().join("away"))
        .and_then(|()| std::fs::write(&tables, ""))
        .expect("a file");
    raises(&cluster, 20, &["DunlinStoreBehind"], || drop(put(&cluster, "large", &"v".repeat(100_000), "")));

    let mut idle: Vec<RawTextConnection> = (0..200).map(|_| connect()).collect();
    for connection in &mut idle {
        drop(connection.statement("SHOW VERSION"));
    }
    let open = std::fs::read_dir(format!("/proc/{}/fd", cluster.pid(1))).expect("a process").count();
    let limited = Command::new("prlimit")
        .args([format!("--pid={}", cluster.pid(1)), format!("--nofile={}", open + 16)])
        .status();
    assert!(limited.expect("prlimit runs").success());
    raises(&cluster, 20, &["DunlinFewDescriptors"], || {});
}

#[test]
fn machine_faults_raise_alerts() {
    if !tool_available("faketime -f +1 true && strace true && unshare -rm mount -t tmpfs none /tmp") {
        return;
    }
    let Some((_dir, mut cluster)) = start(3) else { return };
    let small_disk = "rm -f n1/data/reserve; cp -a n1/data n1/copy; mount -t tmpfs -o size=64m none n1/data; cp -a n1/copy/. n1/data; \
                      fallocate -l $(($(df --output=avail n1/data | tail -1) - 2048))K n1/data/other";
    restart(&mut cluster, 1, &format!(r#"exec unshare -rm sh -ec '{small_disk}; exec "$0" "$@"' "$0" "$@""#));
    restart(
        &mut cluster,
        2,
        "export LD_PRELOAD=\"$(faketime -m -f +0 printenv LD_PRELOAD)\" FAKETIME=+30 DONT_FAKE_MONOTONIC=1",
    );
    // Certificates are valid for 730 days. Delaying each packet blocks the node's thread.
    let old_and_slow = r#"rm certs/n3.*; faketime -f -729d "$0" certs issue n3
        exec strace -D -o /dev/null -e trace=sendmsg -e inject=sendmsg:delay_enter=15000 "$0" "$@""#;
    restart(&mut cluster, 3, old_and_slow);
    let alerts = [
        "DunlinDiskFull",
        "DunlinDiskFilling",
        "DunlinClockSkew",
        "DunlinCertificateEnds",
        "DunlinCertificateEnding",
        "DunlinLongPolls",
    ];
    raises(&cluster, 40, &alerts, || {});
}
