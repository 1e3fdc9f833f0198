//! Integration test that a node automatically removes data it no longer owns.

use crate::hub::{Hub, run};
use crate::support::{
    config, is_converged, ok, replicas, sleep, start, start_cluster, stop, stop_all, three_disks, until,
    warns,
};
use dunlin_node::Node;
use dunlin_node::config::Config;
use dunlin_replication::replica::store::ReplicaStore;
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::{FsFault, FsOperation, FsOperationKind, MemFs};
use dunlin_types::record::LwwRecord;
use dunlin_types::{
    Durability, KeyRef, Micros, Record, RecordBytes, RecordValue, TableId, Token, TokenRange,
};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const KEYS: usize = 200;

fn config_without_repair(i: u16) -> Config {
    let mut config = config(i, 2);
    config.repair.interval_s = 0;
    config
}

/// Counts the keys in a node's engine, as (owned, unowned).
fn keys(node: &Node, table: TableId) -> (usize, usize) {
    let view = node.view();
    let placed = view.table(table).expect("the table");
    let (mut owned, mut others) = (0, 0);
    let count = |token: Token, _: &[u8], _: &[u8]| {
        *(if view.owns(placed, token, node.host()) { &mut owned } else { &mut others }) += 1;
        ControlFlow::Continue(())
    };
    node.store.engine().visit(table, TokenRange::ALL, count).expect("a readable table");
    (owned, others)
}

/// Applies a write as a request would that was delayed until its range had been cleaned up.
async fn write_unowned_record(node: &Node, table: TableId) {
    let view = node.view();
    let (placed, layout) = (view.table(table).expect("the table"), view.newest_layout().expect("a layout"));
    let mut tokens = layout.vnodes.iter().map(|vnode| layout.range_of(vnode).first);
    let token = tokens.find(|token| !view.owns(placed, *token, node.host())).expect("an unowned range");
    let value = RecordValue { written: Micros(1), expires: None, data: Some("v".into()) };
    let record = RecordBytes::from_record(&Record::Latest(LwwRecord::new(node.host(), value)));
    let record = record.checked().expect("a valid record");
    let merged = node.store.merge(KeyRef::new(table, token, "late"), &record, Durability::Synced);
    merged.await.expect("the store accepts the write");
}

#[test]
fn status_says_while_a_cleanup_has_no_space() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes: Vec<_> = (1..=3u16)
            .map(|i| start(&hub, &disks[usize::from(i) - 1], config_without_repair(i), i))
            .collect();
        until("three nodes in one layout", || is_converged(&nodes, 3)).await;
        let table = nodes[0].view().schema.table("dunlin", "kv").expect("the default table").id;
        disks[0].set_hook(Some(Box::new(|operation: &FsOperation<'_>| {
            (operation.kind == FsOperationKind::Create && operation.path.ends_with(".sst"))
                .then_some(FsFault::Error(std::io::ErrorKind::StorageFull))
        })));
        write_unowned_record(&nodes[0], table).await;
        until("the warning", || warns(&nodes[0], "cleanup of dunlin.kv cannot proceed")).await;
        assert!(warns(&nodes[0], "the disk is full") && warns(&nodes[0], "enlarge the disk"));

        disks[0].set_hook(None);
        until("the cleanup ends", || keys(&nodes[0], table).1 == 0 && !warns(&nodes[0], "cleanup")).await;
        stop_all(&nodes).await;
    });
}

#[test]
fn cleanup_that_keeps_failing_is_tried_less_and_less_often() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, config_without_repair).await;
        let table = nodes[0].view().schema.table("dunlin", "kv").expect("the default table").id;
        for i in 0..KEYS {
            ok(&nodes[0], &format!("INSERT INTO dunlin.kv (key, value) VALUES ('{i}', 'v')")).await;
        }
        write_unowned_record(&nodes[0], table).await;
        nodes[0].store.engine().flush(None).expect("flush");

        let attempts = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&attempts);
        disks[0].set_hook(Some(Box::new(move |operation: &FsOperation<'_>| {
            let fails = operation.kind == FsOperationKind::Create && operation.path.ends_with(".sst");
            counted.fetch_add(fails.into(), Ordering::Relaxed);
            fails.then_some(FsFault::Error(std::io::ErrorKind::Other))
        })));
        sleep(Duration::from_secs(30)).await;
        assert!((2..=7).contains(&attempts.load(Ordering::Relaxed)), "{attempts:?}");

        disks[0].set_hook(None);
        until("the cleanup ends", || keys(&nodes[0], table).1 == 0).await;
        stop_all(&nodes).await;
    });
}

#[test]
fn cleanup_does_not_wait_for_a_topology_change() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let nodes = start_cluster(&hub, &disks, config_without_repair).await;
        let table = nodes[0].view().schema.table("dunlin", "kv").expect("the default table").id;
        ok(&nodes[0], &format!("CREATE KEYSPACE ks {}", replicas(2))).await;
        ok(&nodes[0], "CREATE TABLE ks.t (k int PRIMARY KEY)").await;
        for key in 0..30 {
            ok(&nodes[0], &format!("INSERT INTO ks.t (k) VALUES ({key})")).await;
        }
        disks[0].set_hook(Some(Box::new(|operation: &FsOperation<'_>| {
            let is_streamed = operation.path.contains("/ks/") && operation.path.ends_with(".sst");
            (operation.kind == FsOperationKind::Write && is_streamed)
                .then_some(FsFault::Error(std::io::ErrorKind::StorageFull))
        })));
        ok(&nodes[0], &format!("ALTER KEYSPACE ks {}", replicas(3))).await;
        until("the change waits", || warns(&nodes[0], "which has no room")).await;

        write_unowned_record(&nodes[0], table).await;
        until("the record is removed", || keys(&nodes[0], table).1 == 0).await;
        assert_eq!(nodes[0].view().layouts.len(), 2);
        disks[0].set_hook(None);
        stop_all(&nodes).await;
    });
}

#[test]
fn moved_ranges_are_cleaned_up_and_refilled_when_they_return() {
    run(async {
        let hub = Arc::new(Hub::default());
        let mut nodes: Vec<_> =
            (1..=2u16).map(|i| start(&hub, &MemFs::new(), config_without_repair(i), i)).collect();
        until("two nodes in one layout", || is_converged(&nodes, 2)).await;
        for i in 0..KEYS {
            ok(&nodes[0], &format!("INSERT INTO dunlin.kv (key, value) VALUES ('{i}', 'v')")).await;
        }
        let table = nodes[0].view().schema.table("dunlin", "kv").expect("the default table").id;
        nodes.extend((3..=4u16).map(|i| start(&hub, &MemFs::new(), config_without_repair(i), i)));
        until("four nodes in one layout", || is_converged(&nodes, 4)).await;
        until("only owned data remains", || nodes.iter().all(|node| keys(node, table).1 == 0)).await;
        let held: usize = nodes.iter().map(|node| keys(node, table).0).sum();
        assert_eq!(held, 2 * KEYS, "every key should be on both of its replicas");
        assert!(nodes.iter().all(|node| node.ranges.untrusted().is_empty()));

        write_unowned_record(&nodes[0], table).await;
        until("a delayed write is removed too", || keys(&nodes[0], table).1 == 0).await;

        for leaving in [3, 2] {
            nodes[leaving]
                .membership
                .topology()
                .decommission(&[])
                .await
                .expect("the decommission is accepted");
            let out = |node: &Arc<Node>| {
                let view = node.view();
                view.layouts.len() == 1 && view.layouts[0].members.len() == leaving
            };
            until("the node has left", || nodes[..leaving].iter().all(out)).await;
            let gone = nodes.pop().expect("the last one");
            gone.stop().await;
        }
        until("all keys are back on the remaining nodes", || {
            nodes.iter().all(|node| keys(node, table) == (KEYS, 0))
        })
        .await;
        until("no ranges need resynchronisation", || {
            nodes.iter().all(|node| node.ranges.untrusted().is_empty())
        })
        .await;
        for node in nodes {
            node.stop().await;
        }
    });
}

/// Regression: after a restart, cleanup considered the new owners down, and kept a moved range.
#[test]
fn cleanup_continues_after_a_restart() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), three_disks());
        let mut nodes = start_cluster(&hub, &disks, config_without_repair).await;
        let table = nodes[0].view().schema.table("dunlin", "kv").expect("the default table").id;
        write_unowned_record(&nodes[2], table).await;
        stop(nodes.remove(2)).await;

        // The owners are down in the node's first view, and neither the layout nor the schema changes afterwards.
        nodes.push(start(&hub, &disks[2], config_without_repair(3), 3));
        assert_eq!(keys(&nodes[2], table), (0, 1));
        until("the record is removed", || keys(&nodes[2], table) == (0, 0)).await;
        stop_all(&nodes).await;
    });
}
