//! Timed workloads: point reads, scans, and mixes of reads and overwrites.

use super::spec::{Spec, WorkloadResult};
use super::threads::{Deadline, SAMPLE, ThreadStats, on_threads};
use crate::data::{Key, Order, Random, Values, Zipf};
use crate::plan::{SCAN, WorkloadKind};
use crate::store::{BLOCK_BYTES, Store};
use anyhow::{Result, bail, ensure};
use std::time::Instant;

/// Target minimum number of reads per block while warming the cache.
const WARM: u64 = 8;

/// Warms the cache, then runs the read workload for the configured duration.
///
/// # Errors
///
/// Fails if the store or a measurement fails, or the store returns wrong data.
pub fn timed(store: &dyn Store, values: &Values, spec: &Spec) -> Result<WorkloadResult> {
    let zipf = Zipf::new(spec.keys);
    let mut reader = VerifyingReader::new(store, values, spec.keys);
    if spec.cgroup.is_none() {
        let entries = BLOCK_BYTES / (16 + spec.value);
        for n in (0..spec.keys).step_by((entries as u64 / WARM).max(1) as usize) {
            reader.present(n)?;
        }
    }
    let sample = if spec.cgroup.is_some() || spec.kind == WorkloadKind::Scan { 1 } else { SAMPLE };
    let (stats, usage) = on_threads(spec.threads, |thread| {
        let (mut stats, mut random) = (ThreadStats::new()?, Random::new(thread as u64 + 1));
        let mut reader = VerifyingReader::new(store, values, spec.keys);
        let mut deadline = Deadline::after(spec.seconds);
        while !deadline.has_passed() {
            let start = (stats.operations % sample == 0).then(Instant::now);
            let mut update = false;
            match spec.kind {
                WorkloadKind::Read => reader.present(random.below(spec.keys))?,
                WorkloadKind::Absent => reader.absent(random.below(1 << 40))?,
                WorkloadKind::Scan => reader.scan(random.below(spec.keys))?,
                WorkloadKind::YcsbA | WorkloadKind::YcsbB => {
                    let n = zipf.next(&mut random);
                    update = random.below(100) < if spec.kind == WorkloadKind::YcsbA { 50 } else { 5 };
                    if update { reader.update(n, random.next())? } else { reader.present(n)? }
                }
                kind => bail!("{kind:?} is not a read workload"),
            }
            if let Some(start) = start {
                stats.latencies.record(start);
                if update {
                    stats.updates.record(start);
                }
            }
            stats.operations += 1;
        }
        Ok(stats)
    })?;
    let mixed = matches!(spec.kind, WorkloadKind::YcsbA | WorkloadKind::YcsbB);
    Ok(WorkloadResult {
        operations: stats.operations,
        usage,
        settled: usage,
        latencies: stats.latencies.percentiles(),
        updates: mixed.then(|| stats.updates.percentiles()),
        ..WorkloadResult::default()
    })
}

/// Performs reads and verifies every result.
struct VerifyingReader<'a> {
    store: &'a dyn Store,
    values: &'a Values,
    keys: u64,
    scratch: Vec<u8>,
    /// Number of scans that reached the end of the store early.
    short: u64,
}

impl<'a> VerifyingReader<'a> {
    fn new(store: &'a dyn Store, values: &'a Values, keys: u64) -> VerifyingReader<'a> {
        VerifyingReader { store, values, keys, scratch: Vec::new(), short: 0 }
    }

    fn present(&mut self, n: u64) -> Result<()> {
        let mut verdict = Ok(());
        let found = self.store.get(&Key::of(n, Order::Random), &mut |value| {
            verdict = self.values.check(n, value, &mut self.scratch);
        })?;
        ensure!(found, "entry {n} is missing");
        verdict
    }

    fn absent(&mut self, n: u64) -> Result<()> {
        ensure!(!self.store.get(&Key::absent(n), &mut |_| ())?, "a key that was never written has a value");
        Ok(())
    }

    fn update(&mut self, n: u64, generation: u64) -> Result<()> {
        self.values.fill(n, generation, &mut self.scratch);
        self.store.put(&Key::of(n, Order::Random), &self.scratch)
    }

    /// Scans from entry `n` and verifies each result: a value holds its entry number, which determines its
    /// key.
    fn scan(&mut self, n: u64) -> Result<()> {
        let (mut count, mut wrong) = (0, None);
        self.store.scan(&Key::of(n, Order::Random), SCAN, &mut |key, value| {
            count += 1;
            let number = value.get(..8).and_then(|b| b.try_into().ok()).map_or(u64::MAX, u64::from_le_bytes);
            let right = number < self.keys
                && value.len() == self.values.bytes()
                && Key::of(number, Order::Random).text == key;
            if !right {
                wrong = Some(number);
            }
        })?;
        if let Some(number) = wrong {
            bail!("a scan returned an invalid entry {number}");
        }
        // Only a scan that starts near the end of the key order may be short.
        self.short += u64::from(count < SCAN);
        ensure!(count > 0 && self.short < 10 + self.keys / 1000, "a scan returned only {count} entries");
        Ok(())
    }
}
