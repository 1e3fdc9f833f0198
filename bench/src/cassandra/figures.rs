//! The figures of each stage, and those in which Cassandra is better. A figure that was not measured is NaN.

use super::method::BenchStage;
use super::results::{DatabaseResults, PacedResults, SavedRun, WorkloadResults};
use super::workloads::BenchWorkload;
use crate::stats::{Measurements, figure};
use anyhow::Result;

const NAMES: [&str; 2] = ["Dunlin", "Cassandra"];
/// Share of the scheduled requests that a database must serve in time to sustain their rate.
const SUSTAINED_SHARE: f64 = 0.9;
/// Share of the CPU time in JIT compilers from which the pages warn of an incomplete warm-up.
const COMPILER_SHARE_NOTED: f64 = 0.05;

/// The figures of a workload that are compared, most important first: the unit, and whether more is better.
const COMPARED: [(&str, bool, fn(&WorkloadResults) -> f64); 6] = [
    ("requests/s", true, |results| results.rate.median()),
    ("in recall", true, |results| results.recall.median()),
    ("ms in p99 at an equal rate", false, |results| results.paced.p99_ms.median()),
    ("ms in p50 at an equal rate", false, |results| results.paced.p50_ms.median()),
    ("ms in p99", false, |results| results.p99_ms.median()),
    ("KiB of disk reads per request", false, |results| results.disk_kib.median()),
];

/// Labelled rows, each with one value per database.
pub(super) type FigureRows = Vec<(String, Vec<f64>)>;

/// The workloads and results of one stage.
pub(super) struct StageFigures {
    pub stage: BenchStage,
    pub workloads: Vec<BenchWorkload>,
    /// Dunlin's results, followed by Cassandra's unless the run leaves it out.
    pub results: Vec<DatabaseResults>,
}

impl StageFigures {
    /// Returns the stages of a run, including those that it has not reached.
    pub(super) fn of_run(run: &SavedRun) -> Result<Vec<StageFigures>> {
        let figures = |(stage, workloads): (BenchStage, Vec<BenchWorkload>)| {
            let mut results = vec![run.results(stage, false)];
            results.extend((!run.method.dunlin_only).then(|| run.results(stage, true)));
            StageFigures { stage, workloads, results }
        };
        Ok(run.method.stages()?.into_iter().map(figures).collect())
    }

    /// Returns the names of the databases.
    pub(super) fn names(&self) -> &'static [&'static str] {
        &NAMES[..self.results.len()]
    }

    /// Returns each database's measurements of a workload.
    pub(super) fn of(&self, name: &str) -> Vec<WorkloadResults> {
        self.results.iter().map(|results| results.workload(name)).collect()
    }

    pub(super) fn rows(
        &self,
        keep: fn(&BenchWorkload) -> bool,
        value: fn(&WorkloadResults) -> f64,
    ) -> FigureRows {
        let kept = self.workloads.iter().filter(|workload| keep(workload));
        kept.map(|workload| (workload.label.clone(), self.of(workload.name).iter().map(value).collect()))
            .collect()
    }

    fn pairs(&self, labels: [&str; 2], values: fn(&DatabaseResults) -> &[Measurements; 2]) -> FigureRows {
        let row = |index: usize| self.results.iter().map(|results| values(results)[index].median()).collect();
        [0, 1].map(|index| (labels[index].to_owned(), row(index))).into()
    }

    /// Returns the resident memory of a node in MiB, before and after the workloads.
    pub(super) fn memory(&self) -> FigureRows {
        self.pairs(["empty node", "after the workloads"], |results| &results.memory_mib)
    }

    /// Returns the seconds until a new cluster serves, and until a restarted node does.
    pub(super) fn start_up(&self) -> FigureRows {
        self.pairs(["new cluster", "restart of one node"], |results| &results.start_s)
    }

    /// Returns the mean share of Cassandra's CPU time that JIT compilers took in the workloads that `keep` selects.
    pub(super) fn compiler_share(&self, keep: fn(&BenchWorkload) -> bool) -> f64 {
        let rows = self.rows(keep, |results| results.compiler_share.median());
        let shares = rows.iter().filter_map(|(_, shares)| shares.get(1).copied());
        let measured: Vec<f64> = shares.filter(|share| !share.is_nan()).collect();
        measured.iter().sum::<f64>() / measured.len() as f64
    }
}

/// Returns the sentence that says how far Cassandra was warmed up, and a warning if that was not enough.
pub(super) fn describe_warm_up(compiler_share: f64) -> String {
    let percent = figure(100.0 * compiler_share);
    let warning = warm_up_warning(compiler_share);
    format!("Its JIT compilers took {percent} % of its CPU time during the measurements.\n{warning}")
}

/// Returns a warning if Cassandra was not warmed up, and otherwise nothing.
pub(super) fn warm_up_warning(compiler_share: f64) -> &'static str {
    if compiler_share >= COMPILER_SHARE_NOTED {
        "**Cassandra was not fully warmed up, so these figures understate it.**\n"
    } else {
        ""
    }
}

/// Returns the sentence that says how Dunlin was built, if the run records that.
pub(super) fn describe_build(run: &SavedRun) -> &'static str {
    if run.method.profile_guided {
        "Dunlin was the profile-guided build of a release, whose training includes these workloads.\n"
    } else {
        ""
    }
}

/// Returns a warning if Cassandra's p99 at an equal rate was no lower than at full load, which suggests a disturbance.
fn describe_unexplained_latencies(stages: &[StageFigures]) -> String {
    let mut found = Vec::new();
    for figures in stages {
        for workload in &figures.workloads {
            if let [_, WorkloadResults { p99_ms, paced, .. }] = figures.of(workload.name).as_slice()
                && paced.p99_ms.median() >= p99_ms.median()
            {
                let [min, max] = [paced.p99_ms.min(), paced.p99_ms.max()].map(figure);
                found.push(format!("{} {} ({min} to {max} ms)", workload.label, figures.stage.label()));
            }
        }
    }
    if found.is_empty() {
        return String::new();
    }
    format!(
        "Cassandra's p99 at an equal rate was no lower than at full load, and so may not be its best, in\n{}.\n",
        found.join("; ")
    )
}

/// Returns the paragraph that names where Cassandra is better, where the rates of the rounds overlap, and which figures
/// may be wrong.
pub(super) fn describe_losses(stages: &[StageFigures]) -> String {
    let (mut lost, mut level) = (Vec::new(), Vec::new());
    for figures in stages {
        let stage = figures.stage.label();
        for workload in &figures.workloads {
            let both = figures.of(workload.name);
            let [dunlin, cassandra] = both.as_slice() else { continue };
            let first_loss = COMPARED.iter().find_map(|&(unit, is_more_better, value)| {
                loss(value(dunlin), value(cassandra), is_more_better, unit)
            });
            if let Some(values) = first_loss {
                lost.push(format!("{} {stage} ({values})", workload.label));
            } else if dunlin.rate.min() <= cassandra.rate.max() {
                level.push(format!("{} {stage}", workload.label));
            }
        }
        for (unit, rows) in [("MiB", figures.memory()), ("s", figures.start_up())] {
            for (label, values) in rows {
                let [dunlin, cassandra] = values[..] else { continue };
                lost.extend(
                    loss(dunlin, cassandra, false, unit).map(|text| format!("{label} {stage} ({text})")),
                );
            }
        }
    }
    let mut text = if lost.is_empty() {
        "Dunlin loses in none of the medians below.\n".to_owned()
    } else {
        format!("**Dunlin loses** in {}.\n", lost.join(";\n"))
    };
    if !level.is_empty() {
        text += &format!("**It is not clearly faster** in {}.\n", level.join(";\n"));
    }
    if stages.iter().flat_map(|figures| &figures.results).any(|results| !results.is_complete) {
        text += "**This run is incomplete.**\n";
    }
    text + &describe_unexplained_latencies(stages)
}

/// Returns both values if Cassandra's is the better one.
fn loss(dunlin: f64, cassandra: f64, is_more_better: bool, unit: &str) -> Option<String> {
    let is_lost = if is_more_better { dunlin < cassandra } else { dunlin > cassandra };
    let (dunlin, cassandra) = (figure(dunlin), figure(cassandra));
    (is_lost && dunlin != cassandra).then(|| format!("{dunlin} against {cassandra} {unit}"))
}

/// Formats a latency of an open loop, which means nothing if the database fell behind the schedule.
pub(super) fn paced_latency(results: &PacedResults, milliseconds: &Measurements) -> String {
    if results.rate.median() < SUSTAINED_SHARE * results.scheduled {
        return "not sustained".to_owned();
    }
    figure(milliseconds.median())
}

/// Joins the cells of a row of a Markdown table.
pub(super) fn cells(values: impl Iterator<Item = String>) -> String {
    values.collect::<Vec<_>>().join(" | ")
}
