//! Markdown tables of the results of one run, and of the ratios of two.
//!
//! Results are JSON: the number of `rows`, and `phases`, each with a `name` and a number or null for each column.

use crate::load::number;
use crate::stats::{table_header, thousands};
use anyhow::Result;
use serde_json::Value;

/// The figures of a phase, each with its number of decimals.
pub(super) const COLUMNS: [(&str, usize); 11] = [
    ("seconds", 1),
    ("CPU of nodes (s)", 1),
    ("CPU of commands (s)", 1),
    ("anonymous memory of a node (MiB)", 0),
    ("with page cache (MiB)", 0),
    ("anonymous memory of a command (MiB)", 0),
    ("disk (GiB)", 1),
    ("requests", 0),
    ("failed", 0),
    ("p99 (ms)", 1),
    ("slowest (ms)", 0),
];
/// Number of the first columns, which are costs that may grow with the data.
const COSTS: usize = 7;
/// Factor by which a cost must grow faster than the rows to be marked. Less may be noise.
const MARKED_FROM: f64 = 1.25;
/// Smallest figure of which a ratio is formed. The samples are too coarse for less.
const COMPARED_FROM: f64 = 0.5;

/// Formats the results of a run.
pub(super) fn table(results: &Value) -> String {
    let rows: Vec<String> = phases(results).map(row).collect();
    format!("{}\n{}", header(&COLUMNS), rows.join("\n"))
}

/// Formats a phase as a row of [`table`].
pub(super) fn row(phase: &Value) -> String {
    let cell =
        |(column, decimals): (&str, usize)| phase[column].as_f64().map(|it| format!("{it:.decimals$}"));
    line(phase, COLUMNS.into_iter().map(cell))
}

/// Formats the costs of the larger run as multiples of those of the smaller.
pub(super) fn comparison(smaller: &Value, larger: &Value) -> Result<String> {
    let (few, many) = (number(smaller, "/rows")?, number(larger, "/rows")?);
    let compare = |large: &Value| {
        let small = phases(smaller).find(|small| small["name"] == large["name"]);
        let cell = |&(column, _): &(&str, usize)| -> Option<String> {
            let base = small?[column].as_f64().filter(|base| *base >= COMPARED_FROM)?;
            let ratio = large[column].as_f64()? / base;
            let mark = if ratio > MARKED_FROM * many / few { "**" } else { "" };
            Some(format!("{mark}{ratio:.1}{mark}"))
        };
        line(large, COLUMNS[..COSTS].iter().map(cell))
    };
    let rows: Vec<String> = phases(larger).map(compare).collect();
    Ok(format!(
        "{} rows ÷ {} rows = {:.1}. Ratios above {MARKED_FROM} times that are bold.\n\n{}\n{}",
        thousands(many),
        thousands(few),
        many / few,
        header(&COLUMNS[..COSTS]),
        rows.join("\n")
    ))
}

fn phases(results: &Value) -> impl Iterator<Item = &Value> {
    results["phases"].as_array().into_iter().flatten()
}

fn header(columns: &[(&str, usize)]) -> String {
    let names: Vec<&str> = columns.iter().map(|(name, _)| *name).collect();
    table_header(&format!("phase | {}", names.join(" | ")))
}

fn line(phase: &Value, cells: impl Iterator<Item = Option<String>>) -> String {
    let cells: Vec<String> = cells.map(|cell| cell.unwrap_or_else(|| "–".to_owned())).collect();
    format!("| {} | {} |", phase["name"].as_str().unwrap_or_default(), cells.join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn comparison_marks_what_grows_faster_than_the_rows() {
        let run = |rows: u64, [seconds, nodes, commands]: [f64; 3]| {
            let phase = json!({"name": "load", "seconds": seconds, "CPU of nodes (s)": nodes, "CPU of commands (s)": commands});
            json!({"rows": rows, "phases": [phase]})
        };
        let text = comparison(&run(10, [2.0, 3.0, 0.1]), &run(100, [22.0, 90.0, 9.0])).unwrap();
        assert!(text.ends_with("| load | 11.0 | **30.0** | – | – | – | – | – |"), "{text}");
    }
}
