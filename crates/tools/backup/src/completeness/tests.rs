//! Tests of backups that look complete but are not.

use super::*;
use crate::testkit::{TABLE, TABLE_ID, add, assess, part, store_on, truncated};
use dunlin_testkit::fs::MemFs;
use dunlin_types::snapshot::SNAPSHOT_SKEW_S_MAX;

const ALL: [&str; 3] = ["n1", "n2", "n3"];

/// Builds backup parts for three nodes, with snapshots taken at the given times in seconds.
fn three(seconds: [u64; 3]) -> Vec<BackupPart> {
    ALL.iter().zip(seconds).map(|(node, second)| part(node, &ALL, second, &[1])).collect()
}

fn kinds(parts: &[BackupPart]) -> Vec<BackupProblemKind> {
    Assessment::from_parts(parts.to_vec()).problems.iter().map(|problem| problem.kind).collect()
}

fn with_replicas(mut parts: Vec<BackupPart>, replicas: u32) -> Vec<BackupPart> {
    for table in parts.iter_mut().flat_map(|part| part.of.tables.values_mut()) {
        table.replicas = replicas;
    }
    parts
}

#[test]
fn every_member_listed_by_any_part_is_required() {
    let mut parts = three([1, 2, 3]);
    assert_eq!(Assessment::from_parts(parts.clone()).summary(), "complete");
    assert_eq!(Assessment::from_parts(parts[..1].to_vec()).summary(), "incomplete: lacks n2, n3");
    parts[0] = part("n1", &["n1", "n2", "n3", "n4"], 1, &[1]);
    assert_eq!(Assessment::from_parts(parts).summary(), "incomplete: lacks n4");
    assert_eq!(kinds(&[]), [BackupProblemKind::MissingNodes]);
}

#[test]
fn snapshot_taken_before_joining_is_ignored() {
    let mut parts = three([1, 2, 3]);
    parts[0].of.cluster_id = None;
    assert_eq!(Assessment::from_parts(parts).summary(), "incomplete: lacks n1");
}

#[test]
fn parts_of_another_cluster_or_layout_conflict() {
    let (mut foreign, mut moved) = (three([1, 2, 3]), three([1, 2, 3]));
    foreign[0].of.cluster_id = Some("other".to_owned());
    moved[1].of.ownership = Some("other".to_owned());
    assert_eq!(
        [kinds(&foreign), kinds(&moved)],
        [[BackupProblemKind::MixedClusters], [BackupProblemKind::MixedLayouts]]
    );
}

#[test]
fn newest_schema_is_chosen_by_version_not_time() {
    let mut parts = with_replicas(three([1, 2, 3]), 3);
    for part in &mut parts[..2] {
        *part = truncated(part.clone());
    }
    let found = Assessment::from_parts(parts);
    assert!(found.is_complete(), "{found:?}");
    assert_ne!(found.schema().unwrap().tables[TABLE].id, TABLE_ID);
}

#[test]
fn a_table_that_a_quorum_of_parts_lacks_is_incomplete_if_it_has_data() {
    for (replicas, before_truncation, problems) in [(1, 1, 1), (2, 1, 0), (3, 1, 0), (3, 2, 2)] {
        let mut parts = with_replicas(three([1, 2, 3]), replicas);
        for part in &mut parts[before_truncation..] {
            *part = truncated(part.clone());
        }
        assert_eq!(kinds(&parts), vec![BackupProblemKind::SchemaChanged; problems], "{replicas} replicas");
        for part in &mut parts[before_truncation..] {
            part.files.clear();
        }
        assert_eq!(kinds(&parts), []);
    }
}

#[test]
fn a_schema_change_during_a_snapshot_is_noticed() {
    let (mut dropped, mut created) = (three([1, 2, 3]), three([1, 2, 3]));
    dropped[2].absent_tables.push(TABLE_ID.to_owned());
    dropped[2].files.clear();
    created[2].files[0].table = "0000000000000009".to_owned();
    assert_eq!([kinds(&dropped), kinds(&created)], [[BackupProblemKind::SchemaChanged]; 2]);
}

#[test]
fn part_older_than_tombstone_lifetime_is_stale() {
    assert_eq!(kinds(&three([1, 2, 3601])), []);
    let found = Assessment::from_parts(three([1, 2, 3602]));
    let stale: Vec<bool> = found.parts.iter().map(|part| found.is_stale(part, TABLE_ID)).collect();
    assert_eq!((found.is_complete(), stale), (false, vec![true, false, false]));
    // The shortest tombstone lifetime in any part applies: `gc_grace_seconds` may have been raised between
    // snapshots.
    let mut altered = three([1, 100, 100]);
    for table in altered[0].of.tables.values_mut() {
        table.tombstone_life_s = Some(10);
    }
    assert_eq!(kinds(&altered), [BackupProblemKind::TooFarApart]);
}

#[test]
fn parts_more_than_a_day_apart_always_conflict() {
    let mut parts = three([1, 2, SNAPSHOT_SKEW_S_MAX + 2]);
    for part in parts.iter_mut() {
        part.files.clear();
    }
    assert_eq!(kinds(&parts), [BackupProblemKind::TooFarApart]);
}

#[test]
fn stale_part_is_used_only_if_node_has_no_other() {
    let mut parts = three([1, 2, 3]);
    parts[0].of.tables_stale.push(TABLE_ID.to_owned());
    assert_eq!(kinds(&parts), [BackupProblemKind::Resynchronising]);
    parts.insert(0, part("n1", &ALL, 4, &[1]));
    let found = Assessment::from_parts(parts);
    assert!(found.is_complete() && found.parts.len() == 3, "{found:?}");
}

#[test]
fn lost_sstable_is_reported_until_uploaded_again() {
    let store = store_on(MemFs::new());
    add(&store, "monday", &part("n1", &["n1"], 1, &[1, 2])).unwrap();
    let files = assess(&store, "monday").parts.remove(0).files;
    store.remove(&files[0].path).unwrap();
    store.put(&files[1].path, b"cut").unwrap();
    let problems = assess(&store, "monday").problems;
    assert!(
        problems.iter().map(|problem| problem.kind).eq([BackupProblemKind::MissingFile; 2]),
        "{problems:?}"
    );
    add(&store, "tuesday", &part("n1", &["n1"], 2, &[1, 2])).unwrap();
    assert!(assess(&store, "monday").is_complete());
}

#[test]
fn corrupt_record_is_reported_and_blocks_sweep() {
    let disk = MemFs::new();
    let store = store_on(disk.clone());
    add(&store, "monday", &part("n1", &["n1"], 1, &[1])).unwrap();
    let (path, _) = disk.files().into_iter().find(|(path, _)| path.ends_with(".end.json")).unwrap();
    let text = String::from_utf8(store.get(&path).unwrap().unwrap().unwrap()).unwrap();
    store.put(&path, text.replacen(TABLE_ID, "0000000000000006", 1).as_bytes()).unwrap();
    let problems = assess(&store, "monday").problems;
    assert!(problems.iter().any(|problem| problem.kind == BackupProblemKind::CorruptRecord), "{problems:?}");
    assert!(crate::sstables::sweep(&store).is_err());
    assert_eq!(add(&store, "tuesday", &part("n1", &["n1"], 2, &[1])).unwrap(), 0);
}

#[test]
fn backup_of_a_development_build_is_rejected() {
    let store = store_on(MemFs::new());
    let mut record = serde_json::to_value(part("n1", &["n1"], 2, &[1])).unwrap();
    record["of"].as_object_mut().unwrap().remove("format_version");
    record["format"] = 1.into();
    record.sort_all_objects();
    record["checksum"] = blake3::hash(record.to_string().as_bytes()).to_hex().as_str().into();
    store.write("backups/old/n1.0123456789.end.json", &record).unwrap();
    let backup = crate::catalog::read(&store, "old").unwrap();
    assert!(backup.parts.is_empty());
    assert!(backup.corrupt[0].contains("is from a development build"), "{:?}", backup.corrupt);
}
