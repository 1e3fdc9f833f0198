//! Finds the header among the first records of a CSV file: the line that names the table's columns.

use super::cells::RecordCells;
use super::dialect::CsvDialect;
use super::mapping::Mapping;
use super::names::find_name;
use super::records::FileRecord;
use super::statement::{CopyColumn, CopyStatement};
use anyhow::{bail, ensure};
use dunlin_client::TableSchema;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_types::display::listed;
use std::cmp::Reverse;

/// A line, read as a header.
pub struct HeaderLine {
    /// Its position among the first records.
    pub at: usize,
    /// The dialect in which it names the most columns.
    pub dialect: CsvDialect,
    /// The text of each cell, and the column that it names.
    cells: Vec<(String, Option<CopyColumn>)>,
}

/// The search for the header of one file.
pub struct HeaderSearch<'s> {
    /// The table.
    pub schema: &'s TableSchema,
    /// The first records of the file.
    pub head: &'s [FileRecord],
    /// The dialects that the file may have, the likeliest first.
    pub dialects: &'s [CsvDialect],
    /// Tells whether a record is a valid row of a file without a header.
    pub is_row: &'s dyn Fn(&FileRecord) -> bool,
}

impl HeaderSearch<'_> {
    /// Returns the header. Unless it `is_promised`, a line with few names of columns is taken for a row.
    pub fn find(&self, is_promised: bool) -> Option<HeaderLine> {
        let known = CopyColumn::all_of(self.schema);
        let headings = Vec::from_iter(known.iter().map(CopyColumn::heading));
        let read = |at: usize| self.read(at, &|name| Some(known[find_name(&headings, name)?].clone()));
        let is_row = |line: &HeaderLine| !is_promised && (self.is_row)(&self.head[line.at]);

        // Looking for one name first keeps this quick for a wide table.
        let key = &self.schema.primary_key()[..1];
        let names_key = |at: &usize| {
            let line = self.read(*at, &|name| find_name(&[&key[0].name], name).map(|_| known[0].clone()));
            line.is_some_and(|line| line.known() > 0)
        };
        let is_certain = |line: &HeaderLine| match line.known() {
            0 => false,
            1 => line.cells.len() == 1 && (line.at == 0 || !is_row(line)),
            known => 2 * known > line.named() || !is_row(line),
        };
        let uncommented = (0..self.head.len()).filter(|at| !self.head[*at].raw.starts_with(b"# "));
        let lines = uncommented.filter(names_key).filter_map(read);
        let certain = lines.filter(|line| line.has_key(self.schema) && is_certain(line));
        // The name of the key alone may be a title.
        certain.min_by_key(|line| line.known() == 1).or_else(|| {
            // A header with wrong names must be refused, and not become a row.
            let first = (0..self.head.len()).filter_map(read).find(|line| !line.is_title());
            let lines = Vec::from_iter(first.into_iter().chain(read(0)));
            let has_names = |line: &HeaderLine| line.known() > usize::from(is_row(line));
            let at = lines.iter().position(has_names).or(is_promised.then_some(0))?;
            lines.into_iter().nth(at)
        })
    }

    /// Reads a record in the dialect in which it has the most names that `column` knows, and then the most cells.
    fn read(&self, at: usize, column: &dyn Fn(&str) -> Option<CopyColumn>) -> Option<HeaderLine> {
        let record = self.head.get(at)?;
        let lines = self.dialects.iter().filter_map(|dialect| {
            let cells = RecordCells::split(
                &record.raw,
                CsvDialect { is_padded: dialect.delimiter != b' ', ..*dialect },
            )?;
            let name = |i: usize| {
                let bytes = || String::from_utf8_lossy(&cells.raw[cells.spans[i].clone()]);
                let name = cells.text(i).unwrap_or_else(|_| bytes()).into_owned();
                let column = column(&name);
                (name, column)
            };
            let dialect = CsvDialect { is_padded: is_padded(&cells), ..*dialect };
            Some(HeaderLine { at, dialect, cells: (0..cells.len()).map(name).collect() })
        });
        lines.min_by_key(|line| Reverse((line.known(), line.cells.len())))
    }
}

/// Returns whether a space follows every separator, which the rows then have too.
fn is_padded(cells: &RecordCells) -> bool {
    let CsvDialect { quote, is_padded, .. } = cells.format.dialect;
    let mut later = cells.spans.iter().skip(1).filter(|span| !span.is_empty()).peekable();
    is_padded
        && later.peek().is_some()
        && later.all(|span| {
            let before = &cells.raw[..span.start];
            before.strip_suffix(&[quote]).unwrap_or(before).ends_with(b" ")
        })
}

impl HeaderLine {
    fn known(&self) -> usize {
        self.cells.iter().filter(|(_, column)| column.is_some()).count()
    }

    fn named(&self) -> usize {
        self.cells.iter().filter(|(name, _)| !name.is_empty()).count()
    }

    fn has_key(&self, schema: &TableSchema) -> bool {
        let is_named = |name: &str| {
            self.cells.iter().flat_map(|(_, column)| column).any(|column| column.column() == name)
        };
        schema.primary_key().iter().all(|column| is_named(&column.name))
    }

    fn is_title(&self) -> bool {
        self.named() < 2 || (self.known() == 0 && self.cells[0].0.starts_with('#'))
    }

    /// Returns the mapping that the header gives; `rows` are the first ones after it.
    ///
    /// # Errors
    ///
    /// Fails if its columns are invalid for the table, or differ from the statement's column list.
    pub fn mapping(
        &self,
        copy: &CopyStatement,
        schema: &TableSchema,
        rows: &[&RecordCells],
    ) -> anyhow::Result<Mapping> {
        let skips = copy.format.skips_unknown;
        let has_values = |at: usize| {
            2 * rows.iter().filter(|row| at < row.len() && !row.is_blank(at)).count() > rows.len()
        };
        let unknown = self.cells.iter().enumerate().filter_map(|(at, cell)| match cell {
            (_, Some(_)) => None,
            (name, None) if name.is_empty() => {
                has_values(at).then(|| format!("the unnamed column {}", at + 1))
            }
            (name, None) => Some(format!("{:?}", shorten(name))),
        });
        if !skips {
            refuse_unknown(&Vec::from_iter(unknown), &listed(&schema.columns))?;
        }

        let is_wanted =
            |column: &CopyColumn| !skips || copy.columns.is_empty() || copy.columns.contains(column);
        let fields = self.cells.iter().map(|(_, column)| column.clone().filter(is_wanted));
        let mut mapping = Mapping::of_file(schema, fields.collect())?;
        ensure!(
            copy.columns.is_empty() || copy.columns == mapping.fields,
            "the header has columns ({}), which differ from the statement's column list",
            listed(&mapping.fields)
        );
        if !skips {
            mapping.unnamed = (0..self.cells.len()).filter(|at| self.cells[*at].1.is_none()).collect();
        }
        mapping.named_width =
            self.cells.iter().rposition(|(name, _)| !name.is_empty()).map_or(0, |last| last + 1);
        Ok(mapping)
    }
}

/// Refuses a file that has `unknown` columns.
///
/// # Errors
///
/// Fails if there are any.
pub fn refuse_unknown(unknown: &[String], columns: &str) -> anyhow::Result<()> {
    let (subject, object) = match unknown {
        [] => return Ok(()),
        [name] => (format!("{name} is not one of"), "it"),
        names => (format!("{} are not among", listed(names)), "them"),
    };
    bail!("{subject} the columns {columns}: rename {object}, or add skipunknown = true to leave {object} out")
}
