//! What the server answers: structured, and as the bytes that `docs/protocol.md` describes.
//!
//! [`Reply::encode`] is for servers; [`ReplyReader`] takes bytes in any pieces and gives replies back.

mod encode;
mod reader;
mod text;

use crate::value::value_text;
use bytes::Bytes;
use dunlin_types::error::Applied;
use dunlin_types::schema::ValueType;
use dunlin_types::{ErrorCode, Micros, Token};

pub use reader::{ReplyError, ReplyReader};
pub use text::Text;

/// One cell of a row. What is not text yet becomes text only where somebody asks for that: each protocol has its own
/// form of a value.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Cell {
    /// `\N`.
    #[default]
    Null,
    /// Text.
    Text(Text),
    /// A value as it is stored.
    Value(ValueType, Bytes),
    /// A key's place on the ring.
    Token(Token),
    /// When something was written.
    Written(Micros),
    /// How long something has left.
    Seconds(u64),
}

impl Cell {
    /// Text.
    pub fn text(text: impl Into<String>) -> Cell {
        Cell::Text(Text::from(text.into()))
    }

    /// As the text protocol shows it; `None` if null.
    pub fn to_text(&self) -> Option<Text> {
        Some(match self {
            Cell::Null => return None,
            Cell::Text(text) => text.clone(),
            Cell::Value(value_type, bytes) => value_text(*value_type, bytes),
            Cell::Token(token) => token.0.to_string().into(),
            Cell::Written(at) => return timestamp(*at),
            Cell::Seconds(seconds) => seconds.to_string().into(),
        })
    }

    /// About how many bytes it holds.
    fn weight(&self) -> usize {
        match self {
            Cell::Text(text) => text.as_bytes().len(),
            Cell::Value(_, bytes) => bytes.len(),
            Cell::Null | Cell::Token(_) | Cell::Written(_) | Cell::Seconds(_) => 1,
        }
    }
}

/// ISO 8601 in UTC with microseconds; none for a time beyond the calendar.
fn timestamp(at: Micros) -> Option<Text> {
    let time = i64::try_from(at.0).ok().and_then(|us| jiff::Timestamp::from_microsecond(us).ok())?;
    Some(format!("{time:.6}").into())
}

/// `name=value` of a last line.
pub type Field = (String, String);

/// Answer to one statement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    /// `WARNING` lines.
    pub warnings: Vec<String>,
    /// `TRACE` lines.
    pub trace: Vec<TraceLine>,
    /// The answer proper.
    pub body: Body,
}

/// A `TRACE` line. Its [`std::fmt::Display`] is for a person.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TraceLine {
    /// Microseconds since the statement was taken up.
    pub micros: u64,
    /// Name of the node.
    pub node: String,
    /// What happened.
    pub text: String,
}

impl std::fmt::Display for TraceLine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}  {}  {}", self.micros, self.node, self.text)
    }
}

/// The answer proper.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Body {
    /// `OK`.
    Ok(Vec<Field>),
    /// `COLUMNS`, `ROW`..., `END`. `rows=` is written from the number of rows.
    Rows {
        /// Headings.
        columns: Vec<String>,
        /// Each as long as the headings.
        rows: Vec<Vec<Cell>>,
        /// Fields of `END` after `rows=`.
        end: Vec<Field>,
    },
    /// `ERROR`.
    Error {
        /// What kind.
        code: ErrorCode,
        /// For a person.
        message: String,
        /// Details.
        fields: Vec<Field>,
    },
    /// `ERROR` with a code that is not in this version: a newer server may know more.
    UnknownError {
        /// The code's name.
        name: Box<str>,
        /// For a person.
        message: String,
        /// Details.
        fields: Vec<Field>,
    },
}

impl Body {
    /// The fields of the last line; for rows those after `rows=`.
    pub fn fields(&self) -> &[Field] {
        match self {
            Body::Ok(fields)
            | Body::Rows { end: fields, .. }
            | Body::Error { fields, .. }
            | Body::UnknownError { fields, .. } => fields,
        }
    }

    fn fields_mut(&mut self) -> &mut Vec<Field> {
        match self {
            Body::Ok(fields)
            | Body::Rows { end: fields, .. }
            | Body::Error { fields, .. }
            | Body::UnknownError { fields, .. } => fields,
        }
    }
}

impl From<Body> for Reply {
    fn from(body: Body) -> Reply {
        Reply { warnings: Vec::new(), trace: Vec::new(), body }
    }
}

impl Reply {
    /// `OK` without fields.
    pub fn ok() -> Reply {
        Body::Ok(Vec::new()).into()
    }

    /// About how many bytes of memory it holds.
    pub fn weight(&self) -> usize {
        const LINE: usize = 64;
        match &self.body {
            Body::Rows { rows, .. } => {
                let cells = rows.iter().flatten().map(|cell| cell.weight() + 1);
                LINE + cells.sum::<usize>()
            }
            Body::Ok(_) | Body::Error { .. } | Body::UnknownError { .. } => LINE,
        }
    }

    /// `OK` with one field.
    pub fn ok_with(name: impl Into<String>, value: impl Into<String>) -> Reply {
        Body::Ok(vec![(name.into(), value.into())]).into()
    }

    /// Rows, with nothing more than `rows=` at their end.
    pub fn rows(columns: Vec<String>, rows: Vec<Vec<Cell>>) -> Reply {
        Body::Rows { columns, rows, end: Vec::new() }.into()
    }

    /// `ERROR` without fields.
    pub fn error(code: ErrorCode, message: impl Into<String>) -> Reply {
        Body::Error { code, message: message.into(), fields: Vec::new() }.into()
    }

    /// Adds a field to the last line.
    pub fn with(mut self, name: impl Into<String>, value: impl Into<String>) -> Reply {
        self.body.fields_mut().push((name.into(), value.into()));
        self
    }

    /// The value of a field of the last line.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.body.fields().iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str())
    }

    /// The error code, if it is an error of this version.
    pub fn code(&self) -> Option<ErrorCode> {
        match self.body {
            Body::Error { code, .. } => Some(code),
            _ => None,
        }
    }
}

impl From<crate::SyntaxError> for Reply {
    fn from(error: crate::SyntaxError) -> Reply {
        Reply::error(ErrorCode::Syntax, error.message)
            .with("line", error.line.to_string())
            .with("column", error.column.to_string())
    }
}

impl From<crate::PlanError> for Reply {
    fn from(error: crate::PlanError) -> Reply {
        let reply = Reply::error(error.code, error.message);
        match error.code {
            // As everywhere else where something is too large.
            ErrorCode::TooLarge => reply.with("applied", Applied::No.name()),
            _ => reply,
        }
    }
}
