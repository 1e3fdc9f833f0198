//! Closing an ended incarnation must not supersede a write that reached another replica late.

use crate::counted_hints::report;
use crate::hints::start_delivery;
use dunlin_peers::message::hints::Hint;
use dunlin_peers::store::ReplicaStore;
use dunlin_peers::view::View;
use dunlin_ranges::RangeEvent;
use dunlin_ranges::purge::{ExchangeId, ExchangeRole};
use dunlin_testcluster::{RequestTestCluster, host, key, member, text_table};
use dunlin_types::Consistency::{All, One};
use dunlin_types::schema::Schema;
use dunlin_types::{Durability, Generation, Key, KeyAddress, RecordBytes, TableDef};
use std::sync::Arc;

/// A time that exceeds the purge margin, in milliseconds.
pub const BEYOND_MARGIN_MS: u64 = 300_000;

fn address(cluster: &RequestTestCluster, key: &Key) -> KeyAddress {
    KeyAddress {
        table: cluster.siblings.id,
        token: cluster.layout.token(&text_table(), key),
        key: key.clone(),
    }
}

/// Tells node 0 that it has just repaired the vnode of `key` with `peers`.
pub fn mark_repaired(cluster: &RequestTestCluster, key: &Key, peers: &[usize]) {
    let core = &cluster.nodes[0].core;
    let KeyAddress { table, token, .. } = address(cluster, key);
    let range = cluster.layout.range_of(cluster.layout.vnode_of(token));
    for peer in peers {
        let exchange = ExchangeId { peer: host(*peer), side: ExchangeRole::Initiator, number: 1 };
        core.node
            .ranges
            .apply(table, RangeEvent::ExchangeStarted(range, exchange, core.node.clock.tick(cluster.wall())));
        core.node.ranges.apply(table, RangeEvent::ExchangeEnded(range, exchange));
    }
}

pub fn set_grace(cluster: &mut RequestTestCluster, gc_grace_s: u32) {
    let mut schema = Schema::clone(&cluster.schema);
    let table = TableDef { gc_grace_s, ..TableDef::clone(&cluster.siblings) };
    schema.set_table("ks", "t1", (cluster.wall(), host(0)), Some(table));
    cluster.schema = Arc::new(schema);
    for (index, node) in cluster.nodes.iter().enumerate() {
        node.views.set(View::build(cluster.parts(index, &[]), None));
    }
}

/// Returns three replicas of `k`, which have the value `new`. Node 0 has just restarted. The value `late`, which it wrote
/// before, exists only in a hint for node 1, which node 2 does not deliver yet.
fn restarted_with_hint(gc_grace_s: u32) -> RequestTestCluster {
    restart_with_hint(RequestTestCluster::new(3, 3), gc_grace_s)
}

/// Like [`restarted_with_hint`], in a given cluster. The hint is counted if its keyspace is sloppy.
fn restart_with_hint(mut cluster: RequestTestCluster, gc_grace_s: u32) -> RequestTestCluster {
    let is_counted = cluster.schema.keyspace("ks").unwrap().sloppy_quorum;
    set_grace(&mut cluster, gc_grace_s);
    let key = key("k");
    let at = address(&cluster, &key);

    // The first incarnation gets a version vector entry, but keeps no value that would prevent its closing.
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "old", All)).await.unwrap();
        cluster.put(1, cluster.write(&key, "new", All)).await.unwrap();
        cluster.mark_down(0, &[1, 2]);
        cluster.put(0, cluster.blind_write(&key, "late", One)).await.unwrap();
    });
    let record = cluster.nodes[0].store.peek(&key).unwrap();
    assert!(cluster.nodes[2].hints.add(
        host(1),
        Hint { created: cluster.wall(), marks: Default::default(), at: at.clone(), record, is_counted }
    ));

    cluster.nodes[0] = cluster.make_incarnation(0, Generation(cluster.wall().0 / 1_000_000 + 1));
    let common = RecordBytes::from_record(&cluster.nodes[1].store.peek(&key).unwrap());
    cluster.sim.run(async {
        cluster.nodes[0]
            .store
            .merge(at.borrowed(), &common.checked().unwrap(), Durability::Synced)
            .await
            .unwrap();
    });
    cluster
}

/// Lets the purge margin pass, and then has node 0 write beside the values of `k`.
fn write_later(cluster: &RequestTestCluster) {
    cluster.sim.run(async {
        cluster.pause(BEYOND_MARGIN_MS).await;
        cluster.put(0, cluster.blind_write(&key("k"), "other", One)).await.unwrap();
        cluster.pause(100).await;
    });
}

fn deliver_hint(cluster: &RequestTestCluster) {
    cluster.sim.run(async {
        start_delivery(cluster, 2);
        cluster.pause(1000).await;
    });
    assert_has_late_value(cluster, 1);
}

#[track_caller]
fn assert_has_late_value(cluster: &RequestTestCluster, node: usize) {
    assert_eq!(cluster.stored_values(node, &key("k")), ["late", "new", "other"]);
}

#[test]
fn repair_from_before_the_hints_expired_closes_nothing() {
    let cluster = restarted_with_hint(400);
    write_later(&cluster);
    mark_repaired(&cluster, &key("k"), &[1, 2]);
    deliver_hint(&cluster);

    for _ in 0..3 {
        write_later(&cluster);
    }
    assert_has_late_value(&cluster, 1);
}

#[test]
fn repair_under_a_longer_grace_period_closes_nothing() {
    // The hint is too old at first, but has not been dropped when the grace period is raised.
    let mut cluster = restarted_with_hint(0);
    write_later(&cluster);
    set_grace(&mut cluster, 3600);
    write_later(&cluster);
    mark_repaired(&cluster, &key("k"), &[1, 2]);
    deliver_hint(&cluster);

    set_grace(&mut cluster, 0);
    write_later(&cluster);
    assert_has_late_value(&cluster, 1);
}

#[test]
fn repair_from_before_an_owner_left_closes_nothing() {
    let cluster = restarted_with_hint(400);
    write_later(&cluster);
    deliver_hint(&cluster);
    for _ in 0..3 {
        write_later(&cluster);
    }
    mark_repaired(&cluster, &key("k"), &[2]);

    // Node 1 hands the value to node 2, and leaves.
    let record = RecordBytes::from_record(&cluster.nodes[1].store.peek(&key("k")).unwrap());
    let at = address(&cluster, &key("k"));
    cluster.sim.run(async {
        cluster.nodes[2]
            .store
            .merge(at.borrowed(), &record.checked().unwrap(), Durability::Synced)
            .await
            .unwrap();
    });
    let next = Arc::new(cluster.layout.next(3, vec![member(0), member(2)], Vec::new()));
    for node in [0, 2] {
        cluster.set_layouts(node, &[&next], next.version);
    }

    write_later(&cluster);
    assert_has_late_value(&cluster, 2);
}

#[test]
fn repair_from_before_a_counted_hint_was_delivered_closes_nothing() {
    let cluster = restart_with_hint(RequestTestCluster::sloppy(3, 3), 0);
    for _ in 0..3 {
        write_later(&cluster);
        mark_repaired(&cluster, &key("k"), &[1, 2]);
    }
    deliver_hint(&cluster);

    report(&cluster, 0, cluster.wall());
    write_later(&cluster);
    assert_has_late_value(&cluster, 1);
}
