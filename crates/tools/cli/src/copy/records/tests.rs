//! Tests of the reader and the scanner.

use super::*;
use crate::copy::dialect::CsvDialect;
use futures::FutureExt;
use std::borrow::Cow;
use tokio::io::AsyncReadExt;

const RFC: CsvDialect = CsvDialect::RFC_4180;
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
    ) -> std::task::Poll<io::Result<()>> {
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
    assert_eq!(read(b" a , b \n,\n", RFC), ["1:  a | b "]);
    assert_eq!(read(b"a,1\n\\.\nb,2\n", RFC), ["1: a|1", "2: \\.", "3: b|2"]);
    assert!(read(b"", RFC).is_empty());
}

#[test]
fn malformed_record_skips_only_its_first_line() {
    let found = read(b"a,1\nb,\"open\nc,3\nd,4\n", RFC);
    assert_eq!(found, ["1: a|1", "2! b,\"open <- a quote is not closed", "3: c|3", "4: d|4"]);
    let found = read(b"a,\"say \\\"hi\\\"\"\nb,5\" pipe\nc,\"x\ny\" z\nd,4\r", RFC);
    assert!(
        found[0].starts_with(
            "1! a,\"say \\\"hi\\\"\" <- unexpected character after the closing quote of column 2"
        )
    );
    assert!(found[0].ends_with("add escape = '\\'"), "{found:?}");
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
    assert!(found[0].contains("escaped by \\ (see") && found[1].contains("ends with an escape"), "{found:?}");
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

#[test]
fn every_line_end_gives_the_same_records() {
    for end in ["\n", "\r\n", "\r", "\r\r\n"] {
        let text = ["\"a\",1", " , ", "b,\"x\ry\"", "c,5\"", "d,", ""].join(end);
        let found = read(text.as_bytes(), RFC);
        assert_eq!(found[..2], ["1: a|1", "3: b|x\ry"], "{end:?}");
        assert!(
            found.len() == 4 && found[2].starts_with("4! c,5\" <-") && found[3].ends_with(": d|"),
            "{found:?}"
        );
    }
    assert_eq!(read(b"a,\"x\ny\"\rb,2", RFC), ["1: a|x\ny", "3: b|2"]);
    assert!(read(b"a,x\ry\nb,2\n", RFC)[0].contains("a carriage return without a line feed"));
}

#[test]
fn padding_is_removed_outside_quotes() {
    let found = read(b"a , \" b, c \" , \nx, \"y\" \"z\"\n", CsvDialect { is_padded: true, ..RFC });
    assert_eq!(found[0], "1: a| b, c |");
    assert!(found[1].contains("after the closing quote"), "{found:?}");
}

fn json_reader(bytes: &[u8], piece: usize) -> RecordReader<ChunkedReader<'_>> {
    let format = FileFormat { is_json: true, ..FileFormat::default() };
    let mut records = RecordReader::new(ChunkedReader(bytes, piece), &format);
    records.set_names(vec!["k".into(), "v".into()]);
    records
}

#[test]
fn objects_of_an_array_are_numbered() {
    let array = "\u{feff}\n [{\"k\": 1, \"v\": \"],\"},{\n\"k\": 2\n}, 345, {\"k\": 4}\n]\n";
    for piece in [1, 2, 100] {
        let (found, records) = all(json_reader(array.as_bytes(), piece));
        assert_eq!(found, ["1: 1|],", "2: 2|", "3! 345 <- expected a JSON object", "4: 4|"]);
        assert_eq!((records.unit(), records.lines()), ("object", 5));
    }
    assert!(all(json_reader(b"[ ]", 1)).0.is_empty());
}

#[test]
fn a_broken_array_is_an_error_with_its_place() {
    for (array, message) in [
        ("[{\"k\": 1},\n{\"k\": 2}", "at object 3, on line 2, the JSON array is not closed"),
        ("[{\"k\": 1},\n{\n\"k\": x}]", "at object 2, on line 3, the JSON array has invalid syntax"),
        ("[{\"k\": 1}\n{\"k\": 2}]", "at object 2, on line 2, the JSON array has invalid syntax"),
    ] {
        let error = json_reader(array.as_bytes(), 3).head().now_or_never().unwrap().unwrap_err();
        assert!(error.to_string().starts_with(message), "{error}");
    }
}

#[test]
fn a_long_array_is_not_kept_in_memory() {
    let array = format!("[{}{{}}]", format!("{{\"v\": \"{}\"}},", "x".repeat(1000)).repeat(4000));
    let mut records = json_reader(array.as_bytes(), usize::MAX);
    assert_eq!(records.head().now_or_never().unwrap().unwrap().len(), HEAD_RECORDS);
    let mut count = 0;
    while records.next().now_or_never().unwrap().unwrap().is_some() {
        assert!(records.buffer.len() < 2 * HEAD_BYTES);
        count += 1;
    }
    assert_eq!(count, 4001);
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
