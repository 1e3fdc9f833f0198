//! Parsing of `WITH name = value AND ...` and `USING name value AND ...` clauses.

use super::{ParseResult, StatementParser};
use crate::limits::OPTIONS_MAX;
use crate::syntax::error::{ExpectedSyntax, SyntaxError};
use crate::syntax::lexer::TokenKind;
use crate::syntax::statement::{Bindable, OptionValue, Since, UsingOptions, WithOption};
use crate::value::duration::CqlDuration;
use dunlin_types::{Consistency, Durability, SerialConsistency};
use std::time::Duration;
use uuid::Uuid;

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

impl StatementParser<'_> {
    /// Parses the options after an already consumed `WITH`.
    pub(super) fn with_options(&mut self) -> ParseResult<Vec<WithOption>> {
        self.conjunction(OPTIONS_MAX, "options", Self::with_option)
    }

    /// Parses `name = value`.
    pub(super) fn with_option(&mut self) -> ParseResult<WithOption> {
        let name = self.name(ExpectedSyntax::Option)?;
        self.expect_symbol("=")?;
        Ok(WithOption { name, value: self.option_value()? })
    }

    fn option_value(&mut self) -> ParseResult<OptionValue> {
        if !self.accept_symbol("{")? {
            return self.literal().map(OptionValue::Literal);
        }
        if self.accept_symbol("}")? {
            return Ok(OptionValue::Map(Vec::new()));
        }
        let entries = self.separated(OPTIONS_MAX, "entries", |parser| {
            let key = parser.literal()?;
            parser.expect_symbol(":")?;
            Ok((key, parser.literal()?))
        })?;
        self.expect_symbol("}")?;
        Ok(OptionValue::Map(entries))
    }

    /// Parses an optional `USING` clause.
    pub(super) fn using(&mut self) -> ParseResult<UsingOptions> {
        let mut using = UsingOptions::default();
        let mut keyword = "USING";
        while self.accept_keyword(keyword)? {
            self.using_option(&mut using)?;
            keyword = "AND";
        }
        Ok(using)
    }

    fn using_option(&mut self, using: &mut UsingOptions) -> ParseResult<()> {
        let TokenKind::Word(word) = self.current.kind else {
            return self.fail_only(ExpectedSyntax::UsingOption);
        };
        let mut buffer = [0; KEYWORD_BYTES_MAX];
        let start = self.current.start;
        let name = upper(word, &mut buffer);
        // As in Cassandra, the last `TTL` or `TIMESTAMP` counts. A replaced bind marker would have no type.
        let is_marker = |replaced| matches!(replaced, Bindable::Marker(_));
        let twice = match name {
            "CONSISTENCY" => using.consistency.replace(self.after_keyword()?.consistency()?).is_some(),
            "SERIAL" => {
                self.advance()?;
                self.expect_keyword("CONSISTENCY")?;
                using.serial.replace(self.serial_consistency()?).is_some()
            }
            "TTL" => {
                using.ttl_s.replace(self.after_keyword()?.bindable(Self::integer)?).is_some_and(is_marker)
            }
            "CONTEXT" => using.context.replace(self.after_keyword()?.bindable(Self::text)?).is_some(),
            "AFTER" => using.after.replace(self.after_keyword()?.bindable(Self::text)?).is_some(),
            "TIMESTAMP" => using
                .timestamp_us
                .replace(self.after_keyword()?.bindable(Self::integer)?)
                .is_some_and(is_marker),
            "TIMEOUT" => using.timeout.replace(self.after_keyword()?.duration()?).is_some(),
            "DURABILITY" => using.durability.replace(self.after_keyword()?.durability()?).is_some(),
            "REQUEST" => using.request.replace(self.after_keyword()?.bindable(Self::uuid)?).is_some(),
            "PAGE" => using.page.replace(self.after_keyword()?.bindable(Self::text)?).is_some(),
            "SINCE" => using.since.replace(self.after_keyword()?.bindable(Self::since)?).is_some(),
            "WAIT" => using.wait.replace(self.after_keyword()?.bindable(Self::duration)?).is_some(),
            _ => return self.fail_only(ExpectedSyntax::UsingOption),
        };
        if twice {
            return Err(SyntaxError::at(self.text, start, format!("{name} is specified more than once")));
        }
        Ok(())
    }

    fn since(&mut self) -> ParseResult<Since> {
        if self.accept_keyword("NOW")? { Ok(Since::Now) } else { self.text().map(Since::Token) }
    }

    pub(super) fn consistency(&mut self) -> ParseResult<Consistency> {
        if let TokenKind::Word(word) = self.current.kind
            && let Ok(level) = word.parse()
        {
            self.advance()?;
            return Ok(level);
        }
        self.fail(ExpectedSyntax::Consistency)
    }

    pub(super) fn serial_consistency(&mut self) -> ParseResult<SerialConsistency> {
        if self.accept_keyword("SERIAL")? {
            return Ok(SerialConsistency::Serial);
        }
        self.expect_keyword("LOCAL_SERIAL")?;
        Ok(SerialConsistency::LocalSerial)
    }

    fn duration(&mut self) -> ParseResult<Duration> {
        let TokenKind::Duration(text) = self.current.kind else {
            return self.fail(ExpectedSyntax::Duration);
        };
        let duration = CqlDuration::parse(text)
            .and_then(CqlDuration::to_std)
            .ok_or_else(|| self.error("the duration is out of range"))?;
        self.advance()?;
        Ok(duration)
    }

    fn durability(&mut self) -> ParseResult<Durability> {
        if self.accept_keyword("SYNCED")? {
            return Ok(Durability::Synced);
        }
        self.expect_keyword("BUFFERED")?;
        Ok(Durability::Buffered)
    }

    pub(super) fn uuid(&mut self) -> ParseResult<Uuid> {
        let id = match &self.current.kind {
            TokenKind::Uuid(id) => Some(*id),
            // Accept only the canonical form, as for unquoted UUIDs.
            TokenKind::Text(text) if text.len() == 36 => Uuid::parse_str(text).ok(),
            _ => None,
        };
        let Some(id) = id else { return self.fail(ExpectedSyntax::Uuid) };
        self.advance()?;
        Ok(id)
    }

    /// Parses an optional `IF NOT EXISTS` and returns whether it was present.
    pub(super) fn if_not_exists(&mut self) -> ParseResult<bool> {
        self.accept_keywords("IF", &["NOT", "EXISTS"])
    }

    /// Parses an optional `IF EXISTS` and returns whether it was present.
    pub(super) fn if_exists(&mut self) -> ParseResult<bool> {
        self.accept_keywords("IF", &["EXISTS"])
    }
}
