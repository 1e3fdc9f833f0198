//! The result of a schema change.

use dunlin_types::ErrorCode;
use dunlin_types::schema::Schema;

/// Result of applying a schema change.
#[derive(Clone, PartialEq, Debug)]
pub enum SchemaOutcome {
    /// The new schema.
    Changed(Schema),
    /// The change had no effect and is not an error; carries an optional warning for the client.
    Unchanged(Option<String>),
}

/// Returns the result of a `CREATE` of an object (`what`) that exists: an error or, with
/// `IF NOT EXISTS`, no change and a warning if `differs` lists differences between the two definitions.
pub(super) fn already_exists(
    what: String,
    differs: Vec<String>,
    if_needed: bool,
) -> Result<SchemaOutcome, (ErrorCode, String)> {
    if !if_needed {
        return Err((ErrorCode::AlreadyExists, format!("{what} already exists")));
    }
    let warning = (!differs.is_empty()).then(|| format!("{what} already exists, and {}", differs.join("; ")));
    Ok(SchemaOutcome::Unchanged(warning))
}

/// Returns the result of changing an object (`what`) that has been dropped: an error or, with
/// `IF EXISTS`, no change.
pub(super) fn no_longer_exists(what: String, if_needed: bool) -> Result<SchemaOutcome, (ErrorCode, String)> {
    if !if_needed {
        return Err((ErrorCode::Invalid, format!("{what} no longer exists")));
    }
    Ok(SchemaOutcome::Unchanged(None))
}
