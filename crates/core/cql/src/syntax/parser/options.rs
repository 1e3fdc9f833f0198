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

/// Function that parses what follows the first keyword of a `USING` option, and stores the value. Returns whether
/// that repeats an option which may be given only once.
type ParseOption = fn(&mut StatementParser<'_>, &mut UsingOptions) -> ParseResult<bool>;

/// The first keywords of the options of `USING`.
pub(crate) const USING_OPTIONS: [(&str, ParseOption); 13] = [
    ("CONSISTENCY", |parser, using| Ok(using.consistency.replace(parser.consistency()?).is_some())),
    ("SERIAL", |parser, using| {
        parser.expect_keyword("CONSISTENCY")?;
        Ok(using.serial.replace(parser.serial_consistency()?).is_some())
    }),
    ("STRICT", |_, using| Ok(std::mem::replace(&mut using.is_strict, true))),
    ("TTL", |parser, using| parser.replace_integer(&mut using.ttl_s)),
    ("CONTEXT", |parser, using| parser.set_once(&mut using.context, StatementParser::context)),
    ("AFTER", |parser, using| parser.set_once(&mut using.after, StatementParser::context)),
    ("TIMESTAMP", |parser, using| parser.replace_integer(&mut using.timestamp_us)),
    ("TIMEOUT", |parser, using| Ok(using.timeout.replace(parser.duration()?).is_some())),
    ("DURABILITY", |parser, using| Ok(using.durability.replace(parser.durability()?).is_some())),
    ("REQUEST", |parser, using| parser.set_once(&mut using.request, StatementParser::uuid)),
    ("PAGE", |parser, using| parser.set_once(&mut using.page, StatementParser::text)),
    ("SINCE", |parser, using| parser.set_once(&mut using.since, StatementParser::since)),
    ("WAIT", |parser, using| parser.set_once(&mut using.wait, StatementParser::duration)),
];

impl StatementParser<'_> {
    /// Parses `WITH` and its options.
    pub(super) fn with_options(&mut self) -> ParseResult<Vec<WithOption>> {
        self.expect_keyword("WITH")?;
        self.conjunction(OPTIONS_MAX, "options", Self::with_option)
    }

    /// Parses `name = value`.
    pub(super) fn with_option(&mut self) -> ParseResult<WithOption> {
        self.reject_cassandra_6("GENERATED", "GENERATED passwords")?;
        for option in ["auto_repair", "fast_path", "transactional_migration_from", "transactional_mode"] {
            self.reject_cassandra_6(option, "the options auto_repair, fast_path and transactional_*")?;
        }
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

    /// Parses a context token. `NULL`, which drivers put in the text for a missing value, is the empty context.
    fn context(&mut self) -> ParseResult<String> {
        if self.accept_unlisted_keyword("NULL")? { Ok(String::new()) } else { self.text() }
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
        let Some((name, parse)) = USING_OPTIONS.iter().find(|(name, _)| self.is_unlisted_keyword(name))
        else {
            return self.fail_only(ExpectedSyntax::UsingOption);
        };
        let start = self.advance()?.start;
        if parse(self, using)? {
            return Err(SyntaxError::at(self.text, start, format!("{name} is specified more than once")));
        }
        Ok(())
    }

    /// Parses a value or bind marker into `option`, and returns whether it was set before.
    fn set_once<T>(
        &mut self,
        option: &mut Option<Bindable<T>>,
        value: fn(&mut Self) -> ParseResult<T>,
    ) -> ParseResult<bool> {
        Ok(option.replace(self.bindable(value)?).is_some())
    }

    /// Parses a `TTL` or `TIMESTAMP`, of which the last counts, as in Cassandra. Returns whether it replaces a bind
    /// marker, which would then have no type.
    fn replace_integer(&mut self, option: &mut Option<Bindable<i128>>) -> ParseResult<bool> {
        Ok(matches!(option.replace(self.bindable(Self::integer)?), Some(Bindable::Marker(_))))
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
