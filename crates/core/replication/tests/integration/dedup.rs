//! Deduplication tests: a write retried with the same request id is applied once, whichever node coordinates
//! the retry.

use dunlin_peers::message::ReplicaRequest;
use dunlin_peers::store::ReplicaStore;
use dunlin_replication::coordinator::PutRequest;
use dunlin_testcluster::{EditWrite, RequestTestCluster, context, insert, key, text_table};
use dunlin_testkit::network::LinkState;
use dunlin_types::error::WriteApplied;
use dunlin_types::record::LwwRecord;
use dunlin_types::{Consistency, Context, Durability, KeyRef, Micros, Record, RecordBytes, RecordValue};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const ID: [u8; 16] = [9; 16];

fn idempotent_write(cluster: &RequestTestCluster, value: &str) -> PutRequest {
    let mut write = cluster.write(&key("k"), value, Consistency::Quorum);
    write.change().context = Some(Context::default());
    write.request_id = Some(ID);
    write
}

/// Lets only node 1 store the writes of node 0, which never learns of that. Until `set_rule` is called again.
fn store_only_on_node_1(cluster: &RequestTestCluster) {
    let stores = cluster.nodes[1].address;
    cluster.net.set_rule(move |to, envelope| {
        let link = if to == stores { LinkState::ResponseLost } else { LinkState::RequestLost };
        matches!(envelope.request, ReplicaRequest::Offer(_)).then_some(link)
    });
}

fn dots(cluster: &RequestTestCluster) -> u64 {
    cluster.nodes.iter().map(|node| node.core.node.dots.load(Ordering::SeqCst)).sum()
}

#[test]
fn every_replica_that_received_the_write_detects_the_retry() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let first = context(cluster.put(0, idempotent_write(&cluster, "a")).await.unwrap());
        cluster.pause(20).await;
        for node in 0..3 {
            let again = context(cluster.put(node, idempotent_write(&cluster, "a")).await.unwrap());
            assert_eq!(again, first, "repeated at {node}");
        }
        assert_eq!(dots(&cluster), 1);
    });
}

#[test]
fn context_of_a_retry_does_not_cover_a_later_write() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        cluster.put(0, idempotent_write(&cluster, "a")).await.unwrap();
        cluster.put(1, cluster.write(&key("k"), "b", Consistency::All)).await.unwrap();
        let mut next = cluster.write(&key("k"), "c", Consistency::All);
        next.change().context = Some(context(cluster.put(0, idempotent_write(&cluster, "a")).await.unwrap()));
        cluster.put(0, next).await.unwrap();
        assert_eq!(cluster.values(2, &key("k"), Consistency::All).await, ["b", "c"]);
    });
}

/// Regression: a write retried through another replica was applied twice.
#[test]
fn replica_that_missed_the_write_finds_it_on_other_replicas() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        store_only_on_node_1(&cluster);
        let failed = cluster.put(0, idempotent_write(&cluster, "a")).await.unwrap_err();
        assert_eq!(failed.applied, Some(WriteApplied::Maybe));
        cluster.net.set_rule(|_, _| None);
        // Another client overwrites the value; the retry arrives later, at another node.
        let seen =
            cluster.get(1, cluster.read(&key("k"), Consistency::All)).await.unwrap().unwrap().context();
        let mut over = cluster.write(&key("k"), "b", Consistency::All);
        over.change().context = Some(seen);
        cluster.put(2, over).await.unwrap();
        cluster.put(2, idempotent_write(&cluster, "a")).await.unwrap();
        assert_eq!(cluster.values(2, &key("k"), Consistency::All).await, ["b"]);
        assert_eq!(dots(&cluster), 2);
    });
}

/// Regression: a node that was cut off stored the write alone, and it returned after its retry had been overwritten.
#[test]
fn write_whose_lookup_misses_the_level_is_not_applied() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        cluster.link(1, LinkState::RequestLost);
        cluster.link(2, LinkState::RequestLost);
        let failed = cluster.put(0, idempotent_write(&cluster, "a")).await.unwrap_err();
        assert_eq!(failed.applied, Some(WriteApplied::No));
        cluster.link(0, LinkState::RequestLost);
        cluster.link(1, LinkState::Up);
        cluster.link(2, LinkState::Up);
        cluster.put(1, idempotent_write(&cluster, "a")).await.unwrap();
        cluster.put(1, cluster.write(&key("k"), "b", Consistency::Quorum)).await.unwrap();
        assert_eq!(cluster.values(1, &key("k"), Consistency::Quorum).await, ["b"]);
        cluster.link(0, LinkState::Up);
        assert_eq!(cluster.values(1, &key("k"), Consistency::All).await, ["b"]);
    });
}

#[test]
fn retry_replicates_the_write_to_its_consistency_level() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        store_only_on_node_1(&cluster);
        cluster.put(0, idempotent_write(&cluster, "a")).await.unwrap_err();
        cluster.net.set_rule(|_, _| None);
        cluster.put(1, idempotent_write(&cluster, "a")).await.unwrap();
        let holders = (0..3).filter(|node| cluster.stored_values(*node, &key("k")) == ["a"]).count();
        assert!(holders >= 2, "only {holders} replicas store the write");
        assert_eq!(dots(&cluster), 1);
    });
}

#[test]
fn retry_does_not_overwrite_a_later_write() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let mut first = idempotent_write(&cluster, "a");
        first.table = Arc::clone(&cluster.latest);
        first.change().context = None;
        cluster.put(0, first.clone()).await.unwrap();
        cluster.pause(20).await;
        let mut second = first.clone();
        (second.request_id, second.change().kind) = (None, insert("b".into()));
        cluster.put(1, second).await.unwrap();
        for node in 0..3 {
            cluster.put(node, first.clone()).await.unwrap();
            let mut read = cluster.read(&key("k"), Consistency::All);
            read.table = Arc::clone(&cluster.latest);
            assert_eq!(
                dunlin_testcluster::visible_values(cluster.get(2, read).await.unwrap()),
                ["b"],
                "repeated at {node}"
            );
        }
    });
}

/// A quorum stores a value timestamped by a clock an hour ahead, and the first attempt times out before they
/// respond.
///
/// Regression: a retried write was acknowledged with a timestamp before that of an earlier deletion.
#[test]
fn retry_supersedes_writes_acknowledged_before_the_first_attempt() {
    for (holders, first, second) in
        [(&[0, 1, 2][..], 3, 3), (&[1, 2], 3, 3), (&[1, 2], 0, 0), (&[1, 2], 0, 1)]
    {
        let cluster = RequestTestCluster::new(4, 3);
        let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
        let token = cluster.layout.token(&text_table(), &key);
        let mut write = cluster.write(&key, "next", Consistency::Quorum);
        (write.table, write.request_id) = (Arc::clone(&cluster.latest), Some(ID));
        cluster.sim.run(async {
            let written = Micros(cluster.wall().0 + 3_600_000_000);
            let value = RecordValue { written, expires: None, data: Some("ahead".into()) };
            let record =
                RecordBytes::from_record(&Record::Latest(LwwRecord::new(cluster.nodes[3].host, value)));
            for holder in holders {
                let store = &cluster.nodes[*holder].store;
                store
                    .merge(
                        KeyRef::new(cluster.latest.id, token, &key),
                        &record.checked().unwrap(),
                        Durability::Synced,
                    )
                    .await
                    .unwrap();
            }
            cluster.net.set_rule(|_, envelope| {
                matches!(envelope.request, ReplicaRequest::Offer(_)).then_some(LinkState::ResponseLost)
            });
            let short_timeout = PutRequest { timeout: Duration::from_millis(100), ..write.clone() };
            assert_eq!(
                cluster.put(first, short_timeout).await.unwrap_err().applied,
                Some(WriteApplied::Maybe)
            );
            cluster.net.set_rule(|_, _| None);
            cluster.pause(1000).await;
            cluster.put(second, write.clone()).await.unwrap();
            let mut read = cluster.read(&key, Consistency::All);
            read.table = Arc::clone(&cluster.latest);
            let shown = dunlin_testcluster::visible_values(cluster.get(3, read).await.unwrap());
            assert_eq!(shown, ["next"], "stored on {holders:?}, attempts sent to {first} and {second}");
        });
    }
}

#[test]
fn request_id_is_scoped_to_its_key() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        cluster.put(0, idempotent_write(&cluster, "a")).await.unwrap();
        let mut other = idempotent_write(&cluster, "b");
        other.mutation.partition = key("other");
        cluster.put(1, other).await.unwrap();
        assert_eq!(cluster.values(2, &key("other"), Consistency::All).await, ["b"]);
        assert_eq!(dots(&cluster), 2);
    });
}

#[test]
fn write_rejected_by_the_local_store_is_applied_on_retry() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let mut old = cluster.write(&key("k"), "old", Consistency::All);
        old.table = Arc::clone(&cluster.latest);
        cluster.put(1, old).await.unwrap();
        cluster.nodes[0].store.full.store(true, Ordering::SeqCst);
        cluster.net.set_rule(|_, envelope| {
            matches!(envelope.request, ReplicaRequest::Offer(_)).then_some(LinkState::RequestLost)
        });
        let mut write = idempotent_write(&cluster, "new");
        write.table = Arc::clone(&cluster.latest);
        write.change().context = None;
        let failed = cluster.put(0, write.clone()).await.unwrap_err();
        assert_eq!(failed.applied, Some(WriteApplied::Maybe));
        cluster.nodes[0].store.full.store(false, Ordering::SeqCst);
        cluster.net.set_rule(|_, _| None);
        cluster.put(0, write).await.unwrap();
        let mut read = cluster.read(&key("k"), Consistency::All);
        read.table = Arc::clone(&cluster.latest);
        assert_eq!(dunlin_testcluster::visible_values(cluster.get(2, read).await.unwrap()), ["new"]);
    });
}

#[test]
fn retry_of_an_applied_write_succeeds_on_a_coordinator_with_a_full_disk() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let mut write = cluster.write(&key("k"), "v", Consistency::All);
        (write.table, write.request_id) = (Arc::clone(&cluster.latest), Some(ID));
        cluster.put(0, write.clone()).await.unwrap();
        cluster.nodes[0].store.full.store(true, Ordering::SeqCst);
        cluster.put(0, write).await.unwrap();
    });
}

#[test]
fn retry_at_any_applies_a_write_that_was_rejected() {
    let cluster = RequestTestCluster::new(1, 1);
    let overloaded = &cluster.nodes[0].store.overloaded;
    cluster.sim.run(async {
        let mut write = cluster.write(&key("k"), "v", Consistency::One);
        (write.table, write.request_id) = (Arc::clone(&cluster.latest), Some(ID));
        overloaded.store(true, Ordering::SeqCst);
        cluster.put(0, write.clone()).await.unwrap_err();
        overloaded.store(false, Ordering::SeqCst);
        cluster.put(0, PutRequest { consistency: Consistency::Any, ..write }).await.unwrap();
    });
    assert_eq!(cluster.nodes[0].store.contents(cluster.latest.id).len(), 1);
}

#[test]
fn hint_only_write_is_deduplicated_on_the_node_storing_the_hints() {
    let cluster = RequestTestCluster::new(4, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
    cluster.mark_down(0, &[1, 2, 3]);
    for table in [&cluster.siblings, &cluster.latest] {
        let before = cluster.nodes[0].hints.count();
        cluster.sim.run(async {
            let mut write = idempotent_write(&cluster, "a");
            (write.mutation.partition, write.table, write.consistency) =
                (key.clone(), Arc::clone(table), Consistency::Any);
            if table.id == cluster.latest.id {
                write.change().context = None;
            }
            let first = cluster.put(0, write.clone()).await.unwrap();
            assert_eq!(cluster.put(0, write).await.unwrap(), first, "the retry has the same dot");
        });
        assert_eq!(cluster.nodes[0].hints.count() - before, 3);
    }
}
