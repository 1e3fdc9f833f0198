//! Tests of the commit log running out of disk space or file descriptors, and resuming afterwards.

use super::{LogModel, append, disk, open, step};
use crate::LogPosition;
use crate::commit_log::BUFFER_BYTES_MAX;
use crate::error::EngineError;
use crate::fs::MemFs;
use crate::fs::memory::{CrashRng, FsFault, FsOperationKind};
use dunlin_types::{TableId, Token};

fn used(fs: &MemFs) -> u64 {
    fs.files().iter().map(|(_, bytes)| bytes).sum()
}

#[test]
fn full_disk_closes_log_until_space_is_free() {
    let fs = disk();
    let (log, _) = open(&fs).expect("open");
    fs.set_capacity(Some(used(&fs) + 2_000));
    let (mut accepted, mut number) = (Vec::new(), 1);
    let rejected = loop {
        // Records of a failed commit were accepted and are written later.
        match append(&log, number) {
            Ok(_) => accepted.push(number),
            Err(error) => break error,
        }
        number += 1;
        if let Err(error) = log.commit() {
            assert!(matches!(error, EngineError::DiskFull(_)), "{error}");
        }
    };
    assert!(matches!(rejected, EngineError::DiskFull(_)), "{rejected}");
    assert_eq!(log.failure(), Some(rejected));
    assert_eq!(log.resume(), Ok(false), "the disk is still full");
    assert!(
        fs.files().iter().all(|(path, _)| !path.ends_with(".tmp")),
        "the failed attempt must leave no temporary file"
    );
    fs.set_capacity(None);
    assert_eq!(log.resume(), Ok(true));
    assert_eq!((log.failure(), log.resume()), (None, Ok(false)));
    for more in number..number + 20 {
        let position = append(&log, more).expect("append after space was freed");
        assert!(log.commit().expect("commit after space was freed") >= position);
        accepted.push(more);
    }
    drop(log);
    fs.crash(1);
    assert_eq!(open(&fs).expect("open").1, accepted);
}

#[test]
fn spare_file_is_used_when_disk_is_full() {
    let fs = disk();
    let (log, _) = open(&fs).expect("open");
    let mut number = 5;
    while !log.needs_spare_segment() {
        append(&log, number).expect("append");
        log.commit().expect("commit");
        number += 1;
    }
    while log.prepare_spare(1 << 20, || true).expect("prepare") {}
    assert_eq!(log.statistics().spares, 1);
    fs.set_capacity(Some(used(&fs)));
    for _ in 0..4 {
        append(&log, number).expect("append");
        log.commit().expect("the spare file has space");
        number += 1;
    }
    let statistics = log.statistics();
    assert_eq!((statistics.spares, statistics.segments_reused), (0, 1));
    drop(log);
    fs.crash(2);
    fs.set_capacity(None);
    assert_eq!(open(&fs).expect("open").1, (5..number).collect::<Vec<u64>>());
}

#[test]
fn log_resumes_after_file_descriptor_exhaustion() {
    let fs = disk();
    let (log, _) = open(&fs).expect("open");
    fs.set_hook(Some(Box::new(|operation| {
        matches!(operation.kind, FsOperationKind::Create | FsOperationKind::Open)
            .then_some(FsFault::OutOfFileDescriptors)
    })));
    let mut number = 1;
    while append(&log, number).is_ok() {
        let _ = log.commit();
        number += 1;
    }
    assert!(matches!(log.failure(), Some(EngineError::OutOfFileDescriptors(_))), "{:?}", log.failure());
    assert_eq!(log.resume(), Ok(false));
    fs.set_hook(None);
    assert_eq!(log.resume(), Ok(true));
    log.commit().expect("commit");
    drop(log);
    fs.crash(3);
    assert_eq!(open(&fs).expect("open").1, (1..number).collect::<Vec<u64>>());
}

/// Runs a random workload on a disk that repeatedly fills up, until power fails at mutating operation `stop`.
/// Returns whether that point was reached, and how often the log was closed.
fn run_with_full_disk(seed: u64, stop: u64) -> (bool, u32) {
    let fs = disk();
    fs.set_direct(!seed.is_multiple_of(3));
    let what = format!("seed {seed}, stop at {stop}");
    let (mut rng, mut model) = (CrashRng::new(seed), LogModel { records: Vec::new(), next: 1 });
    let (log, _) = open(&fs).expect("open");
    fs.fail_at(fs.operations() + stop, FsFault::Stop);
    let (mut low, mut closed) = (LogPosition(0), 0);
    for _ in 0..150 {
        if rng.below(10) == 0 {
            fs.set_capacity(Some(used(&fs) + rng.below(3_000)));
        }
        match step(&log, &mut rng, &mut model, &mut low) {
            Ok(()) => {}
            Err(error) if error.is_resource_exhausted() => {
                closed += u32::from(log.failure().is_some());
                if rng.coin() {
                    fs.set_capacity(None);
                }
                let _ = log.resume();
            }
            Err(_) => break,
        }
    }
    let (stopped, durable) = (fs.is_stopped(), log.durable());
    assert!(
        stopped || log.failure().is_none_or(|reason| reason.is_resource_exhausted()),
        "{what}: {:?}",
        log.failure()
    );
    drop(log);
    fs.clear_faults();
    fs.set_capacity(None);
    if rng.coin() {
        fs.crash(rng.random())
    } else {
        fs.kill()
    }
    let (log, replayed) = open(&fs).unwrap_or_else(|e| panic!("{what}: {e}"));
    model.check(&replayed, durable, low, &what);
    drop(log);
    fs.crash(stop);
    assert_eq!(open(&fs).unwrap_or_else(|e| panic!("{what}, second reopen: {e}")).1, replayed, "{what}");
    (stopped, closed)
}

#[test]
fn no_records_are_lost_when_disk_fills_repeatedly() {
    let mut closed = 0;
    for seed in 0..30 {
        let mut stop = 1 + seed % 3;
        loop {
            let (stopped, times) = run_with_full_disk(seed, stop);
            closed += times;
            if !stopped {
                break;
            }
            stop += 3;
        }
        assert!(stop > 30, "seed {seed}: only {stop} operations");
    }
    assert!(closed > 300, "the log was closed only {closed} times");
}

#[test]
fn full_buffer_rejects_appends_without_writing() {
    let fs = disk();
    let (log, _) = open(&fs).expect("open");
    let (written, record) = (log.written(), vec![7; BUFFER_BYTES_MAX / 8]);
    let append_large = || log.append(TableId(1), Token(1), b"k", &record);
    for _ in 0..8 {
        append_large().expect("the buffer has room");
    }
    assert!(matches!(append_large(), Err(EngineError::Overloaded { .. })));
    assert_eq!(log.written(), written, "an append must not write to the disk");
    log.write_out_if_large().expect("write");
    append(&log, 1).expect("the buffer is empty again");
}
