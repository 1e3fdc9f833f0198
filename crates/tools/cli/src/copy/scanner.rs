//! Splits CSV into records and cells, without copying them.
//!
//! The crates `csv` and `csv-core` cannot keep three documented behaviours. They accept any quoting, whereas a badly
//! quoted row must be rejected and an unclosed quote may cost only its own line. They do not tell `""`, the empty
//! text, from an empty cell, which is null. And they know no escapes outside quotes, where cqlsh writes them.

use super::dialect::CsvDialect;
use memchr::{memchr2, memchr3};
use std::ops::Range;

/// The state of a partly scanned record.
#[derive(Default)]
pub struct RecordScanner {
    at: usize,
    state: CellState,
    /// Start of the current cell.
    cell: usize,
    /// The range of each complete cell, without its quotes.
    pub spans: Vec<Range<usize>>,
}

#[derive(Default, PartialEq)]
enum CellState {
    #[default]
    CellStart,
    Unquoted,
    Quoted,
    /// After a quote that closes the cell, unless another quote follows.
    Closed,
}

/// The result of scanning the available bytes.
pub enum ScanStep {
    /// The record is complete; holds the range of its line terminator.
    Record(Range<usize>),
    /// More input is needed.
    More,
    /// The record is malformed, for the given reason.
    Malformed(String),
}

impl RecordScanner {
    /// Returns whether the bytes so far end within quotes.
    pub fn is_in_quotes(&self) -> bool {
        self.state == CellState::Quoted
    }

    /// Continues from the last position. `bytes` begin with the record, and `ended` says that no more will follow.
    pub fn resume(&mut self, bytes: &[u8], ended: bool, dialect: CsvDialect) -> ScanStep {
        let CsvDialect { delimiter, quote, escape, is_padded, .. } = dialect;
        while let Some(&byte) = bytes.get(self.at) {
            match self.state {
                CellState::CellStart | CellState::Closed if byte == b' ' && is_padded => self.at += 1,
                CellState::CellStart => {
                    self.state = if byte == quote { CellState::Quoted } else { CellState::Unquoted };
                    self.at += usize::from(byte == quote);
                    self.cell = self.at;
                }
                CellState::Unquoted | CellState::Closed if byte == delimiter => {
                    self.end_cell(bytes, is_padded);
                    self.at += 1;
                }
                CellState::Unquoted | CellState::Closed if byte == b'\n' || byte == b'\r' => {
                    return self.end_line(bytes, ended, dialect);
                }
                CellState::Unquoted | CellState::Quoted if byte == escape && escape != quote => {
                    match bytes.len() - self.at {
                        1 if !ended => return ScanStep::More,
                        1 => return ScanStep::Malformed("the row ends with an escape character".to_owned()),
                        _ => self.at += 2,
                    }
                }
                CellState::Unquoted if byte == quote => {
                    return ScanStep::Malformed(format!(
                        "column {} has a quote inside an unquoted cell: enclose the cell in quotes and \
                         escape the quotes within it",
                        self.spans.len() + 1
                    ));
                }
                CellState::Unquoted => {
                    let rest = &bytes[self.at..];
                    let length = memchr3(delimiter, quote, b'\n', rest).unwrap_or(rest.len());
                    self.at += memchr2(escape, b'\r', &rest[..length]).unwrap_or(length);
                }
                CellState::Quoted if byte == quote => {
                    self.spans.push(self.cell..self.at);
                    self.at += 1;
                    self.state = CellState::Closed;
                }
                CellState::Quoted => {
                    let rest = &bytes[self.at..];
                    self.at += memchr2(quote, escape, rest).unwrap_or(rest.len());
                }
                CellState::Closed if byte == quote && escape == quote && bytes[self.at - 1] == quote => {
                    // A doubled quote: the cell did not end after all.
                    self.spans.pop();
                    self.at += 1;
                    self.state = CellState::Quoted;
                }
                CellState::Closed => return self.reject_text_after_quote(bytes, dialect),
            }
        }
        match self.state {
            _ if !ended => ScanStep::More,
            CellState::Quoted => ScanStep::Malformed("a quote is not closed".to_owned()),
            _ => self.end_line(bytes, ended, dialect),
        }
    }

    fn end_cell(&mut self, bytes: &[u8], is_padded: bool) {
        match std::mem::take(&mut self.state) {
            CellState::CellStart => self.spans.push(self.at..self.at),
            CellState::Unquoted if is_padded => {
                self.spans.push(self.cell..self.cell + bytes[self.cell..self.at].trim_ascii_end().len());
            }
            CellState::Unquoted => self.spans.push(self.cell..self.at),
            CellState::Quoted | CellState::Closed => {}
        }
    }

    fn end_line(&mut self, bytes: &[u8], ended: bool, dialect: CsvDialect) -> ScanStep {
        let length = match &bytes[self.at..] {
            [] => 0,
            [b'\n', ..] => 1,
            [b'\r', b'\n', ..] => 2,
            // Windows translates the line feed of a program that already writes both.
            [b'\r', b'\r', b'\n', ..] => 3,
            [b'\r'] | [b'\r', b'\r'] if !ended => return ScanStep::More,
            [b'\r'] => 1,
            _ if dialect.ends_at_return => 1,
            _ => {
                let reason =
                    "a carriage return without a line feed in an unquoted cell: enclose the cell in quotes";
                return ScanStep::Malformed(reason.to_owned());
            }
        };
        self.end_cell(bytes, dialect.is_padded);
        ScanStep::Record(self.at..self.at + length)
    }

    fn reject_text_after_quote(&self, bytes: &[u8], dialect: CsvDialect) -> ScanStep {
        let CsvDialect { quote, escape, .. } = dialect;
        let remedy = if escape != quote {
            format!("quotes inside a cell must be escaped by {} (see WITH escape = ...)", char::from(escape))
        } else if bytes[..self.at].ends_with(&[b'\\', quote]) {
            "if a backslash escapes quotes in this file, add escape = '\\'".to_owned()
        } else {
            "quotes inside a cell must be escaped by doubling (see WITH escape = ...)".to_owned()
        };
        let column = self.spans.len();
        ScanStep::Malformed(format!(
            "unexpected character after the closing quote of column {column}: {remedy}"
        ))
    }
}

/// Returns whether a file that starts with `bytes` ends its lines with carriage returns alone; `None` if more input is
/// needed. A single one within the first line is taken for a stray character.
pub fn ends_at_return(bytes: &[u8], ended: bool, quote: u8) -> Option<bool> {
    let mut returns = 0;
    for unquoted in bytes.split(|byte| *byte == quote).step_by(2) {
        for (at, byte) in unquoted.iter().enumerate() {
            match byte {
                b'\n' => return Some(returns > 1),
                b'\r' if !matches!(unquoted.get(at + 1), Some(b'\r' | b'\n')) => returns += 1,
                _ => {}
            }
        }
    }
    ended.then(|| returns > 1 || (returns == 1 && !bytes.ends_with(b"\n")))
}
