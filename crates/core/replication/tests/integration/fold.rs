//! Tests of the search for collections to fold.

use crate::hints::start_delivery;
use dunlin_ranges::RangeEvent;
use dunlin_testcluster::wide_table::suffix;
use dunlin_testcluster::{RequestTestCluster, key};
use dunlin_types::mutation::{Cells, Change, ChangeKind, ElementChange, ElementOperation};
use dunlin_types::record::fold::{FoldRule, latest_row};
use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::record::{LwwRecord, Origin};
use dunlin_types::runtime::timeout;
use dunlin_types::{ConflictMode, Consistency, KeyRef, Micros, Record, RecordValue, TableDef, TokenRange};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

#[test]
fn row_that_cannot_be_folded_neither_ends_the_search_nor_repeats_it_at_once() {
    let cluster = RequestTestCluster::wide(ConflictMode::LastWriteWins);
    let (node, table) = (&cluster.nodes[0], TableDef { gc_grace_s: 80, ..TableDef::clone(&cluster.rows) });
    let retention_ms = 80_000 + node.core.node.time.bounds.margin.as_secs() * 1000;
    let search = |after| {
        node.core.node.ranges.apply(table.id, RangeEvent::HorizonInherited(TokenRange::ALL, cluster.wall()));
        node.coordinator.fold_vnode(&table, TokenRange::ALL, after, 0)
    };
    let element = |n: u8| ElementChange {
        column: 1,
        operation: ElementOperation::Set { path: vec![n].into(), data: (n == 0).then(|| "live".into()) },
    };
    let write =
        ChangeKind::Write { row: suffix(1), cells: Cells::new(), elements: (0..100).map(element).collect() };
    cluster.sim.run(async {
        cluster.put(0, cluster.mutate("p", [write.into()])).await.unwrap();
        cluster.pause(retention_ms + 1000).await;
        cluster.nodes[1].store.corrupt.store(true, Relaxed);
        let after = search(Micros(0)).await.expect("a complete search");
        cluster.nodes[1].store.corrupt.store(false, Relaxed);
        for (pause_ms, folded) in [(1000, 0), (retention_ms / 8, 1)] {
            cluster.pause(pause_ms).await;
            search(after).await.unwrap();
            assert_eq!(node.core.stats.rows_folded.load(Relaxed), folded);
        }
    });
}

#[test]
fn fold_waits_for_a_logged_batch_that_adds_an_old_element() {
    let cluster = RequestTestCluster::wide(ConflictMode::LastWriteWins);
    let (node, table) = (&cluster.nodes[1], &*cluster.rows);
    let element = |path: Vec<u8>, is_live: bool| ElementChange {
        column: 1,
        operation: ElementOperation::Set { path: path.into(), data: is_live.then(|| "live".into()) },
    };
    let write = |elements: Vec<ElementChange>| {
        let elements = elements.into_iter().collect();
        Change::from(ChangeKind::Write { row: suffix(1), cells: Cells::new(), elements })
    };
    cluster.sim.run(async {
        let (began, removals) = (cluster.wall(), (0..100).map(|n| element(vec![n], n == 0)).collect());
        cluster.put(0, cluster.mutate("p", [write(removals)])).await.unwrap();
        cluster.pause(1000).await;
        cluster.put(0, cluster.mutate("p", [write(vec![element(vec![200], false)])])).await.unwrap();
        cluster.pause(64_000 + node.core.node.time.bounds.margin.as_secs() * 1000).await;
        let old =
            Change { timestamp: Some(Micros(began.0 + 800_000)), ..write(vec![element(vec![50, 1], true)]) };
        let requests = [cluster.mutate("p", [old])];
        let mut batch = Box::pin(cluster.nodes[0].coordinator.put_logged(&requests));
        while cluster.nodes.iter().any(|node| node.hints.batches.count() == 0) {
            assert!(timeout(&*node.core.runtime, Duration::from_micros(500), &mut batch).await.is_none());
        }
        drop(batch);
        // The second node's horizon is before the element, but it would fold up to the floor of the first.
        for (node, horizon_us) in [(node, 3_000_000), (&cluster.nodes[0], 500_000)] {
            let horizon = Micros(began.0 + horizon_us);
            node.core.node.ranges.apply(table.id, RangeEvent::HorizonInherited(TokenRange::ALL, horizon));
            node.coordinator.fold_vnode(table, TokenRange::ALL, Micros(0), 0).await.unwrap();
            assert_eq!(node.core.stats.rows_folded.load(Relaxed), 0);
        }
        start_delivery(&cluster, 1);
        cluster.pause(12_000).await;
        node.coordinator.fold_vnode(table, TokenRange::ALL, Micros(0), 0).await.unwrap();
        assert_eq!(node.core.stats.rows_folded.load(Relaxed), 1);
        let key = table.storage_key(&key("p"), &suffix(1)).unwrap();
        let at = KeyRef::new(table.id, cluster.layout.token(table, &key), key.as_bytes());
        let stored = node.core.local.read(at, None).await.unwrap().unwrap().decode().unwrap();
        assert!(latest_row(&stored).unwrap().cells().iter().any(|cell| cell.path[..] == [50, 1]));
    });
}

fn long_ago(time: u64) -> Micros {
    Micros(1_000_000_000_000_000 + time)
}

/// Returns a row with these elements: their paths, their times, and whether they are live.
fn row(elements: &[(u8, u64, bool)]) -> Record {
    let cells = elements.iter().map(|&(path, time, is_live)| {
        let value =
            RecordValue { written: long_ago(time), expires: None, data: is_live.then(|| "live".into()) };
        RowCell { column: 1, path: vec![path].into(), origin: Origin::Client, value }
    });
    Record::Latest(LwwRecord::from_row(&cells.collect::<Row>()))
}

/// Returns a row that is folded up to time 5.
fn folded_row(table: &TableDef) -> Record {
    let rule = FoldRule { table, before: long_ago(9), elements_min: 1, retention_us: 100 };
    rule.fold(&row(&[(1, 1, true), (2, 5, false)])).unwrap()
}

#[test]
fn restore_from_another_table_hides_no_element_that_is_acknowledged_meanwhile() {
    let cluster = RequestTestCluster::wide(ConflictMode::LastWriteWins);
    let (first, table) = (&cluster.nodes[0], &*cluster.rows);
    cluster.sim.run(async {
        for delay_us in (0..8000).step_by(200) {
            let partition = format!("p{delay_us}");
            let key = table.storage_key(&key(&partition), &suffix(1)).unwrap();
            let (record, timeout) = (folded_row(table), Duration::from_secs(5));
            let restore = first.coordinator.restore_foreign_record(
                table,
                key.clone(),
                record,
                Consistency::All,
                timeout,
            );
            let operation = ElementOperation::Set { path: vec![3u8].into(), data: Some("live".into()) };
            let elements = std::iter::once(ElementChange { column: 1, operation }).collect();
            let write = ChangeKind::Write { row: suffix(1), cells: Cells::new(), elements };
            let request =
                cluster.mutate(&partition, [Change { timestamp: Some(long_ago(4)), ..write.into() }]);
            let add = async {
                first.core.runtime.sleep(Duration::from_micros(delay_us)).await;
                cluster.put(1, request).await.is_ok()
            };
            let (restored, is_added) = futures::join!(restore, add);
            assert!(!(restored.unwrap() && is_added), "the element was hidden after {delay_us} microseconds");
        }
    });
}

#[test]
fn restore_from_another_table_fails_if_a_fold_would_hide_an_element() {
    let cluster = RequestTestCluster::wide(ConflictMode::LastWriteWins);
    let table = &*cluster.rows;
    let folded = folded_row(table);
    let (older, later) = (row(&[(3, 4, true)]), row(&[(3, 6, true)]));
    let cases = [
        (&folded, &older, false),
        (&older, &folded, false),
        (&folded, &later, true),
        (&folded, &folded, true),
    ];
    cluster.sim.run(async {
        let (coordinator, timeout) = (&cluster.nodes[0].coordinator, Duration::from_secs(5));
        for (number, (first, second, is_merged)) in cases.into_iter().enumerate() {
            let key = table.storage_key(&key(&number.to_string()), &suffix(1)).unwrap();
            for (record, expected) in [(first, true), (second, is_merged)] {
                let restored = coordinator.restore_foreign_record(
                    table,
                    key.clone(),
                    record.clone(),
                    Consistency::All,
                    timeout,
                );
                assert_eq!(restored.await.unwrap(), expected, "case {number}");
            }
        }
    });
}

/// Restores a folded row from another table at QUORUM, and returns the row that the first node then stores.
async fn restore_folded_row(cluster: &RequestTestCluster) -> Row {
    let (node, table) = (&cluster.nodes[0], &*cluster.rows);
    let key = table.storage_key(&key("p"), &suffix(1)).unwrap();
    let (level, timeout) = (Consistency::Quorum, Duration::from_secs(5));
    let restored =
        node.coordinator.restore_foreign_record(table, key.clone(), folded_row(table), level, timeout);
    assert!(restored.await.unwrap());
    cluster.pause(100).await;
    let at = KeyRef::new(table.id, cluster.layout.token(table, &key), key.as_bytes());
    latest_row(&node.core.local.read(at, None).await.unwrap().unwrap().decode().unwrap()).unwrap()
}

#[test]
fn row_from_another_table_loses_its_folded_ranges_unless_all_replicas_are_read() {
    let cluster = RequestTestCluster::new(3, 3).with_wide_table(ConflictMode::LastWriteWins);
    cluster.mark_down(0, &[2]);
    let stored = cluster.sim.run(restore_folded_row(&cluster));
    assert_eq!(Some(stored), latest_row(&row(&[(1, 1, true)])));
}

#[test]
fn folded_row_from_another_table_is_restored_with_fewer_nodes_than_replicas() {
    let cluster = RequestTestCluster::new(2, 3).with_wide_table(ConflictMode::LastWriteWins);
    let stored = cluster.sim.run(restore_folded_row(&cluster));
    assert_eq!(Some(stored), latest_row(&folded_row(&cluster.rows)));
}
