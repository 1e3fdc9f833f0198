//! Tests of nodes that are not serving, and of tables that only one side knows.

use dunlin_peers::message::{
    Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse, ScanReplicaRequest,
};
use dunlin_peers::view::{View, ViewParts};
use dunlin_testcluster::{RequestTestCluster, host, key};
use dunlin_types::error::WriteApplied;
use dunlin_types::{Consistency, ErrorCode, NotReadyReason, ReplicaOutcome, Token, TokenRange};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Returns the addresses to which writes were forwarded, in order.
fn forwarded_to(cluster: &RequestTestCluster) -> Vec<std::net::SocketAddr> {
    let calls = cluster.net.calls.lock().unwrap();
    calls
        .iter()
        .filter(|(_, e)| matches!(e.request, ReplicaRequest::Coordinate(..)))
        .map(|(to, _)| *to)
        .collect()
}

#[test]
fn non_serving_replica_is_skipped_as_coordinator_but_stores_records() {
    let cluster = RequestTestCluster::new(4, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
    for node in [1, 2] {
        cluster.nodes[node].readiness.set_not_ready(NotReadyReason::Starting, "");
    }
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "v", Consistency::All)).await.unwrap();
        assert_eq!(forwarded_to(&cluster).last(), Some(&cluster.nodes[3].address));
        assert_eq!(
            (cluster.stored_values(1, &key), cluster.stored_values(2, &key)),
            (vec!["v".to_owned()], vec!["v".to_owned()])
        );
    });
}

#[test]
fn replica_known_not_to_serve_is_not_tried_first() {
    let cluster = RequestTestCluster::new(4, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
    let reported = [1, 2].map(|node| (host(node), NotReadyReason::Draining));
    let views = &cluster.nodes[0].views;
    let parts = ViewParts { not_serving: reported.into(), ..cluster.parts(0, &[]) };
    views.set(View::build(parts, Some(&views.load())));
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "v", Consistency::Quorum)).await.unwrap();
        assert_eq!(forwarded_to(&cluster), [cluster.nodes[3].address]);
    });
}

#[test]
fn error_lists_each_replicas_reason_if_none_is_serving() {
    let cluster = RequestTestCluster::new(4, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
    cluster.nodes[1].readiness.set_not_ready(NotReadyReason::Starting, "");
    cluster.nodes[2].readiness.set_not_ready(NotReadyReason::Draining, "");
    cluster.nodes[3].readiness.set_not_ready(NotReadyReason::Joining, "");
    cluster.sim.run(async {
        let error = cluster.put(0, cluster.write(&key, "v", Consistency::One)).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::NotReady, Some(WriteApplied::No)));
        for (name, reason) in [
            ("n1", NotReadyReason::Starting),
            ("n2", NotReadyReason::Draining),
            ("n3", NotReadyReason::Joining),
        ] {
            assert!(error.replicas.contains(&(name.into(), ReplicaOutcome::NotServing(reason))), "{error:?}");
        }
    });
}

#[test]
fn coordinator_that_sees_too_few_live_nodes_is_skipped() {
    let cluster = RequestTestCluster::new(4, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
    cluster.mark_down(1, &[2, 3]);
    cluster.mark_down(2, &[1, 3]);
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "v", Consistency::Quorum)).await.unwrap();
        assert_eq!(forwarded_to(&cluster).last(), Some(&cluster.nodes[3].address));
    });
}

#[test]
fn replica_fetches_an_unknown_table_before_responding() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.drop_table(1, &cluster.siblings);
    let (views, parts) = (cluster.nodes[1].views.clone(), cluster.parts(1, &[]));
    let learn = move || views.set(View::build(parts.clone(), Some(&views.load())));
    *cluster.nodes[1].peer_sync.publish_schema.lock().unwrap() = Some(Box::new(learn));
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key("k"), "v", Consistency::All)).await.unwrap();
        assert_eq!(cluster.stored_values(1, &key("k")), ["v"]);
        assert_eq!(*cluster.nodes[1].peer_sync.schema_exchanges.lock().unwrap(), [host(0)]);
    });
}

#[test]
fn write_to_a_dropped_table_fails_and_schemas_are_exchanged_once() {
    let cluster = RequestTestCluster::new(3, 3);
    let cluster = Arc::new(cluster);
    for node in [1, 2] {
        cluster.drop_table(node, &cluster.siblings);
        *cluster.nodes[node].peer_sync.publish_schema.lock().unwrap() = Some(Box::new(|| ()));
    }
    // The coordinator's schema exchanges fail, so it keeps its old schema; the replicas conclude that the
    // table was dropped.
    cluster.sim.run(async {
        let error =
            cluster.put(0, cluster.blind_write(&key("a"), "v", Consistency::Quorum)).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::WriteFailure, Some(WriteApplied::Maybe)));
        assert!(error.replicas.contains(&("n1".into(), ReplicaOutcome::UnknownTable)), "{error:?}");
        cluster.put(0, cluster.write(&key("b"), "v", Consistency::Quorum)).await.unwrap_err();
        assert_eq!(
            *cluster.nodes[1].peer_sync.schema_exchanges.lock().unwrap(),
            [host(0)],
            "one schema exchange per table"
        );
    });
    let weak_cluster = Arc::downgrade(&cluster);
    let learn = move || {
        let cluster = weak_cluster.upgrade().unwrap();
        cluster.drop_table(0, &cluster.siblings);
    };
    *cluster.nodes[0].peer_sync.publish_schema.lock().unwrap() = Some(Box::new(learn));
    cluster.sim.run(async {
        let error =
            cluster.put(0, cluster.blind_write(&key("c"), "v", Consistency::Quorum)).await.unwrap_err();
        // The write was stored in this node's replica of the dropped table, and may have been read there.
        assert_eq!((error.code, error.applied), (ErrorCode::Invalid, Some(WriteApplied::Maybe)));
        let error = cluster.get(0, cluster.read(&key("c"), Consistency::Quorum)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Invalid);
    });
}

#[test]
fn scan_is_abandoned_when_its_sender_times_out() {
    let cluster = RequestTestCluster::new(3, 3);
    let node = &cluster.nodes[1];
    node.store.scan_ms.store(60_000, Ordering::SeqCst);
    let replica = &node.handler;
    let range = ScanReplicaRequest {
        table: cluster.siblings.id,
        range: TokenRange::single(Token(0)),
        after: None,
        limit: 10,
        bytes: 1000,
    };
    let fence = cluster.nodes[0].views.load().fence;
    let envelope = Envelope { from: host(0), fence, request: ReplicaRequest::Scan(range) };
    cluster.sim.run(async {
        let response = replica.dispatch(envelope, Duration::from_millis(100)).await;
        assert_eq!(
            response,
            ReplicaResponse::Rejected(ReplicaRejection::Failed("the scan timed out".into()))
        );
        assert_eq!(node.core.runtime.mono().0, 100_000_000);
    });
}
