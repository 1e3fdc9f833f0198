//! Integration tests for a node whose data is corrupt or older than the writes it acknowledged.

use crate::hub::{Hub, run};
use crate::support::{address, config, is_converged, ok, start, start_cluster, stop, stop_all, until};
use dunlin_admin::params::Params;
use dunlin_node::Node;
use dunlin_peers::store::ReplicaStore;
use dunlin_server::AdminApi;
use dunlin_storage::fs::{Fs, OpenMode, read_file, replace_file};
use dunlin_storage::snapshot::RESTORED;
use dunlin_testkit::fs::MemFs;
use dunlin_types::{TableId, TokenRange};
use std::sync::Arc;

const KEYS: usize = 100;

struct ThreeNodeCluster {
    hub: Arc<Hub>,
    disks: Vec<MemFs>,
    nodes: Vec<Arc<Node>>,
}

impl ThreeNodeCluster {
    async fn start() -> ThreeNodeCluster {
        let hub = Arc::new(Hub::default());
        let disks: Vec<MemFs> = (0..3).map(|_| MemFs::new()).collect();
        let nodes: Vec<_> = (1..=3u16)
            .map(|i| start(&hub, &disks[usize::from(i) - 1], config_without_repair(i), i))
            .collect();
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        ThreeNodeCluster { hub, disks, nodes }
    }

    /// Stops the third node gracefully and waits until its disk is released.
    async fn stop_third(&mut self) {
        stop(self.nodes.pop().expect("three nodes")).await;
    }

    fn start_third(&mut self) -> &Node {
        self.nodes.push(start(&self.hub, &self.disks[2], config_without_repair(3), 3));
        &self.nodes[2]
    }

    async fn write(&self, prefix: &str) {
        for i in 0..KEYS {
            let statement =
                format!("INSERT INTO dunlin.kv (key, value) VALUES ('{prefix}{i}', '{prefix}-{i}')");
            ok(&self.nodes[0], &statement).await;
        }
    }

    async fn check(&self, prefix: &str, node: usize, level: &str, expected: usize) {
        for i in 0..KEYS {
            let statement =
                format!("SELECT value FROM dunlin.kv WHERE key = '{prefix}{i}' USING CONSISTENCY {level}");
            let reply = ok(&self.nodes[node], &statement).await;
            assert!(reply.contains(&format!("{prefix}-{i}\n")), "{statement}: {reply}");
        }
        let count = format!("SELECT COUNT(*) FROM dunlin.kv USING CONSISTENCY {level}");
        let reply = ok(&self.nodes[node], &count).await;
        assert!(reply.contains(&format!("ROW\t{expected}\n")), "{reply}");
    }

    fn table(&self) -> TableId {
        self.nodes[0].view().schema.table("dunlin", "kv").expect("the default table").id
    }

    async fn stop(self) {
        for node in self.nodes {
            node.stop().await;
        }
    }
}

/// Returns a configuration with background repair disabled, so that repair cannot mask a failure.
fn config_without_repair(i: u16) -> dunlin_node::config::Config {
    let mut config = config(i, 3);
    config.repair.interval_s = 0;
    config
}

fn warnings(node: &Arc<Node>) -> String {
    let api = AdminApi::new(node.clone(), None, None);
    api.show("status", &Params::new()).expect("status")["attention"].to_string()
}

/// Flips one bit in every SSTable of `dunlin.kv`, and returns the number of SSTables.
fn corrupt_sstables(fs: &MemFs) -> usize {
    let dir = "tables/dunlin/kv";
    let files = fs.list(dir).expect("the table directory exists");
    let sstables: Vec<_> = files.into_iter().filter(|f| f.name.ends_with(".sst")).collect();
    for sstable in &sstables {
        let file = fs.open(&format!("{dir}/{}", sstable.name), OpenMode::Write).expect("the SSTable");
        let mut byte = [0];
        file.read_at(100, &mut byte).expect("the read succeeds");
        file.write_at(100, &[byte[0] ^ 1]).expect("the write succeeds");
        file.sync().expect("the fsync succeeds");
    }
    sstables.len()
}

#[test]
fn other_replicas_serve_reads_of_a_corrupt_sstable() {
    run(async {
        let mut cluster = ThreeNodeCluster::start().await;
        cluster.write("a").await;
        cluster.nodes[2].flush().await.expect("an SSTable");
        cluster.stop_third().await;
        assert!(corrupt_sstables(&cluster.disks[2]) > 0);
        cluster.start_third();
        until("three nodes again", || is_converged(&cluster.nodes, 3)).await;
        // Coordinate on the corrupt node and on a healthy one.
        for node in [2, 0] {
            cluster.check("a", node, "QUORUM", KEYS).await;
        }
        let lines = warnings(&cluster.nodes[2]);
        assert!(lines.contains("nodetool scrub dunlin kv"), "{lines}");
        // A write over a corrupt record is coordinated by a replica that can read the record.
        ok(&cluster.nodes[2], "INSERT INTO dunlin.kv (key, value) VALUES ('a7', 'new')").await;
        let reply = ok(&cluster.nodes[1], "SELECT value FROM dunlin.kv WHERE key = 'a7'").await;
        assert!(reply.contains("new") && reply.contains("rows=1"), "{reply}");
        cluster.stop().await;
    });
}

#[test]
fn corruption_of_the_only_replica_is_reported() {
    run(async {
        let (hub, fs) = (Arc::new(Hub::default()), MemFs::new());
        let node = start(&hub, &fs, config(1, 1), 1);
        until("one node", || is_converged(std::slice::from_ref(&node), 1)).await;
        ok(&node, "INSERT INTO dunlin.kv (key, value) VALUES ('k', 'v')").await;
        node.flush().await.expect("an SSTable");
        stop(node).await;
        assert!(corrupt_sstables(&fs) > 0);
        let node = start(&hub, &fs, config(1, 1), 1);
        until("one node", || is_converged(std::slice::from_ref(&node), 1)).await;
        let reply = node.session().execute("SELECT value FROM dunlin.kv WHERE key = 'k'").await;
        assert!(reply.code().is_some(), "{reply:?}");
        let lines = warnings(&node);
        assert!(
            lines.contains("no other node has a replica") && lines.contains("nodetool scrub dunlin kv"),
            "{lines}"
        );
        stop(node).await;
    });
}

/// Starts the only node of a cluster, and waits until it may serve all its ranges.
async fn start_alone(hub: &Arc<Hub>, fs: &MemFs) -> Arc<Node> {
    let node = start(hub, fs, config(1, 1), 1);
    until("one node", || is_converged(std::slice::from_ref(&node), 1) && node.ranges.is_all_trusted()).await;
    node
}

#[test]
fn tables_with_a_lost_schema_are_kept_and_reported() {
    run(async {
        let (hub, fs) = (Arc::new(Hub::default()), MemFs::new());
        let node = start_alone(&hub, &fs).await;
        ok(&node, "INSERT INTO dunlin.kv (key, value) VALUES ('k', 'kept')").await;
        stop(node).await;
        let schema = read_file(&fs, "system/schema").expect("a schema");
        fs.remove("system/schema").expect("the schema file exists");

        let node = start_alone(&hub, &fs).await;
        let lines = warnings(&node);
        assert!(lines.contains("tables/dunlin/kv contains a table that is not in the schema"), "{lines}");
        // Schema changes made in the meantime must not remove the orphaned table.
        for statement in [
            "CREATE KEYSPACE other WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
            "CREATE TABLE other.t (k text PRIMARY KEY, v text)",
            "INSERT INTO other.t (k, v) VALUES ('a', 'b')",
        ] {
            ok(&node, statement).await;
        }
        stop(node).await;
        let without = fs.fork();
        replace_file(&fs, "system/schema", &schema).expect("the old schema");
        let node = start_alone(&hub, &fs).await;
        assert!(ok(&node, "SELECT value FROM dunlin.kv WHERE key = 'k'").await.contains("kept"));
        stop(node).await;

        // Without a schema backup, creating the table again recovers its data.
        let node = start_alone(&hub, &without).await;
        let keyspace =
            "CREATE KEYSPACE dunlin WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}";
        for statement in [keyspace].into_iter().chain(dunlin_cql::system::CREATE_DEFAULT_TABLES) {
            ok(&node, statement).await;
        }
        assert!(ok(&node, "SELECT value FROM dunlin.kv WHERE key = 'k'").await.contains("kept"));
        assert!(!warnings(&node).contains("not in the schema"), "{}", warnings(&node));
        stop(node).await;
    });
}

#[test]
fn restored_node_reuses_no_dots_and_serves_no_reads_until_resynced() {
    run(async {
        let mut cluster = ThreeNodeCluster::start().await;
        cluster.write("old").await;
        cluster.stop_third().await;
        let older = cluster.disks[2].fork();
        let before = cluster.start_third().identity.actor();
        until("three nodes again", || is_converged(&cluster.nodes, 3)).await;
        cluster.write("new").await;
        cluster.stop_third().await;

        // Simulate a restore: older data with the current identity.
        let identity = read_file(&cluster.disks[2], "node.toml").expect("the identity");
        replace_file(&older, "node.toml", &identity).expect("the identity file is written");
        cluster.disks[2] = older;
        replace_file(&cluster.disks[2], RESTORED, b"").expect("the restore marker is written");
        cluster.hub.cut(address(1), true);
        let table = cluster.table();
        let third = cluster.start_third();
        assert_ne!(third.identity.actor(), before);
        let ids = ["kv", "blobs", "docs", "counts"]
            .map(|name| third.view().schema.table("dunlin", name).expect(name).id);
        assert_eq!(third.ranges.untrusted(), ids.map(|id| (id, TokenRange::ALL.into())).into());
        assert!(third.store.check_readable(table, TokenRange::ALL).is_err());
        let gone = || cluster.disks[2].list("").expect("the directory").iter().all(|e| e.name != RESTORED);
        until("the startup sync", || cluster.nodes[2].readiness.not_ready_reason().is_none()).await;
        let reply =
            cluster.nodes[2].session().execute("SELECT value FROM dunlin.kv WHERE key = 'new1'").await;
        assert!(reply.code().is_some(), "one intact replica must not form a quorum");
        assert!(warnings(&cluster.nodes[2]).contains("data of dunlin.kv was lost on this node"));
        assert!(!gone(), "the unreachable member may have a table that this node has forgotten");

        cluster.hub.cut(address(1), false);
        until("the restore marker is removed once the lost ranges are durable", gone).await;
        until("the resync completes", || cluster.nodes[2].ranges.untrusted().is_empty()).await;
        assert!(cluster.nodes[2].store.check_readable(table, TokenRange::ALL).is_ok());
        until("three nodes again", || is_converged(&cluster.nodes, 3)).await;
        // At consistency level ONE, the restored node must now serve the reads by itself.
        for prefix in ["old", "new"] {
            cluster.check(prefix, 2, "ONE", 2 * KEYS).await;
        }
        cluster.stop().await;
    });
}

#[test]
fn change_that_waits_for_a_corrupt_node_names_the_table() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), Vec::from([(); 4].map(|()| MemFs::new())));
        let nodes = start_cluster(&hub, &disks, config_without_repair).await;
        let mut cluster = ThreeNodeCluster { hub, disks, nodes };
        cluster.write("a").await;
        cluster.nodes[3].flush().await.expect("an SSTable");
        assert!(corrupt_sstables(&cluster.disks[3]) > 0);
        stop(cluster.nodes.remove(3)).await;
        cluster.nodes.push(start(&cluster.hub, &cluster.disks[3], config_without_repair(4), 4));
        until("four nodes again", || is_converged(&cluster.nodes, 4)).await;

        let api = AdminApi::new(cluster.nodes[3].clone(), None, None);
        crate::support::post(&api, "decommission", &Params::new()).await.expect("the change is staged");
        let cause = "waiting for n4, which has corrupt SSTables of dunlin.kv";
        crate::support::sleep(dunlin_repair::streaming::transfer::FAILING_AFTER).await;
        until("another node names the cause", || warnings(&cluster.nodes[0]).contains(cause)).await;
        stop_all(&cluster.nodes).await;
    });
}
