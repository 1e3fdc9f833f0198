//! Tests that interleave uploads and sweeps request by request, on a store without locks or conditional
//! writes.

use super::scheduler::{PausedCommand, StoreCommand};
use super::*;
use crate::testkit::{add, assess, part, store_on};
use dunlin_testkit::fs::MemFs;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// `FIRST` and `SECOND` both need SSTable 1, which is unreferenced when they start, and SSTable 3, which is
/// new.
const FIRST: StoreCommand = |store| add(store, "first", &part("n1", &["n1"], 2, &[1, 3])).is_ok();
const SECOND: StoreCommand = |store| add(store, "second", &part("n1", &["n1"], 3, &[1, 3])).is_ok();
const SWEEP: StoreCommand = |store| sweep(store).is_ok();

fn remove(store: &BackupStore, name: &str) {
    catalog::remove(store, name, &catalog::read(store, name).unwrap()).unwrap();
}

/// Makes a store with SSTables 1 and 2 of a backup that was removed.
fn with_garbage() -> (MemFs, BackupStore) {
    let disk = MemFs::new();
    let store = store_on(disk.clone());
    add(&store, "old", &part("n1", &["n1"], 1, &[1, 2])).unwrap();
    remove(&store, "old");
    (disk, store)
}

fn requests(command: StoreCommand) -> usize {
    PausedCommand::start(&with_garbage().0, command).advance(usize::MAX)
}

/// Returns whether a backup is complete and every SSTable copy it names exists.
fn is_intact(store: &BackupStore, name: &str) -> bool {
    let parts = catalog::read(store, name).unwrap().parts;
    let mut files = parts.iter().filter(|part| !part.unfinished).flat_map(|part| &part.files);
    assess(store, name).is_complete() && files.all(|file| store.length(&file.path).unwrap().is_some())
}

#[test]
fn concurrent_sweep_never_breaks_an_upload() {
    for (a, b) in [(SWEEP, FIRST), (FIRST, SWEEP)] {
        let b_requests = requests(b);
        for i in 0..=requests(a) {
            for j in 0..=b_requests {
                let (disk, store) = with_garbage();
                let (mut a, mut b) = (PausedCommand::start(&disk, a), PausedCommand::start(&disk, b));
                a.advance(i);
                b.advance(j);
                assert!(a.finish() && b.finish() && is_intact(&store, "first"), "switches after {i} and {j}");
            }
        }
    }
}

#[test]
fn paused_sweep_does_not_break_later_backups() {
    for i in 0..=requests(SWEEP) {
        let (disk, store) = with_garbage();
        let mut paused = PausedCommand::start(&disk, SWEEP);
        paused.advance(i);
        assert!(FIRST(&store) && SWEEP(&store) && SECOND(&store) && paused.finish());
        assert!(is_intact(&store, "first") && is_intact(&store, "second"), "paused after {i}");
    }
}

#[test]
fn random_interleavings_and_kills_leave_backups_intact_and_no_garbage() {
    for seed in 0..300 {
        let (mut rng, (disk, store)) = (StdRng::seed_from_u64(seed), with_garbage());
        let commands = [(Some("first"), FIRST), (Some("second"), SECOND), (None, SWEEP), (None, SWEEP)];
        let mut running: Vec<_> =
            commands.map(|(name, command)| (name, PausedCommand::start(&disk, command))).into();
        let mut made = Vec::new();
        while !running.is_empty() {
            let at = rng.random_range(0..running.len());
            running[at].1.advance(rng.random_range(1..6));
            if let Some(succeeded) = running[at].1.outcome {
                assert!(succeeded, "seed {seed}");
                made.extend(running.remove(at).0);
            } else if rng.random_range(0..12) == 0 {
                running.remove(at);
            }
        }
        assert!(made.iter().all(|name| is_intact(&store, name)), "seed {seed}");
        assert!(FIRST(&store) && SWEEP(&store) && is_intact(&store, "first"), "seed {seed}");
        for name in catalog::created(&store).unwrap().keys() {
            remove(&store, name);
        }
        assert!(SWEEP(&store));
        let mut left = disk.files();
        left.retain(|(path, _)| path.starts_with(SSTABLES) || !path.ends_with(".tmp"));
        assert_eq!(left, [], "seed {seed}");
    }
}

#[test]
fn an_upload_fails_if_its_backup_is_removed_meanwhile() {
    let mut failures = 0;
    for i in 0..requests(FIRST) {
        let (disk, store) = with_garbage();
        let mut upload = PausedCommand::start(&disk, FIRST);
        upload.advance(i);
        let begun = catalog::read(&store, "first").unwrap();
        if !begun.parts.is_empty() {
            catalog::remove(&store, "first", &begun).unwrap();
            assert!(SWEEP(&store) && !upload.finish(), "removed after {i}");
            assert!(!assess(&store, "first").is_complete());
            failures += 1;
        }
    }
    assert!(failures > 0);
}
