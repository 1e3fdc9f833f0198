//! End-to-end tests of commit log archiving and roll-forward, with injected faults.

use super::*;
use crate::archive::upload_pending;
use crate::testkit::{part, store_on};
use dunlin_storage::archive::{chunk_path, list_chunks};
use dunlin_storage::fs::{Fs, replace_file};
use dunlin_storage::{Engine, EngineOptions};
use dunlin_testkit::fs::{FsFault, FsOperationKind, MemFs};
use dunlin_types::Micros;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;

const SECOND: u64 = 1_000_000;

/// Returns a data directory with chunks ending at the given seconds, an empty store, and the store's disk.
fn archived(seconds: &[u64]) -> (MemFs, BackupStore, MemFs) {
    let (node, disk) = (MemFs::new(), MemFs::new());
    let options = EngineOptions { archive_bytes_max: 1 << 20, ..EngineOptions::default() };
    let engine = Engine::open(Arc::new(node.clone()), options).expect("open");
    for second in seconds {
        engine.archive(&|| Micros(second * SECOND), &[]).expect("a chunk");
    }
    replace_file(&node, "node.toml", b"host_id = 'h'").expect("written");
    (node, store_on(disk.clone()), disk)
}

fn fail(fs: &MemFs, kind: FsOperationKind, second: u64, error: ErrorKind) {
    let name = format!("{:020}", second * SECOND);
    fs.set_hook(Some(Box::new(move |operation| {
        (operation.kind == kind && operation.path.contains(&name)).then_some(FsFault::Error(error))
    })));
}

/// Rolls a backup taken at second 1 forward to `second`.
fn forward(store: &BackupStore, second: u64) -> RollForward {
    let mut log =
        LogCoverage { after_us: SECOND, covered_us: SECOND, reached_us: SECOND, ..LogCoverage::default() };
    log.read(store, "h", second * SECOND, &mut |_| Ok(())).expect("read");
    RollForward { until_us: second * SECOND, logs: [("h".to_owned(), log)].into(), ..RollForward::default() }
}

fn replayed(store: &BackupStore, forward: &RollForward) -> anyhow::Result<Vec<u64>> {
    let mut seconds = Vec::new();
    forward.replay(store, &mut |chunk| {
        seconds.push(chunk.until.0 / SECOND);
        Ok(())
    })?;
    Ok(seconds)
}

#[test]
fn end_of_log_is_reported_only_if_a_chunk_is_replayed() {
    let (node, store, _) = archived(&[1, 2]);
    assert_eq!(forward(&store, 2).log_ends().count(), 0);
    upload_pending(&store, &node, &mut BTreeSet::new()).expect("a round");
    assert_eq!(forward(&store, 2).log_ends().count(), 1);
}

#[test]
fn chunk_discarded_by_node_during_upload_is_not_an_error() {
    for (kind, expected) in [(FsOperationKind::Open, &[3][..]), (FsOperationKind::Remove, &[2, 3])] {
        let (node, store, _) = archived(&[1, 2, 3]);
        fail(&node, kind, 2, ErrorKind::NotFound);
        assert_eq!(upload_pending(&store, &node, &mut BTreeSet::new()).expect("a round"), 0);
        assert_eq!(replayed(&store, &forward(&store, 3)).expect("replay"), expected);
    }
}

#[test]
fn unreadable_or_unlisted_chunks_are_uploaded_in_a_later_pass() {
    let (node, store, _) = archived(&[1, 2, 3, 4, 5]);
    let (mut sent, unlisted) = (BTreeSet::new(), chunk_path(Micros(4 * SECOND)));
    fail(&node, FsOperationKind::Read, 2, ErrorKind::Other);
    node.rename(&unlisted, "aside").expect("rename");
    assert_eq!(upload_pending(&store, &node, &mut sent).expect("a round"), 1);
    assert_eq!(forward(&store, 5).problems().len(), 2);
    node.set_hook(None);
    node.rename("aside", &unlisted).expect("rename");
    assert_eq!(upload_pending(&store, &node, &mut sent).expect("a round"), 0);
    assert_eq!(replayed(&store, &forward(&store, 5)).expect("replay"), [2, 3, 4, 5]);
    assert!(list_chunks(&node).expect("a directory").iter().map(|file| file.0.0).eq([5 * SECOND]));
}

#[test]
fn target_time_within_archiving_pause_is_reported() {
    let (node, store, _) = archived(&[1, 2, 60, 61]);
    upload_pending(&store, &node, &mut BTreeSet::new()).expect("a round");
    assert_eq!([3, 30, 60].map(|second| forward(&store, second).problems().len()), [0, 1, 0]);
}

#[test]
fn backup_from_after_a_step_back_of_the_clocks_is_rolled_forward() {
    const AHEAD: u64 = 9000 * SECOND;
    let (node, store, _) = archived(&[1, 9000, 3, 4, 5, 6]);
    upload_pending(&store, &node, &mut BTreeSet::new()).expect("a round");
    let mut parts = [part("h", &["h"], 3, &[])];
    parts[0].of.archived_us = Some(AHEAD + 1);
    let found = RollForward::find(&store, &parts, &parts[0].of, 5 * SECOND).expect("logs");
    assert_eq!((found.problems(), found.logs["h"].reached_us), (Vec::new(), AHEAD + 3));
    assert_eq!(replayed(&store, &found).expect("replay").len(), 2);
    let found = RollForward::find(&store, &parts, &parts[0].of, 60 * SECOND).expect("logs");
    assert_eq!(found.problems(), ["the commit log of h ends at 1970-01-01T00:00:06Z"]);
}

#[test]
fn unreadable_bundle_is_reported_and_the_rest_is_replayed() {
    let (node, store, disk) = archived(&[1, 2, 3, 4]);
    node.remove(&chunk_path(Micros(3 * SECOND))).expect("removed");
    upload_pending(&store, &node, &mut BTreeSet::new()).expect("a round");
    let before = forward(&store, 4);
    fail(&disk, FsOperationKind::Read, 2, ErrorKind::Other);
    assert!(replayed(&store, &before).is_err(), "chunks found by the scan must not be skipped silently");
    let found = forward(&store, 4);
    assert!(found.problems()[0].starts_with("cannot read"));
    assert_eq!(replayed(&store, &found).expect("replay"), [4]);
}

/// Archives one chunk for each of `seconds`; the last chunk carries `report` as the node's cluster metadata.
fn archive_reports(store: &BackupStore, seconds: &[u64], report: &SnapshotMetadata) {
    let node = MemFs::new();
    let options = EngineOptions { archive_bytes_max: 1 << 20, ..EngineOptions::default() };
    let engine = Engine::open(Arc::new(node.clone()), options).expect("open");
    let json = serde_json::to_vec(report).expect("JSON");
    for second in seconds {
        let about = if Some(second) == seconds.last() { &json[..] } else { &[] };
        engine.archive(&|| Micros(second * SECOND), about).expect("a chunk");
    }
    replace_file(&node, "node.toml", format!("host_id = '{}'", report.host_id).as_bytes()).expect("written");
    upload_pending(store, &node, &mut BTreeSet::new()).expect("a round");
}

#[test]
fn a_later_report_of_an_older_schema_does_not_win() {
    let store = store_on(MemFs::new());
    let parts = ["n1", "n2"].map(|node| part(node, &["n1", "n2"], 1, &[]));
    let changed = SnapshotMetadata { schema_version: Some("2".to_owned()), ..parts[0].of.clone() };
    archive_reports(&store, &[1, 2], &changed);
    archive_reports(&store, &[1, 2, 3], &parts[1].of);
    let found = RollForward::find(&store, &parts, &parts[0].of, LATEST).expect("logs");
    assert_eq!((found.problems(), found.schema.origin), (Vec::new(), changed));
}

#[test]
fn log_ending_long_before_the_others_is_reported() {
    let store = store_on(MemFs::new());
    let parts = ["n1", "n2"].map(|node| part(node, &["n1", "n2"], 1, &[]));
    archive_reports(&store, &[1, 2, 3600], &parts[0].of);
    archive_reports(&store, &[1, 2], &parts[1].of);
    let lacks = RollForward::find(&store, &parts, &parts[0].of, LATEST).expect("logs").problems();
    assert_eq!(lacks, ["the commit log of n2 ends at 1970-01-01T00:00:02Z"]);
}
