//! Read repair does not restore purged tombstones, but still delivers those that are recent or delete data.

use crate::statement::CasCluster;
use dunlin_replication::coordinator::{PutRequest, ScanRequest};
use dunlin_testcluster::wide_table::{MODES, delete, set, suffix};
use dunlin_testcluster::{EditWrite, RequestTestCluster, key};
use dunlin_types::mutation::{Change, ChangeKind};
use dunlin_types::{Consistency, TokenRange};
use std::sync::Arc;
use std::time::Duration;

/// Longer than the wide table's `gc_grace` and the purge margin.
const PURGEABLE_AFTER_MS: u64 = 400_000;

#[derive(Clone, Copy, Debug)]
enum RepairingRead {
    Slice,
    Scan,
    Serial,
}

async fn read(cluster: &CasCluster, kind: RepairingRead) -> Vec<String> {
    match kind {
        RepairingRead::Slice => cluster.partition_texts("p").await,
        RepairingRead::Serial => cluster.serial_texts(0).await,
        RepairingRead::Scan => {
            let request = ScanRequest {
                table: Arc::clone(&cluster.rows),
                range: TokenRange::ALL,
                after: None,
                limit: 100,
                filter: None,
                consistency: Consistency::All,
                timeout: Duration::from_secs(2),
            };
            let page = Box::pin(cluster.nodes[0].coordinator.scan(request)).await.unwrap();
            page.entries.iter().flat_map(|entry| cluster.texts(&entry.record.decode().unwrap())).collect()
        }
    }
}

/// Writes through node 0, without the nodes in `down`.
async fn write<const N: usize>(cluster: &CasCluster, down: &[usize], changes: [Change; N]) {
    cluster.mark_down(0, down);
    let consistency = if down.is_empty() { Consistency::All } else { Consistency::One };
    cluster.put(0, PutRequest { consistency, ..cluster.mutate("p", changes) }).await.unwrap();
    cluster.nodes[0].hints.truncate(None);
    cluster.mark_down(0, &[]);
}

/// Deletes a row and a range, and leaves node 1 without these tombstones and with a stale third row. Asserts whether
/// each kind of read, `age_ms` later, sends it the tombstones.
fn assert_repair(has_deleted_rows: bool, age_ms: u64, sends_tombstones: bool) {
    for kind in [RepairingRead::Slice, RepairingRead::Scan, RepairingRead::Serial] {
        for mode in MODES {
            let cluster = CasCluster::new(RequestTestCluster::new(2, 2), mode);
            cluster.sim.run(async {
                write(&cluster, &[], [set(3, 1, "old")]).await;
                write(&cluster, if has_deleted_rows { &[] } else { &[1] }, [set(1, 1, "a"), set(2, 1, "b")])
                    .await;
                write(&cluster, &[1], [ChangeKind::DeleteRow { row: suffix(1) }.into(), delete(2..3)]).await;
                cluster.pause(age_ms).await;
                write(&cluster, &[1], [set(3, 1, "new")]).await;
                assert_eq!(read(&cluster, kind).await, ["new"], "{kind:?}, {mode:?}");
                cluster.pause(1000).await;
            });
            let stored = cluster.nodes[1].store.contents(cluster.rows.id);
            let tombstones = stored.values().filter(|record| record.is_tombstone()).count();
            assert_eq!(tombstones, if sends_tombstones { 2 } else { 0 }, "{kind:?}, {mode:?}");
            assert_eq!(cluster.stored_texts(1), ["new"], "{kind:?}, {mode:?}");
        }
    }
}

#[test]
fn old_tombstones_that_delete_nothing_are_not_repaired() {
    assert_repair(false, PURGEABLE_AFTER_MS, false);
}

#[test]
fn old_tombstones_reach_the_rows_that_they_delete() {
    assert_repair(true, PURGEABLE_AFTER_MS, true);
}

#[test]
fn recent_tombstones_are_repaired() {
    assert_repair(false, 1000, true);
}

#[test]
fn read_of_a_deleted_key_does_not_restore_its_purged_tombstone() {
    let cluster = RequestTestCluster::new(2, 2);
    let (table, store) = (cluster.siblings.id, &cluster.nodes[1].store);
    cluster.sim.run(async {
        let mut request = cluster.write(&key("k"), "v", Consistency::All);
        cluster.put(0, request.clone()).await.unwrap();
        request.change().kind = ChangeKind::DeleteRow { row: Default::default() };
        cluster.put(0, request).await.unwrap();
        for (age_ms, records) in
            [(1, 1), (u64::from(cluster.siblings.gc_grace_s) * 1000 + PURGEABLE_AFTER_MS, 0)]
        {
            cluster.pause(age_ms).await;
            store.purge(table);
            assert!(cluster.values(0, &key("k"), Consistency::All).await.is_empty());
            assert_eq!(store.contents(table).len(), records, "after {age_ms} ms");
        }
    });
}
