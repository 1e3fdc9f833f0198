//! The README's table of Dunlin beside other stores. It joins the published results of `stores` and `cassandra`.

use crate::comparison::{RunSummary, describe_losses, ratio_cell};
use crate::report::page_with_report;
use crate::stats::table_header;
use crate::{cassandra, stores};
use anyhow::Result;
use std::fs;
use std::path::{Path, PathBuf};

/// The labels of the workloads that the table has. Losses in the others are named below it.
const COLUMNS: [&str; 6] = ["put", "get", "put, 1 client", "get, 1 client", "put of 1 MB", "get of 1 MB"];

/// Updates `README.md` in `root` from the results in its `docs`.
pub(crate) fn update(root: PathBuf) -> Result<()> {
    let (path, text) = render(&root)?;
    Ok(fs::write(path, text)?)
}

fn render(root: &Path) -> Result<(PathBuf, String)> {
    let section = markdown([stores::published_summary(root)?, cassandra::published_summary(root)?]);
    page_with_report(root.join("README.md"), "overview", &section)
}

fn markdown(summaries: [RunSummary; 2]) -> String {
    let notes = String::from_iter(summaries.iter().map(|summary| summary.note.as_str()));
    let comparisons = Vec::from_iter(summaries.into_iter().flat_map(|summary| summary.comparisons));

    let mut text = table_header(&format!("Dunlin's requests/s ÷ those of | {}", COLUMNS.join(" | ")));
    for comparison in &comparisons {
        let ratios = COLUMNS.map(|label| comparison.ratio(label));
        if !ratios.iter().all(|ratio| ratio.is_nan()) {
            text += &format!("\n| {} | {} |", comparison.store, ratios.map(ratio_cell).join(" | "));
        }
    }
    format!("{text}\n\n{}{notes}", describe_losses(&comparisons))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::comparison::Comparison;
    use xtask::process::root;

    #[test]
    fn readme_follows_from_the_published_results() {
        let (path, text) = render(root()).unwrap();
        assert!(
            fs::read_to_string(path).unwrap() == text,
            "README.md differs: run `cargo xtask bench cassandra --render docs/benchmarks-cassandra.json`"
        );
    }

    #[test]
    fn losses_are_named_even_if_the_table_lacks_their_workload() {
        let summary = |store: &str, ratios: &[(&str, f64)]| {
            let ratios = ratios.iter().map(|(label, ratio)| (label.to_string(), *ratio)).collect();
            RunSummary {
                comparisons: vec![Comparison { store: store.to_owned(), ratios }],
                note: format!("{store}.\n"),
            }
        };

        let text = markdown([
            summary("A", &[("put", 2.0), ("get", 0.5), ("scan", 0.9)]),
            summary("B", &[("scan", 0.1)]),
        ]);

        let expected = [
            "| A | 2.00 | **0.50** | – | – | – | – |",
            "",
            "**Dunlin loses** to A (get; scan), and to B (scan).",
            "A.",
            "B.",
        ];
        assert_eq!(Vec::from_iter(text.lines().skip(2)), expected);
    }
}
