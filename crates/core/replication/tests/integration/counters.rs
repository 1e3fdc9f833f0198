//! Tests of counters in a `siblings` table, which need no majority. Hints are not delivered in these tests.

use dunlin_ranges::RangeEvent;
use dunlin_replication::coordinator::{GetRequest, PutRequest};
use dunlin_testcluster::wide_table::{delete, suffix};
use dunlin_testcluster::{RequestTestCluster, key};
use dunlin_testkit::network::LinkState;
use dunlin_types::Consistency::{All, One, Quorum};
use dunlin_types::error::WriteApplied;
use dunlin_types::mutation::{Change, ChangeKind, ElementChange};
use dunlin_types::record::row::counter;
use dunlin_types::schema::{ColumnKind, ColumnType, Columns, SortOrder};
use dunlin_types::{
    ConflictMode, Consistency, ErrorCode, Generation, Key, KeyRef, Micros, Record, TableDef, TableId,
    TokenRange,
};
use std::sync::Arc;

pub(crate) fn cluster() -> RequestTestCluster {
    let columns = Columns::new([
        ("p", ColumnType::Text, ColumnKind::PartitionKey),
        ("c", ColumnType::Text, ColumnKind::Clustering(SortOrder::Ascending)),
        ("n", ColumnType::Counter, ColumnKind::Regular),
    ]);
    let table = TableDef::new(TableId(9), "ks", "counts", columns.unwrap(), ConflictMode::Siblings);
    let mut cluster = RequestTestCluster::new(3, 3);
    cluster.publish_rows_table(table, 0..3);
    cluster
}

pub(crate) fn add(row: u16, amount: i64) -> Change {
    let elements = vec![ElementChange { column: 1, operation: counter::increment(amount) }];
    ChangeKind::Write { row: suffix(row), cells: Default::default(), elements }.into()
}

/// Returns the ways to delete the counter of row 0: as a column, as a row, and in a range.
fn deletions() -> [Change; 3] {
    let column = ChangeKind::Write { row: suffix(0), cells: vec![(1, None)].into(), elements: Vec::new() };
    [column.into(), ChangeKind::DeleteRow { row: suffix(0) }.into(), delete(0..1)]
}

fn request(cluster: &RequestTestCluster, changes: &[Change], consistency: Consistency) -> PutRequest {
    PutRequest { consistency, ..cluster.mutate("milk", changes.iter().cloned()) }
}

/// Writes through `node` at ONE, while it takes the nodes in `down` for down.
async fn write(cluster: &RequestTestCluster, node: usize, down: &[usize], change: &Change) {
    cluster.mark_down(node, down);
    cluster.put(node, request(cluster, std::slice::from_ref(change), One)).await.unwrap();
    cluster.pause(20).await;
    cluster.mark_down(node, &[]);
}

fn row_key(cluster: &RequestTestCluster, row: u16) -> Key {
    cluster.rows.storage_key(&key("milk"), &suffix(row)).unwrap()
}

fn value_of(record: &Record) -> Option<i64> {
    let rows = record.sibling_rows(Micros(0)).unwrap();
    assert!(rows.len() <= 1, "counters have no siblings");
    counter::value(rows.first()?.cells().iter().map(|cell| (&cell.path[..], cell.value.data.as_deref())))
}

/// Reads the counter of a row at ALL.
pub(crate) async fn value(cluster: &RequestTestCluster, row: u16) -> Option<i64> {
    let read = GetRequest { table: Arc::clone(&cluster.rows), ..cluster.read(&row_key(cluster, row), All) };
    value_of(&cluster.get(0, read).await.unwrap()?)
}

fn stored(cluster: &RequestTestCluster, node: usize) -> Option<Record> {
    cluster.nodes[node].store.contents(cluster.rows.id).into_values().next()
}

#[test]
fn deletion_keeps_an_increment_from_the_other_side_of_a_partition() {
    // The isolated node either continues the run that is deleted, or begins one.
    for (first, deletion) in [0, 2].into_iter().flat_map(|first| deletions().map(|one| (first, one))) {
        let cluster = cluster();
        cluster.sim.run(async {
            write(&cluster, first, &[], &add(0, 5)).await;
            write(&cluster, 0, &[2], &deletion).await;
            write(&cluster, 2, &[0, 1], &add(0, 1)).await;
            assert_eq!([0, 2].map(|node| value_of(&stored(&cluster, node).unwrap())), [None, Some(6)]);
            assert_eq!(value(&cluster, 0).await, Some(1), "{deletion:?}");
        });
    }
}

#[test]
fn concurrent_deletions_remove_an_increment_once() {
    let cluster = cluster();
    cluster.sim.run(async {
        let [column, row, _] = deletions();
        write(&cluster, 2, &[], &add(0, 5)).await;
        write(&cluster, 2, &[0], &add(0, 20)).await;
        write(&cluster, 0, &[1, 2], &column).await;
        write(&cluster, 1, &[0, 2], &row).await;
        write(&cluster, 2, &[0, 1], &add(0, 100)).await;
        assert_eq!(value(&cluster, 0).await, Some(100));
        write(&cluster, 0, &[], &row).await;
        assert_eq!(value(&cluster, 0).await, None);
        write(&cluster, 2, &[], &add(0, 3)).await;
        assert_eq!(value(&cluster, 0).await, Some(3));
    });
}

#[test]
fn deletion_sees_what_a_read_at_its_level_finds() {
    for deletion in deletions() {
        let cluster = cluster();
        cluster.sim.run(async {
            write(&cluster, 0, &[2], &add(0, 5)).await;
            cluster.put(2, request(&cluster, &[deletion], Quorum)).await.unwrap();
            assert_eq!(value(&cluster, 0).await, None);
        });
    }
}

#[test]
fn increment_reads_no_other_replica() {
    let cluster = cluster();
    cluster.sim.run(async {
        write(&cluster, 1, &[0], &add(0, 5)).await;
        cluster.put(0, request(&cluster, &[add(0, 1)], All)).await.unwrap();
        assert_eq!([0, 1].map(|node| value_of(&stored(&cluster, node).unwrap())), [Some(1), Some(6)]);
    });
}

#[test]
fn restarted_node_does_not_continue_a_run_whose_last_increment_it_has_lost() {
    let mut cluster = cluster();
    cluster.sim.run(write(&cluster, 0, &[], &add(0, 5)));
    let synced = stored(&cluster, 0).unwrap();
    cluster.sim.run(write(&cluster, 0, &[], &add(0, 20)));

    cluster.nodes[0] = cluster.make_incarnation(0, Generation(2));
    let row = row_key(&cluster, 0);
    let token = cluster.layout.token(&cluster.rows, &row);
    cluster.nodes[0].store.load(KeyRef { table: cluster.rows.id, token, key: row.as_bytes() }, &synced);
    cluster.sim.run(async {
        write(&cluster, 0, &[], &add(0, 100)).await;
        assert_eq!(value(&cluster, 0).await, Some(125));
    });
}

#[test]
fn incomplete_replica_leaves_increments_to_another() {
    let cluster = cluster();
    cluster.sim.run(async {
        write(&cluster, 0, &[], &add(0, 5)).await;
        for event in [RangeEvent::Deleting(&[TokenRange::ALL]), RangeEvent::DeletionEnded] {
            cluster.nodes[0].core.node.ranges.apply(cluster.rows.id, event);
        }
        write(&cluster, 0, &[], &add(0, 20)).await;
        let record = stored(&cluster, 1).unwrap();
        assert_eq!((value_of(&record), record.context().vector().len()), (Some(25), 2));

        cluster.mark_down(0, &[1, 2]);
        let error = cluster.put(0, request(&cluster, &[add(0, 100)], One)).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::Unavailable, Some(WriteApplied::No)));
        assert_eq!(value_of(&stored(&cluster, 0).unwrap()), Some(25));

        write(&cluster, 0, &[1, 2], &deletions()[1]).await;
        assert_eq!(value(&cluster, 0).await, None);
    });
}

/// With a dot of the usual actor for the deletion, the last increment would remove the offset, and 5 would return.
#[test]
fn write_after_a_purge_leaves_the_offsets_of_other_replicas() {
    let cluster = cluster();
    cluster.sim.run(async {
        write(&cluster, 0, &[], &add(0, 5)).await;
        write(&cluster, 0, &[2], &add(0, 20)).await;
        write(&cluster, 2, &[], &deletions()[1]).await;
        cluster.nodes[2].store.purge(cluster.rows.id);
        assert_eq!(stored(&cluster, 2), None);
        write(&cluster, 2, &[], &add(0, 100)).await;
        assert_eq!(value(&cluster, 0).await, Some(120));
    });
}

#[test]
fn retry_through_another_replica_counts_once() {
    let [_, row, range] = deletions();
    for changes in [vec![add(1, 5)], vec![row, add(1, 5)], vec![range, add(1, 2), add(1, 3)]] {
        let cluster = cluster();
        cluster.sim.run(async {
            write(&cluster, 0, &[], &add(0, 20)).await;
            let attempt = PutRequest { request_id: Some([7; 16]), ..request(&cluster, &changes, Quorum) };
            cluster.link(2, LinkState::RequestLost);
            cluster.put(0, attempt.clone()).await.unwrap();
            cluster.link(2, LinkState::Up);
            for node in [2, 1, 0] {
                cluster.put(node, attempt.clone()).await.unwrap();
            }
            let kept = (changes.len() == 1).then_some(20);
            assert_eq!([value(&cluster, 0).await, value(&cluster, 1).await], [kept, Some(5)]);
        });
    }
}
