//! Parsing of the statements that touch neither rows nor the schema of tables: those about the session, and
//! `DESCRIBE`, `EXPLAIN` and `HELP`. The commands of the shell are recognised here too.

use super::{ParseResult, StatementParser};
use crate::limits::{OPTIONS_MAX, PAGE_ROWS_DEFAULT, PAGE_ROWS_MAX};
use crate::syntax::error::ExpectedSyntax;
use crate::syntax::lexer::TokenKind;
use crate::syntax::statement::{DescribeStatement, SessionStatement, Statement};
use dunlin_types::schema::role::Secret;

/// Maximum number of keywords in a help topic.
const TOPIC_KEYWORDS_MAX: usize = 3;

impl StatementParser<'_> {
    /// Parses the rest of a `CONSISTENCY` statement.
    pub(super) fn session_consistency(&mut self) -> ParseResult<SessionStatement> {
        self.record_expected(ExpectedSyntax::Consistency);
        Ok(SessionStatement::Consistency(if self.is_end() { None } else { Some(self.consistency()?) }))
    }

    pub(super) fn session_serial_consistency(&mut self) -> ParseResult<SessionStatement> {
        self.expect_keyword("CONSISTENCY")?;
        self.record_expected(ExpectedSyntax::Keyword("SERIAL"));
        self.record_expected(ExpectedSyntax::Keyword("LOCAL_SERIAL"));
        let level = if self.is_end() { None } else { Some(self.serial_consistency()?) };
        Ok(SessionStatement::SerialConsistency(level))
    }

    pub(super) fn tracing(&mut self) -> ParseResult<SessionStatement> {
        let on = self.accept_keyword("ON")?;
        if on || self.accept_keyword("OFF")? {
            return Ok(SessionStatement::Tracing(on));
        }
        if self.is_end() {
            Ok(SessionStatement::ShowTracing)
        } else {
            self.fail(ExpectedSyntax::Keyword("OFF"))
        }
    }

    pub(super) fn login(&mut self) -> ParseResult<SessionStatement> {
        Ok(SessionStatement::Login { user: self.text()?, password: Secret(self.text()?) })
    }

    pub(super) fn show(&mut self) -> ParseResult<Statement> {
        if self.accept_keyword("VERSION")? {
            return Ok(Statement::ShowVersion);
        }
        if self.accept_keyword("REPLICAS")? {
            let token = self.integer()?;
            let keyspace = if self.is_end() { None } else { Some(self.keyspace()?) };
            return Ok(Statement::Describe(DescribeStatement::Replicas { token, keyspace }));
        }
        self.expect_keyword("SESSION")?;
        Ok(Statement::Session(SessionStatement::ShowSession))
    }

    pub(super) fn explain(&mut self) -> ParseResult<Statement> {
        self.expect_keyword("SELECT")?;
        self.select().map(Statement::Explain)
    }

    fn is_end(&self) -> bool {
        matches!(self.current.kind, TokenKind::End | TokenKind::Symbol(";"))
    }

    pub(super) fn paging(&mut self) -> ParseResult<SessionStatement> {
        if self.accept_keyword("ON")? {
            return Ok(SessionStatement::Paging(Some(PAGE_ROWS_DEFAULT)));
        }
        if self.accept_keyword("OFF")? {
            return Ok(SessionStatement::Paging(None));
        }
        match self.current.kind {
            TokenKind::Integer(n) if (1..=i128::from(PAGE_ROWS_MAX)).contains(&n) => {
                self.advance()?;
                Ok(SessionStatement::Paging(Some(n as u32)))
            }
            TokenKind::Integer(_) => {
                Err(self.error(format!("the page size must be between 1 and {PAGE_ROWS_MAX} rows")))
            }
            _ if self.is_end() => {
                self.record_expected(ExpectedSyntax::Integer);
                Ok(SessionStatement::ShowPaging)
            }
            _ => self.fail(ExpectedSyntax::Integer),
        }
    }

    pub(super) fn help(&mut self) -> ParseResult<Statement> {
        let mut keywords: Vec<String> = Vec::new();
        while !self.is_end() {
            if keywords.len() == TOPIC_KEYWORDS_MAX {
                return self.fail(ExpectedSyntax::End);
            }
            match &self.current.kind {
                TokenKind::Word(word) => keywords.push(word.to_ascii_lowercase()),
                _ => return self.fail(ExpectedSyntax::Topic),
            }
            self.advance()?;
        }
        self.record_expected(ExpectedSyntax::Topic);
        Ok(Statement::Help(if keywords.is_empty() { None } else { Some(keywords.join(" ")) }))
    }

    pub(super) fn describe(&mut self) -> ParseResult<Statement> {
        let what = if self.accept_keyword("KEYSPACES")? {
            DescribeStatement::Keyspaces
        } else if self.accept_either("TABLES", "COLUMNFAMILIES")? {
            DescribeStatement::Tables
        } else if self.accept_keyword("CLUSTER")? {
            DescribeStatement::Cluster
        } else if self.accept_keyword("SCHEMA")? || self.accept_keywords("FULL", &["SCHEMA"])? {
            DescribeStatement::Schema
        } else if self.is_keyword("KEYSPACE")
            || self.is_unlisted_keyword("ONLY") && matches!(self.peek(), TokenKind::Word(_))
        {
            let only = self.accept_unlisted_keyword("ONLY")?;
            self.expect_keyword("KEYSPACE")?;
            self.record_expected(ExpectedSyntax::Keyspace);
            let is_named = !self.is_end() && !self.is_unlisted_keyword("WITH");
            let name = if is_named { Some(self.keyspace()?) } else { None };
            DescribeStatement::Keyspace { name, only }
        } else if self.accept_keyword("TYPES")? {
            DescribeStatement::Types
        } else if self.is_keyword("TYPE")
            && matches!(self.peek(), TokenKind::Word(_) | TokenKind::QuotedName(_))
        {
            self.advance()?;
            DescribeStatement::Type(self.user_type_name()?)
        } else if let Some(kind) =
            ["FUNCTIONS", "AGGREGATES"].into_iter().find(|kind| self.is_unlisted_keyword(kind))
        {
            self.advance()?;
            DescribeStatement::Unsupported(kind)
        } else if self.accept_keyword("INDEX")? {
            DescribeStatement::Index(self.qualified_name(ExpectedSyntax::Index)?)
        } else if self.accept_either("TABLE", "COLUMNFAMILY")? {
            DescribeStatement::Table(self.table()?)
        } else {
            if matches!(self.lexer.clone().next_token()?.kind, TokenKind::Word(_) | TokenKind::QuotedName(_))
            {
                self.reject_unsupported_object()?;
            }
            DescribeStatement::Named(self.table()?)
        };

        if !self.accept_unlisted_keyword("WITH")? {
            return Ok(Statement::Describe(what));
        }
        self.expect_keyword("INTERNALS")?;

        // Only tables have internals.
        Ok(Statement::Describe(match what {
            DescribeStatement::Schema
            | DescribeStatement::Keyspace { .. }
            | DescribeStatement::Table(_)
            | DescribeStatement::Named(_) => DescribeStatement::WithInternals(Box::new(what)),
            _ => what,
        }))
    }

    /// Parses a shell-only command, starting at its keyword. Always fails, so that the server rejects it with a
    /// clear message; the arguments are parsed only to collect completions.
    pub(super) fn shell_command(&mut self, word: &str) -> ParseResult<Statement> {
        let rejection =
            self.error(format!("{word} is a shell command (dunlin shell) and cannot be sent to the server"));
        if self.completing {
            self.advance()?;
            match word {
                "COPY" => self.copy()?,
                "SOURCE" | "CAPTURE" => self.file()?,
                "EXPAND" | "ELAPSED" => {
                    let _ = self.accept_keyword("ON")? || self.accept_keyword("OFF")?;
                }
                _ => {}
            }
        }
        Err(rejection)
    }

    /// Parses the arguments of `COPY`: `t [(k, v)] FROM|TO 'file' [WITH option = value AND ...]`.
    fn copy(&mut self) -> ParseResult<()> {
        self.table()?;
        if self.accept_symbol("(")? {
            self.column_list()?;
        }

        let stream = if self.accept_keyword("FROM")? {
            "STDIN"
        } else {
            self.expect_keyword("TO")?;
            "STDOUT"
        };
        if !self.accept_keyword(stream)? {
            self.file()?;
        }

        if !self.accept_keyword("WITH")? {
            return Ok(());
        }
        for _ in 0..OPTIONS_MAX {
            let name = self.name(ExpectedSyntax::CopyOption)?;
            self.expect_symbol("=")?;
            match name.as_str() {
                "rejects" => self.file()?,
                "header" => {
                    let _ = self.accept_keyword("TRUE")?
                        || self.accept_keyword("FALSE")?
                        || self.literal().is_ok();
                }
                _ => {
                    self.literal()?;
                }
            }
            if !self.accept_keyword("AND")? {
                return Ok(());
            }
        }
        Ok(())
    }

    fn file(&mut self) -> ParseResult<()> {
        self.record_expected(ExpectedSyntax::File);
        match self.current.kind {
            TokenKind::Text(_) => self.advance().map(|_| ()),
            _ => self.fail(ExpectedSyntax::File),
        }
    }
}
