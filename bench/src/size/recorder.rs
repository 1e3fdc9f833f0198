//! The measurement of a phase: its time, the CPU time and memory of its processes, and the load beside it.

use super::client::{LoadTotals, run_load};
use super::report::{COLUMNS, row};
use super::rows::ExpectedRows;
use crate::cgroup::MemoryGroup;
use crate::system::{anonymous_mib, cpu_seconds};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use xtask::process::{sleep, timed};

/// One gibibyte, in bytes.
pub(super) const GIB: f64 = 1_073_741_824.0;
/// Memory limit of a node.
const NODE_MEMORY_BYTES: u64 = 2 << 30;
/// Highest number of a node.
const NODES_MAX: usize = 4;
/// Time between two samples. A shorter peak may be missed, and so may this much CPU time of a process that exits.
const SAMPLE_SECONDS: f64 = 0.1;

/// The control groups of a run, and the results of its phases.
pub(super) struct PhaseRecorder {
    /// The group of each node, from node 1 on.
    pub nodes: Vec<MemoryGroup>,
    /// The group of the commands that load, back up and restore. It has no limit.
    pub commands: MemoryGroup,
    work: PathBuf,
    free_bytes_at_start: f64,
    /// Requests per second of the load.
    rate: f64,
    phases: Mutex<Vec<Value>>,
}

/// The samples of some control groups. The peaks are those of a single process or group.
#[derive(Default)]
struct GroupUsage {
    /// CPU seconds of each process when it was last seen.
    cpu: BTreeMap<u32, f64>,
    anonymous_mib: f64,
    total_mib: f64,
}

#[derive(Default)]
struct PhaseUsage {
    nodes: GroupUsage,
    commands: GroupUsage,
    disk_bytes: f64,
}

impl GroupUsage {
    fn sample(&mut self, group: &MemoryGroup) -> Result<()> {
        self.total_mib = self.total_mib.max(group.used_mib()?);
        for pid in group.pids()? {
            // The process may just have exited.
            if let (Ok(seconds), Ok(mib)) = (cpu_seconds(pid), anonymous_mib(pid)) {
                self.cpu.insert(pid, seconds);
                self.anonymous_mib = self.anonymous_mib.max(mib);
            }
        }
        Ok(())
    }

    fn cpu_total(&self) -> f64 {
        self.cpu.values().sum()
    }
}

impl PhaseRecorder {
    /// Creates the control groups. They must outlive their processes.
    pub(super) fn new(work: &Path, rate: f64) -> Result<PhaseRecorder> {
        let limited = |node: usize| MemoryGroup::create(&format!("n{node}"), Some(NODE_MEMORY_BYTES));
        Ok(PhaseRecorder {
            nodes: (1..=NODES_MAX).map(limited).collect::<Result<_>>()?,
            commands: MemoryGroup::create("commands", None)?,
            work: work.to_owned(),
            free_bytes_at_start: disk_space(work)?.0,
            rate,
            phases: Mutex::default(),
        })
    }

    /// Returns the phases that were completed, each with its name and the figures of [`COLUMNS`].
    pub(super) fn phases(&self) -> Vec<Value> {
        self.phases.lock().expect("no phase panics").clone()
    }

    /// Runs and records a phase, beside a load on `rows` through `hosts`, if there are any.
    pub(super) fn measure(
        &self,
        name: &str,
        rows: &ExpectedRows,
        hosts: &[String],
        action: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        eprintln!("{name}");
        let (stop, mut usage) = (AtomicBool::new(false), PhaseUsage::default());
        self.sample(&mut usage)?;
        let (node_cpu, command_cpu) = (usage.nodes.cpu_total(), usage.commands.cpu_total());
        let (seconds, sampled, load) = std::thread::scope(|scope| {
            let sampler = scope.spawn(|| self.sample_until(&mut usage, &stop));
            let load = scope.spawn(|| match hosts {
                [] => Ok(LoadTotals::default()),
                _ => run_load(rows, hosts, self.rate, &stop),
            });
            let seconds = timed(action);
            stop.store(true, Ordering::Relaxed);
            (
                seconds,
                sampler.join().expect("sampling does not panic"),
                load.join().expect("no client panics"),
            )
        });
        // This would be the cause of any other error.
        for (node, group) in (1..).zip(&self.nodes) {
            ensure!(group.oom_kills()? == 0, "{name}: n{node} was killed for lack of memory");
        }
        let LoadTotals { latencies_ms, failures } = load.with_context(|| format!("{name}: the load"))?;
        let seconds = sampled.and(seconds).with_context(|| name.to_owned())?;
        if let Some(first) = failures.first() {
            ensure!(failures.len() < latencies_ms.0.len(), "{name}: every request failed: {first}");
            eprintln!("{} requests failed, such as: {first}", failures.len());
        }
        let figures: [f64; COLUMNS.len()] = [
            seconds,
            usage.nodes.cpu_total() - node_cpu,
            usage.commands.cpu_total() - command_cpu,
            usage.nodes.anonymous_mib,
            usage.nodes.total_mib,
            usage.commands.anonymous_mib,
            usage.disk_bytes / GIB,
            latencies_ms.0.len() as f64,
            failures.len() as f64,
            latencies_ms.percentile(99),
            latencies_ms.max(),
        ];
        let mut phase = json!({"name": name});
        for ((column, _), figure) in COLUMNS.into_iter().zip(figures) {
            // The latencies of no requests are NaN, which becomes null.
            phase[column] = Value::from(figure);
        }
        eprintln!("{}", row(&phase));
        self.phases.lock().expect("no phase panics").push(phase);
        Ok(())
    }

    fn sample_until(&self, usage: &mut PhaseUsage, stop: &AtomicBool) -> Result<()> {
        while !stop.load(Ordering::Relaxed) {
            sleep(SAMPLE_SECONDS);
            self.sample(usage)?;
        }
        Ok(())
    }

    fn sample(&self, usage: &mut PhaseUsage) -> Result<()> {
        usage.disk_bytes = usage.disk_bytes.max(self.free_bytes_at_start - disk_space(&self.work)?.0);
        usage.commands.sample(&self.commands)?;
        self.nodes.iter().try_for_each(|group| usage.nodes.sample(group))
    }
}

/// Returns the free and the total bytes of a file system, as nodes count them.
pub(super) fn disk_space(path: &Path) -> Result<(f64, f64)> {
    let space = rustix::fs::statvfs(path)?;
    Ok(((space.f_bavail * space.f_frsize) as f64, (space.f_blocks * space.f_frsize) as f64))
}
