//! Custom payloads that carry causal contexts and request ids alongside plain CQL statements.

use super::reply::{CONTEXT_KEY, ResponseFormat, invalid};
use bytes::Bytes;
use dunlin_cql::Operation;
use dunlin_cql::limits::TOKEN_TEXT_BYTES_MAX;
use dunlin_cql::operation::{SelectOperation, SiblingRows, WriteOperation};
use dunlin_query::QueryError;
use dunlin_types::ConflictMode;
use dunlin_types::mutation::ChangeKind;
use uuid::Uuid;

const REQUEST_KEY: &str = "dunlin.request";

/// Applies a request's custom payload to its operation. Ignores keys without the `dunlin.` prefix.
pub(super) fn apply(
    payload: &[(String, Option<Bytes>)],
    operation: &mut Operation,
    shape: &mut ResponseFormat,
) -> Result<(), QueryError> {
    for (key, value) in payload.iter().filter(|(key, _)| key.starts_with("dunlin.")) {
        shape.context_in_payload = true;
        match (key.as_str(), value.as_deref().unwrap_or_default(), &mut *operation) {
            (_, [], _) => {}
            (CONTEXT_KEY, _, Operation::Write(write)) if write.is_conditional() => {
                return Err(invalid(format!("custom payload {key} cannot be used with IF")));
            }
            (CONTEXT_KEY, value, Operation::Write(write)) => {
                if write.table.conflicts != ConflictMode::Siblings || !write.contexts.is_empty() {
                    return Err(invalid(format!(
                        "custom payload {key} is valid only for a write to a siblings table without USING \
                         CONTEXT"
                    )));
                }
                let text = str::from_utf8(value).ok().filter(|text| text.len() <= TOKEN_TEXT_BYTES_MAX);
                let text = text
                    .ok_or_else(|| invalid(format!("custom payload {key} is not a valid context token")))?;
                let changes = &write.mutation.changes;
                if changes.iter().any(|change| matches!(change.kind, ChangeKind::DeleteRange(_))) {
                    return Err(invalid(format!(
                        "custom payload {key} applies to a single row, not to a range"
                    )));
                }
                write.contexts.extend(changes.len().checked_sub(1).map(|row| (row, text.to_owned())));
            }
            (REQUEST_KEY, value, Operation::Write(write)) => set_request_id(write, value)?,
            (REQUEST_KEY, value, Operation::Batch(batch)) if batch.has_counters() => {
                batch.writes.iter_mut().try_for_each(|write| set_request_id(write, value))?;
            }
            (CONTEXT_KEY | REQUEST_KEY, ..) => {
                return Err(invalid(format!(
                    "custom payload {key} may have a value only for a single INSERT, UPDATE or DELETE"
                )));
            }
            _ => {
                return Err(invalid(format!(
                    "unknown custom payload {key}: the supported keys are {CONTEXT_KEY} and {REQUEST_KEY}"
                )));
            }
        }
    }
    match (operation, shape.context_in_payload) {
        (Operation::Select(select), true) => select.siblings = sibling_rows(select),
        (Operation::Watch(watch), true) => watch.select.siblings = SiblingRows::All,
        _ => {}
    }
    Ok(())
}

fn set_request_id(write: &mut WriteOperation, value: &[u8]) -> Result<(), QueryError> {
    let id = Uuid::from_slice(value)
        .map_err(|_| invalid(format!("custom payload {REQUEST_KEY} must be a 16-byte UUID")))?;
    if !write.accepts_request_id() {
        return Err(invalid(format!(
            "custom payload {REQUEST_KEY} cannot deduplicate a write whose key comes from a function such as \
             uuid(), or that changes a list by index without IF"
        )));
    }
    write.request = Some(id);
    Ok(())
}

/// Returns how a read with a custom payload reports siblings: one row each, plus the causal context if it
/// selects columns of a single key in a siblings table.
fn sibling_rows(read: &SelectOperation) -> SiblingRows {
    if read.combines_rows() {
        return read.siblings;
    }
    let has_context = read.is_single_row && read.table.conflicts == ConflictMode::Siblings;
    if has_context { SiblingRows::AllWithContext } else { SiblingRows::All }
}
