//! Dunlin beside Valkey and etcd. `design/testing/benchmarks.md` describes the method.

mod dunlin;
mod etcd;
mod measure;
mod pages;
mod results;
mod store;
mod valkey;

pub(crate) use pages::published_summary;

use crate::cluster::BenchCluster;
use crate::system;
use anyhow::{Context, Result, anyhow};
use results::{StoreResults, StoresRun};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use store::{SIZES, Store, ValueSize};
use xtask::build;
use xtask::process::{absolute, require};

const INSTALLATION: &str =
    "run `micromamba create -p DIR -c conda-forge valkey-server etcd`, and add DIR/bin to the PATH";
/// Duration of each workload in [`train`].
const TRAINING_DURATION: Duration = Duration::from_secs(3);

/// Compare puts and gets over HTTP with Valkey and etcd, for values of 100 bytes and of 1 MB
///
/// Each store in turn runs three new servers, and acknowledges a write when it is on two disks. Every response is
/// checked. Needs valkey-server and etcd on the PATH. The data is in the temporary directory: set TMPDIR to a directory
/// on a disk.
#[derive(clap::Args)]
pub struct StoresBench {
    /// Number of rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Duration of each measurement
    #[arg(long, default_value = "1", value_parser = parse_seconds)]
    seconds: Duration,
    /// Update README.md and docs/ in DIR
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    pages: Option<PathBuf>,
    /// Measure nothing, and write the pages again from the results in their docs/
    #[arg(long, requires = "pages", conflicts_with_all = ["rounds", "seconds"])]
    render: bool,
}

/// Runs the workloads on a cluster, for the training of a profile-guided build.
pub(crate) fn train(cluster: &BenchCluster) -> Result<()> {
    let mut unused = StoreResults::new(String::new());
    SIZES.into_iter().try_for_each(|size| {
        eprintln!("training: values of {} bytes over HTTP", size.bytes);
        measure::all_workloads(cluster, size, TRAINING_DURATION, &mut unused)
    })
}

fn parse_seconds(text: &str) -> Result<Duration> {
    Ok(Duration::try_from_secs_f64(text.parse()?)?)
}

impl StoresBench {
    /// Runs the benchmark. Returns the directory whose `docs` it has updated, if any.
    pub(crate) fn run(&self, work: &Path) -> Result<Option<PathBuf>> {
        let run = match &self.pages {
            Some(root) if self.render => pages::load(root)?.context("no results have been published")?,
            _ => self.measure(work)?,
        };
        print!("{}\n{}", pages::details(&run)?, pages::markdown(&run)?);
        for (path, text) in self.files(&run)? {
            fs::write(path, text)?;
        }
        Ok(self.pages.clone())
    }

    fn files(&self, run: &StoresRun) -> Result<Vec<(PathBuf, String)>> {
        self.pages.as_ref().map_or(Ok(Vec::new()), |root| pages::render(root, run).map(Vec::from))
    }

    fn measure(&self, work: &Path) -> Result<StoresRun> {
        require(&[("curl", "Debian package curl")])?;
        require(&[("valkey-server", "conda-forge"), ("etcd", "conda-forge")])
            .map_err(|error| anyhow!("{error}; {INSTALLATION}"))?;
        let names = [
            "Dunlin".to_owned(),
            format!("Valkey {}", valkey::version()?),
            format!("etcd {}", etcd::version()?),
        ];
        let mut run = StoresRun {
            machine: system::machine(),
            rounds: self.rounds,
            seconds: self.seconds.as_secs_f64(),
            stores: names.map(StoreResults::new),
        };
        // Fail now rather than after the measurements.
        self.files(&run)?;

        let (bin, directory) = (build::release()?, work.join("servers"));
        let starts: [&dyn Fn(ValueSize) -> Result<Box<dyn Store>>; 3] =
            [&|_| dunlin::start(&bin, &directory), &|_| valkey::start(&directory), &|size| {
                etcd::start(&directory, size)
            }];
        for (round, size) in (1..=self.rounds).flat_map(|round| SIZES.map(|size| (round, size))) {
            let mut turns = Vec::from_iter(starts.iter().zip(&mut run.stores));
            if round % 2 == 0 {
                turns.reverse();
            }
            for (start, results) in turns {
                eprintln!("round {round} of {}: {}, {} bytes", self.rounds, results.name, size.bytes);
                fs::create_dir(&directory)?;
                start(size)
                    .and_then(|store| measure::all_workloads(&*store, size, self.seconds, results))
                    .with_context(|| results.name.clone())?;
                fs::remove_dir_all(&directory)?;
            }
        }
        Ok(run)
    }
}
