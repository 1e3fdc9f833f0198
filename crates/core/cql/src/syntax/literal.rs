//! Literals (constants) as written in statements.

use data_encoding::HEXLOWER;
use std::fmt;
use uuid::Uuid;

/// CQL literal. Its [`fmt::Display`] output parses back to the same literal.
#[derive(Debug, Clone, PartialEq)]
pub enum Literal {
    /// `'it''s'` or `$$raw$$`.
    Text(String),
    /// `0xCAFE`.
    Blob(Vec<u8>),
    /// `-42`.
    Integer(i128),
    /// Any other number, kept as written: `1.50`, `1e9`, `NaN`, `Infinity`, `-Infinity`, or an integer of
    /// more than 128 bits. The column type determines how it is converted.
    Number(String),
    /// `true` or `false`.
    Boolean(bool),
    /// `550e8400-e29b-41d4-a716-446655440000`.
    Uuid(Uuid),
    /// `1h30m` or `PT1H30M`, kept as written.
    Duration(String),
    /// `0xABC`, with an odd number of digits. As in Cassandra, it is valid syntax but a value of no type.
    MalformedBlob(String),
    /// `null`.
    Null,
}

impl Literal {
    /// Creates a numeric literal from its text: `Integer` if it parses as an `i128`, otherwise `Number`.
    pub fn number(text: String) -> Literal {
        text.parse().map_or(Literal::Number(text), Literal::Integer)
    }

    /// Returns the kind of literal for error messages, such as "a string".
    pub fn kind(&self) -> &'static str {
        match self {
            Literal::Text(_) => "a string",
            Literal::Blob(_) => "a blob",
            Literal::Integer(_) => "an integer",
            Literal::Number(text)
                if text.ends_with(|c: char| c.is_ascii_digit()) && !text.contains(['.', 'e', 'E']) =>
            {
                "an integer"
            }
            Literal::Number(_) => "a decimal number",
            Literal::Boolean(_) => "a boolean",
            Literal::Uuid(_) => "a uuid",
            Literal::Duration(_) => "a duration",
            Literal::MalformedBlob(_) => "an odd number of hex digits",
            Literal::Null => "null",
        }
    }
}

macro_rules! from_float {
    ($($float:ty),*) => {
        $(impl From<$float> for Literal {
            /// Creates a literal with the shortest text that parses back to the same number.
            fn from(x: $float) -> Literal {
                Literal::Number(match x {
                    _ if x.is_nan() => "NaN".to_owned(),
                    <$float>::INFINITY => "Infinity".to_owned(),
                    <$float>::NEG_INFINITY => "-Infinity".to_owned(),
                    _ => format!("{x:?}"),
                })
            }
        })*
    };
}

from_float!(f32, f64);

/// Formats text as a string literal: in single quotes, with inner quotes doubled.
#[derive(Clone, Copy)]
pub struct StringLiteral<'a>(pub &'a str);

impl fmt::Display for StringLiteral<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, part) in self.0.split('\'').enumerate() {
            f.write_str(if at == 0 { "'" } else { "''" })?;
            f.write_str(part)?;
        }
        f.write_str("'")
    }
}

impl fmt::Display for Literal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Literal::Text(text) => fmt::Display::fmt(&StringLiteral(text), f),
            Literal::Blob(bytes) => write!(f, "0x{}", HEXLOWER.encode(bytes)),
            Literal::Integer(n) => write!(f, "{n}"),
            Literal::Number(text) | Literal::Duration(text) | Literal::MalformedBlob(text) => {
                f.write_str(text)
            }
            Literal::Boolean(b) => write!(f, "{b}"),
            Literal::Uuid(id) => write!(f, "{id}"),
            Literal::Null => f.write_str("null"),
        }
    }
}
