//! Compaction tests: purging, data that must be retained, concurrency and cancellation.

use crate::support::{EngineDriver, TABLES, all, key, latest, table_options, tiny, value};
use dunlin_storage::fs::Fs;
use dunlin_storage::{CompactionReason, EngineError, MaintenanceLane, TableOptions, scrub_directory};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::{FsFault, FsOperationKind};
use dunlin_types::schema::Compaction;
use dunlin_types::{Durability, KeyRef, Micros, RecordValue, Token, TokenRange};
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};

fn deleted(written: u64) -> dunlin_types::Record {
    latest(RecordValue { written: Micros(written), expires: None, data: None })
}

fn entries(driver: &EngineDriver) -> u64 {
    driver.engine().stats().tables.iter().map(|t| t.sstable_entries).sum()
}

#[test]
fn disabled_table_is_compacted_only_to_prevent_a_write_stall() {
    let mut options = tiny();
    (options.compaction.level0_min, options.compaction.level0_max) = (2, 12);
    let mut driver = EngineDriver::new(1, options);
    driver.strategy = Compaction::Leveled;
    driver.start().expect("open");
    let engine = driver.engine();
    let compactions_after = |flushes: std::ops::Range<u64>| {
        for written in flushes {
            let (token, key) = key(0);
            engine
                .merge(KeyRef::new(TABLES[0], token, &key), &deleted(written), Durability::Synced)
                .expect("write");
            engine.flush(None).expect("flush");
        }
        while engine.maintenance(MaintenanceLane::Compaction).expect("a step").worked {}
        engine.compaction_history().len()
    };
    engine.set_auto_compaction(&TABLES[..1], false);
    assert_eq!(engine.auto_compaction_disabled(), [TABLES[0]]);
    assert_eq!(compactions_after(1..6), 0);
    let forced = compactions_after(6..7);
    assert!(forced > 0);
    assert_eq!(compactions_after(7..10), forced);
    engine.set_auto_compaction(&TABLES[..1], true);
    assert!(compactions_after(10..11) > forced);
}

#[test]
fn old_tombstones_are_purged_and_data_does_not_reappear() {
    for strategy in [Compaction::Leveled, Compaction::Tiered] {
        let mut driver = EngineDriver::new(1, tiny());
        driver.strategy = strategy;
        driver.start().expect("open");
        let put = |driver: &EngineDriver, n, record| {
            let (token, key) = key(n);
            driver
                .engine()
                .merge(KeyRef::new(TABLES[0], token, &key), &record, Durability::Synced)
                .expect("write");
        };
        for n in 0..30 {
            put(&driver, n, latest(value(&mut driver.rng.clone(), 10)));
        }
        driver.engine().flush(None).expect("flush");
        for n in 0..30 {
            put(&driver, n, deleted(20));
        }
        driver.engine().flush(None).expect("flush");
        driver.counter = 100;
        driver.engine().compact(None).expect("compact");
        assert_eq!(entries(&driver), 30, "without a purge rule all tombstones are kept");
        driver.set_purge(79);
        driver.engine().compact(None).expect("compact");
        assert_eq!(entries(&driver), 0, "tombstones written before 21 are purged");
        assert!(all(driver.engine()).is_empty());
        // The commit log still contains all of these writes.
        driver.stop(Some(3));
        driver.start().expect("open");
        assert!(all(driver.engine()).is_empty());
    }
}

/// A scrubbed commit log does not resurrect deleted data, and continues after all earlier positions.
#[test]
fn scrubbed_log_does_not_resurrect_deleted_data() {
    for missing in [false, true] {
        let mut driver = EngineDriver::new(1, tiny());
        driver.start().expect("open");
        for n in 0..30 {
            let (token, key) = key(n);
            let record = latest(value(&mut driver.rng.clone(), 10));
            driver
                .engine()
                .merge(KeyRef::new(TABLES[0], token, &key), &record, Durability::Synced)
                .expect("write");
        }
        driver.engine().commit().expect("commit");
        driver.engine().delete_range(TABLES[0], TokenRange::ALL).expect("delete");
        driver.maintain();
        driver.stop(Some(3));
        let logs: Vec<_> = driver.fs.files().into_iter().filter(|(path, _)| path.ends_with(".log")).collect();
        for (path, _) in &logs {
            if missing {
                driver.fs.remove(path).expect("remove")
            } else {
                assert!(driver.fs.flip_bit(path, 520, 1))
            }
        }
        let scrubbed = scrub_directory(&driver.fs, &driver.options).expect("scrub").log;
        assert!(!scrubbed.corruption.is_empty(), "missing: {missing}");
        driver.start().expect("open");
        assert!(all(driver.engine()).is_empty(), "missing: {missing}");
        for _ in 0..20 {
            driver.write().expect("write");
        }
        driver.engine().commit().expect("commit");
        driver.stop(Some(4));
        driver.start().expect("open");
        driver.check_recovered("after a scrub");
        assert!(!driver.durable_rows.is_empty());
    }
}

/// A tombstone is kept as long as a memtable or another SSTable may contain data that it shadows.
#[test]
fn tombstone_is_kept_while_shadowed_data_may_exist() {
    let mut driver = EngineDriver::new(1, tiny());
    driver.options.compaction.level0_min = 2;
    driver.start().expect("open");
    let (token, name) = key(1);
    let put = |driver: &EngineDriver, record| {
        driver
            .engine()
            .merge(KeyRef::new(TABLES[0], token, &name), &record, Durability::Synced)
            .expect("write");
    };
    put(&driver, deleted(20));
    driver.engine().flush(None).expect("flush");
    driver.counter = 100;
    driver.set_purge(50);
    // A write that is older than the tombstone but arrives later.
    put(&driver, latest(RecordValue { written: Micros(10), expires: None, data: Some("old".into()) }));
    driver.engine().compact(None).expect("compact");
    assert_eq!(entries(&driver), 1, "the tombstone must stay while the memtable has the key");
    driver.engine().flush(None).expect("flush");
    while driver.engine().maintenance(MaintenanceLane::Compaction).expect("step").worked {}
    driver.engine().compact(None).expect("compact");
    assert_eq!(entries(&driver), 0, "both versions were compacted together and purged");
    driver.stop(Some(1));
    driver.start().expect("open");
    assert!(all(driver.engine()).is_empty());
}

/// Purgeable entries alone trigger a compaction.
#[test]
fn purge_compactions_start_automatically() {
    for strategy in [Compaction::Leveled, Compaction::Tiered] {
        let mut driver = EngineDriver::new(2, tiny());
        driver.strategy = strategy;
        driver.start().expect("open");
        for n in 0..60 {
            let (token, key) = key(n);
            let expires = (n % 3 == 0).then_some(Micros(1_000));
            let data = (n % 3 != 1).then(|| "value".into());
            let value = RecordValue { written: Micros(900 + n), expires, data };
            driver
                .engine()
                .merge(KeyRef::new(TABLES[0], token, &key), &latest(value), Durability::Synced)
                .expect("write");
        }
        driver.engine().flush(None).expect("flush");
        driver.counter = 5_000;
        driver.maintain();
        assert_eq!(entries(&driver), 60, "no purge rule is set yet");
        driver.set_purge(3_000);
        driver.maintain();
        assert_eq!(entries(&driver), 20, "only entries that are neither deleted nor expired remain");
        let merges = driver.engine().stats().compactions;
        driver.counter = 5_001;
        driver.set_purge(2_990);
        driver.maintain();
        assert_eq!(driver.engine().stats().compactions, merges, "no further compaction should run");
    }
}

/// An idle table is compacted to one sorted run, instead of keeping one per recent flush.
#[test]
fn level_0_is_compacted_when_table_is_idle() {
    let mut driver = EngineDriver::new(1, tiny());
    driver.options.compaction.level0_min = 8;
    driver.start().expect("open");
    let put = |n| {
        let (token, key) = key(n);
        let record = latest(value(&mut driver.rng.clone(), 10));
        driver
            .engine()
            .merge(KeyRef::new(TABLES[0], token, &key), &record, Durability::Synced)
            .expect("write");
    };
    for n in 0..3 {
        put(n);
        driver.engine().flush(None).expect("flush");
    }
    let level0 = || driver.engine().stats().tables.iter().map(|t| t.sstables_level0).sum::<u64>();
    for n in 3..90 {
        put(n);
        assert!(!driver.engine().maintenance(MaintenanceLane::Compaction).expect("maintenance").worked);
    }
    assert_eq!(level0(), 3, "no compaction while writes continue");
    let mut worked = 0;
    for _ in 0..60 {
        worked +=
            u32::from(driver.engine().maintenance(MaintenanceLane::Compaction).expect("maintenance").worked);
    }
    assert_eq!((level0(), worked > 0), (0, true));
}

#[test]
fn levels_are_disjoint_and_survive_restart() {
    let mut driver = EngineDriver::new(4, tiny());
    driver.keys = 2_000;
    driver.options.log_bytes_max = 1 << 20;
    driver.start().expect("open");
    for _ in 0..4_000 {
        driver.write().expect("write");
        driver.engine().maintenance(MaintenanceLane::Any).expect("step");
    }
    driver.maintain();
    let stats = driver.engine().stats();
    assert!(
        stats.tables.iter().all(|t| t.sstables > t.sstables_level0 + 4 && t.bytes_pending == 0),
        "{stats:?}"
    );
    assert!(stats.tables.iter().all(|t| t.bytes_compacted > t.bytes_flushed / 2), "{stats:?}");
    assert!(stats.running.is_empty());
    driver.engine().commit().expect("commit");
    driver.sync_model();
    driver.check_reads();
    driver.stop(Some(9));
    driver.start().expect("open");
    let again = driver.engine().stats();
    let levels = |s: &dunlin_storage::EngineStats| {
        s.tables.iter().map(|t| (t.sstables, t.sstables_level0)).collect::<Vec<_>>()
    };
    assert_eq!(levels(&again), levels(&stats), "levels must be the same after a restart");
    driver.check_recovered("levels");
}

/// The compaction strategy of a table can be changed at any time.
#[test]
fn compaction_strategy_can_be_changed() {
    let mut driver = EngineDriver::new(5, tiny());
    driver.start().expect("open");
    for round in 0..8 {
        let compaction = if round % 2 == 0 { Compaction::Tiered } else { Compaction::Leveled };
        for table in TABLES {
            let options = TableOptions { compaction, ..table_options(table) };
            driver.engine().create_table(table, options).expect("change");
        }
        for _ in 0..150 {
            driver.write().expect("write");
        }
        driver.maintain();
        driver.check_reads();
    }
}

#[test]
fn writes_stall_while_compaction_falls_behind() {
    let mut driver = EngineDriver::new(6, tiny());
    driver.options.compaction.level0_max = 5;
    driver.options.compaction.frozen_max = 3;
    driver.start().expect("open");
    let rejected = (0..5_000).find_map(|_| {
        driver.engine().maintenance(MaintenanceLane::Flush).expect("step");
        driver.write().err()
    });
    assert!(matches!(rejected, Some(EngineError::Overloaded { bytes }) if bytes > 0), "{rejected:?}");
    assert_eq!(driver.engine().stats().tables.iter().map(|t| t.sstables_level0).max(), Some(5));
    for _ in 0..100 {
        driver.maintain();
        for _ in 0..10 {
            driver.write().expect("write while compaction keeps up");
        }
    }
    driver.engine().commit().expect("commit");
    driver.sync_model();
    driver.check_reads();
}

#[test]
fn only_compactions_of_level_0_start_near_a_write_stall() {
    let mut options = tiny();
    (options.compaction.level0_max, options.step_bytes) = (8, 512);
    let mut driver = EngineDriver::new(1, options);
    driver.strategy = Compaction::Leveled;
    driver.start().expect("open");
    let engine = driver.engine();

    // One thread compacts, and is slower than the writes.
    let mut waits_for_base_level = 0;
    for number in 0..6_000 {
        let (token, key) = key(5 * number + 1);
        let record =
            latest(RecordValue { written: Micros(1), expires: None, data: Some(vec![0; 100].into()) });
        let written = engine.merge(KeyRef::new(TABLES[0], token, &key), &record, Durability::Buffered);
        assert!(matches!(written, Ok(_) | Err(EngineError::Overloaded { .. })));
        while engine.maintenance(MaintenanceLane::Flush).expect("a step").worked {}
        engine.maintenance(MaintenanceLane::Compaction).expect("a step");

        let running = engine.stats().running;
        let deeper =
            running.iter().filter(|job| matches!(job.reason, Some(CompactionReason::LevelFull(_)))).count();
        assert!(deeper <= 1, "{running:?}");
        waits_for_base_level += usize::from(deeper == 1 && engine.max_level0_sstables() >= 4);
    }
    assert!(waits_for_base_level > 0);
}

#[test]
fn compaction_is_deferred_without_space_and_counted_once() {
    let mut driver = EngineDriver::new(7, tiny());
    driver.start().expect("open");
    let flushes = |driver: &mut EngineDriver| {
        for _ in 0..6 {
            for _ in 0..20 {
                driver.write().expect("write");
            }
            driver.engine().flush(None).expect("flush");
        }
    };
    flushes(&mut driver);
    let used: u64 = driver.fs.files().iter().map(|(_, bytes)| bytes).sum();
    driver.fs.set_capacity(Some(used + 2_000));
    for _ in 0..5 {
        assert!(
            !driver.engine().maintenance(MaintenanceLane::Compaction).expect("deferred compaction").worked
        );
    }
    assert_eq!(driver.engine().stats().compactions_deferred, 2, "counted once per table");
    assert!(matches!(driver.engine().compact(None), Err(EngineError::DiskFull(_))));
    driver.check_reads();
    driver.fs.set_capacity(None);
    driver.maintain();
    assert!(driver.engine().stats().compactions > 0);
    driver.sync_model();
    driver.check_reads();
}

/// A compaction that hits an I/O error leaves no files behind and can be retried.
#[test]
fn failed_compaction_leaves_no_files() {
    for error in [ErrorKind::StorageFull, ErrorKind::Other] {
        for at in 1.. {
            let mut driver = EngineDriver::new(8, tiny());
            driver.start().expect("open");
            for _ in 0..5 {
                for _ in 0..20 {
                    driver.write().expect("write");
                }
                driver.engine().flush(None).expect("flush");
            }
            driver.sync_model();
            driver.fs.fail_at(driver.fs.operations() + at, FsFault::Error(error));
            let result = driver.engine().compact(None);
            if driver.fs.statistics().faults == 0 {
                assert!(result.is_ok() && at > 12, "only {at} operations");
                break;
            }
            driver.check_reads();
            assert!(driver.engine().stats().running.is_empty());
            driver.engine().compact(None).expect("retry the compaction");
            driver.check_reads();
            driver.stop(Some(at));
            driver.start().expect("open");
            driver.check_recovered(&format!("{error:?} at {at}"));
            let sstables = driver.fs.files().iter().filter(|(path, _)| path.ends_with(".sst")).count() as u64;
            let named: u64 = driver.engine().stats().tables.iter().map(|t| t.sstables).sum();
            assert_eq!(sstables, named, "{error:?} at {at}");
        }
    }
}

/// A range delete is all or nothing, whenever power fails.
#[test]
fn range_delete_is_atomic() {
    let range = TokenRange { first: Token(u64::MAX / 5), last: Token(u64::MAX / 5 * 3) };
    let (mut before, mut after) = (0, 0);
    for at in 1.. {
        let mut driver = EngineDriver::new(10, tiny());
        driver.keys = 60;
        driver.start().expect("open");
        for _ in 0..150 {
            driver.write().expect("write");
        }
        driver.maintain();
        for _ in 0..30 {
            driver.write().expect("write");
        }
        driver.engine().commit().expect("commit");
        driver.sync_model();
        let mut kept = driver.expected_rows();
        kept.retain(|place, _| place.0 != TABLES[0] || !range.contains(place.1));
        driver.fs.fail_at(driver.fs.operations() + at, FsFault::Stop);
        let done = driver.engine().delete_range(TABLES[0], range).is_ok();
        if done && !driver.fs.is_stopped() {
            assert!(all(driver.engine()) == kept && at > 12, "only {at} operations");
            break;
        }
        driver.stop(Some(at));
        driver.start().expect("open");
        if all(driver.engine()) == kept {
            after += 1;
            driver.durable_rows = kept;
        } else {
            before += 1;
            assert!(!done, "at {at}");
        }
        driver.check_recovered(&format!("at {at}"));
    }
    assert!(before > 5 && after > 0, "{before} before, {after} after");
}

#[test]
fn cleanup_keeps_only_the_given_ranges() {
    let mut driver = EngineDriver::new(11, tiny());
    driver.start().expect("open");
    for _ in 0..200 {
        driver.write().expect("write");
    }
    let keep = [
        TokenRange { first: Token(0), last: Token(u64::MAX / 4) },
        TokenRange { first: Token(u64::MAX / 2), last: Token(u64::MAX / 4 * 3) },
    ];
    assert!(
        !driver.engine().cleanup(TABLES[1], &|| None, &mut |_| ControlFlow::Continue(())).expect("cleanup"),
        "cleanup must do nothing if ownership is unknown"
    );
    driver.check_reads();
    assert!(
        driver
            .engine()
            .cleanup(TABLES[1], &|| Some(keep.to_vec().into()), &mut |_| ControlFlow::Continue(()))
            .expect("cleanup")
    );
    driver.sync_model();
    driver.durable_rows.retain(|place, _| place.0 != TABLES[1] || keep.iter().any(|r| r.contains(place.1)));
    driver.check_reads();
    assert!(
        driver
            .engine()
            .cleanup(TABLES[1], &|| Some(Default::default()), &mut |_| ControlFlow::Continue(()))
            .expect("cleanup")
    );
    driver.durable_rows.retain(|place, _| place.0 != TABLES[1]);
    driver.check_reads();
    assert_eq!(driver.engine().stats().tables[1].sstables, 0);
    driver.stop(Some(2));
    driver.start().expect("open");
    driver.check_recovered("cleanup");
}

/// Runs many maintenance threads in both lanes concurrently with manual operations, table drops and
/// interrupts.
#[test]
#[allow(clippy::too_many_lines, reason = "one scenario, whose steps share their state")]
fn concurrent_maintenance_and_manual_operations() {
    let mut driver = EngineDriver::new(12, tiny());
    driver.keys = 500;
    driver.options.log_bytes_max = 4 << 20;
    driver.start().expect("open");
    let engine = driver.engine.take().expect("open");
    let ended = AtomicBool::new(false);
    let expect_benign = |result: Result<(), EngineError>| match result {
        Ok(()) | Err(EngineError::Interrupted | EngineError::UnknownTable(_)) => {}
        Err(error) => panic!("{error}"),
    };
    std::thread::scope(|scope| {
        for lane in [
            MaintenanceLane::Flush,
            MaintenanceLane::Flush,
            MaintenanceLane::Compaction,
            MaintenanceLane::Compaction,
            MaintenanceLane::Any,
        ] {
            let (engine, ended) = (&engine, &ended);
            scope.spawn(move || {
                while !ended.load(Ordering::Relaxed) {
                    engine.maintenance(lane).expect("step");
                }
            });
        }
        let (engine, ended) = (&engine, &ended);
        // A succession of tables that all use the same directory.
        let extra = |round: u64| dunlin_types::TableId(0x3300 + round);
        scope.spawn(move || {
            for round in 0..12u64 {
                let extra = extra(round);
                let options = TableOptions { dir: "tables/ks/t33".into(), ..table_options(extra) };
                engine.create_table(extra, options).expect("create");
                for n in 0..100 {
                    let (token, key) = key(n);
                    engine
                        .merge(KeyRef::new(extra, token, &key), &deleted(n + round), Durability::Buffered)
                        .expect("write");
                    if n % 30 == 0 {
                        expect_benign(engine.flush(Some(extra)));
                    }
                }
                engine.drop_table(extra).expect("drop");
                engine.interrupt();
            }
        });
        scope.spawn(move || {
            for round in 0..10 {
                match round % 3 {
                    0 => expect_benign(engine.compact(None)),
                    1 => expect_benign(engine.delete_range(extra(round), TokenRange::ALL)),
                    _ => {
                        let taken =
                            engine.snapshot(&format!("s{round}"), Micros(1), None, &Vec::new).map(drop);
                        assert!(matches!(taken, Ok(()) | Err(EngineError::Interrupted)), "{taken:?}");
                    }
                }
            }
        });
        for n in 0..8_000u64 {
            let (token, key) = key(n % 500);
            let record = latest(RecordValue { written: Micros(n), expires: None, data: Some("v".into()) });
            while let Err(error) =
                engine.merge(KeyRef::new(TABLES[0], token, &key), &record, Durability::Synced)
            {
                assert!(matches!(error, EngineError::Overloaded { .. }), "{error}");
                std::thread::yield_now();
            }
            if n % 50 == 0 {
                engine.commit().expect("commit");
            }
        }
        expect_benign(engine.flush(None));
        ended.store(true, Ordering::Relaxed);
    });
    // Finish the jobs that the threads left running.
    while engine.maintenance(MaintenanceLane::Any).expect("step").worked {}
    engine.compact(None).expect("compact");
    assert!(engine.stats().running.is_empty());
    let check = |engine: &dunlin_storage::Engine| {
        for n in 7_500..8_000u64 {
            let (token, key) = key(n % 500);
            let found =
                engine.get(KeyRef::new(TABLES[0], token, &key)).expect("get").expect("the key exists");
            assert_eq!(found.record.written_max(), Micros(n));
        }
    };
    check(&engine);
    drop(engine);
    driver.fs.crash(1);
    driver.start().expect("open");
    check(driver.engine());
    let gone = |path: &str| !path.starts_with("tables/") || !path.contains("/t33/");
    assert!(
        driver.fs.files().iter().all(|(path, _)| gone(path)),
        "the dropped tables' files must be removed"
    );
}

/// A flush completes while a compaction is running, and dropping a table cancels its compaction.
#[test]
fn flushes_do_not_wait_for_compactions() {
    let mut driver = EngineDriver::new(13, tiny());
    driver.options.step_bytes = 64;
    driver.start().expect("open");
    for _ in 0..5 {
        for _ in 0..30 {
            driver.write().expect("write");
        }
        driver.engine().flush(None).expect("flush");
    }
    assert!(driver.engine().maintenance(MaintenanceLane::Compaction).expect("step").worked);
    let running = driver.engine().stats().running;
    assert!(running.len() == 1 && running[0].bytes_total > running[0].bytes_done, "{running:?}");
    for _ in 0..30 {
        driver.write().expect("write");
    }
    let flushed = driver.engine().stats().flushes;
    driver.engine().flush(None).expect("flush");
    assert!(driver.engine().stats().flushes > flushed);
    assert_eq!(driver.engine().stats().running.len(), 1, "the compaction must still be running");
    driver.engine().drop_table(running[0].table).expect("drop");
    assert!(driver.engine().stats().running.is_empty());
    let created = driver.fs.statistics().operations[&FsOperationKind::Create];
    assert!(
        created > 0
            && !driver
                .fs
                .files()
                .iter()
                .any(|(path, _)| path.contains(&format!("/t{:x}/", running[0].table.0)))
    );
}

#[test]
fn compaction_reports_progress_and_callback_can_abort_it() {
    let mut driver = EngineDriver::new(5, tiny());
    driver.start().expect("open");
    for _ in 0..4 {
        for _ in 0..80 {
            driver.write().expect("write");
        }
        driver.engine().flush(None).expect("flush");
    }
    let before = driver.fs.files();
    let ended = driver.engine().compact_with_progress(Some(TABLES[1]), &mut |step| match step.bytes_done {
        0 => ControlFlow::Continue(()),
        _ => ControlFlow::Break(()),
    });
    assert_eq!((ended, driver.fs.files()), (Err(EngineError::Interrupted), before));
    driver.check_reads();
}
