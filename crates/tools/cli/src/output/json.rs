//! Formats rows as JSON lines: one object per row, with members in column order.

use bytes::Bytes;
use dunlin_client::{ColumnSchema, ColumnType, CqlRow, CqlValue, SharedText, TableSchema};
use dunlin_cql::text::cell_text::parse_cell;
use dunlin_cql::value::{brackets, element_type, elements, value_text};
use serde_json::{Number, Value};
use std::fmt::{Display, Write as _};

/// Largest integer magnitude written as a JSON number. Most JSON readers lose precision above it, so larger
/// integers are written as strings.
const SAFE_INTEGER_MAX: u64 = 1 << 53;

/// Converts a cell's text to JSON. Maps and user types become objects, and other nested values arrays. Whatever
/// JSON cannot represent exactly, such as a decimal, is a string.
pub fn json_cell(ty: &ColumnType, text: &str) -> Value {
    json_cell_with(ty, text, &|_| None)
}

/// Converts a cell like [`json_cell`]. `timestamp` may give another text for milliseconds since 1970.
pub fn json_cell_with(ty: &ColumnType, text: &str, timestamp: &dyn Fn(i64) -> Option<String>) -> Value {
    use ColumnType::{Bigint, Boolean, Counter, Double, Float, Int, Smallint, Timestamp, Tinyint, Varint};
    let stored = || parse_cell(ty, text).ok();
    let value = match ty {
        Bigint | Counter | Int | Smallint | Tinyint | Varint => {
            text.parse::<i64>().ok().filter(|n| n.unsigned_abs() <= SAFE_INTEGER_MAX).map(Value::from)
        }
        Double | Float => text.parse().ok().and_then(Number::from_f64).map(Value::Number),
        Boolean => text.parse::<bool>().ok().map(Value::Bool),
        Timestamp => stored()
            .and_then(|value| timestamp(i64::from_be_bytes(value[..].try_into().ok()?)))
            .map(Value::from),
        _ if brackets(ty).is_some() => stored().and_then(|value| json_stored(ty, &value, timestamp)),
        _ => None,
    };
    value.unwrap_or_else(|| text.into())
}

fn json_stored(ty: &ColumnType, value: &Bytes, timestamp: &dyn Fn(i64) -> Option<String>) -> Option<Value> {
    if brackets(ty).is_none() {
        return Some(json_cell_with(ty, &value_text(ty, value), timestamp));
    }
    let elements = elements(ty, value)?;
    let json = |at: usize| match elements.get(at) {
        Some(Some(element)) => json_stored(element_type(ty, at)?, element, timestamp),
        _ => Some(Value::Null),
    };
    match ty {
        ColumnType::Map(entry) => {
            let key = |at: usize| match json(at)? {
                Value::String(text) => Some(text),
                _ => Some(String::from(value_text(&entry.0, elements[at].as_ref()?))),
            };
            (0..elements.len()).step_by(2).map(|at| key(at).zip(json(at + 1))).collect()
        }
        ColumnType::User(user) => {
            user.fields.iter().enumerate().map(|(at, field)| Some((&field.name, json(at)?))).collect()
        }
        _ => (0..elements.len()).map(json).collect(),
    }
}

/// Pairs the name of each column with its value as JSON.
pub fn members<'a>(
    columns: &'a [ColumnSchema],
    values: impl Iterator<Item = Option<&'a CqlValue>>,
) -> impl Iterator<Item = (&'a str, Value)> {
    columns.iter().zip(values).map(|(column, value)| {
        (&*column.name, value.map(|value| json_cell(&column.ty, &value.to_string())).into())
    })
}

/// Returns the JSON text of a row's document, or `None` if the table holds no documents. Numbers keep all their digits.
pub fn document(schema: &TableSchema, row: &CqlRow) -> Option<String> {
    let (_, cell) = row.cells().next().filter(|_| schema.has_documents)?;
    // JSON has these characters only between its tokens.
    Some(cell.and_then(CqlValue::as_str).unwrap_or("null").replace(['\n', '\r', '\t'], " "))
}

/// Returns the JSON text of an array, given that of its elements.
pub fn array(elements: impl Iterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(elements).join(","))
}

/// Formats rows as one JSON object per line; columns without an entry in `types` are strings.
pub fn lines(columns: &[String], rows: &[Vec<Option<SharedText>>], types: &[ColumnType]) -> String {
    let mut out = String::new();
    for row in rows {
        let cells = row.iter().enumerate().map(|(i, cell)| {
            let ty = types.get(i).unwrap_or(&ColumnType::Text);
            cell.as_deref().map_or(Value::Null, |text| json_cell(ty, text))
        });
        out.push_str(&object(columns.iter().map(String::as_str).zip(cells)));
    }
    out
}

/// Formats a JSON object on one line. Control and bidirectional formatting characters are escaped, so that it
/// is safe to print on a terminal. Each value must display as JSON.
pub fn object<'a>(members: impl Iterator<Item = (&'a str, impl Display)>) -> String {
    let mut out = String::from("{");
    let mut separator = "";
    for (name, value) in members {
        let text = format!("{separator}{}:{value}", Value::from(name));
        separator = ",";
        for c in text.chars() {
            if c.is_control() || dunlin_terminal::is_bidi_control(c) {
                let _ = write!(out, "\\u{:04x}", u32::from(c));
            } else {
                out.push(c);
            }
        }
    }
    out.push_str("}\n");
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_numbers_become_json_numbers() {
        for (of, text, json) in [
            ("bigint", "5", "5"),
            ("bigint", "-9007199254740992", "-9007199254740992"),
            ("bigint", "9007199254740993", "\"9007199254740993\""),
            ("double", "1.5", "1.5"),
            ("double", "NaN", "\"NaN\""),
            ("boolean", "true", "true"),
            ("int", "-5", "-5"),
            ("varint", "123456789012345678901234567890", "\"123456789012345678901234567890\""),
            ("float", "0.1", "0.1"),
            ("decimal", "1.10", "\"1.10\""),
            ("date", "2026-12-24", "\"2026-12-24\""),
            ("text", "5", "\"5\""),
            ("uuid", "x", "\"x\""),
        ] {
            assert_eq!(json_cell(&ColumnType::from_name(of).unwrap(), text).to_string(), json);
        }
    }

    #[test]
    fn columns_keep_their_order_and_control_characters_are_escaped() {
        let columns = ["z".to_owned(), "a".to_owned()];
        let rows = [vec![Some("\u{1b}[1m\u{9b}\u{7f}\u{202e}é".into()), None]];
        let text = lines(&columns, &rows, &[]);
        assert_eq!(text, "{\"z\":\"\\u001b[1m\\u009b\\u007f\\u202eé\",\"a\":null}\n");
        let read: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(read["z"].as_str(), rows[0][0].as_deref());
    }
}
