//! One workload, and its measurement on a cluster.

use crate::cluster::BenchCluster;
use crate::load::{LoadResult, RunningLoad, generator};
use crate::native_load::{KeyValueTable, NativeLoad};
use crate::system::{cpu_time, thread_cpu_times};
use anyhow::Result;
use std::collections::BTreeMap;
use std::path::Path;
use xtask::process::sleep;

/// The load generator of a workload, and its table.
#[derive(Clone, Copy)]
pub(super) enum Load {
    /// `dunlin bench` on a table with this conflict mode.
    Text(&'static str),
    /// Prepared statements of a token-aware driver, on a table with this conflict mode.
    Native(&'static str),
    /// Prepared increments of different counters.
    Counters,
    /// Prepared statements with values of 1 MB.
    LargeValues,
    /// Scans of the table that [`fill_scanned_table`] has created. The operation is their selector.
    Scan,
}

/// Requests of one kind at a fixed concurrency.
pub(super) struct Workload {
    pub operation: &'static str,
    load: Load,
    clients: u32,
    /// Further options of the load generator.
    options: String,
    /// Requests per second, if the driver sends them regardless of the responses.
    rate: Option<u32>,
}

/// The result of one run of a workload.
pub(super) struct Sample {
    /// Requests per second.
    pub rate: f64,
    /// CPU time of all nodes per request, in microseconds.
    pub cpu: f64,
    /// Share of that time, in percent, that the busiest thread took.
    pub busiest: f64,
    pub p99_ms: f64,
}

impl Workload {
    pub(super) fn new(operation: &'static str, clients: u32, load: Load, options: &str) -> Workload {
        Workload { operation, load, clients, options: options.to_owned(), rate: None }
    }

    /// Makes a workload of prepared statements an open loop.
    pub(super) fn at_rate(self, rate: u32) -> Workload {
        Workload {
            options: format!("{} --rate {rate}", self.options).trim_start().to_owned(),
            rate: Some(rate),
            ..self
        }
    }

    pub(super) fn protocol(&self) -> &'static str {
        if matches!(self.load, Load::Text(_)) { "text" } else { "native" }
    }

    pub(super) fn name(&self) -> String {
        let Workload { operation, clients, options, .. } = self;
        let table = match self.load {
            Load::Text(conflicts) | Load::Native(conflicts) => conflicts,
            Load::Counters => "counters",
            Load::LargeValues => "1 MB",
            Load::Scan => return format!("`SELECT {operation}` {options}"),
        };
        let plural = if *clients == 1 { "" } else { "s" };
        let name = format!("{operation}, {}, {table}, {clients} client{plural} {options}", self.protocol());
        name.trim_end().to_owned()
    }

    /// Runs the workload once. Creating, filling and dropping its table do not count. The build in `load_bin`
    /// generates the load of the text protocol.
    pub(super) fn measure(&self, cluster: &BenchCluster, load_bin: &Path, seconds: u32) -> Result<Sample> {
        let Workload { operation, clients, .. } = *self;
        let options = format!("--clients {clients} --seconds {seconds} {}", self.options);
        let on_table = |table: KeyValueTable| {
            let measured =
                cpu_usage(cluster, || LoadResult::measure(&mut table.command(operation, &options)))?;
            table.remove().map(|()| measured)
        };

        let (result, usage) = match self.load {
            Load::Text(conflicts) => {
                // To create a table, the generator would read system tables that the base build may not have.
                cluster.create_kv_table("dunlin.text_load", conflicts)?;
                let options =
                    format!("--mix {operation} {options} --table dunlin.text_load --keep --keys 20000");
                let hosts = cluster.hosts(cluster.pids().len());

                let load = RunningLoad::start(&mut generator(load_bin, &hosts, &options))?;
                let ((), usage) = cpu_usage(cluster, || {
                    sleep(seconds.into());
                    Ok(())
                })?;
                let result = load.finish()?;

                cluster.execute("DROP TABLE dunlin.text_load;")?;
                (result, usage)
            }
            Load::Native(conflicts) => on_table(KeyValueTable::create(cluster.ip(1), conflicts)?)?,
            Load::Counters => on_table(KeyValueTable::create_counters(cluster.ip(1))?)?,
            Load::LargeValues => on_table(KeyValueTable::create_large(cluster.ip(1), clients)?)?,
            Load::Scan => {
                let load = NativeLoad::new(cluster.ip(1))?;
                cpu_usage(cluster, || load.run(&options, &format!("SELECT {operation} FROM dunlin.t")))?
            }
        };

        let p99_ms = match self.load {
            Load::Text(_) => result.latency_ms(if operation == "get" { "reads" } else { "writes" }, "p99")?,
            _ => result.field("p99_ms")?,
        };
        // The driver does not report the first second of an open loop.
        let requests = result.requests() + f64::from(self.rate.unwrap_or(0));
        Ok(Sample {
            rate: result.rate,
            cpu: usage.total / requests,
            p99_ms,
            busiest: 100.0 * usage.busiest_thread / usage.total,
        })
    }
}

/// Creates and fills the table of [`Load::Scan`], with statements that every build has.
pub(super) fn fill_scanned_table(cluster: &BenchCluster, rows: u64) -> Result<()> {
    let load = NativeLoad::new(cluster.ip(1))?;
    load.run("", "CREATE TABLE dunlin.t (k bigint PRIMARY KEY, v blob) WITH conflicts = 'last_write_wins'")?;
    load.run(
        &format!("--batch 10 --clients 32 --values {rows}"),
        "INSERT INTO dunlin.t (k, v) VALUES (?, ?)",
    )?;

    // The repair makes sure that a scan at ONE finds every row.
    for subcommand in ["repair", "flush", "compact"] {
        cluster.nodetool_on_all(subcommand)?;
    }
    Ok(())
}

/// CPU time of a cluster's nodes, in microseconds.
struct CpuUsage {
    total: f64,
    busiest_thread: f64,
}

/// Runs `action`, and returns its result and the CPU time that the nodes used meanwhile.
fn cpu_usage<T>(cluster: &BenchCluster, action: impl FnOnce() -> Result<T>) -> Result<(T, CpuUsage)> {
    let by_thread = || -> Result<_> {
        let mut times = BTreeMap::new();
        for pid in cluster.pids() {
            times.extend(thread_cpu_times(pid)?);
        }
        Ok(times)
    };

    let before = by_thread()?;
    let (result, total) = cpu_time(&cluster.pids(), action)?;
    let used = by_thread()?.into_iter().map(|(thread, micros)| micros - before.get(&thread).unwrap_or(&0.0));
    Ok((result, CpuUsage { total, busiest_thread: used.fold(0.0, f64::max) }))
}
