//! Syntax tree of expressions: the values in statements and the items of `SELECT`.

use crate::syntax::literal::Literal;
use crate::syntax::type_name::TypeName;
use dunlin_types::named_enum;
use dunlin_types::schema::ColumnType;

/// Placeholder for a value that is sent separately from the statement: `?` or `:name`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BindMarker {
    /// Position among the statement's markers, in the order of the text, starting at 0.
    pub index: usize,
    /// Name after the colon; `None` for `?`.
    pub name: Option<String>,
}

named_enum! {
    /// Binary arithmetic operator, named as it is written.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Operator {
        /// `+`.
        Add = "+",
        /// `-`.
        Subtract = "-",
        /// `*`.
        Multiply = "*",
        /// `/`.
        Divide = "/",
        /// `%`.
        Remainder = "%",
    }
}

/// Expression as written. The [`std::fmt::Display`] output of a parsed term parses back to the same term.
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
