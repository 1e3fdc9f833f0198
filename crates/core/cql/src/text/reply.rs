//! Server replies, as structured values and in the wire format described in `docs/reference/protocol.md`: lines of
//! tab-separated fields, escaped as in PostgreSQL's COPY text format.
//!
//! Servers encode replies with [`CqlReply::encode`]. Clients decode them with [`ReplyReader`], which accepts
//! input in arbitrary chunks.

mod reader;

use crate::value::value_text;
use bytes::Bytes;
use dunlin_types::schema::ColumnType;
use dunlin_types::{ErrorCode, Micros};

pub use reader::{ReplyError, ReplyReader};

/// UTF-8 text in a reference-counted buffer: cheap to clone, and created from received bytes without copying.
pub type SharedText = bytestring::ByteString;

/// One cell of a result row. Typed cells are converted to text only on demand, because each protocol has its
/// own encoding.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum ReplyCell {
    /// Null, written as `\N` in the text protocol.
    #[default]
    Null,
    /// Plain text.
    Text(SharedText),
    /// Typed value in its stored encoding.
    Value(ColumnType, Bytes),
    /// Write timestamp.
    WriteTime(Micros),
}

impl ReplyCell {
    /// Creates a text cell.
    pub fn text(text: impl Into<String>) -> ReplyCell {
        ReplyCell::Text(SharedText::from(text.into()))
    }

    /// Returns the cell as the text protocol formats it; `None` if it is null.
    pub fn to_text(&self) -> Option<SharedText> {
        Some(match self {
            ReplyCell::Null => return None,
            ReplyCell::Text(text) => text.clone(),
            ReplyCell::Value(value_type, bytes) => value_text(value_type, bytes),
            ReplyCell::WriteTime(at) => return timestamp(*at),
        })
    }

    /// Returns the approximate size of the cell in bytes.
    pub fn approximate_size(&self) -> usize {
        match self {
            ReplyCell::Text(text) => text.len(),
            ReplyCell::Value(_, bytes) => bytes.len(),
            ReplyCell::Null | ReplyCell::WriteTime(_) => 1,
        }
    }
}

/// Formats a timestamp as ISO 8601 in UTC with microseconds; `None` if it is outside the supported calendar
/// range.
fn timestamp(at: Micros) -> Option<SharedText> {
    let time = i64::try_from(at.0).ok().and_then(|us| jiff::Timestamp::from_microsecond(us).ok())?;
    Some(format!("{time:.6}").into())
}

/// `name=value` pair on the last line of a reply.
pub type ReplyField = (String, String);

/// Server reply to one statement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CqlReply {
    /// `WARNING` lines.
    pub warnings: Vec<String>,
    /// `TRACE` lines.
    pub trace: Vec<TraceLine>,
    /// Result of the statement: success, rows or an error.
    pub body: Body,
}

/// `TRACE` line of a reply. Its [`std::fmt::Display`] output is human-readable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TraceLine {
    /// Microseconds since processing of the statement started.
    pub micros: u64,
    /// Name of the node on which the event occurred.
    pub node: String,
    /// Description of the event.
    pub text: String,
}

impl std::fmt::Display for TraceLine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}  {}  {}", self.micros, self.node, self.text)
    }
}

/// Result part of a reply: success, rows or an error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Body {
    /// Success: `OK` with its fields.
    Ok(Vec<ReplyField>),
    /// Result set: `COLUMNS`, `ROW` lines and `END`. The `rows=` field is derived from the number of rows.
    Rows {
        /// Column headings.
        columns: Vec<String>,
        /// Rows, each with one cell per column.
        rows: Vec<Vec<ReplyCell>>,
        /// The `name=value` fields of the reply's closing `END` line, other than `rows=`.
        end: Vec<ReplyField>,
    },
    /// Failure: an `ERROR` line.
    Error {
        /// Error code.
        code: ErrorCode,
        /// Human-readable error message.
        message: String,
        /// Machine-readable `name=value` details.
        fields: Vec<ReplyField>,
    },
    /// `ERROR` with a code that this version does not know, for example from a newer server.
    UnknownError {
        /// Error code as sent by the server.
        name: Box<str>,
        /// Human-readable error message.
        message: String,
        /// Machine-readable `name=value` details.
        fields: Vec<ReplyField>,
    },
}

impl Body {
    /// Returns the `name=value` fields of the reply's last line; for a result set, those after `rows=`.
    pub fn fields(&self) -> &[ReplyField] {
        match self {
            Body::Ok(fields)
            | Body::Rows { end: fields, .. }
            | Body::Error { fields, .. }
            | Body::UnknownError { fields, .. } => fields,
        }
    }
}

impl From<Body> for CqlReply {
    fn from(body: Body) -> CqlReply {
        CqlReply { warnings: Vec::new(), trace: Vec::new(), body }
    }
}

impl CqlReply {
    /// Creates an `OK` reply without fields.
    pub fn ok() -> CqlReply {
        Body::Ok(Vec::new()).into()
    }

    /// Returns the approximate memory usage of the reply in bytes.
    pub fn approximate_size(&self) -> usize {
        const LINE: usize = 64;
        match &self.body {
            Body::Rows { columns, rows, .. } => {
                let cells = rows.iter().flatten().map(|cell| cell.approximate_size() + 1);
                LINE + columns.iter().map(String::len).chain(cells).sum::<usize>()
            }
            Body::Ok(_) | Body::Error { .. } | Body::UnknownError { .. } => LINE,
        }
    }

    /// Creates an `OK` reply with one field.
    pub fn ok_with(name: impl Into<String>, value: impl Into<String>) -> CqlReply {
        Body::Ok(vec![(name.into(), value.into())]).into()
    }

    /// Creates a result set whose `END` line has only the `rows=` field.
    pub fn rows(columns: Vec<String>, rows: Vec<Vec<ReplyCell>>) -> CqlReply {
        Body::Rows { columns, rows, end: Vec::new() }.into()
    }

    /// Creates an `ERROR` reply without fields.
    pub fn error(code: ErrorCode, message: impl Into<String>) -> CqlReply {
        Body::Error { code, message: message.into(), fields: Vec::new() }.into()
    }

    /// Adds a `name=value` field to the reply's last line.
    pub fn with(mut self, name: impl Into<String>, value: impl Into<String>) -> CqlReply {
        let (Body::Ok(fields)
        | Body::Rows { end: fields, .. }
        | Body::Error { fields, .. }
        | Body::UnknownError { fields, .. }) = &mut self.body;
        fields.push((name.into(), value.into()));
        self
    }

    /// Returns the value of the named `name=value` field on the reply's last line.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.body.fields().iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str())
    }

    /// Returns the error code, if the reply is an error whose code this version knows.
    pub fn code(&self) -> Option<ErrorCode> {
        match self.body {
            Body::Error { code, .. } => Some(code),
            _ => None,
        }
    }

    /// Appends the encoded reply to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if let Body::Rows { columns, rows, .. } = &self.body {
            out.extend_from_slice(b"COLUMNS");
            for column in columns {
                put_field(out, column.as_bytes());
            }
            out.push(b'\n');
            for row in rows {
                out.extend_from_slice(b"ROW");
                for cell in row {
                    match cell.to_text() {
                        Some(text) => put_field(out, text.as_bytes()),
                        None => out.extend_from_slice(b"\t\\N"),
                    }
                }
                out.push(b'\n');
            }
        }

        for warning in &self.warnings {
            out.extend_from_slice(b"WARNING");
            put_field(out, warning.as_bytes());
            out.push(b'\n');
        }
        for line in &self.trace {
            out.extend_from_slice(b"TRACE");
            put_field(out, line.micros.to_string().as_bytes());
            put_field(out, line.node.as_bytes());
            put_field(out, line.text.as_bytes());
            out.push(b'\n');
        }

        match &self.body {
            Body::Ok(fields) => {
                out.extend_from_slice(b"OK");
                put_fields(out, fields);
            }
            Body::Rows { rows, end, .. } => {
                out.extend_from_slice(b"END\trows=");
                // Fast path: a single-digit count needs no allocation.
                match u8::try_from(rows.len()) {
                    Ok(digit @ 0..10) => out.push(b'0' + digit),
                    _ => out.extend_from_slice(rows.len().to_string().as_bytes()),
                }
                put_fields(out, end);
            }
            Body::Error { code, message, fields } => put_error(out, code.name(), message, fields),
            Body::UnknownError { name, message, fields } => put_error(out, name, message, fields),
        }
        out.push(b'\n');
    }

    /// Returns the encoded reply in a new buffer.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        self.encode(&mut out);
        out
    }
}

fn put_error(out: &mut Vec<u8>, code: &str, message: &str, fields: &[ReplyField]) {
    out.extend_from_slice(b"ERROR");
    put_field(out, code.as_bytes());
    put_field(out, message.as_bytes());
    put_fields(out, fields);
}

fn put_fields(out: &mut Vec<u8>, fields: &[ReplyField]) {
    for (name, value) in fields {
        out.push(b'\t');
        put_escaped(out, name.as_bytes());
        out.push(b'=');
        put_escaped(out, value.as_bytes());
    }
}

fn put_field(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'\t');
    put_escaped(out, text);
}

/// Appends `text`, escaping tab, line feed, carriage return and backslash.
fn put_escaped(out: &mut Vec<u8>, mut text: &[u8]) {
    let is_escaped = |b: &u8| matches!(b, b'\t' | b'\n' | b'\r' | b'\\');
    // Most text needs no escaping. Without a branch or an early exit, the compiler checks many bytes at a time.
    if !text.iter().fold(false, |any, b| any | (*b <= b'\r') | (*b == b'\\')) {
        return out.extend_from_slice(text);
    }
    while let Some(at) = text.iter().position(is_escaped) {
        out.extend_from_slice(&text[..at]);
        out.extend_from_slice(match text[at] {
            b'\t' => b"\\t",
            b'\n' => b"\\n",
            b'\r' => b"\\r",
            _ => b"\\\\",
        });
        text = &text[at + 1..];
    }
    out.extend_from_slice(text);
}
