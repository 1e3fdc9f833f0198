//! Tests of the commit log in isolation, on simulated and real disks.

mod corruption;
mod resource_exhaustion;

use super::frame::LogRecordRef;
use super::{CommitLog, LogOptions, segment};
use crate::LogPosition;
use crate::error::EngineError;
use crate::fs::memory::{CrashRng, FsFault, FsOperationKind};
use crate::fs::{Fs, MemFs, OsFs, create_dirs};
use crate::parallel::Threads;
use dunlin_types::{TableId, Token};
use parking_lot::Mutex;
use std::io::ErrorKind;
use std::sync::Arc;

fn tiny() -> LogOptions {
    LogOptions {
        segment_bytes: 4 << 10,
        block_bytes: 512,
        spares_max: 2,
        buffer_bytes: usize::MAX,
        start_min: 0,
        stopwatch: None,
    }
}

/// Opens the log and returns the numbers of the replayed test records, after checking their tokens, keys and
/// lengths.
fn open_with(
    fs: &Arc<dyn Fs>,
    options: LogOptions,
    parallel: Threads,
) -> Result<(CommitLog, Vec<u64>), EngineError> {
    let replayed = Mutex::new(Vec::new());
    let apply = |record: &LogRecordRef<'_>| {
        let number = u64::from_le_bytes(record.record[..8].try_into().expect("8 bytes"));
        assert_eq!(record.token, token(number));
        assert_eq!(record.key, number.to_be_bytes());
        assert_eq!(record.record.len(), 8 + padding(number));
        replayed.lock().push(number);
        Ok(())
    };
    let log = CommitLog::open(fs.clone(), options, false, parallel, &|_, _| true, &apply)?;
    Ok((log, replayed.into_inner()))
}

fn open(fs: &MemFs) -> Result<(CommitLog, Vec<u64>), EngineError> {
    open_with(&shared(fs), tiny(), Threads::default())
}

fn shared(fs: &MemFs) -> Arc<dyn Fs> {
    Arc::new(fs.clone())
}

/// Returns a disk with an empty commit log directory.
fn disk() -> MemFs {
    let fs = MemFs::new();
    create_dirs(&fs, segment::DIR).expect("create");
    fs
}

fn token(number: u64) -> Token {
    Token(number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Returns the padding of a test record. Some records exceed a block, and a few exceed a segment.
fn padding(number: u64) -> usize {
    match number % 37 {
        0 => 5_000,
        1..5 => 700,
        n => n as usize,
    }
}

fn append(log: &CommitLog, number: u64) -> Result<LogPosition, EngineError> {
    let mut record = number.to_le_bytes().to_vec();
    record.resize(8 + padding(number), 7);
    log.append(TableId(1), token(number), &number.to_be_bytes(), &record)
}

/// Reference model of the log: record numbers with their positions, oldest first.
struct LogModel {
    records: Vec<(u64, LogPosition)>,
    next: u64,
}

impl LogModel {
    /// Checks that the replayed records are a contiguous run of the model that includes every durable,
    /// unreleased record. Records that were not replayed must never reappear.
    fn check(&mut self, replayed: &[u64], durable: LogPosition, low: LogPosition, what: &str) {
        let numbers: Vec<u64> = self.records.iter().map(|(number, _)| *number).collect();
        let start = replayed.first().map_or(numbers.len(), |first| {
            numbers.binary_search(first).unwrap_or_else(|_| {
                panic!("{what}: record {first} was never written or had already been discarded")
            })
        });
        let found = numbers.get(start..start + replayed.len());
        assert_eq!(found, Some(replayed), "{what}: replayed records are not a contiguous run of {numbers:?}");
        let needed = |position: LogPosition| position > low && position <= durable;
        for (i, (number, position)) in self.records.iter().enumerate() {
            let kept = (start..start + replayed.len()).contains(&i);
            assert!(kept || !needed(*position), "{what}: durable record {number} was lost");
        }
        // Tail records have new positions after recovery, and all replayed records are durable.
        self.records = replayed.iter().map(|number| (*number, LogPosition(1))).collect();
    }
}

/// Runs a random workload with restarts, injecting `fault` at mutating operation `stop`. Returns `false` if
/// the workload ended before that.
fn run_with_fault(seed: u64, direct: bool, stop: u64, fault: FsFault) -> bool {
    let fs = disk();
    fs.set_direct(direct);
    let what = format!("seed {seed}, direct {direct}, {fault:?} at {stop}");
    let mut rng = CrashRng::new(seed);
    let mut model = LogModel { records: Vec::new(), next: 1 };
    let (mut durable, mut low) = (LogPosition(0), LogPosition(0));
    let stop = fs.operations() + stop;
    fs.fail_at(stop, fault);
    for _ in 0..5 {
        if let Ok((log, replayed)) = open(&fs) {
            model.check(&replayed, durable, low, &what);
            (durable, low) = (log.durable(), LogPosition(0));
            for _ in 0..60 {
                let result = step(&log, &mut rng, &mut model, &mut low);
                durable = durable.max(log.durable());
                if result.is_err() {
                    break;
                }
            }
            durable = log.durable();
        }
        match rng.below(4) {
            0 => fs.kill(),
            1 => {
                fs.kill();
                fs.drop_caches();
            }
            _ => fs.crash(rng.random()),
        }
    }
    let fault_reached = fs.operations() >= stop;
    fs.clear_faults();
    let (_, replayed) = open(&fs).unwrap_or_else(|e| panic!("{what}: {e}"));
    model.check(&replayed, durable, low, &what);
    fault_reached
}

fn step(
    log: &CommitLog,
    rng: &mut CrashRng,
    model: &mut LogModel,
    low: &mut LogPosition,
) -> Result<(), EngineError> {
    match rng.below(12) {
        0..6 => {
            let position = append(log, model.next)?;
            model.records.push((model.next, position));
            model.next += 1;
        }
        6 | 7 => drop(log.commit()?),
        8 => drop(log.write_out()?),
        9 => drop(log.prepare_spare(700, || true)?),
        10 => drop(log.write_sync_mark()?),
        _ => {
            // Pretend that some or all of the durable records have been flushed to SSTables.
            let to = LogPosition(log.durable().0.saturating_sub(rng.below(6_000)));
            *low = to.max(*low);
            log.release(to)?;
        }
    }
    Ok(())
}

#[test]
fn durable_records_survive_and_discarded_ones_never_reappear() {
    let faults = [FsFault::Stop, FsFault::Error(ErrorKind::Other), FsFault::Error(ErrorKind::StorageFull)];
    for (seed, direct) in (0..24).map(|seed| (seed, seed % 3 != 0)) {
        let mut stop = 1 + seed % 5;
        while run_with_fault(seed, direct, stop, faults[(stop % 3) as usize]) {
            stop += 5;
        }
        assert!(stop > 60, "seed {seed}: only {stop} operations");
    }
}

/// Power fails while a recovered tail is being copied to a spare, and the next startup recovers less of the
/// tail. The data from the first attempt in the spare must be ignored.
#[test]
fn discarded_tail_does_not_reappear() {
    let mut discarded = 0;
    for seed in 0..400 {
        let fs = disk();
        let (log, _) = open(&fs).expect("open");
        for number in 1..200 {
            append(&log, number).expect("append");
            if number % 10 == 0 {
                log.commit().expect("commit");
            }
        }
        log.release(log.durable()).expect("release");
        log.write_sync_mark().expect("mark");
        drop(log);
        fs.kill();
        // Nothing in this segment is synced and its file will not grow, so the next segment has the same
        // header with or without the tail.
        let (log, _) = open(&fs).expect("open");
        assert_eq!(log.statistics().spares, 1);
        let tail = 200;
        append(&log, tail).expect("append");
        log.write_out().expect("write");
        drop(log);
        fs.kill();
        // First attempt: everything succeeds except the final rename.
        fs.set_hook(Some(Box::new(|operation| {
            (operation.kind == FsOperationKind::Rename && operation.path.ends_with(".log"))
                .then_some(FsFault::Stop)
        })));
        assert!(open(&fs).is_err());
        fs.set_hook(None);
        fs.crash(seed);
        let (log, replayed) = open(&fs).expect("open");
        drop(log);
        fs.kill();
        let (_, again) = open(&fs).expect("open");
        assert_eq!(again, replayed, "seed {seed}");
        discarded += u32::from(replayed.last() != Some(&tail));
    }
    assert!(discarded > 50, "the tail was lost only {discarded} times");
}

#[test]
fn single_commit_writes_one_block() {
    for direct in [true, false] {
        let fs = disk();
        fs.set_direct(direct);
        let options = LogOptions { segment_bytes: 1 << 20, ..tiny() };
        let (log, _) = open_with(&shared(&fs), options, Threads::default()).expect("open");
        assert_eq!(log.statistics().direct, direct);
        for number in 5..10 {
            append(&log, number).expect("append");
            log.commit().expect("commit");
        }
        let count = || {
            let statistics = fs.statistics();
            let of = |kind| statistics.operations.get(&kind).copied().unwrap_or_default();
            (of(FsOperationKind::Write), of(FsOperationKind::Sync), fs.operations(), statistics.bytes_written)
        };
        let (writes, syncs, operations, bytes) = count();
        append(&log, 11).expect("append");
        log.commit().expect("commit");
        assert_eq!(count(), (writes + 1, syncs + 1, operations + 2, bytes + 512));
        log.commit().expect("nothing to commit");
        assert_eq!(count(), (writes + 1, syncs + 1, operations + 2, bytes + 512));
    }
}

#[test]
fn long_frames_are_written_only_once() {
    for (record_bytes, is_preallocated) in [(100_000, true), (1_000_000, false)] {
        let options = LogOptions { segment_bytes: 16 << 20, ..tiny() };
        let (log, _) = open_with(&shared(&disk()), options, Threads::default()).expect("open");
        for _ in 0..5_000_000 / record_bytes {
            log.append(TableId(1), Token(1), b"k", &vec![1; record_bytes]).expect("append");
            log.commit().expect("commit");
        }
        assert_eq!(log.needs_spare_segment(), is_preallocated);
        assert_eq!(log.statistics().bytes_written > 5_010_000, is_preallocated);
    }
}

#[test]
fn spare_files_are_prepared_and_reused() {
    let fs = disk();
    let (log, _) = open(&fs).expect("open");
    assert!(!log.prepare_spare(1 << 20, || true).expect("nothing to do"), "no spare is needed yet");
    let mut number = 1;
    while log.statistics().segments == 1 {
        append(&log, number).expect("append");
        log.commit().expect("commit");
        number += 1;
        while log.prepare_spare(600, || true).expect("prepare") {}
        if log.statistics().segments == 1 && log.statistics().bytes > 1_100 {
            assert_eq!(log.statistics().spares, 1);
        }
    }
    assert_eq!(log.statistics().segments_reused, 1);
    let prepared = fs.files().into_iter().find(|(path, _)| path == &segment::path(2)).expect("a segment").1;
    assert!(prepared >= tiny().segment_bytes, "{prepared}");
    // A full disk does not close the log, and the partial file is removed.
    while !log.needs_spare_segment() {
        append(&log, number).expect("append");
        log.commit().expect("commit");
        number += 1;
    }
    let used: u64 = fs.files().iter().map(|(_, bytes)| bytes).sum();
    fs.set_capacity(Some(used + 1_000));
    let mut result = Ok(true);
    while result == Ok(true) {
        result = log.prepare_spare(600, || true);
    }
    assert!(matches!(result, Err(EngineError::DiskFull(_))), "{result:?}");
    assert!(fs.files().iter().all(|(path, _)| !path.ends_with(".tmp")));
    assert_eq!(log.failure(), None);
}

#[test]
fn concurrent_commits_share_syncs_and_all_complete() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let fs = OsFs::new(dir.path()).expect("open the directory");
    fs.create_dir(segment::DIR).expect("create");
    let options = LogOptions { segment_bytes: 256 << 10, ..tiny() };
    let fs: Arc<dyn Fs> = Arc::new(fs);
    let (log, _) = open_with(&fs, options, Threads::default()).expect("open");
    std::thread::scope(|scope| {
        for thread in 0..16 {
            let log = &log;
            scope.spawn(move || {
                for n in 0..100 {
                    let position = append(log, 1 + thread * 1_000 + n).expect("append");
                    let durable = log.commit().expect("commit");
                    assert!(durable >= position && log.durable() >= position);
                    if n % 30 == 0 {
                        log.write_sync_mark().expect("mark");
                        log.prepare_spare(1 << 20, || true).expect("prepare");
                    }
                }
            });
        }
    });
    let statistics = log.statistics();
    assert!(statistics.syncs < 1_600 && statistics.records == 1_600, "{statistics:?}");
    drop(log);
    let (_, mut replayed) = open_with(&fs, options, Threads::new(3)).expect("open");
    replayed.sort_unstable();
    let expected: Vec<u64> =
        (0..16).flat_map(|thread| (0..100).map(move |n| 1 + thread * 1_000 + n)).collect();
    assert_eq!(replayed, expected);
}

#[test]
fn all_waiting_committers_see_a_failure() {
    for failing in 1..30 {
        let fs = disk();
        let (log, _) = open(&fs).expect("open");
        fs.fail_at(fs.operations() + failing, FsFault::Error(ErrorKind::Other));
        let rejected = std::sync::atomic::AtomicU64::new(0);
        std::thread::scope(|scope| {
            for thread in 0..8 {
                let (log, rejected) = (&log, &rejected);
                scope.spawn(move || {
                    for n in 0..20 {
                        let Ok(position) = append(log, 40 + thread * 1_000 + n * 37) else { break };
                        match log.commit() {
                            Ok(durable) => assert!(durable >= position),
                            Err(e) => {
                                assert!(matches!(e, EngineError::LogClosed(_)), "{e}");
                                rejected.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                                break;
                            }
                        }
                    }
                });
            }
        });
        assert!(rejected.into_inner() > 0);
        assert!(log.failure().is_some_and(|reason| reason.to_string().contains("commitlog/")));
        assert!(matches!(append(&log, 2), Err(EngineError::LogClosed(_))));
        assert!(matches!(log.commit(), Err(EngineError::LogClosed(_))), "a failed log must stay closed");
    }
}

#[test]
fn parallel_replay_preserves_per_key_order() {
    let fs = disk();
    let (log, _) = open(&fs).expect("open");
    for round in 0..60u64 {
        for key in 0..10 {
            log.append(TableId(1), token(key), &[key as u8], &round.to_le_bytes()).expect("append");
        }
        log.commit().expect("commit");
    }
    drop(log);
    for workers in [1, 2, 3, 16] {
        fs.kill();
        let seen: Mutex<Vec<(u8, u64)>> = Mutex::default();
        let apply = |record: &LogRecordRef<'_>| {
            let round = u64::from_le_bytes(record.record.try_into().expect("8 bytes"));
            seen.lock().push((record.key[0], round));
            Ok(())
        };
        CommitLog::open(shared(&fs), tiny(), true, Threads::new(workers), &|_, _| true, &apply)
            .expect("open");
        let seen = seen.into_inner();
        assert_eq!(seen.len(), 600);
        for key in 0..10 {
            let rounds: Vec<u64> = seen.iter().filter(|(k, _)| *k == key).map(|(_, round)| *round).collect();
            assert_eq!(rounds, (0..60).collect::<Vec<u64>>());
        }
    }
    // The first failure in log order is the one reported.
    fs.kill();
    let fail = |record: &LogRecordRef<'_>| Err(EngineError::corrupt("x", record.position, ""));
    let Err(error) = CommitLog::open(shared(&fs), tiny(), true, Threads::new(1), &|_, _| true, &fail) else {
        panic!("opening must fail");
    };
    assert_eq!(error, EngineError::corrupt("x", 604, ""));
}

/// Uses the production block size on a real file system.
#[test]
fn records_survive_reopen_on_real_files() {
    let in_memory = tempfile::tempdir_in("/dev/shm");
    for dir in [tempfile::tempdir(), in_memory].into_iter().flatten() {
        let fs = OsFs::new(dir.path()).expect("open the directory");
        fs.create_dir(segment::DIR).expect("create");
        let fs: Arc<dyn Fs> = Arc::new(fs);
        let options = LogOptions { segment_bytes: 256 << 10, block_bytes: 4096, ..tiny() };
        let mut expected: Vec<u64> = Vec::new();
        for round in 0..3 {
            let (log, replayed) = open_with(&fs, options, Threads::default()).expect("open");
            assert_eq!(replayed, expected);
            for n in 0..200 {
                let number = 1 + round * 1_000 + n;
                append(&log, number).expect("append");
                expected.push(number);
                match n % 5 {
                    0..3 => drop(log.commit().expect("commit")),
                    3 => drop(log.write_out().expect("write")),
                    _ => while log.prepare_spare(64 << 10, || true).expect("prepare") {},
                }
            }
            log.commit().expect("commit");
            assert!(log.statistics().segments_reused > 0);
            if round == 1 {
                log.release(log.durable()).expect("release");
                assert_eq!(log.statistics().segments, 1);
                expected.clear();
                let (fs, options) = (fs.clone(), options);
                drop(log);
                expected.extend(open_with(&fs, options, Threads::default()).expect("open").1);
            }
        }
    }
}

#[test]
fn long_frames_keep_their_buffers_until_the_log_is_idle() {
    let options = LogOptions { segment_bytes: 1 << 30, ..tiny() };
    let (log, _) = open_with(&shared(&disk()), options, Threads::default()).unwrap();
    let capacities = || {
        let writer = log.writer.lock();
        [writer.buffer.capacity(), log.appender.lock().buffer.capacity()]
    };
    let record = vec![0; 2 * super::state::WRITE_OUT_BYTES];
    for _ in 0..2 {
        log.append(TableId(1), Token(1), b"key", &record).unwrap();
        log.commit().unwrap();
    }
    assert!(capacities().iter().all(|bytes| *bytes > record.len()), "{:?}", capacities());
    assert!(log.write_sync_mark().unwrap());
    assert!(capacities().iter().all(|bytes| *bytes < record.len() / 2), "{:?}", capacities());
}
