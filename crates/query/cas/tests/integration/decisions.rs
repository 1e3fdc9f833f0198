//! Conditional statements and serial reads without faults.

use crate::statement::CasCluster;
use crate::statement::NumberStatement::{Clear, Increment, Insert, Reset};
use dunlin_cas::{CasOutcome, CasRequest};
use dunlin_ranges::RangeEvent;
use dunlin_testcluster::RequestTestCluster;
use dunlin_testcluster::wide_table::{MODES, set, suffix};
use dunlin_testkit::network::LinkState;
use dunlin_types::error::WriteApplied;
use dunlin_types::mutation::Change;
use dunlin_types::partition::key::prefix;
use dunlin_types::partition::{KeyRange, Slice};
use dunlin_types::record::{Bundle, LwwRecord, Origin};
use dunlin_types::{
    ConflictMode, Consistency, Durability, ErrorCode, KeyRef, Micros, Record, RecordBytes, RecordValue,
    SerialConsistency,
};
use futures::future::join_all;
use std::time::Duration;

fn in_both_modes(test: impl AsyncFn(&CasCluster)) {
    for mode in MODES {
        let cluster = CasCluster::new(RequestTestCluster::new(3, 3), mode);
        cluster.sim.run(test(&cluster));
    }
}

fn rejected(value: &'static str) -> CasOutcome {
    CasOutcome::NotApplied { result: value.into() }
}

#[test]
fn one_of_concurrent_inserts_is_applied() {
    in_both_modes(async |cluster| {
        let outcomes = join_all((0..9).map(|client| cluster.decide(client % 3, Insert(0)))).await;
        assert_eq!(outcomes.iter().filter(|outcome| **outcome == rejected("1")).count(), 8);
        assert_eq!(cluster.partition_texts("p").await, ["1"]);
    });
}

#[test]
fn lone_write_takes_three_round_trips_and_leaves_no_changes() {
    in_both_modes(async |cluster| {
        let [proposer] = cluster.proposer_order();
        cluster.decide(proposer, Insert(0)).await;
        assert_eq!(cluster.sim.now_ms(), 6);
        cluster.pause(10).await;
        assert_eq!(cluster.net.calls.lock().unwrap().len(), 2 + 1 + 2 + 2);
        assert!(cluster.nodes.iter().all(|node| node.core.node.unfinished.count() == 0));
    });
}

#[test]
fn contention_is_batched_across_nodes_workers_and_serial_levels() {
    in_both_modes(async |cluster| {
        let workers = cluster.nodes.iter().zip(&cluster.proposers).flat_map(|(node, proposer)| {
            [proposer.clone(), proposer.for_worker(node.coordinator.for_worker(node.core.clone()))]
        });
        let workers: Vec<_> = workers.collect();
        let increments = (0..600).map(|client| {
            let serial =
                if client % 5 == 0 { SerialConsistency::LocalSerial } else { SerialConsistency::Serial };
            workers[client % 6].compare_and_set(CasRequest { serial, ..cluster.conditional(Increment(0)) })
        });
        assert!(join_all(increments).await.iter().all(Result::is_ok));
        assert_eq!(cluster.partition_texts("p").await, ["600"]);
        assert_eq!(cluster.paxos_total(|stats| &stats.preemptions), 0);
        assert!(cluster.paxos_total(|stats| &stats.rounds) < 10);
        let stored = cluster.nodes[0].store.contents(cluster.rows.id);
        assert!(stored.values().all(|row| row.approximate_size() < 100), "the row has not grown");
    });
}

#[test]
fn report_is_of_the_state_directly_after_its_statement() {
    in_both_modes(async |cluster| {
        let increment = |id, wants_report| CasRequest {
            request_id: Some([id; 16]),
            wants_report,
            ..cluster.conditional(Increment(0))
        };
        let report_of = |outcome| match outcome {
            Ok(CasOutcome::Applied { report, .. }) => report,
            other => panic!("not applied: {other:?}"),
        };

        // The first attempts share a proposal, and the retries come after all of them.
        let all = |node| join_all((0..4).map(move |id| cluster.cas(node, increment(id, true))));
        let first = all(0).await;
        assert_eq!(all(1).await, first);
        let mut reports: Vec<_> = first.into_iter().map(|outcome| report_of(outcome).unwrap()).collect();
        reports.sort();
        assert_eq!(reports, ["1", "2", "3", "4"]);
        assert_eq!(report_of(cluster.cas(2, increment(0, false)).await), None);
    });
}

#[test]
fn retry_gets_the_first_result_whatever_has_changed() {
    in_both_modes(async |cluster| {
        cluster.put(0, cluster.mutate("p", [set(1, 1, "x")])).await.unwrap();
        let with_id =
            |id, statement| CasRequest { request_id: Some([id; 16]), ..cluster.conditional(statement) };
        let all = |node| {
            join_all(
                [with_id(0, Increment(0)), with_id(1, Insert(1)), with_id(2, Increment(1))]
                    .map(|request| cluster.cas(node, request)),
            )
        };
        let (first, concurrent) = futures::join!(all(0), all(0));
        assert!(matches!(
            first[..],
            [Ok(CasOutcome::Applied { .. }), Ok(CasOutcome::NotApplied { .. }), Err(_)]
        ));
        assert_eq!(concurrent, first);
        cluster.decide(0, Reset(7)).await;
        assert_eq!(all(1).await, first);
        let error = cluster.cas(2, with_id(0, Insert(3))).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::Invalid, Some(WriteApplied::No)));
        assert_eq!(cluster.partition_texts("p").await, ["1"]);
    });
}

#[test]
fn plain_and_conditional_writes_supersede_each_other_whatever_the_clocks() {
    in_both_modes(async |cluster| {
        cluster.put_ahead_of_first(cluster.mutate("p", [set(0, 1, "5"), set(0, 2, "b")])).await;
        cluster.decide(0, Increment(0)).await;
        assert_eq!(cluster.partition_texts("p").await, ["6b"]);
        cluster.put(0, cluster.mutate("p", [set(0, 1, "2")])).await.unwrap();
        assert_eq!(cluster.decide(2, Insert(0)).await, rejected("2"));
    });
}

#[test]
fn fast_client_clock_does_not_move_the_timestamps_of_other_partitions() {
    let cluster = CasCluster::new(RequestTestCluster::new(3, 3), ConflictMode::LastWriteWins);
    cluster.sim.run(async {
        let ahead = Change { timestamp: Some(Micros(cluster.wall().0 + 30_000_000)), ..set(0, 1, "5") };
        cluster.put(0, cluster.mutate("p", [ahead])).await.unwrap();
        assert_eq!(cluster.partition_texts("p").await, ["5"]);
        cluster.put(1, cluster.mutate("p", [set(0, 1, "6")])).await.unwrap();
        cluster.decide(2, Increment(0)).await;
        cluster.pause(10).await;
        assert_eq!(cluster.serial_texts(0).await, ["7"]);
        cluster.pause(10).await;
        for node in &cluster.nodes {
            assert_eq!(node.core.node.clock.tick(cluster.wall()), cluster.wall());
        }
    });
}

#[test]
fn sibling_from_the_future_does_not_move_the_timestamps_of_other_tables() {
    let cluster = CasCluster::new(RequestTestCluster::new(3, 3), ConflictMode::Siblings);
    cluster.sim.run(async {
        cluster.put_ahead_of_first(cluster.mutate("p", [set(0, 1, "5")])).await;
        assert_eq!(cluster.serial_texts(2).await, ["5"]);
        cluster.pause(10).await;
        assert_eq!(cluster.nodes[2].core.node.clock.tick(cluster.wall()), cluster.wall());
    });
}

#[test]
fn ballot_in_the_future_expires_nothing_and_dates_only_partitions_with_rows_from_then() {
    in_both_modes(async |cluster| {
        let future = Micros(cluster.wall().0 + 8 * 3_600_000_000);
        cluster.promise_everywhere(future).await;
        cluster.put(0, cluster.mutate("p", [Change { ttl_s: 60, ..set(0, 1, "5") }])).await.unwrap();
        assert_eq!(cluster.decide(0, Insert(0)).await, rejected("5"));
        let outcome = cluster.decide(0, Insert(1)).await;
        assert!(matches!(outcome, CasOutcome::Applied { written, .. } if written <= cluster.wall()));
        cluster.put_ahead_of_first(cluster.mutate("p", [set(9, 1, "x")])).await;
        let outcome = cluster.decide(0, Insert(2)).await;
        assert!(matches!(outcome, CasOutcome::Applied { written, .. } if written > cluster.wall()));
    });
}

/// The quorum has purged the register and a tombstone from the time when the clocks were ahead.
#[test]
fn change_supersedes_a_tombstone_from_the_future_that_only_a_slow_or_absent_voter_still_has() {
    let (slow, lost) = (LinkState::Slow(50), LinkState::RequestLost);
    for (link, floors, timeout_ms) in
        [(slow, 1, 2000), (lost, 1, 2000), (slow, 2, 2000), (lost, 2, 2000), (lost, 2, 180)]
    {
        let cluster = CasCluster::new(RequestTestCluster::new(3, 3), ConflictMode::LastWriteWins);
        cluster.sim.run(async {
            let [proposer, second, last] = cluster.proposer_order();
            let written = Micros(cluster.wall().0 + 8 * 3_600_000_000);
            let floor = Micros(written.0 + 1_000_000);
            let key = prefix(b"p").unwrap();
            let at = KeyRef::new(cluster.rows.id, cluster.layout.token(&cluster.rows, &key), &key);
            let vnode = cluster.layout.range_of(cluster.layout.vnode_of(at.token));
            for node in [proposer, second].into_iter().take(floors) {
                cluster.nodes[node]
                    .core
                    .node
                    .ranges
                    .apply(at.table, RangeEvent::FloorInherited(vnode, floor));
            }
            cluster.promise_everywhere(floor).await;
            let deleted = Record::Latest(LwwRecord::new(Origin::Client, RecordValue::tombstone(written)));
            let record =
                RecordBytes::from_record(&Record::Bundle(Bundle::new(vec![(suffix(0), deleted)], None)));
            cluster.nodes[last].core.local.merge(at, &record, Durability::Synced).await.unwrap();
            cluster.link(last, link);
            let timeout = Duration::from_millis(timeout_ms);
            let request = CasRequest { timeout, ..cluster.conditional(Insert(0)) };
            let outcome = cluster.cas(proposer, request).await.map_err(|error| (error.code, error.applied));
            let after = if link == LinkState::RequestLost { floor } else { written };
            // A short timeout must not shorten the wait for the voter.
            let expected = match timeout_ms {
                ..200 => Err((ErrorCode::WriteTimeout, Some(WriteApplied::No))),
                _ => Ok(CasOutcome::Applied { written: Micros(after.0 + 1), report: None }),
            };
            assert_eq!(outcome, expected);
        });
    }
}

#[test]
fn range_deletion_supersedes_rows_that_it_does_not_read() {
    let cluster = CasCluster::new(RequestTestCluster::new(3, 3), ConflictMode::LastWriteWins);
    cluster.sim.run(async {
        let ahead = Change { timestamp: Some(Micros(cluster.wall().0 + 30_000_000)), ..set(5, 1, "x") };
        cluster.put(0, cluster.mutate("p", [ahead])).await.unwrap();
        cluster.decide(0, Clear).await;
        assert!(cluster.partition_texts("p").await.is_empty());
    });
}

#[test]
fn retry_of_a_range_deletion_reaches_all_replicas_of_its_level() {
    let cluster = CasCluster::new(RequestTestCluster::new(3, 3), ConflictMode::LastWriteWins);
    cluster.sim.run(async {
        let [proposer, _, last] = cluster.proposer_order();
        cluster.put(0, cluster.mutate("p", [set(5, 1, "x")])).await.unwrap();
        cluster.pause(10).await;
        let first = CasRequest { request_id: Some([1; 16]), ..cluster.conditional(Clear) };
        cluster.link(last, LinkState::RequestLost);
        cluster.cas(proposer, first.clone()).await.unwrap();
        cluster.pause(10).await;
        cluster.link(last, LinkState::Up);
        assert_eq!(cluster.stored_texts(last), ["x"]);
        cluster.cas(proposer, CasRequest { consistency: Consistency::All, ..first }).await.unwrap();
        assert!(cluster.stored_texts(last).is_empty());
    });
}

#[test]
fn deletion_of_several_pages_spares_the_rows_of_its_batch() {
    in_both_modes(async |cluster| {
        cluster.put(0, cluster.mutate("p", (1..700).map(|row| set(row, 2, "old")))).await.unwrap();
        join_all([Insert(800), Reset(600), Increment(600)].map(|statement| cluster.decide(0, statement)))
            .await;
        cluster.pause(10).await;
        let last = Slice { reversed: true, ..Slice::new([KeyRange::rows()].into()) };
        assert_eq!(cluster.texts(&cluster.serial_slice(0, last).await.unwrap()), ["2"]);
        assert!(!cluster.serial_texts(0).await.contains(&"old".to_owned()));
    });
}

#[test]
fn statement_that_reads_too_much_fails_alone() {
    let cluster = CasCluster::new(RequestTestCluster::new(1, 1), MODES[0]);
    cluster.sim.run(async {
        for rows in [0..6000, 6000..12_000] {
            cluster.put(0, cluster.mutate("p", rows.map(|row| set(row, 1, "7")))).await.unwrap();
        }
        let (large, small) =
            futures::join!(cluster.cas(0, cluster.conditional(Reset(0))), cluster.decide(0, Insert(11_999)));
        assert_eq!((large.unwrap_err().code, small), (ErrorCode::TooLarge, rejected("7")));
    });
}

#[test]
fn serial_read_needs_a_proposer_only_if_a_cell_expires() {
    in_both_modes(async |cluster| {
        join_all([Insert(0), Insert(1)].map(|statement| cluster.decide(0, statement))).await;
        cluster.pause(10).await;
        assert_eq!(cluster.serial_texts(1).await, ["1", "1"]);
        assert_eq!(cluster.paxos_total(|stats| &stats.quick_reads), 1);
        cluster.put(0, cluster.mutate("p", [Change { ttl_s: 9, ..set(1, 2, "b") }])).await.unwrap();
        cluster.pause(10).await;
        let last = Slice { reversed: true, rows: 1, ..Slice::new([KeyRange::rows()].into()) };
        let found = cluster.serial_slice(1, last).await.unwrap();
        assert_eq!(cluster.texts(&found), ["1b"]);
        assert!(matches!(found, Record::Bundle(rows) if rows.cut().is_some()));
        assert_eq!(cluster.paxos_total(|stats| &stats.quick_reads), 1);
    });
}

#[test]
fn ballots_are_closed_at_once_for_a_while_after_a_serial_read_has_needed_the_proposer() {
    in_both_modes(async |cluster| {
        let [proposer] = cluster.proposer_order();
        let is_second_ballot_closed = async || {
            for _ in 0..2 {
                cluster.decide(proposer, Increment(0)).await;
            }
            cluster.pause(3).await;
            cluster.nodes.iter().all(|node| node.core.node.unfinished.count() == 0)
        };
        for (total, quick_reads) in [("2", 0), ("4", 1), ("6", 2)] {
            assert_eq!(is_second_ballot_closed().await, quick_reads > 0);
            assert_eq!(cluster.serial_texts(proposer).await, [total]);
            assert_eq!(cluster.paxos_total(|stats| &stats.quick_reads), quick_reads);
        }
        cluster.pause(1000).await;
        assert!(!is_second_ballot_closed().await);
    });
}

#[test]
fn full_queue_rejects_without_applying() {
    let cluster = CasCluster::new(RequestTestCluster::new(1, 1), MODES[0]);
    cluster.sim.run(async {
        let results = join_all((0..4100).map(|_| cluster.cas(0, cluster.conditional(Increment(0))))).await;
        let errors: Vec<_> =
            results.into_iter().filter_map(Result::err).map(|e| (e.code, e.applied)).collect();
        assert_eq!(errors, [(ErrorCode::Overloaded, Some(WriteApplied::No)); 4]);
        assert_eq!(cluster.partition_texts("p").await, ["4096"]);
    });
}
