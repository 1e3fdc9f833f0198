//! Tests of commit log corruption: error reports with file and offset, and the records that a scrub salvages.

use super::{append, disk, open, tiny};
use crate::commit_log::frame::{LogFrame, LogRecordReader};
use crate::commit_log::scrub::scrub_log;
use crate::commit_log::segment::{self, SegmentHeader};
use crate::error::EngineError;
use crate::fs::memory::FsFault;
use crate::fs::{Fs, MemFs, read_file};
use crate::{EngineOptions, LogScrub};

/// Location of a log frame and the record numbers it contains.
struct TestFrame {
    path: String,
    from: u64,
    to: u64,
    numbers: Vec<u64>,
}

/// Builds an intact log of several segments, fully synced and marked.
fn intact_log() -> (MemFs, Vec<TestFrame>) {
    let fs = disk();
    let (log, _) = open(&fs).expect("open");
    let mut number = 1;
    while log.statistics().segments < 4 || number % 9 > 0 {
        for _ in 0..number % 4 + 1 {
            append(&log, number).expect("append");
            number += 1;
        }
        log.commit().expect("commit");
    }
    log.write_sync_mark().expect("mark");
    let segments: Vec<u64> = log.writer.lock().segments.iter().map(|s| s.id).collect();
    drop(log);
    fs.kill();
    let mut frames = Vec::new();
    for id in segments {
        let path = segment::path(id);
        let file = read_file(&fs, &path).expect("read");
        let (header, _) = SegmentHeader::decode(&file, id).expect("a header");
        let mut from = header.block_bytes;
        while let Some(frame) = LogFrame::parse(&file, from as usize, id, header.base + from) {
            let number = |record: &[u8]| u64::from_le_bytes(record[..8].try_into().expect("8 bytes"));
            let (mut numbers, mut records) = (Vec::new(), LogRecordReader::new(&file, &frame));
            while let Some(record) = records.next_record() {
                numbers.push(number(record.expect("a record").record));
            }
            let to = from + frame.bytes(header.block_bytes);
            frames.push(TestFrame { path: path.clone(), from, to, numbers });
            from = to;
        }
    }
    assert_eq!(frames.iter().map(|p| p.numbers.len() as u64).sum::<u64>(), number - 1);
    (fs, frames)
}

fn scrub(fs: &MemFs) -> Result<LogScrub, EngineError> {
    let options = tiny();
    let options = EngineOptions {
        log_segment_bytes: options.segment_bytes,
        log_block_bytes: options.block_bytes,
        ..EngineOptions::small()
    };
    let _lock = crate::manifest::lock(fs)?;
    scrub_log(fs, &options, Default::default())
}

fn sorted(mut numbers: Vec<u64>) -> Vec<u64> {
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}

/// Returns all record numbers except those in the frames selected by `lost`.
fn all_but(frames: &[TestFrame], lost: impl Fn(&TestFrame) -> bool) -> Vec<u64> {
    sorted(frames.iter().filter(|p| !lost(p)).flat_map(|p| p.numbers.clone()).collect())
}

/// Checks that opening fails with a corruption error, and that after a scrub the log opens and contains
/// `expected`.
fn check_salvaged(fs: &MemFs, path: &str, expected: &[u64], what: &str) -> LogScrub {
    match open(fs).err() {
        Some(EngineError::Corrupt { file, what: message, .. }) => {
            assert!(file == path || file == segment::DIR, "{what}: {file}");
            assert!(message.contains("nodetool scrub"), "{what}: {message}");
        }
        other => panic!("{what}: {other:?}"),
    }
    fs.kill();
    let report = scrub(fs).unwrap_or_else(|e| panic!("{what}: {e}"));
    assert!(report.synced_lost && !report.corruption.is_empty(), "{what}: {report:?}");
    assert_eq!(report.records, expected.len() as u64, "{what}");
    let (log, replayed) = open(fs).unwrap_or_else(|e| panic!("{what}: {e}"));
    assert_eq!(sorted(replayed), expected, "{what}");
    append(&log, 1_000_000).expect("append");
    log.commit().expect("commit");
    drop(log);
    fs.crash(1);
    let mut expected = expected.to_vec();
    expected.push(1_000_000);
    assert_eq!(sorted(open(fs).expect("open").1), expected, "{what}");
    fs.kill();
    assert!(
        scrub(fs).expect("scrub").corruption.is_empty(),
        "{what}: the log must be intact after the scrub"
    );
    report
}

#[test]
fn flipped_bit_loses_only_one_frame() {
    let (fs, frames) = intact_log();
    let before = fs.files();
    let report = scrub(&fs).expect("scrub");
    assert_eq!((report.corruption.len(), report.quarantined.len(), report.synced_lost), (0, 0, false));
    let after: Vec<_> = fs.files().into_iter().filter(|(path, _)| !path.ends_with(".lock")).collect();
    assert_eq!(after, before, "scrub must not modify an intact log");
    let last = frames.len() - 1;
    for (i, frame) in frames.iter().enumerate() {
        for offset in [frame.from + 9, frame.from + 20, frame.from + 45, frame.from + 70] {
            let what = format!("{} byte {offset}", frame.path);
            let copy = fs.fork();
            assert!(copy.flip_bit(&frame.path, offset, 1));
            if i == last {
                // The last frame is the sync mark: it has no records, and no later frame marks it as synced.
                assert_eq!(sorted(open(&copy).expect("a torn tail").1), all_but(&frames, |_| false));
                continue;
            }
            let expected = all_but(&frames, |p| p.from == frame.from && p.path == frame.path);
            let report = check_salvaged(&copy, &frame.path, &expected, &what);
            let [corruption] = &report.corruption[..] else { panic!("{what}: {report:?}") };
            assert_eq!((&corruption.file, corruption.offset), (&frame.path, frame.from), "{what}");
            assert_eq!(corruption.length_bytes, Some(frame.to - frame.from), "{what}");
            assert_eq!(report.quarantined.len(), 1, "{what}");
            assert!(
                copy.files().iter().any(|(path, _)| path == &report.quarantined[0]),
                "{what}: the corrupt file must be quarantined"
            );
        }
    }
}

/// Regression: a bit flip in a log segment was mistaken for another format version.
#[test]
fn flipped_bit_in_the_version_of_a_segment_is_corruption() {
    const VERSION_OFFSET: u64 = 12;
    let (fs, frames) = intact_log();
    let path = &frames[0].path;
    assert!(fs.flip_bit(path, VERSION_OFFSET, 6));
    check_salvaged(&fs, path, &all_but(&frames, |_| false), "version");
}

#[test]
fn scrub_handles_corrupt_headers_and_missing_segments() {
    let (fs, frames) = intact_log();
    let paths: Vec<String> = sorted_paths(&frames);
    for (i, path) in paths.iter().enumerate() {
        let copy = fs.fork();
        assert!(copy.flip_bit(path, 30, 1));
        check_salvaged(&copy, path, &all_but(&frames, |_| false), &format!("header of {path}"));
        if i + 1 < paths.len() {
            let copy = fs.fork();
            copy.remove(path).expect("remove");
            copy.sync_dir(segment::DIR).expect("sync");
            check_salvaged(&copy, path, &all_but(&frames, |p| &p.path == path), &format!("without {path}"));
        }
    }
}

fn sorted_paths(frames: &[TestFrame]) -> Vec<String> {
    let mut paths: Vec<String> = frames.iter().map(|p| p.path.clone()).collect();
    paths.sort();
    paths.dedup();
    paths
}

/// Corrupts two adjacent frames and one in another segment.
#[test]
fn interrupted_scrub_can_be_rerun() {
    let (fs, frames) = intact_log();
    let corrupt = [2, 3, frames.len() - 4];
    for &i in &corrupt {
        assert!(fs.flip_bit(&frames[i].path, frames[i].from + 80, 2));
    }
    let lost = |p: &TestFrame| corrupt.iter().any(|&i| frames[i].from == p.from && frames[i].path == p.path);
    let expected = all_but(&frames, lost);
    let mut stop = 1;
    loop {
        let copy = fs.fork();
        copy.fail_at(copy.operations() + stop, FsFault::Stop);
        let first = scrub(&copy);
        if first.is_ok() {
            break;
        }
        copy.crash(stop);
        if let Ok((_, replayed)) = open(&copy) {
            assert_eq!(
                sorted(replayed),
                expected,
                "stop at {stop}: the log must open with all records or not at all"
            );
        }
        copy.kill();
        scrub(&copy).unwrap_or_else(|e| panic!("stop at {stop}: {e}"));
        let (_, replayed) = open(&copy).unwrap_or_else(|e| panic!("stop at {stop}: {e}"));
        assert_eq!(sorted(replayed), expected, "stop at {stop}");
        stop += 1;
    }
    assert!(stop > 20, "only {stop} operations");
}

#[test]
fn torn_tail_is_not_corruption() {
    let fs = disk();
    let (log, _) = open(&fs).expect("open");
    for number in 5..9 {
        append(&log, number).expect("append");
        log.commit().expect("commit");
    }
    drop(log);
    fs.kill();
    let tail = fs.files().iter().find(|(path, _)| path == &segment::path(1)).expect("a segment").1 - 512;
    assert!(fs.flip_bit(&segment::path(1), tail + 70, 1));
    let report = scrub(&fs).expect("scrub");
    assert_eq!((report.corruption.len(), report.records, report.synced_lost), (0, 3, false), "{report:?}");
    assert_eq!(open(&fs).expect("open").1, [5, 6, 7]);
}
