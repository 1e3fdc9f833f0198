//! Tests of the fan-outs by themselves: whom they call, and how they count and report the responses.

use bytes::Bytes;
use dunlin_peers::mask::Mask;
use dunlin_peers::message::{ReadRequest, ReplicaReadKind, ReplicaRequest, ReplicaResponse};
use dunlin_peers::view::View;
use dunlin_replication::coordinator::PutRequest;
use dunlin_replication::quorum::calls::{Call, CallResult, Measures};
use dunlin_replication::quorum::failure::FailureCause;
use dunlin_replication::quorum::fanout::{Fanout, RangeFanout};
use dunlin_replication::quorum::responses::Responses;
use dunlin_replication::quorum::target::RequestTarget;
use dunlin_testcluster::{RequestTestCluster, host, key, member, member_in, text_table};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::schema::Replication;
use dunlin_types::{Consistency, Key, KeyAddress, MonoTime, ReplicaOutcome};
use futures::FutureExt;
use futures::channel::oneshot;
use std::future::Ready;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

/// A read from other nodes. Its reply is `false` if it stands in for that of a witness.
struct Probe(KeyAddress);

impl Call for Probe {
    type Reply = bool;
    type Local = Ready<CallResult<bool>>;

    const MEASURES: Measures = Measures::Latency;

    fn encode(&self, view: &View) -> Bytes {
        let read = ReadRequest { at: self.0.clone(), wanted: ReplicaReadKind::Record, slice: None };
        view.encode(ReplicaRequest::Read(read))
    }

    fn decode(response: ReplicaResponse) -> Option<bool> {
        matches!(response, ReplicaResponse::Record(_)).then_some(true)
    }

    fn empty_reply() -> Option<bool> {
        Some(false)
    }
}

/// Returns the target of a read that node 0 coordinates.
fn target_of(cluster: &RequestTestCluster, key: &Key, level: Consistency) -> RequestTarget {
    let view = cluster.nodes[0].views.load();
    let table = view.table(cluster.siblings.id).unwrap().clone();
    RequestTarget::of_read(view, table, cluster.layout.token(&text_table(), key), level)
}

/// Returns the present time of node 0, and a deadline.
fn times(cluster: &RequestTestCluster) -> (MonoTime, MonoTime) {
    let now = cluster.nodes[0].core.runtime.mono();
    (now, now.after(Duration::from_secs(1)))
}

fn mask_of(target: &RequestTarget, node: usize) -> Mask {
    Mask::single(target.replicas.index_of(host(node)).unwrap())
}

/// Returns three members that node 3 is joining, a key that moves to it, and one that does not.
fn joining() -> (RequestTestCluster, Key, Key) {
    let cluster = RequestTestCluster::with_joiners(3, 4, 3);
    let next = Arc::new(cluster.layout.next(3, (0..4).map(member).collect(), Vec::new()));
    for node in 0..4 {
        cluster.set_layouts(node, &[&cluster.layout, &next], 2);
    }
    let (moving, staying) = (cluster.key_at(&next, 3, &[3]), cluster.key_at(&next, 3, &[0, 1, 2]));
    (cluster, moving, staying)
}

#[test]
fn only_a_witness_that_has_lost_data_counts_as_empty() {
    for (node, is_lost, is_overloaded, expected) in [
        (3, false, false, Some(true)),
        (3, true, false, Some(false)),
        (3, false, true, None),
        (1, true, false, None),
        (2, true, false, None),
    ] {
        let (cluster, moving, _) = joining();
        cluster.nodes[node].store.needs_resync.store(is_lost, SeqCst);
        cluster.nodes[node].store.reads_overloaded.store(is_overloaded, SeqCst);
        let targets = [target_of(&cluster, &moving, Consistency::Quorum)];
        let (core, target, (now, deadline)) = (&cluster.nodes[0].core, &targets[0], times(&cluster));
        let probe = Probe(target.address(moving));

        let mut fanout = Fanout::new(core, target, deadline);
        fanout.send(mask_of(target, node), &probe, now);
        let response = cluster.sim.run(fanout.next_response()).unwrap();
        assert_eq!(response.result.ok(), expected, "node {node}");
        assert_eq!(response.took.is_some(), expected != Some(false), "an empty reply has no latency");

        let mut fanout = RangeFanout::new(core, &target.view, &targets, deadline);
        fanout.send(host(node), fanout.targets_of(host(node)), &probe);
        assert_eq!(Vec::from_iter(fanout.awaited()), [host(node)]);
        assert_eq!(cluster.sim.run(fanout.next_response()).unwrap().reply, expected, "node {node}");
        assert_eq!(fanout.responses()[0].tally().done().is_empty(), expected.is_none());
    }
}

#[test]
fn replica_that_is_down_is_not_called_and_a_silent_one_counts_as_slow() {
    for (down, silent) in [(1, 2), (2, 1)] {
        let cluster = RequestTestCluster::new(3, 3);
        cluster.mark_down(0, &[down]);
        let (target, (now, deadline)) = (target_of(&cluster, &key("k"), Consistency::All), times(&cluster));
        let mut fanout = Fanout::new(&cluster.nodes[0].core, &target, deadline);
        fanout.send(target.replicas.all(), &Probe(target.address(key("k"))), now);
        assert_eq!(fanout.responses.awaited(), mask_of(&target, silent));
        assert_eq!(fanout.responses.uncalled(), mask_of(&target, 0) | mask_of(&target, down));

        fanout.penalize(Duration::from_millis(100));
        let latency = |node| target.view.peers[&host(node)].health.latency.nanos();
        assert_eq!([down, silent].map(latency), [0, 100_000_000]);
        let outcomes = fanout.failure(FailureCause::TooFewReplies).into_read_error().replicas;
        let outcome = |node| outcomes[target.replicas.index_of(host(node)).unwrap()].1;
        assert_eq!([down, silent].map(outcome), [ReplicaOutcome::Down, ReplicaOutcome::Timeout]);
    }
}

/// A call that is never sent: the test adds its work to the fanout.
struct AddedCall;

impl Call for AddedCall {
    type Reply = ();
    type Local = BoxFuture<'static, CallResult<()>>;

    fn encode(&self, _: &View) -> Bytes {
        Bytes::new()
    }

    fn decode(_: ReplicaResponse) -> Option<()> {
        None
    }
}

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn deferred_call_wakes_the_request_only_if_it_can_meet_the_level_or_is_the_last() {
    let cluster = RequestTestCluster::new(3, 3);
    let (now, deadline) = times(&cluster);
    for (level, called, wakes) in [
        (Consistency::Quorum, &[1, 2][..], false),
        (Consistency::Quorum, &[1], true),
        (Consistency::One, &[1, 2], true),
    ] {
        let target = target_of(&cluster, &key("k"), level);
        let mut fanout = Fanout::<AddedCall>::new(&cluster.nodes[0].core, &target, deadline);
        let mut senders = Vec::new();
        for &index in called {
            let (sender, receiver) = oneshot::channel();
            fanout.add(index, Box::pin(receiver.map(Result::unwrap)), now);
            senders.push(sender);
        }
        fanout.defer(called[0]);

        let flag = Arc::new(WakeFlag::default());
        let waker = Waker::from(Arc::clone(&flag));
        assert!(fanout.next_response().poll_unpin(&mut Context::from_waker(&waker)).is_pending());
        for (sender, wakes) in senders.into_iter().zip([wakes, true]) {
            sender.send(Ok(())).unwrap();
            assert_eq!(flag.0.swap(false, SeqCst), wakes, "{level} with calls to {called:?}");
        }
        for &index in called {
            assert_eq!(fanout.next_response().now_or_never().flatten().unwrap().index, index);
        }
    }
}

#[test]
fn spare_replica_is_the_first_that_was_not_called() {
    let cluster = RequestTestCluster::new(3, 3);
    let target = target_of(&cluster, &key("k"), Consistency::One);
    let mut responses = Responses::new(&target);
    for index in [2, 0, 1] {
        assert_eq!(responses.next_spare(&[2, 0, 1]), Some(index));
        responses.record(index, ReplicaOutcome::Failed);
    }
    assert_eq!(responses.next_spare(&[2, 0, 1]), None);
}

#[test]
fn error_mentions_a_topology_change_only_if_the_level_counts_different_owners() {
    let (cluster, moving, staying) = joining();
    let mentions = |(key, level): (&Key, Consistency)| {
        let failure = Responses::new(&target_of(&cluster, key, level)).failure(FailureCause::TooFewReplies);
        failure.into_read_error().message.contains("topology change")
    };
    let reads =
        [(&moving, Consistency::Quorum), (&moving, Consistency::One), (&staying, Consistency::Quorum)];
    assert_eq!(reads.map(mentions), [true, false, false]);
}

/// Returns two nodes in each of two data centres, with `near` replicas in that of node 0, and two in the other.
fn two_centers(near: u32) -> RequestTestCluster {
    let members = (0..4).map(|node| member_in(["a", "b"][node / 2], node)).collect();
    let factors = [("a".to_owned(), near), ("b".to_owned(), 2)].into_iter().filter(|(_, factor)| *factor > 0);
    RequestTestCluster::build(members, 4, Replication::NetworkTopology(factors.collect()), false)
}

/// Returns the time in milliseconds for which each relay was to wait for the other replicas.
fn relay_waits(cluster: &RequestTestCluster) -> Vec<u32> {
    let calls = cluster.net.calls.lock().unwrap();
    let waits = calls.iter().filter_map(|(_, sent)| match &sent.request {
        ReplicaRequest::Relay(relay) => Some(relay.wait_ms),
        _ => None,
    });
    waits.collect()
}

#[test]
fn relay_responds_early_only_if_the_level_may_need_its_replicas() {
    for (near, level, is_awaited) in [
        (2, Consistency::Quorum, true),
        (2, Consistency::LocalQuorum, false),
        (2, Consistency::One, false),
        (0, Consistency::One, true),
    ] {
        let cluster = two_centers(near);
        let write = PutRequest { table: cluster.latest.clone(), ..cluster.write(&key("k"), "v", level) };
        cluster.sim.run(async {
            cluster.put(0, write).await.unwrap();
            cluster.pause(10).await;
        });
        let waits = relay_waits(&cluster);
        assert_eq!((waits.len(), waits[0] <= 20), (1, is_awaited), "{level} with {near} near replicas");
    }
}

#[test]
fn read_is_not_relayed() {
    let cluster = two_centers(2);
    assert!(cluster.sim.run(cluster.values(0, &key("k"), Consistency::All)).is_empty());
    assert!(relay_waits(&cluster).is_empty());
}
