//! A statement that a client has written, with its values in JSON, its page and its request id.

use super::plan::HttpStatement;
use super::request::statement_ids;
use bytes::Bytes;
use dunlin_cql::limits::REPEATED_BYTES_MAX;
use dunlin_cql::syntax::statement::{SessionStatement, Since};
use dunlin_cql::text::reply::SharedText;
use dunlin_planner::expression::JsonValues;
use dunlin_planner::operation::WriteOperation;
use dunlin_planner::value::json_object::{JsonMembers, JsonObject};
use dunlin_planner::{Operation, SessionState};
use dunlin_query::QueryError;
use dunlin_types::display::format_count;
use dunlin_types::{BoundValue, ColumnSpec, ErrorCode};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;
use uuid::Uuid;

/// The statement of a `POST /v1/statement`.
#[derive(Clone)]
pub(super) struct ClientStatement {
    pub text: SharedText,
    /// Well-formed JSON. It can be decoded only once the types of the markers are known.
    pub values: Bytes,
    /// Approximate memory for decoding the values, in bytes.
    pub values_bytes: usize,
    pub page: Option<String>,
    pub request_id: Option<Uuid>,
}

impl HttpStatement for ClientStatement {
    fn text(&self) -> &str {
        &self.text
    }

    fn bytes(&self) -> usize {
        self.text.len() + self.values_bytes
    }

    fn values(&self, markers: &[ColumnSpec]) -> Result<Cow<'_, [BoundValue]>, QueryError> {
        let malformed = |_| invalid("values must be an array, or an object with the names of the markers");
        Ok(Cow::Owned(if self.values.starts_with(b"{") {
            let object: JsonObject<'_> = serde_json::from_slice(&self.values).map_err(malformed)?;
            by_name(markers, object.into_members().map_err(|error| invalid(format!("in values, {error}")))?)?
        } else {
            by_position(markers, serde_json::from_slice(&self.values).map_err(malformed)?)?
        }))
    }

    fn apply_options(&self, operation: &mut Operation, state: &SessionState) -> Result<(), QueryError> {
        match operation {
            Operation::Use(_) => return Err(no_session("give each request the parameter ?keyspace=")),
            Operation::Session(statement) => return Err(no_session(replacement(statement))),
            _ => {}
        }
        self.apply_paging(operation, state)?;
        self.request_id.map_or(Ok(()), |id| apply_request_id(operation, id))
    }
}

impl ClientStatement {
    fn apply_paging(&self, operation: &mut Operation, state: &SessionState) -> Result<(), QueryError> {
        match operation {
            Operation::Select(select) if !select.sorts_partitions && !select.is_single_row => {
                if self.page.is_some() && select.page.is_some() {
                    return Err(invalid("give the token either in page or in USING PAGE"));
                }
                // Unlike in the text protocol, a list of keys has pages too.
                select.page_rows = state.page_rows;
                select.page = select.page.take().or_else(|| self.page.clone());
            }
            // The statement is repeated unchanged, with its first `SINCE`.
            Operation::Watch(watch) => {
                watch.is_paged = true;
                watch.since = self.page.clone().map(Since::Token).or(watch.since.take());
            }
            _ if self.page.is_some() => {
                return Err(invalid(
                    "this statement has no pages: send page only with the statement that returned it",
                ));
            }
            _ => {}
        }
        Ok(())
    }
}

fn by_position(markers: &[ColumnSpec], values: Vec<&RawValue>) -> Result<Vec<BoundValue>, QueryError> {
    if values.len() != markers.len() {
        let (markers, values) = (markers.len() as u64, values.len() as u64);
        return Err(invalid(format!(
            "the statement has {}, but the request has {}",
            format_count(markers, "bind marker"),
            format_count(values, "value")
        )));
    }
    let parser = JsonValues::default();
    let decode = |(position, (marker, json)): (usize, _)| {
        decode(&parser, marker, json).map_err(|reason| invalid(format!("value {position}, {reason}")))
    };
    (1..).zip(markers.iter().zip(values)).map(decode).collect()
}

/// Decodes each value once, however many markers have its name.
fn by_name(markers: &[ColumnSpec], values: JsonMembers<'_>) -> Result<Vec<BoundValue>, QueryError> {
    let mut named = BTreeMap::<&str, (&ColumnSpec, Option<BoundValue>)>::new();
    for marker @ ColumnSpec { name, ty } in markers {
        let first = &named.entry(name).or_insert((marker, None)).0.ty;
        if first != ty {
            return Err(invalid(format!("marker :{name} is both {first} and {ty}: use two names")));
        }
    }

    let parser = JsonValues::default();
    for (given, json) in values {
        // A name without quotes is not case-sensitive, so `:userId` is the marker `userid`.
        let name = if named.contains_key(given.as_str()) { given } else { given.to_ascii_lowercase() };
        let Some((marker, value @ None)) = named.get_mut(name.as_str()) else {
            return Err(invalid(format!("value {name:.255} has no bind marker, or is given twice")));
        };
        *value =
            Some(decode(&parser, marker, json).map_err(|reason| invalid(format!("the value {reason}")))?);
    }

    let value = |ColumnSpec { name, .. }: &ColumnSpec| {
        let value = named.get(name.as_str()).and_then(|(_, value)| value.clone());
        value.ok_or_else(|| {
            invalid(format!("values has no member {name}: give each bind marker a value, or null"))
        })
    };
    let ordered: Vec<_> = markers.iter().map(value).collect::<Result<_, _>>()?;

    let size = |value: &BoundValue| if let BoundValue::Value(bytes) = value { bytes.len() } else { 0 };
    let sent: usize = named.values().flat_map(|(_, value)| value).map(size).sum();
    if ordered.iter().map(size).sum::<usize>() > sent + REPEATED_BYTES_MAX {
        let message = format!("markers that share a name repeat more than {REPEATED_BYTES_MAX} bytes");
        return Err(QueryError::not_applied(ErrorCode::TooLarge, message));
    }
    Ok(ordered)
}

/// Decodes the value of a marker. An error names the marker.
fn decode(parser: &JsonValues, marker: &ColumnSpec, json: &RawValue) -> Result<BoundValue, String> {
    let value = parser.parse(&marker.ty, json).map_err(|error| format!("for {}: {error}", marker.name))?;
    Ok(value.map_or(BoundValue::Null, BoundValue::Value))
}

fn apply_request_id(operation: &mut Operation, id: Uuid) -> Result<(), QueryError> {
    match operation {
        Operation::Write(write) => set_request_id(write, id),
        // The error of such a batch names its id only if all writes share it.
        Operation::Batch(batch) if batch.has_counters() => {
            batch.writes.iter_mut().try_for_each(|write| set_request_id(write, id))
        }
        Operation::Batch(batch) => {
            let mut writes = batch.writes.iter_mut().zip(statement_ids(Some(id)));
            writes.try_for_each(|(write, id)| set_request_id(write, id))
        }
        Operation::Schema(_) | Operation::SchemaIfNeeded(_) | Operation::SetRole { .. } => Err(invalid(
            "Idempotency-Key does not apply to TRUNCATE, or to a change of the schema or of roles: omit it, and use \
             IF NOT EXISTS or IF EXISTS where you can",
        )),
        // The others change nothing, so they can be repeated.
        _ => Ok(()),
    }
}

fn set_request_id(write: &mut WriteOperation, id: Uuid) -> Result<(), QueryError> {
    if !write.accepts_request_id() {
        return Err(invalid(
            "Idempotency-Key cannot deduplicate a write whose key comes from a function such as uuid(), or that \
             changes a list by index without IF: bind the key as a value, or omit the header",
        ));
    }
    match write.request.replace(id) {
        Some(_) => Err(invalid("give the request id either in Idempotency-Key or in USING REQUEST")),
        None => Ok(()),
    }
}

/// Returns what to use in place of a statement of the text protocol's sessions.
fn replacement(statement: &SessionStatement) -> &'static str {
    match statement {
        SessionStatement::Consistency(_) => "give each request the parameter ?consistency=",
        SessionStatement::SerialConsistency(_) => "give each request the parameter ?serial_consistency=",
        SessionStatement::Paging(_) | SessionStatement::ShowPaging => "give each body the member limit",
        SessionStatement::Login { .. } => {
            "send each request with basic authentication, as curl -u ROLE:PASSWORD does"
        }
        SessionStatement::Tracing(_) | SessionStatement::ShowTracing => "trace the statement in dunlin shell",
        SessionStatement::ShowSession => "each request has its own ?keyspace=, ?consistency= and login",
        SessionStatement::Quit => "close the connection instead",
    }
}

fn no_session(advice: &str) -> QueryError {
    invalid(format!("HTTP has no sessions: {advice}"))
}

fn invalid(message: impl Into<String>) -> QueryError {
    QueryError::not_applied(ErrorCode::Invalid, message)
}
