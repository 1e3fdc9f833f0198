//! The cost of operating a cluster.

use crate::cluster::BenchCluster;
use crate::data::{copy_seconds, load_csv, megabytes, write_csv};
use crate::load::RunningLoad;
use crate::stats::{Measurements, table_header};
use crate::system::{cpu_time, resident_mib};
use anyhow::Result;
use clap::ValueEnum;
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Instant;
use xtask::build;
use xtask::process::{RunCommand, command, sleep, timed};

/// The `nodetool` commands that are timed; `#` stands for the number of the repetition.
const NODETOOL_COMMANDS: &str = "--version, version, status, info, ready, ring, layout, describecluster, gossipinfo, \
    failuredetector, config, netstats, tpstats, tablestats, compactionstats, clientstats, proxyhistograms, \
    toppartitions, tablehistograms dunlin kv, tombstones, explain dunlin kv key1, getendpoints dunlin kv key1, \
    getsstables dunlin kv key1, hints list, plan, wait, listsnapshots, setlogginglevel info, reloadcerts, flush, \
    compact, verify, scrub, cleanup, repair, snapshot --tag s#, clearsnapshot s#";

/// Measure idle memory, metrics scrapes, backup and restore, bulk load, package size and the latency of nodetool commands
#[derive(clap::Args)]
pub struct OperationsBench {
    /// Measure only these parts
    #[arg(long, value_delimiter = ',')]
    only: Vec<OperationsPart>,
    /// Size of the data set for the backup and the bulk load; needs about 12 times as much disk space
    #[arg(long, default_value_t = 1000)]
    megabytes: usize,
    /// Size of its values
    #[arg(long, default_value = "10000")]
    value_bytes: NonZeroUsize,
    /// Number of tables whose memory and repair are measured
    #[arg(long, default_value_t = 1000)]
    tables: usize,
    /// Seconds to wait before measuring memory
    #[arg(long, default_value_t = 15.0)]
    idle_seconds: f64,
    /// Number of times each nodetool command is run
    #[arg(long, default_value_t = 11)]
    runs: usize,
}

#[derive(Clone, Copy, ValueEnum)]
enum OperationsPart {
    Memory,
    Scrape,
    Backup,
    Load,
    Package,
    Nodetool,
}

impl OperationsBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let bin = build::release()?;
        println!("{}", table_header("measurement | result"));
        for part in if self.only.is_empty() { OperationsPart::value_variants() } else { &self.only } {
            let start = || BenchCluster::start(&bin, work, 3);
            match part {
                OperationsPart::Memory => self.memory(&start()?),
                OperationsPart::Scrape => scrape(&start()?),
                OperationsPart::Backup => self.backup(start()?, work),
                OperationsPart::Load => self.bulk_load(start()?, work),
                OperationsPart::Package => package(&bin, work),
                OperationsPart::Nodetool => self.nodetool(&start()?, work),
            }?;
        }
        Ok(())
    }

    fn memory(&self, cluster: &BenchCluster) -> Result<()> {
        let resident = || {
            sleep(self.idle_seconds);
            cluster
                .pids()
                .into_iter()
                .map(resident_mib)
                .collect::<Result<Measurements>>()
                .map(|all| all.median())
        };
        let idle = resident()?;
        println!("| resident memory of an idle node | {idle:.0} MiB |");
        let create = |table| format!("CREATE TABLE t{table} (k text PRIMARY KEY, v text);\n");
        cluster.execute(&(0..self.tables).map(create).collect::<String>())?;
        println!("| additional memory for {} empty tables | {:.0} MiB |", self.tables, resident()? - idle);
        let insert =
            |table| format!("INSERT INTO t{table} (k, v) VALUES ('k', 'v') USING CONSISTENCY ALL;\n");
        cluster.execute(&(0..self.tables).map(insert).collect::<String>())?;
        for name in ["first", "second"] {
            let (_, micros) = cpu_time(&cluster.pids(), || cluster.nodetool(1, "repair").read())?;
            println!(
                "| CPU time of the {name} repair of these tables with one row each | {:.2} s |",
                micros / 1e6
            );
        }
        Ok(())
    }

    fn rows(&self) -> usize {
        self.megabytes * 1_000_000 / self.value_bytes.get()
    }

    fn bulk_load(&self, cluster: BenchCluster, work: &Path) -> Result<()> {
        let csv = work.join("all.csv");
        write_csv(&csv, 0..self.rows(), self.value_bytes.get())?;
        for mode in ["siblings", "last_write_wins"] {
            let [copied, loaded] = ["copied", "loaded"].map(|name| format!("dunlin.{name}_{mode}"));
            cluster.create_kv_table(&copied, mode)?;
            cluster.create_kv_table(&loaded, mode)?;
            let load = timed(|| cluster.dunlin(1, &format!("load --table {loaded}")).arg(&csv).read())?;
            cluster.dunlin(1, &format!("verify --table {loaded}")).arg(&csv).read()?;
            let copy = timed(|| cluster.execute(&format!("COPY {copied} FROM '{}'", csv.display())))?;
            println!(
                "| `dunlin load`, {mode} | {load:.1} s, {:.1} times the rate of `COPY FROM` |",
                copy / load
            );
            // Otherwise the compactions that follow `COPY` would slow down the next measurement.
            cluster.execute(&format!("DROP TABLE {copied}"))?;
        }
        cluster.remove()
    }

    fn nodetool(&self, cluster: &BenchCluster, work: &Path) -> Result<()> {
        load_csv(cluster, &work.join("rows.csv"), 0..100, self.value_bytes.get())?;
        for args in NODETOOL_COMMANDS.split(", ") {
            let run = |run: usize| timed(|| cluster.nodetool(1, &args.replace('#', &run.to_string())).read());
            let times = (0..self.runs).map(run).collect::<Result<_>>()?;
            println!("| `nodetool {}` | {} |", args.replace('#', ""), milliseconds(&times));
        }
        Ok(())
    }

    fn backup(&self, cluster: BenchCluster, work: &Path) -> Result<()> {
        let (backups, csv, keys) = (work.join("backups"), work.join("all.csv"), 0..self.rows());
        let on_each_node = |action: &dyn Fn(usize) -> Result<String>| -> Result<f64> {
            Ok((1..=3).map(|node| timed(|| action(node))).collect::<Result<Measurements>>()?.median())
        };
        let create = |name| {
            on_each_node(&|node| {
                cluster.dunlin(node, "backup create").args([name, "--to"]).arg(&backups).read()
            })
        };
        std::fs::create_dir(&backups)?;
        load_csv(&cluster, &csv, keys.clone(), self.value_bytes.get())?;
        for subcommand in ["flush", "compact"] {
            cluster.nodetool_on_all(subcommand)?;
        }
        let copy =
            (1..=3).map(|node| copy_seconds(&cluster, node)).collect::<Result<Measurements>>()?.median();
        let tables = megabytes(&cluster.node_dir(1).join("data/tables"))?;
        println!("| `cp` and `sync` of one node's {tables:.0} MB | {copy:.1} s |");
        let (seconds, full) = (create("full")?, megabytes(&backups)?);
        println!(
            "| full backup of one node | {seconds:.1} s, {:.2} times the rate of `cp` |",
            copy / seconds
        );
        load_csv(&cluster, &work.join("rows.csv"), keys.step_by(100), self.value_bytes.get())?;
        create("next")?;
        let growth = 100.0 * (megabytes(&backups)? - full) / full;
        println!("| incremental backup after 1 % of the rows changed | {growth:.1} % of the bytes |");

        let bin = cluster.bin.clone();
        cluster.remove()?;
        let start = Instant::now();
        let cluster = BenchCluster::start(&bin, work, 3)?;
        let restore = timed(|| cluster.dunlin(1, "backup restore full").arg("--from").arg(&backups).read())?;
        let ratio = 3.0 * copy / restore;
        println!(
            "| restore to three empty nodes | {restore:.1} s, {ratio:.2} times the rate of `cp` for three replicas |"
        );
        cluster.dunlin(1, "verify").arg(&csv).read()?;
        println!(
            "| new cluster, restore, and verification of every row | {:.1} s |",
            start.elapsed().as_secs_f64()
        );
        cluster.remove()
    }
}

fn scrape(cluster: &BenchCluster) -> Result<()> {
    let _load = RunningLoad::continuous(&cluster.bin, &cluster.ip(1), "--rate 2000 --keys 1000")?;
    sleep(3.0);
    // curl's own timer excludes the start of its process.
    let time = |_| Ok(cluster.scrape(1).args(["-o", "/dev/null", "-w", "%{time_total}"]).read()?.parse()?);
    let times = milliseconds(&(0..100).map(time).collect::<Result<_>>()?);
    let metrics = cluster.scrape(1).read()?;
    let series = metrics.lines().filter(|line| !line.starts_with('#')).count();
    println!("| `/metrics` at 2,000 requests/s | {series} series, {} kB, {times} |", metrics.len() / 1000);
    Ok(())
}

fn package(bin: &Path, work: &Path) -> Result<()> {
    let output = work.join("debian");
    build::cargo("xtask package deb").arg(&output).env("DUNLIN_BIN_DIR", bin).read()?;
    println!("| Debian package | {:.1} MB |", megabytes(&output)?);

    let stripped = work.join("stripped");
    command("strip", "-o").arg(&stripped).arg(bin.join("dunlin")).run()?;
    println!("| stripped `dunlin` binary | {:.1} MB |", megabytes(&stripped)?);
    Ok(())
}

fn milliseconds(seconds: &Measurements) -> String {
    format!("{:.1} ms (best {:.1})", 1000.0 * seconds.median(), 1000.0 * seconds.min())
}
