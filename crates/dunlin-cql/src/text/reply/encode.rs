//! Text protocol encoding of replies: lines of tab-separated fields, escaped as in PostgreSQL's COPY text
//! format.

use super::{Body, CqlReply, ReplyField};

impl CqlReply {
    /// Appends the encoded reply to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if let Body::Rows { columns, rows, .. } = &self.body {
            out.extend_from_slice(b"COLUMNS");
            columns.iter().for_each(|column| put_field(out, column.as_bytes()));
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
    // Most text needs no escaping. A fold without early exit lets the compiler check many bytes at a time.
    if !text.iter().fold(false, |any, b| any | is_escaped(b)) {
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
