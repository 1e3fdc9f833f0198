//! The main figures of all stages side by side: the README's part, and the charts.

use super::figures::{FigureRows, StageFigures, describe_build, warm_up_warning};
use super::method::{BenchStage, MAIN, PACED};
use super::results::{SavedRun, WorkloadResults};
use super::workloads::CLIENTS;
use crate::chart::BarChart;
use crate::comparison::{Comparison, RunSummary};
use crate::stats::figure;

const COLUMNS: [&str; 4] = ["Dunlin, fsync", "Cassandra, fsync", "Dunlin, no fsync", "Cassandra, no fsync"];

/// Returns the names and labels of the workloads whose rates are shown.
fn shown() -> [(&'static str, String); 7] {
    [
        ("put", format!("puts/s, {CLIENTS} clients")),
        ("get", format!("gets/s, {CLIENTS} clients")),
        ("single-put", "puts/s, 1 client".to_owned()),
        ("single-get", "gets/s, 1 client".to_owned()),
        ("condition-single", "conditional writes/s, 1 client".to_owned()),
        ("counter-many", format!("counter increments/s, {CLIENTS} clients")),
        ("ann-clustered", "vector searches/s, 1 client".to_owned()),
    ]
}

/// Returns one value for each of the [`COLUMNS`]. `pair` gives those of a stage, if it has them.
fn by_column<T: Clone>(
    stages: &[StageFigures],
    missing: T,
    pair: impl Fn(&StageFigures) -> Option<Vec<T>>,
) -> Vec<T> {
    let mut values = Vec::new();
    for (is_durable, end) in [(true, 2), (false, 4)] {
        let mut matching = stages.iter().filter(|figures| figures.stage.is_durable() == is_durable);
        values.extend(matching.find_map(&pair).unwrap_or_default());
        values.resize(end, missing.clone());
    }
    values
}

fn workload_columns(stages: &[StageFigures], name: &str) -> Vec<WorkloadResults> {
    by_column(stages, WorkloadResults::default(), |figures| {
        figures.workloads.iter().any(|workload| workload.name == name).then(|| figures.of(name))
    })
}

fn rates(stages: &[StageFigures]) -> FigureRows {
    let row =
        |name: &str| workload_columns(stages, name).iter().map(|results| results.rate.median()).collect();
    shown().map(|(name, label)| (label, row(name))).into()
}

/// Returns the charts. Each has its path relative to `docs`.
pub(super) fn charts(stages: &[StageFigures]) -> Vec<(String, BarChart<'static>)> {
    let latency = |name: &str| {
        let all = workload_columns(stages, name);
        (name.to_owned(), all.iter().map(|results| results.paced.p99_ms.median()).collect::<Vec<_>>())
    };
    let latencies = Vec::from(PACED.map(latency));
    let mut charts = vec![
        ("throughput", "Requests per second (more is better)", &COLUMNS[..], rates(stages), true),
        ("latency", "p99 latency at an equal rate, in milliseconds", &COLUMNS[..], latencies, false),
    ];
    if let Some(figures) = stages.iter().find(|figures| figures.stage == BenchStage::NoFsync) {
        let indexes = figures.rows(|workload| workload.table.is_indexed(), |results| results.rate.median());
        charts.extend([
            ("indexes", "Indexes: requests per second, without fsync", figures.names(), indexes, true),
            ("memory", "Resident memory per node in MiB", figures.names(), figures.memory(), false),
            ("start-up", "Start-up time in seconds", figures.names(), figures.start_up(), false),
        ]);
    }
    let mut files = Vec::new();
    for (name, title, series, groups, scales_each_group) in charts {
        if !groups.is_empty() {
            let chart = BarChart { title, series, groups, format: figure, scales_each_group };
            files.push((format!("pictures/cassandra-{name}.svg"), chart));
        }
    }
    files
}

/// Returns the ratios of the rates in each stage, and a note with the setup, the memory and the time of a restart.
pub(super) fn of_run(run: &SavedRun, stages: &[StageFigures]) -> RunSummary {
    let SavedRun { machine, cassandra_version, .. } = run;
    let compare = |figures: &StageFigures| {
        let setup = if figures.stage.is_durable() { "" } else { ", both without fsync" };
        let rates = figures.rows(|_| true, |results| results.rate.median()).into_iter();
        Comparison {
            store: format!("Cassandra {cassandra_version}{setup}"),
            ratios: rates.filter_map(|(label, rates)| Some((label, rates[0] / rates.get(1)?))).collect(),
        }
    };
    let last_row = |rows: fn(&StageFigures) -> FigureRows| {
        let values = by_column(stages, f64::NAN, |figures| Some(rows(figures).pop()?.1));
        [values[0], values[1]].map(figure)
    };
    let [memory, other_memory] = last_row(StageFigures::memory);
    let [restart, other_restart] = last_row(StageFigures::start_up);

    let all = shown().into_iter().flat_map(|(name, _)| workload_columns(stages, name));
    let spread = all.map(|results| results.rate.max() / results.rate.min()).fold(1.0, f64::max);
    let mut note = format!(
        "Beside Cassandra, {CLIENTS} clients use a driver, on {machine}; rounds differ by up to a factor of {spread:.1}.\n\
         A node then takes {memory} MiB against Cassandra's {other_memory}, and restarts in {restart} s against {other_restart}.\n{}",
        describe_build(run),
    );

    let shares =
        stages.iter().map(|figures| figures.compiler_share(|workload| MAIN.contains(&workload.name)));
    note += warm_up_warning(shares.fold(f64::NAN, f64::max));
    if stages.iter().flat_map(|figures| &figures.results).any(|results| !results.is_complete) {
        note += "**This run is incomplete.**\n";
    }
    RunSummary { comparisons: stages.iter().map(compare).collect(), note }
}
