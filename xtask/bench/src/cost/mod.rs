//! The cost of one put and one get, in several units.

mod callgrind;
mod instructions;
mod perf;

use crate::cluster::BenchCluster;
use crate::load::generator;
use crate::stats::{Measurements, table_header};
use anyhow::Result;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use xtask::build;
use xtask::process::{absolute, require};

/// Break down the cost of a put and a get over all nodes: CPU time, instructions, allocations or system calls
#[derive(clap::Args)]
pub struct CostBench {
    /// The kind of cost
    kind: CostKind,
    /// Directories with the binaries of the builds; the last generates the load [default: a release build]
    #[arg(value_name = "DIR", value_parser = absolute)]
    builds: Vec<PathBuf>,
    /// Duration of each measurement
    #[arg(long, default_value_t = 6.0)]
    seconds: f64,
    /// Number of clients [default: 64, or 16 under valgrind]
    #[arg(long)]
    clients: Option<u32>,
    /// Number of rows in the table, which lists the highest costs
    #[arg(long, default_value_t = 20)]
    top: usize,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum CostKind {
    /// Microseconds of CPU time by stage (needs perf, and binaries with symbols)
    Stages,
    /// System calls and context switches, including periodic ones (needs perf, and permission to use tracepoints)
    Syscalls,
    /// User-space instructions by function (needs valgrind, and binaries with the feature `valgrind`)
    Instructions,
    /// Calls of the allocator (needs the same)
    Allocations,
}

impl CostBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let builds = self.prepare()?;
        let mut header = "per request, all nodes".to_owned();
        let mut columns = Vec::new();

        for mix in ["put", "get"] {
            for bin in &builds {
                let mut cluster = BenchCluster::start(bin, work, 3)?;
                columns.push(self.measure(&mut cluster, &builds[builds.len() - 1], mix)?);
                header += &format!(" | {mix}, {}", bin.display());
                cluster.remove()?;
            }
        }

        println!("{}", table_header(&header));
        for (name, costs) in rows(&columns).iter().take(self.top) {
            let cells: Vec<_> = costs.0.iter().map(|cost| format!("{cost:.2}")).collect();
            println!("| {name:.140} | {} |", cells.join(" | "));
        }
        Ok(())
    }

    /// Checks that the profiler is installed, and returns at least one build.
    fn prepare(&self) -> Result<Vec<PathBuf>> {
        let (profiler, features) = match self.kind {
            CostKind::Stages | CostKind::Syscalls => (("perf", "Debian package linux-perf"), ""),
            CostKind::Instructions | CostKind::Allocations => {
                (("valgrind", "Debian package valgrind"), "--features dunlin-cli/valgrind")
            }
        };
        require(&[profiler])?;

        if self.builds.is_empty() {
            return Ok(vec![build::in_profile(
                "release",
                &format!("--bin dunlin --bin nodetool {features}"),
            )?]);
        }
        Ok(self.builds.clone())
    }

    /// Returns the costs of one request by name.
    fn measure(
        &self,
        cluster: &mut BenchCluster,
        load_bin: &Path,
        mix: &str,
    ) -> Result<BTreeMap<String, f64>> {
        let (keys, clients) = match self.kind {
            CostKind::Stages => (20_000, 64),
            CostKind::Syscalls => (2000, 64),
            CostKind::Instructions | CostKind::Allocations => (300, 16),
        };
        let options = format!("--mix {mix} --keys {keys} --clients {}", self.clients.unwrap_or(clients));
        let hosts = cluster.hosts(3);
        let load = |seconds: f64| generator(load_bin, &hosts, &format!("{options} --seconds {seconds}"));

        match self.kind {
            CostKind::Stages => perf::stages(cluster, &load, self.seconds),
            CostKind::Syscalls => perf::syscalls(cluster, &load, self.seconds),
            CostKind::Instructions => {
                Ok(instructions::per_request(cluster, &load, self.seconds)?.instructions)
            }
            CostKind::Allocations => {
                let costs = instructions::per_request(cluster, &load, self.seconds)?;
                Ok([("allocations".to_owned(), costs.allocations)].into())
            }
        }
    }
}

/// Returns each name with its cost in every column, starting with the highest cost.
fn rows(columns: &[BTreeMap<String, f64>]) -> Vec<(&String, Measurements)> {
    let names: BTreeSet<&String> = columns.iter().flat_map(BTreeMap::keys).collect();
    let costs = |name| columns.iter().map(|column| column.get(name).copied().unwrap_or(0.0)).collect();

    let mut rows: Vec<(_, Measurements)> = names.into_iter().map(|name| (name, costs(name))).collect();
    rows.sort_by(|(_, a), (_, b)| b.max().total_cmp(&a.max()));
    rows
}
