//! Summary statistics of a batch of runs.

use crate::buggify::BUGGIFY_POINTS;
use crate::fault_kinds::KINDS;
use crate::run::SimReport;
use dunlin_testkit::executor::PreemptionCounts;
use dunlin_types::time::Nanos;
use std::collections::BTreeMap;
use std::fmt;

/// Events for which the runs are counted too, because a few runs could account for any total.
const COUNTED_BY_RUN: [&str; 12] = [
    "cart served by fallbacks",
    "changes_differed",
    "disk_stalled",
    "floor checked after a doubling",
    "label_adopted",
    "label_adopted_unread",
    "records_ingested",
    "relay_failed",
    "stream_file_ingested",
    "stream_labels_copied",
    "stream_relayed",
    "stream_resumed",
];

/// Totals accumulated over several runs.
#[derive(Default)]
pub struct Summary {
    runs: u64,
    simulated: Nanos,
    polls: u64,
    messages: u64,
    writes: [u64; 3],
    reads: [u64; 2],
    reads_checked: u64,
    coverage: BTreeMap<&'static str, u64>,
    /// Number of runs with each event of [`COUNTED_BY_RUN`].
    runs_with: [u64; COUNTED_BY_RUN.len()],
    branches: BTreeMap<&'static str, u64>,
    preemptions: BTreeMap<&'static str, PreemptionCounts>,
    /// Seeds whose runs had violations, in ascending order.
    pub failed: Vec<u64>,
}

impl Summary {
    /// Adds the report of one run to the totals.
    pub fn add(&mut self, seed: u64, report: &SimReport) {
        self.runs += 1;
        self.simulated += report.simulated;
        self.polls += report.polls;
        self.messages += report.network.sent;
        self.reads_checked += report.reads_checked;
        for (sum, n) in self.writes.iter_mut().zip(report.writes) {
            *sum += n;
        }
        for (sum, n) in self.reads.iter_mut().zip(report.reads) {
            *sum += n;
        }
        for (sums, counts) in [(&mut self.coverage, &report.coverage), (&mut self.branches, &report.branches)]
        {
            for (what, times) in counts {
                *sums.entry(what).or_default() += times;
            }
        }
        for (runs, event) in self.runs_with.iter_mut().zip(COUNTED_BY_RUN) {
            *runs += u64::from(report.coverage.contains_key(event));
        }
        for (point, counts) in &report.preemptions {
            let sums = self.preemptions.entry(point).or_default();
            sums.reached += counts.reached;
            sums.suspended += counts.suspended;
            sums.interleaved += counts.interleaved;
        }
        if !report.violations.is_empty() {
            self.failed.push(seed);
            self.failed.sort_unstable();
        }
    }

    fn of(&self, wanted: impl Fn(&str) -> bool) -> impl Iterator<Item = (&'static str, u64)> {
        self.coverage.iter().filter(move |(what, _)| wanted(what)).map(|(what, times)| (*what, *times))
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [acknowledged, rejected, unknown] = self.writes;
        let [succeeded, failed] = self.reads;
        writeln!(
            f,
            "seeds: {}, {:.2} simulated hours, {} polls, {} messages",
            self.runs,
            self.simulated as f64 / 3.6e12,
            self.polls,
            self.messages
        )?;
        writeln!(
            f,
            "operations: {}; writes: {acknowledged} acknowledged, {rejected} rejected, {unknown} unknown; \
             reads: {succeeded} succeeded, {failed} failed; {} reads and final states checked",
            acknowledged + rejected + unknown + succeeded + failed,
            self.reads_checked
        )?;
        let faults: Vec<(&str, u64)> =
            self.of(|what| what.starts_with("fault ")).map(|(what, n)| (&what[6..], n)).collect();
        writeln!(f, "faults: {}{}", faults.iter().map(|(_, n)| n).sum::<u64>(), list(faults.into_iter()))?;
        let branches = self.branches.iter().map(|(what, times)| (*what, *times));
        writeln!(f, "buggify points triggered: {}{}", self.branches.values().sum::<u64>(), list(branches))?;
        let was_injected = |kind: &&str| self.coverage.contains_key(format!("fault {kind}").as_str());
        let untaken = BUGGIFY_POINTS.into_iter().filter(|branch| !self.branches.contains_key(branch));
        let never: Vec<&str> = KINDS.into_iter().filter(|kind| !was_injected(kind)).chain(untaken).collect();
        writeln!(f, "faults and buggify points that never occurred: {never:?}")?;
        writeln!(f, "preemption points (reached, suspended, interleaved with another thread of the node):")?;
        for (point, PreemptionCounts { reached, suspended, interleaved }) in &self.preemptions {
            writeln!(f, "{reached:>10} {suspended:>10} {interleaved:>10} {point}")?;
        }
        writeln!(f, "runs with:{}", list(COUNTED_BY_RUN.into_iter().zip(self.runs_with)))?;
        let is_code = |what: &str| what.starts_with(|first: char| first.is_ascii_uppercase());
        writeln!(f, "errors:{}", list(self.of(is_code)))?;
        writeln!(f, "watchers:{}", list(self.of(|what| what.starts_with("watch"))))?;
        writeln!(f, "indexes:{}", list(self.of(|what| what.starts_with("index"))))?;
        writeln!(f, "with a member absent:{}", list(self.of(|what| what.starts_with("absence"))))?;
        let is_listed = |what: &str| {
            is_code(what)
                || ["fault ", "watch", "index", "absence"].iter().any(|group| what.starts_with(group))
        };
        writeln!(f, "events:{}", list(self.of(|what| !is_listed(what))))
    }
}

/// Formats counters, one per line.
fn list<'a>(counts: impl Iterator<Item = (&'a str, u64)>) -> String {
    counts.map(|(what, times)| format!("\n{times:>10} {what}")).collect()
}
