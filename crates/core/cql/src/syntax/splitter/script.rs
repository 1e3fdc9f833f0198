//! Splits a complete text, such as a script file or shell input, into statements.

use super::{ConstructKind, LexState, Splitter, is_whitespace, leading_whitespace};
use std::borrow::Cow;
use std::fmt;

/// Position in a text: byte offset, line and column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScriptPosition {
    /// Byte offset from the start of the text.
    pub offset: usize,
    /// Line number, starting at 1.
    pub line: u32,
    /// Column in characters, starting at 1.
    pub column: u32,
}

impl ScriptPosition {
    /// Start of a text. A leading byte order mark does not occupy a column.
    pub const START: ScriptPosition = ScriptPosition { offset: 0, line: 1, column: 1 };

    /// Returns the position at the end of `text`.
    pub fn end_of(text: &str) -> ScriptPosition {
        ScriptPosition::START.after(text, text.len())
    }

    /// Converts `inner`, a position in a part that starts here, to a position in the whole text.
    pub fn locate(self, inner: ScriptPosition) -> ScriptPosition {
        let shift = if inner.line <= 1 { self.column - 1 } else { 0 };
        let line = self.line.saturating_add(inner.line.saturating_sub(1));
        ScriptPosition {
            offset: self.offset + inner.offset,
            line,
            column: inner.column.saturating_add(shift),
        }
    }

    /// Returns the position `bytes` bytes further on; `text` is the whole text.
    pub(crate) fn after(self, text: &str, bytes: usize) -> ScriptPosition {
        let passed = text.get(self.offset..self.offset + bytes).unwrap_or_default();
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let (line, column) = match passed.rfind('\n') {
            Some(at) => {
                let lines = passed.bytes().filter(|b| *b == b'\n').count();
                (self.line.saturating_add(count(lines)), 1 + count(passed[at + 1..].chars().count()))
            }
            None => (self.line, self.column.saturating_add(count(passed.chars().count()))),
        };
        ScriptPosition { offset: self.offset + bytes, line, column }
    }
}

impl fmt::Display for ScriptPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

/// Construct left unterminated at the end of a text. Its [`fmt::Display`] output is a human-readable message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unterminated {
    /// Kind of the unterminated construct.
    pub part: ConstructKind,
    /// Position at which the construct starts.
    pub position: ScriptPosition,
}

impl fmt::Display for Unterminated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, missing) = match self.part {
            ConstructKind::Text => ("string", "is not closed: ' is missing"),
            ConstructKind::RawText => ("string", "is not closed: $$ is missing"),
            ConstructKind::QuotedName => ("quoted name", "is not closed: \" is missing"),
            ConstructKind::Comment => ("comment", "is not closed: */ is missing"),
            ConstructKind::Batch => ("batch", "is not terminated: APPLY BATCH; is missing"),
            ConstructKind::Statement => ("statement", "is not terminated: ; is missing"),
        };
        write!(f, "the {what} that starts at {} {missing}", self.position)
    }
}

/// One statement of a script with its preceding comments, or the comments after the last statement.
///
/// The segments in order, plus the whitespace between them, make up the whole text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptSegment<'a> {
    /// Text from the first non-whitespace byte through the `;`, or to the end of the input without trailing
    /// whitespace. Positions in server errors are relative to this text.
    pub text: &'a str,
    /// Position of `text` in the whole script.
    pub start: ScriptPosition,
    /// Statement without leading comments and without the `;`. Empty if the segment contains only comments.
    pub body: &'a str,
    /// Position of `body` in the whole script.
    pub body_start: ScriptPosition,
    /// Construct left unterminated at the end of the script; `None` if the segment ends with `;` or contains
    /// only complete comments.
    pub unfinished: Option<Unterminated>,
    /// Whether the segment ends with its `;`.
    pub is_terminated: bool,
}

impl<'a> ScriptSegment<'a> {
    /// Returns whether the segment contains no statement: only comments, the last of which may be
    /// unterminated ([`ScriptSegment::unfinished`]), optionally followed by `;`.
    pub fn is_blank(&self) -> bool {
        self.body.is_empty()
    }

    /// Returns the text to send to a server, terminated by a `;` outside any comment. Returns `None` if there
    /// is no statement, or if an unterminated string, name, comment or batch prevents a `;` from ending it.
    pub fn to_send(&self) -> Option<Cow<'a, str>> {
        if self.is_blank() {
            return None;
        }
        match self.unfinished {
            None => Some(Cow::Borrowed(self.text)),
            Some(Unterminated { part: ConstructKind::Statement, .. }) => {
                let mut splitter = Splitter::new();
                splitter.scan(self.text.as_bytes(), |_| {});
                // After a trailing line comment, the `;` must go on a new line.
                let end = if splitter.mode == LexState::LineComment { "\n;" } else { ";" };
                Some(Cow::Owned(format!("{}{end}", self.text)))
            }
            Some(_) => None,
        }
    }
}

/// Splits a text into statements with their positions. Nothing is skipped: comments belong to the following
/// statement, and trailing comments or a lone `;` form a segment of their own.
pub fn statements(text: &str) -> impl Iterator<Item = ScriptSegment<'_>> + Clone {
    // A leading byte order mark does not count as a column of the first line.
    let mark = if text.starts_with('\u{feff}') { '\u{feff}'.len_utf8() } else { 0 };
    let mut at = ScriptPosition { offset: mark, ..ScriptPosition::START };
    std::iter::from_fn(move || next_segment(text, &mut at))
}

/// Returns the segment of `whole` that follows `at`, and moves `at` to its end.
fn next_segment<'a>(whole: &'a str, at: &mut ScriptPosition) -> Option<ScriptSegment<'a>> {
    let start = at.after(whole, leading_whitespace(&whole.as_bytes()[at.offset..]));
    let rest = &whole[start.offset..];
    if rest.is_empty() {
        return None;
    }

    let mut splitter = Splitter::new();
    let end = splitter.scan(rest.as_bytes(), |_| {});
    *at = start.after(whole, end.unwrap_or(rest.len()));

    let open = if end.is_some() { None } else { splitter.open_construct() };
    let text = match (end, open.map(|open| open.part)) {
        (Some(length), _) => &rest[..length],
        (None, None | Some(ConstructKind::Statement)) => trimmed(rest),
        (None, Some(_)) => rest,
    };
    let first = splitter.first_token();
    let body = first.map_or("", |first| &text[first..text.len() - usize::from(end.is_some())]);

    Some(ScriptSegment {
        text,
        start,
        body,
        body_start: start.after(whole, first.unwrap_or(0)),
        unfinished: open
            .map(|open| Unterminated { part: open.part, position: start.after(whole, open.offset) }),
        is_terminated: end.is_some(),
    })
}

/// Replaces every comment with a space, for callers that inspect a statement without the lexer.
pub fn without_comments(text: &str) -> Cow<'_, str> {
    let mut splitter = Splitter::new();
    let mut out = String::new();
    // Offset of the first byte that has been neither copied nor skipped as a comment.
    let mut kept = 0;
    let mut in_comment = false;

    for (at, byte) in text.bytes().enumerate() {
        let in_line = splitter.mode == LexState::LineComment;
        let ended = splitter.step(byte);
        splitter.offset += 1;
        if ended {
            splitter = Splitter { offset: splitter.offset, ..Splitter::new() };
        }

        let now = matches!(
            splitter.mode,
            LexState::LineComment | LexState::BlockComment | LexState::BlockCommentStar
        );
        if now && !in_comment {
            out.push_str(&text[kept..splitter.mark]);
            out.push(' ');
        } else if in_comment && !now {
            // The line feed is not part of a line comment.
            kept = if in_line { at } else { at + 1 };
        }
        in_comment = now;
    }

    if out.is_empty() && !in_comment {
        return Cow::Borrowed(text);
    }
    if !in_comment {
        out.push_str(&text[kept..]);
    }
    Cow::Owned(out)
}

/// Removes trailing whitespace and byte order marks.
fn trimmed(text: &str) -> &str {
    text.trim_end_matches(|c: char| c == '\u{feff}' || c.is_ascii() && is_whitespace(c as u8))
}
