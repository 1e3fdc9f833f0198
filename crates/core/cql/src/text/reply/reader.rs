//! Incremental reply decoder for clients. Its memory use is bounded, and it does not panic on any input.

use super::{Body, CqlReply, ReplyCell, ReplyField, SharedText, TraceLine};
use bytes::{Buf, Bytes, BytesMut};
use dunlin_types::ErrorCode;
use memchr::memchr;

/// Error for input that is not a valid reply. The connection cannot be used afterwards.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplyError {
    /// A reply exceeded the reader's size limit.
    #[error("reply is longer than the limit of {0} bytes")]
    TooLong(usize),
    /// A line violates the text protocol.
    #[error("malformed reply line: {0}")]
    BadLine(String),
}

/// Minimum line length, in bytes, at which cells share the read buffer instead of being copied. Shorter lines
/// are copied so that retaining a small value does not pin the whole buffer.
const SHARED_BYTES_MIN: usize = 4096;
/// Buffer capacity reserved before each read, in bytes.
const READ_BYTES: usize = 16 << 10;

/// Incremental decoder that buffers bytes and yields complete replies. It runs in linear time however the
/// input is chunked.
#[derive(Debug)]
pub struct ReplyReader {
    /// Received bytes that have not been parsed yet.
    buffer: BytesMut,
    /// Length of the prefix of `buffer` that is known to contain no line feed.
    searched: usize,
    reply_bytes_max: usize,
    /// Number of bytes of the current reply parsed so far.
    reply_bytes: usize,
    pending: PartialReply,
}

#[derive(Debug, Default)]
struct PartialReply {
    warnings: Vec<String>,
    trace: Vec<TraceLine>,
    rows: Option<(Vec<String>, Vec<Vec<ReplyCell>>)>,
}

impl ReplyReader {
    /// Creates a reader that rejects replies longer than `reply_bytes_max`.
    pub fn new(reply_bytes_max: usize) -> ReplyReader {
        ReplyReader {
            buffer: BytesMut::new(),
            searched: 0,
            reply_bytes_max,
            reply_bytes: 0,
            pending: PartialReply::default(),
        }
    }

    /// Appends bytes received from the server.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the input buffer with spare capacity, so that the caller can read into it without the copy
    /// that `push` makes. The caller must only append.
    pub fn buffer_mut(&mut self) -> &mut BytesMut {
        self.buffer.reserve(READ_BYTES);
        &mut self.buffer
    }

    /// Returns the buffered bytes that have not been parsed yet.
    pub fn unread(&self) -> &[u8] {
        &self.buffer
    }

    /// Returns whether part of a reply has been received but not yet returned.
    pub fn has_partial_reply(&self) -> bool {
        !self.buffer.is_empty() || self.reply_bytes > 0
    }

    /// Returns the next complete reply, or `None` if more bytes are needed.
    ///
    /// # Errors
    ///
    /// Fails if a reply exceeds the size limit or contains a malformed line. The reader must not be used
    /// after an error.
    pub fn take_reply(&mut self) -> Result<Option<CqlReply>, ReplyError> {
        loop {
            let Some(found) = memchr(b'\n', &self.buffer[self.searched..]) else {
                self.searched = self.buffer.len();
                // The unfinished line counts too, or a peer that never sends a line feed could exhaust
                // memory.
                if self.reply_bytes + self.buffer.len() > self.reply_bytes_max {
                    return Err(ReplyError::TooLong(self.reply_bytes_max));
                }
                return Ok(None);
            };

            let end = self.searched + found;
            self.searched = 0;
            self.reply_bytes += end + 1;
            if self.reply_bytes > self.reply_bytes_max {
                return Err(ReplyError::TooLong(self.reply_bytes_max));
            }

            // The cells of a long line share its buffer instead of being copied.
            let body = if end < SHARED_BYTES_MIN {
                let body = self.pending.parse_line(&self.buffer[..end], None)?;
                self.buffer.advance(end + 1);
                body
            } else {
                let line = self.buffer.split_to(end).freeze();
                self.buffer.advance(1);
                self.pending.parse_line(&line, Some(&line))?
            };

            if let Some(body) = body {
                self.reply_bytes = 0;
                let PartialReply { warnings, trace, .. } = std::mem::take(&mut self.pending);
                return Ok(Some(CqlReply { warnings, trace, body }));
            }
        }
    }
}

impl PartialReply {
    /// Parses one line, given without its line feed, and returns the body if the line ends the reply. If
    /// `shared` is set, it holds the same line and cells reference it without copying.
    fn parse_line(&mut self, line: &[u8], shared: Option<&Bytes>) -> Result<Option<Body>, ReplyError> {
        let bad = || ReplyError::BadLine(String::from_utf8_lossy(&line[..line.len().min(80)]).into_owned());
        let text = std::str::from_utf8(line).map_err(|_| bad())?;
        let (tag, rest) = text.split_once('\t').map_or((text, None), |(tag, rest)| (tag, Some(rest)));
        let mut fields = rest.into_iter().flat_map(|rest| rest.split('\t'));

        match tag {
            "COLUMNS" if self.rows.is_none() => {
                let columns = fields.map(|f| unescape(f).ok_or_else(bad)).collect::<Result<Vec<_>, _>>()?;
                self.rows = Some((columns, Vec::new()));
            }
            "ROW" => {
                let (columns, rows) = self.rows.as_mut().ok_or_else(bad)?;
                let mut row = Vec::with_capacity(columns.len());
                for field in fields {
                    row.push(cell(field, shared).ok_or_else(bad)?);
                }
                if row.len() != columns.len() {
                    return Err(bad());
                }
                rows.push(row);
            }
            "WARNING" => self.warnings.push(unescape(rest.ok_or_else(bad)?).ok_or_else(bad)?),
            "TRACE" => {
                let mut next = || fields.next().and_then(unescape).ok_or_else(bad);
                let micros = next()?.parse().map_err(|_| bad())?;
                self.trace.push(TraceLine { micros, node: next()?, text: next()? });
            }
            "OK" if self.rows.is_none() => return Ok(Some(Body::Ok(parse_fields(fields).ok_or_else(bad)?))),
            "END" => {
                let (columns, rows) = self.rows.take().ok_or_else(bad)?;
                let mut end = parse_fields(fields).ok_or_else(bad)?;
                if end.first().is_none_or(|(name, n)| name != "rows" || n.parse() != Ok(rows.len())) {
                    return Err(bad());
                }
                end.remove(0);
                return Ok(Some(Body::Rows { columns, rows, end }));
            }
            "ERROR" => {
                let mut next = || fields.next().and_then(unescape).ok_or_else(bad);
                let (name, message) = (next()?, next()?);
                let fields = parse_fields(fields).ok_or_else(bad)?;
                return Ok(Some(match ErrorCode::from_name(&name) {
                    Some(code) => Body::Error { code, message, fields },
                    // A newer server may send codes that this version lacks; that must not break the
                    // connection.
                    None => Body::UnknownError { name: name.into(), message, fields },
                }));
            }
            _ => return Err(bad()),
        }
        Ok(None)
    }
}

/// Decodes one field of a `ROW` line; `None` if it is malformed.
fn cell(field: &str, shared: Option<&Bytes>) -> Option<ReplyCell> {
    if field == "\\N" {
        return Some(ReplyCell::Null);
    }
    match shared {
        // A field with escapes differs from its bytes in the buffer, so it cannot share them.
        Some(line) if !field.contains('\\') => {
            SharedText::try_from(line.slice_ref(field.as_bytes())).ok().map(ReplyCell::Text)
        }
        _ => unescape(field).map(ReplyCell::text),
    }
}

fn parse_fields<'a>(fields: impl Iterator<Item = &'a str>) -> Option<Vec<ReplyField>> {
    fields
        .map(|field| {
            let (name, value) = field.split_once('=')?;
            Some((unescape(name)?, unescape(value)?))
        })
        .collect()
}

/// Unescapes a field; `None` if it contains an unknown escape sequence.
fn unescape(field: &str) -> Option<String> {
    let Some(first) = field.find('\\') else { return Some(field.to_owned()) };
    let mut out = String::with_capacity(field.len());
    out.push_str(&field[..first]);
    let mut chars = field[first..].chars();
    while let Some(c) = chars.next() {
        out.push(match c {
            '\\' => match chars.next()? {
                't' => '\t',
                'n' => '\n',
                'r' => '\r',
                '\\' => '\\',
                _ => return None,
            },
            c => c,
        });
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(bytes: &[u8]) -> Result<Option<CqlReply>, ReplyError> {
        let mut reader = ReplyReader::new(1 << 20);
        reader.push(bytes);
        reader.take_reply()
    }

    #[test]
    fn encoding_matches_the_documented_examples() {
        let rows = CqlReply::rows(
            vec!["key".into(), "value".into()],
            vec![vec![ReplyCell::text("alice"), ReplyCell::text("3 apples")]],
        );
        assert_eq!(rows.to_bytes(), b"COLUMNS\tkey\tvalue\nROW\talice\t3 apples\nEND\trows=1\n");
        assert_eq!(CqlReply::ok_with("context", "AQEB").to_bytes(), b"OK\tcontext=AQEB\n");
        let error = CqlReply::error(ErrorCode::Syntax, "expected a statement, found SELEC");
        assert_eq!(
            error.with("line", "1").with("column", "1").to_bytes(),
            b"ERROR\tSYNTAX\texpected a statement, found SELEC\tline=1\tcolumn=1\n"
        );
    }

    #[test]
    fn warnings_with_special_characters_round_trip() {
        let mut reply = CqlReply::ok();
        reply.warnings.push("a\tb\nc\\".into());
        assert_eq!(reply.to_bytes(), b"WARNING\ta\\tb\\nc\\\\\nOK\n");
        assert_eq!(read(&reply.to_bytes()), Ok(Some(reply)));
    }

    #[test]
    fn an_unknown_code_keeps_its_name() {
        let line = b"ERROR\tFROM_THE_FUTURE\tno\tapplied=no\n";
        let reply = read(line).unwrap().unwrap();
        let Body::UnknownError { name, message, .. } = &reply.body else { panic!("{reply:?}") };
        assert_eq!((&**name, message.as_str()), ("FROM_THE_FUTURE", "no"));
        assert_eq!((reply.field("applied"), reply.code()), (Some("no"), None));
        assert_eq!(reply.to_bytes(), line);
    }

    #[test]
    fn long_cells_share_the_buffer_and_short_cells_are_copied() {
        let long = "x".repeat(SHARED_BYTES_MIN);
        let mut reader = ReplyReader::new(1 << 20);
        reader.push(format!("COLUMNS\tk\tv\nROW\ta\t{long}\nROW\tb\tshort\nEND\trows=2\n").as_bytes());
        let held = reader.unread().as_ptr_range();
        let Body::Rows { rows, .. } = reader.take_reply().unwrap().unwrap().body else { panic!("rows") };
        let at = |row: usize| rows[row][1].to_text().unwrap().as_ptr();
        assert!(held.contains(&at(0)) && !held.contains(&at(1)));
        assert_eq!(rows[0][1].to_text().as_deref(), Some(long.as_str()));
    }

    #[test]
    fn oversized_reply_is_rejected() {
        let mut reader = ReplyReader::new(10);
        reader.push(b"ERROR\tINV");
        assert_eq!(reader.take_reply(), Ok(None));
        reader.push(b"ALID");
        assert_eq!(reader.take_reply(), Err(ReplyError::TooLong(10)));
    }

    fn fields() -> impl Strategy<Value = Vec<ReplyField>> {
        prop::collection::vec(("[a-z_]{1,8}", any::<String>()), 0..3)
    }

    fn body() -> impl Strategy<Value = Body> {
        let text = prop_oneof![
            any::<String>(),
            (any::<String>(), 1usize..2000).prop_map(|(text, times)| text.repeat(times)),
        ];
        let cell = prop::option::of(text).prop_map(|c| c.map_or(ReplyCell::Null, ReplyCell::text));
        let rows = (1usize..4).prop_flat_map(move |width| {
            let row = prop::collection::vec(cell.clone(), width);
            (prop::collection::vec(any::<String>(), width), prop::collection::vec(row, 0..4), fields())
        });
        let code = prop::sample::select(&ErrorCode::ALL[..]);
        prop_oneof![
            fields().prop_map(Body::Ok),
            rows.prop_map(|(columns, rows, end)| Body::Rows { columns, rows, end }),
            (any::<String>(), fields()).prop_map(|(message, fields)| {
                Body::UnknownError { name: "FROM_THE_FUTURE".into(), message, fields }
            }),
            (code, any::<String>(), fields()).prop_map(|(code, message, fields)| Body::Error {
                code,
                message,
                fields
            }),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn replies_round_trip_with_any_chunk_size(
            bodies in prop::collection::vec(body(), 1..4),
            warnings in prop::collection::vec(any::<String>(), 0..2),
            piece in prop_oneof![1usize..40, 1000usize..100_000],
        ) {
            let trace = vec![TraceLine { micros: 7, node: "n1".into(), text: warnings.concat() }];
            let sent: Vec<CqlReply> = bodies
                .into_iter()
                .map(|body| CqlReply { warnings: warnings.clone(), trace: trace.clone(), body })
                .collect();
            let mut bytes = Vec::new();
            for reply in &sent {
                reply.encode(&mut bytes);
            }
            let mut reader = ReplyReader::new(64 << 20);
            let mut got = Vec::new();
            for piece in bytes.chunks(piece) {
                reader.push(piece);
                while let Some(reply) = reader.take_reply().unwrap() {
                    got.push(reply);
                }
            }
            prop_assert_eq!(got, sent);
            prop_assert!(!reader.has_partial_reply());
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200), tag in 0usize..8) {
            let tags: [&[u8]; 8] = [b"", b"OK\t", b"END\t", b"ROW\t", b"COLUMNS\ta\nROW\t", b"COLUMNS\ta\nEND\t", b"TRACE\t1\t", b"ERROR\t"];
            let _ = read(&[tags[tag], &bytes, b"\n"].concat());
        }
    }
}
