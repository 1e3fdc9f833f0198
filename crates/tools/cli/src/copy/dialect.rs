//! CSV dialects: RFC 4180 with configurable delimiter, quote and escape characters, and the further escapes of cqlsh.

use std::borrow::Cow;

/// The special characters of a CSV file, one byte each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CsvDialect {
    /// Character that separates cells.
    pub delimiter: u8,
    /// Character that encloses a quoted cell.
    pub quote: u8,
    /// Character that escapes a literal quote or escape character. If it equals `quote`, quotes are escaped
    /// by doubling.
    pub escape: u8,
    /// Whether cqlsh wrote the file, so that its text has a second layer of escapes.
    pub is_from_cqlsh: bool,
    /// Whether spaces around a cell are padding, and not part of it.
    pub is_padded: bool,
    /// Whether a carriage return alone ends a line.
    pub ends_at_return: bool,
}

impl Default for CsvDialect {
    fn default() -> CsvDialect {
        CsvDialect::RFC_4180
    }
}

impl CsvDialect {
    /// The default dialect.
    pub const RFC_4180: CsvDialect = CsvDialect {
        delimiter: b',',
        quote: b'"',
        escape: b'"',
        is_from_cqlsh: false,
        is_padded: false,
        ends_at_return: false,
    };

    /// Appends a CSV row to `out`, including the line terminator. A null is written as `null`, which must need no
    /// quotes, and a cell with the same text is quoted.
    pub fn write_row<'c>(
        &self,
        out: &mut Vec<u8>,
        cells: impl IntoIterator<Item = Option<&'c str>>,
        null: &str,
    ) {
        for (i, cell) in cells.into_iter().enumerate() {
            if i > 0 {
                out.push(self.delimiter);
            }
            match cell {
                None => self.write_escaped(out, null.as_bytes()),
                Some(cell) if cell == null => self.write_quoted(out, cell.as_bytes()),
                Some(cell) => self.write_cell(out, cell.as_bytes()),
            }
        }
        out.push(b'\n');
    }

    /// Encloses the first cell of a row at the end of `out` in quotes, if it has none. The row begins at `start`.
    pub fn quote_first_cell(&self, out: &mut Vec<u8>, start: usize) {
        let length = out[start..].iter().position(|byte| [self.quote, self.delimiter, b'\n'].contains(byte));
        if let Some(length @ 1..) = length {
            out.insert(start + length, self.quote);
            out.insert(start, self.quote);
        }
    }

    /// Appends a CSV cell to `out`, quoted if any CSV reader could otherwise misread it.
    pub fn write_cell(&self, out: &mut Vec<u8>, cell: &[u8]) {
        let wants_quotes = |b: &u8| [self.delimiter, self.quote, self.escape, b'\n', b'\r'].contains(b);
        // CSV readers disagree on empty cells, byte order marks and surrounding whitespace.
        let is_ambiguous = cell.is_empty() || cell.starts_with(b"\xef\xbb\xbf") || cell.trim_ascii() != cell;
        if is_ambiguous || cell.iter().any(wants_quotes) {
            self.write_quoted(out, cell);
        } else {
            out.extend_from_slice(cell);
        }
    }

    fn write_quoted(&self, out: &mut Vec<u8>, cell: &[u8]) {
        out.push(self.quote);
        self.write_escaped(out, cell);
        out.push(self.quote);
    }

    fn write_escaped(&self, out: &mut Vec<u8>, cell: &[u8]) {
        for &byte in cell {
            if byte == self.quote || byte == self.escape {
                out.push(self.escape);
            }
            out.push(byte);
        }
    }

    /// Removes the escape characters from a cell; `inner` is the cell's content without enclosing quotes.
    pub fn unescape<'c>(&self, inner: &'c [u8]) -> Cow<'c, [u8]> {
        if !inner.contains(&self.escape) {
            return Cow::Borrowed(inner);
        }
        let mut out = Vec::with_capacity(inner.len());
        let mut bytes = inner.iter().copied();
        while let Some(byte) = bytes.next() {
            out.push(if byte == self.escape { bytes.next().unwrap_or(byte) } else { byte });
        }
        Cow::Owned(out)
    }
}

/// Reverses the escapes that cqlsh applies to text before it writes CSV: `\\`, `\n`, `\r`, `\t` and `\xHH`.
pub fn unescape_cqlsh(cell: Cow<'_, str>) -> Cow<'_, str> {
    if !cell.contains('\\') {
        return cell;
    }
    let mut out = String::with_capacity(cell.len());
    let mut rest = &*cell;
    while let Some((before, after)) = rest.split_once('\\') {
        let code = after.get(1..3).and_then(|hex| u8::from_str_radix(hex, 16).ok());
        let (character, length) = match (after.chars().next(), code) {
            (Some('\\'), _) => ('\\', 1),
            (Some('n'), _) => ('\n', 1),
            (Some('r'), _) => ('\r', 1),
            (Some('t'), _) => ('\t', 1),
            (Some('x'), Some(code)) => (char::from(code), 3),
            _ => ('\\', 0),
        };
        out.push_str(before);
        out.push(character);
        rest = &after[length..];
    }
    (out + rest).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(dialect: CsvDialect, cells: &[&str]) -> String {
        let mut out = Vec::new();
        dialect.write_row(&mut out, cells.iter().copied().map(Some), "");
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn cells_are_quoted_only_when_needed() {
        let rfc = CsvDialect::default();
        assert_eq!(written(rfc, &["a", "b c", "\\N"]), "a,b c,\\N\n");
        assert_eq!(
            written(rfc, &["", " x", "a,b", "say \"hi\""]),
            "\"\",\" x\",\"a,b\",\"say \"\"hi\"\"\"\n"
        );
        assert_eq!(written(rfc, &["\u{feff}x", "a\rb", "a\nb"]), "\"\u{feff}x\",\"a\rb\",\"a\nb\"\n");
        let other = CsvDialect { delimiter: b';', quote: b'\'', escape: b'\\', ..rfc };
        assert_eq!(written(other, &["it's", "a\\b", "a;b"]), "'it\\'s';'a\\\\b';'a;b'\n");
    }

    #[test]
    fn unescape_removes_escape_characters() {
        let rfc = CsvDialect::default();
        assert_eq!(rfc.unescape(b"a\"\"b"), &b"a\"b"[..]);
        let other = CsvDialect { escape: b'\\', ..rfc };
        assert_eq!(other.unescape(b"a\\\"b\\\\"), &b"a\"b\\"[..]);
    }

    #[test]
    fn only_the_escapes_of_cqlsh_are_reversed() {
        assert_eq!(unescape_cqlsh(r"\\n\n\r\t\x00\xa0 \xé\é\".into()), "\\n\n\r\t\0\u{a0} \\xé\\é\\");
    }
}
