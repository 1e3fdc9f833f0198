//! Durable write workloads, and recovery from the log of a killed process.

use super::fill::prefill;
use super::spec::{Spec, WorkloadResult};
use super::threads::{Deadline, ThreadStats, on_threads};
use crate::data::{Key, Order, Random, Values};
use crate::measure::{Meter, Percentiles};
use crate::plan::{CLIENTS, LOG_BYTES};
use crate::store::{self, Store};
use anyhow::{Context as _, Result, ensure};
use std::io::Write;
use std::time::{Duration, Instant};

/// Number of keys read to verify a recovery.
const PROBES: u64 = 10_000;

/// Measures durable writes from threads that block on each write. The store is filled first, so that engines
/// that recycle log files have some to reuse.
///
/// # Errors
///
/// Fails if the store or a measurement fails.
pub fn durable(store: &dyn Store, values: &Values, spec: &Spec) -> Result<WorkloadResult> {
    prefill(store, values, spec.keys)?;
    let (stats, usage) = on_threads(spec.threads, |thread| {
        let (mut stats, mut value) = (ThreadStats::new()?, Vec::new());
        let mut random = Random::new(thread as u64 + 1);
        let end = Instant::now() + Duration::from_secs_f64(spec.seconds);
        while Instant::now() < end {
            let n = random.below(spec.keys);
            values.fill(n, random.next(), &mut value);
            let start = Instant::now();
            store.put_durable(&Key::of(n, Order::Random), &value)?;
            stats.latencies.record(start);
            stats.operations += 1;
        }
        Ok(stats)
    })?;
    Ok(WorkloadResult {
        operations: stats.operations,
        usage,
        settled: usage,
        latencies: stats.latencies.percentiles(),
        ..WorkloadResult::default()
    })
}

/// Measures durable writes from asynchronous clients, many per thread, each with one write in flight.
///
/// # Errors
///
/// Fails if the store has no asynchronous writes, or the store or a measurement fails.
pub fn asynchronous(store: &dyn Store, values: &Values, spec: &Spec) -> Result<WorkloadResult> {
    let writes = store.asynchronous().context("this store has no asynchronous writes")?;
    prefill(store, values, spec.keys)?;
    let (stats, usage) = on_threads(spec.threads, |thread| {
        let (mut stats, mut value) = (ThreadStats::new()?, Vec::new());
        let mut random = Random::new(thread as u64 + 1);
        let mut deadline = Deadline::after(spec.seconds);
        let mut clients: Vec<Option<(u64, Instant)>> = vec![None; CLIENTS / spec.threads];
        loop {
            let durable = writes.durable()?;
            let ending = deadline.has_passed();
            let mut waiting = 0;
            for client in &mut clients {
                if let Some((position, start)) = *client {
                    if position > durable {
                        waiting += 1;
                        continue;
                    }
                    stats.latencies.record(start);
                    stats.operations += 1;
                    *client = None;
                }
                if !ending {
                    let n = random.below(spec.keys);
                    values.fill(n, random.next(), &mut value);
                    let start = Instant::now();
                    *client = Some((writes.submit(&Key::of(n, Order::Random), &value)?, start));
                    waiting += 1;
                }
            }
            if ending && waiting == 0 {
                return Ok(stats);
            }
            writes.wait(durable)?;
        }
    })?;
    Ok(WorkloadResult {
        operations: stats.operations,
        usage,
        settled: usage,
        latencies: stats.latencies.percentiles(),
        ..WorkloadResult::default()
    })
}

/// Returns the number of entries that the crash workload writes to the log.
fn logged(spec: &Spec) -> u64 {
    (LOG_BYTES / (16 + spec.value as u64)).min(spec.keys)
}

/// Fills the log without flushing, signals the parent, and sleeps until killed.
///
/// # Errors
///
/// Fails if a write fails, or the process is not killed within ten minutes.
pub fn crash(store: &dyn Store, values: &Values, spec: &Spec) -> Result<WorkloadResult> {
    super::fill::write(store, values, logged(spec), Order::Random, 0, 1)?;
    store.write_out()?;
    signal_ready()?;
    std::thread::sleep(Duration::from_secs(600));
    anyhow::bail!("the parent did not kill this process")
}

/// Measures the time to open the store left by a killed process, and verifies a sample of its entries.
///
/// # Errors
///
/// Fails if the store cannot be opened, or an entry is lost or wrong.
pub fn recovery(spec: &Spec) -> Result<WorkloadResult> {
    let meter = Meter::start()?;
    let store = store::open(spec.engine, &spec.dir, spec.settings)?;
    let usage = meter.stop()?;
    let values = Values::new(spec.value);
    let entries = logged(spec);
    let (mut scratch, mut random) = (Vec::new(), Random::new(1));
    for probe in 0..PROBES.min(entries) {
        // Include the last entries written, which are the most likely to be lost.
        let n = if probe < 100 { entries - 1 - probe % entries } else { random.below(entries) };
        let mut verdict = Ok(());
        let found = store.get(&Key::of(n, Order::Random), &mut |value| {
            verdict = values.check(n, value, &mut scratch);
        })?;
        ensure!(found, "entry {n} of {entries} was lost");
        verdict?;
    }
    let outcome = WorkloadResult {
        operations: entries,
        usage,
        settled: usage,
        latencies: Percentiles::default(),
        user_written: entries * (16 + spec.value as u64),
        peak_memory: crate::measure::peak_memory()?,
        ..WorkloadResult::default()
    };
    store.close()?;
    Ok(outcome)
}

/// Signals the parent that it may now kill this process.
fn signal_ready() -> Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "ready")?;
    Ok(out.flush()?)
}
