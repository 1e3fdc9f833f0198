//! Recursive descent parser, with one file per statement family.
//!
//! The parser records every alternative that it tries at the current token. If none matches, that list
//! becomes the "expected ..." part of the error; at the end of incomplete input it gives the completion
//! candidates. Most statements are valid, so a statement is first parsed without recording, and parsed again
//! with recording only if that fails.

mod bound;
mod data;
mod hints;
mod options;
mod role;
mod schema;
mod select;
mod session;
mod shell;
mod term;
#[cfg(test)]
mod tests;

use crate::binds::{Binding, BoundValues, Marker};
use crate::function::Function;
use crate::lexer::{LexToken, Lexer, TokenKind, shorten};
use crate::limits::CALL_NESTING_MAX;
use crate::literal::{FunctionCall, Literal};
use crate::name::{TableName, is_reserved};
use crate::statement::Statement;
use crate::syntax::{ExpectedSyntax, SyntaxError, join};

type ParseResult<T> = Result<T, SyntaxError>;

/// Parses one statement. A trailing `;` is optional.
///
/// # Errors
///
/// Fails if the text is not exactly one valid statement, or if it contains bind markers.
pub fn parse(text: &str) -> Result<Statement, SyntaxError> {
    parse_statement(text, || None).map(|(statement, _)| statement)
}

/// Parses one statement, substituting `values` for its bind markers.
///
/// # Errors
///
/// Fails if the text is not exactly one valid statement, or if the values do not match the markers.
pub fn parse_with(text: &str, values: &BoundValues) -> Result<Statement, SyntaxError> {
    parse_statement(text, || Some(Binding::Substitute(values, 0))).map(|(statement, _)| statement)
}

/// Parses one statement without bound values, and returns it with its bind markers.
///
/// # Errors
///
/// Fails if the text is not exactly one valid statement.
pub fn parse_markers(text: &str) -> Result<(Statement, Vec<Marker>), SyntaxError> {
    let (statement, binding) = parse_statement(text, || Some(Binding::Collect(Vec::new())))?;
    match binding {
        Some(Binding::Collect(markers)) => Ok((statement, markers)),
        _ => Ok((statement, Vec::new())),
    }
}

type BindingParseResult<'a> = Result<(Statement, Option<Binding<'a>>), SyntaxError>;

fn parse_statement<'a>(text: &'a str, binding: impl Fn() -> Option<Binding<'a>>) -> BindingParseResult<'a> {
    let attempt = |recording| -> BindingParseResult<'a> {
        let mut parser = StatementParser { recording, binding: binding(), ..StatementParser::new(text)? };
        let statement = parser.statement()?;
        parser.statement_end()?;
        match parser.binding.as_ref().and_then(Binding::unused_values_error) {
            Some(message) => Err(parser.error(message)),
            None => Ok((statement, parser.binding)),
        }
    };
    // Fast path first; on failure, parse again with recording to build the full error message.
    attempt(false).or_else(|_| attempt(true))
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

/// Upper limit for the length of a keyword, in bytes.
const KEYWORD_BYTES_MAX: usize = 16;

/// Copies a keyword candidate into `buffer` in upper case. Returns an empty string if it is too long to be a
/// keyword.
fn upper<'a>(word: &str, buffer: &'a mut [u8; KEYWORD_BYTES_MAX]) -> &'a str {
    let Some(upper) = buffer.get_mut(..word.len()) else { return "" };
    upper.copy_from_slice(word.as_bytes());
    upper.make_ascii_uppercase();
    str::from_utf8(upper).unwrap_or_default()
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
    /// Bind marker mode; `None` if bind markers are not allowed.
    binding: Option<Binding<'a>>,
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
            binding: None,
            markers: None,
        })
    }

    fn statement(&mut self) -> ParseResult<Statement> {
        let TokenKind::Word(word) = self.current.kind else {
            return self.fail_only(ExpectedSyntax::Statement);
        };
        match upper(word, &mut [0; KEYWORD_BYTES_MAX]) {
            "SELECT" => {
                self.advance()?;
                self.select().map(Statement::Select)
            }
            "INSERT" | "UPDATE" | "DELETE" => self.write().map(Statement::Write),
            "BEGIN" => self.batch(),
            "CREATE" => self.create(),
            "ALTER" => self.alter(),
            "DROP" => self.drop(),
            "TRUNCATE" => self.truncate(),
            "GRANT" => self.grant(true),
            "REVOKE" => self.grant(false),
            "LIST" => self.list_roles(),
            "USE" | "CONSISTENCY" | "TRACING" | "PAGING" | "LOGIN" | "DESCRIBE" | "DESC" | "SHOW"
            | "EXPLAIN" | "HELP" | "QUIT" | "EXIT" => self.session_statement(),
            "COPY" | "SOURCE" | "EXPAND" | "MORE" => self.shell_command(),
            _ => self.fail_only(ExpectedSyntax::Statement),
        }
    }

    fn statement_end(&mut self) -> ParseResult<()> {
        if self.current.kind == TokenKind::Symbol(";") {
            self.advance()?;
        }
        if self.current.kind == TokenKind::End { Ok(()) } else { self.fail(ExpectedSyntax::End) }
    }

    fn advance(&mut self) -> ParseResult<LexToken<'a>> {
        self.tried.clear();
        let next = self.lexer.next_token()?;
        Ok(std::mem::replace(&mut self.current, next))
    }

    /// Fails with an error that lists `expected` and all other alternatives tried at the current token.
    fn fail<T>(&mut self, expected: ExpectedSyntax) -> ParseResult<T> {
        self.record_expected(expected);
        let found = match self.current.kind {
            TokenKind::End => "the end".into(),
            _ => shorten(&self.text[self.current.start..self.current.end]),
        };
        let hint = hints::for_unexpected_token(self.text, &self.current, &self.tried, self.binding.is_some());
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

    fn record_expected(&mut self, expected: ExpectedSyntax) {
        if self.recording && !self.tried.contains(&expected) {
            self.tried.push(expected);
        }
    }

    fn is_keyword(&mut self, keyword: &'static str) -> bool {
        self.record_expected(ExpectedSyntax::Keyword(keyword));
        matches!(self.current.kind, TokenKind::Word(word) if word.eq_ignore_ascii_case(keyword))
    }

    /// Returns whether the current token is `keyword`, without listing it in errors or completions. Used for
    /// rarely needed syntax.
    fn is_unlisted_keyword(&self, keyword: &str) -> bool {
        matches!(self.current.kind, TokenKind::Word(word) if word.eq_ignore_ascii_case(keyword))
    }

    fn accept_keyword(&mut self, keyword: &'static str) -> ParseResult<bool> {
        let found = self.is_keyword(keyword);
        if found {
            self.advance()?;
        }
        Ok(found)
    }

    fn expect_keyword(&mut self, keyword: &'static str) -> ParseResult<()> {
        if self.accept_keyword(keyword)? { Ok(()) } else { self.fail(ExpectedSyntax::Keyword(keyword)) }
    }

    fn accept_symbol(&mut self, symbol: &'static str) -> ParseResult<bool> {
        self.record_expected(ExpectedSyntax::Symbol(symbol));
        let found = self.current.kind == TokenKind::Symbol(symbol);
        if found {
            self.advance()?;
        }
        Ok(found)
    }

    fn expect_symbol(&mut self, symbol: &'static str) -> ParseResult<()> {
        if self.accept_symbol(symbol)? { Ok(()) } else { self.fail(ExpectedSyntax::Symbol(symbol)) }
    }

    /// Parses a name, converting it to lower case unless it is quoted.
    fn name(&mut self, expected: ExpectedSyntax) -> ParseResult<String> {
        let name = match &self.current.kind {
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

    fn table(&mut self) -> ParseResult<TableName> {
        let first = self.name(ExpectedSyntax::Table)?;
        if self.current.kind == TokenKind::Symbol(".") {
            self.advance()?;
            return Ok(TableName { keyspace: Some(first), table: self.name(ExpectedSyntax::Table)? });
        }
        Ok(TableName { keyspace: None, table: first })
    }

    fn text(&mut self) -> ParseResult<String> {
        match self.current.kind {
            TokenKind::Text(_) => match self.advance()?.kind {
                TokenKind::Text(text) => Ok(text.into_owned()),
                _ => self.fail(ExpectedSyntax::Text),
            },
            _ => self.fail(ExpectedSyntax::Text),
        }
    }

    fn integer(&mut self) -> ParseResult<i128> {
        match self.current.kind {
            TokenKind::Integer(n) => {
                self.advance()?;
                Ok(n)
            }
            _ => self.fail(ExpectedSyntax::Integer),
        }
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

    /// Parses the argument of a function.
    fn argument(&mut self, depth: usize) -> ParseResult<Literal> {
        if self.binding.is_some() && matches!(self.current.kind, TokenKind::Symbol("?" | ":")) {
            return Err(
                self.error("bind markers inside functions are not supported: bind the result instead")
            );
        }
        self.literal_or_call(depth)
    }

    /// Parses a literal or a function call.
    fn literal_or_call(&mut self, depth: usize) -> ParseResult<Literal> {
        let TokenKind::Word(name) = self.current.kind else { return self.literal() };
        // One token of lookahead: a name starts a function call only if `(` follows.
        let next = self.lexer.clone().next_token();
        if next.is_ok_and(|token| token.kind != TokenKind::Symbol("(")) {
            return self.literal();
        }
        if depth > CALL_NESTING_MAX {
            return Err(self.error("function calls are nested too deeply"));
        }
        let Some(function) = Function::from_name(name) else {
            let message = format!(
                "unknown function {}: expected uuid, now, currentTimestamp, currentDate, currentTime, \
                 toTimestamp, toDate, toUnixTimestamp or a blob conversion such as textAsBlob or blobAsText",
                shorten(name)
            );
            return Err(self.error(message));
        };
        self.advance()?;
        self.expect_symbol("(")?;
        let argument = if function.takes_argument() { Some(self.argument(depth + 1)?) } else { None };
        self.expect_symbol(")")?;
        Ok(Literal::Call(Box::new(FunctionCall { function, argument })))
    }

    /// Parses `item (, item)*` and the closing parenthesis. The caller has consumed the opening one.
    fn list<T>(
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
                self.expect_symbol(")")?;
                return Ok(items);
            }
        }
    }
}
