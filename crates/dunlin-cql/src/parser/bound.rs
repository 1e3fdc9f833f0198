//! Parsing of the positions where a bind marker may replace a literal.

use super::{ParseResult, StatementParser};
use crate::binds::{BoundValue, MarkerKind, decode_integer, decode_list};
use crate::lexer::TokenKind;
use crate::literal::Literal;
use crate::syntax::ExpectedSyntax;
use dunlin_types::limits::KEYS_PER_STATEMENT_MAX;
use uuid::Uuid;

impl StatementParser<'_> {
    /// Parses a bind marker and returns its value, or `None` if the current token is not a marker. `option`
    /// names markers that do not belong to a column.
    fn marker(&mut self, option: &str, kind: impl FnOnce() -> MarkerKind) -> ParseResult<Option<BoundValue>> {
        let name = match self.current.kind {
            TokenKind::Symbol("?") => None,
            TokenKind::Symbol(":") => Some(()),
            _ => return Ok(None),
        };
        if self.binding.is_none() {
            return Ok(None);
        }
        self.advance()?;
        let name = match name {
            Some(()) => Some(self.name(ExpectedSyntax::Column)?),
            None => None,
        };
        let Some(binding) = &mut self.binding else { return Ok(None) };
        binding.next(name, kind(), option).map(Some).map_err(|message| self.error(message))
    }

    /// Parses a literal, function call or bind marker as the value of `column`.
    pub(super) fn value_of(&mut self, column: &str) -> ParseResult<Literal> {
        match self.marker("", || MarkerKind::Column(column.to_owned()))? {
            None => self.literal_or_call(0),
            Some(bound) => Ok(Literal::bound(bound)),
        }
    }

    /// Parses a bind marker for a list of values of `column` (`IN ?`); `None` if there is no marker.
    pub(super) fn list_marker(&mut self, column: &str) -> ParseResult<Option<Vec<Literal>>> {
        match self.marker("", || MarkerKind::List(column.to_owned()))? {
            None => Ok(None),
            Some(BoundValue::Unknown) => Ok(Some(vec![Literal::bound(BoundValue::Unknown)])),
            Some(BoundValue::Value(list)) => {
                // Check the declared length before decoding: a bound list has the same limit as a literal
                // one.
                let length = list.first_chunk().map_or(0, |length| i32::from_be_bytes(*length));
                if usize::try_from(length).is_ok_and(|length| length > KEYS_PER_STATEMENT_MAX) {
                    return Err(self.error(format!("more than {KEYS_PER_STATEMENT_MAX} keys")));
                }
                match decode_list(list) {
                    Some(elements) => Ok(Some(elements.into_iter().map(Literal::bound).collect())),
                    None => Err(self.error("the value bound to IN is not a valid list")),
                }
            }
            Some(BoundValue::Null | BoundValue::Unset) => {
                Err(self.error("the list bound to IN must not be null or unset"))
            }
        }
    }

    /// Parses an integer or a bind marker for one. Returns `None` if the bound value is null or unset.
    pub(super) fn integer_or_marker(&mut self, option: &str, kind: MarkerKind) -> ParseResult<Option<i128>> {
        match self.marker(option, || kind)? {
            None => self.integer().map(Some),
            // While only collecting markers, use a placeholder that is valid in every integer position.
            Some(BoundValue::Unknown) => Ok(Some(1)),
            Some(BoundValue::Null | BoundValue::Unset) => Ok(None),
            Some(BoundValue::Value(bytes)) => match decode_integer(&bytes) {
                Some(n) => Ok(Some(n.into())),
                None => Err(self.error(format!("the value bound to {option} is not a valid integer"))),
            },
        }
    }

    /// Parses a string or a bind marker for one. Returns `None` if the bound value is null or unset.
    pub(super) fn text_or_marker(&mut self, option: &str) -> ParseResult<Option<String>> {
        match self.marker(option, || MarkerKind::Text)? {
            None => self.text().map(Some),
            Some(BoundValue::Unknown) => Ok(Some(String::new())),
            Some(BoundValue::Null | BoundValue::Unset) => Ok(None),
            Some(BoundValue::Value(bytes)) => match String::from_utf8(bytes.into()) {
                Ok(text) => Ok(Some(text)),
                Err(_) => Err(self.error(format!("the value bound to {option} is not valid UTF-8 text"))),
            },
        }
    }

    /// Parses a UUID or a bind marker for one. Returns `None` if the bound value is null, unset or not yet
    /// known.
    pub(super) fn uuid_or_marker(&mut self, option: &str) -> ParseResult<Option<Uuid>> {
        match self.marker(option, || MarkerKind::Uuid)? {
            None => self.uuid().map(Some),
            Some(BoundValue::Unknown | BoundValue::Null | BoundValue::Unset) => Ok(None),
            Some(BoundValue::Value(bytes)) => match Uuid::from_slice(&bytes) {
                Ok(id) => Ok(Some(id)),
                Err(_) => Err(self.error(format!("the value bound to {option} is not a valid uuid"))),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::binds::{BoundValue, BoundValues, Marker, MarkerKind};
    use crate::{parse, parse_markers, parse_with};
    use bytes::Bytes;

    fn value(bytes: &[u8]) -> BoundValue {
        BoundValue::Value(Bytes::copy_from_slice(bytes))
    }

    fn collected_markers(text: &str) -> Vec<(String, MarkerKind)> {
        parse_markers(text).unwrap().1.into_iter().map(|Marker { name, kind: place }| (name, place)).collect()
    }

    #[test]
    fn anonymous_markers_are_named_after_their_position() {
        let column = |name: &str| (name.to_owned(), MarkerKind::Column(name.to_owned()));
        let insert = "INSERT INTO t (k, v) VALUES (?, :count) USING TTL ? AND CONTEXT ?";
        let of_insert = vec![
            column("k"),
            ("count".to_owned(), MarkerKind::Column("v".to_owned())),
            ("[ttl]".to_owned(), MarkerKind::Int),
            ("[context]".to_owned(), MarkerKind::Text),
        ];
        assert_eq!(collected_markers(insert), of_insert);
        assert_eq!(collected_markers("UPDATE t SET v = ? WHERE k = ?"), [column("v"), column("k")]);
        let list = ("in(k)".to_owned(), MarkerKind::List("k".to_owned()));
        assert_eq!(
            collected_markers("SELECT v FROM t WHERE k IN ? LIMIT ?"),
            [list, ("[limit]".to_owned(), MarkerKind::Int)]
        );
        assert_eq!(collected_markers("SELECT v FROM t WHERE TOKEN(k) > ?")[0].1, MarkerKind::Token);
        assert_eq!(collected_markers("SELECT v FROM t WHERE k = '?'"), []);
    }

    #[test]
    fn bound_values_parse_like_inline_literals() {
        let list = [&[0, 0, 0, 2, 0, 0, 0, 1][..], b"a", &[0, 0, 0, 1], b"b"].concat();
        let bound = "SELECT v FROM t WHERE k IN ? LIMIT ? USING AFTER ?";
        let values = BoundValues::Positional(vec![value(&list), value(&7i32.to_be_bytes()), value(b"tok")]);
        let statement = parse_with(bound, &values).unwrap().to_string();
        assert_eq!(statement, "SELECT v FROM t WHERE k IN (?, ?) LIMIT 7 USING AFTER 'tok'");
        let named =
            BoundValues::Named(vec![("n".to_owned(), BoundValue::Null), ("k".to_owned(), value(b"x"))]);
        let statement = parse_with("DELETE FROM t USING TIMESTAMP :n WHERE k = ?", &named).unwrap();
        assert_eq!(statement.to_string(), "DELETE FROM t WHERE k = ?");
    }

    #[test]
    fn bound_list_is_subject_to_the_key_limit() {
        let select = |keys: i32| {
            let mut list = keys.to_be_bytes().to_vec();
            (0..keys).for_each(|_| list.extend_from_slice(&[0, 0, 0, 1, b'a']));
            parse_with("SELECT v FROM t WHERE k IN ?", &BoundValues::Positional(vec![value(&list)]))
        };
        assert!(select(10_000).is_ok());
        assert_eq!(select(10_001).unwrap_err().message, "more than 10000 keys");
    }

    #[test]
    fn too_few_or_too_many_values_are_rejected() {
        let two = "UPDATE t SET v = ? WHERE k = ?";
        let error = |values| parse_with(two, &values).unwrap_err().message;
        assert_eq!(error(BoundValues::None), "the statement has bind markers, but no values were supplied");
        assert_eq!(
            error(BoundValues::Positional(vec![value(b"x")])),
            "too few values for the bind markers: only 1 supplied"
        );
        let three = vec![BoundValue::Null; 3];
        assert_eq!(error(BoundValues::Positional(three)), "too many values: 3 supplied for 2 bind markers");
        let named = BoundValues::Named(vec![("v".to_owned(), value(b"x"))]);
        assert_eq!(error(named), "no value supplied for bind marker k");
        assert!(parse(two).unwrap_err().message.contains("bind markers are not supported"));
    }
}
