//! JSON documents, each stored as one map from the paths of its members to their values
//! (`design/decisions/documents.md`).
//!
//! A *path* is a JSON pointer (RFC 6901) with a final slash, so those below a member begin with its own. The value of an
//! object is `{}`, and that of a *leaf*, which is anything else, is its JSON text.

mod read;
#[cfg(test)]
mod tests;
mod write;

pub use read::alternatives;
pub(crate) use read::to_json;
pub(crate) use write::{DocumentEdit, edit};

use crate::error::{PlanResult, invalid};
use dunlin_cql::limits::DOCUMENT_DEPTH_MAX;
use dunlin_cql::syntax::lexer::shorten;
use dunlin_cql::system::{DOCUMENT_COLUMN, MEMBERS_COLUMN};
use dunlin_types::schema::{ColumnDef, ColumnType};
use dunlin_types::{ConflictMode, TableDef};
use std::borrow::Cow;

const ROOT: &str = "/";
const OBJECT: &str = "{}";

/// Returns the map of a table that holds documents; `None` for any other table.
#[inline]
pub fn members_column(table: &TableDef) -> Option<&ColumnDef> {
    let [only] = table.regulars() else { return None };
    let is_map = only.is_multi_cell
        && only.name == MEMBERS_COLUMN
        && matches!(&only.ty, ColumnType::Map(entry) if **entry == (ColumnType::Text, ColumnType::Text));
    (is_map && table.conflicts == ConflictMode::Siblings && table.column(DOCUMENT_COLUMN).is_none())
        .then_some(only)
}

/// Returns the map that `name` stands for, if that is the pseudo-column of a table of documents.
pub(crate) fn named_members<'t>(table: &'t TableDef, name: &str) -> Option<&'t ColumnDef> {
    members_column(table).filter(|_| name == DOCUMENT_COLUMN)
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
    path.matches('/').count().saturating_sub(1)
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

/// Returns valid JSON without the white space between its tokens, and thus on one line.
fn compact(json: &str) -> Cow<'_, str> {
    if !json.starts_with(['[', '{']) {
        return json.into();
    }
    let (mut in_string, mut is_escaped) = (false, false);
    let is_kept = |c: &char| {
        in_string ^= *c == '"' && !is_escaped;
        is_escaped = *c == '\\' && !is_escaped;
        in_string || !c.is_ascii_whitespace()
    };
    Cow::Owned(json.chars().filter(is_kept).collect())
}
