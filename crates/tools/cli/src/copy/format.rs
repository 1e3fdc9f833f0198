//! The format of a file: CSV or JSON lines, and its spelling of nulls, numbers and timestamps.

use super::dialect::CsvDialect;
use super::formulas;
use super::timestamps::TimestampFormat;
use crate::output::json;
use bytes::Bytes;
use dunlin_client::{ColumnType, SharedText};
use dunlin_cql::Literal;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::text::cell_text::parse_cell;
use dunlin_cql::value::{brackets, element_type, elements, separator, value_literal};
use serde_json::Value;
use std::path::Path;

/// The options that determine how rows are read from a file and written to it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FileFormat {
    /// Whether each line is a JSON object. Then `dialect` and `null` do not apply.
    pub is_json: bool,
    /// The special characters of CSV.
    pub dialect: CsvDialect,
    /// The text of a null cell.
    pub null: String,
    /// The format of timestamps, if it is not that of CQL.
    pub timestamps: Option<TimestampFormat>,
    /// Whether every number in a timestamp counts milliseconds, even if it looks like seconds or days.
    pub counts_milliseconds: bool,
    /// The decimal separator of numbers, if it is given. They may then have separators of thousands.
    pub decimal_separator: Option<char>,
    /// Whether the file is for or from a spreadsheet: an apostrophe keeps a text from being a formula, and a number in a
    /// date counts days.
    pub is_spreadsheet: bool,
    /// Whether columns and members that the table lacks are left out.
    pub skips_unknown: bool,
}

impl FileFormat {
    /// Returns the default format of a file with this name.
    pub fn of(path: &Path) -> FileFormat {
        let name = if is_gzip(path) { path.with_extension("") } else { path.to_owned() };
        let is_json = ["json", "jsonl", "ndjson"].iter().any(|extension| has_extension(&name, extension));
        FileFormat { is_json, ..FileFormat::default() }
    }

    /// Appends a row of a reply to `out`, including the line terminator. `columns` has a name and type for each cell.
    pub fn write_row(&self, out: &mut Vec<u8>, columns: &[(String, ColumnType)], row: &[Option<SharedText>]) {
        let cells = columns.iter().zip(row);
        if self.is_json {
            let timestamp = |millis: i64| self.timestamps.as_ref()?.format(millis);
            let members = cells.map(|((name, ty), cell)| {
                let value = cell.as_ref().map(|cell| json::json_cell_with(ty, cell, &timestamp));
                (name.as_str(), value.unwrap_or(Value::Null))
            });
            out.extend_from_slice(json::object(members).as_bytes());
        } else {
            let texts: Vec<_> =
                cells.map(|((_, ty), cell)| Some(self.csv_cell(ty, cell.as_ref()?))).collect();
            self.dialect.write_row(out, texts.iter().map(Option::as_deref), &self.null);
        }
    }

    /// Rewrites a cell of a reply so that cqlsh imports the same value. It would read a timestamp with a `T` as
    /// midnight and `null` as text, and would ignore a field whose name is quoted.
    fn csv_cell(&self, ty: &ColumnType, cell: &SharedText) -> SharedText {
        let value = || parse_cell(ty, cell).ok();
        let rewritten = match ty {
            ColumnType::Timestamp => value().and_then(|value| self.timestamp(cell, &value)),
            ColumnType::Text | ColumnType::Ascii if self.is_spreadsheet => formulas::guarded(cell),
            _ if brackets(ty).is_some() => value().and_then(|value| self.element_text(ty, &value)),
            _ => None,
        };
        rewritten.map_or_else(|| cell.clone(), SharedText::from)
    }

    /// Formats a timestamp, given as ISO 8601 and as stored. Outside the years 1 to 9999, it is a number of
    /// milliseconds.
    fn timestamp(&self, iso: &str, value: &[u8]) -> Option<String> {
        let millis = i64::from_be_bytes(value.try_into().ok()?);
        if iso.starts_with(['+', '-']) || iso.starts_with("0000") {
            return Some(millis.to_string());
        }
        let custom = self.timestamps.as_ref().and_then(|format| format.format(millis));
        Some(custom.unwrap_or_else(|| iso.replace('T', " ").replace('Z', "+0000")))
    }

    fn element_text(&self, ty: &ColumnType, value: &Bytes) -> Option<String> {
        let Some([open, close]) = brackets(ty) else {
            let literal = match (ty, value_literal(ty, value)?) {
                (ColumnType::Timestamp, Literal::Text(iso)) => Literal::Text(self.timestamp(&iso, value)?),
                (_, literal) => literal,
            };
            return Some(literal.to_string());
        };
        let mut out = String::from(open);
        for (at, element) in elements(ty, value)?.iter().enumerate() {
            out += separator(ty, at);
            if let ColumnType::User(user) = ty {
                let name = &user.fields.get(at)?.name;
                let is_word = name.chars().all(|c| c.is_alphanumeric() || c == '_');
                out += &if is_word { format!("{name}: ") } else { format!("{}: ", Quoted(name)) };
            }
            if let Some(element) = element {
                out += &self.element_text(element_type(ty, at)?, element)?;
            }
        }
        out.push(close);
        Some(out)
    }
}

/// Returns whether a file of this name is written with gzip. A file that is read is recognised by its contents.
pub fn is_gzip(path: &Path) -> bool {
    has_extension(path, "gz")
}

fn has_extension(path: &Path, wanted: &str) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exported_timestamps_keep_their_value() {
        let custom = FileFormat { timestamps: TimestampFormat::new("%d/%m/%Y"), ..FileFormat::default() };
        for (format, cell, text) in [
            (&FileFormat::default(), "2026-12-24T10:00:00.123Z", "2026-12-24 10:00:00.123+0000"),
            (&custom, "2026-12-24T00:00:00.000Z", "24/12/2026"),
            (&custom, "+10000-01-01T00:00:00.000Z", "253402300800000"),
            (&custom, "0x", "0x"),
        ] {
            assert_eq!(&*format.csv_cell(&ColumnType::Timestamp, &cell.into()), text);
            let read = crate::copy::spelling::text_value(format, &ColumnType::Timestamp, text);
            assert_eq!(read.ok(), parse_cell(&ColumnType::Timestamp, cell).ok());
        }
    }

    #[test]
    fn the_name_selects_json_lines() {
        let names = ["a.jsonl", "a.NDJSON.gz", "a.csv.gz", "a.json.csv", "json"];
        assert_eq!(
            names.map(|name| FileFormat::of(Path::new(name)).is_json),
            [true, true, false, false, false]
        );
    }
}
