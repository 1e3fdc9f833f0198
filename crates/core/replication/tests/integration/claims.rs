//! Claims and offers: a write with a request id takes effect once, wherever its first attempt stops.

use crate::counters::{add, cluster, value};
use dunlin_peers::message::ReplicaRequest;
use dunlin_replication::coordinator::PutRequest;
use dunlin_testcluster::{RequestTestCluster, host, key, visible_values};
use dunlin_testkit::network::LinkState;
use dunlin_types::Consistency::{All, Quorum};
use dunlin_types::error::WriteApplied;
use futures::future::{join, join_all};
use std::sync::Arc;
use std::time::Duration;

fn increment(cluster: &RequestTestCluster, id: u8, amount: i64) -> PutRequest {
    let request = cluster.mutate("milk", [add(0, amount)]);
    PutRequest { request_id: Some([id; 16]), consistency: Quorum, timeout: Duration::from_secs(2), ..request }
}

/// Gives the offers of node 0 to nodes 1 and 2 these fates, and loses its other writes and all calls to it.
fn cut_off_after_the_claim(cluster: &RequestTestCluster, offers: [LinkState; 2]) {
    let addresses = [0, 1, 2].map(|node| cluster.nodes[node].address);
    cluster.net.set_rule(move |to, envelope| match envelope.request {
        _ if to == addresses[0] => Some(LinkState::RequestLost),
        _ if envelope.from != host(0) => None,
        ReplicaRequest::Offer(_) => Some(offers[usize::from(to == addresses[2])]),
        ReplicaRequest::Merge(_) => Some(LinkState::RequestLost),
        _ => None,
    });
}

/// Mends the network, and returns the counter after an increment of 100 through node 0 has reached every replica.
async fn healed_total(cluster: &RequestTestCluster) -> Option<i64> {
    cluster.net.set_rule(|_, _| None);
    cluster.pause(11_000).await;
    cluster.put(0, PutRequest { consistency: All, ..increment(cluster, 100, 100) }).await.unwrap();
    value(cluster, 0).await
}

#[test]
fn retry_counts_once_without_the_first_coordinator_wherever_the_offers_end() {
    use LinkState::{RequestLost, ResponseLost, Slow, Up};
    for first in [RequestLost, ResponseLost, Slow(2500), Up] {
        for second in [RequestLost, ResponseLost, Slow(2500)] {
            for retried_on in [1, 2] {
                let cluster = cluster();
                cluster.sim.run(async {
                    cluster.put(0, increment(&cluster, 10, 10)).await.unwrap();
                    cut_off_after_the_claim(&cluster, [first, second]);
                    let attempt = cluster.put(0, increment(&cluster, 1, 1)).await;
                    assert!(attempt.is_ok() || attempt.unwrap_err().applied == Some(WriteApplied::Maybe));
                    cluster.put(retried_on, increment(&cluster, 1, 1)).await.unwrap();
                    assert_eq!(
                        healed_total(&cluster).await,
                        Some(111),
                        "{first:?}, {second:?}, {retried_on}"
                    );
                });
            }
        }
    }
}

#[test]
fn attempts_that_overlap_count_once() {
    for nodes in [[0, 0], [0, 1]] {
        for delay_ms in 0..5 {
            let cluster = cluster();
            cluster.sim.run(async {
                let later = async {
                    cluster.pause(delay_ms).await;
                    cluster.put(nodes[1], increment(&cluster, 1, 1)).await
                };
                let (first, second) = join(cluster.put(nodes[0], increment(&cluster, 1, 1)), later).await;
                assert!(first.is_ok() && second.is_ok(), "{first:?}, {second:?}");
                assert_eq!(healed_total(&cluster).await, Some(101), "{nodes:?}, {delay_ms} ms apart");
            });
        }
    }
}

#[test]
fn attempts_that_split_the_only_two_replicas_count_once() {
    let cluster = cluster();
    cluster.link(2, LinkState::RequestLost);
    cluster.sim.run(async {
        let results = join_all([0, 1].map(|node| cluster.put(node, increment(&cluster, 1, 1)))).await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        cluster.link(2, LinkState::Up);
        assert_eq!(healed_total(&cluster).await, Some(101));
    });
}

#[test]
fn retry_that_cannot_know_applies_nothing_until_the_acceptor_returns() {
    let cluster = cluster();
    cluster.sim.run(async {
        cut_off_after_the_claim(&cluster, [LinkState::RequestLost, LinkState::ResponseLost]);
        cluster.put(0, increment(&cluster, 1, 1)).await.unwrap_err();
        cluster.net.set_rule(|_, _| None);
        cluster.link(2, LinkState::RequestLost);
        let unknown = cluster.put(1, increment(&cluster, 1, 1)).await.unwrap_err();
        assert_eq!(unknown.applied, Some(WriteApplied::Maybe));
        assert!(unknown.message.contains("through n0"), "{}", unknown.message);

        cluster.link(2, LinkState::Up);
        cluster.put(1, increment(&cluster, 1, 1)).await.unwrap();
        assert_eq!(healed_total(&cluster).await, Some(101));
    });
}

#[test]
fn concurrent_increments_of_one_counter_share_their_rounds_and_one_actor() {
    let cluster = cluster();
    cluster.sim.run(async {
        let started = cluster.sim.now_ms();
        let results = join_all((0..96).map(|id| cluster.put(0, increment(&cluster, id, 1)))).await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        assert!(cluster.sim.now_ms() - started <= 10, "one claim, and three groups of offers");
        assert_eq!(healed_total(&cluster).await, Some(196));
    });
}

/// The second increment builds on the first, which a retry replaces meanwhile.
#[test]
fn write_is_versioned_again_if_an_earlier_one_of_its_chain_is_revoked() {
    let cluster = cluster();
    cluster.sim.run(async {
        cut_off_after_the_claim(&cluster, [LinkState::Slow(700); 2]);
        let chain = join_all([(1, 1), (2, 10)].map(|(id, amount)| {
            cluster.put(0, PutRequest { timeout: Duration::from_secs(4), ..increment(&cluster, id, amount) })
        }));
        let retry = async {
            cluster.pause(10).await;
            cluster.put(1, increment(&cluster, 1, 1)).await.unwrap();
            cluster.net.set_rule(|_, _| None);
        };
        let (results, ()) = join(chain, retry).await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        assert_eq!(healed_total(&cluster).await, Some(111));
    });
}

#[test]
fn put_with_an_id_takes_two_rounds() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let write = PutRequest { request_id: Some([1; 16]), ..cluster.write(&key("k"), "v", Quorum) };
        cluster.put(0, write).await.unwrap();
        assert_eq!(cluster.sim.now_ms(), 4, "each message takes a millisecond");
    });
}

/// Without the claim, the first attempt's timestamp would return with its node.
#[test]
fn last_write_wins_keeps_one_timestamp() {
    let cluster = RequestTestCluster::new(3, 3);
    let mut write = PutRequest { request_id: Some([1; 16]), ..cluster.write(&key("k"), "v", Quorum) };
    (write.table, write.timeout) = (Arc::clone(&cluster.latest), Duration::from_secs(2));
    cluster.sim.run(async {
        cut_off_after_the_claim(&cluster, [LinkState::Slow(2500); 2]);
        cluster.put(0, write.clone()).await.unwrap_err();
        cluster.put(1, write).await.unwrap();
        cluster.pause(5000).await;
        assert_eq!(cluster.nodes[0].store.contents(cluster.latest.id).len(), 0);

        let mut read = cluster.read(&key("k"), Quorum);
        read.table = Arc::clone(&cluster.latest);
        assert_eq!(visible_values(cluster.get(2, read).await.unwrap()), ["v"]);
    });
}
