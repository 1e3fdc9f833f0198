//! The training run of a profile-guided build. Code that it never reaches is optimised for size, so it covers all three
//! protocols, both conflict modes, large values, several workers, reads that miss the block cache, maintenance, slices,
//! collections, documents, conditions, counters, indexes, bulk loads, backups and streaming.

use crate::cluster::BenchCluster;
use crate::data::write_csv;
use crate::load::{RunningLoad, generator};
use crate::native_load::KeyValueTable;
use anyhow::Result;
use std::path::Path;
use xtask::process::{RunCommand, sleep};

/// Options of `dunlin bench`, one line for each workload.
const WORKLOADS: &[&str] = &[
    "--mix a --clients 64",
    "--mix a --clients 1",
    "--mix b --clients 16 --pipeline 16",
    "--mix put --clients 16 --pipeline 16 --value-size 4096",
    "--mix b --clients 64 --value-size 4096",
    "--mix a --clients 64 --conflicts last_write_wins",
    "--mix put --clients 64 --durability buffered",
    "--mix e --clients 8",
];
/// Settings of the nodes. The block cache is smaller than the tables with 4 KiB values.
const SETTINGS: &[(&str, &str)] =
    &[("DUNLIN_NODE__WORKERS", "2"), ("DUNLIN_STORAGE__BLOCK_CACHE_SIZE", "16 MiB")];

/// Runs the workloads on three nodes of the instrumented binaries in `bin`, which write their counters when they exit.
pub(super) fn run(bin: &Path, work: &Path) -> Result<()> {
    move_data(bin, work)?;
    let cluster = BenchCluster::start_with_env(bin, work, 3, SETTINGS)?;
    for workload in WORKLOADS {
        eprintln!("training: {workload}");
        let options = format!("--seconds 4 --keys 10000 --keep {workload}");
        let load = RunningLoad::start(&mut generator(bin, &cluster.hosts(3), &options))?;
        for subcommand in ["flush", "repair", "compact"] {
            sleep(1.0);
            cluster.nodetool(1, subcommand).read()?;
        }
        load.finish()?;
    }
    let table = KeyValueTable::create(cluster.ip(1), "last_write_wins")?;
    for mix in ["put", "get"] {
        eprintln!("training: {mix} over the native protocol");
        table.command(mix, "--clients 64 --connections 2 --seconds 4").read()?;
    }
    crate::stores::train(&cluster)?;
    crate::features::train(&cluster)?;
    crate::cassandra::train(&cluster)?;
    cluster.remove()
}

/// Loads, backs up, restores, streams and repairs a table of each conflict mode, on a cluster of their own.
fn move_data(bin: &Path, work: &Path) -> Result<()> {
    eprintln!("training: bulk load, backup, restore and streaming");
    let mut cluster = BenchCluster::start_with_env(bin, work, 3, SETTINGS)?;
    let (csv, backups) = (work.join("rows.csv"), work.join("backups"));
    write_csv(&csv, 0..100_000, 100)?;
    std::fs::create_dir(&backups)?;
    for mode in ["siblings", "last_write_wins"] {
        let table = format!("dunlin.loaded_{mode}");
        cluster.create_kv_table(&table, mode)?;
        cluster.dunlin(1, &format!("load --table {table}")).arg(&csv).read()?;
        for node in 1..=3 {
            cluster.dunlin(node, "backup create").args([mode, "--to"]).arg(&backups).read()?;
        }
        let restore = format!("backup restore {mode} --table {table} --as dunlin.restored_{mode}");
        cluster.dunlin(1, &restore).arg("--from").arg(&backups).read()?;
    }
    cluster.add_node(4, "")?;
    cluster.wait_for_members(1, 4)?;
    cluster.nodetool(1, "wait").read()?;
    cluster.nodetool(4, "repair").read()?;
    cluster.remove()
}
