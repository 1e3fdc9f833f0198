//! Shell-only commands. The parser recognises them so that the server can reject them with a clear message,
//! and for tab completion.

use super::{ParseResult, StatementParser};
use crate::limits::{COLUMNS_MAX, OPTIONS_MAX};
use crate::syntax::error::ExpectedSyntax;
use crate::syntax::lexer::TokenKind;
use crate::syntax::statement::Statement;

impl StatementParser<'_> {
    /// Parses a shell-only command, starting at its keyword. Always fails; the arguments are parsed only to
    /// collect completions.
    pub(super) fn shell_command(&mut self, word: &str) -> ParseResult<Statement> {
        let rejection =
            self.error(format!("{word} is a shell command (dunlin shell) and cannot be sent to the server"));
        if self.completing {
            self.advance()?;
            match word {
                "COPY" => self.copy()?,
                "SOURCE" => self.file()?,
                "EXPAND" => {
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
            self.list(COLUMNS_MAX, "columns", |parser| parser.name(ExpectedSyntax::Column))?;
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
