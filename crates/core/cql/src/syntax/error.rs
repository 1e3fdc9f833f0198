//! Syntax errors, and the syntax elements that they list as expected.

use crate::syntax::splitter::{ConstructKind, ScriptPosition};
use dunlin_types::ErrorCode;
use std::fmt;

/// Error for text that is not a valid statement, with its position and the expected syntax.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message} (line {line}, column {column})")]
pub struct SyntaxError {
    /// `SYNTAX`, or `INVALID` for valid CQL that needs a feature which Dunlin lacks.
    pub code: ErrorCode,
    /// Human-readable description of what was expected and what was found.
    pub message: String,
    /// Line number, starting at 1.
    pub line: u32,
    /// Column in characters, starting at 1.
    pub column: u32,
}

impl SyntaxError {
    /// Creates an error located at a byte offset of `text`.
    pub fn at(text: &str, offset: usize, message: impl Into<String>) -> SyntaxError {
        let ScriptPosition { line, column, .. } = ScriptPosition::end_of(text.get(..offset).unwrap_or(text));
        SyntaxError { code: ErrorCode::Syntax, message: message.into(), line, column }
    }

    /// Creates the error for input that ends inside an unterminated construct, which starts at byte `offset`
    /// of `text`.
    pub fn unfinished(text: &str, offset: usize, part: ConstructKind) -> SyntaxError {
        let (missing, what) = match part {
            ConstructKind::Text => ("'", "string that starts here"),
            ConstructKind::RawText => ("$$", "string that starts here"),
            ConstructKind::QuotedName => ("\"", "name that starts here"),
            ConstructKind::Comment => ("*/", "comment that starts here"),
            ConstructKind::Batch => ("APPLY BATCH;", "batch that starts here"),
            ConstructKind::Statement => (";", "statement"),
        };
        let hint = if part == ConstructKind::Text { backslash_hint(text) } else { "" };
        let message = format!("expected {missing} to end the {what}, found the end of the input{hint}");
        SyntaxError::at(text, offset, message)
    }
}

/// Returns an error message suffix if `text` contains `\'`, which other languages use to escape a quote.
pub(crate) fn backslash_hint(text: &str) -> &'static str {
    if text.contains("\\'") {
        "; backslash is not an escape character: double a quote inside a string, as in 'it''s'"
    } else {
        ""
    }
}

/// Syntax element that the parser accepts at a given position, used in errors and for completion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExpectedSyntax {
    /// A keyword, upper case.
    Keyword(&'static str),
    /// Punctuation.
    Symbol(&'static str),
    /// The first keyword of a statement.
    Statement,
    /// The first keyword of a statement inside a batch.
    BatchStatement,
    /// The name of a keyspace.
    Keyspace,
    /// The name of a role.
    Role,
    /// The name of a table.
    Table,
    /// The name of an index.
    Index,
    /// The name of a column.
    Column,
    /// The type of a column.
    Type,
    /// The name of an option of `WITH`.
    Option,
    /// An option of `USING`.
    UsingOption,
    /// A consistency level.
    Consistency,
    /// A constant of any type.
    Constant,
    /// A string.
    Text,
    /// An integer.
    Integer,
    /// A duration with its unit.
    Duration,
    /// A uuid, in quotes or not.
    Uuid,
    /// A help topic.
    Topic,
    /// The name of a file, as a string.
    File,
    /// The name of an option of the shell's `COPY`.
    CopyOption,
    /// The `;` or the end of the text.
    End,
}

impl fmt::Display for ExpectedSyntax {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ExpectedSyntax::Keyword(text) | ExpectedSyntax::Symbol(text) => text,
            ExpectedSyntax::Statement => "a statement",
            ExpectedSyntax::BatchStatement => "INSERT, UPDATE, DELETE or APPLY BATCH",
            ExpectedSyntax::Keyspace => "the name of a keyspace",
            ExpectedSyntax::Role => "the name of a role",
            ExpectedSyntax::Table => "the name of a table",
            ExpectedSyntax::Index => "the name of an index",
            ExpectedSyntax::Column => "the name of a column",
            ExpectedSyntax::Type => "a type",
            ExpectedSyntax::Option => "the name of an option",
            ExpectedSyntax::UsingOption => {
                "[SERIAL] CONSISTENCY, TTL, CONTEXT, AFTER, TIMESTAMP, TIMEOUT, DURABILITY, REQUEST, PAGE, \
                 STRICT, SINCE or WAIT"
            }
            ExpectedSyntax::Consistency => {
                "a consistency level (ANY, ONE, TWO, THREE, QUORUM, ALL, LOCAL_ONE, LOCAL_QUORUM, EACH_QUORUM, \
                 SERIAL or LOCAL_SERIAL)"
            }
            ExpectedSyntax::Constant => "a constant",
            ExpectedSyntax::Text => "a string in single quotes",
            ExpectedSyntax::Integer => "an integer",
            ExpectedSyntax::Duration => "a duration such as 500ms",
            ExpectedSyntax::Uuid => "a uuid",
            ExpectedSyntax::Topic => "a topic",
            ExpectedSyntax::File => "the name of a file in single quotes",
            ExpectedSyntax::CopyOption => "the name of an option of COPY",
            ExpectedSyntax::End => "the end of the statement",
        })
    }
}

/// Formats alternatives as `A, B or C`.
pub(crate) fn join(expected: &[ExpectedSyntax]) -> String {
    let texts: Vec<_> = expected.iter().map(ExpectedSyntax::to_string).collect();
    match texts.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} or {last}", others.join(", ")),
        _ => texts.concat(),
    }
}
