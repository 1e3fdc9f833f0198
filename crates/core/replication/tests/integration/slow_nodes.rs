//! Requests beside a node that gossip takes for healthy, but that is slow or lacks links.

use crate::data_centers::{relays, two_centers};
use crate::scan::scan;
use dunlin_replication::coordinator::PutRequest;
use dunlin_replication::view::View;
use dunlin_testcluster::{RequestTestCluster, host, key};
use dunlin_testkit::network::LinkState;
use dunlin_types::Consistency::{All, EachQuorum, LocalQuorum, One, Quorum};
use dunlin_types::{Micros, NotReadyReason};
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Returns the milliseconds that a request takes to succeed.
fn took<T, E: Debug>(cluster: &RequestTestCluster, request: impl Future<Output = Result<T, E>>) -> u64 {
    let started = cluster.sim.now_ms();
    cluster.sim.run(request).unwrap();
    cluster.sim.now_ms() - started
}

/// Makes every read and fsync of a node take `ms` milliseconds.
fn slow_disk(cluster: &RequestTestCluster, node: usize, ms: u64) {
    let store = &cluster.nodes[node].store;
    store.cold.store(true, Ordering::SeqCst);
    for delay in [&store.read_ms, &store.scan_ms, &store.sync_ms] {
        delay.store(ms, Ordering::SeqCst);
    }
}

fn change_view(cluster: &RequestTestCluster, change: impl FnOnce(&mut View)) {
    let mut view = View::clone(&cluster.nodes[0].views.load());
    change(&mut view);
    cluster.nodes[0].views.set(view);
}

/// Tells node 0 that the disk of `node` has stalled.
pub fn mark_stalled(cluster: &RequestTestCluster, node: usize) {
    change_view(cluster, |view| view.not_serving.extend([(host(node), NotReadyReason::DiskStalled)]));
}

fn latest(cluster: &RequestTestCluster, write: PutRequest) -> PutRequest {
    PutRequest { table: Arc::clone(&cluster.latest), ..write }
}

/// Sends each kind of request through node 0 at QUORUM, starting with the kind `first`, and returns their durations.
fn every_request(cluster: &RequestTestCluster, name: &str, first: usize) -> Vec<u64> {
    let write = || cluster.write(&key(name), "v", Quorum);
    let request = |kind: usize| match (first + kind) % 5 {
        0 => took(cluster, cluster.get(0, cluster.read(&key(name), Quorum))),
        1 => took(cluster, scan(cluster, 0, Quorum, None, 100)),
        2 => took(cluster, cluster.put(0, write())),
        3 => took(cluster, cluster.put(0, latest(cluster, write()))),
        _ => took(cluster, cluster.nodes[0].coordinator.put_logged(&[write(), latest(cluster, write())])),
    };
    (0..5).map(request).collect()
}

#[test]
fn one_request_waits_for_a_slow_disk_and_all_kinds_then_avoid_it() {
    for (slow, first) in (0..3).flat_map(|slow| (0..3).map(move |first| (slow, first))) {
        let cluster = RequestTestCluster::new(3, 3);
        slow_disk(&cluster, slow, 60_000);
        let mut times = every_request(&cluster, "k", first);
        times.sort_unstable();
        assert!(times[3] < 20 && times[4] < 70, "n{slow}, from kind {first}: {times:?}");
    }
}

#[test]
fn no_request_waits_for_a_stalled_disk() {
    for stalled in 0..3 {
        let cluster = RequestTestCluster::new(3, 3);
        slow_disk(&cluster, stalled, 60_000);
        mark_stalled(&cluster, stalled);
        let times = every_request(&cluster, "k", 0);
        assert!(times.iter().all(|ms| *ms < 20), "n{stalled}: {times:?}");
    }
}

#[test]
fn sloppy_write_turns_to_fallbacks_at_once_if_the_disks_of_its_owners_have_stalled() {
    let cluster = RequestTestCluster::sloppy(5, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
    for owner in [1, 2] {
        slow_disk(&cluster, owner, 60_000);
        mark_stalled(&cluster, owner);
    }
    let ms = took(&cluster, cluster.put(0, latest(&cluster, cluster.write(&key, "v", Quorum))));
    assert!(ms < 50, "{ms} ms");
}

#[test]
fn read_prefers_a_replica_in_its_data_center_whatever_its_latency() {
    let cluster = RequestTestCluster::in_centers(&["a", "a", "b"], 1);
    cluster.nodes[0].views.load().peers[&host(1)].health.latency.observe(Duration::from_millis(20));
    assert!(cluster.sim.run(cluster.values(0, &cluster.key_owned_by(1), One)).is_empty());
    let calls = cluster.net.calls.lock().unwrap();
    assert_eq!(Vec::from_iter(calls.iter().map(|(to, _)| *to)), [cluster.nodes[1].address]);
}

#[test]
fn stuttering_node_delays_requests_only_in_its_first_pause() {
    let cluster = RequestTestCluster::new(5, 3);
    for round in 0..30 {
        cluster.link(1, if round % 5 == 4 { LinkState::Up } else { LinkState::RequestLost });
        let times = every_request(&cluster, &format!("k{round}"), 0);
        assert!(times.iter().all(|ms| *ms < if round < 4 { 100 } else { 30 }), "round {round}: {times:?}");
        cluster.sim.run(cluster.pause(200));
    }
}

#[test]
fn forwarded_write_leaves_a_replica_with_a_slow_disk_and_gets_one_version() {
    for slow in 1..4 {
        let cluster = RequestTestCluster::new(4, 3);
        let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
        slow_disk(&cluster, slow, 300);
        assert!(took(&cluster, cluster.put(0, cluster.blind_write(&key, "v", Quorum))) < 70);
        cluster.sim.run(cluster.pause(1000));
        assert!((1..4).all(|node| cluster.stored_values(node, &key) == ["v"]));
    }
}

#[test]
fn write_succeeds_and_blames_no_node_if_all_disks_are_slow() {
    let cluster = RequestTestCluster::new(3, 3);
    (0..3).for_each(|node| slow_disk(&cluster, node, 300));
    let write = cluster.write(&key("k"), "v", One);
    took(&cluster, cluster.put(0, PutRequest { timeout: Duration::from_secs(2), ..write }));
    let core = &cluster.nodes[0].core;
    assert!((0..3).all(|node| !core.is_slow(&core.views.load(), host(node), core.runtime.mono())));
}

/// Regression: a write waited for the hung disk of an owner, although fallback replicas could take it.
#[test]
fn fallbacks_take_a_write_whose_owners_cannot_read_their_disks() {
    for coordinator in 0..3 {
        let cluster = RequestTestCluster::sloppy(3, 1);
        let key = cluster.key_at(&cluster.layout, 1, &[0]);
        slow_disk(&cluster, 0, 60_000);
        let write = PutRequest { timeout: Duration::from_secs(5), ..cluster.write(&key, "v", Quorum) };
        assert!(took(&cluster, cluster.put(coordinator, write)) < 2500);
    }
}

#[test]
fn replica_that_gave_up_is_asked_again_if_the_others_fail() {
    let cluster = RequestTestCluster::new(2, 2);
    slow_disk(&cluster, 0, 300);
    cluster.link(1, LinkState::Unreachable);
    let write = cluster.blind_write(&key("k"), "v", One);
    took(&cluster, cluster.put(0, PutRequest { timeout: Duration::from_secs(2), ..write }));
    assert_eq!(cluster.stored_values(0, &key("k")), ["v"]);
}

#[test]
fn write_is_not_forwarded_to_a_replica_whose_links_cannot_meet_its_level() {
    for linked in 1..4 {
        let cluster = RequestTestCluster::new(4, 3);
        let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
        let others: Vec<_> = (1..4).filter(|node| *node != linked).map(host).collect();
        change_view(&cluster, |view| view.broken_links.extend([(others[0], others[1])]));
        took(&cluster, cluster.put(0, cluster.write(&key, "v", All)));
        assert_eq!(cluster.nodes[linked].core.stats.writes.load(Ordering::Relaxed), 1);
    }
}

/// Regression: a write was forwarded to a lone node that had just become reachable, and the fallback replica
/// rejected its hint.
#[test]
fn write_is_forwarded_to_the_replica_that_is_not_lone() {
    for synced in 1..4 {
        let cluster = RequestTestCluster::new(4, 3);
        let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
        change_view(&cluster, |view| view.lone_peers.extend((1..4).filter(|node| *node != synced).map(host)));
        took(&cluster, cluster.put(0, cluster.write(&key, "v", Quorum)));
        assert_eq!(cluster.nodes[synced].core.stats.writes.load(Ordering::Relaxed), 1);
    }
}

#[test]
fn write_supersedes_a_later_timestamp_on_the_slow_disk_of_its_coordinator() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.nodes[1].core.clock.observe(Micros(cluster.wall().0 + 30_000_000), cluster.wall());
    cluster.mark_down(1, &[2]);
    took(&cluster, cluster.put(1, latest(&cluster, cluster.write(&key("k"), "ahead", Quorum))));

    cluster.link(1, LinkState::RequestLost);
    slow_disk(&cluster, 0, 80);
    took(&cluster, cluster.put(0, latest(&cluster, cluster.write(&key("k"), "v", Quorum))));
    assert_eq!(cluster.stored_values(0, &key("k")), ["v"]);
}

#[test]
fn request_id_is_looked_up_without_waiting_for_another_data_center() {
    for level in [One, LocalQuorum] {
        let cluster = two_centers();
        (3..6).for_each(|node| cluster.link(node, LinkState::Slow(100)));
        let write = PutRequest { request_id: Some([1; 16]), ..cluster.write(&key("k"), "v", level) };
        assert!(took(&cluster, cluster.put(0, write)) < 10, "{level}");
    }
}

#[test]
fn retry_waits_for_the_slow_disk_of_the_only_replica_that_knows_it() {
    let cluster = RequestTestCluster::new(3, 3);
    let write = PutRequest { request_id: Some([1; 16]), ..cluster.blind_write(&key("k"), "v", One) };
    cluster.mark_down(1, &[0, 2]);
    took(&cluster, cluster.put(1, write.clone()));

    cluster.nodes[1].store.read_ms.store(100, Ordering::SeqCst);
    took(&cluster, cluster.put(0, PutRequest { timeout: Duration::from_secs(2), ..write }));
    assert_eq!(cluster.sim.run(cluster.values(0, &key("k"), All)), ["v"]);
}

#[test]
fn relay_does_not_wait_for_a_slow_replica_even_if_that_is_its_own() {
    for slow in 3..6 {
        let cluster = two_centers();
        slow_disk(&cluster, slow, 400);
        assert!(
            took(&cluster, cluster.put(0, cluster.blind_write(&key("k"), "v", EachQuorum))) < 30,
            "n{slow}"
        );
    }
}

#[test]
fn write_at_one_keeps_its_coordinator_during_one_slow_read() {
    let cluster = RequestTestCluster::new(3, 3);
    slow_disk(&cluster, 0, 100);
    let write = cluster.write(&key("k"), "v", One);
    took(&cluster, cluster.put(0, PutRequest { timeout: Duration::from_secs(2), ..write }));
    assert_eq!(cluster.nodes[0].core.stats.forwarded_writes.load(Ordering::Relaxed), 0);
}

#[test]
fn writes_read_one_disk_for_as_long_as_all_are_slow() {
    for (through, level) in [(0, One), (0, Quorum), (1, One), (1, Quorum)] {
        let cluster = RequestTestCluster::new(4, 3);
        let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
        let write = PutRequest { timeout: Duration::from_secs(5), ..cluster.blind_write(&key, "v", level) };
        let disk_reads_of_write = || -> u64 {
            took(&cluster, cluster.put(through, write.clone()));
            cluster.nodes.iter().map(|node| node.store.disk_reads.swap(0, Ordering::SeqCst)).sum()
        };

        (1..4).for_each(|node| slow_disk(&cluster, node, 300));
        let reads: Vec<u64> = (0..6).map(|_| disk_reads_of_write()).collect();
        assert!(reads[1] > 1 && reads[2..] == [1; 4], "{level} through n{through}: {reads:?}");

        (2..4).for_each(|node| slow_disk(&cluster, node, 0));
        cluster.sim.run(cluster.pause(5000));
        assert!(took(&cluster, cluster.put(through, write.clone())) < 250, "{level} through n{through}");
    }
}

#[test]
fn relay_records_the_request_id_of_a_merge_that_ends_after_its_response() {
    let cluster = two_centers();
    let relay = 4;
    let attempt = |value, level| PutRequest {
        request_id: Some([1; 16]),
        ..cluster.blind_write(&key("k"), value, level)
    };
    cluster.nodes[relay].store.sync_ms.store(100, Ordering::SeqCst);

    // A direct call after the relay's response would record the id too.
    let cut_off = async {
        cluster.pause(10).await;
        cluster.link(relay, LinkState::Unreachable);
        cluster.pause(200).await;
    };
    cluster.sim.run(futures::future::join(cluster.put(0, attempt("first", EachQuorum)), cut_off)).0.unwrap();
    assert_eq!(relays(&cluster), [relay]);

    cluster.mark_down(relay, &[0, 1, 2, 3, 5]);
    took(&cluster, cluster.put(relay, attempt("retry", One)));
    assert_eq!(cluster.stored_values(relay, &key("k")), ["first"]);
}

#[test]
fn request_id_lookup_awaits_a_silent_replica_that_no_fallback_can_replace() {
    for (nodes, is_strict) in [(2, false), (3, true)] {
        let cluster = RequestTestCluster::sloppy(nodes, 2);
        let key = cluster.key_at(&cluster.layout, 2, &[0, 1]);
        let attempt = |value, level| PutRequest {
            request_id: Some([1; 16]),
            is_strict,
            ..cluster.blind_write(&key, value, level)
        };
        cluster.mark_down(1, &[0]);
        took(&cluster, cluster.put(1, attempt("first", One)));

        let core = &cluster.nodes[0].core;
        core.record_slow(&core.views.load(), host(1));
        took(&cluster, cluster.put(0, attempt("retry", Quorum)));
        assert_eq!(cluster.stored_values(1, &key), ["first"], "{nodes} nodes");
    }
}

#[test]
fn request_id_lookup_blames_a_late_replica_only_if_another_has_responded() {
    for late in [&[1][..], &[1, 2]] {
        let cluster = RequestTestCluster::new(3, 3);
        for node in late {
            cluster.link(*node, LinkState::Slow(100));
        }
        let write = PutRequest { request_id: Some([1; 16]), ..cluster.blind_write(&key("k"), "v", One) };
        took(&cluster, cluster.put(0, write));

        let core = &cluster.nodes[0].core;
        assert_eq!(core.is_slow(&core.views.load(), host(1), core.runtime.mono()), late.len() == 1);
    }
}
