//! Reads the objects of JSON lines, as `COPY TO`, the shell's JSON output and `SELECT JSON` write them.

use super::format::FileFormat;
use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use dunlin_client::ColumnType;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::value::{brackets, build, element_type};
use dunlin_types::limits::VALUE_BYTES_MAX;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::ops::Range;

/// Returns the range of each of the `names` in a line. That of a null or missing member is empty.
///
/// # Errors
///
/// Fails if the line is not one JSON object, or has another member.
pub fn member_spans(line: &[u8], names: &[String]) -> anyhow::Result<Vec<Range<usize>>> {
    let span = |json: &str| {
        let start = json.as_ptr().addr() - line.as_ptr().addr();
        start..start + if json == "null" { 0 } else { json.len() }
    };
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    Ok(members(line, &names)?.into_iter().map(|json| json.map_or(0..0, span)).collect())
}

/// Parses an object. Raw values keep all digits of a number.
fn object(json: &[u8]) -> anyhow::Result<BTreeMap<String, &RawValue>> {
    serde_json::from_slice(json).map_err(|error| {
        if error.is_data() {
            anyhow!("expected a JSON object")
        } else {
            anyhow!("invalid JSON at position {}", error.column())
        }
    })
}

/// Returns the value of each of the `names` in an object. A key may differ in case, or be in double quotes.
fn members<'j>(json: &'j [u8], names: &[&str]) -> anyhow::Result<Vec<Option<&'j str>>> {
    let mut values = vec![None; names.len()];
    for (key, value) in object(json)? {
        let bare = key.strip_prefix('"').and_then(|key| key.strip_suffix('"')).unwrap_or(&key);
        let exact = names.iter().position(|name| *name == bare);
        let at = exact.or_else(|| names.iter().position(|name| name.eq_ignore_ascii_case(bare)));
        let at = at.with_context(|| format!("{:?} is not one of {}", shorten(&key), names.join(", ")))?;
        ensure!(values[at].replace(value.get()).is_none(), "{} is given twice", names[at]);
    }
    Ok(values)
}

/// Converts a JSON value to a stored one; `None` is null. A string may hold a value of any type, as JSON or as in CSV.
///
/// # Errors
///
/// Fails if it is no value of the type.
pub fn json_value(format: &FileFormat, ty: &ColumnType, json: &str) -> anyhow::Result<Option<Bytes>> {
    let texts: Vec<Option<&str>> = match (json.bytes().next(), ty) {
        _ if json == "null" => return Ok(None),
        (Some(b'"'), _) => return string_value(format, ty, &serde_json::from_str::<String>(json)?).map(Some),
        (Some(b'{'), ColumnType::Map(entry)) => {
            let entries = object(json.as_bytes())?.into_iter().flat_map(|(key, value)| {
                [string_value(format, &entry.0, &key).map(Some), json_value(format, &entry.1, value.get())]
            });
            return nested(ty, entries);
        }
        (Some(b'{'), ColumnType::User(user)) => {
            members(json.as_bytes(), &Vec::from_iter(user.fields.iter().map(|field| field.name.as_str())))?
        }
        (
            Some(b'['),
            ColumnType::List(_) | ColumnType::Set(_) | ColumnType::Tuple(_) | ColumnType::Vector(_),
        ) => serde_json::from_str::<Vec<&RawValue>>(json)?.into_iter().map(|raw| Some(raw.get())).collect(),
        (Some(b'{' | b'['), _) => bail!("{} is not a valid {ty}", shorten(json)),
        _ => return Ok(Some(format.parse(ty, json)?)),
    };

    let element = |(at, text): (usize, Option<&str>)| {
        let element = element_type(ty, at).with_context(|| format!("too many elements for a {ty}"))?;
        json_value(format, element, text.unwrap_or("null"))
    };
    nested(ty, texts.into_iter().enumerate().map(element))
}

fn string_value(format: &FileFormat, ty: &ColumnType, text: &str) -> anyhow::Result<Bytes> {
    let is_json = brackets(ty).is_some() && text.starts_with(['[', '{']);
    match is_json.then(|| json_value(format, ty, text)) {
        Some(Ok(Some(value))) => Ok(value),
        // Cassandra writes the zero duration like this.
        _ if text.is_empty() && *ty == ColumnType::Duration => Ok(format.parse(ty, "0s")?),
        _ => Ok(format.parse(ty, text)?),
    }
}

/// Joins elements. The text does not bound their size, because it can omit fields.
fn nested(
    ty: &ColumnType,
    elements: impl Iterator<Item = anyhow::Result<Option<Bytes>>>,
) -> anyhow::Result<Option<Bytes>> {
    let mut all = Vec::new();
    let mut size = 0;
    for element in elements {
        let element = element?;
        size += 1 + element.as_ref().map_or(0, Bytes::len);
        ensure!(size <= VALUE_BYTES_MAX, "the value is too large: the maximum is {VALUE_BYTES_MAX} bytes");
        all.push(element);
    }
    Ok(Some(build(ty, all)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_cql::value::value_text;

    fn text(ty: &str, json: &str) -> String {
        let ty = dunlin_cql::text::column_list::parse(&format!("v {ty} regular")).unwrap().remove(0).1;
        match json_value(&FileFormat::default(), &ty, json) {
            Ok(value) => value.map_or("null".to_owned(), |value| value_text(&ty, &value).to_string()),
            Err(error) => format!("error: {error}"),
        }
    }

    #[test]
    fn values_keep_their_digits_and_may_be_strings() {
        for (ty, json, expected) in [
            ("decimal", "1.100000000000000000001", "1.100000000000000000001"),
            ("bigint", r#""9007199254740993""#, "9007199254740993"),
            ("double", r#""NaN""#, "NaN"),
            ("text", r#""null""#, "null"),
            ("set<int>", "[2, 1, \"2\"]", "{1, 2}"),
            ("tuple<int, text>", "[null, \"it's\"]", "(null, 'it''s')"),
            ("map<set<text>, int>", r#"{"[\"a\"]": 1, "{'b'}": 2}"#, "{{'a'}: 1, {'b'}: 2}"),
            ("text", "[1]", "error: [1] is not a valid text"),
            ("list<int>", "[null]", "error: a list cannot contain null"),
        ] {
            assert_eq!(text(ty, json), expected);
        }
        assert!(text("tuple<int>", "[1, 2]").starts_with("error: too many elements"));
    }

    #[test]
    fn members_are_found_by_name() {
        let spans = |line: &str| {
            member_spans(line.as_bytes(), &["k", "Sku", "v"].map(String::from))
                .map_err(|error| error.to_string())
        };
        assert_eq!(spans(r#"{"\"Sku\"": "a", "K": 12}"#), Ok(vec![22..24, 12..15, 0..0]));
        assert!(spans(r#"{"v": null}"#).unwrap()[2].is_empty());
        assert_eq!(spans(r#"{"w": 1}"#).unwrap_err(), "\"w\" is not one of k, Sku, v");
        assert_eq!(spans(r#"{"k": 1, "K": 1}"#).unwrap_err(), "k is given twice");
        assert_eq!(spans("[1]").unwrap_err(), "expected a JSON object");
        assert!(spans("{} {}").unwrap_err().starts_with("invalid JSON"));
    }
}
