//! The phases of a run, in their order.

use super::client::{CheckingClient, retry, verify_all};
use super::nodes::LimitedCluster;
use super::recorder::{GIB, PhaseRecorder};
use super::rows::{ExpectedRows, WRITTEN_EVERY};
use crate::load::number;
use crate::stats::thousands;
use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::path::Path;
use std::time::Instant;
use xtask::process::{RunCommand, sleep};

/// The nodes before node 4 replaces node 3, and those of the new cluster.
const FIRST: &[usize] = &[1, 2, 3];
/// The nodes after the replacement.
const LATER: &[usize] = &[1, 2, 4];
/// The nodes that are not replaced.
const KEPT: &[usize] = &[1, 2];
/// Duration of the load without any operation.
const QUIET_SECONDS: f64 = 20.0;
/// Distance between the keys whose writes a replica misses.
const MISSED_EVERY: usize = 100 * WRITTEN_EVERY as usize;
/// Number of rows of the table that the load uses beside a restore, which needs its own table to be empty.
const LIVE_ROWS: u64 = 100_000;

/// The inputs of a run.
pub(super) struct SizeScenario<'a> {
    pub bin: &'a Path,
    pub work: &'a Path,
    /// An empty directory for the backup.
    pub backups: &'a Path,
    pub recorder: &'a PhaseRecorder,
    pub rows: &'a ExpectedRows,
    /// Least size of the SSTables of all nodes together.
    pub sstable_bytes_min: f64,
}

impl SizeScenario<'_> {
    /// Runs all phases, and returns a sentence on what was verified.
    pub(super) fn run(&self) -> Result<String> {
        let mut nodes = LimitedCluster::start(self.bin, self.work, self.recorder, self.rows)?;
        let sstable_bytes = self.fill(&mut nodes)?;
        nodes.phase("no operation", FIRST, |_| {
            sleep(QUIET_SECONDS);
            Ok(())
        })?;
        nodes.phase("restart after kill -9", FIRST, |nodes| nodes.restart(2, Signal::KILL))?;
        self.replace(&mut nodes)?;
        let (missed, repaired) = self.diverge_and_repair(&mut nodes)?;
        let backed_up = Instant::now();
        nodes.phase("back up", LATER, |nodes| {
            let create =
                |node: &usize| nodes.dunlin(*node, "backup create all").arg("--to").arg(self.backups).run();
            LATER.iter().try_for_each(create)
        })?;
        nodes.cluster.remove()?;
        self.restore(backed_up)?;
        Ok(format!(
            "{} rows in {:.1} GiB of SSTables. Every row was correct on the new replica and after the restore. A \
             replica missed the writes of {missed} rows, and repair brought it {repaired} records.",
            thousands(self.rows.count as f64),
            sstable_bytes / GIB
        ))
    }

    /// Loads the rows and builds the Merkle trees. Returns the size of all SSTables in bytes.
    fn fill(&self, nodes: &mut LimitedCluster<'_>) -> Result<f64> {
        let csv = self.work.join("rows.csv");
        eprintln!("writing {} rows to {}", self.rows.count, csv.display());
        self.rows.write_csv(&csv)?;
        nodes.phase("`dunlin load`", &[], |nodes| nodes.load(&csv))?;
        let size_on = |node: &usize| nodes.cluster.metric(*node, "dunlin_sstable_bytes");
        let bytes = FIRST.iter().map(size_on).sum::<Result<f64>>()?;
        ensure!(
            bytes >= self.sstable_bytes_min,
            "the SSTables have {:.2} GiB, less than {:.2} GiB: raise --value-bytes",
            bytes / GIB,
            self.sstable_bytes_min / GIB
        );
        // Otherwise scheduled repair would read all data during whichever phase comes ten minutes later.
        nodes.phase("first repair", &[], |nodes| {
            let differing = self.repair(nodes, 1, "/records_differing")?;
            ensure!(differing == 0.0, "{differing} records differ between the replicas that were loaded");
            Ok(())
        })?;
        Ok(bytes)
    }

    /// Repairs the table on a node, and returns one of the counters of that repair.
    fn repair(&self, nodes: &LimitedCluster<'_>, node: usize, counter: &str) -> Result<f64> {
        number(&nodes.cluster.nodetool(node, "repair").arg(self.rows.keyspace).read_json()?, counter)
    }

    /// Replaces a node, and verifies its replica before a repair can conceal what streaming has missed.
    fn replace(&self, nodes: &mut LimitedCluster<'_>) -> Result<()> {
        let since = Instant::now();
        nodes.phase("replace a node", KEPT, LimitedCluster::replace)?;
        nodes.with_paused(KEPT, &[4], |nodes| {
            nodes.phase("verify every row of the new node alone", &[], |nodes| {
                verify_all(self.rows, &nodes.hosts(&[4]), "ONE", since)
            })
        })?;
        nodes.phase("repair of the new node", LATER, |nodes| {
            self.repair(nodes, 4, "/records_differing").map(drop)
        })
    }

    /// Lets a replica miss writes, and repairs it. Returns the number of those writes, and of the records it received.
    fn diverge_and_repair(&self, nodes: &mut LimitedCluster<'_>) -> Result<(usize, f64)> {
        let missed: Vec<u64> = (0..self.rows.count).step_by(MISSED_EVERY).collect();
        let interval =
            number(&nodes.cluster.nodetool(1, "config get repair.interval_s").read_json()?, "/value")?;
        nodes.cluster.nodetool(1, "--all config set repair.interval_s 0").read()?;
        nodes.with_paused(&[4], KEPT, |nodes| {
            nodes.phase("writes that a replica misses", KEPT, |nodes| {
                let hosts = nodes.hosts(KEPT);
                let mut client = CheckingClient::new(self.rows, &hosts, 0);
                missed.iter().try_for_each(|key| retry(|| client.overwrite(*key)))
            })?;
            // A hint is stored after its write was acknowledged.
            sleep(1.0);
            KEPT.iter().try_for_each(|node| nodes.cluster.nodetool(*node, "truncatehints").read().map(drop))
        })?;
        let (since, mut received) = (Instant::now(), 0.0);
        nodes.phase("repair of that replica", LATER, |nodes| {
            received = self.repair(nodes, 4, "/records_received")?;
            Ok(())
        })?;
        // The load repairs and overwrites a few of them.
        let count = missed.len();
        ensure!(
            2.0 * received >= count as f64,
            "repair brought only {received} records for {count} missed writes"
        );
        nodes.with_paused(KEPT, &[4], |nodes| {
            let hosts = nodes.hosts(&[4]);
            let mut client = CheckingClient::new(self.rows, &hosts, 0);
            missed.iter().try_for_each(|key| retry(|| client.read_since(*key, "ONE", since)))
        })?;
        nodes.cluster.nodetool(1, &format!("--all config set repair.interval_s {interval}")).read()?;
        Ok((count, received))
    }

    /// Restores the backup onto a new cluster, which must then have the writes from before `backed_up`.
    fn restore(&self, backed_up: Instant) -> Result<()> {
        let (live, csv) =
            (ExpectedRows::new("live", LIVE_ROWS, self.rows.value_bytes)?, self.work.join("live.csv"));
        let mut nodes = LimitedCluster::start(self.bin, self.work, self.recorder, &live)?;
        live.write_csv(&csv)?;
        nodes.load(&csv)?;
        nodes.phase("restore onto a new cluster", FIRST, |nodes| {
            nodes.dunlin(1, "backup restore all").arg("--from").arg(self.backups).run()
        })?;
        nodes.phase("verify every row at ALL", FIRST, |nodes| {
            verify_all(self.rows, &nodes.hosts(FIRST), "ALL", backed_up)
        })?;
        nodes.cluster.remove()
    }
}
