//! The patterns of `LIKE`. As in Cassandra, their only wildcards are a `%` at the start and one at the end.

use crate::error::{PlanResult, invalid};
use bytes::Bytes;
use dunlin_cql::prefix_end;
use dunlin_types::filter::{Comparison, TextPosition, ValueTest};
use dunlin_types::schema::{ColumnType, IndexTarget, TextOptions};

/// Returns the test with which a filter applies a pattern.
pub(super) fn like_test(pattern: &Bytes) -> PlanResult<ValueTest> {
    let (position, text) = split(pattern);
    if text.is_empty() {
        return Err(invalid("the pattern of LIKE needs at least one character besides its wildcards"));
    }
    Ok(ValueTest::Text { target: IndexTarget::Full, options: TextOptions::default(), position, text })
}

/// Returns the bounds of exactly the values of type `ty` that match a pattern; `None` if they are not a range.
pub(super) fn like_bounds(ty: &ColumnType, pattern: &Bytes) -> Option<Vec<(Comparison, Bytes)>> {
    let (position, text) = split(pattern);
    let upper = match position {
        TextPosition::Suffix | TextPosition::Substring => return None,
        TextPosition::Whole => Some((Comparison::LessOrEqual, text.clone())),
        TextPosition::Prefix => {
            // The bound must be a value of the column's type, because `WATCH` shows the bounds of a deletion.
            let prefix = str::from_utf8(&text).ok()?;
            let prefix = if *ty == ColumnType::Ascii { prefix.trim_end_matches('\x7f') } else { prefix };
            prefix_end(prefix).map(|end| (Comparison::Less, Bytes::from(end)))
        }
    };
    Some([(Comparison::GreaterOrEqual, text)].into_iter().chain(upper).collect())
}

/// Returns where a value must have the pattern's text, and that text without the wildcards.
fn split(pattern: &Bytes) -> (TextPosition, Bytes) {
    let (position, text) = match &pattern[..] {
        [b'%', text @ .., b'%'] => (TextPosition::Substring, text),
        [text @ .., b'%'] => (TextPosition::Prefix, text),
        [b'%', text @ ..] => (TextPosition::Suffix, text),
        text => (TextPosition::Whole, text),
    };
    (position, pattern.slice_ref(text))
}
