//! Instructions for each request: their file, their comparison and their table.

use crate::stages;
use crate::stats::{table_header, thousands};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use xtask::process::root;

/// The file with the counts of the checked-out code, relative to the repository.
pub(super) const FILE: &str = "bench/cost.json";
/// Percentage by which a count may exceed the saved one.
pub(super) const RISE_PERCENT_MAX: u64 = 5;

/// The instructions of one request, summed over the nodes, by stage.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct RequestCounts(BTreeMap<String, u64>);

/// The counts of several workloads, by their names.
pub(super) type WorkloadCounts = BTreeMap<String, RequestCounts>;

impl RequestCounts {
    /// Divides the instructions of all nodes by the number of requests.
    pub(super) fn new(nodes: &[BTreeMap<&str, f64>], requests: usize) -> RequestCounts {
        let mean = |stage| nodes.iter().filter_map(|node| node.get(stage)).sum::<f64>() / requests as f64;
        let counts = stages::all().map(|stage| (stage.to_owned(), mean(stage).round() as u64));
        RequestCounts(counts.filter(|(_, count)| *count > 0).collect())
    }

    pub(super) fn total(&self) -> u64 {
        self.0.values().sum()
    }

    /// Returns the total without the stages that depend on how many requests share a packet or a log write.
    pub(super) fn path(&self) -> u64 {
        let batched = [stages::QUIC, stages::SCHEDULER, stages::COMMIT_LOG];
        self.total() - batched.map(|stage| self.of(stage)).iter().sum::<u64>()
    }

    fn of(&self, stage: &str) -> u64 {
        self.0.get(stage).copied().unwrap_or(0)
    }

    /// Returns whether the total or the path exceeds that of `saved` by more than [`RISE_PERCENT_MAX`].
    pub(super) fn has_risen_from(&self, saved: &RequestCounts) -> bool {
        let counts = [RequestCounts::total, RequestCounts::path];
        counts.iter().any(|count| 100 * count(self) > (100 + RISE_PERCENT_MAX) * count(saved))
    }
}

/// Reads [`FILE`].
pub(super) fn load() -> Result<WorkloadCounts> {
    let text = fs::read_to_string(root().join(FILE)).with_context(|| format!("cannot read {FILE}"))?;
    Ok(serde_json::from_str(&text)?)
}

/// Replaces [`FILE`].
pub(super) fn save(counts: &WorkloadCounts) -> Result<()> {
    Ok(fs::write(root().join(FILE), serde_json::to_string_pretty(counts)? + "\n")?)
}

/// Prints a table with a column for each workload, and the ratios to `base`.
pub(super) fn print(names: &[&str], counts: &WorkloadCounts, base: &WorkloadCounts) {
    let row = |title: &str, count: &dyn Fn(&RequestCounts) -> u64| {
        let cell = |name: &&str| {
            let own = count(&counts[*name]) as f64;
            match base.get(*name).map(count).filter(|base| *base > 0) {
                Some(base) => format!("{} ({:.2})", thousands(own), own / base as f64),
                None => thousands(own),
            }
        };
        println!("| {title} | {} |", Vec::from_iter(names.iter().map(cell)).join(" | "));
    };

    println!("{}", table_header(&format!("stage | {}", names.join(" | "))));
    for stage in stages::all() {
        row(stage, &|counts| counts.of(stage));
    }
    row("**path**", &RequestCounts::path);
    row("**total**", &RequestCounts::total);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cost::workloads::{CostWorkload, SAVED};

    #[test]
    fn rise_of_the_total_or_of_the_path_is_detected() {
        let counts =
            |storage, quic| RequestCounts::new(&[[("storage", storage), (stages::QUIC, quic)].into()], 1);
        let has_risen = |storage, quic| counts(storage, quic).has_risen_from(&counts(100.0, 100.0));
        assert!(!has_risen(105.0, 105.0) && !has_risen(50.0, 160.0));
        assert!(has_risen(106.0, 50.0) && has_risen(100.0, 111.0));
    }

    #[test]
    fn file_has_the_default_workloads_and_known_stages() {
        let saved = load().unwrap();
        assert!(SAVED.iter().all(|name| saved.contains_key(*name)));
        for (name, counts) in saved {
            CostWorkload::named(&name).unwrap();
            assert_eq!(stages::all().map(|stage| counts.of(stage)).sum::<u64>(), counts.total(), "{name}");
        }
    }
}
