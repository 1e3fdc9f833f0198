//! Converts the text of a cell, or a JSON value, to a stored value.
//!
//! The spelling of CQL comes first. Other ordinary spellings are accepted if they have only one meaning, and are otherwise
//! refused with the option that decides it.

use super::dates::parse_moment;
use super::format::FileFormat;
use super::json_lines::{members, object};
use super::numbers::{check_unambiguous, is_integer_type, is_number_type, plain_number, whole_number};
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use dunlin_client::ColumnType;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::text::cell_text::{CellSpelling, parse_cell_with, parse_scalar};
use dunlin_cql::value::{TypeError, brackets, build, element_type};
use dunlin_types::limits::VALUE_BYTES_MAX;
use serde_json::value::RawValue;

/// Converts the text of a cell that is not null. A value with elements is written like a literal, or as JSON.
///
/// # Errors
///
/// Fails if it is no value of the type, or could mean two.
pub fn text_value(format: &FileFormat, ty: &ColumnType, text: &str) -> anyhow::Result<Bytes> {
    if is_number_type(ty) {
        match format.decimal_separator {
            Some(separator) => return Ok(literal(format, ty, &plain_number(text, separator)?)?),
            None => check_unambiguous(ty, text)?,
        }
    }
    literal(format, ty, text).or_else(|error| {
        match serde_json::from_str::<&RawValue>(text).map(RawValue::get) {
            Ok(json) if brackets(ty).is_some() && json.starts_with(['[', '{']) => {
                json_value(format, ty, json)?.ok_or_else(|| error.into())
            }
            _ => Err(error.into()),
        }
    })
}

fn literal(format: &FileFormat, ty: &ColumnType, text: &str) -> Result<Bytes, TypeError> {
    let scalar = |ty: &ColumnType, text: &str| scalar(format, ty, text);
    parse_cell_with(ty, text, CellSpelling { null: &format.null, scalar: &scalar })
}

fn scalar(format: &FileFormat, ty: &ColumnType, text: &str) -> Result<Bytes, TypeError> {
    let text = match ty {
        ColumnType::Text | ColumnType::Ascii => return parse_scalar(ty, text),
        ColumnType::Date | ColumnType::Timestamp | ColumnType::Time => return parse_moment(format, ty, text),
        _ => text.trim_ascii(),
    };
    parse_scalar(ty, text).or_else(|error| {
        let is_any = |words: [&str; 4]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
        match ty {
            _ if *text == *format.null => Err(error),
            ColumnType::Boolean if is_any(["t", "y", "yes", "1"]) => parse_scalar(ty, "true"),
            ColumnType::Boolean if is_any(["f", "n", "no", "0"]) => parse_scalar(ty, "false"),
            _ if is_integer_type(ty) => parse_scalar(ty, &whole_number(text)?.ok_or(error)?),
            _ => Err(error),
        }
    })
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
            let entries = object(json.as_bytes())?.into_members()?.into_iter().flat_map(|(key, value)| {
                [string_value(format, &entry.0, &key).map(Some), json_value(format, &entry.1, value.get())]
            });
            return nested(ty, entries);
        }
        (Some(b'{'), ColumnType::User(user)) => {
            let names = Vec::from_iter(user.fields.iter().map(|field| field.name.as_str()));
            members(json.as_bytes(), &names, format.skips_unknown)?
        }
        (
            Some(b'['),
            ColumnType::List(_) | ColumnType::Set(_) | ColumnType::Tuple(_) | ColumnType::Vector(_),
        ) => serde_json::from_str::<Vec<&RawValue>>(json)?.into_iter().map(|raw| Some(raw.get())).collect(),
        (Some(b'{' | b'['), _) => bail!("{} is not a valid {ty}", shorten(json)),
        // The point of a JSON number is always the decimal one.
        _ => return Ok(Some(literal(format, ty, json)?)),
    };

    let element = |(at, text): (usize, Option<&str>)| {
        let element = element_type(ty, at).with_context(|| format!("too many elements for a {ty}"))?;
        json_value(format, element, text.unwrap_or("null"))
    };
    nested(ty, texts.into_iter().enumerate().map(element))
}

fn string_value(format: &FileFormat, ty: &ColumnType, text: &str) -> anyhow::Result<Bytes> {
    // Cassandra writes the zero duration as an empty string.
    text_value(format, ty, if text.is_empty() && *ty == ColumnType::Duration { "0s" } else { text })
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
    use crate::copy::statement::parse;
    use dunlin_cql::value::value_text;

    fn column_type(ty: &str) -> ColumnType {
        dunlin_cql::text::column_list::parse(&format!("v {ty} regular")).unwrap().remove(0).1
    }

    fn cell(options: &str, ty: &str, text: &str) -> Result<String, String> {
        let (ty, format) = (column_type(ty), parse(&format!("COPY t FROM STDIN {options}")).unwrap().format);
        text_value(&format, &ty, text)
            .map(|value| value_text(&ty, &value).into())
            .map_err(|error| error.to_string())
    }

    fn text(ty: &str, json: &str) -> String {
        let ty = column_type(ty);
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
    fn spellings_with_one_meaning_are_read() {
        let dates = "2024/03/05|2024.3.5|2024-3-5|5 Mar 2024|05-MAR-2024|March 5, 2024| 2024-03-05 00:00:00|2147503435";
        for date in dates.split('|') {
            assert_eq!(cell("", "date", date).as_deref(), Ok("2024-03-05"), "{date}");
        }
        for (ty, text, value) in [
            ("timestamp", "2024/03/25 10:30+0100", "2024-03-25T09:30:00.000Z"),
            ("timestamp", "Mar 25, 2024, 1:30 PM", "2024-03-25T13:30:00.000Z"),
            ("timestamp", "1711324800000", "2024-03-25T00:00:00.000Z"),
            ("time", "12:05 AM", "00:05:00"),
            ("int", " 3.0 ", "3"),
            ("int", "1e+05", "100000"),
            ("bigint", "-9007199254740993.00", "-9007199254740993"),
            ("double", "1.250", "1.25"),
            ("boolean", "Yes", "true"),
            ("text", " 3.0 ", " 3.0 "),
            ("set<text>", r#"["b\"", "a, \u00e9"]"#, r#"{'a, é', 'b"'}"#),
            ("list<text>", r#"["C:\\new"]"#, r"['C:\new']"),
            ("map<date, tuple<int, text>>", r#"{"2024/03/25": [1.0, null]}"#, "{'2024-03-25': (1, null)}"),
        ] {
            assert_eq!(cell("", ty, text).as_deref(), Ok(value), "{text}");
        }
    }

    #[test]
    fn a_spelling_with_two_meanings_names_the_option_that_decides() {
        for (ty, text, option, value) in [
            ("date", "03/04/2024", "datetimeformat = '%d/%m/%Y'", "2024-04-03"),
            ("date", "3.4.24", "datetimeformat = '%m.%d.%y'", "2024-03-04"),
            ("date", "45376", "spreadsheet = true", "2024-03-25"),
            ("date", "20240325", "datetimeformat = '%Y%m%d'", "2024-03-25"),
            ("timestamp", "45376", "spreadsheet = true", "2024-03-25T00:00:00.000Z"),
            ("timestamp", "45376.5", "spreadsheet = true", "2024-03-25T12:00:00.000Z"),
            ("timestamp", "1711324800", "datetimeformat = '%s'", "2024-03-25T00:00:00.000Z"),
            ("timestamp", "1711324800", "datetimeformat = 'milliseconds'", "1970-01-20T19:22:04.800Z"),
            ("int", "1,250", "decimalsep = '.'", "1250"),
            ("int", "1.000", "decimalsep = ','", "1000"),
            ("int", "1.000", "decimalsep = '.'", "1"),
            ("decimal", "1,250", "decimalsep = ','", "1.250"),
            ("double", "-1\u{a0}234,5", "decimalsep = ','", "-1234.5"),
        ] {
            let error = cell("", ty, text).unwrap_err();
            assert!(error.contains(option), "{text}: {error}");
            assert_eq!(cell(&format!("WITH {option}"), ty, text).as_deref(), Ok(value), "{text}");
        }
        let with_time = "WITH datetimeformat = '%d/%m/%Y %H:%M'";
        assert_eq!(
            cell(with_time, "list<date>", "[03/04/2024, 2024-04-05]").unwrap(),
            "['2024-04-03', '2024-04-05']"
        );
    }

    #[test]
    fn nothing_is_rounded_or_invented() {
        for (options, ty, text) in [
            ("", "int", "3.5"),
            ("", "bigint", "1.23457E+15"),
            ("", "varint", "1e999999999"),
            ("", "date", "2024-03-25 10:00"),
            ("", "date", "2024/02/30"),
            ("", "date", "25 Mar 24"),
            ("", "date", "Mar 2024"),
            ("", "list<date>", "[45376]"),
            ("", "time", "930"),
            ("", "list<text>", r#"["a\q"]"#),
            ("WITH datetimeformat = '%d/%m/%Y'", "date", "03/04/24"),
            ("WITH spreadsheet = true", "date", "45376.5"),
            ("WITH decimalsep = ','", "double", "1.5"),
            ("WITH decimalsep = '.'", "double", "12,5"),
            ("WITH decimalsep = '.'", "double", "0,125"),
        ] {
            assert!(cell(options, ty, text).is_err(), "{text}: {:?}", cell(options, ty, text));
        }
    }
}
