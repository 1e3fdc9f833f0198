//! Fill and overwrite workloads.

use super::spec::{Spec, WorkloadResult};
use super::threads::{SAMPLE, ThreadStats, on_threads};
use crate::data::{Key, Order, Values, mix};
use crate::measure::{Meter, Usage, disk_space, peak_memory};
use crate::plan::WorkloadKind;
use crate::store::Store;
use anyhow::{Result, ensure};
use std::time::Instant;

/// Number of times that [`overwrite`] rewrites each key.
const PASSES: u64 = 3;

/// Writes every key once, using `threads` threads.
///
/// # Errors
///
/// Fails if a write or a measurement fails.
pub fn write(
    store: &dyn Store,
    values: &Values,
    keys: u64,
    order: Order,
    generation: u64,
    threads: usize,
) -> Result<(ThreadStats, Usage)> {
    on_threads(threads, |thread| {
        let (mut stats, mut value) = (ThreadStats::new()?, Vec::new());
        for n in (thread as u64..keys).step_by(threads) {
            let key = Key::of(n, order);
            values.fill(n, generation, &mut value);
            if (n / threads as u64).is_multiple_of(SAMPLE) {
                let start = Instant::now();
                store.put(&key, &value)?;
                stats.latencies.record(start);
            } else {
                store.put(&key, &value)?;
            }
            stats.operations += 1;
        }
        Ok(stats)
    })
}

/// Writes all keys to an empty store, measuring both until the last write and until background work has
/// finished.
///
/// # Errors
///
/// Fails if the store or a measurement fails, or the final key count is wrong.
pub fn fill(store: &dyn Store, values: &Values, spec: &Spec) -> Result<WorkloadResult> {
    let order = if spec.kind == WorkloadKind::FillSequential { Order::Sequential } else { Order::Random };
    let meter = Meter::start()?;
    let (stats, _) = write(store, values, spec.keys, order, 0, spec.threads)?;
    store.write_out()?;
    let usage = meter.stop()?;
    store.flush()?;
    store.settle()?;
    let settled = meter.stop()?;
    let peak_memory = peak_memory()?;
    count(store, spec)?;
    let user = spec.keys * (16 + spec.value as u64);
    Ok(WorkloadResult {
        operations: stats.operations,
        usage,
        settled,
        latencies: stats.latencies.percentiles(),
        user_written: user,
        user_present: user,
        peak_memory,
        ..WorkloadResult::default()
    })
}

/// Fills a store, then measures overwriting all keys three times, each time in a different order.
///
/// # Errors
///
/// Fails if the store or a measurement fails, or the final key count is wrong.
pub fn overwrite(store: &dyn Store, values: &Values, spec: &Spec) -> Result<WorkloadResult> {
    prefill(store, values, spec.keys)?;
    let meter = Meter::start()?;
    let (mut stats, mut value) = (ThreadStats::new()?, Vec::new());
    for pass in 1..=PASSES {
        // A step that is coprime with the key count visits every key once.
        let step = (spec.keys / 2 + mix(pass) % (spec.keys / 4).max(1)..)
            .find(|step| gcd(*step, spec.keys) == 1)
            .unwrap_or(1);
        let mut n = mix(pass) % spec.keys;
        for _ in 0..spec.keys {
            values.fill(n, pass, &mut value);
            let start = (stats.operations % SAMPLE == 0).then(Instant::now);
            store.put(&Key::of(n, Order::Random), &value)?;
            if let Some(start) = start {
                stats.latencies.record(start);
            }
            stats.operations += 1;
            n = (n + step) % spec.keys;
        }
    }
    store.write_out()?;
    let usage = meter.stop()?;
    store.flush()?;
    store.settle()?;
    let settled = meter.stop()?;
    let (space, log) = disk_space(&spec.dir, &|file| store.is_log(file))?;
    store.compact()?;
    let compacted = disk_space(&spec.dir, &|file| store.is_log(file))?;
    count(store, spec)?;
    let user = spec.keys * (16 + spec.value as u64);
    Ok(WorkloadResult {
        operations: stats.operations,
        usage,
        settled,
        latencies: stats.latencies.percentiles(),
        user_written: PASSES * user,
        user_present: user,
        space,
        log,
        compacted: Some(compacted),
        ..WorkloadResult::default()
    })
}

fn count(store: &dyn Store, spec: &Spec) -> Result<()> {
    if spec.count {
        let count = store.count()?;
        ensure!(count == spec.keys, "{} keys written, {count} present", spec.keys);
    }
    Ok(())
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// Writes all keys of the data set in random order, unmeasured, and waits for background work to finish.
pub fn prefill(store: &dyn Store, values: &Values, keys: u64) -> Result<()> {
    write(store, values, keys, Order::Random, 0, 1)?;
    store.flush()?;
    store.settle()
}
