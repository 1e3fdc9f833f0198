//! The operations that comparisons need from a cluster of either database.

use crate::cluster::BenchCluster;
use crate::system;
use anyhow::Result;
use rustix::process::{Pid, Signal, setpriority_process};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use xtask::cassandra::CassandraCluster;
use xtask::process::{RunCommand, sleep, timed};

/// Share of one core below which a cluster counts as idle.
const IDLE_SHARE: f64 = 0.15;
/// Maximum wait for an idle cluster, in seconds.
const IDLE_WAIT_MAX: u32 = 120;

/// A running cluster.
pub(crate) enum BenchDatabase {
    Dunlin(BenchCluster),
    Cassandra(CassandraCluster),
}

impl BenchDatabase {
    pub(crate) fn is_cassandra(&self) -> bool {
        matches!(self, BenchDatabase::Cassandra(_))
    }

    pub(crate) fn ip(&self, node: usize) -> String {
        match self {
            BenchDatabase::Dunlin(cluster) => cluster.ip(node),
            BenchDatabase::Cassandra(cluster) => cluster.ip(node),
        }
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        match self {
            BenchDatabase::Dunlin(cluster) => cluster.pids(),
            BenchDatabase::Cassandra(cluster) => cluster.pids(),
        }
    }

    fn nodes(&self) -> usize {
        self.pids().len()
    }

    pub(crate) fn dir(&self) -> &Path {
        match self {
            BenchDatabase::Dunlin(cluster) => &cluster.dir,
            BenchDatabase::Cassandra(cluster) => &cluster.dir,
        }
    }

    /// Stops the cluster and deletes its files.
    pub(crate) fn remove(self) -> Result<()> {
        let dir = self.dir().to_owned();
        drop(self);
        Ok(fs::remove_dir_all(dir)?)
    }

    /// Flushes the memtables of all nodes.
    pub(crate) fn flush(&self) -> Result<()> {
        match self {
            BenchDatabase::Dunlin(cluster) => cluster.nodetool_on_all("flush bench"),
            BenchDatabase::Cassandra(cluster) => {
                (1..=self.nodes()).try_for_each(|node| cluster.nodetool(node, "flush bench").map(drop))
            }
        }
    }

    /// Flushes a table on one node.
    pub(crate) fn flush_table(&self, node: usize, table: &str) -> Result<()> {
        let flush = format!("flush bench {table}");
        match self {
            BenchDatabase::Dunlin(cluster) => cluster.nodetool(node, &flush).read()?,
            BenchDatabase::Cassandra(cluster) => cluster.nodetool(node, &flush)?,
        };
        Ok(())
    }

    /// Evicts a node's files from the page cache.
    pub(crate) fn evict_files(&self, node: usize) {
        evict(&self.dir().join(format!("n{node}")));
    }

    /// Drains and stops one node, and returns the seconds from its next start until it serves.
    pub(crate) fn restart(&mut self) -> Result<f64> {
        let last = self.nodes();
        match self {
            BenchDatabase::Dunlin(cluster) => {
                cluster.stop_node(last, Signal::TERM)?;
                timed(|| cluster.start_node(last, "").and_then(|()| cluster.wait_ready(last)))
            }
            BenchDatabase::Cassandra(cluster) => {
                cluster.nodetool(last, "drain")?;
                cluster.stop_node(last);
                timed(|| cluster.start_node(last))
            }
        }
    }

    /// Returns the mean resident memory of a node, in MiB.
    pub(crate) fn resident_mib(&self) -> Result<f64> {
        Ok(self.pids().into_iter().map(system::resident_mib).sum::<Result<f64>>()? / self.nodes() as f64)
    }

    /// Waits until flushes and compactions have ended, so that they do not slow the next workload down.
    pub(crate) fn wait_until_idle(&self) -> Result<()> {
        for _ in 0..IDLE_WAIT_MAX {
            let ((), micros) = system::cpu_time(&self.pids(), || {
                sleep(1.0);
                Ok(())
            })?;
            if micros < IDLE_SHARE * 1e6 {
                return Ok(());
            }
        }
        eprintln!("warning: the cluster is still busy after {IDLE_WAIT_MAX} s without requests");
        Ok(())
    }

    /// Runs `action`, and returns its result and the share of the nodes' CPU time that went to JIT compilers meanwhile.
    pub(crate) fn compiler_share<T>(&self, action: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
        let before = self.compiler_threads()?;
        let (result, total) = system::cpu_time(&self.pids(), action)?;
        let used = |(thread, micros): (PathBuf, f64)| micros - before.get(&thread).unwrap_or(&0.0);
        let compilers = self.compiler_threads()?.into_iter().map(used).fold(0.0, |sum, micros| sum + micros);
        Ok((result, compilers / total.max(1.0)))
    }

    /// Gives JIT compilers the highest priority, since they get little time among hundreds of busy threads.
    pub(crate) fn prioritise_compilers(&self) -> Result<()> {
        let id = |thread: PathBuf| Pid::from_raw(thread.file_name()?.to_str()?.parse().ok()?);
        for thread in self.compiler_threads()?.into_keys().filter_map(id) {
            // This needs root. Without it, the warm-up takes longer.
            let _ = setpriority_process(Some(thread), -20);
        }
        Ok(())
    }

    /// Returns the CPU time in microseconds of each compiler thread, by its directory in `/proc`.
    fn compiler_threads(&self) -> Result<BTreeMap<PathBuf, f64>> {
        let mut threads = BTreeMap::new();
        for pid in self.pids() {
            threads.extend(system::thread_cpu_times(pid)?);
        }
        threads.retain(|thread, _| {
            fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.contains("Compiler"))
        });
        Ok(threads)
    }

    /// Reads a table's files into the page cache, from which other workloads may have displaced them.
    pub(crate) fn load_page_cache(&self, table: &str) {
        // Cassandra appends the table's id to the name of its directory.
        let directory = format!("/bench/{table}{}", if self.is_cassandra() { '-' } else { '/' });
        for_each_file(self.dir(), &|path, mut file| {
            if path.to_string_lossy().contains(&directory) {
                let _ = std::io::copy(&mut file, &mut std::io::sink());
            }
        });
    }

    /// Runs `action`, and meanwhile evicts the cluster's files from the page cache five times a second.
    pub(crate) fn without_page_cache<T: Send>(&self, action: impl FnOnce() -> T + Send) -> T {
        evict(self.dir());
        std::thread::scope(|scope| {
            let running = scope.spawn(action);
            while !running.is_finished() {
                sleep(0.2);
                evict(self.dir());
            }
            running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

/// Evicts all files in a directory from the page cache.
fn evict(directory: &Path) {
    for_each_file(directory, &|_, _file| {
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(_file, 0, None, rustix::fs::Advice::DontNeed);
    });
}

/// Opens each file below `path`. Ignores errors, since compactions delete files.
fn for_each_file(path: &Path, action: &dyn Fn(&Path, fs::File)) {
    if let Ok(entries) = fs::read_dir(path) {
        for entry in entries.flatten() {
            for_each_file(&entry.path(), action);
        }
    } else if let Ok(file) = fs::File::open(path) {
        action(path, file);
    }
}
