//! Integration tests that a node discards nothing because its schema lags or was rolled back (invariant D10).

use crate::hub::{Hub, run};
use crate::purge::entries;
use crate::support::{
    address, config, fast_purge_config, is_converged, ok, params, post, replicas, sleep, start,
    start_cluster, stop, stop_all, three_disks, until,
};
use dunlin_admin::SnapshotMetadata;
use dunlin_node::Node;
use dunlin_server::AdminApi;
use dunlin_storage::fs::{read_file, replace_file};
use dunlin_storage::snapshot;
use dunlin_testkit::fs::{FsFault, MemFs};
use dunlin_types::{Micros, TableId};
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const SCHEMA_FILE: &str = "system/schema";
const ROWS: u64 = 20;

/// Keeps a node from saving, and so from applying, any schema change.
pub fn fail_schema_writes(disk: &MemFs) {
    disk.set_hook(Some(Box::new(|operation| {
        operation.path.starts_with(SCHEMA_FILE).then_some(FsFault::Error(ErrorKind::Other))
    })));
}

fn table_id(node: &Node) -> TableId {
    node.view().schema.table("ks", "t").expect("the table").id
}

async fn create_table(node: &Node, keyspace_options: &str) -> TableId {
    ok(node, &format!("CREATE KEYSPACE ks {keyspace_options}")).await;
    ok(node, "CREATE TABLE ks.t (k int PRIMARY KEY, v text) WITH conflicts = 'last_write_wins'").await;
    table_id(node)
}

/// Writes [`ROWS`] rows, and returns how many of them were acknowledged.
async fn write_rows(node: &Node, level: &str) -> u64 {
    let mut acknowledged = 0;
    for key in 0..ROWS {
        let insert = format!("INSERT INTO ks.t (k, v) VALUES ({key}, 'v') USING CONSISTENCY {level}");
        acknowledged += u64::from(node.session().execute(&insert).await.code().is_none());
    }
    acknowledged
}

/// Returns the number of rows on all nodes together, once they are resynchronised and have no hints left.
async fn final_rows(nodes: &[Arc<Node>], table: TableId) -> u64 {
    let is_idle = |node: &Arc<Node>| {
        node.ranges.is_all_trusted() && node.hints.count() == 0 && node.view().table(table).is_some()
    };
    until("recovery", || is_converged(nodes, 3) && nodes.iter().all(is_idle)).await;
    sleep(Duration::from_secs(2)).await;
    nodes.iter().map(|node| entries(node, table)).sum()
}

/// Restarts the third node with the schema of `older`, and keeps the current one from it for three seconds.
async fn roll_back_schema(hub: &Arc<Hub>, disk: &MemFs, older: &MemFs) -> Arc<Node> {
    disk.restore_path(older, SCHEMA_FILE).expect("the copy is put back");
    hub.drop_schema_messages.store(true, Ordering::Relaxed);
    let node = start(hub, disk, fast_purge_config(3), 3);
    sleep(Duration::from_secs(3)).await;
    hub.drop_schema_messages.store(false, Ordering::Relaxed);
    node
}

/// Takes a snapshot of the cluster through `node`, and returns the metadata on `disk`.
async fn snapshot_metadata(node: &Arc<Node>, disk: &MemFs) -> SnapshotMetadata {
    let api = AdminApi::new(node.clone(), None, None);
    post(&api, "snapshot", &params(&[("name", "s"), ("cluster", "true")])).await.expect("a snapshot");
    let json = read_file(disk, &format!("{}/s/{}", snapshot::DIR, snapshot::METADATA)).expect("metadata");
    serde_json::from_slice(&json).expect("valid metadata")
}

#[test]
fn schema_from_before_a_truncation_does_not_drop_the_current_table() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, fast_purge_config).await;
        let truncated = create_table(&nodes[0], &replicas(1)).await;
        let older = disks[2].fork();
        ok(&nodes[0], "TRUNCATE ks.t").await;
        assert_eq!(write_rows(&nodes[0], "ALL").await, ROWS);
        stop(nodes.remove(2)).await;
        nodes.push(roll_back_schema(&hub, &disks[2], &older).await);
        assert_eq!(final_rows(&nodes, table_id(&nodes[0])).await, ROWS);
        assert!(!nodes[2].store.engine().tables().contains(&truncated));
        stop_all(&nodes).await;
    });
}

#[test]
fn hints_of_a_forgotten_table_are_delivered() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, fast_purge_config).await;
        let older = disks[2].fork();
        let table = create_table(&nodes[0], &replicas(1)).await;
        stop(nodes.remove(1)).await;
        until("the second is down", || nodes.iter().all(|node| node.view().alive.len() == 2)).await;
        assert_eq!(write_rows(&nodes[1], "ANY").await, ROWS);
        assert!(nodes[1].hints.count() > 0);
        stop(nodes.remove(1)).await;
        nodes.push(start(&hub, &disks[1], fast_purge_config(2), 2));
        nodes.push(roll_back_schema(&hub, &disks[2], &older).await);
        assert_eq!(final_rows(&nodes, table).await, ROWS);
        stop_all(&nodes).await;
    });
}

#[test]
fn purge_horizon_of_a_forgotten_table_is_kept() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, fast_purge_config).await;
        let older = disks[2].fork();
        let table = create_table(&nodes[0], &replicas(1)).await;
        let horizon = |node: &Node| node.ranges.read(|states| states.latest_horizon(table));
        ok(&nodes[0], "ALTER TABLE ks.t WITH gc_grace_seconds = 0").await;
        sleep(Duration::from_secs(5)).await;
        let before = horizon(&nodes[2]);
        assert!(before > Micros(0));
        sleep(Duration::from_secs(2)).await;
        stop(nodes.remove(2)).await;
        nodes.push(roll_back_schema(&hub, &disks[2], &older).await);
        assert!(horizon(&nodes[2]) >= before);
        stop_all(&nodes).await;
    });
}

#[test]
fn fallback_replica_acknowledges_no_hint_of_an_unknown_table() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        fail_schema_writes(&disks[2]);
        let table = create_table(&nodes[0], &format!("{} AND sloppy_quorum = true", replicas(1))).await;
        stop(nodes.remove(1)).await;
        until("the second is down", || nodes.iter().all(|node| node.view().alive.len() == 2)).await;
        let acknowledged = write_rows(&nodes[0], "ONE").await;
        assert_eq!(nodes[1].hints.count(), 0, "delivery would take the table for dropped");
        nodes.push(start(&hub, &disks[1], config(2, 3), 2));
        disks[2].set_hook(None);
        assert!(final_rows(&nodes, table).await >= acknowledged);
        stop_all(&nodes).await;
    });
}

#[test]
fn replica_does_not_purge_by_an_outdated_grace_period() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, fast_purge_config).await;
        let table = create_table(&nodes[0], &replicas(3)).await;
        ok(&nodes[0], "ALTER TABLE ks.t WITH gc_grace_seconds = 0").await;
        fail_schema_writes(&disks[2]);
        ok(&nodes[0], "ALTER TABLE ks.t WITH gc_grace_seconds = 3600").await;
        let altered = nodes[0].runtime.wall();
        sleep(Duration::from_secs(10)).await;
        assert!(nodes[2].ranges.read(|states| states.latest_horizon(table)) < altered);
        stop_all(&nodes).await;
    });
}

#[test]
fn cluster_snapshot_has_a_column_that_its_coordinator_missed() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        fail_schema_writes(&disks[2]);
        ok(&nodes[0], "ALTER TABLE dunlin.kv ADD added int").await;
        disks[2].set_hook(None);
        let tables = snapshot_metadata(&nodes[2], &disks[0]).await.tables;
        assert!(tables.values().any(|table| table.definition.contains("added int")), "{tables:?}");
        stop_all(&nodes).await;
    });
}

#[test]
fn snapshot_of_a_forgotten_table_is_stale() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, |i| config(i, 3)).await;
        let older = disks[2].fork();
        let table = create_table(&nodes[0], &replicas(3)).await;
        stop(nodes.remove(2)).await;
        hub.cut(address(1), true);
        replace_file(&older, snapshot::RESTORED, b"").expect("the restore marker is written");
        nodes.push(start(&hub, &older, config(3, 3), 3));
        until("the table", || nodes[2].view().table(table).is_some()).await;
        assert!(snapshot_metadata(&nodes[2], &older).await.tables_stale.contains(&table.to_string()));
        stop_all(&nodes).await;
    });
}

/// Starts three nodes, of which the last misses a new column and a new field. Rows 1 and 2 have only those.
async fn miss_a_column_and_a_field(disks: &[MemFs]) -> Vec<Arc<Node>> {
    let nodes = start_cluster(&Arc::default(), disks, |i| config(i, 3)).await;
    create_table(&nodes[0], &replicas(3)).await;
    ok(&nodes[0], "CREATE TYPE ks.pair (a int)").await;
    ok(&nodes[0], "ALTER TABLE ks.t ADD p pair").await;
    fail_schema_writes(&disks[2]);
    for statement in [
        "ALTER TABLE ks.t ADD added int",
        "ALTER TYPE ks.pair ADD b text",
        "UPDATE ks.t SET added = 1 WHERE k = 1",
        "UPDATE ks.t SET p.b = 'new field' WHERE k = 2",
    ] {
        ok(&nodes[0], statement).await;
    }
    nodes
}

#[test]
fn unknown_column_or_field_is_not_taken_for_absent() {
    run(async {
        let nodes = miss_a_column_and_a_field(&three_disks()).await;
        let counts = ok(&nodes[2], "SELECT COUNT(*), COUNT(p) FROM ks.t").await;
        assert!(counts.contains("ROW\t2\t1\n"), "{counts}");
        stop_all(&nodes).await;
    });
}

#[test]
fn watch_delivers_a_field_that_its_first_coordinator_did_not_know() {
    run(async {
        let nodes = miss_a_column_and_a_field(&three_disks()).await;
        let (mut delivered, mut since) = (String::new(), String::new());
        for node in [2, 2, 2, 0, 0, 0] {
            let watch = format!("WATCH * FROM ks.t WHERE k = 2 USING WAIT 1s {since}");
            delivered += &ok(&nodes[node], &watch).await;
            let last_row = delivered.lines().rfind(|line| line.starts_with("ROW")).expect("a row");
            since = format!("AND SINCE '{}'", last_row.rsplit('\t').next().expect("a token"));
        }
        assert!(delivered.contains("new field"), "{delivered}");
        stop_all(&nodes).await;
    });
}
