//! Parsing of expressions.

use super::{ParseResult, StatementParser};
use crate::lexer::TokenKind;
use crate::limits::{ARGUMENTS_MAX, MARKERS_MAX, TERM_NESTING_MAX};
use crate::literal::Literal;
use crate::syntax::{ExpectedSyntax, SyntaxError};
use crate::term::{BindMarker, Operator, Selector, Term};
use dunlin_types::schema::ColumnType;

/// Binary operators, from the lowest precedence to the highest.
const PRECEDENCE: [&[Operator]; 2] =
    [&[Operator::Add, Operator::Subtract], &[Operator::Multiply, Operator::Divide, Operator::Remainder]];

/// Context of the term being parsed.
#[derive(Clone, Copy)]
struct TermPosition {
    allows_columns: bool,
    depth: usize,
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
        if !self.is_unlisted_keyword("AS") {
            return Ok(Selector { term, alias: None });
        }
        self.advance()?;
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
    fn arithmetic(&mut self, level: usize, position: TermPosition) -> ParseResult<Term> {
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
    fn arithmetic_operator(&mut self, operators: &[Operator]) -> ParseResult<Option<Operator>> {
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
        let operator = operators.iter().copied().find(|operator| operator.symbol() == symbol);
        if operator.is_some() {
            self.lexer.seek(self.current.start + symbol.len());
            self.advance()?;
        }
        Ok(operator)
    }

    fn check_nesting(&self, depth: usize) -> ParseResult<()> {
        if depth > TERM_NESTING_MAX {
            return Err(
                self.error(format!("the expression is nested more than {TERM_NESTING_MAX} levels deep"))
            );
        }
        Ok(())
    }

    fn operand(&mut self, position: TermPosition) -> ParseResult<Term> {
        let position = TermPosition { depth: position.depth + 1, ..position };
        self.check_nesting(position.depth)?;
        if let Some(marker) = self.bind_marker()? {
            return Ok(Term::Marker(marker));
        }
        let is_one_of = |word: &str, words: &[&str]| words.iter().any(|one| one.eq_ignore_ascii_case(word));
        match self.current.kind {
            TokenKind::Symbol("(") => self.parenthesized(position),
            TokenKind::Symbol("[" | "{") => self.collection_text(self.current.start),
            TokenKind::Symbol("-") => {
                if matches!(self.peek(), TokenKind::Word(word) if is_one_of(word, &["infinity", "nan"])) {
                    return self.literal().map(Term::Literal);
                }
                self.advance()?;
                Ok(Term::Negation(Box::new(self.operand(position)?)))
            }
            TokenKind::Word(word) if is_one_of(word, &["true", "false", "null", "infinity", "nan"]) => {
                self.literal().map(Term::Literal)
            }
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
        if let TokenKind::Word(word) = self.current.kind
            && let Some(ty) = ColumnType::from_name(&word.to_ascii_lowercase())
            && self.peek() == TokenKind::Symbol(")")
        {
            self.advance()?;
            self.advance()?;
            return Ok(Term::Hint(ty, Box::new(self.operand(position)?)));
        }
        if self.peek() == TokenKind::Symbol("<") {
            return Err(self.unsupported("collection and tuple types"));
        }
        self.list(ARGUMENTS_MAX, "values", |parser| parser.arithmetic(0, position)).map(Term::Tuple)
    }

    fn column_or_call(&mut self, position: TermPosition) -> ParseResult<Term> {
        let start = self.current.start;
        let mut name = self.column_or_function_name()?;
        if self.current.kind == TokenKind::Symbol(".") {
            self.advance()?;
            let end = self.current.end;
            let member = self.column_or_function_name()?;
            if self.current.kind != TokenKind::Symbol("(") && position.allows_columns {
                return Ok(Term::Collection(self.text[start..end].to_owned()));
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
            TokenKind::Symbol("[") => self.collection_text(start),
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
            "ttl" | "writetime" | "maxwritetime" | "context" if position.allows_columns => {
                let position = TermPosition { depth: position.depth + 1, ..position };
                self.check_nesting(position.depth)?;
                Term::Call { name, arguments: vec![self.column_or_call(position)?] }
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
        if let TokenKind::Word(word) = self.current.kind
            && let Some(ty) = ColumnType::from_name(&word.to_ascii_lowercase())
        {
            self.advance()?;
            return Ok(ty);
        }
        self.fail(ExpectedSyntax::Type)
    }

    /// Skips from an opening bracket or brace to its match, and returns the text from offset `start` to there.
    fn collection_text(&mut self, start: usize) -> ParseResult<Term> {
        let closing = if self.current.kind == TokenKind::Symbol("[") { "]" } else { "}" };
        let mut open = 0_usize;
        loop {
            match self.current.kind {
                TokenKind::Symbol("[" | "{") => open += 1,
                TokenKind::Symbol("]" | "}") => open -= 1,
                TokenKind::End | TokenKind::Symbol(";") => return self.fail(ExpectedSyntax::Symbol(closing)),
                _ => {}
            }
            let end = self.advance()?.end;
            if open == 0 {
                return Ok(Term::Collection(self.text[start..end].to_owned()));
            }
        }
    }
}
