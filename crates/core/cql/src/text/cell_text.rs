//! Parses values that are given as text outside a statement: cells of replies and CSV files, and arguments of
//! commands.
//!
//! The type directs the parser, so it accepts more than CQL literals. It reads what cqlsh exports: `True`, dates
//! and times without quotes, field names without quotes, and `None` or nothing at all for a null. An element may also be
//! in double quotes, as in JSON and PostgreSQL's arrays, if it has no escapes.

use crate::syntax::lexer::{LexToken, Lexer, TokenKind, shorten};
use crate::value::nested::entry_width;
use crate::value::validate::{build, check_size};
use crate::value::{TypeError, brackets, element_type, value_bytes, value_literal_from_text};
use bytes::Bytes;
use dunlin_types::limits::COLLECTION_ELEMENTS_MAX;
use dunlin_types::schema::{ColumnType, UserType};
use std::borrow::Cow;

/// Further spellings that a file uses.
#[derive(Clone, Copy)]
pub struct CellSpelling<'a> {
    /// The text of a null field, without quotes.
    pub null: &'a str,
    /// Parses a value or element of a scalar type, in place of [`parse_scalar`].
    pub scalar: &'a dyn Fn(&ColumnType, &str) -> Result<Bytes, TypeError>,
}

/// Parses the text of a cell into a stored value; the inverse of [`crate::value::value_text`].
///
/// # Errors
///
/// Fails if the text is not a valid value of the type, or a nested value exceeds the maximum size.
pub fn parse_cell(ty: &ColumnType, text: &str) -> Result<Bytes, TypeError> {
    parse_cell_with(ty, text, CellSpelling { null: "", scalar: &parse_scalar })
}

/// Parses the text of a value that has no elements.
///
/// # Errors
///
/// Fails if the text is not a valid value of the type.
pub fn parse_scalar(ty: &ColumnType, text: &str) -> Result<Bytes, TypeError> {
    value_bytes(ty, value_literal_from_text(ty, text)?)
}

/// Parses the text of a cell that may use other spellings, also in its elements.
///
/// # Errors
///
/// Fails like [`parse_cell`].
pub fn parse_cell_with(ty: &ColumnType, text: &str, spelling: CellSpelling<'_>) -> Result<Bytes, TypeError> {
    let Some(brackets) = brackets(ty) else { return (spelling.scalar)(ty, text) };
    let mut parser = CellParser { rest: text, spelling };
    let value = parser.nested(ty, brackets)?;
    if !parser.rest.trim().is_empty() {
        return Err(parser.expected("the end of the value"));
    }
    Ok(value)
}

/// Recursive-descent parser. Its depth is that of the type.
struct CellParser<'a> {
    rest: &'a str,
    spelling: CellSpelling<'a>,
}

impl<'a> CellParser<'a> {
    fn nested(&mut self, ty: &ColumnType, [open, close]: [char; 2]) -> Result<Bytes, TypeError> {
        self.expect(open)?;
        let elements = match ty {
            ColumnType::User(user) => self.fields(user)?,
            // A tuple is never empty: `()` holds a null.
            _ if close != ')' && self.accept(close) => Vec::new(),
            _ => self.elements(ty, close)?,
        };
        build(ty, elements)
    }

    /// Parses one or more elements and the closing bracket. A map's keys and values alternate.
    fn elements(&mut self, ty: &ColumnType, close: char) -> Result<Vec<Option<Bytes>>, TypeError> {
        let per_entry = entry_width(ty);
        let mut elements = Vec::new();
        let mut size = 0;
        loop {
            let is_within_limits = elements.len() / per_entry < COLLECTION_ELEMENTS_MAX;
            let next = element_type(ty, elements.len()).filter(|_| is_within_limits);
            let element =
                self.element(next.ok_or_else(|| TypeError(format!("too many elements for a {ty}")))?)?;
            add_size(&mut size, element.as_ref())?;
            elements.push(element);
            if !elements.len().is_multiple_of(per_entry) {
                self.expect(':')?;
            } else if !self.accept(',') {
                return self.expect(close).map(|()| elements);
            }
        }
    }

    /// Parses the fields of a user type, in any order, and the closing brace.
    fn fields(&mut self, user: &UserType) -> Result<Vec<Option<Bytes>>, TypeError> {
        let mut values = vec![None; user.fields.len()];
        let mut size = 0;
        if self.accept('}') {
            return Ok(values);
        }
        loop {
            let name = self.quoted('"')?.unwrap_or_else(|| self.unquoted(":").into());
            let find = |name: &str| user.fields.iter().position(|field| field.name == name);
            let Some(at) = find(&name).or_else(|| find(&name.to_ascii_lowercase())) else {
                return Err(TypeError(format!("type {} has no field {:?}", user.name, shorten(&name))));
            };
            self.expect(':')?;
            values[at] = self.element(&user.fields[at].ty)?;
            add_size(&mut size, values[at].as_ref())?;
            if !self.accept(',') {
                return self.expect('}').map(|()| values);
            }
        }
    }

    /// Parses an element or field; `None` is null.
    fn element(&mut self, ty: &ColumnType) -> Result<Option<Bytes>, TypeError> {
        self.rest = self.rest.trim_start();
        if let Some(brackets) = brackets(ty).filter(|[open, _]| self.rest.starts_with(*open)) {
            return self.nested(ty, brackets).map(Some);
        }
        let has_colons = matches!(ty, ColumnType::Time | ColumnType::Timestamp | ColumnType::Inet);
        let is_text = matches!(ty, ColumnType::Text | ColumnType::Ascii);
        let null = Some(self.spelling.null).filter(|null| !null.is_empty());
        let text = match self.quoted('\'')? {
            Some(text) => text,
            None if self.accept('"') => self.rest_in_double_quotes()?.into(),
            None => match self.unquoted(if has_colons { ": " } else { ":" }) {
                text if text.is_empty() || text.eq_ignore_ascii_case("null") => return Ok(None),
                // Other types try their own spelling first, in case a null is spelled like a number.
                text if is_text && Some(text) == null => return Ok(None),
                text => text.into(),
            },
        };
        let value = parse_cell_with(ty, &text, self.spelling);
        value
            .map(Some)
            .or_else(|error| if text == "None" || Some(&*text) == null { Ok(None) } else { Err(error) })
    }

    /// Reads a string or name, if one starts here with `quote`.
    fn quoted(&mut self, quote: char) -> Result<Option<Cow<'a, str>>, TypeError> {
        if !self.rest.trim_start().starts_with(quote) {
            return Ok(None);
        }
        let Ok(LexToken { kind: TokenKind::Text(text) | TokenKind::QuotedName(text), end, .. }) =
            Lexer::new(self.rest).next_token()
        else {
            return Err(self.expected("a closing quote"));
        };
        self.rest = &self.rest[end..];
        Ok(Some(text))
    }

    /// Reads an element up to its closing double quote. Escapes are refused, because programs differ in theirs.
    fn rest_in_double_quotes(&mut self) -> Result<&'a str, TypeError> {
        let (text, rest) = self.rest.split_once('"').ok_or_else(|| self.expected("a closing quote"))?;
        if text.contains('\\') {
            return Err(self.expected("single quotes around an element with a backslash"));
        }
        self.rest = rest;
        Ok(text)
    }

    /// Reads up to the next comma, closing bracket or `colon`.
    fn unquoted(&mut self, colon: &str) -> &'a str {
        let entry = self.rest.split([',', ']', '}', ')']).next().unwrap_or_default();
        let text = entry.split(colon).next().unwrap_or_default();
        self.rest = &self.rest[text.len()..];
        text.trim()
    }

    fn accept(&mut self, symbol: char) -> bool {
        self.rest.trim_start().strip_prefix(symbol).inspect(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, symbol: char) -> Result<(), TypeError> {
        if self.accept(symbol) { Ok(()) } else { Err(self.expected(symbol)) }
    }

    fn expected(&self, what: impl std::fmt::Display) -> TypeError {
        TypeError(match self.rest.trim() {
            "" => format!("expected {what} at the end of the value"),
            rest => format!("expected {what}, found {:?}", shorten(rest)),
        })
    }
}

/// Adds an element to the size of a value. The text does not bound that size, because it can omit fields.
fn add_size(size: &mut usize, element: Option<&Bytes>) -> Result<(), TypeError> {
    *size += element.map_or(0, Bytes::len);
    check_size(*size)
}

/// Splits `text` into the values of at most `columns` key columns. The value of the last column may contain
/// unescaped colons.
///
/// Colons separate the values, as in Cassandra's `nodetool getendpoints`: `sensor-7:2026-12-24`. Within a value, a
/// backslash escapes a colon or a backslash. The key of a table with one key column is taken literally.
pub fn split_key(text: &str, columns: usize) -> Vec<String> {
    if columns <= 1 {
        return vec![text.to_owned()];
    }
    let mut values = Vec::new();
    let mut value = String::new();
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '\\' => value.push(characters.next_if(|next| matches!(next, ':' | '\\')).unwrap_or('\\')),
            ':' if values.len() + 1 < columns => values.push(std::mem::take(&mut value)),
            _ => value.push(character),
        }
    }
    values.push(value);
    values
}

/// Joins the first values of a key of `columns` columns; the inverse of [`split_key`].
pub fn join_key(values: impl IntoIterator<Item = String>, columns: usize) -> String {
    let escape =
        |value: String| if columns <= 1 { value } else { value.replace('\\', r"\\").replace(':', r"\:") };
    values.into_iter().map(escape).collect::<Vec<_>>().join(":")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::value_text;

    const PLACE: &str = "ks.place{\"Zip\" int, tags set<text>}";

    fn canonical(ty: &str, text: &str) -> Result<String, TypeError> {
        let (_, ty, _) = crate::text::column_list::parse(&format!("c {ty} regular")).unwrap().remove(0);
        parse_cell(&ty, text).map(|value| value_text(&ty, &value).into())
    }

    #[test]
    fn literals_and_cqlsh_forms_are_parsed() {
        for (ty, text, literal) in [
            ("set<text>", " {'it''s, }', 'null', '', a} ", "{'', 'a', 'it''s, }', 'null'}"),
            (
                "list<text>",
                r#"["red", "dark, matt", "", "it's", '"']"#,
                r#"['red', 'dark, matt', '', 'it''s', '"']"#,
            ),
            ("map<text, int>", r#"{"a: b":"1"}"#, "{'a: b': 1}"),
            ("map<int, list<blob>>", "{2:[],1:[0x,0xFF]}", "{1: [0x, 0xff], 2: []}"),
            ("map<time, date>", "{10:00:00.000000000: 2026-12-24}", "{'10:00:00': '2026-12-24'}"),
            ("tuple<int, boolean, list<int>>", "(, True, )", "(null, true, null)"),
            ("tuple<int, inet, text>", "(None, 'None', 'None')", "(null, null, 'None')"),
            ("tuple<int>", "()", "(null)"),
            ("vector<float, 2>", "[1e-05, -Infinity]", "[1e-5, -Infinity]"),
            (PLACE, "{TAGS: {}, Zip: }", "{\"Zip\": null, tags: {}}"),
            (PLACE, "{}", "{\"Zip\": null, tags: null}"),
        ] {
            assert_eq!(canonical(ty, text).as_deref(), Ok(literal));
            assert_eq!(canonical(ty, literal).as_deref(), Ok(literal));
        }
    }

    #[test]
    fn malformed_values_are_explained() {
        for (ty, text, part) in [
            ("list<int>", "[1, 2", "expected ] at the end"),
            ("list<int>", "[1]); DROP TABLE t", "expected the end"),
            ("list<int>", "[1, ]", "cannot contain null"),
            ("list<text>", "['a]", "a closing quote"),
            ("list<text>", r#"["a]"#, "a closing quote"),
            ("list<text>", r#"["a\n"]"#, "single quotes around"),
            ("list<text>", r#"["a" b]"#, "expected ]"),
            ("map<int, int>", "{1}", "expected :"),
            ("tuple<int>", "(1, 2)", "too many elements"),
            ("vector<float, 2>", "[1]", "expected 2 elements"),
            (PLACE, "{city: 1}", "no field \"city\""),
        ] {
            let TypeError(error) = canonical(ty, text).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    proptest::proptest! {
        #[test]
        fn accepted_text_round_trips(text in r"\{(a|é|'|: |,|\(|\)|null|a: \(a\)){0,6}\}") {
            let ty = "map<text, tuple<text, text>>";
            if let Ok(literal) = canonical(ty, &text) {
                proptest::prop_assert_eq!(canonical(ty, &literal), Ok(literal));
            }
        }
    }

    #[test]
    fn last_value_needs_no_escapes() {
        assert_eq!(split_key(r"a\:b:10:30", 1), [r"a\:b:10:30"]);
        assert_eq!(split_key(r"a\:b:10:30", 2), ["a:b", "10:30"]);
    }

    proptest::proptest! {
        #[test]
        fn split_inverts_join(values in proptest::collection::vec(r"[a:\\]{0,4}", 1..4), more in 0..2usize) {
            let columns = values.len() + more;
            proptest::prop_assert_eq!(split_key(&join_key(values.clone(), columns), columns), values);
        }
    }
}
