//! The cells of a record, and their values.

use super::dialect::{CsvDialect, unescape_cqlsh};
use super::format::FileFormat;
use super::formulas;
use super::scanner::{RecordScanner, ScanStep};
use super::spelling::{json_value, text_value};
use anyhow::{anyhow, ensure};
use bytes::Bytes;
use dunlin_client::{ColumnSchema, ColumnType};
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

/// The cells of a CSV record or the members of a JSON line, in the order of the file's columns.
#[derive(Debug)]
pub struct RecordCells {
    /// The format of the file.
    pub format: Arc<FileFormat>,
    /// The record.
    pub raw: Bytes,
    /// Byte range of each cell in `raw`. In CSV, it excludes enclosing quotes.
    pub spans: Vec<Range<usize>>,
}

impl RecordCells {
    /// Splits a record again, in another dialect and otherwise the default format; `None` if it is malformed in that.
    pub fn split(raw: &Bytes, dialect: CsvDialect) -> Option<RecordCells> {
        let mut scanner = RecordScanner::default();
        let is_whole =
            matches!(scanner.resume(raw, true, dialect), ScanStep::Record(end) if end.start == raw.len());
        let format = Arc::new(FileFormat { dialect, ..FileFormat::default() });
        is_whole.then(|| RecordCells { format, raw: raw.clone(), spans: scanner.spans })
    }

    /// Returns the number of cells.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns whether cell `i` is null in a column of any type. Quotes make the spelling of null an ordinary text,
    /// except in the files of cqlsh.
    pub fn is_null(&self, i: usize) -> bool {
        let FileFormat { is_json, dialect, null, .. } = &*self.format;
        let span = &self.spans[i];
        if *is_json || null.is_empty() {
            return span.is_empty() && (*is_json || self.raw.get(span.end) != Some(&dialect.quote));
        }
        (dialect.is_from_cqlsh || self.raw.get(span.end) != Some(&dialect.quote))
            && (self.raw[span.clone()] == *null.as_bytes() || self.text(i).is_ok_and(|text| text == **null))
    }

    /// Returns whether cell `i` has nothing but spaces.
    pub fn is_blank(&self, i: usize) -> bool {
        self.raw[self.spans[i].clone()].trim_ascii().is_empty()
    }

    /// Returns the unescaped text of cell `i`.
    ///
    /// # Errors
    ///
    /// Fails if the cell is not valid UTF-8; the message gives the position of the invalid byte.
    pub fn text(&self, i: usize) -> anyhow::Result<Cow<'_, str>> {
        let describe = |bytes: &[u8], error: std::str::Utf8Error| {
            let at = error.valid_up_to();
            anyhow!("column {} is not UTF-8: byte 0x{:02x} at position {}", i + 1, bytes[at], at + 1)
        };
        let cell = &self.raw[self.spans[i].clone()];
        let dialect = self.format.dialect;
        let bytes = if !self.format.is_json {
            dialect.unescape(cell)
        } else if cell.starts_with(b"\"") {
            return Ok(serde_json::from_slice::<String>(cell)?.into());
        } else {
            Cow::Borrowed(cell)
        };
        let text = match bytes {
            Cow::Borrowed(bytes) => {
                std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| describe(bytes, error))
            }
            Cow::Owned(bytes) => String::from_utf8(bytes)
                .map(Cow::Owned)
                .map_err(|error| describe(error.as_bytes(), error.utf8_error())),
        }?;
        let text = if dialect.is_from_cqlsh { unescape_cqlsh(text) } else { text };
        Ok(if self.format.is_spreadsheet { formulas::unguarded(text) } else { text })
    }

    /// Returns the text of a TTL or context in cell `i`, which is empty for null.
    ///
    /// # Errors
    ///
    /// Fails like [`RecordCells::text`].
    pub fn text_or_empty(&self, i: usize) -> anyhow::Result<Cow<'_, str>> {
        if self.is_null(i) { Ok("".into()) } else { self.text(i) }
    }

    /// Returns the text of cell `i`, if it is an object in a JSON file.
    pub fn json_object(&self, i: usize) -> Option<Bytes> {
        let cell = self.raw.slice(self.spans[i].clone());
        (self.format.is_json && cell.starts_with(b"{")).then_some(cell)
    }

    /// Returns the stored value of cell `i`; `None` is null.
    ///
    /// # Errors
    ///
    /// Fails if the cell is invalid for the column's type, or is null in a key column.
    pub fn value(&self, i: usize, column: &ColumnSchema) -> anyhow::Result<Option<Bytes>> {
        let format = &*self.format;
        let ty = &column.ty;
        let value = if self.is_null(i) {
            Ok(None)
        } else if format.is_json {
            json_value(format, ty, std::str::from_utf8(&self.raw[self.spans[i].clone()])?)
        } else {
            // Some programs quote every cell, including missing numbers. COPY TO quotes a number that is spelled like null.
            let text = self.text(i)?;
            match text_value(format, ty, &text) {
                _ if text.trim_ascii().is_empty() && !matches!(ty, ColumnType::Text | ColumnType::Ascii) => {
                    Ok(None)
                }
                Err(_) if *text == *format.null => Ok(None),
                value => value.map(Some),
            }
        };
        let value = value.map_err(|error| anyhow!("{}: {error}", column.name))?;
        ensure!(value.is_some() || !column.kind.is_key(), "{}: a key must not be null or empty", column.name);
        Ok(value)
    }
}
