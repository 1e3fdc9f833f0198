//! Reads the objects of JSON lines, as `COPY TO`, the shell's JSON output and `SELECT JSON` write them, and of arrays.

use super::names::find_name;
use anyhow::{anyhow, bail, ensure};
use dunlin_cql::syntax::lexer::shorten;
use dunlin_planner::value::json_object::JsonObject;
use dunlin_types::display::listed;
use memchr::memchr_iter;
use serde::de::IgnoredAny;
use std::ops::Range;

/// Returns the range of each of the `names` in a line. That of a null or missing member is empty.
///
/// # Errors
///
/// Fails if the line is not one JSON object, or has another member and not `skips_unknown`.
pub fn member_spans(line: &[u8], names: &[String], skips_unknown: bool) -> anyhow::Result<Vec<Range<usize>>> {
    let span = |json: &str| {
        let start = json.as_ptr().addr() - line.as_ptr().addr();
        start..start + if json == "null" { 0 } else { json.len() }
    };
    Ok(members(line, names, skips_unknown)?.into_iter().map(|json| json.map_or(0..0, span)).collect())
}

/// Parses an object.
///
/// # Errors
///
/// Fails if the text is not one JSON object.
pub fn object(json: &[u8]) -> anyhow::Result<JsonObject<'_>> {
    serde_json::from_slice(json).map_err(|error| {
        if error.is_data() {
            anyhow!("expected a JSON object")
        } else {
            anyhow!("invalid JSON at position {}", error.column())
        }
    })
}

/// Returns the value of each of the `names` in an object.
///
/// # Errors
///
/// Fails like [`member_spans`], or if two members stand for one name.
pub fn members<'j>(
    json: &'j [u8],
    names: &[impl AsRef<str>],
    skips_unknown: bool,
) -> anyhow::Result<Vec<Option<&'j str>>> {
    let mut values = vec![None; names.len()];
    for (key, value) in object(json)?.into_members()? {
        match find_name(names, &key) {
            Some(at) => {
                ensure!(values[at].replace(value.get()).is_none(), "{} is given twice", names[at].as_ref())
            }
            None if skips_unknown => {}
            None => bail!(
                "{:?} is not one of {}: correct it, or add skipunknown = true",
                shorten(&key),
                listed(names.iter().map(AsRef::as_ref))
            ),
        }
    }
    Ok(values)
}

/// The next item in a JSON array.
pub enum ArrayStep {
    /// An element, with its range.
    Element(Range<usize>),
    /// The closing bracket, with the offset after it.
    End(usize),
    /// More input is needed.
    More,
    /// A syntax error, after this many line ends.
    Invalid { lines: usize },
}

/// Parses the bytes after an element of an array or, if `is_first`, from the start of the array.
pub fn array_step(bytes: &[u8], is_first: bool) -> ArrayStep {
    let offset = |rest: &[u8]| bytes.len() - rest.len();
    let lines_before = |rest: &[u8]| memchr_iter(b'\n', &bytes[..offset(rest)]).count();
    let rest = match bytes.trim_ascii_start() {
        [b'[', rest @ ..] if is_first => rest.trim_ascii_start(),
        [b',', rest @ ..] => rest.trim_ascii_start(),
        rest @ ([] | [b']', ..]) => rest,
        rest => return ArrayStep::Invalid { lines: lines_before(rest) },
    };
    if rest.starts_with(b"]") {
        return ArrayStep::End(offset(rest) + 1);
    }
    let mut values = serde_json::Deserializer::from_slice(rest).into_iter::<IgnoredAny>();
    match values.next() {
        // A number at the end of the bytes may go on.
        Some(Ok(_)) if values.byte_offset() < rest.len() || rest.starts_with(b"{") => {
            ArrayStep::Element(offset(rest)..offset(rest) + values.byte_offset())
        }
        // The same holds for one that is invalid so far, such as `1.`.
        Some(Err(error)) if !error.is_eof() && !ends_at(rest, &error) => {
            ArrayStep::Invalid { lines: lines_before(rest) + error.line().saturating_sub(1) }
        }
        _ => ArrayStep::More,
    }
}

/// Returns whether an error is at the last of the bytes.
fn ends_at(bytes: &[u8], error: &serde_json::Error) -> bool {
    let mut lines = bytes.split(|byte| *byte == b'\n').skip(error.line().saturating_sub(1));
    lines.next().is_some_and(|line| line.len() <= error.column()) && lines.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_found_by_name() {
        let spans = |line: &str| {
            member_spans(line.as_bytes(), &["k", "Sku", "v"].map(String::from), false)
                .map_err(|error| error.to_string())
        };
        assert_eq!(spans(r#"{"\"Sku\"": "a", "K": 12}"#), Ok(vec![22..24, 12..15, 0..0]));
        assert!(spans(r#"{"v": null}"#).unwrap()[2].is_empty());
        assert!(spans(r#"{"w": 1}"#).unwrap_err().starts_with("\"w\" is not one of k, Sku, v"));
        assert_eq!(spans(r#"{"k": 1, "K": 1}"#).unwrap_err(), "k is given twice");
        assert!(spans(r#"{"k": 1, "k": 2}"#).unwrap_err().contains(r#"name "k" twice"#));
        assert_eq!(spans("[1]").unwrap_err(), "expected a JSON object");
        assert!(spans("{} {}").unwrap_err().starts_with("invalid JSON"));
    }

    #[test]
    fn an_element_that_is_cut_anywhere_needs_more_input() {
        let array = r#"[{"a": [-1.5e+3, true, null], "\u00e9\n": "é"}"#.as_bytes();
        for length in 0..array.len() {
            assert!(matches!(array_step(&array[..length], true), ArrayStep::More), "{length}");
        }
        assert!(matches!(array_step(array, true), ArrayStep::Element(range) if range == (1..array.len())));
    }
}
