//! Requests that cross between two data centres, or must not.

use crate::hints::{is_accounted_for, start_delivery};
use crate::scan::scan;
use dunlin_peers::message::hints::{Hint, HintsPurpose, HintsRequest};
use dunlin_peers::message::relay::RelayRequest;
use dunlin_peers::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_peers::view::{View, ViewParts};
use dunlin_replication::coordinator::{GetRequest, PutRequest};
use dunlin_replication::hints::CenterId;
use dunlin_replication::hints::QueueTarget::{self, Center, Node};
use dunlin_ring::Member;
use dunlin_testcluster::{RequestTestCluster, context, host, key, member_in, visible_values};
use dunlin_testkit::network::LinkState;
use dunlin_types::error::WriteApplied;
use dunlin_types::{Consistency, HostId, KeyAddress, Micros};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Returns a cluster in which every node is a replica. For node 0, nodes 3 to 5 are far, and it prefers 4 as a relay.
pub fn two_centers() -> RequestTestCluster {
    RequestTestCluster::in_centers(&["a", "a", "a", "b", "b", "b"], 3)
}

/// Returns some of those nodes as the members of a layout.
fn members(nodes: impl Iterator<Item = usize>) -> Vec<Member> {
    nodes.map(|node| member_in(if node < 3 { "a" } else { "b" }, node)).collect()
}

#[test]
fn local_read_does_not_speculate_in_another_data_center() {
    let cluster = two_centers();
    for node in 1..3 {
        cluster.link(node, LinkState::RequestLost);
    }
    cluster.sim.run(cluster.get(0, cluster.read(&key("k"), Consistency::LocalQuorum))).unwrap_err();
    assert_eq!(cluster.net.calls.lock().unwrap().len(), 2);
}

#[test]
fn slow_local_read_repair_and_scan_stay_in_their_data_center() {
    let cluster = two_centers();
    cluster.sim.run(async {
        cluster.mark_down(0, &[1, 2, 3, 4, 5]);
        cluster.put(0, cluster.blind_write(&key("k"), "v", Consistency::One)).await.unwrap();
        cluster.mark_down(0, &[]);
        for node in 1..3 {
            cluster.link(node, LinkState::Slow(150));
        }
        let read = GetRequest {
            timeout: Duration::from_secs(2),
            ..cluster.read(&key("k"), Consistency::LocalQuorum)
        };
        assert_eq!(visible_values(cluster.get(0, read).await.unwrap()), ["v"]);
        for node in 1..3 {
            cluster.link(node, LinkState::RequestLost);
        }
        assert!(scan(&cluster, 0, Consistency::LocalQuorum, None, 10).await.is_err());
    });
    let calls = cluster.net.calls.lock().unwrap();
    assert!(calls.iter().all(|(to, _)| cluster.nodes[..3].iter().any(|node| node.address == *to)));
}

#[test]
fn local_read_finds_the_write_of_its_context_in_another_data_center() {
    let cluster = two_centers();
    cluster.sim.run(async {
        cluster.mark_down(3, &[0, 1, 2]);
        let written = cluster.put(3, cluster.write(&key("k"), "v", Consistency::LocalQuorum)).await.unwrap();
        let read =
            GetRequest { after: Some(context(written)), ..cluster.read(&key("k"), Consistency::LocalQuorum) };
        assert_eq!(visible_values(cluster.get(0, read).await.unwrap()), ["v"]);
    });
}

/// Returns the nodes that were called as relays, in order.
pub fn relays(cluster: &RequestTestCluster) -> Vec<usize> {
    let calls = cluster.net.calls.lock().unwrap();
    let relayed = calls.iter().filter(|(_, sent)| matches!(sent.request, ReplicaRequest::Relay(_)));
    relayed.map(|(to, _)| cluster.node_at(*to).unwrap()).collect()
}

/// Returns the nodes that store the key `k`.
fn holders(cluster: &RequestTestCluster) -> Vec<usize> {
    (0..6).filter(|node| cluster.stored_values(*node, &key("k")) == ["v"]).collect()
}

/// Returns the targets for which node 0 has hints, with their numbers.
fn hinted(cluster: &RequestTestCluster) -> Vec<(QueueTarget, u64)> {
    let stats = cluster.nodes[0].hints.stats();
    stats.iter().filter(|stats| stats.count > 0).map(|stats| (stats.target, stats.count)).collect()
}

#[test]
fn write_crosses_once_and_reaches_every_replica() {
    for level in [Consistency::One, Consistency::LocalQuorum, Consistency::EachQuorum, Consistency::All] {
        for has_siblings in [false, true] {
            let cluster = two_centers();
            let mut write = cluster.write(&key("k"), "v", level);
            write.table = Arc::clone(if has_siblings { &cluster.siblings } else { &cluster.latest });
            cluster.sim.run(async {
                cluster.put(0, write).await.unwrap();
                cluster.pause(600).await;
            });
            assert_eq!((relays(&cluster), holders(&cluster)), (vec![4], vec![0, 1, 2, 3, 4, 5]), "{level}");
            let calls = cluster.net.calls.lock().unwrap();
            let merges = calls.iter().filter(|(_, sent)| matches!(sent.request, ReplicaRequest::Merge(_)));
            assert_eq!(merges.count(), 4, "the coordinator and the relay each send two");
            assert!(hinted(&cluster).is_empty());
        }
    }
}

#[test]
fn read_uses_no_relay() {
    let cluster = two_centers();
    // The far replicas respond with digests, and are then asked for their records together.
    let value = "v".repeat(3000);
    cluster.sim.run(async {
        cluster.mark_down(3, &[0, 1, 2]);
        cluster.put(3, cluster.write(&key("k"), &value, Consistency::LocalQuorum)).await.unwrap();
        cluster.pause(10).await;
        assert_eq!(cluster.values(0, &key("k"), Consistency::All).await, [value]);
    });
    assert!(relays(&cluster).is_empty());
}

#[test]
fn silent_relay_is_bypassed_and_then_avoided() {
    for level in [Consistency::LocalQuorum, Consistency::EachQuorum] {
        let cluster = two_centers();
        cluster.link(4, LinkState::RequestLost);
        cluster.sim.run(async {
            for name in ["k", "next"] {
                cluster.put(0, cluster.blind_write(&key(name), "v", level)).await.unwrap();
                cluster.pause(600).await;
            }
        });
        assert_eq!((relays(&cluster), holders(&cluster)), (vec![4, 3], vec![0, 1, 2, 3, 5]), "{level}");
        assert_eq!(hinted(&cluster), [(Node(host(4)), 2)]);
    }
}

#[test]
fn replica_counts_only_by_its_own_response() {
    let cluster = two_centers();
    cluster.link(5, LinkState::RequestLost);
    cluster.sim.run(async {
        cluster.put(0, cluster.blind_write(&key("k"), "v", Consistency::All)).await.unwrap_err();
        // The relay takes the replica for down, so the coordinator calls it.
        cluster.link(5, LinkState::Up);
        cluster.mark_down(4, &[5]);
        cluster.put(0, cluster.blind_write(&key("k"), "v", Consistency::All)).await.unwrap();
    });
    assert_eq!(holders(&cluster).len(), 6);
}

#[test]
fn write_supersedes_a_later_timestamp_behind_the_relay() {
    let cluster = two_centers();
    let write = |value: &str, level| PutRequest {
        table: Arc::clone(&cluster.latest),
        ..cluster.write(&key("k"), value, level)
    };
    cluster.sim.run(async {
        cluster.nodes[3].core.node.clock.observe(Micros(cluster.wall().0 + 30_000_000), cluster.wall());
        cluster.mark_down(3, &[0, 1, 2, 4]);
        cluster.put(3, write("ahead", Consistency::LocalQuorum)).await.unwrap();
        cluster.put(0, write("v", Consistency::All)).await.unwrap();
        cluster.pause(600).await;
    });
    assert_eq!(holders(&cluster).len(), 6);
}

#[test]
fn coordinator_learns_of_a_newer_layout_behind_the_relay() {
    let cluster = two_centers();
    let next = Arc::new(cluster.layout.next(3, members(0..6), Vec::new()));
    let activate = |node: usize| cluster.set_layouts(node, &[&cluster.layout, &next], 2);
    activate(5);
    cluster.sim.run(async {
        let learn = async {
            cluster.pause(50).await;
            assert!(
                cluster.nodes[0].peer_sync.layouts.lock().unwrap().iter().any(|(peer, _)| *peer == host(5))
            );
            (0..5).for_each(activate);
        };
        let write = cluster.put(0, cluster.blind_write(&key("k"), "v", Consistency::All));
        let (outcome, ()) = futures::join!(write, learn);
        outcome.unwrap();
    });
    assert_eq!(holders(&cluster).len(), 6);
}

#[test]
fn write_that_was_sent_twice_may_have_been_applied() {
    for (link, applied) in [(LinkState::Up, WriteApplied::No), (LinkState::Slow(30), WriteApplied::Maybe)] {
        let cluster = two_centers();
        for node in &cluster.nodes {
            node.store.overloaded.store(true, Ordering::SeqCst);
        }
        cluster.link(5, link);
        let mut write = cluster.write(&key("k"), "v", Consistency::All);
        write.table = Arc::clone(&cluster.latest);
        assert_eq!(cluster.sim.run(cluster.put(0, write)).unwrap_err().applied, Some(applied));
    }
}

#[test]
fn relay_passes_on_only_writes_and_the_hints_that_it_has_accepted() {
    let cluster = two_centers();
    let view = cluster.nodes[0].views.load();
    let relay = |request: ReplicaRequest| {
        let sent = cluster.nodes[0].core.runtime.wall();
        let request =
            RelayRequest { others: vec![host(3)], wait_ms: 20, sent, request: view.encode(request) };
        let envelope =
            Envelope { from: view.me, fence: view.fence, request: ReplicaRequest::Relay(request.into()) };
        cluster.sim.run(cluster.nodes[4].handler.dispatch(envelope, Duration::from_secs(1)))
    };
    assert_eq!(relay(ReplicaRequest::Ping), ReplicaResponse::Rejected(ReplicaRejection::Malformed));
    let hints = vec![crate::hints::hint_builder(&cluster)("k")];
    cluster.net.calls.lock().unwrap().clear();
    cluster.nodes[4].store.full.store(true, Ordering::SeqCst);
    let hints = ReplicaRequest::Hints(HintsRequest { purpose: HintsPurpose::Deliver, hints });
    let own = ReplicaResponse::Rejected(ReplicaRejection::DiskFull).encode();
    assert_eq!(relay(hints), ReplicaResponse::Relayed(vec![Some(own), None]));
    assert!(cluster.net.calls.lock().unwrap().is_empty());
}

#[test]
fn relay_executes_a_late_request_but_does_not_pass_it_on() {
    for (delay_ms, responding) in [(59_000, 3), (61_000, 1)] {
        let cluster = two_centers();
        cluster.sim.run(async {
            cluster.put(0, cluster.blind_write(&key("k"), "v", Consistency::All)).await.unwrap();
            cluster.pause(delay_ms).await;
        });
        let calls = std::mem::take(&mut *cluster.net.calls.lock().unwrap());
        let (_, late) =
            calls.into_iter().find(|(_, sent)| matches!(sent.request, ReplicaRequest::Relay(_))).unwrap();
        let response = cluster.sim.run(cluster.nodes[4].handler.dispatch(late, Duration::from_secs(1)));
        let ReplicaResponse::Relayed(responses) = response else { panic!("{response:?}") };
        assert_eq!(responses.iter().flatten().count(), responding);
        assert_eq!(cluster.net.calls.lock().unwrap().len(), responding - 1);
    }
}

/// Writes `k` while the other data centre is unreachable. Returns the replica after which the only hint is named.
async fn write_while_cut(cluster: &RequestTestCluster) -> HostId {
    for node in 3..6 {
        cluster.link(node, LinkState::Unreachable);
    }
    cluster.put(0, cluster.write(&key("k"), "v", Consistency::LocalQuorum)).await.unwrap();
    cluster.pause(10).await;
    for node in 3..6 {
        cluster.link(node, LinkState::Up);
    }
    let targets = hinted(cluster);
    assert_eq!((targets.len(), targets[0].1), (1, 1));
    let Center { center, first } = targets[0].0 else { panic!("{targets:?}") };
    assert_eq!(center, CenterId::of("b"));
    first
}

#[test]
fn data_center_that_misses_a_write_gets_one_hint_through_a_relay() {
    let cluster = two_centers();
    cluster.sim.run(async {
        write_while_cut(&cluster).await;
        start_delivery(&cluster, 0);
        cluster.pause(1000).await;
    });
    assert_eq!((relays(&cluster).len(), holders(&cluster).len()), (1, 6));
    assert!(hinted(&cluster).is_empty() && cluster.nodes[0].hints.stats().iter().all(is_accounted_for));
}

#[test]
fn replica_that_misses_the_hint_of_its_data_center_gets_its_own() {
    let cluster = two_centers();
    cluster.sim.run(async {
        write_while_cut(&cluster).await;
        cluster.mark_down(0, &[3, 4, 5]);
        start_delivery(&cluster, 0);
        cluster.pause(1000).await;
        assert_eq!(cluster.nodes[0].hints.count(), 1, "the hint waits until a node is up");
        cluster.nodes[0].hints.set_paused(Some(Node(host(4))), true);
        cluster.mark_down(0, &[5]);
        cluster.pause(1000).await;
        assert_eq!(
            (holders(&cluster), hinted(&cluster)),
            (vec![0, 1, 2, 3], vec![(Node(host(4)), 1), (Node(host(5)), 1)])
        );
        cluster.nodes[0].hints.set_paused(None, false);
        cluster.mark_down(0, &[]);
        cluster.pause(1000).await;
    });
    assert_eq!(holders(&cluster).len(), 6);
}

/// Activates a layout without `gone`. Node 0 takes those in `down` for down. Returns the nodes that stay.
fn remove_member(cluster: &RequestTestCluster, gone: HostId, down: &[usize]) -> Vec<usize> {
    let staying: Vec<usize> = (0..6).filter(|node| host(*node) != gone).collect();
    let next = Arc::new(cluster.layout.next(3, members(staying.iter().copied()), Vec::new()));
    for node in 1..6 {
        cluster.set_layouts(node, &[&next], 3);
    }
    let parts = ViewParts { layouts: vec![next], read_version: 3, ..cluster.parts(0, down) };
    cluster.nodes[0].views.set(View::build(parts, None));
    staying
}

#[test]
fn hint_waits_for_its_data_center_after_its_first_replica_has_left() {
    let cluster = two_centers();
    cluster.sim.run(async {
        let first = write_while_cut(&cluster).await;
        remove_member(&cluster, first, &[3, 4, 5]);
        start_delivery(&cluster, 0);
        cluster.pause(1000).await;
        assert_eq!((cluster.nodes[0].hints.count(), holders(&cluster)), (1, vec![0, 1, 2]));
        let staying = remove_member(&cluster, first, &[]);
        cluster.pause(1000).await;
        assert_eq!((cluster.nodes[0].hints.count(), holders(&cluster)), (0, staying));
    });
}

#[test]
fn lag_counts_a_shared_hint_after_its_first_replica_has_left() {
    let cluster = two_centers();
    let node = &cluster.nodes[0];
    let first = cluster.sim.run(write_while_cut(&cluster));
    let created = node.hints.stats()[0].oldest.unwrap();
    remove_member(&cluster, first, &[]);
    let oldest = ["a", "b"].map(|center| node.hints.oldest_for_center(&node.views.load(), center));
    assert_eq!(oldest, [None, Some(created)]);
}

#[test]
fn shared_hint_stays_until_a_copy_is_stored_for_an_owner() {
    let cluster = two_centers();
    let hints = &cluster.nodes[0].hints;
    cluster.sim.run(async {
        write_while_cut(&cluster).await;
        for node in 3..6 {
            hints.set_paused(Some(Node(host(node))), true);
        }
        hints.config.target_bytes_max.set(0);
        start_delivery(&cluster, 0);
        cluster.pause(1000).await;
        assert_eq!(hints.count(), 1);
        assert!(hints.stats().iter().all(|stats| stats.dropped.total() == 0), "waiting drops nothing");
        hints.set_paused(None, false);
        cluster.pause(5000).await;
    });
    assert_eq!(holders(&cluster).len(), 6);
}

#[test]
fn leaving_node_without_room_moves_the_copies_of_a_shared_hint() {
    let cluster = two_centers();
    cluster.sim.run(async {
        write_while_cut(&cluster).await;
        cluster.nodes[0].hints.config.target_bytes_max.set(0);
        remove_member(&cluster, host(0), &[3, 4, 5]);
        start_delivery(&cluster, 0);
        cluster.pause(1000).await;
    });
    let count = |node: usize| cluster.nodes[node].hints.count();
    assert_eq!((count(0), count(1) + count(2)), (0, 3));
}

#[test]
fn queues_with_a_common_receiver_share_its_rate() {
    const RATE: u64 = 120 << 10;
    let cluster = two_centers();
    for node in &cluster.nodes {
        node.hints.config.rate_bytes.set(RATE);
    }
    cluster.sim.run(async {
        // At that rate, each queue waits for more than half a second after it has sent this value.
        cluster.put(0, cluster.write(&key("k"), &"v".repeat(90_000), Consistency::All)).await.unwrap();
        let token = cluster.layout.token(&cluster.siblings, &key("k"));
        let at = KeyAddress { table: cluster.siblings.id, token, key: key("k") };
        let record = cluster.nodes[0].store.peek(&key("k")).unwrap();
        let hint = Hint { created: cluster.wall(), marks: Default::default(), at, record, is_counted: false };
        let shared = Center { center: CenterId::of("b"), first: host(3) };
        for target in [Node(host(1)), Node(host(3)), Node(host(4)), shared] {
            assert!(cluster.nodes[0].hints.add(target, hint.clone()));
        }
        start_delivery(&cluster, 0);
        cluster.pause(500).await;
        let rates: Vec<_> = cluster.nodes[0].hints.stats().iter().map(|stats| stats.rate_bytes).collect();
        assert_eq!(rates, [RATE, RATE / 2, RATE / 2, RATE / 3].map(Some));
    });
}

#[test]
fn leaving_node_hands_over_the_hint_of_a_data_center_that_is_down() {
    let cluster = two_centers();
    cluster.sim.run(async {
        write_while_cut(&cluster).await;
        let next = Arc::new(cluster.layout.next(3, members(1..6), Vec::new()));
        for node in 1..6 {
            cluster.set_layouts(node, &[&next], 3);
        }
        let parts = ViewParts { layouts: vec![next], read_version: 3, ..cluster.parts(0, &[3, 4, 5]) };
        cluster.nodes[0].views.set(View::build(parts, None));
        start_delivery(&cluster, 0);
        cluster.pause(2000).await;
        assert_eq!((cluster.nodes[0].hints.count(), holders(&cluster)), (0, vec![0, 1, 2]));
        for node in 1..3 {
            start_delivery(&cluster, node);
        }
        cluster.pause(1000).await;
    });
    assert_eq!(holders(&cluster).len(), 6);
}
