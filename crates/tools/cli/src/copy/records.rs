//! Streaming reader of CSV records, JSON lines and the objects of a JSON array, with bounded memory.
//!
//! Of a malformed record only the first line is skipped, so an unclosed quote does not swallow the rest of the file.

use super::cells::RecordCells;
use super::format::FileFormat;
use super::input::{DecodedInput, starts_like_gzip};
use super::json_lines::{ArrayStep, array_step, member_spans};
use super::scanner::{RecordScanner, ScanStep, ends_at_return};
use anyhow::anyhow;
use bytes::{Buf, Bytes, BytesMut};
use memchr::{memchr_iter, memchr2};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use tokio::io::AsyncRead;

/// Maximum record size in bytes; larger than a maximum-size value with every byte escaped.
const RECORD_BYTES_MAX: usize = 40 << 20;
/// Number of records, including empty ones, from which the layout of a file is determined.
pub const HEAD_RECORDS: usize = 100;
/// Size in bytes after which no further record is read for that purpose.
pub const HEAD_BYTES: usize = 1 << 20;
/// The line that terminates data embedded in a script of statements.
const END_MARK: &[u8] = b"\\.";

/// One record, valid or not.
#[derive(Debug)]
pub struct FileRecord {
    /// Line number on which the record starts, counting from 1. In a JSON array, which may be a single line, it is
    /// the number of the object.
    pub line: u64,
    /// The record's bytes as they appear in the file, without the line terminator.
    pub raw: Bytes,
    /// The record's cells, or the reason why it is malformed.
    pub cells: anyhow::Result<RecordCells>,
}

/// Streaming reader of records.
pub struct RecordReader<R> {
    input: DecodedInput<R>,
    format: Arc<FileFormat>,
    /// The members of a JSON object that become its cells.
    names: Vec<String>,
    buffer: BytesMut,
    /// The place in the file of the start of `buffer`.
    place: ReadPlace,
    /// Total bytes read from the input, after decompression.
    bytes_read: u64,
    input_ended: bool,
    has_begun: bool,
    is_array: bool,
    /// Whether a line containing only `\.` ends the data.
    until_mark: bool,
}

/// A place between two records.
#[derive(Clone, Copy, Default)]
struct ReadPlace {
    /// Offset in the buffer.
    offset: usize,
    /// Number of lines before it.
    lines: u64,
    /// Number of records before it that are not empty.
    records: u64,
    is_in_array: bool,
    /// Whether the rest of an oversized line follows.
    is_in_line: bool,
    is_at_end: bool,
}

/// A record's range in the buffer, the offset of the next record, and the cells of CSV.
type Located = (Range<usize>, usize, anyhow::Result<Vec<Range<usize>>>);

impl<R: AsyncRead + Unpin> RecordReader<R> {
    /// Creates a reader that parses the whole input, which may be compressed. See [`super::checked_file`].
    pub fn new(input: R, format: &FileFormat) -> RecordReader<R> {
        RecordReader::of(DecodedInput::new(input, true), format)
    }

    fn of(input: DecodedInput<R>, format: &FileFormat) -> RecordReader<R> {
        RecordReader {
            input,
            format: Arc::new(format.clone()),
            names: Vec::new(),
            buffer: BytesMut::new(),
            place: ReadPlace::default(),
            bytes_read: 0,
            input_ended: false,
            has_begun: false,
            is_array: false,
            until_mark: false,
        }
    }

    /// Creates a reader that stops at a line `\.` or at the end of the input; `read` holds bytes already read
    /// from the input.
    pub fn until_mark(input: R, read: BytesMut, format: &FileFormat) -> RecordReader<R> {
        RecordReader {
            bytes_read: read.len() as u64,
            buffer: read,
            until_mark: true,
            ..RecordReader::of(DecodedInput::new(input, false), format)
        }
    }

    /// Returns the input and the buffered bytes that follow the `\.` line which ends the data.
    pub fn into_rest(self) -> (R, BytesMut) {
        (self.input.into_inner(), self.buffer)
    }

    /// Returns the format in which records are read.
    pub fn format(&self) -> &FileFormat {
        &self.format
    }

    /// Sets the format of the remaining records.
    pub fn set_format(&mut self, format: FileFormat) {
        self.format = Arc::new(format);
    }

    /// Sets the names of the file's columns, by which the members of a JSON object are found.
    pub fn set_names(&mut self, names: Vec<String>) {
        self.names = names;
    }

    /// Returns how far the file has been read, in its own bytes, which may be compressed.
    pub fn file_position(&self) -> u64 {
        self.input.position()
    }

    /// Returns the number of bytes in the records so far.
    pub fn position(&self) -> u64 {
        self.bytes_read - self.buffer.len() as u64
    }

    /// Returns the number of lines consumed so far.
    pub fn lines(&self) -> u64 {
        self.place.lines
    }

    /// Returns the least [`FileRecord::line`] that the next record can have.
    pub fn next_line(&self) -> u64 {
        1 + if self.is_array { self.place.records } else { self.place.lines }
    }

    /// Returns what [`FileRecord::line`] counts, once a record has been asked for.
    pub fn unit(&self) -> &'static str {
        if self.is_array { "object" } else { "line" }
    }

    /// Returns the next record that is not empty, or `None` at the end of the data. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the input cannot be read, starts with a UTF-16 byte order mark, or is a JSON array with invalid syntax.
    /// Other malformed records are returned, not errors.
    pub async fn next(&mut self) -> io::Result<Option<FileRecord>> {
        while !self.place.is_at_end {
            let (place, found) = self.step(self.place).await?;
            let consumed = self.buffer.split_to(place.offset).freeze();
            self.place = ReadPlace { offset: 0, ..place };
            if let Some((line, range, spans)) = found {
                return Ok(Some(self.record(line, consumed.slice(range), spans)));
            }
        }
        Ok(None)
    }

    /// Returns the next records without consuming them, up to [`HEAD_RECORDS`] and [`HEAD_BYTES`].
    ///
    /// # Errors
    ///
    /// Fails like [`RecordReader::next`].
    pub async fn head(&mut self) -> io::Result<Vec<FileRecord>> {
        let (mut place, mut head) = (self.place, Vec::new());
        for _ in 0..HEAD_RECORDS {
            if place.is_at_end || place.offset >= HEAD_BYTES {
                break;
            }
            let found;
            (place, found) = self.step(place).await?;
            if let Some((line, range, spans)) = found {
                head.push(self.record(line, Bytes::copy_from_slice(&self.buffer[range]), spans));
            }
        }
        Ok(head)
    }

    fn record(&self, line: u64, raw: Bytes, spans: anyhow::Result<Vec<Range<usize>>>) -> FileRecord {
        let spans = match spans {
            Ok(_) if self.format.is_json => member_spans(&raw, &self.names, self.format.skips_unknown),
            spans => spans,
        };
        let cells = spans.map(|spans| RecordCells { format: self.format.clone(), raw: raw.clone(), spans });
        FileRecord { line, raw, cells }
    }

    /// Reads the record at `from` into the buffer. Returns the place after it and, unless it is empty, its number, its
    /// range and its cells.
    async fn step(
        &mut self,
        mut from: ReadPlace,
    ) -> io::Result<(ReadPlace, Option<(u64, Range<usize>, anyhow::Result<Vec<Range<usize>>>)>)> {
        if !self.has_begun {
            self.begin().await?;
            from = self.place;
        }
        let mut to = from;
        let (range, next, spans) = if from.is_in_array {
            self.array_element(&mut to).await?
        } else if self.format.is_json || from.is_in_line {
            self.line(&mut to).await?
        } else {
            self.csv_record(&mut to).await?
        };
        to.offset = next;
        let consumed = &self.buffer[from.offset..next];
        to.lines += memchr_iter(b'\n', consumed).count() as u64;
        to.lines += u64::from(consumed.ends_with(b"\r"));

        let raw = &self.buffer[range.clone()];
        let is_mark = self.until_mark && raw == END_MARK && !from.is_in_line;
        to.is_at_end = is_mark || (consumed.is_empty() && self.input_ended);
        let is_filler = |byte: &u8| {
            byte.is_ascii_whitespace() || (*byte == self.format.dialect.delimiter && !self.format.is_json)
        };
        if is_mark || from.is_in_line || raw.iter().all(is_filler) {
            return Ok((to, None));
        }
        to.records += 1;
        Ok((to, Some((if self.is_array { to.records } else { from.lines + 1 }, range, spans))))
    }

    /// Reads the first line, skips a UTF-8 byte order mark, and determines the line ends and whether JSON is an array.
    async fn begin(&mut self) -> io::Result<()> {
        const MARK: &[u8] = "\u{feff}".as_bytes();
        let at_return = loop {
            let first = &self.buffer[..self.buffer.len().min(HEAD_BYTES)];
            // Typed rows may end without a closing quote, and no further input would come.
            let is_all =
                self.input_ended || first.len() == HEAD_BYTES || (self.until_mark && first.contains(&b'\n'));
            let is_blank = first.strip_prefix(MARK).unwrap_or(first).trim_ascii().is_empty();
            match ends_at_return(first, is_all, self.format.dialect.quote) {
                Some(at_return) if is_all || !is_blank => break at_return,
                _ => self.fill().await?,
            }
        };
        if self.buffer.starts_with(b"\xff\xfe") || self.buffer.starts_with(b"\xfe\xff") {
            let message =
                "the input looks like UTF-16: convert it to UTF-8, for example with iconv -f utf-16 -t utf-8";
            return Err(io::Error::new(ErrorKind::InvalidData, message));
        }
        if starts_like_gzip(&self.buffer) {
            let message =
                "the rows are compressed twice, or compressed within a script: decompress them with gzip -d";
            return Err(io::Error::new(ErrorKind::InvalidData, message));
        }
        if self.buffer.starts_with(MARK) {
            self.buffer.advance(MARK.len());
        }
        Arc::make_mut(&mut self.format).dialect.ends_at_return = at_return;
        self.is_array = self.format.is_json && self.buffer.trim_ascii_start().starts_with(b"[");
        self.place.is_in_array = self.is_array;
        self.has_begun = true;
        Ok(())
    }

    async fn fill(&mut self) -> io::Result<()> {
        let read = self.input.read(&mut self.buffer).await?;
        self.bytes_read += read as u64;
        self.input_ended = read == 0;
        Ok(())
    }

    async fn csv_record(&mut self, place: &mut ReadPlace) -> io::Result<Located> {
        let start = place.offset;
        let mut scanner = RecordScanner::default();
        let reason = loop {
            let bytes = &self.buffer[start..];
            match scanner.resume(bytes, self.input_ended, self.format.dialect) {
                ScanStep::Record(end) => {
                    return Ok((start..start + end.start, start + end.end, Ok(scanner.spans)));
                }
                ScanStep::Malformed(reason) => break anyhow!(reason),
                ScanStep::More if bytes.len() <= RECORD_BYTES_MAX => self.fill().await?,
                ScanStep::More if scanner.is_in_quotes() => {
                    break anyhow!("a quote is not closed within {} MiB", RECORD_BYTES_MAX >> 20);
                }
                ScanStep::More => break too_long(),
            }
        };
        let (range, next, _) = self.line(place).await?;
        Ok((range, next, Err(reason)))
    }

    /// Finds the end of a line, regardless of quotes. An oversized line is cut.
    async fn line(&mut self, place: &mut ReadPlace) -> io::Result<Located> {
        let other_end = if self.format.dialect.ends_at_return { b'\r' } else { b'\n' };
        let start = place.offset;
        let mut seen = start;
        let next = loop {
            if let Some(at) = memchr2(b'\n', other_end, &self.buffer[seen..]) {
                break seen + at + 1;
            }
            seen = self.buffer.len();
            if seen - start > RECORD_BYTES_MAX {
                place.is_in_line = true;
                return Ok((start..seen, seen, Err(too_long())));
            }
            if self.input_ended {
                break seen;
            }
            self.fill().await?;
        };
        place.is_in_line = false;
        let terminator =
            self.buffer[start..next].iter().rev().take_while(|byte| matches!(byte, b'\r' | b'\n'));
        Ok((start..next - terminator.count(), next, Ok(Vec::new())))
    }

    /// Finds the next element of an array. Whatever follows the array is read as lines.
    async fn array_element(&mut self, place: &mut ReadPlace) -> io::Result<Located> {
        let start = place.offset;
        loop {
            let bytes = &self.buffer[start..];
            let (lines, problem) = match array_step(bytes, place.records == 0) {
                ArrayStep::Element(at) => {
                    return Ok((start + at.start..start + at.end, start + at.end, Ok(Vec::new())));
                }
                ArrayStep::End(length) => {
                    place.is_in_array = false;
                    return Ok((start..start, start + length, Ok(Vec::new())));
                }
                ArrayStep::Invalid { lines } => (lines, "has invalid syntax: correct it".to_owned()),
                ArrayStep::More if self.input_ended => (0, "is not closed: get a complete copy".to_owned()),
                ArrayStep::More if bytes.len() > RECORD_BYTES_MAX => {
                    (0, format!("has an object of more than {} MiB: remove it", RECORD_BYTES_MAX >> 20))
                }
                ArrayStep::More => {
                    // Each attempt parses the element from its start, so a large one waits for twice the bytes.
                    let wanted =
                        if bytes.len() < HEAD_BYTES { 0 } else { RECORD_BYTES_MAX.min(2 * bytes.len()) };
                    self.fill().await?;
                    while self.buffer.len() - start < wanted && !self.input_ended {
                        self.fill().await?;
                    }
                    continue;
                }
            };
            let (object, line) = (place.records + 1, place.lines + 1 + lines as u64);
            let message = format!("at object {object}, on line {line}, the JSON array {problem}");
            return Err(io::Error::new(ErrorKind::InvalidData, message));
        }
    }
}

fn too_long() -> anyhow::Error {
    anyhow!("the row is longer than {} MiB", RECORD_BYTES_MAX >> 20)
}

#[cfg(test)]
mod tests;
