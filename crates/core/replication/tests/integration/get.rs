//! Read tests: digests, read repair, slow and corrupt replicas, and the session guarantee.

use dunlin_peers::message::{MergeReason, ReplicaReadKind, ReplicaRequest};
use dunlin_replication::coordinator::{GetRequest, PutRequest};
use dunlin_testcluster::{RequestTestCluster, context, key};
use dunlin_testkit::network::LinkState;
use dunlin_types::{Consistency, ErrorCode, ReplicaOutcome};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Writes a value that only node 0 stores.
async fn diverge(cluster: &RequestTestCluster, value: &str) {
    let down: Vec<usize> = (1..cluster.nodes.len()).collect();
    cluster.mark_down(0, &down);
    cluster.put(0, cluster.write(&key("k"), value, Consistency::One)).await.unwrap();
    cluster.mark_down(0, &[]);
}

#[test]
fn an_absent_key_is_absent_at_every_level() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        for level in [
            Consistency::One,
            Consistency::Two,
            Consistency::Three,
            Consistency::Quorum,
            Consistency::All,
            Consistency::LocalOne,
            Consistency::LocalQuorum,
            Consistency::EachQuorum,
        ] {
            assert_eq!(cluster.get(0, cluster.read(&key("k"), level)).await.unwrap(), None);
        }
        let error = cluster.get(0, cluster.read(&key("k"), Consistency::Any)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Invalid);
    });
}

#[test]
fn equal_replicas_cost_one_record_and_a_digest() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key("k"), "v", Consistency::All)).await.unwrap();
        cluster.net.calls.lock().unwrap().clear();
        assert_eq!(cluster.values(0, &key("k"), Consistency::Quorum).await, ["v"]);
    });
    let calls = cluster.net.calls.lock().unwrap();
    assert_eq!(calls.len(), 1);
    assert!(
        matches!(&calls[0].1.request, ReplicaRequest::Read(read) if read.wanted == ReplicaReadKind::Digest)
    );
}

#[test]
fn coordinator_that_is_a_replica_calls_only_the_others_that_it_needs() {
    let cluster = RequestTestCluster::new(12, 3);
    let (key, table) = (cluster.key_owned_by(7), &cluster.latest);
    let take_calls = || std::mem::take(&mut *cluster.net.calls.lock().unwrap()).len();
    cluster.sim.run(async {
        let write = PutRequest { table: Arc::clone(table), ..cluster.write(&key, "v", Consistency::Quorum) };
        cluster.put(7, write).await.unwrap();
        cluster.pause(10).await;
        assert_eq!(take_calls(), 2);
        for (level, calls) in [(Consistency::One, 0), (Consistency::Quorum, 1), (Consistency::All, 2)] {
            let read = GetRequest { table: Arc::clone(table), ..cluster.read(&key, level) };
            assert!(cluster.get(7, read).await.unwrap().is_some());
            assert_eq!(take_calls(), calls, "{level}");
        }
    });
}

#[test]
fn differing_replicas_are_merged_and_repaired_before_responding() {
    // A replica sends a small record in place of its digest.
    for new in ["new", &"new".repeat(1000)] {
        let cluster = RequestTestCluster::new(3, 3);
        cluster.sim.run(async {
            cluster.put(0, cluster.write(&key("k"), "old", Consistency::All)).await.unwrap();
            diverge(&cluster, new).await;
            assert_eq!(cluster.stored_values(1, &key("k")), ["old"]);
            assert_eq!(cluster.values(1, &key("k"), Consistency::All).await, [new]);
            for node in 0..3 {
                assert_eq!(cluster.stored_values(node, &key("k")), [new], "node {node}");
            }
        });
    }
}

#[test]
fn failed_read_repair_uses_another_replica_or_fails_the_read() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        diverge(&cluster, "new").await;
        // Node 1 serves reads but rejects writes, so node 2 must store the value to complete a quorum.
        cluster.nodes[1].store.read_only.store(true, Ordering::SeqCst);
        cluster.nodes[2].store.read_ms.store(10, Ordering::SeqCst);
        assert_eq!(cluster.values(0, &key("k"), Consistency::Quorum).await, ["new"]);
        assert_eq!(cluster.stored_values(2, &key("k")), ["new"]);
        assert!(cluster.stored_values(1, &key("k")).is_empty());
        cluster.put(0, cluster.write(&key("k"), "ignored", Consistency::One)).await.unwrap();
    });
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        diverge(&cluster, "new").await;
        cluster.nodes[1].store.read_only.store(true, Ordering::SeqCst);
        cluster.nodes[2].store.read_only.store(true, Ordering::SeqCst);
        let error = cluster.get(0, cluster.read(&key("k"), Consistency::Quorum)).await.unwrap_err();
        assert!(matches!(error.code, ErrorCode::ReadTimeout | ErrorCode::ReadFailure), "{error}");
    });
}

#[test]
fn level_one_reads_from_the_nearest_replica() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        diverge(&cluster, "new").await;
        assert_eq!(cluster.values(0, &key("k"), Consistency::One).await, ["new"]);
        assert!(cluster.values(1, &key("k"), Consistency::One).await.is_empty());
    });
}

#[test]
fn slow_corrupt_or_unreachable_replica_is_replaced_by_another() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key("k"), "v", Consistency::All)).await.unwrap();
        cluster.nodes[0].store.corrupt.store(true, Ordering::SeqCst);
        let start = cluster.sim.now_ms();
        assert_eq!(cluster.values(0, &key("k"), Consistency::Quorum).await, ["v"]);
        assert!(cluster.sim.now_ms() - start < 20, "a replica error triggers an immediate retry");
        let error = cluster.get(0, cluster.read(&key("k"), Consistency::All)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::ReadFailure);
        assert!(error.replicas.contains(&("n0".to_owned(), ReplicaOutcome::Corrupt)), "{error:?}");
        assert!(error.message.contains("being resynchronised or is corrupt on n0"), "{error}");
        cluster.nodes[0].store.corrupt.store(false, Ordering::SeqCst);
        for node in [1, 2] {
            cluster.link(node, LinkState::Slow(200));
            let start = cluster.sim.now_ms();
            assert_eq!(cluster.values(0, &key("k"), Consistency::Quorum).await, ["v"]);
            assert!(cluster.sim.now_ms() - start < 100, "a speculative retry goes to another replica");
            cluster.link(node, LinkState::Up);
        }
        cluster.link(1, LinkState::RequestLost);
        cluster.link(2, LinkState::RequestLost);
        let start = cluster.sim.now_ms();
        let error = cluster.get(0, cluster.read(&key("k"), Consistency::Quorum)).await.unwrap_err();
        assert_eq!((error.code, error.required, error.received), (ErrorCode::ReadTimeout, 2, 1));
        assert!(cluster.sim.now_ms() - start <= 501);
    });
}

#[test]
fn speculative_retry_asks_for_a_digest_if_the_record_has_arrived() {
    let cluster = RequestTestCluster::new(3, 3);
    let value = "v".repeat(5000);
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key("k"), &value, Consistency::All)).await.unwrap();
        cluster.net.calls.lock().unwrap().clear();
        cluster.link(1, LinkState::Slow(100));
        cluster.link(2, LinkState::Slow(100));
        assert_eq!(cluster.values(0, &key("k"), Consistency::Quorum).await, [&*value]);
    });
    let calls = cluster.net.calls.lock().unwrap();
    let wanted = calls.iter().filter_map(|(_, call)| match &call.request {
        ReplicaRequest::Read(read) => Some(read.wanted),
        _ => None,
    });
    assert_eq!(Vec::from_iter(wanted), [ReplicaReadKind::Digest; 2]);
}

#[test]
fn read_after_a_context_fetches_the_record_of_a_late_digest() {
    // One of them is queried first, and the other by the speculative retry.
    for (holder, other) in [(1, 2), (2, 1)] {
        let cluster = RequestTestCluster::new(3, 3);
        let [old, new] = ["old", "new"].map(|value| value.repeat(2000));
        cluster.sim.run(async {
            cluster.put(0, cluster.write(&key("k"), &old, Consistency::All)).await.unwrap();
            cluster.mark_down(holder, &[0, other]);
            let written = cluster.put(holder, cluster.write(&key("k"), &new, Consistency::One)).await;
            cluster.link(holder, LinkState::Slow(80));

            let after = Some(context(written.unwrap()));
            let found = cluster.get(0, GetRequest { after, ..cluster.read(&key("k"), Consistency::Quorum) });
            assert!(dunlin_testcluster::visible_values(found.await.unwrap()) == [&*new], "node {holder}");
        });
    }
}

#[test]
fn too_few_live_replicas_are_unavailable() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.mark_down(0, &[1, 2]);
    cluster.sim.run(async {
        let error = cluster.get(0, cluster.read(&key("k"), Consistency::Two)).await.unwrap_err();
        assert_eq!((error.code, error.applied, error.alive), (ErrorCode::Unavailable, None, 1));
        assert_eq!(cluster.get(0, cluster.read(&key("k"), Consistency::One)).await.unwrap(), None);
    });
}

#[test]
fn read_after_a_context_token_covers_it_or_fails_as_stale() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        cluster.mark_down(0, &[1, 2]);
        let token = context(cluster.put(0, cluster.write(&key("k"), "v", Consistency::One)).await.unwrap());
        let mut read = cluster.read(&key("k"), Consistency::One);
        read.after = Some(token);
        assert_eq!(dunlin_testcluster::visible_values(cluster.get(1, read.clone()).await.unwrap()), ["v"]);
        read.consistency = Consistency::Quorum;
        assert_eq!(dunlin_testcluster::visible_values(cluster.get(2, read.clone()).await.unwrap()), ["v"]);
        cluster.mark_down(0, &[1, 2]);
        let newer = context(cluster.put(0, cluster.write(&key("k"), "w", Consistency::One)).await.unwrap());
        cluster.link(0, LinkState::RequestLost);
        read.after = Some(newer);
        assert_eq!(cluster.get(1, read).await.unwrap_err().code, ErrorCode::Stale);
    });
}

#[test]
fn quorum_reads_are_monotonic_whichever_replica_has_the_value() {
    for holder in 0..3 {
        let cluster = RequestTestCluster::new(3, 3);
        cluster.sim.run(async {
            let down: Vec<usize> = (0..3).filter(|n| *n != holder).collect();
            cluster.mark_down(holder, &down);
            cluster.put(holder, cluster.write(&key("k"), "v", Consistency::One)).await.unwrap();
            cluster.mark_down(holder, &[]);
            let mut seen = false;
            for round in 0..9 {
                let now = !cluster.values(round % 3, &key("k"), Consistency::Quorum).await.is_empty();
                assert!(now || !seen, "holder {holder}, read {round}");
                seen |= now;
            }
        });
        let calls = cluster.net.calls.lock().unwrap();
        let repairs = calls
            .iter()
            .filter(
                |(_, e)| matches!(&e.request, ReplicaRequest::Merge(m) if m.reason == MergeReason::Repair),
            )
            .count();
        assert!(repairs <= 2, "{repairs}");
    }
}

#[test]
fn unresponsive_replica_delays_few_reads_and_causes_no_timeout() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        for n in 0..200 {
            cluster.put(0, cluster.write(&key(&format!("k{n}")), "v", Consistency::All)).await.unwrap();
        }
        // Node 1 stops responding, and has not been marked down yet.
        cluster.link(1, LinkState::RequestLost);
        let mut slow = 0;
        for n in 0..200 {
            let began = cluster.sim.now_ms();
            assert_eq!(
                cluster.values(0, &key(&format!("k{n}")), Consistency::Quorum).await,
                ["v"],
                "read {n}"
            );
            let took = cluster.sim.now_ms() - began;
            assert!(took <= 500, "read {n} took {took} ms");
            slow += u32::from(took >= 50);
        }
        assert!(slow <= 5, "{slow} of 200 reads waited for the unresponsive replica");
    });
}

/// The dead replica's latency was measured on reads, and the other replica's on slower, fsynced writes.
#[test]
fn dead_replica_with_the_lowest_latency_is_soon_deprioritized() {
    let cluster = RequestTestCluster::new(3, 3);
    let view = cluster.nodes[0].core.views.load();
    let latency = |node: usize| &view.peers[&cluster.nodes[node].host].health.latency;
    cluster.sim.run(async {
        for _ in 0..200 {
            cluster.values(0, &key("k"), Consistency::Quorum).await;
        }
        cluster.link(1, LinkState::RequestLost);
        let mut slowest = 0;
        for _ in 0..100 {
            for _ in 0..20 {
                latency(2).observe(std::time::Duration::from_millis(80));
            }
            let began = cluster.sim.now_ms();
            cluster.values(0, &key("k"), Consistency::Quorum).await;
            slowest = slowest.max(cluster.sim.now_ms() - began);
        }
        assert!(
            slowest < 100,
            "a read waited {slowest} ms: reads to the dead replica exhausted the speculation budget"
        );
    });
}
