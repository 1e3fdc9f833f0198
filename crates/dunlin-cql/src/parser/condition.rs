//! Parsing of the `IF` clause of `UPDATE` and `DELETE`.

use super::{ParseResult, StatementParser};
use crate::lexer::TokenKind;
use crate::statement::{IfClause, IfCondition, IfPredicate, Predicate};

impl StatementParser<'_> {
    /// Parses an optional `IF EXISTS` or `IF conditions`.
    pub(super) fn if_clause(&mut self) -> ParseResult<Option<IfClause>> {
        if !self.accept_keyword("IF")? {
            return Ok(None);
        }
        if self.is_unlisted_keyword("NOT") {
            return Err(self.error("IF NOT EXISTS applies only to INSERT: use IF column = null"));
        }
        // `exists` is not reserved, so it can also name a column.
        if self.is_keyword("EXISTS") && !follows_column(&self.peek()) {
            self.advance()?;
            return Ok(Some(IfClause::Exists));
        }
        self.conjunction(Self::if_condition).map(|conditions| Some(IfClause::Columns(conditions)))
    }

    fn if_condition(&mut self) -> ParseResult<IfCondition> {
        let (column, part) = self.column_with_part()?;
        let predicate = if self.accept_symbol("!=")? {
            IfPredicate::NotEqual(self.term()?)
        } else if let Some(comparison) = self.comparison()? {
            IfPredicate::Value(Predicate::Compare(comparison, self.term()?))
        } else if part.is_some() || !self.accept_keyword("CONTAINS")? {
            IfPredicate::Value(self.in_predicate(Self::term)?)
        } else if self.accept_keyword("KEY")? {
            IfPredicate::ContainsKey(self.term()?)
        } else {
            IfPredicate::Contains(self.term()?)
        };
        Ok(IfCondition { column, part, predicate })
    }
}

/// Returns whether a token can follow the column of a condition.
fn follows_column(token: &TokenKind<'_>) -> bool {
    match token {
        TokenKind::Symbol(symbol) => *symbol != ";",
        TokenKind::Word(word) => word.eq_ignore_ascii_case("IN") || word.eq_ignore_ascii_case("CONTAINS"),
        _ => false,
    }
}
