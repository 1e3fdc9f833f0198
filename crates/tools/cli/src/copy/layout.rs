//! Determines the layout of a file from its first records and the table's columns, before any row is written.

use super::cells::RecordCells;
use super::dialect::CsvDialect;
use super::format::FileFormat;
use super::header::{HeaderSearch, refuse_unknown};
use super::json_lines::object;
use super::mapping::Mapping;
use super::names::find_name;
use super::records::{FileRecord, RecordReader};
use super::statement::{CopyColumn, CopyStatement};
use super::values::ParsedRecord;
use anyhow::{Context, bail, ensure};
use dunlin_client::TableSchema;
use dunlin_cql::Literal;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::system::MEMBERS_COLUMN;
use dunlin_planner::value::json_object::JsonObject;
use dunlin_types::display::{format_count, listed};
use std::collections::BTreeSet;
use tokio::io::AsyncRead;

/// The separators that a file may have if none is given.
const SEPARATORS: [u8; 4] = *b",;\t|";

/// The layout of a file.
pub struct FileLayout {
    /// The columns of its rows.
    pub mapping: Mapping,
    /// The last line before the rows, or 0.
    pub last_skipped: u64,
    /// Notes for the user about how the file is read.
    pub note: Option<String>,
}

/// Determines the layout, sets `records` to it, and consumes the lines before the first row.
///
/// # Errors
///
/// Fails if the file cannot be read, does not fit the table, or can be read in two ways.
pub async fn read_layout<R: AsyncRead + Unpin>(
    copy: &CopyStatement,
    schema: &TableSchema,
    records: &mut RecordReader<R>,
) -> anyhow::Result<FileLayout> {
    let mut head = records.head().await?;
    if copy.format.is_json {
        let mapping = json_mapping(copy, schema, &head)?;
        records.set_names(mapping.fields.iter().map(CopyColumn::heading).collect());
        return Ok(FileLayout { mapping, last_skipped: 0, note: None });
    }

    let mut plain = Mapping::new(schema, &copy.columns)?;
    let is_row = |record: &FileRecord| fits(&plain, record.cells.as_ref().ok());
    let first = head.first().filter(|first| copy.header != Some(false) || !is_row(first));
    let declared = first.and_then(|first| Some((first.line, declared_separator(&first.raw)?)));
    let mut dialect = records.format().dialect;
    if let Some((_, separator)) = declared {
        records.next().await?;
        dialect.delimiter = if copy.has_delimiter { dialect.delimiter } else { separator };
        head = reread(records, dialect).await?;
    }
    let is_given = copy.has_delimiter || declared.is_some();
    let dialects = if is_given { vec![dialect] } else { possible_dialects(&copy.format, dialect) };

    let search = HeaderSearch { schema, head: &head, dialects: &dialects, is_row: &is_row };
    let header = if copy.header == Some(false) { None } else { search.find(copy.header.is_some()) };
    let Some(header) = header else {
        ensure!(
            copy.header != Some(true) || !head.is_empty(),
            "the file is empty, but a header row was expected"
        );
        ensure!(copy.header != Some(true), "the header has invalid quotes: see the options quote and escape");
        allow_trailing_separator(&mut plain, &valid_cells(&head));
        if !is_given {
            check_separator(&plain, &head, &dialects[1..])?;
        }
        let note =
            head.first().filter(|_| copy.columns.is_empty()).and_then(|first| describe_row(&plain, first));
        return Ok(FileLayout { mapping: plain, last_skipped: declared.map_or(0, |(line, _)| line), note });
    };

    for _ in 0..=header.at {
        records.next().await?;
    }
    let rows = reread(records, header.dialect).await?;
    let (line, rows) = (head[header.at].line, valid_cells(&rows));
    let may_be_row = copy.header.is_none() && is_row(&head[header.at]);
    let unasked = if may_be_row { " (header = false would make it a row)" } else { "" };
    let mut mapping =
        header.mapping(copy, schema, &rows).with_context(|| format!("header on line {line}{unasked}"))?;
    allow_trailing_separator(&mut mapping, &rows);
    mapping.header = (mapping.named_width > 1).then(|| head[header.at].raw.clone());

    let above = &head[..header.at];
    if let Some(row) = above.iter().find(|record| is_data(record, records.format(), [&plain, &mapping])) {
        bail!(
            "line {line} names the columns, but line {} above it looks like a row: remove that line or move it below \
             the header, or use header = false to load both as rows",
            row.line
        );
    }
    let note = (!above.is_empty()).then(|| {
        format!("skipped {} above the header on line {line}", format_count(above.len() as u64, "line"))
    });
    Ok(FileLayout { mapping, last_skipped: line, note })
}

async fn reread<R: AsyncRead + Unpin>(
    records: &mut RecordReader<R>,
    dialect: CsvDialect,
) -> std::io::Result<Vec<FileRecord>> {
    records.set_format(FileFormat { dialect, ..records.format().clone() });
    records.head().await
}

fn valid_cells(records: &[FileRecord]) -> Vec<&RecordCells> {
    records.iter().flat_map(|record| &record.cells).collect()
}

fn fits(mapping: &Mapping, cells: Option<&RecordCells>) -> bool {
    cells.is_some_and(|cells| ParsedRecord::new(mapping, cells).is_ok())
}

/// Returns whether a line above the header is a row of one of the mappings, and neither a title nor a comment.
fn is_data(record: &FileRecord, format: &FileFormat, mappings: [&Mapping; 2]) -> bool {
    let cells = RecordCells::split(&record.raw, format.dialect)
        .filter(|cells| (0..cells.len()).filter(|at| !cells.is_blank(*at)).count() > 1)
        .map(|cells| RecordCells { format: format.clone().into(), ..cells });
    !record.raw.starts_with(b"#") && mappings.iter().any(|mapping| fits(mapping, cells.as_ref()))
}

/// Returns the separator of a line such as `sep=;`, which spreadsheets obey.
fn declared_separator(line: &[u8]) -> Option<u8> {
    let bare = line.strip_prefix(b"\"").and_then(|line| line.strip_suffix(b"\"")).unwrap_or(line);
    let (separator, name) = bare.split_last()?;
    let is_separator = separator.is_ascii() && !separator.is_ascii_alphanumeric() && *separator != b'"';
    (is_separator && name.eq_ignore_ascii_case(b"sep=")).then_some(*separator)
}

fn possible_dialects(format: &FileFormat, dialect: CsvDialect) -> Vec<CsvDialect> {
    let is_free =
        |byte: &u8| ![dialect.quote, dialect.escape].contains(byte) && !format.null.as_bytes().contains(byte);
    SEPARATORS.into_iter().filter(is_free).map(|delimiter| CsvDialect { delimiter, ..dialect }).collect()
}

/// Returns whether a record has the named columns, and after them only empty cells.
fn has_columns(mapping: &Mapping, cells: &RecordCells) -> bool {
    cells.len() >= mapping.named_width && (mapping.named_width..cells.len()).all(|at| cells.is_blank(at))
}

/// Adopts the number of empty cells with which most rows end. A single row with more is still rejected, because a stray
/// separator may have shifted its values.
fn allow_trailing_separator(mapping: &mut Mapping, rows: &[&RecordCells]) {
    let widths = Vec::from_iter(rows.iter().filter(|row| has_columns(mapping, row)).map(|row| row.len()));
    let is_usual = |width: &&usize| 2 * widths.iter().filter(|other| other == width).count() > rows.len();
    if let Some(&width) = widths.iter().find(is_usual) {
        mapping.unnamed.retain(|at| *at < width);
        mapping.unnamed.extend(mapping.width..width);
        mapping.width = width;
    }
}

/// Refuses a file without a header whose first rows fit the table better with another separator, or not at all.
fn check_separator(mapping: &Mapping, head: &[FileRecord], others: &[CsvDialect]) -> anyhow::Result<()> {
    let Some(first) = head.first() else { return Ok(()) };
    let fitting = valid_cells(head).iter().filter(|cells| cells.len() == mapping.width).count();
    for dialect in others {
        let rows = Vec::from_iter(head.iter().filter_map(|record| RecordCells::split(&record.raw, *dialect)));
        let rows = Vec::from_iter(rows.iter().filter(|cells| cells.len() > 1));
        let suited = rows.iter().filter(|cells| has_columns(mapping, cells)).count();
        let is_tie = suited == fitting && suited > 0 && dialect.delimiter != b'|';
        let is_likely = suited > fitting
            || (is_tie && rows.iter().all(|cells| has_only_decimal_commas(cells)))
            || (fitting == 0 && rows.len() == head.len() && !first.raw.contains(&b','));
        let separator = dialect.delimiter.escape_ascii();
        ensure!(
            !is_likely,
            "the file has no header, and its cells seem to be separated by '{separator}': add delimiter = '{separator}', \
             or delimiter = ',' if they are not"
        );
    }

    if fitting == 0 && head.len() > 1 {
        let reason = match &first.cells {
            _ if first.raw.starts_with(b"{") || first.raw.starts_with(b"[") => {
                "it may need format = 'json'".to_owned()
            }
            Ok(cells) => format!(
                "it has {}: list the file's columns, or add a header",
                format_count(cells.len() as u64, "cell")
            ),
            Err(reason) => reason.to_string(),
        };
        bail!(
            "none of the first rows has the columns {}; line {}: {reason}",
            listed(&mapping.fields),
            first.line
        );
    }
    Ok(())
}

/// Returns whether every comma of a record is within a cell that is a number.
fn has_only_decimal_commas(cells: &RecordCells) -> bool {
    let is_number = |text: &str| text.replace('.', "").replacen(',', ".", 1).trim().parse::<f64>().is_ok();
    (0..cells.len()).all(|at| cells.text(at).is_ok_and(|text| !text.contains(',') || is_number(&text)))
}

/// Shows which column each cell of the first row goes to.
fn describe_row(mapping: &Mapping, record: &FileRecord) -> Option<String> {
    let cells = record.cells.as_ref().ok().filter(|cells| cells.len() == mapping.width)?;
    let pairs = mapping.fields.iter().enumerate().map(|(at, field)| match cells.text(at) {
        _ if cells.is_null(at) => format!("{field} = null"),
        text => format!("{field} = {}", Literal::Text(shorten(text.as_deref().unwrap_or("?")).into_owned())),
    });
    Some(format!("no header, so line {} is read as {}", record.line, listed(pairs)))
}

/// Returns the listed columns, or else those of the table with the TTLs and contexts that the first objects have.
fn json_mapping(copy: &CopyStatement, schema: &TableSchema, head: &[FileRecord]) -> anyhow::Result<Mapping> {
    let mut fields = Mapping::new(schema, &copy.columns)?.fields;
    let known = if copy.columns.is_empty() { CopyColumn::all_of(schema) } else { fields.clone() };
    let headings = Vec::from_iter(known.iter().map(CopyColumn::heading));
    let (mut unknown, mut has_known_object) = (BTreeSet::new(), false);
    for members in head.iter().flat_map(|record| object(&record.raw)).map(JsonObject::into_last_members) {
        let mut is_known = true;
        for name in members.keys() {
            match find_name(&headings, name).map(|at| &known[at]) {
                Some(field) if !fields.contains(field) => fields.push(field.clone()),
                Some(_) => {}
                None => {
                    unknown.insert(format!("{:?}", shorten(name)));
                    is_known = false;
                }
            }
        }
        has_known_object |= is_known;
    }
    // The stored members of documents take the place of their JSON.
    let has_members = fields.contains(&CopyColumn::Column(MEMBERS_COLUMN.to_owned()));
    if schema.has_documents && has_members && copy.columns.is_empty() {
        fields.remove(schema.columns.len() - 1);
    }
    if !has_known_object && !copy.format.skips_unknown {
        refuse_unknown(&Vec::from_iter(unknown), &listed(&fields))?;
    }
    Mapping::new(schema, &fields)
}

#[cfg(test)]
mod tests;
