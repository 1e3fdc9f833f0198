//! The child process: opens a store, runs one workload and prints the result.

mod fill;
mod read;
mod spec;
mod sync;
mod threads;

pub use spec::{Spec, WorkloadResult};

use crate::data::Values;
use crate::measure::{disk_space, peak_memory};
use crate::plan::WorkloadKind;
use crate::store;
use anyhow::{Context as _, Result};
use std::path::Path;

/// Runs one workload in the child process.
///
/// # Errors
///
/// Fails if the store or a measurement fails, or the store returns wrong data.
pub fn run(spec: &Spec) -> Result<WorkloadResult> {
    become_foreground();
    if let Some(cgroup) = &spec.cgroup {
        std::fs::write(cgroup.join("cgroup.procs"), std::process::id().to_string())
            .context("entering the control group")?;
        evict_from_page_cache(&spec.dir)?;
    }
    if spec.kind == WorkloadKind::Recovery {
        return sync::recovery(spec);
    }
    let store = store::open(spec.engine, &spec.dir, spec.settings)?;
    let values = Values::new(spec.value);
    let mut outcome = match spec.kind {
        WorkloadKind::FillSequential | WorkloadKind::FillRandom => fill::fill(&*store, &values, spec)?,
        WorkloadKind::Overwrite => fill::overwrite(&*store, &values, spec)?,
        WorkloadKind::Durable => sync::durable(&*store, &values, spec)?,
        WorkloadKind::Async => sync::asynchronous(&*store, &values, spec)?,
        WorkloadKind::Crash => sync::crash(&*store, &values, spec)?,
        WorkloadKind::Recovery
        | WorkloadKind::Read
        | WorkloadKind::Absent
        | WorkloadKind::Scan
        | WorkloadKind::YcsbA
        | WorkloadKind::YcsbB => read::timed(&*store, &values, spec)?,
    };
    if outcome.peak_memory == 0 {
        outcome.peak_memory = peak_memory()?;
    }
    if outcome.space == 0 {
        (outcome.space, outcome.log) = disk_space(&spec.dir, &|file| store.is_log(file))?;
    }
    store.close()?;
    Ok(outcome)
}

/// Moves the process to its own session with the highest scheduling weight, because Linux shares CPU between
/// sessions regardless of nice values. If that is not permitted, other processes affect the results, which
/// `ext_cpu` shows.
fn become_foreground() {
    let _ = rustix::process::setsid();
    let _ = std::fs::write("/proc/self/autogroup", "-19");
}

/// Evicts the files below `dir` from the page cache.
fn evict_from_page_cache(dir: &Path) -> Result<()> {
    let mut directories = vec![dir.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory)? {
            let path = entry?.path();
            if path.is_dir() {
                directories.push(path);
            } else {
                let file = std::fs::File::open(&path)?;
                file.sync_all()?;
                rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
            }
        }
    }
    Ok(())
}
