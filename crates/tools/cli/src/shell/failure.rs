//! Reports statement errors, with the node's error fields and a caret at the error position.

use super::statements::ScriptReader;
use crate::output::{self, RowFormat};
use dunlin_client::ErrorReply;
use dunlin_cql::syntax::splitter::ScriptPosition;
use dunlin_terminal::{errln, printable};
use serde_json::{Map, Value};
use unicode_width::UnicodeWidthStr as _;

/// Width in columns of a quoted source line when standard error is not a terminal.
const WIDTH: usize = 100;

/// An error of one statement, from a node or from the shell itself.
#[derive(Debug, Default)]
pub struct ShellError {
    /// The node's error code; empty if the error comes from the shell itself.
    pub code: String,
    /// Description of the error.
    pub message: String,
    /// Line and column of the error in the statement's text, counting from 1.
    pub position: Option<(u32, u32)>,
    /// Additional fields of a node's error.
    pub fields: Vec<(String, String)>,
}

impl ShellError {
    /// Creates an error that comes from the shell itself.
    pub fn new(message: impl Into<String>) -> ShellError {
        ShellError { message: message.into(), ..ShellError::default() }
    }

    /// Converts a node's error; its position is relative to the start of the text that was sent.
    pub fn from_failure(failure: ErrorReply) -> ShellError {
        let number = |name| failure.field(name).and_then(|text| text.parse::<u32>().ok());
        let position = number("line").zip(number("column"));
        let fields = failure.fields.into_iter();
        let fields = fields.filter(|(name, _)| !["line", "column"].contains(&name.as_str())).collect();
        ShellError { code: failure.code, message: failure.message, position, fields }
    }

    fn as_json(&self, origin: &StatementOrigin<'_>, line: u32, column: u32) -> Value {
        let mut error = Map::new();
        let mut add = |name: &str, value: Value| error.insert(name.to_owned(), value);
        if !self.code.is_empty() {
            add("code", self.code.as_str().into());
        }
        add("message", self.message.as_str().into());
        if let Some(name) = origin.name {
            add("file", name.into());
        }
        add("line", line.into());
        if self.position.is_some() {
            add("column", column.into());
        }
        for (name, value) in &self.fields {
            add(name, value.as_str().into());
        }
        Value::Object(Map::from_iter([("error".to_owned(), Value::Object(error))]))
    }
}

/// Returns at most `width` columns of `line` around `column` (in characters, from 1), and a second line with
/// a caret under that column.
fn excerpt_with_caret(line: &str, column: usize, width: usize) -> (String, String) {
    let chars: Vec<char> = line.chars().collect();
    let at = (column - 1).min(chars.len());
    let text = |range: &[char]| printable(&range.iter().collect::<String>());
    let mut from = at;
    while from > 0 && text(&chars[from - 1..at]).width() < width / 2 {
        from -= 1;
    }
    let mut to = at;
    while to < chars.len() && text(&chars[from..=to]).width() + 2 <= width {
        to += 1;
    }
    let dots = |cut: bool| if cut { "…" } else { "" };
    let before = format!("{}{}", dots(from > 0), text(&chars[from..at]));
    let mark = format!("{}^", " ".repeat(before.width()));
    (format!("{before}{}{}", text(&chars[at..to]), dots(to < chars.len())), mark)
}

/// Result of running a statement or a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExecutionStatus {
    /// Completed successfully.
    Done,
    /// Failed; the error has already been printed.
    Failed,
    /// Interrupted by Ctrl-C; any message has already been printed.
    Interrupted,
}

/// A statement's text and source position, with the output format; used for executing it and reporting its
/// errors.
#[derive(Clone, Copy)]
pub(super) struct StatementContext<'a> {
    pub text: &'a str,
    /// Line and column at which `text` begins in its script.
    pub start: ScriptPosition,
    /// Like `start`, but after the leading comments. An error without a position is reported here.
    pub body_start: ScriptPosition,
    pub origin: &'a StatementOrigin<'a>,
    pub format: RowFormat,
}

impl StatementContext<'_> {
    /// Returns the context for a text that has no leading comments.
    pub fn at_body(&self) -> Self {
        StatementContext { start: self.body_start, ..*self }
    }

    /// Reports an error that comes from the shell itself and has no position.
    pub fn fail(&self, message: impl Into<String>) -> ExecutionStatus {
        self.report_error(&ShellError::new(message))
    }

    /// Prints an error to standard error. Its position refers to the statement's text.
    pub fn report_error(&self, error: &ShellError) -> ExecutionStatus {
        let StatementContext { text, start, body_start, origin, format } = *self;
        let ScriptPosition { line, column, .. } = match error.position {
            Some((line, column)) => start.locate(ScriptPosition { line, column, offset: 0 }),
            None => body_start,
        };
        if format == RowFormat::Json {
            errln!("{}", error.as_json(origin, line, column));
            return ExecutionStatus::Failed;
        }

        let location = match (origin.name, error.position) {
            (Some(name), Some(_)) => format!("{name}:{line}:{column}: "),
            (Some(name), None) => format!("{name}:{line}: "),
            (None, _) => String::new(),
        };
        let code = if error.code.is_empty() { String::new() } else { format!("{}: ", error.code) };
        errln!("{}", printable(&format!("{location}{code}{}", error.message)));

        if let Some((line, column)) = error.position
            && let Some(text) = text.lines().nth(line.saturating_sub(1) as usize)
        {
            let width = output::terminal_width(std::io::stderr()).unwrap_or(WIDTH);
            let (shown, mark) = excerpt_with_caret(text, column as usize, width.saturating_sub(2));
            errln!("  {shown}\n  {mark}");
        }
        if !error.fields.is_empty() {
            let fields: Vec<String> = error.fields.iter().map(|(n, v)| format!("{n}={v}")).collect();
            errln!("  {}", printable(&fields.join(" ")));
        }
        ExecutionStatus::Failed
    }
}

/// The source of a statement: the prompt, or a position in a script.
#[derive(Clone, Copy)]
pub struct StatementOrigin<'a> {
    /// Name of the script in error messages: a file name, `-e` or `stdin`. `None` at the prompt.
    pub name: Option<&'a str>,
    /// The script that the statement was read from, which may have more input.
    pub statements: Option<&'a ScriptReader>,
    /// Line and column at which the piece of the script with this statement starts.
    pub start: ScriptPosition,
}

impl<'a> StatementOrigin<'a> {
    /// The origin of statements typed at the prompt.
    pub const PROMPT: StatementOrigin<'static> =
        StatementOrigin { name: None, statements: None, start: ScriptPosition::START };

    /// Returns the origin of the piece of a script at `start`, which has at most one statement.
    pub fn of(statements: &'a ScriptReader, start: ScriptPosition) -> StatementOrigin<'a> {
        StatementOrigin { name: Some(&statements.name), statements: Some(statements), start }
    }

    /// Returns whether the statement was typed at the interactive prompt.
    pub fn is_prompt(&self) -> bool {
        self.name.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caret_is_under_the_error_position() {
        for (line, column, shown, mark) in [
            ("SELEC 1", 1, "SELEC 1", "^"),
            ("a\tb", 3, "a⇥b", "  ^"),
            ("'日本' x", 6, "'日本' x", "       ^"),
            ("\x1b x", 3, "\\x1b x", "     ^"),
            ("end", 9, "end", "   ^"),
        ] {
            assert_eq!(excerpt_with_caret(line, column, 40), (shown.to_owned(), mark.to_owned()), "{line}");
        }
    }

    #[test]
    fn long_line_is_truncated_around_the_error_position() {
        let line = format!("{}!{}", "a".repeat(500), "b".repeat(500));
        let (shown, mark) = excerpt_with_caret(&line, 501, 20);
        assert_eq!(shown, "…aaaaaaaaa!bbbbbbbb…");
        assert_eq!(mark, "          ^");
    }
}
