//! Fills, warms up and measures one cluster.

use super::database::BenchDatabase;
use super::tables;
use super::workloads::BenchWorkload;
use crate::bench::stats::Measurements;
use crate::bench::system;
use crate::load::LoadResult;
use crate::native_load::NativeLoad;
use anyhow::Result;
use std::collections::BTreeMap;
use std::time::Instant;

/// Share of the CPU time below which the JIT compilers count as finished.
pub(super) const COMPILER_SHARE_MAX: f64 = 0.03;
/// Minimum duration of Cassandra's warm-up, in seconds: the compilers also pause before they have finished.
const WARM_UP_MIN: f64 = 420.0;
/// Maximum number of requests in flight during the warm-up, which leaves time for the compilers.
const WARM_UP_CLIENTS: u32 = 12;

/// The options that determine how a cluster is measured.
#[derive(clap::Args)]
pub(super) struct BenchMethod {
    /// Number of rows in the large tables; the other tables are in proportion
    #[arg(long, default_value_t = 2_000_000, value_parser = clap::value_parser!(u64).range(2000..))]
    pub rows: u64,
    /// Number of nodes, each with a replica of every row
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=3))]
    pub nodes: u8,
    /// Number of rounds; medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub runs: u32,
    /// Duration of each measurement
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    pub seconds: u32,
    /// Let both databases fsync before each acknowledgement, as Dunlin does by default
    #[arg(long)]
    pub durable: bool,
    /// Size of the heap of each Cassandra node, in GiB
    #[arg(long, default_value_t = 4)]
    pub heap: u32,
    /// Maximum duration of Cassandra's warm-up, in seconds
    #[arg(long, default_value_t = 1800.0)]
    pub warm_up: f64,
}

/// The measurements of one workload on one database.
#[derive(Default)]
pub(super) struct WorkloadResults {
    pub rate: Measurements,
    pub p99_ms: Measurements,
    /// CPU time of all nodes per request.
    pub cpu_us: Measurements,
    /// Data that all nodes read from the disk per request.
    pub disk_kib: Measurements,
    /// Share of the nearest vectors that a search returns.
    pub recall: Measurements,
    /// Number of failed requests in all rounds.
    pub errors: f64,
}

/// The measurements of one database.
#[derive(Default)]
pub(super) struct DatabaseResults {
    /// By the name of the workload.
    pub workloads: BTreeMap<&'static str, WorkloadResults>,
    /// Seconds until a new cluster serves, and until a restarted node does.
    pub start_s: [f64; 2],
    /// Resident memory of a node, before and after the workloads.
    pub memory_mib: [f64; 2],
    pub warm_up_s: f64,
    /// The largest share of the CPU time that JIT compilers had at the end of a warm-up.
    pub compiler_share: f64,
}

/// The state of the measurement of one cluster.
struct DatabaseRun<'a> {
    method: &'a BenchMethod,
    database: BenchDatabase,
    target: NativeLoad,
    results: DatabaseResults,
}

impl BenchMethod {
    /// Starts a cluster, measures it, and removes it.
    pub(super) fn measure(
        &self,
        workloads: &[BenchWorkload],
        start: impl FnOnce() -> Result<BenchDatabase>,
    ) -> Result<DatabaseResults> {
        let started = Instant::now();
        let database = start()?;
        let (start_s, empty_mib) = (started.elapsed().as_secs_f64(), database.resident_mib()?);
        database.prioritise_compilers()?;
        let target = NativeLoad::new(database.host())?;
        // Without durable writes, Dunlin syncs its commit log in the background, but Cassandra writes none.
        tables::create_keyspace(&target, database.nodes(), self.durable || database.is_cassandra())?;
        let mut run = DatabaseRun { method: self, database, target, results: DatabaseResults::default() };
        // Cold reads come last, because they evict the other tables too.
        let (cold, cached): (Vec<_>, Vec<_>) = workloads.iter().partition(|workload| workload.is_cold);
        for phase in [cached, cold].iter().filter(|phase| !phase.is_empty()) {
            tables::create(&run.target, phase.iter().map(|workload| &workload.table))?;
            if phase.iter().any(|workload| workload.is_cold) {
                run.database.flush()?;
            }
            run.warm_up(phase)?;
            for round in 1..=self.runs {
                eprintln!("round {round} of {}", self.runs);
                phase.iter().try_for_each(|workload| run.measure(workload))?;
            }
        }
        run.results.memory_mib = [empty_mib, run.database.resident_mib()?];
        run.results.start_s = [start_s, run.database.restart()?];
        run.database.remove()?;
        Ok(run.results)
    }
}

impl DatabaseRun<'_> {
    fn load(&self, workload: &BenchWorkload, clients: u32, seconds: u32) -> Result<LoadResult> {
        // Cassandra's conditional statements time out under contention.
        let errors = if self.database.is_cassandra() { "--ignore-errors" } else { "" };
        let options = format!("{} --clients {clients} --seconds {seconds} {errors}", workload.options);
        let run = || self.target.run(&options, &workload.statement);
        if workload.is_cold { self.database.without_page_cache(run) } else { run() }
    }

    /// Runs each workload once, and on Cassandra again until its code is compiled.
    fn warm_up(&mut self, workloads: &[&BenchWorkload]) -> Result<()> {
        loop {
            let (started, seconds) = (Instant::now(), self.method.seconds.min(4));
            let share = self.database.compiler_share(|| {
                for workload in workloads {
                    self.load(workload, workload.clients.min(WARM_UP_CLIENTS), seconds)?;
                }
                Ok(())
            })?;
            if !self.database.is_cassandra() {
                return Ok(());
            }
            self.results.warm_up_s += started.elapsed().as_secs_f64();
            let elapsed = self.results.warm_up_s;
            eprintln!("warm-up, {elapsed:.0} s: compilers take {:.1} % of the CPU time", 100.0 * share);
            if elapsed >= self.method.warm_up || (elapsed >= WARM_UP_MIN && share < COMPILER_SHARE_MAX) {
                self.results.compiler_share = self.results.compiler_share.max(share);
                return Ok(());
            }
        }
    }

    fn measure(&mut self, workload: &BenchWorkload) -> Result<()> {
        self.database.wait_until_idle()?;
        if workload.statement.starts_with("SELECT") && !workload.is_cold {
            self.database.load_page_cache(&workload.table.name);
        }
        let pids = self.database.pids();
        let read_before = system::disk_bytes(&pids, "read_bytes")?;
        let (output, micros) =
            system::cpu_time(&pids, || self.load(workload, workload.clients, self.method.seconds))?;
        let (rate, p99_ms, requests) = (output.rate, output.field("p99_ms")?, output.field("operations")?);
        eprintln!("{}: {rate:.0}/s, p99 {p99_ms:.1} ms, {:.0} µs of CPU", workload.name, micros / requests);
        let results = self.results.workloads.entry(workload.name).or_default();
        results.rate.push(rate);
        results.p99_ms.push(p99_ms);
        results.cpu_us.push(micros / requests);
        results.disk_kib.push((system::disk_bytes(&pids, "read_bytes")? - read_before) / 1024.0 / requests);
        results.errors += output.field("errors")?;
        if let Some(options) = &workload.recall {
            results.recall.push(self.target.run(options, &workload.statement)?.field("recall")?);
        }
        Ok(())
    }
}
