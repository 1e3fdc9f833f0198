//! Streaming reader of CSV records and JSON lines, with bounded memory.
//!
//! Parsing is strict: a record with a misplaced quote is ambiguous and is rejected. Only its first line is
//! skipped and parsing resumes on the next line, so an unclosed quote does not swallow the rest of the file.

use super::cells::RecordCells;
use super::dialect::CsvDialect;
use super::format::FileFormat;
use super::input::DecodedInput;
use super::json_lines::member_spans;
use anyhow::anyhow;
use bytes::{Buf, Bytes, BytesMut};
use memchr::{memchr, memchr_iter, memchr2, memchr3};
use std::ops::Range;
use std::sync::Arc;
use tokio::io::AsyncRead;

/// Maximum record size in bytes; larger than a maximum-size value with every byte escaped.
const RECORD_BYTES_MAX: usize = 40 << 20;
/// The line that terminates data embedded in a script of statements.
const END_MARK: &[u8] = b"\\.";

/// One record, valid or not.
#[derive(Debug)]
pub struct FileRecord {
    /// Line number on which the record starts, counting from 1.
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
    /// The members of a JSON line that become its cells.
    names: Vec<String>,
    buffer: BytesMut,
    /// Total bytes read from the input, after decompression.
    bytes_read: u64,
    line: u64,
    input_ended: bool,
    /// Whether the data is terminated by a line containing only `\.`, instead of only by the end of the
    /// input.
    until_mark: bool,
    ended: bool,
}

/// Parser state within a partially scanned CSV record.
struct RecordScanner {
    at: usize,
    state: CellState,
    cell: usize,
    spans: Vec<Range<usize>>,
}

enum CellState {
    CellStart,
    Unquoted,
    Quoted,
    /// After a quote that closes the cell, unless another quote follows.
    Closed,
}

enum ScanStep {
    /// The record ends at the current position; holds the length of its line terminator.
    Record(usize),
    /// More input is needed to complete the record.
    More,
    /// The record is malformed, for the given reason.
    Malformed(String),
}

impl<R: AsyncRead + Unpin> RecordReader<R> {
    /// Creates a reader that parses the whole input, which may be compressed.
    pub fn new(input: R, format: &FileFormat) -> RecordReader<R> {
        RecordReader::of(DecodedInput::new(input, true), format)
    }

    fn of(input: DecodedInput<R>, format: &FileFormat) -> RecordReader<R> {
        RecordReader {
            input,
            format: Arc::new(format.clone()),
            names: Vec::new(),
            buffer: BytesMut::new(),
            bytes_read: 0,
            line: 1,
            input_ended: false,
            until_mark: false,
            ended: false,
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

    /// Sets the names of the file's columns, by which the members of a JSON line are found.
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
        self.line - 1
    }

    /// Returns the next record, skipping blank lines, or `None` at the end of the data. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the input cannot be read or starts with a UTF-16 byte order mark. Malformed records are
    /// returned, not errors.
    pub async fn next(&mut self) -> std::io::Result<Option<FileRecord>> {
        if self.bytes_read == 0 && !self.ended {
            self.skip_bom().await?;
        }

        while !self.ended {
            let blank = match self.buffer[..] {
                [b'\n', ..] => 1,
                [b'\r', b'\n', ..] => 2,
                [] | [b'\r'] if !self.input_ended => {
                    self.fill().await?;
                    continue;
                }
                [] => break,
                [b'\r'] => 1,
                _ => {
                    let record =
                        if self.format.is_json { self.json_line().await? } else { self.csv_record().await? };
                    self.ended = self.until_mark && record.raw[..] == *END_MARK;
                    return Ok((!self.ended).then_some(record));
                }
            };
            self.buffer.advance(blank);
            self.line += 1;
        }

        self.ended = true;
        Ok(None)
    }

    /// Skips a UTF-8 byte order mark, and rejects UTF-16 input.
    async fn skip_bom(&mut self) -> std::io::Result<()> {
        while self.buffer.len() < 3 && !self.input_ended {
            self.fill().await?;
        }
        if self.buffer.starts_with(b"\xef\xbb\xbf") {
            self.buffer.advance(3);
        }
        if self.buffer.starts_with(b"\xff\xfe") || self.buffer.starts_with(b"\xfe\xff") {
            let message =
                "the input looks like UTF-16: convert it to UTF-8, for example with iconv -f utf-16 -t utf-8";
            return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, message));
        }
        Ok(())
    }

    async fn fill(&mut self) -> std::io::Result<()> {
        let read = self.input.read(&mut self.buffer).await?;
        self.bytes_read += read as u64;
        self.input_ended = read == 0;
        Ok(())
    }

    async fn json_line(&mut self) -> std::io::Result<FileRecord> {
        let (line, raw) = self.take_line().await?;
        let spans = match raw.len() {
            ..RECORD_BYTES_MAX => member_spans(&raw, &self.names),
            _ => Err(anyhow!("the row is longer than {} MiB", RECORD_BYTES_MAX >> 20)),
        };
        let cells = spans.map(|spans| RecordCells { format: self.format.clone(), raw: raw.clone(), spans });
        Ok(FileRecord { line, raw, cells })
    }

    async fn csv_record(&mut self) -> std::io::Result<FileRecord> {
        let mut scan =
            RecordScanner { at: 0, state: CellState::CellStart, cell: 0, spans: Vec::with_capacity(2) };
        loop {
            let step = scan.resume(&self.buffer, self.input_ended, self.format.dialect);
            match step {
                ScanStep::Record(end) => {
                    let raw = self.buffer.split_to(scan.at).freeze();
                    self.buffer.advance(end);
                    let line = self.line;
                    self.line += memchr_iter(b'\n', &raw).count() as u64 + 1;
                    let cells =
                        RecordCells { format: self.format.clone(), raw: raw.clone(), spans: scan.spans };
                    return Ok(FileRecord { line, raw, cells: Ok(cells) });
                }
                ScanStep::Malformed(reason) => return self.skip_malformed_line(reason).await,
                ScanStep::More if self.buffer.len() > RECORD_BYTES_MAX => {
                    let reason = match scan.state {
                        CellState::Quoted => {
                            format!("a quote is not closed within {} MiB", RECORD_BYTES_MAX >> 20)
                        }
                        _ => format!("the row is longer than {} MiB", RECORD_BYTES_MAX >> 20),
                    };
                    return self.skip_malformed_line(reason).await;
                }
                ScanStep::More => self.fill().await?,
            }
        }
    }

    /// Skips the first line of a malformed record and returns that line as a record with an error.
    async fn skip_malformed_line(&mut self, reason: String) -> std::io::Result<FileRecord> {
        let (line, raw) = self.take_line().await?;
        Ok(FileRecord { line, raw, cells: Err(anyhow!(reason)) })
    }

    /// Consumes a line, and returns its number and its bytes without the terminator.
    async fn take_line(&mut self) -> std::io::Result<(u64, Bytes)> {
        let mut raw = Bytes::new();
        let mut seen = 0;
        loop {
            let end = memchr(b'\n', &self.buffer[seen..]).map(|at| seen + at);
            seen = end.unwrap_or(self.buffer.len());
            let is_last = end.is_some() || self.input_ended;

            if is_last || seen > RECORD_BYTES_MAX {
                let piece = self.buffer.split_to(seen).freeze();
                // If the line exceeds the record size limit, keep only its beginning.
                raw = if raw.is_empty() { piece } else { raw };
                seen = 0;
            }
            if is_last {
                self.buffer.advance(usize::from(end.is_some()));
                break;
            }
            self.fill().await?;
        }

        if raw.ends_with(b"\r") {
            raw.truncate(raw.len() - 1);
        }
        self.line += 1;
        Ok((self.line - 1, raw))
    }
}

impl RecordScanner {
    fn end_cell(&mut self, end: usize) {
        self.spans.push(self.cell..end);
    }

    /// Continues scanning from the last position until the record ends, is malformed, or needs more input.
    fn resume(&mut self, bytes: &[u8], ended: bool, dialect: CsvDialect) -> ScanStep {
        let CsvDialect { delimiter, quote, escape, .. } = dialect;
        loop {
            let Some(&byte) = bytes.get(self.at) else {
                if !ended {
                    return ScanStep::More;
                }
                return self.end_at_input_end();
            };

            match self.state {
                CellState::CellStart if byte == quote => {
                    self.at += 1;
                    self.cell = self.at;
                    self.state = CellState::Quoted;
                }
                CellState::CellStart => {
                    self.cell = self.at;
                    self.state = CellState::Unquoted;
                }
                CellState::Unquoted if byte == delimiter => {
                    self.end_cell(self.at);
                    self.at += 1;
                    self.state = CellState::CellStart;
                }
                CellState::Unquoted if byte == quote => {
                    return ScanStep::Malformed(format!(
                        "column {} has a quote inside an unquoted cell: enclose the cell in quotes and \
                         escape the quotes within it",
                        self.spans.len() + 1
                    ));
                }
                CellState::Unquoted if byte == escape => match bytes.len() - self.at {
                    1 if !ended => return ScanStep::More,
                    1 => return ScanStep::Malformed("the row ends with an escape character".to_owned()),
                    _ => self.at += 2,
                },
                CellState::Unquoted | CellState::Closed if byte == b'\n' || byte == b'\r' => {
                    return self.end_at_line_end(bytes, ended);
                }
                CellState::Unquoted => {
                    self.at += plain_prefix_len(&bytes[self.at..], delimiter, quote, escape)
                }
                CellState::Quoted if byte == escape && escape != quote => match bytes.len() - self.at {
                    1 if !ended => return ScanStep::More,
                    1 => return ScanStep::Malformed("a quote is not closed".to_owned()),
                    _ => self.at += 2,
                },
                CellState::Quoted if byte == quote => {
                    self.end_cell(self.at);
                    self.at += 1;
                    self.state = CellState::Closed;
                }
                CellState::Quoted => {
                    let rest = &bytes[self.at..];
                    self.at += memchr2(quote, escape, rest).unwrap_or(rest.len());
                }
                CellState::Closed if byte == quote && escape == quote => {
                    // A doubled quote: the cell did not end after all.
                    self.spans.pop();
                    self.at += 1;
                    self.state = CellState::Quoted;
                }
                CellState::Closed if byte == delimiter => {
                    self.at += 1;
                    self.state = CellState::CellStart;
                }
                CellState::Closed => return self.reject_text_after_quote(dialect),
            }
        }
    }

    /// Ends the record at the end of the input.
    fn end_at_input_end(&mut self) -> ScanStep {
        match self.state {
            CellState::CellStart => self.spans.push(self.at..self.at),
            CellState::Unquoted => self.end_cell(self.at),
            CellState::Quoted => return ScanStep::Malformed("a quote is not closed".to_owned()),
            CellState::Closed => {}
        }
        ScanStep::Record(0)
    }

    /// Ends the record at the line feed or carriage return at the current position.
    fn end_at_line_end(&mut self, bytes: &[u8], ended: bool) -> ScanStep {
        match line_end(&bytes[self.at..], ended) {
            None => ScanStep::More,
            Some(0) => ScanStep::Malformed(
                "a carriage return without a line feed in an unquoted cell: enclose the cell in quotes"
                    .to_owned(),
            ),
            Some(length) => {
                if matches!(self.state, CellState::Unquoted) {
                    self.end_cell(self.at);
                }
                ScanStep::Record(length)
            }
        }
    }

    /// Rejects the record because text follows the closing quote of a cell.
    fn reject_text_after_quote(&self, dialect: CsvDialect) -> ScanStep {
        let CsvDialect { quote, escape, .. } = dialect;
        ScanStep::Malformed(format!(
            "unexpected character after the closing quote of column {}: quotes inside a cell \
             must be escaped by {} (see WITH escape = ...)",
            self.spans.len(),
            if escape == quote { "doubling".to_owned() } else { char::from(escape).to_string() },
        ))
    }
}

/// Returns the number of leading bytes of an unquoted cell that need no special handling; at least one.
fn plain_prefix_len(bytes: &[u8], delimiter: u8, quote: u8, escape: u8) -> usize {
    let first = memchr3(delimiter, quote, b'\n', &bytes[1..]).map_or(bytes.len(), |at| at + 1);
    memchr2(escape, b'\r', &bytes[1..first]).map_or(first, |at| at + 1)
}

/// Returns the length of the line terminator at the start of `bytes`: 0 if there is none, `None` if more
/// input is needed.
fn line_end(bytes: &[u8], ended: bool) -> Option<usize> {
    match bytes {
        [b'\n', ..] => Some(1),
        [b'\r', b'\n', ..] => Some(2),
        [b'\r'] if !ended => None,
        [b'\r'] => Some(1),
        _ => Some(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::borrow::Cow;
    use tokio::io::AsyncReadExt;

    const RFC: CsvDialect = CsvDialect { delimiter: b',', quote: b'"', escape: b'"', is_from_cqlsh: false };
    const CQLSH: CsvDialect = CsvDialect { escape: b'\\', ..RFC };

    fn csv(dialect: CsvDialect) -> FileFormat {
        FileFormat { dialect, ..FileFormat::default() }
    }

    /// Test reader that returns its bytes in chunks of the given size.
    struct ChunkedReader<'b>(&'b [u8], usize);

    impl AsyncRead for ChunkedReader<'_> {
        fn poll_read(
            mut self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
            out: &mut tokio::io::ReadBuf<'_>,
        ) -> std::task::Poll<std::io::Result<()>> {
            let length = self.1.min(self.0.len()).min(out.remaining());
            let (now, later) = self.0.split_at(length);
            out.put_slice(now);
            self.0 = later;
            std::task::Poll::Ready(Ok(()))
        }
    }

    fn all<R: AsyncRead + Unpin>(mut records: RecordReader<R>) -> (Vec<String>, RecordReader<R>) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut found = Vec::new();
        while let Some(record) = runtime.block_on(records.next()).unwrap() {
            let cells = record.cells.and_then(|cells| {
                (0..cells.len()).map(|i| cells.text(i).map(Cow::into_owned)).collect::<Result<Vec<_>, _>>()
            });
            found.push(match cells {
                Ok(cells) => format!("{}: {}", record.line, cells.join("|")),
                Err(reason) => {
                    format!("{}! {} <- {reason}", record.line, String::from_utf8_lossy(&record.raw))
                }
            });
        }
        (found, records)
    }

    /// Parses `bytes` and asserts that the result is the same for several chunk sizes.
    fn read(bytes: &[u8], dialect: CsvDialect) -> Vec<String> {
        let whole = all(RecordReader::new(bytes, &csv(dialect))).0;
        for piece in [1, 2, 3, 7] {
            assert_eq!(
                all(RecordReader::new(ChunkedReader(bytes, piece), &csv(dialect))).0,
                whole,
                "in pieces of {piece}"
            );
        }
        whole
    }

    #[test]
    fn records_are_parsed_with_line_numbers() {
        assert_eq!(
            read(b"a,1\nb,\"2\nor 3\"\r\n\n\r\nc,\n\"d\",\"\"\"\"", RFC),
            ["1: a|1", "2: b|2\nor 3", "6: c|", "7: d|\""]
        );
        assert_eq!(read("\u{feff}a,1".as_bytes(), RFC), ["1: a|1"]);
        assert_eq!(read(b"\"\xef\xbb\xbfa\",1\r\n", RFC), ["1: \u{feff}a|1"]);
        assert_eq!(read(b" a , b \n,\n", RFC), ["1:  a | b ", "2: |"]);
        assert_eq!(read(b"a,1\n\\.\nb,2\n", RFC), ["1: a|1", "2: \\.", "3: b|2"]);
        assert!(read(b"", RFC).is_empty());
    }

    #[test]
    fn malformed_record_skips_only_its_first_line() {
        let found = read(b"a,1\nb,\"open\nc,3\nd,4\n", RFC);
        assert_eq!(found, ["1: a|1", "2! b,\"open <- a quote is not closed", "3: c|3", "4: d|4"]);
        let found = read(b"a,\"say \\\"hi\\\"\"\nb,5\" pipe\nc,\"x\ny\" z\nd,4\r", RFC);
        assert!(found[0].starts_with(
            "1! a,\"say \\\"hi\\\"\" <- unexpected character after the closing quote of column 2"
        ));
        assert!(
            found[1].starts_with("2! b,5\" pipe <- column 2 has a quote inside an unquoted cell"),
            "{found:?}"
        );
        assert!(found[2].starts_with("3! c,\"x <- unexpected character after"), "{found:?}");
        assert!(found[3].starts_with("4! y\" z <- column 1 has a quote"), "{found:?}");
        assert_eq!(found[4], "5: d|4");
        let found = read(b"a,1\nb,caf\xe9\nc,x\ry\nd,4\n", RFC);
        assert!(found[1].contains("column 2 is not UTF-8: byte 0xe9 at position 4"), "{found:?}");
        assert!(found[2].contains("a carriage return without a line feed"), "{found:?}");
        assert_eq!(found[3], "4: d|4");
    }

    #[test]
    fn backslash_escape_dialect_is_parsed() {
        let found = read(b"a,\"say \\\"hi\\\"\"\nb\\,c,\"x\\\\\"\n", CQLSH);
        assert_eq!(found, ["1: a|say \"hi\"", "2: b,c|x\\"]);
        let found = read(b"a,\"x\"\"y\"\nb,\\", CQLSH);
        assert!(
            found[0].contains("escaped by \\ (see") && found[1].contains("ends with an escape"),
            "{found:?}"
        );
    }

    #[test]
    fn reader_stops_at_end_mark_and_keeps_remaining_input() {
        for piece in [1, 5, 100] {
            let input = ChunkedReader(b"2\n\\.\nSELECT 1;\n", piece);
            let (found, records) = all(RecordReader::until_mark(input, b"a,1\nb,"[..].into(), &csv(RFC)));
            assert_eq!(found, ["1: a|1", "2: b|2"]);
            let (mut input, mut rest) = records.into_rest();
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            while runtime.block_on(input.read_buf(&mut rest)).unwrap() > 0 {}
            assert_eq!(rest, &b"SELECT 1;\n"[..]);
        }
    }

    #[test]
    fn json_lines_become_cells_until_the_end_mark() {
        let input = ChunkedReader(b"{\"v\": \"a\\n\", \"k\": 1}\r\n\n{\"k\": 2\n{}\n\\.\n{}", 3);
        let format = FileFormat { is_json: true, ..FileFormat::default() };
        let mut records = RecordReader::until_mark(input, BytesMut::new(), &format);
        records.set_names(vec!["k".into(), "v".into()]);
        assert_eq!(all(records).0, ["1: 1|a\n", "3! {\"k\": 2 <- invalid JSON at position 7", "4: |"]);
    }

    #[test]
    fn oversized_record_is_skipped_with_bounded_memory() {
        let mut bytes = b"a,1\nb,\"".to_vec();
        bytes.resize(RECORD_BYTES_MAX + (2 << 20), b'x');
        bytes.extend_from_slice(b"\nc,3\n");
        let found = all(RecordReader::new(&bytes[..], &csv(RFC))).0;
        assert_eq!(found.len(), 3);
        assert!(found[1].ends_with("a quote is not closed within 40 MiB"));
        assert_eq!(found[2], "3: c|3");
    }

    proptest::proptest! {
        /// Any rows written in any dialect are read back unchanged.
        #[test]
        fn rows_round_trip(
            rows in proptest::collection::vec(("[ -~\u{feff}\u{e9}\r\n\t\"\\\\;,']{0,8}", "[a\"\\\\,;\r\n]{0,6}"), 0..6),
            delimiter in proptest::sample::select(vec![b',', b';', b'\t']),
            quote in proptest::sample::select(vec![b'"', b'\'']),
            escape in proptest::sample::select(vec![None, Some(b'\\')]),
        ) {
            let dialect = CsvDialect { delimiter, quote, escape: escape.unwrap_or(quote), ..RFC };
            let mut out = Vec::new();
            for (a, b) in &rows {
                dialect.write_row(&mut out, [Some(a.as_str()), Some(b.as_str())], "");
            }
            let mut records = RecordReader::new(ChunkedReader(&out, 3), &csv(dialect));
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            for (a, b) in &rows {
                let record = runtime.block_on(records.next()).unwrap().unwrap();
                let cells = record.cells.unwrap();
                proptest::prop_assert_eq!(cells.len(), 2);
                proptest::prop_assert_eq!(cells.text(0).unwrap(), a.as_str());
                proptest::prop_assert_eq!(cells.text(1).unwrap(), b.as_str());
            }
            proptest::prop_assert!(runtime.block_on(records.next()).unwrap().is_none());
        }
    }
}
