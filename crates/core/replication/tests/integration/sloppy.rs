//! Sloppy quorum tests: fallback replicas store durable hints for replicas that are down, and deliver them
//! later.

use crate::hints::{start_delivery, wait_delivered};
use dunlin_peers::node::handed_off::HandoffReport;
use dunlin_peers::node::stored_hints::StoredHints;
use dunlin_peers::view::View;
use dunlin_replication::coordinator::PutRequest;
use dunlin_replication::hints::QueueTarget::Node;
use dunlin_replication::hints::{HintConfig, HintStore};
use dunlin_testcluster::wide_table::{set, suffix};
use dunlin_testcluster::{EditWrite, RequestTestCluster, host, key, member, text_table, visible_values};
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::network::LinkState;
use dunlin_testkit::time::time_of;
use dunlin_types::error::WriteApplied;
use dunlin_types::mutation::ChangeKind;
use dunlin_types::schema::{ConflictMode, Replication};
use dunlin_types::{Consistency, Context, ErrorCode, Key, KeyRef, Record, ReplicaOutcome};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const MODES: [ConflictMode; 2] = [ConflictMode::Siblings, ConflictMode::LastWriteWins];

pub fn write(
    cluster: &RequestTestCluster,
    mode: ConflictMode,
    key: &Key,
    value: &str,
    level: Consistency,
) -> PutRequest {
    let mut write = cluster.write(key, value, level);
    if mode == ConflictMode::LastWriteWins {
        write.table = Arc::clone(&cluster.latest);
    }
    write
}

/// Marks the given nodes as down on every node, and makes them unreachable.
pub fn take_down(cluster: &RequestTestCluster, down: &[usize]) {
    for node in 0..cluster.nodes.len() {
        cluster.mark_down(node, down);
        cluster.link(node, if down.contains(&node) { LinkState::Unreachable } else { LinkState::Up });
    }
}

/// Returns each node that stores hints, with the nodes that the hints are for.
pub fn hints(cluster: &RequestTestCluster) -> Vec<(usize, Vec<usize>)> {
    let at = |node: usize| {
        let stats = cluster.nodes[node].hints.stats().into_iter().filter(|s| s.count > 0);
        let targets = stats.map(|s| (0..16).find(|i| Node(host(*i)) == s.target).unwrap());
        (node, targets.collect::<Vec<usize>>())
    };
    (0..cluster.nodes.len()).map(at).filter(|(_, targets)| !targets.is_empty()).collect()
}

/// Tells every node which nodes have counted hints, as gossip would.
pub fn announce_hints(cluster: &RequestTestCluster) {
    let reports = cluster
        .nodes
        .iter()
        .map(|node| (node.host, HandoffReport { counted: node.hints.counted(), ..Default::default() }));
    for node in &cluster.nodes {
        node.core.node.handoff.set(reports.clone().collect());
    }
}

pub async fn hand_off(cluster: &RequestTestCluster) {
    take_down(cluster, &[]);
    for node in 0..cluster.nodes.len() {
        start_delivery(cluster, node);
        assert!(wait_delivered(&cluster.nodes[node], None, Duration::from_secs(10)).await);
    }
}

#[test]
fn fallback_replicas_meet_the_level_and_deliver_their_hints() {
    for mode in MODES {
        let cluster = RequestTestCluster::sloppy(6, 3);
        let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
        cluster.sim.run(async {
            take_down(&cluster, &[1, 2]);
            let all = write(&cluster, mode, &key, "v", Consistency::All);
            cluster.put(4, all).await.unwrap();
            let stored = hints(&cluster);
            assert_eq!(stored.iter().map(|(_, targets)| targets.len()).sum::<usize>(), 2, "{stored:?}");
            let token = cluster.layout.token(&text_table(), &key);
            let replicas = cluster.layout.replicas(token, &Replication::Simple(3));
            let next: Vec<_> = cluster.layout.walk(token).filter(|host| !replicas.contains(host)).collect();
            assert!(
                stored.iter().all(|(node, _)| next[..2].contains(&host(*node))),
                "the next two nodes on the ring are the fallbacks: {stored:?}"
            );
            assert_eq!(stored.iter().flat_map(|(_, targets)| targets).sum::<usize>(), 1 + 2);
            let mut read = cluster.read(&key, Consistency::Quorum);
            read.table = write(&cluster, mode, &key, "", Consistency::One).table;
            assert_eq!(visible_values(cluster.get(4, read).await.unwrap()), ["v"]);
            hand_off(&cluster).await;
            for node in 0..3 {
                assert_eq!(cluster.stored_values(node, &key), ["v"]);
            }
            for node in 3..6 {
                assert!(cluster.stored_values(node, &key).is_empty());
            }
        });
    }
}

/// A read before a write takes the time of hints from fallback replicas, and only the coordinating replica stores it.
#[test]
fn hint_of_a_write_beside_a_sibling_has_the_noted_time_of_hints() {
    let cluster = RequestTestCluster::sloppy(6, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
    let stored = |node: usize| cluster.nodes[node].store.peek(&key);
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "old", Consistency::All)).await.unwrap();
        let Some(Record::Siblings(mut noted)) = stored(0) else { panic!("no row") };
        noted.note_hinted(noted.written_max());
        let at = KeyRef::new(cluster.siblings.id, cluster.layout.token(&text_table(), &key), &key);
        cluster.nodes[0].store.load(at, &Record::Siblings(noted));

        take_down(&cluster, &[2]);
        cluster.put(0, cluster.blind_write(&key, "new", Consistency::All)).await.unwrap();
        hand_off(&cluster).await;
        assert_eq!(cluster.stored_values(2, &key), ["new", "old"]);
        assert_eq!(stored(2), stored(0));
    });
}

/// The record of a partial write does not include its client's context, so its hint must not either.
#[test]
fn hint_of_a_partial_write_covers_no_more_than_its_record() {
    let cluster = RequestTestCluster::sloppy(3, 3).with_wide_table(ConflictMode::Siblings);
    let stored = |node: usize| cluster.nodes[node].store.contents(cluster.rows.id);
    cluster.sim.run(async {
        let deletion = cluster.mutate("p", [ChangeKind::DeleteRow { row: suffix(1) }.into()]);
        let deletion =
            PutRequest { consistency: Consistency::All, ..deletion.with_context(Some(Context::new())) };
        cluster.put(0, deletion).await.unwrap();

        take_down(&cluster, &[2]);
        let mut noted = Context::new();
        noted.note_hinted(cluster.wall());
        cluster.put(0, cluster.mutate("p", [set(1, 1, "new")]).with_context(Some(noted))).await.unwrap();
        hand_off(&cluster).await;
        assert_eq!(cluster.stored_texts(2), ["new"]);
        assert_eq!(stored(2), stored(0));
    });
}

#[test]
fn fallback_replicas_store_the_write_when_all_owners_are_down() {
    for mode in MODES {
        let cluster = RequestTestCluster::sloppy(6, 3);
        let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
        cluster.sim.run(async {
            take_down(&cluster, &[0, 1, 2]);
            for (node, value) in [(3, "a"), (4, "b")] {
                cluster.put(node, write(&cluster, mode, &key, value, Consistency::Quorum)).await.unwrap();
            }
            hand_off(&cluster).await;
            for node in 0..3 {
                assert_eq!(cluster.stored_values(node, &key), ["b"]);
            }
        });
    }
}

#[test]
fn a_write_with_no_owner_up_returns_a_context_that_supersedes_it() {
    let cluster = RequestTestCluster::sloppy(6, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
    cluster.sim.run(async {
        take_down(&cluster, &[0, 1, 2]);
        let first = cluster.put(3, cluster.write(&key, "a", Consistency::Quorum)).await.unwrap();
        let mut second = cluster.write(&key, "b", Consistency::Quorum);
        second.change().context = first.context;
        cluster.put(5, second).await.unwrap();
        hand_off(&cluster).await;
        for node in 0..3 {
            assert_eq!(cluster.stored_values(node, &key), ["b"]);
        }
    });
}

#[test]
fn hint_acknowledged_by_a_fallback_survives_its_crash() {
    let mut cluster = RequestTestCluster::sloppy(4, 3);
    let fs = Arc::new(MemFs::new());
    cluster.nodes[3] = cluster.make_node(3, fs.clone());
    let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
    cluster.sim.run(async {
        take_down(&cluster, &[2]);
        cluster.put(0, cluster.write(&key, "v", Consistency::All)).await.unwrap();
    });
    fs.crash(1);
    let runtime = Arc::clone(&cluster.nodes[3].core.runtime);
    let found = HintStore::open(fs, runtime.clone(), time_of(runtime.clone()), HintConfig::default())
        .unwrap()
        .stats();
    assert_eq!(found.iter().map(|s| (s.target, s.count)).collect::<Vec<_>>(), [(Node(host(2)), 1)]);
}

#[test]
fn write_is_unavailable_with_too_few_fallbacks() {
    for mode in MODES {
        let cluster = RequestTestCluster::sloppy(4, 3);
        let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
        cluster.sim.run(async {
            take_down(&cluster, &[1, 2]);
            let error = cluster.put(0, write(&cluster, mode, &key, "v", Consistency::All)).await.unwrap_err();
            assert_eq!((error.code, error.applied), (ErrorCode::Unavailable, Some(WriteApplied::No)));
            assert!(hints(&cluster).is_empty());
            // One fallback is available, which is enough for a quorum.
            cluster.put(0, write(&cluster, mode, &key, "v", Consistency::Quorum)).await.unwrap();
        });
    }
}

#[test]
fn fallback_that_cannot_store_the_hint_does_not_count() {
    let mut cluster = RequestTestCluster::sloppy(4, 3);
    let fs = Arc::new(MemFs::new());
    fs.set_capacity(Some(1_000));
    cluster.nodes[3] = cluster.make_node(3, fs.clone());
    dunlin_storage::fs::Fs::open(&*fs, "other", dunlin_storage::fs::OpenMode::CreateNew)
        .unwrap()
        .write_at(0, &[0; 960])
        .unwrap();
    let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
    cluster.sim.run(async {
        take_down(&cluster, &[2]);
        let error = cluster.put(0, cluster.blind_write(&key, "v", Consistency::All)).await.unwrap_err();
        assert_eq!(error.applied, Some(WriteApplied::Maybe));
        let missing = [("n2".into(), ReplicaOutcome::Down), ("n3".into(), ReplicaOutcome::Overloaded)];
        assert_eq!((error.received, &error.replicas[2..]), (2, &missing[..]));
        // The coordinator then stores a hint itself, as for any replica that is down.
        assert_eq!(hints(&cluster), [(0, vec![2])]);
    });
}

#[test]
fn error_lists_replicas_covered_by_a_fallback_as_hinted() {
    let cluster = RequestTestCluster::sloppy(4, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
    cluster.sim.run(async {
        take_down(&cluster, &[2]);
        cluster.link(1, LinkState::RequestLost);
        let error = cluster.put(0, cluster.blind_write(&key, "v", Consistency::All)).await.unwrap_err();
        assert_eq!((error.code, error.required, error.received), (ErrorCode::WriteTimeout, 3, 2));
        assert!(error.replicas.contains(&("n2".into(), ReplicaOutcome::Hinted)), "{:?}", error.replicas);
    });
}

#[test]
fn fallback_is_in_the_same_data_center_as_the_replica() {
    let cluster = RequestTestCluster::over_centers(&["a", "a", "a", "b", "b"], 1, true);
    let key = cluster.key_owned_by(3);
    cluster.sim.run(async {
        take_down(&cluster, &[3]);
        cluster.put(0, cluster.write(&key, "v", Consistency::EachQuorum)).await.unwrap();
        assert_eq!(hints(&cluster), [(4, vec![3])]);
        // All of data centre b is down; live non-replicas in a cannot be fallbacks for it.
        take_down(&cluster, &[3, 4]);
        let error = cluster.put(0, cluster.write(&key, "w", Consistency::EachQuorum)).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::Unavailable, Some(WriteApplied::No)));
        cluster.put(0, cluster.write(&key, "w", Consistency::LocalQuorum)).await.unwrap();
    });
}

/// Writes at ALL through the first of the owners 0, 1 and 2, which must succeed soon and call no other node.
async fn assert_owners_take_a_write_soon(cluster: &RequestTestCluster) {
    let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
    cluster.put(0, write(cluster, ConflictMode::LastWriteWins, &key, "v", Consistency::All)).await.unwrap();
    assert!(cluster.sim.now_ms() < 50, "{} ms", cluster.sim.now_ms());
    assert_eq!(
        cluster.net.calls.lock().unwrap().iter().filter_map(|(to, _)| cluster.node_at(*to)).max(),
        Some(2)
    );
}

#[test]
fn owner_with_a_newer_layout_gets_the_write_again_instead_of_a_fallback() {
    let cluster = RequestTestCluster::sloppy(4, 3);
    let next = Arc::new(cluster.layout.next(3, (0..4).map(member).collect(), Vec::new()));
    let activate = |node| cluster.set_layouts(node, &[&cluster.layout, &next], 2);
    activate(1);
    let catch_up = async {
        cluster.pause(10).await;
        (0..4).for_each(activate);
    };
    cluster.sim.run(futures::future::join(assert_owners_take_a_write_soon(&cluster), catch_up));
}

#[test]
fn owner_that_lacks_the_table_gets_the_write_again_instead_of_a_fallback() {
    let cluster = RequestTestCluster::sloppy(4, 3);
    let views = Arc::clone(&cluster.nodes[1].views);
    let with_table = views.load();
    cluster.drop_table(1, &cluster.latest);
    let publish = move || views.set(View::clone(&with_table));
    *cluster.nodes[0].peer_sync.publish_schema.lock().unwrap() = Some(Box::new(publish));
    cluster.sim.run(assert_owners_take_a_write_soon(&cluster));
}

#[test]
fn write_fails_at_its_deadline_if_the_disk_of_its_coordinator_hangs() {
    let cluster = RequestTestCluster::sloppy(3, 3);
    cluster.nodes[0].store.sync_ms.store(60_000, Ordering::SeqCst);
    let request = write(&cluster, ConflictMode::LastWriteWins, &key("k"), "v", Consistency::All);
    let error = cluster.sim.run(cluster.put(0, request)).unwrap_err();
    assert_eq!((error.code, cluster.sim.now_ms()), (ErrorCode::WriteTimeout, 500));
}

#[test]
fn strict_keyspaces_use_no_fallbacks() {
    let cluster = RequestTestCluster::new(6, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
    cluster.sim.run(async {
        take_down(&cluster, &[1, 2]);
        let error = cluster.put(4, cluster.write(&key, "v", Consistency::Quorum)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Unavailable);
    });
    assert!(hints(&cluster).is_empty());
}
