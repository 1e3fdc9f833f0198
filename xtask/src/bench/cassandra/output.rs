//! The tables and charts of the comparison.

use super::measure::{BenchMethod, COMPILER_SHARE_MAX, DatabaseResults, WorkloadResults};
use super::workloads::{BenchWorkload, CLIENTS};
use crate::bench::chart::BarChart;
use crate::bench::stats::{table_header, thousands};
use crate::cassandra::VERSION;
use anyhow::Result;
use std::fmt::Write;

const NAMES: [&str; 2] = ["Dunlin", "Cassandra"];

/// Labelled rows, each with one value per database.
type FigureRows = Vec<(String, Vec<f64>)>;

/// The results of one run.
pub(super) struct ComparisonReport<'a> {
    pub workloads: &'a [BenchWorkload],
    /// Dunlin's results, followed by Cassandra's if it was measured.
    pub results: Vec<DatabaseResults>,
}

impl ComparisonReport<'_> {
    fn names(&self) -> &'static [&'static str] {
        &NAMES[..self.results.len()]
    }

    fn of(&self, name: &str) -> impl Iterator<Item = &WorkloadResults> {
        self.results.iter().map(move |results| &results.workloads[name])
    }

    fn rows(&self, keep: fn(&BenchWorkload) -> bool, value: fn(&WorkloadResults) -> f64) -> FigureRows {
        let kept = self.workloads.iter().filter(|workload| keep(workload));
        kept.map(|workload| (workload.label.clone(), self.of(workload.name).map(value).collect())).collect()
    }

    fn pairs(&self, labels: [&str; 2], values: fn(&DatabaseResults) -> [f64; 2]) -> FigureRows {
        let row = |index: usize| self.results.iter().map(|results| values(results)[index]).collect();
        [0, 1].map(|index| (labels[index].to_owned(), row(index))).into()
    }

    fn memory(&self) -> FigureRows {
        self.pairs(["empty node", "after the workloads"], |results| results.memory_mib)
    }

    fn start_up(&self) -> FigureRows {
        self.pairs(["new cluster", "restart of one node"], |results| results.start_s)
    }

    /// Returns the charts, each with its path relative to the page.
    pub(super) fn charts(&self) -> Vec<(String, BarChart<'static>)> {
        let rates = |keep| self.rows(keep, |results| results.rate.median());
        let p99 = |keep| self.rows(keep, |results| results.p99_ms.median());
        let charts = [
            ("throughput", "Requests per second", rates(|workload| !workload.table.is_indexed())),
            ("latency", "p99 latency in milliseconds", p99(|workload| !workload.table.is_indexed())),
            ("indexes", "Indexes: requests per second", rates(|workload| workload.table.is_indexed())),
            ("memory", "Resident memory per node in MiB", self.memory()),
            ("start-up", "Start-up time in seconds", self.start_up()),
        ];
        let chart = |(name, title, groups)| {
            (
                format!("pictures/cassandra-{name}.svg"),
                BarChart { title, series: self.names(), groups, format: figure, scales_each_group: false },
            )
        };
        charts.into_iter().filter(|(_, _, groups)| !groups.is_empty()).map(chart).collect()
    }

    /// Returns the description of the run, its tables, and the figures in which Cassandra is better.
    pub(super) fn markdown(&self, method: &BenchMethod) -> Result<String> {
        let mut text = self.description(method)? + &self.main_table()?;
        let disk = self.rows(|workload| workload.is_cold, |results| results.disk_kib.median());
        let mut errors = self.rows(|_| true, |results| results.errors);
        errors.retain(|(_, counts)| counts.iter().any(|&count| count > 0.0));
        let costs = [
            ("resident memory per node (MiB)", self.memory()),
            ("start-up (s)", self.start_up()),
            ("disk reads per request (KiB)", disk),
            ("failed requests", errors),
        ];
        let recall = self.rows(|workload| workload.recall.is_some(), |results| results.recall.median());
        let ratios = [("recall of the 10 nearest", recall), ("ratio of requests/s", self.baseline_ratios())];
        for (title, rows) in ratios.iter().chain(&costs).filter(|(_, rows)| !rows.is_empty()) {
            writeln!(text, "\n{}", table_header(&format!("{title} | {}", self.names().join(" | "))))?;
            for (label, values) in rows {
                writeln!(text, "| {label} | {} |", cells(values.iter().copied().map(figure)))?;
            }
        }
        let times = [
            ("requests/s", self.rows(|_| true, |results| results.rate.median().recip())),
            ("p99", self.rows(|_| true, |results| results.p99_ms.median())),
        ];
        let losses: String =
            times.iter().chain(&costs).filter_map(|(title, rows)| losses(title, rows)).collect();
        if !losses.is_empty() {
            write!(text, "\nDunlin loses in:\n\n{losses}")?;
        }
        Ok(text)
    }

    fn description(&self, method: &BenchMethod) -> Result<String> {
        let BenchMethod { runs, seconds, heap, .. } = method;
        let nodes = ["One node", "Two nodes", "Three nodes"][usize::from(method.nodes) - 1];
        let (rows, when) = (thousands(method.rows as f64), if method.durable { "after" } else { "before" });
        let mut text = format!(
            "{nodes} and the load generator share this machine's cores. Large tables have {rows} rows.\n\
             Writes are acknowledged {when} fsync, and up to {CLIENTS} requests are in flight.\n\
             Each figure is the median of {runs} rounds of {seconds} s; brackets give the range.\n"
        );
        if let Some(DatabaseResults { warm_up_s, compiler_share, .. }) = self.results.get(1) {
            writeln!(text, "Cassandra {VERSION} had heaps of {heap} GiB and a warm-up of {warm_up_s:.0} s,")?;
            writeln!(
                text,
                "after which its JIT compilers took {:.1} % of its CPU time.",
                100.0 * compiler_share
            )?;
            if *compiler_share >= COMPILER_SHARE_MAX {
                writeln!(text, "**Cassandra was not fully warmed up, so these figures understate it.**")?;
            }
        }
        Ok(text)
    }

    fn main_table(&self) -> Result<String> {
        let columns = |unit| cells(self.names().iter().map(|name| format!("{name}: {unit}")));
        let [rates, p99, cpu] = ["requests/s", "p99 (ms)", "CPU (µs)"].map(columns);
        let ratio = if self.results.len() > 1 { " | ratio" } else { "" };
        let mut text = format!("\n{}\n", table_header(&format!("workload | {rates}{ratio} | {p99} | {cpu}")));
        for workload in self.workloads {
            let all: Vec<_> = self.of(workload.name).collect();
            let rates = all.iter().map(|WorkloadResults { rate, .. }| {
                format!("{} [{}–{}]", figure(rate.median()), figure(rate.min()), figure(rate.max()))
            });
            let ratio = all.get(1).map(|cassandra| all[0].rate.median() / cassandra.rate.median());
            let p99 = all.iter().map(|results| results.p99_ms.median());
            let cpu = all.iter().map(|results| results.cpu_us.median());
            let others = ratio.into_iter().chain(p99).chain(cpu).map(figure);
            writeln!(text, "| {} | {} |", workload.label, cells(rates.chain(others)))?;
        }
        Ok(text)
    }

    fn baseline_ratios(&self) -> FigureRows {
        let row = |workload: &BenchWorkload| {
            let baseline = self.workloads.iter().find(|other| Some(other.name) == workload.baseline)?;
            let pairs = self.of(workload.name).zip(self.of(baseline.name));
            let ratios = pairs.map(|(own, base)| own.rate.median() / base.rate.median());
            Some((format!("{} ÷ {}", workload.label, baseline.label), ratios.collect()))
        };
        self.workloads.iter().filter_map(row).collect()
    }
}

/// Returns a list item that names the rows in which Dunlin's cost is higher than Cassandra's, if there are any.
fn losses(title: &str, costs: &FigureRows) -> Option<String> {
    let lost =
        costs.iter().filter(|(_, values)| matches!(values[..], [dunlin, cassandra] if dunlin > cassandra));
    let labels: Vec<_> = lost.map(|(label, _)| label.as_str()).collect();
    (!labels.is_empty()).then(|| format!("- {title}: {}\n", labels.join("; ")))
}

fn cells(values: impl Iterator<Item = String>) -> String {
    values.collect::<Vec<_>>().join(" | ")
}

/// Formats a number, with decimals only if it is small.
fn figure(value: f64) -> String {
    match value {
        _ if value >= 100.0 || value.fract() == 0.0 => thousands(value),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::cassandra::workloads::select;
    use crate::bench::stats::Measurements;

    #[test]
    fn report_states_losses_and_an_incomplete_warm_up() {
        let database = |put: f64, indexed: f64| {
            let rate = |rate| WorkloadResults { rate: Measurements(vec![rate]), ..Default::default() };
            let workloads = [("put", rate(put)), ("index-put", rate(indexed))].into();
            DatabaseResults { workloads, compiler_share: 0.2, ..Default::default() }
        };
        let workloads = &select(2000, &["index-put".to_owned()]).unwrap();
        let report =
            ComparisonReport { workloads, results: vec![database(800.0, 200.0), database(400.0, 300.0)] };
        let method =
            BenchMethod { rows: 2000, nodes: 3, runs: 1, seconds: 1, durable: false, heap: 1, warm_up: 0.0 };
        let text = report.markdown(&method).unwrap();
        assert!(text.contains("| put with an index ÷ put | 0.25 | 0.75 |"), "{text}");
        assert!(text.contains("not fully warmed up"), "{text}");
        assert!(text.ends_with("Dunlin loses in:\n\n- requests/s: put with an index\n"), "{text}");
    }
}
