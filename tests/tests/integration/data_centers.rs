//! Real nodes in two data centres.

use dunlin_tests::cluster::{LocalCluster, scrape, statement, wait_until};
use std::path::Path;

/// Starts three nodes, and moves n1 to a data centre of its own. Each is a replica of `ks.t`.
fn start(dir: &Path) -> LocalCluster {
    let mut cluster = LocalCluster::start(dir, 3);
    cluster.kill(1);
    cluster.restart_under(1, "export DUNLIN_NODE__DATA_CENTER=far");
    cluster.await_node(1);
    wait_until("n1 has begun to move", || scrape(&cluster, 1).contains("lag_seconds{data_center=\"far\"}"));
    cluster.nodetool_json(1, &["wait", "synced", "--timeout", "60"]);
    for text in [
        "CREATE KEYSPACE ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
        "CREATE TABLE ks.t (k text PRIMARY KEY, v text) WITH conflicts = 'last_write_wins'",
    ] {
        let reply = statement(cluster.client(1), text).unwrap();
        assert!(!reply.starts_with("ERR"), "{reply}");
    }
    cluster
}

/// Writes through a node, and returns whether that succeeded.
fn put(cluster: &LocalCluster, node: u16, value: &str, level: &str) -> bool {
    let insert = format!("INSERT INTO ks.t (k, v) VALUES ('k', '{value}') USING CONSISTENCY {level}");
    statement(cluster.client(node), &insert).unwrap().starts_with("OK")
}

/// Returns the bytes that n2 has sent to n1 and to n3.
fn sent_by_n2(cluster: &LocalCluster) -> [f64; 2] {
    let scraped = scrape(cluster, 2);
    ["peer=\"n1\"", "peer=\"n3\""].map(|peer| {
        let is_series =
            |line: &&str| line.starts_with("dunlin_datacenter_sent_bytes_total") && line.contains(peer);
        scraped.lines().find(is_series).unwrap().rsplit_once(' ').unwrap().1.parse().unwrap()
    })
}

#[test]
fn only_traffic_to_another_data_center_is_compressed() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path());
    wait_until("a write is compressed for n1, and not for n3", || {
        let before = sent_by_n2(&cluster);
        let is_written = put(&cluster, 2, &"v".repeat(100_000), "ALL");
        let after = sent_by_n2(&cluster);
        is_written && after[0] - before[0] < 50_000.0 && after[1] - before[1] > 100_000.0
    });
}

#[test]
fn nodetool_counts_a_shared_hint_for_each_of_its_replicas() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(dir.path());
    cluster.kill(2);
    cluster.kill(3);
    wait_until("a write succeeds", || put(&cluster, 1, "v", "ONE"));
    wait_until("explain shows hints for two replicas", || {
        let explained = cluster.nodetool_json(1, &["explain", "ks", "t", "k"]);
        explained["replicas"].as_array().unwrap().iter().filter(|replica| replica["hints"] != 0).count() == 2
    });
    let waited = cluster.nodetool(1, &["hints", "wait", "--target", "n2", "--timeout", "2"]);
    assert!(String::from_utf8_lossy(&waited.stderr).contains("hints are still pending"), "{waited:?}");
}
