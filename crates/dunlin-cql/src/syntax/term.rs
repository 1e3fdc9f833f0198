//! Syntax tree of expressions: the values in statements and the items of `SELECT`.

use crate::syntax::literal::Literal;
use crate::syntax::name::Quoted;
use crate::syntax::type_name::TypeName;
use dunlin_types::schema::ColumnType;
use std::fmt;

/// Placeholder for a value that is sent separately from the statement: `?` or `:name`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BindMarker {
    /// Position among the statement's markers, in the order of the text, starting at 0.
    pub index: usize,
    /// Name after the colon; `None` for `?`.
    pub name: Option<String>,
}

/// Binary arithmetic operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    /// `+`.
    Add,
    /// `-`.
    Subtract,
    /// `*`.
    Multiply,
    /// `/`.
    Divide,
    /// `%`.
    Remainder,
}

impl Operator {
    /// Returns the operator as written.
    pub fn symbol(self) -> &'static str {
        match self {
            Operator::Add => "+",
            Operator::Subtract => "-",
            Operator::Multiply => "*",
            Operator::Divide => "/",
            Operator::Remainder => "%",
        }
    }
}

/// Expression as written. The [`fmt::Display`] output of a parsed term parses back to the same term.
#[derive(Debug, Clone, PartialEq)]
pub enum Term {
    /// A constant.
    Literal(Literal),
    /// A bind marker.
    Marker(BindMarker),
    /// The value of a column.
    Column(String),
    /// A function call.
    Call {
        /// Name of the function, in lower case unless it was quoted, and without the keyspace `system`.
        name: String,
        /// Arguments, in order.
        arguments: Vec<Term>,
    },
    /// `COUNT(*)` or `COUNT(1)`.
    CountRows,
    /// `CAST(term AS type)`, which converts a value.
    Cast(Box<Term>, ColumnType),
    /// `(type) term`, which states the type of a literal or marker.
    Hint(Box<TypeName>, Box<Term>),
    /// `-term`.
    Negation(Box<Term>),
    /// `left + right` and the other operators.
    Arithmetic(Box<Term>, Operator, Box<Term>),
    /// `(a, b)`. A single term in parentheses is a tuple only where a tuple is expected.
    Tuple(Vec<Term>),
    /// `[a, b]`: a list or a vector.
    List(Vec<Term>),
    /// `{a, b}`. Without elements it is also the empty map.
    Set(Vec<Term>),
    /// `{key: value}`, with at least one entry.
    Map(Vec<(Term, Term)>),
    /// `{name: value}`: a value of a user-defined type.
    Fields(Vec<(String, Term)>),
    /// `collection[key]`.
    Element(Box<Term>, Box<Term>),
    /// `collection[first..last]`. The bounds are inclusive, and one may be omitted.
    Slice(Box<Term>, Option<Box<Term>>, Option<Box<Term>>),
    /// `value.name`.
    Field(Box<Term>, String),
}

impl Term {
    /// Returns the height of the tree; 1 for a leaf.
    pub(crate) fn height(&self) -> usize {
        1 + match self {
            Term::Call { arguments: terms, .. }
            | Term::Tuple(terms)
            | Term::List(terms)
            | Term::Set(terms) => terms.iter().map(Term::height).max().unwrap_or(0),
            Term::Cast(term, _) | Term::Hint(_, term) | Term::Negation(term) | Term::Field(term, _) => {
                term.height()
            }
            Term::Map(entries) => {
                entries.iter().map(|(key, value)| key.height().max(value.height())).max().unwrap_or(0)
            }
            Term::Fields(fields) => fields.iter().map(|(_, term)| term.height()).max().unwrap_or(0),
            Term::Slice(term, first, last) => {
                first.iter().chain(last).map(|bound| bound.height()).fold(term.height(), usize::max)
            }
            Term::Arithmetic(left, _, right) | Term::Element(left, right) => {
                left.height().max(right.height())
            }
            Term::Literal(_) | Term::Marker(_) | Term::Column(_) | Term::CountRows => 0,
        }
    }
}

impl From<Literal> for Term {
    fn from(literal: Literal) -> Term {
        Term::Literal(literal)
    }
}

/// Item of a `SELECT` clause.
#[derive(Debug, Clone, PartialEq)]
pub struct Selector {
    /// Selected expression.
    pub term: Term,
    /// Name after `AS`.
    pub alias: Option<String>,
}

impl fmt::Display for BindMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, ":{}", Quoted(name)),
            None => f.write_str("?"),
        }
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Term::Literal(literal) => literal.fmt(f),
            Term::Marker(marker) => marker.fmt(f),
            Term::Column(name) => Quoted(name).fmt(f),
            Term::Call { name, arguments } => {
                // The only function whose name is a keyword.
                if name == "token" { f.write_str(name) } else { Quoted(name).fmt(f) }?;
                write_list(f, "(", arguments, ")")
            }
            Term::CountRows => f.write_str("COUNT(*)"),
            Term::Cast(term, ty) => write!(f, "CAST({term} AS {ty})"),
            Term::Hint(ty, term) => write!(f, "({ty}) {term}"),
            // Without the space, the sign would become part of a number, or start a comment.
            Term::Negation(term) => write!(f, "- {term}"),
            Term::Arithmetic(left, operator, right) => write!(f, "{left} {} {right}", operator.symbol()),
            Term::Tuple(terms) => match &terms[..] {
                // Without the quotes, this would be a type hint.
                [Term::Column(name)] if ColumnType::from_name(name).is_some() => write!(f, "(\"{name}\")"),
                _ => write_list(f, "(", terms, ")"),
            },
            Term::List(terms) => write_list(f, "[", terms, "]"),
            Term::Set(terms) => write_list(f, "{", terms, "}"),
            Term::Map(entries) => {
                write_list(f, "{", entries.iter().map(|(key, value)| format!("{key}: {value}")), "}")
            }
            Term::Fields(fields) => write_list(
                f,
                "{",
                fields.iter().map(|(name, value)| format!("{}: {value}", Quoted(name))),
                "}",
            ),
            Term::Element(term, key) => write!(f, "{term}[{key}]"),
            Term::Slice(term, first, last) => {
                let [first, last] =
                    [first, last].map(|bound| bound.as_deref().map(Term::to_string).unwrap_or_default());
                write!(f, "{term}[{first}..{last}]")
            }
            Term::Field(term, name) => write!(f, "{term}.{}", Quoted(name)),
        }
    }
}

fn write_list(
    f: &mut fmt::Formatter<'_>,
    open: &str,
    items: impl IntoIterator<Item: fmt::Display>,
    close: &str,
) -> fmt::Result {
    f.write_str(open)?;
    for (at, item) in items.into_iter().enumerate() {
        write!(f, "{}{item}", if at == 0 { "" } else { ", " })?;
    }
    f.write_str(close)
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.term.fmt(f)?;
        self.alias.iter().try_for_each(|alias| write!(f, " AS {}", Quoted(alias)))
    }
}
