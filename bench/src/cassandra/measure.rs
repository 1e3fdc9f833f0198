//! Fills, warms up and measures the clusters of one stage.

use super::method::{BenchStage, MAIN, PACED};
use super::results::{DatabaseResults, SavedRun, WorkloadResults};
use super::tables;
use super::workloads::{BenchWorkload, CLIENTS};
use crate::cluster::BenchCluster;
use crate::database::BenchDatabase;
use crate::load::LoadResult;
use crate::native_load::NativeLoad;
use crate::system;
use anyhow::Result;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;
use xtask::cassandra::{CassandraCluster, CassandraSettings};

/// Share of the CPU time below which the JIT compilers count as finished.
const COMPILER_SHARE_MAX: f64 = 0.03;
/// Share of the CPU time above which the JIT compilers are left room, by a load of [`WARM_UP_CLIENTS`] at most.
const COMPILER_SHARE_BUSY: f64 = 0.1;
const WARM_UP_CLIENTS: u32 = 12;
/// Minimum warm-up of one node and of three, in seconds: the compilers also pause before they have finished.
const WARM_UP_MIN: [f64; 2] = [240.0, 420.0];

/// Measures each database that has not completed a stage yet, on a new cluster below `work`.
pub(super) fn run_stage(
    saved: &mut SavedRun,
    stage: BenchStage,
    workloads: &[BenchWorkload],
    bin: &Path,
    work: &Path,
) -> Result<()> {
    // Cassandra comes first, so that its long warm-up does not separate the two measurements.
    for is_cassandra in [true, false] {
        if (is_cassandra && saved.method.dunlin_only) || saved.results(stage, is_cassandra).is_complete {
            continue;
        }
        eprintln!("measuring {} {}", if is_cassandra { "Cassandra" } else { "Dunlin" }, stage.label());
        let started = Instant::now();
        let database = if is_cassandra {
            let settings = CassandraSettings {
                heap_gib: saved.method.heap_gib(stage),
                is_durable: stage.is_durable(),
                ..CassandraSettings::default()
            };
            BenchDatabase::Cassandra(CassandraCluster::start_with(work, stage.nodes(), settings)?)
        } else {
            BenchDatabase::Dunlin(BenchCluster::start(bin, work, stage.nodes())?)
        };
        let mut first = DatabaseResults::default();
        first.start_s[0].push(started.elapsed().as_secs_f64());
        first.memory_mib[0].push(database.resident_mib()?);
        saved.update(stage, is_cassandra, |results| *results = first)?;
        let target = NativeLoad::new(database.ip(1))?;
        DatabaseRun { saved: &mut *saved, stage, database, target }.complete(workloads)?;
    }
    Ok(())
}

/// Returns the rate at which latencies are compared: a third of a closed loop's, rounded down to two digits.
fn equal_rate(closed_loop: f64) -> f64 {
    let rate = (closed_loop / 3.0).max(1.0);
    let step = 10_f64.powf((rate.log10().floor() - 1.0).max(0.0)).round();
    (rate / step).floor() * step
}

/// The state of the measurement of one cluster.
struct DatabaseRun<'a> {
    saved: &'a mut SavedRun,
    stage: BenchStage,
    database: BenchDatabase,
    target: NativeLoad,
}

impl DatabaseRun<'_> {
    /// Takes all measurements, and removes the cluster.
    fn complete(mut self, workloads: &[BenchWorkload]) -> Result<()> {
        self.database.prioritise_compilers()?;
        // Without durable writes, Dunlin syncs its commit log in the background, but Cassandra writes none.
        let durable_writes = self.stage.is_durable() || self.database.is_cassandra();
        tables::create_keyspace(&self.target, self.stage.nodes(), durable_writes)?;
        let (main, others): (Vec<&BenchWorkload>, Vec<&BenchWorkload>) =
            workloads.iter().partition(|workload| MAIN.contains(&workload.name));
        // Cold reads come last, because they evict the other tables too.
        let (cold, cached): (Vec<&BenchWorkload>, Vec<&BenchWorkload>) =
            others.into_iter().partition(|workload| workload.is_cold);
        let mut created = BTreeSet::new();
        for phase in [main, cached, cold].iter().filter(|phase| !phase.is_empty()) {
            tables::create(&self.target, phase.iter().map(|workload| &workload.table), &mut created)?;
            self.measure_phase(phase)?;
        }
        let resident_mib = self.database.resident_mib()?;
        self.record(|results| results.memory_mib[1].push(resident_mib))?;
        let restart_s = self.database.restart()?;
        self.record(|results| {
            results.start_s[1].push(restart_s);
            results.is_complete = true;
        })?;
        self.database.remove()
    }

    fn measure_phase(&mut self, workloads: &[&BenchWorkload]) -> Result<()> {
        if workloads.iter().any(|workload| workload.is_cold) {
            self.database.flush()?;
        }
        self.warm_up(workloads)?;
        let runs = self.saved.method.runs;
        for round in 1..=runs {
            eprintln!("round {round} of {runs}");
            workloads.iter().try_for_each(|workload| self.measure(workload))?;
        }
        for _ in 0..runs {
            let mut paced = workloads.iter().filter(|workload| PACED.contains(&workload.name));
            paced.try_for_each(|workload| self.measure_paced(workload))?;
        }
        Ok(())
    }

    fn record(&mut self, change: impl FnOnce(&mut DatabaseResults)) -> Result<()> {
        self.saved.update(self.stage, self.database.is_cassandra(), change)
    }

    fn record_workload(&mut self, name: &str, change: impl FnOnce(&mut WorkloadResults)) -> Result<()> {
        self.record(|results| change(results.workloads.entry(name.to_owned()).or_default()))
    }

    fn load(&self, workload: &BenchWorkload, clients: u32, seconds: u32, pace: &str) -> Result<LoadResult> {
        // Cassandra's conditional statements time out under contention.
        let errors = if self.database.is_cassandra() { "--ignore-errors" } else { "" };
        let options = format!("{} --clients {clients} --seconds {seconds} {pace} {errors}", workload.options);
        let run = || self.target.run(&options, &workload.statement);
        if workload.is_cold { self.database.without_page_cache(run) } else { run() }
    }

    /// Runs each workload once, and on Cassandra again until its code is compiled for the full load.
    fn warm_up(&mut self, workloads: &[&BenchWorkload]) -> Result<()> {
        let (seconds, limit) = (self.saved.method.seconds.min(4), f64::from(self.saved.method.warm_up));
        let min = WARM_UP_MIN[usize::from(self.stage.nodes() > 1)];
        let earlier = self.saved.results(self.stage, true).warm_up_s;
        let (started, mut clients) = (Instant::now(), WARM_UP_CLIENTS);
        loop {
            let ((), share) = self.database.compiler_share(|| {
                for workload in workloads {
                    self.load(workload, workload.clients.min(clients), seconds, "")?;
                }
                Ok(())
            })?;
            if !self.database.is_cassandra() {
                return Ok(());
            }
            let elapsed = started.elapsed().as_secs_f64();
            self.record(|results| results.warm_up_s = earlier + elapsed)?;
            eprintln!("warm-up, {elapsed:.0} s: compilers take {:.1} % of the CPU time", 100.0 * share);
            if elapsed >= limit
                || (earlier + elapsed >= min && clients == CLIENTS && share < COMPILER_SHARE_MAX)
            {
                return Ok(());
            }
            clients = if share < COMPILER_SHARE_BUSY { CLIENTS } else { WARM_UP_CLIENTS };
        }
    }

    /// Measures a workload in a closed loop.
    fn measure(&mut self, workload: &BenchWorkload) -> Result<()> {
        self.database.wait_until_idle()?;
        if workload.statement.starts_with("SELECT") && !workload.is_cold {
            self.database.load_page_cache(&workload.table.name);
        }
        let (pids, seconds) = (self.database.pids(), self.saved.method.seconds);
        let read_before = system::read_bytes(&pids)?;
        let ((output, micros), compiler_share) = self.database.compiler_share(|| {
            system::cpu_time(&pids, || self.load(workload, workload.clients, seconds, ""))
        })?;
        let read_kib = (system::read_bytes(&pids)? - read_before) / 1024.0;
        let (rate, p99_ms, requests) = (output.rate, output.field("p99_ms")?, output.field("operations")?);
        eprintln!("{}: {rate:.0}/s, p99 {p99_ms:.1} ms, {:.0} µs of CPU", workload.name, micros / requests);
        let errors = output.field("errors")?;
        let recall = match &workload.recall {
            Some(options) => Some(self.target.run(options, &workload.statement)?.field("recall")?),
            None => None,
        };
        self.record_workload(workload.name, |results| {
            results.rate.push(rate);
            results.p99_ms.push(p99_ms);
            results.cpu_us.push(micros / requests);
            results.compiler_share.push(compiler_share);
            results.disk_kib.0.extend(workload.is_cold.then_some(read_kib / requests));
            results.recall.0.extend(recall);
            results.errors += errors;
        })
    }

    /// Measures a workload in an open loop, at a rate that follows from the database that ran first.
    fn measure_paced(&mut self, workload: &BenchWorkload) -> Result<()> {
        let first = self.saved.results(self.stage, !self.saved.method.dunlin_only);
        let scheduled = equal_rate(first.workload(workload.name).rate.median());
        self.database.wait_until_idle()?;
        let pace = format!("--rate {scheduled}");
        let output = self.load(workload, workload.clients, 2 * self.saved.method.seconds, &pace)?;
        let (p50_ms, p99_ms, errors) =
            (output.field("p50_ms")?, output.field("p99_ms")?, output.field("errors")?);
        eprintln!("{} at {scheduled}/s: {:.0}/s, p99 {p99_ms:.1} ms", workload.name, output.rate);
        self.record_workload(workload.name, |results| {
            results.paced.scheduled = scheduled;
            results.paced.rate.push(output.rate);
            results.paced.p50_ms.push(p50_ms);
            results.paced.p99_ms.push(p99_ms);
            results.errors += errors;
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_rate_is_a_round_third() {
        assert_eq!(
            [0.5, 20.0, 2166.0, 6560.0, 43_351.0].map(equal_rate),
            [1.0, 6.0, 720.0, 2100.0, 14_000.0]
        );
    }
}
