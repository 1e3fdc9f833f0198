//! The options of the comparison, and the workloads of each of its stages.

use super::workloads::{self, BenchWorkload};
use anyhow::{Result, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// The workloads that run with and without fsync. They come first, because a JVM that has compiled its code for many
/// kinds of statements may run each of them slower.
pub(super) const MAIN: [&str; 7] =
    ["put", "get", "single-put", "single-get", "condition-insert", "condition-single", "counter-many"];
/// The other workloads that run by default.
const FURTHER: [&str; 11] = [
    "slice",
    "partition-put",
    "collection-small",
    "scan-count",
    "condition-hot",
    "counter-hot",
    "index-put",
    "index-unique",
    "ann-large",
    "ann-clustered",
    "ann-put",
];
/// The workloads whose latency is also measured at an equal rate.
pub(super) const PACED: [&str; 2] = ["put", "get"];

/// A part of the comparison, for which each database starts a new cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum BenchStage {
    /// Three nodes that fsync before each acknowledgement, as Dunlin does by default
    Fsync,
    /// Three nodes that fsync in the background, as Cassandra does by default
    NoFsync,
    /// Vector search on one node, which fsyncs in the background
    Vectors,
}

impl BenchStage {
    /// Returns the number of nodes, each of which has a replica of every row.
    pub(super) fn nodes(self) -> usize {
        // Three nodes of Cassandra that share a few cores take too long to index the vectors.
        if self == BenchStage::Vectors { 1 } else { 3 }
    }

    pub(super) fn is_durable(self) -> bool {
        self == BenchStage::Fsync
    }

    /// Returns the words that follow the label of a workload.
    pub(super) fn label(self) -> &'static str {
        match self {
            BenchStage::Fsync => "with fsync",
            BenchStage::NoFsync => "without fsync",
            BenchStage::Vectors => "on one node",
        }
    }
}

/// The options that determine what is measured, and how.
#[derive(Clone, Serialize, Deserialize, clap::Args)]
pub(super) struct BenchMethod {
    /// Prefixes of the workloads to run: put, get, single, slice, partition, queue, collection, scan, condition,
    /// counter, index, ann, cold [default: a selection]
    pub workloads: Vec<String>,
    /// Run all workloads
    #[arg(long, conflicts_with = "workloads")]
    pub all: bool,
    /// Run only these stages
    #[arg(long, value_name = "STAGE", value_delimiter = ',')]
    pub only: Vec<BenchStage>,
    /// State in the results that the binaries are from `cargo xtask dist`
    #[arg(long)]
    pub profile_guided: bool,
    /// Do not measure Cassandra
    #[arg(long)]
    pub dunlin_only: bool,
    /// Number of rows in the large tables; the other tables are in proportion
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(2000..))]
    pub rows: u64,
    /// Number of rounds; medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub runs: u32,
    /// Duration of each measurement; those at an equal rate take twice as long
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub seconds: u32,
    /// Size of the heap of each Cassandra node, in GiB; a single node gets twice as much
    #[arg(long, default_value_t = 4)]
    pub heap: u32,
    /// Maximum duration of each of Cassandra's warm-ups, in seconds
    #[arg(long, default_value_t = 600)]
    pub warm_up: u32,
}

impl BenchMethod {
    /// Returns whether the run has all that the README shows.
    pub(super) fn covers_readme(&self) -> bool {
        self.workloads.is_empty() && self.only.is_empty() && !self.dunlin_only
    }

    pub(super) fn heap_gib(&self, stage: BenchStage) -> u32 {
        if stage.nodes() == 1 { 2 * self.heap } else { self.heap }
    }

    /// Returns the stages that have workloads, in the order in which they run.
    pub(super) fn stages(&self) -> Result<Vec<(BenchStage, Vec<BenchWorkload>)>> {
        let mut stages = Vec::new();
        for &stage in BenchStage::value_variants() {
            let mut selected = workloads::select(self.rows, &self.workloads)?;
            selected.retain(|workload| self.includes(stage, workload.name));
            if !selected.is_empty() && (self.only.is_empty() || self.only.contains(&stage)) {
                stages.push((stage, selected));
            }
        }
        ensure!(!stages.is_empty(), "the stages of --only have none of these workloads");
        Ok(stages)
    }

    fn includes(&self, stage: BenchStage, name: &'static str) -> bool {
        let is_further = !stage.is_durable() && (self.all || FURTHER.contains(&name));
        let is_selected = !self.workloads.is_empty() || MAIN.contains(&name) || is_further;
        is_selected && name.starts_with("ann-") == (stage == BenchStage::Vectors)
    }
}

#[cfg(test)]
impl BenchMethod {
    /// Parses a command line.
    pub(super) fn from_arguments(arguments: &str) -> BenchMethod {
        let command = <BenchMethod as clap::Args>::augment_args(clap::Command::new("cassandra"));
        let matches = command.no_binary_name(true).get_matches_from(arguments.split_whitespace());
        clap::FromArgMatches::from_arg_matches(&matches).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(arguments: &str) -> Vec<Vec<&'static str>> {
        let stages = BenchMethod::from_arguments(arguments).stages().unwrap();
        stages.iter().map(|(_, selected)| selected.iter().map(|workload| workload.name).collect()).collect()
    }

    #[test]
    fn stages_divide_the_workloads() {
        let default = names("");
        assert_eq!(default[0], MAIN);
        assert_eq!(default[1].len() + default[2].len(), MAIN.len() + FURTHER.len());
        assert_eq!(default[2], ["ann-large", "ann-clustered", "ann-put"]);
        let all = names("--all");
        assert_eq!(all[0], MAIN);
        assert_eq!(all[1].len() + all[2].len(), workloads::all(2000).len());
        assert_eq!(names("index-put ann-put --only fsync"), [["put", "index-put"]]);
        assert!(BenchMethod::from_arguments("put --only vectors").stages().is_err());
    }
}
