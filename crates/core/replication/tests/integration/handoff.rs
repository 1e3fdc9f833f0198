//! Hint delivery tests: batching, one hint per key, routing to the right owners, and handover when the
//! storing node leaves.

use crate::hints::{is_accounted_for, start_delivery, wait_delivered};
use crate::slow_nodes::mark_stalled;
use dunlin_replication::coordinator::PutRequest;
use dunlin_replication::hints::QueueTarget::Node;
use dunlin_replication::message::hints::{Hint, HintOutcome, HintsPurpose, HintsRequest};
use dunlin_replication::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_replication::view::{View, ViewParts};
use dunlin_testcluster::{EditWrite, RequestTestCluster, host, insert, key, member, text_table};
use dunlin_testkit::network::LinkState;
use dunlin_types::schema::Replication;
use dunlin_types::{Consistency, Durability, Key, KeyAddress, Micros, Record, Token};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Returns the number of hint messages sent so far, and the number of hints in them.
fn sent(cluster: &RequestTestCluster) -> (usize, usize) {
    let calls = cluster.net.calls.lock().unwrap();
    let sizes = calls.iter().filter_map(|(_, envelope)| match &envelope.request {
        ReplicaRequest::Hints(request) => Some(request.hints.len()),
        _ => None,
    });
    sizes.fold((0, 0), |(messages, hints), size| (messages + 1, hints + size))
}

/// Writes a key through node 0, and returns its token and record.
async fn record(cluster: &RequestTestCluster, key: &Key) -> (Token, Record) {
    cluster.put(0, cluster.write(key, "v", Consistency::One)).await.unwrap();
    (cluster.layout.token(&text_table(), key), cluster.nodes[0].store.peek(key).unwrap())
}

#[test]
fn one_key_is_sent_once_and_many_keys_in_one_message() {
    let cluster = RequestTestCluster::new(3, 3);
    start_delivery(&cluster, 0);
    cluster.sim.run(async {
        cluster.mark_down(0, &[2]);
        for round in 0..20 {
            for name in (0..50).chain(0..50) {
                let mut write =
                    cluster.write(&key(&format!("k{name}")), &format!("v{round}"), Consistency::Quorum);
                write.table = Arc::clone(&cluster.latest);
                cluster.put(0, write).await.unwrap();
            }
            // Let the buffer be flushed between rounds, so that the segment has several hints per key.
            cluster.pause(300).await;
        }
        let kept = cluster.nodes[0].hints.count();
        assert!((50..1900).contains(&kept), "{kept} of 2000");
        cluster.mark_down(0, &[]);
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10)).await);
        assert_eq!(sent(&cluster), (1, 50));
        for name in 0..50 {
            assert_eq!(cluster.stored_values(2, &key(&format!("k{name}"))), ["v19"]);
        }
        let stats = &cluster.nodes[0].hints.stats()[0];
        assert_eq!((stats.delivered, stats.dropped.total(), stats.rate_bytes), (kept, 0, None));
    });
}

#[test]
fn delivery_is_limited_to_the_rate_granted_by_the_target() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        cluster.mark_down(0, &[2]);
        // 64 MiB in total; the target grants 16 MiB per second.
        for name in 0..64 {
            let mut write = cluster.write(&key(&format!("k{name}")), "", Consistency::Quorum);
            write.change().kind = insert(vec![1; 1 << 20].into());
            cluster.put(0, write).await.unwrap();
        }
        cluster.mark_down(0, &[]);
        assert_eq!(cluster.nodes[0].hints.stats()[0].eta, None);
        let started = cluster.sim.now_ms();
        start_delivery(&cluster, 0);
        cluster.pause(1500).await;
        let stats = &cluster.nodes[0].hints.stats()[0];
        assert_eq!(stats.rate_bytes, Some(16 << 20));
        assert_eq!(stats.eta.map(|left| left.as_secs()), Some(2));
        assert!(stats.count > 20, "{}", stats.count);
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(60)).await);
        let took = cluster.sim.now_ms() - started;
        assert!((3_900..6_000).contains(&took), "{took} ms");
    });
}

#[test]
fn pausing_one_target_does_not_affect_the_others() {
    let cluster = RequestTestCluster::new(3, 3);
    start_delivery(&cluster, 0);
    cluster.sim.run(async {
        cluster.mark_down(0, &[1, 2]);
        let hints = &cluster.nodes[0].hints;
        cluster.put(0, cluster.write(&key("k"), "v", Consistency::One)).await.unwrap();
        hints.set_paused(Some(host(2).into()), true);
        cluster.mark_down(0, &[]);
        assert!(wait_delivered(&cluster.nodes[0], Some(host(1)), Duration::from_secs(5)).await);
        assert!(!wait_delivered(&cluster.nodes[0], Some(host(2)), Duration::from_secs(5)).await);
        assert_eq!(hints.stats().iter().map(|s| s.paused).collect::<Vec<_>>(), [false, true]);
        hints.set_paused(None, false);
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(5)).await);
        assert_eq!(cluster.stored_values(2, &key("k")), ["v"]);
    });
}

#[test]
fn hints_older_than_gc_grace_are_dropped_and_counted() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let (token, old) = record(&cluster, &key("old")).await;
        cluster.mark_down(0, &[1, 2]);
        let hints = &cluster.nodes[0].hints;
        let late = key("late");
        let at = KeyAddress { table: cluster.siblings.id, token, key: late.clone() };
        hints.add(
            host(1),
            Hint {
                created: cluster.wall(),
                marks: Default::default(),
                at,
                record: old.clone(),
                is_counted: false,
            },
        );
        let grace = u64::from(cluster.siblings.gc_grace_s) * 1000;
        cluster.pause(grace + 1000).await;
        hints.flush(Durability::Buffered);
        let at = KeyAddress { table: cluster.siblings.id, token, key: key("k") };
        assert!(
            !hints.add(
                host(1),
                Hint {
                    created: cluster.wall(),
                    marks: Default::default(),
                    at,
                    record: old.clone(),
                    is_counted: false
                }
            ),
            "the hint window has passed"
        );
        start_delivery(&cluster, 0);
        cluster.mark_down(0, &[]);
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10)).await);
        assert!(cluster.stored_values(1, &late).is_empty());
        let dropped = hints.stats()[0].dropped;
        assert_eq!((dropped.gc_grace, dropped.window, dropped.total()), (1, 1, 2));
        assert!(is_accounted_for(&hints.stats()[0]));
    });
}

/// Regression: a paused coordinator stored a hint so late that it resurrected a value.
#[test]
fn age_of_a_hint_counts_from_the_start_of_its_write() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.link(2, LinkState::RequestLost);
    cluster.sim.run(async {
        let write = cluster.write(&key("k"), "v", Consistency::Quorum);
        cluster.put(0, PutRequest { table: Arc::clone(&cluster.latest), ..write }).await.unwrap();
        // The hint is stored when the call times out, so it has existed for less than the grace period.
        cluster.pause(u64::from(cluster.latest.gc_grace_s) * 1000 + 10).await;
        cluster.link(2, LinkState::Up);
        start_delivery(&cluster, 0);
        let hints = &cluster.nodes[0].hints;
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10)).await);
        assert_eq!((hints.stats()[0].dropped.gc_grace, hints.stats()[0].delivered), (1, 0));
    });
}

/// Returns a write with an empty context, which supersedes no sibling.
fn concurrent_write(cluster: &RequestTestCluster, value: &str) -> PutRequest {
    let mut write = cluster.write(&key("k"), value, Consistency::Quorum);
    write.change().context = Some(Default::default());
    write
}

#[test]
fn hint_omits_siblings_that_would_soon_expire_it() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let grace_ms = u64::from(cluster.siblings.gc_grace_s) * 1000;
        cluster.put(0, concurrent_write(&cluster, "old")).await.unwrap();
        cluster.pause(grace_ms / 2 + 1000).await;
        cluster.put(0, concurrent_write(&cluster, "new")).await.unwrap();
        cluster.mark_down(0, &[2]);
        cluster.put(0, concurrent_write(&cluster, "newer")).await.unwrap();
        // The old sibling is now past `gc_grace`, but the hint must still be delivered.
        cluster.pause(grace_ms / 2 + 1000).await;
        start_delivery(&cluster, 0);
        cluster.mark_down(0, &[]);
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10)).await);
        assert_eq!(cluster.stored_values(2, &key("k")), ["new", "newer", "old"]);
        let calls = cluster.net.calls.lock().unwrap();
        let hints = calls.iter().filter_map(|(_, envelope)| match &envelope.request {
            ReplicaRequest::Hints(request) => Some(&request.hints),
            _ => None,
        });
        let values = |hint: &Hint| match &hint.record {
            Record::Siblings(set) => set.values().len(),
            _ => 0,
        };
        assert_eq!(hints.flatten().map(values).collect::<Vec<_>>(), [1]);
    });
}

#[test]
fn hint_is_as_old_as_its_latest_sibling() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let grace_ms = u64::from(cluster.siblings.gc_grace_s) * 1000;
        cluster.put(0, concurrent_write(&cluster, "old")).await.unwrap();
        cluster.pause(grace_ms / 4).await;
        cluster.mark_down(0, &[2]);
        cluster.put(0, concurrent_write(&cluster, "new")).await.unwrap();
        cluster.pause(grace_ms * 7 / 8).await;
        start_delivery(&cluster, 0);
        cluster.mark_down(0, &[]);
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10)).await);
        assert_eq!(cluster.stored_values(2, &key("k")), ["new", "old"]);
    });
}

#[test]
fn hints_that_expire_during_delivery_are_dropped() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let mut write = cluster.write(&key("k"), "", Consistency::One);
        write.change().kind = insert(vec![1; 1 << 20].into());
        cluster.put(0, write).await.unwrap();
        let large = cluster.nodes[0].store.peek(&key("k")).unwrap();
        let hints = &cluster.nodes[0].hints;
        let token = cluster.layout.token(&text_table(), &key("k"));
        for name in 0..4 {
            let at = KeyAddress { table: cluster.siblings.id, token, key: key(&format!("k{name}")) };
            hints.add(
                host(1),
                Hint {
                    created: cluster.wall(),
                    marks: Default::default(),
                    at,
                    record: large.clone(),
                    is_counted: false,
                },
            );
        }
        // At 16 MiB per second, the third hint is due after `gc_grace` has passed.
        cluster.pause(u64::from(cluster.siblings.gc_grace_s) * 1000 - 100).await;
        start_delivery(&cluster, 0);
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10)).await);
        let stats = &hints.stats()[0];
        assert_eq!((stats.delivered, stats.dropped.gc_grace), (2, 2));
    });
}

/// Sets up node 3 joining. Returns the cluster, the next layout, a key that node 3 takes over, and the node
/// (not 0) that loses it.
fn joining() -> (RequestTestCluster, Arc<dunlin_ring::Layout>, Key, usize) {
    let cluster = RequestTestCluster::with_joiners(3, 4, 3);
    let next = Arc::new(cluster.layout.next(3, (0..4).map(member).collect(), Vec::new()));
    for i in 0..1000 {
        let key = key(&format!("k{i}"));
        let owners = next.replicas(next.token(&text_table(), &key), &Replication::Simple(3));
        if let Some(loser) = (1..3).find(|node| !owners.contains(&host(*node))) {
            return (cluster, next, key, loser);
        }
    }
    unreachable!("node 3 gains at least one key");
}

#[test]
fn a_hint_for_a_node_that_loses_the_key_goes_to_the_new_owners_too() {
    let (cluster, next, key, loser) = joining();
    cluster.sim.run(async {
        let (token, record) = record(&cluster, &key).await;
        let hints = &cluster.nodes[0].hints;
        let at = KeyAddress { table: cluster.siblings.id, token, key: key.clone() };
        hints.add(
            host(loser),
            Hint {
                created: cluster.wall(),
                marks: Default::default(),
                at,
                record: record.clone(),
                is_counted: false,
            },
        );
        // Only the joining owner can replace the losing node in the next layout.
        for node in 0..4 {
            cluster.set_layouts(node, &[&cluster.layout, &next], 2);
        }
        cluster.link(3, LinkState::RequestLost);
        for n in (1..3).filter(|n| *n != loser) {
            cluster.link(n, LinkState::RequestLost);
        }
        start_delivery(&cluster, 0);
        cluster.pause(5_000).await;
        for node in 1..4 {
            cluster.link(node, LinkState::Up);
        }
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(60)).await);
        assert_eq!(
            (cluster.stored_values(loser, &key), cluster.stored_values(3, &key)),
            (vec!["v".into()], vec!["v".into()])
        );
    });
}

#[test]
fn hints_from_a_sender_with_a_stale_layout_are_rejected() {
    let (cluster, next, key, loser) = joining();
    cluster.sim.run(async {
        let (token, record) = record(&cluster, &key).await;
        cluster.set_layouts(loser, &[&cluster.layout, &next], 2);
        let hint = Hint {
            created: Micros(1),
            marks: Default::default(),
            at: KeyAddress { table: cluster.siblings.id, token, key: key.clone() },
            record,
            is_counted: false,
        };
        let request = HintsRequest { purpose: HintsPurpose::Deliver, hints: vec![hint] };
        let envelope = Envelope {
            from: host(0),
            fence: cluster.nodes[0].views.load().fence,
            request: ReplicaRequest::Hints(request),
        };
        let replica = &cluster.nodes[loser].handler;
        let unsure = replica.dispatch(envelope.clone(), Duration::from_secs(1)).await;
        assert!(
            matches!(unsure, ReplicaResponse::Rejected(ReplicaRejection::Failed(_))),
            "an old hint needs the sender's schema"
        );
        *cluster.nodes[loser].peer_sync.publish_schema.lock().unwrap() = Some(Box::new(|| ()));
        let rejected = replica.dispatch(envelope.clone(), Duration::from_secs(1)).await;
        assert!(
            matches!(rejected, ReplicaResponse::Rejected(ReplicaRejection::StaleLayout(_))),
            "{rejected:?}"
        );
        cluster.set_layouts(loser, &[&cluster.layout], 2);
        let ReplicaResponse::Hints(response) = replica.dispatch(envelope, Duration::from_secs(1)).await
        else {
            panic!("the hints were not accepted")
        };
        assert_eq!(response.outcomes, [HintOutcome::Obsolete]);
    });
}

#[test]
fn leaving_node_delivers_its_hints_or_moves_them_to_another_node() {
    let cluster = RequestTestCluster::new(4, 3);
    let left = Arc::new(cluster.layout.next(3, (1..4).map(member).collect(), Vec::new()));
    let leaving = |me: usize, down: &[usize]| {
        let node = &cluster.nodes[me];
        let parts = ViewParts {
            me: host(me),
            data_center: "dc".into(),
            layouts: vec![Arc::clone(&left)],
            read_version: 3,
            missed: Default::default(),
            schema: Arc::clone(&cluster.schema),
            alive: (0..4).filter(|i| !down.contains(i)).map(host).collect(),
            not_serving: BTreeMap::new(),
            addresses: BTreeMap::new(),
        };
        node.views.set(View::build(parts, Some(&node.views.load())));
    };
    let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
    cluster.sim.run(async {
        cluster.mark_down(0, &[1, 2]);
        cluster.put(0, cluster.write(&key, "v", Consistency::One)).await.unwrap();
        for node in 0..4 {
            leaving(node, &[2]);
        }
        start_delivery(&cluster, 0);
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10)).await);
        assert_eq!(cluster.stored_values(1, &key), ["v"]);
        let stats = cluster.nodes[0].hints.stats();
        let counts: Vec<_> = stats.iter().map(|s| (s.target, s.delivered, s.moved)).collect();
        assert_eq!(counts, [(Node(host(1)), 1, 0), (Node(host(2)), 0, 1)]);
        assert!(stats.iter().all(is_accounted_for));
        let holder = (1..4)
            .find(|node| cluster.nodes[*node].hints.count() == 1)
            .expect("another node stores the hint");
        start_delivery(&cluster, holder);
        for node in 1..4 {
            leaving(node, &[]);
        }
        assert!(wait_delivered(&cluster.nodes[holder], None, Duration::from_secs(10)).await);
        assert_eq!(cluster.stored_values(2, &key), ["v"]);
    });
}

#[test]
fn leaving_node_moves_no_hint_to_a_stalled_node() {
    for (stalled, healthy) in [(1, 3), (3, 1)] {
        let mut cluster = RequestTestCluster::new(4, 3);
        let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
        cluster.mark_down(0, &[2]);
        cluster.sim.run(cluster.put(0, cluster.write(&key, "v", Consistency::Quorum))).unwrap();

        cluster.layout = Arc::new(cluster.layout.next(3, (1..4).map(member).collect(), Vec::new()));
        (0..4).for_each(|node| cluster.mark_down(node, &[2]));
        mark_stalled(&cluster, stalled);
        start_delivery(&cluster, 0);
        assert!(cluster.sim.run(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(10))));
        assert_eq!([stalled, healthy].map(|node| cluster.nodes[node].hints.count()), [0, 1]);
    }
}
