//! The memory of a node whose data grows.

use crate::cgroup::MemoryGroup;
use crate::cluster::BenchCluster;
use crate::data::load_csv;
use crate::stats::table_header;
use crate::system::{anonymous_mib, disk_bytes, peak_mib};
use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::fs;
use std::path::Path;
use xtask::build;
use xtask::process::{RunCommand, timed};

const VALUE_BYTES: usize = 4000;
const GIB: f64 = (1 << 30) as f64;
/// Number of rows that are loaded from one file.
const FILE_ROWS: usize = 250_000;
/// Number of reads after a restart whose bytes are counted.
const FIRST_READS: usize = 200;
/// Number of further reads, which fill the block cache.
const LATER_READS: usize = 40_000;

/// Measure how the memory of a node grows with its data, and what its first reads after a restart fetch
///
/// The node takes a third of the rows, and then the rest. After each step it is compacted, repaired, restarted and
/// read at random. Without --limit-mib, it has a block cache of 16 MiB. Below about 12 GiB, the allocator's slack hides
/// the growth.
#[derive(clap::Args)]
pub struct DenseBench {
    /// Final size of the values, of 4,000 bytes each, in GiB
    #[arg(long, default_value_t = 12.0)]
    gib: f64,
    /// Run the node with the default settings, in a control group with this memory limit (needs root)
    #[arg(long)]
    limit_mib: Option<u64>,
    /// Number of replicas; only the first is measured, and a repair needs two
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=3))]
    nodes: u8,
}

impl DenseBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let group = self.limit_mib.map(|mib| MemoryGroup::create("dense", Some(mib << 20))).transpose()?;
        let small_cache =
            [("DUNLIN_STORAGE__BLOCK_CACHE_SIZE", "16 MiB"), ("DUNLIN_STORAGE__READ_THREADS", "2")];
        let settings = if group.is_some() { &[][..] } else { &small_cache };
        let mut cluster =
            BenchCluster::start_with_env(&build::release()?, work, self.nodes.into(), settings)?;
        self.restart(&mut cluster, group.as_ref())?;

        let columns = "values (GiB) | write (s) | compact (s) | repair (s) | peak memory (MiB) \
                       | first reads (KiB each) | memory after reads (MiB) | descriptors";
        println!("{}", table_header(columns));
        let mut written = 0;
        let mut memory = Vec::new();
        for gib in [self.gib / 3.0, self.gib] {
            let rows = (gib * GIB) as usize / VALUE_BYTES;
            let load = |first| {
                load_csv(&cluster, &work.join("rows.csv"), first..rows.min(first + FILE_ROWS), VALUE_BYTES)
            };
            let write = timed(|| (written..rows).step_by(FILE_ROWS).try_for_each(load))?;
            written = rows;
            cluster.nodetool(1, "flush").read()?;
            let compact = timed(|| cluster.nodetool(1, "compact").read())?;
            let repair = timed(|| cluster.nodetool(1, "repair").read())?;
            let peak = peak_mib(cluster.pids()[0])?;

            self.restart(&mut cluster, group.as_ref())?;
            let pid = cluster.pids()[0];
            let before = disk_bytes(&[pid], "rchar")?;
            read_rows(&cluster, 0..FIRST_READS, rows)?;
            let first_kib = (disk_bytes(&[pid], "rchar")? - before) / FIRST_READS as f64 / 1024.0;
            read_rows(&cluster, FIRST_READS..LATER_READS.min(rows), rows)?;

            let resident = anonymous_mib(pid)?;
            let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.count();
            println!(
                "| {gib:.1} | {write:.0} | {compact:.0} | {repair:.0} | {peak} | {first_kib:.1} | {resident:.1} | {descriptors} |"
            );
            memory.push(resident);
        }

        let growth = (memory[1] - memory[0]) / (self.gib * 2.0 / 3.0);
        println!("\nMemory grows by {growth:.2} MiB for each GiB of values.");
        cluster.check_running()?;
        cluster.remove()
    }

    /// Restarts the first node, in `group` if there is one.
    fn restart(&self, cluster: &mut BenchCluster, group: Option<&MemoryGroup>) -> Result<()> {
        cluster.stop_node(1, Signal::TERM)?;
        match group {
            Some(group) => cluster.start_node_as(1, group.command(&cluster.bin.join("dunlin")), "")?,
            None => cluster.start_node(1, "")?,
        }
        cluster.wait_ready(1)?;
        cluster.wait_for_members(1, self.nodes.into())
    }
}

/// Reads one of the `rows` for each number. Their tokens are random.
fn read_rows(cluster: &BenchCluster, numbers: std::ops::Range<usize>, rows: usize) -> Result<()> {
    let count = numbers.len();
    let select =
        |number: usize| format!("SELECT key FROM dunlin.kv WHERE key = 'key{}';\n", number * 104_729 % rows);
    let output = cluster.execute(&numbers.map(select).collect::<String>())?;
    let found = output.split("key").filter(|rest| rest.starts_with(|c: char| c.is_ascii_digit())).count();
    ensure!(found == count, "{count} reads returned {found} rows");
    Ok(())
}
