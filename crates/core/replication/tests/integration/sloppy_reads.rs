//! Tests of reads with a sloppy quorum, and of the writes that depend on them.

use crate::sloppy::{announce_hints, hand_off, hints, take_down, write};
use bytes::Bytes;
use dunlin_ranges::RangeEvent;
use dunlin_replication::coordinator::{GetOutcome, GetRequest, PutRequest};
use dunlin_testcluster::wide_table::{MODES, delete, set, suffix};
use dunlin_testcluster::{EditWrite, RequestTestCluster, host, text_table, visible_values};
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::network::LinkState;
use dunlin_types::Consistency::{All, Any, EachQuorum, LocalQuorum, One, Quorum};
use dunlin_types::error::WriteApplied;
use dunlin_types::mutation::{Change, ChangeKind, ElementChange, ElementOperation};
use dunlin_types::partition::{KeyRange, Slice, key::prefix};
use dunlin_types::{ClusterError, ConflictMode, Context, ErrorCode, Key, Record, TokenRange};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub const OWNERS: [usize; 3] = [0, 1, 2];

/// Returns a cluster with three replicas, and a key of the [`OWNERS`].
pub fn cluster_of(nodes: usize) -> (RequestTestCluster, Key) {
    let cluster = RequestTestCluster::sloppy(nodes, 3);
    let key = cluster.key_at(&cluster.layout, 3, &OWNERS);
    (cluster, key)
}

/// Returns six nodes with a wide table, and a partition of the [`OWNERS`].
pub fn wide_cluster(mode: ConflictMode) -> (RequestTestCluster, String) {
    let (cluster, key) = cluster_of(6);
    (cluster.with_wide_table(mode), String::from_utf8(key.as_bytes().to_vec()).unwrap())
}

/// Returns all nodes in the order of the ring, from the token of `key`.
fn ring_from(cluster: &RequestTestCluster, key: &Key) -> Vec<usize> {
    let walk = cluster.layout.walk(cluster.layout.token(&text_table(), key));
    walk.map(|id| (0..cluster.nodes.len()).find(|node| host(*node) == id).unwrap()).collect()
}

/// Reads the key of a write, with its level and timeout.
pub async fn read_back(
    cluster: &RequestTestCluster,
    node: usize,
    write: &PutRequest,
) -> Result<GetOutcome, Box<ClusterError>> {
    let read =
        GetRequest::new(&write.table, write.mutation.partition.clone(), write.consistency, write.timeout);
    cluster.nodes[node].coordinator.get(&GetRequest { is_strict: write.is_strict, ..read }).await
}

fn values(found: &GetOutcome) -> Vec<String> {
    visible_values(found.record.as_ref().map(|record| record.decode().unwrap()))
}

/// Reads a partition through node 3, in pages of two rows.
async fn read_rows(cluster: &RequestTestCluster, partition: &str, reversed: bool) -> Vec<Record> {
    let mut slice = Slice { reversed, rows: 2, ..Slice::new([KeyRange::rows()].into()) };
    let mut rows = Vec::new();
    loop {
        let read = cluster.read(&prefix(partition.as_bytes()).unwrap(), Quorum);
        let read = GetRequest { table: Arc::clone(&cluster.rows), slice: Some(slice.clone()), ..read };
        let Some(Record::Bundle(page)) = cluster.get(3, read).await.unwrap() else { return rows };
        let at = if reversed { 0 } else { rows.len() };
        rows.splice(at..at, page.records().cloned());
        let Some(cut) = page.cut() else { return rows };
        slice.ranges = cut.remaining(&slice.ranges);
    }
}

#[test]
fn fallbacks_replace_owners_that_refuse_or_stay_silent() {
    for mode in MODES {
        for fault in [Some(LinkState::RequestLost), Some(LinkState::Unreachable), None] {
            for missing in 1..=3 {
                let (cluster, key) = cluster_of(6);
                for owner in 0..missing {
                    match fault {
                        Some(link) => cluster.link(owner, link),
                        None => cluster.nodes[owner].store.overloaded.store(true, Ordering::SeqCst),
                    }
                }

                let request = PutRequest {
                    timeout: Duration::from_secs(2),
                    ..write(&cluster, mode, &key, "v", Quorum)
                };
                let case = format!("{mode:?}, {missing} owners with {fault:?}");
                cluster.sim.run(async {
                    let outcome = cluster.put(3, request.clone()).await.expect(&case);
                    assert_eq!(outcome.fallbacks > 0, missing > 1, "{case}");
                    if fault.is_some() {
                        let found = read_back(&cluster, 4, &request).await.expect(&case);
                        assert_eq!(values(&found), ["v"], "{case}");
                        assert_eq!(
                            (found.fallbacks > 0, found.has_owner),
                            (missing > 1, missing < 3),
                            "{case}"
                        );
                    }
                });
            }
        }
    }
}

/// Regression: a read with a sloppy quorum timed out repairing an owner whose disk hung.
#[test]
fn read_turns_to_fallbacks_if_an_owner_responds_but_cannot_be_repaired() {
    let (cluster, key) = cluster_of(4);
    take_down(&cluster, &[1]);
    let request = PutRequest { timeout: Duration::from_secs(5), ..cluster.write(&key, "v", Quorum) };
    cluster.sim.run(cluster.put(0, request.clone())).unwrap();

    take_down(&cluster, &[2]);
    cluster.nodes[1].store.sync_ms.store(60_000, Ordering::SeqCst);
    let found = cluster.sim.run(read_back(&cluster, 3, &request)).unwrap();
    assert_eq!(values(&found), ["v"]);
    assert_eq!(found.fallbacks, 1);
}

#[test]
fn write_waits_only_once_if_all_owners_are_silent() {
    let (cluster, key) = cluster_of(6);
    for owner in OWNERS {
        cluster.link(owner, LinkState::RequestLost);
    }
    let request = PutRequest {
        request_id: Some([1; 16]),
        timeout: Duration::from_secs(5),
        ..cluster.write(&key, "v", Quorum)
    };

    let started = cluster.wall();
    cluster.sim.run(cluster.put(3, request)).unwrap();
    assert!(cluster.wall() < started.after(Duration::from_secs(1)));
}

#[test]
fn next_nodes_replace_fallbacks_that_fail_stay_silent_or_are_full() {
    for mode in MODES {
        for fault in [Some(LinkState::RequestLost), Some(LinkState::Unreachable), None] {
            let (cluster, key) = cluster_of(7);
            let ring = ring_from(&cluster, &key);
            take_down(&cluster, &OWNERS);
            for &node in &ring[3..5] {
                match fault {
                    Some(link) => cluster.link(node, link),
                    None => cluster.nodes[node].hints.config.target_bytes_max.set(0),
                }
            }

            let request = write(&cluster, mode, &key, "v", Quorum);
            cluster.sim.run(async {
                assert_eq!(cluster.put(ring[5], request.clone()).await.unwrap().fallbacks, 2);
                assert_eq!(cluster.nodes[ring[6]].hints.counted(), 1);
                assert_eq!(values(&read_back(&cluster, ring[6], &request).await.unwrap()), ["v"]);
            });
        }
    }
}

#[test]
fn read_waits_for_the_last_owner_although_fallbacks_are_faster() {
    let (cluster, key) = cluster_of(6);
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "old", All)).await.unwrap();
        take_down(&cluster, &[1, 2]);
        cluster.link(0, LinkState::Slow(40));
        assert_eq!(cluster.values(3, &key, Quorum).await, ["old"]);
    });
}

#[test]
fn strict_requests_and_reads_at_all_count_only_owners() {
    for mode in MODES {
        let (cluster, key) = cluster_of(6);
        take_down(&cluster, &[1, 2]);
        let strict = PutRequest { is_strict: true, ..write(&cluster, mode, &key, "v", Quorum) };
        cluster.sim.run(async {
            for request in [&strict, &write(&cluster, mode, &key, "v", All)] {
                assert_eq!(read_back(&cluster, 3, request).await.unwrap_err().code, ErrorCode::Unavailable);
            }
            assert_eq!(cluster.put(3, strict.clone()).await.unwrap_err().code, ErrorCode::Unavailable);
            assert!(hints(&cluster).is_empty());

            // This node forwards the write, because it has not noticed the outage.
            cluster.mark_down(3, &[]);
            cluster.put(3, strict.clone()).await.unwrap_err();
        });
    }
}

#[test]
fn without_an_owner_only_a_siblings_table_reports_a_row_as_absent() {
    let (cluster, key) = cluster_of(6);
    take_down(&cluster, &OWNERS);
    cluster.sim.run(async {
        assert_eq!(cluster.get(3, cluster.read(&key, Quorum)).await.unwrap(), None);
        let latest = write(&cluster, ConflictMode::LastWriteWins, &key, "", Quorum);
        assert_eq!(read_back(&cluster, 3, &latest).await.unwrap_err().code, ErrorCode::Unavailable);
    });
}

#[test]
fn successive_updates_leave_one_version_and_a_short_context() {
    for down in [&OWNERS[..], &OWNERS[1..]] {
        for (level, has_context) in [(Quorum, true), (Quorum, false), (One, false), (Any, false)] {
            let (cluster, partition) = wide_cluster(ConflictMode::Siblings);
            take_down(&cluster, down);
            cluster.sim.run(async {
                let mut context = Context::new();
                for step in 0..12_u16 {
                    let update = cluster.mutate(&partition, [set(1, 1 + step % 2, &format!("{step} "))]);
                    let update = PutRequest {
                        consistency: level,
                        ..update.with_context(has_context.then_some(context))
                    };
                    let coordinator = &cluster.nodes[3 + usize::from(step) % 3].coordinator;
                    if step % 4 == 3 {
                        coordinator.put_logged(&[update]).await.unwrap();
                    } else {
                        coordinator.put(&update).await.unwrap();
                    }

                    let row = &read_rows(&cluster, &partition, false).await[0];
                    assert_eq!(cluster.texts(row).len(), 1, "step {step} at {level} without {down:?}");
                    context = row.context();
                    assert!(context.intervals().is_empty(), "{context:?}");
                }

                hand_off(&cluster).await;
                assert_eq!(cluster.partition_texts(&partition).await, ["10 11 "]);
            });
        }
    }
}

#[test]
fn deletion_without_a_context_needs_an_owner() {
    let row = suffix(1);
    let of_column = |operation| {
        let elements = vec![ElementChange { column: 2, operation }];
        ChangeKind::Write { row: row.clone(), cells: Default::default(), elements }.into()
    };
    let deletions: [Vec<Change>; 6] = [
        vec![ChangeKind::DeleteRow { row: row.clone() }.into()],
        vec![ChangeKind::DeleteRow { row: row.clone() }.into(), set(1, 2, "b")],
        vec![
            ChangeKind::Write { row: row.clone(), cells: vec![(1, None)].into(), elements: Vec::new() }
                .into(),
        ],
        vec![of_column(ElementOperation::Clear)],
        vec![of_column(ElementOperation::Set { path: Bytes::from_static(b"e"), data: None })],
        vec![delete(0..5)],
    ];

    for (is_sloppy, level) in [(true, Quorum), (true, Any), (false, Any)] {
        let (mut cluster, partition) = wide_cluster(ConflictMode::Siblings);
        if !is_sloppy {
            cluster = RequestTestCluster::new(6, 3).with_wide_table(ConflictMode::Siblings);
        }
        let request = |changes: &[Change]| PutRequest {
            consistency: level,
            ..cluster.mutate(&partition, changes.to_vec())
        };
        let coordinator = &cluster.nodes[3].coordinator;

        cluster.sim.run(async {
            coordinator.put(&PutRequest { consistency: All, ..request(&[set(1, 1, "a")]) }).await.unwrap();
            take_down(&cluster, &OWNERS);
            let mut errors = vec![coordinator.read_row_for(&request(&[]), &row).await.unwrap_err()];
            for changes in &deletions {
                errors.push(coordinator.put(&request(changes)).await.unwrap_err());
                errors.push(coordinator.put_logged(&[request(changes)]).await.unwrap_err().error);
            }
            for error in errors {
                assert_eq!((error.code, error.applied), (ErrorCode::Unavailable, Some(WriteApplied::No)));
            }
            assert!(hints(&cluster).is_empty());

            take_down(&cluster, &[1, 2]);
            coordinator.put(&request(&[delete(0..5)])).await.unwrap();
            hand_off(&cluster).await;
            assert!(cluster.partition_texts(&partition).await.is_empty());
        });
    }
}

#[test]
fn partial_write_finds_the_row_of_its_context_or_is_refused() {
    let (cluster, partition) = wide_cluster(ConflictMode::Siblings);
    let update =
        |column, value, context| cluster.mutate(&partition, [set(1, column, value)]).with_context(context);
    cluster.sim.run(async {
        let before = cluster.put(0, update(1, "old", None)).await.unwrap().context;
        take_down(&cluster, &OWNERS);
        let error = cluster.put(3, update(2, "x", before)).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::Stale, Some(WriteApplied::No)));

        cluster.put(3, update(1, "a", None)).await.unwrap();
        let during = read_rows(&cluster, &partition, false).await[0].context();
        // The owners are back, but the row that was read is still only on the fallback replicas.
        take_down(&cluster, &[]);
        cluster.put(4, update(2, "b", Some(during))).await.unwrap();
        hand_off(&cluster).await;
        assert_eq!(cluster.partition_texts(&partition).await, ["ab", "oldb"]);
    });
}

#[test]
fn requests_between_the_return_of_the_owners_and_the_handoff_see_the_hints() {
    for level in [Quorum, One] {
        let (cluster, key) = cluster_of(6);
        take_down(&cluster, &OWNERS);
        cluster.sim.run(async {
            let mut request = cluster.write(&key, "v", level);
            cluster.put(3, request.clone()).await.unwrap();
            take_down(&cluster, &[]);
            announce_hints(&cluster);
            cluster.link(5, LinkState::RequestLost);

            let found = read_back(&cluster, 0, &request).await.unwrap();
            assert_eq!(values(&found), ["v"]);
            assert!(found.fallbacks > 0);
            request.change().kind = ChangeKind::DeleteRow { row: Bytes::new() };
            cluster.put(0, request).await.unwrap();

            hand_off(&cluster).await;
            assert!(cluster.values(0, &key, All).await.is_empty());
        });
    }
}

#[test]
fn cart_has_every_item_after_the_handoff() {
    let (cluster, key) = cluster_of(6);
    let add = async |node: usize, item: char| {
        let found = cluster.get(node, cluster.read(&key, Quorum)).await.unwrap();
        let context = found.as_ref().map(Record::context).unwrap_or_default();
        let mut items: Vec<char> = visible_values(found).concat().chars().chain([item]).collect();
        items.sort_unstable();
        items.dedup();
        let write = cluster.write(&key, &String::from_iter(items), Quorum);
        cluster.put(node, write.with_context(Some(context))).await.unwrap();
    };

    cluster.sim.run(async {
        add(3, 'a').await;
        for (down, item) in
            [(&OWNERS[..], 'b'), (&OWNERS, 'c'), (&[1, 2], 'd'), (&OWNERS, 'e'), (&[0, 1], 'f')]
        {
            take_down(&cluster, down);
            add(3 + item as usize % 3, item).await;
        }
        hand_off(&cluster).await;
        assert_eq!(cluster.values(0, &key, All).await, ["abcdef"]);
    });
}

#[test]
fn slices_of_hints_are_paged_in_both_directions_without_deleted_ranges() {
    let (cluster, partition) = wide_cluster(ConflictMode::LastWriteWins);
    let texts = async |reversed| {
        let rows = read_rows(&cluster, &partition, reversed).await;
        rows.iter().flat_map(|row| cluster.texts(row)).collect::<Vec<_>>()
    };
    cluster.sim.run(async {
        let old = cluster.mutate(&partition, [set(3, 2, "deleted"), set(9, 1, "9")]);
        cluster.put(3, PutRequest { consistency: All, ..old }).await.unwrap();
        take_down(&cluster, &OWNERS);
        let rows = (0..7).map(|row| set(row, 1, &row.to_string())).collect();
        for changes in [rows, vec![delete(2..5)], vec![set(6, 2, "b")]] {
            cluster.put(3, cluster.mutate(&partition, changes)).await.unwrap();
        }

        for reversed in [false, true] {
            take_down(&cluster, &OWNERS);
            assert_eq!(texts(reversed).await, ["0", "1", "5", "6b"]);
            take_down(&cluster, &[1, 2]);
            assert_eq!(texts(reversed).await, ["0", "1", "5", "6b", "9"]);
        }
        assert_eq!(cluster.stored_texts(0), ["9", "deleted"], "hints are not used for read repair");
    });
}

#[test]
fn fallback_serves_a_hint_after_a_restart_and_until_it_is_delivered() {
    let (mut cluster, key) = cluster_of(4);
    let fs = Arc::new(MemFs::new());
    cluster.nodes[3] = cluster.make_node(3, fs.clone());
    take_down(&cluster, &OWNERS);
    cluster.sim.run(cluster.put(3, cluster.write(&key, "v", One))).unwrap();

    fs.crash(1);
    cluster.nodes[3] = cluster.make_node(3, fs);
    take_down(&cluster, &OWNERS);
    cluster.sim.run(async {
        assert_eq!(cluster.values(3, &key, One).await, ["v"]);
        hand_off(&cluster).await;
        take_down(&cluster, &OWNERS);
        assert!(cluster.values(3, &key, One).await.is_empty());
    });
}

#[test]
fn data_center_levels_use_the_fallbacks_of_the_data_center_without_owners() {
    for mode in MODES {
        for level in [LocalQuorum, EachQuorum] {
            let cluster = RequestTestCluster::over_centers(&["a", "a", "b", "b"], 1, true);
            let request = write(&cluster, mode, &cluster.key_owned_by(0), "v", level);
            take_down(&cluster, &[0]);
            cluster.sim.run(async {
                assert_eq!(cluster.put(1, request.clone()).await.unwrap().fallbacks, 1);
                assert_eq!(hints(&cluster), [(1, vec![0])]);
                assert_eq!(values(&read_back(&cluster, 1, &request).await.unwrap()), ["v"]);
            });
        }
    }
}

/// Stores a write on the last three of nine nodes alone. All nodes then return, and learn who has hints.
fn hinted_far_along_the_ring() -> (RequestTestCluster, PutRequest) {
    let cluster = RequestTestCluster::sloppy(9, 3);
    let key = dunlin_testcluster::key("k");
    let ring = ring_from(&cluster, &key);
    let request = cluster.write(&key, "v", Quorum);
    take_down(&cluster, &ring[..6]);
    cluster.sim.run(cluster.put(ring[6], request.clone())).unwrap();

    take_down(&cluster, &[]);
    announce_hints(&cluster);
    (cluster, request)
}

#[test]
fn undelivered_hints_are_found_beyond_the_first_fallback_replicas() {
    let (cluster, request) = hinted_far_along_the_ring();
    assert_eq!(values(&cluster.sim.run(read_back(&cluster, 0, &request)).unwrap()), ["v"]);
}

#[test]
fn hint_that_the_restore_of_its_owner_has_undone_is_not_read() {
    let (cluster, request) = hinted_far_along_the_ring();
    let ring = ring_from(&cluster, &request.mutation.partition);
    let read_after_restore = |owners: &[usize], at| {
        for node in &cluster.nodes {
            let mut reports = node.core.handoff.all();
            for owner in owners {
                reports.entry(host(*owner)).or_default().restored = at;
            }
            node.core.handoff.set(reports);
        }
        values(&cluster.sim.run(read_back(&cluster, ring[3], &request)).unwrap())
    };

    cluster.sim.run(cluster.pause(1));
    let (now, hour) = (cluster.wall(), Duration::from_secs(3600));
    assert_eq!(read_after_restore(&ring[..3], now.before(hour)), ["v"]);
    assert_eq!(read_after_restore(&ring[..3], now.after(hour)), ["v"], "their clocks were ahead");

    for node in &cluster.nodes {
        node.hints.truncate(Some(host(ring[2]).into()));
    }
    assert_eq!(
        read_after_restore(&ring[..2], now),
        ["v"],
        "their hints may be redirected to the third owner"
    );
    assert!(read_after_restore(&ring[..3], now).is_empty());
}

#[test]
fn hint_from_before_a_purge_horizon_is_not_read() {
    let (cluster, request) = hinted_far_along_the_ring();
    cluster.sim.run(cluster.pause(1));
    let purged = RangeEvent::HorizonInherited(TokenRange::ALL, cluster.wall());
    cluster.nodes[0].core.ranges.apply(request.table.id, purged);
    assert!(values(&cluster.sim.run(read_back(&cluster, 0, &request)).unwrap()).is_empty());
}

#[test]
fn cell_that_a_hint_carries_is_not_read_once_the_owner_has_purged_it() {
    let (cluster, partition) = wide_cluster(ConflictMode::Siblings);
    let texts = async || cluster.texts(&read_rows(&cluster, &partition, false).await[0]);
    cluster.sim.run(async {
        take_down(&cluster, &OWNERS);
        cluster.put(3, cluster.mutate(&partition, [set(1, 1, "old")])).await.unwrap();
        cluster.pause(10).await;
        let purged = RangeEvent::HorizonInherited(TokenRange::ALL, cluster.wall());
        cluster.pause(10).await;
        cluster.put(3, cluster.mutate(&partition, [set(1, 2, "new")])).await.unwrap();

        take_down(&cluster, &[1, 2]);
        assert_eq!(texts().await, ["oldnew"]);
        // The coordinator's own horizon stays at zero.
        cluster.nodes[0].core.ranges.apply(cluster.rows.id, purged);
        assert_eq!(texts().await, ["new"]);
    });
}

#[test]
fn write_without_an_owner_supersedes_a_hint_with_a_later_timestamp() {
    // With four nodes, the coordinator is the only fallback replica. With six, it has missed the first write.
    for (nodes, level, last) in [(4, One, 3), (6, Quorum, 5)] {
        let (cluster, key) = cluster_of(nodes);
        let request = |value| write(&cluster, ConflictMode::LastWriteWins, &key, value, level);
        let mut ahead = request("ahead");
        ahead.change().timestamp = Some(cluster.wall().after(Duration::from_secs(5)));

        cluster.sim.run(async {
            take_down(&cluster, &[0, 1, 2, 5]);
            cluster.put(3, ahead).await.unwrap();
            take_down(&cluster, &OWNERS);
            cluster.put(last, request("next")).await.unwrap();
            assert_eq!(values(&read_back(&cluster, 3, &request("")).await.unwrap()), ["next"]);
        });
    }
}

#[test]
fn fallbacks_compare_the_timestamps_of_rows_and_range_tombstones() {
    let cases: [(Change, Change, &[&str], u64); 4] = [
        (set(1, 1, "ahead"), set(1, 1, "next"), &["next"], 3),
        (delete(0..5), set(1, 1, "next"), &["next"], 3),
        (set(1, 1, "ahead"), delete(0..5), &[], 3),
        // A write of another row is not repeated.
        (set(1, 1, "ahead"), set(2, 1, "next"), &["ahead", "next"], 2),
    ];
    for (first, second, expected, hints) in cases {
        for is_logged in [false, true] {
            let (cluster, partition) = wide_cluster(ConflictMode::LastWriteWins);
            let timestamp = Some(cluster.wall().after(Duration::from_secs(5)));
            let ahead = cluster.mutate(&partition, [Change { timestamp, ..first.clone() }]);
            let next = cluster.mutate(&partition, [second.clone()]);
            take_down(&cluster, &OWNERS);

            cluster.sim.run(async {
                cluster.put(3, ahead).await.unwrap();
                if is_logged {
                    cluster.nodes[4].coordinator.put_logged(&[next]).await.unwrap();
                } else {
                    cluster.put(4, next).await.unwrap();
                }
                cluster.pause(100).await;
                assert_eq!(cluster.nodes[5].hints.counted(), hints);

                hand_off(&cluster).await;
                assert_eq!(cluster.partition_texts(&partition).await, expected);
            });
        }
    }
}
