//! Tests of writes without a context, and of partial row writes, through a replica that has missed earlier
//! writes.

use bytes::Bytes;
use dunlin_peers::message::{ReplicaReadKind, ReplicaRequest, ReplicaResponse};
use dunlin_replication::coordinator::PutRequest;
use dunlin_testcluster::{EditWrite, RequestTestCluster, context, key};
use dunlin_testkit::network::LinkState;
use dunlin_types::Consistency::{All, One, Quorum};
use dunlin_types::error::WriteApplied;
use dunlin_types::mutation::ChangeKind;
use dunlin_types::record::row::Row;
use dunlin_types::{Consistency, Context, ErrorCode, Record};
use std::sync::Arc;
use std::time::Duration;

/// The replica that misses writes.
const STALE: usize = 2;

/// Writes through node 0 while [`STALE`] cannot be reached. Hints are not delivered in these tests.
async fn put_behind_stale(cluster: &RequestTestCluster, request: PutRequest) -> Context {
    cluster.link(STALE, LinkState::Unreachable);
    let outcome = cluster.put(0, request).await.unwrap();
    cluster.pause(20).await;
    cluster.link(STALE, LinkState::Up);
    context(outcome)
}

fn deletion(cluster: &RequestTestCluster, level: Consistency) -> PutRequest {
    let mut write = cluster.write(&key("k"), "", level);
    write.change().kind = ChangeKind::DeleteRow { row: Bytes::new() };
    write
}

/// Returns a write to the given cells of a two-column row; `None` deletes the cell.
fn set_cells(
    cluster: &RequestTestCluster,
    cells: &[(u16, Option<&'static str>)],
    level: Consistency,
) -> PutRequest {
    let cells = cells.iter().map(|(column, data)| (*column, data.map(Bytes::from))).collect();
    let mut write = PutRequest { table: Arc::clone(&cluster.rows), ..deletion(cluster, level) };
    write.change().kind = ChangeKind::Write { row: Bytes::new(), cells, elements: Vec::new() };
    write
}

/// Reads the row's siblings at ALL.
async fn rows(cluster: &RequestTestCluster) -> Vec<[Option<Bytes>; 2]> {
    let mut read = cluster.read(&key("k"), All);
    read.table = Arc::clone(&cluster.rows);
    let Some(Record::Siblings(set)) = cluster.get(0, read).await.unwrap() else { return Vec::new() };
    let cells =
        |row: &Row| [1, 2].map(|column| row.cell(column, cluster.wall()).and_then(|cell| cell.data.clone()));
    let rows = set.rows(cluster.wall());
    rows.iter().filter(|row| row.is_visible(cluster.wall())).map(cells).collect()
}

#[test]
fn a_write_supersedes_what_a_read_at_its_level_returns() {
    let long = "x".repeat(1000);
    for (level, earlier) in [(Quorum, "short"), (Quorum, &long), (All, "short")] {
        let cluster = RequestTestCluster::new(3, 3);
        cluster.sim.run(async {
            put_behind_stale(&cluster, cluster.write(&key("k"), earlier, Quorum)).await;
            cluster.put(STALE, cluster.write(&key("k"), "new", level)).await.unwrap();
            assert_eq!(cluster.values(0, &key("k"), All).await, ["new"], "{level}");
            put_behind_stale(&cluster, cluster.write(&key("k"), earlier, Quorum)).await;
            cluster.put(STALE, deletion(&cluster, level)).await.unwrap();
            assert!(cluster.values(0, &key("k"), All).await.is_empty(), "{level}");
        });
    }
}

#[test]
fn only_writes_that_depend_on_other_replicas_read_them() {
    for (level, with_context, reads) in
        [(One, false, 0), (Quorum, true, 0), (Quorum, false, 1), (All, false, 2)]
    {
        let cluster = RequestTestCluster::new(3, 3);
        let write = cluster.write(&key("k"), "v", level).with_context(with_context.then(Context::new));
        cluster.sim.run(async {
            cluster.get(0, cluster.read(&key("k"), All)).await.unwrap();
            cluster.put(0, write).await.unwrap();
        });
        let calls = cluster.net.calls.lock().unwrap();
        let is_read = |request: &ReplicaRequest| matches!(request, ReplicaRequest::Read(read) if read.wanted == ReplicaReadKind::Versions);
        assert_eq!(calls.iter().filter(|(_, call)| is_read(&call.request)).count(), reads, "{level}");
    }
}

#[test]
fn read_before_write_does_not_transfer_large_values() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        for _ in 0..2 {
            cluster.put(0, cluster.write(&key("k"), &"x".repeat(100_000), All)).await.unwrap();
        }
        let calls = cluster.net.calls.lock().unwrap().clone();
        let (_, read) =
            calls.into_iter().rfind(|(_, call)| matches!(call.request, ReplicaRequest::Read(_))).unwrap();
        let replica = &cluster.nodes[1].handler;
        let ReplicaResponse::Record(Some(record)) = replica.dispatch(read, Duration::from_secs(1)).await
        else {
            panic!("the replica has the key")
        };
        assert!(record.length() < 100, "{} bytes", record.length());
    });
}

#[test]
fn concurrent_writes_at_different_replicas_become_siblings() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let put = |node, value| cluster.put(node, cluster.write(&key("k"), value, Quorum));
        let (a, b) = futures::join!(put(0, "a"), put(1, "b"));
        assert!(a.is_ok() && b.is_ok());
        assert_eq!(cluster.values(2, &key("k"), All).await, ["a", "b"]);
    });
}

#[test]
fn a_write_whose_read_fails_is_not_applied() {
    let cluster = RequestTestCluster::new(3, 3);
    for node in [1, 2] {
        cluster.link(node, LinkState::ResponseLost);
    }
    cluster.sim.run(async {
        let error = cluster.put(0, cluster.write(&key("k"), "v", Quorum)).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::WriteTimeout, Some(WriteApplied::No)));
        assert_eq!((error.required, error.received), (2, 1));
    });
    assert!((0..3).all(|node| cluster.stored_values(node, &key("k")).is_empty()));
    assert_eq!(cluster.nodes[0].hints.count(), 0);
}

#[test]
fn a_partial_update_restores_no_deleted_cell() {
    for level in [Quorum, One] {
        for (whole_row, with_context) in [(true, false), (true, true), (false, false), (false, true)] {
            let cluster = RequestTestCluster::new(3, 3);
            cluster.sim.run(async {
                cluster
                    .put(0, set_cells(&cluster, &[(1, Some("secret")), (2, Some("old"))], All))
                    .await
                    .unwrap();
                let mut delete = set_cells(&cluster, &[(1, None)], Quorum);
                if whole_row {
                    delete.change().kind = ChangeKind::DeleteRow { row: Bytes::new() };
                }
                let seen = put_behind_stale(&cluster, delete).await;
                let update = set_cells(&cluster, &[(2, Some("new"))], level);
                cluster.put(STALE, update.with_context(with_context.then_some(seen))).await.unwrap();
                let rows = rows(&cluster).await;
                let case = format!("{level}, row: {whole_row}, context: {with_context}: {rows:?}");
                assert!(rows.contains(&[None, Some("new".into())]), "{case}");
                assert!(rows.iter().all(|[first, _]| first.is_none()), "{case}");
                assert!(rows.len() == 1 || level == One && !with_context, "{case}");
            });
        }
    }
}

#[test]
fn a_partial_update_with_a_context_needs_the_row_that_it_supersedes() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let seen = put_behind_stale(&cluster, set_cells(&cluster, &[(1, Some("kept"))], Quorum)).await;
        let update = set_cells(&cluster, &[(2, Some("new"))], One).with_context(Some(seen));
        for node in [0, 1] {
            cluster.link(node, LinkState::Unreachable);
        }
        let error = cluster.put(STALE, update.clone()).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::Stale, Some(WriteApplied::No)));
        cluster.link(1, LinkState::Up);
        cluster.put(STALE, update).await.unwrap();
        assert_eq!(rows(&cluster).await, [[Some("kept".into()), Some("new".into())]]);
    });
}
