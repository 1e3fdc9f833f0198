//! The main figures of all stages side by side: the README's table, and the charts.

use super::figures::{
    FigureRows, StageFigures, cells, describe_build, describe_losses, describe_warm_up, figure, paced_latency,
};
use super::method::{BenchStage, MAIN, PACED};
use super::results::{SavedRun, WorkloadResults};
use super::workloads::CLIENTS;
use crate::chart::BarChart;
use crate::stats::{table_header, thousands};
use anyhow::Result;
use std::fmt::Write;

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

/// Returns the chart of the README, followed by the others. Each has its path relative to `docs`.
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

/// Returns the README's chart and table, the figures in which Cassandra is better, and the setup.
pub(super) fn markdown(run: &SavedRun, stages: &[StageFigures]) -> Result<String> {
    let mut text =
        "![Requests per second of Dunlin and Cassandra](docs/pictures/cassandra-throughput.svg)\n".to_owned();
    writeln!(text, "\n{}", table_header(&format!("measurement | {}", COLUMNS.join(" | "))))?;
    for (label, values) in rates(stages) {
        writeln!(text, "| {label} | {} |", cells(values.into_iter().map(figure)))?;
    }
    for name in PACED {
        let cell = |WorkloadResults { paced, .. }: WorkloadResults| match paced.rate.0.len() {
            0 => figure(f64::NAN),
            _ => format!("{} at {}/s", paced_latency(&paced, &paced.p99_ms), thousands(paced.scheduled)),
        };
        let values = cells(workload_columns(stages, name).into_iter().map(cell));
        writeln!(text, "| p99 of {name}s at an equal rate (ms) | {values} |")?;
    }
    let last_row = |rows: fn(&StageFigures) -> FigureRows| {
        let values = by_column(stages, f64::NAN, |figures| Some(rows(figures).pop()?.1));
        cells(values.into_iter().map(figure))
    };
    writeln!(text, "| memory of a node afterwards (MiB) | {} |", last_row(StageFigures::memory))?;
    writeln!(text, "| restart of a node (s) | {} |", last_row(StageFigures::start_up))?;
    write!(text, "\n{}\n{}", describe_losses(stages), setup(run, stages))?;
    Ok(text)
}

fn setup(run: &SavedRun, stages: &[StageFigures]) -> String {
    let SavedRun { machine, cassandra_version, method, .. } = run;
    let all = shown().into_iter().flat_map(|(name, _)| workload_columns(stages, name));
    let spread = all.map(|results| results.rate.max() / results.rate.min()).fold(1.0, f64::max);
    let shares = stages.iter().map(|figures| match figures.stage {
        BenchStage::Vectors => figures.compiler_share(|_| true),
        _ => figures.compiler_share(|workload| MAIN.contains(&workload.name)),
    });
    format!(
        "These are medians from `cargo xtask bench cassandra`. The rates of its rounds differ by up to a factor of {spread:.1}.\n\
         Machine: {machine}.\n\
         Three nodes served prepared statements at QUORUM; vectors had one node with twice the heap.\n\
         Large tables started with {} rows.\n\
         Dunlin fsyncs by default, and Cassandra does not. Dunlin always fsyncs conditional writes and counters.\n\
         Cassandra {cassandra_version} had heaps of {} GiB, its settings for new clusters, and a warm-up in each mode.\n{}{}",
        thousands(method.rows as f64),
        method.heap,
        describe_warm_up(shares.fold(f64::NAN, f64::max)),
        describe_build(run),
    )
}
