//! Recursive descent parser, with one file per statement family.
//!
//! The parser records every alternative that it tries at the current token. If none matches, that list
//! becomes the "expected ..." part of the error; at the end of incomplete input it gives the completion
//! candidates. Most statements are valid, so a statement is first parsed without recording, and parsed again
//! with recording only if that fails.

mod data;
pub(crate) mod options;
mod role;
mod schema;
mod session;
mod term;
#[cfg(test)]
mod tests;
mod type_name;

use crate::syntax::error::{ExpectedSyntax, SyntaxError, backslash_hint, join};
use crate::syntax::lexer::{LexToken, Lexer, TokenKind, shorten};
use crate::syntax::literal::{Literal, StringLiteral};
use crate::syntax::name::{TableName, is_reserved};
use crate::syntax::statement::{Bindable, SessionStatement, Statement};
use dunlin_types::ErrorCode;

type ParseResult<T> = Result<T, SyntaxError>;

/// Function that parses one kind of statement, starting at its first keyword.
type ParseStatement = fn(&mut StatementParser<'_>) -> ParseResult<Statement>;

/// The keywords that can start a statement, the most frequent first.
pub(crate) const STATEMENTS: [(&str, ParseStatement); 33] = [
    ("SELECT", |parser| parser.after_keyword()?.select().map(Statement::Select)),
    ("INSERT", |parser| parser.write().map(Statement::Write)),
    ("UPDATE", |parser| parser.write().map(Statement::Write)),
    ("DELETE", |parser| parser.write().map(Statement::Write)),
    ("BEGIN", |parser| parser.after_keyword()?.batch()),
    ("WATCH", |parser| parser.after_keyword()?.select().map(Statement::Watch)),
    ("CREATE", |parser| parser.after_keyword()?.create()),
    ("ALTER", |parser| parser.after_keyword()?.alter()),
    ("DROP", |parser| parser.after_keyword()?.drop()),
    ("TRUNCATE", |parser| parser.after_keyword()?.truncate()),
    ("GRANT", |parser| parser.after_keyword()?.grant(true).map(Statement::Role)),
    ("REVOKE", |parser| parser.after_keyword()?.grant(false).map(Statement::Role)),
    ("LIST", |parser| parser.after_keyword()?.list_roles().map(Statement::Role)),
    ("USE", |parser| Ok(Statement::Use { keyspace: parser.after_keyword()?.keyspace()? })),
    ("CONSISTENCY", |parser| parser.after_keyword()?.session_consistency().map(Statement::Session)),
    ("SERIAL", |parser| parser.after_keyword()?.session_serial_consistency().map(Statement::Session)),
    ("TRACING", |parser| parser.after_keyword()?.tracing().map(Statement::Session)),
    ("PAGING", |parser| parser.after_keyword()?.paging().map(Statement::Session)),
    ("LOGIN", |parser| parser.after_keyword()?.login().map(Statement::Session)),
    ("QUIT", |parser| parser.advance().map(|_| Statement::Session(SessionStatement::Quit))),
    ("EXIT", |parser| parser.advance().map(|_| Statement::Session(SessionStatement::Quit))),
    ("DESCRIBE", |parser| parser.after_keyword()?.describe()),
    ("DESC", |parser| parser.after_keyword()?.describe()),
    ("SHOW", |parser| parser.after_keyword()?.show()),
    ("EXPLAIN", |parser| parser.after_keyword()?.explain()),
    ("HELP", |parser| parser.after_keyword()?.help()),
    ("COPY", |parser| parser.shell_command("COPY")),
    ("SOURCE", |parser| parser.shell_command("SOURCE")),
    ("EXPAND", |parser| parser.shell_command("EXPAND")),
    ("MORE", |parser| parser.shell_command("MORE")),
    ("CAPTURE", |parser| parser.shell_command("CAPTURE")),
    ("ELAPSED", |parser| parser.shell_command("ELAPSED")),
    ("HISTORY", |parser| parser.shell_command("HISTORY")),
];

/// Parses one statement. A trailing `;` is optional.
///
/// # Errors
///
/// Fails if the text is not exactly one valid statement, or if it contains bind markers.
pub fn parse(text: &str) -> Result<Statement, SyntaxError> {
    parse_statement(text, false)
}

/// Parses one statement that may contain bind markers.
///
/// # Errors
///
/// Fails if the text is not exactly one valid statement.
pub fn parse_with_markers(text: &str) -> Result<Statement, SyntaxError> {
    parse_statement(text, true)
}

fn parse_statement(text: &str, allows_markers: bool) -> ParseResult<Statement> {
    let attempt = |recording| -> ParseResult<Statement> {
        let markers = allows_markers.then_some(0);
        let mut parser = StatementParser { recording, markers, ..StatementParser::new(text)? };
        let statement = parser.statement()?;
        parser.statement_end()?;
        Ok(statement)
    };
    // Fast path first; on failure, parse again with recording to build the full error message.
    attempt(false).or_else(|_| attempt(true))
}

/// Parses the `CREATE` statements that were stored with a snapshot or backup.
///
/// # Errors
///
/// Fails unless the text is one or more valid statements, separated by `;`.
pub fn parse_definition(text: &str) -> Result<Vec<Statement>, SyntaxError> {
    let mut parser = StatementParser::new(text)?;
    let mut statements = vec![parser.statement()?];
    while parser.accept_symbol(";")? && parser.current.kind != TokenKind::End {
        statements.push(parser.statement()?);
    }
    parser.statement_end().map(|()| statements)
}

/// Returns the syntax elements that may follow incomplete input; empty if there is a syntax error before the
/// end.
pub(crate) fn expected_at_end(text: &str) -> Vec<ExpectedSyntax> {
    let Ok(mut parser) = StatementParser::new(text) else { return Vec::new() };
    parser.completing = true;
    let finished = parser.statement().and_then(|_| parser.statement_end());
    if parser.current.kind != TokenKind::End {
        return Vec::new();
    }
    if finished.is_ok() {
        parser.record_expected(ExpectedSyntax::End);
    }
    parser.tried
}

pub(crate) struct StatementParser<'a> {
    text: &'a str,
    lexer: Lexer<'a>,
    current: LexToken<'a>,
    /// Syntax alternatives tried at the current token, for the "expected ..." part of an error.
    tried: Vec<ExpectedSyntax>,
    /// Whether the syntax alternatives tried at each token are recorded, for error messages and completion.
    recording: bool,
    /// Whether shell-only commands are parsed too, for tab completion.
    completing: bool,
    /// Number of bind markers so far; `None` if bind markers are not allowed.
    markers: Option<usize>,
}

impl<'a> StatementParser<'a> {
    fn new(text: &'a str) -> ParseResult<StatementParser<'a>> {
        let mut lexer = Lexer::new(text);
        let current = lexer.next_token()?;
        Ok(StatementParser {
            text,
            lexer,
            current,
            tried: Vec::new(),
            recording: true,
            completing: false,
            markers: None,
        })
    }

    fn statement(&mut self) -> ParseResult<Statement> {
        match STATEMENTS.iter().find(|(keyword, _)| self.is_unlisted_keyword(keyword)) {
            Some((_, parse)) => parse(self),
            None => {
                self.reject_cassandra_6("COMMENT", "COMMENT ON statements")?;
                self.reject_cassandra_6("SECURITY", "SECURITY LABEL statements")?;
                self.reject_cassandra_6("LET", "transactions (LET)")?;
                self.reject_cassandra_6("COMMIT", "transactions (COMMIT)")?;
                self.fail_only(ExpectedSyntax::Statement)
            }
        }
    }

    fn statement_end(&mut self) -> ParseResult<()> {
        while self.accept_unlisted_symbol(";")? {}
        if self.current.kind == TokenKind::End { Ok(()) } else { self.fail(ExpectedSyntax::End) }
    }

    fn advance(&mut self) -> ParseResult<LexToken<'a>> {
        self.tried.clear();
        let next = self.lexer.next_token()?;
        Ok(std::mem::replace(&mut self.current, next))
    }

    /// Consumes the current token if `found` is set, and returns `found`.
    fn advance_if(&mut self, found: bool) -> ParseResult<bool> {
        if found {
            self.advance()?;
        }
        Ok(found)
    }

    /// Consumes the keyword that the caller has recognised.
    fn after_keyword(&mut self) -> ParseResult<&mut Self> {
        self.advance()?;
        Ok(self)
    }

    /// Fails with an error that lists `expected` and all other alternatives tried at the current token.
    fn fail<T>(&mut self, expected: ExpectedSyntax) -> ParseResult<T> {
        self.record_expected(expected);
        let found = match self.current.kind {
            TokenKind::End => "the end".into(),
            _ => shorten(&self.text[self.current.start..self.current.end]),
        };
        let hint = for_unexpected_token(self.text, &self.current, &self.tried, self.markers.is_some());
        Err(self.error(format!("expected {}, found {found}{hint}", join(&self.tried))))
    }

    /// Fails with an error that lists only `expected`.
    fn fail_only<T>(&mut self, expected: ExpectedSyntax) -> ParseResult<T> {
        self.tried.clear();
        self.fail(expected)
    }

    /// Creates a syntax error located at the current token.
    fn error(&self, message: impl Into<String>) -> SyntaxError {
        SyntaxError::at(self.text, self.current.start, message)
    }

    /// Creates the error for valid CQL that Dunlin does not support. `features` is a plural noun.
    fn unsupported(&self, features: &str) -> SyntaxError {
        SyntaxError { code: ErrorCode::Invalid, ..self.error(format!("{features} are not supported")) }
    }

    /// Fails if the current token is `keyword`, which introduces unsupported `features`.
    fn reject_keyword(&self, keyword: &str, features: &str) -> ParseResult<()> {
        if self.is_unlisted_keyword(keyword) { Err(self.unsupported(features)) } else { Ok(()) }
    }

    /// Fails if the current token is `keyword`, which introduces `features` that Cassandra 6 added. As in Cassandra
    /// 5.0, they are a syntax error.
    fn reject_cassandra_6(&self, keyword: &str, features: &str) -> ParseResult<()> {
        if self.is_unlisted_keyword(keyword) {
            return Err(self.error(format!("{features} are new in Cassandra 6, and are not supported")));
        }
        Ok(())
    }

    /// Returns the token after the current one. A malformed token counts as the end; it is reported when the
    /// parser reaches it.
    fn peek(&self) -> TokenKind<'a> {
        self.lexer.clone().next_token().map_or(TokenKind::End, |token| token.kind)
    }

    fn record_expected(&mut self, expected: ExpectedSyntax) {
        if self.recording && !self.tried.contains(&expected) {
            self.tried.push(expected);
        }
    }

    fn is_keyword(&mut self, keyword: &'static str) -> bool {
        self.record_expected(ExpectedSyntax::Keyword(keyword));
        self.is_unlisted_keyword(keyword)
    }

    /// Returns whether the current token is `keyword`, without listing it in errors or completions. Used for
    /// rarely needed syntax.
    fn is_unlisted_keyword(&self, keyword: &str) -> bool {
        matches!(self.current.kind, TokenKind::Word(word) if word.eq_ignore_ascii_case(keyword))
    }

    fn accept_unlisted_keyword(&mut self, keyword: &str) -> ParseResult<bool> {
        self.advance_if(self.is_unlisted_keyword(keyword))
    }

    fn accept_keyword(&mut self, keyword: &'static str) -> ParseResult<bool> {
        self.record_expected(ExpectedSyntax::Keyword(keyword));
        self.accept_unlisted_keyword(keyword)
    }

    /// Accepts a sequence such as `ORDER BY`. If its first keyword is present, the others are required.
    fn accept_keywords(&mut self, first: &'static str, others: &[&'static str]) -> ParseResult<bool> {
        let found = self.accept_keyword(first)?;
        if found {
            others.iter().try_for_each(|keyword| self.expect_keyword(keyword))?;
        }
        Ok(found)
    }

    fn expect_keyword(&mut self, keyword: &'static str) -> ParseResult<()> {
        if self.accept_keyword(keyword)? { Ok(()) } else { self.fail(ExpectedSyntax::Keyword(keyword)) }
    }

    /// Accepts `symbol` without listing it in errors or completions.
    fn accept_unlisted_symbol(&mut self, symbol: &'static str) -> ParseResult<bool> {
        self.advance_if(self.current.kind == TokenKind::Symbol(symbol))
    }

    fn accept_symbol(&mut self, symbol: &'static str) -> ParseResult<bool> {
        self.record_expected(ExpectedSyntax::Symbol(symbol));
        self.accept_unlisted_symbol(symbol)
    }

    fn expect_symbol(&mut self, symbol: &'static str) -> ParseResult<()> {
        if self.accept_symbol(symbol)? { Ok(()) } else { self.fail(ExpectedSyntax::Symbol(symbol)) }
    }

    /// Parses a name, converting it to lower case unless it is quoted.
    fn name(&mut self, expected: ExpectedSyntax) -> ParseResult<String> {
        let name = match &self.current.kind {
            TokenKind::Word(word) if word.starts_with('_') => {
                return Err(self.error("a name that starts with _ needs double quotes"));
            }
            TokenKind::Word(word) => {
                let word: &'a str = word;
                let lower = word.to_ascii_lowercase();
                if is_reserved(&lower) {
                    self.record_expected(expected);
                    let message = format!(
                        "expected {}, found reserved keyword {word}: double-quote it to use it as a name",
                        join(&self.tried)
                    );
                    return Err(self.error(message));
                }
                lower
            }
            TokenKind::QuotedName(name) if name.is_empty() => {
                return Err(self.error("a name must not be empty"));
            }
            TokenKind::QuotedName(name) => name.to_string(),
            _ => return self.fail(expected),
        };

        self.advance()?;
        Ok(name)
    }

    fn keyspace(&mut self) -> ParseResult<String> {
        self.name(ExpectedSyntax::Keyspace)
    }

    fn table(&mut self) -> ParseResult<TableName> {
        self.qualified_name(ExpectedSyntax::Table)
    }

    /// Parses `name` or `keyspace.name`.
    fn qualified_name(&mut self, expected: ExpectedSyntax) -> ParseResult<TableName> {
        let first = self.name(expected)?;
        if self.accept_unlisted_symbol(".")? {
            return Ok(TableName { keyspace: Some(first), table: self.name(expected)? });
        }
        Ok(TableName { keyspace: None, table: first })
    }

    fn text(&mut self) -> ParseResult<String> {
        let TokenKind::Text(text) = &mut self.current.kind else { return self.fail(ExpectedSyntax::Text) };
        let text = std::mem::take(text).into_owned();
        self.advance()?;
        Ok(text)
    }

    fn integer(&mut self) -> ParseResult<i128> {
        let TokenKind::Integer(n) = self.current.kind else { return self.fail(ExpectedSyntax::Integer) };
        self.advance()?;
        Ok(n)
    }

    fn literal(&mut self) -> ParseResult<Literal> {
        let literal = match &mut self.current.kind {
            TokenKind::Text(text) => Literal::Text(std::mem::take(text).into_owned()),
            TokenKind::Blob(bytes) => Literal::Blob(std::mem::take(bytes)),
            TokenKind::Integer(n) => Literal::Integer(*n),
            TokenKind::Number(text) => Literal::Number((*text).to_owned()),
            TokenKind::Duration(text) => Literal::Duration((*text).to_owned()),
            TokenKind::MalformedBlob(text) => Literal::MalformedBlob((*text).to_owned()),
            TokenKind::Uuid(id) => Literal::Uuid(*id),
            TokenKind::Word(word) if word.eq_ignore_ascii_case("true") => Literal::Boolean(true),
            TokenKind::Word(word) if word.eq_ignore_ascii_case("false") => Literal::Boolean(false),
            TokenKind::Word(word) if word.eq_ignore_ascii_case("null") => Literal::Null,
            TokenKind::Word(word) if word.eq_ignore_ascii_case("nan") => f64::NAN.into(),
            TokenKind::Word(word) if word.eq_ignore_ascii_case("infinity") => f64::INFINITY.into(),
            TokenKind::Symbol("-") => {
                self.advance()?;
                if self.is_unlisted_keyword("NAN") {
                    f64::NAN.into()
                } else if self.is_keyword("INFINITY") {
                    f64::NEG_INFINITY.into()
                } else {
                    return self.fail(ExpectedSyntax::Keyword("INFINITY"));
                }
            }
            _ => return self.fail(ExpectedSyntax::Constant),
        };

        self.advance()?;
        Ok(literal)
    }

    /// Parses a bind marker, or else a value.
    fn bindable<T>(&mut self, value: impl FnOnce(&mut Self) -> ParseResult<T>) -> ParseResult<Bindable<T>> {
        match self.bind_marker()? {
            Some(marker) => Ok(Bindable::Marker(marker)),
            None => value(self).map(Bindable::Given),
        }
    }

    /// Parses `item (, item)*` and the closing parenthesis. The caller has consumed the opening one.
    fn list<T>(
        &mut self,
        max: usize,
        what: &str,
        item: impl FnMut(&mut Self) -> ParseResult<T>,
    ) -> ParseResult<Vec<T>> {
        let items = self.separated(max, what, item)?;
        self.expect_symbol(")")?;
        Ok(items)
    }

    /// Parses `item (, item)*`.
    fn separated<T>(
        &mut self,
        max: usize,
        what: &str,
        mut item: impl FnMut(&mut Self) -> ParseResult<T>,
    ) -> ParseResult<Vec<T>> {
        let mut items = Vec::new();
        loop {
            if items.len() == max {
                return Err(self.error(format!("more than {max} {what}")));
            }
            items.push(item(self)?);
            if !self.accept_symbol(",")? {
                return Ok(items);
            }
        }
    }

    /// Parses `item (AND item)*`.
    fn conjunction<T>(
        &mut self,
        max: usize,
        what: &str,
        mut item: impl FnMut(&mut Self) -> ParseResult<T>,
    ) -> ParseResult<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.accept_keyword("AND")? {
            if items.len() == max {
                return Err(self.error(format!("more than {max} {what}")));
            }
            items.push(item(self)?);
        }
        Ok(items)
    }
}

/// Returns the suggestion for an unexpected token, or an empty string if there is none.
fn for_unexpected_token(
    text: &str,
    found: &LexToken<'_>,
    tried: &[ExpectedSyntax],
    has_markers: bool,
) -> String {
    let wants = |expected: &[ExpectedSyntax]| tried.iter().any(|one| expected.contains(one));
    let before = text[..found.start].trim_end();
    if before.len() == found.start && before.ends_with("\\'") {
        return backslash_hint(before).to_owned();
    }

    let follows_digit = before.len() == found.start && before.ends_with(|c: char| c.is_ascii_digit());
    if follows_digit
        && matches!(found.kind, TokenKind::Integer(_) | TokenKind::Number(_) | TokenKind::Symbol("." | ":"))
    {
        return "; dates, times and IP addresses need single quotes: '2026-12-24'".to_owned();
    }

    if wants(&[ExpectedSyntax::Constant, ExpectedSyntax::Text, ExpectedSyntax::Uuid]) {
        return match &found.kind {
            TokenKind::QuotedName(name) => {
                format!("; strings use single quotes: {}", StringLiteral(&shorten(name)))
            }
            TokenKind::Word(_) => "; strings use single quotes".to_owned(),
            TokenKind::Symbol("?") if has_markers => "; a bind marker is not supported here".to_owned(),
            TokenKind::Symbol("?") => {
                "; bind markers are not supported in the text protocol: write the value inline".to_owned()
            }
            TokenKind::Symbol("=") if before.ends_with('=') => "; use = instead of ==".to_owned(),
            _ => String::new(),
        };
    }

    if wants(&[
        ExpectedSyntax::Keyspace,
        ExpectedSyntax::Table,
        ExpectedSyntax::Index,
        ExpectedSyntax::Column,
        ExpectedSyntax::Option,
    ]) {
        return match found.kind {
            TokenKind::Text(_) => "; names are unquoted or use double quotes".to_owned(),
            _ => String::new(),
        };
    }

    match found.kind {
        TokenKind::Word(word)
            if wants(&[ExpectedSyntax::Keyword("UNLOGGED")]) && word.eq_ignore_ascii_case("LOGGED") =>
        {
            "; use BEGIN BATCH: batches are logged by default".to_owned()
        }
        _ => String::new(),
    }
}
