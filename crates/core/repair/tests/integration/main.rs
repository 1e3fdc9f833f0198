//! Integration tests of repair and range transfer between complete replicas.

#![allow(clippy::unwrap_used)] // Test helper functions may unwrap too.

mod baselines;
mod cleanup;
mod cluster;
mod copied_labels;
mod partitions;
mod streaming;
mod tables;
mod thin_links;

use cluster::{RepairTestCluster, TABLE, address, host, schema, text_table, view};
use dunlin_ranges::horizon::PurgeTime;
use dunlin_ranges::{BackdatedWrite, RangeEvent};
use dunlin_repair::streaming::resync::ResyncOutcome;
use dunlin_repair::streaming::transfer::{self, TransferError, TransferProgress};
use dunlin_repair::{PairOutcome, PairReport, RepairError, RepairScope};
use dunlin_replication::message::hints::Hint;
use dunlin_replication::message::{
    Envelope, MergeReason, MergeRequest, ReplicaRejection, ReplicaRequest, ReplicaResponse,
};
use dunlin_replication::replica::store::{StoreError, StoreFuture};
use dunlin_replication::view::View;
use dunlin_ring::LayoutStamp;
use dunlin_testkit::network::LinkState;
use dunlin_types::record::LwwRecord;
use dunlin_types::runtime::timeout;
use dunlin_types::schema::Replication;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use dunlin_types::{
    Durability, Key, KeyAddress, Micros, NotReadyReason, Record, RecordBytes, RecordValue, TableId, Token,
    TokenRange, TokenRanges,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Summaries of the reports of a requested repair.
trait RepairSummary {
    /// Returns whether the repair succeeded with every co-replica.
    fn is_complete(&self) -> bool;
    /// Returns the summed counts of all successful repairs.
    fn total(&self) -> PairOutcome;
}

impl RepairSummary for Vec<PairReport> {
    fn is_complete(&self) -> bool {
        self.iter().all(|pair| matches!(pair.result, Some(Ok(_))))
    }

    fn total(&self) -> PairOutcome {
        let mut total = PairOutcome::default();
        for pair in self.iter().filter_map(|pair| pair.result.as_ref()?.as_ref().ok()) {
            total.ranges += pair.ranges;
            total.ranges_differing += pair.ranges_differing;
            total.ranges_needing_resync += pair.ranges_needing_resync;
            total.outcome.add(pair.outcome);
        }
        total
    }
}

/// Time for which a transfer has to wait, and to retry many times.
const OUTAGE: Nanos = 20 * SECOND;

#[test]
fn repair_converges_replicas_and_then_costs_two_messages_per_peer() {
    let cluster = RepairTestCluster::new(3, 3);
    cluster.write_at_majorities(3000);
    let report = cluster.sim.run(cluster.nodes[0].repairer.run_once(&RepairScope::default(), &|_| {}));
    assert!(report.is_complete());
    cluster.sim.run(cluster.nodes[1].repairer.run_once(&RepairScope::default(), &|_| {}));
    cluster.sim.run(cluster.nodes[0].repairer.run_once(&RepairScope::default(), &|_| {}));
    assert_eq!(cluster.contents(0).len(), 3000);
    assert!(cluster.contents(0) == cluster.contents(1) && cluster.contents(1) == cluster.contents(2));
    // The replicas got their records by different writes, so they have yet to agree on their labels.
    for node in cluster.nodes.iter().cycle().take(6) {
        let report = cluster.sim.run(node.repairer.run_once(&RepairScope::default(), &|_| {}));
        assert_eq!(report.total().ranges_differing, 0);
    }

    let (calls, bytes) = (cluster.calls(), cluster.net.bytes.load(Ordering::Relaxed));
    let report = cluster.sim.run(cluster.nodes[2].repairer.run_once(&RepairScope::default(), &|_| {}));
    assert_eq!((report.total().ranges, report.total().ranges_differing), (32, 0));
    assert_eq!(cluster.calls() - calls, 4);
    let bytes = cluster.net.bytes.load(Ordering::Relaxed) - bytes;
    assert!(bytes < 2 * (16 * (40 + 20) + 400), "{bytes} bytes");
}

#[test]
fn both_sides_of_an_exchange_record_the_repair_time() {
    let cluster = RepairTestCluster::new(3, 3);
    cluster.write_at_majorities(100);
    let scope = RepairScope { peers: Some(vec![host(1)]), ..RepairScope::default() };
    assert!(cluster.sim.run(cluster.nodes[0].repairer.run_once(&scope, &|_| {})).is_complete());
    let at = |node: usize, peers: &[usize]| {
        let ranges = cluster.nodes[node].core.ranges.clone();
        let peers = peers.iter().map(|p| host(*p)).collect();
        let vnodes = cluster.layouts[0].vnodes.iter().map(|v| cluster.layouts[0].range_of(v));
        vnodes.map(|range| ranges.repaired_at(TABLE, range, &peers)).collect::<Vec<_>>()
    };
    assert!(at(0, &[1]).iter().chain(&at(1, &[0])).all(Result::is_ok));
    assert!(at(0, &[1, 2]).iter().all(|at| *at == Err(host(2))));
    assert!(at(2, &[0]).iter().all(Result::is_err));
}

#[test]
fn failed_exchange_records_no_repair_time() {
    let cluster = RepairTestCluster::new(3, 3);
    cluster.write_at_majorities(100);
    cluster.set_down(1);
    cluster.sim.run(cluster.nodes[0].repairer.run_once(&RepairScope::default(), &|_| {}));
    let range = cluster.layouts[0].range_of(cluster.layouts[0].vnode_of(Token(0)));
    let ranges = cluster.nodes[0].core.ranges.clone();
    assert_eq!(ranges.repaired_at(TABLE, range, &[host(1)].into()), Err(host(1)));
    assert!(ranges.repaired_at(TABLE, range, &[host(2)].into()).is_ok());
}

#[test]
fn exchange_with_a_peer_that_restarts_records_no_repair_time() {
    let cluster = RepairTestCluster::new(3, 3);
    cluster.nodes[1].restarts.store(true, Ordering::Relaxed);
    let report = cluster.sim.run(cluster.nodes[0].repairer.run_once(&RepairScope::default(), &|_| {}));
    assert!(!report.is_complete());
    let range = cluster.layouts[0].range_of(cluster.layouts[0].vnode_of(Token(0)));
    let ranges = &cluster.nodes[0].core.ranges;
    assert_eq!(ranges.repaired_at(TABLE, range, &[host(1)].into()), Err(host(1)));
    assert!(ranges.repaired_at(TABLE, range, &[host(2)].into()).is_ok());
}

#[test]
fn handover_to_an_owner_that_restarts_does_not_count() {
    let mut cluster = RepairTestCluster::new(4, 3);
    cluster.grow(&[0, 1, 2, 3]);
    for node in &cluster.nodes {
        node.restarts.store(true, Ordering::Relaxed);
    }
    let (node, lost) = (&cluster.nodes[0], BTreeSet::new());
    let layout = LayoutStamp::of(&cluster.layouts[1]);
    let ignore = |_: &TransferProgress| {};
    let sync = transfer::sync_layout(&node.repairer, layout, &lost, &ignore);
    let synced = cluster.sim.run(timeout(&*node.core.runtime, Duration::from_secs(5), sync));
    assert!(synced.is_none());
    for node in &cluster.nodes {
        node.restarts.store(false, Ordering::Relaxed);
    }
    cluster.sync(0).unwrap();
}

/// Sets a node's purge horizon, as if tombstones written before `before` had been purged.
fn purged(cluster: &RepairTestCluster, node: usize, before: u64) {
    let layout = &cluster.layouts[0];
    for range in layout.vnodes.iter().map(|vnode| layout.range_of(vnode)) {
        cluster.nodes[node]
            .repairer
            .core()
            .ranges
            .apply(TABLE, RangeEvent::HorizonInherited(range, Micros(before)));
    }
}

/// Makes one attempt, in which the snapshot before a deletion succeeds or fails.
fn try_resync_with(
    cluster: &RepairTestCluster,
    node: usize,
    can_snapshot: bool,
) -> Result<ResyncOutcome, RepairError> {
    let (node, lost) = (&cluster.nodes[node], TokenRanges::from(TokenRange::ALL));
    let snapshot = || -> StoreFuture<()> {
        Box::pin(std::future::ready(if can_snapshot { Ok(()) } else { Err(StoreError::Overloaded) }))
    };
    let since = node.core.runtime.mono();
    cluster.sim.run(dunlin_repair::streaming::resync::resync(&node.repairer, TABLE, &lost, since, &snapshot))
}

fn try_resync(cluster: &RepairTestCluster, node: usize) -> Result<ResyncOutcome, RepairError> {
    try_resync_with(cluster, node, true)
}

fn resync(cluster: &RepairTestCluster, node: usize) -> ResyncOutcome {
    try_resync(cluster, node).unwrap()
}

#[test]
fn replica_that_lost_data_is_not_a_repair_source() {
    let cluster = RepairTestCluster::new(3, 3);
    cluster.put(0, 1, 5);
    cluster.put(1, 2, 5);
    cluster.nodes[0].store.needs_resync.store(true, Ordering::Relaxed);
    for initiator in [1, 0, 2] {
        let total = cluster
            .sim
            .run(cluster.nodes[initiator].repairer.run_once(&RepairScope::default(), &|_| {}))
            .total();
        assert!(total.ranges_needing_resync >= 16, "{initiator}: {total:?}");
    }
    assert_eq!((cluster.contents(0).len(), cluster.contents(1).len(), cluster.contents(2).len()), (1, 1, 1));
    let ranges = cluster.nodes[0].core.ranges.clone();
    let range = cluster.layouts[0].range_of(cluster.layouts[0].vnode_of(Token(0)));
    assert!(
        ranges.repaired_at(TABLE, range, &[host(1)].into()).is_err(),
        "a skipped range gets no repair time"
    );
}

#[test]
fn resync_does_not_resurrect_data_whose_tombstone_was_purged() {
    // The stale replica has three keys: one purged elsewhere, one newer than the purge horizon, and one that
    // another owner has.
    for second_is_stale in [false, true] {
        let cluster = RepairTestCluster::new(3, 3);
        let stale = if second_is_stale { &[0, 1][..] } else { &[0] };
        cluster.put(0, 1, 5);
        cluster.put(0, 2, 50);
        cluster.put(0, 3, 5);
        cluster.put(2, 3, 5);
        cluster.put(1, 4, 5);
        purged(&cluster, 2, 10);
        for i in stale {
            cluster.nodes[*i].store.needs_resync.store(true, Ordering::Relaxed);
        }
        for i in stale {
            let done = resync(&cluster, *i);
            assert_eq!(done.peers, 2);
        }
        for i in stale {
            cluster.nodes[*i].store.needs_resync.store(false, Ordering::Relaxed);
        }
        for node in &cluster.nodes {
            assert!(cluster.sim.run(node.repairer.run_once(&RepairScope::default(), &|_| {})).is_complete());
        }
        // Key 4 is old and exists only on the second node, so it survives only if that node has not lost
        // data.
        let expected = if second_is_stale { &[2, 3][..] } else { &[2, 3, 4] };
        for i in 0..3 {
            let live = cluster.contents(i).into_iter().filter(|(_, record)| !record.is_tombstone());
            let keys: BTreeSet<u8> = live.map(|((_, key), _)| key.as_bytes()[3]).collect();
            assert_eq!(keys.into_iter().collect::<Vec<_>>(), expected, "node {i}, {second_is_stale}");
        }
        assert_eq!(
            cluster.contents(2).len(),
            expected.len(),
            "the re-created tombstones are not sent to other replicas"
        );
    }
}

#[test]
fn resynchronised_replica_inherits_the_purge_horizon() {
    let cluster = RepairTestCluster::new(2, 2);
    purged(&cluster, 1, 10);
    let resync_stale = |node: usize| {
        cluster.nodes[node].store.needs_resync.store(true, Ordering::Relaxed);
        let deleted = resync(&cluster, node).deleted;
        cluster.nodes[node].store.needs_resync.store(false, Ordering::Relaxed);
        deleted
    };
    resync_stale(0);
    // The node that purged is now rolled back too, and has a deleted row again.
    cluster.put(1, 1, 5);
    assert_eq!(resync_stale(1), 1);
}

#[test]
fn resync_keeps_all_data_if_every_replica_lost_data() {
    let cluster = RepairTestCluster::new(3, 3);
    for i in 0..3 {
        cluster.put(i, i as u32, 5);
        purged(&cluster, i, 10);
        cluster.nodes[i].store.needs_resync.store(true, Ordering::Relaxed);
    }
    for i in 0..3 {
        assert_eq!(resync(&cluster, i).deleted, 0);
        cluster.nodes[i].store.needs_resync.store(false, Ordering::Relaxed);
    }
    for node in &cluster.nodes {
        cluster.sim.run(node.repairer.run_once(&RepairScope::default(), &|_| {}));
    }
    assert_eq!(cluster.contents(0).len(), 3);
    assert!(cluster.contents(0) == cluster.contents(1) && cluster.contents(1) == cluster.contents(2));
}

#[test]
fn resync_deletes_nothing_if_the_other_owner_loses_data_during_its_last_read() {
    let [counted, cluster] = [(); 2].map(|()| {
        let cluster = RepairTestCluster::new(2, 2);
        cluster.put(0, 1, 5);
        purged(&cluster, 1, 10);
        cluster.nodes[1].store.scan_ms.store(100, Ordering::Relaxed);
        cluster
    });
    assert_eq!(resync(&counted, 0).deleted, 1);
    assert!(counted.sim.now() < 10_000 * MILLISECOND, "there is no backdated write to wait for");
    let store = cluster.nodes[1].store.clone();
    let lose_data = Box::new(move || store.needs_resync.store(true, Ordering::Relaxed));
    cluster.sim.after(counted.sim.now() - 50 * MILLISECOND, lose_data);
    assert!(try_resync(&cluster, 0).is_err());
    assert!(cluster.contents(0).values().all(|record| !record.is_tombstone()));
}

#[test]
fn resync_fails_if_an_owner_is_unreachable() {
    let cluster = RepairTestCluster::new(3, 3);
    cluster.set_down(2);
    assert!(try_resync(&cluster, 0).is_err());
}

#[test]
fn replica_that_has_only_gained_its_ranges_does_without_an_owner_that_fails() {
    let cluster = RepairTestCluster::new(3, 3);
    cluster.set_down(2);
    cluster.nodes[0].core.ranges.apply(TABLE, RangeEvent::NotStreamed(&[TokenRange::ALL]));
    let done = resync(&cluster, 0);
    assert_eq!((done.ranges, done.peers, done.has_skipped_owner), (TokenRange::ALL.into(), 1, true));

    cluster.set_down(1);
    assert!(try_resync(&cluster, 0).is_err());
}

/// Regression: a stale replica waited for a dead node, whose removal waited for that replica.
#[test]
fn resync_skips_an_owner_that_the_next_layout_removes() {
    let mut cluster = RepairTestCluster::new(3, 3);
    cluster.set_down(2);
    let current = &cluster.layouts[0];
    let remaining = current.members.iter().filter(|member| member.host != host(2)).cloned().collect();
    let next = current.next(3, remaining, vec![host(2)]);
    cluster.layouts.push(next.into());
    for node in 0..2 {
        cluster.refresh_view(node);
    }
    assert_eq!(resync(&cluster, 0).peers, 1);
}

#[test]
fn replica_that_lost_data_accepts_a_handover() {
    // The first node loses ranges, and all their new owners need resynchronisation.
    let mut cluster = RepairTestCluster::new(4, 3);
    for k in 0..600 {
        cluster.put(0, k, 1);
    }
    cluster.grow(&[0, 1, 2, 3]);
    for node in &cluster.nodes[1..] {
        node.store.needs_resync.store(true, Ordering::Relaxed);
    }
    // It cannot pull the ranges that it keeps, so it does not finish.
    let (repairer, none) = (&cluster.nodes[0].repairer, BTreeSet::new());
    let sync = transfer::sync_layout(repairer, LayoutStamp::of(&cluster.layouts[1]), &none, &|_| {});
    assert!(cluster.sim.run(timeout(&*repairer.core().runtime, Duration::from_secs(5), sync)).is_none());
    let received: BTreeSet<_> = (1..4).flat_map(|i| cluster.contents(i).into_keys()).collect();
    let mut lost = cluster.contents(0);
    lost.retain(|(token, _), _| !cluster.owners(1, *token).contains(&host(0)));
    assert!(!lost.is_empty() && lost.keys().all(|key| received.contains(key)));
}

#[test]
fn repair_sends_only_what_differs() {
    let cluster = RepairTestCluster::new(3, 3);
    for k in 0..2000 {
        cluster.put(0, k, 1);
        cluster.put(1, k, 1);
    }
    for k in 0..10 {
        cluster.put(0, k * 100, 2);
        cluster.put(1, k * 100 + 1, 2);
    }
    let scope = RepairScope { peers: Some(vec![host(1)]), ..RepairScope::default() };
    let total = cluster.sim.run(cluster.nodes[0].repairer.run_once(&scope, &|_| {})).total();
    // 20 records differ. Digests do not show which side is older, so the initiator fetches all of them and
    // sends back those that still differ after merging.
    assert_eq!((total.outcome.records_sent, total.outcome.records_received), (10, 20));
    assert!(cluster.contents(0) == cluster.contents(1));
}

#[test]
fn a_peer_that_cannot_be_reached_is_reported() {
    let cluster = RepairTestCluster::new(3, 3);
    cluster.set_down(2);
    let report = cluster.sim.run(cluster.nodes[0].repairer.run_once(&RepairScope::default(), &|_| {}));
    assert!(!report.is_complete());
    assert_eq!(report.iter().filter(|p| matches!(p.result, Some(Ok(_)))).count(), 1);
    let scope = RepairScope { tables: Some(Vec::new()), ..RepairScope::default() };
    assert!(cluster.sim.run(cluster.nodes[0].repairer.run_once(&scope, &|_| {})).is_empty());
}

#[test]
fn a_new_owner_inherits_the_purge_horizon_even_of_empty_ranges() {
    let mut cluster = RepairTestCluster::new(4, 3);
    for node in 0..3 {
        purged(&cluster, node, 10);
    }
    cluster.grow(&[0, 1, 2, 3]);
    let gained = cluster.sync(3).unwrap().ranges;
    let records = cluster.nodes[3]
        .repairer
        .core()
        .ranges
        .read(|states| states.records())
        .remove(&TABLE)
        .unwrap_or_default();
    assert!(gained > 0);
    assert_eq!(records.iter().filter(|record| record.horizon == Micros(10)).count() as u64, gained);
}

#[test]
fn a_new_node_gets_every_write_that_a_majority_has() {
    let mut cluster = RepairTestCluster::new(5, 4);
    cluster.write_at_majorities(2000);
    cluster.grow(&[0, 1, 2, 3, 4]);
    let progress = cluster.sync(4).unwrap();
    assert!(progress.ranges > 0 && progress.ranges == progress.ranges_done);
    cluster.assert_complete(4, 2000);
    // Repeating the transfer finds nothing to fetch.
    assert_eq!(cluster.sync(4).unwrap().outcome.records_received, 0);
    // A continuing owner fetches what it lacks, too.
    assert!(cluster.sync(0).unwrap().outcome.records_received > 0);
}

#[test]
fn transfer_completes_with_one_of_three_owners_down() {
    let mut cluster = RepairTestCluster::new(4, 3);
    cluster.write_at_majorities(600);
    cluster.grow(&[0, 1, 2, 3]);
    cluster.set_down(1);
    cluster.sync(3).unwrap();
    cluster.assert_complete(3, 600);
}

#[test]
fn transfer_waits_while_two_of_three_owners_are_down() {
    let mut cluster = RepairTestCluster::new(4, 3);
    cluster.write_at_majorities(600);
    cluster.grow(&[0, 1, 2, 3]);
    cluster.set_down(1);
    cluster.set_down(2);
    let net = Arc::clone(&cluster.net);
    let back = move || {
        net.set(address(2), LinkState::Up);
    };
    cluster.sim.after(OUTAGE, Box::new(back));
    cluster.sync(3).unwrap();
    assert!(cluster.sim.now() >= OUTAGE);
    cluster.assert_complete(3, 600);
}

#[test]
fn transfer_waits_for_an_owner_that_lacks_the_layout() {
    let mut cluster = RepairTestCluster::new(4, 3);
    cluster.write_at_majorities(600);
    cluster.grow(&[0, 3]);
    let late = Arc::clone(&cluster.nodes[1].views);
    let newer = view(1, &cluster.layouts, &cluster.schema, 4);
    cluster.sim.after(OUTAGE, Box::new(move || late.set(newer)));
    let progress = cluster.sync(3).unwrap();
    assert!(cluster.sim.now() >= OUTAGE);
    assert!(progress.waiting_for.is_empty());
    cluster.assert_complete(3, 600);
}

#[test]
fn transfer_waits_for_a_table_known_only_to_the_owners() {
    let mut cluster = RepairTestCluster::new(4, 3);
    cluster.grow(&[3]);
    cluster.write_at_majorities(100);
    cluster.schema = schema(&[TABLE, TableId(8)]);
    for i in 0..3 {
        cluster.refresh_view(i);
    }
    let mine = Arc::clone(&cluster.nodes[3].views);
    let newer = view(3, &cluster.layouts, &cluster.schema, 4);
    cluster.sim.after(OUTAGE, Box::new(move || mine.set(newer)));
    cluster.sync(3).unwrap();
    assert!(cluster.sim.now() >= OUTAGE);
}

/// Regression: a node gave up a range with the only copy of a write.
#[test]
fn data_stored_only_on_the_losing_node_is_handed_over() {
    let mut cluster = RepairTestCluster::new(4, 3);
    // Simulates writes at ONE made while the other owners were unreachable.
    for k in 0..600 {
        cluster.put(0, k, 1);
    }
    cluster.grow(&[0, 1, 2, 3]);
    cluster.set_down(0);
    cluster.sync(3).unwrap();
    assert!(cluster.contents(3).is_empty());
    cluster.set_all_up();
    cluster.sync(0).unwrap();
    let mut lost = 0;
    for (position, _) in cluster.contents(0) {
        let owners = cluster.owners(1, position.0);
        if !owners.contains(&host(0)) {
            let held = (1..4).filter(|i| cluster.contents(*i).contains_key(&position));
            assert!(held.map(host).any(|holder| owners.contains(&holder)), "{position:?}");
            lost += 1;
        }
    }
    assert!(lost > 50, "{lost}");
    // A repeated handover sends no records.
    let bytes = cluster.net.bytes.load(Ordering::Relaxed);
    cluster.sync(0).unwrap();
    assert!(cluster.net.bytes.load(Ordering::Relaxed) - bytes < 3000);
}

#[test]
fn owners_confirm_their_ranges_without_reading_them() {
    let cluster = RepairTestCluster::new(3, 3);
    cluster.write_at_majorities(100);
    let (node, layout) = (&cluster.nodes[0], &cluster.layouts[0]);
    let vnodes: Vec<_> = layout.vnodes.iter().map(|vnode| layout.range_of(vnode)).collect();
    assert!(cluster.sim.run(node.repairer.unconfirmed_ranges(&node.views.load(), TABLE, &vnodes)).is_empty());
    assert!(cluster.nodes.iter().all(|node| node.repairer.stats.records_read.load(Ordering::Relaxed) == 0));
}

#[test]
fn node_that_is_still_streaming_is_not_repaired() {
    let mut cluster = RepairTestCluster::new(4, 3);
    cluster.write_at_majorities(100);
    cluster.grow(&[0, 1, 2, 3]);
    for node in &cluster.nodes {
        assert!(cluster.sim.run(node.repairer.run_once(&RepairScope::default(), &|_| {})).is_complete());
    }
    assert_eq!([0, 3].map(|node| cluster.contents(node).len()), [100, 0]);
}

#[test]
fn only_replica_of_a_range_hands_nothing_over() {
    let mut cluster = RepairTestCluster::new(2, 1);
    cluster.set_replication(Replication::Simple(1));
    for k in 0..100 {
        cluster.put(0, k, 1);
    }
    cluster.grow(&[0, 1]);
    cluster.sync(0).unwrap();
    assert_eq!(cluster.calls(), 0);
    cluster.sync(1).unwrap();
    assert!(!cluster.contents(1).is_empty());
}

#[test]
fn transfer_of_an_inactive_layout_fails() {
    let mut cluster = RepairTestCluster::new(4, 3);
    cluster.grow(&[]);
    assert_eq!(cluster.sync(3), Err(TransferError::Superseded(3)));
}

#[test]
fn scheduled_repair_converges_all_replicas() {
    let cluster = RepairTestCluster::new(3, 3);
    cluster.write_at_majorities(500);
    for pass in 1..=2 {
        for node in &cluster.nodes {
            let schedule = timeout(
                &*node.core.runtime,
                2 * node.core.config.repair.interval.get(),
                Arc::clone(&node.repairer).run(),
            );
            assert!(cluster.sim.run(schedule).is_none(), "pass {pass}");
        }
    }
    assert_eq!(cluster.contents(0).len(), 500);
    assert!(cluster.contents(0) == cluster.contents(1) && cluster.contents(1) == cluster.contents(2));
}

#[test]
fn scheduled_repair_skips_a_stalled_peer() {
    // Only one node of each pair initiates.
    for (healthy, stalled) in [([0, 1], 2), ([0, 2], 1)] {
        let cluster = RepairTestCluster::new(3, 3);
        cluster.put(0, 1, 5);
        for node in healthy.map(|node| &cluster.nodes[node]) {
            let mut view = View::clone(&node.views.load());
            view.not_serving.insert(host(stalled), NotReadyReason::DiskStalled);
            node.views.set(view);

            let period = 4 * node.core.config.repair.interval.get();
            cluster.sim.run(timeout(&*node.core.runtime, period, Arc::clone(&node.repairer).run()));
        }

        assert_eq!(cluster.contents(healthy[1]).len(), 1);
        assert!(cluster.net.calls.lock().unwrap().iter().all(|(to, _)| *to != address(stalled)));
    }
}

#[test]
fn write_is_not_acknowledged_if_the_layout_changes_during_the_merge() {
    let mut cluster = RepairTestCluster::new(4, 3);
    let key = Key::new("k").unwrap();
    let token = cluster.layouts[0].token(&text_table(), &key);
    let value = RecordValue { written: Micros(5), expires: None, data: None };
    let merge = MergeRequest {
        at: KeyAddress { table: TABLE, token, key },
        record: RecordBytes::from_record(&Record::Latest(LwwRecord::new(host(0), value))),
        made: Micros(5),
        durability: Durability::Synced,
        reason: MergeReason::Write,
        idempotent: None,
    };
    let envelope = Envelope {
        from: host(0),
        fence: cluster.nodes[0].views.peek().fence,
        request: ReplicaRequest::Merge(merge),
    };
    let replica = cluster.nodes[1].handler.clone();
    let response = cluster.sim.run(replica.dispatch(envelope.clone(), Duration::from_secs(1)));
    assert_eq!(response, ReplicaResponse::Merged { superseded_by: None });
    cluster.grow(&[]);
    let views = Arc::clone(&cluster.nodes[1].views);
    let newer = view(1, &cluster.layouts, &cluster.schema, 4);
    *cluster.nodes[1].store.after_merge.lock() = Some(Box::new(move || views.set(newer)));
    let response = cluster.sim.run(replica.dispatch(envelope, Duration::from_secs(1)));
    assert!(matches!(response, ReplicaResponse::Rejected(ReplicaRejection::StaleLayout(_))), "{response:?}");
}

const HOUR_US: u64 = 3_600_000_000;

fn reset_horizons(cluster: &RepairTestCluster, node: usize) {
    let core = &cluster.nodes[node].core;
    core.ranges.update(|states| states.reset_horizons(PurgeTime::read(&core.time).unwrap()));
}

#[test]
fn new_owner_gets_expiring_rows_although_the_horizon_was_in_the_future() {
    let mut cluster = RepairTestCluster::new(4, 3);
    let now = cluster.nodes[0].core.runtime.wall();
    let value = RecordValue { written: now, expires: Some(Micros(now.0 + HOUR_US)), data: Some("v".into()) };
    let record = Record::Latest(LwwRecord::new(host(0), value));
    for node in 0..3 {
        purged(&cluster, node, now.0 + 8 * HOUR_US);
        for key in (0..50u32).map(|k| Key::new(k.to_be_bytes().to_vec()).unwrap()) {
            let token = cluster.layouts[0].token(&text_table(), &key);
            cluster.nodes[node].store.load(dunlin_types::KeyRef::new(TABLE, token, &key), &record);
        }
    }
    for node in 0..3 {
        reset_horizons(&cluster, node);
    }
    cluster.grow(&[0, 1, 2, 3]);
    cluster.sync(3).unwrap();
    cluster.assert_complete(3, 50);
    let records = &cluster.nodes[3].core.ranges.read(|states| states.records())[&TABLE];
    assert!(!records.is_empty());
    assert!(
        records.iter().all(|record| record.horizon < now && record.before_reset.0 == now.0 + 8 * HOUR_US)
    );
}

#[test]
fn resync_under_a_floor_in_the_future_deletes_only_what_can_have_been_purged() {
    let cluster = RepairTestCluster::new(2, 2);
    let now = cluster.nodes[0].core.runtime.wall().0;
    purged(&cluster, 1, now + 8 * HOUR_US);
    reset_horizons(&cluster, 1);
    for (key, written) in [(1, now - HOUR_US), (2, now), (4, now + 9 * HOUR_US)] {
        cluster.put(0, key, written);
    }
    cluster.nodes[0].store.needs_resync.store(true, Ordering::Relaxed);
    assert_eq!(resync(&cluster, 0).deleted, 1);
    let live = cluster.contents(0).into_iter().filter(|(_, record)| !record.is_tombstone());
    assert_eq!(live.map(|((_, key), _)| key.as_bytes()[3]).collect::<BTreeSet<u8>>(), [2, 4].into());
}

#[test]
fn repair_passes_the_horizon_on_in_both_directions() {
    let cluster = RepairTestCluster::new(3, 3);
    purged(&cluster, 1, 10);
    for _ in 0..2 {
        let report = cluster.sim.run(cluster.nodes[0].repairer.run_once(&RepairScope::default(), &|_| {}));
        assert!(report.is_complete() && report.total().ranges_differing == 0);
    }
    let range = cluster.layouts[0].range_of(cluster.layouts[0].vnode_of(Token(0)));
    for node in &cluster.nodes {
        assert_eq!(node.core.ranges.horizon(TABLE, range), Micros(10));
        assert!(node.core.ranges.read(|states| states.are_horizons_saved(TABLE)));
    }
}

#[test]
fn resync_keeps_backdated_writes_that_are_on_their_way_to_the_other_owner() {
    let cluster = RepairTestCluster::new(2, 2);
    purged(&cluster, 1, 10);
    // The first value was deleted. The second arrived just before the loss, and the third after it.
    for key in 1..=2 {
        cluster.put(0, key, 5);
    }
    cluster.nodes[1].core.ranges.note_backdated(cluster.nodes[1].core.runtime.wall());
    let node = &cluster.nodes[0];
    node.core.ranges.apply(TABLE, RangeEvent::Corrupted(&[TokenRange::ALL]));
    let key = |number: u32| Key::new(number.to_be_bytes().to_vec()).unwrap();
    let at =
        |key: Key| KeyAddress { table: TABLE, token: cluster.layouts[0].token(&text_table(), &key), key };
    let record = cluster.contents(0).into_values().next().unwrap();
    let merge = MergeRequest::repair(at(key(3)), RecordBytes::from_record(&record), node.core.runtime.wall());
    let request = ReplicaRequest::Merge(MergeRequest { reason: MergeReason::TimestampedWrite, ..merge });
    let envelope = Envelope { from: host(1), fence: node.views.peek().fence, request };
    cluster.sim.run(node.handler.dispatch(envelope, Duration::from_secs(1)));
    let (store, second) = (cluster.nodes[1].store.clone(), at(key(2)));
    let sleep = node.core.runtime.sleep(Duration::from_secs(20));
    let arrive = async move {
        sleep.await;
        store.load(second.borrowed(), &record);
    };
    drop(node.core.runtime.spawn("delayed write", Box::pin(arrive)));
    assert_eq!(resync(&cluster, 0).deleted, 1);
    let live = cluster.contents(0).into_iter().filter(|(_, record)| !record.is_tombstone());
    assert_eq!(live.map(|((_, key), _)| key.as_bytes()[3]).collect::<BTreeSet<u8>>(), [2, 3].into());
}

/// Returns two owners, of which the first has lost data and has a value that the second seems to have purged.
fn cluster_with_old_value() -> RepairTestCluster {
    let cluster = RepairTestCluster::new(2, 2);
    purged(&cluster, 1, 10);
    cluster.put(0, 1, 5);
    cluster.nodes[0].core.ranges.apply(TABLE, RangeEvent::Corrupted(&[TokenRange::ALL]));
    cluster
}

#[test]
fn resync_waits_for_the_hint_of_a_backdated_write_that_it_does_not_remember() {
    let cluster = cluster_with_old_value();
    let node = &cluster.nodes[0];
    let ((token, key), record) = cluster.contents(0).into_iter().next().unwrap();
    let hint = Hint {
        created: node.core.runtime.wall(),
        marks: Default::default(),
        at: KeyAddress { table: TABLE, token, key },
        record,
        is_counted: false,
    };
    assert!(node.hints.add(host(1), hint.clone()));
    let (store, sleep) = (cluster.nodes[1].store.clone(), node.core.runtime.sleep(Duration::from_secs(20)));
    let deliver = async move {
        sleep.await;
        store.load(hint.at.borrowed(), &hint.record);
    };
    drop(node.core.runtime.spawn("delayed hint", Box::pin(deliver)));
    assert_eq!(resync(&cluster, 0).deleted, 0);
}

#[test]
fn resync_deletes_nothing_after_it_has_forgotten_backdated_writes() {
    let cluster = cluster_with_old_value();
    let core = &cluster.nodes[0].core;
    core.ranges.note_backdated(core.runtime.wall());
    let (ranges, sleep) = (Arc::clone(&core.ranges), core.runtime.sleep(Duration::from_secs(20)));
    let flood = async move {
        sleep.await;
        for number in 0..=1u64 << 18 {
            ranges.apply(TABLE, RangeEvent::Backdated(BackdatedWrite::new(Token(number), b"k", Micros(5))));
        }
    };
    drop(core.runtime.spawn("backdated writes", Box::pin(flood)));
    assert!(try_resync(&cluster, 0).is_err());
    assert!(cluster.contents(0).values().all(|record| !record.is_tombstone()));
    assert_eq!(resync(&cluster, 0).deleted, 1);
}

#[test]
fn resync_deletes_nothing_without_a_snapshot() {
    let cluster = cluster_with_old_value();
    assert!(try_resync_with(&cluster, 0, false).is_err());
    assert!(cluster.contents(0).values().all(|record| !record.is_tombstone()));
    assert_eq!(resync(&cluster, 0).deleted, 1);
}
