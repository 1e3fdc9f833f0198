//! The results as Markdown and as a chart, and the files that hold them.

use super::fault::NodeFault;
use super::results::{
    FailureResults, FaultResults, HintResults, INTERVALS_PER_SECOND, RequestIdResults, RequestResults,
};
use crate::chart::LatencyChart;
use crate::report::page_with_report;
use crate::stats::{table_header, thousands};
use anyhow::{Context, Result};
use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

const RESULTS_FILE: &str = "benchmarks-failures.json";
const CHART_FILE: &str = "pictures/bench-failures.svg";
const CHART_TITLE: &str = "Slowest request of each quarter second; the fault begins at 1 s";
const COLUMNS: &str = "one node of five | database | failed | bad | bad, of the worst kind | slowest (ms)";
const README_FAULTS: [NodeFault; 4] =
    [NodeFault::None, NodeFault::Freeze, NodeFault::HungDisk, NodeFault::Kill];

/// Reads the results that were published below `root`, if any.
pub(super) fn load(root: &Path) -> Result<FailureResults> {
    let file = root.join("docs").join(RESULTS_FILE);
    if !file.exists() {
        return Ok(FailureResults::default());
    }
    serde_json::from_slice(&fs::read(&file)?).with_context(|| format!("cannot parse {}", file.display()))
}

/// Returns the path and new content of each file below `root`, which has `README.md` and `docs`.
pub(super) fn render(root: &Path, results: &FailureResults) -> Result<Vec<(PathBuf, String)>> {
    let docs = root.join("docs");
    let links = format!(
        "![{CHART_TITLE}](../{CHART_FILE})\n\n\
         The figures of each kind of request are in [`{RESULTS_FILE}`](../{RESULTS_FILE}).\n\n"
    );

    Ok(vec![
        (docs.join(RESULTS_FILE), serde_json::to_string(results)? + "\n"),
        (docs.join(CHART_FILE), chart(results)?),
        page_with_report(docs.join("reference/benchmarks.md"), "failures", &markdown(results, &links)?)?,
        page_with_report(root.join("README.md"), "failures", &summary(results)?)?,
    ])
}

/// Returns the README's table: the share of bad requests under the main faults.
fn summary(results: &FailureResults) -> Result<String> {
    let labels = README_FAULTS.map(NodeFault::label).join(" | ");
    let mut text = table_header(&format!("one node of five | {labels}")) + "\n";
    for (name, database) in databases(results) {
        let shares = README_FAULTS.map(|fault| match database.faults.get(&fault) {
            Some(measured) => format!("{:.1} %", measured.bad_percent()),
            None => "–".to_owned(),
        });
        writeln!(text, "| {name} | {} |", shares.join(" | "))?;
    }
    Ok(text)
}

/// Formats the parts that have run, with `links` below the table of faults.
pub(super) fn markdown(results: &FailureResults, links: &str) -> Result<String> {
    let mut text = String::new();
    if databases(results).next().is_some() {
        writeln!(text, "{}", table_header(COLUMNS))?;
        for fault in faults(results) {
            for (name, database) in databases(results) {
                if let Some(measured) = database.faults.get(&fault) {
                    writeln!(text, "| {} | {name} | {} |", fault.label(), cells(measured))?;
                }
            }
        }
        write!(text, "\n{links}")?;
    }

    for (name, RequestResults { origin, rate, .. }) in databases(results) {
        writeln!(text, "- **{name}** got {rate} requests of each kind per second.\n  Measured {origin}.")?;
    }
    if let Some(RequestResults { warm_up_s, compiler_percent, .. }) = &results.cassandra {
        writeln!(
            text,
            "- **Cassandra's warm-up** took {warm_up_s} s. Between the faults, its JIT compilers still used up to \
             {compiler_percent} % of its CPU time."
        )?;
    }

    if let Some(RequestIdResults { origin, without_ms, with_ms }) = &results.request_ids {
        writeln!(
            text,
            "- **With a request id**, a write at LOCAL_QUORUM took {:.2} times as long: {with_ms:.2} against \
             {without_ms:.2} ms.\n  Measured {origin}.",
            with_ms / without_ms
        )?;
    }
    if let Some(HintResults { origin, compressed_bytes, sent_bytes, dropped_bytes, seconds, is_complete }) =
        &results.hints
    {
        writeln!(
            text,
            "- **Hinted handoff** {} after {seconds} s. It sent {:.1} MB, {:.2} times the compressed values.\n  \
             The link dropped {:.1} MB of that. Measured {origin}.",
            if *is_complete { "finished" } else { "had not finished" },
            sent_bytes / 1e6,
            sent_bytes / compressed_bytes,
            dropped_bytes / 1e6
        )?;
    }
    Ok(text)
}

fn cells(results: &FaultResults) -> String {
    let worst = match results.kinds.iter().max_by_key(|(_, kind)| kind.bad) {
        Some((name, kind)) if kind.bad > 0 => format!("{:.1} % ({name})", kind.bad_percent()),
        _ => "0.0 %".to_owned(),
    };
    format!(
        "{} of {} | {:.1} % | {worst} | {}",
        thousands(results.total(|kind| kind.failed)),
        thousands(results.total(|kind| kind.requests)),
        results.bad_percent(),
        thousands(results.kinds.values().map(|kind| kind.max_ms).fold(0.0, f64::max))
    )
}

fn chart(results: &FailureResults) -> Result<String> {
    let series: Vec<_> = databases(results).map(|(name, _)| name).collect();
    let panels = faults(results).into_iter().map(|fault| {
        let measured = databases(results).map(|(_, database)| database.faults.get(&fault));
        let lines = measured.map(|measured| measured.map_or(&[][..], |measured| &measured.timeline_ms.0));
        (fault.label(), lines.collect())
    });

    let chart = LatencyChart {
        title: CHART_TITLE,
        series: &series,
        panels: panels.collect(),
        per_second: INTERVALS_PER_SECOND,
    };
    Ok(chart.to_svg()?)
}

fn databases(results: &FailureResults) -> impl Iterator<Item = (&'static str, &RequestResults)> {
    let both = [("Dunlin", &results.dunlin), ("Cassandra", &results.cassandra)];
    both.into_iter().filter_map(|(name, database)| Some((name, database.as_ref()?)))
}

fn faults(results: &FailureResults) -> BTreeSet<NodeFault> {
    databases(results).flat_map(|(_, database)| database.faults.keys().copied()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use xtask::process::root;

    #[test]
    fn published_pages_follow_from_the_published_results() {
        for (path, text) in render(root(), &load(root()).unwrap()).unwrap() {
            assert!(
                fs::read_to_string(&path).unwrap() == text,
                "{} differs from {RESULTS_FILE}",
                path.display()
            );
        }
    }
}
