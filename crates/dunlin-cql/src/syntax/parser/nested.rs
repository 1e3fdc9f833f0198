//! Parsing of the literals of collections and user-defined types, and of selections from them.

use super::term::{TermPosition, is_name};
use super::{ParseResult, StatementParser};
use crate::syntax::error::{ExpectedSyntax, SyntaxError};
use crate::syntax::lexer::TokenKind;
use crate::syntax::term::Term;
use dunlin_types::ErrorCode;
use dunlin_types::limits::COLLECTION_ELEMENTS_MAX;

impl StatementParser<'_> {
    /// Parses a list or vector, starting at its opening bracket.
    pub(super) fn bracketed(&mut self, position: TermPosition) -> ParseResult<Term> {
        self.advance()?;
        if self.accept_symbol("]")? {
            return Ok(Term::List(Vec::new()));
        }
        let first = self.arithmetic(0, position)?;
        self.remaining_elements(first, "]", |parser| parser.arithmetic(0, position)).map(Term::List)
    }

    /// Parses a set, a map or the fields of a user-defined type, starting at the opening brace.
    pub(super) fn braced(&mut self, position: TermPosition) -> ParseResult<Term> {
        self.advance()?;
        if self.accept_symbol("}")? {
            return Ok(Term::Set(Vec::new()));
        }
        let term = |parser: &mut Self| parser.arithmetic(0, position);
        let value = |parser: &mut Self| parser.expect_symbol(":").and_then(|()| term(parser));
        if is_name(&self.current.kind) && self.peek() == TokenKind::Symbol(":") {
            let field = |parser: &mut Self| Ok((parser.name(ExpectedSyntax::Column)?, value(parser)?));
            let first = field(self)?;
            return self.remaining_elements(first, "}", field).map(Term::Fields);
        }
        let first = term(self)?;
        if self.accept_symbol(":")? {
            let first = (first, term(self)?);
            self.remaining_elements(first, "}", |parser| Ok((term(parser)?, value(parser)?))).map(Term::Map)
        } else {
            self.remaining_elements(first, "}", term).map(Term::Set)
        }
    }

    /// Parses `(, element)*` and the closing symbol.
    fn remaining_elements<T>(
        &mut self,
        first: T,
        close: &'static str,
        element: impl Fn(&mut Self) -> ParseResult<T>,
    ) -> ParseResult<Vec<T>> {
        let mut elements = vec![first];
        while self.accept_symbol(",")? {
            if elements.len() == COLLECTION_ELEMENTS_MAX {
                let message = format!("more than {COLLECTION_ELEMENTS_MAX} elements in one value");
                return Err(SyntaxError { code: ErrorCode::Invalid, ..self.error(message) });
            }
            elements.push(element(self)?);
        }
        self.expect_symbol(close).map(|()| elements)
    }

    /// Parses any number of `.field`, `[key]` and `[first..last]` after `term`.
    pub(super) fn selections(&mut self, mut term: Term, position: TermPosition) -> ParseResult<Term> {
        while let TokenKind::Symbol(symbol @ ("." | "[")) = self.current.kind
            && !ends_in_constant(&term)
        {
            self.advance()?;
            term = match symbol {
                "." => Term::Field(Box::new(term), self.name(ExpectedSyntax::Column)?),
                _ => self.subscript(
                    Box::new(term),
                    TermPosition { allows_columns: false, depth: position.depth + 1 },
                )?,
            };
            self.check_nesting(position.depth + term.height())?;
        }
        Ok(term)
    }

    /// Parses a key or a slice, and the closing bracket.
    fn subscript(&mut self, collection: Box<Term>, position: TermPosition) -> ParseResult<Term> {
        let key = |parser: &mut Self| parser.arithmetic(0, position).map(Box::new);
        let term = if self.accept_symbol("..")? {
            Term::Slice(collection, None, Some(key(self)?))
        } else {
            let first = key(self)?;
            if self.accept_symbol("..")? {
                let is_open = self.current.kind == TokenKind::Symbol("]");
                Term::Slice(collection, Some(first), if is_open { None } else { Some(key(self)?) })
            } else {
                Term::Element(collection, first)
            }
        };
        self.expect_symbol("]").map(|()| term)
    }
}

fn ends_in_constant(term: &Term) -> bool {
    match term {
        Term::Hint(_, term) | Term::Negation(term) => ends_in_constant(term),
        term => matches!(term, Term::Literal(_)),
    }
}
