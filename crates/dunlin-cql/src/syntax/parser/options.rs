//! Parsing of `WITH name = value AND ...` and `USING name value AND ...` clauses.

use super::{KEYWORD_BYTES_MAX, ParseResult, StatementParser, upper};
use crate::limits;
use crate::syntax::error::ExpectedSyntax;
use crate::syntax::lexer::TokenKind;
use crate::syntax::statement::{Bindable, OptionValue, Since, UsingOptions, WithOption};
use crate::value::duration::CqlDuration;
use dunlin_types::{Consistency, Durability, SerialConsistency};
use std::time::Duration;
use uuid::Uuid;

impl StatementParser<'_> {
    /// Parses the options after an already consumed `WITH`.
    pub(super) fn with_options(&mut self) -> ParseResult<Vec<WithOption>> {
        let mut options = Vec::new();
        loop {
            if options.len() == limits::OPTIONS_MAX {
                return Err(self.error(format!("more than {} options", limits::OPTIONS_MAX)));
            }
            let name = self.name(ExpectedSyntax::Option)?;
            self.expect_symbol("=")?;
            let value = self.option_value()?;
            options.push(WithOption { name, value });
            if !self.accept_keyword("AND")? {
                return Ok(options);
            }
        }
    }

    pub(super) fn option_value(&mut self) -> ParseResult<OptionValue> {
        if !self.accept_symbol("{")? {
            return self.literal().map(OptionValue::Literal);
        }
        let mut entries = Vec::new();
        if self.accept_symbol("}")? {
            return Ok(OptionValue::Map(entries));
        }
        loop {
            if entries.len() == limits::OPTIONS_MAX {
                return Err(self.error(format!("more than {} entries", limits::OPTIONS_MAX)));
            }
            let key = self.literal()?;
            self.expect_symbol(":")?;
            entries.push((key, self.literal()?));
            if !self.accept_symbol(",")? {
                self.expect_symbol("}")?;
                return Ok(OptionValue::Map(entries));
            }
        }
    }

    /// Parses an optional `USING` clause.
    pub(super) fn using(&mut self) -> ParseResult<UsingOptions> {
        let mut using = UsingOptions::default();
        if !self.accept_keyword("USING")? {
            return Ok(using);
        }
        loop {
            self.using_option(&mut using)?;
            if !self.accept_keyword("AND")? {
                return Ok(using);
            }
        }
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
            return Err(crate::SyntaxError::at(
                self.text,
                start,
                format!("{name} is specified more than once"),
            ));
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
        match id {
            Some(id) => {
                self.advance()?;
                Ok(id)
            }
            None => self.fail(ExpectedSyntax::Uuid),
        }
    }

    /// Parses an optional `IF NOT EXISTS` and returns whether it was present.
    pub(super) fn if_not_exists(&mut self) -> ParseResult<bool> {
        let found = self.accept_keyword("IF")?;
        if found {
            self.expect_keyword("NOT")?;
            self.expect_keyword("EXISTS")?;
        }
        Ok(found)
    }

    /// Parses an optional `IF EXISTS` and returns whether it was present.
    pub(super) fn if_exists(&mut self) -> ParseResult<bool> {
        let found = self.accept_keyword("IF")?;
        if found {
            self.expect_keyword("EXISTS")?;
        }
        Ok(found)
    }
}
