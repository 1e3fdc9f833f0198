//! Parsing of `WHERE` clauses.

use super::{ParseResult, StatementParser};
use crate::limits::COLUMNS_MAX;
use crate::syntax::error::ExpectedSyntax;
use crate::syntax::lexer::TokenKind;
use crate::syntax::statement::{Comparison, ElementPredicate, Predicate, Relation};
use crate::syntax::term::Term;
use dunlin_types::limits::KEYS_PER_STATEMENT_MAX;

impl StatementParser<'_> {
    /// Parses the relations after an already consumed `WHERE`.
    pub(super) fn relations(&mut self) -> ParseResult<Vec<Relation>> {
        self.conjunction(COLUMNS_MAX, "conditions", Self::relation)
    }

    /// Parses one relation, which may be in parentheses.
    fn relation(&mut self) -> ParseResult<Relation> {
        let mut open = 0usize;
        while self.accept_unlisted_symbol("(")? {
            open += 1;
        }
        let relation = if self.accept_unlisted_keyword("TOKEN")? {
            self.expect_symbol("(")?;
            let columns = self.column_list()?;
            let Some(comparison) = self.comparison()? else { return self.fail(ExpectedSyntax::Symbol("=")) };
            Relation::Token(columns, comparison, self.term()?)
        } else if open > 0 && matches!(self.peek(), TokenKind::Symbol("," | ")")) {
            // The innermost parenthesis opened a tuple of columns.
            open -= 1;
            Relation::Columns(self.column_list()?, self.predicate(Self::tuple_or_marker)?)
        } else {
            self.column_relation()?
        };
        (0..open).try_for_each(|_| self.expect_symbol(")"))?;
        Ok(relation)
    }

    fn column_relation(&mut self) -> ParseResult<Relation> {
        if self.is_unlisted_keyword("EXPR") && self.peek() == TokenKind::Symbol("(") {
            return Err(self.unsupported("custom index expressions"));
        }
        let name = self.name(ExpectedSyntax::Column)?;
        let predicate = if self.accept_unlisted_symbol("[")? {
            let key = self.term()?;
            self.expect_symbol("]")?;
            match self.comparison()? {
                Some(Comparison::Equal) => ElementPredicate::Entry(key, self.term()?),
                Some(_) => return Err(self.unsupported("comparisons of a map entry other than =")),
                None => return self.fail(ExpectedSyntax::Symbol("=")),
            }
        } else if !self.accept_keyword("CONTAINS")? {
            return Ok(Relation::Column(name, self.predicate(Self::term)?));
        } else if self.accept_keyword("KEY")? {
            ElementPredicate::ContainsKey(self.term()?)
        } else {
            ElementPredicate::Contains(self.term()?)
        };
        Ok(Relation::Elements(name, predicate))
    }

    fn predicate(&mut self, value: fn(&mut Self) -> ParseResult<Term>) -> ParseResult<Predicate> {
        if let Some(comparison) = self.comparison()? {
            return Ok(Predicate::Compare(comparison, value(self)?));
        }
        self.reject_keyword("LIKE", "conditions with LIKE")?;
        self.reject_keyword("IS", "IS NULL and IS NOT NULL")?;
        self.in_predicate(value)
    }

    pub(super) fn in_predicate(
        &mut self,
        value: fn(&mut Self) -> ParseResult<Term>,
    ) -> ParseResult<Predicate> {
        self.expect_keyword("IN")?;
        let values = self.bindable(|parser| {
            parser.expect_symbol("(")?;
            if parser.accept_unlisted_symbol(")")? {
                return Ok(Vec::new());
            }
            parser.list(KEYS_PER_STATEMENT_MAX, "keys", value)
        });
        values.map(Predicate::In)
    }

    pub(super) fn comparison(&mut self) -> ParseResult<Option<Comparison>> {
        for comparison in Comparison::ALL {
            if self.accept_symbol(comparison.symbol())? {
                return Ok(Some(comparison));
            }
        }
        match self.current.kind {
            TokenKind::Symbol("!=") => Err(self.unsupported("conditions with !=")),
            _ => Ok(None),
        }
    }

    fn tuple_or_marker(&mut self) -> ParseResult<Term> {
        if let Some(marker) = self.bind_marker()? {
            return Ok(Term::Marker(marker));
        }
        self.expect_symbol("(")?;
        self.list(COLUMNS_MAX, "values", Self::term).map(Term::Tuple)
    }

    /// Parses column names and the closing parenthesis. The caller has consumed the opening one.
    pub(super) fn column_list(&mut self) -> ParseResult<Vec<String>> {
        self.list(COLUMNS_MAX, "columns", |parser| parser.name(ExpectedSyntax::Column))
    }
}
