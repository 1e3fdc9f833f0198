//! Crash tests: power fails at the file system operations of scripted workloads, and again during recovery.

use crate::support::{EngineDriver, time_windows, tiny};
use dunlin_storage::{EngineError, MaintenanceLane};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::FsFault;

/// Runs writes, commits, flushes and compactions until the disk stops, after which errors are expected.
pub fn workload(driver: &mut EngineDriver) -> Result<(), EngineError> {
    for round in 0..22 {
        for _ in 0..12 {
            driver.write()?;
        }
        if round % 3 != 1 {
            driver.engine().commit()?;
        }
        while driver.engine().maintenance(MaintenanceLane::Any)?.worked {}
        match round % 8 {
            3 => driver.engine().flush(None)?,
            5 => driver.engine().compact(None)?,
            7 => driver.engine().flush(Some(crate::support::TABLES[0]))?,
            _ => {}
        }
    }
    driver.engine().compact(None)?;
    while driver.engine().maintenance(MaintenanceLane::Any)?.worked {}
    Ok(())
}

/// Workload in which the disk repeatedly fills up and is freed. Operations rejected for that reason are
/// skipped.
fn workload_with_full_disk(driver: &mut EngineDriver) -> Result<(), EngineError> {
    let unless_full = |result: Result<(), EngineError>| match result {
        Err(e) if e.is_resource_exhausted() || matches!(e, EngineError::Overloaded { .. }) => Ok(()),
        result => result,
    };
    for round in 0..24 {
        match round % 4 {
            1 => {
                let used: u64 = driver.fs.files().iter().map(|(_, bytes)| bytes).sum();
                driver.fs.set_capacity(Some(used + 500 * round));
            }
            3 => driver.fs.set_capacity(None),
            _ => {}
        }
        for _ in 0..10 {
            unless_full(driver.write())?;
        }
        unless_full(driver.engine().commit().map(drop))?;
        for _ in 0..5 {
            unless_full(driver.engine().maintenance(MaintenanceLane::Any).map(drop))?;
        }
    }
    Ok(())
}

/// Runs the workload until operation `stop`, crashes, crashes again during recovery, then recovers and checks
/// the data. Returns `false` if the workload finished before `stop`.
fn crash_at(seed: u64, stop: u64, power: bool, workload: CrashWorkload) -> bool {
    let mut driver = EngineDriver::new(seed, tiny());
    if seed == 4 {
        driver.strategy = time_windows(50);
    }
    driver.fs.fail_at(stop, FsFault::Stop);
    let ended = match driver.start() {
        Ok(()) => workload(&mut driver).is_ok(),
        Err(_) => false,
    };
    if ended {
        return false;
    }
    assert!(driver.fs.is_stopped(), "only the injected stop may cause errors");
    let what = format!("seed {seed}, stop at {stop}");
    driver.fs.set_capacity(None);
    driver.stop(power.then_some(seed ^ stop));
    // Recovery can be interrupted too, at any of its operations.
    driver.fs.fail_at(driver.fs.operations() + 1 + stop % 12, FsFault::Stop);
    if driver.start().is_err() || driver.fs.is_stopped() {
        driver.engine = None;
        driver.stop(power.then_some(seed ^ stop ^ 0xffff));
        driver.start().unwrap_or_else(|e| panic!("{what}: {e}"));
    }
    driver.fs.clear_faults();
    driver.check_recovered(&what);
    driver.write().expect("write");
    driver.engine().commit().expect("commit");
    driver.sync_model();
    driver.stop(Some(stop));
    driver.start().unwrap_or_else(|e| panic!("{what}, second restart: {e}"));
    driver.check_recovered(&what);
    true
}

type CrashWorkload = fn(&mut EngineDriver) -> Result<(), EngineError>;

/// Calls `inject` with the number of every `step`th operation, until it reports that the workload has ended before that
/// one. The first operation depends on `seed`, so that consecutive seeds take different ones.
pub fn for_operations(seed: u64, step: u64, inject: impl Fn(u64) -> bool) {
    let operations = (0..).map(|nth| 1 + seed % step + nth * step);
    let last = operations.take_while(|at| inject(*at)).last().unwrap_or(0);
    assert!(last >= 150, "only {last} operations: the workload does too little");
}

fn crash_at_operations(seed: u64, step: u64, power: bool, workload: CrashWorkload) {
    for_operations(seed, step, |stop| crash_at(seed, stop, power, workload));
}

fn power_failures(step: u64) {
    for seed in 0..5 {
        crash_at_operations(seed, step, true, workload);
    }
}

fn process_crashes(step: u64) {
    crash_at_operations(7, step, false, workload);
}

fn crashes_with_full_disk(step: u64) {
    for seed in 0..3 {
        crash_at_operations(seed, step, true, workload_with_full_disk);
    }
    crash_at_operations(3, step, false, workload_with_full_disk);
}

#[test]
fn recovers_from_power_failure_at_every_fifth_operation() {
    power_failures(5);
}

#[test]
fn recovers_from_process_crash_at_every_fifth_operation() {
    process_crashes(5);
}

#[test]
fn recovers_from_crash_while_disk_fills_and_empties() {
    crashes_with_full_disk(5);
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn recovers_from_every_kind_of_crash_at_every_operation() {
    power_failures(1);
    process_crashes(1);
    crashes_with_full_disk(1);
}
