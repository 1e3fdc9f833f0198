//! Dunlin beside Apache Cassandra. `design/testing/benchmarks.md` describes the method.

mod figures;
mod measure;
mod method;
mod output;
mod pages;
mod results;
mod summary;
mod tables;
mod workloads;

pub(crate) use pages::published_summary;

use crate::cluster::BenchCluster;
use crate::load::unix_ms;
use crate::native_load::NativeLoad;
use anyhow::{Result, ensure};
use figures::StageFigures;
use method::BenchMethod;
use results::SavedRun;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use xtask::build;
use xtask::cassandra;
use xtask::process::{RunCommand, absolute, command, root};

/// Measure Dunlin beside a warmed-up Cassandra, and update the README, docs/reference/benchmarks.md and their charts
///
/// In each stage, each database in turn runs a cluster, and gets the same prepared statements from the same driver.
/// Every measurement is saved at once, in a new file in the target directory. Needs Java 17 and Maven, which
/// downloads Cassandra. The data is in the temporary directory: set TMPDIR to a directory on a disk.
#[derive(clap::Args)]
pub struct CassandraBench {
    #[command(flatten)]
    method: BenchMethod,
    /// Continue the run that is saved in FILE, with the cluster at which it stopped
    #[arg(long, value_name = "FILE", value_parser = absolute, conflicts_with = "BenchMethod")]
    resume: Option<PathBuf>,
    /// Measure nothing, and show the run that is saved in FILE, even if it is incomplete
    #[arg(long, value_name = "FILE", value_parser = absolute, conflicts_with_all = ["BenchMethod", "resume"])]
    render: Option<PathBuf>,
    /// Directory with the binaries [default: a release build]
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    bin: Option<PathBuf>,
    /// The commit from which the binaries were built
    #[arg(long, default_value = "HEAD")]
    commit: String,
    /// Directory whose README.md and docs/ are updated [default: the repository, unless workloads are named or a
    /// stage or Cassandra is left out]
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    pages: Option<PathBuf>,
}

impl CassandraBench {
    /// Runs the benchmark. Returns the directory whose `docs` it has updated, if any.
    pub(crate) fn run(&self, work: &Path) -> Result<Option<PathBuf>> {
        let mut run = match self.resume.as_ref().or(self.render.as_ref()) {
            Some(file) => SavedRun::load(file)?,
            None => {
                fs::create_dir_all(build::target_dir())?;
                let file =
                    build::target_dir().join(format!("bench-cassandra-{:.0}.json", unix_ms() / 1000.0));
                SavedRun::new(file, self.short_commit()?, self.method.clone())
            }
        };
        let directory = self.pages.clone().or_else(|| run.method.covers_readme().then(|| root().to_owned()));
        let files = |run: &SavedRun| directory.as_ref().map(|path| pages::render(path, run)).transpose();
        if self.render.is_none() {
            // Fail now rather than after the measurements.
            files(&run)?;
            self.measure(&mut run, work)?;
        }
        print!("{}", output::markdown(&run, &StageFigures::of_run(&run)?, "")?);
        for (path, text) in files(&run)?.unwrap_or_default() {
            fs::write(path, text)?;
        }
        Ok(directory)
    }

    fn short_commit(&self) -> Result<String> {
        command("git", "rev-parse --short").arg(&self.commit).read()
    }

    /// Takes the measurements that `run` lacks. The failure of a stage does not stop the later ones.
    fn measure(&self, run: &mut SavedRun, work: &Path) -> Result<()> {
        let (commit, file) = (&run.commit, run.file.display().to_string());
        ensure!(
            self.short_commit()? == *commit,
            "{file} measures {commit}: pass that build with --bin and --commit"
        );
        ensure!(self.bin.is_some() || !run.method.profile_guided, "pass the profile-guided build with --bin");
        let stages = run.method.stages()?;
        if !run.method.dunlin_only {
            cassandra::install()?;
        }
        let bin = self.bin.clone().map_or_else(build::release, Ok)?;
        NativeLoad::build()?;
        eprintln!("saving the results in {file}");
        let mut is_complete = true;
        for (stage, workloads) in stages {
            if let Err(error) = measure::run_stage(run, stage, &workloads, &bin, work) {
                eprintln!("error: the stage {} failed: {error:#}", stage.label());
                is_complete = false;
            }
        }
        ensure!(is_complete, "a stage failed: continue with --resume {file}, or show the rest with --render");
        Ok(())
    }
}

/// Runs every workload briefly on small tables, before and after a flush, to train a profile-guided build.
pub(crate) fn train(cluster: &BenchCluster) -> Result<()> {
    let target = NativeLoad::new(cluster.ip(1))?;
    let all = workloads::all(40_000);
    tables::create_keyspace(&target, 3, true)?;
    tables::create(&target, all.iter().map(|workload| &workload.table), &mut BTreeSet::new())?;
    for source in ["memtables", "SSTables"] {
        for workload in &all {
            eprintln!("training with {source}: {}", workload.label);
            // Instrumented nodes are slow, so some requests may time out.
            let options =
                format!("{} --clients {} --seconds 1 --ignore-errors", workload.options, workload.clients);
            target.run(&options, &workload.statement)?;
        }
        cluster.nodetool_on_all("flush")?;
    }
    cluster.nodetool(1, "compact").read().map(drop)
}
