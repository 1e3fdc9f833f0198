//! Tests of requests whose record must first be read from disk.

use dunlin_peers::message::{
    Envelope, ReadRequest, ReplicaReadKind, ReplicaRejection, ReplicaRequest, ReplicaResponse,
};
use dunlin_replication::coordinator::PutRequest;
use dunlin_testcluster::{EditWrite, RequestTestCluster, host, key, member, text_table};
use dunlin_types::error::WriteApplied;
use dunlin_types::schema::Replication;
use dunlin_types::{Consistency, ErrorCode, Key, KeyAddress, Micros};
use futures::future::{join, join_all};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Makes every node's records cold, with disk reads of 20 ms.
fn cold(cluster: RequestTestCluster) -> RequestTestCluster {
    for node in &cluster.nodes {
        node.store.cold.store(true, Ordering::SeqCst);
        node.store.read_ms.store(20, Ordering::SeqCst);
    }
    cluster
}

fn disk_reads(cluster: &RequestTestCluster, node: usize) -> u64 {
    cluster.nodes[node].store.disk_reads.load(Ordering::SeqCst)
}

fn latest_write(cluster: &RequestTestCluster, timestamp: Option<Micros>) -> PutRequest {
    let write = cluster.write(&key("k"), "v", Consistency::All);
    let mut write = PutRequest { table: Arc::clone(&cluster.latest), ..write };
    write.change().timestamp = timestamp;
    write
}

#[test]
fn replica_abandons_a_read_when_its_sender_stops_waiting() {
    let cluster = cold(RequestTestCluster::new(2, 2));
    let node = &cluster.nodes[0];
    let (replica, view) = (&node.handler, node.views.load());
    let read = |timeout_ms| {
        let token = view.layouts[0].token(&text_table(), &key("k"));
        let at = KeyAddress { table: cluster.latest.id, token, key: key("k") };
        let request = ReplicaRequest::Read(ReadRequest { at, wanted: ReplicaReadKind::Record, slice: None });
        let envelope = Envelope { from: host(1), fence: view.fence, request };
        cluster.sim.run(replica.dispatch(envelope, Duration::from_millis(timeout_ms)))
    };
    assert!(matches!(read(10), ReplicaResponse::Rejected(ReplicaRejection::Overloaded { .. })));
    assert_eq!(read(30), ReplicaResponse::Record(None));
}

#[test]
fn queued_writes_share_one_read_and_keep_their_order() {
    let cluster = cold(RequestTestCluster::new(1, 1));
    let put = |value| cluster.put(0, cluster.write(&key("k"), value, Consistency::One));
    let later = async {
        cluster.pause(5).await;
        cluster.nodes[0].store.cold.store(false, Ordering::SeqCst);
        put("last").await
    };
    let (queued, last) = cluster.sim.run(join(join_all(["a", "b", "c"].map(put)), later));
    assert!(queued.iter().all(Result::is_ok) && last.is_ok());
    assert_eq!(cluster.stored_values(0, &key("k")), ["last"]);
    assert_eq!(disk_reads(&cluster, 0), 1);
}

#[test]
fn write_that_times_out_while_waiting_is_not_applied_and_blocks_no_other() {
    let cluster = cold(RequestTestCluster::new(1, 1));
    let write = |value| cluster.blind_write(&key("k"), value, Consistency::One);
    let hurried = PutRequest { timeout: Duration::from_millis(10), ..write("hurried") };
    let (hurried, waiting) = cluster.sim.run(join(cluster.put(0, hurried), cluster.put(0, write("waiting"))));
    let error = hurried.unwrap_err();
    assert_eq!((error.code, error.applied), (ErrorCode::WriteTimeout, Some(WriteApplied::No)));
    waiting.unwrap();
    assert_eq!(cluster.stored_values(0, &key("k")), ["waiting"]);
}

#[test]
fn retry_that_waits_behind_its_first_attempt_is_a_duplicate() {
    let cluster = cold(RequestTestCluster::new(1, 1));
    let write =
        PutRequest { request_id: Some([1; 16]), ..cluster.blind_write(&key("k"), "v", Consistency::One) };
    let (first, retry) = cluster.sim.run(join(cluster.put(0, write.clone()), cluster.put(0, write)));
    assert_eq!(first.unwrap().context, retry.unwrap().context);
    assert_eq!(cluster.stored_values(0, &key("k")), ["v"]);
}

#[test]
fn retry_is_rejected_while_the_only_replica_that_knows_it_cannot_read_the_record() {
    for (is_pool_full, is_latest) in [(true, true), (true, false), (false, true), (false, false)] {
        let cluster = RequestTestCluster::new(2, 2);
        let stores = [0, 1].map(|node| &cluster.nodes[node].store);
        let write = if is_latest {
            latest_write(&cluster, None)
        } else {
            cluster.blind_write(&key("k"), "v", Consistency::One)
        };
        let write = PutRequest { request_id: Some([1; 16]), consistency: Consistency::One, ..write };
        stores[0].overloaded.store(true, Ordering::SeqCst);
        cluster.sim.run(cluster.put(1, write.clone())).unwrap();
        cluster.sim.run(cluster.pause(20));
        stores[0].overloaded.store(false, Ordering::SeqCst);
        let first = stores[1].peek(&key("k"));

        stores[1].reads_overloaded.store(is_pool_full, Ordering::SeqCst);
        stores[1].read_ms.store(if is_pool_full { 0 } else { 600 }, Ordering::SeqCst);
        let error = cluster.sim.run(cluster.put(0, write.clone())).unwrap_err();
        assert_eq!((error.code, stores[0].peek(&key("k"))), (ErrorCode::Overloaded, None));

        stores[1].reads_overloaded.store(false, Ordering::SeqCst);
        stores[1].read_ms.store(0, Ordering::SeqCst);
        cluster.sim.run(cluster.put(0, write)).unwrap();
        cluster.sim.run(cluster.pause(20));
        assert_eq!(stores[0].peek(&key("k")), first);
    }
}

#[test]
fn replica_that_loses_the_range_while_waiting_does_not_apply_the_write() {
    let cluster = cold(RequestTestCluster::with_joiners(1, 2, 1));
    let next = Arc::new(cluster.layout.next(3, (0..2).map(member).collect(), Vec::new()));
    let owners = |key: &Key| next.replicas(next.token(&text_table(), key), &Replication::Simple(1));
    let key = (0..1000).map(|i| key(&format!("k{i}"))).find(|key| owners(key).contains(&host(1))).unwrap();
    let change = async {
        cluster.pause(5).await;
        for node in 0..2 {
            cluster.set_layouts(node, &[&next], next.version);
        }
    };
    let (put, ()) = cluster.sim.run(join(cluster.put(0, cluster.write(&key, "v", Consistency::One)), change));
    put.unwrap();
    assert!(cluster.stored_values(0, &key).is_empty());
    assert_eq!(cluster.stored_values(1, &key), ["v"]);
}

#[test]
fn write_with_a_client_timestamp_reads_nothing() {
    let cluster = cold(RequestTestCluster::new(2, 2));
    cluster.sim.run(cluster.put(0, latest_write(&cluster, Some(Micros(1))))).unwrap();
    assert_eq!([0, 1].map(|node| disk_reads(&cluster, node)), [0, 0]);
}

#[test]
fn write_is_not_acknowledged_unless_it_was_checked_against_the_stored_timestamp() {
    for node in [0, 1] {
        let cluster = cold(RequestTestCluster::new(2, 2));
        cluster.nodes[node].store.reads_overloaded.store(true, Ordering::SeqCst);
        let error = cluster.sim.run(cluster.put(0, latest_write(&cluster, None))).unwrap_err();
        let is_stored = cluster.nodes[node].store.peek(&key("k")).is_some();
        assert_eq!((error.applied == Some(WriteApplied::No), is_stored), (node == 0, node == 1));
    }
}
