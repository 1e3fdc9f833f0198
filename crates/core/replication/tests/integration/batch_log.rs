//! Logged batches. A node replays batches only once a test has started its hint delivery.

use crate::data_centers::{relays, two_centers};
use crate::hints::start_delivery;
use crate::slow_nodes::mark_stalled;
use dunlin_peers::message::ReplicaRequest;
use dunlin_peers::message::hints::BatchLogRequest;
use dunlin_replication::batch::BatchError;
use dunlin_replication::coordinator::PutRequest;
use dunlin_testcluster::wide_table::{MODES, delete, set};
use dunlin_testcluster::{EditWrite, RequestTestCluster, member};
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::network::LinkState;
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::{BoxFuture, timeout};
use dunlin_types::schema::ConflictMode::{LastWriteWins, Siblings};
use dunlin_types::{Consistency, Context, ErrorCode, Generation};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Time within which a batch is replayed.
const REPLAY_MS: u64 = 12_000;

fn pair(cluster: &RequestTestCluster, value: &str) -> [PutRequest; 2] {
    ["p", "q"].map(|partition| cluster.mutate(partition, [set(1, 1, value)]))
}

fn put_logged(
    cluster: &RequestTestCluster,
    requests: [PutRequest; 2],
) -> BoxFuture<'_, Result<(), BatchError>> {
    Box::pin(async move { cluster.nodes[0].coordinator.put_logged(&requests).await.map(drop) })
}

fn logged(cluster: &RequestTestCluster) -> Vec<u64> {
    cluster.nodes.iter().map(|node| node.hints.batches.count()).collect()
}

/// Drops node 0's coordination of a batch as soon as nodes 1 and 2 have logged it.
async fn abandon(cluster: &RequestTestCluster, value: &str) {
    let mut batch = put_logged(cluster, pair(cluster, value));
    while logged(cluster)[..3].contains(&0) {
        assert!(
            timeout(&*cluster.nodes[0].core.runtime, Duration::from_micros(500), &mut batch).await.is_none()
        );
    }
    drop(batch);
    cluster.pause(20).await;
    assert!(cluster.stored_texts(1).is_empty());
}

#[test]
fn batch_has_one_time_supersedes_earlier_writes_and_leaves_the_log() {
    for cluster in MODES.map(RequestTestCluster::wide) {
        cluster.sim.run(async {
            cluster
                .put_ahead_of_first(
                    cluster.mutate("q", [set(1, 1, "old"), set(1, 2, "b"), set(2, 1, "gone")]),
                )
                .await;
            let mut batch = pair(&cluster, "a");
            batch[1].mutation.changes.push(delete(2..3));
            put_logged(&cluster, batch).await.unwrap();
            assert_eq!(cluster.write_times(0).len(), 1);
            assert_eq!(cluster.partition_texts("p").await, ["a"]);
            assert_eq!(cluster.partition_texts("q").await, ["ab"]);
            assert_eq!(logged(&cluster), [0; 3]);
        });
    }
}

#[test]
fn batch_is_applied_in_full_or_not_at_all_whenever_its_coordinator_dies() {
    for mode in MODES {
        let mut outcomes = Vec::new();
        for lifetime_ms in 0..9 {
            let cluster = RequestTestCluster::new(4, 2).with_wide_table(mode);
            let batch: Vec<_> =
                (0..8).map(|n| cluster.mutate(&format!("p{n}"), [set(1, 1, &n.to_string())])).collect();
            cluster.sim.run(async {
                let first = &cluster.nodes[0];
                timeout(
                    &*first.core.runtime,
                    Duration::from_millis(lifetime_ms),
                    first.coordinator.put_logged(&batch),
                )
                .await;
                cluster.link(0, LinkState::Unreachable);
                for node in 1..4 {
                    cluster.mark_down(node, &[0]);
                    start_delivery(&cluster, node);
                }
                cluster.pause(REPLAY_MS).await;
            });
            let stored: std::collections::BTreeSet<_> =
                (1..4).flat_map(|node| cluster.stored_texts(node)).collect();
            let was_replayed = cluster
                .nodes
                .iter()
                .any(|node| node.hints.batches.stats.replayed.load(Ordering::Relaxed) > 0);
            assert_eq!(logged(&cluster)[1..], [0; 3]);
            outcomes.push((stored.len(), was_replayed));
        }
        assert!(outcomes.iter().all(|(stored, _)| [0, 8].contains(stored)), "{outcomes:?}");
        assert!(outcomes.contains(&(8, true)), "{outcomes:?}");
    }
}

#[test]
fn replay_does_not_undo_later_writes_and_deletions() {
    for cluster in MODES.map(RequestTestCluster::wide) {
        cluster.sim.run(async {
            abandon(&cluster, "a").await;
            cluster.link(2, LinkState::Unreachable);
            cluster.mark_down(1, &[2]);
            start_delivery(&cluster, 1);
            cluster.pause(REPLAY_MS).await;
            assert_eq!(cluster.stored_texts(0), ["a", "a"]);
            cluster.put(1, cluster.mutate("p", [set(1, 1, "later")])).await.unwrap();
            cluster.put(1, cluster.mutate("q", [delete(0..9)])).await.unwrap();
            cluster.link(2, LinkState::Up);
            start_delivery(&cluster, 2);
            cluster.pause(REPLAY_MS).await;
            assert_eq!(cluster.stored_texts(2), ["a", "a"]);
            assert_eq!(cluster.partition_texts("p").await, ["later"]);
            assert!(cluster.partition_texts("q").await.is_empty());
        });
    }
}

#[test]
fn replay_crosses_to_another_data_center_once() {
    for cluster in MODES.map(|mode| two_centers().with_wide_table(mode)) {
        cluster.sim.run(async {
            abandon(&cluster, "a").await;
            start_delivery(&cluster, 1);
            cluster.pause(REPLAY_MS).await;
        });
        assert_eq!(relays(&cluster).len(), 1);
        for node in 0..6 {
            assert_eq!(cluster.stored_texts(node), ["a", "a"]);
        }
    }
}

#[test]
fn batch_older_than_gc_grace_is_not_replayed() {
    for cluster in MODES.map(RequestTestCluster::wide) {
        cluster.sim.run(async {
            abandon(&cluster, "a").await;
            cluster.pause(61_000).await;
            start_delivery(&cluster, 1);
            cluster.pause(REPLAY_MS).await;
            assert!((0..3).all(|node| cluster.stored_texts(node).is_empty()));
            assert_eq!(cluster.nodes[1].hints.batches.stats.expired.load(Ordering::Relaxed), 1);
        });
    }
}

#[test]
fn logged_batch_survives_a_restart() {
    let (mut cluster, fs) = (RequestTestCluster::wide(Siblings), Arc::new(MemFs::new()));
    cluster.nodes[1] = cluster.make_node(1, Arc::clone(&fs));
    cluster.sim.run(abandon(&cluster, "a"));
    cluster.nodes[1] = cluster.make(1, Arc::clone(&fs), Generation(2));
    start_delivery(&cluster, 1);
    cluster.sim.run(cluster.pause(REPLAY_MS));
    assert_eq!(cluster.stored_texts(2), ["a", "a"]);
    assert_eq!(cluster.make(1, fs, Generation(3)).hints.batches.count(), 0);
}

#[test]
fn leaving_node_passes_on_a_batch_that_it_cannot_replay() {
    let cluster = RequestTestCluster::new(3, 1).with_wide_table(LastWriteWins);
    cluster.sim.run(async {
        for node in 1..3 {
            cluster.link(node, LinkState::RequestLost);
        }
        let failure = put_logged(&cluster, pair(&cluster, "a")).await.unwrap_err();
        assert_eq!((failure.index, failure.error.applied), (None, Some(WriteApplied::Maybe)));
        assert!(cluster.stored_texts(0).is_empty());
        let next = Arc::new(cluster.layout.next(3, vec![member(1), member(2)], Vec::new()));
        for node in 0..3 {
            cluster.link(node, LinkState::Up);
            cluster.set_layouts(node, &[&next], next.version);
            cluster.nodes[node].store.read_only.store(true, Ordering::SeqCst);
            start_delivery(&cluster, node);
        }
        cluster.pause(2000).await;
        assert_eq!(logged(&cluster), [0, 1, 1]);
        for node in &cluster.nodes {
            node.store.read_only.store(false, Ordering::SeqCst);
        }
        cluster.pause(REPLAY_MS).await;
        assert_eq!([cluster.stored_texts(1), cluster.stored_texts(2)].concat(), ["a", "a"]);
    });
}

#[test]
fn rest_of_a_batch_is_applied_if_one_table_is_dropped_meanwhile() {
    let cluster = RequestTestCluster::wide(Siblings);
    let key = dunlin_types::Key::new(b"k".to_vec()).unwrap();
    let requests = [cluster.write(&key, "gone", Consistency::All), cluster.mutate("p", [set(1, 1, "kept")])];
    for node in &cluster.nodes {
        *node.peer_sync.publish_schema.lock().unwrap() = Some(Box::new(|| {}));
    }
    cluster.sim.run(async {
        let mut batch = put_logged(&cluster, requests);
        while logged(&cluster)[0] == 0 {
            let runtime = &*cluster.nodes[0].core.runtime;
            assert!(timeout(runtime, Duration::from_micros(100), &mut batch).await.is_none());
        }
        for node in 0..3 {
            cluster.drop_table(node, &cluster.siblings);
        }
        let failure = batch.await.unwrap_err();
        assert!(failure.is_rest_applied && failure.index == Some(0), "{failure:?}");
        cluster.pause(100).await;
        assert_eq!(cluster.stored_texts(0), ["kept"]);
        assert_eq!(logged(&cluster), [0; 3]);
    });
}

#[test]
fn nothing_is_logged_or_applied_if_one_write_is_unavailable() {
    for cluster in MODES.map(RequestTestCluster::wide) {
        cluster.mark_down(0, &[2]);
        let mut batch = pair(&cluster, "a");
        batch[1].consistency = Consistency::All;
        let BatchError { index, error, .. } = cluster.sim.run(put_logged(&cluster, batch)).unwrap_err();
        assert_eq!(
            (index, error.code, error.applied),
            (Some(1), ErrorCode::Unavailable, Some(WriteApplied::No))
        );
        assert_eq!((logged(&cluster), cluster.stored_texts(0)), (vec![0; 3], vec![]));
    }
}

#[test]
fn batch_acknowledged_by_one_replica_stays_logged() {
    let cluster = RequestTestCluster::wide(LastWriteWins);
    for node in &cluster.nodes[1..] {
        node.store.read_only.store(true, Ordering::SeqCst);
    }
    cluster.sim.run(async {
        put_logged(
            &cluster,
            pair(&cluster, "a").map(|write| PutRequest { consistency: Consistency::One, ..write }),
        )
        .await
        .unwrap();
        cluster.pause(1000).await;
        assert_eq!(logged(&cluster), [1; 3]);
    });
}

#[test]
fn contexts_stay_short_but_never_cover_a_pending_batch() {
    let cluster = RequestTestCluster::wide(Siblings);
    let write_many = || async {
        for _ in 0..20 {
            put_logged(&cluster, pair(&cluster, "a")).await.unwrap();
        }
    };
    cluster.sim.run(async {
        abandon(&cluster, "pending").await;
        write_many().await;
        start_delivery(&cluster, 0);
        cluster.pause(REPLAY_MS).await;
        assert_eq!(cluster.partition_texts("p").await, ["a", "pending"]);
        put_logged(&cluster, pair(&cluster, "blind").map(|write| write.with_context(Some(Context::new()))))
            .await
            .unwrap();
        assert_eq!(cluster.partition_texts("p").await, ["a", "blind", "pending"]);
        write_many().await;
        assert_eq!(cluster.partition_texts("p").await, ["a"]);
        let rows = cluster.nodes[0].store.contents(cluster.rows.id);
        assert!(rows.values().all(|row| row.context().intervals().len() < 10), "{rows:?}");
    });
}

#[test]
fn any_two_logs_suffice_but_not_one() {
    for hung in [&[0][..], &[1], &[2], &[0, 1], &[1, 2]] {
        let cluster = RequestTestCluster::wide(Siblings);
        for node in hung {
            cluster.sim.hang_disk(cluster.net.machine(cluster.nodes[*node].address));
        }
        let result = cluster.sim.run(put_logged(&cluster, pair(&cluster, "a")));
        assert_eq!([result.is_ok(), cluster.sim.now_ms() < 20], [hung.len() == 1; 2], "{hung:?}");
    }
}

/// Writes twelve batches through node 0, each after a gap in its dots. Returns the most intervals in any context.
fn intervals_after_gaps(cluster: &RequestTestCluster) -> usize {
    cluster.sim.run(async {
        for _ in 0..12 {
            // This batch fails after it has taken its dots.
            cluster.nodes[0].store.full.store(true, Ordering::SeqCst);
            put_logged(cluster, pair(cluster, "lost")).await.unwrap_err();
            cluster.nodes[0].store.full.store(false, Ordering::SeqCst);

            let started = cluster.sim.now_ms();
            put_logged(cluster, pair(cluster, "a")).await.unwrap();
            assert!(cluster.sim.now_ms() - started < 70);
        }
        cluster.pause(2000).await;
    });

    let mut intervals = 0;
    for node in 0..3 {
        assert_eq!(cluster.stored_texts(node), ["a", "a"]);
        for row in cluster.nodes[node].store.contents(cluster.rows.id).values() {
            intervals = intervals.max(row.context().intervals().len());
        }
    }
    intervals
}

#[test]
fn gaps_in_a_context_are_closed_without_waiting_for_a_slow_replica() {
    let cluster = RequestTestCluster::wide(Siblings);
    cluster.link(2, LinkState::Slow(100));
    assert!(intervals_after_gaps(&cluster) < 8);
}

#[test]
fn gaps_stay_while_a_former_owner_may_have_the_only_copy_of_a_batch() {
    let cluster = RequestTestCluster::wide(Siblings);
    cluster.await_handover(0, 3);
    assert_eq!(intervals_after_gaps(&cluster), 12);
}

#[test]
fn retry_with_request_ids_is_not_applied_again() {
    for cluster in MODES.map(RequestTestCluster::wide) {
        cluster.sim.run(async {
            let mut batch = pair(&cluster, "a");
            (batch[0].request_id, batch[1].request_id) = (Some([1; 16]), Some([2; 16]));
            put_logged(&cluster, batch.clone()).await.unwrap();
            put_logged(&cluster, pair(&cluster, "later")).await.unwrap();
            put_logged(&cluster, batch).await.unwrap();
            assert_eq!(cluster.stored_texts(0), ["later", "later"]);
        });
    }
}

/// Returns the nodes that were asked to log a batch since the last call.
fn take_asked_logs(cluster: &RequestTestCluster) -> Vec<usize> {
    let mut calls = std::mem::take(&mut *cluster.net.calls.lock().unwrap());
    calls.retain(|(_, call)| matches!(call.request, ReplicaRequest::BatchLog(BatchLogRequest::Store(_))));
    calls.iter().map(|(to, _)| cluster.node_at(*to).unwrap()).collect()
}

#[test]
fn no_further_log_is_asked_once_slow_fsyncs_are_usual() {
    let cluster = RequestTestCluster::new(5, 3).with_wide_table(LastWriteWins);
    let machines = || cluster.nodes.iter().map(|node| cluster.net.machine(node.address));
    let logs_of_batch = || {
        machines().for_each(|machine| cluster.sim.hang_disk(machine));
        let resume = async {
            cluster.pause(80).await;
            machines().for_each(|machine| cluster.sim.resume_disk(machine));
        };
        cluster.sim.run(futures::future::join(put_logged(&cluster, pair(&cluster, "a")), resume)).0.unwrap();
        take_asked_logs(&cluster).len()
    };

    let logs: Vec<usize> = (0..12).map(|_| logs_of_batch()).collect();
    assert_eq!((logs[0], logs[11]), (3, 2), "{logs:?}");
}

#[test]
fn replay_copies_no_batch_to_a_stalled_node() {
    let cluster = RequestTestCluster::wide(Siblings);
    cluster.sim.run(abandon(&cluster, "a"));
    take_asked_logs(&cluster);

    mark_stalled(&cluster, 2);
    start_delivery(&cluster, 0);
    cluster.sim.run(cluster.pause(REPLAY_MS));
    assert_eq!(take_asked_logs(&cluster), [1]);
    assert_eq!(cluster.stored_texts(1), ["a", "a"]);
}

#[test]
fn batch_that_no_other_log_accepts_is_refused_and_never_replayed() {
    for (link, code) in
        [(LinkState::Up, ErrorCode::DiskFull), (LinkState::Unreachable, ErrorCode::Unavailable)]
    {
        let mut cluster = RequestTestCluster::wide(LastWriteWins);
        let disk = Arc::new(MemFs::new());
        cluster.nodes[0] = cluster.make_node(0, Arc::clone(&disk));
        for other in [1, 2] {
            cluster.nodes[other].store.full.store(true, Ordering::SeqCst);
            cluster.link(other, link);
        }

        let BatchError { error, .. } =
            cluster.sim.run(put_logged(&cluster, pair(&cluster, "a"))).unwrap_err();
        assert_eq!((error.code, error.applied), (code, Some(WriteApplied::No)), "{error:?}");
        assert_eq!(logged(&cluster), [0; 3]);
        assert_eq!(cluster.make_node(0, Arc::new(disk.fork())).hints.batches.count(), 0);
    }
}
