//! Conditional statements with failed replicas, competing proposers, several data centres and layout changes.

use crate::statement::CasCluster;
use crate::statement::NumberStatement::{Forbidden, Increment, Insert};
use dunlin_cas::CasRequest;
use dunlin_peers::message::ReplicaRequest;
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_ranges::RangeEvent;
use dunlin_repair::streaming::handover::losses;
use dunlin_repair::streaming::transfer::gains;
use dunlin_replication::coordinator::PutRequest;
use dunlin_replication::quorum::target::RequestTarget;
use dunlin_testcluster::wide_table::set;
use dunlin_testcluster::{RequestTestCluster, host, key, member, member_in};
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::network::LinkState;
use dunlin_types::error::WriteApplied;
use dunlin_types::paxos::PaxosScope;
use dunlin_types::schema::Replication;
use dunlin_types::{
    ClusterError, ConflictMode, Consistency, ErrorCode, NotReadyReason, SerialConsistency, Token, TokenRange,
};
use futures::future::{join_all, try_join_all};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Runs a test with three replicas, which it gets in the order of preference.
fn with_replicas(test: impl AsyncFn(&CasCluster, [usize; 3])) {
    let cluster = CasCluster::new(RequestTestCluster::new(3, 3), ConflictMode::LastWriteWins);
    cluster.sim.run(test(&cluster, cluster.proposer_order()));
}

/// Executes a statement on the first replica, whose messages are lost from `after_ms` until it has failed.
pub async fn interrupted(cluster: &CasCluster, request: CasRequest, after_ms: u64) -> Box<ClusterError> {
    let [first, others @ ..] = cluster.proposer_order::<3>();
    let cut = async {
        cluster.pause(after_ms).await;
        for node in others.iter() {
            cluster.link(*node, LinkState::RequestLost);
        }
    };
    let (result, ()) = futures::join!(cluster.cas(first, request), cut);
    cluster.pause(10).await;
    for node in others.iter() {
        cluster.link(*node, LinkState::Up);
    }
    result.unwrap_err()
}

#[test]
fn silent_proposer_delays_one_statement_which_counts_once() {
    for link in
        [LinkState::RequestLost, LinkState::ResponseLost, LinkState::Slow(500), LinkState::Unreachable]
    {
        with_replicas(async |cluster, [first, _, entry]| {
            cluster.link(first, link);
            for _ in 0..5 {
                cluster.decide(entry, Increment(0)).await;
            }
            assert!(cluster.sim.now_ms() < 100, "{link:?}");
            cluster.pause(3000).await;
            assert_eq!(cluster.serial_texts(entry).await, ["5"], "{link:?}");
        });
    }
}

#[test]
fn stuttering_proposer_delays_only_the_first_statement() {
    with_replicas(async |cluster, [first, _, entry]| {
        for round in 0..20 {
            cluster.link(first, if round % 5 == 4 { LinkState::Up } else { LinkState::RequestLost });
            let started = cluster.sim.now_ms();
            cluster.decide(entry, Increment(0)).await;
            assert_eq!(cluster.sim.now_ms() - started > 20, round == 0, "round {round}");
            cluster.pause(200).await;
        }
    });
}

#[test]
fn proposer_whose_own_votes_are_late_is_avoided_although_it_answers_pings() {
    for entry in 0..3 {
        with_replicas(async |cluster, [first, ..]| {
            cluster.nodes[first].store.sync_ms.store(80, Ordering::SeqCst);
            cluster.decide(entry, Increment(0)).await;
            cluster.pause(500).await;
            let started = cluster.sim.now_ms();
            cluster.decide(entry, Increment(0)).await;
            assert!(cluster.sim.now_ms() - started < 20, "through n{entry}");
            assert_eq!(cluster.serial_texts(entry).await, ["2"]);
        });
    }
}

#[test]
fn busy_proposer_of_a_contended_partition_gets_no_competitor() {
    with_replicas(async |cluster, _| {
        for node in &cluster.nodes {
            node.store.sync_ms.store(30, Ordering::SeqCst);
        }
        join_all((0..30).map(|client| cluster.decide(client % 3, Increment(0)))).await;
        assert!(cluster.sim.now_ms() > 80, "the statements must exceed the hedge delay");
        assert_eq!(cluster.paxos_total(|stats| &stats.failovers), 0);
    });
}

#[test]
fn silent_acceptor_costs_nothing_and_gets_a_hint() {
    with_replicas(async |cluster, [first, silent, _]| {
        cluster.link(silent, LinkState::RequestLost);
        cluster.decide(first, Insert(0)).await;
        assert_eq!(cluster.sim.now_ms(), 6);
        cluster.pause(2100).await;
        assert_eq!(cluster.nodes[first].hints.count(), 1);
    });
}

#[test]
fn acceptor_that_falls_silent_delays_a_statement_only_if_it_has_just_voted() {
    for (idle_ms, first_ms) in [(5, 25 + 6), (100, 6)] {
        with_replicas(async |cluster, [first, early, late]| {
            cluster.link(late, LinkState::Slow(2));
            cluster.decide(first, Increment(0)).await;
            cluster.pause(idle_ms).await;
            cluster.link(late, LinkState::Up);
            cluster.link(early, LinkState::RequestLost);
            for expected_ms in [first_ms, 6] {
                let started = cluster.sim.now_ms();
                cluster.decide(first, Increment(0)).await;
                assert_eq!(cluster.sim.now_ms() - started, expected_ms, "after {idle_ms} ms");
            }
        });
    }
}

#[test]
fn spare_acceptor_is_asked_after_at_most_a_quarter_of_the_timeout() {
    with_replicas(async |cluster, [first, early, late]| {
        cluster.link(late, LinkState::Slow(2));
        cluster.decide(first, Increment(0)).await;
        cluster.pause(5).await;
        cluster.link(late, LinkState::Up);
        cluster.link(early, LinkState::RequestLost);
        // The hedge delay rises far above the timeout.
        let view = cluster.nodes[first].views.load();
        for _ in 0..100 {
            view.peers[&host(early)].center.observe(HedgedOperation::Read, Duration::from_secs(1));
        }

        let started = cluster.sim.now_ms();
        let request = CasRequest { timeout: Duration::from_secs(1), ..cluster.conditional(Increment(0)) };
        cluster.cas(first, request).await.unwrap();
        assert_eq!(cluster.sim.now_ms() - started, 250 + 6);
    });
}

/// Increments a row in each of 100 partitions at once, all through the proposers of node 0. Returns the milliseconds
/// and the calls that this took.
async fn keep_busy(cluster: &CasCluster) -> (u64, usize) {
    let request = |n| CasRequest { partition: key(&format!("p{n}")), ..cluster.conditional(Increment(0)) };
    let requests = (0..)
        .map(request)
        .filter(|request| cluster.proposers_of(request.partition.as_bytes()) == [0])
        .take(100);
    let started = cluster.sim.now_ms();
    cluster.net.calls.lock().unwrap().clear();
    try_join_all(requests.map(|request| cluster.cas(0, request))).await.unwrap();
    let took = cluster.sim.now_ms() - started;
    cluster.pause(30).await;
    (took, cluster.net.calls.lock().unwrap().len())
}

#[test]
fn busy_proposer_asks_only_a_quorum_until_it_commits() {
    with_replicas(async |cluster, _| assert_eq!(keep_busy(cluster).await, (6, 100 * (1 + 1 + 2) + 2 * 3)));
}

#[test]
fn ballots_of_different_partitions_are_closed_together() {
    with_replicas(async |cluster, _| {
        for _ in 0..2 {
            keep_busy(cluster).await;
            assert!(cluster.nodes.iter().all(|node| node.core.node.unfinished.count() == 0));
            let calls = cluster.net.calls.lock().unwrap();
            let batches = calls.iter().filter_map(|(_, sent)| match &sent.request {
                ReplicaRequest::PaxosClose(steps) => Some(steps.len()),
                _ => None,
            });
            assert_eq!(Vec::from_iter(batches), [1, 1, 64, 64, 35, 35]);
        }
        assert_eq!(cluster.paxos_total(|stats| &stats.recoveries), 0);
    });
}

#[test]
fn busy_proposer_waits_once_for_a_slow_acceptor() {
    for (link, first_ms) in
        [(LinkState::RequestLost, 25 + 6), (LinkState::Slow(100), 25 + 6), (LinkState::Unreachable, 6)]
    {
        with_replicas(async |cluster, _| {
            cluster.link(2, LinkState::Slow(5));
            keep_busy(cluster).await;
            cluster.link(2, LinkState::Up);
            cluster.link(1, link);
            assert_eq!([keep_busy(cluster).await.0, keep_busy(cluster).await.0], [first_ms, 6], "{link:?}");
        });
    }
}

#[test]
fn competing_proposers_all_finish() {
    with_replicas(async |cluster, [first, second, _]| {
        cluster.mark_down(second, &[first]);
        let client = async |node| {
            for _ in 0..20 {
                cluster.decide(node, Increment(0)).await;
            }
        };
        join_all([first, first, second, second].map(client)).await;
        assert_eq!(cluster.partition_texts("p").await, ["80"]);
        assert!(cluster.paxos_total(|stats| &stats.preemptions) > 0);
    });
}

#[test]
fn statement_that_was_never_proposed_is_not_applied() {
    with_replicas(async |cluster, [first, second, third]| {
        for node in [second, third] {
            cluster.link(node, LinkState::Slow(30));
        }
        let request = CasRequest { timeout: Duration::from_millis(40), ..cluster.conditional(Insert(0)) };
        let error = cluster.cas(first, request.clone()).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::WriteTimeout, Some(WriteApplied::No)));
        cluster.pause(1000).await;
        assert!(cluster.serial_texts(first).await.is_empty());
        cluster.mark_down(first, &[second, third]);
        let error = cluster.cas(first, request).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::Unavailable, Some(WriteApplied::No)));
        assert_eq!(error.consistency, Some(Consistency::Serial));
    });
}

/// Regression: a batch of costly conditions kept its proposer busy for minutes after they had timed out.
#[test]
fn statement_that_times_out_in_its_batch_is_not_evaluated() {
    with_replicas(async |cluster, [first, second, third]| {
        for node in [second, third] {
            cluster.link(node, LinkState::Slow(30));
        }
        let late = CasRequest { timeout: Duration::from_millis(40), ..cluster.conditional(Forbidden) };
        let (late, _) = futures::join!(cluster.cas(first, late), cluster.decide(first, Increment(0)));
        let error = late.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::WriteTimeout, Some(WriteApplied::No)));
        assert_eq!(cluster.serial_texts(first).await, ["1"]);
    });
}

#[test]
fn retry_after_an_unknown_outcome_counts_once() {
    for after_ms in [1, 3] {
        with_replicas(async |cluster, [_, second, _]| {
            let request = CasRequest { request_id: Some([1; 16]), ..cluster.conditional(Increment(0)) };
            let error = interrupted(cluster, request.clone(), after_ms).await;
            assert_eq!((error.code, error.applied), (ErrorCode::WriteTimeout, Some(WriteApplied::Maybe)));
            cluster.cas(second, request).await.unwrap();
            assert_eq!(cluster.partition_texts("p").await, ["1"]);
        });
    }
}

#[test]
fn write_that_a_serial_read_did_not_show_never_appears() {
    with_replicas(async |cluster, [first, second, _]| {
        interrupted(cluster, cluster.conditional(Insert(0)), 1).await;
        cluster.mark_down(second, &[first]);
        assert!(cluster.serial_texts(second).await.is_empty());
        assert!(cluster.serial_texts(first).await.is_empty());
    });
}

#[test]
fn decided_change_is_finished_without_its_proposer() {
    with_replicas(async |cluster, [first, second, third]| {
        interrupted(cluster, cluster.conditional(Insert(0)), 3).await;
        assert!(cluster.stored_texts(third).is_empty());
        cluster.link(first, LinkState::Unreachable);
        let proposer = &cluster.proposers[second];
        let timeout = Duration::from_secs(1);
        let removed = PaxosScope::Local("removed".into());
        proposer.finish_register(cluster.rows.id, key("p"), removed, timeout).await.unwrap();
        assert_eq!(cluster.stored_texts(third), ["1"]);
    });
}

#[test]
fn row_that_a_condition_has_seen_is_repaired() {
    with_replicas(async |cluster, [first, second, third]| {
        cluster.mark_down(first, &[second, third]);
        let write = PutRequest { consistency: Consistency::One, ..cluster.mutate("p", [set(0, 1, "x")]) };
        cluster.put(first, write).await.unwrap();
        cluster.mark_down(first, &[third]);
        cluster.decide(first, Insert(0)).await;
        assert_eq!(cluster.stored_texts(second), ["x"]);
    });
}

#[test]
fn statement_waits_for_its_commit_level() {
    with_replicas(async |cluster, [first, second, third]| {
        let request = CasRequest { consistency: Consistency::All, ..cluster.conditional(Increment(0)) };
        cluster.mark_down(first, &[third]);
        let error = cluster.cas(first, request.clone()).await.unwrap_err();
        assert_eq!((error.code, error.consistency), (ErrorCode::Unavailable, Some(Consistency::All)));
        cluster.cas(second, request).await.unwrap();
        assert_eq!(cluster.stored_texts(third), ["1"]);
    });
}

#[test]
fn local_serial_does_not_wait_for_the_other_data_centre() {
    let cluster =
        CasCluster::new(RequestTestCluster::in_centers(&["a", "a", "b", "b"], 2), ConflictMode::Siblings);
    cluster.sim.run(async {
        for node in 2..4 {
            cluster.link(node, LinkState::Slow(100));
        }
        let (serial, consistency) = (SerialConsistency::LocalSerial, Consistency::LocalQuorum);
        cluster.cas(0, CasRequest { serial, consistency, ..cluster.conditional(Insert(0)) }).await.unwrap();
        assert!(cluster.sim.now_ms() < 100);
        cluster.pause(300).await;
        assert_eq!(cluster.stored_texts(3), ["1"]);
    });
}

#[test]
fn proposals_with_changes_cross_to_another_data_centre_through_a_relay() {
    let cluster =
        CasCluster::new(RequestTestCluster::in_centers(&["a", "a", "b", "b"], 2), ConflictMode::Siblings);
    cluster.sim.run(async {
        cluster.cas(0, cluster.conditional(Insert(0))).await.unwrap();
        cluster.pause(100).await;
        for node in 0..4 {
            assert_eq!(cluster.stored_texts(node), ["1"]);
        }
    });
    let calls = cluster.net.calls.lock().unwrap();
    assert!(calls.iter().any(|(_, sent)| matches!(sent.request, ReplicaRequest::Relay(_))));
}

#[test]
fn ballot_starts_again_under_a_new_layout() {
    for after_ms in [1, 3, 5] {
        let cluster = CasCluster::new(RequestTestCluster::with_joiners(2, 4, 2), ConflictMode::LastWriteWins);
        cluster.sim.run(async {
            let next = Arc::new(cluster.layout.next(3, (2..4).map(member).collect(), Vec::new()));
            let [proposer] = cluster.proposer_order();
            let change = async {
                cluster.pause(after_ms).await;
                for node in 0..4 {
                    cluster.set_layouts(node, &[&cluster.layout, &next], 2);
                }
            };
            futures::join!(cluster.decide(proposer, Increment(0)), change);
            for node in 0..4 {
                assert_eq!(cluster.stored_texts(node), ["1"], "{after_ms} ms");
            }
        });
    }
}

#[test]
fn proposer_votes_before_it_sends_and_waits_for_its_fsync() {
    with_replicas(async |cluster, [first, ..]| {
        let (store, calls) = (&cluster.nodes[first].store, || cluster.net.calls.lock().unwrap());
        store.needs_resync.store(true, Ordering::SeqCst);
        cluster.decide(first, Insert(0)).await;
        assert_eq!(calls().iter().filter(|(_, sent)| sent.from == cluster.nodes[first].host).count(), 1);
        cluster.pause(10).await;
        store.needs_resync.store(false, Ordering::SeqCst);
        store.sync_ms.store(50, Ordering::SeqCst);
        let started = cluster.sim.now_ms();
        cluster.decide(first, Insert(1)).await;
        assert_eq!(cluster.sim.now_ms() - started, 3 * 50);
    });
}

#[test]
fn round_that_spans_a_resync_of_the_proposer_is_repeated() {
    with_replicas(async |cluster, [first, ..]| {
        let node = &cluster.nodes[first];
        let resync = async {
            cluster.pause(1).await;
            let table = cluster.rows.id.paxos();
            let ranges = &node.core.node.ranges;
            ranges.apply(table, RangeEvent::Corrupted(&[TokenRange::ALL]));
            // No time passes until the range is served again.
            let fs = MemFs::new();
            dunlin_storage::fs::create_dirs(&fs, "system").unwrap();
            ranges.save(&fs).unwrap();
            ranges.apply(table, RangeEvent::Resynced(&ranges.read(|states| states.marks())[&table]));
            ranges.save(&fs).unwrap();
        };
        futures::join!(cluster.decide(first, Increment(0)), resync);
        assert_eq!(cluster.sim.now_ms(), 2 + 6);
    });
}

#[test]
fn majority_of_one_layout_decides_nothing() {
    let cluster = CasCluster::new(RequestTestCluster::with_joiners(2, 4, 2), ConflictMode::LastWriteWins);
    cluster.sim.run(async {
        let next = Arc::new(cluster.layout.next(3, (2..4).map(member).collect(), Vec::new()));
        for node in 0..4 {
            cluster.set_layouts(node, &[&cluster.layout, &next], 2);
        }
        cluster.link(3, LinkState::RequestLost);
        let error = cluster.cas(0, cluster.conditional(Insert(0))).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::WriteTimeout, Some(WriteApplied::No)));
        assert!(cluster.stored_texts(0).is_empty());
    });
}

#[test]
fn joining_owner_votes_without_its_old_data_while_another_owner_is_down() {
    for has_old_data in [false, true] {
        let cluster = CasCluster::new(RequestTestCluster::with_joiners(3, 4, 3), ConflictMode::LastWriteWins);
        let next = Arc::new(cluster.layout.next(3, (1..4).map(member).collect(), Vec::new()));
        cluster.sim.run(async {
            if has_old_data {
                cluster.put_alone(3, cluster.mutate("p", [set(1, 1, "deleted")])).await;
            }
            for node in 0..4 {
                cluster.set_layouts(node, &[&cluster.layout, &next], 2);
            }
            cluster.nodes[3].readiness.set_not_ready(NotReadyReason::Joining, "");
            cluster.nodes[3].store.needs_resync.store(has_old_data, Ordering::SeqCst);
            cluster.link(2, LinkState::Unreachable);
            cluster.decide(0, Increment(0)).await;
            cluster.decide(1, Increment(0)).await;
            assert_eq!(cluster.serial_texts(0).await, ["2"]);
            assert!(cluster.stored_texts(3).contains(&"2".to_owned()));
            assert!(!cluster.nodes[3].store.contents(cluster.rows.id.paxos()).is_empty());
        });
    }
}

#[test]
fn every_remaining_owner_pulls_when_a_data_centre_shrinks() {
    let members = ["a", "a", "b", "b"].into_iter().enumerate().map(|(node, center)| member_in(center, node));
    let members: Vec<_> = members.collect();
    let factors = Replication::NetworkTopology([("a".to_owned(), 2), ("b".to_owned(), 2)].into());
    let cluster = RequestTestCluster::build(members.clone(), 3, factors, false);
    let next = Arc::new(cluster.layout.next(3, members[1..].to_vec(), Vec::new()));
    for (node, local_owners) in [(1, 2), (2, 0)] {
        cluster.set_layouts(node, &[&cluster.layout, &next], 2);
        let view = cluster.nodes[node].views.load();
        let gain = &gains(&view, view.fence.newest)[0];
        assert_eq!((gain.owners.len(), gain.local_owners.len()), (4, local_owners));
    }
}

#[test]
fn owner_that_moves_to_another_data_centre_counts_in_each_layout_by_its_name_there() {
    let members = |centers: [&str; 4]| Vec::from_iter((0..4).map(|node| member_in(centers[node], node)));
    let cluster = RequestTestCluster::build(members(["a", "b", "b", "b"]), 4, Replication::Simple(4), false);
    let cluster = CasCluster::new(cluster, ConflictMode::LastWriteWins);
    let next = Arc::new(cluster.layout.next(3, members(["b"; 4]), Vec::new()));
    for node in 0..4 {
        cluster.set_layouts(node, &[&cluster.layout, &next], 2);
    }
    let view = cluster.nodes[0].views.load();
    assert!(losses(&view, view.fence.newest).is_empty(), "it keeps its data");
    assert_eq!(gains(&view, view.fence.newest)[0].owners.len(), 4, "it pulls from the others");
    let view = cluster.nodes[1].views.load();
    assert_eq!(gains(&view, view.fence.newest)[0].owners.len(), 4, "they pull from it");
    let table = view.table(cluster.rows.id).unwrap();
    let target = RequestTarget::of_read(Arc::clone(&view), table.clone(), Token(0), Consistency::LocalQuorum);
    let needs = Vec::from_iter(target.needs.iter().map(|need| (need.members.count(), need.required)));
    assert_eq!(needs, [(3, 2), (4, 3)]);
    assert!(target.hosts(target.needs[0].members).all(|owner| owner != host(0)));
}
