//! Tests that verify detects corruption and scrub keeps all readable data.

use crate::crash::workload;
use crate::support::{EngineDriver, ModelRows, TABLES, all, tiny};
use dunlin_storage::{EngineError, EngineProgress};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::{FsFault, MemFs};
use dunlin_types::{Token, TokenRange, TokenRanges};
use std::ops::ControlFlow;
use std::sync::mpsc;

fn no_abort(_: EngineProgress) -> ControlFlow<()> {
    ControlFlow::Continue(())
}

/// Returns the disk of a stopped node and its rows, all of which are in SSTables.
fn directory() -> (MemFs, ModelRows) {
    let mut driver = EngineDriver::new(22, tiny());
    driver.start().expect("open");
    workload(&mut driver).expect("runs");
    driver.engine().flush(None).expect("flush");
    driver.maintain();
    let rows = driver.expected_rows();
    driver.stop(Some(1));
    (driver.fs, rows)
}

fn open(fs: MemFs) -> EngineDriver {
    let mut driver = EngineDriver::on(fs, 22, tiny());
    driver.start().expect("open");
    driver
}

#[test]
fn intact_tables_pass_verify_and_scrub() {
    let (fs, rows) = directory();
    let driver = open(fs);
    for table in TABLES {
        let (mut calls, mut last) = (0, None);
        let mut on_progress = |progress: EngineProgress| {
            calls += 1;
            assert!(progress.file.starts_with("tables/") && progress.bytes_done <= progress.bytes_total);
            last = Some((progress.bytes_done, progress.bytes_total));
            ControlFlow::Continue(())
        };
        assert_eq!(driver.engine().verify(table, &mut on_progress), Ok(Vec::new()));
        let (done, total) = last.expect("progress was reported");
        assert!(done == total && calls > 1);
        let stop = driver.engine().verify(table, &mut |_| ControlFlow::Break(()));
        assert_eq!(stop, Err(EngineError::Interrupted));
        let scrubbed = driver.engine().scrub(table, |_| Ok(()), &mut no_abort).expect("nothing to do");
        assert_eq!(scrubbed, dunlin_storage::SstScrubReport::default());
    }
    assert_eq!(all(driver.engine()), rows);
}

/// Flips bits throughout the SSTables. After a scrub, every row outside the reported lost ranges has its
/// newest version.
#[test]
fn scrub_keeps_all_readable_rows() {
    let (fs, rows) = directory();
    let (mut lost_something, mut scrubs) = (0, 0);
    for (path, bytes) in fs.files().into_iter().filter(|(path, _)| path.ends_with(".sst")) {
        for offset in (0..bytes).step_by((bytes / 12).max(1) as usize | 1) {
            let copy = fs.fork();
            assert!(copy.flip_bit(&path, offset, (offset % 8) as u8));
            let mut driver = open(copy);
            let table = if path.contains("/t11/") { TABLES[0] } else { TABLES[1] };
            let found = driver.engine().verify(table, &mut no_abort).expect("verify");
            if found.is_empty() {
                assert_eq!(
                    all(driver.engine()),
                    rows,
                    "undetected flip in {path} at byte {offset} must be harmless"
                );
                continue;
            }
            assert!(found.iter().all(|d| d.file == path), "{found:?}");
            let scrubbed = driver.engine().scrub(table, |_| Ok(()), &mut no_abort).expect("scrub");
            scrubs += 1;
            assert_eq!((scrubbed.rewritten, scrubbed.quarantined.len()), (1, 1));
            assert!(
                driver
                    .fs
                    .files()
                    .iter()
                    .any(|(kept, length)| *kept == scrubbed.quarantined[0] && *length == bytes)
            );
            let is_lost = |token: Token| scrubbed.lost.iter().any(|r: &TokenRange| r.contains(token));
            lost_something += u32::from(!scrubbed.lost.is_empty());
            let check = |driver: &EngineDriver| {
                let kept = all(driver.engine());
                for (place, record) in rows.iter().filter(|(p, _)| p.0 != table || !is_lost(p.1)) {
                    assert_eq!(kept.get(place), Some(record), "{path} byte {offset}: {:?}", scrubbed.lost);
                }
                assert!(kept.keys().all(|place| rows.contains_key(place)));
            };
            check(&driver);
            assert_eq!(driver.engine().verify(table, &mut no_abort), Ok(Vec::new()), "{path} byte {offset}");
            driver.maintain();
            driver.engine().compact(None).expect("compact after the scrub");
            check(&driver);
            driver.stop(Some(offset));
            driver.start().expect("open");
            check(&driver);
        }
    }
    assert!(scrubs > 30 && lost_something > 10, "{scrubs} scrubs, {lost_something} lost something");
}

#[test]
fn scrub_drops_nothing_until_the_loss_is_recorded() {
    let (fs, _) = directory();
    let (path, _) = fs.files().into_iter().find(|(path, _)| path.ends_with(".sst")).expect("an SSTable");
    assert!(fs.flip_bit(&path, 20, 1));
    let table = if path.contains("/t11/") { TABLES[0] } else { TABLES[1] };
    let driver = open(fs);
    let (sender, reported) = mpsc::channel();
    let fail = move |lost: &TokenRanges| {
        sender.send(lost.clone()).expect("the receiver exists");
        Err(EngineError::Rejected("not recorded".to_owned()))
    };
    let failed = driver.engine().scrub(table, fail, &mut no_abort);
    assert_eq!(failed, Err(EngineError::Rejected("not recorded".to_owned())));
    let scrubbed = driver.engine().scrub(table, |_| Ok(()), &mut no_abort).expect("scrub");
    assert!(scrubbed.rewritten == 1 && !scrubbed.lost.is_empty(), "the corrupt SSTable must have been kept");
    assert_eq!(reported.try_recv(), Ok(scrubbed.lost));
}

#[test]
fn scrub_is_atomic() {
    let (fs, _) = directory();
    let (path, bytes) = fs.files().into_iter().find(|(path, _)| path.ends_with(".sst")).expect("an SSTable");
    assert!(fs.flip_bit(&path, bytes / 3, 1));
    let table = if path.contains("/t11/") { TABLES[0] } else { TABLES[1] };
    let rows_of = |driver: &EngineDriver| {
        driver.engine().scrub(table, |_| Ok(()), &mut no_abort).map(|_| all(driver.engine()))
    };
    let after = rows_of(&open(fs.fork())).expect("scrub");
    for at in 1.. {
        let mut driver = open(fs.fork());
        driver.fs.fail_at(driver.fs.operations() + at, FsFault::Stop);
        let done = driver.engine().scrub(table, |_| Ok(()), &mut no_abort).is_ok();
        if done && !driver.fs.is_stopped() {
            assert!(at > 10, "only {at} operations");
            break;
        }
        driver.stop(Some(at));
        driver.start().expect("open");
        assert_eq!(rows_of(&driver), Ok(after.clone()), "at {at}");
    }
}
