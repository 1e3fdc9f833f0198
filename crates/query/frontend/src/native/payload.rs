//! Custom payloads of requests, which carry causal contexts and request ids alongside plain CQL.

use super::reply::{CONTEXT_KEY, ResponseFormat, invalid};
use bytes::Bytes;
use dunlin_cql::limits::TOKEN_TEXT_BYTES_MAX;
use dunlin_planner::operation::{Operation, SelectOperation, SiblingRows, WriteOperation};
use dunlin_query::QueryError;
use dunlin_types::ConflictMode;
use uuid::Uuid;

/// Key of the request id in a custom payload.
const REQUEST_KEY: &str = "dunlin.request";

/// Applies a request's custom payload to its operation. Ignores keys without the `dunlin.` prefix.
pub(super) fn apply_payload(
    payload: &[(String, Option<Bytes>)],
    operation: &mut Operation,
    shape: &mut ResponseFormat,
) -> Result<(), QueryError> {
    for (key, value) in payload.iter().filter(|(key, _)| key.starts_with("dunlin.")) {
        shape.context_in_payload = true;
        let value = value.as_deref().unwrap_or_default();
        match key.as_str() {
            CONTEXT_KEY => apply_context(value, operation, shape)?,
            REQUEST_KEY => apply_request_id(value, operation)?,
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

/// Gives a write its context, which may be empty. Fails unless the response to the operation will have a context.
fn apply_context(value: &[u8], operation: &mut Operation, shape: &ResponseFormat) -> Result<(), QueryError> {
    let rejected = |why: &str| Err(invalid(format!("custom payload {CONTEXT_KEY} {why}")));
    match operation {
        Operation::Write(write) if write.is_conditional() => rejected("cannot be used with IF"),
        Operation::Write(write) if write.table.conflicts != ConflictMode::Siblings => {
            rejected("requires a siblings table")
        }
        Operation::Write(_) if shape.returns_context => match value {
            [] => Ok(()),
            _ => rejected("must be empty if the statement has USING CONTEXT"),
        },
        Operation::Write(write) => match str::from_utf8(value) {
            Ok(token) if token.len() <= TOKEN_TEXT_BYTES_MAX => Ok(write.set_context(token.to_owned())?),
            _ => rejected("is not a valid context token"),
        },

        _ if !value.is_empty() => rejected("may have a value only for a single INSERT, UPDATE or DELETE"),
        Operation::Select(select) if sibling_rows(select) == SiblingRows::AllWithContext => Ok(()),
        Operation::Select(select) if select.projection.shows_context() => Ok(()),
        Operation::Watch(watch) if watch.select.projection.shows_context() => Ok(()),
        _ => rejected(
            "applies to one row of a siblings table, named by its primary key alone: otherwise select \
             CONTEXT(column), or give each write USING CONTEXT",
        ),
    }
}

fn apply_request_id(value: &[u8], operation: &mut Operation) -> Result<(), QueryError> {
    match operation {
        _ if value.is_empty() => Ok(()),
        Operation::Write(write) => set_request_id(write, value),
        Operation::Batch(batch) if batch.has_counters() => {
            batch.writes.iter_mut().try_for_each(|write| set_request_id(write, value))
        }
        _ => Err(invalid(format!(
            "custom payload {REQUEST_KEY} may have a value only for a single INSERT, UPDATE or DELETE"
        ))),
    }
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
