//! Tests of the decisions that are made from the metadata of snapshots.

use dunlin_types::snapshot::SnapshotConflictKind::{OtherCluster, OtherRing, TooOld};
use dunlin_types::snapshot::{
    SNAPSHOT_SKEW_S_MAX, SnapshotConflict, SnapshotMetadata, SnapshotRanges, SnapshotTableDef, find_conflicts,
};

const SECOND_US: u64 = 1_000_000;

/// Returns an operator's snapshot of one table, whose tombstones live for `life_s`.
fn snapshot(life_s: Option<u64>) -> SnapshotMetadata {
    let table = SnapshotTableDef { id: "1".into(), tombstone_life_s: life_s, ..SnapshotTableDef::default() };
    SnapshotMetadata {
        cluster_id: Some("cluster".into()),
        ownership: Some("ring".into()),
        schema_version: Some("schema".into()),
        tables: [("ks.t".into(), table)].into(),
        ..SnapshotMetadata::default()
    }
}

fn first_is_too_old(table: Option<&str>, limit_s: u64) -> [SnapshotConflict<'_>; 1] {
    [SnapshotConflict { part: 0, other: 1, kind: TooOld { table, limit_s } }]
}

#[test]
fn table_without_recorded_ranges_has_the_whole_ring() {
    let recorded = SnapshotRanges { tables: vec!["1".into()], held: vec![(5, 9)], untrusted: Vec::new() };
    let about = SnapshotMetadata { ranges: vec![recorded.clone()], ..snapshot(None) };
    assert_eq!(about.ranges_of("1"), recorded);
    assert_eq!(about.ranges_of("2").held, [(0, u64::MAX)]);
}

#[test]
fn ring_must_have_the_recorded_ownership() {
    assert!(snapshot(None).check_ring("daily", 7, "ring").is_ok());
    assert!(snapshot(None).check_ring("daily", 7, "other").is_err());
    assert!(SnapshotMetadata::default().check_ring("daily", 7, "other").is_ok());
}

#[test]
fn snapshots_of_another_cluster_or_ring_conflict() {
    let first = snapshot(None);
    let other_cluster = SnapshotMetadata { cluster_id: Some("other".into()), ..snapshot(None) };
    let other_ring = SnapshotMetadata { ownership: Some("other".into()), ..snapshot(None) };
    for (second, kind) in [(&other_cluster, OtherCluster), (&other_ring, OtherRing)] {
        assert_eq!(
            find_conflicts(&[(&first, 0), (second, 0)]),
            [SnapshotConflict { part: 1, other: 0, kind }]
        );
    }
}

#[test]
fn snapshots_conflict_if_further_apart_than_the_shortest_lifetime_of_tombstones() {
    let (first, second) = (snapshot(Some(10)), snapshot(Some(20)));
    assert_eq!(find_conflicts(&[(&first, 0), (&second, 10 * SECOND_US)]), []);
    assert_eq!(
        find_conflicts(&[(&first, 0), (&second, 10 * SECOND_US + 1)]),
        first_is_too_old(Some("1"), 10)
    );

    let (unlimited, late_us) = (snapshot(None), SNAPSHOT_SKEW_S_MAX * SECOND_US + 1);
    let found = find_conflicts(&[(&unlimited, 0), (&unlimited, late_us)]);
    assert_eq!(found, first_is_too_old(None, SNAPSHOT_SKEW_S_MAX));
}

#[test]
fn snapshot_counts_from_its_completion_and_an_automatic_one_may_be_late() {
    let (first, late_us) = (snapshot(Some(10)), 11 * SECOND_US);
    let automatic = SnapshotMetadata { schema_version: None, ..snapshot(None) };
    assert_eq!(find_conflicts(&[(&first, 0), (&automatic, late_us)]), []);

    let slow = SnapshotMetadata { completed_us: late_us, ..automatic };
    assert_eq!(find_conflicts(&[(&first, 0), (&slow, 0)]), first_is_too_old(Some("1"), 10));
}
