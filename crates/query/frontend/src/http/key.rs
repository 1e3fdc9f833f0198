//! Reading and writing one key.

use super::problem::HttpProblem;
use super::request::{EntityTags, TableRequest, statement_ids};
use super::response::{self, BYTES, BodyBuffer, CONTEXT, HttpResponse, JSON, TEXT, TTL, add_header};
use super::rows::{KeyState, ReadResult, key_cells};
use super::session::RequestExecutor;
use super::statement::{BoundStatement, Precondition, WriteClauses, only_value};
use super::{accept, decode};
use bytes::Bytes;
use dunlin_cql::ReplyCell;
use dunlin_cql::limits::TTL_S_MAX;
use dunlin_cql::value::value_text;
use dunlin_query::{ClientServices, QueryResult};
use dunlin_types::schema::ColumnType;
use dunlin_types::{ConflictMode, ErrorCode, TableDef};
use hyper::header::{ETAG, HeaderValue, VARY};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use std::borrow::Cow;
use std::sync::Arc;

const CHANGED: &str = "the key has changed since it was read: read it again";

/// Answers a `GET` or `HEAD`.
pub(super) async fn read(
    executor: &RequestExecutor,
    request: &TableRequest,
) -> Result<HttpResponse, HttpProblem> {
    request.check_parameters(&[])?;
    let (required, known) = (request.tags("If-Match")?, request.tags("If-None-Match")?);
    let result = executor.read(BoundStatement::read("SELECT", &request.table, &request.key)).await?;

    let table = Arc::clone(&request.table);
    let key = key_cells(&table, &request.key);
    let wants_json = accept::prefers(&request.headers, JSON, &[value_type(&table)]);
    let schema_time = request.schema_time;
    let encode = move |result: &ReadResult, body| {
        let state = KeyState::of_read(&table, &key, result);
        let mut response = representation(&state, wants_json, body)?;
        // JSON names the columns, so the same version of a key has another body after a change of the schema.
        let tag = if wants_json || value_type(&table) == JSON {
            format!("\"{}.{schema_time:x}{}\"", state.context, u8::from(wants_json))
        } else {
            format!("\"{}\"", state.context)
        };
        // Conditions apply only to a read that would succeed (RFC 9110, 13.2.1).
        if response.status() == StatusCode::OK {
            if required.is_some_and(|tags| !tags.include(state.context)) {
                response = failed_condition(CHANGED);
            } else if known.is_some_and(|tags| tags.include(tag.trim_matches('"'))) {
                response = response::empty(StatusCode::NOT_MODIFIED);
            }
        }

        add_header(&mut response, CONTEXT, state.context);
        add_header(&mut response, ETAG, &tag);
        response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
        if let Some(ttl_s) = state.ttl_s {
            add_header(&mut response, TTL, &ttl_s.to_string());
        }
        Ok(response)
    };
    executor.encode(result, encode).await
}

/// Returns the media type in which a table's values are served.
fn value_type(table: &TableDef) -> &'static str {
    match table.regulars() {
        [only] if only.ty == ColumnType::Blob => BYTES,
        [only] if only.ty.is_scalar() => TEXT,
        _ => JSON,
    }
}

/// Returns the maximum size of the body of a `PUT`, if that is stored as it is.
pub(super) fn value_bytes_max(services: &ClientServices, head: Parts) -> Option<usize> {
    let table = TableRequest::parse(services, head, Bytes::new()).ok()?.table;
    let is_stored = matches!(table.regulars(), [only] if matches!(only.ty, ColumnType::Blob | ColumnType::Text | ColumnType::Ascii));
    is_stored.then(|| services.settings.value_bytes.min(services.settings.statement_bytes))
}

/// Returns the status and the body for the state of a key.
fn representation(
    state: &KeyState<'_>,
    wants_json: bool,
    mut body: BodyBuffer,
) -> Result<HttpResponse, HttpProblem> {
    let status = match state.values.len() {
        0 if !wants_json => return Ok(not_found()),
        0 => StatusCode::NOT_FOUND,
        1 if !state.is_deleted => StatusCode::OK,
        _ => StatusCode::MULTIPLE_CHOICES,
    };
    if wants_json || status != StatusCode::OK {
        state.write_object(&mut body)?;
        body.push("\n")?;
        return Ok(body.into_response(status, JSON));
    }

    let media_type = match state.values[0] {
        [ReplyCell::Value(ColumnType::Blob, value)] => {
            body.push(value)?;
            BYTES
        }
        [ReplyCell::Value(ty, value)] if ty.is_scalar() => {
            body.push(value_text(ty, value))?;
            TEXT
        }
        value => {
            state.write_value(&mut body, value)?;
            JSON
        }
    };
    Ok(body.into_response(status, media_type))
}

/// Answers a `PUT`, `PATCH` or `DELETE`.
pub(super) async fn write(
    executor: &RequestExecutor,
    method: &Method,
    request: &TableRequest,
) -> Result<HttpResponse, HttpProblem> {
    let TableRequest { table, key, .. } = request;
    let attempts = attempts(method, request)?;
    let row = match *method {
        Method::PUT => decode::row(executor, request).await?,
        Method::PATCH if request.parameter("ttl").is_none() || !request.body.is_empty() => {
            return Err(HttpProblem::invalid(
                "PATCH renews the TTL: it needs ?ttl=SECONDS, and takes no body",
            ));
        }
        _ => Vec::new(),
    };

    // The ETag of a 404 also matches, and the row may have outlived its value.
    let has_etag =
        attempts.iter().any(|clauses| matches!(clauses.condition, Some(Precondition::Unchanged(_))));
    if method == Method::PATCH && has_etag && is_missing(executor, request).await? {
        return Ok(failed_condition("the key does not exist"));
    }

    let mut refusal = Cow::Borrowed("If-Match has no ETag");
    for clauses in attempts {
        let mut statement = BoundStatement::default();
        match *method {
            Method::PUT => statement.put(table, key, row.clone(), &clauses),
            Method::DELETE => statement.delete(table, key, &clauses),
            _ => statement.renew(table, key, &clauses),
        }

        let mut response = response::empty(StatusCode::NO_CONTENT);
        refusal = match executor.execute(statement).await {
            Ok(QueryResult::Conditional(result)) if result.written.is_none() => match clauses.condition {
                None => return Ok(not_found()),
                Some(Precondition::Absent) => "the key exists".into(),
                Some(Precondition::Present) => "the key does not exist".into(),
                Some(Precondition::Unchanged(_)) => CHANGED.into(),
            },
            Ok(result) => {
                if let QueryResult::Written { context: Some(context) } = result {
                    add_header(&mut response, CONTEXT, &context);
                }
                return Ok(response);
            }
            Err(problem) if problem.error.code == ErrorCode::BadContext && clauses.condition.is_some() => {
                format!("If-Match has no ETag of a read of this key: {}", problem.error.message).into()
            }
            Err(problem) => return Err(problem),
        };
    }
    Ok(failed_condition(&refusal))
}

/// Returns whether a linearizable read finds no value of the key.
async fn is_missing(executor: &RequestExecutor, request: &TableRequest) -> Result<bool, HttpProblem> {
    let mut read = BoundStatement::read("SELECT", &request.table, &request.key);
    read.push(format_args!(" USING CONSISTENCY {}", request.levels()?.serial));
    let result = executor.read(read).await?;
    Ok(KeyState::of_read(&request.table, &[], &result).values.is_empty())
}

/// Returns the clauses of the statements to try until one is applied: one for each ETag in `If-Match`, or else just one.
fn attempts(method: &Method, request: &TableRequest) -> Result<Vec<WriteClauses>, HttpProblem> {
    request.check_parameters(if method == Method::DELETE {
        &["serial_consistency"]
    } else {
        &["serial_consistency", "ttl"]
    })?;

    let conditions = match (request.tags("If-Match")?, request.tags("If-None-Match")?) {
        (None, None) => vec![None],
        (None, Some(EntityTags::Any)) if method == Method::PUT => vec![Some(Precondition::Absent)],
        (Some(EntityTags::Any), None) => vec![Some(Precondition::Present)],
        (Some(EntityTags::Contexts(contexts)), None) => {
            contexts.into_iter().map(|context| Some(Precondition::Unchanged(context))).collect()
        }
        (_, Some(_)) => {
            return Err(HttpProblem::invalid(
                "a write takes If-None-Match only as *, with PUT, and without If-Match",
            ));
        }
    };

    // Such a write is an `UPDATE`, which keeps the old row marker. The row and its values would expire apart.
    let needs_marker = request.parameter("ttl").is_some() || only_value(&request.table).is_none();
    if method == Method::PUT && conditions == [Some(Precondition::Present)] && needs_marker {
        return Err(HttpProblem::invalid(
            "If-Match: * needs a PUT of one simple value without a TTL: send the ETag of a read instead",
        ));
    }

    let context = request.header("Dunlin-Context")?.map(str::to_owned);
    if context.is_some() && conditions != [None] {
        return Err(HttpProblem::invalid("a condition supersedes all that it has read: omit Dunlin-Context"));
    }
    if context.is_some() && request.table.conflicts != ConflictMode::Siblings {
        return Err(HttpProblem::invalid(
            "Dunlin-Context needs a table that keeps siblings: in a last_write_wins table, use If-Match",
        ));
    }
    // Checked here, because a condition can fail before any statement is planned.
    let is_valid = |ttl_s: i32| u32::try_from(ttl_s).is_ok_and(|ttl_s| ttl_s <= TTL_S_MAX);
    let ttl_s = request.parsed("ttl").ok().filter(|ttl_s| ttl_s.is_none_or(is_valid)).ok_or_else(|| {
        HttpProblem::invalid(format!("the TTL must be a number of seconds from 0 to {TTL_S_MAX}"))
    })?;
    let mut ids = statement_ids(request.request_id()?);
    let clauses =
        |condition| WriteClauses { ttl_s, context: context.clone(), request: ids.next(), condition };
    Ok(conditions.into_iter().map(clauses).collect())
}

fn failed_condition(detail: &str) -> HttpResponse {
    HttpProblem::invalid(detail).with_status(StatusCode::PRECONDITION_FAILED).into_response()
}

fn not_found() -> HttpResponse {
    HttpProblem::invalid("the key does not exist").with_status(StatusCode::NOT_FOUND).into_response()
}
