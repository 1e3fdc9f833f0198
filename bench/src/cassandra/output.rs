//! The tables of the comparison in `docs/reference/benchmarks.md`.

use super::figures::{
    FigureRows, StageFigures, cells, describe_build, describe_losses, describe_warm_up, paced_latency,
};
use super::method::{BenchStage, PACED};
use super::results::{SavedRun, WorkloadResults};
use super::workloads::{BenchWorkload, CLIENTS};
use crate::stats::{figure, table_header, thousands};
use anyhow::Result;
use std::fmt::Write;

/// Returns the description of a run, the figures in which Cassandra is better, `charts`, and the tables of each stage.
pub(super) fn markdown(run: &SavedRun, stages: &[StageFigures], charts: &str) -> Result<String> {
    let SavedRun { machine, method, .. } = run;
    let (rows, runs, seconds) = (thousands(method.rows as f64), method.runs, method.seconds);
    let mut text = format!(
        "Machine: {machine}.\n\
         Large tables have {rows} rows, and up to {CLIENTS} requests are in flight.\n\
         Each figure is the median of {runs} rounds of {seconds} s; brackets give the range.\n"
    );
    text += describe_build(run);
    if !method.dunlin_only {
        write!(text, "\n{}", describe_losses(stages))?;
    }
    text += charts;
    for figures in stages {
        text += &description(run, figures)?;
        text += &main_table(figures)?;
        text += &paced_table(figures)?;
        text += &small_tables(figures)?;
    }
    Ok(text)
}

fn description(run: &SavedRun, figures: &StageFigures) -> Result<String> {
    let (heading, setup) = match figures.stage {
        BenchStage::Fsync => {
            ("With fsync", "Three nodes acknowledge writes after fsync, which is Dunlin's default.")
        }
        BenchStage::NoFsync => {
            ("Without fsync", "Three nodes acknowledge writes before fsync, which is Cassandra's default.")
        }
        BenchStage::Vectors => {
            ("Vector search beside Cassandra", "One node acknowledges writes before fsync.")
        }
    };
    let mut text = format!("\n### {heading}\n\n{setup}\n");
    if let Some(cassandra) = figures.results.get(1) {
        let (version, heap) = (&run.cassandra_version, run.method.heap_gib(figures.stage));
        let warm_up_s = cassandra.warm_up_s;
        writeln!(
            text,
            "Cassandra {version} had a heap of {heap} GiB per node, and {warm_up_s:.0} s of warm-up."
        )?;
        text += &describe_warm_up(figures.compiler_share(|_| true));
    }
    Ok(text)
}

/// Returns the headers of one column for each database.
fn columns(figures: &StageFigures, unit: &str) -> String {
    cells(figures.names().iter().map(|name| format!("{name}: {unit}")))
}

fn main_table(figures: &StageFigures) -> Result<String> {
    let [rates, p99, cpu] = ["requests/s", "p99 (ms)", "CPU (µs)"].map(|unit| columns(figures, unit));
    let ratio = if figures.results.len() > 1 { " | ratio" } else { "" };
    let mut text = format!("\n{}\n", table_header(&format!("workload | {rates}{ratio} | {p99} | {cpu}")));
    for workload in &figures.workloads {
        let all = figures.of(workload.name);
        let rates = all.iter().map(|WorkloadResults { rate, .. }| match rate.0.len() {
            0 | 1 => figure(rate.median()),
            _ => format!("{} [{}–{}]", figure(rate.median()), figure(rate.min()), figure(rate.max())),
        });
        let ratio = all.get(1).map(|cassandra| all[0].rate.median() / cassandra.rate.median());
        let p99 = all.iter().map(|results| results.p99_ms.median());
        let cpu = all.iter().map(|results| results.cpu_us.median());
        let others = ratio.into_iter().chain(p99).chain(cpu).map(figure);
        writeln!(text, "| {} | {} |", workload.label, cells(rates.chain(others)))?;
    }
    Ok(text)
}

fn paced_table(figures: &StageFigures) -> Result<String> {
    let mut rows = String::new();
    for workload in figures.workloads.iter().filter(|workload| PACED.contains(&workload.name)) {
        let all = figures.of(workload.name);
        let scheduled = all.iter().map(|results| results.paced.scheduled).fold(0.0, f64::max);
        let p50 = all.iter().map(|results| paced_latency(&results.paced, &results.paced.p50_ms));
        let p99 = all.iter().map(|results| paced_latency(&results.paced, &results.paced.p99_ms));
        if scheduled > 0.0 {
            writeln!(rows, "| {} | {} | {} |", workload.label, thousands(scheduled), cells(p50.chain(p99)))?;
        }
    }
    let [p50, p99] = ["p50 (ms)", "p99 (ms)"].map(|unit| columns(figures, unit));
    let header = table_header(&format!("at an equal rate | requests/s | {p50} | {p99}"));
    Ok(if rows.is_empty() { rows } else { format!("\n{header}\n{rows}") })
}

fn small_tables(figures: &StageFigures) -> Result<String> {
    let mut errors = figures.rows(|_| true, |results| results.errors);
    errors.retain(|(_, counts)| counts.iter().any(|&count| count > 0.0));
    let recall = figures.rows(|workload| workload.recall.is_some(), |results| results.recall.median());
    let disk = figures.rows(|workload| workload.is_cold, |results| results.disk_kib.median());
    let tables = [
        ("recall of the 10 nearest", recall),
        ("ratio of requests/s", baseline_ratios(figures)),
        ("resident memory per node (MiB)", figures.memory()),
        ("start-up (s)", figures.start_up()),
        ("disk reads per request (KiB)", disk),
        ("failed requests", errors),
    ];
    let mut text = String::new();
    for (title, rows) in tables.iter().filter(|(_, rows)| !rows.is_empty()) {
        writeln!(text, "\n{}", table_header(&format!("{title} | {}", figures.names().join(" | "))))?;
        for (label, values) in rows {
            writeln!(text, "| {label} | {} |", cells(values.iter().copied().map(figure)))?;
        }
    }
    Ok(text)
}

fn baseline_ratios(figures: &StageFigures) -> FigureRows {
    let row = |workload: &BenchWorkload| {
        let baseline = figures.workloads.iter().find(|other| Some(other.name) == workload.baseline)?;
        let pairs = figures.of(workload.name).into_iter().zip(figures.of(baseline.name));
        let ratios = pairs.map(|(own, base)| own.rate.median() / base.rate.median());
        Some((format!("{} ÷ {}", workload.label, baseline.label), ratios.collect()))
    };
    figures.workloads.iter().filter_map(row).collect()
}
