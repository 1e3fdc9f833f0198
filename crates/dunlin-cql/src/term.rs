//! Syntax tree of expressions: the values in statements and the items of `SELECT`.

use crate::literal::Literal;
use crate::name::Quoted;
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
    Hint(ColumnType, Box<Term>),
    /// `-term`.
    Negation(Box<Term>),
    /// `left + right` and the other operators.
    Arithmetic(Box<Term>, Operator, Box<Term>),
    /// `(a, b)`. A single term in parentheses is a tuple only where a tuple is expected.
    Tuple(Vec<Term>),
    /// Text of a literal, element or field of a collection or user-defined type, which the planner rejects.
    Collection(String),
}

impl Term {
    /// Returns the height of the tree; 1 for a leaf.
    pub(crate) fn height(&self) -> usize {
        1 + match self {
            Term::Call { arguments: terms, .. } | Term::Tuple(terms) => {
                terms.iter().map(Term::height).max().unwrap_or(0)
            }
            Term::Cast(term, _) | Term::Hint(_, term) | Term::Negation(term) => term.height(),
            Term::Arithmetic(left, _, right) => left.height().max(right.height()),
            Term::Literal(_) | Term::Marker(_) | Term::Column(_) | Term::CountRows | Term::Collection(_) => 0,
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
                write_list(f, arguments)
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
                _ => write_list(f, terms),
            },
            Term::Collection(text) => f.write_str(text),
        }
    }
}

fn write_list(f: &mut fmt::Formatter<'_>, terms: &[Term]) -> fmt::Result {
    f.write_str("(")?;
    for (at, term) in terms.iter().enumerate() {
        write!(f, "{}{term}", if at == 0 { "" } else { ", " })?;
    }
    f.write_str(")")
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.term.fmt(f)?;
        self.alias.iter().try_for_each(|alias| write!(f, " AS {}", Quoted(alias)))
    }
}
