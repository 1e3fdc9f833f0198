//! Instructions for each request, by stage. `design/testing/benchmarks.md` describes the method.

mod callgrind;
mod client;
mod clock;
mod counts;
mod nodes;
mod workloads;

use anyhow::{Result, ensure};
use counts::{FILE, RISE_PERCENT_MAX, WorkloadCounts};
use nodes::CountedNodes;
use std::path::{Path, PathBuf};
use workloads::{CostWorkload, SAVED};
use xtask::build;
use xtask::process::{absolute, require};

/// Count the instructions of a request on three nodes, by stage, and compare them with bench/cost.json
///
/// The nodes run under valgrind with slowed clocks, one connection sends bursts of 16 requests, and background work is
/// left out. The counts thus hardly depend on the load of the machine. `path` is the total without QUIC, the commit log
/// and the scheduler, which depend on batching. Needs a release build that is neither static nor stripped.
#[derive(clap::Args)]
pub struct CostBench {
    /// put, get, append, slice, count, increment or insert-if; on a table with siblings, text-put, text-put-context,
    /// text-get, text-get-context, http-put, http-put-context or http-get; with -1 appended, requests are sent singly
    #[arg(default_values = SAVED)]
    workloads: Vec<String>,
    /// Compare with the build in this directory instead
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    base: Option<PathBuf>,
    /// Fail if a total or a path has risen by more than 5 %, and does so again on a new cluster
    #[arg(long)]
    check: bool,
    /// Write the counts to the file
    #[arg(long, conflicts_with = "check")]
    save: bool,
    /// Number of rounds; that with the median total is reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

impl CostBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        require(&[("valgrind", "Debian package valgrind"), ("cc", "GCC 16")])?;
        let names = Vec::from_iter(self.workloads.iter().map(String::as_str));
        let (bin, mut saved) = (build::release()?, counts::load()?);
        let base = match &self.base {
            Some(base) => self.count(base, &names, work)?,
            None => saved.clone(),
        };

        let mut counts = self.count(&bin, &names, work)?;
        let risen = |counts: &WorkloadCounts| {
            let has_risen =
                |name: &&str| base.get(*name).is_none_or(|base| counts[*name].has_risen_from(base));
            Vec::from_iter(names.iter().copied().filter(|name| self.check && has_risen(name)))
        };
        // The batches differ a little from one cluster to the next.
        let repeated = risen(&counts);
        if !repeated.is_empty() {
            counts.extend(self.count(&bin, &repeated, work)?);
        }

        let source = self.base.as_deref().unwrap_or(Path::new(FILE));
        println!("Instructions for each request, and in brackets their ratio to {}.\n", source.display());
        counts::print(&names, &counts, &base);
        let risen = risen(&counts).join(", ");
        ensure!(
            risen.is_empty(),
            "more than {RISE_PERCENT_MAX} % above the base, or without one: {risen}; if that is intended, use --save"
        );

        if self.save {
            saved.extend(counts);
            counts::save(&saved)?;
        }
        Ok(())
    }

    /// Counts the workloads of these names on a new cluster.
    fn count(&self, bin: &Path, names: &[&str], work: &Path) -> Result<WorkloadCounts> {
        let workloads: Vec<_> = names.iter().map(|name| CostWorkload::named(name)).collect::<Result<_>>()?;
        eprintln!("counting {}", bin.display());
        let mut nodes = CountedNodes::start(bin, work)?;
        workloads
            .iter()
            .map(|workload| Ok((workload.name.clone(), nodes.count(workload, self.runs)?)))
            .collect()
    }
}
