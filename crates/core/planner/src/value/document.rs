//! JSON documents, each stored as one map from the paths of its members to their values
//! (`design/decisions/documents.md`).
//!
//! A *path* is a JSON pointer (RFC 6901) with a final slash, so those below a member begin with its own. The value of an
//! object is `{}`, and that of a *leaf*, which is anything else, is its JSON text.

mod read;
mod stored;
#[cfg(test)]
mod tests;
mod write;

pub use read::alternatives;
pub(crate) use read::{latest_time, to_json};
pub use stored::as_stored;
pub(crate) use write::{DocumentEdit, edit};

use super::json_object::leading_string;
use crate::error::{PlanResult, invalid};
use dunlin_cql::limits::DOCUMENT_DEPTH_MAX;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::system::DOCUMENT_COLUMN;
use dunlin_types::TableDef;
use dunlin_types::record::DOCUMENT_OBJECT as OBJECT;
use dunlin_types::schema::ColumnDef;
use serde_json::Value;
use std::borrow::Cow;

const ROOT: &str = "/";

/// Returns the map that `name` stands for, if that is the pseudo-column of a table of documents.
pub(crate) fn named_members<'t>(table: &'t TableDef, name: &str) -> Option<&'t ColumnDef> {
    table.members_column().filter(|_| name == DOCUMENT_COLUMN)
}

/// Returns a name as a part of a JSON pointer.
pub fn escape_name(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1")
}

/// Returns the path of a JSON pointer. Fails if that is null, malformed or too deep.
fn path_of(pointer: Option<&[u8]>) -> PlanResult<String> {
    let pointer =
        String::from_utf8_lossy(pointer.ok_or_else(|| invalid("the path of a member cannot be null"))?);
    let is_escaped = pointer.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
    if !is_escaped || !(pointer.is_empty() || pointer.starts_with('/')) {
        return Err(invalid(format!(
            "'{}' is not a JSON pointer: put / before each name, as in '/cart/milk', and write ~ as ~0 and / as ~1",
            shorten(&pointer)
        )));
    }
    let path = pointer.into_owned() + "/";
    check_depth(&path).map(|()| path)
}

/// Returns the number of names in a path.
fn depth(path: &str) -> usize {
    path.bytes().filter(|byte| *byte == b'/').count().saturating_sub(1)
}

fn check_depth(path: &str) -> PlanResult<()> {
    if depth(path) > DOCUMENT_DEPTH_MAX {
        return Err(invalid(format!(
            "member {} is nested in more than {DOCUMENT_DEPTH_MAX} objects: store the inner ones in an array or a string",
            shorten(path)
        )));
    }
    Ok(())
}

/// Returns valid JSON on one line, without white space and with the fewest escapes. Libraries differ in both, which
/// must not make their values conflict.
fn compact(mut json: &str) -> Cow<'_, str> {
    // A single token has no white space outside its quotes.
    json = json.trim_ascii();
    if !json.starts_with(['[', '{']) && !json.contains('\\') {
        return json.into();
    }

    let mut out = String::with_capacity(json.len());
    loop {
        let (tokens, rest) = json.split_at(json.find('"').unwrap_or(json.len()));
        out.extend(tokens.split_ascii_whitespace());
        let Some(string) = leading_string(rest) else { return out.into() };
        // A lone surrogate is no text, and stays as it is.
        match string.contains('\\').then(|| serde_json::from_str::<Value>(string)) {
            Some(Ok(text)) => out.push_str(&text.to_string()),
            _ => out.push_str(string),
        }
        json = &rest[string.len()..];
    }
}
