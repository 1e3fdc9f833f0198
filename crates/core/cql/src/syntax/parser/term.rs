//! Parsing of expressions, including the literals of collections and user-defined types.

use super::{ParseResult, StatementParser};
use crate::limits::{ARGUMENTS_MAX, MARKERS_MAX, TERM_NESTING_MAX};
use crate::syntax::error::{ExpectedSyntax, SyntaxError};
use crate::syntax::lexer::TokenKind;
use crate::syntax::literal::Literal;
use crate::syntax::name::is_reserved;
use crate::syntax::term::{BindMarker, Operator, Selector, Term};
use dunlin_types::ErrorCode;
use dunlin_types::limits::COLLECTION_ELEMENTS_MAX;
use dunlin_types::schema::ColumnType;

/// Binary operators, from the lowest precedence to the highest.
const PRECEDENCE: [&[Operator]; 2] =
    [&[Operator::Add, Operator::Subtract], &[Operator::Multiply, Operator::Divide, Operator::Remainder]];

/// Context of the term being parsed.
#[derive(Clone, Copy)]
pub(super) struct TermPosition {
    pub allows_columns: bool,
    pub depth: usize,
}

/// Returns whether a token can be the name of a column, field, function or type.
pub(super) fn is_name(token: &TokenKind<'_>) -> bool {
    match token {
        TokenKind::Word(identifier) => !is_one_of(identifier, &["true", "false", "null", "infinity", "nan"]),
        token => matches!(token, TokenKind::QuotedName(_)),
    }
}

fn is_one_of(identifier: &str, keywords: &[&str]) -> bool {
    keywords.iter().any(|one| one.eq_ignore_ascii_case(identifier))
}

impl StatementParser<'_> {
    /// Parses an expression that does not refer to columns.
    pub(super) fn term(&mut self) -> ParseResult<Term> {
        self.arithmetic(0, TermPosition { allows_columns: false, depth: 0 })
    }

    /// Parses an expression that may refer to columns.
    pub(super) fn selectable(&mut self) -> ParseResult<Term> {
        self.arithmetic(0, TermPosition { allows_columns: true, depth: 0 })
    }

    /// Parses an item of a `SELECT` clause.
    pub(super) fn selector(&mut self) -> ParseResult<Selector> {
        let term = self.selectable()?;
        if !self.accept_unlisted_keyword("AS")? {
            return Ok(Selector { term, alias: None });
        }
        Ok(Selector { term, alias: Some(self.name(ExpectedSyntax::Column)?) })
    }

    /// Parses a bind marker. Returns `None` if there is none, or if markers are not allowed.
    pub(super) fn bind_marker(&mut self) -> ParseResult<Option<BindMarker>> {
        let (Some(index), &TokenKind::Symbol(symbol @ ("?" | ":"))) = (self.markers, &self.current.kind)
        else {
            return Ok(None);
        };
        if index == MARKERS_MAX {
            return Err(self.error(format!("more than {MARKERS_MAX} bind markers")));
        }
        self.markers = Some(index + 1);
        self.advance()?;
        let name = if symbol == ":" { Some(self.name(ExpectedSyntax::Column)?) } else { None };
        Ok(Some(BindMarker { index, name }))
    }

    /// Parses operands joined by operators of precedence `level` or higher.
    pub(super) fn arithmetic(&mut self, level: usize, position: TermPosition) -> ParseResult<Term> {
        let Some(operators) = PRECEDENCE.get(level) else { return self.operand(position) };
        let mut left = self.arithmetic(level + 1, position)?;
        while let Some(operator) = self.arithmetic_operator(operators)? {
            left =
                Term::Arithmetic(Box::new(left), operator, Box::new(self.arithmetic(level + 1, position)?));
            self.check_nesting(position.depth + left.height())?;
        }
        Ok(left)
    }

    /// Consumes one of `operators`, if it follows.
    pub(super) fn arithmetic_operator(&mut self, operators: &[Operator]) -> ParseResult<Option<Operator>> {
        let (before, rest) = self.text.split_at(self.current.start);
        let symbol = match self.current.kind {
            TokenKind::Symbol(symbol) => symbol,
            // In `now()-1d` the lexer takes the operator for a sign. After a digit, it is more likely part of a
            // date without quotes.
            TokenKind::Integer(_) | TokenKind::Number(_) | TokenKind::Duration(_)
                if rest.starts_with('-') && !before.ends_with(|c: char| c.is_ascii_digit()) =>
            {
                "-"
            }
            _ => return Ok(None),
        };
        let operator = operators.iter().copied().find(|operator| operator.name() == symbol);
        if operator.is_some() {
            self.lexer.seek(self.current.start + symbol.len());
            self.advance()?;
        }
        Ok(operator)
    }

    pub(super) fn check_nesting(&self, depth: usize) -> ParseResult<()> {
        if depth > TERM_NESTING_MAX {
            return Err(
                self.error(format!("the expression is nested more than {TERM_NESTING_MAX} levels deep"))
            );
        }
        Ok(())
    }

    fn operand(&mut self, position: TermPosition) -> ParseResult<Term> {
        let term = self.primary(position)?;
        if position.allows_columns { self.selections(term, position) } else { Ok(term) }
    }

    /// Parses an operand without the selections that follow it.
    fn primary(&mut self, position: TermPosition) -> ParseResult<Term> {
        let position = TermPosition { depth: position.depth + 1, ..position };
        self.check_nesting(position.depth)?;
        if let Some(marker) = self.bind_marker()? {
            return Ok(Term::Marker(marker));
        }

        match self.current.kind {
            TokenKind::Symbol("(") => self.parenthesized(position),
            TokenKind::Symbol("[") => self.bracketed(position),
            TokenKind::Symbol("{") => self.braced(position),
            TokenKind::Symbol("-") => {
                if matches!(self.peek(), TokenKind::Word(identifier) if is_one_of(identifier, &["infinity", "nan"]))
                {
                    return self.literal().map(Term::Literal);
                }
                self.advance()?;
                Ok(Term::Negation(Box::new(self.operand(position)?)))
            }
            TokenKind::Word(_) if !is_name(&self.current.kind) => self.literal().map(Term::Literal),
            TokenKind::Word(_) | TokenKind::QuotedName(_)
                if position.allows_columns || matches!(self.peek(), TokenKind::Symbol("(" | ".")) =>
            {
                self.column_or_call(position)
            }
            TokenKind::Symbol(_) | TokenKind::End if position.allows_columns => {
                self.fail(ExpectedSyntax::Column)
            }
            _ => self.literal().map(Term::Literal),
        }
    }

    /// Parses a type hint with its operand, or terms in parentheses.
    fn parenthesized(&mut self, position: TermPosition) -> ParseResult<Term> {
        self.advance()?;
        if self.is_type_hint(position) {
            let ty = self.type_name()?;
            self.expect_symbol(")")?;
            return Ok(Term::Hint(Box::new(ty), Box::new(self.primary(position)?)));
        }
        self.list(ARGUMENTS_MAX, "values", |parser| parser.arithmetic(0, position)).map(Term::Tuple)
    }

    /// Returns whether a type follows the opening parenthesis. Where columns are allowed, `(name)` is a
    /// user-defined type only if an operand follows it.
    fn is_type_hint(&self, position: TermPosition) -> bool {
        use TokenKind::{QuotedName, Symbol, Word};
        if !is_name(&self.current.kind) {
            return false;
        }
        let is_scalar = matches!(self.current.kind, Word(identifier) if ColumnType::from_name(&identifier.to_ascii_lowercase()).is_some());
        let mut lexer = self.lexer.clone();
        match [(); 4].map(|()| lexer.next_token().map_or(TokenKind::End, |token| token.kind)) {
            [Symbol("<"), ..] => true,
            [Symbol(")"), ..] if is_scalar => true,
            [Symbol(")"), next, ..] | [Symbol("."), _, Symbol(")"), next] => match next {
                Symbol("{" | "[" | "(" | "?") | QuotedName(_) => true,
                Symbol(":") => !position.allows_columns,
                Word(identifier) if is_one_of(identifier, &["null"]) => true,
                Word(identifier) => {
                    !is_one_of(identifier, &["as", "per"]) && !is_reserved(&identifier.to_ascii_lowercase())
                }
                _ => false,
            },
            _ => false,
        }
    }

    fn column_or_call(&mut self, position: TermPosition) -> ParseResult<Term> {
        let start = self.current.start;
        let mut name = self.column_or_function_name()?;
        if self.accept_unlisted_symbol(".")? {
            let member = self.column_or_function_name()?;
            if self.current.kind != TokenKind::Symbol("(") && position.allows_columns {
                return Ok(Term::Field(Box::new(Term::Column(name)), member));
            }
            name = if name == crate::system::KEYSPACE { member } else { format!("{name}.{member}") };
        }
        match self.current.kind {
            TokenKind::Symbol("(") => self.call(name, position),
            _ if !position.allows_columns => Err(SyntaxError::at(
                self.text,
                start,
                "expected a constant, found a name; strings use single quotes",
            )),
            _ => Ok(Term::Column(name)),
        }
    }

    fn column_or_function_name(&mut self) -> ParseResult<String> {
        if self.is_unlisted_keyword("TOKEN") && self.peek() == TokenKind::Symbol("(") {
            self.advance()?;
            return Ok("token".to_owned());
        }
        self.name(ExpectedSyntax::Column)
    }

    /// Parses the arguments of a call, starting at the opening parenthesis.
    fn call(&mut self, name: String, position: TermPosition) -> ParseResult<Term> {
        self.advance()?;
        let term = match name.as_str() {
            "count" if self.accept_symbol("*")? => Term::CountRows,
            "cast" => {
                let term = self.arithmetic(0, position)?;
                self.expect_keyword("AS")?;
                Term::Cast(Box::new(term), self.scalar_type()?)
            }
            "ttl" | "writetime" | "maxwritetime" | "context" | "deleted" | "row_ttl"
                if position.allows_columns =>
            {
                let position = TermPosition { depth: position.depth + 1, ..position };
                self.check_nesting(position.depth)?;
                let column = self.column_or_call(position)?;
                Term::Call { name, arguments: vec![self.selections(column, position)?] }
            }
            _ if self.current.kind == TokenKind::Symbol(")") => Term::Call { name, arguments: Vec::new() },
            _ => {
                let arguments =
                    self.list(ARGUMENTS_MAX, "arguments", |parser| parser.arithmetic(0, position))?;
                return Ok(match &arguments[..] {
                    [Term::Literal(literal)] if name == "count" && *literal != Literal::Null => {
                        Term::CountRows
                    }
                    _ => Term::Call { name, arguments },
                });
            }
        };

        self.expect_symbol(")")?;
        Ok(term)
    }

    fn scalar_type(&mut self) -> ParseResult<ColumnType> {
        if let TokenKind::Word(identifier) = self.current.kind
            && let Some(ty) = ColumnType::from_name(&identifier.to_ascii_lowercase())
        {
            self.advance()?;
            return Ok(ty);
        }
        self.fail(ExpectedSyntax::Type)
    }

    /// Parses a list or vector, starting at its opening bracket.
    fn bracketed(&mut self, position: TermPosition) -> ParseResult<Term> {
        self.advance()?;
        if self.accept_symbol("]")? {
            return Ok(Term::List(Vec::new()));
        }
        let first = self.arithmetic(0, position)?;
        self.remaining_elements(first, "]", |parser| parser.arithmetic(0, position)).map(Term::List)
    }

    /// Parses a set, a map or the fields of a user-defined type, starting at the opening brace.
    fn braced(&mut self, position: TermPosition) -> ParseResult<Term> {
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
    fn selections(&mut self, mut term: Term, position: TermPosition) -> ParseResult<Term> {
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
