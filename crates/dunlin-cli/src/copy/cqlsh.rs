//! The differences between the cells of cqlsh's CSV files and those of the text protocol.

use bytes::Bytes;
use dunlin_client::{ColumnType, SharedText};
use dunlin_cql::Literal;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::text::cell_text::{brackets, parse_cell};
use dunlin_cql::value::{element_type, elements, value_literal};
use std::borrow::Cow;

/// Rewrites a cell of a reply so that cqlsh imports the same value. It would read a timestamp with a `T` as
/// midnight and `null` as text, and would ignore a field whose name is quoted.
pub fn exported(ty: &ColumnType, cell: &SharedText) -> SharedText {
    let rewritten = match ty {
        ColumnType::Timestamp => parse_cell(ty, cell).ok().and_then(|value| timestamp(cell, &value)),
        _ if brackets(ty).is_some() => parse_cell(ty, cell).ok().and_then(|value| element_text(ty, &value)),
        _ => None,
    };
    rewritten.map_or_else(|| cell.clone(), SharedText::from)
}

/// Formats a timestamp, given as ISO 8601 and as stored. Outside the years 1 to 9999, it is a number of
/// milliseconds.
fn timestamp(iso: &str, value: &[u8]) -> Option<String> {
    let millis = i64::from_be_bytes(value.try_into().ok()?);
    let is_in_range = !iso.starts_with(['+', '-']) && !iso.starts_with("0000");
    Some(if is_in_range { iso.replace('T', " ").replace('Z', "+0000") } else { millis.to_string() })
}

fn element_text(ty: &ColumnType, value: &Bytes) -> Option<String> {
    let Some([open, close]) = brackets(ty) else {
        return Some(match (ty, value_literal(ty, value)?) {
            (ColumnType::Timestamp, Literal::Text(iso)) => format!("'{}'", timestamp(&iso, value)?),
            (_, literal) => literal.to_string(),
        });
    };
    let mut out = String::from(open);
    for (at, element) in elements(ty, value)?.iter().enumerate() {
        if at > 0 {
            out += if matches!(ty, ColumnType::Map(_)) && at % 2 == 1 { ": " } else { ", " };
        }
        if let ColumnType::User(user) = ty {
            let name = &user.fields.get(at)?.name;
            let is_word = name.chars().all(|c| c.is_alphanumeric() || c == '_');
            out += &if is_word { format!("{name}: ") } else { format!("{}: ", Quoted(name)) };
        }
        if let Some(element) = element {
            out += &element_text(element_type(ty, at)?, element)?;
        }
    }
    out.push(close);
    Some(out)
}

/// Reverses the escapes that cqlsh applies to text before it writes CSV: `\\`, `\n`, `\r`, `\t` and `\xHH`.
pub fn unescape(cell: Cow<'_, str>) -> Cow<'_, str> {
    if !cell.contains('\\') {
        return cell;
    }
    let mut out = String::with_capacity(cell.len());
    let mut rest = &*cell;
    while let Some((before, after)) = rest.split_once('\\') {
        let code = after.get(1..3).and_then(|hex| u8::from_str_radix(hex, 16).ok());
        let (character, length) = match (after.chars().next(), code) {
            (Some('\\'), _) => ('\\', 1),
            (Some('n'), _) => ('\n', 1),
            (Some('r'), _) => ('\r', 1),
            (Some('t'), _) => ('\t', 1),
            (Some('x'), Some(code)) => (char::from(code), 3),
            _ => ('\\', 0),
        };
        out.push_str(before);
        out.push(character);
        rest = &after[length..];
    }
    (out + rest).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_escapes_of_cqlsh_are_reversed() {
        assert_eq!(unescape(r"\\n\n\r\t\x00\xa0 \xé\é\".into()), "\\n\n\r\t\0\u{a0} \\xé\\é\\");
    }

    #[test]
    fn exported_timestamps_keep_their_value() {
        for (cell, text) in [
            ("2026-12-24T10:00:00.123Z", "2026-12-24 10:00:00.123+0000"),
            ("+10000-01-01T00:00:00.000Z", "253402300800000"),
            ("0x", "0x"),
        ] {
            assert_eq!(&*exported(&ColumnType::Timestamp, &cell.into()), text);
            assert_eq!(parse_cell(&ColumnType::Timestamp, text), parse_cell(&ColumnType::Timestamp, cell));
        }
    }
}
