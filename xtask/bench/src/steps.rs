//! The longest polls on a node's event loop.

use crate::cluster::BenchCluster;
use crate::load::{generator, number};
use crate::stats::table_header;
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::path::Path;
use xtask::build;
use xtask::process::RunCommand;

/// Measure how long tasks block a node's event loop (from `nodetool tpstats`), by kind of statement
#[derive(clap::Args)]
pub struct StepsBench {
    /// Number of keys
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    /// Number of tables to create
    #[arg(long, default_value_t = 1000)]
    tables: usize,
    /// Duration of the point reads and of the point writes
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Run only the workloads whose name contains this text
    #[arg(long)]
    only: Option<String>,
}

impl StepsBench {
    /// Runs the benchmark.
    pub(crate) fn run(&self, work: &Path) -> Result<()> {
        let (bin, StepsBench { keys, tables, seconds, .. }) = (build::release()?, self);
        let columns =
            "workload | polls | polls over 1 ms of CPU time, by task (longest, ms) | longest wall time (ms)";
        println!("{}", table_header(columns));
        let measure = |name: &str, workload: Option<&dyn Fn(&BenchCluster) -> Result<String>>| {
            if self.only.as_ref().is_some_and(|only| !name.contains(only)) {
                return Ok(());
            }
            let cluster = BenchCluster::start(&bin, work, 3)?;
            if let Some(workload) = workload {
                cluster.nodetool_on_all("tpstats --reset")?;
                workload(&cluster)?;
            }
            println!("| {name} | {} |", poll_statistics(&cluster)?);
            cluster.remove()
        };
        let load = |cluster: &BenchCluster, mix| {
            generator(&bin, &cluster.hosts(3), &format!("--mix {mix} --keys {keys} --seconds {seconds}"))
                .read()
        };
        let scans = self.batches("DELETE FROM dunlin.kv WHERE key = '#'")
            + "SELECT * FROM dunlin.kv LIMIT 1; SELECT COUNT(*) FROM dunlin.kv;";
        let inserts = self.batches("INSERT INTO dunlin.kv (key, value) VALUES ('#', 'value')");
        let creates: String = (0..*tables)
            .map(|table| format!("CREATE TABLE dunlin.t{table} (k text PRIMARY KEY, v text);\n"))
            .collect();
        measure("start-up", None)?;
        measure("point reads", Some(&|cluster| load(cluster, "get")))?;
        measure("point writes", Some(&|cluster| load(cluster, "put")))?;
        measure(&format!("two scans over {keys} tombstones"), Some(&|cluster| cluster.execute(&scans)))?;
        measure(&format!("{keys} rows in batches of 100"), Some(&|cluster| cluster.execute(&inserts)))?;
        measure(&format!("{tables} CREATE TABLE statements"), Some(&|cluster| cluster.execute(&creates)))
    }

    /// Repeats a statement for each key, which replaces `#`, in batches of 100.
    fn batches(&self, statement: &str) -> String {
        let statements: Vec<String> =
            (0..self.keys).map(|key| statement.replace('#', &key.to_string())).collect();
        statements
            .chunks(100)
            .map(|batch| format!("BEGIN BATCH {}; APPLY BATCH;\n", batch.join("; ")))
            .collect()
    }
}

/// Formats the statistics of all nodes as the cells of a table row.
fn poll_statistics(cluster: &BenchCluster) -> Result<String> {
    let (mut polls, mut longest) = (0.0, (0.0, String::new()));
    // By task: the number of polls over 1 ms of CPU time, and the longest of them.
    let mut slow: BTreeMap<String, (f64, f64)> = BTreeMap::new();
    for node in 1..=3 {
        let stats = cluster.nodetool(node, "tpstats").read_json()?;
        for task in stats["tasks"].as_array().context("tpstats lists no tasks")? {
            let name = task["task"].as_str().context("a task has no name")?.to_owned();
            polls += number(task, "/steps")?;
            let (count, cpu_ms) = slow.entry(name.clone()).or_default();
            *count += number(task, "/steps_over_1_ms_of_work")?;
            *cpu_ms = cpu_ms.max(task["longest_work_ms"].as_f64().unwrap_or(0.0));
            let wall_ms = number(task, "/longest_step_ms")?;
            if wall_ms > longest.0 {
                longest = (wall_ms, name);
            }
        }
    }
    let mut slow: Vec<_> = slow.into_iter().filter(|(_, (count, _))| *count > 0.0).collect();
    slow.sort_by(|(_, (a, _)), (_, (b, _))| b.total_cmp(a));
    let slow: Vec<_> =
        slow.iter().take(4).map(|(name, (count, ms))| format!("{name} {count} ({ms:.1})")).collect();
    Ok(format!("{polls} | {} | {:.1} ({})", slow.join(", "), longest.0, longest.1))
}
