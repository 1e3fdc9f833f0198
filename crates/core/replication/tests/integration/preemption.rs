//! Tests in which another worker changes the node's state between a request's check and its access to the
//! store.

use crate::hints::{start_delivery, wait_delivered};
use crate::scan::scan_all;
use dunlin_peers::message::hints::Hint;
use dunlin_peers::message::{
    Envelope, MergeReason, MergeRequest, ReadRequest, ReplicaReadKind, ReplicaRejection, ReplicaRequest,
    ReplicaResponse,
};
use dunlin_ranges::RangeEvent;
use dunlin_ranges::purge::{ExchangeId, ExchangeRole, OwnedVnode};
use dunlin_replication::coordinator::PutRequest;
use dunlin_ring::{Layout, LayoutStamp};
use dunlin_testcluster::{RequestTestCluster, host, key, member, text_table};
use dunlin_testkit::network::LinkState;
use dunlin_testkit::time::steady;
use dunlin_types::record::LwwRecord;
use dunlin_types::schema::Replication;
use dunlin_types::{
    Consistency, Durability, Key, KeyAddress, Micros, Record, RecordBytes, RecordValue, TableId, TokenRange,
};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A cluster of three members that a fourth joins, and a key that node `loser` loses to it.
struct Join {
    cluster: Arc<RequestTestCluster>,
    next: Arc<Layout>,
    key: Key,
    loser: usize,
}

impl Join {
    fn new() -> Join {
        let cluster = Arc::new(RequestTestCluster::with_joiners(3, 4, 3));
        let next = Arc::new(cluster.layout.next(3, (0..4).map(member).collect(), Vec::new()));
        let key = cluster.key_at(&next, 3, &[3]);
        let owners = next.replicas(next.token(&text_table(), &key), &Replication::Simple(3));
        let loser = (0..3).find(|node| !owners.contains(&host(*node))).unwrap();
        Join { cluster, next, key, loser }
    }

    /// Completes the join on the losing node when a request next reaches `point`.
    fn complete_at(&self, point: &'static str) {
        let (cluster, next, loser) = (self.cluster.clone(), self.next.clone(), self.loser);
        self.cluster.sim.preempt_at(point, move || cluster.set_layouts(loser, &[&next], 3));
    }

    /// Stores the key on its new owners only, as after the losing node's cleanup.
    async fn write_to_new_owners(&self) {
        let cluster = &self.cluster;
        let others = (0..4).filter(|node| *node != self.loser);
        for node in others {
            cluster.set_layouts(node, &[&self.next], 3);
        }
        cluster.put(3, cluster.write(&self.key, "v", Consistency::All)).await.unwrap();
    }

    /// Asserts that the losing node rejects `request` if the join completes at `point`.
    fn assert_rejected_after(&self, point: &'static str, request: ReplicaRequest) {
        let node = &self.cluster.nodes[self.loser];
        let envelope = Envelope { from: host((self.loser + 1) % 3), fence: node.views.load().fence, request };
        let replica = &node.handler;
        self.complete_at(point);
        let response = self.cluster.sim.run(replica.dispatch(envelope, Duration::from_secs(1)));
        let stale = ReplicaRejection::StaleLayout(LayoutStamp::of(&self.next));
        assert_eq!(response, ReplicaResponse::Rejected(stale));
    }

    fn address(&self) -> KeyAddress {
        let token = self.next.token(&text_table(), &self.key);
        KeyAddress { table: self.cluster.latest.id, token, key: self.key.clone() }
    }

    fn record(&self) -> Record {
        let value = RecordValue { written: self.cluster.wall(), expires: None, data: Some("v".into()) };
        Record::Latest(LwwRecord::new(host(0), value))
    }
}

#[test]
fn a_replica_does_not_acknowledge_a_write_applied_after_the_layout_changed() {
    let join = Join::new();
    let request = ReplicaRequest::Merge(MergeRequest {
        at: join.address(),
        record: RecordBytes::from_record(&join.record()),
        made: join.cluster.wall(),
        durability: Durability::Synced,
        reason: MergeReason::Write,
        idempotent: None,
    });
    join.assert_rejected_after("local_merge", request);
    let unowned = &join.cluster.nodes[join.loser].core.node.observer;
    assert_eq!(
        unowned.take_unowned_writes(),
        [join.cluster.latest.id].into(),
        "the record must be cleaned up"
    );
    assert!(unowned.take_unowned_writes().is_empty());
}

#[test]
fn a_coordinator_sends_a_write_that_it_applied_late_to_the_new_owners() {
    let join = Join::new();
    let (cluster, write) = (&join.cluster, join.cluster.write(&join.key, "v", Consistency::One));
    join.complete_at("local_merge");
    cluster.sim.run(async {
        cluster.put(join.loser, PutRequest { table: cluster.latest.clone(), ..write }).await.unwrap();
        cluster.pause(100).await;
    });
    assert_eq!(cluster.stored_values(3, &join.key), ["v"]);
}

#[test]
fn a_write_under_a_layout_that_arrives_later_is_not_cleaned_up() {
    let join = Join::new();
    let (cluster, unowned) = (&join.cluster, &join.cluster.nodes[3].core.node.observer);
    for node in 0..3 {
        cluster.set_layouts(node, &[&cluster.layout, &join.next], 2);
    }
    cluster.sim.run(cluster.put(0, cluster.blind_write(&join.key, "v", Consistency::All))).unwrap();
    assert!(cluster.nodes[3].core.views.is_behind(), "cleanup waits for the layout");
    cluster.set_layouts(3, &[&cluster.layout, &join.next], 2);
    assert!(unowned.take_unowned_writes().is_empty());
}

#[test]
fn a_hint_that_reached_only_a_former_owner_is_kept() {
    let join = Join::new();
    let (cluster, hints) = (&join.cluster, &join.cluster.nodes[join.loser].hints);
    for node in 0..4 {
        cluster.link(node, LinkState::RequestLost);
    }
    // The target is no member, so the hint goes to the owners, of which only this node is reachable.
    assert!(hints.add(
        host(9),
        Hint {
            created: cluster.wall(),
            marks: Default::default(),
            at: join.address(),
            record: join.record(),
            is_counted: false
        }
    ));
    join.complete_at("local_merge");
    start_delivery(cluster, join.loser);
    assert!(!cluster.sim.run(wait_delivered(&cluster.nodes[join.loser], None, Duration::from_secs(30))));
    assert_eq!((cluster.stored_values(join.loser, &join.key), hints.count()), (vec!["v".to_owned()], 1));
}

#[test]
fn a_read_of_a_range_that_was_just_given_away_is_repeated() {
    let join = Join::new();
    join.cluster.sim.run(async {
        join.write_to_new_owners().await;
        join.complete_at("local_read");
        assert_eq!(join.cluster.values(join.loser, &join.key, Consistency::One).await, ["v"]);
    });
}

#[test]
fn a_replica_rejects_a_read_of_a_range_that_it_has_just_given_away() {
    let join = Join::new();
    let request = ReplicaRequest::Read(ReadRequest {
        at: join.address(),
        wanted: ReplicaReadKind::Record,
        slice: None,
    });
    join.assert_rejected_after("local_read", request);
}

#[test]
fn a_scan_of_a_range_that_was_just_given_away_is_repeated() {
    let join = Join::new();
    join.cluster.sim.run(join.write_to_new_owners());
    join.complete_at("local_scan");
    let keys = join.cluster.sim.run(scan_all(&join.cluster, join.loser, Consistency::One, 10));
    assert_eq!(keys, [join.key]);
}

#[test]
fn a_replica_that_loses_data_during_a_read_does_not_count() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        cluster.mark_down(1, &[0]);
        cluster.put(1, cluster.write(&key("k"), "v", Consistency::Quorum)).await.unwrap();
        let store = cluster.nodes[0].store.clone();
        cluster.sim.preempt_at("local_read", move || store.needs_resync.store(true, Ordering::SeqCst));
        assert_eq!(cluster.values(0, &key("k"), Consistency::One).await, ["v"]);
    });
}

#[test]
fn a_merge_that_was_delayed_past_a_purge_is_rejected() {
    let join = Join::new();
    let (cluster, node) = (&join.cluster, &join.cluster.nodes[join.loser]);
    let record = RecordBytes::from_record(&join.record());
    let delayed = MergeRequest {
        reason: MergeReason::Restore,
        ..MergeRequest::repair(join.address(), record, cluster.wall())
    };
    cluster.sim.run(cluster.pause(1000));
    let purged = RangeEvent::HorizonInherited(TokenRange::ALL, cluster.wall());
    node.core.node.ranges.apply(cluster.latest.id, purged);
    let send = |merge| {
        let envelope =
            Envelope { from: host(0), fence: node.views.load().fence, request: ReplicaRequest::Merge(merge) };
        cluster.sim.run(node.handler.dispatch(envelope, Duration::from_secs(1)))
    };
    assert_eq!(send(delayed.clone()), ReplicaResponse::Rejected(ReplicaRejection::outdated_record()));
    let fresh = MergeRequest { made: cluster.wall(), ..delayed };
    assert_eq!(send(fresh), ReplicaResponse::Merged { superseded_by: None });
}

#[test]
fn a_coordinator_that_becomes_an_owner_rejects_its_own_write_if_that_was_delayed_past_a_purge() {
    for is_purged in [false, true] {
        let join = Join::new();
        let (cluster, table) = (&join.cluster, &join.cluster.latest);
        let adopt_layout = |node| cluster.set_layouts(node, &[&cluster.layout, &join.next], 2);
        // The old owners reject the first round, and the write waits for the new layout.
        (0..3).for_each(adopt_layout);
        let write = PutRequest { table: table.clone(), ..cluster.write(&join.key, "v", Consistency::One) };
        let become_owner = async {
            cluster.pause(100).await;
            if is_purged {
                let purged = RangeEvent::HorizonInherited(TokenRange::ALL, cluster.wall());
                for node in &cluster.nodes {
                    node.core.node.ranges.apply(table.id, purged);
                }
            }
            adopt_layout(3);
        };
        let (written, ()) = cluster.sim.run(futures::future::join(cluster.put(3, write), become_owner));
        assert_eq!(
            (written.is_err(), cluster.stored_values(3, &join.key).is_empty()),
            (is_purged, is_purged)
        );
    }
}

/// The purge margin, which passes between the proof of a purge and the purge.
const MARGIN_MS: u64 = 240_000;

/// Lets `node` purge the tombstones before `limit`.
fn purge(cluster: &RequestTestCluster, node: usize, table: TableId, limit: Micros) {
    let (ranges, peer) = (&cluster.nodes[node].core.node.ranges, host((node + 1) % 3));
    let exchange = ExchangeId { peer, side: ExchangeRole::Initiator, number: 1 };
    ranges.apply(table, RangeEvent::ExchangeStarted(TokenRange::ALL, exchange, limit));
    ranges.apply(table, RangeEvent::ExchangeEnded(TokenRange::ALL, exchange));
    let vnode = OwnedVnode { range: TokenRange::ALL, peers: [peer].into() };
    ranges.apply(table, RangeEvent::PurgeAllowed(&[(&vnode, steady(limit))]));
}

#[test]
fn a_repair_that_was_read_before_the_proof_of_a_purge_is_rejected() {
    let join = Join::new();
    let (cluster, node) = (&join.cluster, &join.cluster.nodes[join.loser]);
    let record = RecordBytes::from_record(&join.record());
    cluster.sim.run(cluster.pause(1000));
    // The value and its tombstone precede the limit. The read of a replica that lacks the tombstone follows it.
    let limit = cluster.wall();
    cluster.sim.run(cluster.pause(1000));
    let delayed = MergeRequest::repair(join.address(), record, cluster.wall());
    cluster.sim.run(cluster.pause(MARGIN_MS));
    purge(cluster, join.loser, cluster.latest.id, limit);
    let send = |merge| {
        let envelope =
            Envelope { from: host(0), fence: node.views.load().fence, request: ReplicaRequest::Merge(merge) };
        cluster.sim.run(node.handler.dispatch(envelope, Duration::from_secs(1)))
    };
    assert_eq!(send(delayed.clone()), ReplicaResponse::Rejected(ReplicaRejection::StaleCopy));
    let fresh = MergeRequest { made: cluster.wall(), ..delayed };
    assert_eq!(send(fresh), ReplicaResponse::Merged { superseded_by: None });
}

#[test]
fn a_read_whose_repair_arrives_after_a_purge_is_repeated() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        cluster.mark_down(1, &[0]);
        cluster.put(1, cluster.write(&key("k"), "v", Consistency::Quorum)).await.unwrap();
        cluster.pause(1000).await;
        // The margin passes while the read waits for the other replicas.
        for node in 1..3 {
            cluster.link(node, LinkState::Slow(MARGIN_MS));
        }
        let now = cluster.wall();
        purge(&cluster, 0, cluster.siblings.id, now);
        let mut read = cluster.read(&key("k"), Consistency::All);
        read.timeout = Duration::from_millis(4 * MARGIN_MS);
        let heal = async {
            cluster.pause(1).await;
            for node in 1..3 {
                cluster.link(node, LinkState::Up);
            }
        };
        futures::future::join(cluster.get(0, read), heal).await.0.unwrap();
        assert!(cluster.wall().0 - now.0 >= MARGIN_MS * 1000);
        assert_eq!(cluster.stored_values(0, &key("k")), ["v"]);
    });
}

#[test]
fn a_write_that_a_replica_rejects_as_a_stale_copy_fails_at_once() {
    let join = Join::new();
    let (cluster, record) = (&join.cluster, join.record());
    cluster.sim.run(async {
        cluster.pause(1000).await;
        // The margin passes while the write is on its way.
        cluster.link(1, LinkState::Slow(MARGIN_MS));
        let (node, now) = (&cluster.nodes[0], cluster.wall());
        purge(cluster, 1, cluster.latest.id, now);
        let deadline = node.core.runtime.mono().after(Duration::from_millis(4 * MARGIN_MS));
        let write = (&join.key, &record);
        let committed = node.coordinator.commit_decided(&cluster.latest, write, Consistency::All, deadline);
        assert!(committed.await.is_err());
        assert!(cluster.wall().0 - now.0 < 3 * MARGIN_MS * 1000, "it did not wait for its deadline");
    });
}
