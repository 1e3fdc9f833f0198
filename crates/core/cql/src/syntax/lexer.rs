//! CQL lexer: yields one token at a time and borrows from the input where possible.

use crate::syntax::error::SyntaxError;
use crate::value::duration;
use data_encoding::HEXLOWER_PERMISSIVE;
use memchr::memchr;
use std::borrow::Cow;
use uuid::Uuid;

/// Kind and content of a lexer token.
#[derive(Debug, Clone, PartialEq)]
pub enum TokenKind<'a> {
    /// Unquoted keyword or name.
    Word(&'a str),
    /// A `"quoted"` name.
    QuotedName(Cow<'a, str>),
    /// String literal, with the quotes removed.
    Text(Cow<'a, str>),
    /// Blob literal: `0x...`.
    Blob(Vec<u8>),
    /// An integer.
    Integer(i128),
    /// Number with a fraction or an exponent, or an integer of more than 128 bits, kept as written.
    Number(&'a str),
    /// Duration such as `500ms`, `1h30m` or `P1D`, kept as written.
    Duration(&'a str),
    /// Blob literal with an odd number of digits, kept as written.
    MalformedBlob(&'a str),
    /// A uuid.
    Uuid(Uuid),
    /// Punctuation.
    Symbol(&'a str),
    /// End of input.
    End,
}

/// Lexer token with its byte range in the input.
#[derive(Debug, Clone, PartialEq)]
pub struct LexToken<'a> {
    /// Kind and content of the token.
    pub kind: TokenKind<'a>,
    /// Offset of the token's first byte.
    pub start: usize,
    /// Offset just past the token's last byte.
    pub end: usize,
}

/// Returns the punctuation symbol at the start of `text`, if any.
fn symbol_at(text: &str) -> Option<&str> {
    match text.as_bytes() {
        // Two-character symbols come first, because their first character is a symbol too.
        [b'<' | b'>' | b'!' | b'+' | b'-', b'=', ..] | [b'.', b'.', ..] => Some(&text[..2]),
        [first, ..] if b",()=;.*?:<>[]{}+-/%!".contains(first) => Some(&text[..1]),
        _ => None,
    }
}

/// Returns the tokens of a text, up to its end or the first that is invalid.
pub fn tokens(text: &str) -> impl Iterator<Item = TokenKind<'_>> {
    let mut lexer = Lexer::new(text);
    std::iter::from_fn(move || Some(lexer.next_token().ok()?.kind).filter(|kind| *kind != TokenKind::End))
}

/// Returns an upper bound for the number of terms in a statement, without building them. It stops at `max`.
pub fn count_terms(text: &str, max: usize) -> usize {
    tokens(text)
        .filter(|kind| !matches!(kind, TokenKind::Symbol("," | ":" | ")" | "]" | "}")))
        .take(max)
        .count()
}

/// Lexer that splits statement text into tokens.
#[derive(Debug, Clone)]
pub struct Lexer<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Lexer<'a> {
    /// Creates a lexer positioned at the start of `text`.
    pub fn new(text: &'a str) -> Lexer<'a> {
        Lexer { text, at: 0 }
    }

    /// Returns the next token, or [`TokenKind::End`] on every call once the input is exhausted.
    ///
    /// # Errors
    ///
    /// Fails on an unexpected character, an unterminated string, name or comment, or a malformed number, blob
    /// or duration.
    pub fn next_token(&mut self) -> Result<LexToken<'a>, SyntaxError> {
        self.skip_whitespace_and_comments()?;
        let start = self.at;
        let rest = &self.text[start..];
        let Some(first) = rest.as_bytes().first().copied() else {
            return Ok(LexToken { kind: TokenKind::End, start, end: start });
        };

        let iso_duration = match rest.as_bytes() {
            [b'P', ..] | [b'-', b'P', ..] => duration::literal_length(rest).unwrap_or(0),
            _ => 0,
        };

        let (kind, length) = match first {
            b'\'' => self.quoted(b'\'', "string", TokenKind::Text)?,
            b'"' => self.quoted(b'"', "name", TokenKind::QuotedName)?,
            b'$' => self.raw_string()?,
            _ if iso_duration > 0 => (TokenKind::Duration(&rest[..iso_duration]), iso_duration),
            // Try a UUID first, because it starts like a number or a name.
            _ => match uuid_at(rest) {
                Some(id) => (TokenKind::Uuid(id), 36),
                None if first.is_ascii_digit() => self.number(rest)?,
                None if first == b'-' && rest.as_bytes().get(1).is_some_and(u8::is_ascii_digit) => {
                    self.number(rest)?
                }
                None if first.is_ascii_alphabetic() || first == b'_' => {
                    let length = identifier_length(rest);
                    (TokenKind::Word(&rest[..length]), length)
                }
                None => match symbol_at(rest) {
                    Some(symbol) => (TokenKind::Symbol(symbol), symbol.len()),
                    None => {
                        let character = rest.chars().next().unwrap_or_default();
                        let hint = character_hint(character);
                        let message = format!("unexpected character {character:?}{hint}");
                        return Err(self.error(message));
                    }
                },
            },
        };

        self.at += length;
        Ok(LexToken { kind, start, end: self.at })
    }

    /// Continues at a byte offset, which must be a character boundary.
    #[inline]
    pub fn seek(&mut self, offset: usize) {
        self.at = offset;
    }

    /// Returns the current byte offset in the input.
    #[cfg(test)]
    pub fn offset(&self) -> usize {
        self.at
    }

    /// Skips the character that caused the last error.
    #[cfg(test)]
    pub fn skip_character(&mut self) {
        self.at += self.text[self.at..].chars().next().map_or(0, char::len_utf8);
    }

    fn error(&self, message: impl Into<String>) -> SyntaxError {
        SyntaxError::at(self.text, self.at, message)
    }

    /// Returns the text from the next token on; `None` if a comment before it is not terminated.
    #[inline]
    pub fn rest(&mut self) -> Option<&'a str> {
        self.skip_whitespace_and_comments().ok()?;
        Some(&self.text[self.at..])
    }

    fn skip_whitespace_and_comments(&mut self) -> Result<(), SyntaxError> {
        loop {
            let rest = &self.text[self.at..];
            let blanks = crate::syntax::splitter::leading_whitespace(rest.as_bytes());
            let trimmed = &rest[blanks..];
            self.at += blanks;
            if trimmed.starts_with("--") || trimmed.starts_with("//") {
                self.at += trimmed.find('\n').unwrap_or(trimmed.len());
            } else if let Some(comment) = trimmed.strip_prefix("/*") {
                let length = comment
                    .find("*/")
                    .ok_or_else(|| self.error("expected */ to end the comment that starts here"))?;
                self.at += length + 4;
            } else {
                return Ok(());
            }
        }
    }

    /// Lexes a quoted string or name, in which a quote is escaped by doubling it. Returns the token kind and
    /// its length including the quotes.
    fn quoted(
        &self,
        quote: u8,
        what: &str,
        kind: fn(Cow<'a, str>) -> TokenKind<'a>,
    ) -> Result<(TokenKind<'a>, usize), SyntaxError> {
        let inner = &self.text[self.at + 1..];
        let mut doubled = false;
        let mut end = 0;
        loop {
            let Some(found) = memchr(quote, &inner.as_bytes()[end..]) else {
                let quote = char::from(quote);
                return Err(self.error(format!("expected {quote} to end the {what} that starts here")));
            };
            end += found;
            if inner.as_bytes().get(end + 1) != Some(&quote) {
                break;
            }
            doubled = true;
            end += 2;
        }

        let content = &inner[..end];
        let content = if doubled {
            let quote = char::from(quote).to_string();
            Cow::Owned(content.replace(&quote.repeat(2), &quote))
        } else {
            Cow::Borrowed(content)
        };
        Ok((kind(content), end + 2))
    }

    fn raw_string(&self) -> Result<(TokenKind<'a>, usize), SyntaxError> {
        let Some(inner) = self.text[self.at..].strip_prefix("$$") else {
            return Err(self.error("expected $$ to start a string, found a single $"));
        };
        let end =
            inner.find("$$").ok_or_else(|| self.error("expected $$ to end the string that starts here"))?;
        Ok((TokenKind::Text(Cow::Borrowed(&inner[..end])), end + 4))
    }

    fn number(&self, rest: &'a str) -> Result<(TokenKind<'a>, usize), SyntaxError> {
        let bytes = rest.as_bytes();
        let digits = |from: usize| bytes[from..].iter().take_while(|b| b.is_ascii_digit()).count();

        if rest.starts_with("0x") || rest.starts_with("0X") {
            let length = identifier_length(rest);
            if length % 2 == 1 && bytes[2..length].iter().all(u8::is_ascii_hexdigit) {
                return Ok((TokenKind::MalformedBlob(&rest[..length]), length));
            }
            let blob = HEXLOWER_PERMISSIVE
                .decode(&bytes[2..length])
                .map_err(|_| self.error("invalid blob: expected two hex digits per byte after 0x"))?;
            return Ok((TokenKind::Blob(blob), length));
        }

        let sign = usize::from(bytes[0] == b'-');
        let mut end = sign + digits(sign);
        // Exactly two dots are the operator of a slice: `1..2`.
        if matches!(bytes[end..].iter().take(3).take_while(|b| **b == b'.').count(), 1 | 3) {
            end += 1 + digits(end + 1);
        }
        if matches!(bytes.get(end), Some(b'e' | b'E')) {
            let signed = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
            // An `e` without digits is not an exponent; it is left for the check of the unit below.
            let exponent = if bytes.len() > end + 1 + signed { digits(end + 1 + signed) } else { 0 };
            if exponent > 0 {
                end += 1 + signed + exponent;
            }
        }

        let unit = &rest[end..end + identifier_length(&rest[end..])];
        if unit.is_empty() && !rest[end..].starts_with('µ') {
            let text = &rest[..end];
            // Other numbers stay text until the column type is known, so that `decimal` and `varint` lose no
            // digits.
            return Ok((text.parse().map_or(TokenKind::Number(text), TokenKind::Integer), end));
        }

        let length = duration::literal_length(rest).ok_or_else(|| {
            let found = shorten(&rest[..end + unit.len()]);
            self.error(format!("expected a number or a duration such as 1h30m, found {found}"))
        })?;
        Ok((TokenKind::Duration(&rest[..length]), length))
    }
}

/// Returns the start of the token that the splitter has noted at `offset`. That is earlier if the byte is the first
/// hyphen of a UUID, which does not begin before `earliest`.
#[inline]
pub fn token_start(text: &str, offset: usize, earliest: usize) -> usize {
    let starts_uuid = |start: &usize| {
        text.as_bytes()[offset] == b'-'
            && text.get(*start..).and_then(uuid_at).is_some()
            && !text[earliest..*start].ends_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
    };
    offset.checked_sub(8).filter(|start| *start >= earliest).filter(starts_uuid).unwrap_or(offset)
}

/// Returns the canonical-form UUID at the start of `text`, unless an identifier character follows it.
fn uuid_at(text: &str) -> Option<Uuid> {
    let bytes = text.as_bytes();
    let shape = bytes.len() >= 36
        && bytes[8] == b'-'
        && bytes[13] == b'-'
        && bytes[18] == b'-'
        && bytes[23] == b'-'
        && !bytes.get(36).is_some_and(|b| b.is_ascii_alphanumeric() || *b == b'_');
    if shape { Uuid::try_parse_ascii(&bytes[..36]).ok() } else { None }
}

/// Returns an error message suffix that explains a commonly mistyped or pasted character.
fn character_hint(character: char) -> &'static str {
    match character {
        '`' | '\u{b4}' | '\u{2018}'..='\u{201f}' | '\u{2032}' | '\u{2033}' | '\u{ab}' | '\u{bb}' => {
            "; strings use straight single quotes: 'abc'"
        }
        '\\' => "; backslash is not an escape character: double a quote inside a string, as in 'it''s'",
        '\0' => "; the input may be UTF-16, but must be UTF-8",
        '#' => "; comments start with -- or //",
        '\u{2010}'..='\u{2015}' | '\u{2212}' => "; use the ASCII minus sign -",
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' => "; remove this invisible character",
        c if c.is_whitespace() => "; replace this non-ASCII whitespace with a normal space",
        _ => "",
    }
}

fn identifier_length(text: &str) -> usize {
    text.bytes().take_while(|b| b.is_ascii_alphanumeric() || *b == b'_').count()
}

/// Truncates text for use in an error message, appending `...` if it was cut.
pub fn shorten(text: &str) -> Cow<'_, str> {
    match text.char_indices().nth(crate::limits::FOUND_CHARS_MAX) {
        Some((end, _)) => Cow::Owned(format!("{}...", &text[..end])),
        None => Cow::Borrowed(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn kinds(text: &str) -> Result<Vec<TokenKind<'_>>, SyntaxError> {
        let mut lexer = Lexer::new(text);
        let mut kinds = Vec::new();
        loop {
            match lexer.next_token()?.kind {
                TokenKind::End => return Ok(kinds),
                kind => kinds.push(kind),
            }
        }
    }

    #[test]
    fn every_token_kind_is_recognised() {
        use TokenKind::*;
        let id = "550e8400-e29b-41d4-a716-446655440000";
        let text = format!(
            "kv 'it''s' $$a'b$$ \"A\"\"b\" 0xCAfe -42 1.5 -2e3 500ms {id} <= < -- x\n/* y */ k.v // z"
        );
        let expected = vec![
            Word("kv"),
            Text("it's".into()),
            Text("a'b".into()),
            QuotedName("A\"b".into()),
            Blob(vec![0xca, 0xfe]),
            Integer(-42),
            Number("1.5"),
            Number("-2e3"),
            Duration("500ms"),
            Uuid(id.parse().unwrap()),
            Symbol("<="),
            Symbol("<"),
            Word("k"),
            Symbol("."),
            Word("v"),
        ];
        assert_eq!(kinds(&text), Ok(expected));
        assert_eq!(kinds("deadbeef-e29b-41d4-a716-446655440000").unwrap().len(), 1);
        assert_eq!(kinds("0x"), Ok(vec![Blob(vec![])]));
        let long = "9999999999999999999999999999999999999999";
        assert_eq!(kinds(long), Ok(vec![Number(long)]));
        assert_eq!(kinds("1.10 1E+9"), Ok(vec![Number("1.10"), Number("1E+9")]));
        assert_eq!(
            kinds("1. -P1D P1X 0xABC"),
            Ok(vec![Number("1."), Duration("-P1D"), Word("P1X"), MalformedBlob("0xABC")])
        );
    }

    #[test]
    fn errors_report_line_and_column() {
        let check = |text: &str, line, column, message: &str| {
            assert_eq!(
                kinds(text),
                Err(SyntaxError {
                    code: dunlin_types::ErrorCode::Syntax,
                    message: message.into(),
                    line,
                    column
                }),
                "{text}"
            );
        };
        check("a\n 'b", 2, 2, "expected ' to end the string that starts here");
        check("'é' \"b", 1, 5, "expected \" to end the name that starts here");
        check("$$b$", 1, 1, "expected $$ to end the string that starts here");
        check("$b", 1, 1, "expected $$ to start a string, found a single $");
        check("/* a", 1, 1, "expected */ to end the comment that starts here");
        check("0xAG", 1, 1, "invalid blob: expected two hex digits per byte after 0x");
        check("5days", 1, 1, "expected a number or a duration such as 1h30m, found 5days");
        check("@", 1, 1, "unexpected character '@'");
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in any::<String>()) {
            let _ = kinds(&text);
        }

        #[test]
        fn cql_like_text_does_not_panic(text in r#"[a-f0-9xX;'"$.\-+/*\n éeE]{0,60}"#) {
            let _ = kinds(&text);
        }
    }
}
