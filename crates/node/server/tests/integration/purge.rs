//! Integration tests that tombstones are purged once every replica has them, and that deleted data is not
//! resurrected.

use crate::hub::{Hub, run};
use crate::support::{
    address, config, fast_purge_config, is_converged, now, ok, post, sleep, start, start_cluster, stop,
    stop_all, three_disks, until,
};
use dunlin_admin::params::Params;
use dunlin_node::Node;
use dunlin_server::AdminApi;
use dunlin_storage::Engine;
use dunlin_storage::fs::replace_file;
use dunlin_storage::snapshot::{AUTO_SNAPSHOT_PREFIX, RESTORED};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::{Record, TableId, TokenRange, TokenRanges};
use std::sync::Arc;
use std::time::Duration;

const KEYS: usize = 40;

async fn cluster() -> (Arc<Hub>, Vec<Arc<Node>>) {
    let hub = Arc::new(Hub::default());
    let nodes = start_cluster(&hub, &three_disks(), fast_purge_config).await;
    (hub, nodes)
}

async fn table(nodes: &[Arc<Node>], options: &str) -> TableId {
    let statement =
        format!("CREATE TABLE dunlin.t (k text PRIMARY KEY, v text) WITH gc_grace_seconds = 0 {options}");
    ok(&nodes[0], &statement).await;
    until("the table everywhere", || nodes.iter().all(|n| n.view().schema.table("dunlin", "t").is_some()))
        .await;
    nodes[0].view().schema.table("dunlin", "t").expect("the table").id
}

/// Counts the keys in a node's engine, including tombstones.
pub fn entries(node: &Node, table: TableId) -> u64 {
    node.store.engine().digest(table, TokenRange::ALL).expect("a readable table").entries
}

async fn write(node: &Node, statement: impl Fn(usize) -> String) {
    for i in 0..KEYS {
        ok(node, &statement(i)).await;
    }
}

/// Waits until no node stores any entry of the table. Shadowed data may be in a separate small SSTable that
/// is not due for compaction, so this forces a major compaction as `nodetool compact` does.
pub async fn wait_until_purged(nodes: &[Arc<Node>], table: TableId) {
    let started = now();
    while nodes.iter().any(|node| entries(node, table) > 0) {
        assert!(now().since(started) < Duration::from_secs(30), "entries were not purged within 30 s");
        for node in nodes {
            node.flush().await.expect("SSTables");
            let compact = Box::new(move |engine: &Engine| engine.compact(Some(table)));
            node.store.run_long(compact).await.expect("one SSTable");
        }
        sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn tombstone_is_purged_on_every_replica() {
    run(async {
        let (_hub, nodes) = cluster().await;
        for options in ["", "AND conflicts = 'last_write_wins'"] {
            let table = table(&nodes, options).await;
            write(&nodes[0], |i| format!("INSERT INTO dunlin.t (k, v) VALUES ('{i}', 'v')")).await;
            write(&nodes[1], |i| format!("DELETE FROM dunlin.t WHERE k = '{i}'")).await;
            wait_until_purged(&nodes, table).await;
            let reply = ok(&nodes[2], "SELECT COUNT(*) FROM dunlin.t").await;
            assert!(reply.contains("ROW\t0\n"), "{reply}");
            ok(&nodes[0], "DROP TABLE dunlin.t").await;
        }
        stop_all(&nodes).await;
    });
}

#[test]
fn replica_that_was_down_does_not_resurrect_deleted_data() {
    run(async {
        let (hub, nodes) = cluster().await;
        let table = table(&nodes, "").await;
        write(&nodes[0], |i| {
            format!("INSERT INTO dunlin.t (k, v) VALUES ('{i}', 'v') USING CONSISTENCY ALL")
        })
        .await;
        hub.cut(address(3), true);
        until("the third is down", || nodes[..2].iter().all(|n| n.view().alive.len() == 2)).await;
        write(&nodes[1], |i| format!("DELETE FROM dunlin.t WHERE k = '{i}'")).await;
        // Drop the hints, so that they cannot deliver the tombstones.
        for node in &nodes[..2] {
            node.hints.truncate(Some(nodes[2].host().into()));
        }
        for node in &nodes[..2] {
            node.flush().await.expect("SSTables");
        }
        // Wait well past the purge margin; repair of other vnodes continues.
        sleep(Duration::from_secs(4)).await;
        for node in &nodes[..2] {
            assert_eq!(
                entries(node, table),
                KEYS as u64,
                "tombstones must be kept while a replica may lack them"
            );
        }
        let api = AdminApi::new(nodes[0].clone(), None, None);
        let params: Params = [("table".to_owned(), "t".to_owned())].into();
        let shown = api.show("tombstones", &params).expect("the request succeeds")["tables"][0].clone();
        assert_eq!(shown["tombstones"], KEYS as u64, "{shown}");
        assert!(
            shown["oldest_s"].as_u64() >= Some(4) && shown["kept_by"].to_string().contains("repaired"),
            "{shown}"
        );
        // One of the two live nodes initiates their repair exchanges and exports the results.
        let metrics: String =
            nodes[..2].iter().map(|node| AdminApi::new(node.clone(), None, None).metrics()).collect();
        for name in ["dunlin_repair_divergent_records{", "dunlin_unrepaired_vnodes{", "dunlin_merkle_leaves"]
        {
            assert!(metrics.contains(name), "{name} in {metrics}");
        }
        hub.cut(address(3), false);
        until("three nodes again", || is_converged(&nodes, 3)).await;
        wait_until_purged(&nodes, table).await;
        let reply = ok(&nodes[2], "SELECT COUNT(*) FROM dunlin.t USING CONSISTENCY ONE").await;
        assert!(reply.contains("ROW\t0\n"), "{reply}");
        stop_all(&nodes).await;
    });
}

#[test]
fn repair_can_be_previewed_scoped_and_cancelled() {
    run(async {
        let hub = Arc::new(Hub::default());
        let config_without_repair = |i| {
            let mut config = fast_purge_config(i);
            config.repair.interval_s = 0;
            config
        };
        let nodes = start_cluster(&hub, &three_disks(), config_without_repair).await;
        let table = table(&nodes, "").await;
        hub.cut(address(3), true);
        until("the third is down", || nodes[..2].iter().all(|n| n.view().alive.len() == 2)).await;
        write(&nodes[0], |i| format!("INSERT INTO dunlin.t (k, v) VALUES ('{i}', 'v')")).await;
        for node in &nodes[..2] {
            node.hints.truncate(Some(nodes[2].host().into()));
        }
        hub.cut(address(3), false);
        until("three nodes again", || is_converged(&nodes, 3)).await;

        let api = AdminApi::new(nodes[0].clone(), None, None);
        let repair = async |more: &[(&str, &str)]| {
            let named = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
            let params: Params = [("table", "t")].iter().chain(more).map(named).collect();
            let id = post(&api, "repair", &params).await.expect("the repair starts")["id"].to_string();
            let state = || api.show("repair", &[("id".to_owned(), id.clone())].into()).expect("its state");
            until("the repair has ended", || state()["running"] == false).await;
            state()
        };
        let preview = repair(&[("preview", "true")]).await;
        assert_eq!(
            (&preview["records_differing"], &preview["records_sent"]),
            (&KEYS.into(), &0.into()),
            "{preview}"
        );
        assert_eq!(entries(&nodes[2], table), 0, "a preview must not transfer data");
        let primary = repair(&[("primary", "true"), ("peer", "n3")]).await;
        let moved = primary["records_sent"].as_u64().expect("a number") as usize;
        assert!((1..KEYS).contains(&moved) && primary["done"] == primary["total"], "{primary}");
        let rest = repair(&[("peer", "n3")]).await;
        assert_eq!(rest["records_sent"], KEYS - moved, "{rest}");
        assert_eq!(entries(&nodes[2], table), KEYS as u64);

        hub.cut(address(2), true);
        let started = post(&api, "repair", &Params::new()).await.expect("the repair starts");
        let cancelled = post(&api, "repair", &[("cancel".to_owned(), "true".to_owned())].into()).await;
        assert_eq!(cancelled.expect("the request succeeds")["cancelled"], 1);
        let state =
            api.show("repair", &[("id".to_owned(), started["id"].to_string())].into()).expect("its state");
        assert!(state["running"] == false && state["error"].to_string().contains("cancelled"), "{state}");
        stop_all(&nodes).await;
    });
}

/// Starts three nodes, and restarts the third from a copy of its disk that has rows whose tombstones were purged since.
async fn cluster_with_restored_replica(hub: &Arc<Hub>) -> (Vec<Arc<Node>>, TableId) {
    let mut disks = three_disks();
    let mut nodes = start_cluster(hub, &disks, fast_purge_config).await;
    let table = table(&nodes, "").await;
    write(&nodes[0], |i| format!("INSERT INTO dunlin.t (k, v) VALUES ('{i}', 'v') USING CONSISTENCY ALL"))
        .await;
    stop(nodes.pop().expect("the third")).await;
    let older = disks[2].fork();
    nodes.push(start(hub, &disks[2], fast_purge_config(3), 3));
    until("three nodes again", || is_converged(&nodes, 3)).await;
    write(&nodes[1], |i| format!("DELETE FROM dunlin.t USING CONSISTENCY ALL WHERE k = '{i}'")).await;
    wait_until_purged(&nodes, table).await;

    stop(nodes.pop().expect("the third")).await;
    disks[2] = older;
    replace_file(&disks[2], RESTORED, b"").expect("the restore marker is written");
    nodes.push(start(hub, &disks[2], fast_purge_config(3), 3));
    assert!(!nodes[2].ranges.untrusted().is_empty());
    (nodes, table)
}

/// Counts the rows of a table in a snapshot, without tombstones.
fn rows_in_snapshot(engine: &Engine, snapshot: &str, table: TableId) -> usize {
    let (all, mut rows) = (TokenRanges::from(TokenRange::ALL), 0);
    let read = engine.visit_snapshot(snapshot, table, (&all, None), &mut |_, _, record| {
        rows += usize::from(!Record::decode_slice(record).expect("a record").is_tombstone());
        Ok(())
    });
    read.expect("the snapshot is readable");
    rows
}

#[test]
fn restored_replica_does_not_resurrect_deleted_data() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (nodes, table) = cluster_with_restored_replica(&hub).await;
        until("the resync completes", || nodes[2].ranges.untrusted().is_empty() && is_converged(&nodes, 3))
            .await;
        wait_until_purged(&nodes, table).await;
        let engine = nodes[2].store.engine();
        let snapshot = engine.snapshots().expect("a list").remove(0).name;
        let automatic = format!("{AUTO_SNAPSHOT_PREFIX}by-resync-{table}-");
        assert!(snapshot.starts_with(&automatic), "{snapshot} must expire");
        let kept = rows_in_snapshot(engine, &snapshot, table);
        assert_eq!(kept, KEYS, "what the resynchronisation has deleted is kept aside");
        for node in &nodes {
            let reply = ok(node, "SELECT COUNT(*) FROM dunlin.t USING CONSISTENCY ONE").await;
            assert!(reply.contains("ROW\t0\n"), "{reply}");
        }
        stop_all(&nodes).await;
    });
}

#[test]
fn resynchronisation_takes_another_snapshot_if_its_first_is_removed() {
    run(async {
        let hub = Arc::new(Hub::default());
        let (nodes, table) = cluster_with_restored_replica(&hub).await;
        let engine = nodes[2].store.engine();
        let snapshots = || engine.snapshots().expect("a list");
        // Each of the 16 vnodes is a batch of deletions, which takes at least half a millisecond.
        while snapshots().is_empty() {
            sleep(Duration::from_millis(1)).await;
        }
        engine.clear_snapshot(&snapshots()[0].name).expect("the snapshot is removed");
        assert!(!nodes[2].ranges.untrusted().is_empty(), "the resynchronisation is still running");

        until("the resync completes", || nodes[2].ranges.untrusted().is_empty()).await;
        let taken = snapshots();
        assert_eq!(taken.len(), 1, "the remaining batches share one new snapshot");
        assert!(rows_in_snapshot(engine, &taken[0].name, table) > 0);
        stop_all(&nodes).await;
    });
}

#[test]
fn older_or_missing_part_of_a_directory_resurrects_nothing() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, fast_purge_config).await;
        let first = disks[2].fork();
        let table = table(&nodes, "").await;
        write(&nodes[0], |i| {
            format!("INSERT INTO dunlin.t (k, v) VALUES ('{i}', 'v') USING CONSISTENCY ALL")
        })
        .await;
        nodes[2].flush().await.expect("an SSTable");
        let older = disks[2].fork();
        write(&nodes[1], |i| format!("DELETE FROM dunlin.t USING CONSISTENCY ALL WHERE k = '{i}'")).await;
        wait_until_purged(&nodes, table).await;
        let none = MemFs::new();
        let parts = [
            (&older, "tables/dunlin/t"),
            (&older, "system/repaired"),
            (&first, "system/schema"),
            (&none, "system/repaired"),
            (&none, "system/held"),
            (&none, "system/lost"),
            (&older, "system/runs"),
            (&older, "node.toml"),
        ];
        for (copy, path) in parts {
            stop(nodes.pop().expect("the third")).await;
            let unchanged = start(&hub, &disks[2], fast_purge_config(3), 3);
            assert!(unchanged.ranges.is_all_trusted(), "a restart before {path} is no rollback");
            stop(unchanged).await;
            disks[2].restore_path(copy, path).expect("the copy is put back");
            nodes.push(start(&hub, &disks[2], fast_purge_config(3), 3));
            assert!(!nodes[2].ranges.may_serve(table, TokenRange::ALL), "{path}");
            until("the resync completes", || nodes[2].ranges.is_all_trusted() && is_converged(&nodes, 3))
                .await;
            let reply = ok(&nodes[2], "SELECT COUNT(*) FROM dunlin.t USING CONSISTENCY ALL").await;
            assert!(reply.contains("ROW\t0\n"), "{path}: {reply}");
        }
        stop_all(&nodes).await;
    });
}

#[test]
fn restored_replica_resynchronises_before_others_drop_their_ranges() {
    run(async {
        let hub = Arc::new(Hub::default());
        let mut disks = three_disks();
        let mut nodes = start_cluster(&hub, &disks, fast_purge_config).await;
        let table = table(&nodes, "").await;
        write(&nodes[0], |i| {
            format!("INSERT INTO dunlin.t (k, v) VALUES ('{i}', 'v') USING CONSISTENCY ALL")
        })
        .await;
        let older = disks[2].fork();
        write(&nodes[1], |i| format!("DELETE FROM dunlin.t USING CONSISTENCY ALL WHERE k = '{i}'")).await;
        wait_until_purged(&nodes, table).await;
        // Create a table that the rollback loses.
        ok(&nodes[0], "CREATE TABLE dunlin.later (k text PRIMARY KEY, v text)").await;
        write(&nodes[0], |i| {
            format!("INSERT INTO dunlin.later (k, v) VALUES ('{i}', 'v') USING CONSISTENCY ALL")
        })
        .await;

        stop(nodes.pop().expect("the third")).await;
        let alter =
            "ALTER KEYSPACE dunlin WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}";
        ok(&nodes[0], alter).await;
        disks[2] = older;
        replace_file(&disks[2], RESTORED, b"").expect("the restore marker is written");
        nodes.push(start(&hub, &disks[2], fast_purge_config(3), 3));
        let is_altered = |node: &Arc<Node>| !node.view().layouts[0].altered.is_empty();
        until("one replica", || is_converged(&nodes, 3) && nodes.iter().all(is_altered)).await;
        until("the resync completes", || nodes[2].ranges.is_all_trusted()).await;
        for (table, rows) in [("t", 0), ("later", KEYS)] {
            let reply = ok(&nodes[0], &format!("SELECT COUNT(*) FROM dunlin.{table}")).await;
            assert!(reply.contains(&format!("ROW\t{rows}\n")), "{table}: {reply}");
        }
        stop_all(&nodes).await;
    });
}

#[test]
fn expired_values_are_purged() {
    run(async {
        let (_hub, nodes) = cluster().await;
        let table = table(&nodes, "").await;
        write(&nodes[0], |i| format!("INSERT INTO dunlin.t (k, v) VALUES ('{i}', 'v') USING TTL 1")).await;
        ok(&nodes[0], "INSERT INTO dunlin.t (k, v) VALUES ('stays', 'v')").await;
        for node in &nodes {
            node.flush().await.expect("SSTables");
        }
        until("one key is left", || nodes.iter().all(|n| entries(n, table) == 1)).await;
        stop_all(&nodes).await;
    });
}

#[test]
fn removing_the_only_intact_replica_during_resync_requires_accepting_data_loss() {
    run(async {
        let (hub, disk) = (Arc::new(Hub::default()), MemFs::new());
        let two_copies = |i| config(i, 2);
        let first = start(&hub, &MemFs::new(), two_copies(1), 1);
        let mut nodes =
            vec![first, start(&hub, &MemFs::new(), two_copies(2), 2), start(&hub, &disk, two_copies(3), 3)];
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        stop(nodes.pop().expect("the third")).await;
        let dead = nodes[1].host();
        stop(nodes.pop().expect("the second")).await;
        replace_file(&disk, RESTORED, b"").expect("the restore marker is written");
        nodes.push(start(&hub, &disk, two_copies(3), 3));
        until("two nodes serve", || {
            nodes.iter().all(|n| n.readiness.not_ready_reason().is_none() && n.view().alive.len() == 2)
        })
        .await;

        let error = nodes[1]
            .membership
            .topology()
            .remove(dead, false, &[])
            .await
            .expect_err("no good replica would be left");
        assert!(error.to_string().contains("still resynchronising"), "{error}");
        nodes[1]
            .membership
            .topology()
            .remove(dead, false, &["dunlin".to_owned()])
            .await
            .expect("the loss is accepted");
        until("the dead node is removed", || is_converged(&nodes, 2) && nodes[1].ranges.is_all_trusted())
            .await;
        stop_all(&nodes).await;
    });
}
