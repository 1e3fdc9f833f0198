//! Reading and writing one key.

use super::decode;
use super::problem::HttpProblem;
use super::request::TableRequest;
use super::response::{self, BodyBuffer, CONTEXT, HttpResponse, JSON, TTL, add_header};
use super::rows::{KeyState, ReadResult, key_cells};
use super::session::RequestExecutor;
use super::statement::{BoundStatement, Precondition, WriteClauses, only_value};
use dunlin_cql::ReplyCell;
use dunlin_cql::value::value_text;
use dunlin_query::QueryResult;
use dunlin_types::ConflictMode;
use dunlin_types::schema::ColumnType;
use hyper::header::ETAG;
use hyper::{Method, StatusCode};
use std::sync::Arc;

/// Answers a `GET` or `HEAD`.
pub(super) async fn read(
    executor: &RequestExecutor,
    request: &TableRequest,
) -> Result<HttpResponse, HttpProblem> {
    request.check_parameters(&[])?;
    let known_tags = request.header("If-None-Match")?.unwrap_or_default().to_owned();
    let result = executor.read(BoundStatement::read("SELECT", &request.table, &request.key)).await?;

    let table = Arc::clone(&request.table);
    let key = key_cells(&table, &request.key);
    let wants_json = request.accepts(JSON);
    let encode = move |result: &ReadResult, body| {
        let state = KeyState::of_read(&table, &key, result);
        let tag = format!("\"{}\"", state.context);
        let mut response = representation(&state, wants_json, body)?;
        if response.status() == StatusCode::OK && (known_tags == "*" || known_tags.contains(&tag)) {
            response = response::empty(StatusCode::NOT_MODIFIED);
        }

        add_header(&mut response, CONTEXT, state.context);
        add_header(&mut response, ETAG, &tag);
        if let Some(ttl_s) = state.ttl_s {
            add_header(&mut response, TTL, &ttl_s.to_string());
        }
        Ok(response)
    };
    executor.encode(result, encode).await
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
        return Ok(response::full(status, JSON, body.finish()));
    }

    let media_type = match state.values[0] {
        [ReplyCell::Value(ColumnType::Blob, value)] => {
            body.push(value)?;
            "application/octet-stream"
        }
        [ReplyCell::Value(ty, value)] if ty.is_scalar() => {
            body.push(value_text(ty, value))?;
            "text/plain; charset=utf-8"
        }
        value => {
            state.write_value(&mut body, value)?;
            JSON
        }
    };
    Ok(response::full(status, media_type, body.finish()))
}

/// Answers a `PUT`, `PATCH` or `DELETE`.
pub(super) async fn write(
    executor: &RequestExecutor,
    method: &Method,
    request: &TableRequest,
) -> Result<HttpResponse, HttpProblem> {
    let TableRequest { table, key, .. } = request;
    let clauses = clauses(method, request)?;

    let mut statement = BoundStatement::default();
    match *method {
        Method::PUT => statement.put(table, key, decode::row(executor, request).await?, &clauses),
        Method::DELETE => statement.delete(table, key, &clauses),
        _ if clauses.ttl_s.is_some() && request.body.is_empty() => {
            statement.update(table, key, Vec::new(), &clauses)
        }
        _ => {
            return Err(HttpProblem::invalid(
                "PATCH renews the TTL: it needs ?ttl=SECONDS, and takes no body",
            ));
        }
    }

    let mut response = response::empty(StatusCode::NO_CONTENT);
    match executor.execute(statement).await? {
        QueryResult::Written { context: Some(context) } => add_header(&mut response, CONTEXT, &context),
        QueryResult::Conditional(result) if result.written.is_none() => {
            return Ok(not_applied(clauses.condition));
        }
        _ => {}
    }
    Ok(response)
}

fn clauses(method: &Method, request: &TableRequest) -> Result<WriteClauses, HttpProblem> {
    request.check_parameters(if method == Method::DELETE {
        &["serial_consistency"]
    } else {
        &["serial_consistency", "ttl"]
    })?;

    let condition = match (request.header("If-Match")?, request.header("If-None-Match")?) {
        (None, None) => None,
        (None, Some("*")) if method == Method::PUT => Some(Precondition::Absent),
        (Some("*"), None) => Some(Precondition::Present),
        (Some(tag), None) => Some(Precondition::Unchanged(tag.trim_matches('"').to_owned())),
        (_, Some(_)) => {
            return Err(HttpProblem::invalid(
                "a write takes If-None-Match only as *, with PUT, and without If-Match",
            ));
        }
    };

    // Such a write is an `UPDATE`, which keeps the old row marker. The row and its values would expire apart.
    let needs_marker = request.parameter("ttl").is_some() || only_value(&request.table).is_none();
    if method == Method::PUT && condition == Some(Precondition::Present) && needs_marker {
        return Err(HttpProblem::invalid(
            "If-Match: * needs a PUT of one simple value without a TTL: send the ETag of a read instead",
        ));
    }

    let context = request.header("Dunlin-Context")?.map(str::to_owned);
    if context.is_some() && condition.is_some() {
        return Err(HttpProblem::invalid("a condition supersedes all that it has read: omit Dunlin-Context"));
    }
    if context.is_some() && request.table.conflicts != ConflictMode::Siblings {
        return Err(HttpProblem::invalid(
            "Dunlin-Context needs a table that keeps siblings: in a last_write_wins table, use If-Match",
        ));
    }
    let ttl_s = request.parsed("ttl").map_err(|_| HttpProblem::invalid("ttl must be a number of seconds"))?;
    Ok(WriteClauses { ttl_s, context, request: request.request_id()?, condition })
}

fn not_applied(condition: Option<Precondition>) -> HttpResponse {
    let detail = match condition {
        None => return not_found(),
        Some(Precondition::Absent) => "the key exists",
        Some(Precondition::Present) => "the key does not exist",
        Some(Precondition::Unchanged(_)) => "the key has changed since it was read: read it again",
    };
    HttpProblem::invalid(detail).with_status(StatusCode::PRECONDITION_FAILED).into_response()
}

fn not_found() -> HttpResponse {
    HttpProblem::invalid("the key does not exist").with_status(StatusCode::NOT_FOUND).into_response()
}
