//! Formats result rows as a table, TSV or JSON.

mod definition;
pub mod json;
mod table;

pub use json::{array, document, json_cell, members, object};
pub use table::{expanded, framed};

use clap::ValueEnum;
use dunlin_client::{SharedText, StatementReply};
use dunlin_terminal::{printable, printable_lines};
use std::fmt::Write as _;
use std::io::IsTerminal;

/// Formats rows as TSV with the text protocol's escaping; on a terminal, control characters are escaped too.
pub fn tsv(rows: &[Vec<Option<SharedText>>]) -> String {
    let terminal = std::io::stdout().is_terminal();
    let cell = |cell: &Option<SharedText>| match cell {
        None => "\\N".to_owned(),
        Some(text) if terminal => printable(&escape(text)),
        Some(text) => escape(text),
    };
    let mut out = String::new();
    for row in rows {
        let cells: Vec<String> = row.iter().map(cell).collect();
        let _ = writeln!(out, "{}", cells.join("\t"));
    }
    out
}

/// Escapes backslashes, tabs and line breaks in a cell, as the text protocol does.
pub fn escape(cell: &str) -> String {
    cell.replace('\\', "\\\\").replace('\t', "\\t").replace('\n', "\\n").replace('\r', "\\r")
}

/// Returns the text as it is, except that control characters other than line breaks are escaped on a terminal.
pub fn verbatim(text: &str) -> String {
    if std::io::stdout().is_terminal() { printable_lines(text) } else { text.to_owned() }
}

/// Formats the first column of each row with [`verbatim`], for help text and CQL definitions. Definitions get
/// several lines.
pub fn text(reply: &StatementReply) -> String {
    let is_help = reply.columns.iter().flatten().any(|name| name == "help");
    let mut out = String::new();
    for cell in reply.rows.iter().filter_map(|row| row.first()?.as_deref()) {
        let lines = if is_help { cell.to_owned() } else { definition::on_several_lines(cell) };
        let _ = writeln!(out, "{}", verbatim(&lines));
    }
    out
}

/// Returns the width of a terminal in columns; `None` if `out` is not a terminal.
pub fn terminal_width(out: impl IsTerminal + std::os::fd::AsFd) -> Option<usize> {
    if !out.is_terminal() {
        return None;
    }
    rustix::termios::tcgetwinsize(out).ok().map(|size| usize::from(size.ws_col)).filter(|width| *width > 0)
}

#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowFormat {
    Table,
    Tsv,
    Json,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_formatted_as_tsv_json_and_table() {
        let reply = StatementReply {
            columns: Some(vec!["key".into(), "value".into()]),
            rows: vec![vec![Some("a".into()), Some("x\ty".into())], vec![Some("b".into()), None]],
            ..StatementReply::default()
        };
        assert_eq!(tsv(&reply.rows), "a\tx\\ty\nb\t\\N\n");
        assert_eq!(
            json::lines(reply.columns.as_ref().unwrap(), &reply.rows, &[]),
            "{\"key\":\"a\",\"value\":\"x\\ty\"}\n{\"key\":\"b\",\"value\":null}\n"
        );
        let table = framed(reply.columns.as_ref().unwrap(), &reply.rows, None).unwrap();
        assert!(table.contains("x⇥y") && table.contains("(null)"), "{table}");
    }
}
