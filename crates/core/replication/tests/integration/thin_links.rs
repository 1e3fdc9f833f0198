//! Hint delivery and batch replay over thin links and to slow disks.

use crate::data_centers::two_centers;
use crate::hints::{start_delivery, wait_delivered};
use dunlin_peers::message::hints::{BatchId, BatchLogRequest, Hint, LoggedBatch};
use dunlin_peers::message::{Envelope, ReplicaRequest, ReplicaResponse};
use dunlin_peers::node::stored_hints::StoredHints;
use dunlin_replication::hints::{CenterId, QueueTarget};
use dunlin_testcluster::{RequestTestCluster, host, key};
use dunlin_testkit::network::{Bottleneck, LinkState};
use dunlin_types::record::LwwRecord;
use dunlin_types::{KeyAddress, Record, RecordValue};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

fn hint(cluster: &RequestTestCluster, name: &str, bytes: usize) -> Hint {
    let value = RecordValue { written: cluster.wall(), expires: None, data: Some(vec![1; bytes].into()) };
    let token = cluster.layout.token(&cluster.latest, &key(name));
    Hint {
        created: cluster.wall(),
        marks: Default::default(),
        at: KeyAddress { table: cluster.latest.id, token, key: key(name) },
        record: Record::Latest(LwwRecord::new(host(0), value)),
        is_counted: false,
    }
}

/// Has `node` start to deliver `count` hints with values of `bytes`.
fn deliver(cluster: &RequestTestCluster, node: usize, target: QueueTarget, count: usize, bytes: usize) {
    for number in 0..count {
        assert!(cluster.nodes[node].hints.add(target, hint(cluster, &format!("{node}-{number}"), bytes)));
    }
    start_delivery(cluster, node);
}

fn limit(cluster: &RequestTestCluster, from: Range<usize>, to: Range<usize>, rate: u64) -> Arc<Bottleneck> {
    let [from, to] = [from, to].map(|nodes| Vec::from_iter(nodes.map(|node| cluster.nodes[node].address)));
    cluster.net.limit_bandwidth(&from, &to, rate)
}

fn assert_sent_once(link: &Bottleneck, bytes: u64) {
    let sent = link.bytes_carried() + link.bytes_queued();
    assert!((bytes..bytes * 11 / 10).contains(&sent), "{sent} bytes for {bytes}");
}

fn stored(cluster: &RequestTestCluster) -> Vec<usize> {
    cluster.nodes.iter().map(|node| node.store.contents(cluster.latest.id).len()).collect()
}

#[test]
fn hints_of_several_nodes_cross_a_thin_link_once_however_long_one_takes() {
    for (count, bytes) in [(50, 4000), (1, 200_000)] {
        let cluster = two_centers();
        let link = limit(&cluster, 0..3, 3..6, 3000);
        cluster.sim.run(async {
            for node in 0..3 {
                deliver(
                    &cluster,
                    node,
                    QueueTarget::Center { center: CenterId::of("b"), first: host(3) },
                    count,
                    bytes,
                );
            }
            cluster.pause(215_000).await;
        });
        assert_eq!(stored(&cluster)[3..], [3 * count; 3]);
        assert_sent_once(&link, 600_000);

        let sees_backlog = |(node, peer): (usize, usize)| {
            let node = &cluster.nodes[node];
            node.hints.backlog_duration(&node.views.load(), host(peer), node.core.runtime.mono()).is_some()
        };
        assert_eq!([(0, 5), (5, 0), (0, 1)].map(sees_backlog), [true, true, false]);
    }
}

#[test]
fn time_left_follows_the_link() {
    let cluster = RequestTestCluster::new(2, 2);
    limit(&cluster, 0..1, 1..2, 10_000);
    cluster.sim.run(async {
        deliver(&cluster, 0, host(1).into(), 250, 4000);
        let mut ends = Vec::new();
        for _ in 0..9 {
            cluster.pause(10_000).await;
            ends.push(
                cluster.sim.now_ms() + cluster.nodes[0].hints.stats()[0].eta.unwrap().as_millis() as u64,
            );
        }
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(20)).await);
        assert!(ends.iter().all(|end| end.abs_diff(cluster.sim.now_ms()) < 2000), "{ends:?}");
    });
}

#[test]
fn hints_are_sent_once_to_a_very_slow_disk() {
    let cluster = RequestTestCluster::new(2, 2);
    cluster.nodes[1].store.sync_ms.store(40_000, Relaxed);
    cluster.sim.run(async {
        deliver(&cluster, 0, host(1).into(), 10, 10);
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(45)).await);
    });
    assert_eq!(cluster.net.calls.lock().unwrap().len(), 1);
}

#[test]
fn call_ends_when_its_peer_stays_down() {
    for (down_ms, is_sent_again) in [(8_000, false), (21_000, true)] {
        let cluster = RequestTestCluster::new(2, 2);
        cluster.link(1, LinkState::Slow(600_000));
        cluster.sim.run(async {
            deliver(&cluster, 0, host(1).into(), 1, 10);
            cluster.pause(1000).await;
            cluster.mark_down(0, &[1]);
            cluster.pause(down_ms).await;
            cluster.mark_down(0, &[]);
            cluster.link(1, LinkState::Up);
            assert_eq!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(30)).await, is_sent_again);
        });
    }
}

#[test]
fn redirected_hints_go_in_batches_to_all_owners_at_once() {
    let cluster = RequestTestCluster::new(3, 3);
    for node in &cluster.nodes {
        node.store.sync_ms.store(1000, Relaxed);
    }
    cluster.sim.run(async {
        deliver(&cluster, 0, host(9).into(), 600, 10);
        assert!(wait_delivered(&cluster.nodes[0], None, Duration::from_secs(3)).await);
    });
    assert_eq!((stored(&cluster), cluster.net.calls.lock().unwrap().len()), (vec![600; 3], 4));
}

#[test]
fn slow_owner_gets_redirected_hints_without_delaying_the_others() {
    let cluster = RequestTestCluster::new(3, 3);
    let node = &cluster.nodes[0];
    cluster.link(2, LinkState::Slow(2000));
    cluster.sim.run(async {
        cluster.pause(10).await;
        node.core.record_slow(&node.views.load(), host(2));
        deliver(&cluster, 0, host(9).into(), 600, 10);
        cluster.pause(500).await;
        assert_eq!(stored(&cluster), [600, 600, 0]);
        assert!(wait_delivered(node, None, Duration::from_secs(15)).await);
    });
    assert_eq!(stored(&cluster), [600; 3]);
}

/// Puts a batch of 100,000 bytes into the logs of `holders`, and lets all nodes replay for `seconds`.
async fn replay(cluster: &RequestTestCluster, holders: Range<usize>, seconds: u64) {
    let id = BatchId { actor: cluster.nodes[0].core.node.actor.batch_actor(), counter: 1 };
    let batch = LoggedBatch { id, writes: vec![hint(cluster, "k", 100_000)] };
    for (index, node) in cluster.nodes.iter().enumerate() {
        if holders.contains(&index) {
            let request = ReplicaRequest::BatchLog(BatchLogRequest::Store(batch.clone()));
            let envelope = Envelope { from: host(0), fence: node.views.load().fence, request };
            assert_eq!(
                node.handler.dispatch(envelope, Duration::from_secs(1)).await,
                ReplicaResponse::BatchLogged
            );
        }
        start_delivery(cluster, index);
        cluster.pause(100).await;
    }
    cluster.pause(seconds * 1000).await;
    assert!(cluster.nodes.iter().all(|node| node.hints.batches.count() == 0));
    assert!(stored(cluster).iter().all(|count| *count == 1));
}

#[test]
fn batch_in_three_logs_crosses_to_another_data_center_once() {
    let cluster = two_centers();
    let link = limit(&cluster, 0..3, 3..6, 3000);
    cluster.sim.run(replay(&cluster, 0..3, 50));
    assert_sent_once(&link, 100_000);
}

#[test]
fn slow_replay_is_not_repeated_by_the_nodes_with_its_copies() {
    let cluster = RequestTestCluster::new(3, 3);
    let link = limit(&cluster, 0..3, 0..3, 5000);
    cluster.sim.run(replay(&cluster, 0..1, 100));
    // Two copies for the logs, and two for the replicas.
    assert_sent_once(&link, 400_000);
}
