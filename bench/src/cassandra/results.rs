//! The measurements of the comparison, and the file in which they are saved as they come.

use super::method::{BenchMethod, BenchStage};
use crate::stats::Measurements;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The measurements of one workload in an open loop.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct PacedResults {
    /// Requests per second that were scheduled.
    pub scheduled: f64,
    /// Requests per second that succeeded.
    pub rate: Measurements,
    pub p50_ms: Measurements,
    pub p99_ms: Measurements,
}

/// The measurements of one workload on one database.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct WorkloadResults {
    pub rate: Measurements,
    pub p99_ms: Measurements,
    /// CPU time of all nodes per request.
    pub cpu_us: Measurements,
    /// Share of that time that went to JIT compilers.
    pub compiler_share: Measurements,
    /// Data that all nodes read from the disk per request, if it is kept out of the page cache.
    pub disk_kib: Measurements,
    /// Share of the nearest vectors that a search returns.
    pub recall: Measurements,
    /// Number of failed requests in all rounds.
    pub errors: f64,
    pub paced: PacedResults,
}

/// The measurements of one database in one stage.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct DatabaseResults {
    /// By the name of the workload.
    pub workloads: BTreeMap<String, WorkloadResults>,
    /// Seconds until a new cluster serves, and until a restarted node does.
    pub start_s: [Measurements; 2],
    /// Resident memory of a node, before and after the workloads.
    pub memory_mib: [Measurements; 2],
    /// Total duration of the warm-ups.
    pub warm_up_s: f64,
    /// Whether all measurements have been taken.
    pub is_complete: bool,
}

impl DatabaseResults {
    /// Returns the measurements of a workload, which are empty if it has not run.
    pub(super) fn workload(&self, name: &str) -> WorkloadResults {
        self.workloads.get(name).cloned().unwrap_or_default()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct StageResults {
    dunlin: DatabaseResults,
    cassandra: DatabaseResults,
}

/// A run of the comparison, with all that is needed to continue it or to write its pages.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedRun {
    #[serde(skip)]
    pub file: PathBuf,
    pub machine: String,
    /// The commit from which Dunlin was built, so that a run is resumed with the same build.
    pub commit: String,
    pub cassandra_version: String,
    pub method: BenchMethod,
    stages: BTreeMap<BenchStage, StageResults>,
}

impl SavedRun {
    /// Returns a run on this machine that has no measurements yet.
    pub(super) fn new(file: PathBuf, commit: String, method: BenchMethod) -> SavedRun {
        let (machine, cassandra_version) = (crate::system::machine(), xtask::cassandra::VERSION.to_owned());
        SavedRun { file, machine, commit, cassandra_version, method, stages: BTreeMap::new() }
    }

    pub(super) fn load(file: &Path) -> Result<SavedRun> {
        let context = || format!("cannot read the results in {}", file.display());
        let text = fs::read_to_string(file).with_context(context)?;
        let run: SavedRun = serde_json::from_str(&text).with_context(context)?;
        Ok(SavedRun { file: file.to_owned(), ..run })
    }

    pub(super) fn to_json(&self) -> Result<String> {
        Ok(serde_json::to_string(self)? + "\n")
    }

    /// Returns the measurements of a database, which are empty if it has not run.
    pub(super) fn results(&self, stage: BenchStage, is_cassandra: bool) -> DatabaseResults {
        let both = self.stages.get(&stage);
        both.map(|both| if is_cassandra { &both.cassandra } else { &both.dunlin })
            .cloned()
            .unwrap_or_default()
    }

    /// Changes the measurements of a database, and replaces the file atomically.
    pub(super) fn update(
        &mut self,
        stage: BenchStage,
        is_cassandra: bool,
        change: impl FnOnce(&mut DatabaseResults),
    ) -> Result<()> {
        let both = self.stages.entry(stage).or_default();
        change(if is_cassandra { &mut both.cassandra } else { &mut both.dunlin });
        let partial = self.file.with_extension("partial");
        fs::write(&partial, self.to_json()?)
            .with_context(|| format!("cannot write {}", partial.display()))?;
        Ok(fs::rename(partial, &self.file)?)
    }
}
