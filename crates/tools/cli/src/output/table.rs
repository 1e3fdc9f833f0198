//! Formats rows as a framed table, or in expanded form with one line per column.

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{ContentArrangement, Table};
use dunlin_client::SharedText;
use dunlin_terminal::printable;
use std::fmt::Write as _;
use unicode_width::UnicodeWidthStr;

/// Text shown for a null cell in tables; unlikely to be confused with a real value.
const NULL: &str = "(null)";

/// Formats rows as a framed table; returns `None` if that is wider than `width` columns.
pub fn framed(columns: &[String], rows: &[Vec<Option<SharedText>>], width: Option<usize>) -> Option<String> {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(columns.iter().map(|name| printable(name)).collect::<Vec<_>>());
    for row in rows {
        table.add_row(row.iter().map(format_cell).collect::<Vec<_>>());
    }
    // A border precedes each column and follows the last, and each cell has a space on both sides.
    let needed =
        table.column_max_content_widths().into_iter().map(|cell| usize::from(cell) + 3).sum::<usize>() + 1;
    width.is_none_or(|width| needed <= width).then(|| format!("{table}\n"))
}

/// Formats each row as one line per column with name and value, numbering the rows from `first`.
pub fn expanded(columns: &[String], rows: &[Vec<Option<SharedText>>], first: u64) -> String {
    let names: Vec<String> = columns.iter().map(|name| printable(name)).collect();
    let width = names.iter().map(|name| name.width()).max().unwrap_or(0);
    let mut out = String::new();
    for (number, row) in (first..).zip(rows) {
        let _ = writeln!(out, "@ row {number}");
        for (name, cell) in names.iter().zip(row) {
            let _ = writeln!(out, "  {name}{} │ {}", " ".repeat(width - name.width()), format_cell(cell));
        }
    }
    out
}

fn format_cell(cell: &Option<SharedText>) -> String {
    cell.as_deref().map_or_else(|| NULL.to_owned(), printable)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn columns() -> [String; 2] {
        ["k".to_owned(), "v".to_owned()]
    }

    #[test]
    fn a_table_is_framed_only_if_it_fits_the_terminal() {
        let rows = [vec![Some("a".into()), Some("日本".repeat(10).into())], vec![Some("b".into()), None]];
        let text = framed(&columns(), &rows, None).unwrap();
        assert!(text.lines().all(|line| line.width() == 48), "{text}");
        assert_eq!(framed(&columns(), &rows, Some(48)), Some(text));
        assert_eq!(framed(&columns(), &rows, Some(47)), None);
    }

    #[test]
    fn expanded_cells_are_untruncated_single_lines() {
        let rows = [vec![Some("a".into()), Some("x\ny".repeat(100).into())], vec![Some("null".into()), None]];
        let text = expanded(&columns(), &rows, 3);
        assert!(
            text.starts_with(&format!("@ row 3\n  k │ a\n  v │ {}\n@ row 4\n", "x⏎y".repeat(100))),
            "{text}"
        );
        assert!(text.ends_with("  k │ null\n  v │ (null)\n"), "{text}");
    }
}
