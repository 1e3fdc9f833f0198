//! Writes to several rows and ranges of one partition.

use crate::hints::start_delivery;
use bytes::Bytes;
use dunlin_replication::coordinator::PutRequest;
use dunlin_testcluster::wide_table::{MODES, delete, set, set_in, suffix};
use dunlin_testcluster::{EditWrite, RequestTestCluster};
use dunlin_testkit::network::LinkState;
use dunlin_types::error::WriteApplied;
use dunlin_types::limits::{MUTATION_SIBLING_ROWS_MAX, SIBLINGS_MAX, VALUE_BYTES_MAX};
use dunlin_types::mutation::{Change, ChangeKind};
use dunlin_types::partition::{KeyRange, key};
use dunlin_types::record::raw::RecordView;
use dunlin_types::record::{BundleMember, RangeTombstones};
use dunlin_types::schema::ConflictMode::{LastWriteWins, Siblings};
use dunlin_types::{Consistency, Context, ErrorCode, Micros};
use std::sync::atomic::Ordering;

#[test]
fn rows_get_one_time_and_supersede_writes_that_the_coordinator_missed() {
    for cluster in MODES.map(RequestTestCluster::wide) {
        cluster.sim.run(async {
            cluster
                .put_ahead_of_first(
                    cluster.mutate("p", [set(1, 1, "old"), set(1, 2, "b"), set(3, 1, "gone")]),
                )
                .await;
            cluster.nodes[0].store.cold.store(true, Ordering::SeqCst);
            cluster
                .put(0, cluster.mutate("p", [set(2, 1, "c"), set(1, 1, "a"), delete(3..4)]))
                .await
                .unwrap();
            assert_eq!(cluster.write_times(0).len(), 1);
            assert_eq!(cluster.partition_texts("p").await, ["ab", "c"]);
        });
    }
}

#[test]
fn bundles_are_forwarded_to_a_replica() {
    let cluster = RequestTestCluster::new(3, 1).with_wide_table(Siblings);
    cluster.sim.run(async {
        for (node, value) in ["a", "b", "c"].into_iter().enumerate() {
            cluster.put(node, cluster.mutate("p", [set(1, 1, value), set(2, 2, value)])).await.unwrap();
            assert_eq!(cluster.partition_texts("p").await, [value; 2]);
        }
    });
}

#[test]
fn changes_of_one_row_tie_by_timestamp_or_apply_in_order() {
    for (mode, expected) in [(LastWriteWins, &["z"][..]), (Siblings, &["a", "new"])] {
        let cluster = RequestTestCluster::wide(mode);
        cluster.sim.run(async {
            cluster.put(0, cluster.mutate("p", [set(2, 2, "old")])).await.unwrap();
            let expiring = Change { ttl_s: 1, ..set(1, 2, "expired") };
            let changes =
                [set(1, 1, "z"), set(1, 1, "a"), expiring, set(3, 1, "gone"), delete(2..4), set(2, 1, "new")];
            cluster.put(0, cluster.mutate("p", changes)).await.unwrap();
            cluster.pause(1000).await;
            assert_eq!(cluster.partition_texts("p").await, expected);
        });
    }
}

/// Regression: a batch at ONE that deleted a range ignored the contexts of its rows, so a version that the client
/// had read came back.
#[test]
fn batch_that_deletes_a_row_supersedes_its_contexts_on_a_stale_replica() {
    for deletion in [delete(0..5), ChangeKind::DeleteRow { row: suffix(1) }.into()] {
        for (is_deletion_last, expected) in [(false, &["new"][..]), (true, &[])] {
            let cluster = RequestTestCluster::wide(Siblings);
            cluster.sim.run(async {
                cluster.mark_down(1, &[0]);
                let context = cluster.put(1, cluster.mutate("p", [set(1, 2, "old")])).await.unwrap().context;

                let mut changes = [deletion.clone(), Change { context, ..set(1, 1, "new") }];
                if is_deletion_last {
                    changes.reverse();
                }
                let batch = PutRequest { consistency: Consistency::One, ..cluster.mutate("p", changes) };
                cluster.put(0, batch).await.unwrap();

                assert_eq!(cluster.partition_texts("p").await, expected);
            });
        }
    }
}

#[test]
fn retry_of_a_batch_that_deletes_a_row_still_covers_its_contexts() {
    let cluster = RequestTestCluster::wide(Siblings);
    cluster.sim.run(async {
        let read = cluster.put(1, cluster.mutate("p", [set(1, 1, "old")])).await.unwrap().context.unwrap();
        let changes = [
            ChangeKind::DeleteRow { row: suffix(1) }.into(),
            Change { context: Some(read.clone()), ..set(1, 1, "new") },
        ];
        let batch = || PutRequest { request_id: Some([7; 16]), ..cluster.mutate("p", changes.clone()) };
        cluster.put(0, batch()).await.unwrap();
        let sibling = Change { context: Some(Context::new()), ..set(1, 1, "concurrent") };
        cluster.put(0, cluster.mutate("p", [sibling])).await.unwrap();

        let retried = cluster.put(0, batch()).await.unwrap().context.unwrap();

        assert!(retried.covers_all(&read));
    });
}

#[test]
fn tie_of_client_timestamps_does_not_depend_on_the_coordinator() {
    let cluster = RequestTestCluster::wide(LastWriteWins);
    cluster.sim.run(async {
        for (node, value) in ["b", "c", "a"].into_iter().enumerate() {
            cluster
                .put(node, cluster.mutate("p", [Change { timestamp: Some(Micros(0)), ..set(1, 1, value) }]))
                .await
                .unwrap();
        }
        assert_eq!(cluster.partition_texts("p").await, ["c"]);
    });
}

#[test]
fn only_deleting_the_partition_deletes_its_static_row() {
    for cluster in MODES.map(RequestTestCluster::wide) {
        cluster.sim.run(async {
            cluster
                .put(0, cluster.mutate("p", [set_in(KeyRange::statics().start, 3, "s"), set(1, 1, "a")]))
                .await
                .unwrap();
            for (range, left) in [(KeyRange::rows(), &["s"][..]), (KeyRange::partition(), &[])] {
                cluster.put(1, cluster.mutate("p", [ChangeKind::DeleteRange(range).into()])).await.unwrap();
                assert_eq!(cluster.partition_texts("p").await, left);
            }
        });
    }
}

#[test]
fn deleting_a_range_of_siblings_spans_pages_and_keeps_what_it_did_not_read() {
    let cluster = RequestTestCluster::wide(Siblings);
    let at_one = |write| PutRequest { consistency: Consistency::One, ..write };
    cluster.sim.run(async {
        cluster.put(0, at_one(cluster.mutate("p", (0..600).map(|row| set(row, 1, "a"))))).await.unwrap();
        cluster.pause(20).await;
        cluster.mark_down(1, &[0]);
        cluster.put(1, cluster.mutate("p", [set(7, 1, "unread")])).await.unwrap();
        cluster.put(0, at_one(cluster.mutate("p", [delete(0..599)]))).await.unwrap();
        cluster.pause(20).await;
        assert_eq!(cluster.stored_texts(2), ["a", "unread"]);
    });
}

#[test]
fn retry_with_a_request_id_does_not_undo_a_later_range_deletion() {
    for (mode, rows) in MODES.into_iter().flat_map(|mode| [(mode, 1), (mode, 2)]) {
        let cluster = RequestTestCluster::wide(mode);
        cluster.sim.run(async {
            let write = PutRequest {
                request_id: Some([1; 16]),
                ..cluster.mutate("p", (0..rows).map(|row| set(row, 1, "a")))
            };
            cluster.link(2, LinkState::Unreachable);
            cluster.put(0, write.clone()).await.unwrap();
            cluster.put(0, cluster.mutate("p", [delete(0..1)])).await.unwrap();
            cluster.link(2, LinkState::Up);
            cluster.put(2, write).await.unwrap();
            assert_eq!(cluster.partition_texts("p").await.len(), usize::from(rows) - 1, "{mode:?}");
        });
    }
}

#[test]
fn each_bundle_is_a_hint_of_its_own_and_expires_on_its_own() {
    for cluster in MODES.map(RequestTestCluster::wide) {
        cluster.sim.run(async {
            cluster.mark_down(0, &[2]);
            for (row, value, pause_ms) in [(0, "expired", 61_000), (2, "a", 0), (4, "b", 0)] {
                cluster
                    .put(0, cluster.mutate("p", [set(row, 1, value), set(row + 1, 1, value)]))
                    .await
                    .unwrap();
                cluster.pause(pause_ms).await;
            }
            assert_eq!(cluster.nodes[0].hints.count(), 3);
            cluster.mark_down(0, &[]);
            start_delivery(&cluster, 0);
            cluster.pause(1000).await;
            assert_eq!(cluster.stored_texts(2), ["a", "a", "b", "b"]);
        });
    }
}

#[test]
fn bundle_is_rejected_as_a_whole() {
    let cluster = RequestTestCluster::wide(Siblings);
    cluster.sim.run(async {
        let blind = |changes: Vec<Change>| cluster.mutate("p", changes).with_context(Some(Context::new()));
        for _ in 0..SIBLINGS_MAX {
            cluster.put(0, blind(vec![set(1, 1, "a")])).await.unwrap();
        }
        let error =
            cluster.put(0, blind(vec![set(1, 1, "b"), set(0, 1, "b"), set(2, 1, "b")])).await.unwrap_err();
        assert_eq!((error.code, error.context), (ErrorCode::TooManySiblings, None));
        let many = (0..=MUTATION_SIBLING_ROWS_MAX as u16).map(|row| set(row, 1, "b"));
        assert_eq!(cluster.put(0, cluster.mutate("p", many)).await.unwrap_err().code, ErrorCode::TooLarge);
        assert_eq!(cluster.stored_texts(0), ["a"; SIBLINGS_MAX]);
    });
}

#[test]
fn range_deletions_have_no_limit_and_are_spread_over_records() {
    let cluster = RequestTestCluster::new(1, 1).with_wide_table(LastWriteWins);
    cluster.sim.run(async {
        for first in [0, 10_000] {
            let ranges = (first..first + 10_000).map(|n| delete(2 * n..2 * n + 1));
            cluster.put(0, cluster.mutate("p", ranges)).await.unwrap();
        }
    });
    let stored = cluster.nodes[0].store.contents(cluster.rows.id);
    let counts = stored.values().filter_map(BundleMember::range_tombstones).map(|all| all.intervals().len());
    assert_eq!((counts.clone().sum::<usize>(), counts.max()), (20_000, Some(128)));
}

#[test]
fn nested_range_deletions_are_split_and_keep_their_times() {
    let row = |n: u16| Bytes::from([&suffix(n)[..], &[7]].concat());
    let range = |n: u16, is_rising: bool| {
        if is_rising {
            KeyRange { start: row(5 * n), ..KeyRange::rows() }
        } else {
            KeyRange { end: row(u16::MAX - 5 * n), ..KeyRange::rows() }
        }
    };
    for (is_rising, batch) in [(true, 25), (false, 25), (true, 1000)] {
        let cluster = RequestTestCluster::new(1, 1).with_wide_table(LastWriteWins);
        let all: Vec<_> = (0..2000).map(|n| (range(n, is_rising), Micros(u64::from(n) + 1))).collect();
        cluster.sim.run(async {
            for some in all.chunks(batch) {
                let changes = some.iter().map(|(range, written)| Change {
                    timestamp: Some(*written),
                    ..ChangeKind::DeleteRange(range.clone()).into()
                });
                cluster.put(0, cluster.mutate("p", changes)).await.unwrap();
            }
        });
        let mut parts = Vec::new();
        for (at, record) in cluster.nodes[0].store.contents(cluster.rows.id).iter() {
            let deleted = record.range_tombstones().unwrap();
            let common = key::common_prefix_in(key::split(at.1.as_bytes()).unwrap().1);
            assert!(deleted.intervals().len() < 400);
            assert_eq!(deleted.within([&KeyRange::with_prefix(common.into())]), *deleted);
            parts.push(deleted.clone());
        }
        let expected: Vec<_> = all.into_iter().map(|(range, at)| RangeTombstones::new(range, at)).collect();
        assert_eq!(RangeTombstones::union(&parts).intervals(), RangeTombstones::union(&expected).intervals());
    }
}

#[test]
fn rows_too_large_to_rewrite_together_can_still_be_deleted_by_range() {
    let cluster = RequestTestCluster::new(1, 1).with_wide_table(Siblings);
    cluster.sim.run(async {
        for row in 0..3 {
            cluster.put(0, cluster.mutate("p", [set(row, 1, &"x".repeat(VALUE_BYTES_MAX))])).await.unwrap();
        }
        let error =
            cluster.put(0, cluster.mutate("p", (0..3).map(|row| set(row, 2, "b")))).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::TooLarge, Some(WriteApplied::No)));
        cluster.put(0, cluster.mutate("p", [delete(0..3)])).await.unwrap();
        assert!(cluster.stored_texts(0).is_empty());
    });
}

#[test]
fn grace_period_of_a_backdated_deletion_counts_from_its_arrival() {
    let null = ChangeKind::Write { row: suffix(1), cells: vec![(1, None)].into(), elements: Vec::new() };
    let (row, all) =
        (ChangeKind::DeleteRow { row: suffix(1) }, ChangeKind::DeleteRange(KeyRange::partition()));
    for change in [null.into(), row.into(), delete(0..2), all.into()] {
        for is_backdated in [false, true] {
            let cluster = RequestTestCluster::wide(LastWriteWins);
            cluster.sim.run(async {
                let now = cluster.wall();
                let timestamp = Some(Micros(if is_backdated { 7 } else { now.0 - 1 }));
                cluster.put(0, cluster.mutate("p", [Change { timestamp, ..change.clone() }])).await.unwrap();
                let stored = cluster.nodes[0].store.contents(cluster.rows.id);
                let view = stored.values().next().unwrap().with_bytes(RecordView::parse).unwrap();
                assert_eq!(Some(view.written_max), timestamp);
                assert_eq!(
                    view.purgeable_at(),
                    if is_backdated { Some(now) } else { timestamp },
                    "{change:?}"
                );
            });
        }
    }
}
