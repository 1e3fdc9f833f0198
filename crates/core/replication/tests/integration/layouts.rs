//! Tests of requests during layout changes: every active layout counts, and requests with a stale layout are
//! rejected.

use dunlin_replication::coordinator::GetRequest;
use dunlin_ring::{Layout, LayoutStamp};
use dunlin_testcluster::{RequestTestCluster, host, member, text_table, visible_values};
use dunlin_testkit::network::LinkState;
use dunlin_types::schema::Replication;
use dunlin_types::{Consistency, ErrorCode, Key, KeyRef};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Sets up members 0..3 with node 3 joining. Returns the cluster, the next layout and a key that node 3
/// gains.
fn joining() -> (RequestTestCluster, Arc<Layout>, Key) {
    let cluster = RequestTestCluster::with_joiners(3, 4, 3);
    let next = Arc::new(cluster.layout.next(3, (0..4).map(member).collect(), Vec::new()));
    let keys = (0..1000).map(|i| dunlin_testcluster::key(&format!("k{i}")));
    let gained =
        |key: &Key| next.replicas(next.token(&text_table(), key), &Replication::Simple(3)).contains(&host(3));
    let key = keys.into_iter().find(gained).expect("node 3 gains some key");
    (cluster, next, key)
}

fn activate_both(cluster: &RequestTestCluster, next: &Arc<Layout>, nodes: &[usize]) {
    for node in nodes {
        cluster.set_layouts(*node, &[&cluster.layout, next], 2);
    }
}

#[test]
fn writes_go_to_every_active_layout_and_need_the_level_in_each() {
    let (cluster, next, key) = joining();
    activate_both(&cluster, &next, &[0, 1, 2, 3]);
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "v", Consistency::All)).await.unwrap();
        assert_eq!(cluster.stored_values(3, &key), ["v"]);
        cluster.link(3, LinkState::RequestLost);
        let error = cluster.put(0, cluster.write(&key, "w", Consistency::All)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::WriteTimeout);
        assert_eq!((error.required, error.received), (3, 2));
        assert_eq!(error.replicas.len(), 4);
    });
}

#[test]
fn strong_reads_repair_their_result_into_every_active_layout() {
    let (cluster, next, key) = joining();
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "v", Consistency::All)).await.unwrap();
        activate_both(&cluster, &next, &[0, 1, 2, 3]);
        assert_eq!(cluster.values(0, &key, Consistency::One).await, ["v"]);
        assert!(cluster.stored_values(3, &key).is_empty());
        assert_eq!(cluster.values(0, &key, Consistency::All).await, ["v"]);
        assert_eq!(cluster.stored_values(3, &key), ["v"]);
    });
}

#[test]
fn quorum_read_prefers_the_owners_that_serve_reads_to_a_joining_node() {
    let (cluster, next, key) = joining();
    activate_both(&cluster, &next, &[0, 1, 2, 3]);
    for reader in 0..3 {
        assert!(cluster.sim.run(cluster.values(reader, &key, Consistency::Quorum)).is_empty());
    }
    assert!(cluster.net.calls.lock().unwrap().iter().all(|(to, _)| *to != cluster.nodes[3].address));
}

#[test]
fn local_read_asks_a_joining_node_of_its_data_center_for_its_context_without_delay() {
    let (cluster, next, key) = joining();
    activate_both(&cluster, &next, &[0, 1, 2, 3]);
    cluster.sim.run(async {
        cluster.link(0, LinkState::Unreachable);
        let after = cluster.put(1, cluster.blind_write(&key, "v", Consistency::One)).await.unwrap().context;
        cluster.pause(10).await;
        for owner in [1, 2] {
            cluster.link(owner, LinkState::RequestLost);
        }

        let started = cluster.sim.now_ms();
        let read = GetRequest { after, ..cluster.read(&key, Consistency::LocalOne) };
        assert_eq!(visible_values(cluster.get(0, read).await.unwrap()), ["v"]);
        assert_eq!(cluster.sim.now_ms() - started, 2);
    });
}

#[test]
fn error_names_a_former_owner_only_if_the_level_needs_it() {
    let (cluster, _, key) = joining();
    cluster.await_handover(0, 3);
    cluster.sim.run(async {
        let error = cluster.put(0, cluster.write(&key, "v", Consistency::All)).await.unwrap_err();
        assert_eq!((error.code, error.required), (ErrorCode::Unavailable, 4));
        assert!(error.message.contains("former owners"), "{error}");

        cluster.link(1, LinkState::RequestLost);
        cluster.link(2, LinkState::RequestLost);
        let error = cluster.put(0, cluster.write(&key, "v", Consistency::Quorum)).await.unwrap_err();
        assert_eq!((error.code, error.required), (ErrorCode::WriteTimeout, 2));
        assert!(!error.message.contains("former owners"), "{error}");
    });
}

/// While three nodes join three others, a key has one continuing owner and two new ones. If the continuing
/// owner fails, a quorum needs two more responses, one for each layout.
#[test]
fn failed_replica_is_replaced_in_every_layout() {
    let cluster = RequestTestCluster::with_joiners(3, 6, 3);
    let next = Arc::new(cluster.layout.next(3, (0..6).map(member).collect(), Vec::new()));
    let stays = |key: &Key| {
        let owners = next.replicas(next.token(&text_table(), key), &Replication::Simple(3));
        let mut old = (0..3).filter(|node| owners.contains(&host(*node)));
        old.next().filter(|_| old.next().is_none())
    };
    let keys = (0..1000).map(|i| dunlin_testcluster::key(&format!("k{i}")));
    let (key, node) = keys.into_iter().find_map(|key| stays(&key).map(|node| (key, node))).unwrap();
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "v", Consistency::All)).await.unwrap();
        activate_both(&cluster, &next, &[0, 1, 2, 3, 4, 5]);
        cluster.nodes[node].store.corrupt.store(true, Ordering::SeqCst);
        for reader in (0..6).filter(|reader| *reader != node) {
            assert_eq!(cluster.values(reader, &key, Consistency::Quorum).await, ["v"], "read by {reader}");
        }
    });
}

#[test]
fn coordinator_with_a_stale_layout_is_rejected_catches_up_and_retries() {
    let (cluster, next, key) = joining();
    activate_both(&cluster, &next, &[1, 2, 3]);
    cluster.sim.run(async {
        let runtime = &cluster.nodes[0].core.runtime;
        let learn = async {
            runtime.sleep(std::time::Duration::from_millis(100)).await;
            activate_both(&cluster, &next, &[0]);
        };
        let write = cluster.put(0, cluster.write(&key, "v", Consistency::All));
        let (outcome, ()) = futures::join!(write, learn);
        outcome.unwrap();
        let stamps: Vec<_> = cluster.nodes[0].peer_sync.layouts.lock().unwrap().iter().map(|n| n.1).collect();
        assert!(stamps.contains(&LayoutStamp::of(&next)));
    });
    for node in (0..4).filter(|n| {
        next.replicas(next.token(&text_table(), &key), &Replication::Simple(3)).contains(&host(*n))
    }) {
        assert_eq!(cluster.stored_values(node, &key), ["v"], "node {node}");
    }
}

#[test]
fn coordinator_that_never_catches_up_fails_the_write() {
    let (cluster, next, key) = joining();
    activate_both(&cluster, &next, &[1, 2, 3]);
    cluster.sim.run(async {
        let error = cluster.put(0, cluster.write(&key, "v", Consistency::Quorum)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::NotReady, "{error}");
        assert!((0..4).all(|node| cluster.stored_values(node, &key).is_empty()));
    });
}

#[test]
fn read_under_a_retired_layout_is_rejected() {
    let (cluster, next, key) = joining();
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "v", Consistency::All)).await.unwrap();
        for node in [1, 2, 3] {
            cluster.set_layouts(node, &[&next], 3);
        }
        let error = cluster.get(0, cluster.read(&key, Consistency::Quorum)).await.unwrap_err();
        assert!(matches!(error.code, ErrorCode::ReadTimeout | ErrorCode::ReadFailure), "{error}");
        // A coordinator that is ahead of its replicas waits for them to catch up.
        activate_both(&cluster, &next, &[0]);
    });
}

#[test]
fn a_reader_ahead_of_its_replicas_waits_for_them() {
    let (cluster, next, key) = joining();
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "v", Consistency::All)).await.unwrap();
        activate_both(&cluster, &next, &[0]);
        let learn = async {
            cluster.pause(200).await;
            activate_both(&cluster, &next, &[1, 2, 3]);
        };
        let read = cluster.get(0, cluster.read(&key, Consistency::All));
        let (found, ()) = futures::join!(read, learn);
        assert_eq!(visible_values(found.unwrap()), ["v"]);
    });
}

#[test]
fn coordinator_using_a_retired_layout_catches_up_and_retries() {
    let (cluster, next, _) = joining();
    // A key that one old member no longer owns.
    let lost = |key: &Key| {
        let owners = next.replicas(next.token(&text_table(), key), &Replication::Simple(3));
        (1..3).any(|n| !owners.contains(&host(n)))
    };
    let key =
        (0..1000).map(|i| dunlin_testcluster::key(&format!("k{i}"))).find(lost).expect("some key moved");
    cluster.set_layouts(0, &[&cluster.layout, &next], 3);
    for node in [1, 2, 3] {
        cluster.set_layouts(node, &[&next], 3);
    }
    cluster.sim.run(async {
        let learn = async {
            cluster.pause(50).await;
            cluster.set_layouts(0, &[&next], 3);
        };
        let (outcome, ()) = futures::join!(cluster.put(0, cluster.write(&key, "v", Consistency::All)), learn);
        outcome.unwrap();
    });
}

#[test]
fn write_with_a_stale_layout_does_not_wait_for_an_unresponsive_replica() {
    let (cluster, next, key) = joining();
    activate_both(&cluster, &next, &[1, 3]);
    cluster.link(2, LinkState::RequestLost);
    cluster.sim.run(async {
        let learn = async {
            cluster.pause(100).await;
            activate_both(&cluster, &next, &[0]);
        };
        let write = cluster.put(0, cluster.write(&key, "v", Consistency::Quorum));
        let (outcome, ()) = futures::join!(write, learn);
        outcome.unwrap();
    });
}

#[test]
fn a_scan_ahead_of_its_replicas_waits_for_them() {
    let (cluster, next, key) = joining();
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "v", Consistency::All)).await.unwrap();
        // The coordinator already reads from the new layout; replicas that do not know it yet may lack data.
        cluster.set_layouts(0, &[&next], 3);
        let learn = async {
            cluster.pause(200).await;
            for node in [1, 2, 3] {
                cluster.set_layouts(node, &[&next], 3);
            }
        };
        let scan = crate::scan::scan_all(&cluster, 0, Consistency::Two, 10);
        let (found, ()) = futures::join!(scan, learn);
        assert_eq!(found, std::slice::from_ref(&key));
    });
}

#[test]
fn new_owner_with_old_data_counts_as_empty_while_another_owner_is_down() {
    let (cluster, next, key) = joining();
    let token = next.token(&text_table(), &key);
    let owners = next.replicas(token, &Replication::Simple(3));
    let down = (1..3).find(|node| owners.contains(&host(*node))).unwrap();
    let past = RequestTestCluster::new(3, 3);
    past.sim.run(async { past.put(1, past.write(&key, "deleted", Consistency::All)).await.unwrap() });
    let old = past.nodes[1].store.peek(&key).unwrap();
    cluster.nodes[3].store.load(KeyRef::new(cluster.siblings.id, token, &key), &old);
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "v", Consistency::All)).await.unwrap();
        cluster.link(down, LinkState::Unreachable);
        activate_both(&cluster, &next, &[0, 1, 2, 3]);
        cluster.nodes[3].store.needs_resync.store(true, Ordering::SeqCst);
        for reader in [0, 3] {
            assert_eq!(cluster.values(reader, &key, Consistency::Quorum).await, ["v"]);
        }
        assert_eq!(cluster.stored_values(3, &key), ["deleted", "v"]);
        let keys = std::slice::from_ref(&key);
        assert_eq!(crate::scan::scan_all(&cluster, 0, Consistency::Quorum, 10).await, keys);
        assert_eq!(crate::index_scan::lookup(&cluster, Consistency::Quorum, 10).await.unwrap(), keys);
        cluster.put(0, cluster.write(&key, "w", Consistency::Quorum)).await.unwrap();
        assert_eq!(cluster.values(0, &key, Consistency::Quorum).await, ["w"]);
        // An owner in the layout that serves reads is never taken for empty.
        cluster.nodes[3 - down].store.needs_resync.store(true, Ordering::SeqCst);
        cluster.get(0, cluster.read(&key, Consistency::Quorum)).await.unwrap_err();
    });
}
