//! Parsing of `INSERT`, `UPDATE`, `DELETE` and `BEGIN BATCH`.

use super::{ParseResult, StatementParser};
use crate::lexer::TokenKind;
use crate::limits::COLUMNS_MAX;
use crate::name::Quoted;
use crate::statement::{Statement, WriteAction, WriteStatement};
use crate::syntax::{ExpectedSyntax, SyntaxError};
use crate::term::Term;
use dunlin_types::limits::KEYS_PER_STATEMENT_MAX;

const IN_PLACE_UPDATES: &str = "counters and collections (SET c = c + ...)";

impl StatementParser<'_> {
    /// Parses an `INSERT`, `UPDATE` or `DELETE`, starting at its keyword.
    pub(super) fn write(&mut self) -> ParseResult<WriteStatement> {
        let write = if self.accept_keyword("INSERT")? {
            self.insert()?
        } else if self.accept_keyword("UPDATE")? {
            self.update()?
        } else if self.accept_keyword("DELETE")? {
            self.delete()?
        } else {
            return self.fail_only(ExpectedSyntax::BatchStatement);
        };
        self.reject_keyword("IF", "lightweight transactions (IF)")?;
        Ok(write)
    }

    fn insert(&mut self) -> ParseResult<WriteStatement> {
        self.expect_keyword("INTO")?;
        let table = self.table()?;
        let action = if self.accept_unlisted_keyword("JSON")? {
            let document = self.bindable(Self::text)?;
            let default_unset = self.accept_keyword("DEFAULT")? && !self.accept_keyword("NULL")?;
            if default_unset {
                self.expect_keyword("UNSET")?;
            }
            WriteAction::InsertJson { document, default_unset }
        } else {
            self.expect_symbol("(")?;
            let columns = self.column_list()?;
            self.expect_keyword("VALUES")?;
            self.expect_symbol("(")?;
            WriteAction::Insert { columns, values: self.list(COLUMNS_MAX, "values", Self::term)? }
        };
        Ok(WriteStatement { table, action, using: self.using()? })
    }

    fn update(&mut self) -> ParseResult<WriteStatement> {
        let (table, using) = (self.table()?, self.using()?);
        self.expect_keyword("SET")?;
        let start = self.current.start;
        let assignments = self.separated(COLUMNS_MAX, "columns", Self::assignment)?;
        for (at, (column, _)) in assignments.iter().enumerate() {
            if assignments[..at].iter().any(|(earlier, _)| earlier == column) {
                let message = format!("column {} is specified more than once", Quoted(column));
                return Err(SyntaxError::at(self.text, start, message));
            }
        }
        self.expect_keyword("WHERE")?;
        let action = WriteAction::Update { assignments, relations: self.relations()? };
        Ok(WriteStatement { table, action, using })
    }

    fn assignment(&mut self) -> ParseResult<(String, Term)> {
        let column = self.whole_column()?;
        if matches!(self.current.kind, TokenKind::Symbol("+=" | "-=")) {
            return Err(self.unsupported(IN_PLACE_UPDATES));
        }
        self.expect_symbol("=")?;
        match self.term() {
            Ok(value) => Ok((column, value)),
            Err(_) if self.is_name(&column) => Err(self.unsupported(IN_PLACE_UPDATES)),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the current token is this name.
    fn is_name(&self, name: &str) -> bool {
        self.is_unlisted_keyword(name) || self.current.kind == TokenKind::QuotedName(name.into())
    }

    fn delete(&mut self) -> ParseResult<WriteStatement> {
        let columns = match self.is_column_to_delete() {
            true => self.separated(COLUMNS_MAX, "columns", Self::whole_column)?,
            false => Vec::new(),
        };
        self.expect_keyword("FROM")?;
        let table = self.table()?;
        let start = self.current.start;
        let using = self.using()?;
        if using.ttl_s.is_some() {
            return Err(SyntaxError::at(
                self.text,
                start,
                "TTL applies only to INSERT and UPDATE, not to DELETE",
            ));
        }
        self.expect_keyword("WHERE")?;
        let action = WriteAction::Delete { columns, relations: self.relations()? };
        Ok(WriteStatement { table, action, using })
    }

    /// Looks ahead, so that `DELETE t WHERE` is reported as a missing `FROM` at the right place.
    fn is_column_to_delete(&self) -> bool {
        matches!(self.current.kind, TokenKind::Word(_) | TokenKind::QuotedName(_))
            && match self.peek() {
                TokenKind::Symbol(symbol) => matches!(symbol, "," | "[" | "."),
                TokenKind::Word(word) => word.eq_ignore_ascii_case("FROM"),
                _ => false,
            }
    }

    pub(super) fn batch(&mut self) -> ParseResult<Statement> {
        self.advance()?;
        self.reject_keyword("COUNTER", "counters")?;
        let logged = !self.accept_keyword("UNLOGGED")?;
        self.expect_keyword("BATCH")?;
        let using = self.using()?;
        // Tolerate one `;` after the batch header, for users who type line by line.
        self.accept_symbol(";")?;
        let mut writes = Vec::new();
        while !self.accept_keyword("APPLY")? {
            if writes.len() == KEYS_PER_STATEMENT_MAX {
                return Err(self.error(format!("more than {KEYS_PER_STATEMENT_MAX} statements in a batch")));
            }
            writes.push(self.write()?);
            // In the native protocol the `;` between statements is optional, as in Cassandra.
            if !self.accept_symbol(";")? && !self.is_keyword("APPLY") && self.markers.is_none() {
                return self.fail(ExpectedSyntax::Symbol(";"));
            }
        }
        self.expect_keyword("BATCH")?;
        Ok(Statement::Batch { logged, using, writes })
    }
}
