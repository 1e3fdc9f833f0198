//! Errors for literals and texts that do not fit a column type.

use crate::syntax::lexer::shorten;
use crate::syntax::literal::Literal;
use crate::syntax::name::Quoted;
use dunlin_types::schema::ColumnType;

/// Error for a literal or text that is not a valid value of the requested type; holds the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TypeError(pub String);

impl TypeError {
    /// Adds to the message that the error is in element `at` of a value of type `ty`.
    pub fn in_element(self, ty: &ColumnType, at: usize) -> TypeError {
        TypeError(match ty {
            ColumnType::User(user) if at < user.fields.len() => {
                format!("field {}: {self}", Quoted(&user.fields[at].name))
            }
            ColumnType::Map(_) => format!("{} at index {}: {self}", ["key", "value"][at % 2], at / 2),
            _ => format!("element at index {at}: {self}"),
        })
    }
}

/// Describes the literals of a type, for error messages.
pub fn sample(value_type: &ColumnType) -> &'static str {
    match value_type {
        ColumnType::Text => "a string such as 'abc'",
        ColumnType::Ascii => "a string of ASCII characters such as 'abc'",
        ColumnType::Blob => "a blob such as 0xCAFE",
        ColumnType::Bigint
        | ColumnType::Counter
        | ColumnType::Int
        | ColumnType::Smallint
        | ColumnType::Tinyint
        | ColumnType::Varint => "an integer such as 42",
        ColumnType::Double | ColumnType::Float | ColumnType::Decimal => "a number such as 1.5",
        ColumnType::Boolean => "true or false",
        ColumnType::Uuid => "a uuid such as 550e8400-e29b-41d4-a716-446655440000",
        ColumnType::Timeuuid => "a uuid of version 1 such as 50554d6e-29bb-11e5-b345-feff819cdc9f",
        ColumnType::Timestamp => "a time such as '2026-12-24 10:00:00+0100', or milliseconds since 1970",
        ColumnType::Date => "a date such as '2026-12-24'",
        ColumnType::Time => "a time of day such as '10:00:00.123'",
        ColumnType::Inet => "an address such as '127.0.0.1'",
        ColumnType::Duration => {
            "a duration such as 1h30m, without quotes and with its units in descending order"
        }
        ColumnType::Tuple(_) => "a tuple such as (1, 2)",
        ColumnType::List(element) if **element == ColumnType::Text => "a list such as ['a', 'b']",
        ColumnType::Set(element) if **element == ColumnType::Text => "a set such as {'a', 'b'}",
        ColumnType::List(_) => "a list such as [1, 2]",
        ColumnType::Set(_) => "a set such as {1, 2}",
        ColumnType::Map(_) => "a map such as {'a': 1}",
        ColumnType::User(_) => "fields such as {name: 'a', size: 1}",
        ColumnType::Vector(_) => "a vector such as [0.5, 1.5]",
    }
}

/// Creates the error for a literal of the wrong kind.
pub(super) fn mismatch(value_type: &ColumnType, literal: &Literal) -> TypeError {
    let found = match literal {
        Literal::Null => "null".to_owned(),
        Literal::Text(_) | Literal::Blob(_) | Literal::MalformedBlob(_) => literal.kind().to_owned(),
        Literal::Number(text) | Literal::Duration(text) => format!("{} {}", literal.kind(), shorten(text)),
        _ => format!("{} {literal}", literal.kind()),
    };
    TypeError(format!("expected {}, found {found}", sample(value_type)))
}

/// Creates the error for text that does not parse as a value of the type.
pub(super) fn invalid_text(value_type: &ColumnType, text: &str) -> TypeError {
    TypeError(format!("expected {}, found {:?}", sample(value_type), shorten(text)))
}
