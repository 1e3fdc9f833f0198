//! Converts a record to values, validating its cells against the column types.

use super::cells::RecordCells;
use super::expiry::RecordExpiry;
use super::mapping::{MappedColumns, Mapping};
use anyhow::{bail, ensure};
use bytes::Bytes;
use dunlin_client::{ColumnSchema, ColumnType};
use dunlin_cql::value::literal_text;
use dunlin_types::display::format_count;
use dunlin_types::limits::MUTATION_BYTES_MAX;
use std::fmt;

/// A validated cell. [`fmt::Display`] formats it for a statement.
#[derive(Debug, Clone, PartialEq)]
pub struct CellLiteral {
    /// The type of its column.
    pub ty: ColumnType,
    /// The stored value; `None` is null.
    pub value: Option<Bytes>,
}

impl fmt::Display for CellLiteral {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            None => f.write_str("null"),
            Some(value) => f.write_str(&literal_text(&self.ty, value)),
        }
    }
}

/// Values that one statement writes: the regular values of a row, or the static values of a partition.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordValues {
    /// The primary key; for static values, the partition key.
    pub key: Vec<CellLiteral>,
    /// One value for each of the [`MappedColumns`].
    pub values: Vec<CellLiteral>,
    /// Their times to live.
    pub expiry: RecordExpiry,
    /// Causal context from the file, or empty.
    pub context: String,
}

/// The content of one record.
pub struct ParsedRecord {
    /// The static values, if the file has static columns.
    pub statics: Option<RecordValues>,
    /// The row; `None` for a partition that has only static values.
    pub row: Option<RecordValues>,
}

impl ParsedRecord {
    /// Parses the cells of a record.
    ///
    /// # Errors
    ///
    /// Fails with the reason if the record has the wrong number of cells, or one is invalid for its column.
    pub fn new(mapping: &Mapping, cells: &RecordCells) -> anyhow::Result<ParsedRecord> {
        let has_row = has_row(mapping, cells)?;
        let has_statics = !mapping.statics.columns.is_empty();
        let partition = &mapping.key[..mapping.schema.partition_key().len()];
        let statics = || RecordValues::new(mapping, cells, partition, &mapping.statics);
        let row = || RecordValues::new(mapping, cells, row_key(mapping, cells), &mapping.regulars);
        Ok(ParsedRecord {
            statics: has_statics.then(statics).transpose()?,
            row: has_row.then(row).transpose()?,
        })
    }
}

impl RecordValues {
    fn new(
        mapping: &Mapping,
        cells: &RecordCells,
        key: &[(usize, ColumnSchema)],
        group: &MappedColumns,
    ) -> anyhow::Result<RecordValues> {
        let literal = |(index, column): &(usize, ColumnSchema)| {
            let is_document = mapping.schema.has_documents && !column.kind.is_key();
            let value = match is_document.then(|| cells.json_object(*index)).flatten() {
                Some(json) => Some(json),
                None => cells.value(*index, column)?,
            };
            Ok(CellLiteral { ty: column.ty.clone(), value })
        };
        let context = group.context.as_ref().map(|(index, _)| cells.text_or_empty(*index)).transpose()?;
        let key = key.iter().map(literal).collect::<anyhow::Result<_>>()?;
        let values: Vec<_> = group.columns.iter().map(literal).collect::<anyhow::Result<_>>()?;
        let expiry = RecordExpiry::new(cells, group, values.iter().map(|cell| cell.value.as_ref()))?;
        let parsed = RecordValues { key, values, expiry, context: context.unwrap_or_default().into_owned() };
        let bytes = parsed.bytes();
        ensure!(
            bytes <= MUTATION_BYTES_MAX,
            "the row has {bytes} bytes, more than the maximum for any table ({MUTATION_BYTES_MAX})"
        );
        Ok(parsed)
    }

    /// Returns the total size of the values, without the key.
    pub fn bytes(&self) -> usize {
        self.values.iter().flat_map(|cell| &cell.value).map(Bytes::len).sum()
    }

    /// Returns the condition of a `WHERE` clause that selects the key.
    pub fn condition(&self, mapping: &Mapping) -> String {
        let relations =
            mapping.key.iter().zip(&self.key).map(|((_, column), value)| format!("{column} = {value}"));
        relations.collect::<Vec<_>>().join(" AND ")
    }
}

/// Returns whether a record has a row, and not only the static values of its partition.
///
/// # Errors
///
/// Fails if it has the wrong number of cells, has a value in a column without a name, or repeats the header.
fn has_row(mapping: &Mapping, cells: &RecordCells) -> anyhow::Result<bool> {
    if cells.len() != mapping.width {
        bail!("the row has {}, not {}", format_count(cells.len() as u64, "column"), mapping.width);
    }
    if let Some(header) = &mapping.header
        && cells.raw.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&cells.raw) == header
    {
        bail!("the header is repeated: remove this line or, if it is a row, write a cell with other quotes");
    }
    if let Some(index) = mapping.unnamed.iter().find(|index| !cells.is_blank(**index)) {
        bail!("column {} has a value but no name", index + 1);
    }
    let clustering = &mapping.key[mapping.schema.partition_key().len()..];
    let mut of_row = clustering.iter().chain(&mapping.regulars.columns);
    Ok(mapping.statics.columns.is_empty() || of_row.any(|(index, _)| !cells.is_null(*index)))
}

/// Returns the key columns of a record's row, without the last clustering columns if those are null. Only a table with
/// `COMPACT STORAGE` has such rows; for any other, the `INSERT` is rejected.
fn row_key<'m>(mapping: &'m Mapping, cells: &RecordCells) -> &'m [(usize, ColumnSchema)] {
    let optional = mapping.key.iter().skip(mapping.schema.partition_key().len() + 1);
    let omitted = optional.rev().take_while(|(index, _)| cells.is_null(*index)).count();
    &mapping.key[..mapping.key.len() - omitted]
}
